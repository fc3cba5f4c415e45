//! The leader's queue of key writes, and the entries that it has proposed for them.
//!
//! Writes share entries and are pipelined, like appends. Each is validated against the state that all earlier entries
//! will produce, so that conditional writes need not wait for each other. An outcome is therefore sent only once
//! everything that it depends on is committed, and a quorum has confirmed this leader since the write arrived. The
//! commit of the write's own entry shows both.

use super::draft::{Change, Draft, Effects, Plan, Speculation};
use super::responses::Caller;
use super::shares::KeyShares;
use super::validate::{Validator, Verdict};
use crate::node::context::{Context, Timer};
use crate::node::failures::{not_applied, not_committed, not_leading, unknown_outcome};
use crate::node::host::Host;
use crate::node::replica::confirmations::Waiter;
use bytes::BytesMut;
use quorate_protocol::api::{Code, Failure};
use quorate_protocol::kv::request::{Body, Mutation, Write};
use quorate_protocol::limits::{BATCH_BYTES_MAX, BATCH_RECORDS_MAX};
use quorate_protocol::record::kv::Kind;
use quorate_raft::{LogIndex, Mono, Now, mutant};
use std::collections::{BTreeMap, VecDeque};

/// The maximum number and total size of the writes that wait for an entry.
const QUEUED_MAX: usize = 65_536;
const QUEUED_BYTES_MAX: usize = 64 << 20;
/// The bytes that a queued write counts in addition to its keys and values.
const WRITE_OVERHEAD_BYTES: usize = 96;
/// Once this many entries of writes are unapplied, only full entries are proposed.
const ENTRIES_IN_FLIGHT_MAX: usize = 2;
/// The size at which an entry is full, unless the links need smaller ones.
const ENTRY_BYTES: usize = 256 << 10;
/// The maximum number of writes that are validated for one entry, and of expiries in one entry. Either takes about a
/// millisecond.
const WRITES_PER_ENTRY_MAX: usize = 1_000;
const EXPIRIES_PER_ENTRY_MAX: usize = 1_000;

/// A write that has not been validated yet.
#[derive(Debug)]
pub(super) struct Queued {
    pub(super) caller: Caller,
    pub(super) store: String,
    pub(super) write: Write,
}

impl Queued {
    fn bytes(&self) -> usize {
        WRITE_OVERHEAD_BYTES + if let Mutation::Txn(txn) = &self.write.mutation { txn.bytes() } else { 0 }
    }

    /// Returns whether the write must be the only unapplied one, because [`Effects`] cannot describe it.
    fn is_exclusive(&self) -> bool {
        !matches!(self.write.mutation, Mutation::Txn(_))
    }
}

/// A response that is held back.
#[derive(Debug)]
struct Answer {
    caller: Caller,
    body: Body,
    /// Whether the write has records in the entry.
    is_written: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Content {
    Writes,
    Exclusive,
    Expiries,
}

/// An entry that has been built and is not applied yet.
#[derive(Debug)]
pub(super) struct Unapplied {
    index: LogIndex,
    content: Content,
    effects: Effects,
    answers: Vec<Answer>,
}

/// An entry that is ready to be proposed.
#[derive(Debug)]
pub(crate) struct Proposal {
    pub(crate) payload: BytesMut,
    pub(crate) records: u32,
    pub(crate) receipt: Receipt,
}

/// The part of a [`Proposal`] that must be returned to [`Writes::proposed`].
#[derive(Debug)]
pub(crate) struct Receipt {
    base: u64,
    entry: Unapplied,
}

/// The pending key writes. Empty unless this agent leads.
#[derive(Debug, Default)]
pub(crate) struct Writes {
    queue: VecDeque<Queued>,
    /// The writes that are validated again after the next entry is applied.
    deferred: Vec<Queued>,
    /// The size of the writes in `queue` and `deferred`.
    queued_bytes: usize,
    unapplied: VecDeque<Unapplied>,
    /// The responses that wrote nothing and had no entry to wait for, by the ticket of their confirmation.
    unconfirmed: BTreeMap<u64, Vec<Answer>>,
    /// Whether to search for expired keys before the next entry.
    is_expiry_due: bool,
    shares: KeyShares,
}

impl Writes {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.deferred.is_empty() && self.unapplied.is_empty() && self.unconfirmed.is_empty()
    }

