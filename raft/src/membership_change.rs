//! Membership changes through joint consensus. The leader leaves the joint configuration automatically (§4.3).
//!
//! Only one change runs at a time, and only after the leader has committed an entry of its own term. Otherwise two
//! leaders could commit conflicting changes (Ongaro's correction of 2015).

use alloc::collections::BTreeSet;

use crate::peer_delays::PeerDelays;
use crate::progress::Progress;
use crate::role::RoleState;
use crate::window::Window;
use crate::{EntryKind, LogIndex, NodeId, Raft, Reject, Ticket, mutant};

impl Raft {
    pub(crate) fn propose_membership_change(
        &mut self,
        ticket: Ticket,
        expected: LogIndex,
        voters: BTreeSet<NodeId>,
        learners: BTreeSet<NodeId>,
    ) {
        if let Err(reason) = self.check_membership_change(expected) {
            return self.reject(ticket, reason);
        }
        let Some(next) = self.configurations.current().configuration.step_toward(voters, learners) else {
            return self.reject(ticket, Reject::IllegalConfiguration);
        };
        let joint = next.is_joint();
        let position = self.append_internal(EntryKind::Configuration(next));
        self.proposals.insert_change(position, joint, ticket);
        self.outbox.push(crate::Output::Accepted { ticket, position });
        self.reconcile_peers();
    }

    fn check_membership_change(&self, expected: LogIndex) -> Result<(), Reject> {
        self.check_accepts_requests()?;
        let current = self.configurations.current();
        let in_flight = current.configuration.is_joint() || current.index > self.committed && !mutant!(TwoChanges);
        if in_flight || !(self.own_term_is_committed() || mutant!(ChangeBeforeOwnTerm)) {
            return Err(Reject::ChangeInProgress);
        }
        if current.index != expected {
            return Err(Reject::ConfigurationChanged);
        }
        Ok(())
    }

    /// Appends the final configuration once the joint configuration is committed. The final configuration becomes
    /// active as soon as it is appended, so a later call does not append it again.
    pub(crate) fn leave_joint_phase(&mut self) {
        let current = self.configurations.current();
        let is_committed = current.index <= self.committed || mutant!(JointLeftEarly);
        let is_due = current.configuration.is_joint() && is_committed;
        // Do not leave the joint phase during a leadership transfer. The new configuration entry would put this log
        // ahead of the successor's.
        if is_due && self.own_term_is_committed() && self.transfer.is_none() {
            let next = current.configuration.leave_joint();
            self.append_internal(EntryKind::Configuration(next));
            self.reconcile_peers();
        }
    }

    /// Updates the leader's progress map to track the other members of the active configuration and recently removed
    /// members.
    pub(crate) fn reconcile_peers(&mut self) {
        let current = self.configurations.current();
        let until = self.now.after(self.options.election_timeout_max);
        let next = self.log.last().index.next();
        let RoleState::Leader(leader) = &mut self.role else { return };
        for (&member, &admitted) in current.admitted.iter().filter(|(member, _)| **member != self.node) {
            let known = leader.peers.get(&member).is_some_and(|peer| peer.admitted == admitted);
            if !known {
                // Start with fresh replication progress. If the peer was a member before, it may have lost its disk
                // since then.
                let window = self.has_adaptive_windows.then(Window::new);
                let delays = PeerDelays::assuming(leader.vote_delay.saturating_sub(self.options.heartbeat));
                leader.peers.insert(member, Progress { window, delays, ..Progress::new(admitted, next) });
            }
        }
        for (member, progress) in &mut leader.peers {
            if !current.admitted.contains_key(member) {
                // A removed peer no longer counts for quorums, but replication continues briefly so that it learns of
                // its removal.
                progress.departing.get_or_insert((current.index, until));
            }
        }
    }

    /// Transfers leadership and steps down if this leader is no longer a voter (§4.2.2). The leader first waits until
    /// the final configuration and all other entries are committed. After leaving the group, it would never learn the
    /// outcome of those entries.
    pub(crate) fn step_down_if_removed(&mut self) {
        let current = self.configurations.current();
        let is_final = !current.configuration.is_joint() && self.log.last().index == self.committed;
        if !matches!(self.role, RoleState::Leader(_)) || !is_final || current.configuration.is_voter(self.node) {
            return;
        }
        // Send the commit index before stepping down. Then send `TimeoutNow` to a successor, so that the group does not
        // have to wait for an election timeout.
        self.plan_sends();
        if let Some(successor) = self.best_successor() {
            self.send_timeout_now(successor);
        }
        self.become_follower(None);
    }
}
