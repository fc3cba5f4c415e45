//! Tests agent restarts: all at once, after a crash loop, and with new addresses.

use crate::harness::cluster::Cluster;
use crate::harness::own::OwnCluster;
use crate::harness::program::Program;
use crate::support::history::{self, Load};
use std::process::Stdio;
use std::time::{Duration, Instant};

/// All agents are killed with SIGKILL under load. After a restart they serve again without intervention, and no
/// acknowledged record is lost.
#[test]
fn killing_all_agents_at_once_loses_no_acked_record() {
    let mut cluster = Cluster::of(3);
    let load = Load::on(&cluster, 4);
    load.wait_ack_after(Instant::now());
    for name in cluster.running() {
        cluster.signal(&name, "KILL");
    }
    for name in cluster.running() {
        cluster.wait_exit(&name);
    }
    let started = Instant::now();
    for name in ["n1", "n2", "n3"] {
        cluster.restart(name, &[]);
    }
    println!("figure: all killed, first ack {:?} after the restart", load.wait_ack_after(started));
    cluster.wait_group(3, 0);
    let history = load.stop(&cluster);
    println!("figure: {:?}", history::verify(&cluster, &cluster.running(), &history));
}

/// An agent that is repeatedly killed during startup still recovers fully.
#[test]
fn agent_recovers_from_repeated_crashes_during_startup() {
    let mut cluster = Cluster::of(3);
    let load = Load::on(&cluster, 3);
    let victim = cluster.other_than(&cluster.leader());
    cluster.kill(&victim);
    for i in 0..12 {
        let mut command = cluster.agent_command(&victim, "127.0.0.1:0", &[]);
        let agent = Program::start(command.stdout(Stdio::null()).stderr(Stdio::null()));
        // Vary the delay, so that each kill hits a different phase of startup.
        std::thread::sleep(Duration::from_millis(i * 7));
        drop(agent);
    }
    cluster.restart(&victim, &[]);
    cluster.wait_group(3, 0);
    load.wait_ack_after(Instant::now());
    let history = load.stop(&cluster);
    history::verify(&cluster, &cluster.running(), &history);
}

/// Two of three agents are paused until the third marks them failed. After they resume, all reconnect without
/// intervention (section Build, membership: reconnect after total isolation).
#[test]
fn isolated_agent_reconnects_when_peers_resume() {
    let cluster = Cluster::of(3);
    let voters = cluster.status("n1").unwrap().voters;
    cluster.pause("n2");
    cluster.pause("n3");
    cluster.wait_member("n1", "the others as failed", |all| all.iter().filter(|m| m.state == "failed").count() == 2);
    let status = cluster.wait_status("n1", "what is wrong", |s| s.leader.is_none());
    let problems = status.problems.join("; ");
    assert!(
        problems.contains("n2") && problems.contains("n3") && problems.contains("2 of 3 voters are needed"),
        "{problems}"
    );
    assert_eq!(status.voters, voters, "an unresponsive voter is not removed");
    let resumed_at = Instant::now();
    cluster.signal("n2", "CONT");
    cluster.signal("n3", "CONT");
    cluster.wait_group(3, 0);
    for name in ["n1", "n2", "n3"] {
        cluster.wait_member(name, "everybody as alive", |all| all.len() == 3 && all.iter().all(|m| m.state == "alive"));
    }
    println!("figure: all of one mind {:?} after they woke", resumed_at.elapsed());
    assert_eq!(cluster.run_via("n3", &["append", "x"]).ok(), "0\n");
    cluster.wait_status("n1", "health", |s| s.healthy);
}

/// One agent restarts with a new address, then all of them do. They are accepted with their data, and the Raft
/// configuration does not change.
#[test]
fn agents_restart_at_new_addresses_without_configuration_change() {
    let mut cluster = Cluster::of(3);
    assert_eq!(cluster.run_via("n1", &["append", "before"]).ok(), "0\n");
    let configuration = |cluster: &Cluster, at: &str| {
        let status = cluster.status(at).unwrap();
        let mut ids: Vec<_> = cluster.members(at).unwrap().into_iter().map(|m| (m.name, m.id)).collect();
        ids.sort();
        (status.log_id, status.voters, status.learners, ids)
    };
    let before = configuration(&cluster, "n1");
    let changes = |cluster: &Cluster| {
        let logs = ["n1", "n2", "n3"].map(|name| cluster.log(name));
        logs.iter()
            .flat_map(|log| log.lines())
            .filter(|line| line.contains("as learner") || line.contains("voters"))
            .count()
    };
    let changed = changes(&cluster);

    let former = cluster.addr("n3");
    cluster.stop("n3");
    // No join address is needed, because the agent remembers its peers.
    cluster.start("n3", &[]);
    assert_ne!(cluster.addr("n3"), former);
    let new = cluster.addr("n3").to_string();
    cluster.wait_group(3, 0);
    for name in ["n1", "n2", "n3"] {
        cluster.wait_member(name, "n3 alive at its new address", |all| {
            all.len() == 3 && all.iter().any(|m| m.name == "n3" && m.addr == new && m.state == "alive")
        });
    }
    assert_eq!(configuration(&cluster, "n1"), before);

    for name in ["n1", "n2", "n3"] {
        cluster.kill(name);
    }
    cluster.start("n2", &[]);
    let seed = cluster.addr("n2").to_string();
    cluster.start("n1", &["--join", &seed]);
    cluster.start("n3", &["--join", &seed]);
    cluster.wait_group(3, 0);
    for name in ["n1", "n2", "n3"] {
        let at = ["n1", "n2", "n3"].map(|name| cluster.addr(name).to_string());
        cluster.wait_member(name, "all at their new addresses", |all| {
            all.len() == 3 && all.iter().all(|m| m.state == "alive" && at.contains(&m.addr))
        });
        assert_eq!(configuration(&cluster, name), before);
    }
    assert_eq!(changes(&cluster), changed, "no configuration change was needed");
    assert_eq!(cluster.run_via("n3", &["append", "after"]).ok(), "1\n");
    assert_eq!(history::read(&cluster, "n1").1, ["before", "after"]);
}

/// Otherwise a socket of another test could take the port of a stopped agent, and prevent its restart.
#[test]
fn harness_starts_agents_below_the_ephemeral_ports() {
    // The default of Linux. That of macOS is higher.
    let first_ephemeral = 32_768;
    for addr in [Cluster::of(1).addr("n1"), OwnCluster::of(1).addr("n1")] {
        assert!(addr.port() < first_ephemeral, "{addr}");
    }
}
