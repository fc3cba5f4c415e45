//! Performs a single health check of a service.

use super::http::{self, Rejection, Request};
use super::local_only;
use super::tls::TrustCache;
use crate::config::checks::{Check, HealthCheck};
use crate::server::lifecycle::children::{self, Child, Exit, Group, Limits, OutputPrefix};
use quorate_client::resolver;
use quorate_protocol::duration::{DURATION_MAX, written};
use quorate_protocol::services::own_port;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::pin;
use std::process::Stdio;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

/// Bytes of a command's stdout and of its stderr that are searched for the failure reason.
const OUTPUT_BYTES_MAX: usize = 4096;
/// Time between SIGTERM and SIGKILL. Kept short, because it delays the check's result.
const GRACE: Duration = Duration::from_secs(1);
/// How long to keep reading the output pipes after a check command has exited. Background processes that it started may
/// still hold them open.
const LINGER: Duration = Duration::from_millis(50);
/// The maximum number of redirects that one check follows.
const REDIRECTS_MAX: usize = 10;

/// The address at which a check passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reached {
    Published,
    OnlyLoopback,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum ProbeError {
    /// The service failed the check, with the given reason.
    Failed(String),
    /// The service works, but reports a problem.
    Warning(String),
    /// The agent lacked the resources to run the check, so the service's health is unknown.
    Skipped(String),
    Cancelled,
}

/// What a check must know about its agent.
#[derive(Clone, Debug)]
pub(super) struct AgentAddresses {
    /// The address at which a service configured as `:PORT` is published.
    pub(super) ip: IpAddr,
    pub(super) listeners: Vec<SocketAddr>,
}

/// Performs `check` once.
pub(super) async fn probe(
    check: &HealthCheck,
    agent: &AgentAddresses,
    trust: &TrustCache,
    cancelled: impl Future<Output = ()>,
) -> Result<Reached, ProbeError> {
    if let Check::Command(command) = &check.check {
        return run_command(command, check.timeout, cancelled).await.map(|()| Reached::Published);
    }
    let checked = async {
        let started = Instant::now();
        let mut result = attempt(check, agent, trust).await;
        for _ in 0..REDIRECTS_MAX {
            let Err(AttemptError::BadResponse(Rejection::Redirect(mut next))) = result else { break };
            next.timeout = check.timeout.saturating_sub(started.elapsed());
            result = attempt(&next, agent, trust).await;
        }
        result
    };
    tokio::select! {
        checked = checked => checked.map_err(|error| error.into_error(check.timeout)),
        () = cancelled => Err(ProbeError::Cancelled),
    }
}

async fn attempt(check: &HealthCheck, agent: &AgentAddresses, trust: &TrustCache) -> Result<Reached, AttemptError> {
    let request = match &check.check {
        Check::Tcp | Check::Ttl(_) | Check::Command(_) => None,
        Check::Http(path) => Some(Request { check, path, tls: None }),
        Check::Https(path) => {
            let tls = trust.connector(check.definition.ca_file.as_deref());
            Some(Request { check, path, tls: Some(tls.map_err(|why| AttemptError::BadResponse(why.into()))?) })
        }
    };
    let forbidden = check.definition.local_only.then_some(&agent.listeners[..]);
    let attempt = Attempt { request: request.as_ref(), forbidden, timeout: check.timeout.min(DURATION_MAX) };
    match own_port(&check.address) {
        Some(port) => attempt.at_own_port(SocketAddr::new(agent.ip, port)).await,
        None => attempt.at_resolved(resolver::resolve(&check.address)).await.map(|()| Reached::Published),
    }
}

/// The reason why a check attempt at one address failed.
enum AttemptError {
    NotConnected(io::Error),
    ConnectTimeout,
    ResponseTimeout,
    BadResponse(Rejection),
}

impl AttemptError {
    fn into_error(self, timeout: Duration) -> ProbeError {
        match self {
            Self::NotConnected(error) if is_resource_exhaustion(&error) => ProbeError::Skipped(error.to_string()),
            Self::NotConnected(error) => ProbeError::Failed(format!("cannot connect ({error})")),
            Self::ConnectTimeout | Self::ResponseTimeout => {
                ProbeError::Failed(format!("no answer within {}", written(timeout)))
            }
            Self::BadResponse(Rejection::Failed(reason)) => ProbeError::Failed(reason),
            Self::BadResponse(Rejection::Warning(reason)) => ProbeError::Warning(reason),
            Self::BadResponse(Rejection::Redirect(_)) => {
                ProbeError::Failed(format!("more than {REDIRECTS_MAX} redirects"))
            }
        }
    }

    fn was_connected(&self) -> bool {
        matches!(self, Self::ResponseTimeout | Self::BadResponse(_))
    }
}

/// A check attempt: a TCP connection, optionally followed by an HTTP request.
struct Attempt<'a> {
    request: Option<&'a Request<'a>>,
    /// The agent's listeners, if the check may connect only to other programs on this machine.
    forbidden: Option<&'a [SocketAddr]>,
    timeout: Duration,
}

