//! A simulated machine: a disk, an address, two clocks and, while running, a process with the production `Node` and
//! logs.
//!
//! A machine knows nothing about other machines or the network.

use super::agent_identity::{AgentIdentity, TablePromises};
use super::clock::Clock;
use super::event::Event;
use super::lineage::DiskLineage;
use super::logs::{Durable, LogName, OpenLog, ShardFolder, StoredLog};
use super::plan::{AgentPlan, SECOND, TokenFile, letter};
use super::random::Random;
use crate::machine::access::AccessTable;
use crate::machine::catalog::Shard;
use crate::node::{Answer, Gate, KnownPeer, Node, Rank, ShardKey, StoredCatalog};
use quorate_protocol::levels::LEVEL_MIN;
use quorate_protocol::shared_facts::Facts;
use quorate_raft::wal::Disk;
use quorate_raft::wal::sim::SimDisk;
use quorate_raft::{Mono, NodeId, Now, Term, Wall, mutant};
use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

/// The wall clock time at the start of a simulation run. The choice of this value must not affect the run's result.
const WALL_ORIGIN_US: i64 = 1_800_000_000_000_000;

/// The current agent version.
const VERSION: &str = "1.0.0";
/// The version of an agent that has not been upgraded, and the feature level (format version) that it supports.
const OLD_VERSION: (&str, u32) = ("0.9.0", LEVEL_MIN);

/// A simulated machine, which outlives the processes that run on it.
pub(super) struct Machine {
    pub(super) name: String,
    pub(super) disk: SimDisk,
    pub(super) node: NodeId,
    pub(super) addr: SocketAddr,
    /// Whether the agent listens on a wildcard address without `--advertise`, instead of advertising its host name.
    pub(super) learns_address: bool,
    pub(super) wall_us: i64,
    /// The rate of the monotonic clock of each process on this machine, in thousandths of real time.
    pub(super) clock_rate: u64,
    pub(super) bootstrap: bool,
    pub(super) expect: usize,
    /// Whether the agent runs with `--light`.
    pub(super) is_light: bool,
    pub(super) tokens: TokenFile,
    pub(super) join: Vec<String>,
    pub(super) known: Vec<KnownPeer>,
    pub(super) lineage: DiskLineage,
    /// The persisted tags that were set at run time.
    pub(super) tags: BTreeMap<String, String>,
    /// The persisted facts (gossiped key-value pairs).
    pub(super) facts: Facts,
    pub(super) process: Option<Process>,
    /// The number of processes started so far, which is also the run ID of the latest one.
    pub(super) start_count: u64,
    /// Whether a start is scheduled.
    pub(super) starting: bool,
    pub(super) main: StoredLog,
    /// The shards for which this disk has ever had a folder.
    pub(super) shards: BTreeMap<ShardKey, ShardFolder>,
    /// The content of the catalog file that the node knows to be durable.
    pub(super) catalog: Option<StoredCatalog>,
    /// The content that the last save has replaced. The node acts on it until it gets the result of that save.
    pub(super) replaced_catalog: Option<StoredCatalog>,
    /// Whether a fault has ever removed the catalog file from this disk.
    pub(super) has_lost_catalog: bool,
    pub(super) identity: AgentIdentity,
    pub(super) promises: TablePromises,
    /// If a power loss is planned: the number of steps on the catalog file and the folders of shards that precede it,
    /// and the downtime.
    pub(super) crash_at_folder_step: Option<(u64, u64)>,
    /// While the disk is slow: the duration of each fsync and the time at which the fault ends.
    pub(super) slow_disk: Option<(u64, u64)>,
    /// The minimum and maximum duration of an fsync, if this disk differs from the plan's for the whole run.
    pub(super) sync_us: Option<(u64, u64)>,
    /// The duration of the next fsync, if it is set to hang.
    pub(super) hangs_us: Option<u64>,
    /// Whether a fault destroyed durable data that is not yet known to be repaired.
    pub(super) corrupted: bool,
    /// Whether durable data was ever destroyed on this disk or on a copy of it.
    pub(super) was_corrupted: bool,
    /// The simulator checks whether the corruption was repaired only once `start_count` has reached this value. It
    /// waits because some corruption is detected only at the next start.
    pub(super) corruption_known_at_start: u64,
    /// The corruption error that prevents the agent from starting.
    pub(super) start_error: Option<String>,
    /// A backup of the disk: the run ID of the process that ran when it was taken, the disk copy, and the data that was
    /// durable on that copy.
    pub(super) backup: Option<(u64, SimDisk, Durable)>,
    /// The disk's counters when they were last collected.
    pub(super) disk_counted: quorate_raft::wal::sim::Counters,
    /// The number of writes that the disk had silently lost when the process started.
    pub(super) writes_lost_at_start: u64,
    /// Whether the machine belongs to another cluster.
    pub(super) foreign: bool,
    /// Whether the machine never starts again, for example because it ran on a disk copy.
    pub(super) retired: bool,
    /// Whether the machine died permanently without the cluster being notified.
    pub(super) lost: bool,
    /// Whether a peer has admitted this agent since the flag was last cleared.
    pub(super) admitted: bool,
    /// Whether the disk was copied or restored from an older copy.
    pub(super) copied: bool,
    /// Whether a peer has reported to this machine's process that the process runs on a copied disk. Either the copy or
    /// the original must then be wiped.
    pub(super) copy_reported: bool,
    /// Whether the agent has left the cluster. Its data directory is archived at the next start.
    pub(super) departed: bool,
    /// The delay before the supervisor restarts the agent after it stops or leaves; `None` for no restart.
    pub(super) restart_delay_us: Option<u64>,
    /// The value of the agent's `zone` tag.
    pub(super) zone: Option<String>,
    /// The agent's software version.
    pub(super) version: String,
    /// The highest feature level (cluster-wide format version) that the agent's software supports.
    pub(super) feature_level: u32,
    /// The feature level (cluster-wide format version) that the agent has applied, the run ID of the process that
    /// applied the level, and the time at which the level was applied.
    pub(super) level_known: Option<(u32, u64, u64)>,
}

