//! Tests of the folders of shards and of the catalog file: restarts, crashes, damage and full disks.

use crate::harness::cluster::{Cluster, repeat_until, wait_until};
use crate::topics::bound_stream::Connection;
use crate::topics::fixture::{append, cluster_of, create_topic, shard_client, shard_folders, values, wait_for_level};
use quorate::client::ClientError;
use quorate::record::Record;
use quorate_protocol::api::Code;
use quorate_protocol::retention::RetentionRequest;
use quorate_raft::wal::{self, OsDisk};
use serde_json::Value;
use std::assert_matches;
use std::fs;
use std::path::Path;

#[test]
fn cluster_without_topics_has_no_new_file_or_thread() {
    let cluster = cluster_of(1);
    cluster.block_on(cluster.client("n1").append(&[Record::of("plain")])).unwrap();
    assert!(shard_folders(&cluster, "n1").is_empty());
    let data = cluster.data("n1");
    assert!(["shards", "catalog", "catalog.copy"].iter().all(|name| !data.join(name).exists()));
    assert_eq!(fs::read(data.join("log/meta.a")).unwrap()[16] & 2, 0, "the feature bit for shards");
    if cfg!(target_os = "linux") {
        let tasks = fs::read_dir(format!("/proc/{}/task", cluster.pid("n1"))).unwrap().flatten();
        let mut names: Vec<_> = tasks.filter_map(|task| fs::read_to_string(task.path().join("comm")).ok()).collect();
        let expected = ["bulk\n", "checkpoint\n", "disk\n", "reader\n", "repair\n", "scrub\n", "trim\n"];
        names.retain(|name| expected.iter().any(|kind| name.contains(kind.trim_end())));
        names.sort();
        assert_eq!(names, expected);
    }
}

fn flip_bit(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    bytes[30] ^= 1;
    fs::write(file, bytes).unwrap();
}

/// Returns how often the log in `folder` has been opened, and whether it was closed cleanly.
pub(crate) fn openings(folder: &Path) -> (u64, bool) {
    let meta = wal::peek(&OsDisk::open_to_look(folder.join("log")).unwrap()).unwrap();
    (meta.boot_epoch, meta.tail.is_none_or(|tail| tail.ends))
}

#[test]
fn shards_survive_restarts_crashes_and_damaged_catalog_files() {
    let mut cluster = cluster_of(3);
    let names = cluster.running();
    let topic = create_topic(&cluster, "orders", 2);
    let mut appended = Vec::new();
    let mut append_to_all = |cluster: &Cluster, value: &str| {
        appended.push(value.to_owned());
        for shard in &topic.shards {
            let client = shard_client(cluster, "n1", shard.shard);
            append(cluster, &client, value);
            assert_eq!(values(cluster, &client), appended);
            Connection::admin(cluster, "n3").wait_applied(shard, appended.len() as u64);
        }
    };
    append_to_all(&cluster, "first");
    assert_eq!(values(&cluster, &cluster.client("n1")), [""; 0], "the main log is separate");
    let (data, folders) = (cluster.data("n3"), shard_folders(&cluster, "n3"));
    assert_eq!(fs::read(data.join("log/meta.a")).unwrap()[16] & 2, 2, "the feature bit for shards");

    names.iter().for_each(|name| cluster.stop(name));
    assert!(folders.values().all(|folder| openings(folder).1), "all logs are closed cleanly");
    flip_bit(&data.join("catalog"));
    names.iter().for_each(|name| cluster.restart(name, &[]));
    cluster.wait_log("n3", &["catalog was damaged and has been repaired"]);
    append_to_all(&cluster, "after a restart");

    names.iter().for_each(|name| cluster.kill(name));
    let leftovers = ["8-0101010101010101.new", "9-0101010101010101.deleted"].map(|name| data.join("shards").join(name));
    leftovers.iter().for_each(|folder| fs::create_dir_all(folder.join("log")).unwrap());
    ["catalog", "catalog.copy"].iter().for_each(|name| flip_bit(&data.join(name)));
    names.iter().for_each(|name| cluster.restart(name, &[]));
    cluster.wait_log("n3", &["cannot use", "catalog.copy", "checksum"]);
    append_to_all(&cluster, "after a crash");
    assert!(leftovers.iter().all(|folder| !folder.exists()));
    assert_eq!(shard_folders(&cluster, "n3"), folders);
}

