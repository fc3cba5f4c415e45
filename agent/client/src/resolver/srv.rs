//! Looks up SRV records, which the system's resolver does not offer, at the name servers of `/etc/resolv.conf`.

use hickory_proto::op::{Message, MessageType, Query, ResponseCode};
use hickory_proto::rr::rdata::SRV;
use hickory_proto::rr::{Name, RData, RecordType};
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

const RESOLV_CONF: &str = "/etc/resolv.conf";
const DNS_PORT: u16 = 53;
/// How long one name server may take. A second one can then answer within the 5 s of an attempt to enrol.
const SERVER_TIMEOUT: Duration = Duration::from_secs(2);
/// How often each name server is asked for one name, because a datagram may be lost.
const ATTEMPTS: usize = 2;
/// Maximum number of records that are followed. Each may need a lookup, and one agent is enough to find the others.
const TARGETS_MAX: usize = 64;
/// How long the other targets may take once one has resolved. A broken zone must not hide the agents that run.
const SLOW_TARGET_GRACE: Duration = Duration::from_millis(500);

/// Resolves `HOST:PORT`, and blocks meanwhile.
type HostResolver = fn(&str) -> io::Result<Vec<SocketAddr>>;

/// The name servers to ask, and the domains that complete a relative name.
pub(super) struct NameServers {
    /// The next one to ask comes first.
    addrs: Vec<SocketAddr>,
    search: Vec<String>,
    /// A name with fewer dots is tried in the search domains first.
    ndots: usize,
}

impl NameServers {
    pub(super) fn of_system() -> io::Result<Self> {
        let unreadable = |error| io::Error::other(format!("cannot read {RESOLV_CONF}: {error}"));
        Ok(Self::parse(&std::fs::read(RESOLV_CONF).map_err(unreadable)?))
    }

    fn parse(resolv_conf: &[u8]) -> Self {
        // The system's resolver also skips the lines that it does not understand.
        let (config, _errors) = resolv_conf::Config::parse_with_errors(resolv_conf);
        let servers = config.get_nameservers_or_local();
        Self {
            addrs: servers.into_iter().map(|ip| (IpAddr::from(ip), DNS_PORT).into()).collect(),
            search: config.get_last_search_or_domain().cloned().collect(),
            ndots: config.ndots as usize,
        }
    }

    /// Returns the addresses of the targets of `name` by priority, and the targets that do not resolve. Fails if none does.
    /// `resolve_host` is called for a target whose addresses are not in the response.
    pub(super) fn look_up(
        mut self,
        name: &str,
        resolve_host: HostResolver,
    ) -> io::Result<(Vec<SocketAddr>, Vec<String>)> {
        let response = self.search(name)?;
        let (mut hosts, (sender, results)) = (Vec::new(), mpsc::channel());
        for (position, SRV { target, port, .. }) in targets(&response).into_iter().take(TARGETS_MAX).enumerate() {
            let records = response.additionals.iter().filter(|record| record.name == *target);
            let listed: Vec<_> = records.filter_map(|it| Some(SocketAddr::new(it.data.ip_addr()?, *port))).collect();
            // The final dot keeps the system's resolver from trying its search domains.
            let (host, sender) = (format!("{}:{port}", target.to_ascii()), sender.clone());
            hosts.push((host.clone(), Err(io::ErrorKind::TimedOut.into())));
            if listed.is_empty() {
                let resolve = move || drop(sender.send((position, resolve_host(&host))));
                thread::Builder::new().name("resolver".into()).spawn(resolve)?;
            } else {
                let _ = sender.send((position, Ok(listed)));
            }
        }
        drop(sender);
        let mut deadline: Option<Instant> = None;
        while let Ok((position, result)) =
            results.recv_timeout(deadline.map_or(Duration::MAX, |at| at.saturating_duration_since(Instant::now())))
        {
            deadline = deadline.or(result.is_ok().then(|| Instant::now() + SLOW_TARGET_GRACE));
            hosts[position].1 = result;
        }
        merge(hosts)
    }

