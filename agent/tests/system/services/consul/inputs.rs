//! Checks the manual's table of the parameters, headers and fields that Consul reads.

use super::{expect, get, put, register, start};
use crate::harness::api::Api;
use crate::manual::references::root;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Treatment {
    /// The input changes the response or what is stored. An invalid value counts too, because the error shows that it is read.
    Honoured,
    Refused,
    Ignored,
}

/// Each parameter, with a request and the value that is added to it.
const PARAMETERS: &[(&str, &str, &str)] = &[
    ("token", "GET agent/services", "wrong"),
    ("pretty", "GET agent/services", ""),
    ("dc", "GET catalog/services", "other"),
    ("datacenter", "GET catalog/services", "other"),
    ("index", "GET catalog/services", "x"),
    ("wait", "GET catalog/services", "x"),
    ("stale", "GET catalog/services?consistent", ""),
    ("max_stale", "GET catalog/services?consistent", "1s"),
    ("consistent", "GET catalog/services?stale", ""),
    ("filter", "GET catalog/services", "ServicePort==1"),
    ("near", "GET catalog/nodes", "n2"),
    ("node-meta", "GET catalog/nodes", "a:b"),
    ("tag", "GET health/service/web", "absent"),
    ("passing", "GET health/service/web", ""),
    ("wan", "GET agent/members", "1"),
    ("format", "GET agent/health/service/id/web", "text"),
    ("replace-existing-checks", "PUT agent/service/register", ""),
    ("enable", "PUT agent/service/maintenance/web", "true"),
    ("reason", "PUT agent/service/maintenance/web?enable=true", "repair"),
    ("note", "PUT agent/check/pass/service:web", "fine"),
    ("recurse", "GET kv/a", ""),
    ("keys", "GET kv/a", ""),
    ("separator", "GET kv/?keys", "/"),
    ("seperator", "GET kv/?keys", "/"),
    ("raw", "GET kv/a/b", ""),
    ("cas", "PUT kv/a/b", "0"),
    ("flags", "PUT kv/a/b", "1"),
    ("acquire", "PUT kv/a/b", "x"),
    ("release", "PUT kv/a/b", "x"),
    ("ns", "GET catalog/services", "red"),
    ("partition", "GET catalog/services", "red"),
    ("peer", "GET health/service/web", "default"),
    ("sameness-group", "GET health/service/web", "red"),
    ("segment", "GET agent/members", "red"),
    ("cached", "GET catalog/services", ""),
    ("leader", "GET catalog/services", ""),
    ("merge-central-config", "GET health/service/web", ""),
];

/// Each header, with a request and the value that is added to it.
const HEADERS: &[(&str, &str, &str)] = &[
    ("X-Consul-Token", "GET agent/services", "wrong"),
    ("Authorization", "GET agent/services", "Bearer wrong"),
    ("Accept", "GET agent/health/service/id/web", "text/plain"),
    ("X-Consul-Namespace", "PUT kv/a/b", "red"),
    ("X-Consul-Partition", "PUT kv/a/b", "red"),
    ("Cache-Control", "GET catalog/services", "max-age=1"),
    ("Accept-Encoding", "GET catalog/services", "br"),
    ("Content-Type", "PUT agent/service/register", "text/html"),
    ("X-Forwarded-For", "GET catalog/nodes?near=_ip", "127.0.0.2"),
];

/// Returns a value for each field of a service.
fn service_fields() -> Value {
    json!({
        "ID": "other", "Name": "other", "Tags": ["a"], "Meta": {"a": "b"}, "Address": "127.0.0.2", "Port": 2,
        "Check": {"TTL": "1h", "Notes": "a"}, "Checks": [{"TTL": "1h", "Notes": "a"}],
        "Weights": {"Passing": 2, "Warning": 1}, "TaggedAddresses": {"a": {"Address": "b"}}, "EnableTagOverride": true,
        "Kind": "mesh-gateway", "Proxy": {"DestinationServiceName": "a"}, "Connect": {"Native": true}, "Namespace": "red",
        "Partition": "red", "Ports": [{"Port": 2}], "SocketPath": "/a", "Locality": {"Region": "a"}, "Token": "a",
    })
}

