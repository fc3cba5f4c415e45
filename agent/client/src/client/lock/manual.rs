//! Locks without a background task. The holder renews and releases one by its fencing token, through any client with
//! the same name.

use super::lease::{ATTEMPT_TIMEOUT_MAX, POLL_MIN, QUEUED_TTL_MAX, RETRY_PAUSE, millis, refusal};
use crate::client::error::ClientError;
use crate::client::nonce::new_nonce;
use crate::client::retries::Retries;
use crate::client::{Client, unexpected};
use bytes::Bytes;
use quorate_protocol::api::WriteEffect;
use quorate_protocol::kv::locks::{
    LeaseState, LockAction, LockCommand, LockError, LockName, LockProtocol, LockQuery, LockResponse,
};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until};

/// Bounds the claimed leases that keep their place in a queue although their caller has gone. Each takes a task.
static ABANDONED: Semaphore = Semaphore::const_new(4_096);

/// A request for a lock.
#[derive(Debug)]
#[doc(hidden)]
pub struct Acquire {
    pub ttl: Duration,
    pub value: Bytes,
    /// How long to wait in the queue if the lock is held.
    pub wait: Duration,
    /// The id of the lease, if the caller can repeat the request with the same one.
    pub claim: Option<u64>,
}

/// The reason why a request for a lock has failed.
#[derive(Debug)]
#[doc(hidden)]
pub enum LockFailure {
    /// Another lease holds the lock. The effect is unknown if an attempt without a response may still take it.
    Held(WriteEffect),
    /// The lock is not held with the fencing token.
    Lost(WriteEffect),
    /// A client with another name holds the lock with the fencing token.
    OtherClient,
    Client(ClientError),
}

impl From<ClientError> for LockFailure {
    fn from(error: ClientError) -> Self {
        Self::Client(error)
    }
}

/// One request about a lock.
#[derive(Debug)]
pub struct ManualLock {
    client: Client,
    lock: LockName,
    /// The effect of the attempts that have ended without a result.
    effect: WriteEffect,
}

impl ManualLock {
    pub(in crate::client) fn new(client: Client, lock: LockName) -> Self {
        Self { client, lock, effect: WriteEffect::NotApplied }
    }

    /// Takes the lock, and returns its fencing token. The time to live starts with the last command of this call.
    ///
    /// # Cancel safety
    /// If the future is dropped, a lease without a claim is released. One with a claim is left for a repetition: it keeps
    /// the lock, or its place in the queue until the wait would have ended, and expires unless it is renewed.
    pub async fn acquire(self, request: Acquire) -> Result<u64, LockFailure> {
        let Acquire { ttl, value, wait, claim } = request;
        let lease = claim.map_or_else(new_nonce, Ok)?;
        let queued_ttl = if wait.is_zero() { ttl } else { ttl.min(QUEUED_TTL_MAX) };
        let join = LockAction::Acquire { ttl_ms: millis(queued_ttl), value: value.clone(), waits: !wait.is_zero() };
        let hold = LockAction::Acquire { ttl_ms: millis(ttl), value, waits: false };
        let command = LockCommand { lock: self.lock.clone(), lease, action: hold.clone() };
        command.check().map_err(|illegal| ClientError::Invalid { why: illegal.to_string() })?;
        let until = Instant::now() + wait;
        let mut candidate = Candidate {
            request: self,
            lease,
            is_claimed: claim.is_some(),
            until,
            has_joined: false,
            needs_cleanup: true,
        };
        let mut result = candidate.acquire(join, queued_ttl).await;
        if result.is_ok() && queued_ttl < ttl {
            result = candidate.acquire(hold, ttl).await;
        }
        let may_exist = candidate.has_joined || candidate.request.effect.is_possible();
        candidate.needs_cleanup = result.is_err() && may_exist;
        match result {
            Err(LockFailure::Client(error)) if candidate.has_joined => Err(error.after(WriteEffect::Applied).into()),
            result => result,
        }
    }

    /// Renews the lock for `ttl`, or else for the time to live with which it was acquired. Returns that time.
    #[doc(hidden)]
    pub async fn renew(mut self, token: u64, ttl: Option<Duration>) -> Result<Duration, LockFailure> {
        match self.submit(0, LockAction::RenewHeld { token, ttl_ms: ttl.map(millis) }).await? {
            LeaseState::Renewed { ttl_ms } => Ok(Duration::from_millis(ttl_ms)),
            _ => Err(unexpected("lock").into()),
        }
    }

