//! Rest: a caller that runs many groups replaces their heartbeats with one *pulse* between each pair of hosts.
//!
//! A pulse counts only if both hosts have declared that one follows the other in the current term. It then has the effect
//! of a heartbeat on the election timer, on leader stickiness and on check-quorum. It never confirms a read and never
//! commits an entry, so rest affects only liveness.

use core::time::Duration;

use crate::progress::Contact;
use crate::role::{Follower, RoleState};
use crate::{LogIndex, Mono, NodeId, Raft, Term, mutant};

/// A summary that changes whenever a group makes progress, or has a new leader.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    term: Term,
    leader: Option<NodeId>,
    last: LogIndex,
    committed: LogIndex,
    /// On the leader, the sum of the peers' match indexes, and the number of peers with full disks.
    matched: u64,
    full_disks: usize,
}

#[doc(hidden)]
impl Raft {
    /// Updates the contact with the leader or, on the leader, with each follower. Call this before each input, and
    /// whenever the kind of a contact has changed.
    pub fn update_contacts(&mut self, now: Mono, contact: impl Fn(NodeId) -> Contact) {
        self.now = self.now.max(now);
        match &mut self.role {
            RoleState::Leader(leader) => {
                let has_pulses = |peer| peer == self.node || matches!(contact(peer), Contact::Pulses(_));
                // Check-quorum runs only with heartbeats, so those must continue without a quorum.
                let has_quorum = self.configurations.current().configuration.is_true_of_a_quorum(has_pulses);
                for (peer, progress) in &mut leader.peers {
                    progress.contact = match contact(*peer) {
                        _ if progress.departing.is_some() => Contact::Heartbeats,
                        Contact::Unreachable if !has_quorum && !mutant!(RestWithoutQuorum) => Contact::Heartbeats,
                        contact => contact,
                    };
                    if let Contact::Pulses(at) = progress.contact
                        && !mutant!(PulseIsNoContact)
                    {
                        progress.last_pulse = Some(at);
                    }
                }
            }
            RoleState::Follower(Follower { following: Some(following) }) => {
                if let Contact::Pulses(at) = contact(following.leader)
                    && self.leader_contact < Some(at)
                {
                    self.leader_contact = Some(at);
                    self.last_leader_activity = self.last_leader_activity.max(at);
                    // Heartbeats become more frequent after a stall, and pulses do not.
                    self.reset_election_timer_at(at.after(self.options.heartbeat));
                }
                // No heartbeat causes the retry of a lost request for a read index.
                self.needs_send_planning |= self.forwarded_reads.len() > 0;
            }
            RoleState::Follower(_) | RoleState::PreCandidate(_) | RoleState::Candidate(_) => {}
        }
    }

    /// Sets the shortest interval between heartbeats to a peer that is in contact by pulses, or has stopped responding.
    /// Those only reveal lost messages, and those of many groups would overload a host that is already slow.
    pub fn set_probe_interval_min(&mut self, interval: Duration) {
        self.probe_interval_min = interval;
    }

    /// On the leader, sends a heartbeat to each follower that is in contact by pulses.
    pub fn send_heartbeats(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        for progress in leader.peers.values_mut() {
            progress.heartbeat_due |= matches!(progress.contact, Contact::Pulses(_));
        }
        self.needs_send_planning = true;
    }

    #[must_use]
    pub fn activity(&self) -> Activity {
        let (last, committed) = (self.log.last().index, self.committed);
        let mut activity =
            Activity { term: self.term(), leader: self.leader(), last, committed, ..Activity::default() };
        if let RoleState::Leader(leader) = &self.role {
            for progress in leader.peers.values() {
                activity.matched = activity.matched.wrapping_add(progress.matched.0);
                activity.full_disks += usize::from(progress.disk_full);
            }
        }
        activity
    }

    /// Returns whether this node is a candidate, or a new leader that has not committed an entry yet.
    #[must_use]
    pub fn is_being_elected(&self) -> bool {
        matches!(self.role, RoleState::Candidate(_)) || self.is_leader() && !self.own_term_is_committed()
    }

    /// Returns the greatest value that a quorum of the voters has reached.
    pub fn quorum_value<T: Ord + Copy>(&self, reached: impl Fn(NodeId) -> T) -> Option<T> {
        self.configuration().quorum_value(reached)
    }
}
