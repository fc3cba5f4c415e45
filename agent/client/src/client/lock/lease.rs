//! The background task that acquires, renews and releases one lease on a lock.
//!
//! The task sends all requests, so a dropped future never leaves a lease behind. The lease is timed from the moment at
//! which its last committed renewal was sent. The cluster starts counting later, so the client always stops first.

use super::clock;
use crate::client::Client;
use crate::client::closing::CloseGuard;
use crate::client::error::ClientError;
use crate::client::retries::Retries;
use bytes::Bytes;
use quorate_protocol::api::{Code, Effect, Failure, WriteEffect};
use quorate_protocol::kv::locks::{
    LeaseState, LockAction, LockCommand, LockError, LockName, LockProtocol, LockQuery, LockResponse,
};
use quorate_protocol::kv::{LOCK_LEASES_MAX, LOCK_WAITERS_MAX};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep};

/// The longest time that one request waits for one agent.
pub(super) const ATTEMPT_TIMEOUT_MAX: Duration = Duration::from_secs(2);
/// The shortest wait for a grant. The response to a shorter one could be late, which would look like a failed agent.
pub(super) const POLL_MIN: Duration = Duration::from_millis(250);
/// The delay after a failed request.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The longest time to live of a lease in the queue. It bounds how long a waiter that has gone blocks the lock.
pub(super) const QUEUED_TTL_MAX: Duration = Duration::from_secs(10);

/// What a lease requests.
#[derive(Clone, Debug)]
pub(super) struct LeaseOptions {
    pub(super) lock: LockName,
    pub(super) ttl: Duration,
    pub(super) value: Bytes,
    pub(super) waits: bool,
}

impl LeaseOptions {
    /// Returns the command that takes the lock or joins its queue, for the time to live `ttl`.
    pub(super) fn acquire(&self, lease: u64, ttl: Duration) -> LockCommand {
        let action = LockAction::Acquire { ttl_ms: millis(ttl), value: self.value.clone(), waits: self.waits };
        LockCommand { lock: self.lock.clone(), lease, action }
    }

    /// Returns the time to live until the lock is granted.
    fn queued_ttl(&self) -> Duration {
        if self.waits { self.ttl.min(QUEUED_TTL_MAX) } else { self.ttl }
    }

    /// Returns the renewal of a holder. It names the time to live, because a delayed `Acquire` resets the stored one.
    fn renewal(&self, token: u64) -> LockAction {
        LockAction::RenewHeld { token, ttl_ms: Some(millis(self.ttl)) }
    }

    /// Returns for how long after sending a renewal the holder considers the lock its own. The rest of the time to live
    /// allows for clock drift, and lets the holder stop its work.
    pub(super) fn valid_for(&self) -> Duration {
        self.ttl * 4 / 5
    }

    fn renew_after(&self) -> Duration {
        self.ttl / 4
    }

    /// Returns the delay after a renewal has failed with `error`. Only an admin can restore a client's access, and until
    /// then each attempt may cost a handshake.
    fn pause_after(&self, error: &ClientError) -> Duration {
        match error {
            ClientError::NotAuthorised { .. } | ClientError::Failed(Failure { code: Code::NotAuthorised, .. }) => {
                self.ttl / 10
            }
            _ => RETRY_PAUSE,
        }
    }

    /// Returns how long a request waits for one agent. A holder can try two other agents before it loses the lock.
    fn attempt_timeout(&self) -> Duration {
        (self.ttl / 6).clamp(Duration::from_millis(250), ATTEMPT_TIMEOUT_MAX)
    }
}

/// The state of a lease that holds its lock.
#[derive(Clone, Debug)]
pub(super) struct Holding {
    /// When the last committed renewal was sent, by [`clock::now`].
    pub(super) renewed: Duration,
    /// The last refusal since that renewal, or else the last error.
    pub(super) error: Option<String>,
    /// Whether the lease is known to have ended.
    pub(super) has_ended: bool,
}

/// A granted lock: its fencing token and its state.
pub(super) type Grant = (u64, watch::Receiver<Holding>);

/// A request to release the lease. [`Client::close`] waits until the guard is dropped.
pub(super) type Release = (CloseGuard, oneshot::Sender<Result<(), ClientError>>);

