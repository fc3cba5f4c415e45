//! Validates the rebuild of an agent's lost replicas, and tracks its progress.
//!
//! A lost replica has forgotten its votes, so it first leaves its shard by an ordinary move, which the other replicas
//! commit. `placement` then readmits the agent, and adds it like any new member.

use crate::machine::catalog::Shard;
use crate::machine::catalog_command::CatalogCommand;
use crate::machine::registry::Command;
use crate::node::failures::not_applied;
use crate::node::group::Group;
use crate::node::queue::Verdict;
use quorate_protocol::api::Code;
use quorate_protocol::limits::printable;
use quorate_protocol::topics::TopicResponse;
use quorate_raft::{Mono, NodeId};
use std::time::Duration;

/// How long a request waits for reports and elections before it is refused.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of shards that an error names.
const NAMED_MAX: usize = 8;

/// How far the rebuild of one replica has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The replica is not lost.
    Done,
    /// Too few other replicas work to commit its removal.
    Blocked,
    Startable,
    Removing,
    Copying,
}

/// Validates the rebuild of the replicas of the agent `node`: that of the shard `only`, or all. The request arrived at
/// `since`. `has_begun` says whether it has written to the log.
pub(in super::super) fn rebuild(
    group: &Group<'_>,
    (name, node): (&str, NodeId),
    only: Option<u32>,
    (since, has_begun): (Mono, bool),
) -> Verdict {
    let (catalog, name) = (group.state.catalog.content(), printable(name));
    if let Some(number) = only.filter(|number| catalog.shards.get(number).is_none_or(|shard| shard.is_deleted)) {
        let what = format!("there is no shard {number}");
        return Verdict::Refused(not_applied(Code::NotFound, what, "see `quorate topic list`"));
    }
    let is_early = group.now.mono.since(since) < SETTLE_TIMEOUT;
    if catalog.live_shards().next().is_some() && !group.host.shards.reports.contains_key(&node) {
        return match is_early {
            true => Verdict::wait(format!("{name} to report its replicas")),
            false => Verdict::refused(format!("{name} is not connected"), "start that agent, and repeat the command"),
        };
    }
    let selected = catalog.live_shards().filter(|(number, _)| only.is_none_or(|only| only == *number));
    let stages: Vec<(u32, Stage)> = selected.map(|(number, shard)| (number, stage(group, shard, node))).collect();
    let at = |stage: Stage| stages.iter().filter(|(_, it)| *it == stage).map(|(number, _)| *number).collect::<Vec<_>>();
    let [startable, removing, copying, blocked] =
        [Stage::Startable, Stage::Removing, Stage::Copying, Stage::Blocked].map(at);
    // A refusal must come before any change. Later, a shard can only be waited for.
    let is_refused = !blocked.is_empty() && !has_begun;
    if is_refused && !is_early {
        let what = format!("too few other replicas of {} work to remove that of {name}", describe(&blocked));
        let hint = format!(
            "start the agents that are down; if their replicas are lost too, run `quorate recover --shard {} --data DIR` where one remains, or restore a backup; `--shard` rebuilds another shard meanwhile",
            blocked[0]
        );
        Verdict::refused(what, hint)
    } else if !startable.is_empty() && !has_begun && group.state.registry.is_draining(node) {
        let hint = format!("end the drain with `quorate drain {name} --undo`, and repeat the command");
        Verdict::refused(format!("{name} is drained, so it gets no replicas"), hint)
    } else if !startable.is_empty() && !is_refused {
        let why = format!("rebuilding the replicas of {name} in {}", describe(&startable));
        Verdict::Write(Command::Catalog(CatalogCommand::Rebuild { node, shards: startable }), why)
    } else if !blocked.is_empty() {
        Verdict::wait(format!("a majority of the other replicas of {}", describe(&blocked)))
    } else if !removing.is_empty() {
        Verdict::wait(format!("the other replicas of {} to commit the removal of {name}", describe(&removing)))
    } else if !copying.is_empty() {
        Verdict::wait(format!("{name} to copy {}", describe(&copying)))
    } else {
        Verdict::Done(TopicResponse { version: catalog.version, ..TopicResponse::default() }.into())
    }
}

fn stage(group: &Group<'_>, shard: &Shard, node: NodeId) -> Stage {
    let (is_holder, is_target) = (shard.holders.contains(&node), shard.target.contains(&node));
    let is_lost = is_holder && group.host.shards.has_lost(shard, node);
    // An agent whose replica was replaced gets the shard again only after a rebuild.
    let is_excluded = !is_holder && shard.lost.contains(&node);
    match shard.rebuilds.get(&node) {
        Some(None) if !is_target => Stage::Removing,
        _ if is_lost && !others_can_commit(group, shard, node) => Stage::Blocked,
        _ if is_lost && shard.is_moving() => Stage::Removing,
        _ if is_lost || is_excluded && !shard.is_moving() && others_can_commit(group, shard, node) => Stage::Startable,
        // An even number of replicas is always filled up, possibly by another agent.
        Some(Some(_)) if shard.is_moving() || shard.target.len().is_multiple_of(2) => Stage::Copying,
        _ => Stage::Done,
    }
}

/// Returns whether `shard` has a leader, and a majority of working voters without `node`.
fn others_can_commit(group: &Group<'_>, shard: &Shard, node: NodeId) -> bool {
    let directory = &group.host.shards;
    directory.leader_of(shard).is_some_and(|(_, led)| {
        let works = |voter: &&NodeId| {
            **voter != node
                && group.is_present(**voter)
                && !led.silent.contains(voter)
                && !directory.has_problem(shard, **voter)
        };
        led.voters.iter().filter(works).count() * 2 > led.voters.len()
    })
}

fn describe(shards: &[u32]) -> String {
    let named: Vec<String> = shards.iter().take(NAMED_MAX).map(u32::to_string).collect();
    match (named.join(", "), shards.len()) {
        (number, 1) => format!("shard {number}"),
        (numbers, ..=NAMED_MAX) => format!("shards {numbers}"),
        (numbers, count) => format!("shards {numbers} and {} more", count - NAMED_MAX),
    }
}
