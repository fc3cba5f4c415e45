//! Repairs unreadable entries in the local log with copies from another member, which need not be the leader.
//!
//! The source is not trusted. The log accepts a range only if it links to the readable entries on both sides by term,
//! checksum and chain hash. No commit index is needed, so a cluster whose members are each damaged at different
//! positions repairs itself before it has a leader.
//!
//! One range is repaired at a time, in sequential chunks from one member. The next chunk is requested while the
//! previous one is written. Members are tried in turn, the leader last, because all commits pass through it. If all
//! fail, the repair retries with backoff, or immediately when a missing member connects. If the connection drops,
//! another member continues. After a restart, the range (at most one segment) starts over.

use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::{Class, Level, Offence, RepairFailed, StorageOutput};
use crate::node::message::{LogMessage, RepairResponse};
use crate::node::options::configuration_of;
use quorate_primitives::Backoff;
use quorate_protocol::api::DamagedEntries;
use quorate_protocol::diagnosis::Cause;
use quorate_raft::wal::{DamagedRange, Entry, Repaired};
use quorate_raft::{Input, LogIndex, Mono, NodeId, Now, Run};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The next chunk of a repair is requested only while at most this many received chunks are still being written to
/// disk.
const CHUNKS_WRITING_MAX: usize = 1;
/// How long to wait for a repair chunk before trying another member. This allows for a read from a busy disk and for
/// sending a megabyte over a slow link.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The backoff after all members failed to supply a range, and the shorter one if
/// some member failed only temporarily.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
const TRANSIENT_RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
/// The delay before retrying a repair that failed for lack of disk space.
const NO_SPACE_RETRY_DELAY: Duration = Duration::from_secs(5);
/// The maximum number of control entries (such as Raft configurations and member registrations) buffered during a
/// repair. No segment has more in normal use.
const CONTROL_MAX: usize = 65_536;
/// The maximum number of term changes in a repaired range, equivalent to one election per second for ten days.
const RUNS_MAX: usize = 1 << 20;
/// The maximum number of damaged ranges that `status` lists individually.
const LISTED_RANGES_MAX: usize = 32;

/// The state for repairing the damaged ranges of the local log.
#[derive(Debug, Default)]
pub(crate) struct Repair {
    /// All known damaged ranges, in ascending order.
    damaged: Vec<DamagedRange>,
    /// A newer list of damaged ranges that no longer includes the range under repair. The list is held back until the
    /// disk has reported the repair's result, because the node must first process the repaired entries.
    deferred_ranges: Option<Vec<DamagedRange>>,
    current: Option<ActiveRepair>,
    /// The members that failed to supply the current range.
    failed: BTreeMap<NodeId, SourceFailure>,
    /// The position in `damaged` of the range to repair next, modulo the number of ranges.
    range_cursor: usize,
    /// The ranges that no member can supply, by first index.
    lost: BTreeSet<LogIndex>,
    /// The ranges that a majority of voters, including this node, cannot read.
    damaged_on_majority: BTreeSet<LogIndex>,
    /// The index up to which a peer has already trimmed log entries that are unreadable on this node.
    trimmed_by_peer: Option<LogIndex>,
    is_irreparable: bool,
    rounds: u32,
    /// Whether a member failed only temporarily during this pass over the damaged ranges. That member may still be able
    /// to supply a range.
    had_transient_failure: bool,
    not_before: Mono,
    no_space: Option<String>,
    repaired_entries: u64,
    repaired_bytes: u64,
}

/// The reason why a member failed to supply a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SourceFailure {
    /// The member does not have the entries and never will.
    Permanent,
    /// The member timed out, was busy or disconnected.
    Transient,
    /// The member's entries failed validation.
    Invalid,
}

/// The progress of the range that is being repaired.
#[derive(Debug)]
struct ActiveRepair {
    first: LogIndex,
    last: LogIndex,
    /// The index of the next entry to request.
    next: LogIndex,
    source: NodeId,
    /// The id used for all requests and writes of this range.
    id: u64,
    /// The time of the outstanding chunk request, if any.
    requested_at: Option<Mono>,
    /// The number of chunks that are being written to disk.
    writing: usize,
    /// All members that have supplied a chunk.
    sources: BTreeSet<NodeId>,
    entries: u64,
    bytes: u64,
    /// The control entries in the repaired range, such as Raft configurations. The node normally processes these at
    /// startup, but they were unreadable then. They are processed when the repair completes instead.
    control: Vec<Entry>,
    /// The runs of entries with the same term in the range.
    runs: Vec<Run>,
}

