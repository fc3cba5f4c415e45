//! Creates, verifies and restores backups of a log.
//!
//! | task | entry point |
//! |---|---|
//! | create a backup through a client | [`Backup::prepare`], then [`Backup::write_to`] |
//! | verify backup files | [`verify`] |
//! | restore into a data directory | [`RestoreTarget::claim`], then [`restore()`]; if that fails, [`RestoreTarget::roll_back`] |
//! | restore shards on a stopped agent | [`restore_shards`] |
//!
//! Nothing here prints or handles signals. Callers receive progress through callbacks.
//!
//! The server writes the restored data directory, because it owns that layout.

mod base;
mod create;
mod error;
mod hold;

pub use crate::server::offline::backup_format::{BackupError, Header, MAGIC, Reader, ShardOrigin, Summary};
pub use crate::server::offline::restore::{
    AccessOptions, ImminentLoss, LogBackup, Policies, RestoreError, RestoreSources, RestoreTarget, Restored,
    RestoredAccess, RestoredLog, RetentionOptions, Survivor, UnusableBackup, VerifiedBackup, restore, restore_shards,
    verify,
};
pub use create::{Backup, CreateEvent, Created};
pub use error::CreateError;
