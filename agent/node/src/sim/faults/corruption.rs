//! Faults that destroy durable data, and the conditions under which they are safe to inject.
//! Every other voter must retain an intact copy, so that all invariants can still hold. Only one agent is corrupted at
//! a time, and only while all other voters have that agent's data and form a majority without it. A planned fault is
//! postponed for a limited time until these conditions hold.

use crate::node::Answer;
use crate::sim::access_files;
use crate::sim::client::OperationKind;
use crate::sim::counters::Role;
use crate::sim::event::Event;
use crate::sim::machine::Machine;
use crate::sim::plan::{Action, MS, SECOND, letter};
use crate::sim::world::World;
use quorate_raft::wal::{self, VerifyEvent};
use quorate_raft::{Configuration, NodeId};
use std::collections::BTreeSet;

/// The maximum number of attempts to find a safe moment for a fault. `RETRY_INTERVAL_US` is the time between them.
const ATTEMPTS_MAX: u64 = 400;
const RETRY_INTERVAL_US: u64 = 10 * MS;
/// The downtime after a bit flip.
const BIT_ROT_DOWN_US: u64 = 50 * MS;
/// The approximate number of entries in the last few sectors of a log.
const TAIL_ENTRIES: u64 = 24;

impl World {
    /// Injects the fault if that is safe now, or schedules another attempt. Returns whether the fault was injected.
    fn when_tolerable(&mut self, agent: usize, action: Action, inject: impl FnOnce(&mut Self) -> bool) -> bool {
        if self.may_corrupt(agent) {
            self.fault_deferrals.remove(&agent);
            let before = std::mem::replace(&mut self.machines[agent].corrupted, true);
            let done = inject(self);
            self.machines[agent].corrupted = before || done;
            self.machines[agent].was_corrupted |= done;
            return done;
        }
        let waited = self.fault_deferrals.entry(agent).or_insert(0);
        *waited += 1;
        if *waited < ATTEMPTS_MAX && self.clients_run {
            self.push(self.at + RETRY_INTERVAL_US, Event::Act { action });
        } else {
            self.fault_deferrals.remove(&agent);
            self.log(format_args!("{} is not corrupted: the other voters do not have all of its data", letter(agent)));
        }
        false
    }

    /// Whether the agent's disk may be corrupted. Every other voter must have all of the agent's data, and those voters
    /// must form a quorum without the agent.
    pub(in crate::sim) fn may_corrupt(&mut self, agent: usize) -> bool {
        self.clear_repaired_flags();
        let forgets =
            self.operations.iter().any(|o| matches!(o.kind, OperationKind::Forget { .. }) && o.outcome.is_none());
        if forgets || self.is_removing_voter() || self.at < self.wiped_at + SECOND {
            return false;
        }
        let machine = &self.machines[agent];
        let alone = self.machines.iter().enumerate().all(|(at, m)| at == agent || !m.corrupted || !m.is_participant());
        if !machine.is_participant()
            || machine.departed
            || !alone
            || self.machines.iter().any(|m| m.retired && m.is_up())
        {
            return false;
        }
        let durable = &machine.main.durable;
        let (held, last) = (durable.log.len() as u64, durable.log.last().map_or(0, |(_, chain)| *chain));
        if held == 0 || held < self.checker.committed_len() {
            return false;
        }
        let active = self.active_configurations();
        // Require more than two voters. An agent restored from an older disk may be rejected by all peers, which would
        // stall a group of two voters forever. In a joint configuration, both the old and the new voters must number
        // more than two.
        let tolerates_loss = |c: &&Configuration| c.voters.len() > 2 && (c.outgoing.is_empty() || c.outgoing.len() > 2);
        let many = !active.is_empty() && active.iter().all(tolerates_loss);
        let mut voters = active.iter().flat_map(|c| c.voters.iter().chain(&c.outgoing));
        let holds = |node: &NodeId| {
            let other = self.machines.iter().find(|m| m.node == *node && m.is_participant());
            other.is_some_and(|m| {
                m.has_state()
                    && m.main.durable.holds(held, last)
                    && m.main.durable.hard_state.term >= durable.hard_state.term
            })
        };
        many && voters.all(|v| *v == machine.node || holds(v))
    }

