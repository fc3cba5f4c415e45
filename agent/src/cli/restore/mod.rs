//! `quorate restore`: creates a new data directory from backups, or restores shards on a stopped agent.

mod report;
mod selection;

use super::backup::{all, input};
use super::output::{self, CliError, Exit, Ui, thousands};
use super::recover::{self, server_error};
use super::{Global, as_owner, interrupt};
use clap::Args;
use quorate_certs::Identity;
use quorate_protocol::limits::printable;
use quorate_server::backup::{
    self, AccessOptions, ImminentLoss, LogBackup, Policies, RestoreError, RestoreSources, RestoreTarget, Restored,
    RetentionOptions, Survivor, UnusableBackup,
};
use quorate_server::server::offline::newer_catalog::CatalogSource;
use quorate_server::server::offline::shard_target::ShardTarget;
use quorate_server::server::offline::shards::StoredShards;
use quorate_server::server::{Error, OfflineDataDir};
use selection::ShardSelection;
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;

/// Arguments of `quorate restore`.
#[derive(Debug, Args)]
#[command(
    after_help = "Restore the main log on one machine only, and start its agent without --join. All other agents join it.
The certificates must belong to the backup's cluster; with --certs, the log is created for those certificates' cluster.
A cluster with its own authority gets a new one, which everybody must join again, unless --access-from is given.
The backup of a shard can also be restored into the data directory of a stopped agent. It replaces that shard if the
shard has no leader."
)]
pub(crate) struct RestoreArgs {
    /// A full backup, followed by its incremental backups: files or directories; - for standard input
    #[arg(value_name = "FILE", required = true, num_args = 1..)]
    files: Vec<PathBuf>,
    /// The data directory to create; for shards, also that of a stopped agent
    #[arg(long, env = "QUORATE_DATA", value_name = "DIR")]
    data: PathBuf,
    /// Restore only these logs of a directory, such as 0-40 or 3,7. The main log is 0
    #[arg(long, value_name = "LIST")]
    shards: Option<ShardSelection>,
    /// A copy of an agent's file `catalog`, which is used if it is newer than the backup's list of topics
    #[arg(long, value_name = "FILE")]
    catalog: Option<PathBuf>,
    /// The data directory of a stopped agent of the old cluster, preferably a voter. Its revocations, grants and tokens
    /// replace those of the backup, and its signing key keeps issued certificates valid
    #[arg(long, value_name = "OLD_DATA")]
    access_from: Option<PathBuf>,
    /// The name of the restored agent, if the cluster has its own authority [default: the name of this host]
    #[arg(long, value_name = "NAME", value_parser = super::name)]
    name: Option<String>,
    /// Bring back the records that were deleted between the backups, for example to undo a trim
    #[arg(long)]
    with_deleted: bool,
    /// Restore the retention policies even if they delete most of the records at once
    #[arg(long)]
    with_retention: bool,
    /// Drop the retention policies, so that no record expires and none is hidden
    #[arg(long, conflicts_with = "with_retention")]
    without_retention: bool,
}

impl RestoreArgs {
    fn retention(&self) -> RetentionOptions {
        let policies = match (self.with_retention, self.without_retention) {
            (true, _) => Policies::Accepted,
            (_, true) => Policies::Dropped,
            _ => Policies::Checked,
        };
        RetentionOptions { revives_deleted: self.with_deleted, policies }
    }

    fn data_name(&self) -> String {
        printable(&self.data.display().to_string())
    }
}

pub(super) fn run(global: &Global, args: &RestoreArgs, ui: &Ui) -> Result<(), CliError> {
    input::check_stdin(&args.files)?;
    as_owner::for_directory(&args.data)?;
    let stored = StoredShards::read(&args.data).unwrap_or_default();
    let has_catalog = !stored.catalogs.is_empty();
    // An interrupted restore has folders of shards too, but no main log.
    let is_agent = has_catalog && !RestoreTarget::is_unfinished(&args.data);
    let mut sources = select_sources(args, is_agent)?;
    selection::check_capacity(&sources, ui)?;
    let restored =
        if is_agent { restore_on_agent(args, &sources)? } else { restore_new(global, args, &mut sources, ui)? };
    let data = args.data_name();
    report::print(&restored, (&data, is_agent), ui)?;
    #[cfg(unix)]
    if as_owner::is_root() && !is_agent {
        ui.note(&format!("the files belong to root; for an agent of another user, first run `chown -R USER: {data}`"));
    }
    Ok(())
}

/// Decides which backup becomes which log. `is_agent` says whether the data directory belongs to an agent with topics.
fn select_sources(args: &RestoreArgs, is_agent: bool) -> Result<RestoreSources, CliError> {
    let mut sources = RestoreSources::default();
    let retention = args.retention();
    if input::has_directory(&args.files)? {
        let mut logs = all::logs(&args.files)?;
        if let Some(selection) = &args.shards {
            selection.retain(&mut logs)?;
        } else if !logs.contains_key(&0) {
            let hint = "make another backup, or select its shards with --shards";
            return Err(CliError::new(Exit::Corrupt, "the manifest lists no main log", hint));
        }
        logs.values().try_for_each(|log| input::check_listed_exist(log.current_files()))?;
        logs.values_mut().for_each(|log| log.retention = retention);
        sources.main = logs.remove(&0);
        sources.shards = logs.into_values().collect();
    } else if args.shards.is_some() {
        let what = "--shards selects logs from backups that are directories";
        return Err(CliError::new(Exit::Usage, what, "give a directory, or omit it"));
    } else if is_agent {
        sources.shards.push(LogBackup { files: args.files.clone(), retention, ..LogBackup::default() });
    } else {
        sources.main = Some(LogBackup { files: args.files.clone(), retention, ..LogBackup::default() });
    }
    if is_agent && sources.main.is_some() {
        let what = format!("{} is not empty, so it cannot get the main log", args.data_name());
        return Err(CliError::new(Exit::Config, what, "restore into a new directory, or select shards with --shards"));
    }
    if args.catalog.is_some() && sources.main.is_none() {
        return Err(CliError::new(Exit::Usage, "--catalog applies only to a restore of the main log", "omit it"));
    }
    if args.access_from.is_some() && sources.main.is_none() {
        return Err(CliError::new(Exit::Usage, "--access-from applies only to a restore of the main log", "omit it"));
    }
    sources.catalog = args.catalog.as_deref().map(CatalogSource::read).transpose().map_err(server_error)?;
    Ok(sources)
}

