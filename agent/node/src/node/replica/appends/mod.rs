//! Pending appends. Each is admitted, then proposed or forwarded to the leader, and answered exactly once.
//!
//! An append that is certainly not in the log is retried while there is a leader. An append that may be in the log is
//! retried only if it is idempotent.

mod batcher;
mod full_disks;
mod key_writes;
mod pending;
mod pipeline;
mod reserved;
mod shares;
mod unapplied;
mod validate;

use super::confirmations::Waiter;
use super::latency::Latency;
use super::verdict::Verdict;
use crate::node::context::{Context, Timer};
use crate::node::failures::{LEADER_TIMEOUT, not_applied};
use crate::node::host::Host;
use crate::node::io::{Class, Output, Reply};
use crate::node::message::{LeaderRequest, LogMessage};
use batcher::{Batch, Batcher};
use bytes::{Bytes, BytesMut};
use pending::{Origin, Part, Pending, PendingOptions, check_options};
use pipeline::Pipeline;
use quorate_protocol::api::{Append, AppendOptions, AppendStages, Appended, Code, Effect, Failure, Histogram};
use quorate_protocol::record;
use quorate_raft::wal::EntryHeader;
use quorate_raft::{LogIndex, Mono, NodeId, Now, Outcome, Reject, mutant};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use unapplied::EarlierAppends;
use validate::{AppendValidator, code_of};

/// The maximum timeout accepted for a request from another agent. No client waits longer.
pub(crate) const PEER_REQUEST_TIMEOUT_MAX: Duration = Duration::from_mins(10);
/// The maximum number and total size of the appends that wait for a leader.
const WAITING_MAX: usize = 16_384;
const WAITING_BYTES_MAX: usize = 64 << 20;
const SHARD_WAITING_BYTES_MAX: usize = 8 << 20;
/// The delay before retrying an attempt that is known to have failed.
const RETRY_AFTER: Duration = Duration::from_millis(20);
/// How long a former leader has to answer forwarded appends after a leader change.
const OLD_LEADER_TIMEOUT: Duration = Duration::from_millis(150);
/// How long a former leader has to answer forwarded appends if it has announced that it is transferring leadership or
/// was deposed. The time is long because the announcement shows that the former leader is alive. Even if starved of
/// CPU, the former leader will answer once it learns of its successor.
const TRANSFERRING_LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// An entry that is ready to be proposed.
#[derive(Debug)]
pub(crate) struct Proposal {
    pub(crate) ticket: u64,
    pub(crate) payload: Bytes,
    pub(crate) records: u32,
}

/// A proposed entry that is not committed yet, with the appends that it contains.
#[derive(Debug)]
struct Proposed {
    parts: Vec<Part>,
    since: Mono,
    /// The header with which the entry was appended to the local log, or `None` if the Raft core did not append it
    /// immediately.
    header: Option<EntryHeader>,
}

/// An append that was forwarded to a leader.
#[derive(Debug)]
struct Forwarded {
    pending: Pending,
    to: NodeId,
    /// The time at which this agent stops waiting for the leader's response, and treats the append's outcome as
    /// unknown.
    abandon_at: Mono,
}

/// All pending appends of this agent, grouped by stage.
#[derive(Debug, Default)]
pub(crate) struct Appends {
    /// The appends that wait for a leader or a retry, each with the earliest time of its next attempt.
    waiting: VecDeque<(Mono, Pending)>,
    waiting_bytes: usize,
    batcher: Batcher,
    pipeline: Pipeline,
    validator: AppendValidator,
    /// The uncommitted proposals, by Raft ticket.
    proposed: BTreeMap<u64, Proposed>,
    /// The forwarded appends, by request id.
    forwarded: BTreeMap<u64, Forwarded>,
    /// The appends whose result, usually a rejection, is held back until a quorum confirms that this agent is still the
    /// leader. Keyed by the confirmation's ticket.
    refused: BTreeMap<u64, (Pending, Result<Appended, Failure>)>,
    /// The leader that announced a leadership transfer, and the deadline for its responses.
    transferring: Option<(NodeId, Mono)>,
    /// Append latencies: `queue` is from arrival to proposal, `replicate` is from proposal to commit, and `total`
    /// covers both.
    queue: Latency,
    replicate: Latency,
    total: Latency,
}

