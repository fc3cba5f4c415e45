//! Tests the library's key-value store: writes, transactions, lists, watches and retries.

use crate::harness::cluster::Cluster;
use crate::harness::relay::Relay;
use crate::library::cancelling::poll_at_most;
use quorate::client::{Client, ClientError, Code, ConnectOptions, KeyWatch, ReadLevel, RetentionRequest, Start};
use quorate::kv::{ChangeKind, Compare, KeyValue, OperationResult, VALUE_BYTES_MAX};
use quorate::record::Record;
use quorate_certs::{Identity, Role};
use std::assert_matches;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::JoinSet;

fn conflict(key: &str, current: Option<u64>) -> ClientError {
    ClientError::KeyConflict { key: key.into(), current }
}

fn value_of(key: Option<&KeyValue>) -> Option<&[u8]> {
    key.map(|key| &key.value[..])
}

async fn next(watch: &mut KeyWatch) -> (ChangeKind, String, u64) {
    let change = watch.next().await.unwrap().unwrap();
    (change.kind, change.key, change.revision)
}

#[test]
fn single_writes_compare_revisions_through_any_agent() {
    let cluster = Cluster::of(3);
    let [a, b, c] = ["n1", "n2", "n3"].map(|name| cluster.pinned(name));
    cluster.block_on(async {
        let [kv, other] = [b.kv("default"), c.kv("default")];
        assert_eq!(kv.update("k", "x", 0).await, Err(conflict("k", None)), "revision 0 does not mean absent");
        assert_eq!(kv.create("k", "one").await, Ok(0));
        assert_eq!(other.create("k", "x").await, Err(conflict("k", Some(0))));
        assert_eq!(other.update("k", "two", 0).await, Ok(1));
        assert_eq!(kv.delete_if_revision("k", 0).await, Err(conflict("k", Some(1))));
        let found = a.kv("default").get("k").await.unwrap().unwrap();
        assert_eq!((&found.value[..], found.revision, found.ttl), (&b"two"[..], 1, None));
        assert_eq!(a.kv("other").get("k").await, Ok(None));
        assert_eq!([kv.delete("k").await.unwrap().count, kv.delete("k").await.unwrap().count], [1, 0]);

        let largest = vec![7; VALUE_BYTES_MAX];
        let revision = kv.put("large", largest.clone()).await.unwrap();
        let read = other.with_read_level(ReadLevel::After(revision)).get("large").await.unwrap();
        assert_eq!(value_of(read.as_ref()), Some(&largest[..]));
        for (key, bytes) in [("large", VALUE_BYTES_MAX + 1), ("", 1), ("a\nb", 1), (&"k".repeat(1025), 1)] {
            assert_matches!(kv.put(key, vec![0; bytes]).await, Err(ClientError::Invalid { .. }), "{key}");
        }
        assert_matches!(a.kv("no spaces").get("k").await, Err(ClientError::Invalid { .. }));

        let first = kv.put_builder("once", "1").if_absent().id("deploy-7").send().await.unwrap();
        assert_eq!(other.put_builder("once", "1").if_absent().id("deploy-7").send().await, Ok(first));
        let reused = other.put_builder("twice", "1").id("deploy-7").send().await.unwrap_err();
        assert_eq!(reused.conflict(), Some(quorate_protocol::api::Conflict::ReusedId), "{reused}");
        assert_eq!(kv.get("twice").await, Ok(None));
        assert!(!a.append_once("deploy-7", &[Record::of("v")]).await.unwrap().deduped, "appends have their own ids");
    });
}

