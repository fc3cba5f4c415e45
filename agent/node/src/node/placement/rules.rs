//! Chooses the replicas that move. The rules, in order of priority:
//!
//! | rule | when |
//! |---|---|
//! | replace | a member has failed |
//! | retire | a member departs, or has more replicas than its limit |
//! | fill | a shard has too few replicas |
//! | spread | a zone has two more replicas of a shard than another, or an agent two more of a topic, or two more in all |
//! | lead | nothing moves, and the leaders are uneven |
//!
//! Balancing ends, because each move improves one of those three measures and worsens no earlier one.

use super::layout::{Availability, BATCH_MIB, BATCH_REPLICAS, Change, Counts, Layout, Reason, Shard};
use super::leaders;
use std::cmp::Reverse;

/// Balancing stops at this number of changes. It bounds the time for planning, and a later plan continues.
const CHANGES_MAX: usize = 64;

/// Returns the changes that should start now, at most one for each shard. An agent receives one batch of replicas at a time.
pub(super) fn plan(layout: &Layout) -> Vec<Change> {
    // A move that cannot finish as planned must not keep its new members from other shards.
    let advances = |shard: &Shard| shard.is_led && !shard.failed.iter().any(|member| shard.is_newcomer(*member));
    let mut batches = vec![Batch::default(); layout.agents.len()];
    for shard in layout.shards.iter().filter(|shard| shard.is_moving() && advances(shard)) {
        shard.target.iter().filter(|agent| shard.is_newcomer(**agent)).for_each(|agent| batches[*agent].add(shard));
    }
    let mut plan = Plan {
        layout,
        counts: Counts::new(layout, usize::MAX),
        leads: Counts::new(layout, 1),
        batches,
        is_changed: vec![false; layout.shards.len()],
        is_waiting: false,
        changes: Vec::new(),
    };
    // A shard with two failed members is repaired before one with a single failure.
    let mut order: Vec<usize> = (0..layout.shards.len()).filter(|at| layout.shards[*at].is_led).collect();
    order.sort_by_key(|at| Reverse(layout.shards[*at].impaired.len()));
    for rule in [Plan::replace, Plan::retire, Plan::fill] {
        for &at in &order {
            if !plan.is_changed[at] {
                rule(&mut plan, at);
            }
        }
    }
    if plan.is_waiting || layout.awaits_agents {
        return plan.changes;
    }
    plan.spread();
    if plan.changes.is_empty() && !layout.shards.iter().any(|shard| shard.is_moving() && shard.is_led) {
        return leaders::plan(layout);
    }
    plan.changes
}

/// The changes so far, and their effect on the agents.
struct Plan<'a> {
    layout: &'a Layout,
    counts: Counts,
    leads: Counts,
    batches: Vec<Batch>,
    is_changed: Vec<bool>,
    /// Whether a necessary move waits for an agent whose batch is full.
    is_waiting: bool,
    changes: Vec<Change>,
}

/// The replicas that an agent receives.
#[derive(Clone, Copy, Debug, Default)]
struct Batch {
    replicas: u32,
    size: u32,
    /// The number of those that this plan adds.
    planned: u32,
}

impl Batch {
    fn add(&mut self, shard: &Shard) {
        (self.replicas, self.size) = (self.replicas + 1, self.size.saturating_add(shard.size));
    }
}

