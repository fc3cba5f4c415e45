//! Tests locks that are acquired, renewed and released by separate requests.

use crate::harness::api::{Api, Reply, cluster_of};
use crate::harness::cluster::wait_until;
use crate::http::keys::writer;
use serde_json::{Value, json};
use std::io::Write;
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

fn acquire(api: &Api, query: &str, key: Option<&str>) -> Reply {
    let headers: Vec<_> = key.map(|key| ("Idempotency-Key", key)).into_iter().collect();
    api.send("POST", &format!("/v1/locks/acquire?{query}"), &headers, b"")
}

#[track_caller]
fn fence_of(reply: &Reply) -> u64 {
    reply.ok()["fence"].as_u64().unwrap()
}

fn renew(api: &Api, name: &str, fence: u64) -> Reply {
    api.post(&format!("/v1/locks/renew?name={name}&fence={fence}"), "")
}

fn release(api: &Api, name: &str, fence: u64) -> Reply {
    api.post(&format!("/v1/locks/release?name={name}&fence={fence}"), "")
}

fn locks(api: &Api) -> Value {
    api.get("/v1/locks").ok()["locks"].clone()
}

#[track_caller]
fn wait_for_waiters(api: &Api, waiters: u64) {
    wait_until("the lock has these waiters", || (locks(api)[0]["waiters"] == waiters).then_some(()));
}

/// Sends a request for the lock `job` that waits until its connection is dropped.
fn start_waiting(api: &Api, headers: &str) -> TcpStream {
    let mut connection = TcpStream::connect(api.addr).unwrap();
    let token = api.token.as_ref().unwrap();
    let head = format!("Host: localhost\r\nAuthorization: Bearer {token}\r\nContent-Length: 0\r\n{headers}");
    write!(connection, "POST /v1/locks/acquire?name=job&ttl=1h&wait=60s HTTP/1.1\r\n{head}\r\n").unwrap();
    connection
}

#[test]
fn any_agent_renews_and_releases_a_lock_by_its_fence() {
    let mut cluster = cluster_of(3);
    let leader = cluster.leader();
    let first = writer(&cluster, &leader, "app");
    let fence = fence_of(&acquire(&first, "name=job&ttl=1h&value=10.0.0.1", Some("run-1")));
    assert!(fence < 1 << 53);
    cluster.kill(&leader);
    let api = Api::at(&cluster, &cluster.leader_other_than(&leader), first.token.as_ref().unwrap());

    assert_eq!(fence_of(&acquire(&api, "name=job&ttl=1h&value=10.0.0.1", Some("run-1"))), fence);
    acquire(&api, "name=job&value=10.0.0.2", Some("run-1")).problem(409, "conflict");
    for key in [None, Some("run-2")] {
        assert_eq!(acquire(&api, "name=job", key).problem(409, "conflict")["outcome"], "not_applied");
    }
    assert_eq!(renew(&api, "job", fence).ok(), json!({"v": 1, "fence": fence, "ttl_s": 3600}));
    assert_eq!(renew(&api, "job&ttl=2h", fence).ok()["ttl_s"], 7200);
    renew(&api, "job", fence + 1).problem(409, "fenced");
    renew(&api, "job&store=other", fence).problem(409, "fenced");
    assert_eq!(
        locks(&api),
        json!([{"name": "job", "holder": "app", "token": fence, "value": "10.0.0.1", "waiters": 0}])
    );
    assert_eq!(locks(&api), cluster.retry_on(&cluster.leader(), &["locks"])["locks"]);
    let guarded = json!({"when": [{"lock": "job", "token": fence}], "then": [{"put": "k", "value": 1}]}).to_string();
    api.post("/v1/kv/txn", &guarded).ok();

    assert_eq!(release(&api, "job", fence).ok()["released"], true);
    let next = fence_of(&acquire(&api, "name=job&ttl=1h", None));
    assert!(next > fence);
    assert_eq!(release(&api, "job", fence).ok()["released"], false);
    renew(&api, "job", fence).problem(409, "fenced");
    api.post("/v1/kv/txn", &guarded).problem(409, "conflict");
    renew(&api, "job", next).ok();
}

