//! Supervises the agents: handles unexpected exits and leave requests, and tracks which replicas have recovered.
//!
//! It injects no faults.

use super::Nemesis;
use crate::cli::output::{CliError, Exit};
use crate::cli::tools::launcher::logs;
use crate::cli::tools::torture::fleet::AgentExit;
use quorate_protocol::limits::printable;

/// Maximum number of consecutive unexpected exits of one agent. Exceeding it aborts the run.
const CONSECUTIVE_EXITS_MAX: u32 = 5;
/// Exit code of an agent that refuses to start on a corrupt data directory.
const EXIT_CORRUPT: i32 = 11;

impl Nemesis<'_> {
    /// Collects the results of pending leave requests.
    async fn poll_leave_requests(&mut self) {
        for (agent, leaving) in std::mem::take(&mut self.leaving) {
            if !leaving.is_finished() {
                self.leaving.push((agent, leaving));
            } else if let Ok(Err(error)) = leaving.await {
                self.narrator.step(&format!("{} failed to leave: {error}", self.fleet.name(agent)));
                // The agent was expected to leave and restart, but its leave request failed. The agent may now stay in
                // the cluster, or may still leave later and be restarted. A restart is no longer certain, so stop
                // requiring one before the agent counts as recovered.
                let replicas = self.damaged.iter_mut().filter(|replica| replica.agent == agent);
                replicas.for_each(|replica| replica.start_count = 0);
            }
        }
    }

    /// Handles and restarts agents that exited on their own, and stops tracking replicas that have recovered.
    pub(in crate::cli::tools::torture) async fn supervise(&mut self) -> Result<(), CliError> {
        self.poll_leave_requests().await;
        for exit in self.fleet.exits().await? {
            self.handle_exit(&exit)?;
        }
        for agent in 0..self.fleet.len() {
            if !self.fleet.is_running(agent) && self.fleet.states[agent].busy.is_none() {
                self.fleet.start(agent, false)?;
            }
            if self.watch.problem(agent, 0).is_none() {
                self.consecutive_exits[agent] = 0;
            }
        }
        let (watch, narrator, fleet) = (self.watch, self.narrator, &self.fleet);
        let mut healed = 0;
        self.damaged.retain(|replica| {
            let has_restarted = fleet.directory.start_count(replica.agent) > replica.start_count
                && fleet.states[replica.agent].busy.is_none();
            let has_recovered = has_restarted && watch.problem(replica.agent, replica.target_index).is_none();
            if has_recovered {
                healed += 1;
                let seconds = replica.since.elapsed().as_secs_f64();
                narrator.step(&format!("{} has recovered after {seconds:.1} s", fleet.name(replica.agent)));
            }
            !has_recovered
        });
        self.tally.add("healed", healed);
        Ok(())
    }

    /// Classifies an agent's exit, and records a finding if it was unexpected.
    fn handle_exit(&mut self, exit: &AgentExit) -> Result<(), CliError> {
        let agent = exit.agent;
        let name = self.fleet.name(agent).to_owned();
        let log = logs::tail_of(&self.fleet.agents[agent].log).unwrap_or_default();
        let state = &mut self.fleet.states[agent];
        if exit.status.success() && (state.exit_expected || state.may_leave) {
            (state.exit_expected, state.may_leave) = (false, false);
            return Ok(());
        }
        self.consecutive_exits[agent] += 1;
        if self.fleet.is_port_taken(exit, &log) {
            self.fleet.move_port(agent)?;
        } else if exit.status.code() == Some(EXIT_CORRUPT) && matches!(&self.damaged[..], [one] if one.agent == agent) {
            // The agent refuses to start on its corrupted data directory. Replace the directory with an empty one, as
            // an operator would when the other replicas are intact.
            self.tally.add("refused_damage", 1);
            self.narrator.step(&format!("{name} refuses to start on its damaged directory, and gets an empty one"));
            self.wipe_data_dir(agent)?;
        } else {
            let last_line = log.lines().last().map(printable).unwrap_or_default();
            let what = format!("{name} exited unexpectedly ({}): {last_line}", exit.describe());
            // Report only the first of several consecutive exits, since the later ones would repeat the same finding.
            if self.consecutive_exits[agent] == 1 {
                self.narrator.step(&what);
                self.findings.push(what);
            }
        }
        if self.consecutive_exits[agent] > CONSECUTIVE_EXITS_MAX {
            let what = format!(
                "{name} exited unexpectedly {CONSECUTIVE_EXITS_MAX} times in a row (the last time with {})",
                exit.describe()
            );
            return Err(CliError::new(Exit::Error, what, ""));
        }
        Ok(())
    }

    /// Returns whether a replica may be destroyed, which requires all agents to be healthy and running.
    pub(super) fn may_damage_replica(&self) -> bool {
        let goal = self.watch.committed();
        // An agent that lags slightly still counts as healthy: the entries it lacks are stored on a quorum of the other
        // agents.
        let is_healthy =
            |agent| self.is_free(agent) && self.watch.problem(agent, goal.saturating_sub(10_000)).is_none();
        self.damaged.is_empty() && (0..self.fleet.len()).all(is_healthy) && self.topic_problem().is_none()
    }
}
