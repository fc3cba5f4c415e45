//! Rules for feature levels (cluster-wide format versions). The rules detect a binary that is too old for its log, and
//! members that prevent the log's level from being raised. They compare the feature levels that agents advertise, never
//! the release numbers.

use super::case::CaseView;
use super::humanize::list;
use super::{Cause, Finding};
use crate::diagnostics::AgentDiagnostics;
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn check(view: &CaseView<'_>, out: &mut Vec<Finding>) {
    for diagnostics in view.in_same_log().filter(|diagnostics| is_too_old(diagnostics)) {
        out.push(too_old(view, diagnostics));
    }
    check_level_held_back(view, out);
}

/// Returns whether the log's feature level (cluster-wide format version) is higher than the agent supports.
pub(super) fn is_too_old(diagnostics: &AgentDiagnostics) -> bool {
    diagnostics.level.supports > 0 && diagnostics.level.log > diagnostics.level.supports
}

fn too_old(view: &CaseView<'_>, diagnostics: &AgentDiagnostics) -> Finding {
    let (name, level) = (&diagnostics.name, &diagnostics.level);
    let finding =
        Finding::new(Cause::ProgramTooOld, name.clone(), format!("the program of {name} is too old for the log"))
            .evidence(format!(
                "the log is at feature level {}, but {} runs version {}, which supports only level {}",
                level.log,
                view.subject(diagnostics),
                diagnostics.version,
                level.supports
            ))
            .explains(diagnostics.node);
    add_upgrade_steps(diagnostics.raft.machine.iter().cloned().fold(finding, Finding::evidence))
}

/// Adds the steps for upgrading an outdated binary to `finding`.
pub(super) fn add_upgrade_steps(finding: Finding) -> Finding {
    finding
        .next("compare versions and feature levels: `quorate status` shows those of one agent, `quorate autopilot state` those of all members")
        .next("install the program of the others, and start the agent with the same data directory and without `feature_level_max`: it continues where it stopped")
}

/// Reports members that block a higher feature level (cluster-wide format version). The level is raised only once all
/// members support the higher one.
fn check_level_held_back(view: &CaseView<'_>, out: &mut Vec<Finding>) {
    // Consider only agents that know a leader, because only a leader raises the feature level (cluster-wide format
    // version). Also, an agent does not know the log's level until it has applied an entry.
    let has_leader = |diagnostics: &&AgentDiagnostics| diagnostics.raft.leader.is_some() && diagnostics.raft.member;
    if view.is_leaderless() {
        return;
    }
    let level = view.in_same_log().filter(has_leader).map(|diagnostics| diagnostics.level.log).max();
    let Some(level) = level.filter(|level| *level > 0) else { return };
    let mut supports: BTreeMap<u64, u32> = BTreeMap::new();
    for diagnostics in view.in_same_log() {
        let connected = diagnostics.members.iter().filter(|m| m.connected && is_same_log(view, m.log_id.as_deref()));
        for (node, supported) in connected.filter_map(|m| Some((m.node, m.supports?))) {
            supports.insert(node, supported);
        }
    }
    // The feature level that an agent reports for itself overrides the level that peers report for that agent.
    supports.extend(
        view.in_same_log()
            .filter(|f| f.level.supports > 0)
            .map(|diagnostics| (diagnostics.node, diagnostics.level.supports)),
    );
    let Some(newest) = supports.values().copied().max().filter(|newest| *newest > level) else { return };
    let named = |node: &u64| view.name_of(*node);
    let older: Vec<u64> = supports.iter().filter(|(_, own)| **own <= level).map(|(node, _)| *node).collect();
    let group: BTreeSet<u64> =
        view.in_same_log().flat_map(|f| f.raft.voters.iter().chain(&f.raft.learners)).copied().collect();
    let silent: Vec<String> = group.iter().filter(|node| !supports.contains_key(node)).map(named).collect();
    if older.is_empty() && silent.is_empty() {
        return;
    }
    let newer: Vec<String> = supports.iter().filter(|(_, own)| **own > level).map(|(node, _)| named(node)).collect();
    let title = format!("the log stays at feature level {level}, although some agents support level {newest}");
    let mut finding = Finding::new(Cause::LevelHeldBack, "level", title)
        .evidence(format!("agents that support a higher level: {}", list(&newer)));
    if !older.is_empty() {
        let names: Vec<String> = older.iter().map(named).collect();
        finding = finding.evidence(format!("agents that support only level {level}: {}", list(&names)));
        finding =
            finding.next(format!("upgrade {}: the level rises by itself when all agents support it", list(&names)));
        finding = finding.next("if an agent is upgraded already, start it without `feature_level_max`");
    }
    if !silent.is_empty() {
        finding = finding.evidence(format!("not connected, so their level is unknown: {}", list(&silent)));
        let names = list(&silent);
        finding =
            finding.next(format!("start {names}; for each of them whose disk is lost for good: `quorate remove NAME`"));
    }
    out.push(finding.next("see which level each agent supports: `quorate autopilot state`"));
}

/// Returns whether an agent with this log id belongs to the diagnosed log. An agent without a log counts too, because
/// it is about to join.
fn is_same_log(view: &CaseView<'_>, log: Option<&str>) -> bool {
    log.is_none() || view.log_id().is_none() || log == view.log_id()
}
