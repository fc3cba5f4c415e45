//! Executes log trimming, log resets and snapshot transfers as the server does.
//!
//! The simulator retains trimmed entries in its own copy of each log and counts them as durable. This is sound because
//! only committed entries may be trimmed.

use super::event::LogEvent;
use super::exit_reason::ExitReason;
use super::invariant::Invariant;
use super::logs::LogName;
use super::machine::Machine;
use super::plan::{MS, letter};
use super::world::World;
use crate::checkpoint::{check, read_range};
use crate::node::{LogReset, StorageInput};
use quorate_raft::LogIndex;
use quorate_raft::wal::{self, Entry, Start};

/// The minimum and maximum duration of a request to the checkpoint thread, in microseconds.
const CHECKPOINT_THREAD_US: (u64, u64) = (MS, 10 * MS);
/// The delay before an agent restarts after a log reset. A reset replaces the log with an empty one that starts at a
/// later index.
const RESET_RESTART_US: u64 = 20 * MS;

impl World {
    /// Deletes the entries before `start` from the machine's log. Checks that a trim has already made all their records
    /// unreadable or a base has replaced them, and that a checkpoint on this disk includes their effects.
    pub(super) fn trim_log(&mut self, machine: usize, log: LogName, start: Start) {
        let (at, first) = (self.at, self.checker_of(log).map_or(0, |checker| checker.first_offset()));
        let is_replaced = self.checker_of(log).is_some_and(|it| it.compaction.has_replaced(start.position.index));
        let Some((_, open)) = self.machines[machine].replica_mut(log) else { return };
        if open.syncing.is_some() {
            return self.push_to_log(at + 100, machine, log, LogEvent::TrimLog(start));
        }
        if start.position.index < open.reader.first_index() {
            // A later trim has already been applied.
            return;
        }
        // If the disk fails to list the checkpoints, assume that one exists.
        let checkpoints = open.store.list();
        let has_state = checkpoints
            .as_ref()
            .map_or(true, |checkpoints| checkpoints.iter().any(|index| *index > start.position.index));
        if start.next_offset > first && !is_replaced || !has_state {
            let what = format!(
                "{} deletes entries up to {}, but the first offset is {first} and its checkpoints are {checkpoints:?}",
                log.on(machine),
                start.position.index
            );
            self.checker.report_violation(Invariant::KeptStays, what);
        }
        let files = match open.writer.begin(start) {
            Ok(files) => files,
            Err(error) => return self.handle_fatal_error(machine, ExitReason::Log(error)),
        };
        self.counters.count("logs begun later");
        self.log(format_args!("the log of {} starts after entry {}", log.on(machine), start.position.index));
        self.remove_files(machine, log, files);
        self.report_damage(machine, log);
    }

    /// Deletes outdated segment files. If the plan contains faults, some files are occasionally left to be deleted
    /// later.
    fn remove_files(&mut self, machine: usize, log: LogName, mut files: wal::Outdated) {
        while !self.streams.timing[machine].chance(5) || self.plan.steps.is_empty() {
            match files.remove_next() {
                Ok(true) => self.counters.count("segments removed"),
                Ok(false) => return,
                Err(error) => return self.log(format_args!("{} cannot remove a segment: {error}", log.on(machine))),
            }
        }
    }

    /// Marks the log so that older versions of the agent refuse to open it.
    pub(super) fn forbid_older(&mut self, machine: usize, log: LogName) {
        let Some((_, open)) = self.machines[machine].replica_mut(log) else { return };
        if let Err(error) = open.writer.forbid_older() {
            self.handle_fatal_error(machine, ExitReason::Log(error));
        }
    }

    /// Reads a snapshot chunk for another member.
    pub(super) fn read_state(
        &mut self,
        machine: usize,
        log: LogName,
        token: u64,
        (index, at): (LogIndex, u64),
        bytes_max: usize,
    ) {
        let Some((_, open)) = self.machines[machine].replica_mut(log) else { return };
        let file = open.store.open(index).ok().flatten();
        let found = file.and_then(|file| read_range(file.as_ref(), at, bytes_max).ok());
        #[cfg(test)]
        let found = match self.forger == Some(machine) {
            true => {
                let forgery = forged(found.clone());
                self.counters.add("snapshots forged", u64::from(forgery != found));
                forgery
            }
            false => found,
        };
        self.counters.count("pieces of states read");
        self.feed_later(machine, log, StorageInput::StateRead { token, found });
    }

