//! What a replica offers to the scheduler of shards: how soon it needs its next tick, and how much memory it uses.

use super::Replica;
use crate::node::group::Group;
use crate::node::host::Host;
use quorate_raft::{Contact, Mono, NodeId, Now};
use std::time::Duration;

/// An age limit is checked this many times within its length.
const CHECKS_PER_AGE_LIMIT: u64 = 128;

/// The bytes of entries that a replica has in memory, or may have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct EntryBytes {
    pub(crate) cached: u64,
    pub(crate) uncommitted: u64,
}

impl Replica {
    /// Returns whether work is in progress that needs ticks at their regular interval.
    pub(crate) fn has_work(&self) -> bool {
        let (cx, last) = (&self.cx, self.cx.raft.last().index);
        // Ticks retry, batch and expire requests. One that only waits for an offset is ended by an input or its deadline.
        let has_requests = !self.is_idle() || !self.commands.is_empty() || !self.leader_requests.only_await_offsets();
        // The clock of locks and keys is written to the log several times a second at first.
        let has_leases = || cx.state.locks.held() > 0 || cx.state.keys.has_deadlines();
        // Pulses never commit an entry, so the leader must notice a lost message by itself.
        let has_leader_work = || cx.raft.committed() < last || has_leases();
        has_requests
            // A transfer of leadership blocks appends until it ends or times out.
            || cx.leading.is_transferring
            // Only ticks reveal a disk that hangs.
            || cx.raft.durable() < last
            || cx.raft.is_leader() && has_leader_work()
            // The disk is full, and stays so until this log has written the entries that free space.
            || cx.needs_reserve()
            || self.log.has_work()
    }

    /// Returns whether the replica waits for something that no input announces, and so must tick every second.
    pub(crate) fn needs_watching(&self, host: &Host, now: Now) -> bool {
        let cx = &self.cx;
        // Committed entries are read from the disk in steps, and a failed read is retried by a tick.
        !cx.is_applied()
            // The request for a snapshot is repeated, and moves on to another member after a timeout.
            || cx.applied.lacks_state
            // The records of a stream expire by a clock that advances with each tick.
            || cx.state.keep.has_stream_age()
            || self.log.needs_watching(cx)
            || cx.raft.is_leader() && self.leader_needs_watching(host, now)
    }

    fn leader_needs_watching(&self, host: &Host, now: Now) -> bool {
        let (cx, retention) = (&self.cx, &self.cx.state.keep);
        // A follower does not rest, and needs heartbeats.
        cx.raft.poll_timeout().is_some()
            // A wrong clock or a bad disk must last for a while before the leader hands over, and may also recover.
            || self.leadership.fitness.is_in_doubt()
            // The preferred leader is another agent. It takes over once it has caught up and is stable.
            || cx.preferred_leader(host).is_some_and(|node| host.peers.is_up(node))
            // A member can fetch a snapshot only after a checkpoint marker, which the leader writes at intervals.
            || !cx.awaiting_snapshot.is_empty()
            // A member counts as damaged until it has not asked for repairs for some time.
            || !cx.leading.damaged.is_empty()
            // Records with inaccurate timestamps cannot expire until the leader has recorded that its clock is right.
            || !retention.timeline.is_accurate()
            // No disk is trimmed until the leader has read the deleted records, and reported the last of each stream.
            || retention.deletions.unreported.is_some()
            // A backup's hold ends by the lease clock, and the trim that it has delayed is then due.
            || retention.holds().any(|hold| hold.until_us > cx.lease_clock.us())
            // A voter lowers the reported fault tolerance only after it has lagged for some time.
            || self.tolerance.has_lagging_voter(host)
            // A link counts as broken, and makes the leader hand over, only after it has been down for some time.
            || Group::new(host, cx, now).has_link_about_to_break()
    }

    /// On the leader, returns the longest interval between ticks with which records expire in time.
    pub(crate) fn expiry_interval(&self) -> Option<Duration> {
        let age_us = self.cx.state.keep.policy().age_us.filter(|_| self.cx.raft.is_leader())?;
        Some(Duration::from_micros(age_us / CHECKS_PER_AGE_LIMIT))
    }

    pub(crate) fn update_contacts(&mut self, now: Mono, contact: impl Fn(NodeId) -> Contact) {
        self.cx.raft.update_contacts(now, contact);
    }

    pub(crate) fn set_probe_interval_min(&mut self, interval: Duration) {
        self.cx.raft.set_probe_interval_min(interval);
    }

    /// Makes the leader propose an entry that is not full only when the previous one is committed, or ends that.
    pub(crate) fn prefer_large_entries(&mut self, is_preferred: bool) {
        self.appends.prefer_large_entries(is_preferred);
    }

    /// On the leader, sends a heartbeat to the followers that rest.
    pub(crate) fn send_heartbeats(&mut self) {
        self.cx.raft.send_heartbeats();
    }

    pub(crate) fn entry_bytes(&self) -> EntryBytes {
        let raft = &self.cx.raft;
        let uncommitted = if raft.is_leader() { raft.bytes_after(raft.committed()) } else { 0 };
        EntryBytes { cached: self.log.replication.tail.bytes() as u64, uncommitted }
    }

    pub(crate) fn limit_entry_bytes(&mut self, limits: EntryBytes) {
        self.cx.uncommitted_bytes_max = limits.uncommitted.min(super::SHARD_PIPELINE_BYTES_MAX);
        self.log.replication.tail.set_bytes_max(limits.cached as usize);
    }

    /// Frees the memory that only a busy log needs.
    pub(crate) fn release_memory(&mut self) {
        // The cache keeps the entries that the disk cannot return yet, and those that are still to be applied.
        self.log.replication.tail.release(self.cx.raft.durable().min(self.cx.applied.index));
        self.log.divergence.release_memory();
        self.log.replication.writes.latency.clear_windows();
        self.appends.clear_latency_windows();
    }
}
