//! The command path: how the leader serves requests that change or query the replicated state.
//!
//! | stage | where |
//! |---|---|
//! | forward | `Replica::forward` sends the request to the leader, once |
//! | admit | [`Commands::admit`] checks the request's own limits and the queue's bounds |
//! | validate | [`Commands::tick`] checks every queued command against the applied state |
//! | batch | [`Batch`] collects the valid commands, at most one for each object that they change |
//! | propose | `Replica` writes the batch as one entry, or a trim as a checkpoint marker |
//! | apply | every member applies the entry to its state machines |
//! | reply | the leader sends the state machine's result, or finds in the next validation that the command is done |
//!
//! At most one batch is in flight, so validation always sees the effect of all earlier commands.

mod batch;
mod consumers;
mod leases;
mod machines;
mod producers;
pub(super) mod queries;
pub(super) mod renewals;
mod request;
mod retention;
mod shares;
mod validator;
mod workers;

pub(super) use batch::Batch;
pub(crate) use request::Request;

use super::confirmations::{Confirmation, Waiter};
use super::log::RetentionChange;
use super::shares::{Scope, Share};
use super::verdict::Verdict;
use crate::machine::teams::TeamCounts;
use crate::node::context::{Context, Requester, Timer};
use crate::node::failures::{not_applied, not_leading};
use crate::node::host::Host;
use crate::node::message::LeaderResponse;
use batch::{CommandId, Write};
use quorate_primitives::TokenBucket;
use quorate_protocol::api::{Code, Failure, PARTIAL_TRIM, RetentionRequest, WorkerRequest, WriteEffect};
use quorate_raft::{LogIndex, Mono, Now, Position};
use renewals::Gathering;
use request::Queue;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;
use validator::Validator;
use workers::WorkerGroups;

/// Minimum interval between two batches of consumer commands, except commits that advance a position. Thousands of idle
/// consumers then cost ten entries a second.
const CONSUMER_INTERVAL: Duration = Duration::from_millis(100);
/// Commits that advance a position are proposed at once, in at most this many entries a second.
const COMMITS_PER_SECOND: u32 = 200;
const COMMIT_INTERVAL: Duration = Duration::from_micros(1_000_000 / COMMITS_PER_SECOND as u64);
/// Minimum gap between applying a batch that changes the owners of consumers and proposing the next. Producers cannot
/// append while such a batch is in flight, so they would starve without this gap.
const CONSUMER_GAP: Duration = Duration::from_millis(20);
/// Upper bound on the time that a command stays queued.
const TIMEOUT_MAX: Duration = Duration::from_mins(10);

/// Limits the entries with commits. After a quiet period, they may be one second ahead of their rate.
#[derive(Debug)]
struct CommitRate(TokenBucket<Duration>);

impl Default for CommitRate {
    fn default() -> Self {
        Self(TokenBucket::new(COMMITS_PER_SECOND, 1 + COMMITS_PER_SECOND, Duration::ZERO))
    }
}

impl CommitRate {
    fn next_at(&self) -> Mono {
        Mono(0).after(self.0.available_at())
    }

    fn count(&mut self, now: Mono) {
        self.0.take(now.since(Mono(0)));
    }
}

/// A command that has not been answered yet.
#[derive(Debug)]
struct Pending {
    request: Request,
    requester: Requester,
    deadline: Mono,
    /// Until when the command waits for other [renewals].
    not_before: Mono,
    /// The lease clock when the command arrived, less the [slack of a renewal](consumers::renewal_slack_us).
    arrived_us: u64,
    confirmation: Confirmation,
    /// The most recent entry that this command was written to.
    entry: Option<LogIndex>,
    /// For a query that waits, the generation of its state machine when it was last evaluated.
    waits_at: Cell<Option<u128>>,
}

/// The next step for one command.
enum Step {
    Reply(Result<LeaderResponse, Failure>),
    Confirm,
    Write(Write),
    Wait,
}

/// The batch that has been proposed and not yet applied.
#[derive(Debug)]
struct InFlight {
    proposed_us: u64,
    position: Position,
    changes_consumers: bool,
    /// The commands that get their result from a state machine, in the order of the entry.
    awaiting_results: Vec<CommandId>,
}

/// The leader's queue of commands. It is empty on other members.
#[derive(Debug, Default)]
pub(crate) struct Commands {
    pending: BTreeMap<CommandId, Pending>,
    /// The number of pending commands, indexed by [`Queue`].
    lengths: [usize; Queue::COUNT],
    /// How many of those come from each team.
    team_lengths: [TeamCounts; Queue::COUNT],
    next_id: CommandId,
    in_flight: Option<InFlight>,
    /// The trim or retention policy change that the last tick found ready to write. It goes into the next checkpoint
    /// marker, an entry at which all members save a checkpoint.
    marker: Option<(CommandId, RetentionChange)>,
    consumers_not_before: Mono,
    commit_rate: CommitRate,
    gathering: Gathering,
    /// The lease clock when this term's last batch was applied. Counted from its proposal, the next entry of the clock
    /// would always be due on slow disks, and every command would wait behind one.
    clock_written_us: Option<u64>,
    /// How long the last batch was in flight.
    commit_time: Duration,
    workers: WorkerGroups,
}

