//! Applies committed entries to the state machines, in order and in bounded slices, so that a long backlog never delays
//! heartbeats.
//!
//! The leader validates records before it appends them. If a state machine rejects one here, this node has diverged
//! from the leader and stops applying.

use super::tail_cache::TailCache;
use crate::node::context::{Context, ReplicaSignal};
use crate::node::host::Host;
use crate::node::io::{FetchFor, Level, StorageOutput};
use quorate_protocol::record::kv_codec::is_kv_batch;
use quorate_raft::wal::{ENTRY_HEADER_BYTES, Entry, EntryKind};
use quorate_raft::{LogIndex, Mono, Now, mutant};
use std::collections::VecDeque;
use std::time::Duration;

/// The number of entries applied before the node handles inputs again, which takes about a millisecond.
const SLICE_ENTRIES: usize = 512;
/// A slice also ends after this many records of the key-value store, which each take about a microsecond.
const SLICE_KEY_RECORDS: u32 = 4_096;
/// The maximum size of one disk read while catching up.
const FETCH_BYTES: usize = 1 << 20;
/// The delay before retrying a failed read of an entry.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The state for reading committed entries and applying them.
#[derive(Debug, Default)]
pub(crate) struct Apply {
    /// The entries prefetched from disk, in log order.
    prefetched: VecDeque<Entry>,
    prefetched_bytes: usize,
    fetching: Option<u64>,
    has_more: bool,
    /// The earliest time at which to retry after the next entry could not be read.
    retry_at: Mono,
    read_error: Option<String>,
}

impl Apply {
    /// Returns whether more entries can be applied immediately.
    pub(crate) fn has_more(&self) -> bool {
        self.has_more
    }

    /// Returns the read error that currently blocks applying, if any.
    pub(crate) fn read_error(&self) -> Option<&str> {
        self.read_error.as_deref()
    }

    /// Allows an immediate retry, because an unreadable entry may now be readable.
    pub(crate) fn retry_now(&mut self) {
        self.retry_at = Mono(0);
    }

    fn read_to(&self) -> Option<LogIndex> {
        self.prefetched.back().map(|entry| entry.header().index)
    }

    /// Applies a bounded number of committed entries, and calls `applied` after each one.
    pub(crate) fn apply_slice(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        tail: &mut TailCache,
        mut applied: impl FnMut(&mut Context, &Entry),
    ) {
        self.has_more = false;
        let before = cx.applied.index;
        let (mut control, mut key_records) = (false, 0);
        for _ in 0..SLICE_ENTRIES {
            let next = cx.applied.index.next();
            let end = if mutant!(ApplyUncommitted) { cx.raft.last().index } else { cx.raft.committed() };
            if next > end || cx.applied.halted.is_some() || cx.applied.lacks_state {
                break;
            }
            let Some(entry) = self.next_entry(cx, now, tail, next) else { break };
            if let Err(why) = apply(host, cx, &entry) {
                let text = match cx.why_too_old(host) {
                    Some(why) => format!("{why}; this agent stops applying the log at entry {next}"),
                    None => format!(
                        "entry {next} contradicts the state of this agent: {why}; this agent stops applying the log"
                    ),
                };
                cx.applied.halted = Some(text.clone());
                cx.note(Level::Error, text);
                break;
            }
            (cx.applied.index, cx.applied.term) = (next, entry.header().term);
            applied(cx, &entry);
            control |= entry.header().kind != EntryKind::Normal || entry.header().count == 0;
            if is_kv_batch(&entry.bytes()[ENTRY_HEADER_BYTES..]) {
                key_records += entry.header().count;
                if key_records >= SLICE_KEY_RECORDS {
                    break;
                }
            }
        }
        self.has_more = cx.applied.index < cx.raft.committed()
            && cx.applied.halted.is_none()
            && !cx.applied.lacks_state
            && (self.fetching.is_none() || !self.prefetched.is_empty())
            && now.mono >= self.retry_at;
        self.read_ahead(cx, tail);
        if cx.applied.index != before {
            tail.trim(cx.raft.durable().min(cx.applied.index));
            cx.signal(ReplicaSignal::Applied { control });
        }
    }

