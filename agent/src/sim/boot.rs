//! Starts an agent from its machine's disk and checks that all durable data was recovered.
//!
//! Handling corruption is left to the log and the node.

use super::bootstrap_file;
use super::clock::Clock;
use super::exit_reason::ExitReason;
use super::machine::{Machine, Process};
use super::plan::Knobs;
use super::random::Random;
use super::replay::{ReplayState, configuration};
use crate::bootstrap::SymbolicKeys;
use crate::checkpoint::{Checkpoint, Store};
use crate::node::{Formation, Gate, LOOK_FOR_DEFAULT, Options};
use crate::start::{PersistedState, RecoveredStorage};
use quorate_raft::wal::{self, Entry, Meta, Queue, Reader};
use quorate_raft::{BootId, LogIndex, Now};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// The id of the simulated cluster.
const CLUSTER: [u8; 16] = *b"simulated-world!";
/// The id of a second, foreign cluster.
const OTHER_CLUSTER: [u8; 16] = *b"the-world-beside";

impl Machine {
    /// Starts the agent from this machine's disk.
    pub(super) fn boot(&mut self, at: u64, knobs: &Knobs, random: &mut Random) -> Result<(), ExitReason> {
        self.finish_log_reset().map_err(ExitReason::Log)?;
        let disk = self.disk.attach();
        self.copy_reported = false;
        self.writes_lost_at_start = self.disk.counters().writes_lost;
        if !wal::exists(&disk).map_err(ExitReason::Log)? {
            let cluster = if self.foreign { OTHER_CLUSTER } else { CLUSTER };
            wal::create(&disk, Meta::new(cluster, self.node)).map_err(ExitReason::Log)?;
        }
        let options = wal::Options {
            segment_bytes: knobs.segment_bytes,
            prepare_bytes: 4 << 10,
            index_every_bytes: 1 << 10,
            seed: random.next(),
            // Alternate between boots that verify the whole log and boots that read only as much of it as necessary.
            verify_at_open_bytes: if self.start_count.is_multiple_of(2) { u64::MAX } else { 0 },
        };
        let opened = wal::open(disk.clone(), options).map_err(ExitReason::Log)?;
        let ordered = self.verify_recovery(&opened)?;
        let store = Store::new(disk.clone());
        let found = RecoveredStorage::read(opened, Ok(&store)).map_err(ExitReason::Log)?;
        let (opened, checkpoints) = (&found.opened, &found.checkpoints);
        let mut replayed = ReplayState::default();
        let checkpoint_index = checkpoints.checkpoint.as_ref().map_or(LogIndex::ZERO, Checkpoint::index);
        if let Some(checkpoint) = checkpoints.checkpoint.as_ref().filter(|c| c.index().0 <= ordered.len() as u64) {
            replayed.advance(&ordered, checkpoint_index.0);
            if let Some(part) = replayed.differs(checkpoint) {
                return Err(ExitReason::WrongCheckpoint(format!(
                    "the checkpoint of entry {checkpoint_index} differs from a replay in {part}"
                )));
            }
        }
        self.start_count += 1;
        let clock = Clock::new(at, random.below(3_600_000_000), self.clock_rate);
        let now = Now { mono: clock.read(at), wall: self.wall(at) };
        let boot = random.next().max(1);
        let (epoch, log_id) = (opened.meta.boot_epoch, opened.meta.log_id);
        let node_options = self.options(knobs, boot, random);
        let skipped_checkpoints = checkpoints.passed_over.len();
        let damaged = opened.reader.damaged();
        let record = bootstrap_file::load(&*disk, self.node.get())?;
        let expects = self.expect > 0 || !record.is_empty();
        let remembered = PersistedState {
            known: self.known.clone(),
            tags: self.tags.clone(),
            record,
            facts: self.facts.clone(),
            shards: Default::default(),
        };
        let restored = found.restore(remembered, node_options, now);
        let (node, writer, reader) = restored.map_err(|e| ExitReason::Options(e.to_string()))?;
        self.process = Some(Process {
            run_id: self.start_count,
            started_at: at,
            boot,
            epoch,
            node,
            repairer: writer.repairer(),
            writer,
            reader,
            log_id,
            expects,
            gate: Gate::default(),
            published: Arc::default(),
            clock,
            persistent_peers: BTreeMap::new(),
            queue: Queue::default(),
            waits_for_space: false,
            retry_scheduled: false,
            reported_space: None,
            syncing: None,
            written: Vec::new(),
            wake_at: None,
            drain_at: None,
            paused_until: 0,
            reading_until: 0,
            on_disk: ordered.clone(),
            entries: ordered,
            damaged,
            peer_boots: BTreeMap::new(),
            deferred_events: VecDeque::new(),
            requests: BTreeMap::new(),
            next_request: 0,
            store,
            files: disk.clone(),
            replayed,
            saving: None,
            resumed_at: checkpoint_index.0,
            skipped_checkpoints,
        });
        Ok(())
    }

