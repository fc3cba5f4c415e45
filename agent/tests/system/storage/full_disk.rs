//! Tests agents whose small file systems are filled by another process. Leadership moves away, voting continues, errors
//! name the agent with the full disk, startup needs no free space, and appends resume automatically once space is
//! freed.
#![cfg(target_os = "linux")]

use crate::harness::cluster::{Cluster, repeat_until, wait_until};
use crate::harness::small_disk::{DISK_BYTES, SmallDisk, start};
use crate::support::history::{self, Load};
use std::process::Command;
use std::time::{Duration, Instant};

/// When the leader's disk fills under load, leadership moves and no append fails. Even with no free byte, the former
/// leader restarts and votes. When only the former leader and one other voter remain, appends fail with an explanation
/// and exit code 6. After space is freed, appends resume automatically and the replicas are identical.
#[test]
fn leader_with_full_disk_transfers_leadership_and_still_votes() {
    let mut cluster = Cluster::new();
    let names = ["n1", "n2", "n3"];
    let disks: Option<Vec<SmallDisk>> = names.iter().map(|name| SmallDisk::on(cluster.data(name))).collect();
    let Some(disks) = disks else { return };
    let disk_of = |name: &str| &disks[names.iter().position(|n| *n == name).unwrap()];
    start(&mut cluster, &disks[0], "n1", "127.0.0.1:0", &["--bootstrap"]);
    let seed = cluster.addr("n1").to_string();
    for at in [1, 2] {
        start(&mut cluster, &disks[at], names[at], "127.0.0.1:0", &["--join", &seed]);
    }
    let full = cluster.wait_group(3, 0);
    let before = cluster.status(&full).unwrap().space;
    assert!(!before.full && before.total == Some(DISK_BYTES) && before.reserve == DISK_BYTES / 10, "{before:?}");

    // Make the leader's disk nearly full under load.
    let load = Load::on(&cluster, 3);
    load.wait_ack_after(Instant::now());
    let filled = Instant::now();
    disk_of(&full).leave_free(2 << 20);
    let moved = cluster.wait_status(&full, "another leader", |s| s.leader.as_ref().is_some_and(|l| *l != full));
    println!("figure: leadership left a full disk after {:?}", filled.elapsed());
    load.wait_ack_after(Instant::now());
    let status = cluster.wait_status(&full, "its disk is full", |s| s.space.full);
    assert!(status.problems.iter().any(|p| p.contains(&full) && p.contains("its reserve is")), "{:?}", status.problems);
    let output = cluster.run_via(&full, &["status"]);
    assert!(output.ok().contains("NEARLY FULL"), "{}", output.out);
    let output = cluster.run_via(&full, &["doctor", "--format", "json"]);
    assert!(output.code == 9 && output.out.contains("\"E0120\""), "{} {}", output.code, output.out);
    let history = load.stop(&cluster);
    let failed_appends = history.iter().filter(|attempt| !attempt.is_acked()).count();
    assert_eq!(failed_appends, 0, "no append failed");

    // Fill the disk completely. The agent reserves some disk space for storing its Raft vote. Killing the agent frees
    // that space, so fill the disk again afterwards. The agent must still start and vote.
    disk_of(&full).leave_free(0);
    cluster.kill(&full);
    disk_of(&full).leave_free(0);
    let bind = cluster.addr(&full).to_string();
    start(&mut cluster, disk_of(&full), &full, &bind, &[]);
    let status = cluster.wait_status(&full, "its disk is full", |s| s.space.full && s.leader.is_some());
    assert!(status.space.free.is_some_and(|free| free < 1 << 20), "{:?}", status.space);
    let old = moved.leader.unwrap();
    let other = names.into_iter().find(|n| *n != full && *n != old).unwrap();
    cluster.kill(&old);
    cluster.wait_status(&full, "the other one leads", |s| s.leader.as_deref() == Some(other));

    // Only two voters remain, and one of them cannot store entries.
    let refused = wait_until("an append is refused for lack of space", || {
        let output = cluster.run_via(other, &["append", "one", "--format", "json", "--timeout", "5s"]);
        let error: serde_json::Value = serde_json::from_str(&output.err).ok()?;
        (output.code == 6 && error["error"]["code"] == "no_space").then(|| error["error"].clone())
    });
    assert!(refused["message"].as_str().unwrap().contains(&full), "{refused}");
    assert!(refused["hint"].as_str().unwrap().contains("free space"), "{refused}");
    assert_eq!(refused["outcome"], "not_applied");
    let output = cluster.run_via(other, &["append", "one", "--timeout", "5s"]);
    assert!(output.one_error(6).contains("nearly full"), "{}", output.err);

    // Free the space, without any other intervention.
    let freed = Instant::now();
    disk_of(&full).free();
    wait_until("accepts appends again", || (cluster.run_via(other, &["append", "two"]).code == 0).then_some(()));
    println!("figure: appends resumed {:?} after space was freed", freed.elapsed());
    cluster.wait_status(&full, "its disk is well", |s| !s.space.full);
    let bind = cluster.addr(&old).to_string();
    start(&mut cluster, disk_of(&old), &old, &bind, &[]);
    cluster.wait_group(3, 0);
    assert!(freed.elapsed() < Duration::from_mins(2));
    history::verify(&cluster, &cluster.running(), &history);
}

/// Hitting `RLIMIT_FSIZE` in the middle of a segment fails appends with exit code 6. Reads continue, and no
/// acknowledged record is lost. After a restart without the limit, appends succeed again.
#[test]
fn file_size_limit_is_treated_as_full_disk() {
    let mut cluster = Cluster::new();
    let agent = cluster.agent_command("n1", "127.0.0.1:0", &["--bootstrap"]);
    let mut command = Command::new("bash");
    // Limit files to 4096 KiB, which is smaller than a log segment.
    command.args(["-c", "trap '' XFSZ; ulimit -f 4096; exec \"$0\" \"$@\""]);
    command.arg(agent.get_program()).args(agent.get_args());
    for (key, value) in agent.get_envs() {
        match value {
            Some(value) => command.env(key, value),
            None => command.env_remove(key),
        };
    }
    cluster.spawn("n1", command).unwrap();
    cluster.wait_group(1, 0);
    let value = "x".repeat(100 << 10);
    let mut acked = 0;
    let refused = repeat_until("the limit is met", || {
        let output = cluster.run_via("n1", &["append", &value, "--timeout", "5s"]);
        match output.code {
            0 => acked += 1,
            // The append that hit the limit has an unknown outcome and may still be written.
            7 => {}
            code => return Some((code, output.err)),
        }
        None
    });
    assert!(refused.0 == 6 && refused.1.contains("a quota or a limit"), "{refused:?}");
    assert!((10..=40).contains(&acked), "{acked}");
    // The append that hit the limit may be in the log.
    let count_large_records =
        |cluster: &Cluster| history::read(cluster, "n1").1.iter().filter(|read| read.len() == value.len()).count();
    assert!((acked..=acked + 1).contains(&count_large_records(&cluster)), "{acked} {}", count_large_records(&cluster));
    cluster.kill("n1");
    cluster.restart("n1", &[]);
    wait_until("accepts appends again", || (cluster.run_via("n1", &["append", "y"]).code == 0).then_some(()));
    assert!((acked..=acked + 1).contains(&count_large_records(&cluster)), "{acked} {}", count_large_records(&cluster));
}
