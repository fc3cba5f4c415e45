//! Locks without a background task. The holder renews and releases one by its fencing token, through any client with
//! the same name.

use super::contender::{Contender, LeaseOptions, invalid, millis, refusal};
use crate::client::error::ClientError;
use crate::client::nonce::new_nonce;
use crate::client::retries::Retries;
use crate::client::{Client, unexpected};
use bytes::Bytes;
use quorate_protocol::api::WriteEffect;
use quorate_protocol::kv::locks::{LeaseState, LockAction, LockCommand, LockError, LockName, LockProtocol};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until};

/// Bounds the claimed leases that keep their place in a queue although their caller has gone. Each takes a task.
static ABANDONED: Semaphore = Semaphore::const_new(4_096);

/// A request for a lock.
#[derive(Debug)]
pub struct Acquire {
    /// How long the lease lasts without a renewal.
    pub ttl: Duration,
    /// What others see as the lock's value while this lease holds it.
    pub value: Bytes,
    /// How long to wait in the queue if the lock is held.
    pub wait: Duration,
    /// The id of the lease, if the caller can repeat the request with the same one.
    pub claim: Option<u64>,
}

/// The reason why a request for a lock has failed.
#[derive(Debug)]
pub enum LockFailure {
    /// Another lease holds the lock. The effect is unknown if an attempt without a response may still take it.
    Held(WriteEffect),
    /// The lock is not held with the fencing token.
    Lost(WriteEffect),
    /// A client with another name holds the lock with the fencing token.
    OtherClient,
    /// Any other failure, such as a timeout or a refusal.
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
    pub(in crate::client) client: Client,
    pub(in crate::client) lock: LockName,
}

impl ManualLock {
    /// Takes the lock, and returns its fencing token. The time to live starts with the last command of this call.
    ///
    /// # Cancel safety
    /// If the future is dropped, a lease without a claim is released. One with a claim is left for a repetition: it keeps
    /// the lock, or its place in the queue until the wait would have ended, and expires unless it is renewed.
    pub async fn acquire(self, request: Acquire) -> Result<u64, LockFailure> {
        let Acquire { ttl, value, wait, claim } = request;
        let options = LeaseOptions { lock: self.lock, ttl, ttl_max: ttl, value, is_manual: true };
        let contender = Contender::new(self.client, options, claim.map_or_else(new_nonce, Ok)?)?;
        let mut guard = Withdrawal { contender, claimed_until: claim.map(|_| Instant::now() + wait), is_needed: true };
        let token = guard.contender.acquire(wait).await?;
        guard.is_needed = token.is_none();
        token.ok_or(LockFailure::Held(guard.contender.retries.effect))
    }

    /// Renews the lock for `ttl`, or else for the time to live with which it was acquired. Returns that time.
    ///
    /// # Cancel safety
    /// If the future is dropped, the lock may or may not have been renewed. The call can be repeated.
    pub async fn renew(self, token: u64, ttl: Option<Duration>) -> Result<Duration, LockFailure> {
        match self.submit(LockAction::RenewHeld { token, ttl_ms: ttl.map(millis) }).await? {
            LeaseState::Renewed { ttl_ms } => Ok(Duration::from_millis(ttl_ms)),
            _ => Err(unexpected("lock").into()),
        }
    }

    /// Releases the lock. Returns `false` if it was not held with `token` any more.
    ///
    /// # Cancel safety
    /// If the future is dropped, the lock may or may not have been released. The call can be repeated.
    pub async fn release(self, token: u64) -> Result<bool, LockFailure> {
        match self.submit(LockAction::ReleaseHeld { token }).await {
            Ok(_) => Ok(true),
            Err(LockFailure::Lost(_)) => Ok(false),
            Err(failure) => Err(failure),
        }
    }

    /// Sends a command until it has a result, or the client's timeout has passed.
    async fn submit(self, action: LockAction) -> Result<LeaseState, LockFailure> {
        let command = LockCommand { lock: self.lock, lease: 0, action };
        command.check().map_err(invalid)?;
        let mut retries = Retries::idempotent(Instant::now() + self.client.timeout).with_short_attempts();
        match self.client.submit::<LockProtocol>(&command, &mut retries).await {
            Ok(Ok(state)) => Ok(state),
            Ok(Err(LockError::NotHeld)) => Err(LockFailure::Lost(retries.effect)),
            Ok(Err(LockError::OtherClient)) => Err(LockFailure::OtherClient),
            Ok(Err(error)) => Err(refusal(error).after(retries.effect).into()),
            Err(error) => Err(error.after(retries.effect).into()),
        }
    }
}

/// Withdraws a failed or cancelled request in the background when it is dropped.
struct Withdrawal {
    contender: Contender,
    /// The end of the wait, if the request has a claim.
    claimed_until: Option<Instant>,
    is_needed: bool,
}

impl Drop for Withdrawal {
    fn drop(&mut self) {
        let is_needed = self.is_needed && self.contender.effect.is_possible();
        let Some(runtime) = tokio::runtime::Handle::try_current().ok().filter(|_| is_needed) else { return };
        let (mut contender, claimed_until) = (self.contender.clone(), self.claimed_until);
        runtime.spawn(async move {
            if let Some((until, _permit)) = claimed_until.zip(ABANDONED.try_acquire().ok()) {
                sleep_until(until).await;
            }
            // A repetition may have been given the lock with the same claim, so such a lease must not be released.
            let action = if claimed_until.is_some() { LockAction::LeaveQueue } else { LockAction::Release };
            // If this fails, the lease expires.
            let _ = contender.submit(action, contender.client.timeout).await;
        });
    }
}
