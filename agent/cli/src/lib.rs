//! The part of the command line that is optimised in a release build: the commands that handle records in bulk, the load
//! of `quorate bench`, and what all commands share. The other commands are in `quorate::cli`.
//!
//! An `async fn` is compiled in the crate that awaits it. A loop over records is therefore entered through a function that
//! is not async, or that returns a boxed future.
//!
//! This crate is internal, and any version may change its API.

#![cfg_attr(test, allow(clippy::unwrap_used))]
#![allow(
    missing_docs,
    reason = "the items are public only for `quorate::cli`, and clap would show some comments as help"
)]

pub mod append;
#[cfg(unix)]
pub mod as_owner;
mod backlog;
pub mod connect;
pub mod consume;
pub mod export;
pub mod find;
pub mod global;
#[cfg(unix)]
pub mod guard;
pub mod import;
mod input_scope;
pub mod interrupt;
pub mod left_out;
pub mod load;
pub mod logging;
mod machine_streams;
mod merge;
pub mod new_file;
pub mod online;
pub mod output;
pub mod record;
pub mod renewal;
mod resume;
pub mod runtime;
pub mod secret;
pub mod shards;
pub mod spread;
pub mod starting;
pub mod table;
pub mod tail;
pub mod target;
pub mod unquoted;

use global::{Global, pair, switch};

/// Stubs for systems without Unix users.
#[cfg(not(unix))]
pub mod as_owner {
    pub use for_directory as for_reading;
    pub fn for_directory(_: &std::path::Path) -> Result<(), crate::output::CliError> {
        Ok(())
    }
    pub fn sudo_hint() -> Option<String> {
        None
    }
    pub fn owner_description() -> String {
        "yours".into()
    }
}
