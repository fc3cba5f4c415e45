//! Appends, batches and producers.

use crate::harness::api::{API, Api, cluster_of, encoded, token};
use crate::harness::cluster::wait_until;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Mutex;

const APPEND: [&str; 2] = ["--role", "append"];

/// Encodes `bytes` with the system's program.
fn base64(bytes: &[u8]) -> String {
    let encoded = assert_cmd::Command::new("base64").write_stdin(bytes).unwrap().stdout;
    String::from_utf8(encoded).unwrap().replace('\n', "")
}

fn values(api: &Api, query: &str) -> Vec<Value> {
    let page = api.get(&format!("/v1/records?limit=10000&{query}")).ok();
    assert_eq!(page["at_end"], true);
    page["records"].as_array().unwrap().iter().map(|record| record["value"].clone()).collect()
}

#[test]
fn values_batches_conditions_and_producers() {
    let cluster = cluster_of(1);
    let api = Api::at(&cluster, "n1", &token(&cluster, "app", &APPEND));
    values_come_back_unchanged(&api);
    let line = cluster.run_via("n1", &["tail", "--stream", "full", "--format", "json"]).json();
    assert_eq!(api.get("/v1/records?stream=full").ok()["records"], json!([line]));
    batch_is_all_or_nothing(&api);
    repeated_key_gets_the_first_answer(&api);
    producer_appends_once_until_it_is_fenced(&api);
}

