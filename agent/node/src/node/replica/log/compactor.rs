//! Leads the rounds of a compacted shard: starts them, runs their [`Job`], and proposes their entries.
//!
//! The progress of a round is in the replicated state. Everything here belongs to one term, and a successor starts a new
//! job for the records that remain.

use super::round_schedule::{Due, Schedule};
use crate::compaction::{Job, JobResult};
use crate::machine::internal_command::{self, InternalCommand};
use crate::machine::round_step::{Carry, RoundStep, Size};
use crate::node::context::Context;
use crate::node::group::{Fit, Group};
use crate::node::host::Host;
use crate::node::io::{Level, StorageOutput};
use bytes::Bytes;
use quorate_protocol::compaction::Compaction;
use quorate_protocol::units;
use quorate_raft::wal::EntryHeader;
use quorate_raft::{LogIndex, Mono, Now, Term, mutant};
use std::collections::VecDeque;
use std::time::Duration;

/// The delay before a failed job is started again.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// How long a pin may delay a round before that is reported.
const PIN_GRACE: Duration = Duration::from_mins(1);
/// A shard keeps ticking if it will have work within this time, which exceeds the interval of ticks at rest.
const LOOKAHEAD_US: u64 = 100_000_000;
/// The number of entries that the job reads ahead of their proposal.
const READ_AHEAD_ENTRIES: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Compactor {
    /// The term that this replica leads.
    term: Option<Term>,
    running: Option<Running>,
    /// The proposed entries that are not applied yet, with their sizes.
    in_flight: VecDeque<(LogIndex, u64)>,
    /// The log's next offset, and the lease clock since which it has been that.
    idle_since: Option<(u64, u64)>,
    /// Why the last job has failed, and when to start another.
    failure: Option<(String, Mono)>,
    pinned_since: Option<Mono>,
    pub(super) wants_marker: bool,
    pub(super) has_work_soon: bool,
}

/// The round for which this agent has its turn.
#[derive(Debug)]
struct Running {
    marker: LogIndex,
    token: u64,
    /// `None` while a disk thread has it.
    job: Option<Box<Job>>,
    /// The live records that are not proposed yet, once the scan has ended.
    remaining: Size,
    is_skipped: bool,
    /// Whether the scan has found records to erase.
    erases: bool,
    entries: VecDeque<(Carry, Bytes)>,
}

impl Compactor {
    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Drops the work of a leadership or of a round that has ended.
    pub(super) fn tick(&mut self, cx: &Context) {
        let term = cx.raft.is_leader().then(|| cx.raft.term());
        if self.term != term {
            *self = Self { term, has_work_soon: term.is_some() && cx.is_compacted(), ..Self::default() };
        }
        let unfinished = cx.state.keep.compaction.round.as_ref().filter(|it| it.carried_until < it.boundary);
        self.running.take_if(|running| unfinished.is_none_or(|round| round.plan.marker != running.marker));
        self.failure.take_if(|_| unfinished.is_none());
        self.in_flight.retain(|(index, _)| *index > cx.applied.index);
    }

    /// Returns why this leader cannot compact, if so.
    pub(super) fn problem(&self, cx: &Context, now: Mono) -> Option<String> {
        let is_pinned = self.pinned_since.is_some_and(|since| now.since(since) >= PIN_GRACE);
        let pin =
            cx.state.pins.lowest().filter(|_| is_pinned).map(|(offset, _)| format!("a pin is at offset {offset}"));
        pin.or_else(|| Some(self.failure.as_ref()?.0.clone())).map(|why| format!("compaction has stopped: {why}"))
    }

    /// Returns the payload of the next entry that is due. Call [`proposed`](Self::proposed) once it is in the log.
    pub(super) fn next_entry(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        settings: Compaction,
    ) -> Option<Bytes> {
        self.tick(cx);
        (self.wants_marker, self.has_work_soon) = (false, true);
        // Leadership is about to move to a disk with free space.
        if cx.disk.is_low() && cx.leading.no_space.is_none() {
            return None;
        }
        if self.running.as_ref().is_some_and(|running| !running.is_skipped) {
            return self.next_carry(host, cx, now);
        }
        if !self.in_flight.is_empty() {
            return None;
        }
        let step = self.next_step(host, cx, now, settings)?;
        Some(internal_command::encode(cx.lease_clock.us(), &[InternalCommand::Round(step)]))
    }

    fn next_step(&mut self, host: &Host, cx: &mut Context, now: Now, settings: Compaction) -> Option<RoundStep> {
        if let Some(Running { marker, remaining: live, erases, .. }) = self.running {
            let is_postponed = erases && !mutant!(SkipRestartsLag);
            return Some(if is_postponed {
                RoundStep::Postpone { marker, live }
            } else {
                RoundStep::Skip { marker, live }
            });
        }
        let (next, clock_us) = (cx.state.log.next_offset(), cx.lease_clock.us());
        self.idle_since.take_if(|(offset, _)| *offset != next);
        let idle_since_us = self.idle_since.get_or_insert((next, clock_us)).1;
        let schedule = Schedule { host, cx, settings, clock_us, idle_since_us };
        let lowest_pin = cx.state.pins.clamp(u64::MAX);
        let protected_from = cx.state.keep.protected_from(lowest_pin, clock_us);
        let since = self.pinned_since.take().unwrap_or(now.mono);
        let pinned_since = (protected_from == lowest_pin).then_some(since);
        match &cx.state.keep.compaction.round {
            Some(round) if protected_from < round.boundary => self.pinned_since = pinned_since,
            Some(round) if round.carried_until == round.boundary => {
                let tombstones = schedule.tombstones_after(round.plan, round.tombstone_end);
                return Some(RoundStep::Seal { marker: round.plan.marker, tombstones });
            }
            Some(_) => self.start_job(cx, now),
            None => match schedule.due() {
                Due::Round(plan) => return Some(RoundStep::Begin(plan)),
                Due::Marker => self.wants_marker = true,
                Due::Protected => self.pinned_since = pinned_since,
                Due::Nothing => {
                    self.has_work_soon =
                        Schedule { clock_us: clock_us + LOOKAHEAD_US, ..schedule }.due() != Due::Nothing;
                }
            },
        }
        None
    }

