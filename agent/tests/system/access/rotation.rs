//! Tests an agent that waits to renew its certificate after a rotation, as most agents of a large cluster do.

use crate::access::authority::{enrol, frame, joiner, new_key, wait_for_renewal};
use crate::access::renewal::{client, key_in};
use crate::harness::cluster::wait_until;
use crate::harness::output::CommandOutput;
use crate::harness::own::OwnCluster;
use quorate::client::{Client, ConnectOptions, JoinTokenOptions};
use quorate_certs::Identity;
use std::time::Duration;

/// The number of agents that have a key but never start. Each delays the renewal of `n2` by 100 ms, and together for
/// longer than any client waits.
const ABSENT: u32 = 200;

/// Rotates the authority, and waits until `n2` has applied the rotation and the voter `n1` has renewed.
#[track_caller]
fn rotate(cluster: &OwnCluster) {
    let old_key = key_in(&cluster.identity_dir("n2"));
    let name = format!("revoked{}", cluster.rotate());
    wait_for_renewal(cluster, "n1");
    cluster.retry_on("n1", &["token", "create", "api", &name, "--role", "read"]);
    let revoked = cluster.retry_on("n1", &["revoke", &name, "--yes"]);
    assert_eq!(revoked["confirmed"], serde_json::json!(["n1", "n2"]), "a revocation does not wait");
    assert_eq!(key_in(&cluster.identity_dir("n2")), old_key, "n2 waits for the agents before it");
}

#[track_caller]
fn assert_no_foreign_caller_is_reported(cluster: &OwnCluster) {
    let doctor = cluster.run(&["--agent", "n1", "doctor", "--timeout", "60s"]);
    assert!([0, 9].contains(&doctor.code) && !doctor.out.contains("E0103"), "{}{}", doctor.out, doctor.err);
}

#[test]
fn agent_delays_its_renewal_until_a_caller_trusts_only_the_new_authority() {
    let mut cluster = OwnCluster::of(2);
    let token = joiner(&cluster.token(JoinTokenOptions::agent().uses(ABSENT)));
    for number in 0..ABSENT {
        enrol(&cluster, "n1", &token, frame(&new_key(), Some(&format!("absent{number}")))).unwrap();
    }
    let waiting = cluster.addr("n2").to_string();

    rotate(&cluster);
    let mut login = cluster.command(&["login", "--timeout", "60s", "--addr", &waiting, "--certs"]);
    CommandOutput::run(login.arg(cluster.path("app")).env("QUORATE_TOKEN", cluster.token(client("app")))).ok();
    assert_no_foreign_caller_is_reported(&cluster);

    // A program that only loads its certificate, and knows no other agent.
    rotate(&cluster);
    let identity = Identity::load(&cluster.identity_dir("n1")).unwrap();
    let options = ConnectOptions::new([&waiting], identity).timeout(Duration::from_mins(1)).pinned();
    cluster.block_on(async { Client::connect(options).await?.status().await }).unwrap();

    rotate(&cluster);
    let mut agent = cluster.agent("n3", &["--join", &waiting]);
    agent.env("QUORATE_TOKEN", cluster.token(JoinTokenOptions::agent()));
    cluster.spawn("n3", agent).unwrap();
    wait_until("n3 is a member", || cluster.status("n1").ok().filter(|it| it.voters.len() + it.learners.len() == 3));
    assert_no_foreign_caller_is_reported(&cluster);
}
