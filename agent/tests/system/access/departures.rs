//! Tests that `forget`, `remove` and `leave` revoke the agent's certificate in a cluster with its own authority.

use crate::access::commands::column;
use crate::harness::cluster::wait_until;
use crate::harness::own::OwnCluster;
use quorate_certs::Identity;
use std::collections::BTreeMap;

#[test]
fn forgotten_removed_and_leaving_agents_lose_their_certificates() {
    let mut cluster = OwnCluster::of(4);
    let load = |name| (name, Identity::load(&cluster.identity_dir(name)).unwrap());
    let mut identities = BTreeMap::from(["n2", "n3", "n4"].map(load));
    let mut wait_for_refusal = |cluster: &OwnCluster, name| {
        let client = cluster.client_as("n1", identities.remove(name).unwrap());
        let error = || cluster.block_on(client.members()).err().map(|error| error.to_string());
        wait_until("the certificate is refused", || error().filter(|error| error.contains("revoked")));
    };

    cluster.kill("n4");
    assert_eq!(cluster.retry_on("n1", &["forget", "n4"])["certificate_revoked"], true);
    wait_for_refusal(&cluster, "n4");

    assert_eq!(cluster.retry_on("n1", &["remove", "n3"])["certificate_revoked"], true);
    assert_eq!(cluster.wait_exit("n3"), 78);
    cluster.wait_log("n3", &["the certificate of this agent was revoked"]);
    wait_for_refusal(&cluster, "n3");
    let data = cluster.data("n3").display().to_string();
    wait_until("doctor explains why the agent has exited", || {
        let output = cluster.run(&["doctor", "--data", &data, "--join", &cluster.addrs(), "--format", "json"]);
        let report: serde_json::Value = serde_json::from_str(&output.out).ok()?;
        column(&report["findings"], "code").contains(&"E0184").then_some(())
    });

    let left = cluster.run(&["--agent", "n2", "leave", "--format", "json", "--timeout", "60s"]).json();
    assert_eq!(left["certificate_revoked"], true);
    assert_eq!(cluster.wait_exit("n2"), 0);
    wait_for_refusal(&cluster, "n2");
    assert_eq!(cluster.retry_on("n1", &["ca", "show"])["generation"], 1, "a departure does not rotate");
}
