//! A consumer's lease, and the background task that renews it.
//!
//! The consumer's owner sends no requests itself. It only records what it wants: to commit a position, to seek, or to
//! release the lease. The background task sends and retries the corresponding requests one at a time. A dropped future
//! therefore never leaves a request half done, and a commit never overtakes a seek.

use super::request::to_owner_error;
use crate::client::closing::CloseGuard;
use crate::client::error::ClientError;
use crate::client::gaps::Cursor;
use crate::client::lease::{self, LeaseDeadline, LeasePeriod};
use crate::client::nonce::new_nonce;
use crate::client::retries::Retries;
use crate::client::{Client, TIMEOUT_DEFAULT, backoff, unexpected};
use quorate_protocol::api::{Code, ConsumerInfo, ConsumerRequest, Failure, WriteEffect};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// The minimum interval between the commits that no caller awaits.
const COMMIT_INTERVAL: Duration = Duration::from_millis(100);

/// The owner's handle to a lease. Dropping it commits the processed position and releases the lease in the background.
#[derive(Debug)]
pub(super) struct Lease {
    client: Client,
    desired: watch::Sender<DesiredState>,
    status: LeaseWatcher,
}

/// The state that the owner wants the renewal task to commit.
#[derive(Clone, Debug)]
struct DesiredState {
    /// The position after the last processed record.
    done: Cursor,
    /// The highest position whose commit a caller awaits.
    awaited: u64,
    /// The most recent request to move the consumer's position, if any.
    seek: Option<Seek>,
    /// Set to make the renewal task release the lease. [`Client::close`] waits until the task has dropped this guard.
    release: Option<CloseGuard>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Seek {
    claim: u64,
    to: Cursor,
}

/// The lease state that the leader has confirmed.
#[derive(Clone, Debug)]
struct LeaseStatus {
    token: u64,
    /// The consumer's position when the fencing token `token` was issued.
    start: Cursor,
    /// The seek that caused the current fencing token to be issued, if any. Each seek issues a new token.
    seek: Option<Seek>,
    committed: u64,
    period: LeasePeriod,
    /// The error of the last attempt, if it failed.
    last_error: Option<ClientError>,
    /// Set once the lease has ended: `Ok` if it was released, or the reason why it was lost.
    end: Option<Result<(), ClientError>>,
}

/// A handle for observing the state of a lease.
#[derive(Clone, Debug)]
pub(super) struct LeaseWatcher(watch::Receiver<LeaseStatus>);

impl Lease {
    /// Spawns the task that renews a granted lease. `info` is the leader's response.
    pub(super) fn start(client: Client, info: &ConsumerInfo, period: LeasePeriod) -> Self {
        let start = Cursor::of(info);
        let (desired, desired_rx) = watch::channel(DesiredState { done: start, awaited: 0, seek: None, release: None });
        let (status_tx, status) = watch::channel(LeaseStatus {
            token: info.token,
            start,
            seek: None,
            committed: start.position,
            period,
            last_error: None,
            end: None,
        });
        let (name, retries) = (info.name.clone(), Retries::idempotent(Instant::now()));
        tokio::spawn(Renewer { client: client.clone(), name, retries, desired_rx, status_tx }.run());
        Self { client, desired, status: LeaseWatcher(status) }
    }

    pub(super) fn token(&self) -> u64 {
        self.status.0.borrow().token
    }

    pub(super) fn watcher(&self) -> &LeaseWatcher {
        &self.status
    }

    /// Returns the latest seek, whether or not it is confirmed.
    pub(super) fn last_seek(&self) -> Option<Seek> {
        self.desired.borrow().seek
    }

    /// Returns the position after the last processed record.
    pub(super) fn done(&self) -> u64 {
        self.desired.borrow().done.position
    }

    /// Schedules a commit of the position `to`, unless a later position is already scheduled.
    pub(super) fn advance(&self, to: Cursor) {
        self.desired.send_if_modified(|desired| {
            let is_later = to.position > desired.done.position;
            if is_later {
                desired.done = to;
            }
            is_later
        });
    }

    /// Schedules a seek, which replaces any commit that was not sent yet.
    pub(super) fn seek(&self, to: Cursor) -> Result<(), ClientError> {
        let seek = Some(Seek { claim: new_nonce()?, to });
        self.desired.send_modify(|desired| (desired.seek, desired.done, desired.awaited) = (seek, to, 0));
        Ok(())
    }

    /// Waits until the leader has confirmed the latest seek, and a position of at least `position`.
    pub(super) async fn committed(&self, position: u64) -> Result<(), ClientError> {
        let seek = self.last_seek();
        self.desired.send_modify(|desired| desired.awaited = desired.awaited.max(position));
        self.confirmed(|status| status.seek == seek && status.committed >= position).await
    }

