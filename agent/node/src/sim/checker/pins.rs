//! Applies the committed entries to the model of machines and pins, and checks reserved streams and checkpoints.

use super::InvariantChecker;
use super::pin_model::PinModel;
use super::pin_observations::{PinObservations, Summary};
use crate::checkpoint::Checkpoint;
use crate::machine::internal_command::{self, InternalCommand, StreamRetention};
use crate::machine::old_levels;
use crate::sim::invariant::Invariant;
use crate::sim::pin_request::MachineId;
use crate::sim::replay::pin_commands;
use quorate_protocol::api::pins::SnapshotInfo;
use quorate_protocol::record::Record;
use quorate_raft::Wall;
use quorate_raft::wal::Entry;

impl InvariantChecker {
    /// Returns the machines and pins according to the committed entries.
    pub(in crate::sim) fn pins(&self) -> &PinModel {
        &self.pins.model
    }

    /// Returns the names and values of the counters of snapshots and trims.
    pub(in crate::sim) fn pin_counts(&self) -> [(&'static str, u64); 3] {
        [
            ("machine snapshots", self.pins.snapshots),
            ("machine snapshots ignored", self.pins.snapshots_ignored),
            ("trims overtaken by a pin", self.pins.trims_clamped),
        ]
    }

    /// Records that `value` may be appended only while `machine` exists.
    pub(in crate::sim) fn on_replica_append(&mut self, value: u64, machine: MachineId) {
        self.pins.replica_values.insert(value, machine);
    }

    /// Checks a committed record, which has the value `value`.
    pub(super) fn check_machine_record(&mut self, offset: u64, value: u64, record: &Record) {
        let Some((name, suffix)) = record.stream.rsplit_once('/') else { return };
        let owner = self.pins.model.machine(name).filter(|_| suffix != "commands").map(|row| (name, row.id));
        let writer = self.pins.replica_values.get(&value).copied();
        self.check(writer == owner, Invariant::ReservedStreams, || {
            format!("the record at {offset} comes from {writer:?}, but {} belongs to {owner:?}", record.stream)
        });
        let tracks_last_offsets = self.level().is_some_and(|(level, _)| old_levels::has_stream_statistics(level));
        self.pins.model.count_record(&record.stream, tracks_last_offsets.then_some(offset));
        if let Some((_, header)) = record.headers.iter().find(|(header, _)| header == SnapshotInfo::HEADER) {
            let counts = suffix == "snapshots" && self.pins.model.snapshot(name, header, offset);
            *(if counts { &mut self.pins.snapshots } else { &mut self.pins.snapshots_ignored }) += 1;
        }
    }

    /// Checks a committed entry of internal commands. Another check reports one that does not decode.
    pub(super) fn check_pin_commands(&mut self, entry: &Entry) {
        for command in internal_command::decode(&entry.payload()).unwrap_or_default().1 {
            let InternalCommand::Stream(StreamRetention { stream, policy }) = command else { continue };
            let owner = stream.rsplit_once('/').and_then(|(name, _)| self.pins.model.machine(name));
            self.check(policy.is_off() || owner.is_none(), Invariant::ReservedStreams, || {
                format!("entry {} sets a policy for {stream}, which belongs to a machine", entry.header().index)
            });
            self.pins.model.policies.remove(&stream);
            self.pins.model.policies.extend((!policy.is_off()).then_some(stream));
        }
        for (_, command) in pin_commands(entry).unwrap_or_default() {
            self.pins.model.execute(command, self.retention.first, entry.header().next_offset());
        }
    }

    /// Records the model's state after the entry at `index`.
    pub(super) fn record_pins(&mut self, index: u64) {
        let PinObservations { model, history, .. } = &mut self.pins;
        let machines = model.machines.iter().map(|(name, row)| ((name.clone(), row.id), (row.pin, row.is_diverged)));
        let summary = Summary { first: self.retention.first, machines: machines.collect(), named: model.named.clone() };
        if history.last_key_value().is_none_or(|(_, last)| *last != summary) {
            history.insert(index, summary);
        }
    }

    /// Compares the first offset and the pins in a checkpoint of the agent `name` with the model.
    pub(in crate::sim) fn check_pins_of(&mut self, name: char, checkpoint: &Checkpoint) {
        let (index, state) = (checkpoint.index().0, &checkpoint.state);
        let view = state.view(Wall(0), 0);
        let machines = state.pins.machines(&view, "").map(|it| ((it.name, it.id), (it.pin, it.divergence.is_some())));
        let named = state.pins.named(&view, "").map(|pin| (pin.name, pin.offset));
        let actual = Summary { first: state.keep.first(), machines: machines.collect(), named: named.collect() };
        let Some((_, expected)) = self.pins.history.range(..=index).next_back() else { return };
        if index > self.committed_len() || actual == *expected {
            return;
        }
        let is_behind = |(id, (pin, _)): (_, &(u64, bool))| actual.machines.get(id).is_some_and(|(own, _)| own < pin);
        let invariant = match actual.first > expected.first {
            true => Invariant::PinHolds,
            false if expected.machines.iter().any(is_behind) => Invariant::PinAdvances,
            false => Invariant::CheckpointTrue,
        };
        self.report_violation(invariant, format!("at entry {index}, {name} has {actual:?} instead of {expected:?}"));
    }
}