impl Appends {
    /// Returns this leader's counts for the teams that have created streams in a large log.
    pub(crate) fn team_streams(&self) -> &super::shares::CountCache {
        &self.validator.team_streams.0
    }

    /// Returns whether no append is pending.
    pub(crate) fn is_empty(&self) -> bool {
        let is_idle = self.waiting.is_empty() && self.batcher.is_empty() && self.refused.is_empty();
        is_idle && self.proposed.is_empty() && self.forwarded.is_empty()
    }

    pub(super) fn clear_latency_windows(&mut self) {
        [&mut self.queue, &mut self.replicate, &mut self.total].into_iter().for_each(Latency::clear_windows);
    }

    // Admission of new appends.

    pub(crate) fn accept(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        (request, deadline): (u64, Mono),
        append: Append,
        options: Option<Box<AppendOptions>>,
    ) {
        let (options, appends) = PendingOptions::of(options, &append.batch);
        let pending = Pending {
            origin: Origin::Client { request, appends },
            append,
            options,
            may_be_committed: false,
            since: now.mono,
            deadline,
        };
        if let Err(error) = record::check_batch(&pending.append.batch, cx.record_bytes_max) {
            let hint = format!("a value may have at most {} bytes", cx.record_bytes_max);
            return respond(
                cx,
                pending.origin,
                Err(not_applied(Code::Invalid, format!("the batch was refused: {error}"), hint)),
            );
        }
        self.check_and_submit(host, cx, now, pending);
    }

    #[inline]
    fn check_and_submit(&mut self, host: &Host, cx: &mut Context, now: Now, pending: Pending) {
        let checked = pending.options.as_ref().map_or(Ok(()), |on| check_options(&on.options, &pending.append.batch));
        match checked.and_then(|()| check_shard(cx, &pending)) {
            Ok(()) => self.submit(host, cx, now, pending),
            Err(failure) => fail(cx, &pending, failure),
        }
    }

    /// Accepts an append that another agent forwarded. It is either proposed here or rejected, never forwarded again.
    pub(crate) fn accept_forwarded(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        (node, id): (NodeId, u64),
        append: Append,
        options: Option<Box<AppendOptions>>,
    ) {
        let timeout = Duration::from_millis(append.timeout_ms.into()).min(PEER_REQUEST_TIMEOUT_MAX);
        let (options, appends) = PendingOptions::of(options, &append.batch);
        let (origin, deadline) = (Origin::Agent { node, id, appends }, now.mono.after(timeout));
        // Validate again, because the forwarding agent may have different limits.
        if let Err(error) = record::check_batch(&append.batch, cx.record_bytes_max) {
            return respond(cx, origin, Err(not_applied(Code::Invalid, format!("the batch was refused: {error}"), "")));
        }
        self.check_and_submit(
            host,
            cx,
            now,
            Pending { origin, append, options, may_be_committed: false, since: now.mono, deadline },
        );
    }

    /// Routes an append: batches it on the leader, forwards it on a follower, or queues it if there is no leader.
    #[inline]
    fn submit(&mut self, host: &Host, cx: &mut Context, now: Now, mut pending: Pending) {
        cx.timers.wake(Timer::Appends, pending.deadline);
        let is_client = matches!(pending.origin, Origin::Client { .. });
        let is_shutting_down = host.lifecycle.is_leaving || host.lifecycle.is_stopping;
        if is_shutting_down && is_client {
            let failure = not_applied(Code::Unavailable, "this agent is leaving or stopping", "ask another agent");
            return fail(cx, &pending, failure);
        }
        if let Some(failure) = cx.refusal_for_clients(host).filter(|_| is_client) {
            return fail(cx, &pending, failure);
        }
        if cx.raft.is_leader() {
            if let Some(failure) = cx.leading.no_space.clone().filter(|_| !pending.is_from_replica()) {
                // A voter with free space is about to respond.
                if failure.code.is_retryable() {
                    return self.wait(cx, now.mono.after(RETRY_AFTER), pending);
                }
                return fail(cx, &pending, failure);
            }
            // Hold the append back in two cases: a newly elected leader must first apply an entry of its own term, and
            // a leader with a full disk is about to transfer leadership to a voter with free space.
            if !can_validate(cx) || cx.disk.is_low() && cx.leading.no_space.is_none() {
                return self.wait(cx, now.mono.after(RETRY_AFTER), pending);
            }
            if pending.options.is_some() {
                let count = record::count(&pending.append.batch).unwrap_or(0);
                pending.build_dedup_header(cx, count);
            }
            if self.batcher.full_bytes() >= waiting_bytes_max(cx) {
                return fail(cx, &pending, too_many_uncommitted());
            }
            if let Err((origin, why)) = self.batcher.add(pending) {
                respond(cx, origin, Err(not_applied(Code::Invalid, why.to_string(), "")));
            }
            return;
        }
        match (pending.origin, cx.reachable_leader(host)) {
            (Origin::Client { .. }, Some(leader)) => self.forward(cx, now, leader, pending),
            (Origin::Client { .. }, None) => self.wait(cx, now.mono.after(RETRY_AFTER), pending),
            (origin @ Origin::Agent { .. }, _) => {
                respond(cx, origin, Err(not_applied(Code::NoQuorum, "this agent is not the leader", "")));
            }
        }
    }

