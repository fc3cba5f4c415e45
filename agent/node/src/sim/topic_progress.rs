//! Progress checks for shards: they serve after healing, and while the main log or a minority is down.
//!
//! Replicas may be lost faster than they are replaced, so only the shards whose intact replicas are a majority must make progress.

use super::checker::KnownShard;
use super::client::{OperationKind, OperationOutcome};
use super::invariant::Invariant;
use super::logs::LogName;
use super::plan::{Action, MS, SECOND, letter};
use super::random::{Random, random_index};
use super::shard_files;
use super::world::World;
use crate::node::ShardKey;
use quorate_raft::NodeId;

/// The time limit for a majority of a shard to serve. It allows dead connections to close, a leader to be elected, and
/// a replica to reset its log and fetch a snapshot.
const SERVE_WITHIN_US: u64 = 60 * SECOND;
/// The time limit for the preferred leader to take over. It must first become stable, and a leader transfers at most
/// once a minute.
const SETTLE_WITHIN_US: u64 = 150 * SECOND;
/// The time limit for replicas to catch up, and for the folders of deleted shards to go.
const FINISH_WITHIN_US: u64 = 60 * SECOND;
const REQUEST_TIMEOUT_US: u64 = 3 * SECOND;

impl World {
    /// Directly after the fault phase, keeps all members of the main log down in some runs, and checks that the shards
    /// serve.
    pub(super) fn check_shards_after_faults(&mut self) {
        let has_moved = self.moves.iter().any(|moves| *moves > 0);
        // Agents that have moved to new addresses may have no way to find each other without the main log's members.
        if !Random::of(self.plan.seed, "main log down after the faults", 0).chance(250) || has_moved {
            return;
        }
        let down = self.main_members();
        down.iter().for_each(|machine| self.hold_down(*machine));
        self.check_shards_during_outage();
        down.iter().for_each(|machine| self.release_held(*machine));
    }

    /// Checks after healing that all shards serve and catch up, and that deleted ones are gone.
    pub(super) fn check_shards(&mut self) {
        for shard in self.live_shards() {
            let holders = self.expected_holders(&shard);
            if !self.has_majority(&shard, &holders) {
                self.counters.count("shards without a majority");
                continue;
            }
            self.check_shard_serves(shard.key, &holders, Invariant::Serves);
            self.expect_within(FINISH_WITHIN_US, Invariant::ReplicasEqual, |w| w.lagging_replica(shard.key, &holders));
        }
        self.expect_within(FINISH_WITHIN_US, Invariant::DeletedStaysDeleted, |w| w.undeleted_shard());
    }

    /// Checks in some runs that the preferred leaders take over. The wait takes longer than the rest of a run.
    pub(super) fn check_leaders_settle(&mut self) {
        if Random::of(self.plan.seed, "leaders settle", 0).chance(200) {
            // An agent whose clock differs from the others does not lead.
            self.machines.iter_mut().for_each(|machine| machine.wall_us = 0);
            self.counters.count("waits for preferred leaders");
            self.expect_within(SETTLE_WITHIN_US, Invariant::LeadersSettle, Self::unsettled_shard);
        }
    }

    /// The final check of a run with topics. The members of the main log, or a minority of all agents, die permanently.
    /// In some runs all others restart.
    pub(super) fn check_shards_without_some_agents(&mut self) {
        let mut random = Random::of(self.plan.seed, "agents down for good", 0);
        let mut dead = self.main_members();
        if random.chance(400) || dead.len() + 2 > self.machines.len() {
            dead = (0..self.machines.len()).collect();
            while 2 * dead.len() >= self.machines.len() {
                dead.remove(random_index(&mut random, dead.len()));
            }
        }
        dead.iter().for_each(|machine| self.hold_down(*machine));
        if random.chance(400) {
            self.act(&Action::CrashAll { down_us: random.between(50, 2_000) * MS });
        }
        self.check_shards_during_outage();
    }

