//! Tests an agent on a completely full copy-on-write file system (btrfs; ZFS and snapshots behave alike). The agent
//! still starts, and its vote still elects a leader.
#![cfg(target_os = "linux")]

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::small_disk::{SmallDisk, start};
use std::fs;
use std::process::{Command, Stdio};

#[test]
fn agent_still_starts_and_votes_when_btrfs_disk_is_full() {
    let mut cluster = Cluster::new();
    let Some(disk) = SmallDisk::btrfs(cluster.data("n3"), &cluster.path("image")) else { return };
    cluster.start("n1", &["--bootstrap"]);
    let seed = cluster.addr("n1").to_string();
    cluster.start("n2", &["--join", &seed]);
    start(&mut cluster, &disk, "n3", "127.0.0.1:0", &["--join", &seed]);
    cluster.wait_group(3, 0);
    let has_reserve_file =
        |n| disk.outside().join(format!("log/ballast.{n}")).metadata().is_ok_and(|file| file.len() > 0);
    // The agent reserves disk space in four "ballast" files. The reservation is complete when two exist by name and the
    // agent holds the other two open after unlinking them.
    let has_reserved_space = |cluster: &Cluster| {
        let open = fs::read_dir(format!("/proc/{}/fd", cluster.pid("n3"))).unwrap();
        let open = open.filter_map(|fd| fs::read_link(fd.ok()?.path()).ok());
        let unnamed = open.filter(|file| file.to_string_lossy().ends_with("ballast.new (deleted)")).count();
        (unnamed == 2 && (1..=2).all(has_reserve_file)).then_some(())
    };
    wait_until("there is a ballast", || has_reserved_space(&cluster));
    cluster.wait_status("n3", "the disk has free space", |s| !s.space.full);

    // A btrfs snapshot pins the blocks of all existing files, so deleting them frees no space.
    let mut snapshot = Command::new("btrfs");
    snapshot.args(["subvolume", "snapshot"]).arg(cluster.data("n3")).arg(cluster.data("n3").join("snapshot"));
    assert!(disk.inside(&snapshot).stdout(Stdio::null()).status().unwrap().success());
    disk.fill();
    cluster.wait_status("n3", "that its disk is full", |s| s.space.full);
    let leader = cluster.leader_other_than("n3");
    let other = if leader == "n1" { "n2" } else { "n1" };
    cluster.kill(&leader);
    cluster.wait_status(other, "that it leads", |s| s.leader.as_deref() == Some(other));
    cluster.status("n3").unwrap();
    cluster.restart(&leader, &[]);
    let mut delete_snapshot = Command::new("btrfs");
    delete_snapshot.args(["subvolume", "delete"]).arg(cluster.data("n3").join("snapshot"));
    assert!(disk.inside(&delete_snapshot).stdout(Stdio::null()).status().unwrap().success());
    disk.empty();
    cluster.wait_status("n3", "the disk has free space", |s| !s.space.full);
    wait_until("there is a ballast", || has_reserved_space(&cluster));

    // Restart `n3` on a full disk, then kill the leader, so that the election needs the vote of `n3`.
    disk.fill();
    cluster.wait_status("n3", "that its disk is full", |s| s.space.full);
    cluster.kill("n3");
    let bind = cluster.addr("n3").to_string();
    start(&mut cluster, &disk, "n3", &bind, &[]);
    cluster.wait_group(3, 0);
    // Use up any space that is still free after the restart.
    disk.fill();
    let leader = cluster.leader_other_than("n3");
    let other = if leader == "n1" { "n2" } else { "n1" };
    cluster.kill(&leader);
    cluster.wait_status(other, "that it leads", |s| s.leader.as_deref() == Some(other));
    assert!(cluster.running().contains(&"n3".to_owned()));
    cluster.status("n3").unwrap();
    disk.empty();
    // The leader refuses appends at once until it has heard of the free space.
    let append = ["append", "there is room again", "--timeout", "60s"];
    wait_until("appends are accepted again", || (cluster.run_via(other, &append).code == 0).then_some(()));
    wait_until("there is a ballast again", || has_reserved_space(&cluster));
}
