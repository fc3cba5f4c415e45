//! Decides which appends and heartbeats the leader sends to each peer (§3.5, §10.2).
//!
//! Messages are planned after the caller has polled all other outputs, so that concurrent proposals are batched.
//! Replication never waits for the leader's own disk.

use core::time::Duration;

use crate::data_loss::unreadable_range_start;
use crate::message::{Body, Fence, Message};
use crate::pipeline::PipelineLimits;
use crate::progress::{Progress, ProgressState};
use crate::role::RoleState;
use crate::window::SendLimits;
use crate::{BootId, Contact, Log, LogIndex, Mono, NodeId, Options, Output, Position, Raft, Term, mutant};

/// Maximum bytes of entries in a heartbeat to a peer with a full disk. The limit is large enough for a big
/// configuration entry. It is also small enough that twenty heartbeats per second waste little bandwidth if the peer
/// keeps dropping the entries.
const FULL_DISK_APPEND_BYTES_MAX: u32 = 4 << 10;
/// Maximum number of entries in a heartbeat to a peer with a full disk.
const FULL_DISK_APPEND_ENTRIES_MAX: u32 = 16;

/// The leader state that is shared by all appends of one planning pass.
struct SendPlanner<'a> {
    options: &'a Options,
    log: &'a Log,
    /// The unreadable ranges of `log`.
    unreadable: &'a [(LogIndex, LogIndex)],
    first_cached: LogIndex,
    term: Term,
    boot: BootId,
    commit: LogIndex,
    round: u64,
    now: Mono,
}

impl Raft {
    /// Sizes the send window for each peer by measured delay, so that heartbeats are not held up on a saturated link.
    ///
    /// Call it before this node leads. Without it every window is [`Options::window_bytes`](crate::Options::window_bytes).
    pub fn enable_adaptive_windows(&mut self) {
        self.has_adaptive_windows = true;
    }

    /// Limits the adaptive window for `peer` to `bytes`, which is this log's part of a window that several logs share.
    /// The limit lasts while this node leads. Returns whether more may be sent than before.
    pub fn share_send_window(&mut self, peer: NodeId, bytes: u64) -> bool {
        let RoleState::Leader(leader) = &mut self.role else { return false };
        let window = leader.peers.get_mut(&peer).and_then(|progress| progress.window.as_mut());
        let is_raised = window.is_some_and(|window| window.set_share(bytes));
        self.needs_send_planning |= is_raised;
        is_raised
    }

    /// On the leader, scales the limits for each peer with the time that a round trip to it takes without queueing.
    #[doc(hidden)]
    pub fn set_round_trips(&mut self, round_trip: impl Fn(NodeId) -> Duration) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        for (peer, progress) in &mut leader.peers {
            progress.pipeline = PipelineLimits::for_round_trip(round_trip(*peer));
            if let Some(window) = &mut progress.window {
                window.set_transit(progress.pipeline.transit);
            }
        }
    }

    /// Declares that the caller reads the entries before `index` from disk, and may send them on another connection.
    #[doc(hidden)]
    pub fn set_first_cached(&mut self, index: LogIndex) {
        self.first_cached = index;
    }

    /// Returns the send limits for `peer`. They are unlimited unless this node leads with adaptive windows.
    #[must_use]
    pub fn send_limits(&self, peer: NodeId) -> SendLimits {
        let RoleState::Leader(leader) = &self.role else { return SendLimits::NONE };
        leader.peers.get(&peer).map_or(SendLimits::NONE, |progress| progress.limits())
    }

    /// Returns the largest send limits that hold for the connections to a whole quorum of voters. Slow connections to a
    /// minority do not lower the result.
    #[must_use]
    pub fn quorum_send_limits(&self) -> SendLimits {
        let configuration = &self.configurations.current().configuration;
        configuration.quorum_value(|voter| self.send_limits(voter)).unwrap_or(SendLimits::NONE)
    }

    /// Returns the size of the entries after `index`, in bytes. Sizes are estimated for entries written before the last
    /// restart.
    #[must_use]
    pub fn bytes_after(&self, index: LogIndex) -> u64 {
        self.log.bytes(index, self.log.last().index)
    }

    /// Updates the entry size estimate and the peer's progress after the caller read an append from disk. Handles
    /// [`Input::Carried`](crate::Input::Carried).
    pub(crate) fn on_append_read_from_disk(
        &mut self,
        to: NodeId,
        planned: LogIndex,
        first: LogIndex,
        last: LogIndex,
        bytes: u64,
    ) {
        if first > last || last > planned || planned > self.log.last().index {
            return;
        }
        self.log.set_entry_size_estimate(bytes / (last.0 - first.0 + 1));
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(progress) = leader.peers.get_mut(&to) else { return };
        if last < planned {
            progress.shorten(planned, last);
        }
        if let Some(window) = &mut progress.window {
            window.read_from_disk(self.now, planned, last, bytes);
        }
    }

    pub(crate) fn plan_sends(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        let planner = SendPlanner {
            options: &self.options,
            log: &self.log,
            unreadable: &self.unreadable,
            first_cached: self.first_cached,
            term: self.hard_state.term,
            boot: self.boot,
            commit: self.committed,
            round: leader.read_rounds.round,
            now: self.now,
        };
        for (&to, progress) in &mut leader.peers {
            let to_boot = self.boots.get(&to).copied().unwrap_or_default();
            planner.plan_for_peer(progress, to_boot, |message| self.outbox.push(Output::Send { to, message }));
        }
    }
}

