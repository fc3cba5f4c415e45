//! A simulated operator who follows the documentation to recover agents that cannot recover on their own.
//!
//! The operator never touches a working agent, and wipes a disk only if the other agents suffice without it.

use super::logs::StoredLog;
use super::plan::{Action, MS, letter};
use super::world::World;

impl World {
    /// Inspects every agent once, and restarts or wipes those that need it. Returns whether the operator had to
    /// intervene.
    pub(super) fn run_operator(&mut self) -> bool {
        let mut acted = self.undo_all();
        self.clear_repaired_flags();
        for machine in 0..self.machines.len() {
            if !self.machines[machine].is_participant() {
                continue;
            }
            let copied = self.copy_wipe_reason(machine).filter(|_| self.may_wipe_rejected_copy(machine));
            let why = copied.or_else(|| self.wipe_reason(machine).filter(|_| self.may_wipe(machine)));
            if let Some(why) = why {
                self.log(format_args!("the operator wipes {}: {why}", letter(machine)));
                self.counters.count("wiped by the operator");
                self.lose_disk(machine);
                self.start_at(machine, self.at + MS);
                acted = true;
            } else if !self.machines[machine].is_up() && self.machines[machine].start_error.is_none() {
                self.start_at(machine, self.at);
            } else if self.is_stuck_on_read_errors(machine) {
                self.log(format_args!("the operator restarts {}: its disk is readable again", letter(machine)));
                self.end_process(machine);
                self.machines[machine].disk.kill();
                self.start_at(machine, self.at + MS);
                acted = true;
            } else if self.needs_join_addresses(machine) {
                self.log(format_args!("the operator restarts {} with join addresses", letter(machine)));
                self.join_all_others(machine);
                self.act(&Action::Kill { agent: machine, down_us: MS });
                acted = true;
            }
        }
        acted
    }

    /// Restarts the agents that are the only voter of a log, and could not read an entry after a transient disk error.
    pub(super) fn restart_stuck_agents(&mut self) {
        for machine in 0..self.machines.len() {
            let m = &self.machines[machine];
            let is_alone =
                |stored: &StoredLog| stored.configurations.values().next_back().is_some_and(|c| c.voters.len() == 1);
            let is_stuck =
                |log| m.replica(log).is_some_and(|(stored, open)| is_alone(stored) && !open.damaged.is_empty());
            if m.open_logs().into_iter().any(is_stuck) {
                self.log(format_args!("the operator restarts {}: its disk works again", letter(machine)));
                self.act(&Action::Kill { agent: machine, down_us: MS });
            }
        }
    }

    /// Whether the cluster's only voter is stuck after transient read errors, although its log is intact. No peer can
    /// supply the unreadable entries, and the node does not trust a second read of them. Only a restart helps, because
    /// the node then rereads the whole log.
    fn is_stuck_on_read_errors(&self, machine: usize) -> bool {
        let m = &self.machines[machine];
        let alone = self.checker.configuration().is_some_and(|c| c.voters.len() == 1 && c.voters.contains(&m.node));
        let damaged = m.process.as_ref().is_some_and(|p| !p.main.damaged.is_empty());
        alone && damaged && !m.corrupted && m.disk.counters().reads_failed > 0
    }

    /// Whether the agent cannot find the others, because all have moved and it has no join address. They do not look for
    /// it, because it is outside the Raft group.
    fn needs_join_addresses(&self, machine: usize) -> bool {
        let m = &self.machines[machine];
        let has_moved = |agent: usize| self.moves[agent] > 0 || !self.machines[agent].is_participant();
        m.join.is_empty()
            && (0..self.machines.len()).all(has_moved)
            && self.checker.configuration().is_some_and(|c| !c.is_member(m.node))
            && self.network.links_of(machine, m.start_count).is_empty()
    }

    /// Returns the reason to wipe this machine's disk, if there is one.
    fn wipe_reason(&self, machine: usize) -> Option<&'static str> {
        let machine = &self.machines[machine];
        if machine.start_error.is_some() {
            return Some("it reports that its log is corrupt");
        }
        // If several members depart at once, the leader removes them in turn, and needs the votes of those that wait.
        let mut departing = self.checker.configuration().map(|c| c.members()).unwrap_or_default();
        departing.retain(|node| self.checker.has_departed(*node));
        let is_needed = departing.len() > 1 && departing.contains(&machine.node);
        if self.checker.has_departed(machine.node) && !is_needed {
            return Some("it was forgotten, or has left");
        }
        if self.checker.is_revoked(machine) && !self.checker.has_departed(machine.node) {
            return Some("its key was revoked before it became a member");
        }
        let is_rejected = machine.corrupted && machine.is_up() && !machine.admitted;
        is_rejected.then_some("no peer admits it: its disk is older than the boot they know")
    }

    /// Returns the reason to wipe an agent that peers have rejected as a disk copy, if there is one. Peers that never
    /// saw the newer version of the disk may have admitted the agent, and the agent may even be their leader. The agent
    /// must be wiped anyway, because the other peers keep rejecting it.
    fn copy_wipe_reason(&self, machine: usize) -> Option<&'static str> {
        let machine = &self.machines[machine];
        let is_reported = machine.copied && machine.is_up() && machine.copy_reported;
        is_reported.then_some("a peer reports that its disk was copied and must be wiped")
    }

    /// Permanently stops the process that runs on a disk copy. If a peer ever admitted the copy, the original disk is
    /// marked for wiping as well, because the operator cannot know which of the two disks the peers recognize.
    pub(super) fn stop_copy(&mut self, copy: usize) {
        let (node, was_admitted) = (self.machines[copy].node, self.machines[copy].admitted);
        if !self.machines[copy].is_up() && !was_admitted {
            return;
        }
        self.end_process(copy);
        self.machines[copy].disk.kill();
        let original = self.machines.iter().position(|m| m.node == node && m.is_participant());
        if let Some(original) = original.filter(|_| was_admitted) {
            self.counters.count("copies let in");
            self.machines[original].corrupted = true;
            self.machines[original].admitted = false;
        }
        self.machines[copy].admitted = false;
    }
}
