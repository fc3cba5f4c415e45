//! Tests the Consul port. `.ci/consul` tries it with real tools, and compares it with Consul.

mod checks;
mod indexes;
mod inputs;
mod moving;

use super::dns::logged_address;
use crate::harness::api::{self, Api, Reply};
use crate::harness::cluster::wait_until;
use crate::harness::own::OwnCluster;
use serde_json::{Value, json};
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::thread::{self, JoinHandle};

pub(super) const PORTS: [&str; 6] = ["--consul", "0", "--api", "0", "--http", "127.0.0.1:0"];

/// Returns a client of the port of `n1`.
pub(super) fn client(cluster: &OwnCluster, token: Option<&str>) -> Api {
    client_of(cluster, "n1", token)
}

fn client_of(cluster: &OwnCluster, agent: &str, token: Option<&str>) -> Api {
    let addr = wait_until("the port is served", || {
        let log = cluster.log(agent);
        let (_, rest) = log.rsplit_once(") listens on ")?.1.split_once("the Consul port is served at http://")?;
        rest.split_whitespace().next()?.parse().ok()
    });
    Api::new(addr, token)
}

fn start() -> (OwnCluster, Api) {
    let cluster = OwnCluster::with(1, &PORTS);
    let admin = client(&cluster, Some(&api::token(&cluster, "boss", &["--role", "admin"])));
    (cluster, admin)
}

fn put(api: &Api, path: &str, body: impl ToString) -> Reply {
    api.send("PUT", &format!("/v1/{path}"), &[], body.to_string().as_bytes())
}

/// Checks the status of a reply, and a part of its text.
#[track_caller]
fn expect(reply: Reply, status: u16, part: &str) {
    assert!(reply.status == status && reply.text().contains(part), "{}: {}", reply.status, reply.text());
}

fn register(api: &Api, definition: Value) -> Reply {
    put(api, "agent/service/register", definition)
}

pub(super) fn get(api: &Api, path: &str) -> Value {
    let reply = api.get(&format!("/v1/{path}"));
    serde_json::from_slice(&reply.body).unwrap_or_else(|_| panic!("{path}: {} {}", reply.status, reply.text()))
}

fn index(api: &Api, path: &str) -> u64 {
    api.get(&format!("/v1/{path}")).header("x-consul-index").unwrap().parse().unwrap()
}

/// Sends a blocking query for `path`, which has a question mark, and waits until it is blocked.
fn block(cluster: &OwnCluster, api: &Api, path: &str) -> JoinHandle<Reply> {
    let url = format!("/v1/{path}&index={}", index(api, path));
    let api = Api::new(api.addr, api.token.as_deref());
    let blocked = thread::spawn(move || api.get(&url));
    let monitoring = Api::new(logged_address(cluster, "metrics and health are served at http://"), None);
    wait_until("the query blocks", || {
        monitoring.get("/metrics").text().contains("\nquorate_consul_blocked_queries 1").then_some(())
    });
    blocked
}

#[test]
fn query_for_a_service_wakes_only_for_that_service_and_its_index_grows_across_restarts() {
    let (mut cluster, api) = start();
    let definition = json!({"name": "MyApp", "ID": "a/1", "Tags": ["urlprefix-/x"], "Weights": {"Passing": 3, "Warning": 0}, "check": {"ttl": "1h"}});
    expect(register(&api, definition.clone()), 200, "");
    let echoed = &get(&api, "agent/services")["a/1"];
    assert_eq!([&echoed["Tags"], &echoed["Weights"]], [&definition["Tags"], &definition["Weights"]]);
    assert_eq!(get(&api, "health/service/myapp?passing"), json!([]));

    let before = index(&api, "health/service/myapp");
    let blocked = block(&cluster, &api, "health/service/myapp?passing");
    expect(register(&api, json!({"Name": "other"})), 200, "");
    expect(register(&api, definition), 200, "");
    assert_eq!(index(&api, "health/service/myapp"), before);
    expect(put(&api, "agent/check/pass/service:a/1", ""), 200, "");
    expect(blocked.join().unwrap(), 200, "urlprefix-/x");
    assert_eq!(get(&api, "catalog/services?filter=ServiceTags+is+empty"), json!({"other": []}));

    expect(register(&api, json!({"Name": "dead", "Check": {"TTL": "1h", "Status": "passing"}})), 200, "");
    expect(put(&api, "agent/check/fail/service:dead", ""), 200, "");
    let before = index(&api, "health/service/other");
    cluster.kill("n1");
    cluster.restart("n1", &PORTS);
    cluster.leader();
    let api = client(&cluster, api.token.as_deref());
    assert!(index(&api, "health/service/other") > before);
    assert_eq!(get(&api, "health/service/dead?passing"), json!([]));
    expect(api.get(&format!("/v1/health/service/other?index={}", 1_u64 << 52)), 200, "serfHealth");
}

