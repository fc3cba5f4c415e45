//! Rules for voters that have been dead for a long time. A standby learner replaces such a voter in a single
//! joint-consensus change.
//!
//! The number of voters shrinks only if an operator has set `remove_after`. It then shrinks by at most one per minute,
//! and never below `voters_min`. After each removal, at least one more voter must be up than a quorum needs.

use super::step::Step;
use crate::node::group::{Group, Vacancy};
use quorate_protocol::units::format_duration;
use quorate_raft::{Configuration, NodeId, mutant};
use std::collections::BTreeSet;
use std::time::Duration;

/// Minimum interval between two removals without a replacement.
const REMOVAL_INTERVAL: Duration = Duration::from_mins(1);

/// The reason for an urgent replacement, as shown to operators.
pub(super) const URGENT_REASON: &str = "because one more failure would stop the cluster (setting replace_urgent_after)";

/// Returns `replace_urgent_after` if that setting is in effect, and one more failure would stop the log.
pub(super) fn urgent_after(group: &Group<'_>) -> Option<Duration> {
    (group.failures_tolerated() == 0).then(|| group.all_settings(group.host).replace_urgent_after()).flatten()
}

pub(super) fn replacement(group: &Group<'_>) -> Option<Step> {
    let Configuration { voters, learners, .. } = &group.status().configuration;
    let urgent_after = urgent_after(group);
    let dead_after = urgent_after.unwrap_or(group.settings(group.host).replace_after());
    let dead = voters.iter().copied().filter(|v| group.why_not_dead(*v, dead_after).is_none());
    // Replace one voter at a time: a flapping one first, otherwise the one that has been gone the longest.
    let victim = dead.max_by_key(|v| (group.is_flapping(*v), group.host.liveness.down_for(*v)))?;
    let mut voters: BTreeSet<NodeId> = voters.iter().copied().filter(|v| *v != victim).collect();
    let zone = group.zone_of(victim);
    let standby = group.choose_across_zones(&group.ready(Vacancy::Replaced), &voters, 1, Some(&zone)).pop_first()?;
    voters.insert(standby);
    let learners = learners.iter().copied().filter(|l| *l != standby).collect();
    let gone = format_duration(group.host.liveness.down_for(victim).unwrap_or_default());
    let (standby, victim) = (group.name_of(standby), group.name_of(victim));
    let reason = urgent_after.map_or(String::new(), |_| format!(", {URGENT_REASON}"));
    let why = format!("{standby} gets the vote of {victim}, which has been gone for {gone}{reason}");
    group.is_healthy_majority(&voters).then_some(Step::Change { voters, learners, why })
}

/// Removes a dead voter that no learner can replace, if the settings allow it. `removed` is the time of the last such
/// removal, on the clock of the member health tracker (`host.liveness`).
pub(super) fn shrink(group: &Group<'_>, removed: &mut Option<Duration>) -> Option<Step> {
    let dead_after = Duration::from_millis(group.settings(group.host).remove_after_ms);
    if dead_after.is_zero() && !mutant!(RemovedUnreplaced) {
        return None;
    }
    let Configuration { voters, learners, .. } = &group.status().configuration;
    // Consider only members that gossip knows, because gossip can list only those as failed. A member that is unknown
    // to gossip has not necessarily failed.
    let mut known = voters.iter().copied().filter(|v| group.host.members.member(*v).is_some());
    let victim = known.find(|v| group.why_not_dead(*v, dead_after).is_none())?;
    let rest: BTreeSet<NodeId> = voters.iter().copied().filter(|v| *v != victim).collect();
    let responsive = rest.iter().filter(|v| group.is_responsive(**v)).count();
    let is_safe = rest.len() >= group.settings(group.host).voters_min as usize && responsive > rest.len() / 2 + 1;
    let is_due = group.host.liveness.since(removed.unwrap_or(group.leading.watched_from)) >= REMOVAL_INTERVAL;
    if !(is_safe && is_due || mutant!(RemovedUnreplaced)) {
        return None;
    }
    *removed = Some(group.host.liveness.clock());
    let gone = format_duration(group.host.liveness.down_for(victim).unwrap_or_default());
    let name = group.name_of(victim);
    let why =
        format!("removing {name}, which has been gone for {gone}; no agent can replace it (setting remove_after)");
    Some(Step::Change { voters: rest, learners: learners.clone(), why })
}
