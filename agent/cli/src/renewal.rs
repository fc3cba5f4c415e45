//! Renews the certificate that a command uses, if the cluster's own authority has issued it.
//!
//! The renewal runs in the background. A command that ends sooner waits for it, or short commands would never renew.

use super::output::Ui;
use quorate_certs::{CertsError, Identity};
use quorate_client::client::{Client, IdentityFiles, enrol};
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

/// How long a command that has finished waits for a renewal. The next command continues one that is cut short.
const EXIT_DELAY_MAX: Duration = Duration::from_secs(2);

/// The renewals of this process's clients.
static RENEWALS: Mutex<Vec<Arc<IdentityFiles>>> = Mutex::new(Vec::new());
/// Why other TLS libraries refuse the certificate of this command, if they do.
static OBJECTION: OnceLock<String> = OnceLock::new();

/// Loads the identity in `certs`. A wrong clock may have dated a client's certificate, so if that is not valid at this
/// time, the agents at `addrs` are first asked to renew it. They refuse if its key has really expired.
pub fn load(certs: &Path, addrs: &[String]) -> Result<Identity, CertsError> {
    let loaded = Identity::load(certs);
    if matches!(loaded, Err(CertsError::Expired { .. } | CertsError::NotYetValid { .. }))
        && let Ok(stored) = Identity::load_for_renewal(certs)
        && stored.renews_at().is_some()
        && !stored.principal().is_agent()
        && let Ok(Ok(())) = enrol::block_on(enrol::renew(certs, &stored, addrs))
    {
        return Identity::load(certs);
    }
    loaded.inspect(|identity| _ = identity.tls_objection().map(|text| OBJECTION.set(text)))
}

/// Makes `client` keep the identity in `certs` current.
pub fn start(client: Client, certs: &Path) -> Client {
    if client.identity().and_then(|identity| identity.renews_at()).is_none() {
        return client;
    }
    let client = client.renewing(certs);
    let mut renewals = RENEWALS.lock().unwrap_or_else(PoisonError::into_inner);
    renewals.retain(|files| Arc::strong_count(files) > 1);
    renewals.extend(client.identity_files());
    client
}

fn renewals() -> Vec<Arc<IdentityFiles>> {
    RENEWALS.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

/// Returns whether this command uses a certificate of the cluster's own authority.
pub fn is_active() -> bool {
    !renewals().is_empty()
}

/// Waits briefly for the renewals in progress.
pub async fn finish() {
    let deadline = tokio::time::Instant::now() + EXIT_DELAY_MAX;
    for files in renewals() {
        let _ = tokio::time::timeout_at(deadline, files.idle()).await;
    }
}

/// Warns if the certificate will expire because it could not be renewed, or if it is not meant for TLS.
pub fn warn(ui: &Ui) {
    if let Some(objection) = OBJECTION.get() {
        ui.warn("not_for_tls", &format!("{objection}; see `quorate explain E0188`"));
    }
    if let Some(warning) = renewals().iter().find_map(|files| files.warning()) {
        ui.warn("not_renewed", &warning);
    }
}
