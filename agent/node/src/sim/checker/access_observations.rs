//! What the checker has observed of the access table, of certificates and of revocations.

use crate::machine::access::AccessTable;
use crate::sim::fake_signer::Certificate;
use quorate_protocol::access::CredentialId;
use quorate_raft::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// Something that an agent has shown, and that a committed entry must justify.
#[derive(Debug)]
pub(super) enum Shown {
    /// The agent with this name enforces the table.
    Table {
        name: String,
        table: AccessTable,
        is_light: bool,
    },
    Certificate(Certificate),
}

#[derive(Debug, Default)]
pub(super) struct AccessObservations {
    /// The committed table, and its recent versions.
    pub(super) table: AccessTable,
    pub(super) versions: BTreeMap<u64, AccessTable>,
    /// The committed feature level.
    pub(super) level: u32,
    /// What has not been checked yet, and when it was shown. An agent acts on an entry before it reports it as applied.
    pub(super) unchecked: Vec<(u64, Shown)>,
    /// Each key that the table has ever listed, with each authority under which it did.
    pub(super) listed: BTreeSet<(CredentialId, u32)>,
    /// The key of each generation.
    pub(super) authorities: BTreeMap<u32, CredentialId>,
    /// The rotations whose voters are not checked yet, each with the index of its entry.
    pub(super) rotations: Vec<(u64, CredentialId)>,
    /// The nodes that were removed by a revocation.
    pub(super) revoked_nodes: BTreeSet<NodeId>,
    /// The number of uses with which each token was requested.
    pub(super) uses: BTreeMap<CredentialId, u32>,
    /// The keys that got a certificate with each token or key as the proof.
    pub(super) certified: BTreeMap<CredentialId, BTreeSet<CredentialId>>,
    /// The credentials that a response has reported as revoked.
    pub(super) reported_revoked: BTreeSet<CredentialId>,
    /// For each requested key, whether its proof had been reported as revoked before the first request.
    pub(super) is_too_late: BTreeMap<CredentialId, bool>,
    pub(super) counters: crate::sim::counters::Counters,
}
