//! Tests `doctor` on both sides after the first machine has lost its disk and has created a second cluster.

use crate::harness::cluster::wait_until;
use crate::harness::own::OwnCluster;
use serde_json::Value;

/// Waits until `doctor` on the agent `name` reports another authority, and returns that finding.
fn foreign_finding(cluster: &OwnCluster, name: &str, step: &str) -> Value {
    wait_until("the doctor reports the other cluster", || {
        let output = cluster.run(&["doctor", "--agent", name, "--format", "json"]);
        let report: Value = serde_json::from_str(&output.out).ok()?;
        let is_wanted = |finding: &&Value| finding["code"] == "E0103" && finding["next"].to_string().contains(step);
        report["findings"].as_array()?.iter().find(is_wanted).cloned()
    })
}

#[test]
fn doctor_resets_only_the_machine_that_lost_its_disk() {
    let mut cluster = OwnCluster::of(3);
    let addr = cluster.addr("n1").to_string();
    cluster.kill("n1");
    std::fs::remove_dir_all(cluster.data("n1")).unwrap();
    cluster.restart("n1", &["--init", "--name", "n1"]);

    let original = foreign_finding(&cluster, "n2", "`mv ");
    assert!(original["next"].to_string().contains(&format!("on the machine of n1 ({addr})")), "{original}");

    let second = foreign_finding(&cluster, "n1", "it has created a second cluster");
    assert_eq!(second["severity"], "warning");
    wait_until("the calls leave it healthy", || {
        (cluster.run(&["status", "--check", "--agent", "n1"]).code == 0).then_some(())
    });
}