#[test]
fn lost_folder_is_never_created_again_and_unknown_folder_stays() {
    let mut cluster = cluster_of(3);
    let topic = create_topic(&cluster, "orders", 3);
    let [removed, damaged, intact] = &topic.shards[..] else { panic!("{topic:?}") };
    cluster.stop("n3");
    let folders = shard_folders(&cluster, "n3");
    fs::remove_dir_all(&folders[&removed.shard]).unwrap();
    let metas = ["log/meta.a", "log/meta.b"].map(|name| folders[&damaged.shard].join(name));
    metas.iter().for_each(|meta| flip_bit(meta));
    let damaged_bytes = fs::read(&metas[0]).unwrap();
    let unknown = cluster.data("n3").join("shards/77-0101010101010101/log");
    fs::create_dir_all(&unknown).unwrap();

    cluster.restart("n3", &[]);
    // A later topic shows that the agent has acted on a catalog that lists the lost replicas.
    let later = create_topic(&cluster, "later", 1);
    let n3 = Connection::admin(&cluster, "n3");
    for shard in [removed, damaged, intact, &later.shards[0]] {
        append(&cluster, &shard_client(&cluster, "n3", shard.shard), "served");
    }
    append(&cluster, &cluster.pinned("n3"), "served");
    for shard in [intact, &later.shards[0]] {
        n3.wait_applied(shard, 1);
    }
    for shard in [removed, damaged] {
        assert_ne!(n3.relayed(shard).status().unwrap().name, "n3");
    }
    assert!(!folders[&removed.shard].exists());
    assert_eq!(fs::read(&metas[0]).unwrap(), damaged_bytes);

    cluster.block_on(cluster.client("n1").delete_topic("orders")).unwrap();
    wait_until("the folders of the deleted topic are gone", || {
        shard_folders(&cluster, "n3").into_keys().eq([later.shards[0].shard, 77]).then_some(())
    });
    assert!(unknown.exists());
}

#[test]
fn offline_tool_refuses_the_shard_folder_of_a_running_agent() {
    let cluster = cluster_of(1);
    let shard = create_topic(&cluster, "orders", 1).shards[0].shard;
    let verify = |path: &Path| cluster.run(&["verify", "--data", path.to_str().unwrap()]).code;
    let refusal = verify(&cluster.data("n1"));
    assert_ne!(refusal, 0);
    assert_eq!(verify(&shard_folders(&cluster, "n1")[&shard]), refusal);
}

#[test]
fn holder_that_was_offline_deletes_the_old_topic_and_resets_only_a_trimmed_replica() {
    let mut cluster = cluster_of(3);
    let old = create_topic(&cluster, "reused", 1).shards.remove(0);
    let kept = create_topic(&cluster, "kept", 2);
    let [trimmed, untouched] = &kept.shards[..] else { panic!("{kept:?}") };
    append(&cluster, &shard_client(&cluster, "n1", old.shard), "old");
    cluster.stop("n3");
    let (data, folders) = (cluster.data("n3"), shard_folders(&cluster, "n3"));
    let others = [&data, &folders[&untouched.shard]];
    let openings_before = others.map(|folder| openings(folder).0);

    let client = cluster.client("n1");
    cluster.block_on(client.delete_topic("reused")).unwrap();
    cluster.start("n4", &["--join", &cluster.addr("n1").to_string()]);
    // Until the leader knows `n4`, it would give the third replica to the absent `n3`.
    cluster.wait_group(3, 1);
    let new = create_topic(&cluster, "reused", 1).shards.remove(0);
    append(&cluster, &shard_client(&cluster, "n1", new.shard), "new");
    let log = shard_client(&cluster, "n1", trimmed.shard);
    // Entries are deleted only up to the older of two checkpoints, and each trim to the end causes one.
    for offset in 0..3 {
        assert_eq!(append(&cluster, &log, &offset.to_string()), offset);
        cluster.block_on(log.keep(RetentionRequest::Trim { before: offset + 1 })).unwrap();
    }
    for name in ["n1", "n2"] {
        let log = OsDisk::open_to_look(shard_folders(&cluster, name)[&trimmed.shard].join("log")).unwrap();
        wait_until("the entries are deleted", || wal::peek(&log).ok().filter(|meta| meta.start.next_offset > 0));
    }

    // While the others are paused, the agent serves its outdated replicas.
    ["n1", "n2", "n4"].iter().for_each(|name| cluster.pause(name));
    cluster.restart("n3", &[]);
    let n3 = Connection::admin(&cluster, "n3");
    let mut streams = [&old, trimmed, untouched].map(|shard| n3.local(shard));
    assert!(streams.iter_mut().all(|stream| stream.status().is_some()));
    ["n1", "n2", "n4"].iter().for_each(|name| cluster.signal(name, "CONT"));
    assert_eq!(streams[0].final_failure().unwrap().code, Code::NotFound);
    assert_eq!(streams[1].final_failure().unwrap().code, Code::Unavailable);
    assert!(streams[2].status().is_some());
    wait_until("the old folder is gone", || (!folders[&old.shard].exists()).then_some(()));
    assert_eq!(n3.try_bind(old.shard, old.log_id, &Value::Null).err().unwrap().code, Code::NotFound);
    assert_eq!(values(&cluster, &shard_client(&cluster, "n3", new.shard)), ["new"]);

    assert_eq!(n3.wait_applied(trimmed, 3).first, 3);
    n3.wait_applied(untouched, 0);
    assert_eq!(others.map(|folder| openings(folder).0), openings_before.map(|count| count + 1));
    cluster.kill("n3");
    cluster.restart("n3", &[]);
    assert_eq!(append(&cluster, &log, "3"), 3);
    Connection::admin(&cluster, "n3").wait_applied(trimmed, 4);
}

