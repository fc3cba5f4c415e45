//! Tests keys and locks on a file system that is really full.
#![cfg(target_os = "linux")]

use crate::harness::cluster::{Cluster, repeat_until, wait_until};
use crate::harness::small_disk::{DISK_BYTES, SmallDisk, start};
use crate::keys::checkpoints::{local_keys, put_large, store};
use crate::support::doctor_report::{finding, json};
use quorate::client::ClientError;
use quorate::record::Record;
use quorate_protocol::api::Code;
use std::time::Duration;

fn lacks_space<T>(result: &Result<T, ClientError>) -> bool {
    matches!(result, Err(ClientError::Failed(failure)) if failure.code == Code::NoSpace)
}

#[test]
fn full_disk_freezes_keys_and_locks_until_a_trim_frees_space() {
    let mut cluster = Cluster::new();
    let Some(disk) = SmallDisk::on(cluster.data("n1")) else { return };
    start(&mut cluster, &disk, "n1", "127.0.0.1:0", &["--bootstrap"]);
    let (client, kv) = (cluster.client("n1"), store(&cluster, "n1"));
    // A checkpoint of these keys does not fit into the configured reserve.
    put_large(&cluster, &kv, 14);
    cluster.wait_status("n1", "a larger reserve", |status| status.space.reserve > DISK_BYTES / 10 + (7 << 20));
    let keys = local_keys(&cluster, "n1").unwrap();
    let ttl = Duration::from_secs(4);
    let (renewed, released) =
        cluster.block_on(async { (kv.lock("renewed", ttl).await.unwrap(), kv.lock("released", ttl).await.unwrap()) });
    let record = Record::of("x".repeat(500 << 10));
    repeat_until("the disk is full", || {
        lacks_space(&cluster.block_on(client.append(std::slice::from_ref(&record)))).then_some(())
    });

    cluster.block_on(async {
        assert!(lacks_space(&kv.put("small", "").await));
        assert!(lacks_space(&released.release().await));
        let lost = renewed.lost().await.to_string();
        assert!(lost.contains("the disk of n1"), "{lost}");
        for name in ["renewed", "released", "free"] {
            let granted = kv.try_lock(name, ttl).await;
            assert!(matches!(granted, Ok(None)) || lacks_space(&granted), "{name}: {granted:?}");
        }
        assert!(kv.get("large/0").await.unwrap().is_some());
    });
    let report = json(&cluster.run_via("n1", &["doctor", "--format", "json"]));
    let evidence = finding(&report, "E0168").map(|finding| finding["evidence"].to_string());
    assert!(evidence.is_some_and(|text| text.contains("locks cannot be taken, renewed or released")), "{report}");

    cluster.run_via("n1", &["log", "trim", "--before", "end", "--yes"]).ok();
    cluster.wait_status("n1", "there is space again", |status| status.healthy);
    assert!(local_keys(&cluster, "n1").unwrap() == keys);
    cluster.block_on(async {
        assert!(kv.lock("renewed", ttl).await.unwrap().token() > renewed.token());
        assert!(!kv.txn().when([renewed.held()]).put("fenced", "").commit().await.unwrap().succeeded);
        kv.lock("released", ttl).await.unwrap().release().await.unwrap();
    });
}

/// A trim cannot help here, because the checkpoints and their reserve take the space.
#[test]
fn keys_that_fill_the_disks_can_be_deleted() {
    let mut cluster = Cluster::new();
    let names = ["n1", "n2", "n3"];
    let Some(disks) = names.iter().map(|name| SmallDisk::on(cluster.data(name))).collect::<Option<Vec<_>>>() else {
        return;
    };
    start(&mut cluster, &disks[0], "n1", "127.0.0.1:0", &["--bootstrap"]);
    let seed = cluster.addr("n1").to_string();
    for (disk, name) in disks.iter().zip(names).skip(1) {
        start(&mut cluster, disk, name, "127.0.0.1:0", &["--join", &seed]);
    }
    cluster.wait_group(3, 0);
    let (kv, value) = (store(&cluster, "n1"), bytes::Bytes::from(vec![7; 500 << 10]));
    let mut count = 0;
    repeat_until("the disks are full", || {
        count += 1;
        lacks_space(&cluster.block_on(kv.put(format!("large/{count}"), value.clone()))).then_some(())
    });
    cluster.block_on(async {
        assert_eq!(kv.delete("large/1").await.unwrap().count, 1);
        assert!(kv.delete_prefix("large/").await.unwrap().count > 0);
    });
    wait_until("writes are accepted again", || cluster.block_on(kv.put("small", "")).ok());
}