    /// Returns whether [`next_proposal`](Self::next_proposal) may have anything to do.
    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        !self.queue.is_empty() || self.is_expiry_due
    }

    pub(super) fn accept(&mut self, cx: &mut Context, queued: Queued) {
        let is_full = self.queue.len() + self.deferred.len() >= QUEUED_MAX;
        if is_full || self.queued_bytes + queued.bytes() > QUEUED_BYTES_MAX {
            return queued.caller.fail(cx, overloaded());
        }
        cx.timers.wake(Timer::Keys, queued.caller.deadline);
        self.queued_bytes += queued.bytes();
        self.queue.push_back(queued);
    }

    /// Returns the next entry to propose, if one is due. Its records start at the offset `base`. `is_window_full` means
    /// that the log has as much uncommitted data as it should.
    pub(crate) fn next_proposal(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        base: u64,
        is_window_full: bool,
    ) -> Option<Proposal> {
        // A leader with a full disk either transfers its leadership or starts to refuse writes.
        if !cx.is_ready_leader() || cx.disk.is_low() && cx.leading.no_space.is_none() {
            return None;
        }
        let entry_bytes = usize::try_from(cx.raft.quorum_send_limits().append_bytes).unwrap_or(usize::MAX);
        let entry_bytes = entry_bytes.min(ENTRY_BYTES);
        if self.count(Content::Exclusive) > 0 && !mutant!(PrefixDeleteOvertaken) {
            return None;
        }
        // Expiries do not overtake an exclusive write, which would otherwise never find the pipeline empty.
        if !self.queue.front().is_some_and(Queued::is_exclusive)
            && self.count(Content::Expiries) == 0
            && std::mem::take(&mut self.is_expiry_due)
            && let Some(proposal) = self.expire_keys(cx, base, entry_bytes)
        {
            cx.counts.keys.expired_keys += u64::from(proposal.records);
            return Some(proposal);
        }
        loop {
            let is_ready = if self.queue.front()?.is_exclusive() {
                self.unapplied.is_empty()
            } else {
                let is_full = self.queued_bytes >= entry_bytes || self.queue.len() >= WRITES_PER_ENTRY_MAX;
                self.count(Content::Writes) < ENTRIES_IN_FLIGHT_MAX || is_full && !is_window_full
            };
            if !is_ready {
                return None;
            }
            let (draft, content, answers) = self.validate_queue(host, cx, now, base, entry_bytes);
            if draft.records > 0 {
                return Some(proposal(draft, content, answers));
            }
            self.confirm(cx, now, answers);
        }
    }

    fn count(&self, content: Content) -> usize {
        self.unapplied.iter().filter(|entry| entry.content == content).count()
    }

    /// Validates the writes at the front of the queue until one entry is full.
    fn validate_queue(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        base: u64,
        bytes: usize,
    ) -> (Draft, Content, Vec<Answer>) {
        let mut draft = Draft::new(base, (self.queued_bytes + self.queued_bytes / 8).min(bytes));
        let mut answers = Vec::with_capacity(self.queue.len().min(WRITES_PER_ENTRY_MAX));
        let is_exclusive = self.queue.front().is_some_and(Queued::is_exclusive);
        let clock_us = cx.lease_clock.at(now.mono, true);
        for _ in 0..if is_exclusive { 1 } else { WRITES_PER_ENTRY_MAX } {
            if draft.payload.len() >= bytes || self.queue.front().map(Queued::is_exclusive) != Some(is_exclusive) {
                break;
            }
            let Some(queued) = self.queue.pop_front() else { break };
            let (caller, next_offset) = (queued.caller, draft.next_offset());
            let (state, response_bytes_max) = (speculation(cx, &self.unapplied, &draft), caller.response_bytes_max);
            let validator = Validator { state, next_offset, clock_us, response_bytes_max };
            let (mut verdict, mut charge) = (validator.validate(&queued.store, &queued.write), None);
            if let Verdict::Write((plan, _)) = &verdict
                && fits(&draft, plan)
            {
                match self.shares.validate(host, &validator.state, &queued.write, plan) {
                    Ok(charged) => charge = charged,
                    Err(obstacle) => verdict = obstacle.into(),
                }
            }
            drop(validator);
            match verdict {
                Verdict::Write((plan, _)) if !fits(&draft, &plan) => {
                    self.queue.push_front(queued);
                    break;
                }
                Verdict::Write((plan, outcome)) => {
                    charge.iter().for_each(|charge| draft.effects.charge(charge));
                    draft.add(plan);
                    answers.push(Answer { caller, body: Body::Outcome(outcome), is_written: true });
                }
                Verdict::Wait => {
                    self.deferred.push(queued);
                    continue;
                }
                Verdict::Done(body) => caller.respond(cx, body, true),
                Verdict::IfLeading(Ok(body)) if mutant!(KeyRefusalUnconfirmed) => caller.respond(cx, body, false),
                Verdict::IfLeading(Ok(body)) => answers.push(Answer { caller, body, is_written: false }),
                Verdict::Refused(failure) | Verdict::IfLeading(Err(failure)) => caller.fail(cx, failure),
            }
            self.queued_bytes -= queued.bytes();
        }
        (draft, if is_exclusive { Content::Exclusive } else { Content::Writes }, answers)
    }

    /// Builds an entry that deletes expired keys, if there are any.
    fn expire_keys(&mut self, cx: &Context, base: u64, bytes: usize) -> Option<Proposal> {
        let mut draft = Draft::new(base, 0);
        for (store, version) in cx.state.keys.expired(cx.expiry_cutoff_us()?) {
            if draft.records as usize >= EXPIRIES_PER_ENTRY_MAX || draft.payload.len() >= bytes {
                self.is_expiry_due = true;
                break;
            }
            let state = speculation(cx, &self.unapplied, &draft);
            // Watchers would see the record even if it had no effect, so none is written for a key that is changing.
            if state.is_changing(store, version.key) && !mutant!(KeyExpiryIgnoresWriteInFlight) {
                continue;
            }
            let last_change = state.last_change(store);
            drop(state);
            let revision = Some(version.revision);
            let changes = vec![Change { kind: Kind::Expire, key: version.key, revision, ..Change::default() }];
            draft.add(Plan { store, changes, last_change, growth: -(version.weight() as i64), ..Plan::default() });
        }
        (draft.records > 0).then(|| proposal(draft, Content::Expiries, Vec::new()))
    }

    /// Holds back responses until a quorum has confirmed this leader, and the entries in flight are applied.
    fn confirm(&mut self, cx: &mut Context, now: Now, answers: Vec<Answer>) {
        if !answers.is_empty() {
            // Appends in flight count too, because a response names the revision after them.
            self.unconfirmed.insert(cx.confirm_leader(now, Waiter::KeyWrites(cx.raft.last().index)), answers);
        }
    }

    /// Sends the responses that were held back, or fails their writes if this leader was not confirmed.
    pub(crate) fn on_confirmation(&mut self, cx: &mut Context, ticket: u64, is_confirmed: bool) {
        for Answer { caller, body, .. } in self.unconfirmed.remove(&ticket).unwrap_or_default() {
            if is_confirmed { caller.respond(cx, body, false) } else { caller.fail(cx, not_leading()) }
        }
    }

    /// Records the index and first offset at which a proposal was appended, or fails its writes if it was rejected.
    pub(crate) fn proposed(&mut self, cx: &mut Context, receipt: Receipt, appended: Option<(LogIndex, u64)>) {
        let Receipt { base, entry } = receipt;
        let Some((index, first_offset)) = appended else {
            // The next tick retries the expiry.
            self.is_expiry_due = false;
            return entry.answers.into_iter().for_each(|answer| answer.caller.fail(cx, overloaded()));
        };
        assert_eq!(first_offset, base, "the revisions of the writes differ from their offsets");
        self.unapplied.push_back(Unapplied { index, ..entry });
    }

    /// Answers the writes whose entries have been applied.
    #[inline]
    pub(crate) fn applied(&mut self, cx: &mut Context) {
        // An entry with one of these indexes could be a later leader's.
        if self.is_empty() || !cx.raft.is_leader() {
            return;
        }
        while self.unapplied.front().is_some_and(|entry| entry.index <= cx.applied.index) {
            for Answer { caller, body, is_written } in self.unapplied.pop_front().into_iter().flat_map(|e| e.answers) {
                caller.respond(cx, body, is_written);
            }
        }
        self.deferred.drain(..).rev().for_each(|queued| self.queue.push_front(queued));
    }

    /// Fails all pending writes after a change of term or role. Clients retry them with the next leader.
    pub(crate) fn leadership_lost(&mut self, cx: &mut Context) {
        let lost = unknown_outcome("the leader changed before the write was committed", "retry");
        self.fail_all(cx, |_| true, &not_leading(), &lost);
        *self = Self::default();
    }

    /// Times out overdue writes, and schedules a search for expired keys.
    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now) {
        self.is_expiry_due = cx.expiry_cutoff_us().is_some() && cx.state.keys.has_deadlines();
        self.shares.tick(cx.lease_clock.us());
        let Some(deadline) = self.next_deadline() else { return };
        if deadline <= now.mono {
            let hint = "retry when `quorate status` shows a leader";
            let unwritten = if cx.is_ready_leader() && !self.unapplied.is_empty() {
                overloaded()
            } else {
                not_applied(Code::NoQuorum, cx.why_no_leader(host), hint)
            };
            let written = not_committed(cx.leading.no_space.as_ref(), "the write");
            self.fail_all(cx, |deadline| deadline <= now.mono, &unwritten, &written);
        }
        cx.timers.rearm(Timer::Keys, self.next_deadline());
    }

    fn next_deadline(&self) -> Option<Mono> {
        let queued = self.queue.iter().chain(&self.deferred).map(|queued| queued.caller);
        let unapplied = self.unapplied.iter().flat_map(|entry| &entry.answers);
        let answers = unapplied.chain(self.unconfirmed.values().flatten());
        queued.chain(answers.map(|answer| answer.caller)).map(|caller| caller.deadline).min()
    }

    /// Fails the writes whose deadline `selects` accepts, with `written` if they have records in the log.
    fn fail_all(&mut self, cx: &mut Context, selects: impl Fn(Mono) -> bool, unwritten: &Failure, written: &Failure) {
        let mut keeps = |queued: &Queued| {
            if selects(queued.caller.deadline) {
                self.queued_bytes -= queued.bytes();
                queued.caller.fail(cx, unwritten.clone());
            }
            !selects(queued.caller.deadline)
        };
        self.queue.retain(&mut keeps);
        self.deferred.retain(&mut keeps);
        let unapplied = self.unapplied.iter_mut().map(|entry| &mut entry.answers);
        for answers in unapplied.chain(self.unconfirmed.values_mut()) {
            for answer in answers.extract_if(.., |answer| selects(answer.caller.deadline)) {
                answer.caller.fail(cx, if answer.is_written { written } else { unwritten }.clone());
            }
        }
    }
}