#[test]
fn transaction_is_atomic_and_reports_each_operation() {
    let cluster = Cluster::of(1);
    let kv = cluster.client("n1").kv("default");
    cluster.block_on(async {
        let written = kv.txn().put("a", "1").put("b", "2").delete("a").commit().await.unwrap();
        assert_eq!(
            written.results,
            [OperationResult::Put(0), OperationResult::Put(1), OperationResult::Delete(Some(2))]
        );

        let conditions = [Compare::absent("a"), Compare::value("b", "other")];
        let failed = kv.txn().when(conditions).put("a", "x").commit().await.unwrap();
        let compared: Vec<_> = failed.compared.iter().map(|one| (one.holds, value_of(one.current.as_ref()))).collect();
        assert_eq!((failed.succeeded, compared), (false, vec![(true, None), (false, Some(&b"2"[..]))]));

        let txn = kv.txn().when([Compare::revision("b", 1)]).get("b").delete("b").get("b").delete("a");
        let moved = txn.put("c", "3").get("c").commit().await.unwrap();
        use OperationResult::{Delete, Get, Put};
        let [Get(before), Delete(Some(3)), Get(None), Delete(None), Put(4), Get(after)] = &moved.results[..] else {
            panic!("{moved:?}");
        };
        assert_eq!([value_of(before.as_ref()), value_of(after.as_ref())], [Some(&b"2"[..]), Some(b"3")]);

        // The largest transaction, and one whose results would be larger.
        let value = bytes::Bytes::from(vec![1; (32 << 10) - 3]);
        let largest = (0..128).fold(kv.txn(), |txn, n| txn.put(format!("{n:03}"), value.clone()));
        assert_matches!(largest.clone().get("c").commit().await, Err(ClientError::Invalid { .. }));
        assert!(largest.commit().await.unwrap().succeeded);
        let reads = |count| (0..count).fold(kv.txn().put("c", "4"), |txn, n| txn.get(format!("{n:03}")));
        assert_eq!(reads(120).commit().await.unwrap().results.len(), 121);
        let refused = reads(126).put("c", vec![0; 200 << 10]).commit().await;
        assert_matches!(refused, Err(ClientError::Failed(failure)) if failure.code == Code::Invalid);
        assert_eq!(value_of(kv.get("c").await.unwrap().as_ref()), Some(&b"4"[..]));
    });
}

#[test]
fn write_whose_response_is_lost_returns_its_first_result_through_another_agent() {
    let cluster = Cluster::of(3);
    let identity = Identity::load(&cluster.client_certs("app", Role::Append)).unwrap();
    let direct = cluster.pinned("n3").kv("default");
    cluster.block_on(async {
        let relay = Relay::to(cluster.addr("n1")).await;
        let client = Client::connect(ConnectOptions::new([relay.addr.to_string()], identity)).await.unwrap();
        let kv = client.kv("default");
        let (revision, _) = (kv.put("k", "old").await.unwrap(), kv.put("job", "payload").await.unwrap());
        relay.drop_replies(true);
        let (updated, taken) =
            tokio::join!(kv.update("k", "new", revision), kv.txn().get("job").delete("job").commit());
        assert_eq!(updated, Ok(direct.get("k").await.unwrap().unwrap().revision));
        let taken = taken.unwrap();
        assert_matches!(&taken.results[0], OperationResult::Get(Some(job)) if job.value == "payload", "{taken:?}");
    });
}

#[test]
fn watch_reports_every_kind_of_change_to_its_prefix() {
    let cluster = Cluster::of(1);
    let kv = cluster.client("n1").kv("default");
    cluster.block_on(async {
        kv.put("app/old", "v").await.unwrap();
        let mut watch = kv.watch("app/", Start::End).await.unwrap();
        assert!(poll_at_most(1, watch.next()).await.is_none());
        assert!(kv.txn().put("apq", "v").put("app/a", "v").delete("app/a").commit().await.unwrap().succeeded);
        kv.put_builder("app/b", "v").ttl(Duration::from_millis(1)).send().await.unwrap();
        let mut changes = Vec::new();
        for _ in 0..4 {
            changes.push(next(&mut watch).await);
        }
        assert_eq!(kv.delete_prefix("a").await.unwrap().count, 2);
        changes.push(next(&mut watch).await);
        use ChangeKind::{Delete, DeletePrefix, Expire, Put};
        let expected =
            [(Put, "app/a", 2), (Delete, "app/a", 3), (Put, "app/b", 4), (Expire, "app/b", 5), (DeletePrefix, "a", 6)];
        assert_eq!(changes, expected.map(|(kind, key, revision)| (kind, key.to_owned(), revision)));
        assert_eq!(watch.position(), Some(7));
        assert!(kv.watch("", Start::Offset(8)).await.is_err());
    });
}

/// One connection has only 64 streams, and an agent caches only the last 64 entries for its watches.
#[test]
fn many_watches_of_one_client_get_every_change() {
    let cluster = Cluster::of(1);
    let client = cluster.client("n1");
    let kv = client.kv("default");
    cluster.block_on(async {
        let mut watches = JoinSet::new();
        for n in 0..100 {
            let mut watch = kv.watch(format!("{n}/"), Start::End).await.unwrap();
            watches.spawn(async move { (n, next(&mut watch).await.2, watch) });
        }
        let (mut late, mut revisions) = (kv.watch("", Start::End).await.unwrap(), Vec::new());
        for n in 0..100 {
            revisions.push(kv.put(format!("{n}/k"), "v").await.unwrap());
            client.append(&[Record::of("v")]).await.unwrap();
        }
        let watches = watches.join_all().await;
        assert!(watches.iter().all(|(n, revision, _)| *revision == revisions[*n]));
        for revision in revisions {
            assert_eq!(next(&mut late).await.2, revision);
        }
    });
}

