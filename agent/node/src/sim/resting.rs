//! Runs in which shards rest between single faults. They check that rest delays no election, causes none, and keeps the
//! lease clock true.
//!
//! The checks read the replicas' state directly, because a request would wake them.

use super::checker::KnownShard;
use super::client::OperationKind;

use super::invariant::Invariant;
use super::logs::LogName;
use super::plan::{Action, Knobs, MS, Plan, SECOND, letter};
use super::random::{Random, random_index};
use super::world::World;
use crate::node::ShardKey;
use quorate_raft::Term;

/// The time limit for forming the cluster, and for the preferred leaders to take over.
const SETTLE_WITHIN_US: u64 = 200 * SECOND;
/// The time limit for a connected majority to elect a leader. It allows for an agent that only sends: that agent must
/// notice the silence and step down before its followers campaign, and their votes may be split.
const ELECT_WITHIN_US: u64 = 6 * SECOND;
/// The time limit for an append to a resting shard. It is shorter than any election.
const APPEND_WITHIN_US: u64 = 250 * MS;
/// The time that a failover may add to a lease, beyond the time without a leader.
const LEASE_EXTENSION_US: u64 = 2 * SECOND;
/// By how much a reading of the lease clock may be old.
const CLOCK_PRECISION_US: u64 = 100 * MS;

pub(super) fn draw(seed: u64) -> Plan {
    let mut random = Random::of(seed, "rest", 0);
    let n = random.pick(&[3, 3, 3, 4, 5]).unwrap_or(3);
    let mut knobs = Knobs { rests: true, stabilization_us: SECOND, flap_window_us: 10 * SECOND, ..Knobs::calm() };
    knobs.delay_us_max = random.log_between(MS, 10 * MS);
    // With a long idle timeout, only the missing pulses reveal a failure.
    knobs.idle_us = random.pick(&[4 * SECOND, 30 * SECOND]).unwrap_or(knobs.idle_us);
    // No replica moves away from an agent that is down.
    knobs.replace_after_us = 3_600 * SECOND;
    Plan::without_steps(seed, n, knobs)
}

/// A shard's leader and its lease clock, as seen at one time.
#[derive(Clone, Copy, Debug)]
struct Reading {
    shard: ShardKey,
    at: u64,
    term: Term,
    lease_clock_us: u64,
}

impl World {
    pub(super) fn check_rest(&mut self) {
        let mut random = Random::of(self.plan.seed, "rest checks", 0);
        self.expect_within(SETTLE_WITHIN_US, Invariant::Converges, |w| w.check_converged().err());
        let replicas = if self.machines.len() == 5 && random.chance(500) { 5 } else { 3 };
        // With more than sixteen for each agent, elections and transfers must wait for their turn.
        let shards = if random.chance(100) { 64 } else { random.between(1, 6) as u32 };
        let create = OperationKind::CreateTopic { topic: 0, shards, replicas, nonce: 1 };
        self.expect_within(SETTLE_WITHIN_US, Invariant::Serves, |w| {
            (!w.succeeds(0, LogName::Main, create, 10 * SECOND)).then(|| "the topic was not created".into())
        });
        self.check_shards();
        for _ in 0..random.between(1, 3) {
            self.expect_within(SETTLE_WITHIN_US, Invariant::LeadersSettle, Self::unsettled_shard);
            self.run_to(self.at + 10 * SECOND);
            self.check_calm_rest(&mut random);
            self.run_to(self.at + random.log_between(100 * MS, 70 * SECOND));
            self.check_failover_at_rest(&mut random);
        }
        self.check_shards();
    }

    /// Checks that the leaders stay, that their lease clocks keep time, and that the first requests succeed at once.
    fn check_calm_rest(&mut self, random: &mut Random) {
        let before = self.read_shards(None);
        self.run_to(self.at + random.log_between(3 * SECOND, 200 * SECOND));
        for shard in self.live_shards().into_iter().take(6) {
            let holders = self.expected_holders(&shard);
            let Some(machine) = random.pick(&holders).filter(|_| random.chance(500)) else { continue };
            let (log, is_read) = (LogName::Shard(shard.key), random.chance(300));
            let is_served = match is_read {
                true => self.succeeds(machine, log, OperationKind::Read, APPEND_WITHIN_US),
                false => self.commits(machine, log, APPEND_WITHIN_US),
            };
            self.counters.count("requests to resting shards");
            if !is_served {
                let what = format!("{} does not serve the first request after its rest", log.on(machine));
                self.checker.report_violation(Invariant::RestIsHarmless, what);
            }
        }
        self.run_to(self.at + random.below(3 * SECOND));
        for old in before {
            match self.read_shard(old.shard, None) {
                Some(new) if new.term == old.term => self.check_lease_clock(old, new, CLOCK_PRECISION_US),
                new => {
                    let what = format!("a shard changed its leader without a fault, from {old:?} to {new:?}");
                    self.checker.report_violation(Invariant::RestIsHarmless, what);
                }
            }
        }
    }

