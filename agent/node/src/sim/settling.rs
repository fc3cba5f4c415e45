//! The last check of every run: once its faults have ended, the cluster stays as it is, and is fit for use.
//!
//! Machines that are lost for good stay lost, and wrong wall clocks stay wrong. Shards that have lost a majority of their
//! replicas are exempt. So is the new topic if such a shard keeps so many agents from finishing their departure that too
//! few others remain.

use super::client::{OperationKind, topic_name};
use super::clock::NOMINAL_RATE;
use super::invariant::Invariant;
use super::logs::LogName;
use super::machine::Machine;
use super::plan::{AgentPlan, Knobs, MS, SECOND, letter};
use super::random::Random;
use super::world::World;
use quorate_raft::{NodeId, Term};
use std::collections::{BTreeMap, BTreeSet};

/// The time limit for a connected agent to become ready.
const READY_WITHIN_US: u64 = 30 * SECOND;
const REQUEST_TIMEOUT_US: u64 = 5 * SECOND;
/// For how long after the cluster has converged its leaders and voters may still change.
const SETTLE_WITHIN_US: u64 = 30 * SECOND;
/// The time without changes after which the cluster counts as settled.
const QUIET_US: u64 = 10 * SECOND;
/// The share of the runs with repeated outages that watch the leaders until all failures have expired, in thousandths.
const WATCHED_SHARE: u64 = 300;
/// The time limit for a new topic to take a record.
const TOPIC_WITHIN_US: u64 = 20 * SECOND;
/// The time limit for a new agent to join, and then to get each copy.
const COPY_WITHIN_US: u64 = 60 * SECOND;
/// The number of the new topic, which no plan uses.
const NEW_TOPIC: u8 = 9;
const NEW_TOPIC_REPLICAS: u32 = 3;
const POLL_INTERVAL_US: u64 = 500 * MS;

/// Notices changes of leaders and voters.
#[derive(Default)]
struct Watch {
    /// The term and the voters of each log, as last seen.
    seen: BTreeMap<LogName, (Term, BTreeSet<NodeId>)>,
    /// The shards that have returned to their preferred leader, each with that leader.
    returned: BTreeSet<(LogName, NodeId)>,
}

impl World {
    pub(super) fn check_settles(&mut self) {
        let checks: [fn(&mut Self); 8] = [
            Self::end_all_faults,
            Self::check_ready_agents_serve,
            Self::check_changes_end,
            Self::check_members,
            Self::check_serving,
            Self::check_new_topic,
            Self::check_leader_stays,
            Self::check_new_agent,
        ];
        for check in checks {
            if self.checker.violation().is_none() {
                check(self);
            }
        }
    }

    /// Also ends the faults that outlast the fault phase, and those that earlier checks have injected.
    fn end_all_faults(&mut self) {
        self.held_down.clone().into_iter().for_each(|machine| self.release_held(machine));
        self.machines.iter_mut().for_each(|machine| machine.sync_us = None);
        self.network.delay_us_min = self.network.delay_us_min.min(Knobs::calm().delay_us_min);
        self.heal_all_faults();
    }

    /// Appends through each agent as soon as it passes the read barrier of `quorate status --ready`.
    fn check_ready_agents_serve(&mut self) {
        let deadline = self.at + READY_WITHIN_US;
        let mut waiting: Vec<usize> = self.available_members().collect();
        while !waiting.is_empty() && self.at < deadline && self.checker.violation().is_none() {
            waiting.retain(|machine| !self.serves_if_ready(*machine));
            self.run_to(self.at + 100 * MS);
        }
    }

    /// Returns whether the agent is ready. Reports a violation if it stays ready under one leader, but serves no append.
    fn serves_if_ready(&mut self, machine: usize) -> bool {
        let is_ready = |w: &mut Self| w.succeeds(machine, LogName::Main, OperationKind::Read, 200 * MS);
        let (term, deadline) = (self.checker.term(), self.at + REQUEST_TIMEOUT_US + SECOND);
        while is_ready(self) && self.checker.term() == term {
            if self.at >= deadline {
                let what = format!("{} is ready, but serves no append", letter(machine));
                self.checker.report_violation(Invariant::ReadyServes, what);
            }
            if self.checker.violation().is_some() || self.commits(machine, LogName::Main, REQUEST_TIMEOUT_US) {
                return true;
            }
            self.run_to(self.at + 200 * MS);
        }
        false
    }

