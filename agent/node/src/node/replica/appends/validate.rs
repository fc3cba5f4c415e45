//! The leader's validation of appends before it proposes them: deduplication, preconditions, the stream limit, and the
//! assignment of sequence numbers.
//!
//! Validation uses the applied state and the leader's own in-flight entries. Every member repeats the checks when it
//! applies the entry. If an append conflicts only with an in-flight entry, the append waits instead of being rejected,
//! because that entry may be lost.

use super::batcher::Batch;
use super::key_writes::KeyWrites;
use super::pending::{Part, Pending, PendingOptions};
use super::reserved::ReservedStreams;
use super::shares::StreamShares;
use super::unapplied::{DedupKey, EarlierAppends, UnappliedEntries};
use crate::machine::dedup::{AppendPosition, SHORT_LIVED_WINDOW_S};
use crate::machine::log::{AssignedNumbers, InFlight, LogMachine, Refused};
use crate::node::context::Context;
use crate::node::context::leases::LockStatus;
use crate::node::failures::{not_applied, older_epoch};
use crate::node::host::Host;
use crate::node::replica::id_scope::may_repeat;
use crate::node::replica::shares::{CountCache, RetainedIds, Scope, Share, TableVersion};
use crate::node::replica::verdict;
use bytes::Bytes;
use quorate_protocol::api::{Appended, Code, Conflict, Expect, Failure, OpenProducerResponse, REUSED_APPEND_ID};
use quorate_protocol::record::dedup_header::{self, DedupSource};
use quorate_raft::wal::EntryHeader;
use quorate_raft::{LogIndex, mutant};
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

const REOPEN_PRODUCER: &str = "open the producer again, and continue after the record count that it reports";

/// The leader's state for validating appends and assigning sequence numbers.
#[derive(Debug, Default)]
pub(super) struct AppendValidator {
    in_flight: InFlight,
    unapplied: UnappliedEntries,
    key_writes: KeyWrites,
    pub(super) reserved: ReservedStreams,
    pub(super) team_streams: StreamShares,
    team_ids: RetainedIds,
    team_producers: CountCache,
    /// The batch being proposed: its sequence numbers, its dedup keys, and its payload if record keys are being
    /// tracked.
    staged: Option<(AssignedNumbers, Vec<DedupKey>, Option<Bytes>)>,
}

/// A batch with sequence numbers assigned: its appends, its payload and its record count.
pub(super) type Numbered = (Vec<Part>, Bytes, u32);

/// The leader's decision about an idempotent or conditional append. `Done` means that it is a duplicate, and carries
/// the offsets of the earlier attempt.
pub(super) type Verdict = verdict::Verdict<Appended>;

/// Returns the error code that the client receives for `why`.
pub(super) fn code_of(why: Refused) -> Code {
    if matches!(why, Refused::TooManyStreams) { Code::Refused } else { Code::Invalid }
}

/// Builds the response to a retry from the position of the original append.
fn duplicate_response(original: &AppendPosition) -> Appended {
    let AppendPosition { first, count, term, time, lamport } = *original;
    Appended { first, last: first + u64::from(count.max(1)) - 1, term, time, lamport, deduped: true }
}

/// Returns the error code for a table of idempotency keys that is full, and the table's window in seconds.
fn id_rules(cx: &Context, is_brief: bool) -> (Code, u32) {
    if is_brief { (Code::Refused, SHORT_LIVED_WINDOW_S) } else { (Code::Busy, cx.state.once.memory.id_s) }
}

fn conflict(what: Conflict) -> Failure {
    not_applied(Code::Conflict, what.to_string(), "read the records appended since then, and decide again")
}

impl AppendValidator {
    /// Validates an append. `earlier` holds the preceding appends in the same entry.
    pub(super) fn validate(
        &mut self,
        host: &Host,
        cx: &Context,
        pending: &Pending,
        earlier: &EarlierAppends,
    ) -> Verdict {
        let earlier_keys = &earlier.keys;
        let Some(on) = &pending.options else { return self.reserved.validate(&cx.state.pins, pending) };
        if let Some(dedup_header) = &on.dedup_header {
            let verdict = match dedup_header.key {
                DedupSource::Id { id, is_brief } => self.check_idempotency_key(cx, on, earlier_keys, (id, is_brief)),
                DedupSource::Producer { id, token, at } => self.check_producer(cx, pending, earlier, (id, token, at)),
            };
            if !matches!(verdict, Verdict::Write(())) {
                return verdict;
            }
            if let Some(share) = Share::of(host, &pending.append.on_behalf_of)
                && let Err(failure) = self.check_share(cx, &share, earlier_keys, &dedup_header.key)
            {
                return Verdict::Refused(failure);
            }
            if let Some(verdict) = dedup_header
                .commit
                .map(|consumer_commit| self.check_consumer_commit(cx, earlier_keys, consumer_commit))
                .filter(|v| !matches!(v, Verdict::Write(())))
            {
                return verdict;
            }
        }
        // Check preconditions after deduplication. If this append is a retry, its own first attempt may be the reason
        // why the preconditions no longer hold.
        let verdict = self.reserved.validate(&cx.state.pins, pending);
        if !matches!(verdict, Verdict::Write(())) {
            return verdict;
        }
        on.options
            .expect
            .iter()
            .map(|expect| self.check_precondition(cx, expect))
            .find(|v| !matches!(v, Verdict::Write(())))
            .unwrap_or(Verdict::Write(()))
    }

