//! Machines that were cloned from an agent, and agents that must not be mistaken for clones.

use super::identity::wait_problem;
use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::own::OwnCluster;
use crate::support::data::copy_dir;
use crate::support::history;
use std::fs;

fn start_refused_clone(cluster: &mut Cluster) {
    let (data, seed) = (cluster.path("image"), cluster.addr("n2").to_string());
    cluster.start_as("clone", "n3", &data, "127.0.0.1:0", &["--join", &seed]);
    wait_problem(cluster, "clone", &["not admitted by the others", "this data directory is a copy"]);
}

/// The clone and `n2` are a majority, and both lack an acknowledged record.
fn assert_clone_cannot_replace_original(mut cluster: Cluster) {
    start_refused_clone(&mut cluster);
    cluster.kill("clone");
    cluster.stop("n2");
    assert_eq!(cluster.run_via("n1", &["append", "paid", "--id", "1", "--timeout", "60s"]).ok(), "0\n");
    cluster.kill("n1");
    cluster.kill("n3");
    cluster.restart("n2", &[]);
    for _ in 0..3 {
        start_refused_clone(&mut cluster);
        cluster.kill("clone");
    }
    cluster.restart("n3", &[]);
    cluster.wait_status("n2", "the record", |status| status.next == 1);
    assert_eq!(history::read(&cluster, "n2").1, ["paid"]);
}

/// Waits until `n2` is connected to the current process of `n3`.
fn wait_connected(cluster: &Cluster) {
    cluster.wait_member("n3", "a connection to n2", |all| all.iter().any(|it| it.name == "n2" && it.rtt_ms.is_some()));
    cluster.wait_member("n2", "a connection to n3", |all| all.iter().any(|it| it.name == "n3" && it.rtt_ms.is_some()));
}

#[test]
fn image_of_stopped_voter_stays_refused() {
    let mut cluster = Cluster::of(3);
    cluster.stop("n3");
    copy_dir(&cluster.data("n3"), &cluster.path("image"));
    cluster.restart("n3", &[]);
    cluster.wait_group(3, 0);
    wait_connected(&cluster);
    assert_clone_cannot_replace_original(cluster);
}

#[test]
fn snapshot_of_running_voter_stays_refused() {
    let cluster = Cluster::of(3);
    cluster.pause("n3");
    copy_dir(&cluster.data("n3"), &cluster.path("image"));
    cluster.signal("n3", "CONT");
    wait_connected(&cluster);
    assert_clone_cannot_replace_original(cluster);
}

/// The clone is a majority by itself, so no refusal can keep it from leading.
#[test]
fn refused_clone_of_the_only_voter_is_unhealthy() {
    let mut cluster = Cluster::of(2);
    cluster.pause("n1");
    copy_dir(&cluster.data("n1"), &cluster.path("image"));
    cluster.signal("n1", "CONT");
    cluster.wait_member("n2", "a connection to n1", |all| all.iter().any(|it| it.name == "n1" && it.rtt_ms.is_some()));
    let (data, seed) = (cluster.path("image"), cluster.addr("n2").to_string());
    cluster.start_as("clone", "n1", &data, "127.0.0.1:0", &["--join", &seed]);
    wait_problem(&cluster, "clone", &["is the only voter", &seed, "as a copy"]);
    assert_eq!(cluster.run_via("clone", &["status", "--check"]).code, 9);
    assert!(!cluster.status("n1").unwrap().problems.concat().contains("is the only voter"));
}

#[test]
fn refused_clone_does_not_renew_the_key_of_its_stopped_original() {
    let mut cluster = OwnCluster::with(3, &["--cert-ttl", "40s"]);
    cluster.pause("n3");
    copy_dir(&cluster.data("n3"), &cluster.path("image"));
    cluster.signal("n3", "CONT");
    wait_connected(&cluster);
    let mut clone = cluster.command(&["agent", "--bind", "127.0.0.1:0", "--data"]);
    clone.arg(cluster.path("image"));
    cluster.spawn("clone", clone).unwrap();
    for peer in ["n1", "n2"] {
        cluster.wait_log("clone", &[&format!("{} refused", cluster.addr(peer)), "is a copy"]);
    }
    cluster.kill("n3");
    let log =
        wait_until("the clone tries to renew", || Some(cluster.log("clone")).filter(|log| log.contains(" renewed")));
    assert!(!log.contains("was renewed until"), "{log}");
}

/// A start writes the epoch, writes `starts.new`, and renames it. A registration repeats the last two steps.
#[test]
fn moved_disk_is_admitted_whatever_became_of_its_record_of_starts() {
    let mut cluster = Cluster::of(3);
    let data = cluster.data("n3");
    let (file, temporary) = (data.join("starts"), data.join("starts.new"));
    let first = fs::read(&file).unwrap();
    let of_another_node = fs::read(cluster.data("n1").join("starts")).unwrap();
    let faults: [(&str, &dyn Fn() -> std::io::Result<()>); 9] = [
        ("none", &|| Ok(())),
        ("a crash after the epoch", &|| fs::write(&file, &first)),
        ("a crash in the write", &|| fs::write(&temporary, &first[..20])),
        ("a crash before the rename", &|| fs::rename(&file, &temporary).and_then(|()| fs::write(&file, &first))),
        ("writes fail", &|| fs::create_dir(&temporary)),
        ("writes have failed", &|| fs::remove_dir(&temporary)),
        ("damage", &|| fs::write(&file, &first[..20])),
        ("loss", &|| fs::remove_file(&file)),
        ("an archived node's file", &|| fs::write(&file, &of_another_node)),
    ];
    for (start, (fault, inject)) in (2..).zip(faults) {
        cluster.stop("n3");
        inject().unwrap();
        cluster.start("n3", &[]);
        let line = format!("n3 has started again (start number {start})");
        wait_until(fault, || cluster.running().iter().any(|name| cluster.log(name).contains(&line)).then_some(()));
        wait_connected(&cluster);
    }
    for name in cluster.running() {
        assert!(!cluster.log(&name).contains("is a copy"), "{name}");
    }
}

/// The files get other inodes and another path, and the agent another IP address, which only Linux has on loopback.
#[test]
#[cfg(target_os = "linux")]
fn disk_that_moves_to_another_host_is_admitted_with_its_shards() {
    let mut cluster = Cluster::of(3);
    cluster.run_via("n1", &["topic", "create", "t", "--shards", "1", "--timeout", "60s"]).ok();
    cluster.kill("n3");
    let moved = cluster.path("other-host");
    copy_dir(&cluster.data("n3"), &moved);
    fs::remove_dir_all(cluster.data("n3")).unwrap();
    cluster.start_as("n3", "n3", &moved, "127.0.0.2:0", &[]);
    wait_connected(&cluster);

    // Both logs need the moved agent for their majorities.
    cluster.kill("n1");
    for log in [&[][..], &["--topic", "t"]] {
        cluster.run_via("n2", &[&["append", "x", "--id", "1", "--timeout", "60s"], log].concat()).ok();
    }
    assert!(!cluster.log("n2").contains("is a copy"));
}
