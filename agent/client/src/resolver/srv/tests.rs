//! Tests the lookup of SRV records against name servers that the tests run on loopback.

use super::*;
use hickory_proto::op::OpCode;
use hickory_proto::rr::Record;
use hickory_proto::rr::rdata::A;
use std::net::TcpListener;

fn name(text: &str) -> Name {
    Name::from_ascii(text).unwrap()
}

/// Answers from a fixed zone. `many.test.` has more records than fit into a datagram.
fn zone(request: &Message) -> Message {
    let mut response = Message::response(request.metadata.id, OpCode::Query);
    response.queries.clone_from(&request.queries);
    let asked = request.queries[0].name();
    let records = match asked.to_ascii().as_str() {
        "_q._udp.test." => vec![(20, 2, "listed.test."), (10, 1, "host.test."), (5, 3, "gone.test.")],
        "_q._udp.test.other." => vec![(0, 9, "host.test.")],
        "many.test." => (1..=100).map(|port| (0, port, "listed.test.")).collect(),
        "lame.test." => vec![(0, 1, "slow.test."), (1, 1, "host.test.")],
        "stale.test." => vec![(0, 1, "gone.test.")],
        "files.test." => vec![(0, 4, "in-hosts.test.")],
        "none.test." => vec![(0, 0, ".")],
        _ => Vec::new(),
    };
    if records.is_empty() {
        response.metadata.response_code = ResponseCode::NXDomain;
    }
    for (priority, port, target) in records {
        let srv = SRV::new(priority, 0, port, name(target));
        response.add_answer(Record::from_rdata(asked.clone(), 0, RData::SRV(srv)));
    }
    response.add_additional(Record::from_rdata(name("Listed.test."), 0, RData::A(A::new(127, 0, 0, 2))));
    response
}

/// Starts a name server. Over UDP, it precedes each response with one that has another id.
fn serve(respond: fn(&Message) -> Message) -> SocketAddr {
    let (udp, tcp) = loop {
        let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
        if let Ok(tcp) = TcpListener::bind(udp.local_addr().unwrap()) {
            break (udp, tcp);
        }
    };
    let addr = udp.local_addr().unwrap();
    thread::spawn(move || {
        let mut buffer = [0; 512];
        while let Ok((length, client)) = udp.recv_from(&mut buffer) {
            let response = respond(&Message::from_vec(&buffer[..length]).unwrap());
            let stray = Message::response(!response.metadata.id, OpCode::Query);
            let mut bytes = response.to_vec().unwrap();
            if bytes.len() > buffer.len() {
                // This cuts a record, and sets the flag TC.
                bytes.truncate(buffer.len());
                bytes[2] |= 2;
            }
            for datagram in [stray.to_vec().unwrap(), bytes] {
                udp.send_to(&datagram, client).unwrap();
            }
        }
    });
    serve_tcp(tcp, respond);
    addr
}

fn serve_tcp(tcp: TcpListener, respond: fn(&Message) -> Message) {
    thread::spawn(move || {
        for mut stream in tcp.incoming().flatten() {
            let mut length = [0; 2];
            stream.read_exact(&mut length).unwrap();
            let mut request = vec![0; u16::from_be_bytes(length).into()];
            stream.read_exact(&mut request).unwrap();
            let response = respond(&Message::from_vec(&request).unwrap()).to_vec().unwrap();
            stream.write_all(&u16::try_from(response.len()).unwrap().to_be_bytes()).unwrap();
            stream.write_all(&response).unwrap();
        }
    });
}

/// Resolves only `host.test.` and, like `/etc/hosts`, `in-hosts.test` without its final dot. It never returns for `slow.test.`.
fn resolve_host(host: &str) -> io::Result<Vec<SocketAddr>> {
    match host.split_once(':').unwrap() {
        ("host.test." | "in-hosts.test", port) => Ok(vec![SocketAddr::from(([127, 0, 0, 1], port.parse().unwrap()))]),
        ("slow.test.", _) => loop {
            thread::park();
        },
        _ => Err(io::Error::other("no such host")),
    }
}

