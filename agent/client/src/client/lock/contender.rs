//! Sends the commands of one lease on a lock. All kinds of holder acquire their locks here.

use crate::client::error::ClientError;
use crate::client::lease::{self, LeasePeriod};
use crate::client::retries::{ATTEMPT_TIMEOUT, ATTEMPT_TIMEOUT_MIN, Retries};
use crate::client::{Client, backoff};
use bytes::Bytes;
use quorate_protocol::api::{Code, WriteEffect, not_applied};
use quorate_protocol::kv::locks::{
    LeaseState, LockAction, LockCommand, LockError, LockName, LockProtocol, LockQuery, LockResponse,
};
use quorate_protocol::kv::{LOCK_LEASES_MAX, LOCK_WAITERS_MAX};
use quorate_protocol::limits::Illegal;
use std::time::Duration;
use tokio::time::Instant;

/// The longest time to live in the queue while commits are fast. It bounds how long a dead waiter blocks the lock.
const QUEUED_TTL_MAX: Duration = Duration::from_secs(10);

/// What a lease requests.
#[derive(Clone, Debug)]
pub(super) struct LeaseOptions {
    pub(super) lock: LockName,
    pub(super) ttl: Duration,
    /// The limit to which the time to live grows while commits are slow.
    pub(super) ttl_max: Duration,
    pub(super) value: Bytes,
    /// Whether the holder renews the lock itself. It does not learn the age of its lease, and may omit the time to live.
    pub(super) is_manual: bool,
}

/// A client that requests or holds a lock.
#[derive(Clone)]
pub(super) struct Contender {
    pub(super) client: Client,
    options: LeaseOptions,
    id: u64,
    /// Shared by all commands. Its effect is that of the attempts without a result.
    pub(super) retries: Retries,
    /// Whether the log may contain the lease.
    pub(super) effect: WriteEffect,
    pub(super) period: LeasePeriod,
    /// The time to live that the speed of the last commit calls for.
    needed_ttl: Duration,
}

type Submitted = Result<Result<LeaseState, LockError>, ClientError>;

impl Contender {
    pub(super) fn new(client: Client, options: LeaseOptions, id: u64) -> Result<Self, ClientError> {
        let (retries, period) = (Retries::idempotent(Instant::now()), LeasePeriod::starting_now(options.ttl));
        let (effect, needed_ttl) = (WriteEffect::NotApplied, Duration::ZERO);
        let this = Self { client, options, id, retries, effect, period, needed_ttl };
        this.command(this.join(this.options.ttl, false)).check().map_err(invalid)?;
        Ok(this)
    }

    fn command(&self, action: LockAction) -> LockCommand {
        LockCommand { lock: self.options.lock.clone(), lease: self.id, action }
    }

    fn ttl(&self) -> Duration {
        self.needed_ttl.min(self.options.ttl_max).max(self.options.ttl)
    }

    fn join(&self, ttl: Duration, waits: bool) -> LockAction {
        LockAction::Acquire { ttl_ms: millis(ttl), value: self.options.value.clone(), waits }
    }

    /// Returns the renewal of a holder. It names the time to live, because a delayed `Acquire` resets the stored one.
    fn renewal(&self, token: u64) -> LockAction {
        LockAction::RenewHeld { token, ttl_ms: Some(millis(self.ttl())) }
    }

    /// Sends a command until it has a result, or `timeout` has passed.
    pub(super) async fn submit(&mut self, action: LockAction, timeout: Duration) -> Submitted {
        self.retries.resume(timeout, self.period.attempt_timeout());
        self.send(action).await
    }

    /// Renews the lease through one agent.
    pub(super) async fn renew(&mut self, token: u64, timeout: Duration) -> Submitted {
        self.retries.resume(timeout, self.period.attempt_timeout());
        self.client.limit_to_one_agent(&mut self.retries).await?;
        self.send(self.renewal(token)).await
    }

    async fn send(&mut self, action: LockAction) -> Submitted {
        let (command, sent) = (self.command(action), lease::now());
        // Set beforehand, because this future may be dropped.
        let before = std::mem::replace(&mut self.effect, WriteEffect::Unknown);
        let result = self.client.submit::<LockProtocol>(&command, &mut self.retries).await;
        self.effect = match &result {
            Ok(Ok(LeaseState::Ended)) => self.retries.effect,
            Ok(Ok(_)) => WriteEffect::Applied,
            Ok(Err(_)) => before.max(self.retries.effect),
            Err(error) => before.max(self.retries.effect).max(error.effect().into()),
        };
        if let Ok(Ok(_)) = result
            && let LockAction::Acquire { ttl_ms, .. } | LockAction::RenewHeld { ttl_ms: Some(ttl_ms), .. } =
                command.action
        {
            self.period = LeasePeriod { sent, duration: Duration::from_millis(ttl_ms) };
            // A lease must outlast two commits, each of which may also wait for an earlier one.
            self.needed_ttl = 6 * self.retries.latency.unwrap_or_default();
        }
        result
    }

