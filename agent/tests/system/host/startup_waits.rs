//! Tests that an agent waits out transient startup problems, and exits with code 78 only for those that an operator
//! must fix.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::program::Program;
#[cfg(target_os = "linux")]
use crate::harness::small_disk::SmallDisk;
use quorate_certs::{Date, Subject, Validity};
use rustix::process::Signal;
use std::fs::{self, File};
use std::process::{Command, Stdio};

/// An agent process that is still waiting to start, and the path of its log.
struct WaitingAgent {
    program: Program,
    log: std::path::PathBuf,
}

impl WaitingAgent {
    fn start(cluster: &Cluster, mut command: Command) -> Self {
        let log = cluster.path("waiting.log");
        let program = Program::start(command.stdout(Stdio::null()).stderr(File::create(&log).unwrap()));
        Self { program, log }
    }

    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    #[track_caller]
    fn wait_log(&self, parts: &[&str]) {
        wait_until(&format!("it says {parts:?}"), || {
            if let Some(ended) = self.program.try_wait() {
                panic!("it ended with {ended}: {}", self.log());
            }
            self.log().lines().any(|line| parts.iter().all(|part| line.contains(part))).then_some(())
        });
    }

    /// Stops the agent with SIGTERM, as a service manager does, and returns its exit code.
    fn stop(self) -> Option<i32> {
        self.program.signal(Signal::TERM);
        self.program.wait().code()
    }
}

/// With a bind address that no interface has, an unresolvable name, or a certificate that is not yet valid, the agent
/// logs what it is waiting for. It exits cleanly on SIGTERM while waiting.
#[test]
fn agent_waits_at_startup_for_address_dns_and_certificate_validity() {
    let cluster = Cluster::new();
    // No interface has this address, which is reserved for documentation (RFC 5737). The `.invalid` name below never
    // resolves (RFC 6761).
    let agent = WaitingAgent::start(&cluster, cluster.agent_command("n1", "192.0.2.1:7373", &["--bootstrap"]));
    agent.wait_log(&["the agent is waiting", "192.0.2.1", "--bind"]);
    let report = cluster.run(&["doctor", "--data", cluster.data("n1").to_str().unwrap(), "--timeout", "60s"]).out;
    assert!(report.contains("is starting") && report.contains("no interface has the address"), "{report}");
    assert!(!report.contains("E0126") && !report.contains("E0150"), "{report}");
    assert!(cluster.run(&["status", "--timeout", "100ms"]).one_error(3).contains("no interface has the address"));
    assert_eq!(agent.stop(), Some(0));

    let advertise = ["--bootstrap", "--advertise", "n1.invalid:7373"];
    let agent = WaitingAgent::start(&cluster, cluster.agent_command("n1", "127.0.0.1:0", &advertise));
    agent.wait_log(&["the agent is waiting", "n1.invalid:7373", "does not resolve"]);
    assert_eq!(agent.stop(), Some(0));

    let later = Validity { not_before: Date::now().plus_days(1), ..Validity::default() };
    let certs = cluster.issue(&Subject::agent(cluster.id(), "late".parse().unwrap()), later);
    let mut command = cluster.command(&["agent", "--bind", "127.0.0.1:0", "--bootstrap", "--data"]);
    command.arg(cluster.data("late")).arg("--certs").arg(certs);
    let agent = WaitingAgent::start(&cluster, command);
    agent.wait_log(&["the agent is waiting", "clock", "cert.pem"]);
    assert_eq!(agent.stop(), Some(0));
}

/// If the bind address names an interface that does not exist yet, the agent exits with code 1, so that a supervisor
/// retries until the interface appears. A link-local address without an interface name can never work, so the agent
/// exits with code 78.
#[test]
fn missing_bind_interface_exits_with_retryable_code() {
    let cluster = Cluster::new();
    let file = cluster.path("q.toml");
    for (bind, code, reason) in [
        ("[fe80::1%later0]:7373", 1, "an interface that this machine does not have"),
        ("[fe80::1]:7373", 78, "[fe80::1%eth0]:7373"),
    ] {
        fs::write(&file, format!("bind = \"{bind}\"\n")).unwrap();
        let mut agent = cluster.command(&["agent", "--config", file.to_str().unwrap()]);
        let output =
            CommandOutput::run(agent.arg("--certs").arg(cluster.certs("n1")).arg("--data").arg(cluster.data("n1")));
        assert!(output.one_error(code).contains(reason), "{}", output.err);
    }
}

/// An agent waits while `quorate verify` holds the data directory's lock, and starts once the lock is released. If
/// another agent holds the lock, the starting agent fails instead of waiting.
#[test]
fn agent_waits_for_offline_tool_to_release_directory_lock() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    cluster.wait_group(1, 0);
    let second = CommandOutput::run(&mut cluster.agent_command("n1", "127.0.0.1:0", &["--log", "error"]));
    assert!(second.one_error(75).contains("in use by another agent"), "{}", second.err);
    cluster.stop("n1");

    let tool = File::open(cluster.data("n1").join("LOCK")).unwrap();
    tool.try_lock_shared().unwrap();
    let agent = WaitingAgent::start(&cluster, cluster.agent_command("n1", "127.0.0.1:0", &[]));
    agent.wait_log(&["the agent is waiting", "quorate verify"]);
    drop(tool);
    agent.wait_log(&["listens on"]);
    assert_eq!(agent.stop(), Some(0));
}

/// A new agent on a full disk cannot even write its key. It waits, and starts once there is free space.
#[cfg(target_os = "linux")]
#[test]
fn new_agent_on_full_disk_waits_for_free_space() {
    let cluster = Cluster::new();
    let Some(disk) = SmallDisk::on(cluster.data("n1")) else { return };
    disk.leave_free(0);
    let command = disk.inside(&cluster.agent_command("n1", "127.0.0.1:0", &["--bootstrap"]));
    let agent = WaitingAgent::start(&cluster, command);
    agent.wait_log(&["the agent is waiting", "No space left"]);
    disk.free();
    agent.wait_log(&["listens on"]);
    assert_eq!(agent.stop(), Some(0));
}