fn progress_bar(sources: &RestoreSources) -> indicatif::ProgressBar {
    let logs = sources.main.iter().chain(&sources.shards);
    let files: Vec<PathBuf> = logs.flat_map(LogBackup::current_files).cloned().collect();
    input::progress_bar(&files)
}

fn restore_on_agent(args: &RestoreArgs, sources: &RestoreSources) -> Result<Restored, CliError> {
    let Some(dir) = OfflineDataDir::open(&args.data).map_err(server_error)? else {
        let what = format!("{} is not empty, and no agent has run on it", args.data_name());
        return Err(CliError::new(Exit::Config, what, "start its agent once, or restore into a new directory"));
    };
    let target = ShardTarget::claim(&dir).map_err(server_error)?;
    let bar = progress_bar(sources);
    let restored = backup::restore_shards(&target, &sources.shards, &|bytes| bar.inc(bytes));
    bar.finish_and_clear();
    restored.map_err(|error| restore_error(error, args))
}

fn restore_new(
    global: &Global,
    args: &RestoreArgs,
    sources: &mut RestoreSources,
    ui: &Ui,
) -> Result<Restored, CliError> {
    // The certificates, the old directory and the new one may each have another owner.
    global.certs.iter().try_for_each(|certs| as_owner::for_reading(&certs.join("key.pem")))?;
    let identity = global.certs.as_deref().map(Identity::load).transpose();
    // A certificate from the cluster's own authority cannot be that of the restored agent.
    let identity = identity.map_err(|error| server_error(error.into()))?.filter(|it| it.renews_at().is_none());
    let cluster = identity.map(|identity| identity.cluster());
    args.access_from.as_deref().map_or(Ok(()), as_owner::for_reading)?;
    let read = |path| recover::with_progress(|progress| Survivor::read(path, progress));
    sources.access = AccessOptions {
        survivor: args.access_from.as_deref().map(read).transpose()?,
        name: args.name.clone().or_else(quorate_server::config::host_name),
        is_outside: cluster.is_some(),
    };
    as_owner::for_directory(&args.data)?;
    let (data, entropy) = (args.data_name(), recover::entropy()?);

    let target = Arc::new(RestoreTarget::claim(&args.data).map_err(|error| match error {
        Error::InUse { .. } => {
            let what = format!("another restore or an agent uses {data}");
            CliError::new(Exit::InUse, what, "wait until it has ended, or choose another --data")
        }
        error => server_error(error),
    })?);
    let interrupted = format!("the restore was interrupted, and no agent starts on {data}");
    let interrupted = ui.error_text(&CliError::new(Exit::Interrupted, interrupted, "run the command again"));
    let aborted = Arc::clone(&target);
    let _on_signal = interrupt::on_signal(move || {
        if aborted.abort() {
            let _ = writeln!(std::io::stderr(), "{interrupted}");
        }
    })
    .map_err(|error| CliError::system("cannot handle signals", &error, "try again"))?;

    let bar = progress_bar(sources);
    let restored = backup::restore(&target, sources, cluster, entropy, &|bytes| bar.inc(bytes));
    bar.finish_and_clear();
    if restored.is_err() {
        // The input may have ended early only because Ctrl-C also killed the program that feeds the pipe. In that
        // case, let the signal handler abort the restore instead of rolling it back. A rollback would leave an
        // empty data directory, and an agent would start on it without the backup's records.
        interrupt::yield_to_signal();
        target.roll_back();
    }
    restored.map_err(|error| restore_error(error, args))
}

fn restore_error(error: RestoreError, args: &RestoreArgs) -> CliError {
    match error {
        RestoreError::Backup(error @ UnusableBackup::Unopened { .. }) => {
            CliError { exit: Exit::Config, ..input::error(error, None) }
        }
        RestoreError::Backup(error) => {
            input::error(error, Some(&format!("quorate restore - --data {}", args.data_name())))
        }
        RestoreError::Directory(error) => server_error(error),
        RestoreError::Retention { shard, policy, loss } => {
            let log = if shard == 0 { "the main log".into() } else { format!("shard {shard}") };
            let records = match loss {
                ImminentLoss::MostExpired { expired, readable } => {
                    format!("{} of its {}", thousands(expired), output::records(readable))
                }
                ImminentLoss::RevivedRecords => "records that --with-deleted brings back".into(),
            };
            let what = format!("the policy of {log} ({}) would at once delete {records}", report::flags(policy, None));
            let hint =
                "--without-retention keeps the records and drops all policies; --with-retention lets them delete";
            CliError::new(Exit::Refused, what, hint)
        }
    }
}
