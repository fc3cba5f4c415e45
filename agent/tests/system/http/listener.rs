//! Tests the API's port: its settings, the limits on connections, and its shutdown.

use crate::harness::api::addr_in;
use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::http::port::{Raw, api_addr, api_token, connect_http2, get};
use http_body_util::BodyExt;
use quorate::config::Config;
use quorate::record::Record;
use quorate::server::Agent;
use quorate_certs::{AgentName, ApiHost, ApiSubject, Validity};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// Starts the only agent of a cluster. Returns the address of its API, and the header with a token.
fn start(cluster: &mut Cluster, args: &[&str]) -> (SocketAddr, String) {
    cluster.start("n1", &[&["--bootstrap", "--api", "0"], args].concat());
    (api_addr(cluster, "n1"), format!("Authorization: Bearer {}\r\n", api_token(cluster, "n1")))
}

/// Starts the only agent of a cluster with TLS. Returns the address of its API, and its `ca.pem`.
fn start_with_tls(cluster: &mut Cluster) -> (SocketAddr, PathBuf) {
    let subject =
        ApiSubject { name: AgentName::new("api").unwrap(), hosts: vec![ApiHost::Ip(Ipv4Addr::LOCALHOST.into())] };
    let dir = cluster.authority().issue_api_to(&subject, Validity::default(), &cluster.path("")).unwrap();
    cluster.start("n1", &["--bootstrap", "--api", "0", "--api-certs", dir.to_str().unwrap()]);
    (api_addr(cluster, "n1"), dir.join("ca.pem"))
}

/// Appends more than the buffers between an agent and its client can hold.
fn fill_log(cluster: &Cluster) {
    let client = cluster.client("n1");
    for _ in 0..32 {
        cluster.block_on(client.append(&[Record::of("x".repeat(512 << 10))])).unwrap();
    }
}

#[test]
fn port_alone_means_loopback() {
    let parse = |text: &str| Config::parse(text, "config.toml").unwrap().api.map(|addr| addr.to_string());
    for text in ["api = 7381", "api = \"7381\"", "api = \"localhost:7381\""] {
        assert_eq!(parse(text).as_deref(), Some("127.0.0.1:7381"), "{text}");
    }
    assert_eq!(parse("api = \":7381\"").as_deref(), Some("[::]:7381"));
    assert_eq!(parse("api = \"\""), None);
    assert!(Config::parse("api = 70000", "config.toml").is_err());
}

#[test]
fn origins_are_validated_and_written_as_browsers_send_them() {
    let parse = |origin: &str| Config::parse(&format!("api_origin = [{origin:?}]"), "config.toml");
    for (given, sent) in [
        ("HTTPS://App.Example.com:443/", "https://app.example.com"),
        ("http://localhost:80", "http://localhost"),
        ("http://localhost:0443", "http://localhost:443"),
        ("http://[0:0::1]:3000", "http://[::1]:3000"),
        ("tauri://localhost", "tauri://localhost"),
    ] {
        assert_eq!(parse(given).unwrap().api_origin, [sent]);
    }
    for (given, reason) in [
        ("*", "wildcard"),
        ("https://*.example.com", "wildcard"),
        ("null", "no scheme"),
        ("localhost:3000", "no scheme"),
        ("https://example.com/app", "more than a scheme"),
        ("https://user@example.com", "more than a scheme"),
        ("https://example.com:https", "no valid port"),
        ("https://", "no valid host"),
        ("https://bücher.example", "Punycode"),
        ("file:///index.html", "is a file"),
    ] {
        let error = parse(given).unwrap_err().to_string();
        assert!(error.contains(reason), "{given}: {error}");
    }

    let mut cluster = Cluster::new();
    let (addr, token) = start(&mut cluster, &["--api-origin", "http://a.example,HTTPS://B.example:443/"]);
    let from =
        |origin| Raw::connect(addr).request("GET /v1/status", &format!("{token}Origin: {origin}\r\n")).response();
    assert!(from("https://b.example").contains("access-control-allow-origin: https://b.example\r\n"));
    assert!(!from("https://c.example").contains("access-control-allow-origin"));
}

