//! Bootstrap simulation: identical machines with `--expect` start in random order. During the bootstrap, one machine
//! loses power and one loses its disk. Exactly one log must ever be created.
//! This module checks only that one log is created. The invariant checker covers all other properties, as in every run.

use super::clock::NOMINAL_RATE;
use super::plan::{Action, AgentPlan, Knobs, MS, Plan, SECOND, letter};
use super::random::Random;
use super::world::World;

/// The number of machines in the simulation. Each is started with `--expect` set to `EXPECT`.
const MACHINES: usize = 5;
const EXPECT: usize = 3;
/// The period in which all machines start.
const STARTS_WITHIN_US: u64 = 6 * SECOND;
/// The period in which the faults occur.
const FAULTS_WITHIN_US: u64 = 12 * SECOND;
/// The maximum duration of a power loss.
const DOWN_US_MAX: u64 = 40 * SECOND;
/// How long the network stays unreliable after the last fault.
const LOSSY_NETWORK_US: u64 = 15 * SECOND;
/// The time limit for convergence after the last fault. The limit includes time for bootstrap votes to expire. It also
/// includes time for an agent that lost its disk to reclaim its name, which stays reserved for a while.
const CONVERGE_WITHIN_US: u64 = 240 * SECOND;

/// The result of one bootstrap simulation.
#[derive(Clone, Debug)]
pub struct BootstrapOutcome {
    /// The number of distinct logs that agents created or joined.
    pub histories: usize,
    /// The time at which the first agent joined a log, in microseconds.
    pub founded_at_us: u64,
    /// The time at which the cluster converged, in microseconds.
    pub agreed_at_us: u64,
    /// Whether a disk was lost while it held a bootstrap vote and no log existed yet.
    pub lost_a_vote: bool,
    /// Whether the agent that lost power had cast a bootstrap vote while no log existed yet.
    pub cut_a_vote: bool,
    /// Whether any bootstrap vote was withdrawn.
    pub called_off: bool,
    /// A description of the failure, if the run failed.
    pub wrong: Option<String>,
    /// The last lines of the trace, if the run failed.
    pub trace: Vec<String>,
}

/// Runs the bootstrap simulation for `seed`.
#[must_use]
pub fn run_bootstrap(seed: u64) -> BootstrapOutcome {
    let mut random = Random::new(seed ^ 0x666f_756e_6469_6e67);
    let mut w = World::new(plan(seed, &mut random));
    // Choose the machine that loses power and the machine that loses its disk. In half of the runs (`near`), each fault
    // is delayed until just after its machine has cast a bootstrap vote, which is the most critical moment.
    let (crashed, wiped) = (random.below(MACHINES as u64) as usize, random.below(MACHINES as u64) as usize);
    let near = random.chance(500);
    let mut faults = [(random_fault_time(&mut random), true), (random_fault_time(&mut random), false)];
    faults.sort_unstable();
    let down_us = [random.between(100 * MS, DOWN_US_MAX), random.between(100 * MS, DOWN_US_MAX / 2)];
    let mut report = BootstrapOutcome {
        histories: 0,
        founded_at_us: 0,
        agreed_at_us: 0,
        lost_a_vote: false,
        cut_a_vote: false,
        called_off: false,
        wrong: None,
        trace: Vec::new(),
    };
    for (at_us, is_crash) in faults {
        w.run_to(w.at.max(at_us));
        let machine = if is_crash { crashed } else { wiped };
        if near {
            w.run_until(FAULTS_WITHIN_US, |w| w.has_bootstrap_vote(machine) || !w.log_ids.is_empty());
            let later = random.below(30 * MS);
            w.run_to(w.at + later);
        }
        let has_pending_vote = w.has_bootstrap_vote(machine) && w.log_ids.is_empty();
        if is_crash {
            report.cut_a_vote = has_pending_vote;
            w.power_off(machine, down_us[0]);
        } else {
            report.lost_a_vote = has_pending_vote;
            w.lose_disk(machine);
            w.start_at(machine, w.at + down_us[1]);
        }
    }
    // The bootstrap may have run on a bad network, but convergence requires a reliable one.
    w.run_until(LOSSY_NETWORK_US, |w| w.check_converged().is_ok());
    w.act(&Action::Weather { loss: 0, duplicate: 0, reorder: 0, delay_us_max: 2 * MS });
    let converged = w.run_until(CONVERGE_WITHIN_US, |w| {
        if report.founded_at_us == 0 && !w.log_ids.is_empty() {
            report.founded_at_us = w.at;
        }
        w.check_converged().is_ok()
    });
    report.agreed_at_us = w.at;
    report.histories = w.log_ids.len();
    report.called_off = w.counters.get("bootstrap votes released") > 0;
    report.wrong = match (w.checker.violation(), converged) {
        (Some(violation), _) => Some(format!("{violation:?}")),
        (None, false) => {
            Some(w.check_converged().err().unwrap_or_else(|| "no agent agrees".into()) + &w.status_summary())
        }
        (None, true) if report.histories != 1 => Some(format!("{} histories", report.histories)),
        (None, true) => None,
    };
    if report.wrong.is_some() {
        report.trace = w.trace.tail().map(str::to_owned).collect();
    }
    report
}

fn random_fault_time(random: &mut Random) -> u64 {
    random.below(FAULTS_WITHIN_US)
}

fn plan(seed: u64, random: &mut Random) -> Plan {
    let agents = (0..MACHINES)
        .map(|_| AgentPlan {
            start_us: random.below(STARTS_WITHIN_US),
            expect: EXPECT,
            join: (0..MACHINES).collect(),
            pace: NOMINAL_RATE,
            ..AgentPlan::default()
        })
        .collect();
    // Shorten the time for which the name of an agent that lost its disk stays reserved. This simulation does not test
    // that reservation.
    let mut knobs = Knobs { name_hold_us: 5 * SECOND, ..Knobs::calm() };
    if random.chance(500) {
        knobs.loss = random.below(150);
        knobs.reorder = random.below(100);
        knobs.duplicate = random.below(100);
        knobs.delay_us_max = random.between(2 * MS, 80 * MS);
        knobs.sync_us_max = random.between(5 * MS, 60 * MS);
    }
    knobs.turn_us = if random.chance(500) { 0 } else { 5 * MS };
    let (script, consumers, steps) = (Vec::new(), Vec::new(), Vec::new());
    Plan { seed, agents, knobs, script, consumers, calm_at_us: 0, steps }
}

impl World {
    /// Whether the process on `machine` has cast a bootstrap vote.
    pub(super) fn has_bootstrap_vote(&self, machine: usize) -> bool {
        self.machines[machine].process.as_ref().is_some_and(|p| p.node.voted_proposal().is_some())
    }

    /// Formats the voters and problems that each agent reports in its status.
    fn status_summary(&mut self) -> String {
        let machines = 0..self.machines.len();
        let status_summary = machines.map(|m| {
            let status = self.status(m);
            let (voters, problems) = status.map(|s| (s.voters, s.problems)).unwrap_or_default();
            format!("; {} (voters {}): {}", letter(m), voters.join(","), problems.join(" | "))
        });
        status_summary.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a few of the thousand seeds that `examples/founding.rs` runs.
    #[test]
    #[ignore = "`.ci/full-tests` runs it"]
    fn bootstrap_creates_one_log_despite_power_loss_and_disk_loss() {
        for seed in 0..2 {
            let report = run_bootstrap(seed);
            assert_eq!(report.wrong, None, "seed {seed}: {}", report.trace.join("\n"));
        }
    }
}
