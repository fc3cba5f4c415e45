//! The catalog file and the folders of shards on the simulated disk.
//!
//! The simulated disk cannot rename a folder. An empty file with the folder's name therefore marks it as renamed into
//! place, and files without that marker belong to a temporary folder.

use super::bootstrap_file::replace_file;
use super::folder::Folder;
use super::logs::LogName;
use crate::node::{CatalogFile, ShardKey, StoredCatalog};
use quorate_raft::wal::sim::SimDisk;
use quorate_raft::wal::{self, Batch, Meta};
use std::collections::BTreeSet;
use std::io;

const SHARDS: &str = "shards/";
const CATALOG: &str = "catalog";

fn failed(action: &'static str, file: impl ToString) -> impl FnOnce(io::Error) -> wal::Error {
    move |source| wal::Error::Io { action, file: file.to_string(), source }
}

/// Lists the folders that have their final names.
pub(super) fn list(disk: &SimDisk) -> BTreeSet<ShardKey> {
    disk.names().iter().filter_map(|name| name.strip_prefix(SHARDS)?.parse().ok()).collect()
}

pub(super) fn exists(disk: &SimDisk, key: ShardKey) -> bool {
    disk.contents(&format!("{SHARDS}{key}")).is_some()
}

/// Returns the total size of a folder's files.
pub(super) fn size(disk: &SimDisk, key: ShardKey) -> u64 {
    paths(disk, key).iter().filter_map(|path| disk.contents(path)).map(|bytes| bytes.len() as u64).sum()
}

fn paths(disk: &SimDisk, key: ShardKey) -> Vec<String> {
    let folder = format!("{SHARDS}{key}");
    disk.names().into_iter().filter(|name| name.starts_with(&folder)).collect()
}

/// Builds a temporary folder whose log consists of `batch`.
pub(super) fn build(
    disk: &SimDisk,
    key: ShardKey,
    (meta, options): (Meta, wal::Options),
    batch: &Batch,
) -> Result<(), wal::Error> {
    remove_temporary(disk, key)?;
    let folder = LogName::Shard(key).folder(disk);
    wal::create(&folder, meta)?;
    let mut writer = wal::open(folder, options)?.writer;
    writer.write(batch)?;
    writer.close()
}

/// Durably gives a folder its final name.
pub(super) fn rename_into_place(disk: &SimDisk, key: ShardKey) -> Result<(), wal::Error> {
    let shards = Folder::attach(disk, SHARDS);
    if !exists(disk, key) {
        shards.create(&key.to_string()).map_err(failed("rename", key))?;
    }
    shards.sync_dir().map_err(failed("sync", SHARDS))
}

/// Durably turns a folder into a temporary one, if it exists.
pub(super) fn rename_away(disk: &SimDisk, key: ShardKey) -> Result<(), wal::Error> {
    let shards = Folder::attach(disk, SHARDS);
    if exists(disk, key) {
        shards.remove(&key.to_string()).map_err(failed("rename", key))?;
    }
    shards.sync_dir().map_err(failed("sync", SHARDS))
}

/// Durably removes the files of a temporary folder.
pub(super) fn remove_temporary(disk: &SimDisk, key: ShardKey) -> Result<(), wal::Error> {
    let folder = LogName::Shard(key).folder(disk);
    for name in folder.list().map_err(failed("list", key))? {
        folder.remove(&name).map_err(failed("remove", &name))?;
    }
    folder.sync_dir().map_err(failed("sync", key))
}

/// Removes a folder as another program would.
pub(super) fn erase(disk: &SimDisk, key: ShardKey) {
    for path in paths(disk, key) {
        disk.vanish(&path);
    }
}

pub(super) fn save_catalog(disk: &SimDisk, catalog: &StoredCatalog) -> Result<(), wal::Error> {
    replace_file(&*Folder::attach(disk, SHARDS), CATALOG, &catalog.encode()).map_err(failed("write", CATALOG))
}

/// Reads the catalog file. `was_saved` is whether this disk has ever had one. A read never fails, because the server
/// has a second copy.
pub(super) fn load_catalog(disk: &SimDisk, was_saved: bool) -> CatalogFile {
    match disk.contents(&[SHARDS, CATALOG].concat()) {
        Some(bytes) => StoredCatalog::decode(&bytes).map_or(CatalogFile::Lost, CatalogFile::Found),
        None if was_saved => CatalogFile::Lost,
        None => CatalogFile::Absent,
    }
}

/// Removes the catalog file as another program would. Returns whether there was one.
pub(super) fn erase_catalog(disk: &SimDisk) -> bool {
    disk.vanish(&[SHARDS, CATALOG].concat())
}
