//! Writes the backup of one log to one file. The file gets its final name only after it has been read back and verified.

use super::input;
use crate::cli::new_file::{self, NewFile};
use crate::cli::output::{self, CliError, Exit, Ui, bytes};
use crate::cli::{find, interrupt};
use indicatif::ProgressBar;
use quorate_client::client::Client;
use quorate_server::backup::{Backup, CreateError, CreateEvent, Created, ShardOrigin, Summary, VerifiedBackup};
use serde::{Deserialize, Serialize};
use std::cell::LazyCell;
use std::io;
use std::ops::Range;
use std::path::Path;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Contents {
    pub(super) records: u64,
    pub(super) bytes: u64,
    first: u64,
    /// The offset of the last record, or `None` if the backup has no records.
    last: Option<u64>,
    pub(super) sha256: String,
}

impl Contents {
    pub(super) fn new(first: u64, summary: &Summary) -> Self {
        let Summary { records, next, bytes, sha256, .. } = *summary;
        let last = next.checked_sub(1).filter(|_| records > 0);
        Self { records, bytes, first, last, sha256: hex::encode(sha256) }
    }

    pub(super) fn line(&self) -> String {
        let span = self.last.map_or_else(String::new, |last| format!(", offsets {} to {last}", self.first));
        format!("{}{span}, {}, SHA-256 {}", output::records(self.records), bytes(self.bytes), self.sha256)
    }
}

/// A backup file that was written.
pub(super) struct Written {
    pub(super) contents: Contents,
    /// Whether it replaces the previous backup, which it was meant to continue.
    pub(super) is_full_instead: bool,
}

/// The backup that a new one continues.
#[derive(Clone, Copy)]
pub(super) struct Previous<'a> {
    pub(super) backup: &'a VerifiedBackup,
    /// Whether to write a full backup instead of failing if records since `backup` were trimmed.
    pub(super) accepts_gap: bool,
}

impl Previous<'_> {
    /// Returns whether a full backup should take the place of a continuation that has failed with `error`.
    fn is_replaced_after(self, error: &CreateError) -> bool {
        let is_trimmed = matches!(error, CreateError::Trimmed { .. } | CreateError::HoldTrimmed(_));
        is_trimmed && self.accepts_gap
    }
}

/// Backs up the log of `client` to `path`. `origin` describes the log if it is a shard.
pub(super) async fn write(
    client: &Client,
    origin: Option<ShardOrigin>,
    path: &Path,
    previous: Option<Previous<'_>>,
    ui: &Ui,
) -> Result<Written, CliError> {
    let since = previous.map(|previous| previous.backup);
    let mut is_overtaken = false;
    let (mut file, Created { from, summary }, is_full_instead) = loop {
        let (mut backup, hold) = Backup::prepare(client, origin.clone(), since).await.map_err(create_error)?;
        if is_overtaken {
            backup.make_full();
        }
        let is_full_instead = backup.replaces_earlier();
        let file = NewFile::create(path)?;
        let _on_signal = interrupt::on_signal(move || hold.release_blocking())
            .map_err(|error| CliError::system("cannot handle signals", &error, "try again"))?;
        let bar: LazyCell<ProgressBar> = LazyCell::new(output::bytes_bar);
        match backup.write_to(file, &|event| show_progress(event, &bar, ui)).await {
            Ok((file, created)) => break (file, created, is_full_instead),
            Err(error) if !is_full_instead && previous.is_some_and(|it| it.is_replaced_after(&error)) => {
                is_overtaken = true;
            }
            Err(error) => return Err(create_error(error)),
        }
    };
    if let Some(path) = file.sync().map_err(write_error)? {
        check_written(&path, &summary)?;
    }
    finish(file, path)?;
    if let Some(since) = since.filter(|_| is_full_instead) {
        warn_of_full_backup(path, since.summary.next..from, ui);
    }
    Ok(Written { contents: Contents::new(from, &summary), is_full_instead })
}

