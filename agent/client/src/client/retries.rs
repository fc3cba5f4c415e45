//! The loop that retries every request until its deadline, moves it to other agents, and tracks its effect.

use super::Client;
use super::attempts::{Attempts, agent_timeout_ms};
use super::error::{ClientError, error_from_failure};
use super::session::{Attempt, CallError, Expectation, Session};
use bytes::Bytes;
use quorate_protocol::api::{Code, Effect, Failure, RequestKind, WriteEffect};
use quorate_protocol::wire::rpc::{Request, Response};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The longest first attempt of a request [with short attempts](Retries::with_short_attempts).
pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// The shortest attempt. The response to a shorter one could be late, which would look like a failed agent.
pub(super) const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_millis(250);
/// The longest time for which a request fails at one agent before it moves to the next. Most elections end sooner, and
/// moving costs a handshake.
const LEAVE_AFTER: Duration = Duration::from_secs(1);
/// A write with an unknown outcome is resent only if this much time remains, or half of a shorter timeout. Agents report
/// their own timeout shortly before the client's, and that report says more than the timeout of one more attempt.
const RESEND_TIME_MIN: Duration = Duration::from_secs(1);
/// How long a read waits for its response before the client checks whether the agent is stalled.
const READ_SLOW: Duration = Duration::from_millis(200);
/// The same delay for a write. An agent without a leader refuses a write sooner, and unlike an abandoned attempt, that
/// refusal leaves the outcome certain.
const WRITE_SLOW: Duration = Duration::from_millis(1_500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Read,
    /// A write that is resent even if it may have been applied.
    Idempotent,
    /// A write that is resent only if it was certainly not applied.
    Once,
}

/// The retry rules of one request, and the effect of its attempts so far.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retries {
    kind: Kind,
    deadline: Instant,
    expectation: Expectation,
    needs_leader: bool,
    ends_when_late: bool,
    /// The time for the next attempt, if that is less than all the remaining time.
    attempt_timeout: Option<Duration>,
    /// How long the successful attempt took, if attempts are limited.
    pub(super) latency: Option<Duration>,
    /// The effect of the attempts that have failed.
    pub(super) effect: WriteEffect,
}

impl Retries {
    fn new(kind: Kind, deadline: Instant) -> Self {
        Self {
            kind,
            deadline,
            expectation: Expectation::Prompt,
            needs_leader: true,
            ends_when_late: false,
            attempt_timeout: None,
            latency: None,
            effect: WriteEffect::NotApplied,
        }
    }

    /// Returns the rules for a request that changes nothing.
    pub(super) fn read(deadline: Instant) -> Self {
        Self::new(Kind::Read, deadline)
    }

    /// Returns the rules for a write that is safe to send again after an unknown outcome.
    pub(super) fn idempotent(deadline: Instant) -> Self {
        Self::new(Kind::Idempotent, deadline)
    }

    /// Returns the rules for a write that could take effect twice.
    pub(super) fn once(deadline: Instant) -> Self {
        Self::new(Kind::Once, deadline)
    }

    /// Returns the rules for a read, or else for an idempotent write.
    pub(super) fn repeatable(is_read: bool, deadline: Instant) -> Self {
        Self::new(if is_read { Kind::Read } else { Kind::Idempotent }, deadline)
    }

    pub(super) fn expecting(self, expectation: Expectation) -> Self {
        Self { expectation, ..self }
    }

    /// Keeps the request at the connected agent even if that has no leader.
    pub(super) fn local(self) -> Self {
        Self { needs_leader: false, ..self }
    }

    /// Returns [`Code::Late`] to the caller even if there is time for another attempt.
    pub(super) fn ending_when_late(self) -> Self {
        Self { ends_when_late: true, ..self }
    }

    /// Limits the first attempt to `timeout`. The limit doubles whenever it is reached, so that a large write also
    /// succeeds on a slow link.
    pub(super) fn with_attempt_timeout(self, timeout: Duration) -> Self {
        Self { attempt_timeout: Some(timeout), ..self }
    }

    /// Limits the attempts so that even a short timeout leaves time for a second agent.
    pub(super) fn with_short_attempts(self) -> Self {
        let left = self.deadline.saturating_duration_since(Instant::now());
        self.with_attempt_timeout((left / 3).clamp(ATTEMPT_TIMEOUT / 4, ATTEMPT_TIMEOUT))
    }