/// A running agent.
pub(super) struct Process {
    pub(super) run_id: u64,
    /// The simulated time at which the process started.
    pub(super) started_at: u64,
    pub(super) boot: u64,
    pub(super) epoch: u64,
    pub(super) node: Node,
    pub(super) main: OpenLog,
    /// The open replicas of shards.
    pub(super) shards: BTreeMap<ShardKey, OpenLog>,
    /// The replicas that were opened, but not yet reported to the node.
    pub(super) opening: BTreeMap<ShardKey, OpenLog>,
    /// The number of times that a replica of a shard was opened.
    pub(super) openings: u64,
    pub(super) log_id: Option<[u8; 16]>,
    /// Whether the process's `Hello` announces an `--expect` bootstrap.
    pub(super) expects: bool,
    pub(super) gate: Gate,
    pub(super) clock: Clock,
    /// The peers to which the process maintains a connection, by node ID.
    pub(super) persistent_peers: BTreeMap<NodeId, PersistentPeer>,
    pub(super) wake_at: Option<u64>,
    pub(super) drain_at: Option<u64>,
    pub(super) paused_until: u64,
    /// The node's time at the first input of its current tick.
    pub(super) tick_began_at: Mono,
    /// The time until which the reader thread is busy.
    pub(super) reading_until: u64,
    /// For each peer, the newest start of that peer that this process has seen. The values are the boot epoch (count of
    /// starts), the boot ID that identifies this start, the time of first contact, and the peer's rank at that time.
    pub(super) peer_boots: BTreeMap<NodeId, (u64, u64, u64, Option<Rank>)>,
    /// The peers' answers on the connections that are not up yet, by link.
    pub(super) answers: BTreeMap<u64, Answer>,
    /// For each peer, the shards that its pulses have declared, by seed, and their terms.
    pub(super) declared: BTreeMap<NodeId, BTreeMap<u64, Term>>,
    /// The events that arrived while the process was suspended.
    pub(super) deferred_events: VecDeque<Event>,
    /// Maps the ID of each pending request to the index of its operation.
    pub(super) requests: BTreeMap<u64, usize>,
    pub(super) next_request: u64,
    /// The directory that contains the bootstrap vote file.
    pub(super) files: Arc<dyn Disk>,
}

/// A peer to which a process maintains a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct PersistentPeer {
    pub(super) addr: SocketAddr,
    pub(super) failures: u32,
    /// Whether a connection attempt or a backoff is in progress.
    pub(super) busy: bool,
    /// Whether the peer was given time to dial first.
    pub(super) waited: bool,
}

/// Returns the machine's host name, which resolves to its current address.
pub(super) fn host(machine: usize) -> String {
    if machine < 26 { format!("{}.sim:7373", letter(machine)) } else { format!("n{machine}.sim:7373") }
}

/// Returns the machine's address after `moves` address changes.
pub(super) fn address(machine: usize, moves: u8) -> SocketAddr {
    let (block, last) = ((machine / 250) as u8, (machine % 250 + 1) as u8);
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, block, moves, last)), 7373)
}

