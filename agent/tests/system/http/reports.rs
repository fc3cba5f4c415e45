//! Tests the routes that report on the cluster or list its contents against their commands, and the routes for events.

use crate::harness::api::{self, API, Api, cluster_of, encoded};
use crate::harness::cluster::wait_until;
use crate::harness::own::OwnCluster;
use quorate::client::Client;
use serde_json::{Value, json};
use std::time::Duration;

/// The fields that change by themselves, between two requests.
const VOLATILE: [&str; 6] = ["age_s", "idle_s", "rtt_ms", "free", "append", "scrub"];

fn admin(cluster: &OwnCluster, agent: &str) -> Api {
    Api::at(cluster, agent, &api::token(cluster, "ops", &["--role", "admin"]))
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Replaces the volatile values with whether they are null.
fn stable(value: Value) -> Value {
    let field = |(key, value): (String, Value)| {
        let value = if VOLATILE.contains(&key.as_str()) { value.is_null().into() } else { stable(value) };
        (key, value)
    };
    match value {
        Value::Object(fields) => fields.into_iter().map(field).collect(),
        Value::Array(items) => items.into_iter().map(stable).collect(),
        other => other,
    }
}

/// Waits until `path` returns what `command` prints, apart from `"more":false`, and returns it.
#[track_caller]
fn same(cluster: &OwnCluster, (agent, api): (&str, &Api), path: &str, command: &str) -> Value {
    wait_until(&format!("{path} equals `{command}`"), || {
        let output = cluster.run_via(agent, &words(&format!("{command} --format json")));
        let (printed, mut served) = (serde_json::from_str(&output.out).ok()?, api.get(path).ok());
        assert!(served.as_object_mut().unwrap().remove("more").is_none_or(|more| more == false));
        let is_same = stable(served.clone()) == stable(printed);
        if !is_same {
            eprintln!("{path}\nserved  {served}\nprinted {}", output.out);
        }
        is_same.then_some(served)
    })
}

/// Reads the list `field` in pages of `limit`, and returns the pages.
fn pages(api: &Api, path: &str, field: &str, limit: usize) -> Vec<Vec<Value>> {
    let (mut all, mut after) = (Vec::new(), String::new());
    loop {
        let page = api.get(&format!("{path}&limit={limit}&after={}", encoded(&after))).ok();
        let rows = page[field].as_array().unwrap().clone();
        after = rows.last().unwrap()["name"].as_str().unwrap().to_owned();
        all.push(rows);
        if page["more"] == false {
            return all;
        }
    }
}

fn lengths(pages: &[Vec<Value>]) -> Vec<usize> {
    pages.iter().map(Vec::len).collect()
}

#[test]
fn reports_equal_those_of_the_commands() {
    let cluster = OwnCluster::with(1, &[API[0], API[1], "--service", "web=:1"]);
    let api = admin(&cluster, "n1");
    for line in [
        "topic create orders --shards 2",
        "append one --stream a/../b",
        "append two --stream c",
        "append three --stream c",
        "kv put colour red",
        "stream keep c --records 1 --yes",
        "append apples --topic orders --key alice --stream fruit",
    ] {
        cluster.retry_on("n1", &words(line));
    }
    api.post("/v1/consumers/open?name=reader&offset=start&stream=a/../b", "").ok();
    cluster.run_via("n1", &words("consume packer --topic orders -o start --until-end")).ok();
    let same = |path: &str, command: &str| same(&cluster, ("n1", &api), path, command);
    let count = |list: &Value| list.as_array().unwrap().len();

    assert_eq!(same("/v1/services?all=true", "services --all")["services"][0]["name"], "web");
    assert_eq!(same("/v1/services", "services")["services"], json!([]));
    assert_eq!(same("/v1/topics", "topic list")["topics"][0]["shards"], json!([1, 2]));
    assert_eq!(count(&same("/v1/topics?name=orders", "topic show orders")["shards"]), 2);
    assert_eq!(same("/v1/status", "status")["keys"]["count"], 1);
    assert_eq!(same("/v1/status?shard=2", "status --shard 2")["shard"], 2);
    assert_eq!(same("/v1/doctor", "doctor")["shards"]["total"], 2);
    assert_eq!(same("/v1/streams?prefix=c", "stream list c")["streams"][0]["first"], 2);
    assert_eq!(same("/v1/streams?topic=orders", "stream list --topic orders")["streams"][0]["name"], "fruit");
    assert_eq!(same("/v1/consumers", "consumer list")["consumers"][0]["lag"], 1);
    assert_eq!(count(&same("/v1/consumers?topic=orders", "consumer list --topic orders")["consumers"]), 2);
    same("/v1/streams", "stream list");
    same("/v1/consumers?shard=2", "consumer list --shard 2");
    same("/v1/consumers?topic=orders&shard=2", "consumer list --topic orders --shard 2");

    // Only reads of the log reveal this problem.
    cluster.retry_on("n1", &words("log trim --before end --yes"));
    wait_until("the doctor reports the consumer", || {
        same("/v1/doctor", "doctor")["findings"].to_string().contains("the consumer reader").then_some(())
    });
    assert_eq!(same("/v1/streams?prefix=a", "stream list a")["streams"][0]["records"], 0);

    for path in ["members?name=n9", "services?name=web", "topics?name=none", "streams?topic=none", "status?shard=9"] {
        api.get(&format!("/v1/{path}")).problem(404, "not_found");
    }
    for path in [
        "members?state=dead",
        "members?name=N!",
        "members?tag=role",
        "members?match=role=(",
        "members?match=role=%5Cw%7B1000%7D",
        "services?name=",
        "topics?name=a%20b",
        "status?topic=orders",
        "doctor?data=/",
        "streams?limit=0",
        "consumers?limit=10001",
        "events?type=moon",
    ] {
        api.get(&format!("/v1/{path}")).problem(400, "usage");
    }
}

#[test]
fn members_are_filtered_as_by_the_command_and_have_lags_on_every_agent() {
    let mut cluster = cluster_of(1);
    cluster.add("n2", &[API[0], API[1], "--tag", "role=web-1"]);
    cluster.wait_group(1, 1);
    let (leader, learner) = (admin(&cluster, "n1"), admin(&cluster, "n2"));
    let same = |path: &str, command: &str| same(&cluster, ("n1", &leader), path, command);
    let count = |list: &Value| list.as_array().unwrap().len();
    assert_eq!(count(&same("/v1/members", "members")["members"]), 2);
    for (query, flags) in
        [("name=n2", "n2"), ("tag=role=web-1", "--tag role=web-1"), ("match=role=w.*", "--match role=w.*")]
    {
        assert_eq!(count(&same(&format!("/v1/members?{query}"), &format!("members {flags}"))["members"]), 1);
    }
    assert_eq!(same("/v1/members?state=failed", "members --state failed")["members"], json!([]));
    wait_until("the learner reports its lag", || {
        (learner.get("/v1/members?name=n2").ok()["members"][0]["lag"] == 0).then_some(())
    });
}

#[test]
fn pages_contain_each_row_once_and_keep_the_shards_of_a_name_together() {
    let cluster = cluster_of(1);
    let api = admin(&cluster, "n1");
    let line = |stream: usize| format!("{}\n", json!({ "stream": format!("s{stream:04}"), "value": 1 }));
    api.post("/v1/records/batch", (0..2_100).map(line).collect::<String>()).ok();
    let first = api.get("/v1/streams").ok();
    assert_eq!((first["streams"].as_array().unwrap().len(), &first["more"]), (100, &json!(true)));
    let paged = pages(&api, "/v1/streams?prefix=s", "streams", 1_050);
    assert_eq!(lengths(&paged), [1_050, 1_050]);
    assert_eq!(json!(paged.concat()), cluster.retry_on("n1", &words("stream list s"))["streams"]);

    cluster.retry_on("n1", &words("topic create orders --shards 3"));
    for (name, shards) in [("a", 1..=3), ("b", 2..=2), ("c", 1..=1), ("d", 1..=3)] {
        for shard in shards {
            api.post(&format!("/v1/records?stream={name}&shard={shard}"), "value").ok();
            api.post(&format!("/v1/consumers/open?name={name}&offset=end&shard={shard}"), "").ok();
        }
    }
    let keys = |rows: &[Value]| rows.iter().map(|row| json!([row["name"], row["shard"]])).collect::<Vec<_>>();
    for (field, command) in [("streams", "stream"), ("consumers", "consumer")] {
        let all = cluster.retry_on("n1", &[command, "list", "--topic", "orders"]);
        for (limit, expected) in [(1, &[3, 1, 1, 3][..]), (2, &[3, 2, 3]), (4, &[4, 4]), (7, &[5, 3]), (8, &[8])] {
            let paged = pages(&api, &format!("/v1/{field}?topic=orders"), field, limit);
            assert_eq!(lengths(&paged), expected, "{field}, {limit}");
            assert_eq!(keys(&paged.concat()), keys(all[field].as_array().unwrap()));
        }
    }
    assert_eq!(lengths(&pages(&api, "/v1/consumers?shard=1", "consumers", 2)), [2, 1]);
}

#[test]
fn list_names_the_shards_that_do_not_answer() {
    let mut cluster = cluster_of(5);
    cluster.retry_on("n1", &words("topic create orders --shards 5"));
    let api = admin(&cluster, "n1");
    (1..=5).for_each(|shard| _ = api.post(&format!("/v1/records?stream=a&shard={shard}&timeout=60s"), "value").ok());
    let shards = api.get("/v1/topics?name=orders").ok()["shards"].as_array().unwrap().clone();
    let holders = |shard: &Value| serde_json::from_value::<Vec<String>>(shard["target"].clone()).unwrap();
    let victims: Vec<String> = holders(&shards[0]).into_iter().filter(|name| name != "n1").take(2).collect();
    let (lost, kept): (Vec<_>, Vec<_>) =
        shards.iter().cloned().partition(|shard| victims.iter().all(|victim| holders(shard).contains(victim)));
    assert!(!kept.is_empty(), "{shards:?}");
    victims.iter().for_each(|victim| cluster.kill(victim));
    let numbers = |rows: &Value| Some(rows.as_array()?.iter().map(|row| row["shard"].clone()).collect::<Vec<_>>());
    wait_until("only the shards without a quorum are missing", || {
        let page = api.get("/v1/streams?topic=orders&timeout=2s").json();
        (numbers(&page["failed"]) == numbers(&json!(lost)) && numbers(&page["streams"]) == numbers(&json!(kept)))
            .then_some(())
    });
    assert_eq!(api.get("/v1/streams?shard=1&timeout=200ms").status, 503);
}

#[test]
fn status_and_doctor_report_a_cluster_without_a_leader() {
    let mut cluster = cluster_of(3);
    let api = admin(&cluster, "n1");
    let wait_for = |state: &str| {
        wait_until(state, || Some(api.get("/v1/status").ok()).filter(|status| status["state"] == state));
    };
    cluster.kill("n3");
    wait_for("degraded");
    cluster.kill("n2");
    wait_for("no-leader");

    // The agent asks its peers for only four callers at a time. The others must not get a report without them.
    let diagnose = || {
        let started = std::time::Instant::now();
        let report = api.get("/v1/doctor?timeout=60s").ok();
        // The agent waits for silent peers for about 2 s.
        assert!(started.elapsed() >= Duration::from_millis(1_500), "the peers were not asked: {report}");
        println!("figure: /v1/doctor took {:?} with two silent agents and six callers", started.elapsed());
        report
    };
    let reports = std::thread::scope(|scope| [(); 6].map(|()| scope.spawn(diagnose)).map(|it| it.join().unwrap()));
    for report in reports {
        assert_eq!((&report["healthy"], &report["leader"]), (&json!(false), &Value::Null), "{report}");
        // A connection that is still open adds its round trips to the timeout of 2000 ms. A dial gets what is left of that.
        // Once the agent's own attempt to reconnect has failed, after 3000 ms, the report names that instead.
        let findings = report["findings"].to_string();
        assert!((1_500..=3_000).any(|ms| findings.contains(&format!("within {ms} ms"))), "{report}");
    }
    let codes = |report: &Value| report["findings"].as_array().unwrap().iter().map(|it| it["code"].clone()).collect();
    wait_until("the command has the same findings", || {
        let printed = serde_json::from_str(&cluster.run_via("n1", &words("doctor --format json")).out).ok()?;
        let (printed, served): (Value, Value) = (codes(&printed), codes(&api.get("/v1/doctor").ok()));
        (printed == served).then_some(())
    });
    assert_eq!(api.get("/v1/members").ok()["members"].as_array().unwrap().len(), 3);
    api.get("/v1/streams?timeout=200ms").problem(503, "no_quorum");
}

#[test]
fn sent_events_reach_the_watchers_of_other_agents() {
    let cluster = cluster_of(2);
    let (sender, watcher) = (admin(&cluster, "n1"), admin(&cluster, "n2"));
    let mut events = watcher.events("/v1/events?type=user:deploy,record:orders&number=3", &[]).unwrap();
    let mut next = || {
        let mut data = events.next()?.data;
        assert!(data.as_object_mut().unwrap().remove("time").unwrap().is_string());
        Some(data)
    };
    sender.post("/v1/events?name=other", "").ok();
    let ltime = sender.post("/v1/events?name=deploy", "v2\n\nevent: problem").ok()["ltime"].take();
    let payload = "v2\n\nevent: problem";
    let expected =
        json!({ "v": 1, "type": "user", "name": "deploy", "payload": payload, "ltime": ltime, "from": "n1" });
    assert_eq!(next(), Some(expected));

    let durable = || sender.send("POST", "/v1/events?name=deploy&durable=true", &[("Idempotency-Key", "k")], b"\xff");
    let sent = durable().ok();
    assert_eq!(durable().ok(), json!({"v": 1, "offset": sent["offset"], "deduped": true}));
    let event = next().unwrap();
    assert_eq!((&event["offset"], &event["payload_b64"]), (&sent["offset"], &json!("/w==")));
    sender.post("/v1/records?stream=orders", "paid").ok();
    assert_eq!(next().unwrap()["payload"], "paid");
    assert_eq!(next(), None);

    sender.post("/v1/events?name=large", vec![0; (64 << 10) + 1]).problem(413, "usage");
    for query in ["", "name=", "name=a%0Ab", "name=a&durable=true&coalesce=true"] {
        sender.post(&format!("/v1/events?{query}"), "").problem(400, "usage");
    }
    sender.send("POST", "/v1/events?name=a", &[("Idempotency-Key", "k")], b"").problem(400, "usage");
}

#[test]
fn slow_watcher_is_told_how_many_events_it_has_missed() {
    // The large events fill the buffers of the sockets, and the small ones that of the agent.
    const LARGE: usize = 600;
    const BATCH: usize = 50;
    const SMALL: usize = 9_000;
    let cluster = cluster_of(1);
    let api = admin(&cluster, "n1");
    let mut events = api.events("/v1/events?type=user", &[]).unwrap();
    let client = cluster.client("n1");
    let send = |count: usize, payload: &'static [u8]| {
        let start = |client: Client| cluster.spawn_task(async move { client.event("flood", payload, false).await });
        let sends: Vec<_> = std::iter::repeat_n(client.clone(), count).map(start).collect();
        sends.into_iter().for_each(|send| _ = cluster.block_on(send).unwrap().unwrap());
    };
    (0..LARGE / BATCH).for_each(|_| send(BATCH, &[b'x'; 16 << 10]));
    // A watcher that reads nothing at all is disconnected.
    let mut seen = Vec::new();
    for _ in 0..SMALL / BATCH {
        send(BATCH, b"");
        seen.extend(events.next());
    }
    send(1, b"last");
    seen.extend(events.take_while(|event| event.data["payload"] != "last"));
    let received = seen.iter().filter(|event| event.data["type"] == "user").count();
    let missed = seen.iter().filter_map(|event| event.data["count"].as_u64()).sum::<u64>() as usize;
    assert!(missed > 0 && received + missed >= LARGE + SMALL, "{received} received, {missed} missed");
}
