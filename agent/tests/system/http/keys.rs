//! Tests reads, writes, transactions and watches of keys.

use crate::harness::api::{API, Api, Event, Events, Reply, cluster_of, encoded, token};
use crate::harness::cluster::wait_until;
use crate::harness::own::OwnCluster;
use serde_json::{Value, json};
use std::assert_matches;

/// Returns a client with the role `append`, once the agent serves keys to it.
pub(crate) fn writer(cluster: &OwnCluster, agent: &str, name: &str) -> Api {
    let api = Api::at(cluster, agent, &token(cluster, name, &["--role", "append"]));
    wait_until("the agent serves keys", || (api.get("/v1/kv/list").status == 200).then_some(()));
    api
}

fn put(api: &Api, key: &str, headers: &[(&str, &str)], value: &str) -> Reply {
    api.send("PUT", &format!("/v1/kv?key={key}"), headers, value.as_bytes())
}

fn delete(api: &Api, key: &str, headers: &[(&str, &str)]) -> Reply {
    api.send("DELETE", &format!("/v1/kv?key={key}"), headers, b"")
}

fn value_of(api: &Api, key: &str) -> Option<String> {
    let reply = api.get(&format!("/v1/kv?key={key}"));
    assert_matches!(reply.status, 200 | 404, "{}", reply.text());
    (reply.status == 200).then(|| reply.text())
}

#[track_caller]
fn etag_of(reply: &Reply) -> String {
    assert_eq!(reply.status, 200, "{}", reply.text());
    reply.header("etag").unwrap().to_owned()
}

fn txn(api: &Api, headers: &[(&str, &str)], body: &Value) -> Reply {
    api.send("POST", "/v1/kv/txn", headers, body.to_string().as_bytes())
}

fn cursor_of(api: &Api, query: &str) -> String {
    api.get(&format!("/v1/kv/list?{query}")).ok()["cursor"].as_str().unwrap().to_owned()
}

/// Returns the next event that is not a position.
fn next_change(events: &mut Events) -> Event {
    events.find(|event| event.name.as_deref() != Some("position")).unwrap()
}

fn trim_before(cluster: &OwnCluster, offset: u64) {
    cluster.retry_on("n1", &["log", "trim", "--before", &offset.to_string(), "--yes"]);
    cluster.wait_status("n1", "the log is trimmed", |status| status.first == offset);
}

