//! Lists an agent's problems for operators: one sentence each, with the matching error code for `quorate explain`.

use super::leaderless::leaderless;
use super::parts::ReportSources;
use crate::node::context::Context;
use crate::node::formation::WaitReason;
use crate::node::group::Group;
use crate::node::host::{Host, MemberId};
use crate::node::light;
use crate::node::operations::REMOVED;
use crate::node::replica::Replica;
use crate::node::replica::leadership::Leadership;
use crate::node::replica::log::Log;
use crate::node::replica::tolerance::Tolerance;
use crate::node::second_log;
use quorate_membership::{HEALTH_MAX, State};
use quorate_protocol::api::log_id;
use quorate_protocol::diagnosis::Cause;
use quorate_protocol::hints::for_shard;
use quorate_raft::{Mono, NodeId, Now};
use std::collections::{BTreeMap, BTreeSet};

/// The gossip local health score (higher is worse) at which a problem is reported. High load alone does not reach this
/// score, but a network partition does.
const UNHEALTHY_SCORE: u8 = HEALTH_MAX;
/// Maximum number of names listed in one line. The rest are only counted.
const NAMES_MAX: usize = 8;

pub(crate) type Problem = (Option<Cause>, String);

pub(super) fn problems(parts: ReportSources<'_>, tolerance: &Tolerance) -> Vec<Problem> {
    let ReportSources { host, now, cx, log, links, formation, leadership, .. } = parts;
    if cx.was_removed(host) {
        return vec![(Some(Cause::NodeRemoved), REMOVED.to_owned())];
    }
    if host.lifecycle.has_left {
        return vec![(Some(Cause::NodeLeft), "this agent has left the cluster, and is about to exit".into())];
    }
    let (group, voters) = (Group::new(host, cx, now), cx.group(host).0);
    let mut problems = replica_problems(host, cx, (log, leadership), now);
    problems.extend(full_followers(host, cx).into_iter().map(with_cause(Cause::DiskFull)));
    problems.extend(super::keys::frozen(cx).map(with_cause(Cause::KeysFrozen)));
    if let Some(shard) = &cx.shard {
        problems.extend(cx.leader(host).is_none().then(|| coded(leaderless(host, cx, links, now))));
        problems.extend(voter_problems(&group, tolerance, &voters));
        if cx.raft.is_leader() {
            problems.extend(leader_problems(&group, tolerance));
        }
        problems.extend(zone_problem(&group, &voters).map(|text| (None, text)));
        return problems.into_iter().map(|(cause, text)| (cause, for_shard(&text, shard.number))).collect();
    }
    problems.extend(gossip_problems(host, cx, now));
    problems.extend(super::addresses::shared(host, now.mono).map(|(addr, names)| {
        let text = format!("{} advertise the same address, {addr}: give each its own --advertise", join_names(names));
        (Some(Cause::AdvertiseUnreachable), text)
    }));
    let is_refused = formation.is_refused(host, cx);
    if let Some(waiting) = formation.waiting(host, cx).filter(|_| is_refused || !stays_outside_group(host, cx)) {
        problems.push((cause_of_waiting(parts, &waiting), waiting.text));
    }
    problems.extend(replaced_problem(host, cx).map(|text| (None, text)));
    // A rejected agent receives nothing from its peers, so it cannot draw conclusions about them.
    if !is_refused {
        if (cx.log_id.is_some() || cx.view.is_some()) && cx.leader(host).is_none() {
            problems.push(coded(leaderless(host, cx, links, now)));
        }
        problems.extend(lossy_links(&group, &voters));
        problems.extend(voter_problems(&group, tolerance, &voters));
    }
    if cx.raft.is_leader() {
        problems.extend(leader_problems(&group, tolerance));
        problems.extend(log.stalled_copies.problems(&group).into_iter().map(with_cause(Cause::CopyStalled)));
    }
    problems.extend(zone_problem(&group, &voters).map(|text| (None, text)));
    problems.extend(cx.is_second_log.then(|| (Some(Cause::TwoHistories), second_log::PROBLEM.to_owned())));
    problems.extend(other_logs(host, cx, &voters).into_iter().map(with_cause(Cause::TwoHistories)));
    let rejected = links.rejected_peers.problems(host, cx, now);
    let rejected = rejected.into_iter().map(|(keyword, text)| (keyword.and_then(Cause::of_refusal), text));
    // Only members of the Raft group report that a removed agent keeps trying to connect. If an agent outside the group
    // reported that, an operator could conclude that the reporting agent itself had been removed.
    problems.extend(rejected.filter(|(cause, _)| cx.in_raft(host) || *cause != Some(Cause::NodeRemoved)));
    problems
}

