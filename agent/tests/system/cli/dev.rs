//! Tests a new user's first steps: starting local development agents (`--dev`) and running commands against them.

#![cfg(unix)]

use crate::harness::tested;
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use tempfile::TempDir;

/// Timeout for every wait: ten times the expected duration.
const TIMEOUT: &str = "60s";

/// An isolated test environment with its own directories and the agents started in it.
struct User {
    dir: TempDir,
    agents: Vec<Child>,
}

impl User {
    fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap(), agents: Vec::new() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(tested::program());
        for (key, _) in std::env::vars_os().filter(|(key, _)| key.to_string_lossy().starts_with("QUORATE_")) {
            command.env_remove(key);
        }
        command.env("QUORATE_RUNTIME_DIR", self.path("run")).env("XDG_DATA_HOME", self.path("share"));
        command.env("TMPDIR", self.dir.path()).args(args).stdin(Stdio::null());
        command
    }

    fn output(&self, args: &[&str]) -> Output {
        self.command(args).output().unwrap()
    }

    /// Runs a command, asserts that it succeeds, and returns its stdout.
    #[track_caller]
    fn ok(&self, args: &[&str]) -> String {
        let output = self.output(args);
        assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    #[track_caller]
    fn fails(&self, args: &[&str], code: i32) -> String {
        let output = self.output(args);
        let err = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(code), "{args:?}: {err}");
        err
    }

    fn json(&self, args: &[&str]) -> serde_json::Value {
        serde_json::from_str(&self.ok(&[args, &["--format", "json"]].concat())).unwrap()
    }

    /// Starts a development agent. It logs to a file, so that the test does not have to drain a pipe.
    fn agent(&mut self, name: &str, more: &[&str]) {
        let log = std::fs::File::create(self.path(&format!("{name}.log"))).unwrap();
        let bind = ["agent", "--dev", "--name", name, "--bind", "127.0.0.1:0"];
        self.agents.push(self.command(&[&bind, more].concat()).stderr(log).spawn().unwrap());
    }

    fn log(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(&format!("{name}.log"))).unwrap()
    }

    fn pipe(&self, args: &[&str], input: &[u8]) -> String {
        let mut child =
            self.command(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input).unwrap();
        let output = child.wait_with_output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }
}

impl Drop for User {
    fn drop(&mut self) {
        for agent in &mut self.agents {
            let _ = agent.kill();
            let _ = agent.wait();
        }
    }
}

fn terminate(agent: &Child) {
    let pid = rustix::process::Pid::from_child(agent);
    rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
}

/// A development agent issues itself a new certificate if the one in its data directory has expired.
#[test]
fn dev_agent_renews_expired_certificate() {
    use quorate::certs::{Authority, Date, Identity, Validity};
    let mut test_env = User::new();
    let data = test_env.path("data");
    let data_args = ["--data", data.to_str().unwrap()];
    test_env.agent("a", &data_args);
    test_env.ok(&["append", "one", "--timeout", TIMEOUT]);
    let mut agent = test_env.agents.pop().unwrap();
    terminate(&agent);
    agent.wait().unwrap();

    let identity = data.join("identity");
    let subject = Identity::load(&identity).unwrap().subject().clone();
    let authority = Authority::load(&test_env.path("share/quorate/dev-ca")).unwrap();
    let expired = Validity { not_before: Date::now().plus_days(-365), not_after: Date::now().plus_days(-1) };
    std::fs::remove_dir_all(&identity).unwrap();
    authority.issue(&subject, expired).unwrap().save(&identity).unwrap();
    test_env.agent("a", &data_args);
    assert_eq!(test_env.ok(&["append", "two", "--timeout", TIMEOUT]), "1\n", "{}", test_env.log("a"));
    assert_eq!(Identity::load(&identity).unwrap().subject(), &subject);
}

