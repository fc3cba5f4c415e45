//! Starts an agent from its machine's disk.

use super::access_files;
use super::bootstrap_file;
use super::clock::Clock;
use super::exit_reason::ExitReason;
use super::logs::LogName;
use super::machine::{Machine, Process};
use super::plan::Knobs;
use super::random::Random;
use super::recovery::wal_options;
use super::shard_files;
use crate::bootstrap::SymbolicKeys;
use crate::entry::Founding;
use crate::node::{CatalogFile, Formation, Gate, LOOK_FOR_DEFAULT, Options, ShardBoot};
use crate::start::PersistedState;
use quorate_membership::Topology;
use quorate_raft::wal::{self, Meta};
use quorate_raft::{BootId, Mono, Now};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// The id of the simulated cluster.
pub(super) const CLUSTER: [u8; 16] = *b"simulated-world!";
/// The id of a second, foreign cluster.
const OTHER_CLUSTER: [u8; 16] = *b"the-world-beside";
/// The maximum size of a record in every simulated log.
pub(super) const RECORD_BYTES_MAX: usize = 64 << 10;

impl Machine {
    /// Starts the agent from this machine's disk.
    pub(super) fn boot(
        &mut self,
        at: u64,
        knobs: &Knobs,
        founding: Founding,
        random: &mut Random,
    ) -> Result<(), ExitReason> {
        let disk = LogName::Main.folder(&self.disk);
        self.main.finish_reset(&disk).map_err(ExitReason::Log)?;
        self.copy_reported = false;
        self.writes_lost_at_start = self.disk.counters().writes_lost;
        if !wal::exists(&disk).map_err(ExitReason::Log)? {
            let cluster = if self.foreign { OTHER_CLUSTER } else { CLUSTER };
            wal::create(&disk, Meta::new(cluster, self.node)).map_err(ExitReason::Log)?;
        }
        let options = wal_options(knobs, random.next(), self.start_count);
        let (found, checked) = self.main.recover(&disk, options, self.corrupted)?;
        self.start_count += 1;
        // The server's clock starts at zero, so that it cannot express earlier times.
        let origin = if knobs.is_fleet { 0 } else { random.below(3_600_000_000) };
        let clock = Clock::new(at, origin, self.clock_rate);
        let now = Now { mono: clock.read(at), wall: self.wall(at) };
        let boot = random.next().max(1);
        let (epoch, log_id) = (found.opened.meta.boot_epoch, found.opened.meta.log_id);
        let node_options = self.options(knobs, founding, boot, random);
        let record = bootstrap_file::load(&*disk, self.node)?;
        let expects = matches!(founding, Founding::Together(_)) || !record.is_empty();
        let (known, tags, facts) = (self.known.clone(), self.tags.clone(), self.facts.clone());
        // A failing disk leaves gaps in the record of starts. A clone with a gap could be undetectable.
        let is_stored = !self.had_disk_fault() || boot.is_multiple_of(2) || self.lineage.is_clone;
        if knobs.mesh_max > 0 {
            // An agent of a large cluster need not store the members that it meets in passing.
            self.lineage.sightings.clear();
        }
        let remembered = PersistedState {
            lineage: self.lineage.begin(self.node, (epoch, boot).into(), is_stored),
            known,
            tags,
            record,
            facts,
            shards: self.read_shards(),
            access: access_files::load_table(&self.disk),
            is_light: self.is_light,
        };
        let restored = found.restore(remembered, node_options, now);
        let (mut node, writer, reader) = restored.map_err(|e| ExitReason::Options(e.to_string()))?;
        if let mesh_max @ 1.. = knobs.mesh_max {
            node.membership().set_topology(Topology { mesh_max, mesh_resume: mesh_max - 1, rings: 2, salt: 0 });
        }
        self.process = Some(Process {
            run_id: self.start_count,
            started_at: at,
            boot,
            epoch,
            node,
            main: checked.with_handles(writer, reader),
            shards: BTreeMap::new(),
            opening: BTreeMap::new(),
            openings: 0,
            log_id,
            expects,
            gate: Gate::default(),
            clock,
            persistent_peers: BTreeMap::new(),
            wake_at: None,
            drain_at: None,
            paused_until: 0,
            tick_began_at: Mono(0),
            reading_until: 0,
            peer_boots: BTreeMap::new(),
            answers: BTreeMap::new(),
            declared: BTreeMap::new(),
            deferred_events: VecDeque::new(),
            requests: BTreeMap::new(),
            next_request: 0,
            files: disk,
        });
        Ok(())
    }

    /// Reads the catalog file, lists the folders of shards, and removes the temporary folders that a crash has left.
    fn read_shards(&mut self) -> ShardBoot {
        let catalog = shard_files::load_catalog(&self.disk, self.catalog.is_some() || self.has_lost_catalog);
        self.catalog = if let CatalogFile::Found(saved) = &catalog { Some(saved.clone()) } else { None };
        let folders = shard_files::list(&self.disk);
        for key in self.shards.keys().filter(|key| !folders.contains(key)) {
            shard_files::erase(&self.disk, *key);
        }
        ShardBoot { catalog, folders, ..ShardBoot::default() }
    }

    fn options(&self, knobs: &Knobs, founding: Founding, boot: u64, random: &mut Random) -> Options {
        let mut fresh_log_id = [0; 16];
        fresh_log_id[..8].copy_from_slice(&random.next().to_le_bytes());
        fresh_log_id[8..].copy_from_slice(&random.next().to_le_bytes());
        let mut membership = quorate_membership::Options::lan();
        if knobs.tombstone_us > 0 {
            membership.tombstone_timeout = Duration::from_micros(knobs.tombstone_us);
        }
        Options {
            name: self.name.clone(),
            version: self.version.clone(),
            tags: self.zone.iter().map(|zone| ("zone".to_owned(), zone.clone())).collect(),
            advertise: if self.learns_address { ([0; 4], self.addr.port()).into() } else { self.addr },
            formation: Formation {
                bootstrap: matches!(founding, Founding::AtOnce | Founding::Alone),
                seeds: self.join.clone(),
                look_for: if founding == Founding::AtOnce { Duration::ZERO } else { LOOK_FOR_DEFAULT },
                expect: if let Founding::Together(expect) = founding { expect } else { 0 },
            },
            keys: Arc::new(SymbolicKeys(self.node)),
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
            membership,
            record_bytes_max: RECORD_BYTES_MAX,
            voters_target: knobs.replicas_max.min(5),
            replicas_max: knobs.replicas_max,
            name_hold: Duration::from_micros(knobs.name_hold_us),
            growth_patience: crate::node::GROWTH_DELAY_DEFAULT,
            autopilot: knobs.autopilot(),
            feature_level: self.feature_level,
            checkpoint_entries: knobs.checkpoint_entries,
            checkpoint_bytes: if knobs.compacts {
                super::compacting::CHECKPOINT_BYTES
            } else {
                crate::node::CHECKPOINT_BYTES_DEFAULT
            },
            disk_reserve_bytes: knobs.disk_reserve_bytes,
        }
    }
}
