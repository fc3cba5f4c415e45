//! Collects the node's diagnostics, which may explain why the cluster is unavailable. The server adds the data that
//! only the I/O layer has, and the `diagnosis` module draws the conclusions.

use super::parts::ReportSources;
use super::status::{disk_health, status};
use crate::node::context;
use crate::node::denied::Denied;
use crate::node::group::Group;
use crate::node::host::MemberId;
use crate::node::replica::recent_events::RecentEvents;
use crate::node::replica::tolerance::Tolerance;
use quorate_protocol::api::Status;
use quorate_protocol::cluster_size::TESTED_MAX;
use quorate_protocol::diagnosis::Cause;
use quorate_protocol::diagnostics::{
    AgentDiagnostics, AutopilotDiagnostics, ClockDiagnostics, ClusterDiagnostics, DiskDiagnostics, LevelDiagnostics,
    MemberDiagnostics, PeerDiagnostics, RaftDiagnostics, RegistryDiagnostics, RejectedAgent,
};
use quorate_raft::{Mono, NodeId, Role};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

/// Maximum number of agents in one response. Raft group members are included first.
const MEMBERS_MAX: usize = 128;
/// A response lists peers whose diagnostics should be collected next. This is the maximum number of such peers, twice
/// the size of the largest Raft group.
const QUERIED_PEERS_MAX: usize = 16;
/// An agent without a leader lists join addresses from which diagnostics should be collected next. This is the maximum
/// number of such addresses. The agent at a join address is worth asking even if it rejects this agent, because the
/// rejection may state the reason.
const QUERIED_SEEDS_MAX: usize = 8;
/// The lag at which a consumer is reported, in tenths of the retention limit: 18 means 1.8 times the limit. At twice
/// the limit, its unread records are deleted.
const CONSUMER_WARNING_TENTHS: u64 = 18;
/// Maximum length of each list from the member registry in one diagnostics response.
const REGISTRY_MAX: usize = 256;