/// Returns a value for each field of an HTTPS check. Those whose effect needs a server have the wrong type.
fn check_fields() -> Value {
    json!({
        "ID": "other", "CheckID": "other", "Name": "other", "Notes": "a", "Status": "fine", "ServiceID": "absent", "Output": "a",
        "HTTP": 1, "TCP": 1, "TTL": "1h", "Method": 1, "Body": 1, "Header": 1, "DisableRedirects": 1, "TLSServerName": 1,
        "Interval": "x", "Timeout": "x", "SuccessBeforePassing": "x", "FailuresBeforeCritical": "x",
        "DeregisterCriticalServiceAfter": "x", "FailuresBeforeWarning": 7, "TLSSkipVerify": true, "Args": ["a"],
        "ScriptArgs": ["a"], "Shell": "a", "DockerContainerID": "a", "GRPC": "a", "GRPCUseTLS": true, "ProxyHTTP": "a",
        "ProxyGRPC": "a", "H2PING": "a", "H2PingUseTLS": true, "UDP": "a", "TCPUseTLS": true, "OSService": "a", "AliasNode": "a",
        "AliasService": "a", "Namespace": "red", "Partition": "red", "OutputMaxSize": 1, "Token": "a",
    })
}

/// The status and the text of a response, and the agent's instances and checks afterwards.
type Effect = (u16, String, Value);

/// Sends `request` to an agent that has only the instance `web`, with a TTL check.
fn effect(api: &Api, request: &str, headers: &[(&str, &str)], body: &Value) -> Effect {
    for id in get(api, "agent/services").as_object().unwrap().keys() {
        expect(put(api, &format!("agent/service/deregister/{id}"), ""), 200, "");
    }
    expect(register(api, json!({"Name": "web", "Port": 80, "Check": {"TTL": "1h"}})), 200, "");
    let (method, path) = request.split_once(' ').unwrap();
    let reply = api.send(method, &format!("/v1/{path}"), headers, body.to_string().as_bytes());
    let mut checks = get(api, "agent/checks");
    // The result of an HTTP check arrives at any time.
    checks
        .as_object_mut()
        .unwrap()
        .values_mut()
        .filter(|it| it["Type"] == "http")
        .for_each(|it| it["Output"] = Value::Null);
    let is_indexed = |line: &&str| line.contains("Index\"");
    let text = serde_json::from_slice(&reply.body)
        .map_or_else(|_| reply.text(), |it: Value| format!("{it:#} {}", reply.text().contains('\n')));
    let text = text.lines().filter(|line| !is_indexed(line)).collect();
    (reply.status, text, json!([get(api, "agent/services"), checks]))
}

fn treatment(without: &Effect, with: &Effect) -> Treatment {
    if with.0 == 400 && with.1.contains("does not support") {
        Treatment::Refused
    } else if with == without {
        Treatment::Ignored
    } else {
        Treatment::Honoured
    }
}

fn with_field(object: &Value, name: &str, value: &Value) -> Value {
    let mut object = object.clone();
    object[name] = value.clone();
    object
}

/// Returns the treatment of each input in the manual, by its kind and its name.
fn documented() -> BTreeMap<(String, String), Treatment> {
    let page = std::fs::read_to_string(root().join("docs/consul-requests.md")).unwrap();
    let mut all = BTreeMap::new();
    for line in page.lines() {
        let [_, kind, names, treatment, note, ..] = Vec::from_iter(line.split('|').map(str::trim))[..] else {
            continue;
        };
        let treatment = match treatment {
            "honoured" => Treatment::Honoured,
            "refused" => Treatment::Refused,
            "ignored" => Treatment::Ignored,
            _ => continue,
        };
        assert!(treatment != Treatment::Ignored || !note.is_empty(), "{names} is ignored without a reason");
        for name in names.split('`').skip(1).step_by(2) {
            assert_eq!(all.insert((kind.to_owned(), name.to_owned()), treatment), None, "{name} is listed twice");
        }
    }
    all
}