/// Runs the first example of `docs/embedding.md`, whose client authenticates with the development agent's own
/// certificate.
#[test]
fn library_client_connects_to_dev_agent() {
    use quorate::certs::Identity;
    use quorate::client::{Client, ConnectOptions, TailFrom};
    use quorate::record::Record;
    let mut test_env = User::new();
    let data = test_env.path("quorate-a");
    test_env.agent("a", &["--data", data.to_str().unwrap()]);
    let members = test_env.json(&["members", "--wait", "leader", "--timeout", TIMEOUT]);
    let addr = members["members"][0]["addr"].as_str().unwrap().to_owned();

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let identity = Identity::load(&data.join("identity")).unwrap();
        let client = Client::connect(ConnectOptions::new([addr], identity)).await.unwrap();
        assert_eq!(client.append(&[Record::of("hello")]).await.unwrap().first, 0);
        let mut tail = client.tail(TailFrom::default());
        assert_eq!(tail.next().await.unwrap().unwrap().stored.record.value, "hello");
        assert!(tail.next().await.is_none());
    });
}

/// Appends to a single unconfigured agent and reads the records back in every documented form.
#[test]
fn append_and_tail_work_on_unconfigured_dev_agent() {
    let mut test_env = User::new();
    test_env.agent("a", &[]);
    test_env.ok(&["members", "--wait", "leader", "--timeout", TIMEOUT]);

    assert_eq!(test_env.ok(&["append", "hello"]), "0\n");
    assert_eq!(test_env.pipe(&["append", "-", "--batch", "2"], b"1\n{\"a\": 2}\n\xff\n"), "1..2\n3\n");
    let acked = test_env.json(&[
        "append",
        "x=y",
        "--stream",
        "s",
        "--key",
        "k",
        "--type",
        "t",
        "-H",
        "h=1",
        "--correlation",
        "c",
    ]);
    assert_eq!(
        (&acked["v"], &acked["first"], &acked["last"], &acked["deduped"]),
        (&1.into(), &4.into(), &4.into(), &false.into())
    );

    let text = test_env.ok(&["tail"]);
    let values: Vec<_> = text.lines().map(|line| line.split("  ").nth(4).unwrap()).collect();
    assert_eq!(values, ["hello", "1", "{\"a\": 2}", "\\xff", "x=y"]);
    let record = test_env.json(&["tail", "--stream", "s", "--key", "k"]);
    assert_eq!(
        (&record["offset"], &record["seq"], &record["type"], &record["headers"]["h"], &record["correlation_id"]),
        (&4.into(), &1.into(), &"t".into(), &"1".into(), &"c".into())
    );
    let raw = test_env.json(&["tail", "-o", "3:4"]);
    assert_eq!((&raw["value_b64"], raw.get("value")), (&"/w==".into(), None));
    for (spec, offsets) in [
        ("start", "0 1 2 3 4"),
        ("end", ""),
        ("2", "2 3 4"),
        ("+4", "4"),
        ("-2", "3 4"),
        ("1:3", "1 2"),
        ("@-1h", "0 1 2 3 4"),
        ("@2000-01-01T00:00:00Z", "0 1 2 3 4"),
    ] {
        let text = test_env.ok(&["tail", "-o", spec]);
        let got: Vec<_> = text.lines().map(|line| line.split("  ").next().unwrap()).collect();
        assert_eq!(got.join(" "), offsets, "-o {spec}");
    }
    assert_eq!(test_env.ok(&["tail", "-n", "2", "--read", "linear"]).lines().count(), 2);
    assert_eq!(test_env.ok(&["tail", "--read", "after=4"]).lines().count(), 5);
    test_env.fails(&["tail", "-o", "99"], 8);
    test_env.fails(&["members", "nobody"], 8);
    test_env.fails(&["members", "--wait", "alive=9", "--timeout", "2s"], 124);

    let members = test_env.json(&["members"]);
    let only = &members["members"][0];
    assert_eq!((&only["name"], &only["state"], &only["raft"]), (&"a".into(), &"alive".into(), &"leader".into()));
    assert!(only["id"].is_string() && members["members"].as_array().unwrap().len() == 1);
    let status = test_env.json(&["status", "--check"]);
    assert_eq!((&status["leader"], &status["log"]["next"], &status["healthy"]), (&"a".into(), &5.into(), &true.into()));
    assert!(test_env.log("a").contains("removed when the agent stops"));
    // The last agent of a cluster refuses to leave.
    test_env.fails(&["leave"], 10);

    // A mistyped flag is never appended as a value. A value that looks like a flag must follow `--`.
    test_env.fails(&["append", "-x"], 2);
    assert_eq!(test_env.ok(&["append", "--", "-x"]), "5\n");
}

