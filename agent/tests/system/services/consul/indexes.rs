//! The indexes of nodes, services and checks, and the spelling of their headers.

use super::{block, expect, get, index, put, register, start};
use serde_json::json;
use std::io::{Read, Write};
use std::net::TcpStream;

#[test]
fn index_of_an_object_changes_only_with_it_and_that_of_a_check_also_with_its_instance() {
    let (cluster, api) = start();
    let web = |port: u16| json!({"Name": "web", "Port": port, "Check": {"TTL": "1h"}});
    expect(register(&api, web(1)), 200, "");
    let indexes = |field: &str| {
        let entry = &get(&api, "health/service/web")[0];
        assert_eq!(get(&api, "catalog/service/web")[0][field], entry["Service"][field]);
        [&entry["Node"], &entry["Checks"][0], &entry["Service"], &entry["Checks"][1]]
            .map(|it| it[field].as_u64().unwrap())
    };
    let (created, mut before) = (indexes("CreateIndex"), indexes("ModifyIndex"));
    assert!(created.iter().chain(&before).all(|index| (1..10_u64.pow(14)).contains(index)), "{created:?}");
    // Returns which of the node, its gossip check, the service and its check have a higher index.
    let mut changed = || {
        let now = indexes("ModifyIndex");
        let previous = std::mem::replace(&mut before, now);
        [0, 1, 2, 3].map(|at| now[at] > previous[at])
    };

    expect(register(&api, json!({"Name": "web", "ID": "x"})), 200, "");
    expect(register(&api, web(1)), 200, "");
    assert_eq!(changed(), [false; 4]);
    let mut with_default_weights = web(1);
    with_default_weights["Weights"] = json!({"Passing": 1, "Warning": 1});
    expect(register(&api, with_default_weights), 200, "");
    assert_eq!(changed(), [false; 4]);
    expect(put(&api, "agent/check/pass/service:web", ""), 200, "");
    assert_eq!(changed(), [false, false, false, true]);
    let traefik = block(&cluster, &api, "health/state/any?stale");
    expect(register(&api, web(2)), 200, "");
    assert_eq!(changed(), [false, false, true, true]);
    expect(traefik.join().unwrap(), 200, "service:web");
    assert_eq!(indexes("CreateIndex"), created);
}

#[test]
fn headers_are_spelled_as_by_consul_and_an_index_of_version_0_1_4_does_not_block() {
    let (_cluster, api) = start();
    let released = index(&api, "catalog/services") * 100;
    let mut stream = TcpStream::connect(api.addr).unwrap();
    let headers = format!("Host: localhost\r\nX-Consul-Token: {}\r\nConnection: close", api.token.unwrap());
    write!(stream, "GET /v1/catalog/services?index={released}&wait=10m HTTP/1.1\r\n{headers}\r\n\r\n").unwrap();
    stream.set_read_timeout(Some(crate::harness::cluster::WAIT_TIMEOUT)).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    for name in ["X-Consul-Index", "X-Consul-Knownleader", "X-Consul-Lastcontact", "Content-Type"] {
        assert!(response.contains(&format!("\r\n{name}: ")), "{response}");
    }
}