    fn wait(&mut self, cx: &mut Context, not_before: Mono, pending: Pending) {
        let bytes = pending.append.batch.len();
        if self.waiting.len() >= WAITING_MAX || self.waiting_bytes + bytes > waiting_bytes_max(cx) {
            let failure = not_applied(Code::Busy, "too many appends are waiting for a leader", "retry later");
            return fail(cx, &pending, failure);
        }
        self.waiting_bytes += bytes;
        cx.timers.wake(Timer::Appends, not_before.min(pending.deadline));
        self.waiting.push_back((not_before, pending));
    }

    fn forward(&mut self, cx: &mut Context, now: Now, leader: NodeId, pending: Pending) {
        let id = cx.token();
        let left = pending.deadline.since(now.mono);
        let timeout_ms = u32::try_from(left.as_millis()).unwrap_or(u32::MAX);
        let append = Append { timeout_ms, hops: 1, ..pending.append.clone() };
        let (abandon_at, appends) = (pending.deadline, pending.origin.appends());
        let message = match &pending.options {
            Some(on) => LogMessage::ForwardOnTerms { id, append, terms: Box::new(on.options.clone()) },
            None if appends > 1 => {
                LogMessage::ForwardOnTerms { id, append, terms: Box::new(AppendOptions::merging(appends)) }
            }
            None => LogMessage::Forward { id, append },
        };
        self.forwarded.insert(id, Forwarded { pending, to: leader, abandon_at });
        cx.send_to_replica(leader, Class::Bulk, message);
    }

    // Proposing batches.

    /// Returns whether the leader's log has so much uncommitted data that even full entries must wait.
    pub(crate) fn is_window_full(&self, host: &Host, cx: &Context) -> bool {
        self.pipeline.is_full(host, cx)
    }

    pub(super) fn prefer_large_entries(&mut self, is_preferred: bool) {
        self.pipeline.prefers_large_entries = is_preferred;
    }

    /// Returns when the next entry is due, if it only waits for its time.
    pub(crate) fn poll_timeout(&self) -> Option<Mono> {
        self.pipeline.poll_timeout()
    }

    /// Returns the next entry for this leader to propose, if one is due.
    pub(crate) fn next_proposal(&mut self, host: &Host, cx: &mut Context, now: Now) -> Option<Proposal> {
        self.pipeline.clear_timeout();
        if self.batcher.is_empty() {
            return None;
        }
        let lacks_space = match cx.leading.no_space {
            Some(_) => !self.batcher.appends().all(Pending::is_from_replica),
            None => cx.disk.is_low(),
        };
        if !can_validate(cx) || lacks_space {
            // None of these appends was proposed, so each can safely be forwarded to the new leader, queued or
            // rejected.
            for pending in self.batcher.take_all() {
                self.submit(host, cx, now, pending);
            }
            return None;
        }
        loop {
            let is_free = self.pipeline.is_free(now.mono, self.proposed.values().map(|proposed| proposed.since));
            if self.batcher.has_full_batch() {
                self.batcher.limit_entries(cx.raft.quorum_send_limits().append_bytes);
            }
            let is_due = is_free || self.batcher.has_full_batch();
            if is_due && self.proposed.len() >= pipeline::ENTRIES_IN_FLIGHT_MAX && self.is_window_full(host, cx) {
                return None;
            }
            let batch = self.batcher.next(is_free)?;
            let Some(batch) = self.validate_batch(host, cx, now, batch) else { continue };
            match self.validator.number(&cx.state.log, batch) {
                Ok((parts, payload, records)) => {
                    let Some(parts) = self.validate_new_streams(host, cx, parts) else { continue };
                    let ticket = cx.token();
                    self.proposed.insert(ticket, Proposed { parts, since: now.mono, header: None });
                    return Some(Proposal { ticket, payload, records });
                }
                // A single invalid append makes the whole batch fail. Retry each append in its own batch, so that only
                // the invalid one is rejected.
                Err((parts, _)) if parts.len() > 1 => self.batcher.put_back_singly(parts),
                Err((parts, why)) => {
                    let code = code_of(why);
                    for part in parts {
                        fail(cx, &part.pending, not_applied(code, why.to_string(), ""));
                    }
                }
            }
        }
    }