pub(super) struct Lease {
    client: Client,
    options: LeaseOptions,
    id: u64,
    /// Whether the log may contain the lease.
    effect: WriteEffect,
    /// When the last committed renewal was sent.
    renewed: Duration,
}

impl Lease {
    pub(super) fn new(client: Client, options: LeaseOptions, id: u64) -> Self {
        Self { client, options, id, effect: WriteEffect::NotApplied, renewed: Duration::ZERO }
    }

    /// Acquires and holds the lock until `release` arrives, then releases it.
    pub(super) async fn run(
        mut self,
        granted: oneshot::Sender<Result<Option<Grant>, ClientError>>,
        mut release: oneshot::Receiver<Release>,
    ) {
        let request = tokio::select! {
            biased;
            request = &mut release => request,
            // The holder may still be stopping its work, so a lost lock is released only on request.
            () = self.acquire_and_hold(granted) => release.await,
        };
        let result = self.release().await;
        if let Ok((_guard, done)) = request {
            let _ = done.send(result);
        }
    }

    async fn acquire_and_hold(&mut self, granted: oneshot::Sender<Result<Option<Grant>, ClientError>>) {
        let client = self.client.clone();
        let acquired = tokio::select! {
            acquired = self.acquire() => acquired,
            closed = client.shared.closing.closed() => Err(closed),
        };
        let Ok(Some(token)) = acquired else {
            return drop(granted.send(acquired.map(|_| None)));
        };
        let (state, watcher) = watch::channel(Holding { renewed: self.renewed, error: None, has_ended: false });
        let _ = granted.send(Ok(Some((token, watcher))));
        let why = tokio::select! {
            why = self.hold(token, &state) => why,
            closed = client.shared.closing.closed() => Some(closed.what()),
        };
        if let Some(why) = why {
            state.send_modify(|state| (state.error, state.has_ended) = (Some(why), true));
        }
    }

    /// Sends one command. If it renews the lease, records when it was first sent.
    async fn submit(&mut self, action: Option<LockAction>, mut retries: Retries) -> Result<Submitted, ClientError> {
        let acquire = self.options.acquire(self.id, self.options.queued_ttl());
        let command = LockCommand { action: action.unwrap_or(acquire.action), ..acquire };
        // Set beforehand, because this future may be dropped.
        let (before, sent) = (std::mem::replace(&mut self.effect, WriteEffect::Unknown), clock::now());
        let result = self.client.submit::<LockProtocol>(&command, &mut retries).await;
        self.effect = before.max(retries.effect);
        match &result {
            Ok(Ok(_)) => (self.renewed, self.effect) = (sent, WriteEffect::Applied),
            Ok(Err(_)) => {}
            Err(error) => self.effect.raise(error.effect().into()),
        }
        result
    }

    fn retries(&self, deadline: Instant) -> Retries {
        Retries::idempotent(deadline).with_attempt_timeout(self.options.attempt_timeout())
    }

    /// Renews the lease through one agent.
    async fn renew(&mut self, token: u64, deadline: Instant) -> Result<Submitted, ClientError> {
        let retries = self.client.for_one_agent(Retries::idempotent(deadline), self.options.attempt_timeout()).await?;
        self.submit(Some(self.options.renewal(token)), retries).await
    }