    fn check_shards_during_outage(&mut self) {
        let is_main_down = self.main_members().iter().all(|machine| self.held_down.contains(machine));
        for shard in self.live_shards() {
            // An agent that lacks its folder or its catalog file may need the main log to get them.
            let mut holders = self.expected_holders(&shard);
            holders.retain(|m| self.machines[*m].is_saved_holder(shard.key) && self.has_folder(*m, shard.key));
            if self.has_majority(&shard, &holders) {
                self.counters.count(if is_main_down {
                    "shards without the main log"
                } else {
                    "shards without a minority"
                });
                self.check_shard_serves(shard.key, &holders, Invariant::ShardsServe);
            }
        }
    }

    /// Checks that each of `holders` serves an append and a read, and that no acknowledged record is lost.
    pub(super) fn check_shard_serves(&mut self, key: ShardKey, holders: &[usize], invariant: Invariant) {
        let (log, deadline) = (LogName::Shard(key), self.at + SERVE_WITHIN_US);
        for &machine in holders {
            loop {
                let first = self.next_value;
                self.next_value += 1;
                let mut requests = [OperationKind::Append { first, count: 1 }, OperationKind::Read].into_iter();
                let Err(why) = requests.try_for_each(|kind| self.request_at_shard(machine, log, kind)) else { break };
                // A delete that an operator sent in the fault phase may have been committed just now.
                if self.checker.violation().is_some() || self.checker.known_shard(key).is_some_and(|s| s.is_deleted) {
                    return;
                }
                if !self.is_shard_member(machine, key) {
                    break;
                }
                if self.at >= deadline {
                    // A joint configuration that was in flight when the outage began may need the machines that are down.
                    if self.checker.known_shard(key).is_some_and(|shard| !self.has_majority(shard, holders)) {
                        return;
                    }
                    let down: String = self.held_down.iter().map(|machine| letter(*machine)).collect();
                    let what = format!("{} does not serve while [{down}] is down: {why:?}", log.on(machine));
                    return self.checker.report_violation(invariant, what);
                }
                self.restart_stuck_agents();
                self.run_to(self.at + 200 * MS);
            }
        }
        self.check_log(log, |checker, _| checker.check_all_acked_committed());
    }

    fn request_at_shard(
        &mut self,
        machine: usize,
        log: LogName,
        kind: OperationKind,
    ) -> Result<(), Option<Box<OperationOutcome>>> {
        let operation = self.send_to_log(machine, log, kind, REQUEST_TIMEOUT_US).ok_or(None)?;
        if !self.run_until(REQUEST_TIMEOUT_US + SECOND, |w| w.operations[operation].outcome.is_some()) {
            self.checker.report_violation(Invariant::OneAnswer, format!("{} never answered {kind:?}", log.on(machine)));
        }
        match self.operations[operation].outcome.clone() {
            Some(OperationOutcome::Answered(Ok(_))) => Ok(()),
            other => Err(other.map(Box::new)),
        }
    }

    /// Runs until `problem` finds none, and otherwise reports what it finds after `within_us`.
    pub(super) fn expect_within(
        &mut self,
        within_us: u64,
        invariant: Invariant,
        mut problem: impl FnMut(&mut Self) -> Option<String>,
    ) {
        let deadline = self.at + within_us;
        while self.checker.violation().is_none()
            && let Some(what) = problem(self)
        {
            if self.at >= deadline {
                return self.checker.report_violation(invariant, what);
            }
            self.run_to(self.at + 500 * MS);
        }
    }

    fn lagging_replica(&self, key: ShardKey, holders: &[usize]) -> Option<String> {
        let log = LogName::Shard(key);
        let committed = self.checker_of(log)?.committed_len();
        holders.iter().filter(|machine| self.is_shard_member(**machine, key)).find_map(|machine| {
            let open = self.machines[*machine].replica(log).map(|(_, open)| open);
            let (applied, damaged) = open.map_or((0, 0), |open| (open.published.readable_index.0, open.damaged.len()));
            (applied < committed || damaged > 0).then(|| {
                format!(
                    "{} has applied {applied} of {committed} entries; {damaged} ranges are unreadable",
                    log.on(*machine)
                )
            })
        })
    }