    fn check_idempotency_key(
        &self,
        cx: &Context,
        on: &PendingOptions,
        earlier_keys: &BTreeSet<DedupKey>,
        (id, is_brief): (u128, bool),
    ) -> Verdict {
        let ids = &cx.state.once.ids;
        let hashes = || [id].into_iter().chain(on.other_id);
        if let Some(original) = hashes().find_map(|id| ids.get(id)).filter(|_| !mutant!(RetryNotRecognised)) {
            if on.fingerprint.is_some_and(|fingerprint| !may_repeat(fingerprint, original)) {
                let next = "give each write an id of its own";
                return Verdict::Refused(not_applied(Code::Conflict, REUSED_APPEND_ID, next));
            }
            return Verdict::Done(duplicate_response(&original.place));
        }
        if hashes().map(DedupKey::Id).any(|key| self.unapplied.has(key) || earlier_keys.contains(&key)) {
            return Verdict::Wait;
        }
        let in_flight_keys = self.unapplied.len() + earlier_keys.len();
        let (code, window_s) = id_rules(cx, is_brief);
        if ids.has_capacity(id, is_brief, in_flight_keys, ((cx.lease_clock.us() / 1_000_000) as u32, window_s)) {
            return Verdict::Write(());
        }
        let what = format!("the log's table of ids is full: each id is retained for {} minutes", window_s / 60);
        let next = "append through a producer, or shorten that time with `quorate log remember --ids`";
        Verdict::Refused(not_applied(code, what, next))
    }

    /// Checks that the new idempotency key of an append, or its producer, is within the team's share.
    fn check_share(
        &mut self,
        cx: &Context,
        share: &Share<'_>,
        earlier_keys: &BTreeSet<DedupKey>,
        source: &DedupSource,
    ) -> Result<(), Failure> {
        let (dedup, now_s) = (&cx.state.once, (cx.lease_clock.us() / 1_000_000) as u32);
        match *source {
            DedupSource::Id { id, is_brief } => {
                let (table, (code, window_s)) = (dedup.ids.table(is_brief), id_rules(cx, is_brief));
                let in_flight = [self.unapplied.keys(), earlier_keys];
                let within = |hashes: RangeInclusive<u128>| {
                    let keys = DedupKey::Id(*hashes.start())..=DedupKey::Id(*hashes.end());
                    in_flight.iter().map(|set| set.range(keys.clone()).count()).sum()
                };
                let all = in_flight.iter().map(|set| set.len()).sum();
                if self.team_ids.has_capacity(share, (table, id), (now_s, window_s), all, within) {
                    return Ok(());
                }
                let rows = format!("ids in {} minutes", window_s / 60);
                Err(share.used_up(code, Scope::Own, (table.capacity(), &rows), "append through a producer"))
            }
            // An expired producer does not count towards the share. If the team has opened others instead, this one
            // must be opened again, as if it had been evicted.
            DedupSource::Producer { id, .. } => {
                let (all, memory) = (&dedup.producers, dedup.memory);
                let table = TableVersion { added: all.newest_token(), removals: cx.applied.index.0 };
                let (max, count) = (share.limit(memory.producers.into()) as i64, || all.stored_for(id) as u64);
                if all.get(id).is_none_or(|producer| !producer.is_expired(memory, now_s))
                    || self.team_producers.is_at_most((share, Scope::Own), table, max, count)
                {
                    return Ok(());
                }
                let what = format!("this producer was idle for too long, and the team {} has many others", share.team);
                Err(not_applied(Code::NotFound, what, REOPEN_PRODUCER))
            }
        }
    }

