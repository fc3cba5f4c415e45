//! Leadership transfer (§3.10).
//!
//! A transfer is aborted after one election timeout, and the leader then accepts proposals again. On slow disks and
//! links, each of its three steps gets extra time: the successor catches up, it syncs its own vote, and the others sync
//! theirs.

use crate::message::Body;
use crate::peer_delays::WRITE_MAX;
use crate::role::{RoleState, Transfer};
use crate::{LogIndex, NodeId, Outcome, Output, Position, Raft, Reject, Ticket, mutant};

/// How many times longer than measured an erratic disk may take for the successor's own vote.
const VOTE_MARGIN: u32 = 4;

impl Raft {
    pub(crate) fn transfer_to(&mut self, ticket: Ticket, to: Option<NodeId>) {
        let RoleState::Leader(_) = &self.role else {
            return self.reject(ticket, Reject::NotLeader { leader: self.leader() });
        };
        if self.transfer.is_some() {
            return self.reject(ticket, Reject::Transferring);
        }
        if to == Some(self.node) {
            return self.done(ticket, Outcome::Committed { position: Position::ZERO });
        }
        let is_voter = |successor: &NodeId| self.configurations.current().configuration.voters.contains(successor);
        let Some(successor) = to.or_else(|| self.best_successor()).filter(is_voter) else {
            return self.reject(ticket, Reject::BadHeir);
        };
        let (step_time, term) = (self.transfer_step_time(successor), self.hard_state.term);
        let deadline = self.now.after(self.options.election_timeout_max + step_time);
        self.transfer = Some(Transfer { ticket, successor, deadline, step_time, term, timeout_now_sent: false });
    }

    /// Selects the transfer target among the voters. It prefers free disk space, then the highest match index, then the
    /// most recent response.
    pub(crate) fn best_successor(&self) -> Option<NodeId> {
        let RoleState::Leader(leader) = &self.role else { return None };
        let configuration = &self.configurations.current().configuration;
        let voters = leader.peers.iter().filter(|(peer, _)| configuration.voters.contains(peer));
        voters
            .max_by_key(|(_, progress)| (!progress.disk_full, progress.matched, progress.last_heard()))
            .map(|(&peer, _)| peer)
    }

    /// Sends `TimeoutNow` to the successor once it has the entire log on disk.
    pub(crate) fn advance_transfer(&mut self) {
        let last = self.log.last().index;
        let RoleState::Leader(leader) = &self.role else { return };
        let matched = |successor| leader.peers.get(&successor).map_or(LogIndex::ZERO, |progress| progress.matched);
        let is_ready = |successor| matched(successor) == last || mutant!(TransferToOneBehind);
        if let Some(transfer) =
            self.transfer.filter(|transfer| !transfer.timeout_now_sent && is_ready(transfer.successor))
        {
            // The successor has just caught up, which may be the first measurement of its disk.
            let step_time = transfer.step_time.max(self.transfer_step_time(transfer.successor));
            // After an early timeout this leader appends again. The successor then deposes it, but cannot win.
            let deadline = transfer.deadline.after((step_time * VOTE_MARGIN).min(WRITE_MAX).max(step_time));
            self.transfer = Some(Transfer { timeout_now_sent: true, deadline, step_time, ..transfer });
            self.send_timeout_now(transfer.successor);
        }
    }

    pub(crate) fn send_timeout_now(&mut self, successor: NodeId) {
        let message = self.new_request(successor, Body::TimeoutNow { last: self.log.last() });
        self.outbox.push(Output::Send { to: successor, message });
    }

    /// Allows time for the votes, when this node enters the term of the successor's election.
    pub(crate) fn extend_transfer_for_election(&mut self) {
        if let Some(transfer) = self.transfer.as_mut().filter(|transfer| transfer.term.next() == self.hard_state.term) {
            transfer.deadline = transfer.deadline.after(transfer.step_time);
        }
    }

    /// Completes the transfer once the leader of a later term is known. It succeeded if that leader is the successor.
    pub(crate) fn complete_transfer(&mut self) {
        let (Some(transfer), Some(leader)) = (self.transfer, self.leader()) else { return };
        if self.hard_state.term > transfer.term {
            self.transfer = None;
            let successor_leads = leader == transfer.successor;
            let outcome = if successor_leads {
                Outcome::Committed { position: Position::ZERO }
            } else {
                Outcome::Rejected(Reject::BadHeir)
            };
            self.done(transfer.ticket, outcome);
        }
    }

    /// Aborts a transfer whose successor did not catch up or win in time, so that this node accepts proposals again.
    pub(crate) fn expire_transfer(&mut self) {
        if let Some(transfer) = self.transfer.take_if(|transfer| transfer.deadline <= self.now) {
            self.reject(transfer.ticket, Reject::HeirLate { asked: transfer.timeout_now_sent });
        }
    }
}
