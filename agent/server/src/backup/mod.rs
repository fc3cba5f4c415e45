//! Creates, verifies and restores backups of a log.
//!
//! | task | entry point |
//! |---|---|
//! | create a backup through a client | [`Backup::prepare`], then [`Backup::write_to`] |
//! | verify backup files | [`verify`], or [`check_written`] for a file that was just created |
//! | restore into a data directory | [`RestoreTarget::claim`], then [`restore()`] |
//! | restore shards on a stopped agent | [`restore_shards`] |
//!
//! Nothing here prints or handles signals. Callers receive progress through callbacks.
//!
//! The server writes the restored data directory, because it owns that layout.

mod create;
mod error;
mod hold;
mod read_back;
mod restore;

pub use crate::server::offline::backup_format::{BackupError, Header, MAGIC, Reader, ShardOrigin, Summary};
pub use crate::server::offline::restore::{
    AccessOptions, LogBackup, RestoreError, RestoreSources, RestoreTarget, Restored, RestoredAccess, RestoredLog,
    Survivor, UnusableBackup, VerifiedBackup, restore_shards, verify,
};
pub use create::{Backup, CreateEvent, Created};
pub use error::CreateError;
pub use read_back::{ReadBackError, check_written};
pub use restore::{RestoreEvent, restore};
