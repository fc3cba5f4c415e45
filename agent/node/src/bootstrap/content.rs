//! The fields of a bootstrap proposal and their encoding, whose hash is the proposal id.
//!
//! Validation is in `proposal`.

use super::keys::PublicKey;
use quorate_raft::NodeId;

/// An initial member of a new log: an agent that the first entry lists as a voter.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct InitialMember {
    /// The member's node id.
    pub node: NodeId,
    /// The public key from which the node id is derived.
    pub key: PublicKey,
    /// The member's name.
    pub name: String,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct ProposalContent {
    /// The cluster id (trust domain).
    pub(super) cluster: [u8; 16],
    /// The round number of the proposal. It is higher than every round that an initial member has aborted or rejected.
    /// The round is hashed into the proposal id, so the id of an aborted proposal is never reused.
    pub(super) round: u64,
    /// Maximum size of a record value in this log, in bytes.
    pub(super) record_bytes_max: u64,
    /// The initial members, sorted by node id.
    pub(super) initial_members: Vec<InitialMember>,
}

/// Appends the encoding of `content` that is used for hashing, storage and transmission.
pub(super) fn put_content(out: &mut Vec<u8>, content: &ProposalContent) {
    out.extend_from_slice(&content.cluster);
    out.extend_from_slice(&content.round.to_le_bytes());
    out.extend_from_slice(&content.record_bytes_max.to_le_bytes());
    out.push(content.initial_members.len() as u8);
    for initial_member in &content.initial_members {
        out.extend_from_slice(&initial_member.node.get().to_le_bytes());
        out.extend_from_slice(&initial_member.key);
        // The length fits in a byte: names were validated earlier and have at most 63 bytes.
        out.push(initial_member.name.len() as u8);
        out.extend_from_slice(initial_member.name.as_bytes());
    }
}