    /// Describes a deleted shard that still has a folder or a tombstone, although its holders are running.
    pub(super) fn undeleted_shard(&self) -> Option<String> {
        self.checker.known_shards().filter(|shard| shard.is_deleted).find_map(|shard| {
            let tombstone = self.checker.catalog().shards.get(&shard.key.number);
            let is_awaited =
                |node: NodeId| tombstone.is_some_and(|it| it.holders.contains(&node) || it.former.contains(&node));
            let remains = |m: &usize| self.has_folder(*m, shard.key) || is_awaited(self.machines[*m].node);
            let machine = self.available_members().find(remains)?;
            Some(format!("{} has not deleted shard {}, or has not confirmed it", letter(machine), shard.key))
        })
    }

    /// Describes a shard that its preferred leader could lead, but does not.
    pub(super) fn unsettled_shard(&mut self) -> Option<String> {
        self.live_shards().into_iter().find_map(|shard| {
            let holders = self.expected_holders(&shard);
            let is_first = |machine: &&usize| shard.target.first() == Some(&self.machines[**machine].node);
            let preferred = *holders.iter().find(is_first).filter(|_| self.has_majority(&shard, &holders))?;
            let status = self.status_of(preferred, LogName::Shard(shard.key));
            let leader = status.and_then(|status| status.leader);
            let name = &self.machines[preferred].name;
            (leader.as_ref() != Some(name)).then(|| format!("{leader:?} leads shard {} instead of {name}", shard.key))
        })
    }

    pub(super) fn live_shards(&self) -> Vec<KnownShard> {
        self.checker.known_shards().filter(|shard| !shard.is_deleted).cloned().collect()
    }

    /// Returns the members of the shard that have an intact replica, or can still create their first one.
    pub(super) fn expected_holders(&self, shard: &KnownShard) -> Vec<usize> {
        let is_intact = |machine: &usize| {
            let m = &self.machines[*machine];
            // Without its catalog file, an agent cannot know whether it has had a folder before.
            let may_create = !m.has_lost_catalog && m.shards.get(&shard.key).is_none_or(|folder| !folder.is_erased);
            self.is_shard_member(*machine, shard.key) && (may_create || self.has_folder(*machine, shard.key))
        };
        self.available_members().filter(is_intact).collect()
    }

    /// Whether the machine is in the shard's committed configuration.
    pub(super) fn is_shard_member(&self, machine: usize, key: ShardKey) -> bool {
        let configuration = self.checker.known_shard(key).map(|shard| shard.configuration(&self.shard_checkers));
        configuration.is_some_and(|c| c.is_member(self.machines[machine].node))
    }

    /// Whether `holders` are a quorum of the shard's committed configuration, and of any later one in their logs.
    pub(super) fn has_majority(&self, shard: &KnownShard, holders: &[usize]) -> bool {
        let log = LogName::Shard(shard.key);
        let committed = self.checker_of(log).map_or(0, |checker| checker.committed_len());
        let logs = holders.iter().filter_map(|machine| self.machines[*machine].stored(log));
        let later = logs.flat_map(|stored| stored.configurations.range(committed + 1..).map(|(_, c)| c.clone()));
        let is_holder = |node| holders.iter().any(|machine| self.machines[*machine].node == node);
        later.chain([shard.configuration(&self.shard_checkers)]).all(|c| c.is_true_of_a_quorum(is_holder))
    }

    /// Iterates over the machines that are members of the cluster, and are not kept down.
    pub(super) fn available_members(&self) -> impl Iterator<Item = usize> {
        (0..self.machines.len()).filter(|machine| {
            let m = &self.machines[*machine];
            m.is_participant() && !self.held_down.contains(machine) && self.checker.is_registered(m.node)
        })
    }

    pub(super) fn has_folder(&self, machine: usize, key: ShardKey) -> bool {
        shard_files::exists(&self.machines[machine].disk, key)
    }

    /// Returns the machines in the main log's Raft group.
    pub(super) fn main_members(&self) -> Vec<usize> {
        let is_member = |node| self.checker.configuration().is_some_and(|c| c.is_member(node));
        (0..self.machines.len()).filter(|machine| is_member(self.machines[*machine].node)).collect()
    }
}
