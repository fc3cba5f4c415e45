//! Describes topics and shards from a catalog and the agents' reports, for clients and for routing.

use crate::machine::catalog::{Content, Phase, Shard, Topic};
use crate::node::host::Host;
use crate::node::shard_io::{Route, Routes};
use quorate_protocol::api::{Code, Effect, Failure};
use quorate_protocol::diagnosis::Cause;
use quorate_protocol::diagnosis::shards::is_notice;
use quorate_protocol::limits::printable;
use quorate_protocol::quorum;
use quorate_protocol::spelling::nearest;
use quorate_protocol::topics::{
    LogProblem, MoveInfo, ReplicaProblem, ShardInfo, TopicFilter, TopicInfo, TopicResponse, TopicState,
};
use quorate_raft::NodeId;
use std::net::SocketAddr;

/// The maximum number of problems in one response.
const PROBLEMS_MAX: usize = 512;

/// Truncates `list` to `len` items. The text of the last one then begins with the number of those that are omitted.
pub(crate) fn cut_list<T>(list: &mut Vec<T>, len: usize, text: impl FnOnce(&mut T) -> &mut String) {
    let omitted = list.len().saturating_sub(len);
    list.truncate(len);
    list.shrink_to(len);
    if let Some(last) = list.last_mut().filter(|_| omitted > 0) {
        text(last).insert_str(0, &format!("({omitted} further problems are not listed) "));
    }
}

/// Lists the topics of `catalog` that `filter` selects. Fails if it names a topic or shard that does not exist.
pub(crate) fn topics(host: &Host, catalog: &Content, filter: &TopicFilter) -> Result<TopicResponse, Failure> {
    let is_selected = |name: &str, topic: &Topic| match filter {
        TopicFilter::All => true,
        TopicFilter::Name(wanted) => name == wanted,
        TopicFilter::Shard(number) => topic.shards().contains(number),
    };
    let selected = catalog.topics.iter().filter(|(name, topic)| is_selected(name, topic));
    let topics: Vec<TopicInfo> = selected.map(|(name, topic)| topic_info(host, catalog, name, topic)).collect();
    let mut response = TopicResponse { version: catalog.version, ..TopicResponse::default() };
    match filter {
        TopicFilter::All => add_reports(host, catalog, &mut response),
        TopicFilter::Name(name) if topics.is_empty() => return Err(unknown_topic(catalog, name)),
        TopicFilter::Shard(number) if topics.is_empty() => {
            let what = format!("there is no shard {number}");
            return Err(not_found(what, "`quorate topic show NAME` lists the shards of a topic".into()));
        }
        TopicFilter::Name(_) | TopicFilter::Shard(_) => {}
    }
    Ok(TopicResponse { topics, ..response })
}

pub(crate) fn unknown_topic(catalog: &Content, name: &str) -> Failure {
    let hint = match nearest(name, catalog.topics.keys().map(String::as_str)) {
        Some(near) => format!("did you mean {near}? `quorate topic list` lists all"),
        None => "list all with `quorate topic list`, or create it with `quorate topic create`".into(),
    };
    not_found(format!("there is no topic {}", printable(name)), hint)
}

fn not_found(what: String, hint: String) -> Failure {
    Failure { code: Code::NotFound, effect: Effect::None, what, hint }
}

fn topic_info(host: &Host, catalog: &Content, name: &str, topic: &Topic) -> TopicInfo {
    // The tombstones of a deleted topic disappear one by one.
    let released = Shard { is_deleted: true, ..Shard::default() };
    let info = |number| shard_info(host, catalog, topic, number, catalog.shards.get(&number).unwrap_or(&released));
    let shards: Vec<ShardInfo> = topic.shards().map(info).collect();
    let state = shards.iter().map(|shard| shard.state).max().unwrap_or(TopicState::Ready);
    let (replicas, alias) = (topic.options.replicas, topic.alias.clone());
    TopicInfo {
        name: name.to_owned(),
        state,
        replicas,
        shards,
        alias,
        kafka: topic.kafka,
        compaction: topic.options.compaction,
        kafka_config: topic.kafka_config.clone(),
    }
}

