//! Lists the catalog copies and the shard folders of a data directory. Nothing is locked or changed.

use crate::server::data_dir::archive::LOG;
use crate::server::data_dir::catalog_file::{self, Unusable};
use crate::server::data_dir::{recovered_shards, shard_folders};
use crate::server::error::Error;
use quorate_node::machine::catalog::Catalog;
use quorate_node::node::ShardKey;
use quorate_raft::NodeId;
use quorate_raft::wal::{self, Meta, OsDisk};
use std::path::{Path, PathBuf};

/// What a data directory stores about shards. It is empty if topics were never enabled.
#[derive(Debug, Default)]
pub struct StoredShards {
    /// The file name of each copy of the catalog, with its version or the reason why it is unusable.
    pub catalogs: Vec<(&'static str, Result<u64, String>)>,
    /// Whether the directory has shards, but has never stored a catalog. A restored one does that at its first start.
    pub awaits_catalog: bool,
    /// The catalog in the newer copy, and the main log that it belongs to.
    pub catalog: Catalog,
    /// The id of the main log that `catalog` belongs to. `None` if no readable copy names one.
    pub main_log: Option<[u8; 16]>,
    /// The folders of replicas. A shard can have several, for different logs.
    pub folders: Vec<ShardFolder>,
    /// The shards for which this disk has created a folder that is gone, and that have no recovered log instead.
    pub missing: Vec<ShardKey>,
    /// The folders that the agent has set aside.
    pub(crate) superseded: Vec<ShardKey>,
}

/// The folder of one replica.
#[derive(Debug)]
pub struct ShardFolder {
    /// The shard that the folder's name identifies.
    pub key: ShardKey,
    /// The folder's path.
    pub path: PathBuf,
    /// Whether the catalog lists the folder's log, or may still adopt it.
    pub state: FolderState,
    /// Whether the catalog has the shard in a compacted topic.
    pub(super) is_compacted: bool,
    /// The cluster and the node of the data directory, unless its main log is unreadable.
    owner: Option<([u8; 16], NodeId)>,
}

impl ShardFolder {
    /// Returns why an agent would refuse the log with the metadata `meta` in this folder.
    pub(super) fn mismatch(&self, meta: &Meta) -> Option<&'static str> {
        if self.owner.is_some_and(|owner| owner != (meta.cluster, meta.node)) {
            return Some("its log belongs to another node or cluster");
        }
        (meta.seed() != Some(self.key.seed)).then_some("it contains another log than its name says")
    }
}

/// How a folder relates to the catalog. Later variants are more current.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FolderState {
    /// The catalog does not know the log.
    Unknown,
    /// The catalog lists the log or its tombstone.
    Listed,
    /// `recover` or `restore` has made the log, and the catalog has not adopted it.
    Offered,
}

impl StoredShards {
    /// Reads the catalog and the shards' folders in the data directory `data`.
    pub fn read(data: &Path) -> Result<Self, Error> {
        let (copies, keys) = (catalog_file::read_copies(data), shard_folders::list(data)?);
        let is_marked =
            || OsDisk::open_to_look(data.join(LOG)).is_ok_and(|log| wal::peek_has_shards(&log).unwrap_or(false));
        let awaits_catalog = copies.iter().all(|(_, copy)| *copy == Err(Unusable::Missing)) && !is_marked();
        if keys.is_empty() && awaits_catalog {
            return Ok(Self::default());
        }
        let stored = catalog_file::newest(&copies).map(|copy| copy.content.clone()).unwrap_or_default();
        let content = stored.catalog.content();
        let state = |key: ShardKey| match content.shards.get(&key.number) {
            Some(shard) if shard.seed() == key.seed => FolderState::Listed,
            Some(shard) if shard.superseded.contains(&key.seed) => FolderState::Unknown,
            _ if recovered_shards::offered_log(data, key).is_some() => FolderState::Offered,
            _ => FolderState::Unknown,
        };
        let meta = OsDisk::open_to_look(data.join(LOG)).ok().and_then(|log| wal::peek(&log).ok());
        let folder = |&key: &ShardKey| ShardFolder {
            key,
            path: shard_folders::path(data, key),
            state: state(key),
            is_compacted: content.topic_of(key.number).is_some_and(|(_, topic)| topic.options.compaction.is_some()),
            owner: meta.map(|meta| (meta.cluster, meta.node)),
        };
        let is_replaced =
            |old: &ShardKey| keys.iter().any(|&it| it.number == old.number && state(it) == FolderState::Offered);
        let live = content.live_shards().filter(|(_, shard)| meta.is_none_or(|it| shard.holders.contains(&it.node)));
        let live = live.map(|(number, shard)| ShardKey { number, seed: shard.seed() });
        // A replica that has moved away has left its vote, with which a new folder can be created.
        let is_needed = |key: &ShardKey| stored.created.contains(&key.seed) && !stored.kept.contains_key(&key.seed);
        let versions = copies
            .map(|(name, copy)| (name, copy.map(|copy| copy.content.catalog.version()).map_err(|why| why.to_string())));
        Ok(Self {
            catalogs: versions.into(),
            awaits_catalog,
            catalog: stored.catalog.clone(),
            main_log: stored.main_log,
            superseded: recovered_shards::list_superseded(data).into_iter().collect(),
            folders: keys.iter().map(folder).collect(),
            missing: live.filter(|key| is_needed(key) && !keys.contains(key) && !is_replaced(key)).collect(),
        })
    }

    /// Returns whether the directory has replicas, or a catalog with topics.
    pub fn has_topics(&self) -> bool {
        !self.folders.is_empty() || !self.catalog.content().topics.is_empty()
    }

    /// Returns the folder of the shard `number`. If there are several, the most current one is preferred.
    pub fn folder(&self, number: u32) -> Option<&ShardFolder> {
        self.folders.iter().filter(|folder| folder.key.number == number).max_by_key(|folder| folder.state)
    }
}
