//! Reading backup files in commands: standard input, progress bars, and error messages.

use crate::cli::output::{self, CliError, Exit};
use crate::cli::recover::server_error;
use indicatif::ProgressBar;
use quorate_client::named_file;
use quorate_protocol::limits::printable;
use quorate_server::backup::{self, BackupError, UnusableBackup, VerifiedBackup};
use quorate_server::server::Error;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};

/// The file that lists the contents of a backup that is a directory.
pub(super) const MANIFEST: &str = "manifest.json";

/// Returns the name of a log's file in a backup that is a directory.
pub(super) fn file_name(shard: u32) -> String {
    if shard == 0 { "main.backup".into() } else { format!("shard-{shard}.backup") }
}

pub(in crate::cli) fn is_stdio(path: &Path) -> bool {
    path == Path::new("-")
}

/// Returns whether one of the backups `paths` is a directory.
pub(in crate::cli) fn has_directory(paths: &[PathBuf]) -> Result<bool, CliError> {
    let mut found = false;
    // A missing path is reported when it is opened.
    for path in paths.iter().filter(|path| !is_stdio(path) && !named_file::is_missing(path)) {
        found |= named_file::is_dir(path).map_err(|why| CliError::unopened(path, &why))?;
    }
    Ok(found)
}

/// Rejects `-` if it is given more than once, or if standard input is a terminal.
pub(in crate::cli) fn check_stdin(files: &[PathBuf]) -> Result<(), CliError> {
    match files.iter().filter(|file| is_stdio(file)).count() {
        0 => Ok(()),
        1 if !std::io::stdin().is_terminal() => Ok(()),
        1 => Err(CliError::new(
            Exit::Usage,
            "standard input is a terminal",
            "pipe a backup into the command, or give a file",
        )),
        _ => Err(CliError::new(Exit::Usage, "standard input can hold only one backup", "give the others as files")),
    }
}

/// Fails if one of `files`, which a manifest lists, is missing.
pub(in crate::cli) fn check_listed_exist(files: &[PathBuf]) -> Result<(), CliError> {
    let Some(missing) = files.iter().find(|file| named_file::is_missing(file)) else { return Ok(()) };
    let what = format!("{} is missing", name(missing));
    Err(CliError::new(Exit::Corrupt, what, "copy it into the directory, or make another backup"))
}

/// Returns a progress bar sized to the total length of `files`.
pub(in crate::cli) fn progress_bar(files: &[PathBuf]) -> ProgressBar {
    let bar = output::bytes_bar();
    bar.set_length(files.iter().filter_map(|file| Some(named_file::metadata(file).ok()?.len())).sum());
    bar
}

/// Reads and validates the backup `files` completely, except the first `replaced`. `piped` is the form of the current
/// command that reads from standard input, for use in error hints.
pub(super) fn verify(files: &[PathBuf], replaced: usize, piped: Option<&str>) -> Result<Vec<VerifiedBackup>, CliError> {
    check_stdin(files)?;
    let bar = progress_bar(&files[replaced..]);
    let verified = backup::verify(files, replaced, &|read| bar.inc(read));
    bar.finish_and_clear();
    verified.map_err(|unusable| error(unusable, piped))
}

/// Returns the name of an input for use in messages.
pub(in crate::cli) fn name(path: &Path) -> String {
    if is_stdio(path) { "standard input".into() } else { printable(&path.display().to_string()) }
}

/// Converts an unusable backup into a CLI error. `piped` is the variant of the current command that reads from standard
/// input, for use in the hint.
pub(in crate::cli) fn error(unusable: UnusableBackup, piped: Option<&str>) -> CliError {
    match unusable {
        UnusableBackup::Unopened { path, source } => {
            CliError::system(&format!("cannot open {}", name(&path)), &source, "give a file that `quorate backup` made")
        }
        UnusableBackup::Invalid { path, why: BackupError::Wrapped(wrapper) } => {
            let (name, command) = (name(&path), wrapper.command);
            let hint = match piped.filter(|_| !is_stdio(&path)) {
                Some(piped) => format!("unpack it: `{command} < {name} | {piped}`"),
                None => format!("unpack it with `{command}` first"),
            };
            CliError::new(Exit::Corrupt, format!("{name} is {}", wrapper.description), hint)
        }
        UnusableBackup::Invalid { path, why } => {
            server_error(Error::Backup { path: name(&path).into(), why: why.to_string() })
        }
        UnusableBackup::Misordered { older, newer, right_order } => {
            let what = format!("{} is older than {}, but was given after it", name(&older), name(&newer));
            CliError::new(Exit::Corrupt, what, order_hint(&right_order))
        }
    }
}

/// Advises the order of the backup `files`. Those that a manifest lists are given as their directories.
fn order_hint(files: &[PathBuf]) -> String {
    let directory = |file: &PathBuf| {
        let dir =
            file.parent().filter(|dir| !dir.as_os_str().is_empty() && !named_file::is_missing(&dir.join(MANIFEST)))?;
        Some(name(dir))
    };
    let names: Vec<String> = files.iter().map(|file| directory(file).unwrap_or_else(|| name(file))).collect();
    match names.join(" ") {
        order if order.is_empty() => "give the backups from the oldest to the newest".into(),
        order => format!("give the backups from the oldest to the newest: {order}"),
    }
}