    /// Returns the fencing token once the lease holds the lock, or `None` if another one still holds it after `wait`.
    pub(super) async fn acquire(&mut self, wait: Duration) -> Result<Option<u64>, ClientError> {
        let (until, timeout, is_manual) = (lease::now() + wait, self.client.timeout, self.options.is_manual);
        let (mut state, mut slow_since) = (LeaseState::Ended, None);
        loop {
            let (waits, is_granted) = (lease::now() < until, matches!(state, LeaseState::Holding { .. }));
            let action = match state {
                LeaseState::Holding { token } if !is_manual => self.renewal(token),
                LeaseState::Waiting if !waits => LockAction::LeaveQueue,
                _ if waits && !is_granted => self.join(self.ttl().min(QUEUED_TTL_MAX.max(self.needed_ttl)), true),
                _ => self.join(self.ttl(), false),
            };
            let mut is_renewed = action != LockAction::LeaveQueue;
            state = match self.submit(action, timeout).await {
                Ok(Ok(LeaseState::Renewed { .. })) => state,
                // The lease has ended between its grant and its extension.
                Ok(Err(LockError::NotHeld | LockError::Held)) if is_granted => LeaseState::Ended,
                Ok(Ok(LeaseState::Ended) | Err(LockError::Held)) => return Ok(None),
                Ok(Ok(state)) => state,
                Ok(Err(error)) => return Err(refusal(error).after(self.effect)),
                // The timeout applies to joining the queue, and not to waiting in it.
                Err(error) if self.effect == WriteEffect::Applied && error.is_transient() && lease::now() < until => {
                    backoff::pause().await;
                    continue;
                }
                // Full disks refuse to take the lease out of the queue, where it expires.
                Err(error) if !is_manual && state == LeaseState::Waiting && error.is_no_space() => return Ok(None),
                Err(error) => return Err(error.after(self.effect)),
            };
            if state == LeaseState::Waiting {
                (state, is_renewed) = (self.await_grant(until).await, false);
            }
            let LeaseState::Holding { token } = state else { continue };
            // The first renewal may take as long again, and must end while the lease is valid.
            let age_max = self.period.duration * 2 / 5;
            let is_recent = if is_manual { is_renewed } else { lease::now() < self.period.sent + age_max };
            if is_recent
                && millis(self.period.duration) >= millis(if is_granted { self.options.ttl } else { self.ttl() })
            {
                return Ok(Some(token));
            }
            if self.retries.latency > Some(self.ttl() * 2 / 5)
                && slow_since.get_or_insert_with(Instant::now).elapsed() > timeout
            {
                let why = "the lock needs a longer time to live, because a commit takes over two fifths of it".into();
                return Err(ClientError::Unknown { why });
            }
        }
    }

    /// Waits until the lease leaves the queue, its renewal is due, or the time is `until`.
    async fn await_grant(&self, until: Duration) -> LeaseState {
        let query = LockQuery::AwaitGrant { lock: self.options.lock.clone(), lease: self.id };
        while let Some(left) = until.min(self.period.renew_at()).checked_sub(lease::now()) {
            let timeout = left.clamp(ATTEMPT_TIMEOUT_MIN, ATTEMPT_TIMEOUT);
            match self.client.await_machine::<LockProtocol>(&query, timeout).await {
                Ok(Some(LockResponse::Lease(state))) => return state,
                Ok(None) if left < 2 * ATTEMPT_TIMEOUT_MIN + timeout && self.period.renew_at() < until => break,
                Ok(None) => {}
                Ok(Some(_)) | Err(_) => backoff::pause().await,
            }
        }
        LeaseState::Waiting
    }
}

pub(super) fn invalid(illegal: Illegal) -> ClientError {
    ClientError::Invalid { why: illegal.to_string() }
}

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

pub(super) fn refusal(error: LockError) -> ClientError {
    let LockError::Invalid(why) = error else {
        let what =
            format!("the lock has {LOCK_WAITERS_MAX} waiters, or all locks have {LOCK_LEASES_MAX} holders and waiters");
        return ClientError::Failed(not_applied(Code::Refused, what, "retry later; `quorate locks` lists them"));
    };
    ClientError::Invalid { why }
}
