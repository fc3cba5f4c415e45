//! Disk faults that destroy no durable data: I/O errors, full disks and disk copies.
//!
//! Faults that destroy data are in `corruption`.

use crate::sim::event::Event;
use crate::sim::plan::letter;
use crate::sim::world::World;
use quorate_raft::wal::sim::{Fault, Injection, Op};

impl World {
    pub(super) fn fail_sync(&mut self, agent: usize) -> bool {
        self.inject(agent, Op::Sync, "", Fault::Error(std::io::ErrorKind::Other))
    }

    pub(super) fn fail_read(&mut self, agent: usize) -> bool {
        self.inject(agent, Op::Read, "", Fault::Error(std::io::ErrorKind::Other))
    }

    /// Silently drops the next write to one of the two copies of the log's metadata.
    pub(super) fn lose_write(&mut self, agent: usize) -> bool {
        self.inject(agent, Op::Write, "meta.a", Fault::Lost)
    }

    fn inject(&mut self, agent: usize, op: Op, name: &str, fault: Fault) -> bool {
        self.machines[agent].disk.inject(Injection { op, name: name.to_owned(), skip: 0, fault });
        true
    }

    pub(super) fn full_disk(&mut self, agent: usize, free: u64, for_us: u64) -> bool {
        let disk = &self.machines[agent].disk;
        disk.set_capacity(Some(disk.used() + free));
        self.push(self.at + for_us, Event::DiskSpaceRestored { machine: agent });
        true
    }

    /// Takes a backup copy of the agent's disk.
    pub(super) fn back_up(&mut self, agent: usize) -> bool {
        let grown = self.is_voter_without_tail(agent);
        let machine = &mut self.machines[agent];
        let up = grown && machine.is_up() && machine.is_participant() && !machine.corrupted;
        if up {
            // The copy is crash-consistent: unsynced writes may or may not be in it.
            let copy = machine.disk.fork();
            copy.crash();
            machine.lineage.back_up();
            machine.backup = Some((machine.start_count, copy, machine.main.durable.clone()));
        }
        up
    }

    /// Starts a second process on a copy of the agent's disk, at another address.
    pub(super) fn clone_disk(&mut self, agent: usize, for_us: u64) -> bool {
        let machine = &self.machines[agent];
        let quiet =
            self.network.cut.is_empty() && self.machines.iter().all(|m| !m.corrupted && (!m.retired || !m.is_up()));
        let awake = machine.process.as_ref().is_some_and(|p| p.paused_until <= self.at);
        // Copy the disk only if the cluster can tolerate losing the agent, because peers will reject either the
        // original or the copy. This condition also excludes a sole voter. That voter and its copy would each form a
        // quorum.
        let is_tolerable = self.may_corrupt(agent);
        let machine = &self.machines[agent];
        if !quiet || !awake || !is_tolerable || !machine.is_participant() || !self.has_room_for_copy() {
            return false;
        }
        self.count_fault("copies started", agent);
        self.machines[agent].was_corrupted = true;
        self.machines[agent].admitted = false;
        self.machines[agent].copied = true;
        self.start_copy(agent, for_us, false);
        true
    }

    pub(super) fn has_room_for_copy(&self) -> bool {
        self.machines.len() < MACHINES_MAX
    }

    /// Adds a machine with a copy of the agent's disk, and runs it for `for_us`.
    pub(super) fn start_copy(&mut self, agent: usize, for_us: u64, is_clone: bool) {
        let copy_index = self.machines.len();
        let mut copy = self.machines[agent].copy(copy_index);
        copy.disk.crash();
        copy.lineage.is_clone = is_clone;
        self.add_machine(|_, _| copy);
        self.log(format_args!("{} is a copy of {}", letter(copy_index), letter(agent)));
        self.start(copy_index);
        // No supervisor restarts the copy, and it does not count as one of the agents.
        self.machines[copy_index].retired = true;
        self.push(self.at + for_us, Event::StopCopy { copy: copy_index });
    }

    /// Adds the disk's new fault counts to the run's counters. Must be called before the disk is replaced.
    pub(in crate::sim) fn count_disk(&mut self, machine: usize) {
        let seen = self.machines[machine].disk.counters();
        let counted = std::mem::replace(&mut self.machines[machine].disk_counted, seen);
        let counts = [
            ("sectors lost", seen.sectors_lost, counted.sectors_lost),
            ("sectors kept", seen.sectors_kept, counted.sectors_kept),
            ("sectors torn", seen.sectors_torn, counted.sectors_torn),
            ("names lost", seen.names_lost, counted.names_lost),
            ("syncs failed", seen.syncs_failed, counted.syncs_failed),
            ("reads failed", seen.reads_failed, counted.reads_failed),
            ("writes lost", seen.writes_lost, counted.writes_lost),
            ("writes on a full disk", seen.full, counted.full),
        ];
        for (kind, now, before) in counts {
            self.counters.add(kind, now.saturating_sub(before));
        }
    }
}

/// The maximum number of machines including copies. Each needs a letter as its name.
const MACHINES_MAX: usize = 24;