/// `tail` exits successfully when the process that reads its stdout closes the pipe early.
#[test]
fn tail_exits_successfully_on_closed_pipe() {
    let mut test_env = User::new();
    test_env.agent("a", &[]);
    test_env.ok(&["members", "--wait", "leader", "--timeout", TIMEOUT]);
    let many: Vec<u8> = (0..20_000).flat_map(|i| format!("{i}\n").into_bytes()).collect();
    test_env.pipe(&["append", "-", "--batch", "1000"], &many);
    let mut tail = test_env.command(&["tail", "-f"]).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut first = String::new();
    BufReader::new(tail.stdout.take().unwrap()).read_line(&mut first).unwrap();
    assert!(first.starts_with("0  "), "{first}");
    let output = tail.wait_with_output().unwrap();
    assert_eq!((output.status.code(), output.stderr.as_slice()), (Some(0), &b""[..]));
}

/// Three development agents form a cluster from one join address. A `--data` directory survives shutdown; temporary
/// ones are removed.
#[test]
fn dev_agents_join_and_leave_and_remove_only_temporary_data_dirs() {
    let mut test_env = User::new();
    let data = test_env.path("data-a").display().to_string();
    test_env.agent("a", &["--data", &data]);
    test_env.ok(&["members", "--wait", "leader", "--timeout", TIMEOUT]);
    let addr = test_env.json(&["members"])["members"][0]["addr"].as_str().unwrap().to_owned();
    test_env.agent("b", &["--join", &addr, "--tag", "rack=r1"]);
    test_env.agent("c", &["--join", &addr]);
    test_env.ok(&["members", "--wait", "voters=3", "--wait", "alive=3", "--timeout", TIMEOUT]);
    assert_eq!(test_env.json(&["members", "--tag", "rack=r1"])["members"][0]["name"], "b");
    assert!(test_env.log("a").contains("(kept)"));
    assert_eq!(test_env.ok(&["append", "kept"]), "0\n");

    // With several local agents, `leave` requires `--agent`.
    assert!(test_env.fails(&["leave"], 2).contains("--agent"));
    test_env.ok(&["leave", "--agent", "c", "--timeout", TIMEOUT]);
    test_env.ok(&["members", "--wait", "c=left", "--agent", "a", "--timeout", TIMEOUT]);
    assert!(test_env.agents[2].wait().unwrap().success());

    // A second agent cannot use a data directory while the first is running.
    assert!(test_env.fails(&["agent", "--dev", "--name", "a", "--data", &data], 75).contains("in use"));
    for i in [0, 1] {
        terminate(&test_env.agents[i]);
        assert!(test_env.agents[i].wait().unwrap().success());
    }
    let leftovers: Vec<_> =
        std::fs::read_dir(test_env.dir.path()).unwrap().flatten().map(|entry| entry.file_name()).collect();
    assert!(!leftovers.iter().any(|name| name.to_string_lossy().starts_with("quorate-dev-")), "{leftovers:?}");
    assert!(PathBuf::from(&data).is_dir());
    test_env.fails(&["members"], 3);
}

/// If writing the offset to stdout fails, the record is still committed, and the exit code does not claim that nothing
/// was appended.
#[cfg(target_os = "linux")]
#[test]
fn append_commits_even_if_stdout_is_unwritable() {
    let mut test_env = User::new();
    test_env.agent("a", &[]);
    test_env.ok(&["members", "--wait", "leader", "--timeout", TIMEOUT]);
    let full = std::fs::OpenOptions::new().write(true).open("/dev/full").unwrap();
    let status = test_env.command(&["append", "x"]).stdout(full).stderr(Stdio::null()).status().unwrap();
    assert_eq!(status.code(), Some(7));
    assert_eq!(test_env.ok(&["tail"]).lines().count(), 1);
    // `append -` keeps appending input lines even if its stdout, where it prints their offsets, has been closed.
    let mut append = test_env.command(&["append", "-"]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    drop(append.stdout.take());
    std::io::Write::write_all(&mut append.stdin.take().unwrap(), b"1\n2\n3\n").unwrap();
    assert_eq!(append.wait().unwrap().code(), Some(0));
    assert_eq!(test_env.ok(&["tail"]).lines().count(), 4);
}