impl ActiveRepair {
    fn new(range: &DamagedRange, source: NodeId, id: u64) -> Self {
        let (first, last) = (range.first, range.last);
        let (sources, control, runs) = (BTreeSet::new(), Vec::new(), Vec::new());
        Self {
            first,
            last,
            next: first,
            source,
            id,
            requested_at: None,
            writing: 0,
            sources,
            entries: 0,
            bytes: 0,
            control,
            runs,
        }
    }

    /// Records a chunk of entries received from the member `from`. If the repair restarted from an earlier entry, the
    /// terms recorded from that entry on are replaced with those of the new chunk.
    fn record_chunk(&mut self, from: NodeId, entries: &[Entry]) {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return };
        self.next = last.header().index.next();
        self.sources.insert(from);
        self.entries += entries.len() as u64;
        self.bytes += entries.iter().map(|e| e.bytes().len() as u64).sum::<u64>();
        let capacity = CONTROL_MAX.saturating_sub(self.control.len());
        self.control.extend(entries.iter().filter(|e| e.header().kind.is_remembered()).take(capacity).cloned());
        self.runs.retain(|run| run.first < first.header().index);
        for header in entries.iter().map(Entry::header) {
            if self.runs.last().is_none_or(|run| run.term != header.term) {
                self.runs.push(Run { first: header.index, term: header.term });
            }
        }
    }
}

impl Repair {
    pub(super) fn is_active(&self) -> bool {
        self.current.is_some()
    }

    pub(super) fn has_damage(&self) -> bool {
        !self.damaged.is_empty()
    }

    /// Returns whether the log is damaged and other members may be able to supply the entries.
    pub(crate) fn is_reparable(&self) -> bool {
        !self.damaged.is_empty() && !self.is_irreparable
    }

    /// Returns the first few ranges that no member can supply.
    pub(crate) fn lost(&self) -> Vec<(LogIndex, LogIndex)> {
        let lost = self.damaged.iter().filter(|range| self.lost.contains(&range.first));
        lost.take(LISTED_RANGES_MAX).map(|range| (range.first, range.last)).collect()
    }

    /// If other members have already trimmed entries that are unreadable here, returns the index up to which they
    /// trimmed. Those entries no longer need repair.
    pub(crate) fn trimmed_by_peer(&self) -> Option<LogIndex> {
        self.trimmed_by_peer.filter(|_| !self.damaged.is_empty())
    }

    /// Returns the number of entries and bytes repaired since the process started.
    pub(crate) fn repaired(&self) -> (u64, u64) {
        (self.repaired_entries, self.repaired_bytes)
    }

    /// Returns the first few damaged ranges for operators, and the total number of ranges.
    pub(crate) fn status(&self) -> (Vec<DamagedEntries>, usize) {
        let named = self.damaged.iter().take(LISTED_RANGES_MAX).map(|range| DamagedEntries {
            file: range.file.clone(),
            at: range.at,
            what: range.what.clone(),
            first: range.first.0,
            last: range.last.0,
            lost: self.lost.contains(&range.first),
        });
        (named.collect(), self.damaged.len())
    }

    /// Returns whether any entry from `first` to `last` is damaged locally.
    pub(crate) fn overlaps_damage(&self, first: LogIndex, last: LogIndex) -> bool {
        self.damaged.iter().any(|range| range.first <= last && first <= range.last)
    }

    /// Replaces the list of damaged ranges with the latest report from the disk.
    pub(crate) fn update_damage(&mut self, cx: &mut Context, now: Now, ranges: Vec<DamagedRange>) {
        let is_awaited =
            |current: &ActiveRepair| current.writing > 0 && ranges.iter().all(|r| r.first != current.first);
        if self.current.as_ref().is_some_and(is_awaited) {
            self.deferred_ranges = Some(ranges);
            return;
        }
        let before = std::mem::replace(&mut self.damaged, ranges);
        if self.damaged == before {
            return;
        }
        if let Some(current) = &mut self.current
            && let Some(range) = self.damaged.iter().find(|range| range.first == current.first)
        {
            // Extend the active repair if adjacent damage was merged into its range.
            current.last = range.last;
        }
        let is_known = |range: &&DamagedRange| before.iter().any(|b| b.first <= range.first && range.last <= b.last);
        for DamagedRange { file, at, what, first, last } in
            self.damaged.iter().filter(|r| !is_known(r)).take(LISTED_RANGES_MAX)
        {
            let text = format!(
                "entries {first} to {last} cannot be read: {file} is damaged at byte {at}: {what}; this agent gets them from the other members, and does not lead until it has them"
            );
            cx.note(Level::Error, text);
        }
        // Stop treating a range as lost if its bounds have changed, because some member may be able to supply the new
        // range.
        let is_same = |range: &&DamagedRange| before.iter().any(|b| (b.first, b.last) == (range.first, range.last));
        let same: BTreeSet<LogIndex> = self.damaged.iter().filter(is_same).map(|range| range.first).collect();
        self.lost.retain(|first| same.contains(first));
        self.damaged_on_majority.retain(|first| same.contains(first));
        if self.damaged.is_empty() {
            cx.note(Level::Info, "all entries of this log can be read again");
            self.no_space = None;
        }
        let unreadable = self.damaged.iter().map(|range| (range.first, range.last)).collect();
        cx.raft.handle(now, Input::Damaged(unreadable));
        self.update_irreparable(cx, now);
        cx.request_tick(now);
    }