fn shard_info(host: &Host, catalog: &Content, topic: &Topic, number: u32, shard: &Shard) -> ShardInfo {
    let name = |node: &NodeId| name_of(host, catalog, *node);
    let sorted = |nodes: &mut dyn Iterator<Item = &NodeId>| {
        let mut names: Vec<String> = nodes.map(name).collect();
        names.sort();
        names
    };
    let (leader, led) = host.shards.leader_of(shard).filter(|_| !shard.is_deleted).unzip();
    let is_impaired = |node: &&NodeId| match led {
        _ if host.shards.has_problem(shard, **node) => true,
        Some(led) => led.impaired.contains(node),
        None => !host.seems_reachable(**node),
    };
    let members = if shard.is_moving() && !shard.is_deleted { &shard.previous } else { &shard.holders };
    let voters: Vec<NodeId> = led.map_or_else(|| members.iter().copied().collect(), |led| led.voters.clone());
    let impaired = sorted(&mut voters.iter().filter(is_impaired));
    let working: Vec<NodeId> = voters.iter().filter(|node| !is_impaired(node)).copied().collect();
    let broken = led.into_iter().flat_map(|led| &led.down_links.broken).copied();
    let broken: Vec<[NodeId; 2]> = broken.filter(|link| link.iter().all(|end| working.contains(end))).collect();
    let state = match leader {
        _ if shard.is_deleted => TopicState::Deleting,
        Some(_) if impaired.is_empty() && broken.is_empty() => TopicState::Ready,
        Some(_) => TopicState::Degraded,
        None if shard.holders.iter().all(|node| catalog.is_gone(*node)) => TopicState::Restoring,
        None if topic.phase == Phase::Creating => TopicState::Creating,
        None => TopicState::Unavailable,
    };
    let moving = (shard.is_moving() && !shard.is_deleted).then(|| {
        let current = led.filter(|led| led.placement.version == shard.placed);
        let progress = current.map(|led| led.progress.as_ref().map_or((99, 0), |it| (it.percent, it.stalled_secs)));
        let (percent, stalled_secs) = progress.unwrap_or_default();
        MoveInfo {
            from: sorted(&mut shard.previous.iter().filter(|node| !shard.target.contains(node))),
            to: sorted(&mut shard.target.iter().filter(|node| !shard.previous.contains(node))),
            percent: percent.min(99),
            stalled_secs,
        }
    });
    ShardInfo {
        shard: number,
        log_id: shard.log_id,
        state,
        leader: leader.as_ref().map(name),
        term: led.map_or(0, |led| led.term),
        voters: sorted(&mut voters.iter()),
        learners: sorted(&mut led.into_iter().flat_map(|led| &led.learners)),
        target: shard.target.iter().map(name).collect(),
        tolerates: leader.and_then(|_| quorum::tolerated(voters.len(), &working, &broken)).unwrap_or(0),
        first: led.map_or(0, |led| led.first),
        next: led.map_or(0, |led| led.next),
        bytes: led.map_or(0, |led| led.bytes),
        moving,
        compaction: led.and_then(|led| led.compaction),
        addrs: holders_by_preference(host, catalog, shard).filter_map(|node| addr_of(host, node)).collect(),
        impaired,
        broken_links: broken.iter().filter_map(|link| sorted(&mut link.iter()).try_into().ok()).collect(),
        removed: sorted(&mut voters.iter().filter(|node| catalog.is_gone(**node))),
    }
}

/// Adds the problems and counters that this agent and its peers report.
fn add_reports(host: &Host, catalog: &Content, response: &mut TopicResponse) {
    let all = host.shards.reports.iter().flat_map(|(node, report)| report.problems.iter().map(move |it| (*node, it)));
    let describe = |(node, problem): (NodeId, &crate::node::shard_message::FolderProblem)| ReplicaProblem {
        agent: name_of(host, catalog, node),
        shard: problem.shard,
        kind: problem.kind,
        what: problem.what.clone(),
    };
    response.problems = all.map(describe).collect();
    cut_list(&mut response.problems, PROBLEMS_MAX, |problem| &mut problem.what);
    response.reported.clone_from(&host.shards.main_notices);
    for (node, report) in &host.shards.reports {
        let agent = name_of(host, catalog, *node);
        let reported = report.log_problems.iter();
        response.reported.extend(reported.map(|problem| LogProblem { agent: agent.clone(), ..problem.clone() }));
        response.appends.extend((report.appends > 0).then_some((agent, report.appends)));
    }
    response.reported.sort_by_key(is_notice);
    cut_list(&mut response.reported, PROBLEMS_MAX, |problem| &mut problem.text);
    response.access_notices.clone_from(&host.shards.access_notices);
    let of_shards = host.shards.reports.values().flat_map(|report| &report.nearly_full);
    let nearly_full = host.shards.tables().filter(|usage| usage.is_nearly_full()).chain(of_shards);
    response.nearly_full = nearly_full.take(PROBLEMS_MAX).cloned().collect();
    let codes = [Cause::StreamsNearLimit, Cause::CannotCompact].map(|cause| Some(cause.code()));
    (response.notices, response.reported) = response.reported.drain(..).partition(|it| codes.contains(&it.code));
}

/// Returns where this agent relays the streams for each shard.
pub(crate) fn routes(host: &Host) -> Routes {
    let catalog = host.shards.content();
    let route = |(number, shard): (u32, &Shard)| {
        let others = holders_by_preference(host, catalog, shard).filter(|node| *node != host.me);
        let addrs = others.filter_map(|node| addr_of(host, node)).collect();
        (number, Route { log_id: shard.log_id, superseded: shard.superseded.clone(), addrs })
    };
    Routes { last_shard: catalog.last_shard, shards: catalog.live_shards().map(route).collect() }
}

/// Returns the holders of a shard: the leader first, and those that are new, drained or not connected last.
fn holders_by_preference(host: &Host, catalog: &Content, shard: &Shard) -> impl Iterator<Item = NodeId> {
    let leader = host.shards.leader_of(shard).map(|(node, _)| node);
    let mut holders: Vec<NodeId> = shard.holders.iter().copied().filter(|node| !catalog.is_gone(*node)).collect();
    holders.extend(leader.filter(|leader| !holders.contains(leader)));
    holders.sort_by_key(|node| {
        let may_refuse = catalog.is_draining(*node) || shard.is_moving() && !shard.previous.contains(node);
        (Some(*node) != leader, !host.seems_reachable(*node), may_refuse, shard.target.first() != Some(node))
    });
    holders.into_iter()
}

fn addr_of(host: &Host, node: NodeId) -> Option<SocketAddr> {
    let current = host.members.member(node).map(|member| host.member_addr(&member));
    current.filter(|addr| !addr.ip().is_unspecified()).or_else(|| host.last_addr_of(node))
}

fn name_of(host: &Host, catalog: &Content, node: NodeId) -> String {
    let own = (node == host.me).then_some(&host.options.name);
    let listed = catalog.holders.get(&node).map(|holder| &holder.name);
    let name = own.or(listed).or_else(|| host.peers.get(node).map(|peer| &peer.name));
    name.map_or_else(|| node.to_string(), |name| printable(name))
}
