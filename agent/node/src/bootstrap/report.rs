//! The message that agents exchange during bootstrap.
//!
//! Each report carries the sender's complete durable state, so reports may be lost, delayed or duplicated.

use super::keys::{PublicKey, Signature};
use super::proposal::{Proposal, ProposalId};
use super::statement_set::StatementSet;

/// An agent's bootstrap state as sent to its peers, including the signed votes and promises that it knows from other
/// initial members.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Report {
    /// The public key from which the sender's node id is derived.
    pub key: PublicKey,
    /// The number of agents that the sender expects, or 0 if it runs without `--expect`.
    pub expect: u8,
    /// The maximum size of a record value that the sender would configure for a new log.
    pub record_bytes_max: u64,
    /// The round floor: the sender signs no proposal of this or an earlier round.
    pub floor: u64,
    /// The id of the log that the sender belongs to.
    pub log: Option<[u8; 16]>,
    /// The proposal that the sender has signed, with all signed votes and promises about it that are known to the
    /// sender.
    pub bootstrap_vote: Option<(Proposal, StatementSet)>,
    /// The sender's signed rejection of a proposal.
    pub never: Option<(ProposalId, Signature)>,
}
