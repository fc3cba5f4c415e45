//! Progress checks for runs whose disks or links stay slow: every log keeps its leader under load, and a majority
//! replaces a leader that dies.
//!
//! They replace the usual final checks, whose time limits assume that healing makes disks and links fast.

use super::client::{OperationKind, OperationOutcome};
use super::invariant::Invariant;
use super::logs::LogName;
use super::plan::{MS, SECOND, letter};
use super::random::{Random, random_index};
use super::world::World;

/// The share of runs that create a topic, in thousandths.
const TOPIC_SHARE: u64 = 400;
const TOPIC_SHARDS: u32 = 2;
/// The duration of the load, and the interval between its appends to each log.
const LOAD_US: u64 = 60 * SECOND;
const LOAD_INTERVAL_US: u64 = 300 * MS;
/// The number of elections that a log may have under that load. Leadership may move to a shard's preferred agent, and
/// away from the slowest disk.
const ELECTIONS_MAX: u64 = 2;
/// The time limit for a failover on fast disks and links. It allows dead connections to close.
const FAILOVER_BASE_US: u64 = 10 * SECOND;
/// The further syncs and round trips that a failover may take. An election and the first append take about seven syncs
/// and five round trips, and the vote may be split.
const FAILOVER_STEPS: u64 = 16;
/// The time limit for forming the cluster or a topic, as a multiple of the limit for a failover.
const FORMATION_FAILOVERS: u64 = 6;

impl World {
    /// Returns whether this run has set the speed of its disks, which healing does not change.
    pub(super) fn stays_slow(&self) -> bool {
        self.machines.iter().any(|machine| machine.sync_us.is_some())
    }

    pub(super) fn check_slow_progress(&mut self) {
        let mut random = Random::of(self.plan.seed, "slow progress", 0);
        let within = FORMATION_FAILOVERS * self.failover_within();
        self.expect_within(within, Invariant::Converges, |w| w.check_converged().err());
        let mut logs = vec![LogName::Main];
        if random.chance(TOPIC_SHARE) {
            self.expect_within(within, Invariant::Serves, Self::create_slow_topic);
            logs.extend(self.live_shards().iter().map(|shard| LogName::Shard(shard.key)));
            self.counters.count("slow topics");
        }
        self.check_all_serve(&logs, within);
        self.check_leaders_stay(&logs, &mut random);
        for _ in 0..self.machines.len() / 2 {
            let log = logs[random_index(&mut random, logs.len())];
            let Some((leader, _)) = self.leader_among(self.available_members().collect(), log) else { continue };
            self.begin_load_append(leader, log);
            self.run_to(self.at + random.below(self.slowest_step()));
            self.hold_down(leader);
            self.counters.count("slow failovers");
            self.check_all_serve(&logs, self.failover_within());
        }
        logs.into_iter().for_each(|log| self.check_log(log, |checker, _| checker.check_all_acked_committed()));
    }

    /// Returns the time of the slowest sync and a round trip.
    fn slowest_step(&self) -> u64 {
        let sync_us = self.machines.iter().filter_map(|machine| machine.sync_us).map(|(_, max)| max).max();
        sync_us.unwrap_or(0) + 2 * self.network.delay_us_max
    }

    fn failover_within(&self) -> u64 {
        FAILOVER_BASE_US + FAILOVER_STEPS * self.slowest_step()
    }

    /// Tries to create a topic with a replica on every agent. Describes the problem if the topic does not exist yet.
    fn create_slow_topic(&mut self) -> Option<String> {
        let replicas = self.machines.len() as u32;
        let create = OperationKind::CreateTopic { topic: 0, shards: TOPIC_SHARDS, replicas, nonce: 1 };
        let operation = self.send_to_log(0, LogName::Main, create, self.failover_within());
        let outcome = self.await_outcome(operation);
        self.live_shards().is_empty().then(|| format!("the topic was not created: {outcome:?}"))
    }

    /// Checks that every running agent gets an append to each log acknowledged within `within_us`.
    fn check_all_serve(&mut self, logs: &[LogName], within_us: u64) {
        let deadline = self.at + within_us;
        let running = self.available_members().flat_map(|machine| logs.iter().map(move |log| (machine, *log)));
        let mut unserved: Vec<_> = running.collect();
        while !unserved.is_empty() && self.checker.violation().is_none() {
            let sent: Vec<_> = unserved.drain(..).map(|at| (at, self.begin_load_append(at.0, at.1))).collect();
            for ((machine, log), operation) in sent {
                let outcome = self.await_outcome(operation);
                if self.at > deadline {
                    let down: String = self.held_down.iter().map(|machine| letter(*machine)).collect();
                    let (name, seconds) = (log.on(machine), within_us / SECOND);
                    let what = format!("{name} has not served for {seconds} s while [{down}] is down: {outcome:?}");
                    return self.checker.report_violation(Invariant::MajorityServes, what);
                }
                if !matches!(outcome, Some(OperationOutcome::Answered(Ok(_)))) {
                    unserved.push((machine, log));
                }
            }
            self.run_to(self.at + 100 * MS);
        }
    }

    fn check_leaders_stay(&mut self, logs: &[LogName], random: &mut Random) {
        let term_of = |w: &Self, log: LogName| w.checker_of(log).map_or(0, |checker| checker.term().0);
        let before: Vec<u64> = logs.iter().map(|log| term_of(self, *log)).collect();
        let end = self.at + LOAD_US;
        while self.at < end && self.checker.violation().is_none() {
            for log in logs {
                self.begin_load_append(random_index(random, self.machines.len()), *log);
            }
            self.run_to(self.at + random.between(MS, 2 * LOAD_INTERVAL_US));
        }
        for (log, before) in logs.iter().zip(before) {
            let elections = term_of(self, *log) - before;
            self.counters.add("elections under slow load", elections);
            if elections > ELECTIONS_MAX {
                let what = format!("{log:?} had {elections} elections in {} s without a fault", LOAD_US / SECOND);
                self.checker.report_violation(Invariant::LeaderStays, what);
            }
        }
        self.check_all_serve(logs, self.failover_within());
    }

    /// Returns the one of `machines` that leads `log` in the highest term, and that term.
    pub(super) fn leader_among(&mut self, machines: Vec<usize>, log: LogName) -> Option<(usize, u64)> {
        let claim = |machine: usize| {
            let status = self.status_of(machine, log)?;
            (status.leader == Some(status.name)).then_some((machine, status.term))
        };
        machines.into_iter().filter_map(claim).max_by_key(|(_, term)| *term)
    }

    fn begin_load_append(&mut self, machine: usize, log: LogName) -> Option<usize> {
        let append = OperationKind::Append { first: self.next_value, count: 1 };
        self.next_value += 1;
        self.send_to_log(machine, log, append, self.failover_within())
    }

    fn await_outcome(&mut self, operation: Option<usize>) -> Option<OperationOutcome> {
        let operation = operation?;
        self.run_until(self.failover_within() + SECOND, |w| w.operations[operation].outcome.is_some());
        self.operations[operation].outcome.clone()
    }
}
