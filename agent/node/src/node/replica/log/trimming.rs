//! Decides when to delete old segments from the local disk: once their records are no longer readable and this agent
//! does not need them.
//!
//! Each member trims its own disk independently, following the first readable offset, which is the same on all members.
//! A compacted shard is also trimmed up to the marker of its base.

use super::holders::{holders, is_overridden};
use crate::machine::retention::{RetentionState, TrimPoint};
use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::{Level, StorageOutput};
use quorate_protocol::retention::HolderKind;
use quorate_raft::wal::Start;
use quorate_raft::{Input, LogIndex, Mono, NodeId, Now, mutant};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long entries are retained for a lagging member that makes no progress.
const STALLED_MEMBER_TIMEOUT: Duration = Duration::from_mins(10);
/// How long the leader pauses trimming after it finds that a member needs entries that are already trimmed. That member
/// restarts with an empty log, and would be behind again if the log's start moved in the meantime.
const RESTART_GRACE: Duration = Duration::from_secs(30);
/// The maximum number of trim points (positions at which the log can be trimmed) that wait until this disk is ready to
/// be trimmed. While the queue is full, newer trim points are not added.
const WAITING_MAX: usize = 256;

#[derive(Debug)]
pub(crate) struct Trimming {
    /// The last entry that was trimmed from this disk.
    start: Start,
    /// Recent trim points (positions at which the log can be trimmed) that this disk has not used yet, oldest first.
    /// Trimming to a point requires two later checkpoints on this disk. By then the replicated state has often dropped
    /// the point, so it is remembered here. Each comes with the entry that those checkpoints must include.
    waiting: Vec<(Start, LogIndex)>,
    /// The match index of each member, with the time at which it last changed.
    member_progress: BTreeMap<NodeId, (LogIndex, Mono)>,
    /// The members that were found to be behind the start of this log, with the time of detection.
    restarting: BTreeMap<NodeId, Mono>,
    /// The first readable offset as announced by the leader. Used if this disk is too full to receive the log entry
    /// that sets that offset.
    announced_first: u64,
    /// Whether a member that lacks entries limited the last attempt to trim.
    waits_for_member: bool,
}

impl Trimming {
    pub(super) fn waits_for_member(&self) -> bool {
        self.waits_for_member
    }

    /// Creates the state for a log that starts after the entry `start`.
    pub(crate) fn new(start: Start) -> Self {
        Self {
            start,
            waiting: Vec::new(),
            member_progress: BTreeMap::new(),
            restarting: BTreeMap::new(),
            announced_first: 0,
            waits_for_member: false,
        }
    }

    /// Returns the last entry that was trimmed from this disk.
    pub(crate) fn last_trimmed(&self) -> LogIndex {
        self.start.position.index
    }

    pub(super) fn start(&self) -> Start {
        self.start
    }

    /// Returns whether a trim point and the checkpoints in `saved` allow a trim after the entry `last`.
    pub(super) fn is_possible_after(&self, cx: &Context, last: LogIndex, saved: &[LogIndex]) -> bool {
        let [.., older, _] = *saved else { return false };
        self.starts(cx, older).any(|start| (last..older).contains(&start.position.index))
    }

    /// Returns the starts that keep all readable records, if the checkpoint at `checkpoint_index` is used.
    fn starts(&self, cx: &Context, checkpoint_index: LogIndex) -> impl Iterator<Item = Start> {
        let first = self.first_offset(cx);
        let known = cx.state.keep.places().take_while(move |point| first > 0 && point.next_offset <= first);
        let waiting = self.waiting.iter().filter(move |(_, included)| *included <= checkpoint_index);
        known.map(TrimPoint::start).chain(waiting.map(|(start, _)| *start))
    }

    /// Returns the first offset that readers of this agent may request.
    pub(crate) fn first_offset(&self, cx: &Context) -> u64 {
        cx.state.keep.first().max(self.announced_first)
    }

    /// Handles the leader's announcement of a trim point, a position at which the log can be trimmed. An agent normally
    /// learns of a trim from a log entry. With a full disk, the agent may have no space for the entries before that
    /// one, so it adopts the announced trim point directly.
    pub(crate) fn announced(&mut self, cx: &Context, node: NodeId, trim_point: &TrimPoint) {
        // In a compacted shard, the records before that point may live on in a base.
        let is_first = !cx.is_compacted() || mutant!(FullFollowerSkipsBase);
        if cx.raft.leader().is_some_and(|leader| leader == node) && cx.disk.is_low() && is_first {
            self.announced_first = self.announced_first.max(trim_point.next_offset.min(cx.state.log.next_offset()));
        }
    }

