//! `quorate backup`: saves the logs of a cluster through any agent, or verifies such backups.

pub(super) mod all;
mod file;
pub(super) mod input;

use super::output::{self, CliError, Exit, Ui};
use super::target::OneLog;
use super::{Global, find};
use clap::Args;
use file::{Contents, Previous};
use quorate_client::client::Client;
use quorate_client::named_file;
use quorate_protocol::limits::printable;
use quorate_protocol::topics::TopicFilter;
use quorate_server::backup::VerifiedBackup;
use serde::Serialize;
use std::io::{self, IsTerminal};
use std::path::PathBuf;

/// Arguments of `quorate backup`.
#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// The backup to create: a file, or a directory if the cluster has topics; - for standard output. With --verify, the
    /// backup to read; - for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// With --verify: the incremental backups that follow FILE, in order
    #[arg(value_name = "MORE", requires = "verify")]
    more: Vec<PathBuf>,
    /// Make an incremental backup, with only the records that are newer than this backup
    #[arg(long, env = "QUORATE_SINCE", value_name = "FILE")]
    since: Option<PathBuf>,
    /// Check that FILE can be restored instead of making a backup; needs no agent
    // `--verify` has no environment variable. QUORATE_VERIFY is meant for `doctor --verify`. If this command read it
    // too, setting it would make a nightly backup job verify a file instead of writing a backup.
    #[arg(long)]
    pub(super) verify: bool,
    /// Write a directory even if the cluster has no topics
    // `--all` has no environment variable. QUORATE_ALL is meant for commands that list, and would turn FILE into a
    // directory here.
    #[arg(long, conflicts_with_all = ["shard", "topic"])]
    all: bool,
    #[command(flatten)]
    log: OneLog,
}

#[derive(Serialize)]
struct BackupObject {
    v: u32,
    #[serde(flatten)]
    contents: Contents,
    /// The shard and its topic. Absent for the main log.
    #[serde(skip_serializing_if = "Option::is_none")]
    shard: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    topic: Option<String>,
}

#[derive(Serialize)]
struct VerifiedObject {
    #[serde(flatten)]
    backup: BackupObject,
    file: String,
    log_id: String,
    time: String,
    level: u32,
    facts: Option<usize>,
    continuation: bool,
}

/// Validates backup files in the same way as a restore, and prints one line for each.
pub(super) fn verify(args: &BackupArgs, ui: &Ui) -> Result<(), CliError> {
    // Reject `--since` together with `--verify` here, instead of with clap's `conflicts_with`. Clap would also reject
    // the variable `QUORATE_SINCE`, which a script may have exported earlier to make the backup.
    if args.since.is_some() && args.since != std::env::var_os("QUORATE_SINCE").map(PathBuf::from) {
        let hint = "list the files in order: `quorate backup --verify FIRST NEXT`";
        return Err(CliError::new(Exit::Usage, "--verify cannot be used with --since", hint));
    }
    if args.log.shard.is_some() || args.log.topic.is_some() {
        let what = "--verify cannot be used with --shard or --topic";
        return Err(CliError::new(Exit::Usage, what, "omit them: each file names its shard"));
    }
    let paths = [std::slice::from_ref(&args.file), &args.more].concat();
    // A path that cannot be inspected is reported when it is opened.
    if !args.all && !input::has_directory(&paths).unwrap_or(false) {
        return verify_chain(&paths, &[], 0, ui);
    }
    all::chains(&paths)?.into_values().try_for_each(|chain| {
        let (files, listed): (Vec<_>, Vec<_>) = chain.files.into_iter().unzip();
        verify_chain(&files, &listed, chain.replaced, ui)
    })
}

