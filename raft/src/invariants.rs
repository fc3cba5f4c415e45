//! Invariants that must hold after every input: the parts of Figure 3.2 that one node can check.
//!
//! A violation is a bug in this crate, so it panics. No input from a peer or from the disk can cause one.

use crate::progress::ProgressState;
use crate::raft::StateSummary;
use crate::role::RoleState;
use crate::{Raft, Role};

impl Raft {
    /// Asserts all invariants. `before` is the state before the current input was handled.
    pub(crate) fn assert_invariants(&self, before: StateSummary) {
        check(self, before);
    }
}

fn check(raft: &Raft, before: StateSummary) {
    let last = raft.log.last();
    assert!(raft.hard_state.term >= before.term, "the term decreased");
    assert!(raft.committed >= before.committed, "the commit index decreased");
    assert!(raft.committed <= last.index, "the commit index is beyond the last index");
    assert!(raft.frontier.last() <= last.index, "the durable index is beyond the last index");
    assert!(last.term <= raft.hard_state.term, "the last entry has a later term than the current term");
    assert!(raft.configurations.current().index <= last.index, "the configuration index is beyond the last index");
    if before.role == Role::Leader && raft.role() == Role::Leader {
        assert_eq!(raft.hard_state.term, before.term, "a leader entered another term without an election");
    }
    match &raft.role {
        RoleState::Leader(leader) => {
            assert_eq!(raft.hard_state.vote, Some(raft.node), "the leader did not vote for itself");
            assert!(leader.first_index_of_term <= last.index, "the leader has no entry of its own term");
        }
        RoleState::Candidate(_) => {
            assert_eq!(raft.hard_state.vote, Some(raft.node), "the candidate did not vote for itself")
        }
        RoleState::Follower(follower) => {
            if let Some(following) = &follower.following {
                assert!(following.verified <= last.index, "the verified index is beyond the last index");
                assert_ne!(following.leader, raft.node, "follows itself");
            }
        }
        RoleState::PreCandidate(pre_candidate) => {
            let has_own_vote = raft.hard_state.vote == Some(raft.node);
            assert!(pre_candidate.candidacy.is_none() || has_own_vote, "the candidate did not vote for itself");
        }
    }
    if cfg!(debug_assertions) {
        check_expensive(raft);
    }
}

/// Checks the invariants that are too expensive for release builds.
fn check_expensive(raft: &Raft) {
    let last = raft.log.last();
    let runs = raft.log.runs();
    assert!(runs.windows(2).all(|pair| pair[0].first < pair[1].first && pair[0].term < pair[1].term));
    assert!(runs.last().is_none_or(|run| run.first <= last.index));
    let indexes: alloc::vec::Vec<_> = raft.configurations.indexes().collect();
    assert!(indexes.windows(2).all(|pair| pair[0] < pair[1]));
    let durable_term = raft.frontier.hard_state().term;
    assert!(durable_term <= raft.hard_state.term, "the durable term is later than the current term");
    if let RoleState::Leader(leader) = &raft.role {
        assert!(!leader.peers.contains_key(&raft.node), "the leader tracks itself as a peer");
        for progress in leader.peers.values() {
            assert!(progress.matched <= last.index, "a peer's match index is beyond the last index");
            assert!(progress.matched < progress.next, "a peer's next index is not after its match index");
            assert!(progress.next.0 <= last.index.0 + 1, "a peer's next index is beyond the end of the log");
            assert!(
                progress.mode == ProgressState::Replicate || progress.inflight.is_empty(),
                "a window without streaming"
            );
        }
    }
}
