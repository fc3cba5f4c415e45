//! Progress checks: a majority of the voters must serve requests while the others are down.
//! These checks detect an agent that waits for a dead voter before it proceeds. The convergence phase cannot detect
//! that, because it first heals all faults.

use super::client::OperationKind;
use super::invariant::Invariant;
use super::plan::{Action, MS, SECOND, letter};
use super::random::Random;
use super::world::World;
use quorate_raft::NodeId;
use std::collections::BTreeSet;

/// The share of simulation runs that perform each of the two progress checks, in thousandths.
const SHARE: u64 = 250;
/// The time limit for a majority of the voters to serve requests. It allows dead connections to close, a leader to be
/// elected, and a member to reset its log and fetch a snapshot.
const PROGRESS_WITHIN_US: u64 = 45 * SECOND;
/// The maximum number of trims in one check. The check trims until the leader's log starts after the end of a stopped
/// member's log.
const TRIMS_MAX: usize = 12;

impl World {
    /// Directly after the fault phase, keeps a minority of the voters down and checks that the others commit an append.
    /// The cluster is in whatever state the faults left it.
    pub(super) fn check_progress_after_faults(&mut self) {
        let mut random = Random::of(self.plan.seed, "outage after the storm", 0);
        if !random.chance(SHARE) {
            return;
        }
        let down = self.random_minority(&mut random, &[]);
        let running: Vec<usize> = self.voter_machines().into_iter().filter(|m| !down.contains(m)).collect();
        // If all running voters have moved to new addresses, they may have no way to find each other, so the check is
        // skipped.
        let are_reachable = running.iter().any(|machine| self.moves.get(*machine).is_none_or(|moves| *moves == 0));
        if down.is_empty() || !are_reachable || !self.can_serve_alone(&running) {
            return;
        }
        self.counters.count("outages after the storm");
        down.iter().for_each(|machine| self.hold_down(*machine));
        let deadline = self.at + PROGRESS_WITHIN_US;
        let mut served = false;
        while !served && self.at < deadline && self.checker.violation().is_none() {
            self.run_operator();
            served = running.iter().any(|machine| self.try_append(*machine));
            self.run_to(self.at + 200 * MS);
        }
        // An operator command from the fault phase may have removed one of the running voters in the meantime.
        if !served && self.can_serve_alone(&running) {
            self.report_stalled_majority(running[0], &down);
        }
        down.iter().for_each(|machine| self.release_held(*machine));
    }

    /// The final check of a run. One minority of the voters is stopped until it falls behind the trim point. Then a
    /// different minority dies permanently, and the first minority returns. Every running voter must then serve appends
    /// and reads.
    pub(super) fn check_progress_without_minority(&mut self) {
        let mut random = Random::of(self.plan.seed, "outage for good", 0);
        if !random.chance(SHARE) || self.checker.violation().is_some() || self.check_converged().is_err() {
            return;
        }
        let behind = self.random_minority(&mut random, &[]);
        if behind.is_empty() || !self.can_serve_alone(&self.voters_except(&behind)) {
            return;
        }
        behind.iter().for_each(|machine| self.hold_down(*machine));
        let is_behind = self.trim_past(&behind);
        self.abandon_leases();
        // A learner may have replaced one of the stopped voters, so choose the minority that dies from the current
        // voters.
        let dead = self.random_minority(&mut random, &behind);
        let running = self.voters_except(&dead);
        self.run_to(self.at + random.below(3 * SECOND));
        if !is_behind || dead.is_empty() || !self.can_serve_alone(&running) {
            return;
        }
        self.counters.count("outages for good");
        dead.iter().for_each(|machine| self.hold_down(*machine));
        if random.chance(400) {
            // Also restart the running voters. This is a harder case, because a restarted leader knows only the commit
            // index of its last checkpoint.
            for &agent in &running {
                self.act(&Action::Kill { agent, down_us: random.between(50, 2_000) * MS });
            }
        }
        behind.iter().for_each(|machine| self.release_held(*machine));
        let deadline = self.at + PROGRESS_WITHIN_US;
        for &machine in &running {
            while !(self.try_append(machine) && self.is_served(machine, OperationKind::Read)) {
                if self.at >= deadline || self.checker.violation().is_some() {
                    return self.report_stalled_majority(machine, &dead);
                }
                self.run_to(self.at + 200 * MS);
            }
        }
        self.check_stores(&running, Invariant::MajorityServes);
        self.checker.check_all_acked_committed();
    }

