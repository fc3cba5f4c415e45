//! Simulates disk corruption by changing bytes in the files of a stopped agent.
//!
//! It never touches a file that is in use, changes no more than requested, and reports exactly what it changed.

use super::plan::Corruption;
use super::rng::Rng;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Number of bytes at the end of the log that the test never overwrites with zeros. Zeros there look like unwritten
/// space. They would simulate a disk that has forgotten acknowledged writes, and no log can detect that fault on its
/// own.
const TAIL_BYTES: u64 = 64 << 10;
/// Probability, per mille, that a corruption hits a file in the log directory that is not a log segment.
const AUXILIARY_PER_MILLE: u32 = 250;
/// File extension of log segments.
const SEGMENT_EXTENSION: &str = "wal";
/// Sets the margin for the fault that corrupts a different part of the log on each agent. The first and last
/// `1 / MARGIN_DIVISOR` of each part are left untouched.
const MARGIN_DIVISOR: u64 = 4;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CorruptedRange {
    pub(super) file: PathBuf,
    pub(super) offset: u64,
    pub(super) bytes: u64,
}

/// A file and the number of bytes in use.
struct LogFile {
    path: PathBuf,
    used: u64,
}

/// Which part of the log may be corrupted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogPart {
    /// Any part of the log segments, or another file in the log directory.
    Any,
    /// `Nth(n, count)` divides the log into `count` equal parts and selects part `n`, counting from 0.
    Nth(u64, u64),
}

/// Returns the number of log bytes in use in the data directory.
pub(super) fn used(data: &Path) -> io::Result<u64> {
    Ok(segments(data)?.iter().map(|log_file| log_file.used).sum())
}

/// Corrupts the log in the data directory and returns the changed ranges.
pub(super) fn corrupt(
    data: &Path,
    corruption: Corruption,
    part: LogPart,
    rng: &mut Rng,
) -> io::Result<Vec<CorruptedRange>> {
    let segments = segments(data)?;
    let all: u64 = segments.iter().map(|log_file| log_file.used).sum();
    let (from, to) = match part {
        LogPart::Any => (0, all),
        LogPart::Nth(nth, of) => {
            let part_len = all / of.max(1);
            (nth * part_len + part_len / MARGIN_DIVISOR, (nth + 1) * part_len - part_len / MARGIN_DIVISOR)
        }
    };
    let auxiliary = auxiliary(data)?;
    // Corrupt at most one of the files that are not log segments. Some data is stored in two of these files, and
    // corrupting both copies would be the same as losing the disk.
    let auxiliary = auxiliary.get(rng.below(auxiliary.len() as u64) as usize);
    let mut corrupted = Vec::new();
    let times = match corruption {
        Corruption::Flip(bits) => bits,
        Corruption::Zero(_) => 1,
    };
    for _ in 0..times {
        let target = match auxiliary {
            Some(log_file) if part == LogPart::Any && rng.chance(AUXILIARY_PER_MILLE) => {
                Some((log_file.path.clone(), rng.below(log_file.used), log_file.used))
            }
            _ => {
                let to =
                    if matches!(corruption, Corruption::Zero(_)) { to.min(all.saturating_sub(TAIL_BYTES)) } else { to };
                (from < to).then(|| locate(&segments, rng.between(from, to - 1), to)).flatten()
            }
        };
        let Some((path, offset, end)) = target else { continue };
        let bytes = match corruption {
            Corruption::Flip(_) => 1,
            Corruption::Zero(bytes) => u64::from(bytes).min(end - offset),
        };
        let bit = matches!(corruption, Corruption::Flip(_)).then(|| rng.below(8) as u8);
        if change(&path, offset, bytes, bit)? {
            corrupted.push(CorruptedRange { file: path, offset, bytes });
        }
    }
    Ok(corrupted)
}

/// Finds position `at` in the log, treating the segment files as one byte sequence. Returns the file, the offset in
/// that file, and the offset at which the range that may be corrupted ends in that file.
fn locate(segments: &[LogFile], at: u64, to: u64) -> Option<(PathBuf, u64, u64)> {
    let mut before = 0;
    for log_file in segments {
        if at < before + log_file.used {
            return Some((log_file.path.clone(), at - before, log_file.used.min(to - before)));
        }
        before += log_file.used;
    }
    None
}

/// Flips one bit, or zeroes `bytes` bytes if `bit` is `None`. Returns false if they were already zero.
fn change(path: &Path, offset: u64, bytes: u64, bit: Option<u8>) -> io::Result<bool> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    let mut before = vec![0; usize::try_from(bytes).unwrap_or(0)];
    file.read_exact_at(&mut before, offset)?;
    let after: Vec<u8> = match bit {
        Some(bit) => before.iter().map(|byte| byte ^ (1 << bit)).collect(),
        None => vec![0; before.len()],
    };
    file.write_all_at(&after, offset)?;
    file.sync_all()?;
    Ok(after != before)
}