    /// Clears the `corrupted` flag of each machine whose disk is intact again, that has no vote floor, and that no peer
    /// rejects.
    pub(in crate::sim) fn clear_repaired_flags(&mut self) {
        let committed = self.checker.committed_len();
        let chain = self.checker.chain(committed).unwrap_or(0);
        let rejected: BTreeSet<usize> = (0..self.machines.len()).filter(|m| self.is_rejected_copy(*m)).collect();
        let may_be = |m: &Machine| {
            let votes_freely = m.process.as_ref().is_some_and(|process| !process.node.has_vote_floor());
            m.corrupted && m.start_error.is_none() && votes_freely && m.start_count >= m.corruption_known_at_start
        };
        for (at, machine) in self.machines.iter_mut().enumerate() {
            if may_be(machine) && !rejected.contains(&at) && machine.main.durable.holds(committed, chain) {
                let disk = machine.disk.fork();
                let verified = wal::verify(disk.attach().as_ref(), &mut |_: VerifyEvent<'_>| None);
                machine.corrupted = !verified.is_ok_and(|v| v.damaged.is_empty() && v.more_damaged == 0);
            }
        }
    }

    /// Whether any peer rejects this agent because its disk was copied or restored. The agent's log may be intact and
    /// the leader may accept the agent, but the peers that reject it cannot use that log.
    fn is_rejected_copy(&self, machine: usize) -> bool {
        let copy = &self.machines[machine];
        let Some(process) = copy.process.as_ref().filter(|_| copy.copied) else { return false };
        // A peer that is currently down may reject the copy after restarting. It does so if it remembers a different
        // start of the same node whose boot epoch (count of starts) is at least as high as the copy's, or that the copy denies.
        let will_refuse = |other: &Machine| {
            let mut boots = other.known.iter().filter(|known| known.node == copy.node);
            let stored = other.lineage.stored.known.references(copy.node);
            let is_fork = stored
                .zip(copy.lineage.stored.starts.as_ref())
                .is_some_and(|(references, starts)| references.check(&Answer::to(references, starts, false)).is_err());
            other.is_participant()
                && (is_fork || boots.any(|known| known.epoch >= process.epoch && known.boot != process.boot))
        };
        let mut others = self.machines.iter().enumerate().filter(|(at, _)| *at != machine);
        others.any(
            |(at, other)| if other.accepts_requests() { self.admits(at, machine).is_err() } else { will_refuse(other) },
        )
    }

    /// Returns all Raft configurations that may currently be used for a quorum decision.
    pub(in crate::sim) fn active_configurations(&self) -> Vec<&Configuration> {
        let mut active: Vec<&Configuration> = self.checker.configuration().into_iter().collect();
        active.extend(self.machines.iter().filter(|m| m.is_participant()).flat_map(|m| m.main.configurations.values()));
        active.retain(|c| !self.checker.is_superseded(c));
        active
    }

    /// Whether the agent's entire disk may be lost. The other voters must be intact, nearly caught up, and a majority
    /// of every active configuration.
    pub(in crate::sim) fn may_wipe(&self, agent: usize) -> bool {
        let committed = self.checker.committed_len();
        self.has_quorum_without(agent, |m| m.main.durable.log.len() as u64 + 5 >= committed)
    }

    /// Whether a disk that some peers reject as a copy may be wiped. Unlike `may_wipe`, this allows the other voters to
    /// lag. The agent may even be the leader, with entries that the other voters still lack. The wipe is safe because
    /// any quorum of the other voters has the committed entries that an election needs.
    pub(in crate::sim) fn may_wipe_rejected_copy(&self, agent: usize) -> bool {
        self.has_quorum_without(agent, |_| true)
    }

    fn has_quorum_without(&self, agent: usize, is_caught_up: impl Fn(&Machine) -> bool) -> bool {
        let node = self.machines[agent].node;
        let is_intact = |n: &NodeId| {
            let machine = self.machines.iter().find(|m| m.node == *n && m.is_participant());
            *n != node
                && machine
                    .is_some_and(|m| is_caught_up(m) && m.has_state() && !m.corrupted && !self.checker.is_revoked(m))
        };
        let has_majority = |voters: &BTreeSet<NodeId>| {
            voters.is_empty() || voters.iter().filter(|v| is_intact(v)).count() > voters.len() / 2
        };
        let current = self.active_configurations();
        // Without a copy of the signing key, the agent could not join again. A sole voter that has departed stays until
        // its successor has the key.
        let stays =
            |m: &Machine| !self.checker.has_departed(m.node) || current.iter().all(|c| c.voters.iter().eq([&m.node]));
        let keeps_signing_key = self.checker.access_table().authority().is_none_or(|open| {
            let has_key =
                |m: &Machine| m.is_participant() && m.node != node && access_files::has_key(&m.disk, open.key);
            self.machines.iter().any(|m| has_key(m) && stays(m))
        });
        keeps_signing_key
            && !current.is_empty()
            && current.iter().all(|c| has_majority(&c.voters) && has_majority(&c.outgoing))
    }

    // ---- fault injection ----

    /// Flips one bit in the used part of one of the agent's files.
    pub(super) fn flip_bit(&mut self, agent: usize, file: u64, place: u64, bit: u32) -> bool {
        self.when_tolerable(agent, Action::Rot { agent, file, place, bit }, |w| {
            let (disk, lost_before) = (&w.machines[agent].disk, w.machines[agent].writes_lost_at_start);
            // Spare the log's metadata files if a write to them was already lost. The metadata has two copies, and
            // survives either a lost write or a flipped bit, but not both at once.
            let spared = if disk.counters().writes_lost > lost_before { "meta." } else { "lock" };
            let names: Vec<String> =
                disk.names().into_iter().filter(|name| name != "lock" && !name.starts_with(spared)).collect();
            let Some(name) = usize::try_from(file % names.len().max(1) as u64).ok().and_then(|at| names.get(at)) else {
                return false;
            };
            let used =
                disk.contents(name).map_or(0, |bytes| bytes.iter().rposition(|b| *b != 0).map_or(0, |at| at + 1));
            if used == 0 || !disk.flip_bit(name, place % used as u64, bit) {
                return false;
            }
            let (name, offset) = (name.clone(), place % used as u64);
            w.log(format_args!("bit {bit} of byte {offset} of {name} on {} is flipped", letter(agent)));
            w.count_fault("bits rotted", agent);
            // Restart the agent, so that it detects the corruption at startup at the latest.
            w.crash(agent, BIT_ROT_DOWN_US);
            true
        })
    }

    pub(super) fn stale_tail(&mut self, agent: usize, sectors: u64, down_us: u64) -> bool {
        self.when_tolerable(agent, Action::StaleTail { agent, sectors, down_us }, |w| {
            let role = w.role(agent);
            if !w.is_voter_without_tail(agent) {
                return false;
            }
            let stale = w.newest_segment(agent).map_or(0, |name| w.machines[agent].disk.stale_tail(&name, sectors));
            w.crash_after_bad_write("writes stale", agent, role, down_us, stale)
        })
    }

    pub(super) fn misdirect_write(&mut self, agent: usize, sectors: u64, by: u64, down_us: u64) -> bool {
        self.when_tolerable(agent, Action::MisdirectWrite { agent, sectors, by, down_us }, |w| {
            let role = w.role(agent);
            if !w.is_voter_without_tail(agent) {
                return false;
            }
            let moved = w.newest_segment(agent).map_or(0, |n| w.machines[agent].disk.misdirect_tail(&n, sectors, by));
            w.crash_after_bad_write("writes misdirected", agent, role, down_us, moved)
        })
    }

    fn crash_after_bad_write(
        &mut self,
        kind: &'static str,
        agent: usize,
        role: Role,
        down_us: u64,
        sectors: u64,
    ) -> bool {
        if sectors == 0 {
            return false;
        }
        self.counters.count_for(kind, role);
        self.machines[agent].corruption_known_at_start = self.machines[agent].start_count + 1;
        if !self.crash(agent, down_us) {
            self.machines[agent].disk.crash();
        }
        true
    }

    /// Whether the agent would still be one of more than two voters if it lost the last entries of its log. Such a loss
    /// could revert the agent to an earlier configuration in which it is the only voter. The agent would then continue
    /// alone, and never learn that the others have continued too.
    pub(super) fn is_voter_without_tail(&self, agent: usize) -> bool {
        let machine = &self.machines[agent];
        // Find the entry at which the newest configuration first appears. Checkpoint markers (the entries at which
        // members save a checkpoint) repeat the configuration later in the log.
        let Some(newest) = machine.main.configurations.values().next_back() else { return false };
        let same = machine.main.configurations.iter().rev().take_while(|(_, c)| *c == newest);
        let since = same.last().map_or(0, |(index, _)| *index);
        newest.voters.len() > 2
            && newest.outgoing.is_empty()
            && since + TAIL_ENTRIES < machine.main.durable.log.len() as u64
    }

    /// Returns the name of the segment with the newest entries.
    fn newest_segment(&self, agent: usize) -> Option<String> {
        let disk = &self.machines[agent].disk;
        let used = |name: &String| disk.contents(name).is_some_and(|bytes| bytes.iter().skip(4096).any(|b| *b != 0));
        disk.names().into_iter().filter(|name| name.ends_with(".wal")).filter(used).max()
    }

    /// Restores the agent's disk from its backup, if the agent has restarted since the backup was taken.
    pub(super) fn restore(&mut self, agent: usize, down_us: u64) -> bool {
        let Some((backup_run_id, _, copy)) = &self.machines[agent].backup else { return false };
        if *backup_run_id >= self.machines[agent].start_count
            || self.could_fork_after_rollback(agent, copy.log.len() as u64)
        {
            return false;
        }
        self.when_tolerable(agent, Action::Restore { agent, down_us }, |w| {
            let Some((_, disk, durable)) = w.machines[agent].backup.take() else { return false };
            w.count_fault("older disks returned", agent);
            w.end_process(agent);
            w.pending_power_loss.remove(&agent);
            w.count_disk(agent);
            let machine = &mut w.machines[agent];
            machine.disk_counted = disk.counters();
            (machine.disk, machine.main.durable, machine.admitted) = (disk, durable, false);
            machine.main.pending_reset = None;
            machine.copied = true;
            machine.lineage.restore();
            machine.corruption_known_at_start = machine.start_count + 1;
            w.start_at(agent, w.at + down_us);
            true
        })
    }

    /// Whether rolling this agent's log back to `entries` entries could fork the log. A fork is possible if the agent
    /// and other lagging agents would form a majority of the configuration at that point in the log. None of those
    /// agents would know that the disk is stale.
    fn could_fork_after_rollback(&self, agent: usize, entries: u64) -> bool {
        let machine = &self.machines[agent];
        let Some((_, known)) = machine.main.configurations.range(..=entries).next_back() else { return true };
        let (held, last) =
            (machine.main.durable.log.len() as u64, machine.main.durable.log.last().map_or(0, |(_, chain)| *chain));
        let is_behind =
            |m: &&Machine| m.node == machine.node || (m.is_participant() && !m.main.durable.holds(held, last));
        let behind: BTreeSet<NodeId> = self.machines.iter().filter(is_behind).map(|m| m.node).collect();
        let is_majority = |voters: &BTreeSet<NodeId>| voters.intersection(&behind).count() > voters.len() / 2;
        is_majority(&known.voters) || is_majority(&known.outgoing)
    }
}
