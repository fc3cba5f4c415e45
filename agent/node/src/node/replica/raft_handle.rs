//! A wrapper that lets only the `replica` module pass inputs to the Raft core and take its outputs.

use quorate_raft::{Contact, Input, LogIndex, Mono, NodeId, Now, Output, Position, Raft};
use std::ops::Deref;
use std::time::Duration;

/// A Raft core that the whole node can read, and that only the replica can drive.
#[derive(Debug)]
pub(crate) struct RaftHandle(Raft);

impl RaftHandle {
    pub(super) fn new(raft: Raft) -> Self {
        Self(raft)
    }

    #[inline]
    pub(super) fn handle(&mut self, now: Now, input: Input) {
        self.0.handle(now, input);
    }

    #[inline]
    pub(super) fn poll_output(&mut self) -> Option<Output> {
        self.0.poll_output()
    }

    pub(super) fn expire_election_timer(&mut self, now: Now) {
        self.0.expire_election_timer(now);
    }

    pub(super) fn inherit_vote_floor(&mut self, at: Position) {
        self.0.inherit_vote_floor(at);
    }

    pub(super) fn update_contacts(&mut self, now: Mono, contact: impl Fn(NodeId) -> Contact) {
        self.0.update_contacts(now, contact);
    }

    pub(super) fn set_probe_interval_min(&mut self, interval: Duration) {
        self.0.set_probe_interval_min(interval);
    }

    pub(super) fn send_heartbeats(&mut self) {
        self.0.send_heartbeats();
    }

    pub(super) fn set_round_trips(&mut self, round_trip: impl Fn(NodeId) -> Duration) {
        self.0.set_round_trips(round_trip);
    }

    pub(super) fn set_own_delay(&mut self, delay: Duration) {
        self.0.set_own_delay(delay);
    }

    pub(super) fn set_first_cached(&mut self, index: LogIndex) {
        self.0.set_first_cached(index);
    }

    pub(super) fn share_send_window(&mut self, peer: NodeId, bytes: u64) -> bool {
        self.0.share_send_window(peer, bytes)
    }
}

impl Deref for RaftHandle {
    type Target = Raft;

    #[inline]
    fn deref(&self) -> &Raft {
        &self.0
    }
}