    /// Prepares a task's next request, which may take `timeout`. The limit of its attempts is at least `attempt_min`. It
    /// keeps its growth after a failure. After a success it allows for two such commits, since one may wait for another.
    pub(super) fn resume(&mut self, timeout: Duration, attempt_min: Duration) {
        let learned = self.latency.take().map(|latency| latency * 5 / 2).or(self.attempt_timeout);
        (self.deadline, self.attempt_timeout) = (Instant::now() + timeout, learned.max(Some(attempt_min)));
    }

    /// Returns the end of an attempt that starts at `now`. It gets all the remaining time if that is not much more.
    fn attempt_deadline(&self, now: Instant) -> Instant {
        let is_short = |timeout: &Duration| now + 2 * *timeout < self.deadline;
        self.attempt_timeout.filter(is_short).map_or(self.deadline, |timeout| now + timeout)
    }

    /// Returns after how long an attempt may be abandoned for an agent that is up to date. A short attempt ends by itself.
    fn slow_after(&self) -> Option<Duration> {
        match self.kind {
            Kind::Idempotent if self.expectation == Expectation::Repeatable => Some(WRITE_SLOW),
            _ if !self.needs_leader || self.attempt_timeout.is_some() => None,
            Kind::Read => Some(READ_SLOW),
            Kind::Idempotent => Some(WRITE_SLOW),
            Kind::Once => None,
        }
    }

    /// Converts the result of a failed attempt, and raises the effect accordingly.
    fn record(&mut self, failed: Result<Failure, CallError>) -> ClientError {
        let is_read = self.kind == Kind::Read;
        let unanswered = |why, is_sent| match is_sent && !is_read {
            true => ClientError::Unknown { why },
            false => ClientError::TimedOut { why },
        };
        let error = match failed {
            Ok(failure) if is_read && failure.effect == Effect::Unknown => {
                error_from_failure(Failure { effect: Effect::None, ..failure })
            }
            Ok(failure) => error_from_failure(failure),
            Err(CallError::NotSent(why)) => unanswered(why, false),
            Err(CallError::Sent(why)) => unanswered(why, true),
            Err(CallError::TimedOut { sent }) => unanswered("the agent did not respond in time".into(), sent),
        };
        if !is_read {
            self.effect.raise(error.effect().into());
        }
        error
    }

    /// Returns whether another attempt is safe and useful after `error`. `timeout` is the whole time for the request.
    fn permits_retry(&self, error: &ClientError, was_short: bool, timeout: Duration) -> bool {
        if !error.is_temporary() || error.is_late() && (self.ends_when_late || !was_short) {
            return false;
        }
        match (self.kind, error.effect()) {
            (Kind::Read, _) | (_, Effect::NotApplied) | (Kind::Idempotent, Effect::None) => true,
            (Kind::Idempotent, Effect::Unknown) => Instant::now() + RESEND_TIME_MIN.min(timeout / 2) < self.deadline,
            (Kind::Once, _) => false,
        }
    }
}

impl Client {
    /// Sends a request until it has a result, or `retries` permits no further attempt. The error reports the effect of
    /// all attempts.
    ///
    /// `kind` builds the request, given the milliseconds within which the agent must respond.
    pub(super) async fn request(
        &self,
        mut retries: Retries,
        kind: impl Fn(u32) -> RequestKind,
    ) -> Result<Response, ClientError> {
        let result = self.retry(&mut retries, move |id, timeout_ms, _| Request::Ask(kind(timeout_ms)).encode(id)).await;
        result.map_err(|error| error.after(retries.effect))
    }

    /// Connects, and then shortens `retries` to the time of one attempt, for a task that repeats the request itself.
    pub(super) async fn limit_to_one_agent(&self, retries: &mut Retries) -> Result<(), ClientError> {
        self.session(retries.deadline).await?;
        // The attempt may have grown long, so it also ends if the agent is unreachable or has lost the leader.
        (retries.deadline, retries.expectation) = (retries.attempt_deadline(Instant::now()), Expectation::Repeatable);
        Ok(())
    }

    /// Like [`request`](Self::request), but the error describes a single attempt. The caller must combine it with the
    /// effect in `retries`. `frame` encodes the request, given its id, the agent's timeout and that effect.
    pub(super) fn retry(
        &self,
        retries: &mut Retries,
        frame: impl Fn(u64, u32, WriteEffect) -> Vec<Bytes>,
    ) -> impl Future<Output = Result<Response, ClientError>> {
        self.retry_after(None, retries, frame)
    }

