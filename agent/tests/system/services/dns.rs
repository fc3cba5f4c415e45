//! Tests the DNS server of a real agent: the names in its zone and protocol conformance.

use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use hickory_proto::op::ResponseCode::{self, FormErr, NXDomain, NoError, NotImp, Refused, ServFail};
use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query};
use hickory_proto::rr::RecordType::{self, A, AAAA, AXFR, NS, SOA, SRV, TXT};
use hickory_proto::rr::{DNSClass, Name, Record};
use std::fmt::Write as _;
use std::fs;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpStream, UdpSocket};

/// Number of instances of the service `many`, chosen so that their SRV records exceed 512 bytes.
const MANY: usize = 20;

/// Returns the address that follows `prefix` in the log of agent `n1`.
pub(crate) fn logged_address(cluster: &Cluster, prefix: &str) -> SocketAddr {
    let log = cluster.wait_log("n1", &[prefix]);
    log.split_once(prefix).unwrap().1.split_whitespace().next().unwrap().parse().unwrap()
}

pub(crate) fn dns_address(cluster: &Cluster) -> SocketAddr {
    logged_address(cluster, "DNS queries for services are answered at ")
}

pub(crate) fn query(name: &str, kind: RecordType) -> Message {
    let mut message = Message::query();
    message.add_query(Query::query(Name::from_labels(name.split('.').map(str::as_bytes)).unwrap(), kind));
    message
}

fn with_edns(mut message: Message, version: u8, payload: u16) -> Message {
    let mut edns = Edns::new();
    edns.set_version(version).set_max_payload(payload).set_dnssec_ok(true);
    message.set_edns(edns);
    message
}

/// Sends `datagrams` and returns the first response. The socket is connected, so it drops responses from other addresses.
fn over_udp(server: SocketAddr, datagrams: &[&[u8]]) -> Message {
    let socket = UdpSocket::bind(if server.is_ipv4() { "127.0.0.1:0" } else { "[::1]:0" }).unwrap();
    socket.connect(server).unwrap();
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    for datagram in datagrams {
        socket.send(datagram).unwrap();
    }
    let mut response = [0; 8192];
    let length = socket.recv(&mut response).unwrap();
    Message::from_vec(&response[..length]).unwrap()
}

pub(crate) fn exchange(server: SocketAddr, message: &Message) -> Message {
    over_udp(server, &[&message.to_vec().unwrap()])
}

pub(crate) fn write_message(stream: &mut TcpStream, message: &Message) -> io::Result<()> {
    let bytes = message.to_vec().unwrap();
    stream.write_all(&[&u16::try_from(bytes.len()).unwrap().to_be_bytes(), bytes.as_slice()].concat())
}

pub(crate) fn read_message(stream: &mut TcpStream) -> io::Result<Message> {
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut bytes = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut bytes)?;
    Ok(Message::from_vec(&bytes).unwrap())
}

fn data(records: &[Record]) -> Vec<String> {
    let mut data: Vec<String> = records.iter().map(|record| record.data.to_string()).collect();
    data.sort();
    data
}

