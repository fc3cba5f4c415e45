//! Executes the outputs that concern the storage of one log, as the server's disk threads do.

use super::event::{LogEvent, ProcessEvent};
use super::exit_reason::ExitReason;
use super::invariant::Invariant;
use super::logs::LogName;
use super::plan::{MS, letter};
use super::replay::configuration;
use super::world::World;
use crate::node::{Input, LogRef, Published, RepairFailed, StorageInput, StorageOutput};
use quorate_raft::PersistTicket;
use quorate_raft::wal::{self, Batch, Entry, Repaired, WriteBlocked};
use std::fmt::Debug;
use std::sync::Arc;

/// The delay before the disk thread retries a write, as in the server.
const RETRY_US: u64 = 200 * MS;

impl World {
    /// Returns the log to which the node has addressed `output`, and checks that it is open.
    pub(super) fn open_log(&mut self, machine: usize, log: LogRef, output: &dyn Debug) -> Option<LogName> {
        let LogRef::Shard(seed) = log else { return Some(LogName::Main) };
        let log = self.machines[machine].shard_with_seed(seed);
        let open = log.filter(|log| self.machines[machine].replica(*log).is_some());
        if open.is_none() {
            let what = format!("{} emits {output:?} for a shard that is not open", letter(machine));
            self.checker.report_violation(Invariant::NoCrash, what);
        }
        open
    }

    /// Executes an action on the storage of an open log.
    pub(super) fn storage_output(&mut self, machine: usize, log: LogName, output: StorageOutput) {
        let at = self.at;
        let Some(process) = &mut self.machines[machine].process else { return };
        match output {
            StorageOutput::Write { ticket, batch } => self.enqueue_write(machine, log, ticket, batch),
            StorageOutput::Fetch { token, from, to, bytes_max, .. } => {
                // There is one reader thread, so reads complete in request order.
                let done = process.reading_until.max(at) + self.streams.timing[machine].between(100, 5_000);
                process.reading_until = done;
                self.push_to_log(done, machine, log, LogEvent::Fetched { token, from, to, bytes_max });
            }
            StorageOutput::Compact { token, job } => {
                let done = at + self.streams.timing[machine].between(100, 5_000);
                self.push_to_log(done, machine, log, LogEvent::Compact { token, job });
            }
            StorageOutput::Repair { id, entries } => {
                let done = at + self.streams.timing[machine].between(200, 10_000);
                self.push_to_log(done, machine, log, LogEvent::Repair { id, entries });
            }
            StorageOutput::Checkpoint(checkpoint) => self.checkpoint(machine, log, checkpoint),
            StorageOutput::Trim(start) => {
                let later = self.streams.timing[machine].between(100, 5_000);
                self.push_to_log(at + later, machine, log, LogEvent::TrimLog(start));
            }
            StorageOutput::ForbidOlder => self.forbid_older(machine, log),
            StorageOutput::BeginSegment => {
                self.machines[machine].replica_mut(log).into_iter().for_each(|(_, open)| open.queue.begin_segment());
            }
            StorageOutput::BeginSegmentsAtMarkers => {
                let replica = self.machines[machine].replica_mut(log);
                replica.into_iter().for_each(|(_, open)| open.queue.begin_segments_at_configurations());
            }
            StorageOutput::FindErasable { first } => {
                self.push_to_log(at + 100, machine, log, LogEvent::FindErasable(first))
            }
            StorageOutput::ReadState { token, index, at, bytes_max } => {
                self.read_state(machine, log, token, (index, at), bytes_max);
            }
            StorageOutput::CheckState { id, bytes } => self.check_state(machine, log, id, &bytes),
            StorageOutput::ForgetStates => self.discard_checkpoints(machine, log),
            StorageOutput::MarkState { is_confirmed } => self.mark_state(machine, log, is_confirmed),
        }
    }

