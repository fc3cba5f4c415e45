//! Tests `quorate join`.

use crate::harness::cluster::Cluster;
use serde_json::json;
use std::net::UdpSocket;

#[test]
fn waiting_agent_joins_on_request_and_remembers_its_cluster() {
    let mut cluster = Cluster::of(1);
    cluster.start("n2", &[]);
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let [seed, own, silent] =
        [cluster.addr("n1"), cluster.addr("n2"), silent.local_addr().unwrap()].map(|it| it.to_string());

    let output = cluster.run_via("n2", &["join", &silent, &own, &seed, "--format", "json"]);
    assert_eq!(output.json(), json!({ "v": 1, "joined": [{ "name": "n1", "address": seed }] }));
    assert!(output.err.lines().count() == 1 && output.err.contains(&silent), "{}", output.err);
    cluster.wait_group(1, 1);
    assert_eq!(cluster.run_via("n2", &["join", &seed]).ok(), format!("joined n1 at {seed}\n"));

    cluster.kill("n2");
    cluster.restart("n2", &[]);
    cluster.run_via("n2", &["append", "x", "--timeout", "50s"]).ok();
}

#[test]
fn one_join_founds_a_cluster_of_expected_agents() {
    let mut cluster = Cluster::new();
    ["n1", "n2", "n3"].into_iter().for_each(|name| cluster.start(name, &["--expect", "3"]));
    let others = format!("{},{}", cluster.addr("n2"), cluster.addr("n3"));
    assert_eq!(cluster.run_via("n1", &["join", &others]).ok().lines().count(), 2);
    cluster.wait_group(3, 0);
}

#[test]
fn failed_join_gives_its_reason_and_adds_no_member() {
    let mut cluster = Cluster::of(1);
    cluster.start("n2", &["--bootstrap"]);
    cluster.run_via("n2", &["append", "x", "--timeout", "50s"]).ok();
    let foreign = Cluster::of(1);
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    for (addr, code, why) in [
        (silent.local_addr().unwrap(), 3, "answer"),
        (foreign.addr("n1"), 4, "trust"),
        (cluster.addr("n2"), 10, "another log"),
        (cluster.addr("n1"), 1, "this agent"),
    ] {
        let output = cluster.run_via("n1", &["join", &addr.to_string()]);
        assert!(output.one_error(code).contains(why), "{}", output.err);
    }
    assert_eq!(cluster.members("n1").unwrap().len(), 1);
}