impl Plan<'_> {
    /// Returns whether `agent` can receive `shard` only after the replicas that it is receiving.
    fn is_busy(&self, agent: usize, shard: &Shard) -> bool {
        let (batch, agent) = (self.batches[agent], &self.layout.agents[agent]);
        let fits = batch.replicas < BATCH_REPLICAS
            && batch.size.saturating_add(shard.size) <= BATCH_MIB.min(agent.space)
            && agent.held + batch.planned < agent.replicas_max;
        batch.replicas > 0 && !fits
    }

    fn replace(&mut self, at: usize) {
        for &member in &self.layout.shards[at].failed {
            let may_drop = self.layout.agents[member].availability == Availability::Gone;
            if self.evacuate(at, member, Reason::Replace, may_drop) {
                return;
            }
        }
    }

    fn retire(&mut self, at: usize) {
        let shard = &self.layout.shards[at];
        for &member in &shard.target {
            let agent = &self.layout.agents[member];
            let is_over_limit = i64::from(self.counts.total(member)) > i64::from(agent.replicas_max);
            let (reason, may_drop) = match agent.availability {
                Availability::Retiring if !shard.is_moving() || shard.is_newcomer(member) => (Reason::Retire, true),
                _ if is_over_limit && !shard.is_moving() => (Reason::Limit, false),
                _ => continue,
            };
            if self.evacuate(at, member, reason, may_drop) {
                return;
            }
        }
    }

    /// Takes a shard away from `member`, and returns whether that starts now. If no agent can be expected to take the
    /// replica, a move that cannot finish without `member` is cancelled, and with `may_drop` the shard shrinks.
    fn evacuate(&mut self, at: usize, member: usize, reason: Reason, may_drop: bool) -> bool {
        let (agents, shard) = (&self.layout.agents, &self.layout.shards[at]);
        let others: Vec<usize> = shard.target.iter().copied().filter(|other| *other != member).collect();
        let best = self.running_takers(shard).min_by_key(|agent| {
            // A repair uses any free agent in the best zone. Other moves wait for the best agent, and then move only once.
            let delays_repair = reason == Reason::Replace && self.is_busy(*agent, shard);
            let changes_zone = agents[*agent].zone != agents[member].zone;
            (
                self.is_unstable(*agent),
                self.in_zone(&others, *agent),
                delays_repair,
                changes_zone,
                self.load(shard, *agent),
                self.is_busy(*agent, shard),
            )
        });
        let is_expected = |agent: &usize| agents[*agent].availability.is_expected() && !shard.lost.contains(agent);
        let expects_taker =
            self.takers(shard, Availability::Soon).next().is_some() || shard.former.iter().any(is_expected);
        let has_majority =
            |members: &[usize]| members.iter().filter(|it| !shard.impaired.contains(it)).count() * 2 > members.len();
        let keeps_majority = has_majority(&others);
        let needs_previous = reason == Reason::Replace && !has_majority(&shard.target) && has_majority(&shard.previous);
        match best {
            Some(agent) if self.is_busy(agent, shard) && !shard.previous.contains(&agent) => self.is_waiting = true,
            Some(agent) => self.change(at, swapped(&shard.target, member, agent), reason),
            None if shard.is_newcomer(member) || needs_previous => {
                self.change(at, previous_target(shard), Reason::Cancel)
            }
            // A cancellation has come too late, and has restored a failed member that the shard had already removed.
            None if shard.lagging.contains(&member) && keeps_majority => self.change(at, others, reason),
            None if may_drop && keeps_majority && !expects_taker => self.change(at, others, reason),
            None => {}
        }
        self.is_changed[at]
    }

    /// Adds replicas up to the next odd number, because an even one tolerates no more failures.
    fn fill(&mut self, at: usize) {
        let shard = &self.layout.shards[at];
        let wanted = (shard.target.len() + 1) | 1;
        if wanted > shard.replicas || shard.is_moving() {
            return;
        }
        let mut target = shard.target.clone();
        while target.len() < wanted {
            let takers = self.running_takers(shard).filter(|agent| !target.contains(agent));
            let key = |&agent: &usize| {
                let in_zone = self.in_zone(&target, agent);
                (self.is_unstable(agent), in_zone, self.is_busy(agent, shard), self.load(shard, agent))
            };
            let Some(best) = takers.min_by_key(key) else { return };
            target.push(best);
        }
        if target[shard.target.len()..].iter().any(|agent| self.is_busy(*agent, shard)) {
            self.is_waiting = true;
        } else {
            self.change(at, target, Reason::Fill);
        }
    }

    /// Gives replicas to the agents with the fewest. No agent overtakes one that still receives its last replica, because
    /// it might have to pass the replica on.
    fn spread(&mut self) {
        let mut agents: Vec<usize> = (0..self.layout.agents.len()).collect();
        agents.retain(|agent| self.layout.agents[*agent].availability == Availability::Now);
        let mut limit = i32::MAX;
        while self.changes.len() < CHANGES_MAX
            && let Some(position) = (0..agents.len()).min_by_key(|position| self.counts.total(agents[*position]))
        {
            let to = agents[position];
            match (self.counts.total(to) <= limit).then(|| self.best_move(to)).flatten() {
                Some((at, from)) if !self.is_busy(to, &self.layout.shards[at]) => {
                    self.change(at, swapped(&self.layout.shards[at].target, from, to), Reason::Spread);
                    continue;
                }
                Some(_) => limit = limit.min(self.counts.total(to)),
                None => {}
            }
            agents.remove(position);
        }
    }

    /// Returns the shard and the member whose move to `to` improves the balance most, if any does.
    fn best_move(&self, to: usize) -> Option<(usize, usize)> {
        let is_movable = |(at, shard): &(usize, &Shard)| {
            let is_healthy = shard.is_led && shard.impaired.iter().all(|member| shard.full.contains(member));
            is_healthy && !shard.is_moving() && !self.is_changed[*at] && self.can_take(shard, to)
        };
        let shards = self.layout.shards.iter().enumerate().filter(is_movable);
        let moves = shards.flat_map(|(at, shard)| {
            // A shard with full members keeps the others, which are the ones that acknowledge its appends.
            let sources = if shard.full.is_empty() { &shard.target } else { &shard.full };
            sources.iter().map(move |from| (at, shard, *from))
        });
        let rate = |(at, shard, from): (usize, &Shard, usize)| {
            let others = || shard.target.iter().filter(move |other| **other != from);
            let zone_gain = self.in_zone(others(), from) - self.in_zone(others(), to);
            let in_topic = self.counts.in_topic(shard.topic, from) - self.counts.in_topic(shard.topic, to);
            let gain = (zone_gain, in_topic - 1, self.counts.total(from) - self.counts.total(to) - 1);
            // The new member inherits the leadership, so a move can also balance the leaders, or leave them alone.
            let should_lead = self.leads.in_topic(shard.topic, from) > self.leads.in_topic(shard.topic, to) + 1;
            let suits_leaders = (shard.target[0] == from) == should_lead;
            (gain > (0, 0, 0)).then_some(((gain, suits_leaders, Reverse(shard.size)), at, from))
        };
        moves.filter_map(rate).max().map(|(_, at, from)| (at, from))
    }

    /// Returns the agents with this availability that have capacity for `shard`.
    fn takers(&self, shard: &Shard, availability: Availability) -> impl Iterator<Item = usize> {
        let agents = 0..self.layout.agents.len();
        agents.filter(move |agent| {
            self.layout.agents[*agent].availability == availability && self.can_take(shard, *agent)
        })
    }

    /// Returns the agents that can take a replica of `shard` that must move.
    fn running_takers(&self, shard: &Shard) -> impl Iterator<Item = usize> {
        self.takers(shard, Availability::Now).chain(self.takers(shard, Availability::Unstable))
    }

    fn is_unstable(&self, agent: usize) -> bool {
        self.layout.agents[agent].availability == Availability::Unstable
    }

    fn can_take(&self, shard: &Shard, at: usize) -> bool {
        let agent = &self.layout.agents[at];
        let is_excluded = [&shard.target, &shard.lost, &shard.former].iter().any(|agents| agents.contains(&at));
        let has_capacity = agent.held < agent.replicas_max && agent.space >= shard.size;
        // A member that the current move removes still has the replica.
        !is_excluded && (has_capacity || shard.previous.contains(&at))
    }

    /// Counts the `members` in the zone of `agent`. An agent without a zone shares it with no other.
    fn in_zone<'a>(&self, members: impl IntoIterator<Item = &'a usize>, agent: usize) -> i32 {
        let zone = self.layout.agents[agent].zone;
        members.into_iter().filter(|member| zone.is_some() && self.layout.agents[**member].zone == zone).count() as i32
    }

    fn load(&self, shard: &Shard, agent: usize) -> (i32, i32) {
        (self.counts.in_topic(shard.topic, agent), self.counts.total(agent))
    }

    fn change(&mut self, at: usize, target: Vec<usize>, reason: Reason) {
        let shard = &self.layout.shards[at];
        shard.target.iter().for_each(|agent| self.counts.add(shard.topic, *agent, -1));
        for &agent in &target {
            self.counts.add(shard.topic, agent, 1);
            if !shard.target.contains(&agent) && !shard.previous.contains(&agent) {
                self.batches[agent].add(shard);
                self.batches[agent].planned += 1;
            }
        }
        self.leads.add(shard.topic, shard.target[0], -1);
        target.first().into_iter().for_each(|leader| self.leads.add(shard.topic, *leader, 1));
        self.is_changed[at] = true;
        self.changes.push(Change { shard: at, target, reason });
    }
}

fn swapped(target: &[usize], from: usize, to: usize) -> Vec<usize> {
    target.iter().map(|agent| if *agent == from { to } else { *agent }).collect()
}

/// Returns the members before the current move. Those that stay in any case come first, in their present order.
fn previous_target(shard: &Shard) -> Vec<usize> {
    let mut members = shard.previous.clone();
    members.sort_by_key(|member| shard.target.iter().position(|it| it == member).unwrap_or(usize::MAX));
    members
}
