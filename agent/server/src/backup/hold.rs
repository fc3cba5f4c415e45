//! The retention hold of a backup: a lease that keeps the cluster from deleting records while the backup reads them.

use super::error::CreateError;
use crate::server::wall_clock::now_us;
use quorate_client::client::{Client, ClientError};
use quorate_protocol::api::{Code, Effect, Failure, RetentionRequest};
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// How long a retention hold protects records from deletion after its last renewal.
const LIFETIME: Duration = Duration::from_mins(1);
/// The lifetime in the first of the two requests that acquire a hold on deletion. The second request must produce its
/// own log entry. The leader writes one only if less than half of `LIFETIME` remains, so this value is below that half.
const FIRST_LIFETIME: Duration = Duration::from_secs(25);
/// Interval between requests to renew the hold on deletion. The leader acts on a request only once half of the hold's
/// lifetime has passed, so several requests must fit into the remaining half.
const RENEW_EVERY: Duration = Duration::from_secs(10);
/// How long an exiting command waits for the hold's release. Container runtimes send SIGKILL ten seconds after SIGTERM.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of attempts to protect the whole log from deletion with a hold. An attempt fails if the retention
/// policy has just deleted the oldest records. Such a deletion happens at most once a second.
const ATTEMPTS: u32 = 10;

/// The records that a retention hold protects from deletion.
#[derive(Clone, Copy, Debug)]
pub(super) enum Range {
    /// All existing records. `first` is the log's first offset as last reported. The retention policy may since have
    /// deleted more records.
    All { first: u64 },
    /// All records from this offset on.
    From(u64),
}

/// A handle that releases a backup's retention hold, which protects the records from deletion. Another thread can use
/// the handle, for example when a signal ends the process.
pub struct ReleaseHandle {
    stop: Arc<Notify>,
    ended: mpsc::Receiver<()>,
}

impl ReleaseHandle {
    /// Releases the hold, and blocks until that is done or [`RELEASE_TIMEOUT`] has passed.
    pub fn release_blocking(self) {
        self.stop.notify_one();
        let _ = self.ended.recv_timeout(RELEASE_TIMEOUT);
    }
}

/// The receiving end of a [`ReleaseHandle`]. The task that renews the retention hold uses it to learn when to release
/// the hold.
pub(super) struct ReleaseLink {
    stop: Arc<Notify>,
    /// A sender that is dropped when the renewal task ends. Dropping it wakes a waiting [`ReleaseHandle`].
    running: mpsc::Sender<()>,
}

/// Creates a [`ReleaseHandle`] and its receiving end. This is separate from acquiring the retention hold, so that the
/// caller can register the handle before the first request for the hold is sent.
pub(super) fn release_pair() -> (ReleaseLink, ReleaseHandle) {
    let stop = Arc::new(Notify::new());
    let (running, ended) = mpsc::channel();
    (ReleaseLink { stop: Arc::clone(&stop), running }, ReleaseHandle { stop, ended })
}

/// A retention hold that is renewed in the background, and released when the backup ends or a signal terminates the
/// process.
pub(super) struct Hold {
    /// The first offset that the hold protects from deletion.
    pub(super) from: u64,
    /// Whether the cluster lacked the disk space to store the hold, which leaves the records unprotected.
    pub(super) lacked_space: bool,
    stop: Arc<Notify>,
    task: JoinHandle<()>,
}

impl Hold {
    pub(super) async fn acquire(client: &Client, range: Range, link: ReleaseLink) -> Result<Self, CreateError> {
        let ReleaseLink { stop, running } = link;
        let (report, reported) = oneshot::channel();
        let (requester, stopped) = (HoldRequester::new(client.clone(), range), Arc::clone(&stop));
        let task = tokio::spawn(async move {
            requester.run(range, report, &stopped).await;
            drop(running);
        });
        let mut hold = Self { from: 0, lacked_space: false, stop, task };
        let lost = |error| Err(CreateError::HoldTask(error));
        match reported.await.unwrap_or_else(lost) {
            Ok(acquired) => {
                (hold.from, hold.lacked_space) = acquired;
                Ok(hold)
            }
            Err(error) => {
                // The hold may have been stored although the request failed.
                hold.release().await;
                Err(error)
            }
        }
    }