/// Returns the problems of this agent's own copy of a log.
fn replica_problems(host: &Host, cx: &Context, (log, leadership): (&Log, &Leadership), now: Now) -> Vec<Problem> {
    let mut problems = raft_problems(host, cx);
    problems.extend(log.repair.problems(host, cx).into_iter().map(coded));
    problems.extend(log.lost_files.problem().cloned().map(with_cause(Cause::FileDeleted)));
    problems.extend(log.divergence.problems(host, cx).into_iter().map(with_cause(Cause::HistoriesDiffer)));
    let stopped = cx.why_too_old(host).map_or(Cause::MachineStopped, |_| Cause::ProgramTooOld);
    let halted = cx.applied.halted.as_deref().or(log.apply.read_error());
    problems.extend(halted.map(str::to_owned).map(with_cause(stopped)));
    problems.extend(log.snapshots.problem(host, cx).map(with_cause(Cause::StateMissing)));
    problems.extend(log.checkpoints.problems().map(with_cause(Cause::CheckpointTrouble)));
    problems.extend(leadership.fitness.problems(host, cx, now).into_iter().map(coded));
    problems.extend(leadership.handovers.problem(now.mono).map(with_cause(Cause::HandoverChurn)));
    problems.extend(cx.disk.problem(&host.options, host.is_light).map(with_cause(Cause::DiskFull)));
    problems
}

/// Returns the problems of a shard that other agents cannot derive from the catalog and from its leader's report.
pub(super) fn shard_problems(host: &Host, replica: &Replica, now: Now) -> Vec<Problem> {
    let (cx, voters) = (&replica.cx, replica.cx.group(host).0);
    // A new replica lacks the state until its move has finished. A move that does not finish is reported as stuck.
    if cx.is_outside_shard || !voters.contains(&host.me) {
        return lost_entries(cx).into_iter().collect();
    }
    let mut problems = replica_problems(host, cx, (replica.log(), replica.leadership()), now);
    // All logs of an agent have the same clock, and the main log reports it.
    problems.retain(|(cause, _)| *cause != Some(Cause::ClockOff));
    if cx.raft.is_leader() {
        problems.extend(zone_problem(&Group::new(host, cx, now), &voters).map(|text| (None, text)));
    }
    problems
}

fn with_cause(cause: Cause) -> impl Fn(String) -> Problem {
    move |text| (Some(cause), text)
}

fn coded((cause, text): (Cause, String)) -> Problem {
    (Some(cause), text)
}

fn raft_problems(host: &Host, cx: &Context) -> Vec<Problem> {
    let status = cx.raft.status();
    let halted = status.halted.map(|why| {
        with_cause(Cause::RaftHalted)(format!("this agent has stopped taking part in Raft ({why:?}); restart it"))
    });
    let contradicted = status.contradicted_by.map(|member| {
        let name = cx.name_of(host, member);
        with_cause(Cause::HistoriesDiffer)(format!(
            "{name} as leader sent entries that contradict committed ones of this agent; one of the two logs is wrong"
        ))
    });
    halted.into_iter().chain(lost_entries(cx)).chain(contradicted).collect()
}

fn lost_entries(cx: &Context) -> Option<Problem> {
    let until = cx.raft.status().missing?;
    Some(with_cause(Cause::DiskForgot)(format!(
        "the disk of this agent has lost acknowledged entries (up to entry {until}); until it has them again, it does not lead, and votes only for candidates that have them; check the disk"
    )))
}

fn full_followers(host: &Host, cx: &Context) -> Vec<String> {
    let status = cx.raft.status();
    let full = status.peers.iter().filter(|(_, peer)| cx.raft.is_leader() && peer.full);
    let others = full.map(|(node, _)| {
        let name = cx.name_of(host, *node);
        format!("the disk of {name} is nearly full or read-only, so it accepts no entries: free space on that disk")
    });
    others.collect()
}