#[test]
fn watch_resumes_after_a_trim_only_if_it_missed_no_change_of_its_store() {
    let cluster = Cluster::of(1);
    let client = cluster.client("n1");
    let kv = client.kv("default");
    cluster.block_on(async {
        let other_records = vec![Record::of("v"); 5];
        kv.put("k", "1").await.unwrap();
        let seen = kv.put("k", "2").await.unwrap();
        client.append(&other_records).await.unwrap();
        client.kv("other").put("k", "v").await.unwrap();
        let end = client.append(&other_records).await.unwrap().last + 1;
        client.keep(RetentionRequest::Trim { before: end - 1 }).await.unwrap();

        // The log has no record of the store at first, and then one.
        for has_record in [false, true] {
            let mut missed = kv.watch("", Start::Offset(seen)).await.unwrap();
            assert_eq!(missed.next().await, Some(Err(ClientError::Trimmed { position: seen, first: end - 1 })));
            assert_eq!(missed.next().await, None);
            let mut resumed = kv.watch("k", Start::Offset(seen + 1)).await.unwrap();
            if !has_record {
                assert!(tokio::time::timeout(Duration::from_millis(200), resumed.next()).await.is_err());
                kv.put("k", "3").await.unwrap();
            }
            assert_eq!(next(&mut resumed).await, (ChangeKind::Put, "k".into(), end));
        }
    });
}

#[test]
fn list_in_pages_and_watch_from_its_revision_miss_nothing() {
    const KEYS: u64 = 2_500;
    let cluster = Cluster::of(1);
    let kv = cluster.client("n1").kv("default");
    let key = |n: u64| format!("k/{:04}", n % KEYS);
    cluster.block_on(async {
        let mut puts: JoinSet<_> =
            (0..KEYS).map(|n| (kv.clone(), key(n))).map(|(kv, key)| async move { kv.put(key, "v").await }).collect();
        while let Some(put) = puts.join_next().await {
            put.unwrap().unwrap();
        }
        let mut initial = kv.watch_with_initial("k/").await.unwrap();
        let mut page = kv.list_builder("k/").limit(400).page().await.unwrap();
        let (revision, mut listed) = (page.revision(), BTreeMap::new());
        for round in 1.. {
            listed.extend(page.keys.iter().map(|key| (key.key.clone(), key.revision)));
            // Change keys on both sides of the page boundary.
            let txn = kv.txn().put(key(round * 997), "new").delete(key(round * 613)).put(format!("k/0000/{round}"), "");
            assert!(txn.commit().await.unwrap().succeeded);
            kv.delete_prefix(format!("k/{:03}", round * 31)).await.unwrap();
            let Some(last) = page.keys.last().filter(|_| page.more) else { break };
            page = kv.list_builder("k/").limit(400).after(&last.key).page().await.unwrap();
        }
        let last = kv.put("k/last", "").await.unwrap();
        let current: BTreeMap<_, _> =
            kv.list("k/").await.unwrap().keys.into_iter().map(|k| (k.key, k.revision)).collect();

        let mut following = kv.watch("k/", Start::Offset(revision)).await.unwrap();
        for (watch, mut copy) in [(&mut following, listed), (&mut initial, BTreeMap::new())] {
            while watch.position() <= Some(last) {
                match next(watch).await {
                    (ChangeKind::Put, key, revision) => drop(copy.insert(key, revision)),
                    (ChangeKind::DeletePrefix, prefix, _) => copy.retain(|key, _| !key.starts_with(&prefix)),
                    (ChangeKind::Delete | ChangeKind::Expire, key, _) => drop(copy.remove(&key)),
                }
            }
            assert_eq!(copy, current);
        }
    });
}

/// Each transaction moves a key between the first page and the last one.
#[test]
fn list_of_several_pages_has_the_keys_of_one_moment() {
    let cluster = Cluster::of(1);
    let kv = cluster.client("n1").kv("default");
    cluster.block_on(async {
        for batch in 0..25 {
            let txn = (0..100).fold(kv.txn(), |txn, n| txn.put(format!("m/{batch}/{n}"), ""));
            assert!(txn.commit().await.unwrap().succeeded);
        }
        kv.put("a", "moving").await.unwrap();
        let rename = async {
            for (from, to) in [("a", "z"), ("z", "a")].into_iter().cycle() {
                assert!(kv.txn().delete(from).put(to, "moving").commit().await.unwrap().succeeded);
            }
        };
        let list = async {
            for _ in 0..30 {
                let keys = kv.list("").await.unwrap().keys;
                assert_eq!((keys.len(), keys.iter().filter(|key| key.value == "moving").count()), (2501, 1));
            }
        };
        tokio::select! {
            () = rename => {}
            () = list => {}
        }
    });
}
