//! A machine with `--bootstrap` that has lost its disk must not serve a second log to the cluster's clients.

use crate::harness::cluster::{Cluster, wait_until};
use quorate::record::Record;
use std::fs;
use std::time::Duration;

/// Starts three voters with one record, and stops the first and deletes its data.
fn cluster_with_a_wiped_first_machine() -> Cluster {
    let mut cluster = Cluster::of(3);
    cluster.run_via("n1", &["append", "first"]).ok();
    cluster.kill("n1");
    fs::remove_dir_all(cluster.data("n1")).unwrap();
    cluster
}

#[test]
fn bootstrap_waits_while_a_join_address_is_silent() {
    let mut cluster = cluster_with_a_wiped_first_machine();
    let join = cluster.addr("n2").to_string();
    cluster.pause("n2");
    cluster.pause("n3");
    cluster.restart("n1", &["--bootstrap", "--join", &join]);
    let status = cluster.wait_status("n1", "n1 explains why it waits", |status| {
        status.problems.iter().any(|problem| problem.contains("once without --join"))
    });
    assert_eq!(status.log_id, None);
}

#[test]
fn log_that_has_met_the_real_one_serves_no_clients() {
    let mut cluster = cluster_with_a_wiped_first_machine();
    cluster.restart("n1", &["--bootstrap"]);
    cluster.wait_status("n1", "n1 has met the other log", |status| {
        status.problems.iter().any(|problem| problem.contains("this agent serves no clients"))
    });
    let own = cluster.pinned_with_timeout("n1", Duration::from_secs(1));
    assert!(cluster.block_on(own.append(&[Record::of("lost")])).is_err());
    assert!(cluster.block_on(own.barrier()).is_err());
    assert!(cluster.block_on(own.topics()).is_err());
    assert_ne!(cluster.run_via("n1", &["status", "--ready", "--timeout", "3s"]).code, 0);
    let all = format!("{},{}", cluster.addr("n1"), cluster.addr("n2"));
    let certs = cluster.certs("n2");
    let append = ["append", "second", "--id", "second", "--addr", &all, "--certs", certs.to_str().unwrap()];
    let offset = wait_until("the real log takes the record", || Some(cluster.run(&append)).filter(|it| it.code == 0));
    assert_eq!(offset.out, "1\n");

    wait_until("the finding is stored", || cluster.data("n1").join("second-log").exists().then_some(()));
    ["n2", "n3", "n1"].into_iter().for_each(|name| cluster.kill(name));
    cluster.restart("n1", &["--bootstrap"]);
    assert_ne!(cluster.run_via("n1", &["append", "lost", "--timeout", "2s"]).code, 0);
}