    /// If a lease renewal is due, waits until the renewal is confirmed. This is needed after a long wait for the
    /// previous owner to release the consumer. The client does not know when during that wait its own lease began, so
    /// the lease may be close to expiry.
    pub(super) async fn renewed(&self) -> Result<(), ClientError> {
        let now = lease::now();
        self.confirmed(|status| status.period.renew_at() > now).await
    }

    /// Commits the processed position and releases the lease.
    pub(super) async fn release(&self) -> Result<(), ClientError> {
        self.schedule_release();
        self.confirmed(|_| false).await
    }

    fn schedule_release(&self) {
        self.desired.send_modify(|desired| desired.release = Some(self.client.shared.closing.guard()));
    }

    /// Waits for `condition` or the end of the lease, up to the client's timeout.
    async fn confirmed(&self, condition: impl Fn(&LeaseStatus) -> bool) -> Result<(), ClientError> {
        match timeout(self.client.timeout, self.status.wait(condition)).await {
            Ok(status) => status.map(drop),
            Err(_) => Err(self.status.unconfirmed("the cluster has not confirmed the position in time")),
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.schedule_release();
    }
}

impl Seek {
    pub(super) fn position(self) -> u64 {
        self.to.position
    }
}

impl LeaseWatcher {
    /// Fails if the lease is permanently lost.
    pub(super) fn check(&self) -> Result<(), ClientError> {
        self.0.borrow().end.clone().unwrap_or(Ok(()))
    }

    /// Returns whether the last confirmed renewal is so recent that the lease cannot have expired.
    pub(super) fn is_certain(&self) -> bool {
        self.0.borrow().period.valid_until() > lease::now()
    }

    /// Waits until [`is_certain`](Self::is_certain) holds, and fails if the lease is permanently lost.
    pub(super) async fn certain(&self) -> Result<(), ClientError> {
        self.wait(|status| status.period.valid_until() > lease::now()).await.map(drop)
    }

    pub(super) fn deadline(&self) -> LeaseDeadline {
        let status = self.0.clone();
        LeaseDeadline::new(move || status.borrow().period)
    }

    /// Waits until the lease is permanently lost, and returns the reason.
    pub(super) async fn ended(&self) -> ClientError {
        match self.wait(|_| false).await {
            Err(error) => error,
            // `Ok` means that the lease was released. That happens only when the consumer is closed or dropped, so no
            // caller can still be waiting here.
            Ok(_) => std::future::pending().await,
        }
    }

    /// Waits until the lease is permanently lost or may have expired.
    pub(super) async fn in_doubt(&self) -> ClientError {
        let expired = async {
            loop {
                let until = self.0.borrow().period.valid_until();
                if until <= lease::now() {
                    return self
                        .unconfirmed("the lease was not renewed in time, so another program may own the consumer");
                }
                lease::sleep_until(until).await;
            }
        };
        tokio::select! {
            biased;
            error = self.ended() => error,
            error = expired => error,
        }
    }

    /// Waits until `seek` is confirmed, and returns the position at which to start reading.
    pub(super) async fn start_of(&self, seek: Option<Seek>) -> Result<Cursor, ClientError> {
        self.wait(|status| status.seek == seek).await
    }

    /// Waits until `condition` holds or the lease ends. Returns the position that the consumer had when its current
    /// fencing token was issued.
    async fn wait(&self, condition: impl Fn(&LeaseStatus) -> bool) -> Result<Cursor, ClientError> {
        let mut receiver = self.0.clone();
        let status = receiver.wait_for(|status| status.end.is_some() || condition(status)).await;
        let status = status.map_err(|_| runtime_ended())?;
        status.end.clone().unwrap_or(Ok(())).map(|()| status.start)
    }

    fn unconfirmed(&self, what: &str) -> ClientError {
        let why =
            self.0.borrow().last_error.as_ref().map_or_else(|| what.to_owned(), |cause| format!("{what}: {cause}"));
        ClientError::Unknown { why }
    }
}

pub(in crate::client) fn runtime_ended() -> ClientError {
    ClientError::Unknown { why: "the runtime of the consumer has ended".into() }
}

/// The background task that sends a consumer's commits, lease renewals, seeks and lease release to the leader.
struct Renewer {
    client: Client,
    name: String,
    /// Shared by all requests. Its effect is that of the unconfirmed attempts to move the position.
    retries: Retries,
    desired_rx: watch::Receiver<DesiredState>,
    status_tx: watch::Sender<LeaseStatus>,
}

impl Renewer {
    async fn run(mut self) {
        let (client, mut owner) = (self.client.clone(), self.desired_rx.clone());
        let release_timeout = self.status_tx.borrow().period.duration.max(TIMEOUT_DEFAULT);
        let abandoned = async {
            while owner.changed().await.is_ok() {}
            sleep(release_timeout).await;
        };
        let end = tokio::select! {
            end = self.maintain() => end,
            error = client.shared.closing.closed() => Err(error),
            () = abandoned => return,
        };
        self.status_tx.send_modify(|status| status.end = Some(end));
    }

