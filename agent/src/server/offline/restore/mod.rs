//! Restore: creates the data directory of a new cluster from a full backup and its continuations (incremental backups).
//!
//! The module `chain` reads and validates the files, `history` writes the new log, and `target` guards the directory
//! until the restore is complete.

mod chain;
mod history;
mod target;

pub(crate) use chain::{UnusableBackup, VerifiedBackup, verify};
pub(crate) use target::RestoreTarget;

use crate::backup::ShardOrigin;
use crate::machine::catalog::Phase;
use crate::retention::Policy;
use crate::server::data_dir::gossip_state::write_facts;
use crate::server::error::Error;
use chain::BackupChain;
use history::{RestoredIds, RestoredLogWriter};
use quorate_certs::ClusterId;
use quorate_raft::Wall;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The result of a restore.
#[derive(Debug)]
pub(crate) struct Restored {
    /// The id of the new log.
    pub(crate) log_id: [u8; 16],
    /// The cluster id (trust domain) that the agents' certificates must belong to.
    pub(crate) cluster: ClusterId,
    /// The offset of the first record.
    pub(crate) first: u64,
    /// The offset after the last record.
    pub(crate) next: u64,
    /// The feature level (cluster-wide format version) of both the old and the new log.
    pub(crate) level: u32,
    /// The number of restored facts (gossiped key-value pairs), or `None` if the backup was made without them.
    pub(crate) facts: Option<usize>,
    /// The number of restored keys in all stores.
    pub(crate) keys: u64,
    /// The number of restored state machines.
    pub(crate) machines: u64,
    /// The number of restored named pins.
    pub(crate) pins: u64,
    /// The retention policy of the old log. It is not restored, because it could delete restored records.
    pub(crate) policy: Policy,
    /// The per-stream retention policies of the old log. They are not restored, because they could hide restored
    /// records.
    pub(crate) stream_policies: BTreeMap<String, Policy>,
    /// The shard that the backup was made of, or `None` for a main log.
    pub(crate) origin: Option<ShardOrigin>,
    /// The topics that the restored catalog lists. Their shards are not restored.
    pub(crate) topics: Vec<String>,
}

/// The reason why a restore failed.
#[derive(Debug)]
pub(crate) enum RestoreError {
    /// A backup cannot be used.
    Backup(UnusableBackup),
    /// The data directory cannot be written.
    Directory(Error),
}

impl From<UnusableBackup> for RestoreError {
    fn from(error: UnusableBackup) -> Self {
        Self::Backup(error)
    }
}

impl From<Error> for RestoreError {
    fn from(error: Error) -> Self {
        Self::Directory(error)
    }
}

/// Restores `files`, a full backup followed by its continuations, into `target`. On failure, the caller must roll
/// `target` back.
///
/// `cluster` overrides the backup's trust domain. `random` and `seed` determine the new log's id and seed. `progress`
/// is called with the number of bytes of each read.
pub(crate) fn restore(
    target: &RestoreTarget,
    files: &[PathBuf],
    cluster: Option<ClusterId>,
    (random, seed): ([u8; 16], u64),
    progress: &dyn Fn(u64),
) -> Result<Restored, RestoreError> {
    let node = target.create_keys()?;
    let mut chain = BackupChain::open(files, progress)?;
    chain.require_full_backup()?;
    let header = chain.first_header().clone();
    let cluster = cluster.unwrap_or(ClusterId::from_bytes(header.cluster));
    let is_id_kept = quorate_raft::mutant!(LogIdKeptByRestore);
    let log_id = if is_id_kept { header.log_id } else { crate::log_id::restored(random, &header.log_id) };
    let identity = RestoredIds { cluster, log_id, node, seed };

    let level = chain.initial_level()?;
    let mut entry = chain.next_entry()?;
    let mut log_writer =
        RestoredLogWriter::begin(target.path(), identity, &header, entry.as_ref(), (level, chain.lease_clock_us()))?;
    while let Some(current) = entry {
        log_writer.push(&current, chain.lease_clock_us())?;
        entry = chain.next_entry()?;
    }
    let contents = chain.into_contents();
    log_writer.finish(&contents)?;
    let facts = contents.facts.as_ref().map(|facts| facts.iter().count());
    if let Some(facts) = contents.facts.filter(|_| facts > Some(0)) {
        write_facts(target.path(), facts)?;
    }
    target.commit()?;
    let retention = &contents.state.keep;
    let view = contents.state.view(Wall(header.time_us), retention.running_us());
    let topics = contents.state.catalog.content().topics.iter().filter(|(_, topic)| topic.phase != Phase::Deleting);
    Ok(Restored {
        log_id,
        cluster,
        first: header.first,
        next: contents.state.log.next_offset(),
        level: contents.level,
        facts,
        keys: contents.state.keys.len() as u64,
        machines: contents.state.pins.machines(&view, "").count() as u64,
        pins: contents.state.pins.named(&view, "").count() as u64,
        policy: retention.policy(),
        stream_policies: BTreeMap::clone(retention.streams()),
        origin: header.origin,
        topics: topics.map(|(name, _)| name.clone()).collect(),
    })
}
