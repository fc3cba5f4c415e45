//! Tests the library's locks: their queue, fencing, loss and cancel safety.

use crate::harness::cluster::Cluster;
use crate::harness::relay::Relay;
use crate::library::cancelling::poll_at_most;
use quorate::client::{Client, ClientError, Conflict, ConnectOptions, Kv};
use quorate::record::Record;
use quorate_certs::{Identity, Role};
use std::assert_matches;
use std::time::Duration;

/// Longer than any test, so that only a release frees such a lock.
const HOUR: Duration = Duration::from_hours(1);

async fn wait_for_waiters(kv: &Kv, name: &str, count: u64) {
    while kv.holder(name).await.unwrap().map(|holder| holder.waiters) != Some(count) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[test]
fn waiters_get_the_lock_in_order_and_earlier_holders_are_fenced() {
    let cluster = Cluster::of(3);
    let clients = ["n1", "n2", "n3"].map(|name| cluster.pinned(name));
    let kv = clients[1].kv("default");
    cluster.block_on(async {
        let mut lock = kv.lock_builder("leader", HOUR).value("0").acquire().await.unwrap();
        assert!(clients[2].try_lock("leader", HOUR).await.unwrap().is_none());
        assert!(clients[2].kv("other").try_lock("leader", HOUR).await.unwrap().is_some());
        let mut waiters = Vec::new();
        for (n, client) in (1..).zip(&clients) {
            waiters
                .push(tokio::spawn(client.kv("default").lock_builder("leader", HOUR).value(n.to_string()).acquire()));
            wait_for_waiters(&kv, "leader", n).await;
        }
        for (n, waiter) in (1..).zip(waiters) {
            let (token, held, expect, records) = (lock.token(), lock.held(), lock.expect(), [Record::of("v")]);
            assert!(kv.txn().when([held.clone()]).put("k", "v").commit().await.unwrap().succeeded);
            clients[2].append_builder(&records).expect(expect.clone()).send().await.unwrap();

            let (next, released) = tokio::join!(kv.holder_changed("leader", Some(token)), lock.release());
            (lock, ()) = (waiter.await.unwrap().unwrap(), released.unwrap());
            let next = next.unwrap().unwrap();
            assert_eq!((next.token, &next.value[..]), (lock.token(), n.to_string().as_bytes()));
            assert!(lock.token() > token);
            assert!(!kv.txn().when([held]).put("k", "v").commit().await.unwrap().succeeded);
            let refused = clients[2].append_builder(&records).expect(expect).send().await.unwrap_err();
            assert_matches!(refused.conflict(), Some(Conflict::NotHeld { .. }), "{refused}");
        }
        assert_eq!(kv.locks("lead").await.unwrap().len(), 1);
    });
}

#[test]
fn dropping_a_lock_or_its_future_at_any_point_frees_it() {
    let cluster = Cluster::of(1);
    let (client, other) = (cluster.client("n1"), cluster.client("n1"));
    let kv = other.kv("default");
    cluster.block_on(async {
        for pause_us in [0, 100, 300, 1_000, 3_000, 10_000] {
            let mut acquiring = Box::pin(client.lock("l", HOUR));
            drop(poll_at_most(1, &mut acquiring).await);
            tokio::time::sleep(Duration::from_micros(pause_us)).await;
            drop(acquiring);
            let held = other.lock("l", HOUR).await.unwrap();

            let mut waiting = Box::pin(client.lock("l", HOUR));
            assert!(poll_at_most(1, &mut waiting).await.is_none());
            wait_for_waiters(&kv, "l", 1).await;
            drop(waiting);
            wait_for_waiters(&kv, "l", 0).await;
            drop(held);
        }
        drop(client.lock("l", HOUR).await.unwrap());
        client.close().await;
        assert_eq!(kv.holder("l").await, Ok(None), "closing the client waits for the release");
    });
}

#[test]
fn holder_that_is_cut_off_sees_the_loss_before_the_next_grant() {
    let cluster = Cluster::of(1);
    let identity = Identity::load(&cluster.client_certs("app", Role::Append)).unwrap();
    let other = cluster.client("n1");
    cluster.block_on(async {
        let relay = Relay::to(cluster.addr("n1")).await;
        let client = Client::connect(ConnectOptions::new([relay.addr.to_string()], identity).pinned()).await.unwrap();
        let lock = client.lock("l", Duration::from_secs(2)).await.unwrap();
        assert_eq!(other.kv("default").holder("l").await.unwrap().unwrap().holder, "app");
        relay.drop_replies(true);
        let next = other.lock("l", HOUR).await.unwrap();
        assert!(lock.is_lost() && lock.remaining().is_zero() && next.token() > lock.token());
        assert_matches!(lock.lost().await, ClientError::LockLost { .. });
        relay.drop_replies(false);
        assert_matches!(lock.release().await, Err(ClientError::LockLost { .. }));
        assert_eq!(other.kv("default").holder("l").await.unwrap().unwrap().token, next.token());
    });
}

#[test]
fn request_that_may_still_be_granted_has_an_unknown_outcome() {
    let cluster = Cluster::of(1);
    let identity = Identity::load(&cluster.client_certs("app", Role::Append)).unwrap();
    let other = cluster.client("n1").kv("default");
    cluster.block_on(async {
        other.usage().await.unwrap();
        let relay = Relay::to(cluster.addr("n1")).await;
        let options = ConnectOptions::new([relay.addr.to_string()], identity).pinned().timeout(Duration::from_secs(4));
        let client = Client::connect(options).await.unwrap();
        relay.drop_replies(true);
        assert!(!client.try_lock("l", HOUR).await.unwrap_err().is_safe_to_repeat());
    });
}

#[test]
fn holder_and_queue_survive_the_loss_of_the_leader() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader();
    let (holder, waiter) = (cluster.client(&leader), cluster.client(&leader));
    let kv = cluster.pinned(&cluster.other_than(&leader)).kv("default");
    let lock = cluster.block_on(holder.lock("l", HOUR)).unwrap();
    let waiting = cluster.spawn_task(async move { waiter.lock("l", HOUR).await });
    cluster.block_on(wait_for_waiters(&kv, "l", 1));
    cluster.kill(&leader);
    cluster.block_on(async {
        let token = lock.token();
        lock.release().await.unwrap();
        assert!(waiting.await.unwrap().unwrap().token() > token);
    });
}