/// Only seven agents have the main log. The empty main log of another agent must not look like a new cluster.
#[test]
fn holder_outside_the_main_group_bootstraps_no_log() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap", "--shard-replicas-max", "0"]);
    let seed = cluster.addr("n1").to_string();
    (2..=7).for_each(|n| cluster.start(&format!("n{n}"), &["--join", &seed, "--shard-replicas-max", "0"]));
    cluster.wait_group(5, 2);
    cluster.start("n8", &["--join", &seed]);
    cluster.wait_member("n1", "n8", |all| all.iter().any(|member| member.name == "n8" && member.state == "alive"));
    wait_for_level(&cluster);
    let shard = create_topic(&cluster, "orders", 1).shards.remove(0);
    assert_eq!(shard.voters, ["n8"]);
    append(&cluster, &shard_client(&cluster, "n1", shard.shard), "before");

    cluster.running().iter().for_each(|name| cluster.kill(name));
    let _ = fs::remove_file(cluster.data("n8").join("peers.json"));
    // Without join addresses, an agent that may bootstrap does so before it serves anything.
    cluster.restart("n8", &["--bootstrap"]);
    let log = shard_client(&cluster, "n8", shard.shard);
    append(&cluster, &log, "alone");
    assert_eq!(values(&cluster, &log), ["before", "alone"]);
    assert_eq!(cluster.status("n8").unwrap().leader, None);
    cluster.stop("n8");
    assert_eq!(wal::peek(&OsDisk::open_to_look(cluster.data("n8").join("log")).unwrap()).unwrap().tail, None);
}

#[cfg(target_os = "linux")]
fn start_with_open_files(cluster: &mut Cluster, limit: u32) -> Result<(), i32> {
    let agent = cluster.agent_command("n1", "127.0.0.1:0", &["--bootstrap"]);
    let mut limited = std::process::Command::new("sh");
    limited.args(["-c", &format!("ulimit -n {limit}; exec \"$0\" \"$@\"")]);
    limited.arg(agent.get_program()).args(agent.get_args());
    crate::harness::environment::copy(&agent, &mut limited);
    cluster.spawn("n1", limited)
}

#[cfg(target_os = "linux")]
#[test]
fn agent_starts_only_with_enough_open_files_for_its_replicas() {
    let mut cluster = cluster_of(1);
    let topic = create_topic(&cluster, "orders", 12);
    cluster.stop("n1");
    assert_eq!(start_with_open_files(&mut cluster, 135), Err(78));
    cluster.wait_log("n1", &["the limit of 135 open files", "at least 136", "ulimit -n"]);
    start_with_open_files(&mut cluster, 136).unwrap();
    for shard in &topic.shards {
        let log = shard_client(&cluster, "n1", shard.shard);
        append(&cluster, &log, "served");
        assert_eq!(values(&cluster, &log), ["served"]);
    }
}

#[cfg(target_os = "linux")]
#[test]
fn topic_that_exceeds_the_limit_on_open_files_is_refused() {
    let mut cluster = Cluster::new();
    start_with_open_files(&mut cluster, 160).unwrap();
    wait_for_level(&cluster);
    create_topic(&cluster, "small", 1);
    let options = quorate::topics::TopicOptions::new(48);
    let refusal = cluster.block_on(cluster.client("n1").create_topic("large", options)).unwrap_err().to_string();
    assert!(refusal.contains("n1 can take 4") && refusal.contains("ulimit"), "{refusal}");
}

