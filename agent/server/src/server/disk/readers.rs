//! The log reader threads: one for this agent, and one for large (bulk) reads on behalf of other members.
//!
//! The threads make no decisions. Bulk reads are throttled in favor of writes, because the thread that sends the data
//! of those reads also handles commits.

use super::open_log::OpenLog;
use super::pace::{Protects, RateLimiter, RateLimits, Throttle};
use quorate_node::compaction::{Job, JobResult};
use quorate_node::node::{FetchFor, StorageInput};
use quorate_protocol::log;
use quorate_raft::LogIndex;
use quorate_raft::wal::Error;
use std::sync::Arc;

/// Combined rate limits for catching up lagging members, in bytes per second. The maximum fills a gigabit link, and is
/// a tenth of what the sending thread can handle.
///
/// Catching up runs at least four times as fast as the log grows. This bounds the disk usage of the lagging member,
/// which deletes nothing until it has caught up. At that rate, the member stores a third more than the retention policy
/// allows.
pub(super) const CATCH_UP: RateLimits = RateLimits {
    full: 128 << 20,
    during_writes: 128 << 20,
    min: 16 << 20,
    write_rate_multiple: 4,
    protects: Protects::Commits,
};
/// Combined rate limits for members that repair their logs, in bytes per second. The maximum is the throughput of one
/// bulk connection, the separate connection on which agents send each other large messages.
pub(super) const REPAIR: RateLimits = RateLimits {
    full: 256 << 20,
    during_writes: 96 << 20,
    min: 16 << 20,
    write_rate_multiple: 0,
    protects: Protects::Syncs,
};

/// The node's request to read a range of log entries.
#[derive(Debug)]
pub(in crate::server) struct Fetch {
    pub(in crate::server) token: u64,
    pub(in crate::server) from: LogIndex,
    pub(in crate::server) to: LogIndex,
    pub(in crate::server) bytes_max: usize,
    pub(in crate::server) whom: FetchFor,
}

/// Rate limiters for reads on behalf of other members.
#[derive(Debug)]
pub(super) struct PeerReadLimiters {
    catch_up: RateLimiter,
    repair: RateLimiter,
}

impl PeerReadLimiters {
    pub(super) fn new(pace: &Arc<Throttle>) -> Self {
        Self { catch_up: RateLimiter::new(pace, CATCH_UP), repair: RateLimiter::new(pace, REPAIR) }
    }

    fn throttle(&self, whom: FetchFor, bytes: u64) {
        match whom {
            FetchFor::Itself => {}
            FetchFor::CatchUp => self.catch_up.record_and_wait(bytes),
            FetchFor::Repair => self.repair.record_and_wait(bytes),
        }
    }
}

/// Reads entries and delivers them to the node, then waits as long as the rate limit requires.
pub(super) fn fetch(log: &OpenLog, Fetch { token, from, to, bytes_max, whom }: Fetch, pace: &PeerReadLimiters) {
    if log.is_stopping() {
        return;
    }
    let Some(read) = log.with_files(|| log.reader.read(from, to, bytes_max)) else { return };
    let entries = read.unwrap_or_else(|error| {
        // Don't log corrupt or trimmed entries here. The node reports corruption once and re-reads the range until it
        // is repaired, and trimmed entries are expected to be gone.
        if !matches!(error, Error::Corrupt { entries: Some(_), .. } | Error::Trimmed { .. }) {
            log::error!("cannot read entries {from}..={to}: {error}");
        }
        Vec::new()
    });
    let bytes = entries.iter().map(|entry| entry.bytes().len() as u64).sum();
    // The node must learn of any corruption first, so that it does not mistake a corrupt entry for a nonexistent one.
    log.report_damage();
    log.done.input(StorageInput::Fetched { token, entries });
    pace.throttle(whom, bytes);
}

/// Runs one step of `job`. Only the carried records are throttled, because only they reach the network and other disks.
pub(super) fn compact(log: &OpenLog, token: u64, mut job: Box<Job>, pace: &PeerReadLimiters) {
    let Some(result) = log.with_files(|| job.step(&log.reader)) else { return };
    let bytes = match &result {
        JobResult::Carried(entries) => entries.iter().map(|(carry, _)| carry.size.bytes).sum(),
        JobResult::Scanned { .. } | JobResult::Failed(_) => 0,
    };
    log.report_damage();
    log.done.input(StorageInput::Compacted { token, job, result });
    pace.throttle(FetchFor::CatchUp, bytes);
}
