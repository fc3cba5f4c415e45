//! Tests the systemd unit in `examples`: systemd accepts every line, and the agent that it starts works.
#![cfg(target_os = "linux")]

use crate::harness::cluster::Cluster;
use crate::harness::skip::skip;
use crate::harness::tested;
use std::fs;
use std::process::{Command, Stdio};

const UNIT: &str = include_str!("../../../../examples/quorate.service");
const PROGRAM: &str = "/usr/local/bin/quorate";

fn value<'a>(unit: &'a str, key: &str) -> &'a str {
    unit.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('=')).unwrap_or_else(|| panic!("no {key}="))
}

#[test]
fn systemd_analyze_accepts_example_unit() {
    let cluster = Cluster::new();
    let file = cluster.path("quorate.service");
    fs::write(&file, UNIT.replace(PROGRAM, tested::program())).unwrap();
    let verify = Command::new("systemd-analyze").args(["verify", "--man=no"]).arg(&file).stdin(Stdio::null()).output();
    let Ok(output) = verify else { return skip("systemd-analyze") };
    let complaints = String::from_utf8_lossy(&output.stderr);
    let unit_complaints: Vec<&str> = complaints.lines().filter(|line| line.contains("quorate.service")).collect();
    assert!(unit_complaints.is_empty(), "{complaints}");
}

/// The unit restarts a failed agent indefinitely, except after a configuration error. A long wait at
/// startup does not count as a failure.
#[test]
fn systemd_unit_restarts_agent_except_on_config_error() {
    for (key, expected) in [
        ("Restart", "on-failure"),
        ("StartLimitIntervalSec", "0"),
        ("RestartPreventExitStatus", "2 78 238"),
        ("TimeoutStartSec", "infinity"),
        ("KillMode", "mixed"),
    ] {
        assert_eq!(value(UNIT, key), expected, "{key}");
    }
    let data = value(UNIT, "Environment").strip_prefix("QUORATE_DATA=").unwrap();
    assert!(value(UNIT, "RequiresMountsFor").split(' ').any(|mount| mount == data));
}

#[test]
fn systemd_unit_reloads_with_only_a_shell() {
    let script = value(UNIT, "ExecReload").strip_prefix("/bin/sh -c ").unwrap().trim_matches('\'');
    // A shell cannot trap SIGHUP if the tests run under `nohup`.
    let script = format!("trap 'echo reloaded' USR1; MAINPID=$$; {}", script.replace("-HUP", "-USR1"));
    let output = Command::new("/bin/sh").args(["-c", &script]).env("PATH", "/nonexistent").output().unwrap();
    assert_eq!(output.stdout, b"reloaded\n", "{output:?}");
}

#[test]
fn systemd_unit_command_starts_working_agent() {
    let mut cluster = Cluster::new();
    let settings = cluster.path("settings");
    let line =
        format!("QUORATE_BOOTSTRAP=true QUORATE_BIND=127.0.0.1:0 QUORATE_CERTS={}", cluster.certs("n1").display());
    fs::write(&settings, [include_str!("../../../../examples/quorate.default"), &line].concat()).unwrap();
    let start = value(UNIT, "ExecStart").replace(PROGRAM, tested::program());
    let mut command = Command::new("sh");
    command.args(["-c", &format!("exec {}", start.replace("/etc/default/quorate", settings.to_str().unwrap()))]);
    for (key, value) in cluster.command(&[]).get_envs() {
        match value {
            Some(value) => command.env(key, value),
            None => command.env_remove(key),
        };
    }
    command.env("QUORATE_DATA", cluster.data("n1"));
    cluster.spawn("n1", command).unwrap();
    cluster.wait_group(1, 0);
}