/// Reports that `path` has become a full backup. `gap` has the offsets between it and the previous backup.
fn warn_of_full_backup(path: &Path, gap: Range<u64>, ui: &Ui) {
    let (name, cause) = (input::name(path), if gap.is_empty() { "compaction" } else { "retention" });
    ui.warn("full_backup", &format!("{name} is a full backup, because {cause} has passed the previous one"));
    if !gap.is_empty() {
        let offsets = format!("offsets {} to {}", gap.start, gap.end - 1);
        ui.warn("backup_gap", &format!("{offsets} were deleted before {name} was made, and are in no backup"));
    }
}

/// Gives `file` its final name, `path`.
pub(super) fn finish(file: NewFile, path: &Path) -> Result<(), CliError> {
    file.finish().map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => new_file::already_exists_error(path),
        _ => write_error(error),
    })
}

pub(super) fn read_one(path: &Path) -> Result<Option<VerifiedBackup>, CliError> {
    Ok(input::verify(&[path.into()], 0, None)?.pop())
}

/// Reads the temporary file back from disk and compares it with `summary`.
fn check_written(path: &Path, summary: &Summary) -> Result<(), CliError> {
    let hint = "check that disk, and make another backup";
    match read_one(path).map_err(|error| CliError { hint: hint.into(), ..error })? {
        Some(read) if read.summary == *summary => Ok(()),
        _ => Err(CliError::new(Exit::Corrupt, "the file does not hold what was written, and was removed", hint)),
    }
}

fn show_progress(event: CreateEvent, bar: &LazyCell<ProgressBar>, ui: &Ui) {
    match event {
        CreateEvent::NotHeld => ui.warn(
            "not_held",
            "the disks are too full to store a hold; the backup fails if its records are trimmed meanwhile",
        ),
        CreateEvent::CopyStarted { estimated_bytes } => bar.set_length(estimated_bytes),
        CreateEvent::Copied { bytes } => bar.inc(bytes),
        CreateEvent::CopyEnded => bar.finish_and_clear(),
    }
}

/// Converts `error` to a message, a hint and an exit code.
fn create_error(error: CreateError) -> CliError {
    const FULL_BACKUP: &str = "make a full backup, without --since";
    match error {
        CreateError::NoLog => {
            CliError::new(Exit::NoQuorum, "there is no log yet", "wait until the agent has joined its cluster")
        }
        CreateError::DifferentLog { previous, current } => {
            let what =
                format!("that backup is of log {}, and this is log {}", hex::encode(previous), hex::encode(current));
            CliError::new(Exit::Conflict, what, FULL_BACKUP)
        }
        CreateError::Trimmed { from, first } => {
            let what = format!("offset {from} is trimmed; the first available offset is {first}");
            CliError::new(Exit::NotFound, what, FULL_BACKUP)
        }
        CreateError::HoldTrimmed(error) => CliError { hint: FULL_BACKUP.into(), ..find::idempotent_error(error) },
        CreateError::Hold(error) => find::idempotent_error(error),
        CreateError::HoldTask(error) => CliError::system("cannot hold the records", &error, "report this"),
        CreateError::Read(error) => find::error(error, false),
        CreateError::UnusableState => {
            let what = "the agent returned no valid state snapshot for its log";
            CliError::new(Exit::NoQuorum, what, "try again in a minute, or ask another agent")
        }
        CreateError::Incomplete { end } => {
            let what = format!("the agent stopped sending records before offset {end}");
            CliError::new(Exit::NoQuorum, what, "try again, or ask another agent")
        }
        CreateError::Compacted => {
            CliError::new(Exit::Conflict, "the shard was compacted during the backup", "try again")
        }
        CreateError::Write(error) => write_error(error),
    }
}

pub(super) fn write_error(error: io::Error) -> CliError {
    CliError::system("cannot write the backup", &error, "free up disk space, or give another file")
}