/// Starts an agent with services whose health checks need no listener, and waits until the checks have passed.
fn agent_with_services() -> (Cluster, SocketAddr) {
    let mut config = String::new();
    let mut add_service = |name: &str, address: &str, command: &str, tags: &str| {
        let check = format!("command = \"{command}\"\nevery = \"1m\"\ntimeout = \"30s\"");
        writeln!(config, "[[service]]\nname = \"{name}\"\naddress = \"{address}\"\n{check}\ntags = {{ {tags} }}")
            .unwrap();
    };
    add_service("web", "192.0.2.1:80", "true", r#"Role = "Main", version = "1.2""#);
    add_service("web", "192.0.2.1:81", "true", "");
    add_service("web", "[2001:db8::2]:80", "true", r#"role = "spare""#);
    add_service("web", "192.0.2.3:80", "false", r#"role = "broken""#);
    add_service("down", "192.0.2.4:80", "false", "");
    add_service("xn--bcher-kva", "192.0.2.5:80", "true", "");
    add_service("named", "localhost:5432", "true", "");
    // The host name cannot be resolved: the system resolver rejects a 64-character label without querying a name
    // server.
    add_service("unresolved", &format!("{}.invalid:80", "x".repeat(64)), "true", "");
    for instance in 1..=MANY {
        add_service("many", &format!("198.51.100.{instance}:80"), "true", "");
    }
    let mut cluster = Cluster::new();
    let file = cluster.path("agent.toml");
    fs::write(&file, config).unwrap();
    cluster.start("n1", &["--bootstrap", "--dns", "127.0.0.1:0", "--config", file.to_str().unwrap()]);
    let client = cluster.client("n1");
    wait_until("all services are checked", || {
        let services = cluster.block_on(client.services(None)).ok()?;
        (services.iter().filter(|service| service.state.word() == "healthy").count() == MANY + 6).then_some(())
    });
    let server = dns_address(&cluster);
    (cluster, server)
}

#[test]
fn dns_zone_and_protocol_conform_to_rfcs() {
    let (_cluster, server) = agent_with_services();
    names_have_their_records(server);
    host_names_are_resolved(server);
    invalid_queries_are_rejected(server);
    large_responses_are_truncated_and_complete_over_tcp(server);
}

fn names_have_their_records(server: SocketAddr) {
    const V4: &str = "0 1 80 c0000201.addr.quorate.";
    const V6: &str = "0 1 80 20010db8000000000000000000000002.addr.quorate.";
    let expected: &[(&str, RecordType, ResponseCode, &[&str])] = &[
        ("quorate", SOA, NoError, &["ns.quorate. hostmaster.quorate. 1 3600 600 86400 0"]),
        ("quorate", NS, NoError, &["ns.quorate."]),
        ("ns.quorate", A, NoError, &["127.0.0.1"]),
        ("wEb.SERVICE.quoRate", A, NoError, &["192.0.2.1"]),
        ("web.service.quorate", AAAA, NoError, &["2001:db8::2"]),
        ("_web._tcp.service.quorate", SRV, NoError, &[V6, V4, "0 1 81 c0000201.addr.quorate."]),
        ("c0000201.addr.quorate", A, NoError, &["192.0.2.1"]),
        ("xn--bcher-kva.service.quorate", A, NoError, &["192.0.2.5"]),
        ("N1.node.quorate", A, NoError, &["127.0.0.1"]),
        // Filter by tag value, tag key, or both.
        ("main.web.service.quorate", SRV, NoError, &[V4]),
        ("ROLE.web.service.quorate", SRV, NoError, &[V6, V4]),
        ("role=spare.web.service.quorate", SRV, NoError, &[V6]),
        ("1.2.web.service.quorate", A, NoError, &["192.0.2.1"]),
        ("_web._spare.service.quorate", SRV, NoError, &[V6]),
        // Names that exist but have no record of the queried type, and names that exist only as parents of other names
        // (empty non-terminals).
        ("web.service.quorate", TXT, NoError, &[]),
        ("spare.web.service.quorate", A, NoError, &[]),
        ("n1.node.quorate", AAAA, NoError, &[]),
        ("quorate", A, NoError, &[]),
        ("service.quorate", SOA, NoError, &[]),
        ("node.quorate", A, NoError, &[]),
        ("_tcp.service.quorate", A, NoError, &[]),
        ("_spare.service.quorate", A, NoError, &[]),
        ("2.web.service.quorate", A, NoError, &[]),
        // Names that do not exist.
        ("down.service.quorate", A, NXDomain, &[]),
        ("broken.web.service.quorate", A, NXDomain, &[]),
        ("main.many.service.quorate", A, NXDomain, &[]),
        ("_web._udp.service.quorate", SRV, NXDomain, &[]),
        ("__web._tcp.service.quorate", SRV, NXDomain, &[]),
        ("n2.node.quorate", A, NXDomain, &[]),
        ("00000000.addr.quorate", A, NXDomain, &[]),
        ("00000000000000000000ffff00000000.addr.quorate", A, NXDomain, &[]),
        ("other.host.quorate", A, NXDomain, &[]),
        ("other.quorate", A, NXDomain, &[]),
        ("example.com", A, Refused, &[]),
        ("quorate", AXFR, Refused, &[]),
    ];
    for &(name, kind, code, answers) in expected {
        let request = query(name, kind);
        let response = exchange(server, &request);
        assert_eq!(response.response_code, code, "{name} {kind}");
        assert_eq!(data(&response.answers), answers, "{name} {kind}");
        assert_eq!(response.authoritative, code != Refused, "{name} {kind}");
        let has_soa = response.authorities.iter().any(|record| record.record_type() == SOA);
        assert_eq!(has_soa, answers.is_empty() && code != Refused, "{name} {kind}");
        let mut owners = response.answers.iter().map(|record| &record.name).chain([response.queries[0].name()]);
        assert!(owners.all(|owner| owner.eq_case(request.queries[0].name())), "{response}");
    }
    let glue = exchange(server, &query("web.service.quorate", SRV)).additionals;
    assert_eq!(data(&glue), ["192.0.2.1", "2001:db8::2"]);
}

fn host_names_are_resolved(server: SocketAddr) {
    let resolved = |name| Some(exchange(server, &query(name, A))).filter(|response| response.response_code != ServFail);
    assert_eq!(data(&wait_until("the host is resolved", || resolved("named.service.quorate")).answers), ["127.0.0.1"]);
    let srv = exchange(server, &query("named.service.quorate", SRV));
    assert_eq!(data(&srv.answers), ["0 1 5432 localhost.host.quorate."]);
    assert!(data(&srv.additionals).contains(&"127.0.0.1".to_owned()), "{srv}");
    assert_eq!(data(&resolved("localhost.host.quorate").unwrap().answers), ["127.0.0.1"]);
    assert_eq!(resolved("unresolved.service.quorate"), None);
    assert_eq!(resolved("invalid.host.quorate").unwrap().response_code, NoError);
}

fn invalid_queries_are_rejected(server: SocketAddr) {
    let web = || query("web.service.quorate", A);
    let response = exchange(server, &with_edns(web(), 1, 1232));
    // The unsupported EDNS version gets response code 16, BADVERS. The test compares the code as a number, because
    // BADSIG is code 16 too.
    assert_eq!((u16::from(response.response_code), response.answers.len()), (16, 0));
    assert_eq!(response.edns.unwrap().version(), 0);
    assert!(exchange(server, &with_edns(web(), 0, 1232)).edns.unwrap().flags().dnssec_ok);
    assert_eq!(exchange(server, &web()).edns, None);

    let code_after = |change: fn(&mut Message)| {
        let mut request = web();
        change(&mut request);
        exchange(server, &request).response_code
    };
    assert_eq!(code_after(|request| _ = request.queries[0].set_query_class(DNSClass::CH)), Refused);
    assert_eq!(code_after(|request| request.metadata.op_code = OpCode::Update), NotImp);
    assert_eq!(code_after(|request| request.queries.clear()), FormErr);
    assert_eq!(code_after(|request| request.queries.push(request.queries[0].clone())), FormErr);

    // The server ignores an empty datagram, one shorter than a header, and a DNS response. It answers only the last
    // datagram, a truncated query, with FORMERR.
    let (mut response, mut truncated) = (web(), web());
    (response.metadata.message_type, response.metadata.id, truncated.metadata.id) = (MessageType::Response, 1, 2);
    let first = over_udp(server, &[&[], &[0; 5], &response.to_vec().unwrap(), &truncated.to_vec().unwrap()[..20]]);
    assert_eq!((first.id, first.response_code), (2, FormErr));
}

fn large_responses_are_truncated_and_complete_over_tcp(server: SocketAddr) {
    let many = || query("many.service.quorate", SRV);
    let shape = |response: Message| (response.truncation, response.answers.len(), response.additionals.len());
    let (is_truncated, answers, _) = shape(exchange(server, &many()));
    assert!(is_truncated && answers < MANY);
    assert_eq!(shape(exchange(server, &with_edns(many(), 0, 1000))), (false, MANY, 0));
    assert_eq!(shape(exchange(server, &with_edns(many(), 0, 8192))), (false, MANY, MANY));

    // Pipeline two queries on a half-closed connection.
    let mut stream = TcpStream::connect(server).unwrap();
    write_message(&mut stream, &many()).unwrap();
    write_message(&mut stream, &with_edns(many(), 0, 512)).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    for _ in 0..2 {
        assert_eq!(shape(read_message(&mut stream).unwrap()), (false, MANY, MANY));
    }
}

/// A DNS server bound to a wildcard address must respond from the address that was queried. The test queries 127.0.0.2:
/// Linux receives on every address in 127.0.0.0/8, but by default responds from 127.0.0.1.
#[cfg(target_os = "linux")]
#[test]
fn dns_wildcard_socket_responds_from_queried_address() {
    use crate::harness::skip::skip;
    let has_ipv6 = UdpSocket::bind("[::1]:0").is_ok();
    if !has_ipv6 {
        skip("IPv6");
    }
    for bind in ["0.0.0.0:0", "[::]:0"].into_iter().take(if has_ipv6 { 2 } else { 1 }) {
        let mut cluster = Cluster::new();
        cluster.start("n1", &["--bootstrap", "--dns", bind]);
        let bound = dns_address(&cluster);
        let response = exchange((Ipv4Addr::new(127, 0, 0, 2), bound.port()).into(), &query("ns.quorate", A));
        assert_eq!(data(&response.answers), ["127.0.0.2"], "{bind}");
        if bound.is_ipv6() {
            let response = exchange((Ipv6Addr::LOCALHOST, bound.port()).into(), &query("ns.quorate", AAAA));
            assert_eq!(data(&response.answers), ["::1"]);
        }
    }
}

#[test]
fn dns_server_answers_non_authoritative_servfail_until_agent_has_joined() {
    let silent_seed = UdpSocket::bind("127.0.0.1:0").unwrap();
    let seed = silent_seed.local_addr().unwrap().to_string();
    // A new agent answers SERVFAIL only during its brief wait for peers. On a loaded machine the test may miss that
    // window, so retry with a new agent.
    wait_until("a new agent answers SERVFAIL", || {
        let mut cluster = Cluster::new();
        cluster.start("n1", &["--join", &seed, "--dns", "127.0.0.1:0"]);
        let server = dns_address(&cluster);
        let responses = ["web.service.quorate", "n2.node.quorate"].map(|name| exchange(server, &query(name, A)));
        responses.iter().all(|response| response.response_code == ServFail && !response.authoritative).then_some(())
    });
}

#[test]
fn isolated_agent_resolves_own_dns_name_and_answers_servfail_for_unknown_names() {
    let mut cluster = Cluster::new();
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    cluster.start("n1", &["--join", &silent.local_addr().unwrap().to_string(), "--dns", "127.0.0.1:0"]);
    let code = |name| exchange(dns_address(&cluster), &query(name, A)).response_code;
    wait_until("it answers for itself", || (code("n1.node.quorate") == NoError).then_some(()));
    assert_eq!(["n2.node.quorate", "web.service.quorate"].map(code), [ServFail; 2]);
}
