//! The autopilot's reports for operators: the state of each member, the recent decisions, and why each agent has its
//! role.
//!
//! The explanations are computed by the same rules that make the decisions.

use super::decisions::Decisions;
use super::replacement::{URGENT_REASON, urgent_after};
use super::step::Step;
use crate::machine::registry::Command;
use crate::node::failures::{REJOIN_HINT, not_applied};
use crate::node::group::{Group, Vacancy};
use quorate_protocol::api::{AutopilotExplained, AutopilotMember, AutopilotState, Code, Failure};
use quorate_protocol::limits::printable;
use quorate_protocol::units::format_duration;
use quorate_raft::NodeId;
use std::collections::BTreeSet;
use std::time::Duration;

/// Maximum number of agents in one response. Raft group members are included first.
const MEMBERS_MAX: usize = 256;
/// Maximum number of decisions in one response.
const DECISIONS_SHOWN: usize = 16;

/// Returns a summary of the inputs on which `step` is based, and the nodes that it affects.
pub(super) fn decision_inputs(group: &Group<'_>, step: &Step) -> (String, BTreeSet<NodeId>) {
    let before = &group.status().configuration;
    let (voters, learners) = match step {
        Step::Change { voters, learners, .. } => (voters, learners),
        Step::Registry(command, _) => {
            let about = match command {
                Command::Register(new) | Command::RegisterLight(new) => Some(new.node),
                Command::Depart { node } | Command::Forget { node, .. } => Some(*node),
                _ => None,
            };
            return (format!("level {}", group.state.registry.level()), about.into_iter().collect());
        }
    };
    let votes = voters.symmetric_difference(&before.voters);
    let about = votes.chain(learners.symmetric_difference(&before.learners)).copied().collect();
    let all = before.members().into_iter().chain(voters.iter().chain(learners).copied());
    let lines: Vec<String> =
        all.collect::<BTreeSet<_>>().into_iter().map(|node| describe_member(group, node)).collect();
    (lines.join("; "), about)
}

/// Summarizes one agent's role and health in a line.
fn describe_member(group: &Group<'_>, node: NodeId) -> String {
    let member = member(group, node);
    let health = match member.gone_ms {
        Some(gone) => format!("gone {}", format_duration(Duration::from_millis(gone))),
        None if member.healthy => format!("stable {}", format_duration(Duration::from_millis(member.stable_ms))),
        None => "unhealthy".into(),
    };
    let zone = member.zone.map_or(String::new(), |zone| format!(" zone {zone}"));
    let (name, raft, flaps, version) = (member.name, member.raft, member.flaps, member.version);
    format!("{name} {raft} {health} flaps {flaps} lag {}{zone} version {version}", group.lag(node))
}

pub(super) fn state(group: &Group<'_>, decisions: &Decisions, step: Option<String>) -> AutopilotState {
    let members = group.status().configuration.members();
    let registered = group.state.registry.nodes().map(|r| r.node);
    let others = registered.filter(|n| !members.contains(n));
    let all = members.iter().copied().chain(others).take(MEMBERS_MAX);
    let mut all: Vec<AutopilotMember> = all.map(|node| member(group, node)).collect();
    all.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
    let leads = group.leading.since.map_or(Duration::ZERO, |(_, at)| group.now.mono.since(at));
    AutopilotState {
        leader: group.host.options.name.clone(),
        term: group.status().term.0,
        leads_ms: millis(leads),
        level: group.state.registry.level(),
        supports: group.host.options.feature_level,
        voters_target: u32::try_from(group.host.options.voters_target).unwrap_or(u32::MAX),
        step,
        members: all,
        decisions: decisions.newest(DECISIONS_SHOWN),
    }
}

pub(super) fn explain_member(
    group: &Group<'_>,
    decisions: &Decisions,
    name: &str,
) -> Result<AutopilotExplained, Failure> {
    let Some(node) = group.node_named(group.host, name) else {
        if group.state.registry.forgotten().any(|(_, gone)| gone == name) {
            let what = format!("{} was removed from the cluster", printable(name));
            return Err(not_applied(Code::NotFound, what, REJOIN_HINT));
        }
        return Err(group.unknown_name(group.host, name));
    };
    let member = member(group, node);
    Ok(AutopilotExplained { member, decisions: decisions.about(node, DECISIONS_SHOWN) })
}

