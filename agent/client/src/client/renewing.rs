//! Renews a client's certificate in its directory, and adopts the renewals of other processes.

use super::enrol::{EnrolError, renew, retry_pause, time_until};
use super::identity_files::IdentityFiles;
use super::{Client, Shared};
use quorate_certs::{Date, Identity};
use quorate_protocol::log;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The bounds of the interval at which the files are read again. The clock may jump, so even a distant renewal is polled.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(500);
const POLL_INTERVAL_MAX: Duration = Duration::from_mins(1);

impl Client {
    /// Keeps the identity in `dir` current, and uses it for all clones of this client and the clients of its shards.
    /// Must be called inside a tokio runtime. Only the first call has an effect.
    ///
    /// A certificate from `quorate login` is renewed after about half of its lifetime, and at the first connection after
    /// a rotation of the authority. That needs write access to `dir`. Several processes can share the directory: one
    /// renews under a file lock, and the others load the result. Failures are retried, and logged through `tracing`.
    ///
    /// An agent's directory, or one from an outside authority, is never written. It is only loaded again when it changes.
    ///
    /// ```no_run
    /// # mod quorate { pub use {quorate_certs as certs, quorate_client::client}; }
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use quorate::certs::Identity;
    /// use quorate::client::{Client, ConnectOptions};
    ///
    /// let identity = Identity::load("certs/app".as_ref())?;
    /// let client = Client::connect(ConnectOptions::new(["10.73.0.1:7373"], identity)).await?.renewing("certs/app");
    /// // A program that exits soon should close the client, which waits briefly for a renewal in progress.
    /// client.close().await;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn renewing(self, dir: impl Into<PathBuf>) -> Self {
        let dir = dir.into();
        let files = Arc::new(IdentityFiles::new(std::path::absolute(&dir).unwrap_or(dir)));
        let shared = self.main_log().shared;
        if shared.common.files.set(Arc::clone(&files)).is_err() {
            return self;
        }
        if let Some(session) = shared.session.try_lock().ok().and_then(|slot| slot.clone())
            && let Some(identity) = shared.identity()
        {
            files.connected(&identity, session.connection());
        }
        let (mut guard, ended) = (Some(shared.closing.guard()), shared.closing.closed_or_dropped());
        let mut renewer = Renewer { shared: Arc::downgrade(&shared), files, attempts: 0, next_attempt: Instant::now() };
        tokio::spawn(async move {
            let mut ended = std::pin::pin!(ended);
            loop {
                renewer.files.is_busy.send_replace(true);
                let pause = renewer.tick().await;
                renewer.files.is_busy.send_replace(false);
                drop(guard.take());
                let Some(pause) = pause else { return };
                tokio::select! {
                    biased;
                    () = &mut ended => break,
                    () = renewer.files.wake.notified() => {}
                    () = sleep(pause) => {}
                }
            }
            renewer.files.is_busy.send_replace(false);
        });
        self
    }

    /// Returns the state of the renewal that [`renewing`](Self::renewing) has started.
    #[doc(hidden)]
    pub fn identity_files(&self) -> Option<Arc<IdentityFiles>> {
        self.shared.common.files.get().cloned()
    }

    /// Returns the identity for new connections.
    #[doc(hidden)]
    pub fn identity(&self) -> Option<Arc<Identity>> {
        self.shared.identity()
    }
}

struct Renewer {
    shared: Weak<Shared>,
    files: Arc<IdentityFiles>,
    /// The number of attempts since the certificate was last found not to be due.
    attempts: u32,
    next_attempt: Instant,
}

impl Renewer {
    /// Reloads the identity, and renews it if it is due. Returns the time until the next tick, or `None` if the client
    /// was dropped.
    async fn tick(&mut self) -> Option<Duration> {
        let shared = self.shared.upgrade()?;
        shared.reload_identity();
        let identity = shared.identity()?;
        let poll_interval = (time_until(identity.not_after()) / 10).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX);
        let Some(due) = identity.renews_at().filter(|_| !identity.principal().is_agent()) else {
            return Some(poll_interval);
        };
        // A certificate that is not valid yet was issued while the clocks were ahead.
        if (identity.not_before()..due).contains(&Date::now())
            && self.files.state().outdated != Some(identity.fingerprint())
        {
            (self.attempts, self.next_attempt) = (0, Instant::now());
            self.files.state().warning = None;
            return Some(poll_interval.min(time_until(due)));
        }
        if Instant::now() < self.next_attempt {
            return Some(poll_interval.min(self.next_attempt - Instant::now()));
        }
        let (addrs, _guard) = (shared.addrs().clone(), shared.closing.guard());
        // The renewal must not keep a dropped client's connections open.
        drop(shared);
        let error = renew(&self.files.dir, &identity, &addrs).await.err();
        self.report(&identity, error);
        self.attempts += 1;
        let pause = retry_pause(&identity, self.attempts);
        self.next_attempt = Instant::now() + pause;
        self.shared.upgrade()?.reload_identity();
        Some(pause.min(poll_interval))
    }

    fn report(&self, identity: &Identity, error: Option<EnrolError>) {
        let warning = error.and_then(|error| {
            let (owner, expires) = (identity.principal(), identity.not_after());
            let text = format!("the certificate of {owner} expires at {expires}, and was not renewed: {error}");
            log::debug!("{text}");
            // Another process may be able to write the directory.
            let is_final = !error.is_temporary() && !matches!(error, EnrolError::Files(_));
            (is_final || identity.ends_soon(Date::now()).is_some()).then_some(text)
        });
        let mut state = self.files.state();
        if let (None, Some(warning)) = (&state.warning, &warning) {
            log::warn!("{warning}");
        }
        state.warning = warning;
    }
}