#[test]
fn each_input_is_honoured_refused_or_ignored_as_the_manual_says() {
    let (mut cluster, api) = start();
    cluster.add("n2", &[]);
    cluster.wait_group(1, 1);
    expect(put(&api, "kv/a/b", "x"), 200, "true");
    let mut found = BTreeMap::new();
    let mut record = |kind: &str, name: &str, treatment| found.insert((kind.to_owned(), name.to_owned()), treatment);
    let service = json!({"Name": "web", "Port": 80});

    for (name, request, value) in PARAMETERS {
        let extended = format!("{request}{}{name}={value}", if request.contains('?') { '&' } else { '?' });
        record(
            "parameter",
            name,
            treatment(&effect(&api, request, &[], &service), &effect(&api, &extended, &[], &service)),
        );
    }
    let hash = get(&api, "agent/service/web")["ContentHash"].as_str().unwrap().to_owned();
    let started = Instant::now();
    get(&api, &format!("agent/service/web?hash={hash}&wait=1s"));
    record(
        "parameter",
        "hash",
        if started.elapsed() >= Duration::from_secs(1) { Treatment::Honoured } else { Treatment::Ignored },
    );

    for (name, request, value) in HEADERS {
        let with = effect(&api, request, &[(name, value)], &service);
        record("header", name, treatment(&effect(&api, request, &[], &service), &with));
    }

    let request = "PUT agent/service/register";
    let without = effect(&api, request, &[], &service);
    for (name, value) in service_fields().as_object().unwrap() {
        record("service", name, treatment(&without, &effect(&api, request, &[], &with_field(&service, name, value))));
    }

    let check = json!({"Name": "a", "ServiceID": "web", "HTTP": "https://127.0.0.1:1/", "Interval": "1h"});
    let update = ("PUT agent/check/update/service:web", &json!({"Status": "passing"}));
    for (name, value) in check_fields().as_object().unwrap() {
        let (request, body) = if name == "Output" { update } else { ("PUT agent/check/register", &check) };
        let without = effect(&api, request, &[], body);
        assert_eq!(without.0, 200, "{}", without.1);
        record("check", name, treatment(&without, &effect(&api, request, &[], &with_field(body, name, value))));
    }
    let documented = documented();
    let differing =
        Vec::from_iter(found.keys().chain(documented.keys()).filter(|it| found.get(it) != documented.get(it)));
    assert!(differing.is_empty(), "{:?}", Vec::from_iter(differing.into_iter().map(|it| (it, found.get(it)))));
}

#[test]
fn write_with_an_odd_path_or_a_repeated_field_changes_nothing() {
    let (_cluster, api) = start();
    expect(put(&api, "kv/app/prod/db", "x"), 200, "true");
    for (method, path) in
        [("DELETE", "kv/app//?recurse"), ("DELETE", "kv?recurse"), ("PUT", "kv/site/http://a"), ("PUT", "kv/a/../b")]
    {
        expect(api.send(method, &format!("/v1/{path}"), &[], b"x"), 400, "path");
    }
    assert_eq!(get(&api, "kv/?keys"), json!(["app/prod/db"]));
    assert_eq!(api.get("/v1/kv//app/prod/db?raw").header("location"), Some("/v1/kv/app/prod/db?raw"));
    expect(register(&api, json!({"Name": "web", "Port": 1, "port": 2})), 400, "one field");
    expect(register(&api, json!({"Name": "web", "Check": {"ServiceID": "web", "TTL": "1h"}})), 200, "");
}