impl Machine {
    /// Creates a machine with an empty disk and no process.
    pub(super) fn new(at: usize, plan: &AgentPlan, ids: &mut Random) -> Self {
        let disk = SimDisk::new(ids.next());
        Self {
            name: plan.name.clone().unwrap_or_else(|| letter(at).to_string()),
            disk,
            node: fresh_node(ids),
            addr: address(at, 0),
            learns_address: false,
            wall_us: plan.wall_us,
            clock_rate: plan.pace,
            bootstrap: plan.bootstrap,
            expect: plan.expect,
            is_light: plan.light,
            tokens: plan.tokens,
            join: plan.join_name.iter().cloned().chain(plan.join.iter().map(|j| host(*j))).collect(),
            known: Vec::new(),
            lineage: DiskLineage::default(),
            tags: BTreeMap::new(),
            facts: Facts::default(),
            process: None,
            start_count: 0,
            starting: false,
            main: StoredLog::default(),
            shards: BTreeMap::new(),
            catalog: None,
            replaced_catalog: None,
            has_lost_catalog: false,
            identity: AgentIdentity::default(),
            promises: TablePromises::default(),
            crash_at_folder_step: None,
            slow_disk: None,
            sync_us: None,
            hangs_us: None,
            corrupted: false,
            was_corrupted: false,
            corruption_known_at_start: 0,
            start_error: None,
            backup: None,
            disk_counted: Default::default(),
            writes_lost_at_start: 0,
            foreign: plan.foreign,
            retired: false,
            lost: false,
            admitted: false,
            copied: false,
            copy_reported: false,
            departed: false,
            restart_delay_us: Some(SECOND),
            zone: plan.zone.clone(),
            version: if plan.old { OLD_VERSION.0.into() } else { VERSION.into() },
            feature_level: if plan.old { OLD_VERSION.1 } else { crate::node::level::FEATURE_LEVEL },
            level_known: None,
        }
    }

    /// Whether the agent runs an older version, which supports only a lower feature level (cluster-wide format
    /// version).
    pub(super) fn runs_old_version(&self) -> bool {
        self.feature_level < crate::node::level::FEATURE_LEVEL
    }

    /// Switches the agent to the current version from its next start.
    pub(super) fn upgrade(&mut self) {
        (self.version, self.feature_level) = (VERSION.into(), crate::node::level::FEATURE_LEVEL);
    }

    /// Returns a new machine with a copy of this disk and another address.
    pub(super) fn copy(&self, at: usize) -> Self {
        let disk = self.disk.fork();
        Self {
            name: self.name.clone(),
            disk_counted: disk.counters(),
            disk,
            node: self.node,
            addr: address(at, 0),
            join: self.join.clone(),
            known: self.known.clone(),
            lineage: self.lineage.clone(),
            tags: self.tags.clone(),
            facts: self.facts.clone(),
            process: None,
            main: StoredLog {
                archive: self.process.as_ref().map_or(&self.main.archive, |process| &process.main.on_disk).clone(),
                pending_reset: None,
                ..self.main.clone()
            },
            backup: None,
            start_error: None,
            was_corrupted: true,
            version: self.version.clone(),
            feature_level: self.feature_level,
            zone: self.zone.clone(),
            ..Self::new(at, &AgentPlan::default(), &mut Random::new(0))
        }
    }

    /// Returns the record of `log`, if this disk has ever had that log.
    pub(super) fn stored(&self, log: LogName) -> Option<&StoredLog> {
        match log {
            LogName::Main => Some(&self.main),
            LogName::Shard(key) => self.shards.get(&key).map(|folder| &folder.log),
        }
    }

    /// Whether the entry of `log` with this index and chain hash was durable on this disk, and was not truncated.
    pub(super) fn holds(&self, log: LogName, index: u64, chain: u64) -> bool {
        self.stored(log).is_some_and(|stored| stored.durable.holds(index, chain))
    }

    /// Returns the record and the handles of `log`, if it is open.
    pub(super) fn replica(&self, log: LogName) -> Option<(&StoredLog, &OpenLog)> {
        let process = self.process.as_ref()?;
        match log {
            LogName::Main => Some((&self.main, &process.main)),
            LogName::Shard(key) => Some((&self.shards.get(&key)?.log, process.shards.get(&key)?)),
        }
    }

    /// Returns the record and the handles of `log` for changing them, if it is open.
    pub(super) fn replica_mut(&mut self, log: LogName) -> Option<(&mut StoredLog, &mut OpenLog)> {
        let process = self.process.as_mut()?;
        match log {
            LogName::Main => Some((&mut self.main, &mut process.main)),
            LogName::Shard(key) => Some((&mut self.shards.get_mut(&key)?.log, process.shards.get_mut(&key)?)),
        }
    }

    /// Returns the shard with this seed, if this disk has ever had it.
    pub(super) fn shard_with_seed(&self, seed: u64) -> Option<LogName> {
        self.shards.keys().find(|key| key.seed == seed).copied().map(LogName::Shard)
    }

