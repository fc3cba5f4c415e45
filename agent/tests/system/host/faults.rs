//! Tests faults in an agent's environment: a blocked stderr, hung DNS, deletion of the descriptor file by which local
//! commands find the agent, unsupported file locks and a file size limit. The agent keeps running and still exits on
//! request.
#![cfg(target_os = "linux")]

use crate::harness::cluster::{Cluster, repeat_until, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::program::Program;
use crate::harness::skip::skip;
use crate::support::shim;
use rustix::fs::{OFlags, fcntl_setfl};
use rustix::process::Signal;
use serde_json::Value;
use std::fs;
use std::io::{PipeReader, PipeWriter, Write};
use std::process::{Command, Stdio};

/// Returns a full pipe, on which a write blocks until the reader reads.
fn full_pipe() -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = std::io::pipe().unwrap();
    fcntl_setfl(&writer, OFlags::NONBLOCK).unwrap();
    for bytes in [4_096, 1] {
        while writer.write(&vec![b'\n'; bytes]).is_ok() {}
    }
    fcntl_setfl(&writer, OFlags::empty()).unwrap();
    (reader, writer)
}

/// With its log output blocked (by a paused pager or a stuck log driver), the agent still serves appends and exits on
/// SIGTERM.
#[test]
fn agent_keeps_serving_while_stderr_is_blocked() {
    let cluster = Cluster::new();
    let (_unread, log) = full_pipe();
    let mut command = cluster.agent_command("n1", "127.0.0.1:0", &["--bootstrap", "--log", "trace"]);
    let agent = Program::start(command.stdout(Stdio::null()).stderr(log));
    for n in 0..20 {
        cluster.run(&["append", &n.to_string(), "--timeout", "60s"]).ok();
    }
    agent.signal(Signal::TERM);
    assert_eq!(agent.wait().code(), Some(0));
}

/// C source of an `LD_PRELOAD` shim in which `getaddrinfo` hangs for names under `.example`. Before hanging, it creates
/// the file `$ASKED`, so that the test knows the lookup has begun.
const HANGING_DNS_SHIM: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <netdb.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

int getaddrinfo(const char *node, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    int (*real)(const char *, const char *, const struct addrinfo *, struct addrinfo **) =
        (int (*)(const char *, const char *, const struct addrinfo *, struct addrinfo **))dlsym(RTLD_NEXT, "getaddrinfo");
    size_t len = node ? strlen(node) : 0;
    if (len < 8 || strcmp(node + len - 8, ".example")) return real(node, service, hints, found);
    close(open(getenv("ASKED"), O_CREAT | O_WRONLY | O_CLOEXEC, 0600));
    for (;;) pause();
}
"#;

/// While DNS lookups hang, SIGTERM still stops an agent, whether it is joining or still starting up.
#[test]
fn agent_exits_on_sigterm_while_dns_lookup_hangs() {
    let mut cluster = Cluster::new();
    let Some(shim) = shim::compile(&cluster, HANGING_DNS_SHIM) else { return };
    for (name, args) in [("n1", ["--join", "n2.example:7373"]), ("n2", ["--advertise", "n2.example:7373"])] {
        let lookup_marker = cluster.path(&format!("asked-{name}"));
        let mut command = cluster.agent_command(name, "0.0.0.0:0", &args);
        command.env("LD_PRELOAD", &shim).env("ASKED", &lookup_marker);
        cluster.spawn_without_waiting(name, command);
        wait_until("it looks for the other one", || lookup_marker.exists().then_some(()));
        cluster.stop(name);
    }
}

/// Local commands find an agent through its descriptor file in the runtime directory. If a temporary-file cleaner
/// removes that file or the whole directory, the agent recreates it.
#[test]
fn agent_recreates_deleted_descriptor_file() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    cluster.wait_group(1, 0);
    let run = cluster.path("run");
    let is_discovered = || (cluster.run(&["members", "--timeout", "1s"]).code == 0).then_some(());
    wait_until("the agent is found", is_discovered);
    for file in fs::read_dir(&run).unwrap() {
        fs::remove_file(file.unwrap().path()).unwrap();
    }
    wait_until("the agent is found again", is_discovered);
    fs::remove_dir_all(&run).unwrap();
    wait_until("the agent is found again", is_discovered);
}

