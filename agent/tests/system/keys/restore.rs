//! Tests what happens to keys and locks when a backup is restored, or a cluster is recovered from one disk.

use crate::harness::cluster::{Cluster, wait_until};
use crate::keys::checkpoints::{local_keys, store, trim_all};
use quorate::client::ClientError;
use quorate_protocol::api::Start;
use std::assert_matches;
use std::fs;
use std::time::Duration;

const HOUR: Duration = Duration::from_hours(1);

#[test]
fn restore_brings_back_keys_frees_locks_and_ends_old_watches() {
    let mut cluster = Cluster::of(1);
    let (client, kv) = (cluster.client("n1"), store(&cluster, "n1"));
    let path = |name: &str| cluster.path(name).to_str().unwrap().to_owned();
    let (full, incremental, data) = (path("full"), path("incremental"), path("restored"));
    cluster.block_on(async {
        client.set_kv_limit(1 << 20).await.unwrap();
        kv.put("trimmed", "a").await.unwrap();
        kv.put("deleted", "b").await.unwrap();
    });
    trim_all(&cluster);
    cluster.run_via("n1", &["backup", &full]).ok();
    let (old_lock, mut old_watch) = cluster.block_on(async {
        kv.delete("deleted").await.unwrap();
        kv.put_builder("session", "c").ttl(HOUR).send().await.unwrap();
        (kv.lock("job", HOUR).await.unwrap(), kv.watch("", Start::End).await.unwrap())
    });
    cluster.run_via("n1", &["backup", &incremental, "--since", &full]).ok();
    let keys = local_keys(&cluster, "n1").unwrap();
    let later_lock = cluster.block_on(kv.lock("later", HOUR)).unwrap();
    let bind = cluster.addr("n1").to_string();
    cluster.stop("n1");

    let restored = cluster.run(&["restore", &full, &incremental, "--data", &data, "--format", "json"]).json();
    assert_eq!((&restored["keys"], &restored["level"]), (&2.into(), &quorate_node::node::level::FEATURE_LEVEL.into()));
    cluster.start_as("n1", "n1", data.as_ref(), &bind, &[]);
    cluster.start("n2", &["--join", &bind]);
    cluster.wait_log("n2", &["took the state after entry"]);
    for name in ["n1", "n2"] {
        wait_until("the keys are back", || local_keys(&cluster, name).filter(|found| *found == keys));
    }
    cluster.block_on(async {
        let usage = kv.usage().await.unwrap();
        assert_eq!((usage.bytes_max, usage.locks), (1 << 20, 0));
        let ttl = kv.get("session").await.unwrap().unwrap().ttl.unwrap();
        assert!(ttl > HOUR / 2 && ttl < HOUR + HOUR / 60, "{ttl:?}");
        let lock = kv.try_lock("job", HOUR).await.unwrap().unwrap();
        assert!(lock.token() > old_lock.token().max(later_lock.token()));
        // The old client can write, but not on behalf of its old lock.
        assert!(!kv.txn().when([old_lock.held()]).put("fenced", "d").commit().await.unwrap().succeeded);
        kv.put("new", "e").await.unwrap();
        let ended = old_watch.next().await.unwrap();
        assert_matches!(ended, Err(ClientError::Conflict { .. }));
    });
}

#[test]
fn recover_reports_discarded_key_changes_and_keeps_the_rest_on_all_members() {
    const DAMAGED: &[u8] = b"the entry with this value is damaged";
    let mut cluster = Cluster::of(1);
    let kv = store(&cluster, "n1");
    cluster.block_on(kv.put("trimmed", "a")).unwrap();
    let kept_lock = cluster.block_on(kv.lock("kept", HOUR)).unwrap();
    trim_all(&cluster);
    cluster.block_on(kv.put("kept", "b")).unwrap();
    let keys = local_keys(&cluster, "n1").unwrap();
    let lost_lock = cluster.block_on(async {
        kv.put("damaged", DAMAGED).await.unwrap();
        kv.put("kept", "overwritten").await.unwrap();
        kv.delete("trimmed").await.unwrap();
        kv.lock("lost", HOUR).await.unwrap()
    });
    let log_id = cluster.status("n1").unwrap().log_id.unwrap();
    cluster.stop("n1");
    let data = cluster.data("n1");
    for path in fs::read_dir(data.join("log")).unwrap().map(|file| file.unwrap().path()) {
        let mut bytes = fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(DAMAGED.len()).position(|window| window == DAMAGED) {
            bytes[at] ^= 1;
            fs::write(&path, bytes).unwrap();
        }
    }

    let recovered = cluster.run(&["recover", "--data", data.to_str().unwrap(), "--confirm", &log_id]);
    for part in ["changes from revision 2 on are undone", "2 changes after the damage", "whose grant is lost"] {
        assert!(recovered.ok().contains(part), "{part:?} in {}", recovered.out);
    }
    cluster.restart("n1", &[]);
    let seed = cluster.addr("n1").to_string();
    cluster.start("n2", &["--join", &seed]);
    cluster.wait_log("n2", &["took the state after entry"]);
    for name in ["n1", "n2"] {
        wait_until("the agent has the older keys", || local_keys(&cluster, name).filter(|found| *found == keys));
    }
    cluster.block_on(async {
        assert_eq!(kv.holder("kept").await.unwrap().unwrap().token, kept_lock.token());
        assert!(kv.try_lock("lost", HOUR).await.unwrap().unwrap().token() > lost_lock.token());
        assert!(!kv.txn().when([lost_lock.held()]).put("fenced", "c").commit().await.unwrap().succeeded);
    });
}