    /// Trims the local log as far as is safe. `saved` lists the checkpoints on disk in ascending order.
    /// `trimmed_by_peer` is the index up to which peers have trimmed entries that this disk cannot read.
    pub(crate) fn tick(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        saved: &[LogIndex],
        trimmed_by_peer: Option<LogIndex>,
    ) {
        let first = self.first_offset(cx);
        if first == 0 && cx.state.keep.base().is_none() {
            // Do not trim until the first record is deleted. A log that still has all its records then also keeps its
            // bootstrap entry.
            return;
        }
        self.remember(&cx.state.keep);
        // Normally, trim only up to the older of the two checkpoints, so that nothing is lost if the newer one is
        // corrupt. Trim up to the newer one in two cases. The first is to discard damaged entries that cannot be
        // repaired. The second is a follower with a full disk, which may never receive the entry that triggers another
        // checkpoint.
        let is_urgent =
            trimmed_by_peer.is_some() || cx.disk.is_low() && cx.raft.leader().is_some_and(|leader| leader != host.me);
        let checkpoint_index = match *saved {
            [.., newest] if is_urgent => newest,
            [.., older, _] => older,
            _ if mutant!(TrimAheadOfCheckpoint) => cx.applied.index,
            _ => return,
        };
        // A nearly full disk overrides the members that lag, because they can get a snapshot instead.
        let waits = !is_overridden(cx, now, HolderKind::Member);
        let member_trim_limit = if waits { self.member_trim_limit(host, cx, now) } else { LogIndex(u64::MAX) };
        self.waits_for_member = member_trim_limit < checkpoint_index;
        let durable = cx.raft.durable().min(cx.raft.committed());
        let can_trim_to = |last_trimmed: LogIndex| {
            last_trimmed < checkpoint_index && last_trimmed <= member_trim_limit && last_trimmed <= durable
        };
        // This or the next leader must still read the deleted entries that no report covers.
        let can_wait = waits && !is_urgent && cx.leading.no_space_since.is_none();
        let needed = cx.state.keep.deletions.unreported.filter(|_| can_wait).unwrap_or(u64::MAX);
        let all = self.starts(cx, checkpoint_index);
        let all = all.filter(|start| start.next_offset <= needed && can_trim_to(start.position.index));
        let Some(start) =
            all.max_by_key(|start| start.position.index).filter(|s| s.position.index > self.last_trimmed())
        else {
            return;
        };
        if !waits {
            for holder in holders(host, cx).iter().filter(|holder| holder.kind == HolderKind::Member) {
                cx.note(
                    Level::Warn,
                    format!("the disk is nearly full, so old entries are deleted although {holder} needs them"),
                );
            }
        }
        self.trim(cx, now, start, checkpoint_index);
    }

    /// Deletes the entries up to `start`. After a restart, the checkpoint at `checkpoint_index` replaces them.
    fn trim(&mut self, cx: &mut Context, now: Now, start: Start, checkpoint_index: LogIndex) {
        let last_trimmed = start.position.index;
        assert!(last_trimmed > self.last_trimmed(), "the log would start at a deleted entry");
        assert!(last_trimmed < checkpoint_index, "no checkpoint covers the entries that would be deleted");
        // Raft ignores a trim beyond these, and would then ask the disk for deleted entries.
        assert!(last_trimmed <= cx.raft.committed(), "uncommitted entries would be deleted");
        assert!(last_trimmed <= cx.raft.durable(), "the log would start after its durable end");
        self.start = start;
        self.waiting.retain(|(later, _)| later.position.index > last_trimmed);
        cx.raft.handle(now, Input::Compact { after: last_trimmed });
        cx.emit_storage(StorageOutput::Trim(start));
    }

    fn remember(&mut self, retention: &RetentionState) {
        let newest = self.waiting.last().map_or(self.last_trimmed(), |(start, _)| start.position.index);
        let Some(point) = retention.disk_start().filter(|point| point.before.index > newest) else { return };
        if self.waiting.len() < WAITING_MAX {
            self.waiting.push((point.start(), retention.base().map_or(point.index(), |base| base.sealed_at)));
        }
    }

    /// Returns the highest index up to which this leader can trim without deleting entries that a member still needs in
    /// order to catch up.
    fn member_trim_limit(&mut self, host: &Host, cx: &Context, now: Now) -> LogIndex {
        if !cx.raft.is_leader() {
            self.member_progress.clear();
            self.restarting.clear();
            return LogIndex(u64::MAX);
        }
        let behind: Vec<NodeId> = cx.raft.behind().collect();
        let peers = cx.raft.status().peers;
        self.restarting.retain(|node, _| peers.get(node).is_some_and(|peer| !peer.replicating));
        for node in behind.iter().filter(|node| host.peers.is_up(**node)) {
            self.restarting.entry(*node).or_insert(now.mono);
        }
        if self.restarting.values().any(|since| now.mono.since(*since) < RESTART_GRACE) {
            return self.last_trimmed();
        }
        // Do not wait for a member with a full disk. Such a member makes no progress until the leader has trimmed past
        // that member's last entry, which makes the member reset its own log.
        self.member_progress.retain(|node, _| peers.get(node).is_some_and(|peer| !peer.full));
        for (node, peer) in peers.iter().filter(|(node, peer)| !behind.contains(node) && !peer.full) {
            let known = self.member_progress.entry(*node).or_insert((peer.matched, now.mono));
            if known.0 != peer.matched {
                *known = (peer.matched, now.mono);
            }
        }
        let waits = |(node, (_, since)): &(&NodeId, &(LogIndex, Mono))| {
            !behind.contains(node) && host.peers.is_up(**node) && now.mono.since(*since) < STALLED_MEMBER_TIMEOUT
        };
        // A fully caught-up member does not limit trimming, because its match index advances with the log.
        let matched = self.member_progress.iter().filter(waits).map(|(_, (matched, _))| *matched);
        matched.min().unwrap_or(LogIndex(u64::MAX))
    }
}
