//! Reorders targets so that the agents lead equally many shards: within each topic, and then in all.
//!
//! Only a member can lead a shard, so a leadership may have to pass along a chain of agents, each of which takes one shard
//! and hands over another. An agent that is absent or unstable gets no further leadership.

use super::layout::{Availability, Change, Counts, Layout, Reason};
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

/// The maximum number of leaderships that one plan shifts. It bounds the time for planning, and a later plan continues.
const SHIFTS_MAX: usize = 32;

/// Returns the changes that balance the preferred leaders.
pub(super) fn plan(layout: &Layout) -> Vec<Change> {
    let mut topics: Vec<Range<usize>> = Vec::new();
    for shards in layout.shards.chunk_by(|a, b| a.topic == b.topic) {
        let start = topics.last().map_or(0, |range| range.end);
        topics.push(start..start + shards.len());
    }
    let leaders = layout.shards.iter().map(|shard| shard.target[0]).collect();
    let mut state = Leaders { layout, leaders, counts: Counts::new(layout, 1) };
    for _ in 0..SHIFTS_MAX {
        if !topics.iter().any(|shards| state.balance_topic(shards)) && !state.balance_totals(&topics) {
            break;
        }
    }
    let change = |(at, leader): (usize, &usize)| {
        let mut target = layout.shards[at].target.clone();
        let position = target.iter().position(|agent| agent == leader).filter(|position| *position > 0)?;
        target.swap(0, position);
        Some(Change { shard: at, target, reason: Reason::Lead })
    };
    state.leaders.iter().enumerate().filter_map(change).collect()
}

/// The preferred leader of each shard.
#[derive(Clone)]
struct Leaders<'a> {
    layout: &'a Layout,
    leaders: Vec<usize>,
    counts: Counts,
}

/// For each agent that a search has reached, the step that reached it and the agent before.
type Paths<T> = BTreeMap<usize, (T, usize)>;

/// Searches breadth first from the agent `start`. `steps` returns the steps from an agent, each with its destination.
fn search<T>(start: usize, steps: impl Fn(usize) -> Vec<(T, usize)>) -> Paths<T> {
    let (mut paths, mut queue) = (Paths::new(), VecDeque::from([start]));
    while let Some(from) = queue.pop_front() {
        for (step, to) in steps(from).into_iter().filter(|(_, to)| *to != start) {
            paths.entry(to).or_insert_with(|| {
                queue.push_back(to);
                (step, from)
            });
        }
    }
    paths
}

impl Leaders<'_> {
    /// Finds the agents to which `from` can pass one leadership among `shards`. A step is the shard that passes.
    fn reachable(&self, shards: &Range<usize>, from: usize) -> Paths<usize> {
        search(from, |agent| {
            let led = shards.clone().filter(|at| self.leaders[*at] == agent);
            let steps = led.flat_map(|at| self.layout.shards[at].target.iter().map(move |member| (at, *member)));
            steps.filter(|(_, member)| self.layout.agents[*member].availability == Availability::Now).collect()
        })
    }

    /// Passes one leadership along the path that ends at `to`.
    fn shift(&mut self, paths: &Paths<usize>, mut to: usize) {
        while let Some(&(at, from)) = paths.get(&to) {
            let topic = self.layout.shards[at].topic;
            self.counts.add(topic, from, -1);
            self.counts.add(topic, to, 1);
            (self.leaders[at], to) = (to, from);
        }
    }

    /// Passes one leadership of a topic to an agent that leads at least two fewer. Returns whether there was one.
    fn balance_topic(&mut self, shards: &Range<usize>) -> bool {
        let topic = self.layout.shards[shards.start].topic;
        let load = |agent: usize| (self.counts.in_topic(topic, agent), self.counts.total(agent));
        let mut busy: Vec<usize> = (0..self.layout.agents.len()).filter(|agent| load(*agent).0 >= 2).collect();
        busy.sort_by_key(|agent| Reverse(load(*agent)));
        let found = busy.into_iter().find_map(|from| {
            let paths = self.reachable(shards, from);
            let to = paths.keys().copied().min_by_key(|to| load(*to)).filter(|to| load(*to).0 + 2 <= load(from).0)?;
            Some((paths, to))
        });
        found.map(|(paths, to)| self.shift(&paths, to)).is_some()
    }

    /// Passes one leadership to an agent that leads at least two fewer in all, without making any topic less even.
    /// Returns whether that was possible.
    fn balance_totals(&mut self, topics: &[Range<usize>]) -> bool {
        let members = self.layout.shards.iter().flat_map(|shard| &shard.target);
        let fewest = members.map(|agent| self.counts.total(*agent)).min().unwrap_or(0);
        let mut busy: Vec<usize> = (0..self.layout.agents.len()).collect();
        busy.retain(|agent| self.counts.total(*agent) >= fewest + 2);
        if busy.is_empty() {
            return false;
        }
        busy.sort_by_key(|agent| Reverse(self.counts.total(*agent)));
        let steps: Vec<_> = (0..self.layout.agents.len()).map(|agent| self.neutral_steps(topics, agent)).collect();
        let shifted = busy.into_iter().find_map(|from| {
            let paths = search(from, |agent| steps[agent].clone());
            let to = paths.keys().copied().min_by_key(|to| self.counts.total(*to))?;
            (self.counts.total(to) + 2 <= self.counts.total(from)).then(|| self.shifted_across(topics, &paths, to))?
        });
        shifted.map(|shifted| *self = shifted).is_some()
    }

    /// Returns the agents that can take a leadership from `from` and lead fewer shards of that topic, each with the topic.
    fn neutral_steps(&self, topics: &[Range<usize>], from: usize) -> Vec<(usize, usize)> {
        let mut steps = BTreeMap::new();
        for (at, shards) in topics.iter().enumerate() {
            let topic = self.layout.shards[shards.start].topic;
            let led = self.counts.in_topic(topic, from);
            if led > 0 {
                let reached = self.reachable(shards, from).into_keys();
                steps.extend(reached.filter(|to| self.counts.in_topic(topic, *to) < led).map(|to| (to, at)));
            }
        }
        steps.into_iter().map(|(to, at)| (at, to)).collect()
    }

    /// Returns the state after all steps of the path to `to`, or `None` if one step has made another impossible.
    fn shifted_across(&self, topics: &[Range<usize>], steps: &Paths<usize>, mut to: usize) -> Option<Self> {
        let mut next = self.clone();
        while let Some(&(at, from)) = steps.get(&to) {
            let (paths, topic) = (next.reachable(&topics[at], from), self.layout.shards[topics[at].start].topic);
            if !paths.contains_key(&to) || next.counts.in_topic(topic, from) <= next.counts.in_topic(topic, to) {
                return None;
            }
            next.shift(&paths, to);
            to = from;
        }
        Some(next)
    }
}
