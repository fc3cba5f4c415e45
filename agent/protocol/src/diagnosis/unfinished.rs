//! Rules for unfinished operations: a drain that was never undone, operator settings that block voter changes, and a
//! leave that was announced but not committed. A rule reports an operation only after its usual duration has passed, so
//! work in progress is not reported.

use super::case::CaseView;
use super::humanize::{count, format_duration, list};
use super::{Cause, Finding, Severity};
use crate::diagnostics::AgentDiagnostics;
use std::collections::{BTreeMap, BTreeSet};

/// If a drained agent restarts and stays drained for this many milliseconds, the diagnosis reports the drain. A step of
/// a rolling restart takes only a small fraction of this time.
const RESTARTED_GRACE_MS: u64 = 30_000;
/// If a running agent has been drained for this many milliseconds, the diagnosis assumes that the operator forgot to
/// undo the drain. The value equals the default time for which a dead voter remains a voter.
const DRAIN_GRACE_MS: u64 = 600_000;
/// Maximum difference between the times at which two agents learn of a drain, in milliseconds.
const DRAIN_SKEW_MS: u64 = 1_000;
/// How long a member may still appear in the Raft group after announcing its leave in gossip, in milliseconds. After
/// that, the diagnosis reports the member. A leaving agent is removed from the Raft group first and announces the leave
/// afterwards. This period therefore only has to cover the delay until an agent sees the removal in the log.
const LEAVE_GRACE_MS: u64 = 10_000;

pub(super) fn check(view: &CaseView<'_>, out: &mut Vec<Finding>) {
    check_drains(view, out);
    check_uncommitted_leaves(view, out);
    check_autopilot_blocked(view, out);
}

/// Returns whether `node` is known to be running.
fn is_running(view: &CaseView<'_>, node: u64) -> bool {
    view.facts_of(node).is_some() || view.reports_about(node).any(|(_, member)| member.connected)
}

fn check_drains(view: &CaseView<'_>, out: &mut Vec<Finding>) {
    // For each drained node, use the longest drain duration that any agent reports. An agent that started after the
    // drain began reports a duration that is too short.
    let mut known: BTreeMap<u64, u64> = BTreeMap::new();
    for (node, ms) in view.in_same_log().flat_map(|diagnostics| diagnostics.registry.draining.iter().copied()) {
        let longest = known.entry(node).or_default();
        *longest = (*longest).max(ms);
    }
    // A lagging agent may not have applied the end of a drain yet, so use the agent that has applied the most entries.
    let newest = view.in_same_log().max_by_key(|diagnostics| diagnostics.raft.applied);
    let is_still_draining = |node: u64| {
        newest.is_some_and(|diagnostics| diagnostics.registry.draining.iter().any(|(other, _)| *other == node))
    };
    for (node, ms) in known.into_iter().filter(|(node, _)| is_still_draining(*node) && is_running(view, *node)) {
        let up = view.facts_of(node).map(|diagnostics| diagnostics.up_ms);
        let restarted_ms = up.filter(|up| *up >= RESTARTED_GRACE_MS && up.saturating_add(DRAIN_SKEW_MS) < ms);
        if restarted_ms.is_none() && ms < DRAIN_GRACE_MS {
            continue;
        }
        let name = view.name_of(node);
        let evidence = match restarted_ms {
            Some(up) => format!(
                "it was drained at least {} ago, and was started again {} ago",
                format_duration(ms),
                format_duration(up)
            ),
            None => format!("it has been drained for {} or longer, and runs", format_duration(ms)),
        };
        out.push(
            Finding::new(Cause::DrainLeft, name.clone(), format!("{name} runs but is still drained"))
                .evidence(evidence)
                .evidence("it serves no clients, leads only if no other voter can, and counts as down when you drain another agent")
                .next(format!("if the work on its machine is finished: `quorate drain --undo {name}`")),
        );
    }
}

/// Reports members that announced a leave in gossip but are still in the Raft configuration.
fn check_uncommitted_leaves(view: &CaseView<'_>, out: &mut Vec<Finding>) {
    for diagnostics in view.in_same_log() {
        for member in
            diagnostics.members.iter().filter(|m| m.state == "left" && !m.connected && m.since_ms > LEAVE_GRACE_MS)
        {
            let votes = diagnostics.raft.voters.contains(&member.node);
            if !votes && !diagnostics.raft.learners.contains(&member.node) {
                continue;
            }
            let (name, role) = (&member.name, if votes { "voter" } else { "learner" });
            let title = format!("{name} announced that it leaves, but is still a {role}");
            let severity = if view.is_leaderless() { Severity::Critical } else { Severity::Error };
            out.push(
                Finding::new(Cause::LeftInGossip, name.clone(), title)
                    .severity(severity)
                    .evidence(format!(
                        "{} learned {} ago that it leaves, but the log does not say that it was removed",
                        view.subject(diagnostics),
                        format_duration(member.since_ms)
                    ))
                    .explains(member.node)
                    .next(format!(
                        "if it should stay: start it again with its data directory, then check `quorate members {name}`"
                    ))
                    .next(format!("if it should go: `quorate remove {name}`, which needs a leader, and refuses if that is not safe")),
            );
        }
    }
}

