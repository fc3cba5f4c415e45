//! What all routes have in common: tokens, origins, parameters, limits and the OpenAPI document.

use crate::harness::api::{API, Api, addr_in, cluster_of, token};
use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::program::Program;
use quorate_protocol::limits::CLIENT_READERS_MAX;
use rustix::process::{Resource, Rlimit};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::Stdio;

const APPEND: [&str; 2] = ["--role", "append"];

#[test]
fn openapi_document_in_the_manual_is_current() {
    let printed = Cluster::new().command(&["generate", "openapi"]).output().unwrap().stdout;
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/openapi.json");
    assert!(std::fs::read(path).unwrap() == printed, "docs/openapi.json is not the document that is served");
}

#[test]
fn invalid_requests_get_a_problem() {
    let cluster = cluster_of(1);
    let token = token(&cluster, "app", &APPEND);
    let api = Api::at(&cluster, "n1", &token);
    let anonymous = Api::new(api.addr, None);
    for probe in ["/livez", "/readyz", "/writez"] {
        assert!(first_line(&api, &format!("GET {probe} HTTP/1.1")).0.contains("200"));
    }
    assert!(first_line(&api, "GET /v1/openapi.json HTTP/1.1").0.contains("400"));
    assert!(first_line(&api, "GET /v1/openapi.json HTTP/1.0").0.contains("200"));
    api.send("PUT", "/v1/kv?key=a", &[("Content-Range", "bytes 1-1/2")], b"x").problem(400, "usage");
    let open_producer = |body| Api::new(api.addr, Some(&token)).post("/v1/producers/open?name=p", body);
    open_producer("\u{feff} {\n \"key\": 1}").problem(400, "usage");
    for body in ["{}", " { } ", "null", "text"] {
        open_producer(body).ok();
    }
    assert_eq!(anonymous.get("/v1/openapi.json").ok()["openapi"], "3.1.0");
    let refused = anonymous.get(&format!("/v1/records?token={token}"));
    refused.problem(401, "not_authorised");
    for (name, value) in [
        ("www-authenticate", "Bearer"),
        ("cache-control", "no-store"),
        ("x-content-type-options", "nosniff"),
        ("cross-origin-resource-policy", "same-origin"),
    ] {
        assert_eq!(refused.header(name), Some(value));
    }
    anonymous.send("GET", "/v1/records", &[("Authorization", &format!("bearer  {token}"))], b"").ok();
    anonymous.send("GET", "/v1/records", &[("Authorization", &token)], b"").problem(401, "not_authorised");
    assert_eq!(
        api.send("GET", "/v1/records", &[("Origin", "http://a.test")], b"").header("access-control-allow-origin"),
        None
    );

    assert!(
        !api.get(&format!("/v1/records?offset={token}")).problem(400, "usage").to_string().contains(&token[12..40])
    );
    api.get("/v1/records/orders").problem(404, "not_found");
    let wrong_method = api.send("DELETE", "/v1/records", &[], b"");
    wrong_method.problem(405, "usage");
    assert!(wrong_method.header("allow").unwrap().contains("POST"));
    for query in ["straem=a", "stream=a&stream=b", "key=%FF", "header=a", "timeout=0", "timeout=1h", "expect_next=-1"] {
        assert_eq!(api.post(&format!("/v1/records?{query}"), "x").problem(400, "usage")["outcome"], "not_applied");
    }
    let unread = api.send("POST", "/v1/records", &[("Content-Encoding", "gzip")], b"x");
    unread.problem(400, "usage");
    assert_eq!(
        (unread.header("connection"), api.post("/v1/records/batch", "x").header("connection")),
        (Some("close"), None)
    );
    api.send("POST", "/v1/records", &[("If-Match", "*")], b"x").problem(400, "usage");
    assert_eq!(api.get("/v1/records").ok()["records"], serde_json::json!([]));
}

/// Sends the head of a request, and returns the first line of the response.
fn first_line(api: &Api, head: &str) -> (String, TcpStream) {
    let mut socket = TcpStream::connect(api.addr).unwrap();
    write!(socket, "{head}\r\n\r\n").unwrap();
    let mut line = String::new();
    BufReader::new(&socket).read_line(&mut line).unwrap();
    (line, socket)
}

/// Sends the head of `request`, which announces a body of `length` bytes.
fn announce_to(api: &Api, request: &str, length: usize) -> (String, TcpStream) {
    let head = format!("Authorization: Bearer {}\r\nContent-Length: {length}", api.token.as_ref().unwrap());
    first_line(api, &format!("{request} HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\n{head}"))
}