    /// Like [`retry`](Self::retry). If the caller has made the `first` attempt, continues from its result.
    pub(super) async fn retry_after(
        &self,
        mut first: Option<Box<Attempt>>,
        retries: &mut Retries,
        frame: impl Fn(u64, u32, WriteEffect) -> Vec<Bytes>,
    ) -> Result<Response, ClientError> {
        // The session of a shard has a supervisor, which moves it.
        let cannot_move = || self.shared.shard.is_some() || !self.shared.has_alternatives();
        let expectation = match retries.expectation {
            Expectation::Repeatable if cannot_move() => Expectation::Prompt,
            expectation => expectation,
        };
        let (deadline, mut attempts, mut started) = (retries.deadline, Attempts::until(retries.deadline), None);
        // The most informative error so far, with its rank: first an unknown outcome, and then an agent's own reason.
        let mut best: Option<((bool, bool), ClientError)> = None;
        loop {
            let (session, now, result) = match first.take().map(|first| *first) {
                Some(Attempt { session, started, result }) => (session, started, Some(result)),
                None => match self.session(deadline).await {
                    Err(error @ ClientError::Unreachable { .. }) => return Err(best.map_or(error, |(_, best)| best)),
                    session => (session?, Instant::now(), None),
                },
            };
            if let Some((_, error)) = best.take_if(|_| attempts.is_expired(now)) {
                return Err(error);
            }
            let (started, until) = (*started.get_or_insert(now), retries.attempt_deadline(now));
            let mut timeout_ms = attempts.timeout_ms(now);
            if until < deadline {
                timeout_ms = agent_timeout_ms(until - now);
            }
            let effect = retries.effect;
            let result = match result {
                Some(result) => result,
                None => {
                    let call = pin!(session.call_expecting(|id| frame(id, timeout_ms, effect), until, expectation));
                    match retries.slow_after() {
                        // Boxed, so that the future of each request stays small.
                        Some(slow_after) => Box::pin(self.unless_replaced(&session, slow_after, call)).await,
                        None => call.await,
                    }
                }
            };
            let failed = match result {
                Ok(Response::Failed(failure)) => Ok(failure),
                Ok(response) => {
                    retries.latency = retries.attempt_timeout.map(|_| now.elapsed());
                    return Ok(response);
                }
                Err(error) => Err(error),
            };
            let is_answer = failed.is_ok();
            let (error, timeout) = (retries.record(failed), deadline.saturating_duration_since(started));
            let may_retry = retries.permits_retry(&error, until < deadline, timeout);
            let leave_after = LEAVE_AFTER.min(retries.attempt_timeout.unwrap_or(timeout).min(timeout) / 2);
            // A write that found no leader says nothing about the speed of commits, and needs its time for other agents.
            let is_leaderless = matches!(error, ClientError::Failed(Failure { code: Code::NoQuorum, .. }));
            if !is_leaderless || retries.kind == Kind::Read || error.effect() != Effect::NotApplied {
                let grown = |limit: Duration| if now.elapsed() >= limit / 2 { 2 * limit } else { limit };
                retries.attempt_timeout = retries.attempt_timeout.map(grown);
            }
            if !may_retry && (error.is_late() || !error.is_temporary()) {
                return Err(error);
            }
            let is_stuck = started.elapsed().min(session.age()) >= leave_after;
            Box::pin(self.choose_agent(&session, &error, retries.needs_leader, is_stuck)).await;
            let rank = (error.effect() == Effect::Unknown, is_answer);
            let (rank, error) = best.take().filter(|(earlier, _)| *earlier > rank).unwrap_or((rank, error));
            let Some(pause) = attempts.pause(Instant::now()).filter(|_| may_retry) else { return Err(error) };
            best = Some((rank, error));
            sleep(pause).await;
        }
    }

    /// Makes further requests go to another agent if the temporary `error` may be specific to that of `session`.
    /// `is_stuck` is whether the request has failed there for longer than an election takes.
    async fn choose_agent(&self, session: &Arc<Session>, error: &ClientError, needs_leader: bool, is_stuck: bool) {
        let code = if let ClientError::Failed(failure) = error { Some(failure.code) } else { None };
        let leaves = match code {
            Some(Code::Busy | Code::Late) => false,
            Some(Code::Unavailable) => true,
            _ => needs_leader && is_stuck,
        };
        if leaves && needs_leader && self.shared.has_alternatives() {
            self.shared.rotate(session).await;
        } else if leaves {
            self.shared.switch_agent(session).await;
        } else if code == Some(Code::NoQuorum) {
            self.shared.on_no_quorum(session).await;
        }
    }
}
