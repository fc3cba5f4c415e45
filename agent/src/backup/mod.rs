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
//! The server writes the restored data directory, because it owns that layout. The server imports only `format` from
//! this module.

mod create;
mod error;
mod format;
mod hold;
mod read_back;
mod restore;

pub(crate) use crate::server::offline::restore::{
    AccessOptions, LogBackup, RestoreError, RestoreSources, RestoreTarget, Restored, RestoredAccess, RestoredLog,
    Survivor, UnusableBackup, VerifiedBackup, restore_shards, verify,
};
pub(crate) use create::{Backup, CreateEvent, Created};
pub(crate) use error::CreateError;
pub(crate) use format::{BackupError, Header, MAGIC, Reader, ShardOrigin, Summary};
pub(crate) use read_back::{ReadBackError, check_written};
pub(crate) use restore::{RestoreEvent, restore};
