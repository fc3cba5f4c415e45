//! Restore: creates the data directory of a new cluster from a full backup and its continuations (incremental backups),
//! or adds logs of shards to the directory of a stopped agent.
//!
//! The modules `file`, `order` and `chain` read and validate the files, `history` writes the new log, `retention`
//! decides about its policies, and `target` guards the directory until the restore is complete.

mod access;
mod chain;
mod file;
mod history;
mod order;
mod retention;
mod target;

pub use access::{AccessOptions, RestoredAccess, Survivor};
pub use chain::{LogBackup, VerifiedBackup, verify};
pub use file::UnusableBackup;
pub use retention::{ImminentLoss, Policies, RetentionOptions};
pub use target::RestoreTarget;

use super::newer_catalog::CatalogSource;
use super::shard_target::{NewShardLog, ShardTarget};
use super::staged_shard::StagedShard;
use crate::server::data_dir::gossip_state::write_facts;
use crate::server::error::Error;
use crate::server::offline::backup_format::{BackupError, Header, ShardOrigin};
use crate::server::wall_clock::now_us;
use chain::BackupChain;
use history::{RestoredIds, RestoredLogWriter};
use order::Outline;
use quorate_certs::ClusterId;
use quorate_node::machine::catalog::{Catalog, Phase};
use quorate_node::machine::old_levels::LEVEL_ACCESS;
use quorate_protocol::retention::Policy;
use quorate_raft::{NodeId, Wall};
use retention::LogProfile;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// What a restore reads.
#[derive(Debug, Default)]
pub struct RestoreSources {
    /// The backup that becomes the main log. Without one, the agent must join a cluster.
    pub main: Option<LogBackup>,
    /// A catalog that may be newer than that of `main`.
    pub catalog: Option<CatalogSource>,
    /// How to restore the access table.
    pub access: AccessOptions,
    /// The backups that become shards.
    pub shards: Vec<LogBackup>,
}

/// The result of a restore.
#[derive(Debug)]
pub struct Restored {
    /// The main log, if it was restored.
    pub main: Option<RestoredLog>,
    /// The shards that were restored.
    pub shards: Vec<RestoredLog>,
}

/// One log that was restored.
#[derive(Debug)]
pub struct RestoredLog {
    /// The id of the new log.
    pub log_id: [u8; 16],
    /// The cluster id (trust domain) that the agents' certificates must belong to.
    pub cluster: ClusterId,
    /// The offset of the first record.
    pub first: u64,
    /// The offset after the last record.
    pub next: u64,
    /// The files that were not read, because a later full backup replaces them.
    pub ignored: Vec<PathBuf>,
    /// The feature level (cluster-wide format version) of both the old and the new log.
    pub level: u32,
    /// The number of restored facts (gossiped key-value pairs), or `None` if the backup was made without them.
    pub facts: Option<usize>,
    /// The number of restored keys in all stores.
    pub keys: u64,
    /// The number of restored state machines.
    pub machines: u64,
    /// The number of restored named pins.
    pub pins: u64,
    /// The retention policy of the old log, unless it was restored.
    pub policy: Policy,
    /// The per-stream retention policies of the old log, unless they were restored.
    pub stream_policies: BTreeMap<String, Policy>,
    /// The shard that the backup was made of, or `None` for a main log.
    pub origin: Option<ShardOrigin>,
    /// The topics that the restored catalog lists, with the numbers of their shards.
    pub topics: Vec<(String, Range<u32>)>,
    /// `None` if the log has never used its access table.
    pub access: Option<RestoredAccess>,
}

