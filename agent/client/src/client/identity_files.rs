//! The directory from which a client reloads its identity, and the progress of its renewal.

use super::connection::Connection;
use crate::mutex::lock;
use quorate_certs::Identity;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// How long after a change of `ca.pem` an agent may still present a certificate of the previous authority.
const ROTATION_GRACE: Duration = Duration::from_secs(5);

/// The state that a client shares with the task that renews its certificate.
#[derive(Debug)]
pub struct IdentityFiles {
    pub(super) dir: PathBuf,
    /// Whether the task is renewing the certificate, or has yet to decide whether to.
    pub(super) is_busy: watch::Sender<bool>,
    pub(super) wake: Notify,
    state: Mutex<RenewalState>,
}

#[derive(Debug, Default)]
pub(super) struct RenewalState {
    /// The fingerprint of the last certificate whose authority was found to be rotated.
    pub(super) outdated: Option<[u8; 32]>,
    /// Why the last renewal failed, if an operator should know.
    pub(super) warning: Option<String>,
}

impl IdentityFiles {
    pub(super) fn new(dir: PathBuf) -> Self {
        Self { dir, is_busy: watch::Sender::new(true), wake: Notify::new(), state: Mutex::default() }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, RenewalState> {
        lock(&self.state)
    }

    /// Starts a renewal if the agent's certificate shows that the authority of `identity` was rotated.
    pub(super) fn connected(&self, identity: &Identity, connection: &Connection) {
        let Connection::Quic(connection) = connection else { return };
        // The certificate is followed by the links between authorities, newest first.
        let is_rotated = connection.agent_chain().get(1).is_some_and(|link| !identity.chain().contains(link));
        if is_rotated && self.state().outdated.replace(identity.fingerprint()) != Some(identity.fingerprint()) {
            self.is_busy.send_replace(true);
            self.wake.notify_one();
        }
    }

    /// Returns until when to retry an agent of an unknown authority. After a rotation, `ca.pem` holds only the new one,
    /// and this client may have renewed before that agent.
    pub(super) fn awaits_agents_until(&self) -> Option<Instant> {
        let age = std::fs::metadata(self.dir.join("ca.pem")).ok()?.modified().ok()?.elapsed().ok()?;
        Some(Instant::now() + ROTATION_GRACE.checked_sub(age)?)
    }

    /// Waits until no renewal is in progress.
    ///
    /// # Cancel safety
    /// Cancel safe: it only waits.
    pub async fn idle(&self) {
        let _ = self.is_busy.subscribe().wait_for(|is_busy| !is_busy).await;
    }

    /// Returns why the last renewal failed, if it cannot succeed later or the certificate expires soon.
    pub fn warning(&self) -> Option<String> {
        self.state().warning.clone()
    }
}
