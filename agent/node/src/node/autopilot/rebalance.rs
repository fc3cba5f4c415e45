//! Rules that improve a healthy Raft group. They move the voter role to agents with newer versions, and spread the
//! voters over more zones.
//!
//! No voter is replaced while any voter is unresponsive. A voter is also not replaced if a failure of its successor
//! would endanger the quorum.

use super::step::Step;
use crate::node::group::{Group, Vacancy};
use quorate_raft::{Configuration, NodeId};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// Replaces voters that run an older version with standby learners of the newest version, in a single change. The rule
/// waits until there is one such learner for each older voter. If the Raft group has no room for that many learners,
/// the rule waits until they fill all non-voter slots. An in-place upgrade does not need this rule, because an agent
/// remains a voter across a restart.
pub(super) fn upgrade(group: &Group<'_>) -> Option<Step> {
    let Configuration { voters, learners, .. } = &group.status().configuration;
    // A voter that reports no version cannot be compared, so it blocks the upgrade.
    let is_eligible = |v: &NodeId| group.is_healthy(*v) && group.parsed_version(*v).is_some();
    if !group.settings(group.host).upgrade || !voters.iter().all(is_eligible) {
        return None;
    }
    let mut ready = group.ready(Vacancy::Replaced);
    let newest = ready.iter().filter_map(|l| group.parsed_version(*l)).max()?;
    ready.retain(|l| group.parsed_version(*l) == Some(newest));
    let is_older = |v: &NodeId| group.parsed_version(*v) < Some(newest) && group.may_demote(*v);
    let mut older: Vec<NodeId> = voters.iter().copied().filter(is_older).collect();
    let enough = older.len().min(group.host.options.replicas_max.saturating_sub(voters.len()));
    if older.is_empty() || ready.len() < enough.max(1) {
        return None;
    }
    // The leader is replaced last. It transfers leadership once a majority of voters runs the newer version.
    older.sort_by_key(|v| (*v == group.host.me, Reverse(group.is_flapping(*v)), group.parsed_version(*v), *v));
    older.truncate(ready.len());
    let victims: BTreeSet<NodeId> = older.into_iter().filter(|v| *v != group.host.me).collect();
    let rest = voters.difference(&victims).copied().collect();
    let standbys = group.choose_across_zones(&ready, &rest, victims.len(), None);
    if victims.is_empty() || standbys.len() != victims.len() {
        return None;
    }
    let version = standbys.first().map(|n| group.host.version_of(*n)).unwrap_or_default();
    let (new, old) = (group.names_of(&standbys).join(", "), group.names_of(&victims).join(", "));
    let why = format!("{new} of version {version} replace {old} as voters");
    if_safe(group, Step::swap((voters, learners), &victims, &standbys, why))
}

/// Returns the voters that run a newer version than this leader, if they form a majority. One of them should then take
/// over leadership.
pub(super) fn newer_majority(group: &Group<'_>) -> Option<BTreeSet<NodeId>> {
    let voters = &group.status().configuration.voters;
    let own = group.parsed_version(group.host.me)?;
    let newer: BTreeSet<NodeId> = voters.iter().copied().filter(|v| group.parsed_version(*v) > Some(own)).collect();
    (group.settings(group.host).upgrade && newer.len() > voters.len() / 2).then_some(newer)
}

/// Balances the voters across zones. Replaces one voter from the zone with the most voters by a learner from another
/// zone. The learner's zone must have at least two voters fewer.
pub(super) fn zones(group: &Group<'_>) -> Option<Step> {
    let Configuration { voters, learners, .. } = &group.status().configuration;
    let zones = group.zones(voters);
    let all_healthy = voters.iter().all(|v| group.is_healthy(*v));
    // If no member has a zone, there is nothing to balance.
    if !all_healthy || zones.keys().chain(group.zones(learners).keys()).all(Option::is_none) {
        return None;
    }
    let voters_in_zone = |node: &NodeId| zones.get(&group.zone_of(*node)).copied().unwrap_or(0);
    let standby = group.choose_across_zones(&group.ready(Vacancy::Replaced), voters, 1, None).pop_first()?;
    // Never replace a voter with a learner that runs an older version.
    let is_newer =
        |v: &NodeId| group.settings(group.host).upgrade && group.parsed_version(standby) < group.parsed_version(*v);
    let may_lose = |v: &NodeId| *v != group.host.me && group.may_demote(*v) && !is_newer(v);
    let victims = voters.iter().copied().filter(may_lose);
    let victim = victims.max_by_key(|v| (voters_in_zone(v), group.is_flapping(*v), *v))?;
    if voters_in_zone(&victim) < voters_in_zone(&standby) + 2 {
        return None;
    }
    let describe = |node: NodeId| {
        let zone = group.zone_of(node).map_or_else(|| "none".into(), |zone| quorate_protocol::limits::printable(&zone));
        (group.name_of(node), zone)
    };
    let ((new, to), (old, from)) = (describe(standby), describe(victim));
    let why =
        format!("{new} (zone {to}) gets the vote of {old} (zone {from}, which has {} voters)", voters_in_zone(&victim));
    if_safe(group, Step::swap((voters, learners), &[victim].into(), &[standby].into(), why))
}

fn if_safe(group: &Group<'_>, step: Step) -> Option<Step> {
    let Step::Change { voters, .. } = &step else { return Some(step) };
    (group.is_healthy_majority(voters) && group.tolerates_new_voter_failure(voters)).then_some(step)
}