    /// Kills the process, and keeps the machine from starting again until `release_held` is called.
    pub(super) fn hold_down(&mut self, machine: usize) {
        self.log(format_args!("{} is held down", letter(machine)));
        self.end_process(machine);
        self.machines[machine].disk.kill();
        self.held_down.insert(machine);
    }

    pub(super) fn release_held(&mut self, machine: usize) {
        self.held_down.remove(&machine);
        self.machines[machine].starting = false;
        self.start_at(machine, self.at);
    }

    /// Appends and trims until the leader's log starts beyond the end of the logs of the machines in `behind`. Returns
    /// whether that was achieved.
    pub(super) fn trim_past(&mut self, behind: &[usize]) -> bool {
        let end = behind.iter().map(|machine| self.machines[*machine].main.durable.log.len() as u64).max().unwrap_or(0);
        for _ in 0..TRIMS_MAX {
            if let Some(leader) = self.leader() {
                if self.machines[leader].process.as_ref().is_some_and(|p| p.main.reader.first_index().0 > end + 1) {
                    return true;
                }
                self.try_append(leader);
                self.act(&Action::Trim { behind: 0 });
            }
            self.run_to(self.at + 1_500 * MS);
        }
        false
    }

    fn try_append(&mut self, machine: usize) -> bool {
        let first = self.next_value;
        self.next_value += 1;
        self.is_served(machine, OperationKind::Append { first, count: 1 })
    }

    fn report_stalled_majority(&mut self, machine: usize, down: &[usize]) {
        let down: String = down.iter().map(|machine| letter(*machine)).collect();
        let end = self.operations.last().and_then(|operation| operation.outcome.clone());
        let what = format!("{} does not serve while only [{down}] is down: {end:?}", letter(machine));
        self.checker.report_violation(Invariant::MajorityServes, what);
    }

    fn voter_machines(&self) -> Vec<usize> {
        let votes = |node| self.checker.configuration().is_some_and(|c| c.voters.contains(&node));
        (0..self.machines.len())
            .filter(|m| self.machines[*m].is_participant() && votes(self.machines[*m].node))
            .collect()
    }

    fn voters_except(&self, excluded: &[usize]) -> Vec<usize> {
        self.voter_machines().into_iter().filter(|machine| !excluded.contains(machine)).collect()
    }

    /// Returns a random minority of the voters, as large as possible and without those in `excluded`.
    fn random_minority(&self, random: &mut Random, excluded: &[usize]) -> Vec<usize> {
        let size = self.voter_machines().len().saturating_sub(1) / 2;
        let mut voters = self.voters_except(excluded);
        while voters.len() > size {
            voters.remove(random.below(voters.len() as u64) as usize);
        }
        voters
    }

    /// Whether the machines in `running` could make progress without the others. The uncorrupted machines must form a
    /// quorum of every Raft configuration that may be active. One of those machines must also have every committed
    /// entry, and must not be waiting for a snapshot. No protocol could make progress otherwise.
    fn can_serve_alone(&self, running: &[usize]) -> bool {
        let machines = || running.iter().map(|machine| &self.machines[*machine]);
        let is_intact = |m: &&super::machine::Machine| {
            !m.corrupted && !m.copied && m.start_error.is_none() && !self.checker.has_departed(m.node)
        };
        let intact: BTreeSet<NodeId> = machines().filter(is_intact).map(|m| m.node).collect();
        let active = self.active_configurations();
        let committed = self.checker.committed_len();
        let chain = self.checker.chain(committed).unwrap_or(0);
        !active.is_empty()
            && active.iter().all(|c| c.is_true_of_a_quorum(|node| intact.contains(&node)))
            && machines().filter(is_intact).any(|m| m.has_state() && m.main.durable.holds(committed, chain))
    }
}
