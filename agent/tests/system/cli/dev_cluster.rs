//! Tests `quorate agent --dev`, which runs a cluster on one machine without configuration.

use crate::harness::cluster::Cluster;
use crate::harness::output::CommandOutput;
use crate::harness::skip::skip;
use std::net::UdpSocket;
use std::process::Command;

/// Builds the command for a development agent that picks any free port. It skips the default port, which may be in use
/// on this machine.
fn with_any_port(cluster: &Cluster, name: &str, more: &[&str]) -> Command {
    let data = cluster.path(name);
    std::fs::create_dir(&data).unwrap();
    std::fs::write(data.join("dev-port"), "0\n").unwrap();
    let mut command = cluster.command(&["agent", "--dev", "--name", name, "--data"]);
    command.arg(data).args(more);
    command
}

/// A second agent on the same data directory is rejected, and does not overwrite the port saved in `dev-port`. The
/// first agent needs the same port after a restart, because other agents use that port in their join address.
#[test]
fn duplicate_dev_agent_does_not_overwrite_saved_port() {
    let mut cluster = Cluster::new();
    let first = with_any_port(&cluster, "a", &[]);
    cluster.spawn("a", first).unwrap();
    let port = || std::fs::read_to_string(cluster.path("a").join("dev-port")).unwrap();
    assert_eq!(port(), format!("{}\n", cluster.addr("a").port()));
    let mut again = cluster.command(&["agent", "--dev", "--name", "a", "--data"]);
    assert_eq!(CommandOutput::run(again.arg(cluster.path("a"))).code, 75);
    assert_eq!(port(), format!("{}\n", cluster.addr("a").port()));
}

/// The first agent creates everything it needs, including a descriptor file by which local programs find it. The second
/// agent identifies the cluster from that file. Commands need no flags. Each agent logs where its data is and whether
/// that data survives shutdown.
#[test]
fn two_dev_agents_form_cluster_without_configuration() {
    let mut cluster = Cluster::new();
    let persistent_dir = cluster.path("kept");
    let agent =
        |cluster: &Cluster, name: &str| cluster.command(&["agent", "--dev", "--bind", "127.0.0.1:0", "--name", name]);
    let mut first_agent = agent(&cluster, "a");
    first_agent.arg("--data").arg(&persistent_dir).args(["--http", ":0"]);
    cluster.spawn("a", first_agent).unwrap();
    cluster.wait_log("a", &["data in", "(kept)"]);
    cluster.wait_log("a", &["metrics and health are served at http://127.0.0.1:"]);
    assert!(
        !cluster.log("a").contains("WARN"),
        "what it makes by itself it does not complain of: {}",
        cluster.log("a")
    );
    let mut second = agent(&cluster, "b");
    second.args(["--join", &cluster.addr("a").to_string()]);
    cluster.spawn("b", second).unwrap();
    cluster.wait_log("b", &["data in", "removed when the agent stops"]);
    assert_eq!(cluster.run(&["members", "--wait", "alive=2,b=learner", "--timeout", "50s"]).code, 0);
    assert_eq!(cluster.run(&["append", "hello"]).ok(), "0\n");
    let tail = cluster.run(&["tail", "--agent", "b", "--read", "linear"]);
    assert!(tail.ok().ends_with("  hello\n"), "{}", tail.out);

    // A development agent rejects non-loopback addresses, external certificates and `--expect`.
    for refused in [
        &["--bind", "0.0.0.0:0"][..],
        &["--http", "192.0.2.1:1"],
        &["--dns", "192.0.2.1:1"],
        &["--advertise", "192.0.2.1:1"],
        &["--join", "192.0.2.1:7373"],
        &["--certs", "somewhere"],
        &["--expect", "3"],
    ] {
        let output =
            CommandOutput::run(&mut cluster.command(&[&["agent", "--dev", "--name", "c"][..], refused].concat()));
        output.one_error(78);
    }

    cluster.signal("b", "INT");
    assert_eq!(cluster.wait_exit("b"), 0);
    cluster.signal("a", "INT");
    assert_eq!(cluster.wait_exit("a"), 0);
    let log = cluster.log("b");
    let data = log.split("data in ").nth(1).unwrap().split(" (").next().unwrap();
    assert!(!std::path::Path::new(data).exists(), "{data} is removed");
    assert!(persistent_dir.join("log").is_dir());

    // The agent with a persistent data directory restarts with its records and its name.
    let mut again = cluster.command(&["agent", "--dev", "--bind", "127.0.0.1:0"]);
    again.arg("--data").arg(&persistent_dir);
    cluster.spawn("a", again).unwrap();
    let tail = cluster.run(&["tail", "--read", "linear"]);
    assert!(tail.ok().ends_with("  hello\n"), "{}", tail.out);
    assert_eq!(cluster.run(&["append", "again", "--agent", "a"]).ok(), "1\n");
}

/// The first agent listens only on `[::1]`. Others can join it by that address or as `localhost`.
#[test]
fn dev_agents_join_over_ipv6_loopback() {
    let mut cluster = Cluster::new();
    if UdpSocket::bind("[::1]:0").is_err() {
        return skip("IPv6");
    }
    let first_agent = cluster.command(&["agent", "--dev", "--name", "a", "--bind", "[::1]:0"]);
    cluster.spawn("a", first_agent).unwrap();
    let port = cluster.addr("a").port();
    for (name, host) in [("b", "[::1]"), ("c", "localhost")] {
        let joiner = with_any_port(&cluster, name, &["--join", &format!("{host}:{port}")]);
        cluster.spawn(name, joiner).unwrap();
    }
    assert_eq!(cluster.run(&["members", "--wait", "voters=3", "--timeout", "50s"]).code, 0);
    for name in ["b", "c"] {
        assert!(!cluster.log(name).contains("cannot connect to"), "{}", cluster.log(name));
    }
}