#[test]
fn unusable_address_is_refused_at_startup() {
    let cluster = Cluster::new();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let refusal = |args: &[&str]| {
        let output = CommandOutput::run(&mut cluster.agent_command("n1", "127.0.0.1:0", args));
        assert_eq!(output.code, 78, "{}", output.err);
        output.err
    };
    assert!(refusal(&["--api", &port]).contains(&format!("--api 127.0.0.1:{port} cannot be used")));
    assert!(refusal(&["--api", "0.0.0.0:0"]).contains("quorate certs issue api n1-api --ip ADDRESS"));
    assert!(refusal(&["--api", "0", "--api-certs", "/nonexistent"]).contains("/nonexistent/cert.pem is missing"));
    assert!(cluster.run(&["agent", "--dev", "--api", "192.0.2.1:1"]).err.contains("--dev listens on loopback only"));
}

#[test]
fn dev_agent_stays_on_loopback_and_says_who_can_append() {
    let mut cluster = Cluster::new();
    let command = cluster.command(&["agent", "--dev", "--bind", "127.0.0.1:0", "--api", ":0"]);
    cluster.spawn("dev", command).unwrap();
    cluster.wait_log("dev", &["the HTTP API is served at http://127.0.0.1:"]);
    cluster.wait_log("dev", &["all users of this machine can read and append"]);
}

#[test]
fn embedded_agent_reports_its_port_and_closes_it() {
    let cluster = Cluster::new();
    let any_port = (Ipv4Addr::LOCALHOST, 0).into();
    let (data, certs) = (Some(cluster.data("n1")), Some(cluster.certs("n1")));
    let config = Config { data, certs, bind: any_port, bootstrap: true, api: Some(any_port), ..Config::default() };
    let agent = Agent::from_config(&config).unwrap();
    let mut connection = Raw::connect(agent.api().unwrap());
    assert_eq!(connection.request("GET /v1/status", "").status(), 401);
    drop(agent);
    assert_eq!(connection.read_until_closed(), "");
}

#[test]
fn oversized_head_and_unread_body_get_their_refusal() {
    let mut cluster = Cluster::new();
    let (addr, token) = start(&mut cluster, &[]);
    let with_head =
        |bytes| Raw::connect(addr).request("GET /v1/status", &format!("{token}X: {}\r\n", "x".repeat(bytes))).status();
    assert_eq!([63 << 10, 64 << 10, 8 << 20].map(with_head), [200, 431, 431]);

    // Like Python's clients, this one reads only after it has sent everything.
    let body = "x".repeat(32 << 20);
    let length = format!("Content-Length: {}\r\n", body.len());
    assert_eq!(Raw::connect(addr).request("POST /v1/records", &length).send(&body).status(), 401);
    assert_eq!(Raw::connect(addr).request("POST /v1/records", &(token + &length)).send(&body).status(), 413);
}

#[test]
fn connections_without_a_token_are_evicted_first_and_then_idle_ones() {
    let mut cluster = Cluster::new();
    let agent = cluster.agent_command("n1", "127.0.0.1:0", &["--bootstrap", "--api", "0"]);
    let mut limited = Command::new("sh");
    limited.args(["-c", "ulimit -n 256 && exec \"$0\" \"$@\""]).arg(agent.get_program()).args(agent.get_args());
    for (key, value) in agent.get_envs() {
        match value {
            Some(value) => limited.env(key, value),
            None => limited.env_remove(key),
        };
    }
    cluster.spawn("n1", limited).unwrap();
    cluster.wait_log("n1", &["allows the HTTP API 32 connections"]);
    let (addr, token) = (api_addr(&cluster, "n1"), format!("Authorization: Bearer {}\r\n", api_token(&cluster, "n1")));
    let served = || {
        let mut connection = Raw::connect(addr);
        assert_eq!(connection.request("GET /v1/status", &token).status(), 200);
        connection
    };

    let (mut oldest, mut refused) = (served(), Raw::connect(addr));
    assert_eq!(refused.request("GET /v1/status", "Authorization: Bearer wrong\r\n").status(), 401);
    let silent: Vec<_> = (0..300).map(|_| Raw::connect(addr)).collect();
    served().request("POST /v1/records", &format!("{token}Content-Length: 1\r\n")).send("x").response();
    cluster.wait_log("n1", &["the API port is at its limit of 32 connections", "shown no token"]);
    refused.0.set_nonblocking(true).unwrap();
    assert_eq!(refused.0.read(&mut [0]).unwrap(), 0, "it was closed before the newer connection was served");
    assert_eq!(oldest.request("GET /v1/status", &token).status(), 200);
    assert!(!cluster.log("n1").contains("cannot accept"));
    drop(silent);

    // Without the closing of idle connections, the last of these would wait for the idle timeout.
    let mut follower = served();
    assert_eq!(follower.request("GET /v1/records/follow?offset=end", &token).status(), 200);
    let _idle: Vec<_> = (0..40).map(|_| served()).collect();
    assert_eq!(oldest.read_until_closed(), "");
    served().request("POST /v1/records", &format!("{token}Content-Length: 5\r\n")).send("later").response();
    let mut received = Vec::new();
    while !received.ends_with(b"later") {
        let mut byte = [0];
        follower.0.read_exact(&mut byte).unwrap();
        received.extend(byte);
    }
}

