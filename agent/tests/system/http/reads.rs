//! Pages and streams of records.

use crate::harness::api::{API, Api, Event, Events, cluster_of, token};
use crate::harness::cluster::wait_until;
use crate::harness::own::OwnCluster;
use serde_json::{Value, json};
use std::assert_matches;

const APPEND: [&str; 2] = ["--role", "append"];

pub(crate) fn append_numbers(api: &Api, query: &str, numbers: std::ops::Range<u64>) {
    api.post(&format!("/v1/records/batch?{query}"), numbers.map(|n| format!("{{\"value\":{n}}}")).collect::<String>())
        .ok();
}

pub(crate) fn numbers_of(page: &Value) -> Vec<u64> {
    page["records"].as_array().unwrap().iter().map(|record| record["value"].as_u64().unwrap()).collect()
}

pub(crate) fn cursor_of(page: &Value) -> &str {
    page["cursor"].as_str().unwrap()
}

/// Reads all pages from `start` on.
fn read_all(api: &Api, query: &str, start: &str) -> Vec<u64> {
    let mut page = api.get(&format!("/v1/records?{query}&{start}")).ok();
    let mut all = numbers_of(&page);
    while page["at_end"] == false {
        page = api.get(&format!("/v1/records?{query}&cursor={}", cursor_of(&page))).ok();
        all.extend(numbers_of(&page));
    }
    all
}

fn next_record(events: &mut Events) -> Event {
    let event = events.find(|event| event.name.as_deref() != Some("position")).unwrap();
    assert_eq!(event.name, None, "{}", event.data);
    event
}

/// Asserts that the stream ends with a problem that asks a browser to reconnect, and returns its code.
fn last_problem(events: Events) -> Value {
    let last = events.last().unwrap();
    assert_eq!((last.name.as_deref(), last.retry.as_deref(), &last.id), (Some("problem"), Some("1000"), &None));
    last.data["code"].clone()
}

pub(crate) fn trim(cluster: &OwnCluster, api: &Api, before: u64) {
    cluster.retry_on(&cluster.leader(), &["log", "trim", "--before", &before.to_string(), "--yes"]);
    wait_until("the log is trimmed", || (api.get("/v1/records?offset=0").status == 410).then_some(()));
}

#[test]
fn pages_and_streams_have_no_gap() {
    let cluster = cluster_of(1);
    let api = Api::at(&cluster, "n1", &token(&cluster, "app", &APPEND));
    (0..5).for_each(|n| append_numbers(&api, ["stream=even", "stream=odd"][n as usize % 2], n * 50..n * 50 + 50));
    let range = |numbers: std::ops::Range<u64>| numbers.collect::<Vec<_>>();
    assert_eq!(numbers_of(&api.get("/v1/records").ok()), range(0..100));
    assert_eq!(read_all(&api, "limit=7", ""), range(0..250));
    assert_eq!(read_all(&api, "limit=7&stream=odd", ""), [range(50..100), range(150..200)].concat());
    assert_eq!(read_all(&api, "limit=7&stream=odd", "offset=-51"), [range(99..100), range(150..200)].concat());
    assert_eq!(read_all(&api, "limit=7", "offset=10:30"), range(10..30));
    assert_eq!(read_all(&api, "", "offset=+248"), [248, 249]);
    assert_eq!(read_all(&api, "limit=1000", "offset=@-1h").len(), 250);
    api.get("/v1/records?offset=251").problem(404, "not_found");
    for query in ["limit=0", "limit=10001", "wait=61s", "offset=x", "cursor=x", "offset=0&cursor=x", "read=fast"] {
        api.get(&format!("/v1/records?{query}")).problem(400, "usage");
    }
    api.get("/v1/records?cursor=0123456789abcdef-0").problem(410, "other_log");
    let late = api.get("/v1/records?read=after%3D999&timeout=2s").problem(503, "no_quorum");
    assert!(late["detail"].as_str().unwrap().contains("offset 999"), "{late}");

    let end = api.get("/v1/records?offset=end&stream=odd&wait=100ms").ok();
    assert_eq!((numbers_of(&end), &end["at_end"]), (vec![], &json!(true)));
    let mut events = api.events("/v1/records/follow?stream=odd&offset=end", &[]).unwrap();
    let position = events.next().unwrap();
    assert_eq!((position.name.as_deref(), position.id.as_deref()), (Some("position"), Some(cursor_of(&end))));
    std::thread::scope(|scope| {
        let waiting =
            scope.spawn(|| api.get(&format!("/v1/records?stream=odd&wait=60&cursor={}", cursor_of(&end))).ok());
        append_numbers(&api, "stream=even", 250..251);
        append_numbers(&api, "stream=odd", 251..253);
        assert_eq!(numbers_of(&waiting.join().unwrap()), [251, 252]);
    });
    let first = next_record(&mut events);
    assert_eq!(first.data["value"], 251);
    let resumed = api.events("/v1/records/follow?stream=odd&offset=start", &[("Last-Event-ID", &first.id.unwrap())]);
    assert_eq!(next_record(&mut resumed.unwrap()).data["value"], 252);

    api.post("/v1/records?stream=odd", "{\n\"a\":\r\n1}").ok();
    api.post("/v1/records?stream=odd", "x\n\nevent: problem\ndata: 1").ok();
    let values: Vec<Value> = (0..3).map(|_| next_record(&mut events).data["value"].clone()).collect();
    assert_eq!(values, [json!(252), json!({"a": 1}), json!("x\n\nevent: problem\ndata: 1")]);

    (0..6).for_each(|_| drop(api.post("/v1/records?stream=large", vec![b'x'; 1 << 20]).ok()));
    let page = api.get("/v1/records?stream=large").ok();
    assert!((1..=4).contains(&page["records"].as_array().unwrap().len()) && page["at_end"] == false);
}

