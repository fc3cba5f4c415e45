//! The final checks of a fleet that has booted: it is one cluster in which every agent serves, and it stays so through
//! one more incident.

use super::clock::NOMINAL_RATE;
use super::invariant::Invariant;
use super::logs::LogName;
use super::machine::{Machine, address};
use super::plan::{Action, AgentPlan, SECOND, letter};
use super::random::Random;
use super::world::World;

/// The time limit for all agents to enter the cluster. A founding may have to be withdrawn and repeated.
const ENTERED_WITHIN_US: u64 = 150 * SECOND;
/// The time limit for the leadership to leave a lossy machine.
const MOVED_WITHIN_US: u64 = 20 * SECOND;

impl World {
    pub(super) fn check_booted_fleet(&mut self) {
        self.check_one_cluster();
        if self.checker.violation().is_some() {
            return;
        }
        match Random::of(self.plan.seed, "incident", 0).below(3) {
            0 => self.make_leader_lossy(),
            1 => self.renumber_servers(),
            _ if self.plan.knobs.has_cluster_token => self.replace_light_agent(),
            _ => self.wipe_first_machine(),
        }
        self.check_one_cluster();
    }

    /// Certificates do not expire in the simulator, but an authority from 1970 would be useless with a correct clock.
    pub(super) fn check_clock_of_founder(&mut self, machine: usize) {
        if self.plan.knobs.boots && self.machines[machine].has_unset_clock(self.at) {
            let what = format!("{} has founded the cluster before its clock was set", letter(machine));
            self.checker.report_violation(Invariant::Converges, what);
        }
    }

    fn check_one_cluster(&mut self) {
        self.expect_within(ENTERED_WITHIN_US, Invariant::Converges, |w| {
            let is_outside = |it: &&Machine| it.is_participant() && !(it.is_up() && w.checker.is_registered(it.node));
            let outside =
                w.machines.iter().find(is_outside).map(|it| format!("{} has not entered the cluster", it.name));
            outside.or_else(|| w.check_converged().err())
        });
        if self.log_ids.len() > 1 {
            self.checker.report_violation(Invariant::Converges, "the fleet has created two logs".into());
        }
        if self.checker.violation().is_none() && self.has_own_authority() {
            self.check_access_converges();
        }
        if self.checker.violation().is_none() {
            self.check_serving();
        }
    }

    fn make_leader_lossy(&mut self) {
        let Some(lossy) = self.leader() else { return };
        self.act(&Action::Lossy { agent: lossy, loss: 400 });
        self.run_to(self.at + MOVED_WITHIN_US);
        let term = self.checker.term();
        for machine in self.available_members().filter(|machine| *machine != lossy).collect::<Vec<_>>() {
            let is_served = self.leader() != Some(lossy) && self.commits(machine, LogName::Main, 2 * SECOND);
            if !is_served && self.checker.violation().is_none() {
                let what = format!("{} still depends on the lossy machine {}", letter(machine), letter(lossy));
                self.checker.report_violation(Invariant::Serves, what);
            }
        }
        self.run_to(self.at + MOVED_WITHIN_US);
        if self.checker.term() != term && self.checker.violation().is_none() {
            self.checker
                .report_violation(Invariant::Settles, "the leader keeps changing beside a lossy machine".into());
        }
        self.counters.count("lossy leaders replaced");
        self.act(&Action::Lossy { agent: lossy, loss: 0 });
    }

    /// Restarts all servers at new addresses, without their lists of peers. Only the name leads the light agents to them.
    fn renumber_servers(&mut self) {
        for agent in 0..self.machines.len() {
            if self.machines[agent].is_participant() && !self.machines[agent].is_light {
                self.act(&Action::Move { agent, down_us: 2 * SECOND });
                self.machines[agent].known.clear();
                self.machines[agent].join = vec![super::resolver::SERVERS.into()];
            }
        }
        self.counters.count("servers renumbered");
        self.run_to(self.at + 10 * SECOND);
    }

    /// Starts a second machine with the name of a light agent, and then deletes the first.
    fn replace_light_agent(&mut self) {
        let Some(old) = self.machines.iter().position(|machine| machine.is_light) else { return };
        let (name, tokens) = (Some(self.machines[old].name.clone()), self.machines[old].tokens);
        let plan = AgentPlan { name, tokens, light: true, pace: NOMINAL_RATE, ..AgentPlan::default() };
        let new = self.add_machine(|at, ids| Machine::new(at, &plan, ids));
        self.machines[new].join = self.machines[old].join.clone();
        self.machines[new].promises.since_us = self.at;
        self.start_at(new, self.at);
        self.run_to(self.at + 10 * SECOND);
        self.end_process(old);
        (self.machines[old].retired, self.machines[old].lost) = (true, true);
        self.machines[old].addr = address(old, u8::MAX);
        self.counters.count("light agents replaced");
    }

    /// Gives the machine with `--bootstrap` a new disk, and a network that comes up late.
    fn wipe_first_machine(&mut self) {
        let join = self.machines[0].join.clone();
        self.act(&Action::Unplug { agent: 0, for_us: 15 * SECOND });
        self.power_off(0, SECOND);
        self.empty_disk(0);
        (self.machines[0].bootstrap, self.machines[0].join) = (true, join);
        self.counters.count("first machines wiped");
        self.run_to(self.at + 15 * SECOND);
    }
}
