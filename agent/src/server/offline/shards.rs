//! Lists the catalog copies and the shard folders of a data directory. Nothing is locked or changed.

use crate::node::ShardKey;
use crate::server::data_dir::archive::LOG;
use crate::server::data_dir::catalog_file::{self, Unusable};
use crate::server::data_dir::shard_folders;
use crate::server::error::Error;
use quorate_raft::wal::{self, OsDisk};
use std::path::{Path, PathBuf};

/// What a data directory stores about shards. It is empty if topics were never enabled.
#[derive(Debug, Default)]
pub(crate) struct StoredShards {
    /// The file name of each copy of the catalog, with its version or the reason why it is unusable.
    pub(crate) catalogs: Vec<(&'static str, Result<u64, String>)>,
    /// The names of the topics in the newer copy.
    pub(crate) topics: Vec<String>,
    pub(crate) folders: Vec<ShardFolder>,
    /// The shards for which this disk has created a folder that is gone.
    pub(crate) missing: Vec<ShardKey>,
}

/// The folder of one replica.
#[derive(Debug)]
pub(crate) struct ShardFolder {
    pub(crate) key: ShardKey,
    pub(crate) path: PathBuf,
    /// Whether the catalog lists the shard or its tombstone.
    pub(crate) is_listed: bool,
}

impl StoredShards {
    pub(crate) fn read(data: &Path) -> Result<Self, Error> {
        let (copies, keys) = (catalog_file::read_copies(data), shard_folders::list(data)?);
        let is_marked =
            || OsDisk::open_to_look(data.join(LOG)).is_ok_and(|log| wal::peek_has_shards(&log).unwrap_or(false));
        if keys.is_empty() && copies.iter().all(|(_, copy)| *copy == Err(Unusable::Missing)) && !is_marked() {
            return Ok(Self::default());
        }
        let stored = catalog_file::newest(&copies).map(|copy| copy.content.clone()).unwrap_or_default();
        let content = stored.catalog.content();
        let folder = |key: &ShardKey| ShardFolder {
            key: *key,
            path: shard_folders::path(data, *key),
            is_listed: content.shards.get(&key.number).is_some_and(|shard| shard.seed() == key.seed),
        };
        let live = content.live_shards().map(|(number, shard)| ShardKey { number, seed: shard.seed() });
        let versions = copies
            .map(|(name, copy)| (name, copy.map(|copy| copy.content.catalog.version()).map_err(|why| why.to_string())));
        Ok(Self {
            catalogs: versions.into(),
            topics: content.topics.keys().cloned().collect(),
            folders: keys.iter().map(folder).collect(),
            missing: live.filter(|key| stored.created.contains(&key.seed) && !keys.contains(key)).collect(),
        })
    }

    /// Returns the folder of the shard `number`. If there are several, the one that the catalog lists is preferred.
    pub(crate) fn folder(&self, number: u32) -> Option<&ShardFolder> {
        self.folders.iter().filter(|folder| folder.key.number == number).max_by_key(|folder| folder.is_listed)
    }
}