/// Looks `name` up at `addrs`, with the other settings of `resolv_conf`.
fn look_up(addrs: &[SocketAddr], resolv_conf: &str, name: &str) -> Result<Vec<String>, String> {
    let hosts = "127.0.0.1 in-hosts.test # gone.test".into();
    let servers = NameServers { addrs: addrs.to_vec(), hosts, ..NameServers::parse(resolv_conf.as_bytes()) };
    let (found, _) = servers.look_up(name, resolve_host).map_err(|error| error.to_string())?;
    Ok(found.iter().map(ToString::to_string).collect())
}

const FOUND: [&str; 2] = ["127.0.0.1:1", "127.0.0.2:2"];

#[test]
fn targets_that_resolve_are_listed_by_priority_with_their_ports() {
    assert_eq!(look_up(&[serve(zone)], "", "_q._udp.test").unwrap(), FOUND);
}

#[test]
fn target_without_an_answer_is_reported_and_does_not_hide_the_others() {
    let servers = NameServers { addrs: vec![serve(zone)], ..NameServers::parse(b"") };
    let (found, missing) = servers.look_up("lame.test", resolve_host).unwrap();
    assert_eq!(found, ["127.0.0.1:1".parse().unwrap()]);
    assert_eq!(missing, ["its target slow.test.:1: timed out"]);
}

#[test]
fn relative_name_is_completed_as_by_the_system() {
    let server = [serve(zone)];
    assert_eq!(look_up(&server, "search absent test", "_q._udp").unwrap(), FOUND);
    assert_eq!(look_up(&server, "search other", "_q._udp.test").unwrap(), FOUND);
    let kubernetes = "search other\noptions ndots:5";
    assert_eq!(look_up(&server, kubernetes, "_q._udp.test").unwrap(), ["127.0.0.1:9"]);
    assert_eq!(look_up(&server, kubernetes, "_q._udp.test.").unwrap(), FOUND);
}

#[test]
fn truncated_response_is_fetched_over_tcp() {
    assert_eq!(look_up(&[serve(zone)], "", "many.test").unwrap().len(), TARGETS_MAX);
}

#[test]
fn silent_and_failing_name_servers_are_skipped() {
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let failing = serve(|request| Message::error_msg(request.metadata.id, OpCode::Query, ResponseCode::ServFail));
    let servers = [silent.local_addr().unwrap(), failing, serve(zone)];
    assert_eq!(look_up(&servers, "options timeout:1", "_q._udp.test").unwrap(), FOUND);
    assert_eq!(look_up(&[failing], "", "_q._udp.test"), Err(format!("name server {failing}: Server Failure")));
}

#[test]
fn error_says_what_is_missing() {
    let server = [serve(zone)];
    for (name, why) in [
        ("absent.test", "it has no SRV record"),
        ("none.test", "its SRV records have no target"),
        ("stale.test", "its target gone.test.:1: no such host"),
    ] {
        assert_eq!(look_up(&server, "", name).unwrap_err(), why);
    }
}

#[test]
fn unknown_lines_of_resolv_conf_are_skipped() {
    let servers = NameServers::parse(b"# generated\nlookup all\nnameserver 127.0.0.9\noptions new\nsearch a b\n");
    assert_eq!(servers.addrs, ["127.0.0.9:53".parse().unwrap()]);
    assert_eq!(servers.search, ["a", "b"]);
}

#[test]
fn target_may_be_listed_only_in_the_hosts_file() {
    assert_eq!(look_up(&[serve(zone)], "", "files.test").unwrap(), ["127.0.0.1:4"]);
}

#[test]
fn link_local_name_server_keeps_its_scope() {
    assert_eq!(NameServers::parse(b"nameserver fe80::53%1").addrs, ["[fe80::53%1]:53".parse().unwrap()]);
}

#[test]
fn use_vc_sends_no_datagram() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let server = [listener.local_addr().unwrap()];
    serve_tcp(listener, zone);
    assert_eq!(look_up(&server, "options use-vc", "_q._udp.test").unwrap(), FOUND);
}
