//! The signed statements (votes and promises) about one bootstrap proposal, and the single-decree Paxos rules that
//! evaluate them.
//!
//! The logic that decides which statements to sign is in `member`.

use super::keys::{Keys, Signature};
use super::proposal::{Proposal, ProposalId};
use super::statement::{Ballot, Statement, Verdict, Vote, put_statement};
use quorate_raft::NodeId;
use std::collections::BTreeMap;

/// Returns the bytes that node `by` must sign to issue `statement` (a vote, promise or rejection) about proposal `id`.
#[must_use]
pub(super) fn signed_bytes(id: &ProposalId, by: NodeId, statement: &Statement) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(64);
    bytes.extend_from_slice(b"quorate formation 1\0");
    bytes.extend_from_slice(id);
    bytes.extend_from_slice(&by.get().to_le_bytes());
    put_statement(&mut bytes, statement);
    bytes
}

/// Everything that one initial member has signed about a proposal: its bootstrap vote (its signature on the proposal
/// itself), its latest Paxos promise and its latest Paxos vote.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberStatements {
    /// The signature of the member's bootstrap vote.
    pub bootstrap_vote: Option<Signature>,
    /// The member's latest Paxos promise.
    pub promised: Option<(Ballot, Option<Vote>, Signature)>,
    /// The member's latest Paxos vote.
    pub voted: Option<(Ballot, Verdict, Signature)>,
}

impl MemberStatements {
    /// Iterates over the member's votes and promise, each with its signature.
    pub fn words(&self) -> impl Iterator<Item = (Statement, Signature)> {
        let bootstrap_vote = self.bootstrap_vote.map(|s| (Statement::BootstrapVote, s));
        let promised = self.promised.map(|(ballot, voted, s)| (Statement::Promised { ballot, voted }, s));
        let voted = self.voted.map(|(ballot, verdict, s)| (Statement::Voted { ballot, verdict }, s));
        [bootstrap_vote, promised, voted].into_iter().flatten()
    }

    fn is_new(&self, statement: &Statement) -> bool {
        match statement {
            Statement::BootstrapVote => self.bootstrap_vote.is_none(),
            Statement::Promised { ballot, .. } => self.promised.is_none_or(|(known, ..)| known < *ballot),
            Statement::Voted { ballot, .. } => self.voted.is_none_or(|(known, ..)| known < *ballot),
            Statement::Never => false,
        }
    }

    fn store(&mut self, statement: Statement, signature: Signature) {
        match statement {
            Statement::BootstrapVote => self.bootstrap_vote = Some(signature),
            Statement::Promised { ballot, voted } => self.promised = Some((ballot, voted, signature)),
            Statement::Voted { ballot, verdict } => self.voted = Some((ballot, verdict, signature)),
            Statement::Never => {}
        }
    }
}

/// All known signed statements (votes and promises) about one proposal, by initial member.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StatementSet(pub(super) BTreeMap<NodeId, MemberStatements>);

impl StatementSet {
    /// Returns the signed votes and promise of the initial member `node`.
    #[must_use]
    pub fn of(&self, node: NodeId) -> Option<&MemberStatements> {
        self.0.get(&node)
    }

    /// Stores a vote or promise signed by node `by`, without verifying the signature.
    pub(super) fn insert(&mut self, by: NodeId, statement: Statement, signature: Signature) {
        self.0.entry(by).or_default().store(statement, signature);
    }

    /// Adds the votes and promises from `theirs` that are new and validly signed by an initial member. Returns whether
    /// any was added.
    pub(super) fn merge(&mut self, keys: &dyn Keys, proposal: &Proposal, theirs: &Self, me: NodeId) -> bool {
        let mut changed = false;
        for (by, signed) in &theirs.0 {
            // Do not accept this node's own votes and promises from a peer.
            let Some(member) = proposal.founder(*by).filter(|member| member.node != me) else { continue };
            for (statement, signature) in signed.words() {
                let known = self.0.get(by);
                if known.is_none_or(|known| known.is_new(&statement))
                    && keys.holds(&member.key, &signed_bytes(&proposal.id(), *by, &statement), &signature)
                {
                    self.insert(*by, statement, signature);
                    changed = true;
                }
            }
        }
        changed
    }

    /// Returns whether `other` contains a vote or promise that is new to this set.
    #[must_use]
    pub fn lacks(&self, other: &Self) -> bool {
        other.0.iter().any(|(by, signed)| {
            let known = self.0.get(by);
            signed.words().any(|(statement, _)| known.is_none_or(|known| known.is_new(&statement)))
        })
    }

    /// Iterates over the initial members that have cast their bootstrap vote.
    pub fn signers(&self) -> impl Iterator<Item = NodeId> {
        self.0.iter().filter(|(_, signed)| signed.bootstrap_vote.is_some()).map(|(by, _)| *by)
    }

    /// Returns the highest ballot that `node` has promised or voted in. That node takes no part in lower ballots.
    pub(super) fn ballot_of(&self, node: NodeId) -> Ballot {
        let Some(signed) = self.0.get(&node) else { return Ballot::FOUNDING };
        let promised = signed.promised.map_or(Ballot::FOUNDING, |(ballot, ..)| ballot);
        promised.max(signed.voted.map_or(Ballot::FOUNDING, |(ballot, ..)| ballot))
    }

    /// Returns the latest Paxos vote of `node`.
    pub(super) fn vote_of(&self, node: NodeId) -> Option<(Ballot, Verdict)> {
        self.0.get(&node).and_then(|signed| signed.voted).map(|(ballot, verdict, _)| (ballot, verdict))
    }

    /// Returns the highest ballot that is known to have started. A ballot starts when its owner signs a promise for it.
    pub(super) fn latest_started_ballot(&self, proposal: &Proposal) -> Option<Ballot> {
        let started = self.0.iter().filter_map(|(by, signed)| {
            let (ballot, ..) = signed.promised?;
            (ballot.owner() == proposal.rank(*by)).then_some(ballot)
        });
        started.max()
    }

    /// Returns the verdict that the owner of `ballot` must adopt. Each promise for `ballot` reports its signer's latest
    /// vote, and the latest of those votes determines the verdict. Returns `Some(None)` if the promises report no vote,
    /// and `None` until a majority has promised.
    pub(super) fn required_verdict(&self, ballot: Ballot, quorum: usize) -> Option<Option<Verdict>> {
        let promises = self.0.values().filter_map(|signed| signed.promised).filter(|(at, ..)| *at == ballot);
        let votes: Vec<Option<(Ballot, Verdict)>> = promises.map(|(_, voted, _)| voted).collect();
        (votes.len() >= quorum).then(|| votes.into_iter().flatten().max().map(|(_, verdict)| verdict))
    }

    /// Returns the decision that a majority has voted for in a single ballot, if any.
    #[must_use]
    pub fn decided(&self, quorum: usize) -> Option<Verdict> {
        let mut votes: BTreeMap<(Ballot, Verdict), usize> = BTreeMap::new();
        for (ballot, verdict, _) in self.0.values().filter_map(|signed| signed.voted) {
            *votes.entry((ballot, verdict)).or_default() += 1;
        }
        votes.into_iter().find(|(_, count)| *count >= quorum).map(|((_, verdict), _)| verdict)
    }
}
