//! Persists bootstrap votes on the simulated disk, as the server does.
//! The node is notified that its vote is durable only after the directory has been synced.

use super::bootstrap_file::{NAME, replace_file};
use super::event::{Event, ProcessEvent};
use super::exit_reason::ExitReason;
use super::invariant::Invariant;
use super::plan::{Action, MS, letter};
use super::world::World;
use crate::bootstrap::Record;
use crate::node::Input;
use quorate_raft::wal;

/// The minimum and maximum delay between a node's request to persist its bootstrap vote and the write, in microseconds.
const WRITE_DELAY_US: (u64, u64) = (MS, 20 * MS);
/// The time between a bootstrap vote and the loss of the disk in `Action::WipeAfterVote`, in which the vote is sent.
const WIPE_DELAY_US: u64 = MS;

impl World {
    /// Schedules the write of a node's bootstrap record, which holds its bootstrap vote.
    pub(super) fn queue_bootstrap_vote(&mut self, machine: usize, change: u64, record: &Record) {
        let (delay_us, at) = (self.streams.timing[machine].between(WRITE_DELAY_US.0, WRITE_DELAY_US.1), self.at);
        if record.bootstrap_vote.is_none() && record.floor > 0 {
            self.counters.count("bootstrap votes released");
        }
        let bytes = record.encode(self.machines[machine].node);
        let Some(process) = &mut self.machines[machine].process else { return };
        // There is one writer thread, so writes complete in request order.
        let done = process.reading_until.max(at) + delay_us;
        process.reading_until = done;
        let run_id = process.run_id;
        self.push_to(done, machine, run_id, ProcessEvent::WriteBootstrapVote { change, bytes });
    }

    /// Writes a node's encoded bootstrap vote to disk, and notifies the node that the vote is durable.
    pub(super) fn write_bootstrap_vote(&mut self, machine: usize, change: u64, bytes: Vec<u8>) {
        let Some(process) = &self.machines[machine].process else { return };
        match replace_file(&*process.files, NAME, &bytes) {
            Ok(()) => {
                self.counters.count("bootstrap votes saved");
                self.log(format_args!("{} persisted change {change} of its bootstrap record", letter(machine)));
                self.feed(machine, Input::BootstrapVoteSaved { change });
                if self.clients_run
                    && self.has_bootstrap_vote(machine)
                    && let Some(down_us) = self.wipes_after_vote.remove(&machine)
                {
                    self.push(self.at + WIPE_DELAY_US, Event::Act { action: Action::Wipe { agent: machine, down_us } });
                }
            }
            Err(_) if self.pending_power_loss.contains_key(&machine) => {
                let down_us = self.pending_power_loss.remove(&machine).unwrap_or_default();
                self.log(format_args!("{} loses power while writing a bootstrap vote", letter(machine)));
                self.counters.count("torn in a bootstrap vote");
                self.power_off(machine, down_us);
            }
            // A vote is sent only after it has been written, so the process can safely exit when the write fails. The
            // server does the same.
            Err(source) if self.machines[machine].had_disk_fault() => {
                self.handle_fatal_error(
                    machine,
                    ExitReason::Log(wal::Error::Io { action: "write", file: NAME.into(), source }),
                );
            }
            Err(error) => {
                let what = format!(
                    "{} failed to write a bootstrap vote although no fault was injected: {error}",
                    letter(machine)
                );
                self.checker.report_violation(Invariant::NoCrash, what);
            }
        }
    }
}