    /// Returns the fencing token once the lease holds the lock, or `None` if the lock is held and it does not wait.
    async fn acquire(&mut self) -> Result<Option<u64>, ClientError> {
        let timeout = self.client.timeout;
        // Only joining the queue has a deadline.
        let mut deadline = Some(Instant::now() + timeout);
        // The token of a grant whose lease must be extended before it is used.
        let mut granted = None;
        loop {
            let retries = self.retries(deadline.unwrap_or(Instant::now() + timeout));
            let renewal = granted.map(|token| self.options.renewal(token));
            let mut state = match self.submit(renewal, retries).await {
                Ok(Ok(state)) => state,
                // The lease has ended between its grant and its extension.
                Ok(Err(LockError::NotHeld)) => LeaseState::Ended,
                Ok(Err(LockError::Held)) => return Ok(None),
                Ok(Err(error)) => return Err(refusal(error).after(self.effect)),
                Err(error) if deadline.is_none() && error.is_transient() => {
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
                Err(error) => return Err(error.after(self.effect)),
            };
            deadline = deadline.filter(|_| !self.options.waits);
            if state == LeaseState::Waiting {
                state = self.await_grant().await;
            }
            let has_full_ttl = granted.is_some() || self.options.queued_ttl() == self.options.ttl;
            granted = match state {
                LeaseState::Holding { token } => Some(token),
                LeaseState::Renewed { .. } => granted,
                LeaseState::Waiting | LeaseState::Ended => None,
            };
            // A lease that is old by now, because this process was paused, is renewed too.
            if granted.is_some() && has_full_ttl && clock::now() < self.renewed + self.options.ttl / 2 {
                return Ok(granted);
            }
        }
    }

    /// Waits until the lease is no longer waiting, or until its next renewal is due.
    async fn await_grant(&self) -> LeaseState {
        let query = LockQuery::AwaitGrant { lock: self.options.lock.clone(), lease: self.id };
        let renew_at = self.renewed + self.options.queued_ttl() / 4;
        loop {
            let left = renew_at.saturating_sub(clock::now()).clamp(POLL_MIN, ATTEMPT_TIMEOUT_MAX);
            match self.client.await_machine::<LockProtocol>(&query, left).await {
                Ok(Some(LockResponse::Lease(state))) => return state,
                Ok(None) => {}
                Ok(Some(_)) | Err(_) => sleep(RETRY_PAUSE).await,
            }
            if clock::now() + 2 * POLL_MIN >= renew_at {
                return LeaseState::Waiting;
            }
        }
    }

    /// Renews the lease until it is lost. Returns the reason if the cluster has ended it, and `None` if its time is up.
    async fn hold(&mut self, token: u64, state: &watch::Sender<Holding>) -> Option<String> {
        let mut was_refused = false;
        loop {
            clock::sleep_until(self.renewed + self.options.renew_after()).await;
            let valid_until = self.renewed + self.options.valid_for();
            let left = valid_until.checked_sub(clock::now())?;
            match self.renew(token, Instant::now() + left).await {
                Ok(Ok(_)) => was_refused = false,
                Ok(Err(_)) => {
                    return Some("it has expired, an admin has ended it, or the log was restored from a backup".into());
                }
                Err(error) => {
                    // The last attempt often has too little time left, and its timeout must not hide a refusal.
                    if !(was_refused && error.is_temporary()) {
                        was_refused = !error.is_temporary();
                        state.send_modify(|state| state.error = Some(error.what()));
                    }
                    sleep(self.options.pause_after(&error)).await;
                    continue;
                }
            }
            // A lock that may have been seen as lost stays lost. The clock is read while the state is locked, and
            // readers read it before they lock the state.
            let is_extended = state.send_if_modified(|state| {
                let is_valid = clock::now() < valid_until;
                if is_valid {
                    (state.renewed, state.error) = (self.renewed, None);
                }
                is_valid
            });
            if !is_extended {
                return None;
            }
        }
    }

    /// Ends the lease. This stops once the lease would have expired anyway.
    async fn release(&mut self) -> Result<(), ClientError> {
        let deadline = Instant::now() + self.client.timeout.min(self.options.ttl);
        if !self.effect.is_possible() {
            return Ok(());
        }
        self.client.shared.closing.error().map_or(Ok(()), Err)?;
        let release = LockCommand { lock: self.options.lock.clone(), lease: self.id, action: LockAction::Release };
        let mut retries = self.retries(deadline);
        let result = self.client.submit::<LockProtocol>(&release, &mut retries).await;
        result.map(drop).map_err(|error| error.after(retries.effect))
    }
}

type Submitted = Result<LeaseState, LockError>;

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

pub(super) fn refusal(error: LockError) -> ClientError {
    let LockError::Invalid(why) = error else {
        return ClientError::Failed(Failure {
            code: Code::Refused,
            effect: Effect::NotApplied,
            what: format!(
                "the lock has {LOCK_WAITERS_MAX} waiters, or all locks have {LOCK_LEASES_MAX} holders and waiters"
            ),
            hint: "retry later; `quorate locks` lists them".into(),
        });
    };
    ClientError::Invalid { why }
}