    /// Validates the options and the streams of the appends in `batch`. Returns the batch if every append in it can be
    /// proposed now. Otherwise returns `None`: the appends that cannot be proposed are answered or deferred, and the
    /// others are requeued.
    fn validate_batch(&mut self, host: &Host, cx: &mut Context, now: Now, mut batch: Batch) -> Option<Batch> {
        if !batch.has_options && !self.validator.reserved.exist(&cx.state.pins) {
            return Some(batch);
        }
        let (mut earlier, mut accepted, mut others) = (EarlierAppends::default(), Vec::new(), Vec::new());
        for part in std::mem::take(&mut batch.parts) {
            let verdict = match self.validator.validate(host, cx, &part.pending, &earlier) {
                Verdict::Write(()) => full_disks::check_space(host, cx, now, &part.pending),
                verdict => verdict,
            };
            match verdict {
                Verdict::Write(()) => {
                    part.pending.dedup_header().into_iter().for_each(|header| earlier.add(header));
                    accepted.push(part);
                }
                verdict => others.push((part.pending, verdict)),
            }
        }
        if others.is_empty() {
            return Some(Batch { parts: accepted, ..batch });
        }
        self.batcher.put_back(accepted);
        for (pending, verdict) in others {
            match verdict {
                Verdict::Write(()) | Verdict::Wait => self.wait(cx, now.mono.after(RETRY_AFTER), pending),
                Verdict::Done(appended) => respond(cx, pending.origin, Ok(appended)),
                Verdict::Refused(failure) => fail(cx, &pending, failure),
                // It may have overtaken its producer's accepted appends while those were waiting.
                Verdict::IfLeading(_) if pending.dedup_header().is_some_and(|it| earlier.has_producer_of(it)) => {
                    self.wait(cx, now.mono.after(RETRY_AFTER), pending);
                }
                Verdict::IfLeading(result) => {
                    self.refused.insert(cx.confirm_leader(now, Waiter::Append), (pending, result));
                }
            }
        }
        None
    }

    /// Returns the appends of the batch that was just numbered, if they may create all their new streams. Otherwise
    /// refuses those that may not, and requeues the others.
    #[inline]
    fn validate_new_streams(&mut self, host: &Host, cx: &mut Context, parts: Vec<Part>) -> Option<Vec<Part>> {
        let Some(mut refused) = self.validator.refuse_new_streams(host, &cx.state.log, &parts) else {
            return Some(parts);
        };
        let mut accepted = Vec::with_capacity(parts.len());
        for (index, part) in parts.into_iter().enumerate() {
            match refused.remove(&index) {
                Some(failure) => fail(cx, &part.pending, failure),
                None => accepted.push(part),
            }
        }
        self.batcher.put_back(accepted);
        None
    }

    /// Sends a result that was held back. If the leader was not confirmed, requeues the append to be validated again.
    pub(crate) fn on_confirmation(&mut self, cx: &mut Context, now: Now, ticket: u64, is_confirmed: bool) {
        let Some((pending, result)) = self.refused.remove(&ticket) else { return };
        match result {
            _ if !is_confirmed => self.wait(cx, now.mono.after(RETRY_AFTER), pending),
            Ok(appended) => respond(cx, pending.origin, Ok(appended)),
            Err(failure) => fail(cx, &pending, failure),
        }
    }

    /// Records that an internal command was proposed at `index`. The command may change which client owns a producer or
    /// consumer.
    pub(crate) fn command_proposed(&mut self, index: LogIndex) {
        self.validator.command_proposed(index);
    }

