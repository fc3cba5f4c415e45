//! Operator commands during the fault phase: drain, remove, promote and demote.
//! The simulated operators only follow the documented procedures, and eventually undo every drain, promotion and
//! demotion.

use crate::sim::client::OperationKind;
use crate::sim::event::Event;
use crate::sim::plan::{MS, SECOND, letter};
use crate::sim::world::World;
use quorate_raft::NodeId;

/// The timeout of an operator command.
const COMMAND_TIMEOUT_US: u64 = 6 * SECOND;
/// The interval at which the operator polls for a removal to complete. `POLLS_MAX` limits the number of polls.
const POLL_INTERVAL_US: u64 = 300 * MS;
const POLLS_MAX: u64 = 40;
/// The delay before the operator retries an undo.
const UNDO_RETRY_US: u64 = SECOND;

impl World {
    /// Sends an operator command to the leader, or to any running agent if there is no leader.
    pub(super) fn send_operator_command(&mut self, kind: OperationKind) -> Option<usize> {
        let target =
            self.leader().or_else(|| (0..self.machines.len()).find(|m| self.machines[*m].accepts_requests()))?;
        // The leader may work on the command until its timeout, even if the agent that received it dies.
        if !matches!(kind, OperationKind::Unpin { .. } | OperationKind::Drain { undo: true, .. }) {
            self.operators_until = self.at + COMMAND_TIMEOUT_US + SECOND;
        }
        self.send_request(None, target, kind, COMMAND_TIMEOUT_US)
    }

    pub(super) fn drain_for(&mut self, agent: usize, for_us: u64) -> bool {
        // Do not drain just after a disk loss. If the drained agent is the only voter, the agent that lost its disk
        // could be promoted in its place. No working voter would then remain.
        if self.has_recent_disk_loss() {
            self.log(format_args!("{} is not drained: a disk was just lost", letter(agent)));
            return false;
        }
        let sent = self.send_operator_command(OperationKind::Drain { agent, undo: false }).is_some();
        self.push(self.at + for_us, Event::Undo { kind: OperationKind::Drain { agent, undo: true } });
        sent
    }

    pub(super) fn pin_for(&mut self, agent: usize, kind: OperationKind, for_us: u64) -> bool {
        if self.has_recent_disk_loss() {
            self.log(format_args!("the role of {} is not changed: a disk was just lost", letter(agent)));
            return false;
        }
        let sent = self.send_operator_command(kind).is_some();
        self.push(self.at + for_us, Event::Undo { kind: OperationKind::Unpin { agent } });
        sent
    }

    /// Undoes a drain, a promotion or a demotion, and retries until the undo is committed.
    pub(in crate::sim) fn retry_undo(&mut self, kind: OperationKind) {
        let (OperationKind::Drain { agent, .. } | OperationKind::Unpin { agent }) = kind else { return };
        let node = self.machines[agent].node;
        let is_active = match kind {
            OperationKind::Drain { .. } => self.checker.is_draining(node),
            _ => self.checker.is_pinned(node),
        };
        if !is_active || !self.clients_run {
            return;
        }
        self.send_operator_command(kind);
        self.push(self.at + UNDO_RETRY_US, Event::Undo { kind });
    }

    /// Has an operator remove the agent and, once the removal is committed, restart it with an empty disk.
    pub(super) fn remove(&mut self, agent: usize, successor: Option<usize>) -> bool {
        // Do not remove an agent just after a disk loss. Two agents would then be unavailable for the quorum: this one
        // and the one that lost its disk.
        if self.has_recent_disk_loss() {
            self.log(format_args!("{} is not removed: a disk was just lost", letter(agent)));
            return false;
        }
        let sent = self.send_operator_command(OperationKind::Remove { agent, successor }).is_some();
        self.await_removal(agent);
        sent
    }

    /// Restarts the agent with an empty disk once its present node has been removed.
    pub(super) fn await_removal(&mut self, agent: usize) {
        let node = self.machines[agent].node;
        self.push(self.at + POLL_INTERVAL_US, Event::PollRemoval { machine: agent, node, polls_left: POLLS_MAX });
    }

    /// Polls whether the removal has completed. A removal that completes after the last poll is handled after the fault
    /// phase.
    pub(in crate::sim) fn poll_removal(&mut self, machine: usize, node: NodeId, polls_left: u64) {
        if self.machines[machine].node != node || !self.clients_run {
            return;
        }
        let inside = self.checker.configuration().is_some_and(|c| c.members().iter().any(|m| *m == node));
        if self.checker.has_departed(node) && !inside {
            self.count_fault("removed", machine);
            self.lose_disk(machine);
            return self.start_at(machine, self.at + MS);
        }
        if polls_left > 0 {
            self.push(self.at + POLL_INTERVAL_US, Event::PollRemoval { machine, node, polls_left: polls_left - 1 });
        }
    }

    /// Undoes all drains, promotions and demotions after the fault phase. Returns whether there were any.
    pub(in crate::sim) fn undo_all(&mut self) -> bool {
        let mut acted = false;
        for agent in 0..self.machines.len() {
            let node = self.machines[agent].node;
            if !self.machines[agent].is_participant() {
                continue;
            }
            let needed = [
                (self.checker.is_draining(node), OperationKind::Drain { agent, undo: true }),
                (self.checker.is_pinned(node), OperationKind::Unpin { agent }),
            ];
            for (_, kind) in needed.into_iter().filter(|(needed, _)| *needed) {
                let is_pending = self.operations.iter().any(|o| o.kind == kind && o.outcome.is_none());
                acted |= is_pending || self.send_operator_command(kind).is_some();
            }
        }
        acted
    }
}
