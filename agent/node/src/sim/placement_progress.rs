//! Progress checks for placement: after healing, the replicas of shards become complete and balanced, and then stay.

use super::checker::KnownShard;
use super::invariant::Invariant;
use super::logs::LogName;
use super::machine::Machine;
use super::plan::{Action, MS, SECOND, letter};
use super::random::{Random, random_index};
use super::world::World;
use crate::machine::catalog::Shard;
use quorate_raft::NodeId;
use std::collections::BTreeSet;

/// The time limit for all moves, in addition to the autopilot's delays. A new replica of a trimmed shard may wait two
/// minutes for a snapshot if only a minority can confirm it.
const SETTLE_WITHIN_US: u64 = 180 * SECOND;
/// The longest `replace_after` that the checks wait for. With a longer one, dead agents keep their replicas.
const REPLACE_AFTER_US_MAX: u64 = 30 * SECOND;
/// How long a settled placement is watched. It covers two surveys of the planner.
const QUIET_US: u64 = 1_100 * MS;
/// The time within which the leader notices that an agent has died.
const DETECTION_US: u64 = 5 * SECOND;
const POLL_INTERVAL_US: u64 = 250 * MS;

impl World {
    /// Checks that all moves end, and leave the replicas complete and balanced.
    pub(super) fn await_placement(&mut self) {
        // Until the leader notices that an agent has died for good, it may still place replicas there.
        if self.machines.iter().any(|machine| machine.retired) {
            self.run_to(self.at.max(self.wiped_at + DETECTION_US));
        }
        let deadline = self.at + SETTLE_WITHIN_US + self.flap_penalty_us() + REPLACE_AFTER_US_MAX;
        while self.checker.violation().is_none()
            && let Some(what) = self.unsettled_placement().or_else(|| self.check_converged().err())
        {
            if self.at >= deadline {
                self.log(format_args!("{:x?}", self.checker.catalog().clone()));
                return self.checker.report_violation(Invariant::PlacementSettles, what);
            }
            self.run_operator();
            self.restart_stuck_agents();
            self.run_to(self.at + POLL_INTERVAL_US);
        }
    }

    /// Checks that the placement settles and then stays as it is, in some runs despite a short restart.
    pub(super) fn check_placement_settles(&mut self) {
        self.await_placement();
        if self.checker.violation().is_some() {
            return;
        }
        self.counters.count("placements settled");
        // A shard that may lack a majority was not waited for, but it may have one after all.
        let is_certain = self.live_shards().iter().all(|shard| self.has_majority(shard, &self.expected_holders(shard)));
        if !is_certain || !self.checker.catalog().retiring.is_empty() {
            return;
        }
        let (before, mut quiet_us) = (self.placement_versions(), QUIET_US);
        let mut random = Random::of(self.plan.seed, "short restart", 0);
        let agent = random_index(&mut random, self.machines.len());
        let restarts = random.chance(300) && self.machines[agent].is_up();
        if restarts {
            self.counters.count("short restarts");
            self.act(&Action::Crash { agent, down_us: random.between(20, 300) * MS });
            quiet_us += self.plan.knobs.replace_after_us.min(3 * SECOND);
        }
        self.run_to(self.at + quiet_us);
        if self.placement_versions().iter().any(|version| !before.contains(version)) {
            let cause = if restarts { format!("after a short restart of {}", letter(agent)) } else { "again".into() };
            self.checker.report_violation(Invariant::PlacementStays, format!("a settled shard moves {cause}"));
        }
    }

    /// Returns the number of each shard, and the version of the catalog that last moved it.
    pub(super) fn placement_versions(&self) -> Vec<(u32, u64)> {
        self.checker.catalog().live_shards().map(|(number, shard)| (number, shard.placed)).collect()
    }

    /// Describes a shard that has a majority and whose replicas should still move, or an agent that has yet to join.
    pub(super) fn unsettled_placement(&self) -> Option<String> {
        let is_waiting = |m: &&Machine| m.is_participant() && !self.checker.is_registered(m.node);
        if let Some(machine) = self.machines.iter().find(is_waiting) {
            return Some(format!("{} is not a member", machine.name));
        }
        self.live_shards().iter().find_map(|known| {
            let shard = self.checker.catalog().shards.get(&known.key.number)?;
            let intact = self.expected_holders(known);
            let what = self.has_majority(known, &intact).then(|| self.pending_move(known, shard, &intact))??;
            Some(format!("shard {}: {what}", known.key.number))
        })
    }

