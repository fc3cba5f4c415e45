//! Tests the key-value store and locks, through the commands and the library.

mod checkpoints;
mod counters;
mod disks;
pub(crate) mod kv_commands;
mod kv_import;
mod kv_library;
mod kv_streams;
pub(crate) mod lock_command;
mod lock_library;
pub(crate) mod reports;
mod restore;