impl Commands {
    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.in_flight.is_none()
    }

    /// Queues a request, or answers it at once if it is invalid or needs neither an entry nor a quorum.
    pub(super) fn admit(&mut self, host: &Host, cx: &mut Context, now: Now, who: (Requester, Mono), request: Request) {
        let (requester, deadline) = who;
        if !cx.is_ready_leader() {
            return cx.respond(requester, Err(not_leading()));
        }
        if let Some(result) = request.admit(&Validator::new(host, cx, now)).transpose() {
            return cx.respond(requester, result);
        }
        let queue = request.queue();
        if self.lengths[queue as usize] >= queue.capacity() {
            let what = format!("too many {} are queued at the leader", queue.subject());
            return cx.respond(requester, Err(not_applied(Code::Busy, what, "retry later")));
        }
        let (teams, capacity) = (&mut self.team_lengths[queue as usize], queue.capacity() as u64);
        if let Some(share) = Share::of(host, request.client())
            && teams.get(share.team) >= share.limit(capacity)
        {
            let rows = format!("queued {}", queue.subject());
            return cx.respond(requester, Err(share.used_up(Code::Busy, Scope::Own, (capacity, &rows), "retry later")));
        }
        teams.add(request.client());
        self.lengths[queue as usize] += 1;
        let id = self.new_id();
        let deadline = deadline.min(now.mono.after(TIMEOUT_MAX));
        let (confirmation, waits_at) = (Confirmation::NotRequested, Cell::new(None));
        let (mut arrived_us, advances_consumer) = (cx.lease_clock.at(now.mono, true), request.advances_consumer(cx));
        if let Request::Consumer(request) = &request {
            let slack_us = consumers::renewal_slack_us(cx, request, deadline.since(now.mono), self.commit_time);
            arrived_us = arrived_us.saturating_sub(slack_us);
        }
        let not_before = self.gathering.admit(cx, &request, now.mono, deadline, self.commit_time);
        let pending =
            Pending { request, requester, deadline, not_before, arrived_us, confirmation, entry: None, waits_at };
        self.pending.insert(id, pending);
        match queue {
            _ if now.mono < not_before => cx.timers.wake(Timer::Commands, not_before),
            Queue::Queries => {
                self.confirm(cx, now, id);
                cx.timers.wake(Timer::Commands, deadline);
            }
            Queue::Consumers => {
                let due = if advances_consumer { self.commit_rate.next_at() } else { self.consumers_not_before };
                // A tick validates the whole queue. While a batch is in flight, it proposes nothing, so many share one.
                let earliest = if self.in_flight.is_some() { now.mono.after(COMMIT_INTERVAL) } else { now.mono };
                cx.timers.wake(Timer::Commands, due.max(earliest).min(deadline));
            }
            Queue::Producers | Queue::Retention | Queue::Machines => cx.request_tick(now),
        }
    }

    /// Answers a request of a worker group, which needs neither an entry nor a quorum.
    pub(super) fn serve_worker(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        who: Requester,
        request: &WorkerRequest,
    ) {
        if !cx.is_ready_leader() {
            return cx.respond(who, Err(not_leading()));
        }
        let result = self.workers.serve(&Validator::new(host, cx, now), request);
        cx.respond(who, result.map(LeaderResponse::Machine));
    }

    /// Validates all queued commands, answers those that have finished, and returns the next batch to propose.
    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now) -> Option<Batch> {
        self.marker = None;
        self.workers.expire(cx.lease_clock.us());
        let (mut batch, mut replies, mut unconfirmed) = (Batch::default(), Vec::new(), Vec::new());
        let consumers_are_due = now.mono >= self.consumers_not_before;
        let (commits_are_due, mut has_commits) = (now.mono >= self.commit_rate.next_at(), false);
        let validator = Validator::new(host, cx, now);
        // A hold is a request to protect records from deletion. This is the lowest offset that any unfinished hold
        // earlier in the queue is about to protect.
        let mut held_from = u64::MAX;
        for (&id, pending) in &self.pending {
            // Ignore a pending hold (a request to protect records from deletion) while disks are full. The disks may
            // never accept its entry, and the hold must not block the trim that frees space.
            if let (Some(from), None) = (pending.request.hold_from(), &cx.leading.no_space) {
                held_from = held_from.min(from);
            }
            let is_consumer = pending.request.queue() == Queue::Consumers;
            match pending.next_step(&validator) {
                Step::Reply(result) => replies.push((id, result)),
                _ if pending.deadline <= now.mono => replies.push((id, Err(pending.timed_out(host, cx)))),
                Step::Confirm => unconfirmed.push(id),
                Step::Write(Write::Marker(change)) if change.first > Some(held_from) => {}
                // A trim or policy change that no pending hold blocks goes into a checkpoint marker entry. That entry
                // does not wait for the batch in flight, because full disks may accept the batch only after a trim.
                Step::Write(Write::Marker(change)) => self.marker = self.marker.or(Some((id, change))),
                Step::Write(_) if self.in_flight.is_some() || now.mono < pending.not_before => {}
                Step::Write(write) if commits_are_due && pending.request.advances_consumer(cx) => {
                    has_commits |= batch.add(id, write);
                }
                Step::Write(write) if consumers_are_due || !is_consumer => {
                    if batch.add(id, write) && is_consumer {
                        self.consumers_not_before = now.mono.after(CONSUMER_INTERVAL);
                    }
                }
                Step::Write(_) | Step::Wait => {}
            }
        }
        if has_commits {
            self.commit_rate.count(now.mono);
        }
        // Expiries come last, so that a renewal in the same batch still counts.
        self.add_own_commands(cx, &mut batch);
        replies.into_iter().for_each(|(id, result)| self.reply(cx, id, result));
        unconfirmed.into_iter().for_each(|id| self.confirm(cx, now, id));
        cx.timers.rearm(Timer::Commands, self.next_timeout(now.mono, batch.is_empty()));
        (!batch.is_empty()).then_some(batch)
    }

    /// Adds the commands that no client requests.
    fn add_own_commands(&mut self, cx: &Context, batch: &mut Batch) {
        if self.in_flight.is_some() || !cx.can_write_expiries() {
            return;
        }
        let clock = leases::is_clock_due(cx, self.clock_written_us).then_some(Write::Clock);
        for write in leases::expiries(cx).chain(clock) {
            if !batch.add(self.new_id(), write) {
                break;
            }
        }
    }

    fn new_id(&mut self) -> CommandId {
        self.next_id.0 += 1;
        self.next_id
    }

    fn next_timeout(&self, now: Mono, is_batch_empty: bool) -> Option<Mono> {
        let deadline = self.pending.values().map(|pending| pending.deadline).min()?;
        if self.in_flight.is_some() || !is_batch_empty {
            // Only the deadline needs a timer, because applying the batch triggers the next tick anyway.
            return Some(deadline);
        }
        let due = [self.consumers_not_before, self.commit_rate.next_at(), self.gathering.until];
        let due = due.into_iter().filter(|due| *due > now).min();
        Some(deadline.min(due.unwrap_or(now.after(CONSUMER_INTERVAL))))
    }

    /// Records that `batch` is in the leader's log at `position`.
    pub(super) fn proposed(&mut self, cx: &mut Context, batch: Batch, position: Position) {
        assert!(self.in_flight.is_none(), "two batches of commands are in flight");
        let releasing = batch.machine_commands().iter().filter_map(|command| leases::released_by(cx, command));
        cx.leases.releasing = Some((position, releasing.collect()));
        let changes_consumers = batch.changes_consumers();
        let (ids, awaiting_results) = batch.into_ids();
        // The only commands that no client has requested are the leader's expiries.
        let expiries = awaiting_results.iter().filter(|id| !self.pending.contains_key(id)).count();
        cx.counts.keys.expired_leases += expiries as u64;
        ids.into_iter().for_each(|id| self.written(id, position.index));
        self.in_flight =
            Some(InFlight { proposed_us: cx.lease_clock.us(), position, changes_consumers, awaiting_results });
    }

    /// Returns the trim or retention policy change that is waiting to be written in the next checkpoint marker, an
    /// entry at which all members save a checkpoint.
    pub(super) fn marker_change(&self) -> Option<RetentionChange> {
        self.marker.map(|(_, change)| change)
    }

    /// Records that the entry at `index` contains the pending trim or retention policy change,
    /// [`marker_change`](Self::marker_change).
    pub(super) fn marker_proposed(&mut self, index: LogIndex) {
        if let Some((id, _)) = self.marker.take() {
            self.written(id, index);
        }
    }

    fn written(&mut self, id: CommandId, index: LogIndex) {
        if let Some(pending) = self.pending.get_mut(&id) {
            pending.entry = Some(index);
        }
    }

    /// Handles newly applied entries: sends the results of the batch in flight, and allows the next batch.
    pub(super) fn applied(&mut self, cx: &mut Context, now: Now) {
        let Some(batch) = self.in_flight.take_if(|batch| batch.position.index <= cx.applied.index) else {
            return cx.applied.results.clear();
        };
        self.clock_written_us = Some(cx.lease_clock.us());
        self.commit_time = Duration::from_micros(cx.lease_clock.us().saturating_sub(batch.proposed_us));
        // Match results by term as well as index, because a new leader may have replaced the entry at this index.
        let results = std::mem::take(&mut cx.applied.results).into_iter().filter(|(at, _)| *at == batch.position);
        for (id, (_, result)) in batch.awaiting_results.into_iter().zip(results) {
            self.reply(cx, id, Ok(LeaderResponse::Machine(result)));
        }
        if batch.changes_consumers {
            self.consumers_not_before = self.consumers_not_before.max(now.mono.after(CONSUMER_GAP));
        }
        cx.timers.wake(Timer::Commands, now.mono);
    }

    fn confirm(&mut self, cx: &mut Context, now: Now, id: CommandId) {
        let Some(pending) = self.pending.get_mut(&id) else { return };
        pending.confirmation = Confirmation::Requested { ticket: cx.confirm_leader(now, Waiter::Command(id.0)) };
    }

    /// Records whether a quorum has confirmed this leader for the command `id`. If not, the next tick tries again.
    pub(super) fn on_confirmation(&mut self, cx: &mut Context, now: Now, (id, ticket): (u64, u64), is_confirmed: bool) {
        let Some(pending) = self.pending.get_mut(&CommandId(id)) else { return };
        pending.confirmation.end(ticket, is_confirmed);
        if is_confirmed {
            cx.timers.wake(Timer::Commands, now.mono);
        }
    }

    /// Fails all queued commands after this agent has lost leadership. The next leader may still commit those that were
    /// already written to the log.
    pub(super) fn leadership_lost(&mut self, cx: &mut Context) {
        for pending in std::mem::take(self).pending.into_values() {
            let failure = if pending.entry.is_some() { pending.request.interrupted() } else { not_leading() };
            pending.respond(cx, Err(failure));
        }
    }

    fn reply(&mut self, cx: &mut Context, id: CommandId, result: Result<LeaderResponse, Failure>) {
        if let Some(pending) = self.pending.remove(&id) {
            self.lengths[pending.request.queue() as usize] -= 1;
            self.team_lengths[pending.request.queue() as usize].remove(pending.request.client());
            pending.respond(cx, result);
        }
    }
}

