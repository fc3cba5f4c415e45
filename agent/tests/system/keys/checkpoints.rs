//! Tests large key-value stores in checkpoints: restarts, state transfer, and how often retention causes a checkpoint.

use crate::harness::cluster::{Cluster, wait_until};
use quorate::client::Kv;
use quorate::kv::VALUE_BYTES_MAX;
use quorate::record::Record;
use quorate_protocol::api::ReadLevel;
use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

/// Returns the default store, once the log accepts requests.
pub(crate) fn store(cluster: &Cluster, name: &str) -> Kv {
    let kv = cluster.client(name).kv("default");
    wait_until("the cluster serves keys", || cluster.block_on(kv.usage()).ok());
    kv
}

/// Returns the name, value and revision of each key in the agent's own state.
pub(crate) fn local_keys(cluster: &Cluster, name: &str) -> Option<Vec<(String, Vec<u8>, u64)>> {
    let kv = cluster.pinned(name).kv("default").with_read_level(ReadLevel::Committed);
    let page = cluster.block_on(kv.list("")).ok()?;
    Some(page.keys.into_iter().map(|key| (key.key, key.value.to_vec(), key.revision)).collect())
}

/// Writes `count` keys with values of the maximum size.
pub(crate) fn put_large(cluster: &Cluster, kv: &Kv, count: u8) {
    for n in 0..count {
        cluster.block_on(kv.put(format!("large/{n}"), vec![n; VALUE_BYTES_MAX])).unwrap();
    }
}

/// Trims all records, and waits until every running agent has deleted its oldest entries.
pub(crate) fn trim_all(cluster: &Cluster) {
    cluster.run_via("n1", &["log", "trim", "--before", "end", "--yes"]).ok();
    for name in cluster.running() {
        cluster.wait_log(&name, &["the log on this disk begins"]);
    }
}

fn checkpoints(cluster: &Cluster, name: &str) -> BTreeSet<PathBuf> {
    let files = fs::read_dir(cluster.data(name).join("checkpoints")).unwrap().map(|file| file.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|extension| extension == "ckpt")).collect()
}

#[test]
fn keys_and_locks_of_a_trimmed_log_survive_a_crash_and_reach_a_new_member() {
    let mut cluster = Cluster::of(1);
    let kv = store(&cluster, "n1");
    put_large(&cluster, &kv, 6);
    let lock = cluster.block_on(kv.lock("job", std::time::Duration::from_mins(10))).unwrap();
    trim_all(&cluster);
    cluster.block_on(kv.put("after", "the checkpoint")).unwrap();
    let keys = local_keys(&cluster, "n1").unwrap();
    assert_eq!(keys.len(), 7);

    cluster.kill("n1");
    cluster.restart("n1", &[]);
    let seed = cluster.addr("n1").to_string();
    cluster.start("n2", &["--join", &seed]);
    cluster.wait_log("n2", &["took the state after entry"]);
    for name in ["n1", "n2"] {
        wait_until("the agent has all keys", || local_keys(&cluster, name).filter(|found| *found == keys));
        let usage = cluster.pinned(name).kv("default").with_read_level(ReadLevel::Committed);
        assert_eq!(cluster.block_on(usage.usage()).unwrap().locks, 1);
    }
    assert_eq!(cluster.block_on(kv.holder("job")).unwrap().unwrap().token, lock.token());

    // The checkpoints now hold the only copy of most keys, so `verify` must read them.
    cluster.stop("n1");
    let data = cluster.data("n1");
    let verify = || cluster.run(&["verify", "--data", data.to_str().unwrap()]);
    assert!(!verify().ok().contains("unusable"));
    let files = checkpoints(&cluster, "n1");
    let damage = |path: &PathBuf| fs::File::options().write(true).open(path).unwrap().set_len(1 << 20).unwrap();
    damage(files.first().unwrap());
    assert!(verify().ok().contains("unusable  checkpoint"));
    files.iter().for_each(damage);
    assert!(verify().one_error(11).contains("none of its checkpoints is usable"));
}

#[test]
fn retention_deletes_records_without_saving_a_large_state_again() {
    let mut cluster = Cluster::of(1);
    let kv = store(&cluster, "n1");
    put_large(&cluster, &kv, 32);
    cluster.run_via("n1", &["log", "keep", "--records", "4", "--yes"]).ok();
    let expire_some = |cluster: &Cluster| {
        let client = cluster.client("n1");
        let next = cluster.status("n1").unwrap().next;
        cluster.block_on(client.append(&vec![Record::of("v"); 8])).unwrap();
        cluster.wait_status("n1", "old records are deleted", |status| status.first > next);
    };
    let saved = wait_until("the policy's checkpoint is saved", || {
        Some(checkpoints(&cluster, "n1")).filter(|files| !files.is_empty())
    });
    (0..3).for_each(|_| expire_some(&cluster));
    // The size of the state must also be known after a restart.
    cluster.kill("n1");
    cluster.restart("n1", &[]);
    cluster.wait_group(1, 0);
    (0..3).for_each(|_| expire_some(&cluster));
    assert_eq!(checkpoints(&cluster, "n1"), saved);

    // An operator's trim frees the files at once.
    trim_all(&cluster);
    assert_eq!(local_keys(&cluster, "n1").unwrap().len(), 32);
}
