//! The free space on this agent's disk, as reported by the I/O layer.
//!
//! Two watermarks keep a nearly full disk from flapping. The agent stops accepting entries when free space falls below
//! the low watermark, and resumes above the high one.
//!
//! The space that is still free at the low watermark is called the reserve. It absorbs writes that are already in
//! progress: the bytes in flight (a few MiB), the next segment (64 MiB), checkpoints and the segments' auxiliary
//! (sidecar) files, and whatever a fast disk writes between two polls (100 ms). A large state adds the space for
//! its checkpoints, without which a trim could not free anything. Users' state machines add the space for their next
//! snapshots, without which their pins could not move. A compacted shard adds its live size, which a round copies.
//!
//! Shards stop earlier than the main log, so that the main log can still commit the deletion of a topic that has filled
//! the disk.

use crate::node::options::Options;
use quorate_protocol::api::DiskSpace;
use quorate_protocol::limits::printable;
use quorate_protocol::units;
use quorate_raft::wal::Space;
use quorate_raft::{LogIndex, Mono};
use std::time::Duration;

/// Caps the disk space that is kept free (the reserve) at `1 / RESERVE_SHARE` of the file system, so that small file
/// systems remain usable.
const RESERVE_SHARE: u64 = 10;

/// A nearly full disk may still accept entries if the leader asks it to, but this many bytes must stay free. They are
/// needed for the trim that frees space, and for the checkpoints that follow the trim.
const TRIM_BYTES: u64 = 1 << 20;

/// Caps the space that is reserved for snapshots at `1 / SNAPSHOT_SHARE` of the file system. Larger snapshots could not
/// be stored twice anyway.
const SNAPSHOT_SHARE: u64 = 2;
/// The space that a shard may still fill after the disk was found to be full: its limit on uncommitted entries.
const REPLICA_MARGIN_BYTES: u64 = 8 << 20;
/// The limit of that space for all shards together. It allows for their shared budget of uncommitted entries, and as much
/// again from other agents.
const MARGIN_BYTES_MAX: u64 = 128 << 20;
/// The size of an empty replica on disk, with its part of the space that is reserved for votes.
const EMPTY_REPLICA_BYTES: u64 = 128 << 10;
/// How long the leader relies on a [`SnapshotSpace`].
const SNAPSHOT_SPACE_TTL: Duration = Duration::from_secs(1);

/// Returns the space that `replicas` shards may still fill after the disk was found to be full.
fn margin(replicas: u64) -> u64 {
    (replicas * REPLICA_MARGIN_BYTES).min(MARGIN_BYTES_MAX)
}

/// A member's report of the space that its full disk has left for the snapshots of users' state machines.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SnapshotSpace {
    /// The entries after this one must be subtracted from `bytes`.
    pub(crate) after: LogIndex,
    pub(crate) bytes: u64,
    pub(crate) received_at: Mono,
}

impl SnapshotSpace {
    pub(crate) fn is_current(&self, now: Mono) -> bool {
        now.since(self.received_at) < SNAPSHOT_SPACE_TTL
    }
}

/// The free space of this agent's disk, and whether it accepts entries.
#[derive(Debug, Default)]
pub(crate) struct DiskUsage {
    space: Option<Space>,
    /// Whether a write is blocked by lack of space.
    is_write_blocked: bool,
    /// Whether free space fell below the low watermark and has not risen above the high one since.
    is_low: bool,
    /// The last log index that this agent accepts despite low disk space, by using its reserved space.
    reserve_until: Option<LogIndex>,
    /// The space for checkpoints that is added to the reserve, and the part of it that a save in progress may use.
    checkpoint_bytes: u64,
    saving_bytes: u64,
    /// The space for the snapshots of users' state machines that is added to the reserve.
    snapshot_bytes: u64,
    /// If this log is a shard, the number of replicas of shards on this disk.
    replicas: Option<u64>,
}

impl DiskUsage {
    /// Returns whether the disk is so full that this agent rejects new entries.
    pub(crate) fn is_low(&self) -> bool {
        self.is_low
    }

    /// Returns the space that this disk keeps free at least, if `configured` is the option. Without a reserve, the
    /// result is unlimited.
    pub(crate) fn least_reserve(&self, configured: u64) -> u64 {
        let cap = self.space.map_or(u64::MAX, |space| space.total / RESERVE_SHARE);
        if configured == 0 { u64::MAX } else { configured.min(cap) }
    }

    /// Allows a nearly full disk to use its reserved space for the entries up to `until`, which total `bytes`, if they
    /// fit. Returns whether that was allowed.
    pub(crate) fn try_use_reserve(&mut self, until: LogIndex, bytes: u64) -> bool {
        let may = self.is_low && !self.is_write_blocked && bytes.saturating_add(bytes.min(TRIM_BYTES)) <= self.free();
        if may {
            self.reserve_until = Some(until);
        }
        may
    }

