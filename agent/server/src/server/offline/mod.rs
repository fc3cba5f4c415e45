//! Tools that work on a data directory without going through an agent: inspection, recovery and restore.

pub mod access;
pub(crate) mod backup_format;
pub mod inspect;
mod key_losses;
mod log_scan;
pub mod losses;
pub mod newer_catalog;
mod rebuild;
pub mod recovery;
pub mod rejoin;
pub(crate) mod restore;
mod salvage;
pub mod shard_target;
pub mod shards;
mod staged_shard;
pub(super) mod stopped_dir;
mod survey;
pub mod verification;
