//! `quorate recover`: turns one surviving data directory into a single-voter cluster after the quorum is permanently
//! lost. It also recovers shards, and lets their holders rejoin.
//!
//! Nothing changes until the operator confirms with the old log's id. The old log is archived, never deleted.

mod rejoin;
mod shards;
mod summary;

use super::Global;
use super::output::{self, CliError, Exit, Ui};
use crate::limits::printable;
use crate::server::offline::newer_catalog::CatalogSource;
use crate::server::offline::recovery::{self, RecoveryPlan};
use crate::server::offline::shards::StoredShards;
use crate::server::{Error, OfflineDataDir};
use ::time::macros::format_description;
use clap::Args;
use std::io::{self, BufRead, IsTerminal};
use std::path::{Path, PathBuf};

/// Maximum length of the operator's answer, in bytes.
const ANSWER_BYTES_MAX: u64 = 256;

/// Arguments of `quorate recover`.
#[derive(Debug, Args)]
#[command(
    after_help = "First run it on every surviving disk without confirming: it only shows what the disk holds. Choose the disk with the
highest position (first the term, then the entry). Run it there again, and confirm with the log id. Never recover two
disks of one log: that would create two separate logs.
If the cluster has topics, run it with --rejoin on each other surviving disk afterwards."
)]
pub(crate) struct RecoverArgs {
    /// The data directory of a stopped agent
    #[arg(long, env = "QUORATE_DATA", hide_env = true, value_name = "DIR")]
    data: PathBuf,
    /// The id of the old log, to confirm without a prompt
    #[arg(long, env = "QUORATE_CONFIRM", hide_env = true, value_name = "LOG-ID")]
    confirm: Option<String>,
    /// Recover this shard instead of the main log
    #[arg(long, value_name = "N", value_parser = super::target::parse_shard, group = "mode")]
    shard: Option<u32>,
    /// Recover every shard that has a replica on this disk. Confirm with the id of the main log
    #[arg(long, group = "mode")]
    all_shards: bool,
    /// A copy of another agent's file `catalog`, which is used if it is newer than this disk's list of topics
    #[arg(long, value_name = "FILE", group = "mode")]
    catalog: Option<PathBuf>,
    /// Set this disk's main log aside and keep its shards, so that the agent joins the recovered or restored log
    #[arg(long, value_name = "NEW-LOG-ID", value_parser = rejoin::parse_log_id, group = "mode")]
    rejoin: Option<[u8; 16]>,
}

/// Opens the data directory, and runs the selected kind of recovery.
pub(crate) fn run(_global: &Global, args: &RecoverArgs, ui: &Ui) -> Result<(), CliError> {
    // The owner of the data directory may not be allowed to read this file.
    let catalog = args.catalog.as_deref().map(CatalogSource::read).transpose().map_err(server_error)?;
    #[cfg(unix)]
    super::as_owner::for_directory(&args.data)?;
    let dir = OfflineDataDir::open(&args.data).map_err(server_error)?.ok_or_else(|| no_log_error(&args.data))?;
    if !dir.supports_locks() {
        let data = printable(&args.data.display().to_string());
        ui.note(&format!("the file system of {data} does not support locks: make sure that no agent on any machine uses the directory"));
    }
    let stored = StoredShards::read(&args.data).map_err(server_error)?;
    match (args.rejoin, args.shard) {
        (Some(log_id), _) => rejoin::run(dir, &stored, &log_id, ui),
        (None, Some(number @ 1..)) => shards::one(&dir, &stored, number, args, ui),
        _ if args.all_shards => shards::all(&dir, &stored, args, ui),
        _ => recover_main_log(dir, &stored, catalog.as_ref(), args, ui),
    }
}