    fn check_changes_end(&mut self) {
        self.converge();
        if !self.live_shards().is_empty() {
            self.await_placement();
        }
        let (mut watch, converged_at) = (Watch::default(), self.at);
        let mut changed_at = self.at;
        while self.at < changed_at + QUIET_US && self.checker.violation().is_none() {
            if let Some(change) = self.next_change(&mut watch) {
                changed_at = self.at;
                if changed_at > converged_at + SETTLE_WITHIN_US {
                    let seconds = (changed_at - converged_at) / SECOND;
                    self.checker
                        .report_violation(Invariant::Settles, format!("{change}, {seconds} s after convergence"));
                }
            }
            self.run_to(self.at + POLL_INTERVAL_US);
        }
    }

    /// Describes a change since the last call, unless it is the first return of a shard to its preferred leader.
    fn next_change(&mut self, watch: &mut Watch) -> Option<String> {
        let shards = self.live_shards().into_iter().map(|shard| LogName::Shard(shard.key));
        let mut change = None;
        for log in shards.chain([LogName::Main]) {
            let Some(checker) = self.checker_of(log) else { continue };
            let voters = checker.configuration().map(|it| it.voters.clone()).unwrap_or_default();
            let Some((term, voters_before)) = watch.seen.insert(log, (checker.term(), voters.clone())) else {
                continue;
            };
            let is_first_return = |watch: &mut Watch| {
                self.preferred_if_leading(log).is_some_and(|leader| watch.returned.insert((log, leader)))
            };
            if voters != voters_before {
                change = Some(format!("the voters of {log:?} change"));
            } else if checker.term() != term && !is_first_return(watch) {
                change = Some(format!("{log:?} has a new leader in term {}", checker.term()));
            }
        }
        change
    }

    /// Returns the preferred leader of `log`, if that agent leads it.
    fn preferred_if_leading(&self, log: LogName) -> Option<NodeId> {
        let LogName::Shard(key) = log else { return None };
        let preferred = *self.checker.known_shard(key)?.target.first()?;
        let (_, leader) = self.shard_leader_among(key, None)?;
        (self.machines[leader].node == preferred).then_some(preferred)
    }

    /// Checks that every agent is registered, and lists the true addresses.
    fn check_members(&mut self) {
        self.expect_within(SETTLE_WITHIN_US, Invariant::Settles, |w| {
            let unregistered = w.machines.iter().find(|it| it.is_participant() && !w.checker.is_registered(it.node));
            unregistered
                .map(|machine| format!("{} is not a member", machine.name))
                .or_else(|| w.check_addresses().err())
        });
    }

    fn check_new_topic(&mut self) {
        if self.do_stuck_departures_leave_too_few_agents() {
            return self.counters.count("topics impossible");
        }
        let create =
            OperationKind::CreateTopic { topic: NEW_TOPIC, shards: 1, replicas: NEW_TOPIC_REPLICAS, nonce: u64::MAX };
        self.expect_within(TOPIC_WITHIN_US, Invariant::NewTopicServes, |w| {
            let is_created = w.leader().is_some_and(|at| w.succeeds(at, LogName::Main, create, REQUEST_TIMEOUT_US));
            let outcome = w.operations.last().and_then(|operation| operation.outcome.as_ref());
            (!is_created).then(|| format!("no topic can be created: {outcome:?}"))
        });
        let number = self.checker.catalog().topics.get(&topic_name(NEW_TOPIC)).map(|topic| topic.first_shard);
        if let Some(shard) = self.live_shards().into_iter().find(|shard| Some(shard.key.number) == number) {
            self.check_shard_serves(shard.key, &self.expected_holders(&shard), Invariant::NewTopicServes);
        }
    }

