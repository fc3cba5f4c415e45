//! Rules for network links: members that are alive but unreachable, and datagrams that are lost.
//! A member can be alive in gossip and still be unreachable for Raft: gossip also works through other members, whereas
//! Raft needs a direct connection.

use super::case::CaseView;
use super::humanize::format_duration;
use super::{Cause, Finding, Severity};
use crate::cluster_size::IMMEDIATE_MESH_MAX;
use crate::diagnostics::{AgentDiagnostics, MemberDiagnostics};

/// If a member of the Raft group has had no leader for this many milliseconds, the diagnosis assumes that the leader's
/// messages do not reach that member. This is far longer than an election takes.
const LEADERLESS_MIN_MS: u64 = 5_000;

pub(super) fn check(view: &CaseView<'_>, out: &mut Vec<Finding>) {
    for diagnostics in view.in_same_log() {
        for member in diagnostics.members.iter().filter(|member| !member.connected) {
            let in_group =
                diagnostics.raft.voters.contains(&member.node) || diagnostics.raft.learners.contains(&member.node);
            if in_group && let Some(finding) = unreachable_member(view, diagnostics, member) {
                out.push(finding);
            }
        }
        // A member that gossip suspects may be dead, unless it has answered.
        let runs = |member: &MemberDiagnostics| member.state == "alive" || view.facts_of(member.node).is_some();
        for member in diagnostics.members.iter().filter(|member| member.connected && runs(member)) {
            if let Some(ms) = member.unheard_ms {
                out.push(raft_messages_lost(
                    view,
                    diagnostics,
                    member,
                    format!("it has not answered Raft for {}", format_duration(ms)),
                ));
            }
        }
        check_missing_heartbeats(view, diagnostics, out);
    }
}

/// Reports an agent that is connected to the current leader but receives no Raft messages from it.
fn check_missing_heartbeats(view: &CaseView<'_>, diagnostics: &AgentDiagnostics, out: &mut Vec<Finding>) {
    let in_group =
        diagnostics.raft.voters.contains(&diagnostics.node) || diagnostics.raft.learners.contains(&diagnostics.node);
    let is_faulty =
        diagnostics.raft.halted.is_some() || diagnostics.raft.departed || diagnostics.disk.hangs_ms.is_some();
    let leaderless_ms =
        diagnostics.raft.leaderless_ms.filter(|ms| diagnostics.raft.leader.is_none() && *ms > LEADERLESS_MIN_MS);
    let (Some(ms), Some((_, leader))) = (leaderless_ms.filter(|_| in_group && !is_faulty), view.known_leader()) else {
        return;
    };
    if let Some(member) = diagnostics.members.iter().find(|m| m.node == leader && m.connected) {
        out.push(raft_messages_lost(
            view,
            diagnostics,
            member,
            format!("{} has had no leader for {}", diagnostics.name, format_duration(ms)),
        ));
    }
}

/// Builds the finding for two connected agents between which Raft messages do not arrive.
fn raft_messages_lost(
    view: &CaseView<'_>,
    diagnostics: &AgentDiagnostics,
    member: &MemberDiagnostics,
    symptom: String,
) -> Finding {
    let (me, name) = (&diagnostics.name, &member.name);
    let (first, second) = if me <= name { (me, name) } else { (name, me) };
    let finding = Finding::new(
        Cause::LinkBroken,
        format!("{first}-{second}"),
        format!("{first} and {second} are connected, but Raft messages do not arrive"),
    )
    .severity(if view.is_leaderless() { Severity::Critical } else { Severity::Error })
    .evidence(format!("{me} is connected with {name} at {}, but {symptom}", member.addr))
    .explains(member.node);
    let lost = (member.sent_packets > 0).then(|| {
        format!("of {} packets that {me} sent to {name}, {} were lost", member.sent_packets, member.lost_packets)
    });
    lost.into_iter()
        .fold(finding, Finding::evidence)
        .next(format!(
            "on {me}: check that large packets arrive too: `ping -M do -s 1224 {}`",
            host(&member.addr)
        ))
        .next("if they do not arrive: set the MTU of every interface, tunnel and bridge between the two to 1,280 bytes or more")
        .next(format!("if they arrive: check the CPU and the disk of {name}: `quorate doctor --agent {name}` on its machine"))
}