#[test]
fn index_of_keys_changes_only_with_their_values() {
    let (cluster, api) = start();
    let blocked = block(&cluster, &api, "kv/app/a?raw");
    expect(put(&api, "kv/app/a?cas=0", "first"), 200, "true");
    expect(blocked.join().unwrap(), 200, "first");
    expect(put(&api, "kv/app/b/c", ""), 200, "true");
    assert_eq!(get(&api, "kv/app/?keys&separator=/"), json!(["app/a", "app/b/"]));

    let indexes = || ["kv/app/a", "kv/app/?recurse", "kv/absent"].map(|path| index(&api, path));
    let before = indexes();
    assert_eq!(get(&api, "kv/app/a")[0]["ModifyIndex"], before[0]);
    let blocked = block(&cluster, &api, "kv/app/?keys");
    expect(put(&api, &format!("kv/app/a?cas={}", before[0]), "first"), 200, "true");
    expect(put(&api, "kv/app/a?cas=0", "first"), 200, "false");
    expect(put(&api, "kv/other", "x"), 200, "true");
    expect(api.send("DELETE", "/v1/kv/other", &[], b""), 200, "true");
    cluster.run_via("n1", &["append", "record"]).ok();
    assert_eq!(indexes(), before);
    expect(api.send("DELETE", "/v1/kv/app/b?recurse", &[], b""), 200, "true");
    assert!(indexes()[1] > before[1]);
    expect(blocked.join().unwrap(), 200, r#"["app/a"]"#);

    for (path, body, part) in [
        ("kv/a?acquire=x", "", "quorate lock"),
        ("session/create", "", "quorate lock"),
        ("kv/a?flags=1", "", "flags"),
        ("kv/a?cas=", "", "cas"),
        ("kv/a?ns=red", "", "namespaces"),
        ("txn", "", "txn"),
        ("agent/check/register", r#"{"Name":"serfHealth","TTL":"1h"}"#, "reserved"),
        ("agent/check/register", r#"{"Name":"a","Args":["true"],"Interval":"1s"}"#, "script checks"),
        ("agent/service/register", r#"{"Name":"a","Connect":{"SidecarService":{}}}"#, "Connect"),
    ] {
        expect(put(&api, path, body), 400, part);
    }
}

#[test]
fn agent_without_a_leader_keeps_lost_instances_for_stale_reads_and_refuses_the_others() {
    let (mut cluster, api) = start();
    ["n2", "n3"].into_iter().for_each(|name| cluster.add(name, &[]));
    cluster.wait_group(3, 0);
    cluster.run_via("n2", &["service", "add", "web", "--no-check"]).ok();
    expect(register(&api, json!({"Name": "own", "Check": {"TTL": "1h"}})), 200, "");
    wait_until("n1 lists it", || get(&api, "health/service/web?passing").get(0).cloned());
    let blocked = block(&cluster, &api, "kv/a?consistent");
    ["n2", "n3"].into_iter().for_each(|name| cluster.kill(name));
    wait_until("n1 has no leader", || (get(&api, "status/leader") == "").then_some(()));
    expect(api.get("/v1/catalog/services"), 500, "No cluster leader");
    expect(blocked.join().unwrap(), 500, "No cluster leader");
    cluster.wait_member("n1", "n2 has failed", |all| all.iter().any(|it| it.name == "n2" && it.state == "failed"));
    let stale = api.get("/v1/health/service/web?passing&stale");
    assert_eq!(stale.header("x-consul-knownleader"), Some("false"));
    assert_ne!(stale.header("x-consul-lastcontact"), Some("0"));
    expect(stale, 200, "n2");
    expect(put(&api, "agent/check/pass/service:own", ""), 200, "");

    cluster.kill("n1");
    cluster.restart("n1", &PORTS);
    expect(client(&cluster, api.token.as_deref()).get("/v1/catalog/services?stale"), 500, "not synchronized");
}

#[test]
fn team_changes_only_its_granted_services_and_checks_only_other_local_programs() {
    let (cluster, admin) = start();
    let red = client(&cluster, Some(&api::token(&cluster, "red/app", &["--role", "append"])));
    expect(register(&red, json!({"Name": "red-web"})), 403, "--service");
    assert_eq!(cluster.retry_on("n1", &["grant", "red", "write", "--service", "red-"])["grants"][0]["kind"], "service");
    expect(register(&admin, json!({"Name": "db", "Check": {"TTL": "1h"}})), 200, "");
    let checked = |check: Value| json!({"Name": "red-web", "Check": check});
    for definition in [
        json!({"Name": "web"}),
        json!({"Name": "red-web", "ID": "db"}),
        checked(json!({"CheckID": "service:db", "TTL": "1h"})),
        checked(json!({"TCP": admin.addr, "Interval": "1s"})),
        checked(json!({"HTTP": "http://127.0.0.1:1/", "Method": "POST", "Interval": "1s"})),
    ] {
        expect(register(&red, definition), 403, "Permission denied");
    }
    for path in ["service/deregister/db", "check/pass/service:db", "maintenance?enable=true", "check/register"] {
        expect(put(&red, &format!("agent/{path}"), json!({"Name": "disk", "TTL": "1h"})), 403, "Permission denied");
    }

    let application = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/", application.local_addr().unwrap());
    expect(register(&red, checked(json!({"HTTP": url, "Interval": "1s"}))), 200, "");
    let redirect = format!("302 Found\r\nlocation: http://localhost:{}/v1/status/leader", admin.addr.port());
    for (response, shown) in [("429 Busy", "warning"), (&redirect, "a port of the agent")] {
        let (mut stream, _) = application.accept().unwrap();
        BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
        stream.write_all(format!("HTTP/1.1 {response}\r\ncontent-length: 0\r\n\r\n").as_bytes()).unwrap();
        wait_until(shown, || red.get("/v1/health/checks/red-web").text().contains(shown).then_some(()));
    }

    ["kv/red/a", "kv/blue/a"].into_iter().for_each(|path| expect(put(&admin, path, "x"), 200, "true"));
    assert_eq!(get(&red, "kv/?keys"), json!(["red/a"]));
    expect(put(&red, "kv/blue/a", "x"), 403, "Permission denied");
    let blocked = block(&cluster, &red, "health/service/db?stale");
    cluster.retry_on("n1", &["revoke", "red/app"]);
    expect(blocked.join().unwrap(), 403, "ACL not found");
}

#[test]
fn default_token_serves_only_local_requests_without_a_token() {
    let (mut cluster, admin) = start();
    expect(client(&cluster, None).get("/v1/agent/self"), 403, "no token");
    let file = cluster.path("token");
    fs::write(&file, format!("{}\r\n", admin.token.unwrap())).unwrap();
    cluster.stop("n1");
    cluster.restart("n1", &["--consul", "0", "--consul-token-file", file.to_str().unwrap()]);
    let anonymous = client(&cluster, None);
    wait_until("the default token applies", || (anonymous.get("/v1/agent/self").status == 200).then_some(()));
    for header in [("X-Consul-Token", "wrong"), ("Host", "example.com"), ("Origin", "https://example.com")] {
        expect(anonymous.send("GET", "/v1/agent/self", &[header], b""), 403, "");
    }
}