fn gossip_problems(host: &Host, cx: &Context, now: Now) -> Vec<Problem> {
    let blocked = host.members.datagrams_blocked().map(|member| {
        let (name, addr) = (cx.name_of(host, member.id()), member.addr);
        with_cause(Cause::DatagramsBlocked)(format!(
            "{name} ({addr}) answers over streams, but not by datagrams: the network loses large packets (MTU, a firewall) or many packets, or that agent is overloaded; until this is repaired, failures are detected later"
        ))
    });
    let health = host.members.health();
    // A broken link worsens the score too, and is reported with its true cause.
    let lacks_link = || cx.links_down_since.keys().any(|link| link.contains(&host.me));
    let has_other_cause = || cx.leader(host).is_some() && (lacks_link() || are_light_agents_vanishing(host, now));
    let unhealthy = (health >= UNHEALTHY_SCORE && !has_other_cause()).then(|| {
        let text = format!(
            "this agent often fails to reach the others in time (health {health} of {HEALTH_MAX}, 0 is best): it is overloaded, or its network loses packets; check its load and its network"
        );
        (None, text)
    });
    blocked.chain(unhealthy).collect()
}

/// Returns whether a light agent is suspected, or has failed so recently that no probe may have succeeded since. When
/// many vanish together, they worsen the health score, because they ignore the requests for indirect probes.
fn are_light_agents_vanishing(host: &Host, now: Now) -> bool {
    let two_slowest_probes = host.options.membership.probe_period * 2 * (u32::from(HEALTH_MAX) + 1);
    host.members.members().filter(light::has_tag).any(|member| match member.state {
        State::Suspect => true,
        State::Failed => now.mono.since(Mono(member.since.0)) < two_slowest_probes,
        State::Alive | State::Leaving | State::Left => false,
    })
}

/// Describes this agent's links to voters on which it loses many packets.
fn lossy_links(group: &Group<'_>, voters: &BTreeSet<NodeId>) -> Vec<Problem> {
    let describe = |voter: &NodeId| {
        let (percent, link) = (group.host.peers.heavy_loss(*voter)?, group.name_link([group.host.me, *voter]));
        let text = format!("the link between {link} loses about {percent} % of its packets: check the network of both");
        Some(with_cause(Cause::LinkBroken)(text))
    };
    voters.iter().filter_map(describe).collect()
}

/// Describes the voters that are down or cut off from the leader, and the broken links between the others.
fn voter_problems(group: &Group<'_>, tolerance: &Tolerance, voters: &BTreeSet<NodeId>) -> Vec<Problem> {
    let has_leader = group.leader(group.host).is_some();
    let follows = |end: &NodeId| has_leader && voters.contains(end) && !tolerance.unreachable.contains(group, *end);
    let host = group.host;
    let is_own_lossy =
        |link: &[NodeId; 2]| link.contains(&host.me) && link.iter().any(|end| host.peers.heavy_loss(*end).is_some());
    let broken = group.down_links().broken.into_iter();
    let links = broken.filter(|link| link.iter().all(follows) && !is_own_lossy(link)).map(|link| {
        with_cause(Cause::LinkBroken)(format!(
            "voters {} cannot reach each other, so neither can elect the other: check the network between the two, also for lost packets",
            group.name_link(link)
        ))
    });
    voters.iter().filter_map(|voter| voter_problem(group, tolerance, *voter)).chain(links).collect()
}

fn voter_problem(group: &Group<'_>, tolerance: &Tolerance, voter: NodeId) -> Option<Problem> {
    let (host, name) = (group.host, group.name_of(voter));
    let state = if voter == host.me { Some(State::Alive) } else { host.members.member(voter).map(|m| m.state) };
    let text = match state {
        Some(State::Alive | State::Leaving) => {
            // `leader_problems` describes a voter that is connected.
            let is_described = group.raft.is_leader() && group.is_present(voter);
            let leader =
                group.leader(host).filter(|_| !is_described && tolerance.unreachable.contains(group, voter))?;
            let text = format!(
                "the leader, {}, cannot reach voter {name}, although gossip lists it as running: check the network between the two",
                group.name_of(leader)
            );
            return Some(with_cause(Cause::LinkBroken)(text));
        }
        Some(state) => format!("voter {name} is {state}"),
        None => format!("voter {name} has not been seen since this agent started"),
    };
    Some(with_cause(Cause::VoterDown)(text))
}