/// Reports operator settings that keep the autopilot from adding voters, or from replacing voters with agents that run
/// a newer version.
fn check_autopilot_blocked(view: &CaseView<'_>, out: &mut Vec<Finding>) {
    let Some(diagnostics) = view
        .known_leader()
        .map(|(diagnostics, _)| diagnostics)
        .filter(|diagnostics| diagnostics.raft.outgoing.is_empty())
    else {
        return;
    };
    check_demoted_learners(view, diagnostics, out);
    check_disabled_upgrades(view, diagnostics, out);
}

fn check_demoted_learners(view: &CaseView<'_>, diagnostics: &AgentDiagnostics, out: &mut Vec<Finding>) {
    let pinned =
        |node: &u64| diagnostics.registry.pinned.iter().any(|(other, role)| other == node && role == "learner");
    let running: Vec<u64> = diagnostics.raft.learners.iter().copied().filter(|node| is_running(view, *node)).collect();
    let demoted: Vec<u64> = running.iter().copied().filter(pinned).collect();
    let target = usize::try_from(diagnostics.autopilot.voters_target).unwrap_or(usize::MAX);
    let voter_count = diagnostics.raft.voters.len();
    // The autopilot always aims for an odd number of voters.
    let odd = |agents: usize| {
        let most = agents.min(target);
        if most.is_multiple_of(2) { most.saturating_sub(1) } else { most }
    };
    let possible = odd(voter_count + running.len());
    if demoted.is_empty() || possible <= odd(voter_count + running.len() - demoted.len()).max(voter_count) {
        return;
    }
    let names: Vec<String> = demoted.iter().map(|node| view.name_of(*node)).collect();
    let title = format!(
        "the cluster has {}, and could have {possible}: `quorate demote` keeps agents from voting",
        count(voter_count as u64, "voter")
    );
    let mut finding = Finding::new(Cause::AutopilotHeld, "seats", title)
        .evidence(format!("running agents that `quorate demote` made learners: {}", list(&names)));
    for name in &names {
        finding = finding.next(format!("let the autopilot decide again: `quorate demote --undo {name}`"));
    }
    out.push(finding);
}

fn check_disabled_upgrades(view: &CaseView<'_>, diagnostics: &AgentDiagnostics, out: &mut Vec<Finding>) {
    if !diagnostics.autopilot.upgrade_off {
        return;
    }
    let mut versions: BTreeMap<u64, &str> = BTreeMap::new();
    versions.extend(diagnostics.members.iter().filter(|m| m.connected).map(|m| (m.node, m.version.as_str())));
    versions.insert(diagnostics.node, &diagnostics.version);
    let versions_of = |nodes: &[u64]| -> BTreeSet<Vec<u64>> {
        nodes
            .iter()
            .filter_map(|node| Some(version_numbers(versions.get(node)?)))
            .filter(|version| !version.is_empty())
            .collect()
    };
    let (voters, learners) = (versions_of(&diagnostics.raft.voters), versions_of(&diagnostics.raft.learners));
    let (Some(oldest), Some(newest)) = (voters.first(), learners.last()) else { return };
    if newest <= oldest {
        return;
    }
    let newer = |node: &&u64| versions.get(node).is_some_and(|version| version_numbers(version) > *oldest);
    let names: Vec<String> = diagnostics.raft.learners.iter().filter(newer).map(|node| view.name_of(*node)).collect();
    out.push(
        Finding::new(
            Cause::AutopilotHeld,
            "upgrade",
            "learners run a newer version than a voter, but may not take its vote",
        )
        .evidence(format!("the setting `upgrade` is off, and {} runs a newer version than a voter", list(&names)))
        .next("to allow it: `quorate autopilot config --set upgrade=on`"),
    );
}

/// Parses the leading numeric components of a version: `1.12.0-rc1` yields `[1, 12, 0]`.
fn version_numbers(version: &str) -> Vec<u64> {
    version.split('.').map_while(|part| part.split(['-', '+']).next()?.parse().ok()).collect()
}