    /// Validates a snapshot received from another member.
    pub(super) fn check_state(&mut self, machine: usize, log: LogName, id: u64, bytes: &[u8]) {
        self.counters.count("states taken from others");
        self.feed_later(machine, log, StorageInput::StateChecked { id, result: check(bytes) });
    }

    /// Archives the checkpoints that the node considers wrong, and reports an invariant violation. This must never
    /// happen in a simulation: only a memory fault could make a checkpoint wrong, and memory faults are not simulated.
    pub(super) fn discard_checkpoints(&mut self, machine: usize, log: LogName) {
        let Some((_, open)) = self.machines[machine].replica_mut(log) else { return };
        let _ = open.store.set_aside();
        let what = format!("{} distrusts its own state although no memory fault was injected", log.on(machine));
        self.checker.report_violation(Invariant::CheckpointTrue, what);
    }

    /// Records on disk whether the voters have confirmed a snapshot that this agent received from another member. As in
    /// the server, a failure of this write does not stop the agent.
    pub(super) fn mark_state(&mut self, machine: usize, log: LogName, is_confirmed: bool) {
        let Some((_, open)) = self.machines[machine].replica(log) else { return };
        let _ = open.store.set_confirmed(is_confirmed);
        self.counters.add("states copied unconfirmed", u64::from(!is_confirmed));
    }

    fn feed_later(&mut self, machine: usize, log: LogName, input: StorageInput) {
        let later = self.streams.timing[machine].between(CHECKPOINT_THREAD_US.0, CHECKPOINT_THREAD_US.1);
        self.push_to_log(self.at + later, machine, log, LogEvent::Input(input));
    }

    /// Replaces the machine's main log with an empty one that starts at a later index, and restarts the process.
    pub(super) fn reset_log(&mut self, machine: usize, reset: &LogReset) {
        self.log(format_args!(
            "{} resets its log to start after entry {}",
            letter(machine),
            reset.start.position.index
        ));
        self.count_fault("logs reset", machine);
        self.machines[machine].disk.kill();
        self.end_process(machine);
        let Some(archive) = self.entries_up_to(machine, LogName::Main, reset.start) else { return };
        let Machine { main, disk, .. } = &mut self.machines[machine];
        if let Err(error) = main.start_reset(&*LogName::Main.folder(disk), (reset.log_id, reset.start), archive) {
            self.log(format_args!("{} keeps its log: {error}", letter(machine)));
        }
        self.start_at(machine, self.at + RESET_RESTART_US);
    }

    /// Returns the entries that `machine` skips by resetting `log` to `start`. Reports a violation if no machine has
    /// them.
    pub(super) fn entries_up_to(&mut self, machine: usize, log: LogName, start: Start) -> Option<Vec<Entry>> {
        let last = start.position.index.0 as usize;
        let has_start_entry = |entries: &&Vec<Entry>| {
            last.checked_sub(1).and_then(|at| entries.get(at)).is_some_and(|entry| entry.header().chain == start.chain)
        };
        let mut copies = self.machines.iter().filter_map(|m| match m.replica(log) {
            Some((_, open)) => Some(&open.entries),
            None => m.stored(log).map(|stored| &stored.archive),
        });
        let entries = copies.find(has_start_entry).map(|entries| entries[..last].to_vec());
        if entries.is_none() {
            let what = format!("{} starts its log after entry {last}, which no machine has", log.on(machine));
            self.checker.report_violation(Invariant::SameEntries, what);
        }
        entries
    }
}

/// Returns a well-formed but wrong snapshot, which lacks the per-stream sequence numbers.
#[cfg(test)]
fn forged(found: Option<(u64, Vec<u8>)>) -> Option<(u64, Vec<u8>)> {
    let (len, bytes) = found?;
    assert_eq!(len, bytes.len() as u64, "scenario snapshots fit into one chunk");
    let (mut state, _) = check(&bytes).ok()?;
    state.state.log = crate::machine::log::LogMachine::at(state.state.log.next_offset());
    let mut bytes = Vec::new();
    let written = crate::checkpoint::encode(&state, |piece| {
        bytes.extend_from_slice(piece);
        Ok::<(), ()>(())
    });
    written.ok().map(|written| (written.bytes, bytes))
}