fn speculation<'a>(
    cx: &'a Context,
    unapplied: &'a VecDeque<Unapplied>,
    draft: &'a Draft,
) -> Speculation<'a, impl Iterator<Item = &'a Effects> + Clone> {
    let earlier = unapplied.iter().rev().map(|entry| &entry.effects);
    Speculation { cx, unapplied: std::iter::once(&draft.effects).chain(earlier) }
}

/// Returns whether the records of `plan` fit into the entry. Every valid write fits into an empty one.
fn fits(draft: &Draft, plan: &Plan<'_>) -> bool {
    let has_space = draft.payload.len() + plan.bytes() <= BATCH_BYTES_MAX;
    draft.records == 0 || has_space && draft.records as usize + plan.changes.len() <= BATCH_RECORDS_MAX
}

fn proposal(draft: Draft, content: Content, answers: Vec<Answer>) -> Proposal {
    let Draft { payload, effects, base, records } = draft;
    let entry = Unapplied { index: LogIndex::ZERO, content, effects, answers };
    Proposal { payload, records, receipt: Receipt { base, entry } }
}

fn overloaded() -> Failure {
    let hint = "retry later; writes arrive faster than the links or disks of the voters accept them";
    not_applied(Code::Busy, "too many writes are waiting to be committed", hint)
}
