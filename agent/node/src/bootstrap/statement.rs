//! A statement (a vote, promise or rejection) that an initial member makes about a bootstrap proposal, and its encoding
//! for signing.
//!
//! `statement_set` adds the signer and the proposal id to the signed bytes.

/// A Paxos ballot number. Zero is the initial ballot. Every other ballot is owned by one member. Its number packs a
/// counter and the owner's rank (the owner's index among the initial members).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ballot(pub u64);

/// Number of low bits of a ballot that hold its owner's index among the initial members.
const RANK_BITS: u32 = 3;

impl Ballot {
    /// The initial ballot, in which members can only vote to commit.
    pub const FOUNDING: Self = Self(0);

    /// Returns the next ballot after `self` for the initial member at index `rank`. That member owns the returned
    /// ballot.
    #[must_use]
    pub fn next_of(self, rank: usize) -> Self {
        let count = (self.0 >> RANK_BITS).saturating_add(1);
        Self(count.saturating_mul(1 << RANK_BITS).saturating_add(rank as u64))
    }

    /// Returns the index of the initial member that owns the ballot, or `None` for the initial ballot.
    #[must_use]
    pub fn owner(self) -> Option<usize> {
        (self != Self::FOUNDING).then_some((self.0 & ((1 << RANK_BITS) - 1)) as usize)
    }
}

/// The decision on a bootstrap proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Verdict {
    /// Commit: the log is created.
    Lives,
    /// Abort: the log is never created.
    Dead,
}

/// A Paxos vote: the ballot and the decision voted for.
pub type Vote = (Ballot, Verdict);

/// A vote, promise or rejection that an initial member signs about a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Statement {
    /// Bootstrap vote: the signer bootstraps this log and no other, unless the proposal is aborted.
    BootstrapVote,
    /// Paxos promise: the signer takes no part in earlier ballots, and reports its latest vote.
    Promised {
        /// The promised ballot.
        ballot: Ballot,
        /// The signer's latest Paxos vote.
        voted: Option<(Ballot, Verdict)>,
    },
    /// Paxos vote to commit or abort the proposal.
    Voted {
        /// The ballot of the vote.
        ballot: Ballot,
        /// The decision voted for.
        verdict: Verdict,
    },
    /// Rejection: the signer has not signed the proposal itself, and never will.
    Never,
}

/// Appends the encoding of a statement that is used for signing.
pub(super) fn put_statement(out: &mut Vec<u8>, statement: &Statement) {
    match statement {
        Statement::BootstrapVote => out.push(1),
        Statement::Promised { ballot, voted } => {
            out.push(2);
            out.extend_from_slice(&ballot.0.to_le_bytes());
            put_vote(out, *voted);
        }
        Statement::Voted { ballot, verdict } => {
            out.push(4);
            out.extend_from_slice(&ballot.0.to_le_bytes());
            out.push(verdict_byte(*verdict));
        }
        Statement::Never => out.push(8),
    }
}

pub(super) fn put_vote(out: &mut Vec<u8>, voted: Option<(Ballot, Verdict)>) {
    out.push(voted.map_or(0, |(_, verdict)| verdict_byte(verdict)));
    out.extend_from_slice(&voted.map_or(0, |(ballot, _)| ballot.0).to_le_bytes());
}

pub(super) fn verdict_byte(verdict: Verdict) -> u8 {
    match verdict {
        Verdict::Lives => 1,
        Verdict::Dead => 2,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_ballot_increases_and_encodes_owner_rank() {
        assert_eq!(Ballot::FOUNDING.owner(), None);
        for rank in 0..7 {
            let first = Ballot::FOUNDING.next_of(rank);
            assert_eq!(first.owner(), Some(rank));
            for other in 0..7 {
                assert!(first.next_of(other) > first);
                assert_eq!(first.next_of(other).owner(), Some(other));
            }
        }
        let end = Ballot(u64::MAX).next_of(6);
        assert!(end >= Ballot(u64::MAX - 7), "no overflow at the end");
    }
}
