//! A model of users' state machines and pins, which shares no logic with the agents' implementation.

use quorate_protocol::api::pins::{MachineStart, PinCommand};
use std::collections::{BTreeMap, BTreeSet};

/// One machine of the model.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::sim) struct ModelRow {
    pub(in crate::sim) id: u64,
    pub(in crate::sim) pin: u64,
    pub(in crate::sim) is_diverged: bool,
    commands: u64,
    accepted_before: u64,
}

/// The machines and pins after the committed entries.
#[derive(Debug, Default)]
pub(in crate::sim) struct PinModel {
    pub(super) machines: BTreeMap<String, ModelRow>,
    pub(super) named: BTreeMap<String, u64>,
    /// The streams that have their own policy.
    pub(super) policies: BTreeSet<String>,
    /// The record count of each stream whose name has a slash, and its last offset if the agents know it.
    streams: BTreeMap<String, (u64, Option<u64>)>,
}

impl PinModel {
    pub(in crate::sim) fn machine(&self, name: &str) -> Option<&ModelRow> {
        self.machines.get(name)
    }

    pub(in crate::sim) fn is_pinned(&self, name: &str) -> bool {
        self.named.contains_key(name)
    }

    /// Returns the number of records that were ever appended to a machine's stream.
    pub(in crate::sim) fn count(&self, stream: &str) -> u64 {
        self.streams.get(stream).map_or(0, |(count, _)| *count)
    }

    /// Returns a stream of the machine `name` that has its own policy.
    pub(in crate::sim) fn policy_of(&self, name: &str) -> Option<String> {
        self.policies.iter().find(|stream| stream.rsplit_once('/').is_some_and(|(own, _)| own == name)).cloned()
    }

    pub(super) fn lowest(&self) -> u64 {
        self.machines.values().map(|row| row.pin).chain(self.named.values().copied()).min().unwrap_or(u64::MAX)
    }

    pub(super) fn count_record(&mut self, stream: &str, offset: Option<u64>) {
        self.streams.insert(stream.into(), (self.count(stream) + 1, offset));
    }

    /// Applies the header of a snapshot's last record, which is at `offset`. Returns whether the snapshot counts.
    pub(super) fn snapshot(&mut self, name: &str, header: &str, offset: u64) -> bool {
        let fields: Result<Vec<u64>, _> = header.split('.').map(|field| u64::from_str_radix(field, 16)).collect();
        let (Some(row), Ok(&[id, _, resume, commands, _, _, _, _, _])) =
            (self.machines.get_mut(name), fields.as_deref())
        else {
            return false;
        };
        let counts =
            id == row.id && !row.is_diverged && row.pin <= resume && resume <= offset && row.commands <= commands;
        if counts {
            (row.pin, row.commands) = (resume, commands);
        }
        counts
    }

    /// Executes a command in a log whose readable offsets are `first..next`.
    pub(super) fn execute(&mut self, command: PinCommand, first: u64, next: u64) {
        match command {
            PinCommand::Create { name, id, start, .. } => {
                if let Some(pin) = self.start_of(&name, start, first, next).filter(|_| self.policy_of(&name).is_none())
                {
                    self.machines.entry(name).or_insert(ModelRow { id, pin, ..ModelRow::default() });
                }
            }
            PinCommand::Report { name, id, offset, .. } => {
                if let Some(row) = self.machines.get_mut(&name) {
                    row.is_diverged |= row.id == id && (row.accepted_before..=next).contains(&offset);
                }
            }
            PinCommand::Accept { name } => {
                if let Some(row) = self.machines.get_mut(&name) {
                    (row.is_diverged, row.accepted_before) = (false, next);
                }
            }
            PinCommand::Drop { name, id } => self.machines.retain(|own, row| (own, row.id) != (&name, id)),
            PinCommand::Pin { name, offset } if (first..=next).contains(&offset) => {
                self.named.insert(name, offset);
            }
            PinCommand::Unpin { name } => self.named.retain(|own, _| *own != name),
            PinCommand::Pin { .. }
            | PinCommand::RequestSnapshot { .. }
            | PinCommand::ReportStop { .. }
            | PinCommand::ClearStop { .. } => {}
        }
    }

    fn start_of(&self, name: &str, start: MachineStart, first: u64, next: u64) -> Option<u64> {
        let is_used = self.count(&format!("{name}/events")) + self.count(&format!("{name}/snapshots")) > 0;
        match (start, self.streams.get(&format!("{name}/commands"))) {
            (MachineStart::First { .. }, _) if is_used => None,
            (MachineStart::First { offset }, Some((_, last))) => {
                (first..last.map_or(next, |last| last + 1)).contains(&offset).then_some(offset)
            }
            (MachineStart::First { .. }, None) | (MachineStart::End, _) => Some(next),
        }
    }
}
