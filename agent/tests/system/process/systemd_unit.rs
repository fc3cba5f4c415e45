//! Tests the systemd unit in `examples`: systemd accepts every line, and the agent that it starts works.
#![cfg(target_os = "linux")]

use crate::harness::cluster::Cluster;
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
    fs::write(&file, UNIT.replace(PROGRAM, env!("CARGO_BIN_EXE_quorate"))).unwrap();
    let verify = Command::new("systemd-analyze").arg("verify").arg(&file).stdin(Stdio::null()).output();
    let Ok(output) = verify else { return println!("skipped: there is no systemd-analyze") };
    let complaints = String::from_utf8_lossy(&output.stderr);
    let unit_complaints: Vec<&str> = complaints.lines().filter(|line| line.contains("quorate.service")).collect();
    assert!(unit_complaints.is_empty(), "{complaints}");
}

/// The unit restarts a failed agent indefinitely, except after a configuration error (exit code 78). A long wait at
/// startup does not count as a failure.
#[test]
fn systemd_unit_restarts_agent_except_on_config_error() {
    for (key, expected) in [
        ("Restart", "on-failure"),
        ("StartLimitIntervalSec", "0"),
        ("RestartPreventExitStatus", "78"),
        ("TimeoutStartSec", "infinity"),
        ("KillMode", "mixed"),
    ] {
        assert_eq!(value(UNIT, key), expected, "{key}");
    }
    let mounts: Vec<&str> = value(UNIT, "RequiresMountsFor").split(' ').collect();
    let start: Vec<&str> = value(UNIT, "ExecStart").split(' ').collect();
    for flag in ["--data", "--certs"] {
        let path = start[start.iter().position(|word| *word == flag).unwrap() + 1];
        assert!(mounts.iter().any(|mount| path.starts_with(mount)), "{flag} {path} is on no mount of {mounts:?}");
    }
}

#[test]
fn systemd_unit_command_starts_working_agent() {
    let mut cluster = Cluster::new();
    let config = cluster.path("config.toml");
    fs::write(&config, "bootstrap = true\nbind = \"127.0.0.1:0\"\n").unwrap();
    let mut words = value(UNIT, "ExecStart").split(' ');
    assert_eq!(words.next(), Some(PROGRAM));
    let words: Vec<String> = words
        .map(|word| match word {
            "/etc/quorate/config.toml" => config.display().to_string(),
            "/etc/quorate/certs" => cluster.certs("n1").display().to_string(),
            "/var/lib/quorate" => cluster.data("n1").display().to_string(),
            word => word.to_owned(),
        })
        .collect();
    let command = cluster.command(&words.iter().map(String::as_str).collect::<Vec<_>>());
    cluster.spawn("n1", command).unwrap();
    cluster.wait_group(1, 0);
}
