//! Tests of the command line without a running agent: rejected input, error messages and exit codes.

use crate::harness::tested;
use assert_cmd::Command;
use std::fs;
use std::path::Path;
use tempfile::TempDir;

/// An isolated test environment: no agent, no inherited `QUORATE_*` variables, and its own temporary directory.
struct TestEnv {
    dir: TempDir,
}

struct CommandOutput {
    code: i32,
    out: String,
    err: String,
}

impl TestEnv {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self { dir }
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    fn write(&self, name: &str, text: &str) -> String {
        fs::write(self.dir.path().join(name), text).unwrap();
        self.path(name)
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(tested::program());
        for (key, _) in std::env::vars_os().filter(|(key, _)| key.to_string_lossy().starts_with("QUORATE_")) {
            command.env_remove(key);
        }
        command.env("QUORATE_RUNTIME_DIR", self.path("run")).env("XDG_DATA_HOME", self.path("share"));
        command.args(args);
        command
    }

    fn run(&self, args: &[&str]) -> CommandOutput {
        capture(&mut self.command(args))
    }

    /// Creates an environment with a cluster CA and certificates for the agent `a1` and the client `ci`.
    fn with_certs() -> Self {
        let test_env = Self::new();
        let out = test_env.path("certs");
        assert_eq!(test_env.run(&["certs", "init", "--out", &out]).code, 0);
        assert_eq!(test_env.run(&["certs", "issue", "agent", "a1", "--out", &out]).code, 0);
        assert_eq!(test_env.run(&["certs", "issue", "client", "ci", "--role", "append", "--out", &out]).code, 0);
        test_env
    }
}

fn capture(command: &mut Command) -> CommandOutput {
    let output = command.output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    CommandOutput { code: output.status.code().unwrap(), out: text(&output.stdout), err: text(&output.stderr) }
}

impl CommandOutput {
    /// Asserts that the command exited with `code`, one line on stderr and nothing on stdout. Returns that line.
    #[track_caller]
    fn one_error(&self, code: i32) -> &str {
        assert_eq!(self.code, code, "{}", self.err);
        assert_eq!(self.out, "");
        let lines: Vec<_> = self.err.lines().collect();
        assert_eq!(lines.len(), 1, "{}", self.err);
        assert!(lines[0].starts_with("error: ") && lines[0].contains("; "), "{}", self.err);
        lines[0]
    }

    fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.out).unwrap()
    }

    fn json_error(&self) -> serde_json::Value {
        assert_eq!(self.err.lines().count(), 1, "{}", self.err);
        serde_json::from_str(&self.err).unwrap()
    }
}

#[test]
fn invalid_arguments_exit_with_usage_error() {
    let test_env = TestEnv::new();
    for args in [
        &[][..],
        &["fly"],
        &["members", "--fly"],
        &["append"],
        &["tail", "-o", "yesterday"],
        &["tail", "--read", "lease"],
        &["members", "--wait", "cats=3"],
        &["members", "--state", "dead"],
        &["append", "x", "--batch", "0"],
        &["status", "--timeout", "10"],
        &["status", "--addr", "nowhere"],
        &["certs", "issue", "agent", "A1", "--out", "x"],
        &["certs", "issue", "client", "ci", "--role", "root", "--out", "x"],
        &["append", "x", "--stream", "a b"],
        &["append", "x", "-H", "novalue"],
        &["demo", "--nodes", "2"],
        &["append", "x", "--expect-held", "reports"],
        &["append", "x", "--expect-held", "reports:"],
        &["append", "x", "--stream", "$kv/default"],
        &["stream", "keep", "$kv/default", "--records", "1"],
        &["consume", "c", "--exec", "true", "--dead-letter", "$kv/default"],
        &["import", "-", "--id", "i", "--stream", "$kv/default"],
        &["kv", "get", ""],
        &["kv", "get", "a", "--store", "a b"],
        &["kv", "put", "a"],
        &["kv", "put", "a", "x", "--value", "y"],
        &["kv", "put", "a", "x", "--ttl", "0s"],
        &["kv", "delete"],
        &["kv", "delete", "a", "--prefix", "b"],
        &["kv", "watch", "-o", "1:2"],
        &["kv", "watch", "-o", "1", "--initial"],
        &["kv", "limit", "64"],
        &["kv", "limit", "1GiB"],
        &["lock", "a"],
        &["lock", "a", "--ttl", "10ms", "--", "true"],
    ] {
        let output = test_env.run(args);
        assert_eq!(output.code, 2, "{args:?}: {}", output.err);
        assert_eq!(output.out, "", "{args:?}");
        assert!(!output.err.is_empty(), "{args:?}");
    }
}

