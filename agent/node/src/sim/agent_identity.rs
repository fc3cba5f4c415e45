//! What a machine knows about its own certificate, and what it has promised about its copy of the access table.
//!
//! Both last as long as its disk.

use crate::node::InitialAuthority;
use quorate_protocol::access::CredentialId;
use std::collections::BTreeSet;

/// The identity of an agent in a cluster with an own authority.
#[derive(Clone, Debug, Default)]
pub(super) struct AgentIdentity {
    /// The key of its certificate, and the generation that has signed that. An agent without one does not start.
    pub(super) certified: Option<(CredentialId, u32)>,
    /// The token with which it joins.
    pub(super) token: Option<CredentialId>,
    /// The key for which it asks. It is stored before the first request.
    pub(super) pending: Option<CredentialId>,
    /// The operation that is in flight for it.
    pub(super) operation: Option<usize>,
    pub(super) renew_at_us: u64,
    /// The authority that this agent has created.
    pub(super) initial: Option<InitialAuthority>,
    /// Whether it starts with `--init`.
    pub(super) has_init_flag: bool,
    /// Whether its process runs, but waits for a certificate or for the clock.
    pub(super) is_waiting: bool,
    /// Whether it has signed its provisional certificate with the token of another cluster.
    pub(super) has_foreign_certificate: bool,
    /// Whether it has met an established cluster, and so founds none with its cluster token.
    pub(super) has_met_cluster: bool,
    /// Whether its file no longer has the cluster token, so that it cannot answer inquiries.
    pub(super) lacks_token: bool,
}

/// The lower bounds for the access table of one machine. A fault that destroys the file resets them.
#[derive(Clone, Debug, Default)]
pub(super) struct TablePromises {
    /// The version that the running process enforces.
    pub(super) enforced: u64,
    /// The newest version that was written to the disk.
    pub(super) saved: u64,
    /// The revoked credentials for which a response has named this agent as confirmed.
    pub(super) revoked: BTreeSet<CredentialId>,
    /// When these bounds were reset.
    pub(super) since_us: u64,
}
