//! Connects to an agent: resolves host names, tries every address, and uses the first that responds.
//!
//! TLS rejects agents of other clusters.

use super::backoff;
use super::connection::{Connection, Connector};
use super::error::ClientError;
use quorate_certs::Refusal;
use quorate_protocol::limits::shown;
use quorate_transport::rpc::{RpcClient, RpcConnection};
use quorate_transport::{Code, DialError};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay after which the next address is tried while earlier attempts are still pending.
const STAGGER: Duration = Duration::from_millis(150);
/// The maximum number of socket addresses tried in one pass.
const ADDRESSES_MAX: usize = 64;
/// The maximum number of failure reasons included in an error.
const REASONS_MAX: usize = 4;

/// Connects to the first of `addrs` (`HOST:PORT`) that responds, with staggered concurrent attempts, and retries until
/// `deadline`.
///
/// Fails immediately if every address rejects the client's identity, or if one reports it as revoked, because retrying
/// would not help.
pub(super) async fn connect_any(
    connector: &Connector,
    addrs: &[String],
    deadline: Instant,
) -> Result<(String, Connection), ClientError> {
    connect_during_rotation(connector, addrs, deadline, None).await
}

/// Like [`connect_any`], but an agent whose certificate has an unknown authority is retried until `renewed_by`.
pub(super) async fn connect_during_rotation(
    connector: &Connector,
    addrs: &[String],
    deadline: Instant,
    renewed_by: Option<Instant>,
) -> Result<(String, Connection), ClientError> {
    let rpc = match connector {
        Connector::Quic(rpc) => rpc,
        Connector::Local(agent) if agent.is_stopped() => {
            return Err(ClientError::Unreachable { why: "this agent is stopping".into() });
        }
        Connector::Local(agent) => return Ok((agent.welcome().name.clone(), Connection::Local(agent.clone()))),
    };
    loop {
        let failures = match try_addresses(rpc, addrs, deadline).await {
            Ok((addr, connection)) => return Ok((addr, Connection::Quic(connection))),
            Err(failures) => failures,
        };
        let refused = !failures.is_empty() && failures.iter().all(|failure| failure.refused);
        let may_renew = failures.iter().any(|failure| failure.has_other_authority)
            && renewed_by.is_some_and(|at| Instant::now() + 2 * backoff::PAUSE < at.min(deadline));
        let mut why: Vec<_> = failures.into_iter().map(|failure| failure.why).collect();
        why.dedup();
        why.truncate(REASONS_MAX);
        let why = why.join("; also ");
        if refused && !may_renew {
            return Err(ClientError::NotAuthorised { why });
        }
        if !backoff::pause_before(deadline).await {
            return Err(ClientError::Unreachable { why });
        }
    }
}

struct DialFailure {
    why: String,
    refused: bool,
    /// Whether the client does not know the authority of the agent's certificate.
    has_other_authority: bool,
}

impl DialFailure {
    fn unreachable(why: String) -> Self {
        Self { why, refused: false, has_other_authority: false }
    }
}

async fn try_addresses(
    rpc: &RpcClient,
    addrs: &[String],
    deadline: Instant,
) -> Result<(String, RpcConnection), Vec<DialFailure>> {
    let mut failures = Vec::new();
    let mut queue = std::collections::VecDeque::new();
    for addr in addrs {
        match timeout_at(deadline, tokio::net::lookup_host(addr.as_str())).await {
            Ok(Ok(found)) => {
                let found: Vec<SocketAddr> = found.collect();
                queue.extend(found.into_iter().map(|socket| (addr.clone(), socket)));
            }
            Ok(Err(error)) => {
                failures.push(DialFailure::unreachable(format!("{} does not resolve: {error}", shown(addr))));
            }
            Err(_) => {
                failures.push(DialFailure::unreachable(format!("{} did not resolve in time", shown(addr))));
            }
        }
    }
    queue.truncate(ADDRESSES_MAX);
    let mut attempts = JoinSet::new();
    loop {
        if let Some((addr, socket)) = queue.pop_front() {
            let rpc = rpc.clone();
            let connect_timeout = deadline.saturating_duration_since(Instant::now()).min(CONNECT_TIMEOUT);
            attempts
                .spawn(async move { rpc.connect(socket, connect_timeout).await.map(|connection| (addr, connection)) });
        }
        let more = !queue.is_empty();
        tokio::select! {
            ended = attempts.join_next() => match ended {
                // Dropping the `JoinSet` aborts the other attempts.
                Some(Ok(Ok(found))) => return Ok(found),
                // Revocation is final, so the addresses that have not responded do not matter.
                Some(Ok(Err(error))) if is_revoked(&error) => return Err(vec![dial_failure(&error)]),
                Some(Ok(Err(error))) => failures.push(dial_failure(&error)),
                Some(Err(error)) => failures.push(DialFailure::unreachable(error.to_string())),
                None if more => {}
                None => return Err(failures),
            },
            () = sleep(STAGGER), if more => {}
        }
    }
}

fn is_revoked(error: &DialError) -> bool {
    matches!(error, DialError::TheyRefused { why: Refusal::Revoked, .. }) || error.code() == Some(Code::Revoked)
}

fn dial_failure(error: &DialError) -> DialFailure {
    let refused = error.refusal().is_some()
        || matches!(
            error.code(),
            Some(
                Code::AuthRequired
                    | Code::Revoked
                    | Code::RoleForbidden
                    | Code::IdentityMismatch
                    | Code::ClusterMismatch
                    | Code::CertExpired
            )
        );
    // Discard the transport error's hint to the user, because `ClientError` adds its own hint.
    let [why, _] = error.what_and_next();
    let has_other_authority =
        matches!(error, DialError::NotTrusted { why: Refusal::OtherAuthority | Refusal::AuthorityRotated, .. });
    DialFailure { why, refused, has_other_authority }
}