impl Pending {
    /// Sends the result. Once the command is in the log, no failure says that it was not applied.
    fn respond(&self, cx: &mut Context, result: Result<LeaderResponse, Failure>) {
        let effect = match self.entry {
            None => WriteEffect::NotApplied,
            Some(index) if index > cx.applied.index => WriteEffect::Unknown,
            Some(_) => WriteEffect::Applied,
        };
        let is_trim = matches!(self.request, Request::Retention(RetentionRequest::Trim { .. }));
        let report = |failure: Failure| match PARTIAL_TRIM {
            (code, partial) if is_trim && effect.is_possible() && failure.code == code => {
                Failure { effect: partial, ..failure }
            }
            _ => effect.report(failure),
        };
        cx.respond(self.requester, result.map_err(report));
    }

    fn timed_out(&self, host: &Host, cx: &Context) -> Failure {
        if matches!((&self.request, self.confirmation), (Request::Query(_), Confirmation::Confirmed)) {
            return not_applied(Code::Late, "the awaited change did not happen in time", "retry");
        }
        self.request.timed_out(host, cx, self.entry.is_some())
    }

    fn next_step(&self, validator: &Validator<'_>) -> Step {
        let cx = validator.cx;
        if !cx.is_ready_leader() {
            // During a leadership transfer, a command that was never written can safely go to the next leader.
            return if self.entry.is_none() { Step::Reply(Err(not_leading())) } else { Step::Wait };
        }
        if matches!(self.confirmation, Confirmation::Requested { .. }) {
            return Step::Wait;
        }
        let generation = self.request.query_generation(cx);
        if generation.is_some() && generation == self.waits_at.get() {
            return Step::Wait;
        }
        let is_in_flight = self.entry.is_some_and(|index| index > cx.applied.index);
        match self.request.validate(validator, self.entry.is_some(), self.arrived_us) {
            Verdict::Done(response) => Step::Reply(Ok(response)),
            // While the command's entry is in the log but not applied, wait regardless of the verdict. Rejecting the
            // command would not remove that entry from the log.
            _ if is_in_flight => Step::Wait,
            Verdict::Refused(failure) => Step::Reply(Err(failure)),
            Verdict::IfLeading(result) if self.confirmation == Confirmation::Confirmed => Step::Reply(result),
            Verdict::IfLeading(_) => Step::Confirm,
            Verdict::Write(write) => Step::Write(write),
            Verdict::Wait => {
                self.waits_at.set(generation);
                Step::Wait
            }
        }
    }
}