#[test]
fn slow_heads_and_handshakes_time_out_before_idle_connections() {
    let (mut cluster, mut secure) = (Cluster::new(), Cluster::new());
    let ((addr, token), (tls_addr, ca)) = (start(&mut cluster, &[]), start_with_tls(&mut secure));
    let [mut idle, mut second_head, mut silent, mut first_head] = [(); 4].map(|()| Raw::connect(addr));
    let (mut silent_tls, mut handshake) = (Raw::connect(tls_addr), Raw::connect(tls_addr));
    let [mut idle_http2, silent_http2] = [(); 2].map(|()| secure.block_on(connect_http2(tls_addr, &ca, 1 << 20)));
    assert_eq!(secure.block_on(idle_http2.send_request(get("/v1/status", None))).unwrap().status(), 401);
    for connection in [&mut idle, &mut second_head] {
        assert_eq!(connection.request("GET /v1/status", &token).status(), 200);
    }
    handshake.send("\x16\x03\x01");
    first_head.send("GET /v1/status HTTP/1.1\r\n");
    // Further bytes do not extend the timeout.
    wait_until("the connection is closed", || {
        std::thread::sleep(Duration::from_millis(200));
        second_head.0.write_all(b"G").is_err().then_some(())
    });
    for connection in [&mut silent, &mut first_head, &mut silent_tls, &mut handshake] {
        assert_eq!(connection.read_until_closed(), "");
    }
    wait_until("the HTTP/2 connection without a request is closed", || silent_http2.is_closed().then_some(()));
    assert_eq!(idle.request("GET /v1/status", &token).status(), 200);
    assert_eq!(secure.block_on(idle_http2.send_request(get("/v1/status", None))).unwrap().status(), 401);
}

#[test]
fn http2_client_without_a_token_cannot_pile_up_responses() {
    let mut cluster = Cluster::new();
    let (addr, ca) = start_with_tls(&mut cluster);
    let token = api_token(&cluster, "n1");
    let count_responses = |token: Option<&str>| {
        cluster.block_on(async {
            let (mut sender, mut unread) = (connect_http2(addr, &ca, 0).await, Vec::new());
            for _ in 0..40 {
                unread.extend(sender.send_request(get("/v1/status", token)).await);
            }
            unread.len()
        })
    };
    assert_eq!([None, Some(token.as_str())].map(count_responses), [16, 40]);
}

#[test]
fn large_list_waits_until_unread_responses_release_their_memory() {
    const VALUE_BYTES: usize = 512 << 10;
    let mut cluster = Cluster::new();
    let (addr, ca) = start_with_tls(&mut cluster);
    let (token, client) = (api_token(&cluster, "n1"), cluster.client("n1"));
    let put = async || client.kv("default").put("large", vec![0; VALUE_BYTES]).await;
    wait_until("the key is written", || cluster.block_on(put()).ok());
    let records = Vec::from_iter((0..100).map(|n| Record { stream: format!("{n:0128}"), ..Record::of("") }));
    cluster.block_on(async {
        client.append(&records).await.unwrap();
        let mut sender = connect_http2(addr, &ca, 0).await;
        let mut send = |path| sender.send_request(get(path, Some(&token)));
        let mut unread = Vec::new();
        for _ in 0..(32 << 20) / VALUE_BYTES {
            unread.push(send("/v1/kv?key=large").await.unwrap());
        }
        let waiting = send("/v1/streams?timeout=60s");
        // On a busy machine, the list itself may miss so short a timeout.
        assert_ne!(send("/v1/streams?timeout=500ms").await.unwrap().status(), 200);
        assert_eq!(send("/v1/streams?limit=1").await.unwrap().status(), 200);
        drop(unread);
        assert_eq!(waiting.await.unwrap().status(), 200);
    });
}