    /// Checks that no durable data is missing after a restart, and returns the log's entries. Opening the log also
    /// syncs the log, so all recovered entries count as durable from now on.
    fn verify_recovery(&mut self, opened: &wal::Opened) -> Result<Vec<Entry>, ExitReason> {
        let entries = self.read_all(&opened.meta, &opened.reader)?;
        // If recovery reports that the end of the log may be damaged, the log is allowed to be shorter than before.
        // Then only the recovered entries are compared.
        let checked_len = if opened.recovered.suspect.is_some() { entries.len() } else { usize::MAX };
        for (at, (_, chain)) in self.durable.log.iter().enumerate().take(checked_len).filter(|_| !self.corrupted) {
            if entries.get(at).is_none_or(|e| e.header().chain != *chain) {
                return Err(ExitReason::DataLost(format!(
                    "entry {} was durable, but is missing after a restart",
                    at + 1
                )));
            }
        }
        if opened.meta.hard_state.term < self.durable.hard_state.term && !self.corrupted {
            return Err(ExitReason::DataLost("a durable term is missing after a restart".into()));
        }
        self.durable.log = entries.iter().map(|e| (e.header().term, e.header().chain)).collect();
        if opened.meta.boot_epoch <= self.durable.boot_epoch {
            return Err(ExitReason::DataLost(format!("two starts have the boot epoch {}", opened.meta.boot_epoch)));
        }
        let (had, has) = (self.durable.hard_state, opened.meta.hard_state);
        if had.term == has.term && had.vote.is_some() && had.vote != has.vote && !self.corrupted {
            return Err(ExitReason::DataLost("a durable vote is missing after a restart".into()));
        }
        self.durable.boot_epoch = opened.meta.boot_epoch;
        self.durable.hard_state = opened.meta.hard_state;
        self.configurations = entries.iter().filter_map(|e| Some((e.header().index.0, configuration(e)?))).collect();
        Ok(entries)
    }

    /// Returns all entries of the log. Unreadable and trimmed entries are taken from the copies that the simulator has
    /// archived.
    fn read_all(&self, meta: &Meta, reader: &Reader) -> Result<Vec<Entry>, ExitReason> {
        let trimmed = meta.start.position.index.0 as usize;
        let mut recovered: Vec<Entry> = self.archive.iter().take(trimmed).cloned().collect();
        if recovered.last().map_or(wal::CHAIN_GENESIS, |last| last.header().chain) != meta.start.chain {
            return Err(ExitReason::DataLost(format!("the log starts after entry {trimmed}, which was never written")));
        }
        loop {
            let next = LogIndex(recovered.len() as u64 + 1);
            let (first, last) = match reader.read(next, LogIndex(u64::MAX - 1), usize::MAX) {
                Ok(entries) if entries.is_empty() => return Ok(recovered),
                Ok(entries) => {
                    recovered.extend(entries);
                    continue;
                }
                Err(wal::Error::Corrupt { entries: Some(range), .. }) => range,
                Err(error) => return Err(ExitReason::Log(error)),
            };
            for index in first.0.max(next.0)..=last.0 {
                let at = index as usize - 1;
                // Starting a new segment syncs the previous one without notifying the simulator, so more entries may be
                // durable than the simulator knows.
                let unknown = index > self.durable.log.len() as u64;
                let holds = |entry: &&Entry| unknown || self.durable.holds(index, entry.header().chain);
                let archived = self.archive.get(at).filter(holds);
                let entry = archived
                    .ok_or_else(|| ExitReason::DataLost(format!("entry {index} is corrupt and was never durable")))?;
                recovered.push(entry.clone());
            }
        }
    }

    fn options(&self, knobs: &Knobs, boot: u64, random: &mut Random) -> Options {
        let mut fresh_log_id = [0; 16];
        fresh_log_id[..8].copy_from_slice(&random.next().to_le_bytes());
        fresh_log_id[8..].copy_from_slice(&random.next().to_le_bytes());
        Options {
            name: self.name.clone(),
            version: self.version.clone(),
            tags: self.zone.iter().map(|zone| ("zone".to_owned(), zone.clone())).collect(),
            advertise: self.addr,
            formation: Formation {
                bootstrap: self.bootstrap,
                seeds: self.join.clone(),
                look_for: LOOK_FOR_DEFAULT,
                expect: self.expect,
            },
            keys: Arc::new(SymbolicKeys(self.node.get())),
            fresh_log_id,
            boot: BootId(boot),
            seed: random.next(),
            raft: quorate_raft::Options {
                append_entries_max: knobs.append_entries_max,
                append_bytes_max: knobs.append_bytes_max,
                window_bytes: knobs.window_bytes,
                uncommitted_bytes_max: knobs.uncommitted_bytes_max,
                ..quorate_raft::Options::default()
            },
            membership: quorate_membership::Options::lan(),
            record_bytes_max: 64 << 10,
            voters_target: 5,
            replicas_max: crate::node::REPLICAS_MAX_DEFAULT,
            name_hold: Duration::from_micros(knobs.name_hold_us),
            growth_patience: crate::node::GROWTH_DELAY_DEFAULT,
            autopilot: knobs.autopilot(),
            feature_level: self.feature_level,
            checkpoint_entries: knobs.checkpoint_entries,
            checkpoint_bytes: crate::node::CHECKPOINT_BYTES_DEFAULT,
            disk_reserve_bytes: knobs.disk_reserve_bytes,
        }
    }
}