    /// Schedules an event for the current opening of `log`.
    pub(super) fn push_to_log(&mut self, at: u64, machine: usize, log: LogName, what: LogEvent) {
        let Some((_, open)) = self.machines[machine].replica(log) else { return };
        let (run_id, epoch) = (self.machines[machine].start_count, open.epoch);
        self.push_to(at, machine, run_id, ProcessEvent::Log { log, epoch, what });
    }

    pub(super) fn dispatch_to_log(&mut self, machine: usize, log: LogName, epoch: u64, what: LogEvent) {
        let replica = self.machines[machine].replica_mut(log);
        let Some((_, open)) = replica.filter(|(_, open)| open.epoch == epoch) else { return };
        match what {
            LogEvent::Synced => self.synced(machine, log),
            LogEvent::SaveCheckpoint => self.save_checkpoint(machine, log),
            LogEvent::RetryWrite => {
                open.retry_scheduled = false;
                self.write(machine, log);
            }
            LogEvent::Fetched { token, from, to, bytes_max } => {
                let entries = open.reader.read(from, to, bytes_max).unwrap_or_default();
                #[cfg(test)]
                let entries = self.forge(machine, entries);
                self.counters.count("fetches");
                self.report_damage(machine, log);
                self.feed_log(machine, log, StorageInput::Fetched { token, entries });
            }
            LogEvent::Repair { id, entries } => self.repair(machine, log, id, entries),
            LogEvent::InstallRepair { id, proven } => self.install_repair(machine, log, id, proven),
            LogEvent::Compact { token, mut job } => {
                let result = job.step(&open.reader);
                self.report_damage(machine, log);
                self.feed_log(machine, log, StorageInput::Compacted { token, job, result });
            }
            LogEvent::TrimLog(start) => self.trim_log(machine, log, start),
            LogEvent::FindErasable(first) if open.syncing.is_some() => {
                self.push_to_log(self.at + 100, machine, log, LogEvent::FindErasable(first));
            }
            LogEvent::FindErasable(first) => match open.writer.find_erasable(first) {
                Ok(found) => self.feed_log(machine, log, StorageInput::Erasable(found)),
                Err(error) => self.handle_fatal_error(machine, ExitReason::Log(error)),
            },
            LogEvent::Input(input) => self.feed_log(machine, log, input),
        }
    }

    pub(super) fn feed_log(&mut self, machine: usize, log: LogName, input: StorageInput) {
        self.feed(machine, Input::Storage(log.log_ref(), input));
    }

    pub(super) fn published(&mut self, machine: usize, log: LogName, published: &Arc<Published>) {
        let Some((_, open)) = self.machines[machine].replica_mut(log) else { return };
        let before = std::mem::replace(&mut open.published, Arc::clone(published));
        if let (LogName::Main, Some(process)) = (log, &mut self.machines[machine].process) {
            process.gate = published.gate.clone();
        }
        if published.readable < before.readable || published.readable_index < before.readable_index {
            let what = format!("the readable offset of {} decreased", log.on(machine));
            self.checker.report_violation(Invariant::ReadableGrows, what);
        }
        if published.readable_index != before.readable_index && !self.machines[machine].foreign {
            let (index, readable, at) = (published.readable_index.0, published.readable, self.at);
            self.check_log(log, |checker, machines| checker.on_apply(machine, machines, index, readable, at));
            if log == LogName::Main {
                self.record_applied_level(machine, index);
            }
        }
    }

    /// Records the time at which the agent applied an increase of the feature level (cluster-wide format version). From
    /// then on, the agent must reject peers that do not support the new level.
    fn record_applied_level(&mut self, machine: usize, applied: u64) {
        let Some((level, _)) = self.checker.level().filter(|(_, at)| *at <= applied) else { return };
        let run_id = self.machines[machine].start_count;
        let known = &mut self.machines[machine].level_known;
        if known.is_none_or(|(known, of, _)| (known, of) != (level, run_id)) {
            *known = Some((level, run_id, self.at));
        }
    }

