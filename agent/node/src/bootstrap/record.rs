//! The persistent state of the bootstrap protocol. State is made durable before it is reported to peers.
//!
//! The state has two parts. The round floor is the highest round that this node refuses to sign, and it only increases.
//! The bootstrap vote is this node's signature on one proposal, and it is released only when that proposal is aborted.
//! An unreadable file must not be treated as an empty state: see [`Record::decode`].

use super::proposal::Proposal;
use super::statement_set::StatementSet;

/// The bootstrap state that is stored in the data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Record {
    /// The round floor: this node signs no proposal of this or an earlier round.
    pub floor: u64,
    /// This node's bootstrap vote, if any: its signed commitment to one proposal for a new log.
    pub bootstrap_vote: Option<BootstrapVote>,
}

/// This node's signed commitment to one proposal for a new log. It also holds the votes and promises about that
/// proposal that this node knows, from all initial members.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BootstrapVote {
    /// The signed proposal.
    pub proposal: Proposal,
    /// The known signed votes and promises of all initial members, including this node.
    pub words: StatementSet,
    /// Whether the proposal is committed. `false` means undecided, not aborted: on an abort, the whole `BootstrapVote`
    /// is dropped.
    pub lives: bool,
    /// Whether this node has ever durably written the log's first entry. If so, the node never writes that entry again,
    /// even if the log is lost.
    pub founded: bool,
}

impl BootstrapVote {
    /// Returns whether the certificate is complete, meaning that all initial members have signed the proposal.
    #[must_use]
    pub fn is_certified(&self) -> bool {
        self.words.signers().count() == self.proposal.founders().len()
    }
}

impl Record {
    /// Returns whether this node has never signed or rejected a proposal.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
