//! The inputs and outputs that concern the folders of shards and the catalog file.
//!
//! Each output names the one input that answers it. The node sends no further output for a folder until that input has
//! arrived.

use super::options::Boot;
use super::stored_catalog::StoredCatalog;
use crate::checkpoint::Written;
use quorate_protocol::topics::SHARD_REPLICAS_MAX_DEFAULT;
use quorate_raft::wal::{Batch, Space, Start};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;
use std::sync::Arc;

/// What follows the name of a folder that was set aside.
pub const SUPERSEDED_SUFFIX: &str = ".superseded";

/// Identifies a shard on a disk. It is displayed as the name of the shard's folder: `NUMBER-SEED`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShardKey {
    /// The shard's number.
    pub number: u32,
    /// The first eight bytes of the log id.
    pub seed: u64,
}

impl ShardKey {
    /// Describes this folder after it was set aside.
    pub fn describe_superseded(self) -> String {
        format!("the folder shards/{self}{SUPERSEDED_SUFFIX} has a log that was replaced or declined")
    }
}

impl fmt::Display for ShardKey {
    /// Shows the seed as the first 16 hexadecimal digits of the log id.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.number, hex::encode(self.seed.to_le_bytes()))
    }
}

impl FromStr for ShardKey {
    type Err = ();

    /// Accepts exactly what `Display` writes.
    fn from_str(text: &str) -> Result<Self, ()> {
        let (number, digits) = text.split_once('-').ok_or(())?;
        let mut seed = [0; 8];
        hex::decode_to_slice(digits, &mut seed).map_err(drop)?;
        let key = Self { number: number.parse().map_err(drop)?, seed: u64::from_le_bytes(seed) };
        if key.to_string() == text { Ok(key) } else { Err(()) }
    }
}

/// What the node needs to know about shards at startup.
#[derive(Debug)]
pub struct ShardBoot {
    /// What the catalog file contained.
    pub catalog: CatalogFile,
    /// The folders of shards that exist. None is open yet.
    pub folders: BTreeSet<ShardKey>,
    /// The setting `shard_replicas_max`, or less if the limit on open files is low.
    pub replicas_max: u32,
    /// The log ids of the folders that `recover` or `restore` has made.
    pub offered: BTreeMap<ShardKey, [u8; 16]>,
    /// The folders that were set aside.
    pub set_aside: BTreeSet<ShardKey>,
    /// The main log that `recover --rejoin` has named.
    pub rejoins: Option<[u8; 16]>,
    /// Whether the agent has `--kafka-topics own`.
    pub wants_own_kafka_topics: bool,
}

impl Default for ShardBoot {
    fn default() -> Self {
        Self {
            catalog: CatalogFile::Absent,
            folders: BTreeSet::new(),
            replicas_max: SHARD_REPLICAS_MAX_DEFAULT,
            offered: BTreeMap::new(),
            set_aside: BTreeSet::new(),
            rejoins: None,
            wants_own_kafka_topics: false,
        }
    }
}

/// The result of reading the catalog file.
#[derive(Debug)]
pub enum CatalogFile {
    /// This disk has never stored a catalog.
    Absent,
    /// This disk has stored a catalog, but no copy is readable.
    Lost,
    /// The content of the newest readable copy.
    Found(StoredCatalog),
}

/// The recovered storage of one shard.
#[derive(Debug)]
pub struct OpenedShard {
    pub(crate) boot: Boot,
    /// The size and the state hash of the checkpoint in `boot`.
    pub(crate) measured: Option<Written>,
    /// Whether the checkpoint derives from a snapshot whose hash no majority has confirmed.
    pub(crate) is_unconfirmed: bool,
}

/// The result of a [`ShardOutput`].
#[derive(Debug)]
pub enum ShardInput {
    /// Answers `SaveCatalog`.
    CatalogSaved(Result<(), String>),
    /// Answers `Create`.
    Created(ShardKey, Result<(), String>),
    /// Answers `Open`. Storage inputs of the opened log may follow, but none of an earlier opening.
    Opened(ShardKey, Result<Box<OpenedShard>, String>),
    /// Answers `Delete` and `Release`.
    Deleted(ShardKey, Result<(), String>),
    /// Answers `SetAside`.
    SetAside(ShardKey, Result<(), String>),
    /// The size of an open shard on disk, in bytes. It may be reported at any time.
    Size(ShardKey, u64),
    /// The space on the file system of all shards has changed. Each open log must first have reported `StorageInput::Space`.
    Space(Space),
}

/// An operation on the folder of a shard or on the catalog file.
#[derive(Debug)]
pub enum ShardOutput {
    /// Durably replace the catalog file. At most one save is in progress.
    SaveCatalog(StoredCatalog),
    /// Build a new log from this batch in a temporary folder, and rename it into place durably. If the folder exists,
    /// leave it unchanged and report success.
    Create(ShardKey, Batch),
    /// Open the folder, which must exist and hold the log `log_id` of this node.
    Open {
        /// The folder.
        key: ShardKey,
        /// The id of the log.
        log_id: [u8; 16],
        /// If set, the log is open. Close it first, and restart it empty after this entry.
        reset: Option<Start>,
    },
    /// Close the log if it is open, and remove its folder durably. Report success if there is none.
    Delete(ShardKey),
    /// Like `Delete`, but the shard continues on other agents.
    Release(ShardKey),
    /// Close the log if it is open, and rename its folder durably, so that it is never opened again.
    SetAside(ShardKey),
    /// The routes have changed. No input answers this.
    Routes(Arc<Routes>),
    /// Publishes the numbers of the shards in which this agent reaches no leader. The main log is shard 0.
    Leaderless(BTreeSet<u32>),
}

/// Where the shards are, for binding and relaying the streams of clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Routes {
    /// The highest number that a shard has had. A shard with a higher number is newer than this agent's catalog. Any
    /// other shard that is not listed was deleted.
    pub last_shard: u32,
    /// The route to each shard that is not deleted, by its number.
    pub shards: BTreeMap<u32, Route>,
}

/// Where one shard is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// The id of the shard's log.
    pub log_id: [u8; 16],
    /// The seeds of the shard's earlier logs.
    pub superseded: Vec<u64>,
    /// The addresses of the other agents with a replica, the leader first.
    pub addrs: Vec<SocketAddr>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folder_names_round_trip_and_others_are_rejected() {
        let key = ShardKey { number: 12, seed: u64::from_le_bytes([0xab, 1, 2, 3, 4, 5, 6, 7]) };
        assert_eq!(key.to_string(), "12-ab01020304050607");
        assert_eq!("12-ab01020304050607".parse(), Ok(key));
        for other in ["", "12", "012-ab01020304050607", "12-AB01020304050607", "12-ab01020304050607.tmp"] {
            assert_eq!(other.parse::<ShardKey>(), Err(()), "{other}");
        }
    }
}
