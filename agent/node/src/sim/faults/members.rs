//! Membership faults: agents leave, are forgotten, lose their disks, and return at other addresses.
//!
//! The simulated operators only follow the documented procedures.

use crate::sim::client::OperationKind;
use crate::sim::event::Event;
use crate::sim::machine::{address, host};
use crate::sim::plan::{MS, SECOND, letter};
use crate::sim::world::World;

/// The time that the cluster needs to detect a lost disk. No agent may leave the cluster during that time. Two voters
/// would then be missing at once, which a group of three cannot tolerate.
const LOSS_DETECTION_US: u64 = SECOND;
/// The timeout of a leave request.
const LEAVE_TIMEOUT_US: u64 = 15 * SECOND;
/// The simulator never kills an agent permanently if fewer than this many agents would remain. This number is enough
/// for three voters even after one more loss.
const REMAINING_MIN: usize = 4;
/// The minimum `--expect` value at which one agent may lose its disk before the log is created.
const WIPE_EXPECT_MIN: usize = 3;
/// The timeout of a forget request. The next two constants are the number of attempts and the pause between them.
const FORGET_TIMEOUT_US: u64 = 3 * SECOND;
const FORGET_TRIES: u64 = 20;
const FORGET_RETRY_US: u64 = 800 * MS;

impl World {
    pub(super) fn leave(&mut self, agent: usize, down_us: u64) -> bool {
        if self.has_recent_disk_loss() {
            self.log(format_args!("{} does not leave: a disk was just lost", letter(agent)));
            return false;
        }
        self.machines[agent].restart_delay_us = Some(down_us);
        // The leave counts as in progress until its timeout, because the leader continues the removal even if the
        // leaving agent dies.
        self.leaving_until = self.at + LEAVE_TIMEOUT_US;
        // The agent is listed as left before its process ends, so the quiet period ends now.
        self.event_history.quiet_since = self.at;
        self.send_request(None, agent, OperationKind::Leave, LEAVE_TIMEOUT_US).is_some()
    }

    /// Whether a disk was recently lost or is corrupted. While this is true, no voter may be deliberately removed.
    pub(super) fn has_recent_disk_loss(&self) -> bool {
        self.at < self.wiped_at + LOSS_DETECTION_US || self.machines.iter().any(|m| m.corrupted && m.is_participant())
    }

    /// Whether a voter is being deliberately removed. While this is true, the simulator must not wipe any disk.
    pub(super) fn is_removing_voter(&self) -> bool {
        self.at < self.leaving_until
            || !self.checker.catalog().retiring.is_empty()
            || self.operations.iter().any(|o| o.kind.removes_voter() && o.outcome.is_none())
            || self.has_revocation_in_doubt()
    }

    /// Whether the revocation of an agent has ended without a definite result. Any later leader may still commit it,
    /// which cuts the agent off at once.
    fn has_revocation_in_doubt(&self) -> bool {
        let revocations = self.operations.iter().filter(|o| matches!(o.kind, OperationKind::RevokeAgent { .. }));
        revocations.filter_map(|o| o.outcome.as_ref()).any(|outcome| !matches!(outcome.label(), "ok" | "not-applied"))
    }

    pub(super) fn move_to_another_address(&mut self, agent: usize, down_us: u64) -> bool {
        if self.machines[agent].retired {
            return false;
        }
        self.moves[agent] = self.moves[agent].wrapping_add(1);
        self.machines[agent].addr = address(agent, self.moves[agent]);
        if !self.kill(agent, down_us) {
            self.start_at(agent, self.at + down_us);
        }
        true
    }

    pub(super) fn take_address(&mut self, agent: usize, from: usize, down_us: u64) -> bool {
        let addr = self.machines[from].addr;
        if self.machines[agent].retired || !self.machines[from].is_up() || agent == from {
            return false;
        }
        self.move_to_another_address(from, down_us);
        self.machines[agent].addr = addr;
        if !self.kill(agent, MS) {
            // The agent's own start may be planned for much later.
            self.push(self.at + MS, Event::Start { machine: agent });
        }
        true
    }

    pub(super) fn wipe(&mut self, agent: usize, down_us: u64) -> bool {
        if !self.may_lose(agent) && !self.may_lose_during_bootstrap(agent) {
            self.log(format_args!("{} is not wiped: too few others", letter(agent)));
            return false;
        }
        if self.has_bootstrap_vote(agent) && self.log_ids.is_empty() {
            self.counters.count("wiped with a bootstrap vote");
        }
        self.lose_disk(agent);
        self.start_at(agent, self.at + down_us);
        true
    }