    /// Whether the catalog file names this node as a holder of the shard, and does not mark the shard as deleted.
    pub(super) fn is_saved_holder(&self, key: ShardKey) -> bool {
        let mut held = self.catalog.iter().flat_map(|saved| saved.catalog.content().held_by(self.node));
        held.any(|(number, shard)| (number, shard.seed()) == (key.number, key.seed))
    }

    /// Returns the shard or its tombstone, if the catalog file lists it.
    pub(super) fn saved_shard(&self, key: ShardKey) -> Option<&Shard> {
        let saved = self.catalog.as_ref().and_then(|saved| saved.catalog.content().shards.get(&key.number));
        saved.filter(|shard| shard.seed() == key.seed)
    }

    /// Returns the open logs, the main log first.
    pub(super) fn open_logs(&self) -> Vec<LogName> {
        let Some(process) = &self.process else { return Vec::new() };
        std::iter::once(LogName::Main).chain(process.shards.keys().copied().map(LogName::Shard)).collect()
    }

    /// Closes a shard's replica if it is open. Its queued writes are dropped.
    pub(super) fn close_shard(&mut self, key: ShardKey) {
        let open = self.process.as_mut().and_then(|process| process.shards.remove(&key));
        if let Some((open, folder)) = open.zip(self.shards.get_mut(&key)) {
            folder.log.archive = open.on_disk;
        }
    }

    /// Whether a process is running and has the applied state that matches its log. A process without that state is
    /// waiting for a snapshot.
    pub(super) fn has_state(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.node.has_state())
    }

    /// Returns the access table that the running process enforces.
    pub(super) fn access_table(&self) -> Option<&AccessTable> {
        self.process.as_ref()?.node.access_table()
    }

    /// Whether this agent's table revokes the key of `other`, or does not list its provisional certificate.
    pub(super) fn refuses(&self, other: &Self) -> bool {
        let known = self.access_table().zip(other.identity.certified);
        known.is_some_and(|(table, (key, _))| table.is_revoked(&key, &other.name)) || self.refuses_provisional(other)
    }

    pub(super) fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// Whether clients of this cluster can send requests to the machine.
    pub(super) fn accepts_requests(&self) -> bool {
        self.is_up() && !self.foreign && !self.retired
    }

    /// Whether this machine takes part in the convergence checks. That excludes machines of another cluster, and
    /// retired machines that never start again.
    pub(super) fn is_participant(&self) -> bool {
        !self.foreign && !self.retired
    }

    /// Whether the disk has ever failed an operation, been full, or falsely reported success.
    pub(super) fn had_disk_fault(&self) -> bool {
        let seen = self.disk.counters();
        seen.errors > 0 || seen.full > 0 || seen.is_lying()
    }

    /// Replaces the disk with an empty one, which makes the agent a new node.
    pub(super) fn wipe(&mut self, random: &mut Random) {
        self.disk = SimDisk::new(random.next());
        self.disk_counted = Default::default();
        // Wiping deletes the node key, so the agent gets a new node ID, as it does in `server/data_dir/mod.rs`.
        if !mutant!(WipedKeepsItsId) {
            self.node = fresh_node(random);
        }
        self.known.clear();
        self.lineage = DiskLineage::default();
        self.tags.clear();
        self.facts = Facts::default();
        self.main = StoredLog::default();
        self.shards.clear();
        (self.catalog, self.replaced_catalog, self.has_lost_catalog) = (None, None, false);
        (self.identity, self.promises) = Default::default();
        self.corrupted = false;
        self.corruption_known_at_start = 0;
        self.start_error = None;
        self.backup = None;
        self.copied = false;
        self.copy_reported = false;
        self.bootstrap = false;
        self.departed = false;
    }

    /// Returns both clock readings at simulated time `at`. The monotonic clock belongs to the process.
    pub(super) fn clock(&self, at: u64) -> Now {
        let mono = self.process.as_ref().map_or(Mono(0), |p| p.clock.read(at));
        Now { mono, wall: self.wall(at) }
    }

    /// Returns the wall clock reading at simulated time `at`.
    pub(super) fn wall(&self, at: u64) -> Wall {
        Wall((WALL_ORIGIN_US + at as i64).saturating_add(self.wall_us))
    }

    pub(super) fn has_unset_clock(&self, at: u64) -> bool {
        self.wall(at).0 < quorate_primitives::EARLIEST_TIME_SECS * SECOND as i64
    }
}

/// Returns a new random node ID.
pub(super) fn fresh_node(random: &mut Random) -> NodeId {
    loop {
        if let Some(node) = NodeId::new(random.next()) {
            return node;
        }
    }
}
