//! Starts and stops simulated processes.
//!
//! A process that dies drops its pending requests. The simulated disk decides which of its writes survive.

use super::client::OperationOutcome;
use super::exit_reason::ExitReason;
use super::invariant::Invariant;
use super::logs::LogName;
use super::plan::{MS, letter};
use super::world::World;
use quorate_raft::wal;

/// The time that a process takes to start.
const START_US: u64 = 20 * MS;
/// The delay before the supervisor restarts an aborted process.
const SUPERVISOR_US: u64 = 300 * MS;

impl World {
    pub(super) fn start(&mut self, machine: usize) {
        self.machines[machine].starting = false;
        if self.machines[machine].is_up() || self.machines[machine].retired || self.held_down.contains(&machine) {
            return;
        }
        if self.machines[machine].departed {
            // The node has left the cluster and its data directory was archived, so the agent starts as a new node.
            self.empty_disk(machine);
        }
        let Some(founding) = self.enter(machine, None) else { return };
        let at = self.at;
        let knobs = self.plan.knobs.clone();
        match self.machines[machine].boot(at, &knobs, founding, &mut self.streams.ids[machine]) {
            Ok(()) => {
                let (node, run_id) = (self.machines[machine].node, self.machines[machine].start_count);
                let last = self.machines[machine].main.durable.log.len();
                self.count_checkpoint_recovery(machine, LogName::Main);
                self.machines[machine].disk.set_torn_sectors(false);
                self.counters.count(if last > 0 { "restarts on a used disk" } else { "starts on an empty disk" });
                self.log(format_args!("{} starts as {node}, process run {run_id}, {last} entries", letter(machine)));
                self.start_access(machine);
                self.report_first_address(machine);
                if self.plan.knobs.is_fleet {
                    self.offer_fleet_services(machine, run_id);
                }
                self.drain_outputs(machine);
            }
            Err(reason) => self.handle_fatal_error(machine, reason),
        }
    }

    /// Handles a fatal error as the disk thread would, or reports a violation if no injected fault explains it.
    pub(super) fn handle_fatal_error(&mut self, machine: usize, reason: ExitReason) {
        match reason {
            ExitReason::Log(error) if self.pending_power_loss.contains_key(&machine) => {
                let down_us = self.pending_power_loss.remove(&machine).unwrap_or(START_US);
                self.log(format_args!("{} loses power during a disk operation: {error}", letter(machine)));
                self.count_fault("torn in a call", machine);
                self.power_off(machine, down_us);
            }
            // The agent reports the corruption and stays down until an operator intervenes.
            ExitReason::Log(error @ wal::Error::Corrupt { .. })
                if self.machines[machine].corrupted && !self.machines[machine].is_up() =>
            {
                self.log(format_args!("{} does not start: {error}", letter(machine)));
                self.counters.count("damage named");
                self.machines[machine].start_error = Some(error.to_string());
                self.machines[machine].disk.kill();
            }
            ExitReason::BootstrapFile(what) if self.machines[machine].corrupted => {
                self.log(format_args!("{} does not start: {what}", letter(machine)));
                self.counters.count("damage named");
                self.machines[machine].start_error = Some(what);
                self.machines[machine].disk.kill();
            }
            ExitReason::Log(error) if self.machines[machine].had_disk_fault() => {
                self.log(format_args!("{} aborts: {error}", letter(machine)));
                self.counters.count("aborts");
                self.machines[machine].disk.kill();
                self.end_process(machine);
                self.start_at(machine, self.at + SUPERVISOR_US);
            }
            ExitReason::Log(error) => {
                let what = format!("the log of {} failed although no fault was injected: {error}", letter(machine));
                self.checker.report_violation(Invariant::NoCrash, what);
            }
            ExitReason::WrongCheckpoint(what) => {
                self.checker.report_violation(Invariant::CheckpointTrue, format!("{}: {what}", letter(machine)));
            }
            ExitReason::DataLost(what) | ExitReason::Options(what) | ExitReason::BootstrapFile(what) => {
                self.checker.report_violation(Invariant::DurableStays, format!("{}: {what}", letter(machine)));
            }
        }
    }

    /// Cuts the machine's power and schedules a restart after `down_us`.
    pub(super) fn power_off(&mut self, machine: usize, down_us: u64) {
        self.audit(machine);
        self.end_process(machine);
        self.machines[machine].disk.crash();
        self.start_at(machine, self.at + down_us.max(START_US));
    }

    /// Removes the process. Its pending requests get no response.
    pub(super) fn end_process(&mut self, machine: usize) {
        for log in self.machines[machine].open_logs() {
            if let LogName::Shard(key) = log {
                self.machines[machine].close_shard(key);
            }
        }
        let Some(process) = self.machines[machine].process.take() else { return };
        self.machines[machine].main.archive = process.main.on_disk;
        for operation in process.requests.into_values() {
            self.finish_operation(operation, OperationOutcome::Died);
        }
    }
}
