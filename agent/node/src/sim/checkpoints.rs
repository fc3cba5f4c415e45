//! Saves checkpoints to the simulated disk as the server's checkpoint thread does, and compares them with a replay of
//! the log.
//! The checks do not trust the node. They determine durability from the observed fsyncs, and compute the expected state
//! from the log.

use super::event::LogEvent;
use super::invariant::Invariant;
use super::logs::LogName;
use super::plan::{MS, letter};
use super::world::World;
use crate::checkpoint::Checkpoint;
use crate::node::StorageInput;

/// The minimum and maximum delay before a requested save starts, in microseconds.
const SAVE_US: (u64, u64) = (MS, 30 * MS);

impl World {
    /// Schedules a node's checkpoint save. Checks that the checkpoint matches the log and that its entries are durable
    /// on this disk.
    pub(super) fn checkpoint(&mut self, machine: usize, log: LogName, checkpoint: Box<Checkpoint>) {
        let (index, chain) = (checkpoint.index().0, checkpoint.last.chain);
        let name = log.on(machine);
        // The checker models only the logs of this cluster.
        let is_modelled = !self.machines[machine].foreign;
        if is_modelled {
            self.check_log(log, |checker, _| checker.check_deletions_of(&checkpoint));
        }
        let Some((stored, open)) = self.machines[machine].replica_mut(log) else { return };
        if !stored.durable.holds(index, chain) {
            let held = stored.durable.log.len();
            let what = format!("{name} saves a checkpoint at entry {index}, but only {held} entries are on its disk");
            self.checker.report_violation(Invariant::CheckpointDurable, what);
        }
        let (delay_us, at) = (self.streams.timing[machine].between(SAVE_US.0, SAVE_US.1), self.at);
        #[cfg(test)]
        let delay_us = self.checkpoint_duration_us.unwrap_or(delay_us);
        open.replayed.advance(&open.entries, index);
        if let Some(part) = open.replayed.differs(&checkpoint) {
            let what = format!("{name} saves a checkpoint at entry {index} that differs from a replay in {part}");
            self.checker.report_violation(Invariant::CheckpointTrue, what);
        }
        if is_modelled && log == LogName::Main {
            self.checker.check_pins_of(letter(machine), &checkpoint);
        }
        if open.saving.replace(checkpoint).is_some() {
            self.checker.report_violation(Invariant::NoCrash, format!("{name} saves two checkpoints at once"));
        }
        self.push_to_log(at + delay_us, machine, log, LogEvent::SaveCheckpoint);
    }

    /// Writes the pending checkpoint to disk.
    pub(super) fn save_checkpoint(&mut self, machine: usize, log: LogName) {
        let Some((_, open)) = self.machines[machine].replica_mut(log) else { return };
        let Some(checkpoint) = open.saving.take() else { return };
        let index = checkpoint.index();
        let result = open.store.save(&checkpoint);
        let name = log.on(machine);
        match &result {
            Ok(written) => {
                self.counters.count("checkpoints saved");
                self.log(format_args!("{name} saved a checkpoint at entry {index}, {} bytes", written.bytes));
            }
            Err(_) if self.pending_power_loss.contains_key(&machine) => {
                let down_us = self.pending_power_loss.remove(&machine).unwrap_or_default();
                self.log(format_args!("{name} loses power while saving a checkpoint at entry {index}"));
                self.counters.count("torn in a checkpoint");
                return self.power_off(machine, down_us);
            }
            Err(error) if self.machines[machine].had_disk_fault() => {
                self.counters.count("checkpoints not saved");
                self.log(format_args!("{name}: {error}"));
            }
            Err(error) => {
                let what = format!("{name} failed to save a checkpoint although no fault was injected: {error}");
                self.checker.report_violation(Invariant::NoCrash, what);
            }
        }
        self.feed_log(
            machine,
            log,
            StorageInput::Checkpointed { index, result: result.map_err(|error| error.to_string()) },
        );
    }

    /// Counts the checkpoints that were loaded or skipped when `log` was opened.
    pub(super) fn count_checkpoint_recovery(&mut self, machine: usize, log: LogName) {
        let Some((_, open)) = self.machines[machine].replica(log) else { return };
        let (at, passed_over) = (open.resumed_at, open.skipped_checkpoints as u64);
        self.counters.add("checkpoints passed over", passed_over);
        if at > 0 {
            self.counters.count("starts from a checkpoint");
        }
    }
}
