//! Clones: machines that start from a copy of an agent's disk, any number of times.
//!
//! A clone reaches exactly the agents that have seen the fork, or that get a response from the original. None of them may
//! admit it, whatever happens to the original.

use crate::node::Starts;
use crate::sim::plan::MS;
use crate::sim::world::World;

/// The time for which an agent is stopped while its disk is copied.
const COPY_US: u64 = 50 * MS;

impl World {
    pub(super) fn start_clone(&mut self, agent: usize, is_stopped: bool, for_us: u64) -> bool {
        let original = &self.machines[agent];
        let Some(process) = &original.process else { return false };
        // With an outdated rank, or one of another log, a lagging agent may prefer the copy.
        let rank = original.lineage.stored.starts.as_ref().and_then(Starts::rank);
        let is_ranked = rank.is_some_and(|rank| rank.start.boot == process.boot) && self.log_ids.len() <= 1;
        // The copy of a sole voter would be a quorum.
        let has_peers = original.main.configurations.values().next_back().is_some_and(|it| it.voters.len() > 1);
        let is_intact = original.is_participant() && !original.was_corrupted && !original.runs_old_version();
        if !is_ranked || !has_peers || !is_intact || !self.has_room_for_copy() {
            return false;
        }
        if is_stopped {
            self.kill(agent, COPY_US);
        }
        self.start_copy(agent, for_us, true);
        true
    }

    pub(super) fn restart_clones(&mut self, times: u32) -> bool {
        let is_running = |at: &usize| self.machines[*at].lineage.is_clone && self.machines[*at].is_up();
        let clones: Vec<usize> = (0..self.machines.len()).filter(is_running).collect();
        for &clone in &clones {
            for _ in 0..times {
                self.end_process(clone);
                self.machines[clone].disk.kill();
                self.machines[clone].retired = false;
                self.start(clone);
                self.machines[clone].retired = true;
            }
        }
        !clones.is_empty()
    }
}
