//! Tests that clients of the DNS and HTTP ports can disrupt neither the log nor each other.

use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use crate::services::dns::{dns_address, exchange, logged_address, query, read_message, write_message};
use hickory_proto::rr::RecordType;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};

/// Number of connections that the test opens to each port. It exceeds the connection limit of both.
const CONNECTIONS: usize = 160;

/// Sends a request and closes the sending side, as `nc -N` does.
fn request(http: SocketAddr, path: &str) -> TcpStream {
    let mut stream = TcpStream::connect(http).unwrap();
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    stream
}

fn status(mut stream: TcpStream) -> u16 {
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response.split(' ').nth(1).expect("a response").parse().unwrap()
}

/// Counts the connections that the agent has neither responded to nor closed.
fn waiting(streams: &[TcpStream]) -> usize {
    let is_waiting = |stream: &&TcpStream| {
        stream.set_nonblocking(true).unwrap();
        stream.peek(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    };
    streams.iter().filter(is_waiting).count()
}

#[test]
fn dns_and_http_servers_evict_idle_connections_and_serve_half_closed_ones() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap", "--dns", "127.0.0.1:0", "--http", "127.0.0.1:0"]);
    let (dns, http) = (dns_address(&cluster), logged_address(&cluster, "metrics and health are served at http://"));
    cluster.run_via("n1", &["append", "first"]).ok();
    for path in ["/livez", "/readyz", "/writez", "/metrics"] {
        let burst: Vec<TcpStream> = (0..20).map(|_| request(http, path)).collect();
        assert!(burst.into_iter().all(|stream| status(stream) == 200), "{path}");
    }

    let silent: Vec<TcpStream> = (0..CONNECTIONS).map(|_| TcpStream::connect(http).unwrap()).collect();
    assert_eq!(status(request(http, "/livez")), 200);
    // Many idle connections must still be open. That proves that the agent evicted some of them to make room for the
    // `/livez` request. If the request had waited until the idle connections timed out, nearly all of them would be
    // closed now.
    assert!((64..=128).contains(&waiting(&silent)), "{} are open", waiting(&silent));

    // Each client keeps its connection open after a query, and the next client is still served.
    let soa = query("quorate", RecordType::SOA);
    let connect = || {
        let mut stream = TcpStream::connect(dns).unwrap();
        write_message(&mut stream, &soa).and_then(|()| read_message(&mut stream)).ok().map(|_| stream)
    };
    let idle: Vec<TcpStream> = (0..CONNECTIONS).map(|_| wait_until("a query is answered", connect)).collect();
    assert!(waiting(&idle) <= 64, "{} are open", waiting(&idle));
    assert_eq!(exchange(dns, &soa).answers.len(), 1);
    cluster.wait_log("n1", &["the DNS port is at its limit"]);
    cluster.wait_log("n1", &["the HTTP port is at its limit"]);
    cluster.run_via("n1", &["append", "second"]).ok();
}
