//! Checks a leader's changes to the Raft configuration and to the feature level (cluster-wide format version). The
//! checks run when the leader issues the write.
//!
//! The checks do not trust any node. A voter counts as responsive or dead based only on the messages that reached the
//! leader.

use super::super::invariant::Invariant;
use super::super::logs::LogName;
use super::super::machine::Machine;
use super::super::replay::configuration;
use super::InvariantChecker;
use crate::machine::registry::{Command, Registry};
use crate::machine::settings::{REPLACE_URGENT_AFTER_MS_DEFAULT, Settings};
use crate::node::Bootstrap;
use quorate_protocol::codec;
use quorate_raft::wal::{Entry, EntryKind};
use quorate_raft::{Configuration, NodeId};
use std::collections::BTreeSet;
use std::time::Duration;

impl InvariantChecker {
    /// Checks that a quorum of the voters in a new Raft configuration has responded recently, and that the
    /// configuration removes no voter that may be alive.
    pub(super) fn check_safe_quorum(&mut self, by: usize, machines: &[Machine], entry: &Entry, at: u64) {
        let (machine, index) = (&machines[by], entry.header().index.0);
        let (Some(process), Some((stored, open))) = (&machine.process, machine.replica(self.log)) else { return };
        let Some((_, before)) = stored.configurations.range(..index).next_back() else { return };
        let Some(next) = configuration(entry) else { return };
        // Skip two kinds of entries. An entry that ends a joint configuration only completes a change, and that change
        // was checked when it began. A checkpoint marker (an entry at which members save a checkpoint) repeats the
        // current configuration unchanged.
        if !before.outgoing.is_empty() || next == *before {
            return;
        }
        let now = process.clock.read(at);
        let last = |v: &NodeId| self.elections.last_received_from((by, process.run_id), *v);
        let window = quorate_raft::Options::default().election_timeout_max;
        // A process can be paused within a tick, between a response and the write that relies on it.
        let began = process.tick_began_at;
        let is_recent = |v: &&NodeId| **v == machine.node || last(v).is_some_and(|last| began.since(last) <= window);
        let answered = next.voters.iter().filter(is_recent).count();
        let (name, voters) = (&machine.name, next.voters.len());
        let known = registry_of(&open.entries);
        let is_impaired = |v: &NodeId| {
            self.is_draining(*v)
                || known.is_draining(*v)
                || machines.iter().any(|m| m.node == *v && (m.corrupted || m.had_disk_fault()))
        };
        let working = before.voters.iter().filter(is_recent).filter(|v| !is_impaired(v)).count();
        let replace_after = self.replacement_delay(&known, working <= before.voters.len() / 2 + 1);
        let excused = |v: &NodeId| known.has_departed(*v) || known.superseded_by(*v).is_some();
        let lost =
            before.voters.iter().filter(|v| !next.voters.contains(v) && !next.learners.contains(v) && !excused(v));
        let shrinks = voters < before.voters.len();
        let wrong = lost.copied().find(|v| shrinks || last(v).is_some_and(|last| now.since(last) < replace_after));
        let heard = wrong.and_then(|v| last(&v)).map(|last| now.since(last));
        self.check(answered > voters / 2, Invariant::SafeQuorum, || {
            format!("{name} writes entry {index} with {voters} voters, of which only {answered} responded recently")
        });
        // A shard also removes healthy voters, which `check_move` verifies.
        self.check(wrong.is_none() || self.log != LogName::Main, Invariant::SafeQuorum, || {
            format!(
                "entry {index} of {name} removes voter {wrong:?}, last heard from {heard:?} ago, and leaves {voters} voters"
            )
        });
    }

    /// Returns how long a voter must be silent before it is replaced. `is_urgent` is whether one more failure would stop
    /// the log. `known` is from the leader's log, because the leader can act on an entry before its commit is observed.
    fn replacement_delay(&self, known: &Registry, is_urgent: bool) -> Duration {
        let usual = known.settings().or(self.settings.as_ref()).map_or(self.replace_after, |s| s.replace_after());
        let urgent = known.replace_urgent_after_ms.map(Duration::from_millis).or(self.replace_urgent_after);
        let urgent = urgent.unwrap_or(Duration::from_millis(REPLACE_URGENT_AFTER_MS_DEFAULT));
        if is_urgent && usual == Settings::default().replace_after() { urgent.min(usual) } else { usual }
    }

    /// Checks that the feature level (cluster-wide format version) is raised only to a level that every member's
    /// software supports.
    pub(super) fn check_level_raise(&mut self, by: usize, machines: &[Machine], entry: &Entry) {
        let Ok(Command::RaiseLevel { level }) = codec::decode(&entry.payload(), "registry") else { return };
        let index = entry.header().index.0;
        let Some(stored) = machines[by].stored(self.log) else { return };
        let Some((_, active)) = stored.configurations.range(..index).next_back() else { return };
        let members = active.members();
        let of_group = machines.iter().filter(|m| m.is_participant() && members.contains(&m.node));
        let unsupported: Vec<&str> =
            of_group.filter(|m| m.feature_level < level).map(|m| m.name.as_str()).collect::<Vec<_>>();
        self.check(unsupported.is_empty(), Invariant::LevelForAll, || {
            format!(
                "entry {index} raises the feature level to {level}, which {} cannot support",
                unsupported.join(", ")
            )
        });
    }

    /// Whether `node` may be removed from the Raft group: it left, lost its disk, was a dead voter that was replaced,
    /// or was a learner that was replaced.
    pub(super) fn may_be_removed(&self, node: NodeId, before: &Configuration, next: &Configuration) -> bool {
        let replaced = before.outgoing.contains(&node) && before.voters.len() >= before.outgoing.len();
        let others: BTreeSet<&NodeId> = next.learners.difference(&before.learners).collect();
        let yielded = before.learners.contains(&node) && !others.is_empty();
        let excused = self.departed.contains(&node) || self.superseded.contains(&node);
        excused || replaced || yielded
    }

    /// Checks a leader's new entry, if that entry changes the Raft configuration or the member registry. The registry
    /// also records the feature level (cluster-wide format version).
    pub(super) fn check_membership_entry(&mut self, by: usize, machines: &[Machine], entry: &Entry, at: u64) {
        match entry.header().kind {
            EntryKind::Configuration => self.check_safe_quorum(by, machines, entry, at),
            EntryKind::Registry => self.check_level_raise(by, machines, entry),
            EntryKind::Normal | EntryKind::Noop | EntryKind::Founding => {}
        }
    }
}

/// Builds the member registry from all entries of `log`, committed or not. A leader bases its membership decisions on
/// this state.
fn registry_of(log: &[Entry]) -> Registry {
    let mut registry = Registry::default();
    for entry in log {
        match entry.header().kind {
            EntryKind::Registry => {
                if let Ok(command) = codec::decode(&entry.payload(), "registry") {
                    registry.command(command);
                }
            }
            EntryKind::Founding => {
                if let Ok(bootstrap_entry) = codec::decode::<Bootstrap>(&entry.payload(), "bootstrap entry") {
                    bootstrap_entry.founders().cloned().for_each(|member| registry.command(Command::Register(member)));
                }
            }
            EntryKind::Normal | EntryKind::Noop | EntryKind::Configuration => {}
        }
    }
    registry
}