fn member(group: &Group<'_>, node: NodeId) -> AutopilotMember {
    let configuration = &group.status().configuration;
    let votes = configuration.is_voter(node);
    let is_learner = configuration.learners.contains(&node);
    let answers = !(votes || is_learner) || group.is_healthy(node);
    let (desired_role, why) = match (votes, is_learner) {
        (true, _) => explain_voter(group, node),
        (_, true) => explain_learner(group, node),
        _ => explain_non_member(group, node),
    };
    let is_me = node == group.host.me;
    let raft = match (is_me, votes, is_learner) {
        (true, ..) => "leader",
        (_, true, _) => "voter",
        (_, _, true) => "learner",
        _ => "none",
    };
    AutopilotMember {
        name: group.name_of(node),
        id: node.get(),
        raft: raft.into(),
        healthy: group.is_present(node) && answers,
        stable_ms: millis(if is_me { group.host.liveness.clock() } else { group.host.liveness.stable_for(node) }),
        gone_ms: group.host.liveness.down_for(node).map(millis),
        flaps: group.flap_count(node),
        zone: group.zone_of(node),
        version: group.host.version_of(node),
        supports: group.host.supports(node),
        should: desired_role.into(),
        why,
    }
}

/// Returns the desired role of a voter, and the reason.
fn explain_voter(group: &Group<'_>, node: NodeId) -> (&'static str, String) {
    let registry = &group.state.registry;
    if registry.has_departed(node) {
        return ("none", "it is leaving".into());
    }
    if let Some(successor) = registry.superseded_by(node) {
        return ("none", format!("the agent has a new disk, node {successor}, which gets its vote"));
    }
    if group.host.liveness.down_for(node).is_none() {
        if group.is_unreachable(node) {
            return ("voter", "it keeps its vote: the leader cannot reach it, but it is not gone".into());
        }
        let flaps = if group.is_flapping(node) { "; it fails often, so it is the first to lose its vote" } else { "" };
        return ("voter", format!("it votes{flaps}"));
    }
    let (urgent_after, has_standby) = (urgent_after(group), !group.ready(Vacancy::Replaced).is_empty());
    let dead_after = urgent_after.filter(|_| has_standby).unwrap_or(group.settings(group.host).replace_after());
    match group.why_not_dead(node, dead_after) {
        Some(why) => {
            let urgency = urgent_after.map_or(String::new(), |after| match has_standby {
                true => format!("; the wait is shorter {URGENT_REASON}"),
                false => format!("; a ready standby can replace it after {}, {URGENT_REASON}", format_duration(after)),
            });
            ("voter", format!("it keeps its vote: it {why}{urgency}"))
        }
        None if group.status().configuration.learners.is_empty() => (
            "none",
            "it is dead, and no learner can replace it: let another agent join, or remove it with `quorate forget`"
                .into(),
        ),
        None => ("none", "it is dead; the next learner that is ready gets its vote".into()),
    }
}

/// Returns the desired role of a learner, and the reason.
fn explain_learner(group: &Group<'_>, node: NodeId) -> (&'static str, String) {
    if group.state.registry.has_departed(node) {
        return ("none", "it is leaving".into());
    }
    let voters = &group.status().configuration.voters;
    let (have, target) = (voters.len(), group.host.options.voters_target);
    let vacancy = if have < target { Vacancy::New } else { Vacancy::Replaced };
    if let Some(why) = group.promotion_blocker(node, vacancy) {
        return ("learner", format!("not promoted: it {why}"));
    }
    if have >= target {
        return ("learner", format!("it is a standby: the cluster has {have} of {target} voters"));
    }
    let ready = group.ready(Vacancy::New).len();
    if (have + ready).min(target).is_multiple_of(2) && have % 2 == 1 && ready < 2 {
        let why = format!(
            "it is a standby: the cluster grows from {have} to {} voters when one more agent is ready",
            have + 2
        );
        return ("learner", why);
    }
    let all_healthy = voters.iter().all(|v| group.is_healthy(*v));
    let why = if all_healthy { "it is being promoted" } else { "not promoted: a voter does not answer" };
    ("voter", why.into())
}

/// Returns the desired role of an agent outside the Raft group, and the reason.
fn explain_non_member(group: &Group<'_>, node: NodeId) -> (&'static str, String) {
    if let Some(why) = group.leading.not_admitted.get(&node) {
        return ("none", format!("not admitted: {why}"));
    }
    if group.state.registry.has_departed(node) {
        return ("none", "it has left the cluster for good".into());
    }
    if group.is_light(node) {
        return ("none", "it is a light agent, which never stores the log".into());
    }
    if !group.is_present(node) {
        return ("none", format!("not added: it {}", group.why_not_present(node)));
    }
    let replicas_max = group.host.options.replicas_max;
    if group.status().configuration.members().len() >= replicas_max {
        return (
            "none",
            format!("it has no copy of the log, because {replicas_max} agents have one already; it forwards requests"),
        );
    }
    ("learner", "it is being added".into())
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
