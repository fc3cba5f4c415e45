//! A queue of the requests that the leader carries out with registry commands.
//!
//! Member operations, requests about access and enrolments each have their own queue, so that a flood of one kind
//! cannot block another. The queue's owner validates the requests in every tick.

use super::context::{Context, ReplicaSignal, Requester, Timer, Transfer};
use super::failures::not_leading;
use super::message::LeaderResponse;
use crate::machine::catalog_command::CatalogCommand;
use crate::machine::registry::Command;
use quorate_protocol::api::{Effect, Failure};
use quorate_raft::{Mono, Now};
use std::ops::{Deref, DerefMut};
use std::time::Duration;

/// The maximum time for which a request stays pending.
const TIMEOUT_MAX: Duration = Duration::from_mins(10);

/// The result of validating a pending request against the applied state. `R` is the response.
#[derive(Debug)]
pub(super) enum Verdict<R = LeaderResponse> {
    Done(R),
    Refused(Failure),
    /// This command must be proposed. The string describes it for operators.
    Write(Command, String),
    /// Another component carries out the request, which therefore counts as proposed.
    Delegated,
    /// Leadership must be transferred to another voter first.
    TransferFirst,
    /// The string completes the phrase "waiting for".
    Wait(String),
}

/// A request that the leader has not answered yet.
#[derive(Debug)]
pub(super) struct Pending<T> {
    pub(super) request: T,
    pub(super) requester: Requester,
    pub(super) since: Mono,
    pub(super) deadline: Mono,
    /// Whether its command may have been written to the log.
    pub(super) is_proposed: bool,
    /// Whether this leader has tried to transfer leadership for it.
    pub(super) has_transferred: bool,
    /// Completes the phrase "waiting for". Empty until the request has had to wait.
    pub(super) waiting_for: String,
    /// The command that it needs according to the last tick, with a description for operators.
    command: Option<(Command, String)>,
}

impl<T> Pending<T> {
    /// Acts on a verdict, and returns the request's result if it has one.
    pub(super) fn follow<R>(&mut self, cx: &mut Context, verdict: Verdict<R>) -> Option<Result<R, Failure>> {
        match verdict {
            Verdict::Done(response) => return Some(Ok(response)),
            Verdict::Refused(failure) => return Some(Err(failure)),
            Verdict::Write(command, why) => self.command = Some((command, why)),
            Verdict::Delegated => self.is_proposed = true,
            Verdict::TransferFirst => {
                self.has_transferred = true;
                cx.signal(ReplicaSignal::Transfer(Transfer::Operator));
            }
            Verdict::Wait(what) => self.waiting_for = what,
        }
        None
    }

    pub(super) fn has_command(&self) -> bool {
        self.command.is_some()
    }

    /// Checks the failure of a request that ends without a verdict.
    fn unfinished(&self, failure: Failure) -> Failure {
        assert!(!self.is_proposed || failure.effect == Effect::Unknown, "a proposed request may still take effect");
        failure
    }
}

/// The pending requests of one kind, oldest first unless the owner reorders them.
#[derive(Debug)]
pub(super) struct Queue<T>(Vec<Pending<T>>);

impl<T> Queue<T> {
    /// Queues the request that `admit` returns, or sends its failure. Only a ready leader calls `admit`.
    pub(super) fn add(
        &mut self,
        cx: &mut Context,
        now: Now,
        (requester, deadline): (Requester, Mono),
        admit: impl FnOnce(&Self, &Context) -> Result<T, Failure>,
    ) {
        let request = match if cx.is_ready_leader() { admit(self, cx) } else { Err(not_leading()) } {
            Ok(request) => request,
            Err(failure) => return cx.respond(requester, Err(failure)),
        };
        self.0.push(Pending {
            request,
            requester,
            since: now.mono,
            deadline: deadline.min(now.mono.after(TIMEOUT_MAX)),
            is_proposed: false,
            has_transferred: false,
            waiting_for: String::new(),
            command: None,
        });
        cx.request_tick(now);
    }

    /// On the leader, answers the requests for which `advance` returns a result, and then those that are late.
    pub(super) fn tick(
        &mut self,
        cx: &mut Context,
        (now, timer): (Now, Timer),
        mut advance: impl FnMut(&mut Context, &mut Pending<T>) -> Option<Result<LeaderResponse, Failure>>,
        timed_out: impl Fn(&Context, &Pending<T>) -> Failure,
    ) {
        assert!(cx.raft.is_leader(), "only the leader validates requests");
        self.answer(cx, |cx, pending| {
            pending.command = None;
            let result = advance(cx, pending);
            result.or_else(|| (pending.deadline <= now.mono).then(|| Err(pending.unfinished(timed_out(cx, pending)))))
        });
        cx.timers.rearm(timer, self.iter().map(|pending| pending.deadline).min());
    }

    /// Fails all requests. The next leader may commit those that are proposed, so they get the failure from `unknown`.
    pub(super) fn leadership_lost(&mut self, cx: &mut Context, unknown: impl Fn(&T) -> Failure) {
        self.answer(cx, |_, it| {
            Some(Err(it.unfinished(if it.is_proposed { unknown(&it.request) } else { not_leading() })))
        });
    }

    /// Answers and removes the requests for which `result_of` returns a result.
    pub(super) fn answer(
        &mut self,
        cx: &mut Context,
        mut result_of: impl FnMut(&mut Context, &mut Pending<T>) -> Option<Result<LeaderResponse, Failure>>,
    ) {
        self.0
            .retain_mut(|pending| result_of(cx, pending).map(|result| cx.respond(pending.requester, result)).is_none());
    }

    /// Removes the selected requests without a response.
    pub(super) fn discard(&mut self, selects: impl Fn(&T) -> bool) {
        self.0.retain(|pending| !selects(&pending.request));
    }

    /// Returns the first command that a request needs, with a description for operators. The caller must propose it.
    pub(super) fn next_command(&mut self) -> Option<(Command, String)> {
        let pending = self.iter_mut().find(|pending| pending.has_command())?;
        // Enabling topics only prepares a creation, which can still be refused afterwards.
        pending.is_proposed |= !matches!(pending.command, Some((Command::Catalog(CatalogCommand::Enable), _)));
        pending.waiting_for = "most voters to write it to their disks".into();
        pending.command.take()
    }
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> Deref for Queue<T> {
    type Target = [Pending<T>];

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<T> DerefMut for Queue<T> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}
