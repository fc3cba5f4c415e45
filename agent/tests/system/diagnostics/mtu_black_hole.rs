//! Tests that every agent diagnoses a link that drops large packets between two machines.
#![cfg(target_os = "linux")]

use crate::harness::cluster::{Cluster, wait_until};
use crate::support::doctor_report::{DOCTOR_TIMEOUT, json, wait_first_finding};
use crate::support::network::Network;
use serde_json::Value;

/// An MTU that is too small for a handshake but large enough for heartbeats.
const SMALL_MTU: u32 = 1_000;

fn doctor(network: &Network, cluster: &Cluster, machine: u32) -> (i32, Value) {
    let output = network.run_on(cluster, machine, &["doctor", "--format", "json", "--timeout", DOCTOR_TIMEOUT]);
    (output.code, json(&output))
}

/// Returns the number of the leader's machine, as reported by `machine`.
fn leader(network: &Network, cluster: &Cluster, machine: u32) -> Option<u32> {
    let output = network.run_on(cluster, machine, &["status", "--format", "json", "--timeout", "2s"]);
    let status: Value = serde_json::from_str(&output.out).ok()?;
    status["leader"].as_str()?.trim_start_matches('n').parse().ok()
}

/// Transfers leadership back to machine `old` if machine `third` has become leader. That can happen on a loaded host,
/// because `third` is not on the broken link and reaches both other agents.
fn restore_leader(network: &Network, cluster: &Cluster, third: u32, old: u32) {
    if leader(network, cluster, third) == Some(third) {
        network.run_on(cluster, third, &["transfer", &format!("n{old}")]);
    }
}

/// The link between the leader and a follower drops large packets. Heartbeats keep the two connected, but replication
/// stalls. `doctor` on every agent names the link and suggests checking the MTU.
///
/// After a restart the follower cannot connect at all, and the third agent reports that it is alive. Once the MTU is
/// restored, `doctor` finds no problem.
#[test]
fn doctor_reports_mtu_black_hole() {
    let Some(network) = Network::new() else { return };
    let mut cluster = Cluster::new();
    network.start(&mut cluster, 1, &["--bootstrap"]);
    let seeds = ["--join", "10.73.0.1:7373,10.73.0.2:7373"];
    network.start(&mut cluster, 2, &seeds);
    network.start(&mut cluster, 3, &seeds);
    for machine in 1..=3 {
        wait_until("no problem was found", || (doctor(&network, &cluster, machine).0 == 0).then_some(()));
    }
    wait_until("three vote", || {
        (network.run_on(&cluster, 1, &["members", "--wait", "voters=3", "--timeout", "2s"]).code == 0).then_some(())
    });
    let old = wait_until("one leads", || leader(&network, &cluster, 1));
    // The follower that is cut off from the leader must have a join address of an agent other than the leader. Join
    // addresses are retried forever, so after its restart the follower can still reconnect to that other agent.
    let (cut_off, third) = if old == 3 { (1, 2) } else { (3, 3 - old) };
    network.set_mtu(old, cut_off, SMALL_MTU);
    network.run_on(&cluster, third, &["append", &"x".repeat(3_000)]).ok();
    let pair = format!("n{}-n{}", old.min(cut_off), old.max(cut_off));
    for queried in [old, third, cut_off] {
        let diagnose = || {
            restore_leader(&network, &cluster, third, old);
            doctor(&network, &cluster, queried)
        };
        let report = wait_first_finding(diagnose, 9, "E0117", &["is connected with"]);
        let first = &report["findings"][0];
        assert_eq!(first["about"], *pair, "{report}");
        assert!(first["next"].to_string().contains("ping -M do -s 1224 10.73.0."), "{report}");
        assert_eq!(report["findings"].as_array().unwrap().len(), 1, "and nothing else: {report}");
    }
    wait_until("the leader reports the problem in its status", || {
        restore_leader(&network, &cluster, third, old);
        let output = [old, cut_off].map(|machine| network.run_on(&cluster, machine, &["status", "--check"]));
        output.iter().any(|s| s.code == 9 && s.out.contains("has not answered Raft messages for")).then_some(())
    });

    let name = format!("n{cut_off}");
    cluster.kill(&name);
    network.start(&mut cluster, cut_off, &seeds);
    for queried in [cut_off, third] {
        let parts = ["no answer over UDP", &*format!("n{third} is connected with it")];
        let report = wait_first_finding(|| doctor(&network, &cluster, queried), 9, "E0117", &parts);
        assert_eq!(report["findings"][0]["about"], *pair, "{report}");
    }
    network.reset_mtu(old, cut_off);
    for machine in 1..=3 {
        wait_until("no problem was found", || (doctor(&network, &cluster, machine).0 == 0).then_some(()));
    }
}