/// A file size limit (`ulimit -f`) is treated like a full disk: appends are rejected with an explanation, and the agent
/// keeps running.
#[test]
fn file_size_limit_rejects_appends_without_killing_agent() {
    let mut cluster = Cluster::new();
    let agent = cluster.agent_command("n1", "127.0.0.1:0", &["--bootstrap"]);
    let mut limited = Command::new("prlimit");
    limited.arg("--fsize=3000000").arg(agent.get_program()).args(agent.get_args()).stdin(Stdio::null());
    for (key, value) in agent.get_envs() {
        match value {
            Some(value) => limited.env(key, value),
            None => limited.env_remove(key),
        };
    }
    if Command::new("prlimit").stdout(Stdio::null()).status().is_err() {
        return skip("prlimit");
    }
    cluster.spawn("n1", limited).unwrap();
    cluster.wait_group(1, 0);
    let value = "x".repeat(100_000);
    // As on any full disk, the first append that does not fit waits for space.
    let refused = repeat_until("appends are refused", || {
        let output = cluster.run_via("n1", &["append", &value, "--timeout", "1s"]);
        (output.code == 6).then_some(output)
    });
    assert!(refused.one_error(6).contains("a quota or a limit"), "{}", refused.err);
    assert!(cluster.status("n1").unwrap().space.full);
    cluster.stop("n1");
}

/// C source of an `LD_PRELOAD` shim for `flock`. With `LOCKS=nfs` in the environment, an exclusive lock requires a file
/// opened for writing, as on NFS. With any other value, all locks fail.
const FLOCK_SHIM: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>

int flock(int fd, int what) {
    int (*real)(int, int) = (int (*)(int, int))dlsym(RTLD_NEXT, "flock");
    if (strcmp(getenv("LOCKS"), "nfs")) {
        errno = ENOLCK;
        return -1;
    }
    if ((what & LOCK_EX) && (fcntl(fd, F_GETFL) & O_ACCMODE) == O_RDONLY) {
        errno = EBADF;
        return -1;
    }
    return real(fd, what);
}
"#;

/// The offline tools (`verify`, `log dump` and `recover`) work on file systems with restricted or no locking.
#[test]
fn offline_tools_work_without_file_lock_support() {
    let mut cluster = Cluster::of(3);
    let Some(shim) = shim::compile(&cluster, FLOCK_SHIM) else { return };
    cluster.run_via("n1", &["append", "kept"]).ok();
    for name in ["n1", "n2"] {
        cluster.wait_status(name, "it holds the record", |s| s.next == 1);
    }
    for (name, locks) in [("n1", "nfs"), ("n2", "none")] {
        let data = cluster.data(name).to_str().unwrap().to_owned();
        let tool = |cluster: &Cluster, args: &[&str]| {
            let mut command = cluster.command(args);
            CommandOutput::run(command.arg("--data").arg(&data).env("LD_PRELOAD", &shim).env("LOCKS", locks))
        };
        if locks == "nfs" {
            tool(&cluster, &["verify"]).one_error(75);
        }
        cluster.kill(name);
        let run = |args: &[&str]| tool(&cluster, args);
        assert!(run(&["verify"]).ok().contains("damaged   none"), "{locks}");
        assert!(run(&["log", "dump", "--entries"]).ok().lines().count() > 2, "{locks}");
        let preview = run(&["recover", "--format", "json"]);
        let plan: Value = serde_json::from_str(preview.out.lines().next().unwrap()).unwrap();
        let log_id = plan["old_log_id"].as_str().unwrap();
        run(&["recover", "--confirm", log_id]).ok();
        assert!(run(&["verify"]).ok().contains("damaged   none"), "{locks}");
    }
}

/// With `--log-format json`, the final line that explains the agent's exit is JSON too, regardless of the log filter.
#[test]
fn fatal_error_is_logged_as_json_in_json_log_format() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    let last = |args: &[&str], code: i32| {
        let output = CommandOutput::run(&mut cluster.agent_command("n1", "127.0.0.1:0", args));
        assert_eq!(output.code, code, "{}", output.err);
        let lines: Vec<Value> = output.err.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let last = lines.last().unwrap().clone();
        assert!(last["level"] == "ERROR" && last["exit"] == code && last["timestamp"].is_string(), "{last}");
        last
    };
    let json = ["--log-format", "json"];
    let in_use = last(&[&json[..], &["--log", "off"]].concat(), 75);
    assert!(in_use["message"].as_str().unwrap().contains("in use by another agent"), "{in_use}");
    assert_eq!(last(&[&json[..], &["--config", "/nowhere"]].concat(), 78)["code"], "bad_config");
    assert_eq!(last(&[&json[..], &["--log", "inof"]].concat(), 78)["code"], "bad_config");
    let file = cluster.path("config.toml");
    for mistake in ["bnid = \"[::]:0\"", "bind = [::]:0"] {
        fs::write(&file, format!("log_format = \"json\"\n{mistake}\n")).unwrap();
        let refused = last(&["--config", file.to_str().unwrap()], 78);
        assert!(refused["message"].as_str().unwrap().contains("line 2"), "{refused}");
    }
}