    /// Returns whether deletions of keys may use the reserve. Large keys raise the reserve, so deleting some may be the
    /// only way to get above it again. Enough for a trim must remain.
    pub(crate) fn can_delete_keys(&self) -> bool {
        self.checkpoint_bytes > 0 && !self.is_write_blocked && self.free() >= 4 * TRIM_BYTES
    }

    /// Stops using the reserved disk space once all the entries that were allowed to use it are durable. `durable` is
    /// the last durable log index. Returns whether this call ended the use of the reserve.
    pub(crate) fn finish_using_reserve(&mut self, durable: LogIndex) -> bool {
        self.reserve_until.take_if(|until| durable >= *until).is_some()
    }

    /// Adds `bytes` for checkpoints to the reserve. A save in progress writes a file of `saving_bytes`.
    pub(crate) fn reserve_for_checkpoints(&mut self, bytes: u64, saving_bytes: u64) {
        (self.checkpoint_bytes, self.saving_bytes) = (bytes, saving_bytes.min(bytes));
    }

    /// Adds `bytes` for snapshots to the reserve. If that changes the reserve, returns the arguments of the last
    /// [`update`](Self::update).
    pub(crate) fn reserve_for_snapshots(&mut self, bytes: u64) -> Option<(Space, bool)> {
        let space = self.space?;
        let bytes = bytes.min(space.total / SNAPSHOT_SHARE);
        (std::mem::replace(&mut self.snapshot_bytes, bytes) != bytes).then_some((space, self.is_write_blocked))
    }

    /// Makes this log leave space for the main log and for `replicas` replicas of shards. If that changes the reserve,
    /// returns the arguments of the last [`update`](Self::update).
    pub(crate) fn share_with_main_log(&mut self, replicas: u64) -> Option<(Space, bool)> {
        let has_changed = self.replicas.replace(replicas) != Some(replicas);
        self.space.filter(|_| has_changed).map(|space| (space, self.is_write_blocked))
    }

    /// Returns how many more replicas of shards fit on this disk beside the `held` ones, and could still accept entries.
    pub(crate) fn replica_slots(&self, reserve: u64, held: u64) -> u64 {
        let spare = |replicas| self.spare_bytes(reserve, replicas);
        // Only the first replicas raise the margin.
        (spare(held) / (EMPTY_REPLICA_BYTES + REPLICA_MARGIN_BYTES)).max(spare(u32::MAX.into()) / EMPTY_REPLICA_BYTES)
    }

    /// Returns how many more bytes could be stored on this disk, if it had `replicas` replicas of shards.
    pub(crate) fn spare_bytes(&self, reserve: u64, replicas: u64) -> u64 {
        let reserved = self.high(reserve) + self.configured(reserve) + margin(replicas);
        self.space.map_or(u64::MAX, |space| space.free.saturating_sub(reserved))
    }

    pub(crate) fn is_write_blocked(&self) -> bool {
        self.is_write_blocked
    }

    /// Returns the space that a shard leaves for the other logs on this disk.
    fn left_for_others(&self, reserve: u64) -> u64 {
        self.replicas.map_or(0, |replicas| self.configured(reserve) + margin(replicas))
    }

    /// If the disk counts as full only because its reserve was larger at the last [`update`](Self::update), returns the
    /// space of that update. Deleting keys lowers the reserve, but frees no space that would cause a new report.
    pub(crate) fn outdated_shortage(&self, reserve: u64) -> Option<Space> {
        self.space.filter(|space| self.is_low && !self.is_write_blocked && space.free >= self.high(reserve))
    }

    /// Returns how many bytes snapshots may still use. That includes half of the configured reserve, because the size of
    /// a machine's first snapshot is unknown.
    pub(crate) fn snapshot_space(&self, reserve: u64) -> u64 {
        self.space_leaving(reserve, self.left_for_others(reserve))
    }

    /// Returns how many bytes the base of a compacted shard may still use. That includes the shards' margin, because their
    /// last appends may have taken as much of its reserve.
    pub(crate) fn base_space(&self, reserve: u64) -> u64 {
        self.space_leaving(reserve, self.configured(reserve))
    }

    fn space_leaving(&self, reserve: u64, for_others: u64) -> u64 {
        let untouchable = self.checkpoint_bytes + self.configured(reserve) / 2 + for_others;
        if self.is_write_blocked { 0 } else { self.free().saturating_sub(untouchable) }
    }

    /// Returns the part of the configured reserve that applies to this file system.
    fn configured(&self, reserve: u64) -> u64 {
        self.space.map_or(reserve, |space| reserve.min((space.total / RESERVE_SHARE).max(1)))
    }

    /// Records the reported disk usage. Returns `true` if the agent has thereby started or stopped accepting entries.
    pub(crate) fn update(&mut self, space: Space, is_write_blocked: bool, reserve: u64) -> bool {
        (self.space, self.is_write_blocked) = (Some(space), is_write_blocked);
        let watermark =
            if self.is_low { self.high(reserve) } else { self.low(reserve).saturating_sub(self.saving_bytes) };
        let is_low = is_write_blocked || space.free < watermark;
        std::mem::replace(&mut self.is_low, is_low) != is_low
    }