    /// Records that the entry at `index` may create or drop the users' state machines `names`.
    pub(crate) fn machines_proposed(&mut self, index: LogIndex, names: Vec<String>) {
        self.validator.reserved.proposed(index, names);
    }

    /// Returns the offset that the leader's next record gets.
    pub(crate) fn next_offset(&self, cx: &Context) -> u64 {
        self.validator.next_offset(cx)
    }

    /// Writes the stream sequence numbers into records that the leader has built itself. Returns `None` if they would
    /// create too many streams. If they are appended, [`other_records_appended`](Self::other_records_appended) must be
    /// called next, so that later preconditions see them.
    pub(crate) fn number_other_records(&mut self, cx: &Context, payload: BytesMut) -> Option<Bytes> {
        let numbered = self.validator.number(&cx.state.log, Batch { payload, ..Batch::default() });
        numbered.ok().map(|(_, payload, _)| payload)
    }

    pub(crate) fn other_records_appended(&mut self, header: &EntryHeader) {
        self.validator.confirm_appended(header);
    }

    /// Records the result of proposing a batch. `header` is set if the entry was appended to the local log.
    pub(crate) fn proposed(&mut self, cx: &mut Context, now: Now, ticket: u64, header: Option<EntryHeader>) {
        let Some(header) = header else { return };
        self.validator.confirm_appended(&header);
        if let Some(proposed) = self.proposed.get_mut(&ticket) {
            proposed.header = Some(header);
        }
        if mutant!(AckAtProposal) {
            self.handle_outcome(cx, now, ticket, Outcome::Committed { position: header.position() });
        }
    }

    /// Releases the in-flight state of applied entries and retries waiting appends.
    pub(crate) fn applied(&mut self, host: &Host, cx: &mut Context, now: Now) {
        let is_all_applied = cx.applied.index == cx.raft.last().index;
        self.validator.applied(&cx.state.log, cx.applied.index, is_all_applied);
        self.retry(host, cx, now);
    }

    // Outcomes of proposals.

    /// Handles the outcome of a proposal. Returns whether `ticket` belonged to a batch of appends.
    pub(crate) fn handle_outcome(&mut self, cx: &mut Context, now: Now, ticket: u64, outcome: Outcome) -> bool {
        let Some(proposed) = self.proposed.remove(&ticket) else { return false };
        match outcome {
            Outcome::Committed { .. } => self.committed(cx, now, proposed),
            Outcome::Lost => self.not_appended(cx, now, proposed, None),
            Outcome::Rejected(reject) => self.not_appended(cx, now, proposed, Some(reject)),
        }
        true
    }

    fn committed(&mut self, cx: &mut Context, now: Now, Proposed { parts, since, header }: Proposed) {
        let header = header.expect("a committed entry was sealed when it was proposed");
        self.replicate.add(now.mono.since(since));
        let (term, time, lamport) = (header.term.0, header.time.0, header.lamport);
        for Part { pending, first, count } in parts {
            for _ in 0..pending.origin.appends() {
                self.queue.add(since.since(pending.since));
                self.total.add(now.mono.since(pending.since));
            }
            let first = header.base_offset + if mutant!(AckAtFirstOffset) { 0 } else { u64::from(first) };
            let last = first + u64::from(count) - 1;
            respond(cx, pending.origin, Ok(Appended { first, last, term, time, lamport, deduped: false }));
        }
    }

    /// Handles an entry that is certainly not in the log. Local clients' appends are retried if leadership was lost.
    /// All other appends fail.
    fn not_appended(&mut self, cx: &mut Context, now: Now, proposed: Proposed, reject: Option<Reject>) {
        let failure = match reject {
            Some(Reject::Overloaded) => too_many_uncommitted(),
            Some(Reject::Halted) => {
                not_applied(Code::Unavailable, "this agent has stopped taking part in Raft", "ask another agent")
            }
            _ => not_applied(Code::NoQuorum, "the leader changed or has no quorum", "retry"),
        };
        for Part { pending, .. } in proposed.parts {
            match (pending.origin, failure.code) {
                (Origin::Client { .. }, Code::NoQuorum) => self.wait(cx, now.mono.after(RETRY_AFTER), pending),
                _ => fail(cx, &pending, failure.clone()),
            }
        }
    }

    // Forwarded appends.

