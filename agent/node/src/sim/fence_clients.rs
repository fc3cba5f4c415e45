//! Runs an idempotent producer, the coordinators of a group and an operator, and checks their responses.
//!
//! No request waits for another. Some are stale on purpose, like those of an agent that wakes from a pause.

use super::client::{OperationKind, OperationOutcome};
use super::event::Event;
use super::fence_request::{Batch, FenceRequest};
use super::invariant::Invariant;
use super::plan::{MS, SECOND};
use super::random::Random;
use super::store_request::decode;
use super::world::World;
use crate::node::Reply;
use quorate_protocol::api::Code;
use quorate_protocol::api::deletions::DeletedEnd;
use quorate_protocol::consumers::RaisedFence;
use quorate_protocol::limits::STREAM_DEFAULT;

/// The faults after which a leader may be unable to read deleted entries, and so overestimates a stream's loss.
const ENTRY_LOSSES: [&str; 7] =
    ["logs reset", "full-disk", "fail-read", "rot", "lose-write", "misdirect-write", "stale-tail"];

fn last<T>(count: usize, all: &[T]) -> &[T] {
    &all[all.len().saturating_sub(count)..]
}

impl World {
    pub(super) fn step_fence_clients(&mut self, step: usize) {
        self.check_fence_outcomes();
        if !self.clients_run {
            return;
        }
        let random = &mut Random::of(self.plan.seed, "fence clients", step);
        self.push(self.at + random.log_between(MS, self.plan.knobs.fences_us), Event::FenceClients { step: step + 1 });
        let Some(agent) = self.random_agent(random).filter(|_| self.checker.is_fencing()) else { return };
        let request = match random.below(100) {
            0 => {
                let before = self.checker.acked_next().saturating_sub(random.below(10));
                self.send_request(None, agent, OperationKind::Trim { before }, SECOND);
                return;
            }
            1..=10 => FenceRequest::DeletedEnd(random.pick(&[STREAM_DEFAULT, "other", "m/events"]).unwrap_or_default()),
            11..=55 => self.producer_request(random),
            _ => self.group_request(random, step as u64),
        };
        let timeout_us = random.log_between(10, 2_000) * MS;
        self.send_fence_request(agent, request, timeout_us);
        if let FenceRequest::Produce { epoch, token, batch } = request
            && self.fence_clients.epochs[&epoch].1.last() == Some(&batch)
            && self.uncommitted_batches(epoch).len() == 1
            && random.chance(300)
        {
            // Further batches follow at once, and one of them may be repeated or overtake the others.
            let mut burst = Vec::from_iter((0..random.between(2, 4)).map(|_| self.new_batch(epoch, random)));
            if let Some(extra) = random.pick(&burst).filter(|_| random.chance(500)) {
                burst.insert(random.below(burst.len() as u64) as usize, extra);
            }
            for batch in burst {
                self.send_fence_request(agent, FenceRequest::Produce { epoch, token, batch }, timeout_us);
            }
        }
    }

    /// Returns the last batches of `epoch`, from the first that is not committed.
    fn uncommitted_batches(&self, epoch: usize) -> &[Batch] {
        let batches = self.fence_clients.epochs.get(&epoch).map_or(&[][..], |(_, batches)| batches);
        last(batches.iter().rev().take_while(|batch| self.checker.offset_of(batch.first).is_none()).count(), batches)
    }

    fn new_batch(&mut self, epoch: usize, random: &mut Random) -> Batch {
        let (_, batches) = self.fence_clients.epochs.get_mut(&epoch).expect("the epoch is open");
        let at = batches.last().map_or(0, |batch| batch.at + batch.count);
        let batch = Batch { first: self.next_value, count: random.between(1, 3), at };
        self.next_value += batch.count;
        self.checker.fencing.batch_epochs.insert(batch.first, epoch);
        batches.push(batch);
        batch
    }

    fn producer_request(&mut self, random: &mut Random) -> FenceRequest {
        let newest = self.checker.fencing.newest_epoch;
        let epoch = (newest + usize::from(random.chance(30))).saturating_sub(random.chance(150).into());
        let Some(&(token, ref batches)) = self.fence_clients.epochs.get(&epoch) else {
            return FenceRequest::Open { epoch };
        };
        let uncommitted = self.uncommitted_batches(epoch).first().copied();
        let retry = random.pick(last(6, batches)).filter(|_| random.chance(400));
        let batch = retry.or(uncommitted).unwrap_or_else(|| self.new_batch(epoch, random));
        FenceRequest::Produce { epoch, token, batch }
    }

    fn group_request(&self, random: &mut Random, step: u64) -> FenceRequest {
        let (token, position) = (self.checker.fencing.group().token.max(2), random.below(1_000));
        let grants = last(if random.chance(200) { 3 } else { 1 }, &self.fence_clients.grants);
        match (random.below(40), random.pick(grants)) {
            (0, _) => FenceRequest::Drop,
            (1 | 2, _) => FenceRequest::Seek { position },
            (3..=6, _) => FenceRequest::Fence { token: random.between(token - 1, token + 1) },
            (7..=18, _) | (_, None) => FenceRequest::Fence { token },
            (_, Some((token, epoch))) => {
                FenceRequest::Commit { token, epoch, counter: step + random.below(8), position }
            }
        }
    }