    /// Runs one tick of the repair: times out the current request, and requests the next chunk or starts on the next
    /// damaged range.
    pub(crate) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now) {
        if let Some(current) = &self.current {
            let is_still_damaged = self.damaged.iter().any(|range| range.first == current.first);
            if !is_still_damaged && current.writing == 0 {
                // The range was truncated or has become readable again.
                self.current = None;
            } else if current.requested_at.is_some_and(|at| now.mono.since(at) >= RESPONSE_TIMEOUT) {
                self.skip_source(host, cx, SourceFailure::Transient);
            }
        }
        if self.current.is_some() {
            return self.request_next_chunk(cx, now);
        }
        if self.damaged.is_empty() || now.mono < self.not_before {
            return;
        }
        let range = &self.damaged[self.range_cursor % self.damaged.len()];
        match self.next_source(host, cx) {
            Some(source) => {
                self.current = Some(ActiveRepair::new(range, source, cx.token()));
                self.request_next_chunk(cx, now);
            }
            None => {
                let (first, last) = (range.first, range.last);
                self.all_failed(host, cx, now, first, last);
            }
        }
    }

    fn next_source(&self, host: &Host, cx: &Context) -> Option<NodeId> {
        let leader = cx.leader(host).filter(|leader| *leader != host.me);
        let others = members(host, cx).into_iter().filter(|node| Some(*node) != leader);
        others.chain(leader).find(|node| host.peers.is_up(*node) && !self.failed.contains_key(node))
    }

    /// Handles a range that no connected member could supply. Moves on to the next range and retries this one later.
    fn all_failed(&mut self, host: &Host, cx: &mut Context, now: Now, first: LogIndex, last: LogIndex) {
        let members = members(host, cx);
        let has_none = |node: &NodeId| self.failed.get(node) == Some(&SourceFailure::Permanent);
        let is_lost = !members.is_empty() && members.iter().all(has_none);
        let is_majority_damaged =
            cx.raft.configuration().is_true_of_a_quorum(|node: NodeId| node == host.me || has_none(&node));
        if is_majority_damaged {
            self.damaged_on_majority.insert(first);
        } else {
            self.damaged_on_majority.remove(&first);
        }
        if is_lost && self.lost.insert(first) {
            let text = format!(
                "entries {first} to {last} are lost: no member can read them; all other entries stay readable; restore a member from a backup, or discard the lost entries with `quorate recover`"
            );
            cx.note(Level::Error, text);
        }
        self.update_irreparable(cx, now);
        self.had_transient_failure |= self.failed.values().any(|why| *why == SourceFailure::Transient);
        self.failed.clear();
        self.range_cursor = self.range_cursor.wrapping_add(1);
        if self.range_cursor.is_multiple_of(self.damaged.len().max(1)) {
            let had_transient_failure = std::mem::take(&mut self.had_transient_failure);
            let wait = if had_transient_failure { TRANSIENT_RETRY } else { RETRY }.after(self.rounds);
            self.rounds = self.rounds.saturating_add(1);
            self.not_before = now.mono.after(wait);
        }
    }

    /// Resets the backoff when a member connects, because it may have the entries that the others lack.
    pub(crate) fn peer_up(&mut self, host: &Host, cx: &Context, now: Now, node: NodeId) {
        if !self.damaged.is_empty() && members(host, cx).contains(&node) {
            let pause = if self.no_space.is_some() { NO_SPACE_RETRY_DELAY } else { Duration::ZERO };
            self.rounds = 0;
            self.not_before = self.not_before.min(now.mono.after(pause));
        }
    }

    /// Informs the Raft core whether the damage is irreparable, meaning that a majority of voters cannot read the
    /// damaged entries. In that case another leader would be no better than this node.
    fn update_irreparable(&mut self, cx: &mut Context, now: Now) {
        let is_majority_damaged = |range: &DamagedRange| self.damaged_on_majority.contains(&range.first);
        let is_irreparable = !self.damaged.is_empty() && self.damaged.iter().all(is_majority_damaged);
        if std::mem::replace(&mut self.is_irreparable, is_irreparable) != is_irreparable {
            cx.raft.handle(now, Input::Irreparable(is_irreparable));
        }
    }

    /// Marks the current source as failed. Another member, if there is one, continues from the same position.
    fn skip_source(&mut self, host: &Host, cx: &Context, why: SourceFailure) {
        let Some(current) = &self.current else { return };
        self.failed.insert(current.source, why);
        let source = self.next_source(host, cx);
        let Some(current) = &mut self.current else { return };
        current.requested_at = None;
        match source {
            Some(source) => current.source = source,
            None => self.current = None,
        }
    }

    fn request_next_chunk(&mut self, cx: &mut Context, now: Now) {
        let Some(seed) = cx.log_seed() else { return };
        let Some(current) = &mut self.current else { return };
        if current.requested_at.is_some() || current.writing > CHUNKS_WRITING_MAX || current.next > current.last {
            return;
        }
        current.requested_at = Some(now.mono);
        let request = LogMessage::RepairRequest { id: current.id, seed, first: current.next, last: current.last };
        cx.send_to_replica(current.source, Class::Bulk, request);
    }

    /// Switches to another source if the member with the outstanding request has disconnected.
    pub(crate) fn peer_lost(&mut self, host: &Host, cx: &Context, node: NodeId) {
        if self.current.as_ref().is_some_and(|c| c.source == node && c.requested_at.is_some()) {
            self.skip_source(host, cx, SourceFailure::Transient);
        }
    }

    /// Handles a member's response to a repair request.
    pub(crate) fn handle_response(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        node: NodeId,
        id: u64,
        response: RepairResponse,
    ) {
        let is_expected = |c: &&mut ActiveRepair| c.id == id && c.source == node && c.requested_at.is_some();
        let Some(current) = self.current.as_mut().filter(is_expected) else { return };
        let entries = match response {
            RepairResponse::Entries(entries) => entries,
            RepairResponse::Trimmed => {
                self.trimmed_by_peer = self.trimmed_by_peer.max(Some(current.last));
                self.skip_source(host, cx, SourceFailure::Transient);
                return cx.request_tick(now);
            }
            RepairResponse::Damaged | RepairResponse::Absent => {
                self.skip_source(host, cx, SourceFailure::Permanent);
                return cx.request_tick(now);
            }
            RepairResponse::Busy => {
                self.skip_source(host, cx, SourceFailure::Transient);
                return cx.request_tick(now);
            }
        };
        current.requested_at = None;
        let in_order = |pair: &[Entry]| matches!(pair, [a, b] if b.follows(a.header()).is_ok());
        let begins = entries.first().is_some_and(|entry| entry.header().index == current.next);
        let is_ours = |entry: &Entry| Some(entry.header().seed) == cx.log_seed();
        if !begins || !entries.windows(2).all(in_order) || !entries.iter().all(is_ours) {
            self.skip_source(host, cx, SourceFailure::Invalid);
            let what = "it sent other entries than this agent asked for, or entries that do not follow one another";
            return cx.cut_off(host, now, node, Offence::Malformed, what);
        }
        let last = current.last;
        let entries: Vec<Entry> = entries.into_iter().take_while(|e| e.header().index <= last).collect();
        if entries.is_empty() {
            return;
        }
        current.record_chunk(node, &entries);
        if current.runs.len() > RUNS_MAX {
            self.skip_source(host, cx, SourceFailure::Invalid);
            self.current = None;
            return cx.warn_about_peer(
                host,
                now,
                node,
                "the entries it sent for a repair have more terms than a log can have",
            );
        }
        current.writing += 1;
        cx.emit_storage(StorageOutput::Repair { id, entries });
        self.request_next_chunk(cx, now);
    }

    /// Handles the result of writing a chunk. Returns whether the range is readable again.
    pub(crate) fn written(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        id: u64,
        result: Result<Repaired, RepairFailed>,
    ) -> bool {
        let is_repaired = self.chunk_written(host, cx, now, id, result);
        if let Some(ranges) = self.deferred_ranges.take() {
            self.update_damage(cx, now, ranges);
        }
        is_repaired
    }

    fn chunk_written(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        id: u64,
        result: Result<Repaired, RepairFailed>,
    ) -> bool {
        let Some(current) = self.current.as_mut().filter(|current| current.id == id) else { return false };
        current.writing = current.writing.saturating_sub(1);
        match result {
            Ok(Repaired::Wants(next)) => {
                if current.requested_at.is_none() && current.writing == 0 {
                    current.next = next;
                }
                self.request_next_chunk(cx, now);
            }
            Ok(Repaired::Whole { first, last }) => {
                self.finish_range(host, cx, now, first, last);
                return true;
            }
            Err(RepairFailed::Unfit(why)) => {
                let sources = current.sources.clone();
                self.current = None;
                // If several members supplied the range, it is unknown whose entries were wrong. So blame a member only
                // if it supplied the whole range.
                if let (1, Some(node)) = (sources.len(), sources.first()) {
                    self.failed.insert(*node, SourceFailure::Invalid);
                    cx.warn_about_peer(
                        host,
                        now,
                        *node,
                        &format!("the entries it sent for a repair were refused: {why}"),
                    );
                }
                cx.request_tick(now);
            }
            Err(RepairFailed::NoSpace(why)) => {
                self.current = None;
                self.no_space = Some(why);
                self.not_before = now.mono.after(NO_SPACE_RETRY_DELAY);
            }
        }
        false
    }

    fn finish_range(&mut self, host: &Host, cx: &mut Context, now: Now, first: LogIndex, last: LogIndex) {
        let Some(current) = self.current.take() else { return };
        self.repaired_entries += current.entries;
        self.repaired_bytes += current.bytes;
        self.failed.clear();
        self.rounds = 0;
        self.no_space = None;
        let from: Vec<String> = current.sources.iter().map(|node| cx.name_of(host, *node)).collect();
        cx.note(Level::Info, format!("entries {first} to {last} are repaired with copies from {}", from.join(", ")));
        for entry in &current.control {
            cx.read_log_options(entry);
            cx.boots.observe_entry(cx.log_id, entry);
            if let Some(configuration) = configuration_of(entry) {
                let index = entry.header().index;
                cx.raft.handle(now, Input::Learned { index, configuration });
            }
        }
        cx.raft.handle(now, Input::Reread { runs: current.runs, last });
        cx.request_tick(now);
    }

    /// Returns the damage and repair problems to report to operators.
    pub(crate) fn problems(&self, host: &Host, cx: &Context) -> Vec<(Cause, String)> {
        let mut problems = Vec::new();
        for DamagedRange { file, at, first, last, .. } in self.damaged.iter().take(LISTED_RANGES_MAX) {
            let (cause, next) = if self.lost.contains(first) {
                let next = "no member can read them: start the members that are down, restore a backup, or discard them with `quorate recover` on one machine, as `quorate doctor` describes";
                (Cause::DamageLost, next)
            } else if members(host, cx).is_empty() {
                let next = "no other member has a copy: restore a backup, or discard them with `quorate recover`";
                (Cause::DamageLost, next)
            } else {
                (Cause::DamageRepairing, "the agent is getting them from the other members")
            };
            let text =
                format!("entries {first} to {last} cannot be read here ({file} is damaged at byte {at}); {next}");
            problems.push((cause, text));
        }
        let more = self.damaged.len().saturating_sub(LISTED_RANGES_MAX);
        if more > 0 {
            problems.push((Cause::DamageRepairing, format!("{more} more ranges of entries cannot be read here")));
        }
        if let Some(why) = &self.no_space {
            let text = format!("the repair of this log waits for free space on the disk ({why}); free some space");
            problems.push((Cause::DiskFull, text));
        }
        problems
    }
}

/// Returns all other members that should have this log. The local Raft configuration may not list this node, for
/// example because the configuration entry is unreadable. In that case, every connected agent of the same log is
/// included too.
fn members(host: &Host, cx: &Context) -> BTreeSet<NodeId> {
    let configuration = cx.raft.configuration();
    let sets = [&configuration.voters, &configuration.outgoing, &configuration.learners];
    let mut members: BTreeSet<NodeId> = sets.into_iter().flatten().copied().collect();
    if !members.contains(&host.me) {
        members.extend(host.peers.up().map(|peer| peer.node).filter(|node| !cx.is_of_another_log(host, *node)));
    }
    members.remove(&host.me);
    members
}