/// Returns the segments in log order, which is the order of their file names.
fn segments(data: &Path) -> io::Result<Vec<LogFile>> {
    log_files(&data.join("log"), |path| path.extension().is_some_and(|end| end == SEGMENT_EXTENSION))
}

/// Returns the non-empty files in the log directory that are not segments, sorted by path.
fn auxiliary(data: &Path) -> io::Result<Vec<LogFile>> {
    let mut all = log_files(&data.join("log"), |path| path.extension().is_none_or(|end| end != SEGMENT_EXTENSION))?;
    all.retain(|log_file| log_file.used > 0);
    Ok(all)
}

fn log_files(dir: &Path, matches: impl Fn(&Path) -> bool) -> io::Result<Vec<LogFile>> {
    let mut log_files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_file() && matches(&path) {
            log_files.push(LogFile { used: used_len(&path)?, path });
        }
    }
    log_files.sort_by(|one, other| one.path.cmp(&other.path));
    Ok(log_files)
}

/// Returns the length up to and including the last non-zero byte, because files are preallocated with zeros.
fn used_len(path: &Path) -> io::Result<u64> {
    let bytes = fs::read(path)?;
    Ok(bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last as u64 + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directory(segments: &[usize]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("log")).unwrap();
        for (i, used) in segments.iter().enumerate() {
            let mut bytes = vec![7; *used];
            bytes.resize(used + 10_000, 0);
            fs::write(dir.path().join(format!("log/{i:020}.wal")), bytes).unwrap();
        }
        dir
    }

    fn differences(dir: &Path, segments: &[usize]) -> Vec<(usize, usize)> {
        let mut all = Vec::new();
        for (i, used) in segments.iter().enumerate() {
            let bytes = fs::read(dir.join(format!("log/{i:020}.wal"))).unwrap();
            assert!(bytes[*used..].iter().all(|byte| *byte == 0), "nothing behind what was written is touched");
            all.extend(bytes[..*used].iter().enumerate().filter(|(_, byte)| **byte != 7).map(|(at, _)| (i, at)));
        }
        all
    }

    #[test]
    fn injected_bit_flips_match_reported_offsets() {
        let segments = [5_000, 3_000];
        let dir = directory(&segments);
        assert_eq!(used(dir.path()).unwrap(), 8_000);
        let corrupted = corrupt(dir.path(), Corruption::Flip(8), LogPart::Any, &mut Rng::new(3)).unwrap();
        assert_eq!(corrupted.len(), 8);
        let changed = differences(dir.path(), &segments);
        assert!(!changed.is_empty() && changed.len() <= 8);
        for (i, at) in changed {
            let name = format!("{i:020}.wal");
            assert!(
                corrupted.iter().any(|h| h.offset == at as u64 && h.file.ends_with(&name)),
                "{i} {at} in {corrupted:?}"
            );
        }
    }

    /// Zeroing never reaches the last `TAIL_BYTES` of the log, so a log shorter than that is left unchanged.
    #[test]
    fn injected_corruption_never_zeroes_log_tail() {
        for seed in 0..50 {
            let segments = [100_000, 100_000];
            let dir = directory(&segments);
            let corrupted = corrupt(dir.path(), Corruption::Zero(50_000), LogPart::Any, &mut Rng::new(seed)).unwrap();
            let changed = differences(dir.path(), &segments);
            assert_eq!(changed.len() as u64, corrupted.iter().map(|corrupted| corrupted.bytes).sum::<u64>());
            assert!(changed.iter().all(|(i, at)| *i == 0 || *at < 100_000 - 65_536));
        }
        let dir = directory(&[9_000]);
        assert!(corrupt(dir.path(), Corruption::Zero(5), LogPart::Any, &mut Rng::new(1)).unwrap().is_empty());
    }

    /// When three agents have the same log, no byte is corrupted on two of them.
    #[test]
    fn corruption_of_different_agents_does_not_overlap() {
        let segments = [50_000, 50_000, 50_000];
        for seed in 0..50 {
            let mut spans = Vec::new();
            for nth in 0..3 {
                let dir = directory(&segments);
                let corruption = if seed % 2 == 0 { Corruption::Flip(8) } else { Corruption::Zero(20_000) };
                corrupt(dir.path(), corruption, LogPart::Nth(nth, 3), &mut Rng::new(seed)).unwrap();
                let at: Vec<_> = differences(dir.path(), &segments).iter().map(|(i, at)| i * 50_000 + at).collect();
                assert!(at.iter().all(|at| (at / 50_000) as u64 == nth), "{seed} {nth} {at:?}");
                spans.push(at);
            }
        }
    }
}