impl Attempt<'_> {
    /// Tries the published address, and then loopback.
    async fn at_own_port(&self, published: SocketAddr) -> Result<Reached, AttemptError> {
        let loopback =
            [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()].map(|ip| SocketAddr::new(ip, published.port()));
        if published.ip().is_loopback() {
            let others = loopback.into_iter().filter(|addr| *addr != published);
            let all: Vec<SocketAddr> = [published].into_iter().chain(others).collect();
            return self.at_any(&all).await.map(|()| Reached::Published);
        }
        let mut first = pin!(self.at(published));
        // Try loopback even after a bad response, because a server may expose its health page only there.
        let second = pin!(self.at_any(&loopback));
        let (first, second) = match timeout(self.timeout / 2, &mut first).await {
            Ok(Ok(())) => return Ok(Reached::Published),
            Ok(Err(error)) => (error, second.await),
            // The published address has not responded yet, which can happen behind NAT. Try loopback while that attempt
            // continues, so that a hung service is still detected without much delay.
            Err(_) => match tokio::join!(first, second) {
                (Ok(()), _) => return Ok(Reached::Published),
                (Err(error), second) => (error, second),
            },
        };
        match second {
            Ok(()) => Ok(Reached::OnlyLoopback),
            Err(second) if second.was_connected() && !first.was_connected() => Err(second),
            Err(_) => Err(first),
        }
    }

    /// Runs the check against the first of `addresses` that does not refuse the connection.
    async fn at_any(&self, addresses: &[SocketAddr]) -> Result<(), AttemptError> {
        let mut first = None;
        for address in addresses {
            match self.at(*address).await {
                Err(refused @ AttemptError::NotConnected(_)) => drop(first.get_or_insert(refused)),
                result => return result,
            }
        }
        Err(first.unwrap_or(AttemptError::ConnectTimeout))
    }

    async fn at(&self, address: SocketAddr) -> Result<(), AttemptError> {
        self.at_resolved(async { Ok(vec![address]) }).await
    }

    async fn at_resolved(&self, lookup: impl Future<Output = io::Result<Vec<SocketAddr>>>) -> Result<(), AttemptError> {
        let deadline = Instant::now() + self.timeout;
        // The name is resolved only once, so that it cannot change between the validation and the connection.
        let connected = timeout_at(deadline, async { connect(&lookup.await?, self.forbidden).await }).await;
        let stream = connected.map_err(|_| AttemptError::ConnectTimeout)?.map_err(AttemptError::NotConnected)?;
        let Some(request) = self.request else { return Ok(()) };
        match http::get(stream, request, deadline).await {
            Some(verdict) => verdict.map_err(AttemptError::BadResponse),
            None => Err(AttemptError::ResponseTimeout),
        }
    }
}

async fn connect(targets: &[SocketAddr], forbidden: Option<&[SocketAddr]>) -> io::Result<TcpStream> {
    if let Some(listeners) = forbidden {
        targets.iter().try_for_each(|target| local_only::check_target(*target, listeners)).map_err(io::Error::other)?;
    }
    let stream = connect_to_any(targets).await?;
    // If nothing listens on an ephemeral port, the kernel may pick that port as the source, and the socket connects to itself.
    if stream.peer_addr().is_ok_and(|peer| stream.local_addr().is_ok_and(|local| local == peer)) {
        // Avoid TIME_WAIT, which would prevent the service from binding its port.
        let _ = stream.set_zero_linger();
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    Ok(stream)
}

/// Connects to the first of `targets` that accepts. A silent one delays the next only briefly, as in RFC 8305.
async fn connect_to_any(targets: &[SocketAddr]) -> io::Result<TcpStream> {
    const STAGGER: Duration = Duration::from_millis(150);
    if let [only] = targets {
        return TcpStream::connect(only).await;
    }
    let (mut targets, mut attempts) = (targets.iter(), JoinSet::new());
    let mut failure = io::Error::other("the name has no address");
    loop {
        attempts.extend(targets.next().copied().map(TcpStream::connect));
        tokio::select! {
            Some(ended) = attempts.join_next() => match ended? {
                Ok(stream) => return Ok(stream),
                Err(error) => failure = error,
            },
            () = tokio::time::sleep(STAGGER), if targets.len() > 0 => {}
            else => return Err(failure),
        }
    }
}

/// Returns whether the error means that this process or the machine is out of file descriptors, processes or memory.
fn is_resource_exhaustion(error: &io::Error) -> bool {
    #[cfg(unix)]
    if let Some(errno) = rustix::io::Errno::from_io_error(error) {
        use rustix::io::Errno;
        return [Errno::MFILE, Errno::NFILE, Errno::AGAIN, Errno::NOMEM].contains(&errno);
    }
    error.kind() == io::ErrorKind::OutOfMemory
}

/// Runs a check command and evaluates its exit status. If the command fails, the first line of its output is the
/// failure reason.
async fn run_command(line: &str, timeout: Duration, cancelled: impl Future<Output = ()>) -> Result<(), ProbeError> {
    let (mut stdout, mut stderr) = (OutputPrefix::new(OUTPUT_BYTES_MAX), OutputPrefix::new(OUTPUT_BYTES_MAX));
    let exit = async {
        let mut command = children::shell(line);
        let child =
            Child::spawn(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()), Group::Own)?;
        let sinks = (|bytes: &[u8]| stdout.push(bytes), |bytes: &[u8]| stderr.push(bytes));
        child.capture(b"", sinks, Limits { timeout, grace: GRACE, linger: LINGER }, cancelled).await
    };
    let exit = exit.await;
    Err(match exit {
        Ok(Exit::Status(status)) if status.success() => return Ok(()),
        Ok(Exit::Status(status)) => {
            let outputs = [&stdout, &stderr].map(|output| String::from_utf8_lossy(&output.bytes));
            let first = outputs.iter().flat_map(|text| text.lines()).map(str::trim).find(|line| !line.is_empty());
            ProbeError::Failed(first.map_or_else(|| format!("the check ended with {status}"), str::to_owned))
        }
        Ok(Exit::TimedOut) => ProbeError::Failed(format!("the check was stopped after {}", written(timeout))),
        Ok(Exit::Cancelled) => ProbeError::Cancelled,
        Err(error) if is_resource_exhaustion(&error) => ProbeError::Skipped(error.to_string()),
        Err(error) => ProbeError::Failed(format!("cannot run the check ({error})")),
    })
}

#[cfg(all(test, target_os = "linux"))]
mod tests;