    /// Validates the consumer offset that is committed atomically with the append. The earlier check of the append's
    /// producer has already ensured that no in-flight entry changes the consumer's owner.
    fn check_consumer_commit(
        &self,
        cx: &Context,
        earlier_keys: &BTreeSet<DedupKey>,
        consumer_commit: dedup_header::ConsumerCommit,
    ) -> Verdict {
        let key = DedupKey::Consumer(consumer_commit.id);
        if self.unapplied.has(key) || earlier_keys.contains(&key) {
            return Verdict::Wait;
        }
        // The code `Refused` shows the client that the append was not committed, but that the client's producer is
        // still valid.
        let lost = |what: &str| not_applied(Code::Refused, what, "open the consumer again");
        match cx.state.consumers.get(consumer_commit.id) {
            Some(_) if mutant!(FencedOwnerAppends) => Verdict::Write(()),
            Some(consumer) if consumer.token > consumer_commit.token => {
                Verdict::Refused(lost("another client has taken over the consumer"))
            }
            Some(consumer)
                if consumer.token == consumer_commit.token && consumer.position <= consumer_commit.position =>
            {
                Verdict::Write(())
            }
            Some(consumer) if consumer.token == consumer_commit.token => {
                Verdict::Refused(lost("the consumer has committed a later record"))
            }
            _ => Verdict::IfLeading(Err(lost("the consumer was dropped, or the log was restored"))),
        }
    }

    fn check_producer(
        &self,
        cx: &Context,
        pending: &Pending,
        earlier: &EarlierAppends,
        (id, token, at): (u128, u64, u64),
    ) -> Verdict {
        let next = REOPEN_PRODUCER;
        let lost = |code, what: &str| not_applied(code, what, next);
        // Treat the producer as unknown if the client's fencing token is newer than the one in this log. That happens
        // when the log was restored from a backup that is older than the token.
        let Some(producer) = cx.state.once.producers.get(id).filter(|producer| producer.opened().token >= token) else {
            if mutant!(UnknownProducerTaken) {
                return Verdict::Write(());
            }
            return Verdict::IfLeading(Err(lost(Code::NotFound, "the log no longer knows this producer")));
        };
        let OpenProducerResponse { token: owner, appended, .. } = producer.opened();
        if owner > token {
            return Verdict::Refused(lost(Code::Conflict, "another client has taken over this producer"));
        }
        if pending.is_for_deleted_topic(&cx.state.kafka, producer.claim()) {
            return Verdict::Refused(not_applied(Code::NotFound, "the Kafka topic was deleted", "look it up again"));
        }
        let epoch = pending.epoch(producer.claim());
        let order = epoch.map_or(Ordering::Equal, |epoch| cx.state.once.producers.compare_epoch(epoch));
        if order.is_lt() {
            return Verdict::Refused(older_epoch());
        }
        // Also wait for in-flight commands. One of them may reopen the producer for another client or open a newer
        // epoch, which fences the current owner.
        if self.unapplied.has(DedupKey::Producer(id)) || self.unapplied.may_change_owner() {
            return Verdict::Wait;
        }
        // Consecutive appends can share an entry, because they are then committed or lost together.
        if let Some(&count) = earlier.counts.get(&id) {
            let is_next = at == count || mutant!(ProducerUncheckedInEntry);
            return if is_next { Verdict::Write(()) } else { Verdict::Wait };
        }
        // The epoch was opened below feature level 11. It must fence the older ones before it appends more.
        if at == appended && order.is_gt() {
            return Verdict::IfLeading(Err(lost(Code::NotFound, "the log does not know this producer's epoch")));
        }
        if at == appended || at > appended && mutant!(ProducerSkipsAhead) {
            return Verdict::Write(());
        }
        if let Some(original) = producer.position_of(at) {
            return Verdict::Done(duplicate_response(original));
        }
        let what = format!("the log has {appended} records from this producer, but this append expects {at}");
        let refused = not_applied(Code::Refused, what, next);
        if at < appended { Verdict::Refused(refused) } else { Verdict::IfLeading(Err(refused)) }
    }

    /// Returns the offset after the last record in the leader's log.
    pub(super) fn next_offset(&self, cx: &Context) -> u64 {
        self.unapplied.end().unwrap_or(cx.state.log.next_offset())
    }