    fn start_job(&mut self, cx: &mut Context, now: Now) {
        let Some(round) = &cx.state.keep.compaction.round else { return };
        // The job continues where the applied state ends. Entries in flight would be carried twice.
        assert!(self.running.is_none() && self.in_flight.is_empty(), "another job's entries are not applied yet");
        let marker = round.plan.marker;
        // The job reads the local disk up to the marker.
        let is_due = cx.raft.durable() >= marker && self.failure.as_ref().is_none_or(|(_, at)| *at <= now.mono);
        if is_due && cx.leading.compaction_turn.claim() {
            let job = Some(Box::new(Job::new(&cx.state, round)));
            let (remaining, entries) = Default::default();
            self.running
                .insert(Running {
                    marker,
                    token: cx.token(),
                    job,
                    remaining,
                    is_skipped: false,
                    erases: false,
                    entries,
                })
                .read_ahead(cx);
        }
    }

    fn next_carry(&mut self, host: &Host, cx: &mut Context, now: Now) -> Option<Bytes> {
        let running = self.running.as_ref()?;
        let (carry, records) = running.entries.front()?;
        // Beyond one entry, the base gets as much of the pipeline as the appends use, so that it keeps up with them.
        let own_bytes: u64 = self.in_flight.iter().map(|(_, bytes)| bytes).sum();
        if 2 * own_bytes > cx.raft.bytes_after(cx.applied.index) {
            return None;
        }
        // A base that does not fit as a whole would use up the reserved space, and free nothing.
        let needed = running.remaining.bytes;
        match cx.leading.no_space.as_ref().map_or(Fit::Yes, |_| Group::new(host, cx, now).fit(needed)) {
            Fit::Yes => return Some(internal_command::encode_carry(cx.lease_clock.us(), carry.clone(), records)),
            Fit::Maybe => {}
            Fit::No => self.fail(cx, now, format!("the disks have no space to copy {}", units::bytes(needed))),
        }
        None
    }

    /// Notes that the payload from [`next_entry`](Self::next_entry) is in the entry with this header.
    pub(super) fn proposed(&mut self, cx: &mut Context, header: &EntryHeader) {
        assert!(self.in_flight.back().is_none_or(|(index, _)| *index < header.index), "the proposals are out of order");
        self.in_flight.push_back((header.index, header.encoded_len() as u64));
        self.failure = None;
        if let Some(running) = &mut self.running
            && let Some((carry, _)) = running.entries.pop_front()
        {
            running.remaining.bytes -= carry.size.bytes;
            running.read_ahead(cx);
        }
    }

    /// Takes the job back from the disk thread.
    pub(super) fn stepped(&mut self, cx: &mut Context, now: Now, token: u64, job: Box<Job>, result: JobResult) {
        let Some(running) = self.running.as_mut().filter(|running| running.token == token) else { return };
        assert!(running.job.is_none(), "two copies of the job would carry the same records");
        running.job = Some(job);
        match result {
            JobResult::Scanned { live, is_worthwhile, erases } => {
                running.remaining = live;
                (running.is_skipped, running.erases) = (!is_worthwhile, erases);
            }
            JobResult::Carried(entries) => entries.into_iter().for_each(|entry| running.enqueue(entry)),
            JobResult::Failed(why) => return self.fail(cx, now, why),
        }
        running.read_ahead(cx);
        cx.request_tick(now);
    }

    fn fail(&mut self, cx: &mut Context, now: Now, why: String) {
        if self.failure.is_none() {
            cx.note(Level::Warn, format!("compaction has stopped, and is tried again later: {why}"));
        }
        self.running = None;
        self.failure = Some((why, now.mono.after(RETRY_AFTER)));
    }
}

impl Running {
    fn enqueue(&mut self, (carry, records): (Carry, Bytes)) {
        // Every member ignores an entry that does not continue the base, and the round would then never end.
        assert_eq!(carry.marker, self.marker, "the entry belongs to another round");
        assert!(self.entries.back().is_none_or(|(last, _)| last.next == carry.from), "the base would have a gap");
        self.entries.push_back((carry, records));
    }

    fn read_ahead(&mut self, cx: &mut Context) {
        let is_needed = !self.is_skipped && self.entries.len() < READ_AHEAD_ENTRIES;
        if let Some(job) = self.job.take_if(|job| is_needed && !job.has_ended()) {
            cx.emit_storage(StorageOutput::Compact { token: self.token, job });
        }
    }
}