fn announce(api: &Api, length: usize) -> (String, TcpStream) {
    announce_to(api, "POST /v1/records/batch", length)
}

#[test]
fn roles_and_limits_are_checked_before_the_work() {
    let cluster = cluster_of(1);
    let [admin, reader] = ["admin", "read"]
        .map(|role| Api::at(&cluster, "n1", &token(&cluster, &format!("app-{role}"), &["--role", role])));
    for (request, limit) in [
        ("POST /v1/records", 1 << 20),
        ("POST /v1/records/batch", 8 << 20),
        ("PUT /v1/kv?key=a", 512 << 10),
        ("POST /v1/events?name=a", 64 << 10),
    ] {
        assert!(announce_to(&admin, request, limit).0.contains("100 Continue"), "{request}");
        assert!(announce_to(&admin, request, limit + 1).0.contains("413"), "{request}");
        assert!(announce_to(&reader, request, 1).0.contains("403"), "{request}");
    }
    let large = "x".repeat(500 << 10);
    let transaction = |operation: &str, count| format!(r#"{{"then":[{}]}}"#, vec![operation; count].join(","));
    for (path, body, limit) in [
        ("records/batch", format!(r#"{{"value":"{large}{large}{large}"}}"#), "1048576"),
        ("records/batch", format!(r#"{{"value":"{large}"}}"#).repeat(9), "4259904"),
        ("records/batch", r#"{"value":1}"#.repeat(16_385), "16384"),
        ("kv/txn", transaction("{}", 100_000), "128 operations, this has 100000"),
        ("kv/txn", transaction(&format!(r#"{{"put":"a","value":"{large}{large}"}}"#), 1), "524288"),
        ("kv/txn", transaction(&format!(r#"{{"put":"a","value":"{large}"}}"#), 9), "4194304"),
    ] {
        let problem = admin.post(&format!("/v1/{path}"), body).problem(413, "usage");
        assert!(problem["detail"].as_str().unwrap().contains(limit), "{problem}");
    }
    assert_eq!(admin.get("/v1/records").ok()["records"], serde_json::json!([]));
}

#[test]
fn events_have_no_character_at_which_a_line_reader_splits() {
    let cluster = cluster_of(1);
    let api = Api::at(&cluster, "n1", &token(&cluster, "app", &APPEND));
    for value in ["a\u{2028}b\u{85}é", "[\"\u{2029}\"]"] {
        api.post("/v1/records", value).ok();
    }
    let (mut socket, token) = (TcpStream::connect(api.addr).unwrap(), api.token.unwrap());
    write!(socket, "GET /v1/records/follow?offset=start HTTP/1.0\r\nAuthorization: Bearer {token}\r\n\r\n").unwrap();
    let lines = BufReader::new(socket).lines().map(Result::unwrap);
    let events: String = lines.filter(|line| line.contains("\"value\"")).take(2).collect();
    assert!(events.contains(r#""a\u2028b\u0085é""#) && events.contains(r#"["\u2029"]"#), "{events}");
}

#[test]
fn identity_at_its_limits_is_refused_and_others_are_served() {
    let cluster = cluster_of(1);
    let [api, same, other] =
        ["app", "app", "other"].map(|name| Api::at(&cluster, "n1", &token(&cluster, name, &APPEND)));
    assert!(announce(&Api::new(api.addr, Some("wrong")), 10).0.contains("401"), "the token is checked before the body");
    assert!(announce(&api, (8 << 20) + 1).0.contains("413"));
    let uploads: Vec<_> = (0..4).map(|_| announce(&api, 8 << 20)).collect();
    assert!(uploads.iter().all(|(line, _)| line.contains("100 Continue")));
    assert_eq!(same.post("/v1/records?timeout=100ms", "x").problem(429, "busy")["outcome"], "not_applied");
    other.post("/v1/records", "x").ok();
    drop(uploads);
    let start_chunked = |_| {
        let mut socket = TcpStream::connect(api.addr).unwrap();
        let head = format!("Authorization: Bearer {}\r\nTransfer-Encoding: chunked", api.token.as_ref().unwrap());
        write!(socket, "POST /v1/records HTTP/1.1\r\nHost: localhost\r\n{head}\r\n\r\n11000\r\n").unwrap();
        socket.write_all(&[0; 0x11000]).map(|()| socket).unwrap()
    };
    let _small_uploads: Vec<_> = (0..8).map(start_chunked).collect();
    same.post("/v1/records?timeout=5s", "x").ok();

    let follow = |api: &Api| api.events("/v1/records/follow?offset=end", &[]);
    // These sockets need less memory than the connections of an `Api`.
    let follow_raw = |_| {
        let mut socket = TcpStream::connect(api.addr).unwrap();
        let head = format!("Host: localhost\r\nAuthorization: Bearer {}", api.token.as_ref().unwrap());
        socket.write_all(format!("GET /v1/records/follow?offset=end HTTP/1.1\r\n{head}\r\n\r\n").as_bytes()).unwrap();
        let mut status = [0; 12];
        std::io::Read::read_exact(&mut socket, &mut status).unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
        socket
    };
    let limit = rustix::process::getrlimit(Resource::Nofile);
    rustix::process::setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
    let mut followers: Vec<_> = (0..CLIENT_READERS_MAX).map(follow_raw).collect();
    assert_eq!(follow(&same).unwrap_err().header("retry-after"), Some("1"));
    same.get("/v1/records").problem(429, "busy");
    follow(&other).unwrap();
    followers.pop();
    wait_until("a closed stream is no longer counted", || follow(&same).ok());
}

#[test]
fn streams_and_waits_end_with_their_token() {
    let cluster = cluster_of(1);
    let revoked = Api::at(&cluster, "n1", &token(&cluster, "revoked", &APPEND));
    let events = revoked.events("/v1/records/follow", &[]).unwrap();
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| revoked.get("/v1/records?wait=60"));
        cluster.retry_on("n1", &["revoke", "revoked", "--yes"]);
        waiting.join().unwrap().problem(401, "not_authorised");
    });
    assert_eq!(events.last().unwrap().data["detail"], "the token was revoked");

    let brief = Api::at(&cluster, "n1", &token(&cluster, "brief", &["--role", "read", "--ttl", "5s"]));
    let problem = brief.events("/v1/records/follow", &[]).map_or_else(|late| late.json(), |it| it.last().unwrap().data);
    assert_eq!(problem["status"], 401, "{problem}");
}

#[test]
fn dev_agent_refuses_other_sites() {
    let mut cluster = Cluster::new();
    let mut command =
        cluster.command(&["agent", "--dev", "--bind", "127.0.0.1:0", "--api-origin", "http://localhost:3000"]);
    command.args(API).arg("--data").arg(cluster.data("dev"));
    cluster.spawn("dev", command).unwrap();
    let api = Api::new(wait_until("the API is served", || addr_in(&cluster.log("dev"))), None);
    let own = format!("http://{}", api.addr);
    let post = |header| api.send("POST", "/v1/records", &[header], b"x");
    for header in
        [("Origin", "http://localhost:1"), ("Origin", "null"), ("Host", "rebound.test"), ("Host", "localhost.test")]
    {
        post(header).problem(403, "not_authorised");
    }
    assert_eq!(post(("Origin", &own)).ok()["first"], 0);
    post(("Host", "[::1]:80")).ok();
    let allowed = post(("Origin", "http://localhost:3000"));
    assert_eq!((allowed.status, allowed.header("access-control-allow-origin")), (200, Some("http://localhost:3000")));
    assert!(allowed.header("access-control-expose-headers").unwrap().contains("etag"));
    Api::new(api.addr, Some("wrong")).get("/v1/records").problem(401, "not_authorised");
}

#[test]
fn console_command_serves_the_api_with_its_own_token() {
    let mut cluster = Cluster::of(1);
    let name = &cluster.running()[0];
    let (printed, certs) = (cluster.path("url"), cluster.client_certs("viewer", quorate_certs::Role::Read));
    let mut command = cluster.command_via(name, &certs, &["console"]);
    let _console = Program::start(command.stdout(std::fs::File::create(&printed).unwrap()).stderr(Stdio::null()));
    let url = wait_until("it prints a URL", || std::fs::read_to_string(&printed).ok().filter(|it| it.ends_with('\n')));
    let (addr, token) = url.trim().strip_prefix("http://").unwrap().split_once("/console#token=").unwrap();
    let api = Api::new(addr.parse().unwrap(), Some(token));
    let mut events = api.events("/v1/records/follow", &[]).unwrap();
    cluster.run_via(name, &["append", "hello", "--format", "json"]).json();
    assert_eq!(events.nth(1).unwrap().data["value"], "hello");
    api.post("/v1/records", "x").problem(403, "not_authorised");
    Api::new(api.addr, None).get("/v1/records").problem(401, "not_authorised");
    assert_eq!(Api::new(api.addr, None).get("/console").status, 200);
    assert_eq!(api.get("/readyz").status, 200);
    cluster.kill(name);
    api.get("/readyz").problem(503, "unreachable");
    assert_eq!(api.get("/livez").status, 200);
}