    /// Returns the first response with SRV records for `name`, by itself or in a search domain.
    fn search(&mut self, name: &str) -> io::Result<Message> {
        let domains = self.search.iter().filter(|_| !name.ends_with('.'));
        let mut candidates: Vec<String> = domains.map(|domain| format!("{name}.{domain}")).collect();
        let position = if name.matches('.').count() < self.ndots { candidates.len() } else { 0 };
        candidates.insert(position, name.to_owned());
        let mut failure = io::Error::other("it has no SRV record");
        for candidate in candidates {
            let labels = candidate.split('.').filter(|label| !label.is_empty()).map(str::as_bytes);
            // A search domain can make the name too long.
            let Ok(name) = Name::from_labels(labels) else { continue };
            match self.query(name) {
                Ok(response) if response.answers.iter().any(|it| it.record_type() == RecordType::SRV) => {
                    return Ok(response);
                }
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::TimedOut => return Err(error),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Asks the name servers in turn, until one knows whether `name` has SRV records.
    fn query(&mut self, name: Name) -> io::Result<Message> {
        let mut request = Message::query();
        request.metadata.recursion_desired = true;
        request.add_query(Query::query(name, RecordType::SRV));
        let mut failure = io::Error::other("there is no name server");
        for _ in 0..ATTEMPTS * self.addrs.len() {
            let server = self.addrs[0];
            match exchange(server, &request) {
                Ok(response) => return Ok(response),
                Err(error) => failure = io::Error::new(error.kind(), format!("name server {server}: {error}")),
            }
            self.addrs.rotate_left(1);
        }
        Err(failure)
    }
}

/// Joins the results of the targets, which are given as `HOST:PORT`.
fn merge(hosts: Vec<(String, io::Result<Vec<SocketAddr>>)>) -> io::Result<(Vec<SocketAddr>, Vec<String>)> {
    let (mut found, mut missing) = (Vec::new(), Vec::new());
    for (host, result) in hosts {
        match result {
            Ok(mut addrs) => {
                addrs.retain(|addr| !found.contains(addr));
                found.extend(addrs);
            }
            Err(error) => missing.push(format!("its target {host}: {error}")),
        }
    }
    if found.is_empty() {
        return Err(io::Error::other(missing.pop().unwrap_or_else(|| "its SRV records have no target".into())));
    }
    Ok((found, missing))
}

/// Returns the usable SRV records of `response`, in an order that does not depend on the server's rotation.
fn targets(response: &Message) -> Vec<&SRV> {
    let records = response.answers.iter().filter_map(|record| match &record.data {
        // The target "." means that the service is not offered (RFC 2782).
        RData::SRV(srv) if !srv.target.is_root() && srv.port != 0 => Some(srv),
        _ => None,
    });
    let mut targets: Vec<&SRV> = records.collect();
    targets.sort_by_key(|srv| (srv.priority, &srv.target, srv.port));
    targets
}

/// Sends `request` over UDP, and again over TCP if the response is truncated.
fn exchange(server: SocketAddr, request: &Message) -> io::Result<Message> {
    let mut response = over_udp(server, request)?;
    if response.metadata.truncation {
        response = over_tcp(server, request)?;
    }
    match response.metadata.response_code {
        ResponseCode::NoError | ResponseCode::NXDomain => Ok(response),
        code => Err(io::Error::other(code.to_string())),
    }
}

fn over_udp(server: SocketAddr, request: &Message) -> io::Result<Message> {
    let socket = UdpSocket::bind(if server.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
    socket.connect(server)?;
    socket.send(&request.to_vec().map_err(io::Error::other)?)?;
    let deadline = Instant::now() + SERVER_TIMEOUT;
    let mut buffer = vec![0; u16::MAX.into()];
    while let Some(remaining) = deadline.checked_duration_since(Instant::now()).filter(|it| !it.is_zero()) {
        socket.set_read_timeout(Some(remaining))?;
        match socket.recv(&mut buffer) {
            Ok(length) => {
                if let Some(response) = response_to(request, &buffer[..length]) {
                    return Ok(response);
                }
            }
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
            Err(error) => return Err(error),
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

fn over_tcp(server: SocketAddr, request: &Message) -> io::Result<Message> {
    let mut stream = TcpStream::connect_timeout(&server, SERVER_TIMEOUT)?;
    stream.set_read_timeout(Some(SERVER_TIMEOUT))?;
    let bytes = request.to_vec().map_err(io::Error::other)?;
    let length = u16::try_from(bytes.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes()[..], &bytes].concat())?;
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut bytes = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut bytes)?;
    response_to(request, &bytes).ok_or_else(|| io::Error::other("its response is malformed"))
}

/// Decodes `bytes` if they are the response to `request`. An error response may omit the question.
fn response_to(request: &Message, bytes: &[u8]) -> Option<Message> {
    // A server may truncate a response in the middle of a record. The first four bytes have the id and the flags.
    let header_only =
        || Message::from_vec(&[bytes.get(..4)?, &[0; 8]].concat()).ok().filter(|it| it.metadata.truncation);
    let response = Message::from_vec(bytes).ok().or_else(header_only)?;
    let is_response = response.metadata.message_type == MessageType::Response;
    let has_question = response.queries == request.queries || response.answers.is_empty();
    (is_response && response.metadata.id == request.metadata.id && has_question).then_some(response)
}

#[cfg(test)]
mod tests;
