//! Reloads the agent's certificate files on SIGHUP or `quorate reload`.

use crate::server::Agent;
use crate::server::reload_refusals::{ReloadRefusals, Reloaded};
use quorate_certs::Identity;
use quorate_protocol::log;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// Interval between attempts to load unusable certificate files. Copying three small files takes less than this.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Number of failed attempts after which the error is logged again.
const LOG_AGAIN_AFTER_ATTEMPTS: u64 = 64;
/// How long a reload waits for the agent to accept the certificate. Only an agent that is stopping or resetting its log
/// takes more than a moment.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(2);

/// Reloads the agent's identity from its certificate directory on demand.
pub(super) struct CertificateReloader {
    certs: PathBuf,
    /// Background task that keeps retrying after a failed reload. Dropping the set aborts it.
    retry_task: JoinSet<()>,
}

impl CertificateReloader {
    pub(super) fn new(certs: &Path) -> Self {
        Self { certs: certs.to_owned(), retry_task: JoinSet::new() }
    }

    /// Reloads the certificate files and passes the new identity to the agent. Returns whether the certificate has
    /// changed. `cause` begins the line in the log.
    ///
    /// If the files are unusable, for example because they are still being copied, the agent keeps its current
    /// certificate and a background task retries until they load.
    pub(super) async fn reload(
        &mut self,
        agent: &Agent,
        refusals: &ReloadRefusals,
        cause: &str,
    ) -> Result<bool, String> {
        self.retry_task = JoinSet::new();
        let (certs, name, current) = (self.certs.clone(), agent.name().to_owned(), agent.identity.clone());
        let error = match load(&certs, &name) {
            Ok(identity) => {
                let is_new = identity.fingerprint() != agent.handles.identity.borrow().fingerprint();
                let refusal = refusals.result_of(Reloaded::Certificate, || drop(current.send_replace(Some(identity))));
                return tokio::time::timeout(ACCEPT_TIMEOUT, refusal).await.unwrap_or_default().map_or(Ok(is_new), Err);
            }
            Err(error) => error,
        };
        refusals.set(Reloaded::Certificate, Some(error.clone()));
        log::error!("{cause}: the new certificate cannot be used, the agent keeps the old one: {error}");
        log::info!("the agent retries loading the files in {} until they can be used", certs.display());
        self.retry_task.spawn(async move {
            for attempts in 1_u64.. {
                tokio::time::sleep(RETRY_INTERVAL).await;
                match load(&certs, &name) {
                    Ok(identity) => return drop(current.send_replace(Some(identity))),
                    // The error may have changed, so log it again after about a minute and then at doubling intervals.
                    Err(error) if attempts >= LOG_AGAIN_AFTER_ATTEMPTS && attempts.is_power_of_two() => {
                        log::error!("the new certificate still cannot be used, the agent keeps the old one: {error}");
                    }
                    Err(_) => {}
                }
            }
        });
        Err(error)
    }
}

/// Loads the identity from `certs` and checks that it belongs to the agent called `name`.
fn load(certs: &Path, name: &str) -> Result<Arc<Identity>, String> {
    let identity = Identity::load(certs).map_err(|error| error.to_string())?;
    if identity.subject().name().as_str() != name {
        return Err(format!("the certificate belongs to {}, but this agent is {name}", identity.subject()));
    }
    Ok(Arc::new(identity))
}
