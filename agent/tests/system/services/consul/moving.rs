//! What an existing set-up of Consul relies on: its datacenter's name, probes, node ids and the local health routes.

use super::{PORTS, client, expect, get, put, register, start};
use crate::harness::api;
use crate::harness::own::OwnCluster;
use crate::services::dns::{dns_address, exchange, query};
use hickory_proto::rr::RecordType;
use serde_json::json;

#[test]
fn datacenter_has_the_configured_name_at_the_port_and_in_dns() {
    let flags = ["--datacenter", "Berlin", "--dns", "127.0.0.1:0", "--dns-domain", "consul"];
    let cluster = OwnCluster::with(1, &[&PORTS[..], &flags].concat());
    let api = client(&cluster, Some(&api::token(&cluster, "boss", &["--role", "admin"])));
    expect(register(&api, json!({"Name": "web", "Port": 80})), 200, "");
    assert_eq!(get(&api, "catalog/datacenters"), json!(["berlin"]));
    assert_eq!(get(&api, "health/service/web?dc=berlin")[0]["Node"]["Datacenter"], "berlin");
    // Without the quotes, a random hexadecimal id could match.
    assert!(!api.get("/v1/agent/self").text().contains(r#""dc1""#));
    expect(api.get("/v1/catalog/services?dc=dc1"), 500, "--datacenter");
    for (name, answers) in [("web.service.berlin.consul", 1), ("web.service.consul", 1), ("web.service.dc1.consul", 0)]
    {
        assert_eq!(exchange(dns_address(&cluster), &query(name, RecordType::SRV)).answers.len(), answers, "{name}");
    }
}

#[test]
fn only_local_probes_need_no_token() {
    let (cluster, _) = start();
    let anonymous = client(&cluster, None);
    for route in ["status/leader", "status/peers", "catalog/datacenters"] {
        let path = format!("/v1/{route}");
        expect(anonymous.get(&path), 200, "");
        for header in [("X-Consul-Token", "wrong"), ("Host", "example.com"), ("Origin", "https://example.com")] {
            expect(anonymous.send("GET", &path, &[header], b""), 403, "");
        }
    }
    for route in ["agent/members", "catalog/nodes", "kv/a", "agent/health/service/id/web"] {
        expect(anonymous.get(&format!("/v1/{route}")), 403, "no token");
    }
}

#[test]
fn node_is_found_by_the_start_of_its_id() {
    let (mut cluster, api) = start();
    cluster.add("n2", &[]);
    cluster.wait_group(1, 1);
    let nodes = get(&api, "catalog/nodes");
    for node in [&nodes[0], &nodes[1]] {
        let id = node["ID"].as_str().unwrap();
        for wanted in [id, &id[..8].to_uppercase()] {
            assert_eq!(get(&api, &format!("catalog/node/{wanted}"))["Node"], *node);
        }
    }
    assert!(get(&api, "catalog/node/absent").is_null());
}

#[test]
fn status_code_of_the_local_health_routes_is_the_worst_state() {
    let (_cluster, api) = start();
    expect(register(&api, json!({"Name": "web", "ID": "a"})), 200, "");
    expect(register(&api, json!({"Name": "web", "ID": "b", "Check": {"TTL": "1h"}})), 200, "");
    for (change, status, word, of_a) in [
        ("check/pass/service:b", 200, "passing", 200),
        ("check/warn/service:b", 429, "warning", 200),
        ("check/fail/service:b", 503, "critical", 200),
        ("maintenance?enable=true", 503, "maintenance", 503),
    ] {
        expect(put(&api, &format!("agent/{change}"), ""), 200, "");
        let reply = api.get("/v1/agent/health/service/name/web?format=text");
        assert_eq!((reply.status, reply.text(), reply.header("x-consul-reason")), (status, word.into(), Some(word)));
        assert_eq!(get(&api, "agent/health/service/id/b")["AggregatedStatus"], word);
        assert_eq!(api.get("/v1/agent/health/service/id/a").status, of_a);
    }
    expect(api.get("/v1/agent/health/service/name/absent"), 404, "[]");
    expect(api.get("/v1/agent/health/service/id/absent"), 404, "critical");
}