    /// Lets one agent fail, checks that the others lead all shards in time, and lets the agent return.
    fn check_failover_at_rest(&mut self, random: &mut Random) {
        let (before, agent) = (self.read_shards(None), random_index(random, self.machines.len()));
        let down_us = ELECT_WITHIN_US + random.log_between(SECOND, 100 * SECOND);
        let (fault, counter) = match random.below(7) {
            0 => (Action::Kill { agent, down_us }, "kills at rest"),
            1 => (Action::Crash { agent, down_us }, "crashes at rest"),
            2 => (Action::Pause { agent, for_us: down_us }, "pauses at rest"),
            3 => (Action::Isolate { agent }, "partitions at rest"),
            4 => (Action::Mute { agent }, "one-way partitions at rest"),
            _ => (Action::Deaf { agent }, "one-way partitions at rest"),
        };
        self.counters.count(counter);
        self.network.lost_changes = if random.chance(500) { random.between(1, 4) } else { 0 };
        let failed_at = self.at;
        self.act(&fault);
        let leaderless =
            |w: &World| before.iter().find(|old| w.shard_leader_among(old.shard, Some(agent)).is_none()).copied();
        while self.at < failed_at + ELECT_WITHIN_US && self.checker.violation().is_none() && leaderless(self).is_some()
        {
            self.run_to(self.at + 50 * MS);
        }
        if let Some(old) = leaderless(self) {
            let what = format!("shard {} has no leader after {fault:?}, except perhaps {}", old.shard, letter(agent));
            return self.checker.report_violation(Invariant::RestingShardElects, what);
        }
        let allowance_us = self.at - failed_at + LEASE_EXTENSION_US;
        self.run_to(failed_at + down_us - MS);
        let during = self.check_lease_clocks(&before, Some(agent), allowance_us);
        self.network.lost_changes = 0;
        self.act(&Action::Heal);
        // The returning agent takes its shards back, and must then know their clocks.
        self.expect_within(SETTLE_WITHIN_US, Invariant::LeadersSettle, Self::unsettled_shard);
        self.check_lease_clocks(&during, None, LEASE_EXTENSION_US);
    }

    /// Compares the lease clocks with the readings `before`, and returns the new readings.
    fn check_lease_clocks(&mut self, before: &[Reading], except: Option<usize>, allowance_us: u64) -> Vec<Reading> {
        let after = self.read_shards(except);
        for new in &after {
            let Some(old) = before.iter().find(|old| old.shard == new.shard) else { continue };
            self.counters.add("leader changes at rest", u64::from(new.term != old.term));
            self.check_lease_clock(*old, *new, allowance_us);
        }
        after
    }

    /// Checks that the lease clock has not run faster than real time, and has lost at most `allowance_us`.
    fn check_lease_clock(&mut self, old: Reading, new: Reading, allowance_us: u64) {
        let expected_us = old.lease_clock_us + (new.at - old.at);
        if new.lease_clock_us > expected_us + CLOCK_PRECISION_US || new.lease_clock_us + allowance_us < expected_us {
            let what = format!("the lease clock should be near {expected_us} us after {old:?}, but it is {new:?}");
            self.checker.report_violation(Invariant::LeaseClockTrue, what);
        }
    }

    fn read_shards(&mut self, except: Option<usize>) -> Vec<Reading> {
        self.live_shards().iter().filter_map(|KnownShard { key, .. }| self.read_shard(*key, except)).collect()
    }

    fn read_shard(&mut self, shard: ShardKey, except: Option<usize>) -> Option<Reading> {
        let (term, leader) = self.shard_leader_among(shard, except)?;
        let now = self.machines[leader].clock(self.at);
        let lease_clock_us = self.machines[leader].process.as_mut()?.node.shard_lease_clock_us(shard.seed, now)?;
        Some(Reading { shard, at: self.at, term, lease_clock_us })
    }

    /// Returns the highest term in which a machine other than `except` serves as the shard's leader, and that machine.
    pub(super) fn shard_leader_among(&self, shard: ShardKey, except: Option<usize>) -> Option<(Term, usize)> {
        let term_of = |machine: usize| self.machines[machine].process.as_ref()?.node.term_as_shard_leader(shard.seed);
        (0..self.machines.len()).filter(|it| Some(*it) != except).filter_map(|it| Some((term_of(it)?, it))).max()
    }
}
