//! Watches the free space of a file system, and maintains the space that is reserved for votes on it.
//!
//! The main log has one monitor, and all shards share another.

use super::workers::Pace;
use quorate_protocol::log;
use quorate_raft::wal::{Resources, Space};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Interval between free space checks on an idle disk, which another process may fill.
pub(super) const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between free space checks on a busy disk. The agent leaves enough space free for what the fastest
/// disk can write in this time.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Smallest change in free space that is reported to the event loop.
const REPORT_THRESHOLD_BYTES: u64 = 1 << 20;
/// The result of a check if the operating system does not report free space. A blocked write must still be reported.
const UNKNOWN: Space = Space { free: u64::MAX, total: u64::MAX };

/// The amount of disk space that is set aside in advance. The space is released when a copy-on-write file system is
/// full, so that the node can still vote and start. ZFS accepts a write only if about 30 times its size is free,
/// although the write uses less.
const RESERVE_BYTES: u64 = 8 << 20;
/// The reserve of the shards is at least this large for each replica. Half of it survives a restart, after which the
/// replica needs space for a vote and a new segment.
const RESERVE_BYTES_PER_REPLICA: u64 = 64 << 10;
/// The agent sets aside disk space (`RESERVE_BYTES`) so that it can still vote on a full disk. A file system snapshot
/// may pin that space, and releasing it would then free nothing. So while free space is below this threshold, the space
/// is allocated afresh after `RESERVE_MAX_AGE`, or whenever free space has halved.
const RESERVE_REFRESH_BELOW_BYTES: u64 = 1 << 30;
const RESERVE_MAX_AGE: Duration = Duration::from_mins(5);

pub(super) struct SpaceMonitor {
    resources: Resources,
    shards: Option<ForShards>,
    /// The last result that differed significantly from its predecessor, and the time of the last check.
    last: Mutex<Option<(Space, Instant)>>,
    /// When this process last allocated the reserve, and the free bytes at that time.
    reserved: Mutex<Option<(Instant, u64)>>,
}

struct ForShards {
    pace: Arc<Pace>,
    on_change: Box<dyn Fn(Space) + Send + Sync>,
}

impl SpaceMonitor {
    pub(super) fn of_main_log(resources: Resources) -> Self {
        Self { resources, shards: None, last: Mutex::default(), reserved: Mutex::default() }
    }

    /// Creates a monitor that calls `on_change` for each significant change.
    pub(super) fn of_shards(
        resources: Resources,
        pace: Arc<Pace>,
        on_change: impl Fn(Space) + Send + Sync + 'static,
    ) -> Self {
        Self { shards: Some(ForShards { pace, on_change: Box::new(on_change) }), ..Self::of_main_log(resources) }
    }

    /// Returns the space, and whether it has changed significantly. Unless the check `is_urgent`, a recent result is
    /// used.
    pub(super) fn check(&self, is_urgent: bool) -> (Space, bool) {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((space, _)) = last.filter(|(_, at)| !is_urgent && at.elapsed() < CHECK_INTERVAL_MIN) {
            return (space, false);
        }
        let space = self.resources.space().unwrap_or(UNKNOWN);
        let is_similar =
            |old: &Space| old.total == space.total && old.free.abs_diff(space.free) < REPORT_THRESHOLD_BYTES;
        let unchanged = last.map(|(old, _)| old).filter(is_similar);
        *last = Some((unchanged.unwrap_or(space), Instant::now()));
        if let Some(shards) = self.shards.as_ref().filter(|_| unchanged.is_none()) {
            (shards.on_change)(space);
        }
        (space, unchanged.is_none())
    }

    /// Allocates or refreshes the disk space that is set aside so that the node can vote on a full disk. This takes a
    /// few milliseconds, so call this method only when the delay cannot hold up a write.
    pub(super) fn maintain_reserve(&self) {
        // Another thread may already be doing it.
        let Ok(mut reserved) = self.reserved.try_lock() else { return };
        let free = self.last.lock().unwrap_or_else(PoisonError::into_inner).map_or(u64::MAX, |(space, _)| space.free);
        let is_old = reserved.is_none_or(|(made, then)| made.elapsed() >= RESERVE_MAX_AGE || free < then / 2);
        // The files are written again whenever their size changes.
        let replicas =
            self.shards.as_ref().map_or(0, |it| it.pace.replicas.load(Ordering::Relaxed)).next_power_of_two();
        let bytes = RESERVE_BYTES.max(replicas * RESERVE_BYTES_PER_REPLICA);
        match self.resources.reserve(bytes, is_old && free < RESERVE_REFRESH_BELOW_BYTES) {
            Ok(true) => *reserved = Some((Instant::now(), free)),
            Ok(false) => {}
            Err(error) => log::debug!("cannot reserve disk space for votes: {error}"),
        }
    }
}