    /// Sends a request. Returns the operation's index, or `None` if the agent is down.
    pub(super) fn send_fence_request(&mut self, agent: usize, request: FenceRequest, timeout_us: u64) -> Option<usize> {
        self.log(format_args!("a client of fences sends {request:?}"));
        let operation = self.send_body(None, agent, OperationKind::Fences, timeout_us, request.to_body(timeout_us))?;
        if let FenceRequest::Produce { epoch, batch, .. } = request
            && self.uncommitted_batches(epoch).iter().skip(1).any(|later| *later == batch)
        {
            self.fence_clients.early.insert(operation);
        }
        self.fence_clients.sent.push((request, operation, self.checker.fencing.history.len()));
        Some(operation)
    }

    /// Runs between the agents' ticks, when the model has all entries on which the responses are based.
    fn check_fence_outcomes(&mut self) {
        for sent @ (request, operation, _) in std::mem::take(&mut self.fence_clients.sent) {
            let Some(outcome) = self.operations[operation].outcome.clone() else {
                self.fence_clients.sent.push(sent);
                continue;
            };
            let Some((counter, is_correct)) = self.on_fence_outcome(sent, &outcome) else { continue };
            self.counters.count(counter);
            if !is_correct {
                let invariant = match request {
                    FenceRequest::Open { .. } | FenceRequest::Produce { .. } => Invariant::ProducerEpochs,
                    FenceRequest::DeletedEnd(_) => Invariant::DeletionsKnown,
                    _ => Invariant::CommitsConditional,
                };
                self.checker.report_violation(invariant, format!("the model rules out {outcome:?} for {request:?}"));
            }
        }
    }

    /// Returns the counter for a definite outcome, and whether the model allows that outcome. The group had been in
    /// `states` states when the request was sent.
    fn on_fence_outcome(
        &mut self,
        (request, operation, states): (FenceRequest, usize, usize),
        outcome: &OperationOutcome,
    ) -> Option<(&'static str, bool)> {
        let OperationOutcome::Answered(result) = outcome else { return None };
        let (model, clients) = (&mut self.checker.fencing, &mut self.fence_clients);
        Some(match (request, result.as_ref().map_err(|failure| failure.code)) {
            (FenceRequest::Open { epoch }, Ok(Reply::Opened(opened))) => {
                ("epochs opened", clients.epochs.entry(epoch).or_insert((opened.token, Vec::new())).0 == opened.token)
            }
            (FenceRequest::Open { epoch } | FenceRequest::Produce { epoch, .. }, Err(Code::Conflict)) => {
                ("epochs fenced", epoch < model.newest_epoch)
            }
            (FenceRequest::Produce { batch, .. }, Ok(Reply::Appended(appended))) => {
                let offsets = [batch.first, batch.first + batch.count - 1].map(|value| self.checker.offset_of(value));
                let counter = if appended.deduped { "batches repeated" } else { "batches appended" };
                (counter, offsets == [Some(appended.first), Some(appended.last)])
            }
            (FenceRequest::Produce { .. }, Err(Code::Refused)) if clients.early.contains(&operation) => {
                ("batches refused as early", true)
            }
            (FenceRequest::Produce { epoch, batch, .. }, Err(Code::Refused | Code::NotFound)) => {
                let recent = 5 + self.uncommitted_batches(epoch).len();
                ("batches forgotten", !last(recent, &self.fence_clients.epochs.get(&epoch)?.1).contains(&batch))
            }
            (FenceRequest::Fence { token }, Ok(Reply::Consumers(all))) => {
                let RaisedFence { epoch, consumer } = RaisedFence::from_wire(&all[..])?;
                let position = consumer.map(|consumer| consumer.position);
                let during = model.history[states.saturating_sub(1)..].iter();
                let mut fences =
                    during.filter(|it| (it.token, it.position) == (token, position)).filter_map(|it| it.fence);
                let Some(fence) = fences.next() else { return Some(("offsets fetched", false)) };
                // The coordinator uses the epoch only if the model knows which fence it belongs to.
                let is_known = fences.all(|other| other == fence);
                clients.grants.extend((is_known && !model.fences.contains_key(&epoch)).then_some((token, epoch)));
                ("offsets fetched", !is_known || *model.fences.entry(epoch).or_insert(fence) == fence)
            }
            (FenceRequest::Commit { token, counter, .. }, Ok(_)) => {
                ("commits acked", model.history.iter().any(|it| it.token == token && it.counter >= counter))
            }
            (FenceRequest::Fence { token } | FenceRequest::Commit { token, .. }, Err(Code::Conflict)) => {
                ("coordinators fenced", model.history.iter().any(|it| it.token > token))
            }
            (FenceRequest::Commit { epoch, .. }, Err(Code::NotFound)) => {
                ("commits revoked", model.fences.get(&epoch) != model.group().fence.as_ref())
            }
            (FenceRequest::DeletedEnd(stream), Ok(_)) => {
                let DeletedEnd { min, max, log_first } = decode(outcome)?;
                let end = model.deleted_end(stream, log_first);
                let may_overestimate = ENTRY_LOSSES.iter().any(|fault| self.counters.get(fault) > 0);
                let counter = if min > end { "deletions overestimated" } else { "deletions looked up" };
                (counter, (end..=log_first).contains(&max) && (min <= end || may_overestimate))
            }
            _ => return None,
        })
    }

    /// Checks the remaining responses, and that the leader of a healthy cluster reports every trim.
    pub(super) fn check_fences_after_faults(&mut self) {
        self.check_fence_outcomes();
        let first = self.checker.first_offset();
        if first > self.checker.fencing.tracked_from
            && !self.run_until(10 * SECOND, |w| w.checker.fencing.reported_until >= first)
        {
            self.checker.report_violation(Invariant::DeletionsKnown, format!("the trim to {first} is never reported"));
        }
    }
}
