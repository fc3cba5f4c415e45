//! Two machines with one name, with each kind of authority. The simulator's scenarios cover the holder's long silence.

use super::identity::wait_problem;
use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::own::OwnCluster;
use quorate::client::JoinTokenOptions;

/// Waits until the cluster reports the second `n3`, and that agent has stored the finding. Then kills all agents.
fn recognize_namesake_and_kill_all(cluster: &mut Cluster) {
    wait_until("the finding is stored", || cluster.data("second").join("namesake").exists().then_some(()));
    let holder = format!("the holder is at {}", cluster.addr("n3"));
    wait_problem(cluster, "n1", &["an agent n3 at 127.0.0.1:", "another name", &holder]);
    let doctor = cluster.run_via("n1", &["doctor", "--format", "json", "--timeout", "60s"]).out;
    assert!(doctor.contains("E0108") && doctor.contains(&holder), "{doctor}");
    for name in ["second", "n1", "n2", "n3"] {
        cluster.kill(name);
    }
}

fn assert_name_is_kept_until_removal(cluster: &Cluster) {
    wait_problem(cluster, "n1", &["n3", "keeps it until it is removed", "--name"]);
    wait_until("n3 is removed", || {
        (cluster.run_via("n1", &["remove", "n3", "--timeout", "60s"]).code == 0).then_some(())
    });
    let is_admitted = |it: &quorate::client::Member| it.name == "n3" && it.state == "alive" && it.raft != "none";
    cluster.wait_member("n1", "the second n3", |all| all.iter().any(is_admitted));
}

#[test]
fn namesake_with_a_token_waits_for_the_removal_of_the_holder() {
    let mut cluster = OwnCluster::of(3);
    let token = cluster.token(JoinTokenOptions::agent());
    let start = |cluster: &mut OwnCluster| {
        let seed = cluster.addr("n2").to_string();
        let mut command =
            cluster.command(&["agent", "--bind", &cluster.reserve_addr().to_string(), "--name", "n3", "--join", &seed]);
        command.arg("--data").arg(cluster.data("second")).env("QUORATE_TOKEN", &token);
        cluster.spawn_without_waiting("second", command);
    };
    start(&mut cluster);
    recognize_namesake_and_kill_all(&mut cluster);
    cluster.restart("n1", &[]);
    cluster.restart("n2", &[]);
    start(&mut cluster);
    cluster.wait_log("second", &["is silent on another machine", "--name"]);
    assert_name_is_kept_until_removal(&cluster);
}

#[test]
fn namesake_with_a_certificate_waits_for_the_removal_of_the_holder() {
    let mut cluster = Cluster::of(3);
    let (data, seed) = (cluster.data("second"), cluster.addr("n1").to_string());
    cluster.start_as("second", "n3", &data, "127.0.0.1:0", &["--join", &seed]);
    recognize_namesake_and_kill_all(&mut cluster);
    cluster.restart("n1", &[]);
    cluster.restart("n2", &[]);
    cluster.start_as("second", "n3", &data, "127.0.0.1:0", &["--join", &seed]);
    assert_name_is_kept_until_removal(&cluster);
}