#[test]
fn lock_without_renewals_expires_and_goes_to_a_waiter_that_outlives_its_own_ttl() {
    let cluster = cluster_of(1);
    let api = writer(&cluster, "n1", "app");
    let fence = fence_of(&acquire(&api, "name=job&ttl=3s", None));
    assert!(fence_of(&acquire(&api, "name=job&ttl=1s&wait=60s", None)) > fence);
    renew(&api, "job", fence).problem(409, "fenced");
    for query in ["", "name=", "name=a&ttl=999ms", "name=a&ttl=25h", "name=a&wait=61s", "name=a&fence=1"] {
        assert_eq!(acquire(&api, query, None).problem(400, "usage")["outcome"], "not_applied");
    }
    renew(&api, "job&ttl=0", fence).problem(400, "usage");
    api.send("POST", "/v1/locks/acquire?name=a", &[("If-None-Match", "*")], b"").problem(400, "usage");
}

#[test]
fn waiters_are_served_in_order_and_leave_when_they_give_up() {
    let cluster = cluster_of(1);
    let api = &writer(&cluster, "n1", "app");
    let mut fence = fence_of(&acquire(api, "name=job&ttl=1h", None));
    for key in [None, Some("impatient")] {
        acquire(api, "name=job&ttl=1h&wait=300ms", key).problem(409, "conflict");
        assert_eq!(locks(api)[0]["waiters"], 0);
    }
    let gone = start_waiting(api, "");
    wait_for_waiters(api, 1);
    drop(gone);
    wait_for_waiters(api, 0);

    let interrupted = start_waiting(api, "Idempotency-Key: first\r\n");
    wait_for_waiters(api, 1);
    drop(interrupted);
    thread::scope(|scope| {
        let wait = |key| scope.spawn(move || fence_of(&acquire(api, "name=job&ttl=1h&wait=60s", key)));
        let second = wait(None);
        wait_for_waiters(api, 2);
        let third = wait(Some("third"));
        wait_for_waiters(api, 3);
        for (waiter, left) in [(wait(Some("first")), 2), (second, 1), (third, 0)] {
            release(api, "job", fence).ok();
            fence = waiter.join().unwrap();
            assert_eq!((&locks(api)[0]["token"], &locks(api)[0]["waiters"]), (&json!(fence), &json!(left)));
        }
    });
}

#[test]
fn waiter_of_a_killed_agent_leaves_the_queue_before_its_ttl_ends() {
    let mut cluster = cluster_of(3);
    let leader = cluster.leader();
    let follower = cluster.other_than(&leader);
    let (api, doomed) = (writer(&cluster, &leader, "app"), writer(&cluster, &follower, "other"));
    let fence = fence_of(&acquire(&api, "name=job&ttl=1h&wait=1s", None));
    let _waiter = start_waiting(&doomed, "");
    wait_for_waiters(&api, 1);
    cluster.kill(&follower);
    wait_for_waiters(&api, 0);
    assert_eq!(renew(&api, "job", fence).ok()["ttl_s"], 3600);
}

#[test]
fn only_the_holders_name_renews_or_releases_a_lock() {
    let cluster = cluster_of(1);
    let [owner, other, colleague, stranger] =
        ["red/app", "app", "red/other", "blue/app"].map(|name| writer(&cluster, "n1", name));
    let fence = fence_of(&acquire(&owner, "name=red/job&ttl=1h", Some("same")));
    for api in [&other, &colleague, &stranger] {
        renew(api, "red/job", fence).problem(403, "not_authorised");
        release(api, "red/job", fence).problem(403, "not_authorised");
    }
    acquire(&colleague, "name=red/job", Some("same")).problem(409, "conflict");
    acquire(&stranger, "name=red/free", None).problem(403, "not_authorised");
    assert_eq!(locks(&stranger), json!([]));

    let over_quic = cluster.block_on(cluster.client("n1").lock("shared", Duration::from_hours(1))).unwrap();
    release(&other, "shared", over_quic.token()).problem(403, "not_authorised");
    acquire(&other, "name=shared", None).problem(409, "conflict");
    let page = other.get("/v1/locks?limit=1").ok();
    assert!(page["locks"][0]["name"] == "red/job" && page["more"] == true, "{page}");
    let page = other.get("/v1/locks?after=red/job").ok();
    assert!(page["locks"][0]["name"] == "shared" && page["more"] == false, "{page}");
    cluster.block_on(over_quic.release()).unwrap();

    // Another token with the same name is the same client.
    assert_eq!(release(&writer(&cluster, "n1", "red/app"), "red/job", fence).ok()["released"], true);
}