    fn next_entry(&mut self, cx: &mut Context, now: Now, tail: &TailCache, next: LogIndex) -> Option<Entry> {
        if let Some(entry) = tail.get(next) {
            return Some(entry.clone());
        }
        while let Some(entry) = self.prefetched.pop_front() {
            self.prefetched_bytes -= entry.bytes().len();
            if entry.header().index == next {
                return Some(entry);
            }
        }
        if self.fetching.is_none() && now.mono >= self.retry_at {
            self.fetch(cx, next);
        }
        None
    }

    fn fetch(&mut self, cx: &mut Context, from: LogIndex) {
        let token = cx.token();
        self.fetching = Some(token);
        let to = cx.raft.committed();
        cx.emit_storage(StorageOutput::Fetch { token, from, to, bytes_max: FETCH_BYTES, whom: FetchFor::Itself });
    }

    /// Prefetches the next chunk of the log while the current one is applied. At most two chunks are in memory.
    fn read_ahead(&mut self, cx: &mut Context, tail: &TailCache) {
        let Some(next) = self.read_to().map(LogIndex::next) else { return };
        let is_wanted = next <= cx.raft.committed() && tail.get(next).is_none();
        if is_wanted && self.fetching.is_none() && self.prefetched_bytes < FETCH_BYTES {
            self.fetch(cx, next);
        }
    }

    /// Handles the result of a prefetch. Returns whether there are entries to apply.
    pub(crate) fn fetched(
        &mut self,
        cx: &Context,
        now: Now,
        tail: &TailCache,
        token: u64,
        entries: Vec<Entry>,
    ) -> bool {
        if self.fetching != Some(token) {
            return false;
        }
        self.fetching = None;
        // Accept only contiguous entries that are committed and whose term matches the Raft core's.
        let committed = cx.raft.committed();
        let is_committed =
            |e: &Entry| e.header().index <= committed && cx.raft.term_at(e.header().index) == Some(e.header().term);
        let mut expected = self.read_to().unwrap_or(cx.applied.index).next();
        for entry in entries.into_iter().take_while(is_committed) {
            if entry.header().index == expected {
                expected = expected.next();
                self.prefetched_bytes += entry.bytes().len();
                self.prefetched.push_back(entry);
            }
        }
        let next = cx.applied.index.next();
        if self.prefetched.is_empty() && tail.get(next).is_none() {
            self.retry_at = now.mono.after(RETRY_AFTER);
            self.read_error = Some(format!(
                "entry {next} is committed, but cannot be read from the disk; see the log output of this agent"
            ));
            return false;
        }
        self.read_error = None;
        true
    }
}

fn apply(host: &Host, cx: &mut Context, entry: &Entry) -> Result<(), String> {
    let header = entry.header();
    cx.boots.apply_entry(cx.log_id, entry);
    let results = cx.state.apply_with_results(entry)?;
    if !results.is_empty() && cx.raft.is_leader() {
        cx.applied.results.extend(results.into_iter().map(|result| (header.position(), result)));
    }
    match header.kind {
        EntryKind::Normal => {
            cx.applied.lamport = cx.applied.lamport.max(header.lamport);
            cx.lease_clock.advance_to(if header.count == 0 {
                cx.state.keep.running_us()
            } else {
                cx.state.once.lease_clock_us().max(cx.state.keys.clock_us())
            });
        }
        EntryKind::Founding => cx.read_log_options(entry),
        EntryKind::Registry => cx.why_too_old(host).map_or(Ok(()), Err)?,
        // A configuration entry may be a checkpoint marker, at which all members save a checkpoint. A marker carries a
        // newer value of the clock on which leases expire. Other configuration entries leave that clock unchanged.
        EntryKind::Configuration => cx.lease_clock.advance_to(cx.state.keep.running_us()),
        EntryKind::Noop => {}
    }
    Ok(())
}