    /// Queues a write for the disk thread. From now on, the node treats the write as part of its log.
    fn enqueue_write(&mut self, machine: usize, log: LogName, ticket: PersistTicket, batch: Batch) {
        let Some((stored, open)) = self.machines[machine].replica_mut(log) else { return };
        if let Some(from) = batch.truncate_from {
            open.entries.truncate(from.0.saturating_sub(1) as usize);
            stored.configurations.split_off(&from.0);
        }
        open.entries.extend(batch.append.iter().cloned());
        let configurations: Vec<_> =
            batch.append.iter().filter_map(|e| Some((e.header().index.0, configuration(e)?))).collect();
        let (at, cap) = (self.at, self.plan.knobs.uncommitted_bytes_max);
        self.check_log(log, |checker, machines| checker.on_write(machine, machines, &batch.append, at, cap));
        let Some((_, open)) = self.machines[machine].replica_mut(log) else { return };
        open.queue.push(ticket, batch);
        for (index, configuration) in configurations {
            if !self.machines[machine].foreign {
                self.check_log(log, |checker, machines| checker.on_configuration_write(machine, machines, index));
            }
            let Some((stored, _)) = self.machines[machine].replica_mut(log) else { return };
            stored.configurations.insert(index, configuration);
        }
        self.write(machine, log);
    }

    fn write(&mut self, machine: usize, log: LogName) {
        let slow = self.machines[machine].slow_disk.filter(|(_, until)| *until > self.at).map(|(us, _)| us);
        match self.machines[machine].write_group(log) {
            Ok(group) => {
                if group.newest().is_some() {
                    let knobs = &self.plan.knobs;
                    let (syncs, (min, max)) = match self.machines[machine].sync_us {
                        Some(range) => (syncs_of(&group), range),
                        None => (1, (knobs.sync_us_min, knobs.sync_us_max)),
                    };
                    let usual = (0..syncs).map(|_| self.streams.timing[machine].between(min, max)).sum();
                    let duration_us = self.machines[machine].hangs_us.take().or(slow).unwrap_or(usual);
                    self.push_to_log(self.at + duration_us, machine, log, LogEvent::Synced);
                }
                if let Some((ticket, _)) = group.ahead {
                    self.counters.count("votes overtook");
                    self.inbox
                        .push_back((machine, Input::Storage(log.log_ref(), StorageInput::HardStateWritten { ticket })));
                }
                let is_unreadable = matches!(group.held, Some(WriteBlocked::Unreadable(_)));
                let has_truncated = group.has_truncated();
                match group.held {
                    // A scheduled power loss hit while the write was waiting for disk space.
                    Some(WriteBlocked::NoSpace(error)) if self.pending_power_loss.contains_key(&machine) => {
                        return self.handle_fatal_error(machine, ExitReason::Log(error));
                    }
                    Some(WriteBlocked::NoSpace(_)) => {
                        self.counters.count("disk full");
                        self.retry_write(machine, log);
                    }
                    Some(_) => self.retry_write(machine, log),
                    None => {}
                }
                self.report_space_to(machine, log);
                if has_truncated || is_unreadable {
                    self.report_damage(machine, log);
                }
            }
            Err(reason) => self.handle_fatal_error(machine, reason),
        }
    }

    fn retry_write(&mut self, machine: usize, log: LogName) {
        let Some((_, open)) = self.machines[machine].replica_mut(log) else { return };
        if !std::mem::replace(&mut open.retry_scheduled, true) {
            self.push_to_log(self.at + RETRY_US, machine, log, LogEvent::RetryWrite);
        }
    }

    /// Reports the disk's free space to each open log for which it has changed.
    pub(super) fn report_space(&mut self, machine: usize) {
        for log in self.machines[machine].open_logs() {
            self.report_space_to(machine, log);
        }
    }

    pub(super) fn report_space_to(&mut self, machine: usize, log: LogName) {
        if let Some((space, waits)) = self.machines[machine].space_update(log, self.at) {
            self.inbox.push_back((
                machine,
                Input::Storage(log.log_ref(), StorageInput::Space { free: space.free, total: space.total, waits }),
            ));
        }
    }