    /// Evaluates a precondition for an append that would be written next.
    fn check_precondition(&mut self, cx: &Context, expect: &Expect) -> Verdict {
        let applied = cx.state.log.next_offset();
        let end = self.next_offset(cx);
        let (expected, next, committed, what) = match expect {
            Expect::Next(offset) => (*offset, end, applied, Conflict::next(*offset, applied)),
            Expect::NextIn { stream, number } => {
                let (next, committed) = (self.in_flight.next_in(&cx.state.log, stream), cx.state.log.next_in(stream));
                let what = Conflict::next_in(stream.clone(), *number, committed);
                (*number, next, committed, what)
            }
            Expect::Held { store, lock, token } => {
                return match cx.lock_status(store, lock, *token) {
                    LockStatus::Held => Verdict::Write(()),
                    LockStatus::Releasing => Verdict::Wait,
                    LockStatus::NotHeld => {
                        let what = Conflict::not_held(lock.clone(), *token).to_string();
                        Verdict::IfLeading(Err(not_applied(Code::Conflict, what, "acquire the lock again")))
                    }
                };
            }
            // `ReservedStreams` has evaluated it.
            Expect::Machine { .. } => return Verdict::Write(()),
            Expect::Untouched { since, .. } if *since > end => {
                let what = Conflict::beyond_end(*since, applied);
                return Verdict::IfLeading(Err(conflict(what)));
            }
            Expect::Untouched { stream, key, since } => {
                let end_of_key = self.key_writes.end_of(stream, key, end);
                if end_of_key <= *since {
                    return Verdict::Write(());
                }
                if end_of_key > applied && !mutant!(RefusedFromFlight) {
                    return Verdict::Wait;
                }
                let what = Conflict::touched(key.clone(), *since, Some(end_of_key));
                return Verdict::Refused(conflict(what));
            }
        };
        if expected == next {
            Verdict::Write(())
        } else if expected > next {
            Verdict::IfLeading(Err(conflict(what)))
        } else if expected < committed || mutant!(RefusedFromFlight) {
            Verdict::Refused(conflict(what))
        } else {
            Verdict::Wait
        }
    }

    /// Writes the stream sequence numbers into a batch.
    pub(super) fn number(
        &mut self,
        applied: &LogMachine,
        Batch { parts, records, mut payload, has_options, .. }: Batch,
    ) -> Result<Numbered, (Vec<Part>, Refused)> {
        match self.in_flight.number(applied, &mut payload) {
            Ok(numbers) => {
                let payload = payload.freeze();
                let dedup_headers = parts.iter().filter(|_| has_options).filter_map(|part| part.pending.dedup_header());
                let keys = dedup_headers.flat_map(DedupKey::all_of).collect();
                self.staged = Some((numbers, keys, self.key_writes.is_tracking().then(|| payload.clone())));
                Ok((parts, payload, records))
            }
            Err(why) => Err((parts, why)),
        }
    }

    /// If some appends of the batch that was just numbered may not create their streams, returns the index and error of
    /// each.
    #[inline]
    pub(super) fn refuse_new_streams(
        &mut self,
        host: &Host,
        applied: &LogMachine,
        parts: &[Part],
    ) -> Option<BTreeMap<usize, Failure>> {
        let created = self.staged.as_ref().map(|(numbers, ..)| numbers.created).filter(|created| *created > 0)?;
        Some(self.team_streams.validate(host, (applied, &self.in_flight), parts, created)).filter(|all| !all.is_empty())
    }

    /// Reserves the sequence numbers that `number` assigned to a batch, once that batch is in the leader's log. If the
    /// batch was not appended, the next batch reuses those numbers, so that streams have no gaps.
    pub(super) fn confirm_appended(&mut self, header: &EntryHeader) {
        if let Some((numbers, keys, batch)) = self.staged.take() {
            self.in_flight.keep(numbers);
            self.unapplied.push(header, keys);
            if let Some(batch) = batch {
                self.key_writes.written(header.base_offset, &batch);
            }
        }
    }

    /// Records that the leader's log has an internal command at `index` that may change the owner of a producer or
    /// consumer.
    pub(super) fn command_proposed(&mut self, index: LogIndex) {
        self.unapplied.command_proposed(index);
    }

    /// Releases the in-flight state of the entries up to `up_to`. `is_all` means that the whole log is applied.
    pub(super) fn applied(&mut self, applied: &LogMachine, up_to: LogIndex, is_all: bool) {
        if is_all && !mutant!(NumbersKept) {
            self.in_flight.clear();
        }
        self.in_flight.trim(applied);
        self.unapplied.applied(up_to);
        self.reserved.applied(up_to);
    }

    /// Clears all in-flight state after a change of term, role or leader.
    pub(super) fn reset(&mut self) {
        if !mutant!(NumbersKept) {
            self.in_flight.clear();
        }
        (self.unapplied, self.key_writes, self.reserved) = Default::default();
        (self.team_streams, self.team_ids, self.team_producers) = Default::default();
    }
}
