//! Looks up SRV records, which the system's resolver does not offer, at the name servers of `/etc/resolv.conf`.

use hickory_proto::op::{Message, MessageType, Query, ResponseCode};
use hickory_proto::rr::rdata::SRV;
use hickory_proto::rr::{Name, RData, RecordType};
use resolv_conf::ScopedIp;
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs, UdpSocket};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

const RESOLV_CONF: &str = "/etc/resolv.conf";
const DNS_PORT: u16 = 53;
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
    /// How long one name server may take.
    timeout: Duration,
    /// How often each name server is asked for one name, because a datagram may be lost.
    attempts: usize,
    uses_only_tcp: bool,
    /// The contents of `/etc/hosts`.
    hosts: String,
}

impl NameServers {
    pub(super) fn of_system() -> io::Result<Self> {
        // As for the system's resolver, a missing file means the defaults, and two variables override the file.
        let mut settings = match std::fs::read(RESOLV_CONF) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read.map_err(|error| io::Error::other(format!("cannot read {RESOLV_CONF}: {error}")))?,
        };
        for (variable, keyword) in [("LOCALDOMAIN", "search"), ("RES_OPTIONS", "options")] {
            if let Ok(value) = std::env::var(variable) {
                write!(settings, "\n{keyword} {value}")?;
            }
        }
        let hosts = String::from_utf8_lossy(&std::fs::read("/etc/hosts").unwrap_or_default()).into();
        Ok(Self { hosts, ..Self::parse(&settings) })
    }

    fn parse(resolv_conf: &[u8]) -> Self {
        // The system's resolver also skips the lines that it does not understand.
        let (config, _errors) = resolv_conf::Config::parse_with_errors(resolv_conf);
        // The scope of a link-local server may be the name of an interface.
        let with_port = |server: ScopedIp| match server {
            ScopedIp::V6(ip, Some(scope)) => (format!("{ip}%{scope}"), DNS_PORT).to_socket_addrs().ok()?.next(),
            server => Some((IpAddr::from(server), DNS_PORT).into()),
        };
        Self {
            addrs: config.get_nameservers_or_local().into_iter().filter_map(with_port).collect(),
            search: config.get_last_search_or_domain().cloned().collect(),
            ndots: config.ndots as usize,
            timeout: Duration::from_secs(config.timeout.clamp(1, 30).into()),
            attempts: config.attempts.clamp(1, 5) as usize,
            uses_only_tcp: config.use_vc,
            hosts: String::new(),
        }
    }

    fn is_in_hosts_file(&self, name: &Name) -> bool {
        let name = name.to_ascii();
        let mut words = self.hosts.lines().filter_map(|line| line.split('#').next()).flat_map(str::split_whitespace);
        words.any(|word| word.eq_ignore_ascii_case(name.trim_end_matches('.')))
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
            // The final dot keeps the system's resolver from trying its search domains, but also from using /etc/hosts.
            let (host, sender) = (format!("{}:{port}", target.to_ascii()), sender.clone());
            hosts.push((host.clone(), Err(io::ErrorKind::TimedOut.into())));
            if listed.is_empty() {
                let name = if self.is_in_hosts_file(target) { host.replace(".:", ":") } else { host };
                let resolve = move || drop(sender.send((position, resolve_host(&name))));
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
        for _ in 0..self.attempts * self.addrs.len() {
            let server = self.addrs[0];
            match self.exchange(server, &request) {
                Ok(response) => return Ok(response),
                Err(error) => failure = io::Error::new(error.kind(), format!("name server {server}: {error}")),
            }
            self.addrs.rotate_left(1);
        }
        Err(failure)
    }

    /// Sends `request` over UDP, and again over TCP if the response is truncated.
    fn exchange(&self, server: SocketAddr, request: &Message) -> io::Result<Message> {
        let by_udp = (!self.uses_only_tcp).then(|| over_udp(server, request, self.timeout)).transpose()?;
        let response = match by_udp {
            Some(response) if !response.metadata.truncation => response,
            _ => over_tcp(server, request, self.timeout)?,
        };
        match response.metadata.response_code {
            ResponseCode::NoError | ResponseCode::NXDomain => Ok(response),
            code => Err(io::Error::other(code.to_string())),
        }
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

fn over_udp(server: SocketAddr, request: &Message, timeout: Duration) -> io::Result<Message> {
    let socket = UdpSocket::bind(if server.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
    socket.connect(server)?;
    socket.send(&request.to_vec().map_err(io::Error::other)?)?;
    let deadline = Instant::now() + timeout;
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

fn over_tcp(server: SocketAddr, request: &Message, timeout: Duration) -> io::Result<Message> {
    let mut stream = TcpStream::connect_timeout(&server, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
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