#[test]
fn help_and_version_print_to_stdout() {
    let test_env = TestEnv::new();
    let version = test_env.run(&["--version"]);
    assert_eq!((version.code, version.out.as_str()), (0, concat!("quorate ", env!("CARGO_PKG_VERSION"), "\n")));
    let help = test_env.run(&["--help"]);
    assert_eq!((help.code, help.err.as_str()), (0, ""));
    assert!(help.out.contains("Exit codes") && help.out.contains("append"));
    let groups: Vec<&str> = help.out.lines().filter_map(|line| line.strip_prefix("Commands: ")).collect();
    assert_eq!(groups.join(", "), "cluster, records, keys and locks, services and events, access, maintenance, tools");
    let brief = capture(test_env.command(&["-h"]).env("COLUMNS", "80")).out;
    assert!(brief.lines().count() < 24 && brief.contains("append") && brief.contains("--help"), "{brief}");
    assert!(test_env.run(&["tail", "-h"]).out.contains("--stream"));
}

#[test]
fn explain_knows_the_codes_of_errors() {
    let test_env = TestEnv::new();
    assert!(test_env.run(&["explain"]).out.contains("no_quorum"));
    assert!(test_env.run(&["explain", "no_quorum"]).out.contains("a retry is safe"));
    assert!(test_env.run(&["explain", "no_quorum", "--format", "json"]).out.contains(r#""exit_code":6"#));
}

#[test]
fn guesses_and_commands_of_other_programs_get_a_hint() {
    let test_env = TestEnv::new();
    for (args, hint) in [
        (&["agent", "-join", "127.0.0.1"][..], "use `--join`, with two dashes"),
        (&["agent", "--retry-join", "127.0.0.1"], "use `--join`"),
        (&["agent", "--name", "a", "-retry-join=127.0.0.1"], "use `--join`"),
        (&["agent", "-bootstrap-expect", "3"], "use `--expect`"),
        (&["agent", "-config-dir=d"], "use `--config`"),
        (&["members", "-format=json"], "use `--format`"),
        (&["monitor", "-log-level=debug"], "use `--level`"),
        (&["maint", "-enable"], "quorate service maintenance"),
        (&["catalog", "services"], "quorate services"),
        (&["operator", "raft", "list-peers"], "quorate status"),
        (&["force-leave", "n1"], "quorate forget"),
        (&["info"], "quorate status"),
        (&["keygen"], "token generate"),
        (&["--timeout", "1s", "put", "k", "v"], "kv put"),
        (&["snapshot", "save"], "quorate backup"),
        (&["kv", "--store", "list", "set", "k", "v"], "quorate kv put"),
        (&["consumer", "rm", "c"], "quorate consumer drop"),
        (&["version"], "quorate --version"),
        (&["status", "--json"], "--format json"),
        (&["service", "list"], "quorate services"),
        (&["lock", "list"], "quorate locks"),
        (&["lock", "release", "a"], "quorate unlock"),
        (&["leader"], "quorate status"),
        (&["validate"], "agent --check"),
        (&["agent", "--dry-run"], "agent --check"),
        (&["consumer", "reset", "c"], "quorate consumer seek"),
        (&["append", "orders", "hello"], "--stream NAME"),
        (&["tail", "-f", "orders"], "--stream NAME"),
    ] {
        let output = test_env.run(args);
        assert!(output.code == 2 && output.err.contains(hint) && !output.err.contains("similar"), "{}", output.err);
        let json = test_env.run(&[&["--format", "json"], args].concat()).json_error();
        assert!(json["error"]["hint"].as_str().unwrap().contains(hint), "{json}");
    }
    assert!(!test_env.run(&["topic", "info"]).err.contains("quorate status"));
    assert!(test_env.run(&["status", "--addr", "localhost"]).err.contains("7373 by default); write HOST:PORT"));
}

#[test]
fn json_error_is_one_object_with_code_outcome_and_hint() {
    let test_env = TestEnv::new();
    let no_agent = test_env.run(&["members", "--format", "json"]);
    assert_eq!((no_agent.code, no_agent.out.as_str()), (3, ""));
    let error = no_agent.json_error();
    assert_eq!((&error["v"], &error["error"]["code"]), (&1.into(), &"unreachable".into()));
    assert_eq!(error["error"]["outcome"], "none");
    assert!(error["error"]["message"].is_string() && error["error"]["hint"].is_string());

    let usage = test_env.run(&["members", "--format=json", "--fly"]);
    assert_eq!((usage.code, &usage.json_error()["error"]["code"]), (2, &"usage".into()));
    let by_variable = capture(test_env.command(&["members"]).env("QUORATE_FORMAT", "json"));
    assert_eq!(by_variable.json_error()["error"]["code"], "unreachable");
}

#[test]
fn command_without_agent_fails_with_hint() {
    let test_env = TestEnv::with_certs();
    let ci = test_env.path("certs/ci");
    test_env.run(&["status"]).one_error(3);
    test_env.run(&["tail", "--agent", "a1"]).one_error(3);
    // Nothing listens on the loopback discard port.
    let dead = ["--addr", "127.0.0.1:9", "--certs", &ci, "--timeout", "300ms"];
    let unreachable = test_env.run(&[&["append", "x"][..], &dead].concat());
    assert!(unreachable.one_error(3).contains("127.0.0.1:9"));
    let json = test_env.run(&[&["append", "x", "--format", "json"][..], &dead].concat());
    assert_eq!(json.json_error()["error"]["outcome"], "not_applied");
    let waited = test_env.run(&[&["members", "--wait", "leader"][..], &dead].concat());
    waited.one_error(124);
    test_env.run(&["status", "--addr", "127.0.0.1:9"]).one_error(2);
    // An empty range succeeds without contacting an agent.
    assert_eq!(test_env.run(&["tail", "-o", "5:5"]).code, 0);
    assert_eq!(test_env.run(&["tail", "-n", "0"]).code, 0);
}

#[test]
fn oversized_value_is_rejected_before_sending() {
    let test_env = TestEnv::with_certs();
    let ci = test_env.path("certs/ci");
    let mut command = test_env.command(&["append", "-", "--addr", "127.0.0.1:9", "--certs", &ci, "--timeout", "300ms"]);
    let too_long = capture(command.write_stdin(vec![b'x'; (1 << 20) + 1]));
    assert!(too_long.one_error(1).contains("1048576"), "{}", too_long.err);
    // A value of exactly 1 MiB is within the size limit, so the command fails on the unreachable address instead.
    let mut command = test_env.command(&["append", "-", "--addr", "127.0.0.1:9", "--certs", &ci, "--timeout", "300ms"]);
    capture(command.write_stdin(vec![b'x'; 1 << 20])).one_error(3);
}

#[test]
fn certs_commands_create_and_verify_certificates_but_never_overwrite_them() {
    let test_env = TestEnv::with_certs();
    let certs = test_env.path("certs");
    for file in ["ca.pem", "ca.key", "a1/ca.pem", "a1/cert.pem", "a1/key.pem", "ci/cert.pem", "ci/key.pem"] {
        assert!(Path::new(&certs).join(file).is_file(), "{file}");
    }
    test_env.run(&["certs", "init", "--out", &certs]).one_error(10);
    test_env.run(&["certs", "issue", "agent", "a1", "--out", &certs]).one_error(10);
    let inspected = test_env.run(&["certs", "inspect", &test_env.path("certs/ci"), "--format", "json"]).json();
    assert_eq!((&inspected["v"], &inspected["role"], &inspected["name"]), (&1.into(), &"append".into(), &"ci".into()));
    assert_eq!(test_env.run(&["certs", "verify", &certs]).code, 0);
    assert_eq!(test_env.run(&["certs", "verify", "--certs", &test_env.path("certs/a1")]).code, 0);
    test_env.run(&["certs", "inspect"]).one_error(2);
    assert_eq!(test_env.run(&["certs", "verify", &test_env.path("nothing")]).code, 9);
}

#[cfg(unix)]
#[test]
fn world_readable_private_key_is_rejected() {
    use std::os::unix::fs::PermissionsExt;
    let test_env = TestEnv::with_certs();
    let key = test_env.path("certs/a1/key.pem");
    assert_eq!(fs::metadata(&key).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(fs::metadata(test_env.path("certs/ca.key")).unwrap().permissions().mode() & 0o777, 0o600);
    fs::set_permissions(&key, fs::Permissions::from_mode(0o644)).unwrap();
    let a1 = test_env.path("certs/a1");
    let agent = test_env.run(&["agent", "--certs", &a1, "--data", &test_env.path("data")]);
    assert!(agent.one_error(78).contains("chmod 600"), "{}", agent.err);
    test_env.run(&["members", "--addr", "127.0.0.1:9", "--certs", &a1]).one_error(78);
    assert_eq!(test_env.run(&["certs", "verify", &a1]).code, 9);
}

#[test]
fn agent_startup_error_names_invalid_setting() {
    let test_env = TestEnv::with_certs();
    let (a1, data) = (test_env.path("certs/a1"), test_env.path("data"));
    let both = ["--certs", a1.as_str(), "--data", data.as_str()];
    let agent = |more: &[&str]| test_env.run(&[&["agent"][..], &both, more].concat());
    assert!(test_env.run(&["agent"]).one_error(78).contains("--data"));
    assert!(test_env.run(&["agent", "--data", &data]).one_error(78).contains("--certs"));
    assert!(agent(&["--name", "b2"]).one_error(78).contains("a1"));
    let client = test_env.run(&["agent", "--certs", &test_env.path("certs/ci"), "--data", &data]);
    assert!(client.one_error(78).contains("client ci"));
    let missing = test_env.run(&["agent", "--certs", &test_env.path("certs/b2"), "--data", &data]);
    assert!(missing.one_error(78).contains("missing"));
    let loopback_only = agent(&["--advertise", "127.0.0.1:7373", "--join", "192.0.2.1:7373"]);
    assert!(loopback_only.one_error(78).contains("loopback"));
    agent(&["--log", "a=loud"]).one_error(78);
    agent(&["--tag", "a b=1"]).one_error(78);
    test_env.run(&["agent", "--dev", "--join", "192.0.2.1:7373"]).one_error(78);
    test_env.run(&["agent", "--dev", "--bind", "0.0.0.0:0"]).one_error(78);
    assert!(!Path::new(&data).exists(), "nothing was written");
}

#[test]
fn flags_override_environment_which_overrides_config_file() {
    let test_env = TestEnv::with_certs();
    let file =
        test_env.write("q.toml", &format!("name = \"x\"\ncerts = {:?}\ndata = \"d\"\n", test_env.path("certs/a1")));
    let agent = ["agent", "--config", file.as_str()];
    assert!(test_env.run(&agent).one_error(78).contains("--name x "));
    let mut overridden = capture(test_env.command(&agent).env("QUORATE_NAME", "y"));
    let warning: String = overridden.err.drain(..=overridden.err.find('\n').unwrap()).collect();
    assert!(warning.contains("QUORATE_NAME overrides `name`"), "{warning}");
    assert!(overridden.one_error(78).contains("--name y "));
    let flagged = [&agent[..], &["--name", "z"]].concat();
    assert!(capture(test_env.command(&flagged).env("QUORATE_NAME", "y")).one_error(78).contains("--name z "));
    // An empty environment variable counts as unset.
    assert!(
        capture(test_env.command(&agent).env("QUORATE_NAME", "").env("QUORATE_JOIN", ""))
            .one_error(78)
            .contains("--name x ")
    );
}

#[test]
fn invalid_config_file_is_rejected_with_line_and_reason() {
    let test_env = TestEnv::new();
    for (text, expected) in [
        ("\nadvertize = \"h:1\"\n", "line 2 (there is no key \"advertize\"); did you mean advertise?"),
        ("bind = 7\n", "line 1"),
        ("heartbeat_ms = 1\n", "heartbeat_ms (it must be 5 to 5000, not 1)"),
        ("[tags\n", "line 1"),
    ] {
        let file = test_env.write("q.toml", text);
        let output = test_env.run(&["agent", "--config", &file]);
        assert!(output.one_error(78).contains(expected), "{}", output.err);
    }
    let absent = test_env.run(&["agent", "--config", &test_env.path("absent.toml")]);
    assert!(absent.one_error(78).contains("absent.toml"));
}

/// `certs verify` prints one line for each certificate in the corpus `certs/tests/zoo`. That line must agree with the
/// library's verdict, which the corpus records in its file `ours`.
#[cfg(unix)]
#[test]
fn certs_verify_prints_one_line_per_corpus_certificate() {
    use std::os::unix::fs::PermissionsExt;
    let zoo = Path::new(env!("CARGO_MANIFEST_DIR")).join("../certs/tests/zoo");
    let verdicts = fs::read_to_string(zoo.join("ours")).unwrap();
    let file = |name: &str, kind: &str| {
        let own = fs::read(zoo.join(format!("animals/{name}.{kind}.pem")));
        own.or_else(|_| fs::read(zoo.join(format!("animals/good.{kind}.pem")))).unwrap()
    };
    let test_env = TestEnv::new();
    let is_one_printable_line =
        |text: &str| text.chars().all(|c| c == '\n' || !c.is_control()) && text.lines().count() == 1;
    let mut seen = [0, 0];
    let mut lines = verdicts.lines();
    while let (Some(name), Some(_), Some(_), Some(start)) = (lines.next(), lines.next(), lines.next(), lines.next()) {
        let dir = test_env.path(name);
        fs::create_dir(&dir).unwrap();
        for kind in ["ca", "cert", "key"] {
            fs::write(format!("{dir}/{kind}.pem"), file(name, kind)).unwrap();
        }
        fs::set_permissions(format!("{dir}/key.pem"), fs::Permissions::from_mode(0o600)).unwrap();
        let good = start.ends_with("   ok");
        seen[usize::from(good)] += 1;
        let output = test_env.run(&["certs", "verify", &dir]);
        assert!(is_one_printable_line(&output.out), "{name}: {}", output.out);
        if good {
            assert_eq!((output.code, output.err.as_str()), (0, ""), "{name}");
            assert!(output.out.starts_with("ok "), "{name}: {}", output.out);
        } else if start.contains("other TLS libraries refuse") {
            assert!(output.code == 0 && output.out.starts_with("warning "), "{name}: {}", output.out);
        } else {
            assert!(output.out.starts_with("error "), "{name}: {}", output.out);
            assert_eq!(output.code, 9, "{name}");
            assert!(is_one_printable_line(&output.err), "{name}: {}", output.err);
        }
        let output = test_env.run(&["certs", "inspect", &format!("{dir}/cert.pem")]);
        assert!(output.code == 0 || output.code == 78, "{name}: {}", output.code);
        assert!(output.code == 0 || is_one_printable_line(&output.err), "{name}: {}", output.err);
        assert!((output.out + &output.err).chars().all(|c| c == '\n' || !c.is_control()), "{name}");
    }
    assert!(seen[0] > 50 && seen[1] > 30, "{seen:?}");
    // A client command's exit code distinguishes an authorization failure (4) from a configuration error (78).
    for (name, code) in
        [("expired", 4), ("root-expired", 4), ("root-stranger", 4), ("good", 3), ("version-1", 78), ("name-nul", 78)]
    {
        test_env
            .run(&["status", "--addr", "127.0.0.1:9", "--certs", &test_env.path(name), "--timeout", "300ms"])
            .one_error(code);
    }
}