fn leader_problems(group: &Group<'_>, tolerance: &Tolerance) -> Vec<Problem> {
    let mut problems = Vec::from_iter(majority_problem(group));
    let name = |node: &NodeId| group.name_of(*node);
    for node in group.status().peers.keys().filter(|node| group.is_present(**node)) {
        if let Some(elapsed) = super::silence::unanswered_for(group, *node) {
            let text = format!(
                "{} is connected, but has not answered Raft messages for {} s: its disk may hang, or large packets may be lost",
                name(node),
                elapsed.as_secs()
            );
            problems.push(with_cause(Cause::LinkBroken)(text));
        }
    }
    problems.extend(tolerance.behind(group).iter().map(|node| {
        let lacks = group.lag(*node);
        let text = format!(
            "voter {} lacks {lacks} committed entries: until it has caught up, the cluster tolerates one failure less",
            name(node)
        );
        with_cause(Cause::VoterBehind)(text)
    }));
    problems.extend(group.status().peers.iter().filter(|(_, peer)| peer.has_lost).map(|(node, _)| {
        with_cause(Cause::DiskForgot)(format!("the disk of {} has lost acknowledged entries; check it", name(node)))
    }));
    let newcomers = group.host.peers.up().filter(|peer| !group.is_of_another_log(group.host, peer.node));
    problems.extend(newcomers.filter_map(|peer| {
        let why = group.leading.not_admitted.get(&peer.node)?;
        Some(with_cause(Cause::NotAdmitted)(format!("{} is not admitted: {why}", group.name_of(peer.node))))
    }));
    problems
}

/// On the leader, says why too few voters can help to commit entries.
fn majority_problem(group: &Group<'_>) -> Option<Problem> {
    let voters = &group.status().configuration.voters;
    if group.is_healthy_majority(voters) {
        return None;
    }
    if voters.iter().filter(|voter| group.is_healthy(**voter)).count() > voters.len() / 2 {
        let text = "a majority of the voters answers, but too few of them have this leader's log and its snapshot yet";
        return Some((Some(Cause::VoterBehind), text.into()));
    }
    // The silence of a new leader's voters starts with its election.
    let silence = group.now.mono.since(group.status().quorum_heard?);
    let text =
        "this leader gets no answers from a majority of the voters: it or they may be paused, overloaded or cut off";
    (silence > group.host.options.raft.election_timeout_max).then(|| (Some(Cause::QuorumDown), text.into()))
}

fn zone_problem(group: &Group<'_>, voters: &BTreeSet<NodeId>) -> Option<String> {
    let zones = group.zones(voters);
    if voters.len() < 3 || zones.len() != 2 || zones.contains_key(&None) {
        return None;
    }
    let largest = zones.iter().max_by_key(|(_, count)| **count).and_then(|(zone, _)| zone.as_deref());
    let largest = quorate_protocol::limits::printable(largest.unwrap_or_default());
    Some(format!(
        "the voters are in only two zones: if zone {largest} fails, there is no quorum; add agents in a third zone"
    ))
}

/// Returns a message if this agent holds the log but is no longer in the Raft group.
fn replaced_problem(host: &Host, cx: &Context) -> Option<String> {
    let view = cx.outside_view(host).filter(|view| cx.holds_entries() && !view.departed)?;
    // A new learner receives entries before the one that adds it. The leader admits an agent while the group has space.
    let members = Some(view.voters.len() + view.learners.len()).filter(|count| *count >= host.options.replicas_max)?;
    Some(format!(
        "this agent is no longer a member: another agent replaced it while it was gone; the cluster has {members} members, and adds it again when it is below the member limit"
    ))
}

