//! Where the replicas of shards live. The leader of the main log decides, and records its decisions in the catalog.
//!
//! | component | responsibility |
//! |---|---|
//! | `initial` | the holders of a new topic |
//! | `progress` | recording what the holders report |
//! | `adoption` | adopting or declining recovered logs |
//! | `survey` | describing the cluster as a `layout` |
//! | `rules` | choosing the replicas that move, as a pure function of the layout |
//! | `leaders` | choosing the preferred leaders, likewise |

mod adoption;
mod initial;
mod layout;
mod leaders;
mod progress;
mod rules;
mod survey;
#[cfg(test)]
mod tests;

pub(super) use initial::{Candidate, capacity, place};
pub(super) use survey::{has_space, is_full, may_take};

use super::context::Context;
use super::group::Group;
use super::host::Host;
use crate::machine::catalog_command::{CatalogCommand, TargetChange};
use crate::machine::registry::Command;
use adoption::Adoptions;
use layout::{Availability, Change, Layout, Reason};
use quorate_raft::{Mono, NodeId, Now};
use std::collections::BTreeMap;
use std::time::Duration;

/// The interval at which the cluster is surveyed while nothing changes. It is longer with many shards.
const INTERVAL: Duration = Duration::from_millis(500);
const INTERVAL_PER_SHARD: Duration = Duration::from_millis(4);
/// The shortest time between two surveys or steps of moves. Each passes over all shards, and the steps of a batch of moves
/// share one change of the catalog.
const GAP_PER_SHARD: Duration = Duration::from_micros(200);
/// How long a move may make no progress before it gets another target. The agent is then avoided for as long.
const STALL_TIMEOUT: Duration = Duration::from_mins(10);
/// How long balancing waits at most for new agents to become stable. Starting without them would move replicas twice.
const ARRIVAL_TIMEOUT: Duration = Duration::from_mins(1);
/// The maximum number of changes that one log message describes.
const DESCRIBED_MAX: usize = 3;

/// Decides the main leader's changes to the placement of shards.
#[derive(Debug, Default)]
pub(super) struct Planner {
    /// The versions of the catalog and of the reports at the last survey, and when the next one is due without a change.
    surveyed: ([u64; 2], Mono),
    not_before: Mono,
    /// The last layout that needed no change.
    settled: Option<Layout>,
    /// The agents on which a move has stalled, and until when they get no replica.
    avoided: BTreeMap<NodeId, Mono>,
    /// The time since which some agent without replicas has been about to become available.
    arriving_since: Option<Mono>,
    adoptions: Adoptions,
}

impl Planner {
    /// Returns the next command for the catalog, with a description for operators. This agent must lead the main log,
    /// and have applied it.
    pub(super) fn next_command(&mut self, host: &Host, cx: &Context, now: Now) -> Option<(Command, String)> {
        if cx.state.catalog.content().shards.is_empty() {
            return None;
        }
        let group = Group::new(host, cx, now);
        let adoption = self.adoptions.next_command(&group);
        let (command, why) = adoption.or_else(|| progress::ready(&group)).or_else(|| self.step(&group))?;
        Some((Command::Catalog(command), why))
    }

    /// Returns the next step of the moves, or new moves, unless it is too early to look for them.
    fn step(&mut self, group: &Group<'_>) -> Option<(CatalogCommand, String)> {
        let (catalog, now) = (&group.state.catalog, group.now.mono);
        let (versions, shards) =
            ([catalog.version(), group.host.shards.reports_version], catalog.content().shards.len());
        if now < self.not_before || versions == self.surveyed.0 && now < self.surveyed.1 {
            return None;
        }
        self.not_before = now.after(GAP_PER_SHARD * shards as u32);
        self.surveyed = (versions, now.after(INTERVAL.max(INTERVAL_PER_SHARD * shards as u32)));
        progress::reported(group).or_else(|| self.plan(group))
    }

    fn plan(&mut self, group: &Group<'_>) -> Option<(CatalogCommand, String)> {
        let now = group.now.mono;
        self.avoided.retain(|_, until| *until > now);
        self.avoided.extend(survey::stalled_agents(group, STALL_TIMEOUT).map(|node| (node, now.after(STALL_TIMEOUT))));
        let mut layout = survey::layout(group, |node| self.avoided.contains_key(&node), STALL_TIMEOUT);
        let is_arriving = layout.agents.iter().any(|it| it.availability == Availability::Soon && it.held == 0);
        self.arriving_since = is_arriving.then(|| self.arriving_since.unwrap_or(now));
        layout.awaits_agents = self.arriving_since.is_some_and(|since| now.since(since) < ARRIVAL_TIMEOUT);
        if self.settled.as_ref() == Some(&layout) {
            return None;
        }
        let changes = rules::plan(&layout);
        if changes.is_empty() {
            self.settled = Some(layout);
            return None;
        }
        let mut why: Vec<String> = changes.iter().take(DESCRIBED_MAX).map(|it| describe(group, &layout, it)).collect();
        if changes.len() > DESCRIBED_MAX {
            why.push(format!("and {} more", changes.len() - DESCRIBED_MAX));
        }
        let nodes = |agents: &[usize]| agents.iter().map(|at| layout.agents[*at].node).collect();
        let command = |change: &Change| {
            let shard = &layout.shards[change.shard];
            TargetChange { shard: shard.number, target: nodes(&change.target), lost: nodes(&shard.lost) }
        };
        Some((CatalogCommand::Place(changes.iter().map(command).collect()), why.join("; ")))
    }
}

fn describe(group: &Group<'_>, layout: &Layout, change: &Change) -> String {
    let (shard, name) = (&layout.shards[change.shard], |at: &usize| group.name_of(layout.agents[*at].node));
    let only_in = |these: &[usize], not: &[usize]| {
        these.iter().filter(|at| !not.contains(at)).map(name).collect::<Vec<_>>().join(" and ")
    };
    let (number, from, to) =
        (shard.number, only_in(&shard.target, &change.target), only_in(&change.target, &shard.target));
    let why = match change.reason {
        Reason::Lead => return format!("shard {number} should be led by {}", only_in(&change.target[..1], &[])),
        Reason::Fill => return format!("adding replicas of shard {number} on {to}"),
        Reason::Cancel if from.is_empty() => {
            return format!("shard {number} keeps {to}, because another replica has failed");
        }
        Reason::Cancel => return format!("cancelling the move of shard {number} to {from}, which cannot finish it"),
        Reason::Replace => "its replica has failed",
        Reason::Retire => "it departs",
        Reason::Limit => "it has more replicas than its limit",
        Reason::Spread => "that balances the replicas",
    };
    if to.is_empty() {
        format!("dropping {from} from shard {number}, because {why} and no agent can take over")
    } else {
        format!("moving shard {number} from {from} to {to}, because {why}")
    }
}
