//! Tests service discovery with real agents: services are visible from every agent and through DNS, and disappear as
//! soon as they fail. Also tests the HTTP endpoints.

use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use quorate::services::ServiceState;
use serde_json::Value;
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};

/// Returns a listener that acts as a healthy service until it is dropped, and its address.
fn service() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

/// Returns the address that follows `prefix` in the agent's log. The port is chosen by the operating system.
fn logged_address(cluster: &Cluster, name: &str, prefix: &str) -> SocketAddr {
    let log = cluster.wait_log(name, &[prefix]);
    let (_, rest) = log.split_once(prefix).unwrap();
    rest.split_whitespace().next().unwrap().parse().unwrap()
}

/// Sends an HTTP request and returns the response's status, content type and body.
fn get(addr: SocketAddr, method: &str, path: &str, accept: &str) -> (u16, String, String) {
    let mut stream = TcpStream::connect(addr).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    write!(stream, "{method} {path} HTTP/1.1\r\nhost: x\r\naccept: {accept}\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    let kind = head.lines().find_map(|line| line.strip_prefix("content-type: ")).unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), kind.to_owned(), body.to_owned())
}

fn query_dns(addr: SocketAddr, name: &str, kind: RecordType) -> Message {
    let mut question = Message::query();
    question.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    socket.send_to(&question.to_vec().unwrap(), addr).unwrap();
    let mut response = [0; 4096];
    let length = socket.recv(&mut response).unwrap();
    Message::from_vec(&response[..length]).unwrap()
}

#[test]
fn only_healthy_service_instances_are_discoverable() {
    let mut cluster = Cluster::new();
    let (web_1, at_1) = service();
    let (web_2, at_2) = service();
    let seen = cluster.path("seen");
    let handler = format!(
        "service-failed:web,service-back:web=while read it; do echo \"$QUORATE_EVENT $it\" >> {}; done",
        seen.display()
    );
    let service_spec = |at: &str| format!("web={at}");
    cluster.start("n1", &["--bootstrap", "--service", &service_spec(&at_1)]);
    let seed = cluster.addr("n1").to_string();
    cluster.start("n2", &["--join", &seed, "--service", &service_spec(&at_2)]);
    cluster.start("n3", &["--join", &seed, "--dns", "127.0.0.1:0", "--event-handler", &handler]);
    let instances = |cluster: &Cluster, at: &str, name: &str| {
        let output = cluster.run_via(at, &["services", name, "--all", "--format", "json"]).json();
        let all = output["services"].as_array().unwrap().clone();
        all.into_iter()
            .map(|s| (s["address"].as_str().unwrap().to_owned(), s["state"].as_str().unwrap().to_owned()))
            .collect::<Vec<_>>()
    };
    let mut both = [(at_1.clone(), "healthy".to_owned()), (at_2.clone(), "healthy".to_owned())];
    both.sort();
    for name in ["n1", "n2", "n3"] {
        wait_until("it knows both", || {
            let mut all = instances(&cluster, name, "web");
            all.sort();
            (all == both).then_some(())
        });
    }
    let dns = logged_address(&cluster, "n3", "DNS queries for services are answered at ");
    let srv = query_dns(dns, "web.service.quorate.", RecordType::SRV);
    assert_eq!((srv.response_code, srv.answers.len(), srv.additionals.len()), (ResponseCode::NoError, 2, 1));

    // The events of an agent's services wait for that of its join, so they can be later than the list.
    wait_until("the handler knows both", || {
        (fs::read_to_string(&seen).unwrap_or_default().matches("service-back").count() == 2).then_some(())
    });

    // One instance stops and disappears from every agent, then comes back.
    drop(web_1);
    for name in ["n1", "n2", "n3"] {
        let line = || cluster.run_via(name, &["services", "web"]).ok().to_owned();
        let left = wait_until("it is gone", || Some(line()).filter(|text| !text.contains(&at_1)));
        assert!(left.contains(&at_2) && left.starts_with("SERVICE"), "{left}");
    }
    let all = cluster.run_via("n3", &["services", "web", "--all"]).ok().to_owned();
    assert!(
        all.lines().any(|line| line.contains(&at_1) && line.contains("failing") && line.contains("refused")),
        "{all}"
    );
    let web_1 = TcpListener::bind(&at_1).unwrap();
    wait_until("it is back", || {
        instances(&cluster, "n2", "web").iter().all(|(_, state)| state == "healthy").then_some(())
    });

    // When the other instance's agent dies, that instance is reported as lost.
    cluster.kill("n2");
    wait_until("it is lost", || {
        instances(&cluster, "n3", "web").contains(&(at_2.clone(), "lost".to_owned())).then_some(())
    });
    drop((web_1, web_2));
    wait_until("it works nowhere", || {
        (query_dns(dns, "web.service.quorate.", RecordType::A).response_code == ResponseCode::NXDomain).then_some(())
    });
    let error = cluster.run_via("n3", &["services", "web"]);
    assert!(error.one_error(8).contains("has no healthy instance"), "{}", error.one_error(8));
    let handler_output = wait_until("the handler has run", || {
        let handler_output = fs::read_to_string(&seen).unwrap_or_default();
        (handler_output.lines().filter(|line| line.starts_with("service-failed")).count() >= 3)
            .then_some(handler_output)
    });
    let back = handler_output.lines().filter(|line| line.starts_with("service-back")).count();
    assert_eq!(back, 3, "{handler_output}");
    assert!(
        handler_output.contains(&format!("service-failed web\t{at_2}\tn2\tagent n2 has failed")),
        "{handler_output}"
    );
}

#[test]
fn service_subscription_sees_changes_from_config_reload() {
    let mut cluster = Cluster::new();
    let (_web, at) = service();
    let file = cluster.path("agent.toml");
    let service_spec =
        |name: &str| format!("[[service]]\nname = \"{name}\"\naddress = \"{at}\"\ntags = {{ role = \"main\" }}\n");
    fs::write(&file, service_spec("web")).unwrap();
    cluster.start("n1", &["--bootstrap", "--config", file.to_str().unwrap()]);
    let mut lists = cluster.block_on(cluster.client("n1").follow_services(None)).unwrap();
    let mut until = |name: &str, state| {
        cluster.block_on(async {
            loop {
                let next = tokio::time::timeout(WAIT_TIMEOUT, lists.next()).await.expect("in time").unwrap().unwrap();
                if next.len() == 1 && next[0].name == name && next[0].state == state {
                    return next[0].clone();
                }
            }
        })
    };
    assert_eq!(until("web", ServiceState::Healthy).tags["role"], "main");
    fs::write(&file, service_spec("shop")).unwrap();
    cluster.signal("n1", "HUP");
    until("shop", ServiceState::Healthy);
}

#[test]
fn http_serves_only_health_and_metrics_endpoints() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap", "--http", "127.0.0.1:0"]);
    let seed = cluster.addr("n1").to_string();
    cluster.start("n2", &["--join", &seed, "--service", "web=:1"]);
    cluster.start("n3", &["--join", &seed]);
    cluster.wait_group(3, 0);
    cluster.run_via("n1", &["append", "x"]).ok();
    let http = logged_address(&cluster, "n1", "metrics and health are served at http://");
    let health = |path: &str| get(http, "GET", path, "*/*");
    for path in ["/livez", "/readyz", "/writez"] {
        let (status, _, body) = health(path);
        assert_eq!(status, 200, "{path}: {body}");
        assert!(body.ends_with('\n') && body.len() > 10, "{body}");
    }
    let (status, kind, page) = health("/metrics");
    assert_eq!((status, kind.as_str()), (200, "text/plain; version=0.0.4; charset=utf-8"));
    for line in
        ["quorate_members{state=\"alive\"} 3", "quorate_appends_total{result=\"acked\"} 1", "quorate_raft_has_leader 1"]
    {
        assert!(page.lines().any(|actual| actual.strip_suffix(".0").unwrap_or(actual) == line), "{line}:\n{page}");
    }
    let (_, kind, page) = get(http, "GET", "/metrics", "application/openmetrics-text; version=1.0.0");
    assert!(kind.starts_with("application/openmetrics-text") && page.ends_with("# EOF\n"), "{kind}");
    assert_eq!(health("/v1/log").0, 404);
    assert_eq!(get(http, "POST", "/metrics", "*/*").0, 405);
    // A clean shutdown withdraws the agent's service. The service's metric series remains, with a healthy count of 0,
    // so that an alert can fire.
    let series = || health("/metrics").2.lines().filter(|line| line.starts_with("quorate_services{")).count();
    wait_until("the service is listed", || (series() == 2).then_some(()));
    cluster.stop("n2");
    wait_until("only the healthy count of 0 remains", || (series() == 1).then_some(()));
    // Without a quorum, the agent is live and ready but not writable.
    cluster.kill("n3");
    let unwritable =
        wait_until("nothing can be appended", || Some(health("/writez")).filter(|(status, ..)| *status == 503));
    assert!(unwritable.2.contains("leader") || unwritable.2.contains("quorum"), "{}", unwritable.2);
    assert_eq!((health("/livez").0, health("/readyz").0), (200, 200));
    let overview: Value = cluster.run_via("n1", &["status", "--format", "json"]).json();
    assert_eq!(overview["leader"], Value::Null);
}

#[test]
fn invalid_service_or_http_address_is_rejected_with_reason() {
    let cluster = Cluster::new();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = taken.local_addr().unwrap().to_string();
    for (args, expected) in [
        (["--http", "db.example:1"], "is a name"),
        (["--service", "web=8080"], "write the port as :8080"),
        (["--service", "web=:8080/a b"], "no path"),
    ] {
        let args = [&args[..], &["--format", "json"]].concat();
        let output = crate::harness::output::CommandOutput::run(&mut cluster.agent_command("n1", "127.0.0.1:0", &args))
            .json_error(2);
        assert!(output["message"].as_str().unwrap().contains(expected), "{output}");
    }
    for (args, expected) in [(["--service", "a=:1,a=:1"], "given twice"), (["--http", &addr], "choose another port")] {
        let output = crate::harness::output::CommandOutput::run(&mut cluster.agent_command("n1", "127.0.0.1:0", &args));
        // The agent briefly waits for the port to become free, so check only the last line.
        let last = output.err.lines().last().unwrap_or_default();
        assert!(
            output.code == 78 && last.starts_with("error: ") && last.contains(expected),
            "{args:?}: {}",
            output.err
        );
    }
}