#[test]
fn keys_and_values_come_back_unchanged() {
    let cluster = cluster_of(1);
    let api = writer(&cluster, "n1", "app");
    let all_bytes: Vec<u8> = (0..=255).collect();
    let cases: [(&str, &[u8]); 5] = [
        ("a/../b", &all_bytes),
        ("big", b"9007199254740993"),
        ("empty", b""),
        ("json", br#"{"n":9007199254740993}"#),
        ("ü +&=?#%", b"<script>alert(1)</script>"),
    ];
    for (key, value) in cases {
        let path = format!("/v1/kv?key={}", encoded(key));
        let written = api.send("PUT", &path, &[("Content-Type", "text/html")], value);
        assert_eq!(written.ok()["key"], key);
        let read = api.get(&path);
        assert_eq!((&read.body[..], etag_of(&read)), (value, etag_of(&written)));
        assert_eq!(read.header("content-type"), Some("application/octet-stream"));
        assert_eq!(read.header("content-security-policy"), Some("sandbox"));
    }
    api.get("/v1/kv?key=b").problem(404, "not_found");
    api.get("/v1/kv?key=big&store=other").problem(404, "not_found");

    let listed = api.get("/v1/kv/list");
    for part in [r#""value":"9007199254740993""#, r#""value":{"n":9007199254740993}"#, r#""value_b64":"AAECAwQF"#] {
        assert!(listed.text().contains(part), "{part} in {}", listed.text());
    }
    let mut keys = listed.ok()["keys"].clone();
    assert_eq!(keys[1]["etag"], etag_of(&api.get("/v1/kv?key=big")));
    keys.as_array_mut().unwrap().iter_mut().for_each(|key| _ = key.as_object_mut().unwrap().remove("etag"));
    assert_eq!(keys, cluster.retry_on("n1", &["kv", "list"])["keys"]);
    assert_eq!(api.get("/v1/kv/list?prefix=j&values=text").ok()["keys"][0]["value"], r#"{"n":9007199254740993}"#);
    assert_eq!(api.get("/v1/kv/list?prefix=big&values=b64").ok()["keys"][0]["value_b64"], "OTAwNzE5OTI1NDc0MDk5Mw==");

    let page = api.get("/v1/kv/list?after=big&limit=2&keys_only=true").ok();
    assert_eq!((&page["keys"][0]["key"], &page["keys"][1]["key"]), (&json!("empty"), &json!("json")));
    assert!(page["more"] == true && page["keys"][1].get("value").is_none(), "{page}");
    assert_eq!(api.get("/v1/kv/list?after=json").ok()["more"], false);

    let largest = vec![7; 512 << 10];
    api.send("PUT", "/v1/kv?key=large", &[], &largest).ok();
    assert!(api.get("/v1/kv?key=large").body == largest);
    api.send("PUT", "/v1/kv?key=large", &[], &[&largest[..], b"x"].concat()).problem(413, "usage");
    for query in ["", "key=", "key=a%0Ab", "key=a&key=b", "key=a&store=%24", "key=a&ttl=0", "key=a&cas=1"] {
        let problem = api.send("PUT", &format!("/v1/kv?{query}"), &[], b"x").problem(400, "usage");
        assert_eq!(problem["outcome"], "not_applied");
    }
    api.get("/v1/kv/list?limit=0").problem(400, "usage");
}

#[test]
fn conditional_headers_are_evaluated_or_refused() {
    let cluster = cluster_of(1);
    let api = writer(&cluster, "n1", "app");
    assert_eq!(put(&api, "k", &[("If-Match", "*")], "0").problem(412, "conflict")["revision"], Value::Null);
    let first = etag_of(&put(&api, "k", &[("If-None-Match", "*")], "1"));
    let written = put(&api, "k", &[("If-Match", &format!("W/{first}"))], "2");
    let second = etag_of(&written);
    for condition in [("If-Match", &*first), ("If-None-Match", "*"), ("If-None-Match", &second)] {
        for reply in [put(&api, "k", &[condition], "lost"), delete(&api, "k", &[condition])] {
            let problem = reply.problem(412, "conflict");
            assert_eq!((&problem["revision"], &problem["etag"]), (&written.ok()["revision"], &json!(second)));
            assert_eq!(problem["outcome"], "not_applied");
        }
    }
    let date = "Sun, 06 Nov 1994 08:49:37 GMT";
    let unsupported = [("If-Match", ""), ("If-Match", "7"), ("If-None-Match", "\"x\""), ("If-Unmodified-Since", date)];
    for condition in unsupported {
        put(&api, "k", &[condition], "lost").problem(400, "usage");
        delete(&api, "k", &[condition]).problem(400, "usage");
    }
    txn(&api, &[("If-Match", &first)], &json!({"then": [{"delete": "k"}]})).problem(400, "usage");

    let get = |condition| api.send("GET", "/v1/kv?key=k", &[condition], b"");
    let unchanged = get(("If-None-Match", &second));
    assert_eq!((unchanged.status, unchanged.header("etag"), unchanged.body.len()), (304, Some(&*second), 0));
    assert_eq!(get(("If-None-Match", &first)).text(), "2");
    get(("If-Match", &first)).problem(412, "conflict");

    put(&api, "k", &[("If-Match", &format!("{first}, {second}"))], "3").ok();
    put(&api, "k", &[("If-None-Match", &second)], "4").ok();
    let last = etag_of(&put(&api, "k", &[("If-Match", "*")], "5"));
    assert_eq!(value_of(&api, "k").unwrap(), "5");
    assert_eq!(delete(&api, "k", &[("If-Match", &last)]).ok()["deleted"], 1);
    delete(&api, "k", &[("If-Match", &last)]).problem(412, "conflict");
    assert_eq!(delete(&api, "k", &[]).ok()["deleted"], 0);
}

#[test]
fn repeated_write_gets_the_first_answer_from_any_agent_and_after_a_restart() {
    let mut cluster = cluster_of(3);
    let api = writer(&cluster, "n1", "app");
    let old = etag_of(&put(&api, "k", &[], "old"));
    let write_all = |api: &Api| {
        let moves = json!({"when": [{"key": "b", "absent": true}], "then": [{"put": "a", "value": 1}, {"put": "b", "value": 2}]});
        let reads = json!({"then": [{"get": "a"}, {"delete": "none"}, {"put": "a", "value": 3}]});
        [
            put(api, "k", &[("If-Match", &old), ("Idempotency-Key", "swap")], "new").ok(),
            delete(api, "k", &[("Idempotency-Key", "delete")]).ok(),
            delete(api, "later", &[("Idempotency-Key", "nothing")]).ok(),
            txn(api, &[("Idempotency-Key", "moves")], &moves).ok(),
            txn(api, &[("Idempotency-Key", "reads")], &reads).ok(),
            api.send("DELETE", "/v1/kv?prefix=a", &[("Idempotency-Key", "prefix")], b"").ok(),
        ]
    };
    let mut first = write_all(&api);
    for result in &mut first {
        assert_eq!(std::mem::replace(&mut result["deduped"], json!(true)), false);
    }
    assert_eq!([1, 2, 5].map(|at| &first[at]["deleted"]), [1, 0, 1]);
    assert_eq!(first[4]["results"][0]["value"], 1);
    for key in ["k", "later", "a"] {
        put(&api, key, &[], "kept").ok();
    }
    let token = api.token.clone().unwrap();
    assert_eq!(write_all(&Api::at(&cluster, "n2", &token)), first);

    for name in ["n1", "n2", "n3"] {
        cluster.kill(name);
    }
    for name in ["n1", "n2", "n3"] {
        cluster.restart(name, &API);
    }
    let api = Api::at(&cluster, "n3", &token);
    wait_until("the agent serves keys", || (api.get("/v1/kv/list").status == 200).then_some(()));
    assert_eq!(write_all(&api), first);
    let id = |id| [("Idempotency-Key", id)];
    for reused in [
        put(&api, "a", &id("swap"), "x"),
        put(&api, "k&store=other", &id("swap"), "x"),
        delete(&api, "k", &id("swap")),
        delete(&api, "k", &id("nothing")),
        txn(&api, &id("moves"), &json!({"then": [{"put": "a", "value": 1}]})),
        api.send("DELETE", "/v1/kv?prefix=l", &id("prefix"), b""),
    ] {
        assert_eq!(reused.problem(422, "usage")["outcome"], "not_applied");
    }
    assert_eq!(put(&api, "k", &id("swap"), "another value").ok(), first[0]);
    for key in ["k", "later", "a"] {
        assert_eq!(value_of(&api, key).unwrap(), "kept");
    }
    // Each client has its own ids.
    assert_eq!(delete(&writer(&cluster, "n2", "other"), "k", &[("Idempotency-Key", "delete")]).ok()["deleted"], 1);
    assert_eq!(value_of(&api, "k"), None);
}

#[test]
fn failed_transaction_is_a_conflict_with_the_current_values() {
    let cluster = cluster_of(1);
    let api = writer(&cluster, "n1", "app");
    let revision = put(&api, "a", &[], "x").ok()["revision"].clone();
    let when = |value| json!({"when": [{"key": "b", "absent": true}, {"key": "a", "value": value}], "then": [{"put": "b", "value_b64": "/w=="}]});
    let id = [("Idempotency-Key", "1")];
    let problem = txn(&api, &id, &when("y")).problem(409, "conflict");
    assert_eq!(
        problem["compared"][1],
        json!({"key": "a", "holds": false, "value": "x", "revision": revision, "ttl_s": null})
    );
    assert!(problem["outcome"] == "not_applied" && problem["compared"][0]["holds"] == true, "{problem}");
    assert_eq!(value_of(&api, "b"), None);
    // A failure does not use up the id.
    assert_eq!(txn(&api, &id, &when("x")).ok()["succeeded"], true);
    assert_eq!(api.get("/v1/kv?key=b").body, [255]);
    for body in ["", "{}", "[]", r#"{"then":[{"put":"a"}]}"#, r#"{"when":[{"key":"a","revision":null}]}"#] {
        api.post("/v1/kv/txn", body).problem(400, "usage");
    }

    let reader = Api::at(&cluster, "n1", &token(&cluster, "viewer", &["--role", "read"]));
    let end = cursor_of(&api, "");
    assert_eq!(txn(&reader, &id, &json!({"then": [{"get": "a"}]})).ok()["results"][0]["value"], "x");
    txn(&reader, &[], &when("x")).problem(403, "not_authorised");
    put(&reader, "a", &[], "y").problem(403, "not_authorised");
    assert_eq!(cursor_of(&api, ""), end, "a reader writes nothing to the log");
}

#[test]
fn watch_continues_a_list_and_resumes_at_another_agent() {
    let cluster = cluster_of(3);
    let api = writer(&cluster, "n1", "app");
    put(&api, "app/listed", &[], "0").ok();
    let path = format!("/v1/kv/watch?prefix=app/&cursor={}", cursor_of(&api, "prefix=app/"));
    let revision = put(&api, "app/a", &[], "x\n\nid: forged").ok()["revision"].clone();
    put(&api, "other", &[], "1").ok();
    let mut events = api.events(&path, &[]).unwrap();
    assert_eq!(events.next().unwrap().name.as_deref(), Some("position"));
    let first = next_change(&mut events);
    assert_eq!((&first.data["value"], &first.data["revision"]), (&json!("x\n\nid: forged"), &revision));
    drop(events);

    delete(&api, "app/a", &[]).ok();
    let other = Api::at(&cluster, "n2", api.token.as_ref().unwrap());
    let mut resumed = other.events(&path, &[("Last-Event-ID", &first.id.unwrap())]).unwrap();
    let mut fresh = other.events("/v1/kv/watch", &[]).unwrap();
    api.send("PUT", "/v1/kv?key=app/brief&ttl=100ms", &[], b"1").ok();
    let mut next = || {
        let change = next_change(&mut resumed).data;
        json!([change["key"], change["deleted"], change["expired"], change["prefix"]])
    };
    assert_eq!(next(), json!(["app/a", true, false, false]));
    assert_eq!(next(), json!(["app/brief", false, false, false]));
    assert_eq!(next(), json!(["app/brief", true, true, false]));
    cluster.retry_on("n1", &["kv", "delete", "--prefix", "a", "--yes"]);
    assert_eq!(next(), json!(["a", true, false, true]));
    assert_eq!(next_change(&mut fresh).data["key"], "app/brief");
    api.events("/v1/kv/watch?cursor=7", &[]).unwrap_err().problem(400, "usage");
}

#[test]
fn watch_starts_with_the_existing_keys_and_marks_consistent_states() {
    let cluster = cluster_of(1);
    let api = writer(&cluster, "n1", "red/app");
    assert_eq!(api.get("/v1/kv/list").ok()["revision"], Value::Null);
    let puts = |keys: &[&str]| {
        txn(&api, &[], &json!({"then": keys.iter().map(|key| json!({"put": key, "value": 1})).collect::<Vec<_>>()}))
            .ok();
    };
    puts(&["red/in/b", "red/in/a", "red/out"]);
    let path = "/v1/kv/watch?prefix=red/in/&initial=true";
    let mut events = api.events(path, &[]).unwrap();
    let summary = |event: &Event| json!([event.data["key"], event.data["is_last"], event.id.is_some()]);
    assert_eq!(summary(&events.next().unwrap()), json!(["red/in/a", false, false]));
    let last_existing = events.next().unwrap();
    assert_eq!(summary(&last_existing), json!(["red/in/b", true, true]));
    assert_eq!(events.next().unwrap().name.as_deref(), Some("position"));

    // This transaction ends outside the prefix.
    puts(&["red/in/a", "red/in/c", "red/out"]);
    assert_eq!(api.send("DELETE", "/v1/kv?prefix=red/in/", &[], b"").ok()["deleted"], 3);
    let resumed = api.events(path, &[("Last-Event-ID", &last_existing.id.unwrap())]).unwrap();
    for mut events in [events, resumed] {
        let changes = [(); 3].map(|()| summary(&next_change(&mut events)));
        assert_eq!(
            json!(changes),
            json!([["red/in/a", false, true], ["red/in/c", true, true], ["red/in/", true, true]])
        );
    }
    for query in ["", "prefix=", "key=red/out&prefix=red/", "prefix=red/&all=true"] {
        api.send("DELETE", &format!("/v1/kv?{query}"), &[], b"").problem(400, "usage");
    }
    api.send("DELETE", "/v1/kv?prefix=red/", &[("If-Match", "*")], b"").problem(400, "usage");
    api.send("DELETE", "/v1/kv?all=true", &[], b"").problem(403, "not_authorised");
    assert_eq!(writer(&cluster, "n1", "app").send("DELETE", "/v1/kv?all=true", &[], b"").ok()["deleted"], 1);
}

#[test]
fn team_watch_passes_a_trim_only_if_it_has_missed_no_change() {
    let cluster = cluster_of(1);
    let (all, red) = (writer(&cluster, "n1", "app"), writer(&cluster, "n1", "red/app"));
    let watch = |cursor: &str| red.events("/v1/kv/watch?prefix=red/", &[("Last-Event-ID", cursor)]);
    let behind = cursor_of(&red, "");
    put(&red, "red/a", &[], "1").ok();
    let current = cursor_of(&red, "");
    trim_before(&cluster, all.post("/v1/records", "other").ok()["last"].as_u64().unwrap() + 1);
    // The team may not read the oldest remaining change, which alone proves that it has missed none.
    put(&all, "blue/a", &[], "2").ok();
    put(&red, "red/b", &[], "3").ok();
    assert_eq!(next_change(&mut watch(&current).unwrap()).data["key"], "red/b");
    watch(&behind).unwrap_err().problem(410, "trimmed");
}

#[test]
fn stalled_watch_misses_no_change() {
    let cluster = cluster_of(1);
    let api = writer(&cluster, "n1", "app");
    let mut events = api.events("/v1/kv/watch", &[]).unwrap();
    // More than the buffers of a connection hold.
    let value = "x".repeat(400 << 10);
    let revisions: Vec<Value> = (0..40).map(|_| put(&api, "k", &[], &value).ok()["revision"].clone()).collect();
    for revision in revisions {
        assert_eq!(next_change(&mut events).data["revision"], revision);
    }
}

#[test]
fn watch_passes_a_trim_only_if_it_has_missed_no_change() {
    let cluster = cluster_of(1);
    let api = writer(&cluster, "n1", "app");
    let watch = |cursor: &str| api.events("/v1/kv/watch", &[("Last-Event-ID", cursor)]);
    let append = || api.post("/v1/records", "other").ok()["last"].as_u64().unwrap();
    let behind = cursor_of(&api, "");
    put(&api, "a", &[], "1").ok();
    let current = cursor_of(&api, "");
    let first = append() + 1;
    trim_before(&cluster, first);
    let problem = watch(&behind).unwrap_err().problem(410, "trimmed");
    assert!(problem["first"] == first && problem["hint"].as_str().unwrap().contains("list"), "{problem}");

    let mut early = watch(&current).unwrap();
    append();
    put(&api, "b", &[], "2").ok();
    assert_eq!(next_change(&mut early).data["key"], "b");
    assert_eq!(next_change(&mut watch(&current).unwrap()).data["key"], "b");
    watch(&behind).unwrap_err().problem(410, "trimmed");
    assert_eq!(value_of(&api, "a").unwrap(), "1");
}

#[test]
fn restored_log_refuses_old_etags_cursors_and_fences() {
    let mut cluster = cluster_of(1);
    let api = writer(&cluster, "n1", "app");
    let (etag, cursor) = (etag_of(&put(&api, "k", &[], "saved")), cursor_of(&api, ""));
    let fence = api.post("/v1/locks/acquire?name=job&ttl=1h", "").ok()["fence"].clone();
    let (backup, old) = (cluster.path("backup").display().to_string(), cluster.data("n1").display().to_string());
    cluster.run(&["backup", &backup, "--timeout", "60s"]).ok();
    cluster.kill("n1");
    cluster.restore(&backup, "restored", &["--access-from", &old]);
    cluster.launch("restored", |cluster| cluster.agent("restored", &API)).unwrap();

    let api = Api::at(&cluster, "restored", api.token.as_ref().unwrap());
    let read = wait_until("the key is back", || Some(api.get("/v1/kv?key=k")).filter(|reply| reply.status == 200));
    put(&api, "k", &[("If-Match", &etag)], "lost").problem(410, "other_log");
    delete(&api, "k", &[("If-Match", &etag)]).problem(410, "other_log");
    api.events(&format!("/v1/kv/watch?cursor={cursor}"), &[]).unwrap_err().problem(410, "other_log");
    assert_eq!(api.send("GET", "/v1/kv?key=k", &[("If-None-Match", &etag)], b"").text(), "saved");
    put(&api, "k", &[("If-Match", &etag_of(&read))], "new").ok();
    api.post(&format!("/v1/locks/renew?name=job&fence={fence}"), "").problem(409, "fenced");
    assert!(api.post("/v1/locks/acquire?name=job", "").ok()["fence"].as_u64() > fence.as_u64());
}

#[test]
fn team_reaches_only_its_own_keys() {
    let cluster = cluster_of(1);
    let (all, red) = (writer(&cluster, "n1", "app"), writer(&cluster, "n1", "red/app"));
    let mut events = red.events("/v1/kv/watch", &[]).unwrap();
    let secret = etag_of(&put(&all, "blue/a", &[], "secret"));
    put(&red, "red/a", &[("If-None-Match", "*")], "own").ok();
    assert_eq!(next_change(&mut events).data["key"], "red/a");
    let listed = red.get("/v1/kv/list").ok();
    assert!(listed["keys"][0]["key"] == "red/a" && listed["keys"][1].is_null(), "{listed}");
    for reply in [
        red.send("GET", "/v1/kv?key=blue/a", &[("If-None-Match", &secret)], b""),
        red.get("/v1/kv/list?prefix=blue/"),
        *red.events("/v1/kv/watch?prefix=blue/", &[]).unwrap_err(),
        put(&red, "blue/a", &[("If-None-Match", "*")], "x"),
        delete(&red, "blue/a", &[]),
        txn(&red, &[], &json!({"when": [{"key": "blue/a", "value": "x"}], "then": [{"delete": "red/a"}]})),
    ] {
        assert!(!reply.problem(403, "not_authorised").to_string().contains("secret"));
    }

    let take =
        || txn(&red, &[("Idempotency-Key", "1")], &json!({"then": [{"get": "red/a"}, {"delete": "red/a"}]})).ok();
    let first = take();
    put(&red, "red/a", &[], "kept").ok();
    let again = take();
    assert_eq!((&again["revision"], &again["results"]), (&first["revision"], &json!([])));
    assert_eq!(value_of(&red, "red/a").unwrap(), "kept");
    let clear = || red.send("DELETE", "/v1/kv?prefix=red/", &[("Idempotency-Key", "2")], b"").ok()["deleted"].clone();
    assert_eq!([clear(), clear()], [json!(1), Value::Null]);
}

#[test]
fn without_a_quorum_writes_fail_and_watches_report_a_problem() {
    let mut cluster = cluster_of(3);
    let follower = cluster.other_than(&cluster.leader());
    let api = writer(&cluster, &follower, "app");
    put(&api, "k", &[], "old").ok();
    assert_eq!(value_of(&api, "k").unwrap(), "old");
    let mut events = api.events("/v1/kv/watch", &[]).unwrap();
    for name in cluster.running().into_iter().filter(|name| *name != follower) {
        cluster.kill(&name);
    }
    assert_eq!(next_change(&mut events).name.as_deref(), Some("problem"));
    assert!(events.next().is_none());
    cluster.wait_status(&follower, "there is no leader", |status| status.leader.is_none());

    let problem = api.events("/v1/kv/watch?timeout=1s", &[]).unwrap().next().unwrap();
    assert!(problem.data["code"] == "no_quorum" && problem.retry.is_some(), "{problem:?}");
    for reply in [
        api.get("/v1/kv?key=k&timeout=2s"),
        put(&api, "k&timeout=2s", &[], "new"),
        api.post("/v1/kv/txn?timeout=2s", r#"{"then":[{"delete":"k"}]}"#),
        api.post("/v1/locks/acquire?name=job&wait=60s&timeout=2s", ""),
    ] {
        // On a slow machine, the refusal of a write can come too late to be certain.
        match reply.status {
            504 => assert_eq!(reply.problem(504, "unknown")["outcome"], "unknown"),
            _ => assert_eq!(reply.problem(503, "no_quorum")["outcome"], "not_applied"),
        }
    }
    assert_eq!(value_of(&api, "k&read=committed").unwrap(), "old");
}

/// The agent drops the keys that it holds for a stalled watch, and lists them again.
#[test]
fn stalled_watches_get_each_key_once_and_hold_up_no_other() {
    let cluster = cluster_of(1);
    let (api, value) = (writer(&cluster, "n1", "app"), "v".repeat(400_000));
    let keys = Vec::from_iter((10..40).map(|n| format!("big/{n}")));
    keys.iter().for_each(|key| _ = put(&api, key, &[], &value).ok());
    let open = || api.events("/v1/kv/watch?prefix=big/&initial=true", &[]).unwrap();
    let stalled = Vec::from_iter((0..8).map(|_| open()));
    let read_all = |mut events: Events| {
        let changes = Vec::from_iter(keys.iter().map(|_| next_change(&mut events).data));
        assert!(changes.iter().map(|change| change["key"].as_str().unwrap()).eq(&keys));
        assert_eq!(changes.iter().position(|change| change["is_last"] == true), Some(keys.len() - 1));
        events
    };
    let watches = Vec::from_iter([open()].into_iter().chain(stalled).map(read_all));
    put(&api, "big/new", &[], "1").ok();
    watches.into_iter().for_each(|mut events| assert_eq!(next_change(&mut events).data["key"], "big/new"));
}
