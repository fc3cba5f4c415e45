//! The background task that acquires, renews and releases one lease on a lock.
//!
//! The task sends all requests, so a dropped future never leaves a lease behind.

use super::contender::Contender;
use crate::client::backoff::PAUSE;
use crate::client::closing::CloseGuard;
use crate::client::error::ClientError;
use crate::client::lease::{self, LeasePeriod};
use quorate_protocol::api::{Code, Failure, WriteEffect};
use quorate_protocol::kv::locks::LockAction;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::sleep;

/// The state of a lease that holds its lock.
#[derive(Clone, Debug)]
pub(super) struct Holding {
    pub(super) period: LeasePeriod,
    /// The last refusal since the period began, or else the last error.
    pub(super) error: Option<String>,
    /// Whether the lease is known to have ended.
    pub(super) has_ended: bool,
}

/// A granted lock: its fencing token and its state.
pub(super) type Grant = (u64, watch::Receiver<Holding>);

/// A request to release the lease. [`Client::close`] waits until the guard is dropped.
pub(super) type Release = (CloseGuard, oneshot::Sender<Result<(), ClientError>>);

type Granted = oneshot::Sender<Result<Option<Grant>, ClientError>>;

impl Contender {
    /// Acquires and holds the lock until `release` arrives, then releases it.
    pub(super) async fn run(mut self, wait: Duration, granted: Granted, mut release: oneshot::Receiver<Release>) {
        let request = tokio::select! {
            biased;
            request = &mut release => request,
            // The holder may still be stopping its work, so a lost lock is released only on request.
            () = self.acquire_and_hold(wait, granted) => release.await,
        };
        let result = self.release().await;
        if let Ok((_guard, done)) = request {
            let _ = done.send(result);
        }
    }

    async fn acquire_and_hold(&mut self, wait: Duration, granted: Granted) {
        let client = self.client.clone();
        let acquired = tokio::select! {
            acquired = self.acquire(wait) => acquired,
            closed = client.shared.closing.closed() => Err(closed),
        };
        let Ok(Some(token)) = acquired else {
            return drop(granted.send(acquired.map(|_| None)));
        };
        let (state, watcher) = watch::channel(Holding { period: self.period, error: None, has_ended: false });
        let _ = granted.send(Ok(Some((token, watcher))));
        let why = tokio::select! {
            why = self.hold(token, &state) => why,
            closed = client.shared.closing.closed() => Some(closed.what()),
        };
        if let Some(why) = why {
            state.send_modify(|state| (state.error, state.has_ended) = (Some(why), true));
        }
    }

    /// Renews the lease until it is lost. Returns the reason if the cluster has ended it, and `None` if its time is up.
    async fn hold(&mut self, token: u64, state: &watch::Sender<Holding>) -> Option<String> {
        let mut was_refused = false;
        loop {
            lease::sleep_until(self.period.aligned_renew_at()).await;
            let valid_until = self.period.valid_until();
            let left = valid_until.checked_sub(lease::now())?;
            match self.renew(token, left).await {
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
                    // Only an admin can restore a client's access, and until then each attempt may cost a handshake.
                    let is_denied = matches!(error, ClientError::NotAuthorised { .. })
                        || matches!(error, ClientError::Failed(Failure { code: Code::NotAuthorised, .. }));
                    sleep(if is_denied { self.period.duration / 10 } else { PAUSE }).await;
                    continue;
                }
            }
            // A lock that may have been seen as lost stays lost. The clock is read while the state is locked, and
            // readers read it before they lock the state.
            let is_extended = state.send_if_modified(|state| {
                let is_valid = lease::now() < valid_until;
                if is_valid {
                    (state.period, state.error) = (self.period, None);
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
        if !self.effect.is_possible() {
            return Ok(());
        }
        self.client.shared.closing.error().map_or(Ok(()), Err)?;
        self.retries.effect = WriteEffect::NotApplied;
        let result = self.submit(LockAction::Release, self.client.timeout.min(self.period.duration)).await;
        result.map(drop).map_err(|error| error.after(self.retries.effect))
    }
}
