//! A held lock, and the builder that acquires one.

use super::contender::{Contender, LeaseOptions};
use super::holder::{Holding, Release};
use crate::client::error::ClientError;
use crate::client::nonce::new_nonce;
use crate::client::{Client, LeaseDeadline, bounded, lease};
use bytes::Bytes;
use quorate_protocol::api::Expect;
use quorate_protocol::kv::Compare;
use quorate_protocol::kv::locks::LockName;
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// A builder for a lock, created by [`Kv::lock_builder`](crate::client::Kv::lock_builder).
#[derive(Clone, Debug)]
#[must_use = "no lock is taken until `acquire` is awaited"]
pub struct LockBuilder {
    client: Client,
    options: LeaseOptions,
}

impl LockBuilder {
    pub(in crate::client) fn new(client: Client, lock: LockName, ttl: Duration) -> Self {
        Self { client, options: LeaseOptions { lock, ttl, ttl_max: ttl, value: Bytes::new(), is_manual: false } }
    }

    /// Attaches a value of at most 4 KiB, such as the holder's address. Others see it while this client holds the lock.
    pub fn value(mut self, value: impl Into<Bytes>) -> Self {
        self.options.value = value.into();
        self
    }

    /// Lets the time to live grow up to `ttl_max` while commits are too slow for it.
    #[doc(hidden)]
    pub fn ttl_max(self, ttl_max: Duration) -> Self {
        Self { options: LeaseOptions { ttl_max, ..self.options }, ..self }
    }

    /// Waits for the lock. See [`Kv::lock`](crate::client::Kv::lock).
    ///
    /// # Cancel safety
    /// If the future is dropped, the client leaves the queue, or releases the lock if it was just granted.
    pub async fn acquire(self) -> Result<Lock, ClientError> {
        self.acquire_within(Duration::MAX).await?.ok_or_else(|| crate::client::unexpected("lock"))
    }

    /// Takes the lock, or returns `None` at once if it is held.
    ///
    /// # Cancel safety
    /// If the future is dropped, the client releases the lock if it was granted.
    pub async fn try_acquire(self) -> Result<Option<Lock>, ClientError> {
        self.acquire_within(Duration::ZERO).await
    }

    /// Takes the lock, or returns `None` if it is still held after `wait`.
    #[doc(hidden)]
    pub async fn acquire_within(self, wait: Duration) -> Result<Option<Lock>, ClientError> {
        let (client, name) = (self.client, self.options.lock.clone());
        let ((grant_tx, grant), (release_tx, release)) = (oneshot::channel(), oneshot::channel());
        tokio::spawn(Contender::new(client.clone(), self.options, new_nonce()?)?.run(bounded(wait), grant_tx, release));
        let releaser = Releaser { client, request: Some(release_tx) };
        let grant = grant.await.map_err(|_| stopped())??;
        Ok(grant.map(|(token, state)| Lock { name, token, state, releaser }))
    }
}

fn stopped() -> ClientError {
    ClientError::Invalid { why: "the runtime is shutting down".into() }
}

/// Makes the background task release its lease, at the latest when this is dropped.
#[derive(Debug)]
struct Releaser {
    client: Client,
    request: Option<oneshot::Sender<Release>>,
}

impl Releaser {
    fn release(&mut self) -> oneshot::Receiver<Result<(), ClientError>> {
        let (done, result) = oneshot::channel();
        if let Some(request) = self.request.take() {
            let _ = request.send((self.client.shared.closing.guard(), done));
        }
        result
    }
}

impl Drop for Releaser {
    fn drop(&mut self) {
        self.release();
    }
}

/// A lock that this client holds. A background task renews it. Dropping it releases it in the background, for which
/// [`Client::close`] waits.
///
/// A process can be paused for longer than the time to live, and then continue as if it still held the lock. Only the
/// fencing token protects against that: pass [`held`](Self::held) to a transaction, [`expect`](Self::expect) to an
/// append, or [`token`](Self::token) to another system that rejects tokens lower than one it has seen.
///
/// ```no_run
/// # mod quorate { pub use quorate_client::client; }
/// # async fn work() {}
/// # async fn example(client: quorate::client::Client) -> Result<(), quorate::client::ClientError> {
/// let lock = client.lock("reports", std::time::Duration::from_secs(10)).await?;
/// tokio::select! {
///     () = work() => {}
///     error = lock.lost() => return Err(error),
/// }
/// lock.release().await
/// # }
/// ```
#[derive(Debug)]
#[must_use = "the lock is released when this is dropped"]
pub struct Lock {
    name: LockName,
    token: u64,
    state: watch::Receiver<Holding>,
    releaser: Releaser,
}

impl Lock {
    /// Returns the lock's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name.name
    }

    /// Returns the fencing token, which is larger than that of every earlier holder.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns the comparison that makes a transaction of the lock's store fail unless the lock is still held.
    #[must_use]
    pub fn held(&self) -> Compare {
        Compare::held(self.name(), self.token)
    }

    /// Returns the precondition that makes an append fail unless the lock is still held.
    #[must_use]
    pub fn expect(&self) -> Expect {
        let LockName { store, name } = self.name.clone();
        Expect::Held { store, lock: name, token: self.token }
    }

    /// Returns whether the lock is lost. A lost lock stays lost.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.loss().is_some()
    }

    /// Returns for how much longer no other client can be granted the lock, even if no further renewal succeeds. When
    /// the lock is lost for lack of renewals, this is a fifth of the time to live: the time to stop the work.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        let Holding { period, has_ended, .. } = *self.state.borrow();
        if has_ended { Duration::ZERO } else { (period.sent + period.duration).saturating_sub(lease::now()) }
    }

    /// Returns the deadline for a program that runs under this lock.
    #[doc(hidden)]
    pub fn deadline(&self) -> LeaseDeadline {
        let state = self.state.clone();
        LeaseDeadline::new(move || state.borrow().period)
    }

    /// Waits until the lock is lost, and returns [`ClientError::LockLost`].
    ///
    /// That happens when no renewal has been committed for four fifths of the time to live, by this machine's clock. It
    /// needs no response from the cluster, and happens before another client can be granted the lock. Only after
    /// [`Kv::unlock`](crate::client::Kv::unlock) does it come late: at the next renewal.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn lost(&self) -> ClientError {
        let mut state = self.state.clone();
        loop {
            let valid_until = state.borrow_and_update().period.valid_until();
            if let Some(error) = self.loss() {
                return error;
            }
            tokio::select! {
                Ok(()) = state.changed() => {}
                () = lease::sleep_until(valid_until) => {}
            }
        }
    }

    fn loss(&self) -> Option<ClientError> {
        let now = lease::now();
        let Holding { period, error, has_ended } = &*self.state.borrow();
        let why = match error {
            Some(error) if *has_ended => error.clone(),
            _ if now < period.valid_until() => return None,
            Some(error) => format!("it could not be renewed in time: {error}"),
            None => "it was not renewed in time: no agent responded, or this process was paused".into(),
        };
        Some(ClientError::LockLost { name: self.name().into(), why })
    }

    /// Releases the lock, and waits until that is committed.
    ///
    /// # Errors
    /// Returns [`ClientError::LockLost`] if the lock was lost before this call. After any error, the lock expires at the
    /// end of its time to live at the latest.
    ///
    /// # Cancel safety
    /// If the future is dropped, the lock is still released in the background.
    pub async fn release(mut self) -> Result<(), ClientError> {
        let loss = self.loss();
        let released = self.releaser.release().await.unwrap_or_else(|_| Err(stopped()));
        loss.map_or(released, Err)
    }
}
