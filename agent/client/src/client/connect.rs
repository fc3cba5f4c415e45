//! Connects to an agent: resolves host names, tries every address, and uses the first that responds.
//!
//! TLS rejects agents of other clusters. Agents older than 0.1.5 are rejected here, so no request needs to check for them.

use super::backoff;
use super::connection::{Connection, Connector};
use super::error::ClientError;
use crate::resolver;
use quorate_certs::Refusal;
use quorate_protocol::api::{self, not_applied};
use quorate_protocol::levels::{self, LEVEL_MIN};
use quorate_protocol::limits::shown;
use quorate_transport::rpc::{RpcClient, RpcConnection};
use quorate_transport::{Code, DialError};
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout_at};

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
/// Fails immediately if every address rejects the client's identity or has an incompatible version, or if one reports
/// the identity as revoked, because retrying would not help.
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
        let is_final = !failures.is_empty() && failures.iter().all(|failure| failure.cause != Cause::Unreachable);
        let is_incompatible = failures.iter().any(|failure| failure.cause == Cause::Incompatible);
        let may_renew = failures.iter().any(|failure| failure.cause == Cause::OtherAuthority)
            && renewed_by.is_some_and(|at| Instant::now() + 2 * backoff::PAUSE < at.min(deadline));
        let mut why: Vec<_> = failures.into_iter().map(|failure| failure.why).collect();
        why.dedup();
        why.truncate(REASONS_MAX);
        let why = why.join("; also ");
        if is_final && !may_renew {
            if is_incompatible {
                let hint = "upgrade the older program, and start the agents without `feature_level_max`";
                return Err(ClientError::Failed(not_applied(api::Code::Refused, why, hint)));
            }
            return Err(ClientError::NotAuthorised { why });
        }
        if !backoff::pause_before(deadline).await {
            return Err(ClientError::Unreachable { why });
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// A later attempt may succeed.
    Unreachable,
    /// One side has rejected the other's identity.
    Rejected,
    /// The client does not know the authority of the agent's certificate.
    OtherAuthority,
    /// The versions of the client and the agent are too far apart.
    Incompatible,
}

struct DialFailure {
    why: String,
    cause: Cause,
}

impl DialFailure {
    fn unreachable(why: String) -> Self {
        Self { why, cause: Cause::Unreachable }
    }
}

async fn try_addresses(
    rpc: &RpcClient,
    addrs: &[String],
    deadline: Instant,
) -> Result<(String, RpcConnection), Vec<DialFailure>> {
    let mut failures = Vec::new();
    let (mut queue, mut lookups) = (VecDeque::new(), JoinSet::new());
    for addr in addrs {
        match addr.parse::<SocketAddr>() {
            Ok(socket) => queue.push_back((addr.clone(), socket)),
            // The other addresses are retried after this time, while the lookup continues.
            Err(_) => drop(lookups.spawn(resolve(addr.clone(), deadline.min(Instant::now() + CONNECT_TIMEOUT)))),
        }
    }
    let rank = |(addr, _): &(String, SocketAddr)| addrs.iter().position(|it| it == addr);
    // The caller's order is kept for the names that resolve at once.
    let mut next_at = Instant::now() + if lookups.is_empty() { Duration::ZERO } else { STAGGER };
    let (mut attempts, mut started) = (JoinSet::new(), 0);
    loop {
        let is_due = Instant::now() >= next_at || attempts.is_empty() && (started > 0 || lookups.is_empty());
        queue.truncate(ADDRESSES_MAX - started);
        if is_due && let Some((addr, socket)) = queue.pop_front() {
            let rpc = rpc.clone();
            let connect_timeout = deadline.saturating_duration_since(Instant::now()).min(CONNECT_TIMEOUT);
            attempts
                .spawn(async move { rpc.connect(socket, connect_timeout).await.map(|connection| (addr, connection)) });
            (started, next_at) = (started + 1, Instant::now() + STAGGER);
        }
        tokio::select! {
            Some(resolved) = lookups.join_next() => match resolved {
                Ok(Ok(found)) => {
                    queue.extend(found);
                    queue.make_contiguous().sort_by_cached_key(rank);
                }
                Ok(Err(failure)) => failures.push(failure),
                Err(error) => failures.push(DialFailure::unreachable(error.to_string())),
            },
            Some(ended) = attempts.join_next() => {
                next_at = Instant::now();
                match ended {
                    // Dropping the `JoinSet` aborts the other attempts.
                    Ok(Ok((addr, connection))) => match check_level(&connection) {
                        Ok(()) => return Ok((addr, connection)),
                        Err(failure) => failures.push(failure),
                    },
                    // Revocation is final, so the addresses that have not responded do not matter.
                    Ok(Err(error)) if is_revoked(&error) => return Err(vec![dial_failure(&error)]),
                    Ok(Err(error)) => failures.push(dial_failure(&error)),
                    Err(error) => failures.push(DialFailure::unreachable(error.to_string())),
                }
            }
            () = sleep_until(next_at), if !queue.is_empty() => {}
            else => return Err(failures),
        }
    }
}

/// Returns the socket addresses of `addr`, each with `addr`.
async fn resolve(addr: String, deadline: Instant) -> Result<Vec<(String, SocketAddr)>, DialFailure> {
    match timeout_at(deadline, resolver::resolve(&addr)).await {
        Ok(Ok(found)) => Ok(found.into_iter().map(|socket| (addr.clone(), socket)).collect()),
        Ok(Err(error)) => Err(DialFailure::unreachable(format!("{} does not resolve: {error}", shown(&addr)))),
        Err(_) => Err(DialFailure::unreachable(format!("{} did not resolve in time", shown(&addr)))),
    }
}

/// Closes the connection if the agent supports less than [`LEVEL_MIN`].
fn check_level(connection: &RpcConnection) -> Result<(), DialFailure> {
    let welcome = connection.welcome();
    let level = levels::from_features(welcome.features);
    if level >= LEVEL_MIN {
        return Ok(());
    }
    connection.close();
    let why = format!(
        "the agent at {} is too old for this client: it runs version {} with feature level {level}, \
         and the client needs 0.1.5 or later with level {LEVEL_MIN}",
        connection.remote(),
        welcome.version
    );
    Err(DialFailure { why, cause: Cause::Incompatible })
}

fn is_revoked(error: &DialError) -> bool {
    matches!(error, DialError::TheyRefused { why: Refusal::Revoked, .. }) || error.code() == Some(Code::Revoked)
}

fn dial_failure(error: &DialError) -> DialFailure {
    let is_rejected = error.refusal().is_some()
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
    let cause = match error {
        DialError::NotTrusted { why: Refusal::OtherAuthority | Refusal::AuthorityRotated, .. } => Cause::OtherAuthority,
        DialError::Version { .. } => Cause::Incompatible,
        _ if is_rejected => Cause::Rejected,
        _ => Cause::Unreachable,
    };
    DialFailure { why, cause }
}