    fn pending_move(&self, known: &KnownShard, shard: &Shard, intact: &[usize]) -> Option<String> {
        let (catalog, node_of) = (self.checker.catalog(), |machine: &usize| self.machines[*machine].node);
        let is_intact = |node: &NodeId| intact.iter().any(|machine| node_of(machine) == *node);
        let has_had_fault = |machine: &usize| {
            let m = &self.machines[*machine];
            m.has_lost_catalog || m.had_disk_fault() || m.shards.get(&known.key).is_some_and(|folder| folder.is_erased)
        };
        if let Some(machine) = self.available_members().find(|m| shard.lost.contains(&node_of(m)) && !has_had_fault(m))
        {
            return Some(format!("the replica of {} counts as lost without a reason", letter(machine)));
        }
        let is_outside = |machine: &usize| !shard.holders.contains(&node_of(machine));
        let has_remains = |m: &usize| self.has_folder(*m, known.key) || shard.former.contains(&node_of(m));
        if let Some(machine) = self.available_members().filter(is_outside).find(has_remains) {
            return Some(format!("{} has not deleted its replica, or has not confirmed it", letter(machine)));
        }
        let may_take = |machine: &usize| {
            let node = node_of(machine);
            !shard.target.contains(&node) && !shard.lost.contains(&node) && !catalog.retiring.contains_key(&node)
        };
        let takers: Vec<usize> = self.available_members().filter(may_take).collect();
        let is_majority = |nodes: &[NodeId]| nodes.iter().filter(|node| is_intact(node)).count() * 2 > nodes.len();
        let waits_for_dead = self.plan.knobs.replace_after_us > REPLACE_AFTER_US_MAX;
        let is_dead = |node: &NodeId| {
            self.checker.is_registered(*node) && !self.available_members().any(|machine| node_of(&machine) == *node)
        };
        if waits_for_dead && shard.target.iter().any(is_dead) {
            return None;
        }
        // Without a free agent, a move has no safe end if neither its old nor its new members can form a majority.
        let has_failed = |node: &NodeId| {
            let has_lost_replica =
                |m: usize| node_of(&m) == *node && has_had_fault(&m) && !self.has_folder(m, known.key);
            is_dead(node) || self.available_members().any(has_lost_replica)
        };
        let lacks_majority = |nodes: Vec<&NodeId>| nodes.iter().filter(|it| has_failed(it)).count() * 2 >= nodes.len();
        if takers.is_empty()
            && shard.is_moving()
            && lacks_majority(shard.target.iter().collect())
            && lacks_majority(shard.previous.iter().collect())
        {
            return None;
        }
        let configuration = self.checker_of(LogName::Shard(known.key))?.configuration();
        let members: BTreeSet<NodeId> = configuration.iter().flat_map(|c| c.members()).collect();
        if shard.is_moving() || members != shard.target.iter().copied().collect() {
            return Some(format!("it has the members {members:x?}, and the target {:x?}", shard.target));
        }
        for node in &shard.target {
            let others: Vec<NodeId> = shard.target.iter().copied().filter(|other| other != node).collect();
            let departs = catalog.retiring.contains_key(node) || !self.checker.is_registered(*node);
            if (departs || !is_intact(node)) && !takers.is_empty() || departs && is_majority(&others) {
                return Some(format!("{node} has failed or departs, but is still a member"));
            }
        }
        let wanted = (shard.target.len() + 1) | 1;
        let replicas = catalog.topic_of(known.key.number)?.1.options.replicas as usize;
        if wanted <= replicas && shard.target.len() + takers.len() >= wanted {
            return Some(format!("it has only {} replicas", shard.target.len()));
        }
        let is_healthy = shard.target.iter().all(is_intact);
        is_healthy.then(|| self.imbalance(known, intact, &takers))?
    }

    /// Describes a move from one of `members` to one of `takers` that would spread the shard over more zones, or else
    /// narrow a difference of two replicas.
    fn imbalance(&self, known: &KnownShard, members: &[usize], takers: &[usize]) -> Option<String> {
        let count = |machine: usize, is_counted: &dyn Fn(u32) -> bool| {
            let node = self.machines[machine].node;
            self.checker
                .catalog()
                .live_shards()
                .filter(|(n, shard)| is_counted(*n) && shard.target.contains(&node))
                .count()
        };
        let in_topic = |machine| count(machine, &|number| known.topic.contains(&number));
        let in_all = |machine| count(machine, &|_| true);
        let mut moves = members.iter().flat_map(|from| takers.iter().map(|to| (*from, *to)));
        let (from, to) = moves.find(|&(from, to)| {
            let neighbours = |machine: usize| {
                let zone = &self.machines[machine].zone;
                members.iter().filter(|m| **m != from && zone.is_some() && self.machines[**m].zone == *zone).count()
            };
            (neighbours(from), in_topic(from), in_all(from)) > (neighbours(to), in_topic(to) + 1, in_all(to) + 1)
        })?;
        Some(format!("a move from {} to {} would balance the replicas", letter(from), letter(to)))
    }
}
