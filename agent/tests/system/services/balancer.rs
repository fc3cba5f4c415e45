//! Tests a real HAProxy that discovers two service instances through DNS and balances a steady load while instances are
//! removed.
#![cfg(unix)]

use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use crate::harness::program::Program;
use crate::harness::skip::skip;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// The number of consecutive responses that are examined to decide which service instances get traffic.
const IN_A_ROW: usize = 50;

/// A thread that repeats a step until it is dropped.
struct RepeatingThread(Arc<AtomicBool>, Option<JoinHandle<()>>);

impl RepeatingThread {
    fn start(mut step: impl FnMut() + Send + 'static) -> Self {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_stopped);
        let thread = thread::spawn(move || {
            while !flag.load(SeqCst) {
                step();
                thread::sleep(Duration::from_millis(2));
            }
        });
        Self(is_stopped, Some(thread))
    }
}

impl Drop for RepeatingThread {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
        let _ = self.1.take().unwrap().join();
    }
}

/// Starts a web server that answers with `name`.
fn instance(name: &'static str) -> (RepeatingThread, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let addr = listener.local_addr().unwrap();
    let respond = move |mut stream: TcpStream| {
        stream.set_nonblocking(false)?;
        BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
        write!(stream, "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 1\r\n\r\n{name}")
    };
    (RepeatingThread::start(move || drop(listener.accept().and_then(|(stream, _)| respond(stream)))), addr)
}

/// Returns the name of the instance that answered, or `None` if the request failed.
fn request(socket: &Path) -> Option<char> {
    let mut stream = UnixStream::connect(socket).ok()?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).ok()?;
    stream.write_all(b"GET / HTTP/1.1\r\nhost: web\r\nconnection: close\r\n\r\n").ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    response.strip_prefix("HTTP/1.1 200")?.chars().last()
}

/// HAProxy runs with neither health checks nor retries, so it must learn from DNS alone which instances are available.
#[test]
fn haproxy_drops_no_request_during_service_maintenance() {
    if Command::new("haproxy").arg("-v").output().is_err() {
        return skip("haproxy");
    }
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap", "--dns", "127.0.0.1:0"]);
    cluster.start("n2", &["--join", &cluster.addr("n1").to_string()]);
    let add = |agent: &str, addr: SocketAddr| {
        let args = ["service", "add", "web", &format!("{addr}/"), "--every", "500ms", "--check-timeout", "60s"];
        cluster.run_via(agent, &args).ok();
    };
    let ((first, first_addr), (second, second_addr)) = (instance("a"), instance("b"));
    add("n1", first_addr);
    add("n2", second_addr);
    let log_prefix = "DNS queries for services are answered at ";
    let log = cluster.wait_log("n1", &[log_prefix]);
    let dns = log.split_once(log_prefix).unwrap().1.split_whitespace().next().unwrap();
    let (config, socket) = (cluster.path("haproxy.cfg"), cluster.path("web.sock"));
    let text = format!(
        "global\n maxconn 100\n nbthread 1\n\
         defaults\n mode http\n retries 0\n timeout connect 60s\n timeout client 60s\n timeout server 60s\n\
         resolvers agent\n nameserver n1 {dns}\n timeout resolve 200ms\n\
         listen web\n bind {}\n balance roundrobin\n\
          server-template web 4 _web._tcp.service.quorate resolvers agent resolve-prefer ipv4 resolve-opts allow-dup-ip init-addr none\n",
        socket.display()
    );
    std::fs::write(&config, text).unwrap();
    let _haproxy = Program::start(Command::new("haproxy").args(["-db", "-f"]).arg(&config).stderr(Stdio::null()));
    let responses = Arc::new(Mutex::new(Vec::new()));
    let recorded = Arc::clone(&responses);
    let _load = RepeatingThread::start(move || {
        let response = request(&socket);
        recorded.lock().unwrap().push(response);
    });
    // Waits until the latest responses come from exactly the instances in `names`. Returns the number of requests and
    // of failures since the last call.
    let until_served_by = |names: &[char]| {
        wait_until(&format!("the traffic goes to {names:?}"), || {
            let mut responses = responses.lock().unwrap();
            let latest = responses.last_chunk::<IN_A_ROW>()?;
            let is_settled = names.iter().all(|name| latest.contains(&Some(*name)))
                && latest.iter().all(|response| response.is_some_and(|name| names.contains(&name)));
            is_settled.then(|| (responses.len(), responses.drain(..).filter(Option::is_none).count()))
        })
    };
    until_served_by(&['a', 'b']);

    cluster.run_via("n2", &["service", "maintenance", "web", "--reason", "upgrade"]).ok();
    let drained = until_served_by(&['a']);
    drop(second);
    let upgraded = until_served_by(&['a']);
    let (_third, third_addr) = instance("c");
    add("n2", third_addr);
    let returned = until_served_by(&['a', 'c']);
    let (requests, failed) = (drained.0 + upgraded.0 + returned.0, drained.1 + upgraded.1 + returned.1);
    println!("figure: maintenance and replacement of an instance: {failed} of {requests} requests failed");
    assert_eq!(failed, 0);

    drop(first);
    let (requests, failed) = until_served_by(&['c']);
    println!("figure: an instance stops without notice, checked every 500 ms: {failed} of {requests} requests failed");
}