    fn synced(&mut self, machine: usize, log: LogName) {
        match self.machines[machine].sync_group(log) {
            Ok(Some(ticket)) => {
                self.log(format_args!("{} has synced {ticket}", log.on(machine)));
                self.feed_log(machine, log, StorageInput::Written { ticket });
                self.write(machine, log);
            }
            Ok(None) => {}
            Err(reason) => self.handle_fatal_error(machine, reason),
        }
    }

    /// Notifies the node if the ranges of unreadable log entries have changed, as the server's disk threads do.
    pub(super) fn report_damage(&mut self, machine: usize, log: LogName) {
        let Some((_, open)) = self.machines[machine].replica_mut(log) else { return };
        let ranges = open.reader.damaged();
        if open.damaged != ranges {
            open.damaged.clone_from(&ranges);
            self.log(format_args!("{} cannot read {} ranges of entries", log.on(machine), ranges.len()));
            self.counters.count("damage found");
            self.feed_log(machine, log, StorageInput::Damaged { ranges });
        }
    }

    /// Passes entries received for a damaged range of the log to the repairer. The repairer runs on its own thread, not
    /// on the writer thread.
    fn repair(&mut self, machine: usize, log: LogName, id: u64, entries: Vec<Entry>) {
        let at = self.at;
        let later = at + self.streams.timing[machine].between(100, 5_000);
        let Some((_, open)) = self.machines[machine].replica_mut(log) else { return };
        match open.repairer.give(&entries) {
            Ok(wal::RepairProgress::Wants(next)) => {
                self.feed_log(machine, log, StorageInput::Repaired { id, result: Ok(Repaired::Wants(next)) })
            }
            Ok(wal::RepairProgress::Proven(proven)) => {
                self.push_to_log(later, machine, log, LogEvent::InstallRepair { id, proven })
            }
            Ok(wal::RepairProgress::Unsealed) if open.syncing.is_some() => {
                self.push_to_log(at + 100, machine, log, LogEvent::Repair { id, entries });
            }
            Ok(wal::RepairProgress::Unsealed) => match open.writer.end_segment() {
                Ok(()) => self.push_to_log(later, machine, log, LogEvent::Repair { id, entries }),
                Err(error) => self.on_repair_error(machine, log, id, error),
            },
            Err(error) => self.on_repair_error(machine, log, id, error),
        }
    }

    /// Renames the verified files of a log repair into place. The writer thread does this between two batches of log
    /// writes.
    fn install_repair(&mut self, machine: usize, log: LogName, id: u64, proven: wal::Proven) {
        let at = self.at;
        let Some((_, open)) = self.machines[machine].replica_mut(log) else { return };
        if open.syncing.is_some() {
            return self.push_to_log(at + 100, machine, log, LogEvent::InstallRepair { id, proven });
        }
        match open.writer.put_in_place(proven) {
            Ok(repaired) => {
                self.counters.count("ranges repaired");
                self.report_damage(machine, log);
                self.feed_log(machine, log, StorageInput::Repaired { id, result: Ok(repaired) });
            }
            Err(error) => self.on_repair_error(machine, log, id, error),
        }
    }

    fn on_repair_error(&mut self, machine: usize, log: LogName, id: u64, error: wal::Error) {
        let why = match error {
            error if error.is_retriable() => RepairFailed::NoSpace(error.to_string()),
            error if error.is_of_repair() => RepairFailed::Unfit(error.to_string()),
            error => return self.handle_fatal_error(machine, ExitReason::Log(error)),
        };
        self.report_damage(machine, log);
        self.feed_log(machine, log, StorageInput::Repaired { id, result: Err(why) });
    }
}

/// Returns the number of fsyncs that the log needs for `group`: two for each term or vote, and one for all entries.
fn syncs_of(group: &quorate_raft::wal::Group) -> usize {
    let batches = || group.written.iter().map(|(_, batch)| batch);
    let for_entries = usize::from(batches().any(|batch| !batch.append.is_empty()));
    (2 * batches().filter(|batch| batch.hard_state.is_some()).count() + for_entries).max(1)
}
