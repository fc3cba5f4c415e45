//! The authenticated identity on whose behalf requests are served.

use crate::topics::RelayedClient;
use quorate_certs::{AgentName, Role, Subject};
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
    pub(super) subject: Subject,
    /// The caller's name alone, without the rest of its identity. Each caller name has its own namespace of idempotency
    /// keys and producers.
    pub(super) name: Arc<str>,
    /// The full identity, for log lines and error messages.
    pub(super) description: Arc<str>,
    /// The id of the connection that carries the caller's stream.
    pub(super) connection: u64,
}

impl Caller {
    pub(in crate::server) fn new(subject: Subject, connection: u64) -> Self {
        Self { name: subject.name().to_string().into(), description: subject.to_string().into(), subject, connection }
    }

    /// Returns the identity under which the agent `name` reads from another agent for itself.
    pub(super) fn own_identity(name: &str) -> RelayedClient {
        RelayedClient { name: name.into(), role: AGENT_ROLE.into() }
    }

    /// Returns the identity that this agent vouches for when it relays the caller's stream.
    pub(super) fn as_relayed(&self) -> RelayedClient {
        let role = if self.subject.is_agent() { AGENT_ROLE } else { self.role().as_str() };
        RelayedClient { name: self.name.to_string(), role: role.into() }
    }

    /// Returns the caller for which this one relays a stream, or `None` if its name or role is invalid.
    pub(super) fn relaying_for(&self, client: &RelayedClient) -> Option<Self> {
        let (cluster, name) = (self.subject.cluster, AgentName::new(client.name.as_str()).ok()?);
        let subject = match client.role.as_str() {
            AGENT_ROLE => Subject::agent(cluster, name),
            role => Subject::client(cluster, role.parse().ok()?, name),
        };
        Some(Self::new(subject, self.connection))
    }

    /// Returns the caller's highest role, which includes all lower ones.
    pub(super) fn role(&self) -> Role {
        self.subject.role()
    }
}
