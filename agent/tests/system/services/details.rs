//! Tests ids, labels and several checks, in the configuration, on the command line, over HTTP and in DNS.

use super::dns::{dns_address, exchange, query};
use crate::harness::api::{self, Api, cluster_of};
use crate::harness::cluster::{Cluster, wait_until};
use hickory_proto::rr::RecordType;
use serde_json::{Value, json};
use std::fs;
use std::net::TcpListener;

/// Returns `ID STATE` for each instance.
fn states(listed: &Value) -> Vec<String> {
    let line = |it: &Value| ["id", "state"].map(|field| it[field].as_str().unwrap()).join(" ");
    listed.as_array().unwrap().iter().map(line).collect()
}

#[test]
fn instance_is_healthy_while_its_checks_and_those_of_its_agent_pass() {
    let mut cluster = Cluster::new();
    let admin_port = TcpListener::bind("127.0.0.1:0").unwrap();
    let target = admin_port.local_addr().unwrap();
    let config = cluster.path("n2.toml");
    let definition = "name = 'My_Db'\naddress = ':1'\nid = 'db'\nlabels = ['main']";
    fs::write(&config, format!("[[service]]\n{definition}\n[[service.check]]\ntcp = '{target}'")).unwrap();
    cluster.start("n1", &["--bootstrap", "--dns", "127.0.0.1:0", "--dns-domain", "consul."]);
    let args = ["--join", &cluster.addr("n1").to_string(), "--config", config.to_str().unwrap()];
    cluster.start("n2", &args);
    cluster.wait_group(1, 1);
    let service = |cluster: &Cluster, line: &str| {
        cluster.run_via("n2", &Vec::from_iter(["service"].into_iter().chain(line.split(' '))))
    };
    let expect = |cluster: &Cluster, expected: &[&str]| {
        let listed = || states(&cluster.run_via("n1", &["services", "--all", "--format", "json"]).json()["services"]);
        wait_until(&format!("n1 lists {expected:?}"), || (listed() == expected).then_some(()));
    };
    for (line, expected) in [
        (&*format!("add worker --id w --check beat=ttl:1h --check {target}"), ["db healthy", "w starting"]),
        ("renew --check beat --warn slow", ["db healthy", "w healthy"]),
        ("add-check disk=ttl:1h --whole-agent", ["db starting", "w starting"]),
        ("renew --check disk --fail full", ["db failing", "w failing"]),
        ("remove --check disk", ["db healthy", "w healthy"]),
        ("add brief --check ttl:100ms --remove-after 200ms", ["db healthy", "w healthy"]),
        ("maintenance --whole-agent", ["db failing", "w failing"]),
    ] {
        service(&cluster, line).ok();
        expect(&cluster, &expected);
    }
    cluster.wait_log("n2", &["service brief is removed"]);
    for line in ["remove --id db", "remove --check service:db", "add-check service:db=ttl:1h --id w"] {
        assert!(service(&cluster, line).one_error(10).contains("configuration"), "{line}");
    }

    assert!(service(&cluster, "add worker --id x --check beat=ttl:1h").one_error(5).contains("already has a check"));

    cluster.stop("n2");
    expect(&cluster, &[]);
    cluster.restart("n2", &args);
    expect(&cluster, &["db failing", "w failing"]);
    service(&cluster, "maintenance --whole-agent --undo").ok();
    expect(&cluster, &["db healthy", "w healthy"]);
    for (name, answers) in [
        ("main.my_db.service.dc1.consul", 1),
        ("worker.service.consul", 1),
        ("worker.service.quorate", 1),
        ("worker.service.dc2.consul", 0),
    ] {
        assert_eq!(exchange(dns_address(&cluster), &query(name, RecordType::A)).answers.len(), answers, "{name}");
    }
}

#[test]
fn http_follower_gets_only_the_changed_instances() {
    let cluster = cluster_of(1);
    let api = Api::at(&cluster, "n1", &api::token(&cluster, "app", &["--role", "admin"]));
    for id in ["a", "b"] {
        api.post("/v1/services", json!({"name": "web", "id": id, "ttl": "1h"}).to_string()).ok();
    }
    let mut events = api.events("/v1/services/follow?name=web", &[]).ok().unwrap();
    assert_eq!(states(&events.next().unwrap().data["services"]), ["a starting", "b starting"]);
    api.post("/v1/services/renew?id=b", "").ok();
    assert_eq!(states(&events.next().unwrap().data["services"]), ["b healthy"]);
    api.send("DELETE", "/v1/services", &[], b"").problem(400, "usage");
    api.send("DELETE", "/v1/services?id=a", &[], b"").ok();
    assert_eq!(states(&events.next().unwrap().data["removed"]), ["a starting"]);
}