impl SendPlanner<'_> {
    fn plan_for_peer(&self, progress: &mut Progress, to_boot: BootId, mut send: impl FnMut(Message)) {
        let heartbeat_due = core::mem::take(&mut progress.heartbeat_due);
        if heartbeat_due {
            progress.heartbeat_sent = self.now;
            // The peer can commit only the entries that it is known to have.
            progress.heartbeat_commit = self.commit.min(progress.matched);
        }
        let start = self.log.start().index;
        if progress.next <= start {
            // A restarted peer is probed at its previous match index, which may have been compacted since.
            progress.next = start.next();
        }
        if progress.disk_full {
            if heartbeat_due {
                self.send_to_full_peer(progress, to_boot, send);
            }
            return;
        }
        let is_unknown = unreadable_range_start(self.unreadable, self.log.last().index, progress.next.prev()).is_some();
        if is_unknown && !mutant!(UnreadableReported) {
            // The entry before the peer's next index is unreadable and its term is uncertain, so send only heartbeats
            // that refer to the log start.
            if heartbeat_due {
                send(self.append(progress, to_boot, start, start, false));
            }
            return;
        }
        let mut sent = false;
        let mut last_sent = LogIndex::ZERO;
        match progress.mode {
            ProgressState::Probe { sent: false } => {
                // If the next entry is larger than the send window, send a probe without entries. Such an entry may
                // travel on a separate connection, so the next heartbeat would overtake it. The peer would reject that
                // heartbeat, which would cause a retransmission.
                let to = if self.is_oversized(progress) { progress.next.prev() } else { self.end_of_batch(progress) };
                send(self.append(progress, to_boot, progress.next.prev(), to, false));
                // Time this probe. A new leader's first entry is tiny, so the measurement gives the delay of the
                // network path without queueing.
                if to >= progress.next {
                    progress.delays.on_sent(self.now, to);
                    if let Some(window) = &mut progress.window {
                        window.sent(self.now, to, || self.log.bytes(progress.next.prev(), to));
                    }
                }
                progress.mode = ProgressState::Probe { sent: true };
                sent = true;
            }
            ProgressState::Replicate => {
                while self.may_send_more(progress) {
                    let to = self.end_of_batch(progress);
                    send(self.append(progress, to_boot, progress.next.prev(), to, false));
                    if progress.next < self.first_cached {
                        progress.last_uncached = to;
                    }
                    if let Some(window) = progress.window.as_mut().filter(|window| window.is_on_long_link()) {
                        let bytes = self.log.bytes(progress.next.prev(), to);
                        window.track(self.now, to, bytes, self.log.bytes(progress.matched, to));
                    }
                    progress.next = to.next();
                    if progress.inflight.is_empty() {
                        progress.inflight_since = self.now;
                        // With pulses, heartbeats only reveal lost messages. None is needed until this one is overdue.
                        if let Contact::Pulses(_) = progress.contact {
                            progress.heartbeat_sent = self.now;
                        }
                    }
                    progress.inflight.push_back(to);
                    progress.delays.on_sent(self.now, to);
                    last_sent = to;
                    sent = true;
                }
                if let Some(window) = progress.window.as_mut().filter(|_| sent) {
                    window.sent(self.now, last_sent, || self.log.bytes(progress.matched, last_sent));
                }
            }
            ProgressState::Probe { sent: true } | ProgressState::Behind => {}
        }
        // A peer with appends in flight needs no separate commit update, because it gets one after its acknowledgement.
        let is_idle = progress.mode == ProgressState::Replicate && progress.inflight.is_empty();
        let has_commit_update = is_idle && progress.commit_sent < self.commit;
        if !sent && (heartbeat_due || has_commit_update) {
            let at = self.heartbeat_prev_index(progress);
            send(self.append(progress, to_boot, at, at, !heartbeat_due));
            last_sent = at;
            sent = true;
        }
        // The peer can commit only up to the last index of the message, so the commit index counts as sent only that
        // far.
        if sent && progress.mode == ProgressState::Replicate {
            progress.commit_sent = progress.commit_sent.max(self.commit.min(last_sent));
        }
    }

    /// Sends a heartbeat to a peer with a full disk. Such a peer accepts only no-op and configuration entries, but the
    /// core does not track the types of old entries. The heartbeat therefore carries the next entries if they are
    /// small, and the peer keeps those that it can accept.
    fn send_to_full_peer(&self, progress: &mut Progress, to_boot: BootId, mut send: impl FnMut(Message)) {
        let first = progress.next;
        let is_small = || self.log.bytes(first.prev(), first) <= u64::from(FULL_DISK_APPEND_BYTES_MAX);
        let to = if progress.mode != ProgressState::Behind && first <= self.log.last().index && is_small() {
            self.log.batch(first, FULL_DISK_APPEND_BYTES_MAX, FULL_DISK_APPEND_ENTRIES_MAX)
        } else {
            first.prev()
        };
        send(self.append(progress, to_boot, first.prev(), to, false));
        progress.commit_sent = progress.commit_sent.max(self.commit.min(to));
    }

    /// Returns whether another append may be sent. One append may be in transit while the previous one is fsynced, and
    /// more may follow if enough unsent bytes have accumulated. The appends in flight are limited by count and by the
    /// byte window, although a single entry may exceed that window.
    fn may_send_more(&self, progress: &Progress) -> bool {
        let (last, inflight_count) = (self.log.last().index, progress.inflight.len());
        if progress.next > last || inflight_count == 0 {
            return progress.next <= last;
        }
        // Cached entries would overtake those that are read from disk, and the peer would reject them.
        if progress.next >= self.first_cached && progress.matched < progress.last_uncached {
            return false;
        }
        let (limits, pipeline) = (progress.limits(), progress.pipeline);
        let inflight_bytes = self.log.bytes(progress.matched, progress.next.prev());
        let unsent_bytes = self.log.bytes(progress.next.prev(), last);
        let min_batch_bytes = limits.append_bytes.min(u64::from(self.options.append_bytes_max / 4));
        let is_worth_it = inflight_count < pipeline.small_appends || unsent_bytes >= min_batch_bytes;
        let window = limits.window_bytes.min(pipeline.bytes).min(u64::from(self.options.window_bytes));
        is_worth_it && inflight_count < pipeline.appends && inflight_bytes < window && !self.is_oversized(progress)
    }

    /// Returns whether the next entry is larger than the adaptive send window. The caller may send such an entry on a
    /// separate connection for large transfers, so the entry gets an append of its own.
    fn is_oversized(&self, progress: &Progress) -> bool {
        self.log.bytes(progress.next.prev(), progress.next) > progress.limits().window_bytes
    }

    fn end_of_batch(&self, progress: &Progress) -> LogIndex {
        if progress.next > self.log.last().index {
            return progress.next.prev();
        }
        let adaptive = u32::try_from(progress.limits().append_bytes).unwrap_or(u32::MAX);
        self.log.batch(progress.next, self.options.append_bytes_max.min(adaptive), self.options.append_entries_max)
    }

    /// Returns the `prev` index for a heartbeat. In `Replicate` mode, this is normally the last entry sent, so that the
    /// response reveals lost appends.
    ///
    /// While a batch may still be in transit, returns the match index instead. Large batches use a separate connection,
    /// so the heartbeat could overtake the batch, be rejected, and cause a retransmission.
    fn heartbeat_prev_index(&self, progress: &Progress) -> LogIndex {
        if progress.mode == ProgressState::Replicate && !progress.inflight.is_empty() {
            let inflight_bytes = self.log.bytes(progress.matched, progress.next.prev());
            let transfer = progress.window.as_ref().map(|window| window.transfer_timeout(inflight_bytes));
            if self.now.since(progress.inflight_since)
                < self.options.election_timeout_min.max(transfer.unwrap_or_default())
            {
                return progress.matched;
            }
        }
        progress.next.prev()
    }

    fn append(&self, progress: &Progress, to_boot: BootId, from: LogIndex, to: LogIndex, quiet: bool) -> Message {
        let at = |index| self.log.position(index).unwrap_or_else(|| self.log.start());
        let prev: Position = at(from);
        let last = at(to);
        let body = Body::Append { prev, last, commit: self.commit, round: self.round, quiet };
        let fence = Fence { admitted: progress.admitted, from_boot: self.boot, to_boot };
        Message { term: self.term, fence, body }
    }
}
