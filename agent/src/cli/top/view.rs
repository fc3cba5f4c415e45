//! The data shown by `quorate top`: the latest agent overviews, rates computed between refreshes, and recent events.

use crate::cli::shard_moves;
use quorate_gateway::json::shard_health::ShardCounts;
use quorate_protocol::api::{Member, Overview};
use quorate_protocol::diagnosis::shards::ShardCase;
use quorate_protocol::events::Event;
use quorate_protocol::listing::Completeness;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

/// Number of events kept, which is more than any screen shows.
const EVENTS_MAX: usize = 200;
/// The time over which the rates of topics are averaged: three of the intervals at which agents report on their shards.
const TOPIC_WINDOW: Duration = Duration::from_secs(6);

/// The data shown on the `quorate top` screen.
pub(super) struct View {
    /// The cluster overview reported by the agent that `top` is connected to.
    pub(super) cluster: Overview,
    /// Whether the last request for the cluster overview succeeded.
    pub(super) is_fresh: bool,
    /// Whether the lists of members and services in `cluster` can be relied on.
    pub(super) completeness: Completeness,
    /// The overview (status and counters) that each agent reports about itself, by agent name.
    pub(super) agents: BTreeMap<String, Agent>,
    /// Records appended per second, to the main log and to topics.
    pub(super) rate: f64,
    /// Recent events as (wall-clock time, description), newest first.
    pub(super) events: VecDeque<(i64, String)>,
    /// The last known condition of the shards.
    shards: ShardCase,
    last_sample: Option<(Instant, u64)>,
    /// The records of all topics, and the appends to topics at each agent.
    topic_records: Samples,
    topic_appends: BTreeMap<String, Samples>,
}

/// The values of a counter during the last [`TOPIC_WINDOW`].
#[derive(Default)]
struct Samples(VecDeque<(Instant, u64)>);

impl Samples {
    /// Adds a value, and returns the growth per second. A counter that has fallen starts again.
    fn rate(&mut self, at: Instant, value: u64) -> f64 {
        self.0.retain(|(_, earlier)| *earlier <= value);
        self.0.push_back((at, value));
        while self.0.get(1).is_some_and(|(then, _)| at - *then >= TOPIC_WINDOW) {
            self.0.pop_front();
        }
        self.0.front().map_or(0.0, |(then, before)| per_second(*before, value, at - *then))
    }
}

/// The overview (status and counters) that one agent reports about itself, and its append rate.
pub(super) struct Agent {
    pub(super) overview: Overview,
    /// Appends per second from this agent's clients.
    pub(super) appends: f64,
    last_sample: (Instant, u64),
}

impl View {
    pub(super) fn new(cluster: Overview) -> Self {
        Self {
            cluster,
            is_fresh: true,
            completeness: Completeness::Unknown,
            agents: BTreeMap::new(),
            rate: 0.0,
            events: VecDeque::new(),
            shards: ShardCase::default(),
            last_sample: None,
            topic_records: Samples::default(),
            topic_appends: BTreeMap::new(),
        }
    }

    /// Returns the name and address of each alive agent, with the agents that replicate the log first.
    pub(super) fn agents_to_query(&self) -> Vec<(String, String)> {
        let mut members: Vec<&Member> = self.cluster.members.iter().filter(|member| member.state == "alive").collect();
        members.sort_by_key(|member| member.raft == "none");
        members.into_iter().map(|member| (member.name.clone(), member.addr.clone())).collect()
    }

    /// Updates the displayed data. `own` is the overview (status and counters) from the agent that `top` is connected
    /// to. `others` has the overviews of the agents that were queried individually. Agents that did not respond lose
    /// their displayed data.
    pub(super) fn update(&mut self, own: Option<Overview>, others: BTreeMap<String, Overview>, at: Instant) {
        self.is_fresh = own.is_some();
        if let Some(own) = own {
            let next = own.status.next;
            self.rate = self.last_sample.map_or(0.0, |(then, before)| per_second(before, next, at - then));
            self.last_sample = Some((at, next));
            self.cluster = own;
        }
        let mut before = std::mem::take(&mut self.agents);
        for (name, overview) in others {
            let acked = overview.counts.appends_acked;
            let appends = before
                .remove(&name)
                .map_or(0.0, |agent| per_second(agent.last_sample.1, acked, at - agent.last_sample.0));
            self.agents.insert(name, Agent { overview, appends, last_sample: (at, acked) });
        }
    }

    /// Updates the condition of the shards, unless the agent did not respond. Call it after [`update`](Self::update).
    pub(super) fn update_shards(&mut self, shards: Option<ShardCase>, at: Instant) {
        let counted = |view: &Self| view.shard_counts("").map(|counts| (counts.total, counts.unavailable));
        let before = counted(self);
        if let Some(shards) = shards {
            self.shards = shards;
        }
        // The sum of records jumps when a shard appears, or gains or loses its leader.
        if counted(self) != before {
            self.topic_records = Samples::default();
        }
        // A status that is not fresh has the problems and the rate of the shards already.
        if self.is_fresh {
            self.shards.add_problems(&mut self.cluster.status);
            self.rate += self.topic_records.rate(at, self.shard_counts("").map_or(0, |counts| counts.appended));
        }
        let mut earlier = std::mem::take(&mut self.topic_appends);
        for (name, appends) in &self.shards.appends {
            let samples = self.topic_appends.entry(name.clone()).or_insert(earlier.remove(name).unwrap_or_default());
            let rate = samples.rate(at, *appends);
            self.agents.get_mut(name).into_iter().for_each(|agent| agent.appends += rate);
        }
    }

    /// Describes the notices of all logs.
    pub(super) fn notices(&self) -> impl Iterator<Item = String> {
        self.shards.notices(None).into_iter().map(|notice| notice.title)
    }

    /// Returns the numbers of shards for the agent `name`, or `None` if there are no topics.
    pub(super) fn shard_counts(&self, name: &str) -> Option<ShardCounts> {
        ShardCounts::of(&self.shards, name)
    }

    /// Describes some of the moves in progress.
    pub(super) fn moves(&self) -> Vec<String> {
        shard_moves::list_moves(&self.shards)
    }

    /// Adds an event to the list of recent events.
    pub(super) fn push_event(&mut self, time: i64, event: &Event) {
        self.events.push_front((time, crate::cli::watch::describe_event(event)));
        self.events.truncate(EVENTS_MAX);
    }
}

fn per_second(before: u64, after: u64, elapsed: Duration) -> f64 {
    let seconds = elapsed.as_secs_f64();
    if seconds > 0.0 { after.saturating_sub(before) as f64 / seconds } else { 0.0 }
}