/// The reason why a restore failed.
#[derive(Debug)]
pub enum RestoreError {
    /// A backup cannot be used.
    Backup(UnusableBackup),
    /// The data directory cannot be written.
    Directory(Error),
    /// The retention policy of a log would delete its restored records.
    Retention {
        /// The number of the shard, or 0 for the main log.
        shard: u32,
        /// The log's policy.
        policy: Policy,
        /// What it would delete.
        loss: ImminentLoss,
    },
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

/// Restores `sources` into `target`. On failure, the caller must roll `target` back.
///
/// `cluster` overrides the backups' trust domain. `random` and `seed` determine the new main log's id and seed.
/// `progress` is called with the number of bytes of each read.
pub fn restore(
    target: &RestoreTarget,
    sources: &RestoreSources,
    cluster: Option<ClusterId>,
    (random, seed): ([u8; 16], u64),
    progress: &dyn Fn(u64),
) -> Result<Restored, RestoreError> {
    let node = target.create_keys()?;
    let mut restored = Restored { main: None, shards: Vec::new() };
    if let Some(backup) = &sources.main {
        let chain = BackupChain::open(backup, progress)?;
        let header = chain.first_header();
        if header.boundary.is_some() {
            let what = "cannot get a compacted shard as its main log".into();
            let next = "restore a backup of the main log that has its topic, and then this file into that directory";
            return Err(Error::Foreign { path: target.path().into(), what, next }.into());
        }
        let catalog = sources.catalog.as_ref().map(|source| source.of_log(&header.log_id)).transpose()?;
        let survivor = sources.access.survivor.as_ref();
        survivor.map_or(Ok(()), |survivor| survivor.check_cluster(ClusterId::from_bytes(header.cluster)))?;
        let cluster = cluster.unwrap_or(ClusterId::from_bytes(header.cluster));
        let is_id_kept = quorate_raft::mutant!(LogIdKeptByRestore);
        let log_id =
            if is_id_kept { header.log_id } else { quorate_protocol::api::log_id::restored(random, &header.log_id) };
        let ids = RestoredIds { cluster, log_id, shard: 0, node, seed };
        restored.main = Some(write_log(target.path(), ids, (chain, backup), catalog, &sources.access)?);
    }
    for backup in &sources.shards {
        let chain = BackupChain::open(backup, progress)?;
        if let Some((main, origin)) = restored.main.as_ref().zip(chain.first_header().origin.as_ref())
            && backup.may_be_deleted
            && !main.topics.iter().any(|(_, shards)| shards.contains(&origin.shard))
        {
            continue;
        }
        let cluster = cluster.unwrap_or(ClusterId::from_bytes(chain.first_header().cluster));
        let (folder, log) = stage_shard(target.path(), (cluster, node), (chain, backup))?;
        folder.install()?;
        restored.shards.push(log);
    }
    target.commit()?;
    Ok(restored)
}

/// Adds a new log for each of `shards` to the directory of a stopped agent. Adds none if a backup is unusable.
pub fn restore_shards(
    target: &ShardTarget<'_>,
    shards: &[LogBackup],
    progress: &dyn Fn(u64),
) -> Result<Restored, RestoreError> {
    let (owner, mut staged) = ((ClusterId::from_bytes(target.cluster), target.node), Vec::new());
    for backup in shards {
        let chain = BackupChain::open(backup, progress)?;
        let header = chain.first_header();
        let Some(origin) = &header.origin else {
            let what = "is not empty, and the backup is of a main log".into();
            return Err(
                Error::Foreign { path: target.path().into(), what, next: "restore into a new directory" }.into()
            );
        };
        target.check(origin.shard, &header.log_id)?;
        staged.push(stage_shard(target.path(), owner, (chain, backup))?);
    }
    let installed = staged.into_iter().map(|(folder, log)| folder.install().map(|()| log));
    Ok(Restored { main: None, shards: installed.collect::<Result<_, _>>()? })
}

/// Writes the backup of a shard into a temporary folder in the data directory `data`.
fn stage_shard(
    data: &Path,
    (cluster, node): (ClusterId, NodeId),
    (chain, backup): (BackupChain<'_>, &LogBackup),
) -> Result<(StagedShard, RestoredLog), RestoreError> {
    let header = chain.first_header();
    let Some(shard) = header.origin.as_ref().map(|origin| origin.shard).filter(|shard| *shard > 0) else {
        let (path, why) =
            (backup.files[chain.ignored.len()].clone(), BackupError::Damaged("it is not the backup of a shard".into()));
        return Err(UnusableBackup::Invalid { path, why }.into());
    };
    let NewShardLog { log_id, wal_seed, folder } = NewShardLog::stage(data, shard, &header.log_id)?;
    let ids = RestoredIds { cluster, log_id, shard, node, seed: wal_seed };
    let log = write_log(folder.path(), ids, (chain, backup), None, &AccessOptions::default())?;
    Ok((folder, log))
}

/// Writes one log and its checkpoint under their staging names in `folder`. `catalog` replaces an older one in the backup.
fn write_log(
    folder: &Path,
    ids: RestoredIds,
    (mut chain, backup): (BackupChain<'_>, &LogBackup),
    catalog: Option<&Catalog>,
    access: &AccessOptions,
) -> Result<RestoredLog, RestoreError> {
    chain.require_full_backup()?;
    let RetentionOptions { revives_deleted, policies } = backup.retention;
    let header = if revives_deleted { chain.first_header().clone() } else { retained_part(&chain) };
    let level = chain.initial_level()?.max(catalog.map_or(0, |catalog| catalog.content().level));
    let level = if access.survivor.as_ref().is_some_and(Survivor::is_used) { level.max(LEVEL_ACCESS) } else { level };
    let mut entry = chain.next_entry()?;
    while header.boundary.is_none() && entry.as_ref().is_some_and(|it| it.header().next_offset() <= header.first) {
        entry = chain.next_entry()?;
    }
    let mut log_writer =
        RestoredLogWriter::begin(folder, ids, &header, entry.as_ref(), (level, chain.lease_clock_us()))?;
    let mut profile = LogProfile::default();
    while let Some(current) = entry {
        profile.add(&current);
        log_writer.push(&current, chain.lease_clock_us())?;
        entry = chain.next_entry()?;
    }
    let ignored = chain.ignored.to_vec();
    let mut contents = chain.into_contents(backup)?;
    let first = if revives_deleted { header.first } else { contents.first_offset };
    if policies == Policies::Checked
        && let Some(loss) = profile.imminent_loss(&contents.state, (first, contents.first_offset), now_us())
    {
        return Err(RestoreError::Retention { shard: ids.shard, policy: contents.state.keep.policy(), loss });
    }
    let has_policies = policies != Policies::Dropped;
    if let Some(catalog) = catalog.filter(|catalog| catalog.version() > contents.state.catalog.version()) {
        contents.state.catalog = catalog.clone();
    }
    let has_topics = !contents.state.catalog.content().topics.is_empty();
    let owner = (ids.cluster, ids.node);
    let access = access::restore(&mut contents.state.access, access, (folder, ids.log_id), owner, has_topics)?;
    log_writer.finish(&contents, first, has_policies)?;
    let facts = contents.facts.as_ref().map(|facts| facts.iter().count());
    if let Some(facts) = contents.facts.filter(|_| facts > Some(0)) {
        write_facts(folder, facts)?;
    }
    let retention = &contents.state.keep;
    let view = contents.state.view(Wall(header.time_us), retention.running_us());
    let topics = contents.state.catalog.content().topics.iter().filter(|(_, topic)| topic.phase != Phase::Deleting);
    Ok(RestoredLog {
        log_id: ids.log_id,
        cluster: ids.cluster,
        first,
        next: contents.state.log.next_offset(),
        ignored,
        level: contents.level.max(level),
        facts,
        keys: contents.state.keys.len() as u64,
        machines: contents.state.pins.machines(&view, "").count() as u64,
        pins: contents.state.pins.named(&view, "").count() as u64,
        policy: if has_policies { Policy::default() } else { retention.policy() },
        stream_policies: if has_policies { BTreeMap::new() } else { BTreeMap::clone(retention.streams()) },
        origin: header.origin,
        topics: topics.map(|(name, topic)| (name.clone(), topic.shards())).collect(),
        access,
    })
}

/// Describes the records that the log still had at the newest backup, so that the others are not written to disk.
///
/// A base is written as a whole if any of its records remain, and its next round erases the others.
fn retained_part(chain: &BackupChain<'_>) -> Header {
    let header = chain.first_header().clone();
    let has_trimmed = |newest: &&Outline| newest.first_offset > header.first;
    match chain.newest.as_ref().filter(has_trimmed) {
        Some(&Outline { first_offset: first, header: Header { time_us, .. }, .. })
            if header.boundary <= Some(first) =>
        {
            Header { first, from: first, time_us, boundary: None, ..header }
        }
        _ => header,
    }
}