    /// Handles the leader's response to a forwarded append.
    pub(crate) fn handle_response(
        &mut self,
        cx: &mut Context,
        now: Now,
        node: NodeId,
        id: u64,
        result: Result<Appended, Failure>,
    ) {
        if self.forwarded.get(&id).is_none_or(|forwarded| forwarded.to != node) {
            return;
        }
        let Some(Forwarded { mut pending, .. }) = self.forwarded.remove(&id) else { return };
        match result {
            Err(failure) if failure.code == Code::NoQuorum && failure.effect == Effect::NotApplied => {
                self.wait(cx, now.mono.after(RETRY_AFTER), pending);
            }
            Err(failure) if failure.code == Code::Unknown && pending.is_idempotent() && pending.deadline > now.mono => {
                pending.may_be_committed = true;
                self.wait(cx, now.mono.after(RETRY_AFTER), pending);
            }
            Err(failure) => fail(cx, &pending, failure),
            Ok(appended) => respond(cx, pending.origin, Ok(appended)),
        }
    }

    /// Handles a lost connection to `node`. The outcome of the appends forwarded to it is unknown.
    pub(crate) fn peer_lost(&mut self, host: &Host, cx: &mut Context, now: Now, node: NodeId) {
        if mutant!(ForwardedTwice) {
            let lost = self.take_forwarded(|forwarded| forwarded.to == node);
            lost.into_iter().for_each(|lost| self.wait(cx, now.mono, lost.pending));
        }
        for forwarded in self.forwarded.values_mut().filter(|forwarded| forwarded.to == node) {
            forwarded.abandon_at = now.mono.min(forwarded.abandon_at);
        }
        self.expire(host, cx, now);
    }

    /// Extends the wait for responses from the leader `node`. That leader has announced that it is transferring
    /// leadership or was deposed. The wait may already have been shortened, because a message from the new leader can
    /// arrive before the announcement.
    pub(crate) fn transfer_announced(&mut self, now: Now, node: NodeId) {
        let until = now.mono.after(TRANSFERRING_LEADER_TIMEOUT);
        self.transferring = Some((node, until));
        for forwarded in self.forwarded.values_mut().filter(|forwarded| forwarded.to == node) {
            if forwarded.abandon_at > now.mono {
                forwarded.abandon_at = until.min(forwarded.pending.deadline);
            }
        }
    }

    /// Handles a change of this node's term, role or leader.
    pub(crate) fn role_changed(&mut self, host: &Host, cx: &mut Context, lost_leadership: bool) {
        self.validator.reset();
        self.pipeline.follow_links(host, cx);
        self.batcher.limit_entries(cx.raft.quorum_send_limits().append_bytes);
        if lost_leadership && !self.is_empty() {
            notify_forwarders(host, cx);
        }
    }

    /// After a leader change, waits briefly for the old leader to answer forwarded appends. Appends that stay
    /// unanswered are then reported with an unknown outcome. If there is no new leader, the wait continues, because the
    /// old leader may only be paused.
    pub(crate) fn leader_changed(&mut self, host: &Host, cx: &mut Context, now: Now) {
        let leader = cx.followed_leader(host);
        let transferring = self.transferring.filter(|(_, until)| *until > now.mono);
        let is_orphan = |forwarded: &&mut Forwarded| leader.is_some_and(|leader| leader != forwarded.to);
        for forwarded in self.forwarded.values_mut().filter(is_orphan) {
            let until = transferring.filter(|(node, _)| *node == forwarded.to).map(|(_, until)| until);
            forwarded.abandon_at = until.unwrap_or(now.mono.after(OLD_LEADER_TIMEOUT)).min(forwarded.abandon_at);
        }
        self.retry(host, cx, now);
    }

    // Retries and timeouts.

    /// Resubmits the waiting appends that are due, if a leader is available.
    pub(crate) fn retry(&mut self, host: &Host, cx: &mut Context, now: Now) {
        let is_ready = cx.is_ready_leader();
        let refuses = cx.raft.is_leader() && cx.leading.no_space.is_some();
        if !refuses && !is_ready && cx.reachable_leader(host).is_none() {
            return;
        }
        for _ in 0..self.waiting.len() {
            let Some((not_before, pending)) = self.waiting.pop_front() else { break };
            self.waiting_bytes -= pending.append.batch.len();
            if not_before <= now.mono || is_ready {
                self.submit(host, cx, now, pending);
            } else {
                self.wait(cx, not_before, pending);
            }
        }
    }