#[test]
fn deleted_records_are_never_skipped() {
    let cluster = cluster_of(1);
    let api = Api::at(&cluster, "n1", &token(&cluster, "app", &APPEND));
    append_numbers(&api, "stream=quiet", 0..1);
    append_numbers(&api, "stream=busy", 1..3);
    let cursor = |query: &str| cursor_of(&api.get(&format!("/v1/records?limit=1&{query}")).ok()).to_owned();
    let (all, quiet, busy) = (cursor(""), cursor("stream=quiet"), cursor("stream=busy"));
    let quiet_end = cursor("stream=quiet&offset=end");
    append_numbers(&api, "stream=busy", 3..10);
    append_numbers(&api, "stream=quiet", 10..11);
    trim(&cluster, &api, 10);
    for query in [format!("cursor={all}"), format!("stream=busy&cursor={busy}"), "offset=2".into()] {
        assert_eq!(api.get(&format!("/v1/records?{query}")).problem(410, "trimmed")["first"], 10);
        api.events(&format!("/v1/records/follow?{query}"), &[]).unwrap_err().problem(410, "trimmed");
    }
    // This stream has lost no record that its reader lacks.
    assert_eq!(read_all(&api, "stream=quiet", &format!("cursor={quiet}")), [10]);
    assert_eq!(read_all(&api, "stream=quiet", &format!("cursor={quiet_end}")), [10]);
    let mut events = api.events("/v1/records/follow?stream=quiet", &[("Last-Event-ID", &quiet)]).unwrap();
    assert_eq!(next_record(&mut events).data["value"], 10);

    // This reader has not seen any record of its stream.
    let short = cursor("stream=short&offset=end");
    append_numbers(&api, "stream=short", 11..20);
    cluster.retry_on("n1", &["stream", "keep", "short", "--records", "2", "--yes"]);
    assert_eq!(api.get(&format!("/v1/records?stream=short&cursor={short}")).problem(410, "trimmed")["first"], 18);
    api.events(&format!("/v1/records/follow?stream=short&cursor={short}"), &[]).unwrap_err().problem(410, "trimmed");
    assert_eq!(read_all(&api, "limit=1", ""), [10, 18, 19]);
}

#[test]
fn stalled_follower_continues_without_a_gap() {
    let cluster = cluster_of(1);
    let api = Api::at(&cluster, "n1", &token(&cluster, "app", &APPEND));
    let mut events = api.events("/v1/records/follow", &[]).unwrap();
    // This is far more than the sockets buffer.
    let line = format!("{{\"value\":\"{}\"}}", "x".repeat(10_000));
    (0..8).for_each(|_| drop(api.post("/v1/records/batch", line.repeat(250)).ok()));
    assert_eq!(api.get("/v1/records?offset=-1").ok()["records"][0]["offset"], 1_999);
    (0..2_000).for_each(|offset| assert_eq!(next_record(&mut events).data["offset"], offset));
}

#[test]
fn large_events_wait_for_memory_and_none_is_lost() {
    let cluster = cluster_of(1);
    let api = Api::at(&cluster, "n1", &token(&cluster, "app", &APPEND));
    // Each of these bytes takes six in JSON, so that the followers together exceed their identity's memory.
    (0..4).for_each(|_| drop(api.post("/v1/records", vec![1; 1 << 20]).ok()));
    let followers: Vec<Events> = (0..6).map(|_| api.events("/v1/records/follow", &[]).unwrap()).collect();
    wait_until("the memory is used up", || (api.get("/v1/records?limit=1&timeout=3s").status == 429).then_some(()));
    std::thread::scope(|scope| {
        for mut events in followers {
            scope.spawn(move || (0..4).for_each(|offset| assert_eq!(next_record(&mut events).data["offset"], offset)));
        }
    });
}

