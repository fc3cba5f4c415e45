//! Reads the CPU time and the resident memory of a process from `/proc`.

use anyhow::{Context, Result};
use std::collections::HashMap;
use std::ffi::OsString;
use std::fs::{read_dir, read_to_string};

/// The CPU time that a process had used at one moment.
pub(crate) struct CpuTime {
    pid: u32,
    /// The nanoseconds of each thread that was alive.
    threads: HashMap<OsString, u64>,
    /// The clock ticks of all threads, including those that had exited.
    ticks: u64,
}

impl CpuTime {
    pub(crate) fn of(pid: u32) -> Result<Self> {
        let threads = read_dir(format!("/proc/{pid}/task"))?.filter_map(|thread| {
            let thread = thread.ok()?;
            let text = read_to_string(thread.path().join("schedstat")).ok()?;
            Some((thread.file_name(), text.split(' ').next()?.parse().ok()?))
        });
        let threads = threads.collect();
        let stat = read_to_string(format!("/proc/{pid}/stat"))?;
        let (_, fields) = stat.rsplit_once(") ").context("the status of a process is malformed")?;
        let user_and_system = fields.split(' ').skip(11).take(2);
        let ticks = user_and_system.map(str::parse::<u64>).sum::<Result<_, _>>()?;
        Ok(Self { pid, threads, ticks })
    }

    /// Returns the CPU seconds that the process has used since.
    ///
    /// The times of the threads are exact, but omit those that have exited. The ticks omit none, but their rounding can
    /// add two. Both therefore give a lower bound.
    pub(crate) fn elapsed(&self) -> Result<f64> {
        let now = Self::of(self.pid)?;
        let used = |(id, nanos): (_, &u64)| nanos.saturating_sub(self.threads.get(id).copied().unwrap_or(0));
        let nanos: u64 = now.threads.iter().map(used).sum();
        let ticks = now.ticks.saturating_sub(self.ticks + 2);
        Ok((nanos as f64 / 1e9).max(ticks as f64 / rustix::param::clock_ticks_per_second() as f64))
    }
}

/// Returns the resident memory in KiB. Unlike `status`, `smaps_rollup` is exact.
pub(crate) fn resident_kib(pid: u32) -> Result<f64> {
    let text = read_to_string(format!("/proc/{pid}/smaps_rollup"))?;
    let size = text.lines().find_map(|line| line.strip_prefix("Rss:")?.split_whitespace().next()?.parse().ok());
    size.context("a member has no resident memory")
}