    /// Returns the low watermark: the free bytes below which entries are rejected.
    pub(crate) fn low(&self, reserve: u64) -> u64 {
        if reserve == 0 {
            return 0;
        }
        let own = self.configured(reserve).saturating_add(self.checkpoint_bytes).saturating_add(self.snapshot_bytes);
        own.saturating_add(self.left_for_others(reserve))
    }

    /// Returns the high watermark: the free bytes at which entries are accepted again. It exceeds the low watermark
    /// by half of the configured reserve, so that the disk does not fill up again at once.
    pub(crate) fn high(&self, reserve: u64) -> u64 {
        self.low(reserve).saturating_add(self.configured(reserve) / 2)
    }

    /// Returns the size of the file system, if known. For a shard, it is divided among the replicas.
    pub(crate) fn even_share(&self) -> Option<u64> {
        self.space.map(|space| space.total / self.replicas.unwrap_or(1).max(1))
    }

    fn free(&self) -> u64 {
        self.space.map_or(0, |space| space.free)
    }

    /// Describes the lack of disk space, with the amounts.
    pub(crate) fn shortage(&self, options: &Options) -> String {
        let name = printable(&options.name);
        let (low, free) = (self.low(options.disk_reserve_bytes), self.free());
        if free >= low && self.is_write_blocked {
            let free = units::bytes(free);
            return format!(
                "the disk of {name} accepts no more data, although {free} are free: a quota or a limit may be reached"
            );
        }
        format!("the disk of {name} has {} free, and its reserve is {}", units::bytes(free), units::bytes(low))
    }

    /// Returns a problem report for operators if the disk is nearly full.
    pub(crate) fn problem(&self, options: &Options, is_light: bool) -> Option<String> {
        if self.is_low && is_light {
            let need = "this light agent stores no records, but needs space to renew its certificate";
            return Some(format!("{}; {need}: free space on that disk", self.shortage(options)));
        }
        let high = units::bytes(self.high(options.disk_reserve_bytes));
        self.is_low.then(|| {
            format!(
                "{}; the agent accepts no entries until {high} are free: free space on that disk, or delete old records with `quorate log trim`",
                self.shortage(options)
            )
        })
    }

    /// Returns the log message for a change between full and not full.
    pub(crate) fn transition_message(&self, options: &Options) -> String {
        if self.is_low {
            return format!("{}; the agent accepts no entries", self.shortage(options));
        }
        format!("the disk has enough space again: {} are free", units::bytes(self.free()))
    }

    pub(crate) fn status(&self, reserve: u64) -> DiskSpace {
        // A file system of unknown size reports `u64::MAX`.
        let space = self.space.filter(|space| space.total < u64::MAX);
        DiskSpace {
            free: space.map(|space| space.free),
            total: space.map(|space| space.total),
            reserve: self.low(reserve),
            full: self.is_low,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn watermarks(total: u64, reserve: u64) -> (u64, u64) {
        let usage = DiskUsage { space: Some(Space { free: 0, total }), ..DiskUsage::default() };
        (usage.low(reserve), usage.high(reserve))
    }

    #[test]
    fn low_watermark_is_reserve_capped_at_tenth_of_disk() {
        assert_eq!(watermarks(1 << 40, 256 * MIB), (256 * MIB, 384 * MIB));
        assert_eq!(watermarks(2_560 * MIB, 256 * MIB), (256 * MIB, 384 * MIB));
        assert_eq!(watermarks(640 * MIB, 256 * MIB), (64 * MIB, 96 * MIB));
        assert_eq!(watermarks(0, 256 * MIB), (1, 1), "nothing is free of nothing");
        assert_eq!(watermarks(1 << 40, 0), (0, 0), "no reserve, no mark");
    }

    #[test]
    fn checkpoint_is_reserved_but_saving_it_does_not_fill_the_disk() {
        let mut disk = DiskUsage::default();
        let mut is_low = |saving: u64, free: u64| {
            disk.reserve_for_checkpoints(200 * MIB, saving * MIB);
            disk.update(Space { free: free * MIB, total: 1 << 40 }, false, 100 * MIB);
            disk.is_low()
        };
        assert!(!is_low(0, 300) && !is_low(200, 100) && is_low(0, 299));
        assert!(is_low(200, 349) && !is_low(0, 350));
    }

    #[test]
    fn shortage_is_outdated_once_deleted_keys_lower_the_reserve() {
        let (mut disk, reserve) = (DiskUsage::default(), 6 << 20);
        let space = Space { free: 34 << 20, total: 64 << 20 };
        disk.reserve_for_checkpoints(31 << 20, 0);
        assert!(disk.update(space, false, reserve) && disk.outdated_shortage(reserve).is_none());
        disk.reserve_for_checkpoints(0, 0);
        assert_eq!(disk.outdated_shortage(reserve).map(|space| space.free), Some(space.free));
        assert!(disk.update(space, false, reserve) && disk.outdated_shortage(reserve).is_none());
    }
}
