//! Scenario tests: each sets up a simulated cluster, injects specific faults and checks the result. No random faults
//! are injected.

mod access_requests;
mod addresses;
mod appends;
mod booting;
mod bootstrap_expect;
mod catch_up;
mod checkpoints;
mod clones;
mod cluster_token;
mod commands;
mod consumers;
mod corruption;
mod disk_faults;
mod dns_discovery;
mod drain;
mod events_and_facts;
mod events_and_restarts;
mod false_alarms;
mod false_claims;
mod fences;
mod flapping;
mod follower_links;
mod forget_command;
mod formation;
mod forwarding;
mod full_disks;
mod health_status;
mod idempotency;
mod idle_consumers;
mod keys;
mod large_clusters;
mod leadership_transfer;
mod leave_command;
mod light_agents;
mod light_fleet;
mod locks;
mod log_reset;
mod long_links;
mod majority_progress;
mod message_storms;
mod missing_members;
mod namesakes;
mod offer_echo;
mod old_logs;
mod operator_commands;
mod overload;
mod pins;
mod process_pauses;
mod producers;
mod record_ages;
mod record_expiry;
mod rejoin;
mod renewals;
mod renumbering;
mod restored_log;
mod retention;
mod services;
mod slow_disks;
mod slow_links;
mod topics;
mod trim;
mod unreadable_entries;
mod upgrades;
mod urgent_replacement;
mod voter_replacement;

use super::client::{OperationKind, OperationOutcome};
use super::clock::NOMINAL_RATE;
use super::plan::{AgentPlan, Knobs, MS, Plan, SECOND};
use super::world::World;
use std::assert_matches;

/// Returns a fault-free plan with agents a, b, c and so on. The first bootstraps the cluster and the others join it.
fn plan(agents: usize) -> Plan {
    let agents = (0..agents)
        .map(|at| AgentPlan {
            start_us: at as u64 * 10 * MS,
            bootstrap: at == 0,
            join: if at == 0 { vec![] } else { vec![0] },
            pace: NOMINAL_RATE,
            ..AgentPlan::default()
        })
        .collect();
    let (script, consumers, steps) = (Vec::new(), Vec::new(), Vec::new());
    Plan { seed: 1, agents, knobs: Knobs::calm(), script, consumers, calm_at_us: 0, steps }
}

impl World {
    /// Returns a converged cluster of `agents` agents.
    pub(super) fn formed(agents: usize) -> Self {
        let mut w = World::new(plan(agents));
        w.wait_converged(15 * SECOND);
        w
    }

    /// Runs until `condition` is true. Panics, printing the end of the trace, on a timeout or an invariant violation.
    #[track_caller]
    fn wait_for(&mut self, what: &str, within: u64, condition: impl FnMut(&mut Self) -> bool) {
        let reached = self.run_until(within, condition);
        self.assert_no_violation();
        assert!(reached, "{what}: not within {} ms", within / MS);
    }

    #[track_caller]
    fn assert_no_violation(&self) {
        let violation = self.checker.violation();
        assert_eq!(violation, None);
    }

    #[track_caller]
    fn wait_converged(&mut self, within: u64) {
        let mut why = String::new();
        let reached = self.run_until(within, |w| match w.check_converged() {
            Ok(()) => true,
            Err(reason) => {
                why = reason;
                false
            }
        });
        self.assert_no_violation();
        assert!(reached, "the agents did not converge: {why}");
    }

    fn voters(&self) -> usize {
        self.checker.configuration().map_or(0, |c| if c.outgoing.is_empty() { c.voters.len() } else { 0 })
    }

    /// Sends an append of one record and returns the operation's index.
    fn begin_append(&mut self, agent: usize, timeout_us: u64) -> usize {
        self.begin_sized_append(agent, timeout_us, 0)
    }

    /// Requests an append of one record with a value of at least `bytes`.
    fn begin_sized_append(&mut self, agent: usize, timeout_us: u64, bytes: usize) -> usize {
        let first = self.next_value;
        self.next_value += 1;
        self.send_sized_request(None, agent, OperationKind::Append { first, count: 1 }, timeout_us, bytes)
            .expect("the agent is up")
    }

    /// Gives every path a constant one-way delay, and tells the agents.
    fn set_delay(&mut self, delay_us: u64) {
        (self.network.delay_us_min, self.network.delay_us_max) = (delay_us, delay_us);
        for machine in 0..self.machines.len() {
            (0..self.machines.len()).for_each(|peer| self.report_round_trip(machine, self.machines[peer].node));
        }
    }

    /// Tells every agent that it loses `delay_us` in each round trip by waiting for the CPU.
    fn report_overload(&mut self, delay_us: u64) {
        let delay = std::time::Duration::from_micros(delay_us);
        (0..self.machines.len()).for_each(|machine| self.feed(machine, crate::node::Input::Overload { delay }));
    }

    /// Pauses all agents for `for_us`, as a container's limit on CPU time does, and then lets them run for a moment.
    fn throttle(&mut self, for_us: u64) {
        (0..self.machines.len()).for_each(|agent| self.act(&crate::sim::plan::Action::Pause { agent, for_us }));
        self.run_to(self.at + for_us + 1_000);
    }

    fn is_finished(&self, operation: usize) -> bool {
        self.operations[operation].outcome.is_some()
    }

    fn outcome(&self, operation: usize) -> &OperationOutcome {
        self.operations[operation].outcome.as_ref().expect("it is over")
    }

    /// Appends one record and asserts that it succeeds.
    #[track_caller]
    fn append_ok(&mut self, agent: usize) {
        let operation = self.begin_append(agent, 5 * SECOND);
        self.wait_for("an append ends", 6 * SECOND, |w| w.is_finished(operation));
        assert_matches!(self.outcome(operation), OperationOutcome::Answered(Ok(_)), "{:?}", self.outcome(operation));
    }

    /// Performs a linearizable read and asserts that it succeeds.
    #[track_caller]
    fn read_ok(&mut self, agent: usize) {
        let operation = self.send_request(None, agent, OperationKind::Read, 5 * SECOND).expect("the agent is up");
        self.wait_for("a read ends", 6 * SECOND, |w| w.is_finished(operation));
        assert_matches!(self.outcome(operation), OperationOutcome::Answered(Ok(_)), "{:?}", self.outcome(operation));
    }
}
