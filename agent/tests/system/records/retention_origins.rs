//! Tests that each kind of retention works in the same way, however the log began.

use crate::harness::cluster::{Cluster, wait_until};
use crate::membership::bootstrap_expect;
use crate::topics::fixture::{append, cluster_of, create_topic, shard_client};
use quorate::client::Client;
use quorate::record::Record;
use quorate_protocol::retention::{Policy, RetentionRequest};
use std::time::{Duration, Instant};

const AGE: Duration = Duration::from_secs(2);

/// Checks the limits on age, records and bytes, and a trim, in a `log` that may have records.
fn check_retention(cluster: &Cluster, log: &Client) {
    let request = |request: RetentionRequest| {
        wait_until("the leader accepts the request", || cluster.block_on(log.keep(request.clone())).ok())
    };
    let keep = |age: Option<Duration>, bytes, records| {
        request(RetentionRequest::Keep(Policy::new(age.map(|age| age.as_micros() as u64), bytes, records)))
    };
    let wait_first =
        |what, first| wait_until(what, || Some(request(RetentionRequest::Show).first).filter(|it| *it >= first));

    // The age counts from the append, also for a record that is older than the policy, and in an idle log.
    let appended = Instant::now();
    let old = append(cluster, log, "old");
    keep(Some(AGE), None, None);
    wait_first("the record expires", old + 1);
    assert!(appended.elapsed() >= AGE, "the record was deleted early");

    keep(None, None, Some(2));
    let newest = ["a", "b", "c"].map(|value| append(cluster, log, value))[2];
    assert_eq!(wait_first("two records remain", newest - 1), newest - 1);

    keep(None, Some(1 << 20), None);
    let large = [Record::of(vec![7; 256 << 10])];
    let next = wait_until("the size limit deletes large records", || {
        cluster.block_on(log.append(&large)).ok()?;
        let status = request(RetentionRequest::Show);
        (status.first > newest + 1)
            .then(|| assert!(status.next - status.first >= 3, "{status:?}"))
            .map(|()| status.next)
    });
    keep(None, None, None);
    assert_eq!(request(RetentionRequest::Trim { before: next }).first, next);
}

#[test]
fn retention_after_dev() {
    let mut cluster = Cluster::new();
    let mut agent = cluster.command(&["agent", "--dev", "--name", "n1", "--bind", "127.0.0.1:0", "--data"]);
    agent.arg(cluster.data("n1"));
    cluster.spawn("n1", agent).unwrap();
    let identity = quorate_certs::Identity::load(&cluster.data("n1").join("identity")).unwrap();
    check_retention(&cluster, &cluster.client_as("n1", identity));
}

#[test]
fn retention_after_bootstrap() {
    let cluster = Cluster::of(1);
    check_retention(&cluster, &cluster.client("n1"));
}

#[test]
fn retention_after_expect() {
    let mut cluster = Cluster::new();
    let addrs = cluster.reserve_addrs(3);
    for (name, addr) in ["n1", "n2", "n3"].into_iter().zip(&addrs) {
        bootstrap_expect::start(&mut cluster, name, *addr, &bootstrap_expect::list(&addrs), "3");
    }
    check_retention(&cluster, &cluster.client("n1"));
}

#[test]
fn retention_in_a_shard() {
    let cluster = cluster_of(1);
    create_topic(&cluster, "t", 1);
    check_retention(&cluster, &shard_client(&cluster, "n1", 1));
}

#[test]
fn retention_after_restore() {
    let mut cluster = Cluster::of(1);
    append(&cluster, &cluster.client("n1"), "saved");
    let (backup, data) = (cluster.path("backup"), cluster.data("n2"));
    cluster.run_via("n1", &["backup", backup.to_str().unwrap()]).ok();
    cluster.stop("n1");
    cluster.run(&["restore", backup.to_str().unwrap(), "--data", data.to_str().unwrap()]).ok();
    cluster.start("n2", &[]);
    check_retention(&cluster, &cluster.client("n2"));
}

#[test]
fn retention_after_recovery() {
    let mut cluster = Cluster::of(3);
    append(&cluster, &cluster.client("n1"), "recovered");
    let log_id = cluster.status("n1").unwrap().log_id.unwrap();
    cluster.running().iter().for_each(|name| cluster.kill(name));
    cluster.run(&["recover", "--data", cluster.data("n1").to_str().unwrap(), "--confirm", &log_id]).ok();
    cluster.restart("n1", &[]);
    check_retention(&cluster, &cluster.client("n1"));
}