#[test]
fn waiter_that_is_gone_leaves_the_queue_and_one_that_gets_the_lock_has_its_full_time() {
    let cluster = Cluster::of(1);
    let identity = Identity::load(&cluster.client_certs("paused", Role::Append)).unwrap();
    let options = ConnectOptions::new([cluster.addr("n1").to_string()], identity);
    let kv = cluster.client("n1").kv("default");
    let (_held, released) =
        cluster.block_on(async { (kv.lock("held", HOUR).await.unwrap(), kv.lock("granted", HOUR).await.unwrap()) });
    // The tasks of this runtime run only inside `block_on`.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let granted = runtime.block_on(async {
        let paused = Client::connect(options).await.unwrap().kv("default");
        let granted = tokio::spawn(paused.lock_builder("granted", HOUR).acquire());
        wait_for_waiters(&paused, "granted", 1).await;
        released.release().await.unwrap();
        let granted = granted.await.unwrap().unwrap();
        tokio::spawn(paused.lock_builder("held", HOUR).acquire());
        wait_for_waiters(&paused, "held", 1).await;
        granted
    });
    cluster.block_on(wait_for_waiters(&kv, "held", 0));
    assert_eq!(cluster.block_on(kv.holder("granted")).unwrap().unwrap().token, granted.token());
}

#[test]
fn admin_ends_one_holder_and_the_first_waiter_follows() {
    let cluster = Cluster::of(3);
    let certs = cluster.client_certs("app", Role::Append);
    let options = ConnectOptions::new([cluster.addr("n1").to_string()], Identity::load(&certs).unwrap());
    let kv = cluster.block_on(Client::connect(options)).unwrap().kv("default");
    let unlock = |args: &[&str]| cluster.run_via("n2", &[&["unlock", "job", "--format", "json"], args].concat());
    unlock(&[]).json_error(8);
    let (lock, waiter) = cluster.block_on(async {
        let lock = kv.lock("job", Duration::from_secs(20)).await.unwrap();
        let waiter = tokio::spawn(kv.lock_builder("job", HOUR).acquire());
        wait_for_waiters(&kv, "job", 1).await;
        assert!(kv.unlock("job", lock.token()).await.unwrap_err().to_string().contains("role admin"));
        (lock, waiter)
    });
    for (args, released) in [(&["--dry-run"][..], false), (&[], true)] {
        let expected =
            serde_json::json!({"v": 1, "name": "job", "holder": "app", "token": lock.token(), "released": released});
        assert_eq!(unlock(args).json(), expected);
    }
    let admin = cluster.client("n3").kv("default");
    cluster.block_on(async {
        let next = waiter.await.unwrap().unwrap();
        assert!(!kv.txn().when([lock.held()]).put("k", "v").commit().await.unwrap().succeeded);
        assert!(!admin.unlock("job", lock.token()).await.unwrap());
        assert!(lock.lost().await.to_string().contains("admin"));
        assert_eq!(kv.holder("job").await.unwrap().unwrap().token, next.token());
    });
}