    /// Times out expired appends, and updates the latency windows and the batch size limit.
    pub(crate) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now) {
        for latency in [&mut self.queue, &mut self.replicate, &mut self.total] {
            latency.tick(now.mono);
        }
        self.pipeline.follow_links(host, cx);
        self.batcher.limit_entries(cx.raft.quorum_send_limits().append_bytes);
        self.expire(host, cx, now);
        cx.timers.rearm(Timer::Appends, self.next_deadline());
    }

    fn next_deadline(&self) -> Option<Mono> {
        let waiting = self.waiting.iter().map(|(_, pending)| pending.deadline);
        let proposed = self.proposed.values().flat_map(|proposed| &proposed.parts).map(|part| part.pending.deadline);
        let forwarded = self.forwarded.values().map(|forwarded| forwarded.abandon_at);
        let refused = self.refused.values().map(|(pending, _)| pending.deadline);
        let waiting = waiting.chain(refused);
        waiting.chain(self.batcher.appends().map(|pending| pending.deadline)).chain(proposed).chain(forwarded).min()
    }

    /// Fails the appends whose deadline has passed, either as not appended or with an unknown outcome.
    fn expire(&mut self, host: &Host, cx: &mut Context, now: Now) {
        self.retry(host, cx, now);
        let is_late = |deadline: Mono| deadline <= now.mono;
        let mut not_proposed = self.batcher.take_expired(now.mono);
        if !not_proposed.is_empty() && cx.is_ready_leader() && self.is_window_full(host, cx) {
            not_proposed.drain(..).for_each(|pending| fail(cx, &pending, too_many_uncommitted()));
        }
        let is_leaderless = !cx.raft.is_leader() && cx.reachable_leader(host).is_none();
        let lacks_leader = |pending: &Pending| is_leaderless && is_late(pending.since.after(LEADER_TIMEOUT));
        for _ in 0..self.waiting.len() {
            match self.waiting.pop_front() {
                Some((_, pending)) if is_late(pending.deadline) || lacks_leader(&pending) => {
                    self.waiting_bytes -= pending.append.batch.len();
                    not_proposed.push(pending);
                }
                Some(waiting) => self.waiting.push_back(waiting),
                None => break,
            }
        }
        let late = self.refused.iter().filter(|(_, (pending, _))| is_late(pending.deadline)).map(|(ticket, _)| *ticket);
        let late: Vec<u64> = late.collect();
        not_proposed.extend(late.iter().filter_map(|ticket| self.refused.remove(ticket)).map(|(pending, _)| pending));
        for pending in not_proposed {
            let no_space = cx.leading.no_space.clone().filter(|_| pending.is_from_replica());
            let failure = no_space.unwrap_or_else(|| never_proposed(host, cx));
            fail(cx, &pending, failure);
        }
        let mut unconfirmed = Vec::new();
        for proposed in self.proposed.values_mut() {
            unconfirmed.extend(proposed.parts.extract_if(.., |part| is_late(part.pending.deadline)));
        }
        for part in unconfirmed {
            let failure = unknown("the leader wrote it, but no quorum confirmed it in time");
            let failure = if mutant!(UnconfirmedSaidFailed) { never_proposed(host, cx) } else { failure };
            respond(cx, part.pending.origin, Err(failure));
        }
        for forwarded in self.take_forwarded(|forwarded| is_late(forwarded.abandon_at)) {
            if forwarded.pending.is_idempotent() && !is_late(forwarded.pending.deadline) {
                let pending = Pending { may_be_committed: true, ..forwarded.pending };
                self.wait(cx, now.mono.after(RETRY_AFTER), pending);
                continue;
            }
            let failure = unknown("it was sent to a leader, which did not answer");
            let failure = if mutant!(UnansweredSaidFailed) { never_proposed(host, cx) } else { failure };
            respond(cx, forwarded.pending.origin, Err(failure));
        }
    }

    fn take_forwarded(&mut self, which: impl Fn(&Forwarded) -> bool) -> Vec<Forwarded> {
        let ids: Vec<u64> = self.forwarded.iter().filter(|(_, f)| which(f)).map(|(id, _)| *id).collect();
        ids.into_iter().filter_map(|id| self.forwarded.remove(&id)).collect()
    }

    /// Returns the cumulative histograms of queueing, replication and total latency.
    pub(crate) fn histograms(&self) -> [Histogram; 3] {
        [&self.queue, &self.replicate, &self.total].map(|latency| latency.histogram().clone())
    }

    /// Returns the append latency by stage. `fsync` is the latency of the local disk.
    pub(crate) fn stages(&self, fsync: &Latency) -> AppendStages {
        AppendStages {
            queue: self.queue.summary(),
            fsync: fsync.summary(),
            replicate: self.replicate.summary(),
            total: self.total.summary(),
        }
    }
}