    /// Runs until the lease is released or lost.
    async fn maintain(&mut self) -> Result<(), ClientError> {
        let mut commit_at = lease::now();
        loop {
            let DesiredState { done, awaited, seek, release } = self.desired_rx.borrow_and_update().clone();
            let LeaseStatus { token, seek: confirmed, committed, period, .. } = *self.status_tx.borrow();
            let (releases, now, renew_at) = (release.is_some(), lease::now(), period.aligned_renew_at());
            let due_at = match done.position > committed {
                true if awaited > committed => now,
                true => commit_at.min(renew_at),
                false => renew_at,
            };
            if let Some(seek) = seek.filter(|seek| Some(*seek) != confirmed) {
                self.move_to(token, seek).await?;
                self.retries.effect = WriteEffect::NotApplied;
            } else if releases || now >= due_at {
                let request = ConsumerRequest::Commit { commit: done.commit(&self.name, token), releases };
                if done.position <= committed {
                    self.retries.effect = WriteEffect::NotApplied;
                }
                if self.attempt(&request).await?.is_some() {
                    (self.retries.effect, commit_at) = (WriteEffect::NotApplied, now + COMMIT_INTERVAL);
                    self.status_tx.send_modify(|status| (status.committed, status.period.sent) = (done.position, now));
                    if releases {
                        return Ok(());
                    }
                }
            } else {
                // Ignore a closed channel. The channel closes when the owner's handle is dropped, and the drop also
                // schedules the release of the lease. The next iteration sends that release.
                let _ = timeout(due_at - now, self.desired_rx.changed()).await;
            }
        }
    }

    /// Retries a seek until the leader confirms it. No other request can be sent in the meantime, because a seek issues
    /// a new fencing token, and the client learns that token only from the confirmation.
    async fn move_to(&mut self, token: u64, seek: Seek) -> Result<(), ClientError> {
        let Seek { claim, to: Cursor { position, next_seq: number } } = seek;
        let request =
            ConsumerRequest::Move { name: self.name.clone(), token, claim, position, number: number.unwrap_or(0) };
        self.retries.effect = WriteEffect::NotApplied;
        loop {
            let Some(mut response) = self.attempt(&request).await? else { continue };
            let info = response.pop().ok_or_else(|| unexpected("consumer"))?;
            self.status_tx.send_modify(|status| {
                (status.token, status.seek) = (info.token, Some(seek));
                (status.start, status.committed) = (Cursor::of(&info), info.position);
            });
            return Ok(());
        }
    }

    /// Sends one request. Returns `None`, after a pause, if it should be retried.
    async fn attempt(&mut self, request: &ConsumerRequest) -> Result<Option<Vec<ConsumerInfo>>, ClientError> {
        self.retries.resume(self.client.timeout, self.status_tx.borrow().period.attempt_timeout());
        let send = async {
            self.client.limit_to_one_agent(&mut self.retries).await?;
            self.client.send_to_consumers(request, &mut self.retries, 0).await
        };
        let (result, effect) = (send.await.map_err(to_owner_error), self.retries.effect);
        self.status_tx.send_modify(|status| status.last_error = result.as_ref().err().cloned());
        match result {
            Ok(response) => Ok(Some(response)),
            Err(lost @ (ClientError::Fenced { .. } | ClientError::Expired { .. })) => Err(lost.after(effect)),
            // The team has lost a grant. An owner that continued would process records without committing them.
            Err(refused @ ClientError::Failed(Failure { code: Code::NotAuthorised, .. })) => Err(refused.after(effect)),
            // A revoked program must not wait for its timeout to exit. The lease expires on its own.
            Err(refused @ ClientError::NotAuthorised { .. }) if self.desired_rx.borrow().release.is_some() => {
                Err(refused.after(effect))
            }
            // Retry all other errors: even a rejected certificate or a full disk may be fixed before the lease expires.
            Err(_) => {
                backoff::pause().await;
                Ok(None)
            }
        }
    }
}
