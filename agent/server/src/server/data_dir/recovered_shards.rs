//! Finds the folders in `DATA/shards/` that the recovery of a shard has created or replaced. All functions block.
//!
//! ```text
//! shards/NUMBER-SEED/OFFERED       marks a log that `recover` or `restore` has made, and that the catalog may adopt
//! shards/NUMBER-SEED.superseded/   a replica whose log was replaced or declined; it is never opened or deleted
//! ```

use super::archive::LOG;
use super::shard_folders;
use quorate_node::node::{SUPERSEDED_SUFFIX, ShardKey, log_seed};
use quorate_raft::wal::{self, OsDisk};
use std::collections::BTreeSet;
use std::path::Path;

pub(in crate::server) const OFFERED: &str = "OFFERED";

/// Returns the log id of the folder `key`, if `recover` or `restore` has made it.
pub(in crate::server) fn offered_log(data: &Path, key: ShardKey) -> Option<[u8; 16]> {
    let folder = Some(shard_folders::path(data, key)).filter(|folder| folder.join(OFFERED).exists())?;
    let meta = wal::peek(&OsDisk::open_to_look(folder.join(LOG)).ok()?).ok()?;
    meta.log_id.filter(|log_id| log_seed(log_id) == key.seed)
}

/// Lists the folders that were set aside.
pub(in crate::server) fn list_superseded(data: &Path) -> BTreeSet<ShardKey> {
    let names = shard_folders::names(data).unwrap_or_default();
    names.iter().filter_map(|name| name.split_once(SUPERSEDED_SUFFIX)?.0.parse().ok()).collect()
}
