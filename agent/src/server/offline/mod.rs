//! Tools that work on a data directory without going through an agent: inspection, recovery and restore.

pub(crate) mod inspect;
mod key_losses;
mod rebuild;
pub(crate) mod recovery;
pub(crate) mod restore;
pub(crate) mod shards;
pub(super) mod stopped_dir;
