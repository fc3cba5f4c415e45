//! Measures raw disk latency: appends followed by `fdatasync`, as in a write-ahead log.
//!
//! The files are anonymous temporary files, so none is ever left behind.

use quorate_cli::load::latency::Latencies;
use std::fs::File;
use std::io::{self, Seek, SeekFrom, Write};
use std::path::Path;
use std::sync::Barrier;
use std::time::{Duration, Instant};

/// Minimum size of the file that the measurement writes to. The file is filled with zeros first, and writes wrap around
/// at its end. Every write therefore hits blocks that are already allocated, as in a log that preallocates its
/// segments.
const FILE_BYTES_MIN: usize = 16 << 20;
/// Minimum number of appends that must fit in the file.
const APPENDS_MIN: usize = 16;

/// Measures appends of `bytes` bytes, each followed by `fdatasync`, for `duration`. Runs `writers` concurrent writers,
/// each with its own file in `dir`.
pub(super) fn measure(dir: &Path, bytes: usize, writers: usize, duration: Duration) -> io::Result<Latencies> {
    let bytes = bytes.max(1);
    // Zero-fill all files before any writer starts.
    let files = (0..writers).map(|_| zero_filled(dir, bytes)).collect::<io::Result<Vec<_>>>()?;
    let start = Barrier::new(writers);
    std::thread::scope(|scope| {
        let writing: Vec<_> =
            files.into_iter().map(|file| scope.spawn(|| write(file, bytes, &start, duration))).collect();
        let mut all = Latencies::default();
        for writer in writing {
            let result = writer.join().map_err(|_| io::Error::other("a writer ended early"))?;
            all.add(&result?);
        }
        Ok(all)
    })
}

fn zero_filled(dir: &Path, bytes: usize) -> io::Result<File> {
    let mut file = tempfile::tempfile_in(dir)?;
    let zeros = vec![0; 1 << 20];
    let mut left = bytes.saturating_mul(APPENDS_MIN).max(FILE_BYTES_MIN);
    while left > 0 {
        let now = left.min(zeros.len());
        file.write_all(&zeros[..now])?;
        left -= now;
    }
    file.sync_all()?;
    file.seek(SeekFrom::Start(0))?;
    Ok(file)
}

fn write(mut file: File, bytes: usize, start: &Barrier, duration: Duration) -> io::Result<Latencies> {
    let append = vec![7; bytes];
    let end = file.metadata()?.len();
    let mut at = 0;
    let mut all = Latencies::default();
    start.wait();
    let began = Instant::now();
    while began.elapsed() < duration {
        if at + bytes as u64 > end {
            at = file.seek(SeekFrom::Start(0))?;
        }
        let since = Instant::now();
        file.write_all(&append)?;
        file.sync_data()?;
        all.record(since.elapsed());
        at += bytes as u64;
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A measurement with two concurrent writers yields samples and leaves no file behind. The appends are large, so
    /// they may wrap around the end of their files.
    #[test]
    fn disk_benchmark_records_samples_and_leaves_no_files() {
        let dir = tempfile::tempdir().unwrap();
        let percentiles = measure(dir.path(), 4 << 20, 2, Duration::from_millis(50)).unwrap().percentiles();
        assert!(
            percentiles.samples >= 2 && percentiles.p50_us > 0.0 && percentiles.p99_us >= percentiles.p50_us,
            "{percentiles:?}"
        );
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        assert!(measure(&dir.path().join("nowhere"), 256, 1, Duration::from_millis(1)).is_err());
    }
}