/// Returns whether `member` is alive, and not connected only because `agent` has had no reason to dial it.
pub(super) fn is_undialled(agent: &AgentDiagnostics, member: &MemberDiagnostics) -> bool {
    let raft = &agent.raft;
    let is_in_group = raft.voters.contains(&member.node) || raft.learners.contains(&member.node);
    let is_needed = (raft.member && is_in_group) || raft.leader == Some(agent.node) || raft.leader == Some(member.node);
    let is_optional = agent.members.len() >= IMMEDIATE_MESH_MAX && !is_needed;
    is_optional && !member.connected && member.trouble.is_none() && member.state == "alive"
}

/// Returns evidence, if there is any, that `member` is alive even though this agent cannot reach that member.
pub(super) fn liveness_evidence(
    view: &CaseView<'_>,
    diagnostics: &AgentDiagnostics,
    member: &MemberDiagnostics,
) -> Option<String> {
    // Check whether the member responds to some other agent. An open connection alone proves nothing, because a
    // connection stays open for a few seconds after the peer dies. The other agent must therefore also list the member
    // as alive in gossip.
    let reaches = |(other, report): &(&AgentDiagnostics, &MemberDiagnostics)| {
        !std::ptr::eq(*other, diagnostics) && report.connected && report.state == "alive" && report.unheard_ms.is_none()
    };
    if let Some((other, _)) = view.reports_about(member.node).find(reaches) {
        return Some(format!("{} is connected with it", other.name));
    }
    if view.facts_of(member.node).is_some_and(|report| report.node != diagnostics.node) {
        return Some("it answered this command".into());
    }
    let is_alive_in_gossip = member.state == "alive" && !member.proven;
    is_alive_in_gossip
        .then(|| format!("other agents say in gossip that it is alive (for {})", format_duration(member.since_ms)))
}

fn unreachable_member(
    view: &CaseView<'_>,
    diagnostics: &AgentDiagnostics,
    member: &MemberDiagnostics,
) -> Option<Finding> {
    let why = match &member.trouble {
        Some(trouble) if matches!(trouble.word.as_str(), "no_answer" | "failed" | "address" | "unresolved") => {
            trouble.text.clone()
        }
        Some(_) => return None,
        // The first attempt to reconnect has not failed yet.
        None => format!("it has not answered Raft for {}", format_duration(member.unheard_ms?)),
    };
    let alive = liveness_evidence(view, diagnostics, member)?;
    let (me, name, addr) = (&diagnostics.name, &member.name, &member.addr);
    let severity = if view.is_leaderless() { Severity::Critical } else { Severity::Error };
    // The agents at both ends report the same link. Sort the two names, so that both findings have the same subject and
    // are merged.
    let (first, second) = if me <= name { (me, name) } else { (name, me) };
    let last = match member.last_up_ms {
        Some(ms) => format!("{me} was connected with it {} ago", format_duration(ms)),
        None => format!("{me} has not been connected with it since {me} started"),
    };
    let finding =
        Finding::new(Cause::LinkBroken, format!("{first}-{second}"), format!("{name} runs, but {me} cannot reach it"))
            .severity(severity)
            .evidence(format!("{me} connects to {name} at {addr}: {why}"))
            .evidence(format!("{name}: {alive}; {last}"))
            .explains(member.node)
            .next(format!("allow UDP between {me} and {addr} in every firewall"))
            .next(format!("check that large packets arrive: `ping -M do -s 1224 {}`", host(addr)))
            .next(format!("check that {name} advertises an address that {me} can reach: `quorate members {name}`"));
    let reverse =
        view.facts_of(member.node).and_then(|other| other.members.iter().find(|m| m.node == diagnostics.node));
    Some(match reverse {
        // The agent at the other end of the link reports its connection failure in a finding of its own.
        Some(reverse) if reverse.trouble.is_some() => finding,
        Some(reverse) if !reverse.connected => finding.evidence(format!("{name} cannot reach {me} either")),
        Some(_) => {
            finding.evidence(format!("{name} still has a connection with {me}: packets arrive in one direction only"))
        }
        None => finding,
    })
}

fn host(addr: &str) -> &str {
    addr.rsplit_once(':').map_or(addr, |(host, _)| host.trim_matches(['[', ']']))
}
