//! The steps that all kinds of recovery share, with their progress bars and errors.

use crate::cli::output::{self, CliError, Exit};
use ::time::macros::format_description;
use quorate_node::machine::catalog::Catalog;
use quorate_protocol::limits::printable;
use quorate_server::server::offline::recovery::{self, RecoveryPlan};
use quorate_server::server::offline::shards::ShardFolder;
use quorate_server::server::{Error, OfflineDataDir};
use std::path::Path;

/// Plans the recovery of the log in `dir`. `shard` describes a folder that is a replica, with the agent's catalog.
pub(super) fn plan(dir: &OfflineDataDir, shard: Option<(&ShardFolder, &Catalog)>) -> Result<RecoveryPlan, CliError> {
    with_progress(|progress| recovery::plan_log_recovery(dir, shard, progress))?.ok_or_else(|| {
        let mut error = no_log_error(dir.path());
        if let Ok(offset @ 1..) = dir.meta().map(|meta| meta.start.next_offset) {
            error.message +=
                &format!(": it was trimmed or reset at offset {offset}, and lacks all records and its state");
            error.hint = "recover another disk, or restore a backup".into();
        } else if shard.is_some() {
            error.hint =
                "the shard may have been moving to this agent; recover it on an agent that had it before".into();
        }
        error
    })
}

/// Runs `work` with a progress bar. Its argument takes the bytes read and their total.
pub(in crate::cli) fn with_progress<T>(
    work: impl FnOnce(&mut dyn FnMut(u64, u64)) -> Result<T, Error>,
) -> Result<T, CliError> {
    let bar = output::bytes_bar();
    let result = work(&mut |bytes, total| {
        bar.set_length(total);
        bar.set_position(bytes);
    });
    bar.finish_and_clear();
    result.map_err(server_error)
}

/// Returns the current time, for the name of an archive directory.
pub(super) fn archive_time() -> String {
    let format = format_description!("[year][month][day]T[hour][minute][second]Z");
    ::time::OffsetDateTime::now_utc().format(&format).unwrap_or_else(|_| "unknown".into())
}

pub(in crate::cli) fn server_error(error: Error) -> CliError {
    let exit = match error.exit_code() {
        75 => Exit::InUse,
        11 => Exit::Corrupt,
        78 => Exit::Config,
        _ => Exit::Error,
    };
    CliError::from_parts(exit, error.what_and_next())
}

pub(super) fn no_log_error(data: &Path) -> CliError {
    let data = printable(&data.display().to_string());
    let what = format!("{data} contains no log to recover (no entry in it can be read)");
    CliError::new(Exit::NotFound, what, "give the --data directory of an agent that was in the cluster")
}

/// Refuses recovery if this node is the cluster's only voter and its log is intact, since its agent then only needs to
/// be started.
pub(super) fn refuse_if_unnecessary(recoverable: &RecoveryPlan) -> Result<(), CliError> {
    if recoverable.is_unnecessary() {
        let what = "there is nothing to recover (this node is the only voter, and its log is complete)";
        return Err(CliError::new(Exit::Refused, what, "start its agent"));
    }
    Ok(())
}

pub(in crate::cli) fn entropy() -> Result<([u8; 16], u64), CliError> {
    let (mut id, mut seed) = ([0; 16], [0; 8]);
    getrandom::fill(&mut id)
        .and_then(|()| getrandom::fill(&mut seed))
        .map_err(|e| CliError::system("cannot get random bytes from the system", &e, "try again"))?;
    Ok((id, u64::from_le_bytes(seed)))
}
