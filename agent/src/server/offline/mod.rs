//! Tools that work on a data directory without going through an agent: inspection, recovery and restore.

pub(crate) mod access;
pub(crate) mod inspect;
mod key_losses;
pub(crate) mod newer_catalog;
mod rebuild;
pub(crate) mod recovery;
pub(crate) mod rejoin;
pub(crate) mod restore;
pub(crate) mod shard_target;
pub(crate) mod shards;
mod staged_shard;
pub(super) mod stopped_dir;