#[test]
fn outage_ends_a_stream_with_a_problem_and_not_with_a_status() {
    let mut cluster = cluster_of(3);
    let (token, leader) = (token(&cluster, "app", &APPEND), cluster.leader());
    let follower = cluster.other_than(&leader);
    let (at_leader, api) = (Api::at(&cluster, &leader, &token), Api::at(&cluster, &follower, &token));

    // The follower is behind when it gets the leader's cursor.
    cluster.pause(&follower);
    append_numbers(&at_leader, "", 0..1_000);
    let page = at_leader.get("/v1/records?limit=999").ok();
    std::thread::scope(|scope| {
        let read = scope.spawn(|| read_all(&api, "read=committed&timeout=60", &format!("cursor={}", cursor_of(&page))));
        cluster.signal(&follower, "CONT");
        assert_eq!(read.join().unwrap(), [999]);
    });

    let follow = || api.events("/v1/records/follow?offset=end&timeout=1s", &[]).unwrap();
    let open = follow();
    cluster.retry_on(&leader, &["drain", &follower]);
    assert_eq!([last_problem(open), last_problem(follow())], ["unreachable", "unreachable"]);
    api.get("/readyz").problem(503, "unreachable");
    cluster.retry_on(&leader, &["drain", "--undo", &follower]);
    cluster.wait_group(3, 0);
    wait_until("the agent is ready", || (api.get("/readyz").status == 200).then_some(()));

    let open = follow();
    cluster.running().iter().filter(|name| **name != follower).for_each(|name| cluster.kill(name));
    assert_eq!([last_problem(open), last_problem(follow())], ["no_quorum", "no_quorum"]);
    let open = api.events("/v1/records/follow?read=committed&offset=end", &[]).unwrap();
    cluster.stop(&follower);
    assert_matches!(last_problem(open).as_str(), Some("unreachable" | "no_quorum"));
}

#[test]
fn any_agent_serves_a_topic() {
    let mut cluster = cluster_of(3);
    cluster.add("n4", &[&API[..], &["--shard-replicas-max", "0"]].concat());
    let token = token(&cluster, "app", &APPEND);
    let (api, other) = (Api::at(&cluster, "n4", &token), Api::at(&cluster, "n1", &token));
    api.post("/v1/records?topic=t", "0").problem(404, "not_found");
    cluster.retry_on("n1", &["topic", "create", "t", "--shards", "4"]);
    let mut events = api.events("/v1/records/follow?topic=t", &[]).unwrap();
    let append =
        |n: u64| api.post(&format!("/v1/records?topic=t&key=k{}", n % 10), n.to_string()).ok()["shard"].clone();
    let shards: Vec<Value> = (0..60).map(append).collect();
    assert!(shards.iter().any(|shard| *shard != shards[0]) && shards[..10] == shards[50..]);
    let is_complete = |numbers: &[u64]| {
        let of_key = |key| numbers.iter().copied().filter(move |n| n % 10 == key);
        (0..10).all(|key| of_key(key).eq((key..60).step_by(10)))
    };
    assert!(is_complete(&read_all(&other, "topic=t&limit=7", "")));
    let half: Vec<Event> = (0..30).map(|_| next_record(&mut events)).collect();
    let mut events =
        other.events("/v1/records/follow?topic=t", &[("Last-Event-ID", half[29].id.as_ref().unwrap())]).unwrap();
    let all = half.into_iter().chain((30..60).map(|_| next_record(&mut events)));
    assert!(is_complete(&all.map(|event| event.data["value"].as_u64().unwrap()).collect::<Vec<_>>()));
    assert_eq!(read_all(&api, "topic=t&key=k3", ""), [3, 13, 23, 33, 43, 53]);
    assert_eq!(read_all(&api, "topic=t", "offset=-1"), [59]);
    assert_eq!(read_all(&api, &format!("shard={}&limit=1", shards[0]), "offset=0:1"), [0]);
    assert_eq!(read_all(&api, "", ""), [] as [u64; 0]);
    api.get("/v1/records?topic=t&offset=3").problem(400, "usage");
    let keys: String = (0..10).map(|key| format!("{{\"value\":0,\"key\":\"k{key}\"}}")).collect();
    api.post("/v1/records/batch?topic=t", keys).problem(400, "usage");

    let opened = api.post("/v1/producers/open?topic=t&name=p", "").ok();
    let produced = other.post(&format!("/v1/records?topic=t&producer=p&fence={}&at=0", opened["fence"]), "60").ok();
    assert_eq!(produced["shard"], opened["shard"]);

    let old = api.get("/v1/records?topic=t").ok();
    cluster.retry_on("n1", &["topic", "delete", "t", "--yes"]);
    assert_eq!(last_problem(events), "not_found");
    cluster.retry_on("n1", &["topic", "create", "t", "--shards", "4"]);
    wait_until("the new topic is used", || (api.post("/v1/records?topic=t", "7").status == 200).then_some(()));
    api.get(&format!("/v1/records?topic=t&cursor={}", cursor_of(&old))).problem(410, "other_log");
}
