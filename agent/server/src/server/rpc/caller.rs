//! The authenticated identity on whose behalf requests are served.

use quorate_certs::{AgentName, Principal, Role, Subject};
use quorate_protocol::access::CredentialId;
use quorate_protocol::topics::RelayedClient;
use std::sync::Arc;

/// The role under which a relay names a caller that has an agent's certificate.
const AGENT_ROLE: &str = "agent";

/// A client or agent whose identity the transport has verified.
///
/// The names are formatted once, so that a request only clones a pointer.
#[derive(Debug, Clone)]
pub(in crate::server) struct Caller {
    /// The key that identifies the caller when its requests and tails (streaming reads of the log) are counted against
    /// its limits.
    pub(super) principal: Principal,
    /// The credential that the caller has proven. `None` if another agent vouches for the caller.
    pub(super) key: Option<CredentialId>,
    /// `NAME`, or `TEAM/NAME` for a team's member. Each has its own scope of producers and, except for agents, of
    /// idempotency keys.
    pub(super) name: Arc<str>,
    /// The full identity, for log lines and error messages.
    pub(super) description: Arc<str>,
    /// The id of the connection that carries the caller's stream.
    pub(super) connection: u64,
}

impl Caller {
    pub(in crate::server) fn new(principal: Principal, key: Option<CredentialId>, connection: u64) -> Self {
        Self { name: principal.name().into(), description: principal.to_string().into(), principal, key, connection }
    }

    /// Returns the identity under which the agent `name` reads from another agent for itself.
    pub(super) fn own_identity(name: &str) -> RelayedClient {
        RelayedClient { name: name.into(), role: AGENT_ROLE.into() }
    }

    /// Returns the identity that this agent vouches for when it relays the caller's stream.
    ///
    /// An agent that does not know teams rejects the slash in a member's name, so it cannot grant the whole role.
    pub(super) fn as_relayed(&self) -> RelayedClient {
        let role = if self.is_agent() { AGENT_ROLE } else { self.role().as_str() };
        RelayedClient { name: self.name.to_string(), role: role.into() }
    }

    /// Returns the caller for which this one relays a stream, or `None` if its name or role is invalid.
    pub(super) fn relaying_for(&self, client: &RelayedClient) -> Option<Self> {
        let cluster = self.principal.subject().cluster;
        let principal = match client.role.as_str() {
            AGENT_ROLE => Subject::agent(cluster, AgentName::new(client.name.as_str()).ok()?).into(),
            role => Principal::client(cluster, role.parse().ok()?, &client.name).ok()?,
        };
        Some(Self::new(principal, None, self.connection))
    }

    /// Returns the caller's highest role, which includes all lower ones.
    pub(super) fn role(&self) -> Role {
        self.principal.role()
    }

    pub(super) fn team(&self) -> Option<&str> {
        self.principal.team().map(AgentName::as_str)
    }

    pub(super) fn is_agent(&self) -> bool {
        self.principal.is_agent()
    }
}