#[cfg(target_os = "linux")]
#[test]
fn topic_that_fills_the_disk_can_be_deleted() {
    use crate::harness::small_disk::{self, SmallDisk};

    let mut cluster = Cluster::new();
    let Some(disk) = SmallDisk::on(cluster.data("n1")) else { return };
    small_disk::start(&mut cluster, &disk, "n1", "127.0.0.1:0", &["--bootstrap"]);
    wait_for_level(&cluster);
    let shard = create_topic(&cluster, "orders", 1).shards.remove(0);
    let (log, records) = (shard_client(&cluster, "n1", shard.shard), [Record::of(vec![7; 256 << 10])]);
    let refusal = repeat_until("the disk is full", || cluster.block_on(log.append(&records)).err());
    assert_matches!(&refusal, ClientError::Failed(failure) if failure.code == Code::NoSpace);

    let client = cluster.client("n1");
    append(&cluster, &client, "the main log has space");
    cluster.block_on(client.delete_topic("orders")).unwrap();
    let entries = fs::read_dir(disk.outside().join("shards")).unwrap().flatten();
    assert_eq!(entries.filter(|entry| !entry.file_name().to_string_lossy().starts_with("ballast")).count(), 0);
    wait_until("the agent has closed the deleted files", || {
        let files = fs::read_dir(format!("/proc/{}/fd", cluster.pid("n1"))).unwrap().flatten();
        let mut targets = files.filter_map(|file| fs::read_link(file.path()).ok());
        targets.all(|target| !target.to_string_lossy().contains(&format!("/shards/{}-", shard.shard))).then_some(())
    });
}

/// A large disk has large segments, so only the start of a new one lets the trim delete these records.
#[test]
fn trim_of_all_records_frees_their_space() {
    let cluster = cluster_of(1);
    create_topic(&cluster, "orders", 1);
    for log in [0, 1].map(|shard| shard_client(&cluster, "n1", shard)) {
        for _ in 0..24 {
            cluster.block_on(log.append(&[Record::of(vec![7; 256 << 10])])).unwrap();
        }
        cluster.block_on(log.keep(RetentionRequest::Trim { before: 24 })).unwrap();
        wait_until("the space is free", || cluster.block_on(log.status()).ok().filter(|status| status.bytes < 2 << 20));
    }
}

#[cfg(target_os = "linux")]
#[test]
fn trim_ends_the_wait_of_a_worker_for_a_full_disk() {
    use crate::harness::program::Program;
    use crate::harness::small_disk::{self, SmallDisk};

    let mut cluster = Cluster::new();
    let Some(disk) = SmallDisk::on(cluster.data("n1")) else { return };
    small_disk::start(&mut cluster, &disk, "n1", "127.0.0.1:0", &["--bootstrap"]);
    wait_for_level(&cluster);
    create_topic(&cluster, "orders", 1);
    let log = shard_client(&cluster, "n1", 1);
    cluster.run_via("n1", &["consume", "mailer", "--topic", "orders", "-o", "start", "--until-end"]).ok();
    let records = [Record::of(vec![7; 256 << 10])];
    repeat_until("the disk is full", || cluster.block_on(log.append(&records)).err());

    let certs = cluster.client_certs("admin", quorate_certs::Role::Admin);
    let mut worker = cluster.command_via("n1", &certs, &["consume", "mailer", "--topic", "orders"]);
    let errors = cluster.path("worker.err");
    let _worker = Program::start(worker.stdout(std::process::Stdio::null()).stderr(fs::File::create(&errors).unwrap()));
    let waits = || fs::read_to_string(&errors).unwrap().matches("waits for disk space in shard 1").count();
    wait_until("the worker says that it waits", || (waits() > 0).then_some(()));

    cluster.run_via("n1", &["log", "trim", "--topic", "orders", "--before", "end", "--yes"]).ok();
    append(&cluster, &log, "there is space again");
    wait_until("the worker has opened the shard", || {
        fs::read_to_string(&errors).unwrap().contains("shard 1 is paused").then_some(())
    });
    assert_eq!(waits(), 1);
}

/// The disk is full before any shard has grown by a sixteenth of it.
#[cfg(target_os = "linux")]
#[test]
fn size_limit_frees_a_disk_that_many_shards_have_filled() {
    use crate::harness::small_disk::{self, SmallDisk};

    let mut cluster = Cluster::new();
    let Some(disk) = SmallDisk::of_size(cluster.data("n1"), 256 << 20) else { return };
    small_disk::start(&mut cluster, &disk, "n1", "127.0.0.1:0", &["--bootstrap"]);
    wait_for_level(&cluster);
    let topic = create_topic(&cluster, "orders", 8);
    let logs: Vec<_> = topic.shards.iter().map(|shard| shard_client(&cluster, "n1", shard.shard)).collect();
    let records = [Record::of(vec![7; 512 << 10])];
    // Checkpoint markers are at least a second apart, so this must not be too fast.
    wait_until("the disk is full", || {
        std::thread::sleep(std::time::Duration::from_millis(200));
        logs.iter().find_map(|log| cluster.block_on(log.append(&records)).err())
    });
    cluster.run_via("n1", &["log", "keep", "--topic", "orders", "--bytes", "2MiB", "--yes", "--timeout", "60s"]).ok();
    for log in &logs {
        append(&cluster, log, "there is space again");
        assert!(values(&cluster, log).len() > 2, "the limit keeps the newest records");
    }
}