    /// Releases the hold. If the leader is unreachable, the hold expires on its own.
    pub(super) async fn release(mut self) {
        self.stop.notify_one();
        let _ = timeout(RELEASE_TIMEOUT, &mut self.task).await;
    }
}

impl Drop for Hold {
    /// Stops renewing the hold if the backup's future is dropped. Otherwise the hold would prevent the deletion of old
    /// records until the runtime shuts down.
    fn drop(&mut self) {
        self.stop.notify_one();
    }
}

/// Sends the requests that acquire, renew and release one retention hold.
struct HoldRequester {
    client: Client,
    name: String,
    from: u64,
    lacked_space: bool,
}

impl HoldRequester {
    fn new(client: Client, range: Range) -> Self {
        let (Range::All { first: from } | Range::From(from)) = range;
        let name = format!("backup-{}-{}", std::process::id(), now_us());
        Self { client, name, from, lacked_space: false }
    }

    /// Acquires, renews and releases the hold. A request in flight is never cancelled. A cancelled request could still
    /// reach the leader after the release, and would then leave the hold in place.
    async fn run(mut self, range: Range, report: oneshot::Sender<Result<(u64, bool), CreateError>>, stop: &Notify) {
        let acquired = match range {
            Range::All { .. } => self.hold_all().await,
            Range::From(_) => self.hold().await,
        };
        let _ = report.send(acquired.map(|()| (self.from, self.lacked_space)));
        while timeout(RENEW_EVERY, stop.notified()).await.is_err() {
            // A failed renewal is not fatal. The hold does not expire while the cluster has no leader. If records are
            // deleted anyway, the backup detects the gap.
            let _ = self.request(LIFETIME).await;
        }
        let _ = self.client.keep(RetentionRequest::Release { name: self.name }).await;
    }

    async fn hold_all(&mut self) -> Result<(), CreateError> {
        for _ in 1..ATTEMPTS {
            match self.hold().await {
                Err(CreateError::Trimmed { .. } | CreateError::HoldTrimmed(_)) => {
                    self.from = self.client.keep(RetentionRequest::Show).await.map_err(CreateError::Hold)?.first;
                }
                other => return other,
            }
        }
        self.hold().await
    }

    /// Acquires the hold on deletion with two requests, each of which writes a log entry.
    ///
    /// One entry is not enough. The leader may propose a trim before it has applied the first entry, and that trim then
    /// deletes records despite the hold. The second entry comes after any such trim in the log, so the second response
    /// shows whether the records still exist.
    async fn hold(&mut self) -> Result<(), CreateError> {
        self.request(FIRST_LIFETIME).await?;
        if !self.lacked_space { self.request(LIFETIME).await } else { Ok(()) }
    }

    async fn request(&mut self, lifetime: Duration) -> Result<(), CreateError> {
        let lasts_us = u64::try_from(lifetime.as_micros()).unwrap_or(u64::MAX);
        match self.client.keep(RetentionRequest::Hold { name: self.name.clone(), from: self.from, lasts_us }).await {
            Ok(retention) if retention.first > self.from => {
                return Err(CreateError::Trimmed { from: self.from, first: retention.first });
            }
            Ok(_) => {}
            // Continue without protecting the records from deletion. Failing would be worse: full disks mean that
            // records are about to be trimmed to free space, so the backup matters most now.
            Err(ClientError::Failed(Failure { code: Code::NoSpace, .. })) => self.lacked_space = true,
            Err(error) if is_trimmed(&error) => return Err(CreateError::HoldTrimmed(error)),
            Err(error) => return Err(CreateError::Hold(error)),
        }
        Ok(())
    }
}

/// Returns whether a hold was definitely rejected because its records no longer exist.
fn is_trimmed(error: &ClientError) -> bool {
    let is_not_found = matches!(
        error,
        ClientError::Failed(Failure { code: Code::NotFound, .. })
            | ClientError::Trimmed { .. }
            | ClientError::Expired { .. }
    );
    is_not_found && error.effect() != Effect::Unknown
}