/// Shows what recovery would keep and may lose, then performs it if the operator confirms with the log id.
fn recover_main_log(
    dir: OfflineDataDir,
    stored: &StoredShards,
    catalog: Option<&CatalogSource>,
    args: &RecoverArgs,
    ui: &Ui,
) -> Result<(), CliError> {
    let mut recoverable = plan(&dir)?;
    refuse_if_unnecessary(&recoverable)?;
    // The directory's own file is ahead of a log that is damaged.
    if stored.main_log == Some(recoverable.log_id) {
        recoverable.offer_catalog(&stored.catalog);
    }
    if let Some(source) = catalog {
        recoverable.offer_catalog(source.of_log(&recoverable.log_id).map_err(server_error)?);
    }
    if !ui.is_json() {
        summary::lines(&recoverable).iter().try_for_each(|line| ui.line(line))?;
        ui.flush()?;
    }
    if let Err(error) = confirm(args, &hex::encode(recoverable.log_id), ui) {
        if ui.is_json() {
            ui.json(&summary::object(&recoverable, None, None))?;
        }
        return Err(error);
    }
    let (new_id, seed) = entropy()?;
    let archive =
        with_progress(|progress| recovery::recover(dir, &recoverable, new_id, seed, &archive_time(), progress))?;
    let archive = printable(&archive.display().to_string());
    if ui.is_json() {
        return ui.json(&summary::object(&recoverable, Some(&new_id), Some(archive)));
    }
    let new_id = hex::encode(new_id);
    ui.line("")?;
    ui.line(&format!("new log   {new_id}"))?;
    ui.line(&format!("old log   kept in {archive}"))?;
    ui.note("start this agent now: it is the only voter");
    if recoverable.has_topics() {
        ui.note(&format!("on every other machine of the old cluster: stop the agent, run `quorate recover --rejoin {new_id} --data DIR`, and start it again"));
    } else {
        ui.note(
            "on every other machine of the old cluster: move the data directory away before you start the agent again",
        );
    }
    Ok(())
}

fn plan(dir: &OfflineDataDir) -> Result<RecoveryPlan, CliError> {
    with_progress(|progress| recovery::plan_recovery(dir, progress))?.ok_or_else(|| no_log_error(dir.path()))
}

/// Runs `work` with a progress bar. Its argument takes the bytes read and their total.
fn with_progress<T>(work: impl FnOnce(&mut dyn FnMut(u64, u64)) -> Result<T, Error>) -> Result<T, CliError> {
    let bar = output::bytes_bar();
    let result = work(&mut |bytes, total| {
        bar.set_length(total);
        bar.set_position(bytes);
    });
    bar.finish_and_clear();
    result.map_err(server_error)
}

/// Returns the current time, for the name of an archive directory.
fn archive_time() -> String {
    let format = format_description!("[year][month][day]T[hour][minute][second]Z");
    ::time::OffsetDateTime::now_utc().format(&format).unwrap_or_else(|_| "unknown".into())
}

pub(super) fn server_error(error: Error) -> CliError {
    let exit = match error.exit_code() {
        75 => Exit::InUse,
        11 => Exit::Corrupt,
        78 => Exit::Config,
        _ => Exit::Error,
    };
    CliError::from_parts(exit, error.what_and_next())
}

fn no_log_error(data: &Path) -> CliError {
    let data = printable(&data.display().to_string());
    let what = format!("{data} contains no log to recover (no entry in it can be read)");
    CliError::new(Exit::NotFound, what, "give the --data directory of an agent that was in the cluster")
}

/// Refuses recovery if this node is the cluster's only voter and its log is intact, since its agent then only needs to
/// be started.
fn refuse_if_unnecessary(recoverable: &RecoveryPlan) -> Result<(), CliError> {
    let is_only_voter = recovery::voters(recoverable).iter().all(|(node, _)| *node == recoverable.meta.node);
    if is_only_voter && recoverable.damage.is_none() {
        let what = "there is nothing to recover (this node is the only voter, and its log is complete)";
        return Err(CliError::new(Exit::Refused, what, "start its agent"));
    }
    Ok(())
}

/// Requires the operator to enter the old log's id, which shows that they know which log is being replaced.
fn confirm(args: &RecoverArgs, old: &str, ui: &Ui) -> Result<(), CliError> {
    let answer = match &args.confirm {
        Some(answer) => answer.clone(),
        None => {
            if io::stdin().is_terminal() {
                let log = if args.all_shards { "main" } else { "old" };
                ui.note(&format!("\nnothing has been changed yet; to end the old log and continue with this disk, type the id of the {log} log:"));
            }
            let mut line = String::new();
            let mut stdin = io::Read::take(io::stdin().lock(), ANSWER_BYTES_MAX);
            stdin.read_line(&mut line).map_err(|e| CliError::system("cannot read the answer", &e, "use --confirm"))?;
            line
        }
    };
    let refused = |what: String| Err(CliError::new(Exit::Refused, what, format!("to continue, answer with {old}")));
    match answer.trim() {
        answer if answer == old => Ok(()),
        "" => refused("nothing was changed (no log id was typed)".into()),
        other => refused(format!("nothing was changed ({} is not the id of this log)", printable(other))),
    }
}

pub(super) fn entropy() -> Result<([u8; 16], u64), CliError> {
    let (mut id, mut seed) = ([0; 16], [0; 8]);
    getrandom::fill(&mut id)
        .and_then(|()| getrandom::fill(&mut seed))
        .map_err(|e| CliError::system("cannot get random bytes from the system", &e, "try again"))?;
    Ok((id, u64::from_le_bytes(seed)))
}
