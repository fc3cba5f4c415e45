//! Refuses to start an agent as a light one if its data directory rules that out.

use crate::config::{Config, ConfigError};
use crate::server::access::signing_key;
use crate::server::data_dir::archive::LOG;
use crate::server::data_dir::shard_folders;
use crate::server::error::Error;
use quorate_raft::wal::{self, OsDisk};
use std::path::Path;

/// Fails if `config` makes the agent light, and it cannot be. Changes nothing in the data directory `data`.
pub(super) fn check(data: &Path, config: &Config) -> Result<(), Error> {
    if !config.light {
        return Ok(());
    }
    let Some(stored) = stored_data(data)? else { return Ok(()) };
    let next = "start it without --light and without a light token, run `quorate leave` on it, and then join again as a light agent";
    Err(ConfigError::new("cannot run as a light agent", format!("{} has {stored}", data.display()), next).into())
}

/// Names what `data` stores that a light agent must not have.
fn stored_data(data: &Path) -> Result<Option<&'static str>, Error> {
    // Opening the log reports any damage.
    let meta = OsDisk::open_to_look(data.join(LOG)).ok().and_then(|disk| wal::peek(&disk).ok());
    Ok(if meta.is_some_and(|meta| meta.log_id.is_some()) {
        Some("a copy of the log")
    } else if !shard_folders::list(data)?.is_empty() {
        Some("replicas of shards")
    } else if !signing_key::read(data)?.is_empty() {
        Some("the signing key")
    } else {
        None
    })
}
