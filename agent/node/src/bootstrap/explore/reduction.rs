//! Reduces a machine to the minimal state that still allows all its behaviours.
//!
//! Reduction only removes state. `reduced_model` explains why it is sound.

use super::super::member::Member;
use super::super::record::{BootstrapVote, Record};
use super::super::statement::Verdict;
use super::super::statement_set::{MemberStatements, StatementSet};
use super::machine::{Machine, member_of};
use super::sent_statements::SentStatements;
use quorate_raft::NodeId;
use std::collections::BTreeMap;

/// Returns the signed votes and promises that a member must keep: its own, and those of other members that justify
/// them.
///
/// A vote to commit is justified by the signatures of all initial members on the proposal (the certificate). Taking
/// part in a ballot is justified by the promise of the ballot's owner. If `with_proof` is set and the decision is
/// known, all votes are kept too.
fn minimal_statements(vote: &BootstrapVote, me: NodeId, with_proof: bool) -> StatementSet {
    let own = vote.words.of(me);
    let voted_to_commit = own.and_then(|signed| signed.voted).is_some_and(|(_, verdict, _)| verdict == Verdict::Lives);
    let keep_proof = with_proof && vote.lives;
    let (current, initial_members) = (vote.words.ballot_of(me), vote.proposal.founders());
    let ballot_owner = current.owner().and_then(|rank| initial_members.get(rank)).map(|owner| owner.node);
    let mut minimal = BTreeMap::new();
    for initial_member in initial_members {
        let Some(signed) = vote.words.of(initial_member.node) else { continue };
        if initial_member.node == me {
            minimal.insert(me, signed.clone());
            continue;
        }
        let is_owner = ballot_owner == Some(initial_member.node);
        let retained = MemberStatements {
            bootstrap_vote: signed.bootstrap_vote.filter(|_| voted_to_commit || keep_proof),
            promised: signed.promised.filter(|(ballot, ..)| is_owner && *ballot == current),
            voted: signed.voted.filter(|_| keep_proof),
        };
        if retained != MemberStatements::default() {
            minimal.insert(initial_member.node, retained);
        }
    }
    StatementSet(minimal)
}

/// Returns a running machine with the member's minimal state. If `with_proof` is set, the machine also keeps the votes
/// that prove the decision. In the liveness check, peers learn the decision from those votes.
pub(super) fn reduce(member: &Member, with_proof: bool) -> Machine {
    let (me, record) = (member.me(), member.record());
    let vote = record
        .bootstrap_vote
        .as_ref()
        .map(|vote| BootstrapVote { words: minimal_statements(vote, me.node, with_proof), ..vote.clone() });
    // For a member with a log, reset the round floor (the highest round that the member refuses to sign). The old value
    // is irrelevant: before such a member rejects a proposal, it always raises the floor to that proposal's round.
    let floor = if member.log().is_some() { 0 } else { record.floor };
    let record = Record { floor, bootstrap_vote: vote };
    Machine::new(member_of(me.name.clone(), me.node, member.expect(), record, member.log()), true)
}

/// Returns an initial member's machine with its signed votes and promises removed. Used once no peer needs those votes
/// and promises.
pub(super) fn without_statements(member: &Member) -> Machine {
    let (me, record) = (member.me(), member.record());
    let vote =
        record.bootstrap_vote.as_ref().map(|vote| BootstrapVote { words: StatementSet::default(), ..vote.clone() });
    let record = Record { bootstrap_vote: vote, ..record.clone() };
    Machine::new(member_of(me.name.clone(), me.node, member.expect(), record, member.log()), true)
}

/// Returns whether this member can still sign a vote or promise that affects the outcome of the proposal in `sent`.
pub(super) fn can_affect(member: &Member, sent: &SentStatements) -> bool {
    let proposal = &sent.proposal;
    if proposal.founder(member.me().node).is_none() || member.log().is_some() {
        return false;
    }
    match &member.record().bootstrap_vote {
        Some(vote) if vote.proposal == *proposal => true,
        _ => member.record().floor < proposal.round(),
    }
}
