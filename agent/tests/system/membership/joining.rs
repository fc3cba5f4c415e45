//! Tests the parsing of address lists, and agents and commands that start before the agent that they connect to.

use crate::harness::cluster::Cluster;
use crate::harness::output::CommandOutput;
use quorate_certs::Role;
use std::fs;

/// Address lists may contain spaces and a trailing comma or newline, whether they come from a flag, the environment or
/// a file. This holds for agents and for commands.
#[test]
fn address_lists_tolerate_whitespace_and_trailing_separators() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    let addr = cluster.addr("n1").to_string();
    cluster.start("n2", &["--join", &format!(" 127.0.0.1:9, {addr}, ")]);
    let mut by_environment = cluster.agent_command("n3", "127.0.0.1:0", &[]);
    by_environment.env("QUORATE_JOIN", format!("127.0.0.1:9\n{addr}\n"));
    cluster.spawn("n3", by_environment).unwrap();
    let config = cluster.path("n4.toml");
    fs::write(&config, format!("join = \"127.0.0.1:9, {addr},\"\n")).unwrap();
    cluster.start("n4", &["--config", config.to_str().unwrap()]);
    cluster.wait_group(3, 1);

    // A command uses the first address that responds.
    let admin = cluster.client_certs("admin", Role::Admin);
    let admin = admin.to_str().unwrap();
    let several = format!("127.0.0.1:9, {addr}\n");
    assert_eq!(cluster.run(&["append", "x", "--addr", &several, "--certs", admin]).ok(), "0\n");
    let mut by_environment = cluster.command(&["append", "y", "--certs", admin]);
    assert_eq!(CommandOutput::run(by_environment.env("QUORATE_ADDR", &several)).ok(), "1\n");
    // A command that modifies a single agent rejects a list of addresses.
    let output = cluster.run(&["leave", "--addr", &several, "--certs", admin]);
    assert!(output.one_error(2).contains(&addr), "{}", output.err);
    let dead = ["--addr", "127.0.0.1:9,127.0.0.1:10", "--certs", admin, "--timeout", "4s"];
    let output = cluster.run(&[&["status"][..], &dead].concat());
    let error = output.one_error(3);
    assert!(error.contains("127.0.0.1:9 ") && error.contains("127.0.0.1:10 "), "{error}");
}

/// An agent that has neither bootstrapped nor joined a cluster logs what it is waiting for, and which flags would end
/// the wait.
#[test]
fn agent_not_yet_in_cluster_reports_what_it_is_waiting_for() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--expect", "3"]);
    cluster.wait_log("n1", &["no log yet", "3 expected, 1 connected (n1)", "--join", "--bootstrap"]);
    cluster.start("n2", &["--join", "127.0.0.1:9"]);
    cluster.wait_log("n2", &["no log yet", "127.0.0.1:9", "--bootstrap"]);
    cluster.start("n3", &[]);
    cluster.wait_log("n3", &["no log yet", "--bootstrap", "--join"]);
    // One join list is often shared by all agents, so it may name the agent itself. Here it contains only the agent's
    // own address.
    let own = cluster.reserve_addr().to_string();
    let alone = cluster.agent_command("n4", &own, &["--join", &own]);
    cluster.spawn("n4", alone).unwrap();
    cluster.wait_log("n4", &["no log yet", &own, "the address of this agent", "--bootstrap"]);
}

/// `--dev --join` waits for an agent that starts later. After the first join, the data directory remembers the peers.
#[test]
fn dev_agent_waits_for_join_target_to_start() {
    let mut cluster = Cluster::new();
    let dev = |cluster: &Cluster, name: &str, more: &[&str]| {
        let mut command = cluster.command(&["agent", "--dev", "--name", name]);
        command.arg("--data").arg(cluster.path(name)).args(more);
        command
    };
    let first = cluster.reserve_addr().to_string();
    for name in ["b", "c"] {
        let command = dev(&cluster, name, &["--bind", "127.0.0.1:0", "--join", &first]);
        cluster.spawn_without_waiting(name, command);
        cluster.wait_log(name, &["waiting for an agent with --dev", &first, "--join"]);
    }
    // While the agents wait for their join target, a command reports that an agent is starting but not yet listening.
    let output = cluster.run(&["status", "--timeout", "100ms"]);
    assert!(output.one_error(3).contains("does not listen yet"), "{}", output.err);
    let first_agent = dev(&cluster, "a", &["--bind", &first]);
    cluster.spawn("a", first_agent).unwrap();
    assert_eq!(cluster.run(&["members", "--wait", "voters=3", "--timeout", "50s"]).code, 0);
    assert_eq!(cluster.run(&["append", "x"]).ok(), "0\n");

    for name in ["a", "b", "c"] {
        cluster.kill(name);
    }
    for name in ["c", "b"] {
        let again = dev(&cluster, name, &["--bind", "127.0.0.1:0"]);
        cluster.spawn(name, again).unwrap();
    }
    assert_eq!(cluster.run(&["append", "y", "--timeout", "50s"]).ok(), "1\n");
}

/// A command run immediately after its agent is launched waits until the agent listens.
#[test]
fn command_waits_for_starting_agent() {
    let mut cluster = Cluster::new();
    let output = cluster.run(&["status"]);
    assert!(output.one_error(3).contains("start one with `quorate agent`"), "{}", output.err);
    let agent = cluster.command(&["agent", "--dev", "--bind", "127.0.0.1:0"]);
    cluster.spawn_without_waiting("a", agent);
    assert_eq!(cluster.run(&["append", "hello", "--timeout", "50s"]).ok(), "0\n");
}