#[test]
fn stopping_agent_completes_responses_and_outlasts_no_client() {
    let mut cluster = Cluster::new();
    let (addr, token) = start(&mut cluster, &[]);
    fill_log(&cluster);
    let [mut idle, mut follower, mut stalled, mut page, mut silent] = [(); 5].map(|()| Raw::connect(addr));
    assert_eq!(idle.request("GET /v1/status", &token).status(), 200);
    assert_eq!(follower.request("GET /v1/records/follow?offset=end", &token).status(), 200);
    assert_eq!(stalled.request("GET /v1/records/follow?offset=0", &token).status(), 200);
    page.request("GET /v1/records?offset=0", &token).0.peek(&mut [0]).unwrap();
    cluster.signal("n1", "TERM");
    assert_eq!(idle.read_until_closed(), "");
    assert!(page.response().trim_end().ends_with('}'));
    assert!(follower.read_until_closed().ends_with("\r\n0\r\n\r\n"));
    assert_eq!(silent.read_until_closed(), "");
    assert_eq!(cluster.wait_exit("n1"), 0);
}

#[test]
fn port_is_kept_when_the_log_is_reset_to_a_snapshot() {
    let mut cluster = Cluster::of(3);
    let token = format!("Authorization: Bearer {}\r\n", api_token(&cluster, "n1"));
    cluster.stop("n3");
    wait_until("a record is appended", || (cluster.run_via("n1", &["append", "missed"]).code == 0).then_some(()));
    cluster.run_via("n1", &["log", "trim", "--before", "end", "--yes"]).ok();
    for name in ["n1", "n2"] {
        cluster.wait_log(name, &["the log on this disk begins at entry"]);
    }
    cluster.restart("n3", &["--api", "0"]);
    let addrs = wait_until("the agent has restarted with a new log", || {
        Some(cluster.log("n3").lines().filter_map(addr_in).collect::<Vec<_>>()).filter(|addrs| addrs.len() > 1)
    });
    assert_eq!(addrs[0], addrs[1]);
    wait_until("the API serves", || {
        (Raw::connect(addrs[0]).request("GET /v1/records", &token).status() == 200).then_some(())
    });
}

#[test]
#[ignore = "waits for the idle timeout of 75 s"]
fn stalled_and_idle_peers_are_cut_but_slow_ones_are_not() {
    let (mut cluster, mut secure) = (Cluster::new(), Cluster::new());
    let ((addr, token), (tls_addr, ca)) = (start(&mut cluster, &[]), start_with_tls(&mut secure));
    let tls_token = api_token(&secure, "n1");
    fill_log(&cluster);
    fill_log(&secure);
    let send = |sender: &mut hyper::client::conn::http2::SendRequest<_>, path| {
        secure.block_on(sender.send_request(get(path, Some(&tls_token)))).unwrap().into_body()
    };
    let [mut idle_http2, mut busy_http2] = [(); 2].map(|()| secure.block_on(connect_http2(tls_addr, &ca, 64 << 10)));
    secure.block_on(send(&mut idle_http2, "/v1/status").collect()).unwrap();
    let [stalled_stream, mut slow_stream] = [(); 2].map(|()| send(&mut busy_http2, "/v1/records?offset=0"));
    let [mut idle, mut stalled, mut slow] = [(); 3].map(|()| Raw::connect(addr));
    assert_eq!(idle.request("GET /v1/status", &token).status(), 200);
    stalled.request("GET /v1/records?offset=0", &token);
    slow.request("GET /v1/records?offset=0", &(token.clone() + "Connection: close\r\n"));

    let is_open = |stream: &TcpStream| stream.peek(&mut [0]).is_err();
    idle.0.set_nonblocking(true).unwrap();
    for second in 0.. {
        assert!(second < 200, "the idle connections are still open");
        if !is_open(&idle.0) && idle_http2.is_closed() {
            break;
        }
        slow.0.read_exact(&mut [0; 16 << 10]).unwrap();
        secure.block_on(slow_stream.frame()).unwrap().unwrap();
        std::thread::sleep(Duration::from_secs(1));
    }
    assert!(slow.read_until_closed().trim_end().ends_with('}'));
    assert!(secure.block_on(slow_stream.collect()).is_ok());
    assert!(stalled.read_until_closed().len() < 2 << 20);
    assert!(secure.block_on(stalled_stream.collect()).is_err());
}