/// Returns one message for each foreign log, meaning a log other than this agent's that a connected agent belongs to.
/// The message names both logs and the agents of each.
fn other_logs(host: &Host, cx: &Context, voters: &BTreeSet<NodeId>) -> Vec<String> {
    let Some(ours) = cx.followed_log_id(host) else { return Vec::new() };
    let mut our_agents: BTreeSet<String> = voters.iter().map(|node| cx.name_of(host, *node)).collect();
    let mut others: BTreeMap<[u8; 16], BTreeSet<String>> = BTreeMap::new();
    for peer in host.peers.up() {
        let name = cx.name_of(host, peer.node);
        match peer.log_id {
            Some(id) if id == ours => drop(our_agents.insert(name)),
            Some(id) => drop(others.entry(id).or_default().insert(name)),
            None => {}
        }
    }
    let is_awaited = our_agents.is_empty() && cx.log_id.is_none();
    let our_agents = if is_awaited { "only the id given to --rejoin".to_owned() } else { join_names(our_agents) };
    // Only a leader that has applied its log knows that it is empty.
    let is_empty = cx.is_established_leader() && cx.is_applied() && cx.state.log.next_offset() == 0;
    let advice = if is_empty && host.shards.content().topics.is_empty() {
        format!(
            "the first has no records: to join the second, stop {our_agents}, move the data directory away on each of these machines, and start them with --join"
        )
    } else {
        "keep the data directories until you have compared the logs, as `quorate explain E0114` describes".to_owned()
    };
    let line = |(theirs, names): ([u8; 16], BTreeSet<String>)| {
        let restored = match () {
            () if log_id::is_restored(&ours, &theirs) => "; the first was restored from a backup of the second",
            () if log_id::is_restored(&theirs, &ours) => "; the second was restored from a backup of the first",
            () => "",
        };
        let (ours, theirs, names) = (hex::encode(ours), hex::encode(theirs), join_names(names));
        format!(
            "two logs were bootstrapped with certificates of one authority: log {ours} ({our_agents}) and log {theirs} ({names}){restored}; they share no entries; {advice}{}",
            host.shards.rejoin_advice()
        )
    };
    others.into_iter().map(line).collect()
}

pub(super) fn join_names(names: BTreeSet<String>) -> String {
    let more = names.len().saturating_sub(NAMES_MAX);
    let names: Vec<String> = names.into_iter().take(NAMES_MAX).collect();
    let names = names.join(", ");
    if more > 0 { format!("{names} and {more} more") } else { names }
}

/// Returns the reason why this agent is waiting. Returns `None` if the agent is about to bootstrap its log, because
/// that wait is not a problem.
fn cause_of_waiting(parts: ReportSources<'_>, waiting: &WaitReason) -> Option<Cause> {
    let ReportSources { host, cx, formation, .. } = parts;
    if let Some(reason) = waiting.refused {
        return Cause::of_refusal(reason).or(Some(Cause::NotAdmitted));
    }
    let diagnostics = formation.diagnostics(host, cx);
    if formation.will_bootstrap() {
        None
    } else if diagnostics.expect.is_some() && cx.view.is_none() || host.is_founding(&cx.state.access) {
        Some(Cause::WaitingForExpected)
    } else if cx.log_id.is_some() || cx.view.is_some() || host.peers.up().any(|peer| peer.log_id.is_some()) {
        Some(Cause::NotAdmitted)
    } else if diagnostics.seeds.is_empty() || !host.peers.is_empty() && !host.knows_of_cluster() {
        Some(Cause::NobodyFounded)
    } else {
        Some(Cause::NoJoinAddress)
    }
}

/// Returns whether this agent was permanently removed. The agent learns that from its own state, or from peers that
/// reject its connections.
pub(crate) fn is_permanently_removed(parts: ReportSources<'_>) -> bool {
    let refused = parts.formation.waiting(parts.host, parts.cx).and_then(|waiting| waiting.refused);
    parts.cx.was_removed(parts.host) || refused.and_then(Cause::of_refusal) == Some(Cause::NodeRemoved)
}

/// Returns whether this agent is outside the Raft group only because it is light or the group is full. Such an agent
/// forwards its clients' requests, and is not waiting for anything.
fn stays_outside_group(host: &Host, cx: &Context) -> bool {
    cx.outside_view(host).is_some_and(|view| {
        let is_full = view.voters.len() + view.learners.len() >= host.options.replicas_max;
        // A missing leader is a problem of its own.
        (is_full || host.is_light)
            && view.waiting.is_none()
            && cx.leader(host).is_none_or(|leader| host.peers.is_up(leader))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_name_list_is_truncated() {
        let names = |n: usize| (0..n).map(|i| format!("n{i:02}")).collect::<BTreeSet<_>>();
        assert_eq!(join_names(names(2)), "n00, n01");
        assert!(join_names(names(NAMES_MAX)).ends_with("n07"));
        assert!(join_names(names(NAMES_MAX + 3)).ends_with("n07 and 3 more"));
    }
}
