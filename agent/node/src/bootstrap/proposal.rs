//! A bootstrap proposal: the initial members of a new log, and the log id that is derived from them.

use super::content::{InitialMember, ProposalContent, put_content};
use super::keys::Keys;
use quorate_raft::NodeId;
use std::sync::Arc;

/// Maximum number of initial members of a log.
pub const EXPECT_MAX: usize = 7;

/// The id of a proposal, which is also the id of the log that it creates.
pub type ProposalId = [u8; 16];

/// Domain separation prefix for the proposal hash.
const HASH_DOMAIN: &[u8] = b"quorate founding 1\0";

/// Returns whether `expect` is a valid number of initial members. The number must be odd, because an even number
/// tolerates no more failures than the odd number below it. It must also be small enough for all members to be voters.
#[must_use]
pub fn is_expectable(expect: usize) -> bool {
    expect % 2 == 1 && expect <= EXPECT_MAX
}

/// The parameters of a new log that the initial members agree on. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Proposal {
    id: ProposalId,
    content: Arc<ProposalContent>,
}

impl Proposal {
    /// Creates a proposal. Returns `None` unless the members are distinct, their number is valid and `round` is not
    /// zero.
    #[must_use]
    pub fn new(
        cluster: [u8; 16],
        round: u64,
        record_bytes_max: u64,
        mut initial_members: Vec<InitialMember>,
    ) -> Option<Self> {
        initial_members.sort();
        let distinct =
            initial_members.windows(2).all(|two| matches!(two, [a, b] if a.node < b.node && a.name != b.name));
        if !is_expectable(initial_members.len()) || !distinct || round == 0 {
            return None;
        }
        let content = ProposalContent { cluster, round, record_bytes_max, initial_members };
        let mut bytes = HASH_DOMAIN.to_vec();
        put_content(&mut bytes, &content);
        let id = *aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &bytes).as_ref().first_chunk()?;
        Some(Self { id, content: Arc::new(content) })
    }

    /// Returns whether every initial member's node id matches its public key.
    #[must_use]
    pub fn is_proven(&self, keys: &dyn Keys) -> bool {
        self.content.initial_members.iter().all(|member| keys.node_of(&member.key) == Some(member.node))
    }

    pub(super) fn content(&self) -> &ProposalContent {
        &self.content
    }
    /// Returns the proposal id, which is also the id of the log that it creates.
    #[must_use]
    pub fn id(&self) -> ProposalId {
        self.id
    }
    /// Returns the cluster id (trust domain).
    #[must_use]
    pub fn cluster(&self) -> [u8; 16] {
        self.content.cluster
    }
    /// Returns the proposal's round number, which distinguishes it from earlier, aborted proposals.
    #[must_use]
    pub fn round(&self) -> u64 {
        self.content.round
    }
    /// Returns the maximum size of a record value in the proposed log.
    #[must_use]
    pub fn record_bytes_max(&self) -> u64 {
        self.content.record_bytes_max
    }
    /// Returns the initial members, sorted by node id.
    #[must_use]
    pub fn founders(&self) -> &[InitialMember] {
        &self.content.initial_members
    }
    /// Returns the number of members needed to commit or abort the proposal.
    #[must_use]
    pub fn quorum(&self) -> usize {
        self.content.initial_members.len() / 2 + 1
    }
    /// Returns the index of `node` among the initial members.
    #[must_use]
    pub fn rank(&self, node: NodeId) -> Option<usize> {
        self.content.initial_members.iter().position(|member| member.node == node)
    }
    /// Returns the initial member with this node id.
    #[must_use]
    pub fn founder(&self, node: NodeId) -> Option<&InitialMember> {
        self.content.initial_members.iter().find(|member| member.node == node)
    }
}