fn values_come_back_unchanged(api: &Api) {
    let bytes: Vec<u8> = (0..=255).collect();
    for value in [&bytes[..], b"9007199254740993", b"{\"n\":9007199254740993}", b"", b"a=1&b=\n"] {
        api.post(&format!("/v1/records?stream=raw&key={}", encoded("a/../b")), value).ok();
    }
    let page = api.get("/v1/records?stream=raw&key=a/../b");
    assert!(page.text().contains(r#""value":{"n":9007199254740993}"#), "{}", page.text());
    let records = &page.ok()["records"];
    assert_eq!(records[0]["value_b64"], base64(&bytes));
    assert_eq!((&records[1]["value"], &records[1]["key"]), (&json!("9007199254740993"), &json!("a/../b")));
    assert_eq!(
        values(api, "stream=raw&values=text")[2..],
        [json!("{\"n\":9007199254740993}"), json!(""), json!("a=1&b=\n")]
    );
    assert_eq!(
        api.get("/v1/records?stream=raw&values=b64").ok()["records"][1]["value_b64"],
        "OTAwNzE5OTI1NDc0MDk5Mw=="
    );

    api.post("/v1/records?stream=full&key=k+1&type=t&header=a=1&header=b%3D2%3D&correlation=c", "x").ok();
    let record = &api.get("/v1/records?type=t&header=a=1&correlation=c").ok()["records"][0];
    assert_eq!((&record["key"], &record["headers"]), (&json!("k 1"), &json!({"a": "1", "b": "2="})));
    api.post("/v1/records", vec![0; (1 << 20) + 1]).problem(413, "usage");
    api.post("/v1/records?stream=$kv/default", "x").problem(400, "usage");
}

fn batch_is_all_or_nothing(api: &Api) {
    let mut lines: Vec<String> = (0..1_000).map(|n| format!("{{\"value\":{n}}}")).collect();
    let whole = lines.join("\r\n");
    lines[899] = "{\"value\":}".into();
    let problem = api.post("/v1/records/batch?stream=b", lines.join("\n")).problem(400, "usage");
    assert_eq!((&problem["line"], &problem["outcome"]), (&json!(900), &json!("not_applied")));
    for body in ["", "[{\"value\":1}]", "{\"value\":1,\"kye\":\"k\"}", "{\"value\":1}{\"val"] {
        api.post("/v1/records/batch?stream=b", body).problem(400, "usage");
    }

    // The connection ends after whole lines, but before the announced length.
    let mut socket = TcpStream::connect(api.addr).unwrap();
    let (token, length) = (api.token.as_ref().unwrap(), whole.len() + 1);
    let head = format!("Host: localhost\r\nAuthorization: Bearer {token}\r\nContent-Length: {length}");
    write!(socket, "POST /v1/records/batch?stream=b HTTP/1.1\r\n{head}\r\n\r\n{whole}").unwrap();
    socket.shutdown(Shutdown::Write).unwrap();
    let _ = socket.read_to_end(&mut Vec::new());
    assert_eq!(values(api, "stream=b"), [] as [Value; 0]);

    // `curl -d @FILE` removes the line breaks.
    let appended = api.post("/v1/records/batch?stream=b", whole.replace("\r\n", "")).ok();
    assert_eq!(appended["last"].as_u64().unwrap() - appended["first"].as_u64().unwrap(), 999);
    api.post("/v1/records/batch?stream=b", "\u{feff}{\"value\":\"x\",\"stream\":\"other\"}\n\n").ok();
    assert_eq!(values(api, "stream=b"), (0..1_000).map(Value::from).collect::<Vec<_>>());
    assert_eq!(values(api, "stream=other"), ["x"]);
}

fn repeated_key_gets_the_first_answer(api: &Api) {
    let send = |key, body: &str| {
        api.send("POST", "/v1/records?stream=once&expect_stream_next=1", &[("Idempotency-Key", key)], body.as_bytes())
    };
    let (first, again) = (send("k", "a").ok(), send("\"k\"", "b").ok());
    assert_eq!((&first["deduped"], &again["deduped"], &again["first"]), (&json!(false), &json!(true), &first["first"]));
    let problem = send("other", "c").problem(409, "conflict");
    assert_eq!((&problem["current"], &problem["outcome"]), (&json!(2), &json!("not_applied")));
    api.post("/v1/records?stream=once&lock=l&lock_fence=1", "d").problem(409, "fenced");
    api.post("/v1/records?stream=once&lock=l&lock_fence=", "e").problem(400, "usage");
    assert_eq!(values(api, "stream=once"), ["a"]);
}

fn producer_appends_once_until_it_is_fenced(api: &Api) {
    let open = |claim| api.send("POST", "/v1/producers/open?name=p", &[("Idempotency-Key", claim)], b"").ok();
    let first = open("run-1");
    assert_eq!((&open("run-1"), &first["appended"]), (&first, &json!(0)));
    let send = |opened: &Value, at: u64| {
        let path = format!("/v1/records/batch?stream=p&producer=p&fence={}&at={at}", opened["fence"]);
        api.post(&path, format!("{{\"value\":{at}}}{{\"value\":{}}}", at + 1))
    };
    assert_eq!([send(&first, 0), send(&first, 0)].map(|reply| reply.ok()["deduped"].clone()), [false, true]);
    assert_ne!(send(&first, 7).status, 200, "a batch after a gap is refused");
    let second = open("run-2");
    assert_eq!(second["appended"], 2);
    send(&first, 2).problem(409, "fenced");
    send(&second, 2).ok();
    assert_eq!(values(api, "stream=p"), [0, 1, 2, 3]);
}

/// Every append that is under way gets an answer, and the answer is true.
#[test]
fn stopping_agent_answers_its_appends() {
    let mut cluster = cluster_of(3);
    let (token, leader) = (token(&cluster, "app", &APPEND), cluster.leader());
    let follower = cluster.other_than(&leader);
    let (acked, refused) = (Mutex::new(Vec::new()), Mutex::new(Vec::new()));
    for victim in [&follower, &leader] {
        let (api, before) = (Api::at(&cluster, victim, &token), acked.lock().unwrap().len());
        std::thread::scope(|scope| {
            for writer in 0..8 {
                let (api, acked, refused) = (&api, &acked, &refused);
                scope.spawn(move || {
                    for value in (0..).map(|n| format!("{victim}-{writer}-{n}")) {
                        match api.try_send("POST", "/v1/records", &[], value.as_bytes()) {
                            Ok(reply) if reply.status == 200 => acked.lock().unwrap().push(value),
                            Ok(reply) if reply.json()["outcome"] == "unknown" => assert_eq!(reply.status, 504),
                            Ok(_) => refused.lock().unwrap().push(value),
                            // The agent closes a connection only between requests, so it has not read this one.
                            Err(_) => return refused.lock().unwrap().push(value),
                        }
                    }
                });
            }
            wait_until("appends are under way", || (acked.lock().unwrap().len() > before + 100).then_some(()));
            cluster.stop(victim);
        });
        cluster.restart(victim, &API);
        cluster.wait_group(3, 0);
    }
    let mut logged = std::collections::BTreeSet::new();
    let (api, mut start) = (Api::at(&cluster, &leader, &token), "offset=start".to_owned());
    loop {
        let page = api.get(&format!("/v1/records?limit=10000&{start}")).ok();
        logged.extend(page["records"].as_array().unwrap().iter().map(|it| it["value"].as_str().unwrap().to_owned()));
        start = format!("cursor={}", page["cursor"].as_str().unwrap());
        if page["at_end"] == true {
            break;
        }
    }
    assert_eq!(acked.lock().unwrap().iter().find(|value| !logged.contains(*value)), None);
    assert_eq!(refused.lock().unwrap().iter().find(|value| logged.contains(*value)), None);
}

#[test]
fn write_without_a_quorum_reports_its_outcome() {
    let mut cluster = cluster_of(3);
    let (token, leader) = (token(&cluster, "app", &APPEND), cluster.leader());
    let api = Api::at(&cluster, &leader, &token);
    api.post("/v1/records", "before").ok();
    let others: Vec<String> = cluster.running().into_iter().filter(|name| *name != leader).collect();
    others.iter().for_each(|name| cluster.kill(name));
    let keyed =
        |timeout| api.send("POST", &format!("/v1/records?timeout={timeout}"), &[("Idempotency-Key", "k")], b"keyed");
    let in_doubt = keyed("1s");
    assert_eq!(in_doubt.json()["outcome"], if in_doubt.status == 504 { "unknown" } else { "not_applied" });
    cluster.wait_status(&leader, "the leader steps down", |status| status.leader.is_none());
    let refused = api.post("/v1/records?timeout=1s", "refused");
    assert_eq!(
        (&refused.problem(503, "no_quorum")["outcome"], refused.header("retry-after")),
        (&json!("not_applied"), Some("1"))
    );
    api.get("/v1/records?timeout=1s").problem(503, "no_quorum");
    assert_eq!(values(&api, "read=committed"), ["before"]);

    others.iter().for_each(|name| cluster.restart(name, &[]));
    keyed("60s").ok();
    assert_eq!(values(&api, ""), ["before", "keyed"]);
}