fn ms(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the node's diagnostics. If `others` is set, also lists the peers whose diagnostics should be collected next.
pub(crate) fn diagnostics(
    parts: ReportSources<'_>,
    tolerance: &Tolerance,
    recent: &RecentEvents,
    others: bool,
) -> ClusterDiagnostics {
    let ReportSources { host, now, cx, log, .. } = parts;
    let Status { problems, codes, .. } = status(parts, tolerance);
    let problem = |(text, code)| quorate_protocol::diagnostics::Problem { code, text };
    let near_limit = super::keys::near_limit(parts).map(|text| (text, Some(Cause::KeysNearLimit.code())));
    let live = host.members.members().filter(|m| m.state.is_present()).count();
    let problems = problems.into_iter().zip(codes).chain(near_limit).map(problem).chain(too_large(live));
    let problems = problems.chain(super::signing_key::problems(parts));
    let own = AgentDiagnostics {
        is_light: host.is_light,
        cluster: String::new(),
        name: host.options.name.clone(),
        node: host.me.get(),
        version: host.options.version.clone(),
        boot: host.epoch,
        up_ms: ms(recent.uptime(now.mono)),
        advertise: host.options.advertise.to_string(),
        bind: String::new(),
        data: String::new(),
        log_id: cx.followed_log_id(host).map(hex::encode),
        formation: parts.formation.diagnostics(host, cx),
        raft: raft_diagnostics(parts, recent),
        members: members_diagnostics(parts),
        registry: registry_diagnostics(parts, recent),
        strangers: rejected_peer_diagnostics(parts),
        knocks: Vec::new(),
        dials: Vec::new(),
        disk: DiskDiagnostics {
            health: disk_health(cx, log),
            space: cx.disk.status(host.options.disk_reserve_bytes),
            fsync: log.replication.writes.latency.summary(),
            hangs_ms: parts.leadership.fitness.disk_hangs_for(now).map(ms),
        },
        clock: clock_diagnostics(parts, recent),
        certificate: None,
        problems: problems.chain(log_ahead(parts)).chain(consumer_behind(parts)).chain(overdue(parts)).collect(),
        level: LevelDiagnostics { log: cx.state.registry.level(), supports: host.options.feature_level },
        autopilot: AutopilotDiagnostics {
            voters_target: u32::try_from(host.options.voters_target).unwrap_or(u32::MAX),
            upgrade_off: !cx.settings(host).upgrade,
        },
    };
    let to_query = |m: &MemberDiagnostics| PeerDiagnostics {
        node: Some(m.node),
        name: m.name.clone(),
        addr: m.addr.clone(),
        ..PeerDiagnostics::default()
    };
    let is_member = |seed: &str| own.members.iter().any(|m| m.addr == seed && m.connected);
    let unknown_seeds =
        own.formation.seeds.iter().filter(|seed| others && own.raft.leader.is_none() && !is_member(seed));
    let unknown_seeds: Vec<PeerDiagnostics> = unknown_seeds
        .take(QUERIED_SEEDS_MAX)
        .map(|seed| PeerDiagnostics { name: seed.clone(), addr: seed.clone(), ..PeerDiagnostics::default() })
        .collect();
    // Only a few peers are queried, so prefer voters, and among them the connected ones.
    let mut targets: Vec<&MemberDiagnostics> = if others { own.members.iter().collect() } else { Vec::new() };
    targets.sort_by_key(|m| (!own.raft.voters.contains(&m.node), !m.connected));
    let others = targets.into_iter().take(QUERIED_PEERS_MAX).map(to_query).chain(unknown_seeds).collect();
    ClusterDiagnostics { own, others }
}

fn raft_diagnostics(parts: ReportSources<'_>, recent: &RecentEvents) -> RaftDiagnostics {
    let ReportSources { host, now, cx, log, .. } = parts;
    let status = cx.raft.status();
    let (voters, learners) = cx.group(host);
    let named = |node: Option<NodeId>| node.map(|node| cx.name_of(host, node));
    let leader = cx.leader(host);
    let initiators = recent.term_change_initiators(now.mono).into_iter();
    RaftDiagnostics {
        member: cx.in_raft(host),
        role: match status.role {
            Role::Follower => "follower",
            Role::PreCandidate => "pre-candidate",
            Role::Candidate => "candidate",
            Role::Leader => "leader",
        }
        .into(),
        term: cx.outside_view(host).map_or(status.term.0, |view| view.term),
        leader: leader.map(NodeId::get),
        leader_name: named(leader),
        leaderless_ms: recent.leaderless_for(now.mono).filter(|_| leader.is_none()).map(ms),
        last_leader: named(recent.last_leader()),
        voters: voters.into_iter().map(NodeId::get).collect(),
        outgoing: status.configuration.outgoing.iter().map(|node| node.get()).collect(),
        learners: learners.into_iter().map(NodeId::get).collect(),
        leads_ms: recent.leads_for(now.mono).filter(|_| leader == Some(host.me)).map(ms),
        own_term_committed: status.own_term_committed,
        last: status.last.index.0,
        durable: status.durable.0,
        committed: status.committed.0,
        applied: cx.applied.index.0,
        halted: status.halted.map(|why| format!("{why:?}")),
        machine: cx.applied.halted.as_deref().or(log.apply.read_error()).map(str::to_owned),
        missing: status.missing.map(|index| index.0),
        contradicted_by: named(status.contradicted_by),
        departed: cx.state.registry.has_departed(host.me) || cx.view.as_ref().is_some_and(|v| v.departed),
        terms_moved: recent.term_change_count(now.mono),
        movers: initiators.map(|(node, count)| (cx.name_of(host, node), count)).collect(),
        election_timeout_min_ms: ms(host.options.raft.election_timeout_min),
        election_timeout_max_ms: ms(host.options.raft.election_timeout_max),
    }
}

/// Returns the diagnostics of the other members: the Raft group first, then all others known to gossip.
fn members_diagnostics(parts: ReportSources<'_>) -> Vec<MemberDiagnostics> {
    let ReportSources { host, cx, .. } = parts;
    let group = Group::new(host, cx, parts.now);
    let (voters, learners) = cx.group(host);
    let gossip: BTreeSet<NodeId> = host.members.members().map(|m| m.id()).collect();
    let mut rest: Vec<NodeId> =
        gossip.into_iter().filter(|node| !voters.contains(node) && !learners.contains(node)).collect();
    if voters.len() + learners.len() + rest.len() > MEMBERS_MAX {
        // Not all fit, so prefer those that a rule may report. The leader's connections distinguish no member.
        let log_id = cx.followed_log_id(host);
        rest.sort_by_cached_key(|node| match host.peers.get(*node) {
            Some(peer) if peer.log_id.is_some() && peer.log_id != log_id => 0,
            Some(peer) if peer.supports != host.options.feature_level || !cx.raft.is_leader() => 1,
            _ if !host.members.is_alive(*node) => 2,
            _ => 3,
        });
    }
    let all = voters.iter().chain(&learners).copied().chain(rest).filter(|node| *node != host.me);
    all.take(MEMBERS_MAX).map(|node| member_diagnostics(&group, node)).collect()
}

fn member_diagnostics(group: &Group<'_>, node: NodeId) -> MemberDiagnostics {
    let now = group.now;
    let gossip = group.host.members.member(node);
    let peer = group.host.peers.get(node);
    let since = gossip.as_ref().map(|m| now.mono.since(Mono(m.since.0)));
    let last_up = group.host.peers.last_up(node, now.mono).map(|at| ms(now.mono.since(at)));
    let full = |id| group.status().peers.get(&id).is_some_and(|peer| peer.full);
    MemberDiagnostics {
        node: node.get(),
        name: group.name_of(node),
        addr: group.host.last_addr_of(node).map_or_else(String::new, |addr| addr.to_string()),
        state: gossip.as_ref().map_or_else(|| "unseen".into(), |m| m.state.to_string()),
        since_ms: since.map_or(0, ms),
        proven: gossip.as_ref().is_some_and(|m| m.proven),
        connected: peer.is_some(),
        last_up_ms: last_up,
        trouble: None,
        version: gossip.map_or_else(String::new, |m| m.version.into()),
        log_id: peer.and_then(|peer| peer.log_id).map(hex::encode),
        boot: group.boots.of(node).map_or(0, |(epoch, _)| epoch),
        clock_ahead_us: group.clocks.ahead(node, now),
        full: full(node),
        unheard_ms: super::silence::unanswered_for(group, node).map(ms),
        rtt_us: None,
        supports: peer.map(|peer| peer.supports),
        sent_packets: 0,
        lost_packets: 0,
    }
}

fn registry_diagnostics(parts: ReportSources<'_>, recent: &RecentEvents) -> RegistryDiagnostics {
    let registry = &parts.cx.state.registry;
    let holders = registry.nodes().map(|r| (r.name.clone(), r.node.get(), r.epoch));
    RegistryDiagnostics {
        holders: holders.take(REGISTRY_MAX).collect(),
        forgotten: registry.forgotten().map(|(node, _)| node.get()).take(REGISTRY_MAX).collect(),
        superseded: registry.superseded().map(|(old, new)| (old.get(), new.get())).take(REGISTRY_MAX).collect(),
        draining: recent
            .drained(parts.now.mono)
            .map(|(node, known)| (node.get(), ms(known)))
            .take(REGISTRY_MAX)
            .collect(),
        pinned: registry.pins().map(|(node, role)| (node.get(), role.word().into())).take(REGISTRY_MAX).collect(),
    }
}

fn rejected_peer_diagnostics(parts: ReportSources<'_>) -> Vec<RejectedAgent> {
    let to_rejected_agent =
        |(node, name, addr, why, ago): (NodeId, String, SocketAddr, &str, Duration)| RejectedAgent {
            node: node.get(),
            name,
            addr: addr.to_string(),
            detail: Denied::word_of(why).unwrap_or_default().to_owned(),
            why: why.to_owned(),
            ago_ms: ms(ago),
        };
    parts.links.rejected_peers.recent(parts.host, parts.now).map(to_rejected_agent).collect()
}

/// Reports more `live` members than were tested. `status` does not list this as a problem, because the cluster works.
fn too_large(live: usize) -> Option<quorate_protocol::diagnostics::Problem> {
    (live > TESTED_MAX).then(|| quorate_protocol::diagnostics::Problem {
        code: Some(Cause::ClusterTooLarge.code()),
        text: format!("the cluster has {live} live members, and the tested size is {TESTED_MAX}"),
    })
}

/// Returns a problem if the newest entry's timestamp is far ahead of the voters' clocks. `status` does not list this as
/// a problem, because only waiting fixes it.
fn log_ahead(parts: ReportSources<'_>) -> Option<quorate_protocol::diagnostics::Problem> {
    // Report nothing if no peer's clock is known, because this agent's own clock may be the wrong one.
    let clocks = parts.now.wall.0.saturating_sub(parts.cx.own_skew(parts.host, parts.now)?);
    let last = parts.log.replication.tail.last()?.time.0;
    let text = context::log_ahead_warning(last, clocks)?;
    Some(quorate_protocol::diagnostics::Problem { code: Some(Cause::LogTimeAhead.code()), text })
}

/// Reports the slowest consumer that holds back retention, if its records are about to be deleted anyway.
fn consumer_behind(parts: ReportSources<'_>) -> Option<quorate_protocol::diagnostics::Problem> {
    let (cx, retention) = (parts.cx, &parts.cx.state.keep);
    let trim_offset = retention
        .passed(cx.present(parts.host, parts.now)?, cx.lease_clock.us(), CONSUMER_WARNING_TENTHS)
        .filter(|trim_offset| *trim_offset > retention.first())?;
    let held = cx.state.consumers.blocking_retention(&cx.state.log).filter(|consumer| consumer.position < trim_offset);
    let slowest = held.min_by_key(|consumer| consumer.position)?;
    let name = quorate_protocol::limits::printable(&slowest.name);
    let text = format!(
        "the consumer {name} is at offset {}, and records before {trim_offset} will be deleted soon",
        slowest.position
    );
    Some(quorate_protocol::diagnostics::Problem { code: Some(Cause::ConsumerBehind.code()), text })
}

/// Reports that age-based deletion is catching up, and so runs faster than real time. `status` does not list this as a
/// problem, because catching up is correct after a long downtime.
fn overdue(parts: ReportSources<'_>) -> Option<quorate_protocol::diagnostics::Problem> {
    let text = crate::node::replica::log::overdue(parts.cx, parts.cx.cluster_time(parts.host, parts.now))?;
    Some(quorate_protocol::diagnostics::Problem { code: Some(Cause::RecordsOverdue.code()), text })
}

fn clock_diagnostics(parts: ReportSources<'_>, recent: &RecentEvents) -> ClockDiagnostics {
    let now = parts.now;
    ClockDiagnostics {
        wall_us: now.wall.0,
        ahead_us: parts.cx.own_skew(parts.host, now),
        sick: parts.leadership.fitness.is_clock_off(),
        jumped: recent.jumped(now.mono).map(|(by, ago)| (by, ms(ago))),
        stalled: recent.stalled(now.mono).map(|(pause, ago)| (ms(pause), ms(ago))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_clusters_above_the_tested_size_are_reported() {
        assert_eq!(too_large(TESTED_MAX), None);
        assert_eq!(too_large(TESTED_MAX + 1).unwrap().code.as_deref(), Some("E0189"));
    }
}