fn waiting_bytes_max(cx: &Context) -> usize {
    if cx.shard.is_some() { SHARD_WAITING_BYTES_MAX } else { WAITING_BYTES_MAX }
}

/// Checks that the keys of an append belong to this log. The events of a state machine stay in the machine's shard,
/// whatever their keys.
#[inline]
fn check_shard(cx: &Context, pending: &Pending) -> Result<(), Failure> {
    match &cx.shard {
        Some(shard) if !pending.is_from_replica() && !mutant!(ForeignKeyAccepted) => {
            shard.check_keys(&pending.append.batch)
        }
        _ => Ok(()),
    }
}

/// Returns whether this leader can validate appends. A leader's applied state is complete only after the leader has
/// applied an entry of its own term.
#[inline]
fn can_validate(cx: &Context) -> bool {
    cx.is_ready_leader() || mutant!(JudgedBeforeOwnEntry) && cx.raft.is_leader() && cx.has_min_level()
}

fn too_many_uncommitted() -> Failure {
    let hint = "retry later; appends arrive faster than the links or disks of the voters accept them";
    not_applied(Code::Busy, "too many records are waiting to be committed", hint)
}

/// Notifies all peers that this agent is alive and will answer their forwarded appends once it knows the outcome. The
/// peers then keep waiting for those answers even when they see a new leader. The notification is sent before a
/// leadership transfer, and after this agent is deposed as leader.
pub(crate) fn notify_forwarders(host: &Host, cx: &mut Context) {
    let may_forward = |node: &NodeId| cx.shard.is_none() || !cx.is_of_another_log(host, *node);
    let forwarders: Vec<NodeId> = host.peers.up().map(|peer| peer.node).filter(may_forward).collect();
    forwarders.into_iter().for_each(|node| cx.notify(node, LeaderRequest::HandingOver));
}

/// Fails the current attempt of an append. If an earlier attempt may be committed, the outcome is reported as unknown.
///
/// There is one exception: a conflict on an append with an idempotency key is reported as a definite failure. The
/// leader looks up the key first, so it would have found a committed earlier attempt. The exception does not cover a
/// producer's append. Once a new owner has fenced a producer, the old owner's appends can no longer be looked up.
fn fail(cx: &mut Context, pending: &Pending, failure: Failure) {
    let may_be_committed = pending.may_be_committed && failure.effect == Effect::NotApplied;
    let failure = match failure.code {
        Code::Conflict | Code::NotFound if may_be_committed && pending.has_producer() => {
            Failure { effect: Effect::Unknown, ..failure }
        }
        Code::Conflict => failure,
        _ if may_be_committed => unknown(&failure.what),
        _ => failure,
    };
    respond(cx, pending.origin, Err(failure));
}

fn respond(cx: &mut Context, origin: Origin, result: Result<Appended, Failure>) {
    match origin {
        Origin::Client { request, appends } => {
            cx.counts.append(&result, appends);
            cx.emit(Output::Answer { request, result: result.map(Reply::Appended) });
        }
        Origin::Agent { node, id, .. } => cx.send_to_replica(node, Class::Bulk, LogMessage::Forwarded { id, result }),
    }
}

/// Builds the failure for an append that never left this agent's memory.
fn never_proposed(host: &Host, cx: &Context) -> Failure {
    let hint = "it was not appended; retry when `quorate status` shows a leader";
    not_applied(Code::NoQuorum, cx.why_no_leader(host), hint)
}

fn unknown(why: &str) -> Failure {
    Failure {
        code: Code::Unknown,
        effect: Effect::Unknown,
        what: format!("the outcome of the append is unknown: {why}"),
        hint: "check whether it is in the log before you append it again".into(),
    }
}
