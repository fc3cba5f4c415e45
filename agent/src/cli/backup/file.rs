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

/// Backs up the log of `client` to `path`. `origin` describes the log if it is a shard, and `since` is the backup to
/// continue.
pub(super) async fn write(
    client: &Client,
    origin: Option<ShardOrigin>,
    path: &Path,
    since: Option<&VerifiedBackup>,
    ui: &Ui,
) -> Result<Written, CliError> {
    let (backup, hold) = Backup::prepare(client, origin, since).await.map_err(create_error)?;
    let is_full_instead = since.is_some() && backup.is_full();
    let file = NewFile::create(path)?;
    let on_signal = interrupt::on_signal(move || hold.release_blocking())
        .map_err(|error| CliError::system("cannot handle signals", &error, "try again"))?;
    let bar: LazyCell<ProgressBar> = LazyCell::new(output::bytes_bar);
    let written = backup.write_to(file, &|event| show_progress(event, &bar, ui)).await;
    drop(on_signal);
    let (mut file, Created { from, summary }) = written.map_err(create_error)?;
    if let Some(path) = file.sync().map_err(write_error)? {
        check_written(&path, &summary)?;
    }
    finish(file, path)?;
    if is_full_instead {
        let what = format!("{} is a full backup, because compaction has passed the previous one", input::name(path));
        ui.warn("full_backup", &what);
    }
    Ok(Written { contents: Contents::new(from, &summary), is_full_instead })
}

/// Gives `file` its final name, `path`.
pub(super) fn finish(file: NewFile, path: &Path) -> Result<(), CliError> {
    file.finish().map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => new_file::already_exists_error(path),
        _ => write_error(error),
    })
}

pub(super) fn read_one(path: &Path) -> Result<Option<VerifiedBackup>, CliError> {
    Ok(input::verify(&[path.into()], None)?.pop())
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
        CreateEvent::FactsMissing => ui.warn(
            "facts_missing",
            "the agent is too old to have facts; if newer agents have some, back up through one of them",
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