/// Verifies the successive backups of one log. `listed` has the contents of those that a manifest lists. According to the
/// manifests, a later file replaces the first `replaced`.
fn verify_chain(all: &[PathBuf], listed: &[Option<Contents>], replaced: usize, ui: &Ui) -> Result<(), CliError> {
    let (files, listed) = (&all[replaced..], &listed[replaced..]);
    if !listed.is_empty() {
        input::check_listed_exist(files)?;
    }
    let verified = input::verify(all, replaced, Some("quorate backup --verify -"))?;
    for (n, (file, VerifiedBackup { header, summary, level, facts })) in files.iter().zip(verified).enumerate() {
        let (contents, time) = (Contents::new(header.from, &summary), output::time(header.time_us, 0));
        let (name, continuation) = (input::name(file), header.from != header.first);
        listed
            .get(n)
            .and_then(Option::as_ref)
            .map_or(Ok(()), |listed| all::check_is_listed(file, &contents, listed))?;
        let (shard, topic) = header.origin.map(|origin| (origin.shard, origin.topic)).unzip();
        if ui.is_json() {
            let (file, log_id) = (file.display().to_string(), hex::encode(header.log_id));
            let backup = BackupObject { v: 1, contents, shard, topic };
            ui.json(&VerifiedObject { backup, file, log_id, time, level, facts, continuation })?;
        } else {
            let origin = shard.zip(topic).map(|(shard, topic)| format!("shard {shard} of {}, ", printable(&topic)));
            let origin = origin.unwrap_or_default();
            ui.line(&format!("{name}: ok, {origin}made {time} at feature level {level}, {}", contents.line()))?;
        }
        if continuation && n == 0 {
            let what = format!("{name} can be restored only after the backup that ends before offset {}", header.from);
            ui.warn("continuation", &what);
        }
    }
    Ok(())
}

/// Writes a backup of all logs, or of the one that `--shard` selects.
pub(super) async fn run(global: &Global, args: &BackupArgs, ui: &Ui) -> Result<(), CliError> {
    let is_stdout = input::is_stdio(&args.file);
    if is_stdout && args.all {
        return Err(CliError::new(Exit::Usage, "--all writes several files", "give a directory instead of -"));
    }
    if is_stdout && io::stdout().is_terminal() {
        let what = "a backup is binary data, and standard output is a terminal";
        return Err(CliError::new(Exit::Usage, what, "give a file, or redirect the output"));
    }
    args.log.prepare("without both, the backup has all logs", ui)?;
    let client = args.log.connect(global, ui).await?;
    if args.log.shard.is_some() {
        return write_one(&client, args, ui).await;
    }
    let inventory = all::Inventory::take(&client).await?;
    if is_stdout && inventory.has_topics() {
        let what = "the cluster has topics, so its backup is a directory and cannot go to standard output";
        return Err(CliError::new(Exit::Usage, what, "give a directory, or select one log with --shard"));
    }
    if args.all || inventory.has_topics() || !is_stdout && named_file::is_dir(&args.file).unwrap_or(false) {
        return all::run(&client, inventory, &args.file, args.since.as_deref(), ui).await;
    }
    inventory.confirm()?;
    write_one(&client, args, ui).await
}

/// Writes the log of `client` to a single file.
async fn write_one(client: &Client, args: &BackupArgs, ui: &Ui) -> Result<(), CliError> {
    let number = client.shard_number();
    let since = args.since.as_deref().map(|since| all::read_previous(since, number)).transpose()?.flatten();
    let origin = match number {
        0 => None,
        number => {
            let listed = client.list_topics(TopicFilter::Shard(number), false).await;
            listed.map_err(|error| find::error(error, false))?.topics.first().map(|topic| all::origin(topic, number))
        }
    };
    let (shard, topic) = origin.clone().map(|origin| (origin.shard, origin.topic)).unzip();
    let previous = since.as_ref().map(|backup| Previous { backup, accepts_gap: false });
    let contents = file::write(client, origin, &args.file, previous, ui).await?.contents;
    match (input::is_stdio(&args.file), ui.is_json()) {
        (true, _) => ui.note(&contents.line()),
        (false, true) => ui.json(&BackupObject { v: 1, contents, shard, topic })?,
        (false, false) => ui.line(&contents.line())?,
    }
    Ok(())
}