    fn may_lose(&self, agent: usize) -> bool {
        !self.is_removing_voter() && self.machines[agent].is_participant() && self.may_wipe(agent)
    }

    /// Whether the agent may lose its disk, and with it its bootstrap vote, before any log exists. With `--expect` of
    /// at least three, the bootstrap survives one such loss. A second loss might need an operator.
    fn may_lose_during_bootstrap(&self, agent: usize) -> bool {
        let has_no_log = self.log_ids.is_empty() && self.machines.iter().all(|m| m.main.configurations.is_empty());
        let machine = &self.machines[agent];
        has_no_log && self.wiped_at == 0 && machine.is_participant() && machine.expect >= WIPE_EXPECT_MIN
    }

    /// Ends the agent's process and replaces its disk with an empty one.
    pub(in crate::sim) fn lose_disk(&mut self, agent: usize) {
        self.wiped_at = self.at;
        self.end_process(agent);
        self.pending_power_loss.remove(&agent);
        self.empty_disk(agent);
    }

    /// Wipes the machine, making it a new node whose join list contains all other agents.
    pub(in crate::sim) fn empty_disk(&mut self, agent: usize) {
        for checker in self.shard_checkers.values_mut().chain([&mut self.checker]) {
            checker.disk_gone(self.machines[agent].node);
        }
        self.count_disk(agent);
        self.machines[agent].wipe(&mut self.streams.ids[agent]);
        self.machines[agent].promises.since_us = self.at;
        self.join_all_others(agent);
    }

    /// Sets the join addresses that the agent uses from its next start.
    pub(in crate::sim) fn join_all_others(&mut self, agent: usize) {
        let others = (0..self.machines.len()).filter(|m| *m != agent && self.machines[*m].is_participant());
        self.machines[agent].join = others.map(host).collect();
    }

    /// Kills the agent permanently, without notifying the cluster. Does nothing unless enough agents remain to keep the
    /// cluster working and to replace the killed one.
    pub(super) fn retire(&mut self, agent: usize) -> bool {
        let left = self.machines.iter().filter(|m| m.is_participant()).count();
        if left <= REMAINING_MIN || !self.machines[agent].is_up() || !self.may_lose(agent) {
            return false;
        }
        self.wiped_at = self.at;
        self.end_process(agent);
        self.pending_power_loss.remove(&agent);
        self.machines[agent].disk.kill();
        self.machines[agent].admitted = false;
        (self.machines[agent].retired, self.machines[agent].lost) = (true, true);
        true
    }

    /// Restarts the agent with the current version.
    pub(in crate::sim) fn upgrade(&mut self, agent: usize, down_us: u64) -> bool {
        let machine = &mut self.machines[agent];
        if !machine.is_participant() || !machine.runs_old_version() {
            return false;
        }
        machine.upgrade();
        if !self.kill(agent, down_us) {
            self.start_at(agent, self.at + down_us);
        }
        true
    }

    /// Kills the agent and has an operator ask the cluster to forget it.
    pub(super) fn forget(&mut self, agent: usize) -> bool {
        if !self.machines[agent].is_up() || !self.may_lose(agent) {
            return false;
        }
        // The disk counts as lost from now on. The agent later restarts with an empty disk. It keeps its old disk only
        // if the cluster rejects the forget request.
        self.wiped_at = self.at;
        self.end_process(agent);
        self.pending_power_loss.remove(&agent);
        self.machines[agent].disk.kill();
        self.push(self.at + FORGET_RETRY_US, Event::RetryForget { machine: agent, tries: FORGET_TRIES });
        true
    }

    /// Retries the forget request. After the last attempt, the operator restarts the agent with its old disk.
    pub(in crate::sim) fn retry_forget(&mut self, machine: usize, tries: u64) {
        let node = self.machines[machine].node;
        if self.machines[machine].is_up() {
            return;
        }
        if self.checker.has_departed(node) {
            self.count_fault("forgotten", machine);
            self.lose_disk(machine);
            return self.start_at(machine, self.at + MS);
        }
        if tries == 0 || !self.clients_run {
            return self.start_at(machine, self.at);
        }
        let target = self.leader().or_else(|| (0..self.machines.len()).find(|m| self.machines[*m].accepts_requests()));
        if let Some(target) = target {
            self.send_request(None, target, OperationKind::Forget { agent: machine }, FORGET_TIMEOUT_US);
        }
        self.push(self.at + FORGET_RETRY_US, Event::RetryForget { machine, tries: tries - 1 });
    }
}
