//! The autopilot rule that records in the member registry since when an agent outside the Raft group has been absent,
//! and drops the light agents that stay away.
//!
//! Gossip forgets a failed member when the agents restart. The record lets every later leader list it for the rest of
//! its time, and no longer.

use super::step::Step;
use crate::machine::absences::{Absence, AbsenceChanges};
use crate::machine::old_levels;
use crate::machine::registry::Command;
use crate::node::group::Group;
use quorate_raft::{Mono, NodeId, Wall, mutant};
use std::time::Duration;

/// The interval between checks. A mass failure therefore costs a few entries.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a new leader waits for an agent that gossip does not know. After a restart of all agents, most return sooner.
const RETURN_TIMEOUT: Duration = Duration::from_mins(1);
/// Maximum number of changes in one entry, which keeps it below 32 KiB.
const CHANGES_MAX: usize = 256;

/// The rule's state for the current term as leader.
#[derive(Debug, Default)]
pub(super) struct AbsenceRecorder {
    check_at: Mono,
    /// Whether this leader has seen the log at a feature level without absences.
    has_led_upgrade: bool,
}

impl AbsenceRecorder {
    /// Returns a step that records the agents that have become absent or have returned, or else drops light agents.
    pub(super) fn step(&mut self, group: &Group<'_>) -> Option<Step> {
        if group.now.mono < self.check_at {
            return None;
        }
        let (host, registry) = (group.host, &group.state.registry);
        self.check_at = group.now.mono.after(CHECK_INTERVAL);
        let mut changes = AbsenceChanges::default();
        for node in registry.nodes().map(|it| it.node).filter(|node| *node != host.me) {
            let (is_connected, is_alive) = (host.peers.is_up(node), host.members.is_alive(node));
            if registry.absences.get(node).is_some() {
                changes.returned.extend((is_connected && is_alive).then_some(node));
            } else if !is_connected && !is_alive && !group.is_in_configuration(node) {
                changes.absent.extend(self.absence_of(group, node));
            }
            if changes.absent.len() + changes.returned.len() == CHANGES_MAX {
                break;
            }
        }
        let why = match (&changes.absent[..], &changes.returned[..]) {
            ([], []) => return drop_light_agents(group),
            ([absence], []) => format!("recording that {} is absent", group.name_of(absence.node)),
            ([], [node]) => format!("recording that {} has returned", group.name_of(*node)),
            (absent, returned) => format!("recording {} absent and {} returned agents", absent.len(), returned.len()),
        };
        Some(Step::Registry(Command::RecordAbsences(changes), why))
    }

    /// Notes the feature level of the log. Must be called before the step that raises it.
    pub(super) fn observe_level(&mut self, level: u32) {
        self.has_led_upgrade |= !old_levels::tracks_absences(level);
    }

    /// Returns the record for an agent that is not running, or `None` if it is too early to say.
    fn absence_of(&self, group: &Group<'_>, node: NodeId) -> Option<Absence> {
        let (host, now) = (group.host, group.now);
        let addr = host.last_addr_of(node);
        let since = match host.members.member(node) {
            Some(member) => Some(Mono(member.since.0)),
            // An earlier release has registered the agent, and its gossip has dropped it at an unknown time.
            None if self.has_led_upgrade && addr.is_none() => None,
            None if group.leading.since.is_none_or(|(_, at)| now.mono.since(at) < RETURN_TIMEOUT) => return None,
            None => Some(group.counts.started_at()),
        };
        let age_us = |since: Mono| i64::try_from(now.mono.since(since).as_micros()).unwrap_or(i64::MAX);
        let since = since.map(|since| Wall(group.cluster_time(host, now).0.saturating_sub(age_us(since))));
        Some(Absence { node, since, addr: addr.map(|addr| addr.to_string()).unwrap_or_default() })
    }
}

/// Returns a step that drops the light agents that have been absent for as long as gossip lists a failed member.
fn drop_light_agents(group: &Group<'_>) -> Option<Step> {
    let (host, registry) = (group.host, &group.state.registry);
    let retention_us =
        if mutant!(LightAgentDroppedEarly) { 0 } else { host.options.membership.tombstone_timeout.as_micros() };
    // A time in the future comes from a wrong clock, and must not keep the agent registered until then.
    let is_old = |since: Wall| u128::from(group.cluster_time(host, group.now).0.abs_diff(since.0)) >= retention_us;
    let stays_away =
        |node: &NodeId| registry.absences.get(*node).is_some_and(|absence| absence.since.is_none_or(is_old));
    let light = registry.nodes().map(|it| it.node).filter(|node| registry.is_light(*node) && !host.peers.is_up(*node));
    let nodes: Vec<NodeId> = light.filter(stays_away).take(CHANGES_MAX).collect();
    let why = match nodes[..] {
        [] => return None,
        [node] => format!("dropping the absent light agent {}", group.name_of(node)),
        _ => format!("dropping {} absent light agents", nodes.len()),
    };
    Some(Step::Registry(Command::DropLight(nodes), why))
}