    /// Releases the lock. Returns `false` if it was not held with `token` any more.
    #[doc(hidden)]
    pub async fn release(mut self, token: u64) -> Result<bool, LockFailure> {
        match self.submit(0, LockAction::ReleaseHeld { token }).await {
            Ok(_) => Ok(true),
            Err(LockFailure::Lost(_)) => Ok(false),
            Err(failure) => Err(failure),
        }
    }

    /// Sends a command until it has a result, or the client's timeout has passed.
    async fn submit(&mut self, lease: u64, action: LockAction) -> Result<LeaseState, LockFailure> {
        let command = LockCommand { lock: self.lock.clone(), lease, action };
        command.check().map_err(|illegal| ClientError::Invalid { why: illegal.to_string() })?;
        let mut retries = Retries::idempotent(Instant::now() + self.client.timeout).with_short_attempts();
        let result = self.client.submit::<LockProtocol>(&command, &mut retries).await;
        self.effect.raise(retries.effect);
        let error = match result {
            Ok(Ok(state)) => return Ok(state),
            Ok(Err(LockError::Held)) => return Err(LockFailure::Held(self.effect)),
            Ok(Err(LockError::NotHeld)) => return Err(LockFailure::Lost(self.effect)),
            Ok(Err(LockError::OtherClient)) => return Err(LockFailure::OtherClient),
            Ok(Err(error)) => refusal(error),
            Err(error) => error,
        };
        Err(error.after(self.effect).into())
    }
}

/// A lease that is being acquired. Dropping it too early removes it from the queue in the background.
struct Candidate {
    request: ManualLock,
    lease: u64,
    is_claimed: bool,
    /// The end of the wait.
    until: Instant,
    /// Whether the lease is in the queue, as far as this side knows.
    has_joined: bool,
    needs_cleanup: bool,
}

impl Candidate {
    async fn acquire(&mut self, join: LockAction, ttl: Duration) -> Result<u64, LockFailure> {
        let mut action = join.clone();
        loop {
            let (sent, is_leaving) = (Instant::now(), action == LockAction::LeaveQueue);
            let state = match self.request.submit(self.lease, action.clone()).await {
                Err(LockFailure::Client(error))
                    if self.has_joined && error.is_transient() && Instant::now() < self.until =>
                {
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
                result => result?,
            };
            self.has_joined = state != LeaseState::Ended;
            action = match state {
                // Leaving does not renew the lease.
                LeaseState::Holding { .. } if is_leaving => LockAction::Renew,
                LeaseState::Holding { token } => return Ok(token),
                LeaseState::Waiting => {
                    self.await_grant(self.until.min(sent + ttl / 4)).await;
                    // After a grant, the renewal restarts the time to live, which has been running in the queue.
                    if Instant::now() < self.until { LockAction::Renew } else { LockAction::LeaveQueue }
                }
                // The lease has expired in the queue, or another request with the same claim has removed it.
                LeaseState::Ended if Instant::now() < self.until => join.clone(),
                LeaseState::Ended => return Err(LockFailure::Held(self.request.effect)),
                LeaseState::Renewed { .. } => return Err(unexpected("lock").into()),
            };
        }
    }

    /// Waits until the lease is no longer waiting, but not beyond `deadline`.
    async fn await_grant(&self, deadline: Instant) {
        let query = LockQuery::AwaitGrant { lock: self.request.lock.clone(), lease: self.lease };
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return;
            }
            match self
                .request
                .client
                .await_machine::<LockProtocol>(&query, left.clamp(POLL_MIN, ATTEMPT_TIMEOUT_MAX))
                .await
            {
                Ok(Some(LockResponse::Lease(_))) => return,
                Ok(None) => {}
                Ok(Some(_)) | Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
    }
}

impl Drop for Candidate {
    fn drop(&mut self) {
        let Some(runtime) = tokio::runtime::Handle::try_current().ok().filter(|_| self.needs_cleanup) else { return };
        let mut request = ManualLock::new(self.request.client.clone(), self.request.lock.clone());
        let (lease, is_claimed, until) = (self.lease, self.is_claimed, self.until);
        runtime.spawn(async move {
            if is_claimed && let Ok(_permit) = ABANDONED.try_acquire() {
                sleep_until(until).await;
            }
            // A repetition may have been given the lock with the same claim, so such a lease must not be released.
            let action = if is_claimed { LockAction::LeaveQueue } else { LockAction::Release };
            // If this fails, the lease expires.
            let _ = request.submit(lease, action).await;
        });
    }
}
