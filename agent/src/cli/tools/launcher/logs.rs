//! Reads the end of an agent's log, for failure reports.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;

/// Number of bytes read from the end of a log file to get its last lines.
const LOG_TAIL_BYTES: u64 = 16 << 10;

/// Returns up to [`LOG_TAIL_BYTES`] from the end of the file at `path`.
pub(crate) fn tail_of(path: &Path) -> std::io::Result<String> {
    let mut file = File::open(path)?;
    let len = file.metadata()?.len();
    file.seek(SeekFrom::Start(len.saturating_sub(LOG_TAIL_BYTES)))?;
    let mut bytes = Vec::new();
    file.take(LOG_TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

pub(crate) fn last_lines(text: &str, count: usize) -> Vec<&str> {
    let mut lines: Vec<_> = text.lines().rev().take(count).collect();
    lines.reverse();
    lines
}

/// Returns a heading, followed by the last `count` lines of the log at `path`, each passed through `escape`.
pub(crate) fn excerpt(path: &Path, count: usize, escape: fn(&str) -> String) -> Vec<String> {
    let heading = format!("--- the end of {}", path.display());
    let text = tail_of(path).unwrap_or_else(|e| format!("(cannot be read: {e})"));
    std::iter::once(heading).chain(last_lines(&text, count).into_iter().map(escape)).collect()
}
