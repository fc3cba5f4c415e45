//! The interface between the gateway and the program that runs it.

use super::caller::Caller;
use crate::accept::EvictionGuard;
use quorate_protocol::diagnosis::AuthorityKind;
use quorate_transport::rpc::RpcClient;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// Identifies callers, and provides their clients.
pub trait Backend: Send + Sync + 'static {
    /// Returns the caller that has the bearer token `token`, or that has none. It is asked for each request.
    fn authenticate(&self, token: Option<&str>) -> Result<Arc<Caller>, Refusal>;

    /// Returns whether `probe` passes.
    fn probe(&self, probe: Probe) -> Pin<Box<dyn Future<Output = bool> + Send + '_>>;

    /// Returns why reads are refused at once, if they are.
    fn why_reads_are_refused(&self) -> Option<&'static str>;

    /// Resolves once reads are refused, with the reason.
    fn reads_refused(&self) -> Pin<Box<dyn Future<Output = &'static str> + Send>> {
        Box::pin(std::future::pending())
    }

    /// Returns the size of the largest value of a record that may be accepted.
    fn record_bytes_max(&self) -> usize;

    /// Returns who issues the cluster's certificates. This must not need a leader, because the doctor's advice depends
    /// on it.
    fn authority_kind(&self) -> AuthorityKind;

    /// Returns a way to connect to other agents as this program. It may fetch only what every caller may read.
    fn dialler(&self) -> Option<RpcClient>;
}

/// The reason why a request has no caller.
#[derive(Debug)]
#[doc(hidden)]
pub enum Refusal {
    /// The token is missing or not valid.
    Token { what: String, hint: &'static str },
    /// Tokens cannot be checked now.
    Unavailable(String),
}

/// The question of a health probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probe {
    /// Whether the agent responds (`/livez`).
    Alive,
    /// Whether the agent can serve reads (`/readyz`).
    Reads,
    /// Whether writes through the agent can succeed (`/writez`).
    Writes,
}

/// Whether a request on a connection has had a valid token, which protects the connection from eviction. The listener
/// adds it to the extensions of each request.
#[derive(Clone, Debug)]
pub(crate) struct Authenticated(pub(super) EvictionGuard);

impl Authenticated {
    pub(crate) fn set(&self) {
        self.0.set(Duration::MAX);
    }

    pub(crate) fn get(&self) -> bool {
        self.0.end().is_none()
    }
}
