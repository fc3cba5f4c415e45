//! Opens the main log or a shard in the data directory of a stopped agent, for the commands that work offline.

use super::output::{CliError, Exit};
use super::shards::number_list;
use quorate_protocol::limits::printable;
use quorate_server::server::offline::shards::{ShardFolder, StoredShards};
use quorate_server::server::{Error, OfflineDataDir};
use std::path::Path;

/// Opens the replica of `shard`, or the main log for `None` and 0. Returns `None` if its folder has no log. Root
/// continues as the owner of `data`.
pub(super) fn open(data: &Path, shard: Option<u32>) -> Result<Option<OfflineDataDir>, CliError> {
    super::as_owner::for_reading(data)?;
    let Some(number @ 1..) = shard else { return OfflineDataDir::open(data).map_err(open_error) };
    let shards = StoredShards::read(data).map_err(open_error)?;
    OfflineDataDir::open_folder(data, &folder(data, &shards, number)?.path).map_err(open_error)
}

/// Returns the folder of the shard `number` among `shards`, which are those of the directory `data`.
pub(super) fn folder<'a>(data: &Path, shards: &'a StoredShards, number: u32) -> Result<&'a ShardFolder, CliError> {
    shards.folder(number).ok_or_else(|| {
        let what = format!("{} has no replica of shard {number}", printable(&data.display().to_string()));
        let hint = match shards.folders.as_slice() {
            [] => "give the --data directory of an agent that `quorate topic show` lists for it".into(),
            folders => format!("it has {}", number_list(folders.iter().map(|folder| folder.key.number))),
        };
        CliError::new(Exit::NotFound, what, hint)
    })
}

pub(super) fn open_error(error: Error) -> CliError {
    let exit = if error.exit_code() == 75 { Exit::InUse } else { Exit::Config };
    CliError::from_parts(exit, error.what_and_next())
}