    /// An agent cannot finish its departure while it holds a replica of a shard without a majority. It still counts as a
    /// member of the cluster, but takes no new replicas.
    fn do_stuck_departures_leave_too_few_agents(&self) -> bool {
        let catalog = self.checker.catalog();
        let mut stuck_shards = self.live_shards();
        stuck_shards.retain(|shard| !self.has_majority(shard, &self.expected_holders(shard)));
        let is_stuck = |machine: &usize| {
            let node = self.machines[*machine].node;
            let is_held = |number| catalog.shards.get(&number).is_some_and(|shard| shard.holders.contains(&node));
            catalog.retiring.contains_key(&node) && stuck_shards.iter().any(|shard| is_held(shard.key.number))
        };
        let (stuck, others): (Vec<usize>, Vec<usize>) = self.available_members().partition(is_stuck);
        !stuck.is_empty() && others.len() < NEW_TOPIC_REPLICAS as usize
    }

    /// Checks in some runs that the expiry of failures changes no leader, except for returns to preferred leaders. A log
    /// whose voters change is no longer watched: an unstable agent is promoted, and gets its share of the replicas, only
    /// after its failures have expired.
    fn check_leader_stays(&mut self) {
        if !self.plan.knobs.only_settles || !Random::of(self.plan.seed, "flap window", 0).chance(WATCHED_SHARE) {
            return;
        }
        self.counters.count("flap windows watched");
        let (mut watch, end) = (Watch::default(), self.at + self.plan.knobs.flap_window_us);
        let term = self.checker.term();
        let placement = self.placement_versions();
        let voters = self.checker.configuration().map(|it| it.voters.clone());
        while self.at < end && self.checker.violation().is_none() {
            let is_rebalanced = self.placement_versions() != placement
                || self.checker.configuration().map(|it| it.voters.clone()) != voters;
            let change = self.next_change(&mut watch);
            if let Some(change) = change.filter(|_| !is_rebalanced || self.checker.term() != term) {
                self.checker.report_violation(Invariant::Settles, format!("{change}, after the cluster had settled"));
            }
            self.run_to(self.at + POLL_INTERVAL_US);
        }
    }

    fn check_new_agent(&mut self) {
        let plan = AgentPlan { pace: NOMINAL_RATE, ..AgentPlan::default() };
        let agent = self.add_machine(|at, ids| Machine::new(at, &plan, ids));
        self.machines[agent].promises.since_us = self.at;
        self.join_all_others(agent);
        self.start_at(agent, self.at);
        let node = self.machines[agent].node;
        self.expect_within(COPY_WITHIN_US, Invariant::NewAgentGetsCopies, |w| {
            let members = w.checker.configuration().map(|it| it.members()).unwrap_or_default();
            let is_placed = members.contains(&node) || members.len() >= w.plan.knobs.replicas_max;
            (!is_placed || !w.checker.is_registered(node)).then(|| "the new agent is not admitted".into())
        });
        if self.checker.configuration().is_some_and(|it| it.is_member(node)) {
            self.await_copy(agent, LogName::Main);
        }
        // A single shard of three replicas never moves to balance the load.
        let shards = self.live_shards();
        if shards.len() > 1 || shards.iter().any(|shard| shard.target.len() == 2) {
            self.await_placement();
        }
        for shard in self.live_shards() {
            if self.is_shard_member(agent, shard.key) && self.has_majority(&shard, &self.expected_holders(&shard)) {
                self.await_copy(agent, LogName::Shard(shard.key));
            }
        }
    }

    fn await_copy(&mut self, agent: usize, log: LogName) {
        self.counters.count("copies to new agents");
        let committed = self.checker_of(log).map_or(0, |checker| checker.committed_len());
        self.expect_within(COPY_WITHIN_US, Invariant::NewAgentGetsCopies, |w| {
            let applied = w.machines[agent].replica(log).map_or(0, |(_, open)| open.published.readable_index.0);
            (applied < committed).then(|| format!("{} has applied {applied} of {committed} entries", log.on(agent)))
        });
    }
}
