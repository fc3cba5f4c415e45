//! Restores the certificate files that the agent's next start needs, and reports the needed files that stay missing.
//!
//! The log's own check restores the node key and the files of the log (`disk/file_check.rs`).

use crate::server::data_dir::archive::{IDENTITY, LOG};
use crate::server::rpc::diagnostics::facts::DiagnosticsRecorder;
use quorate_certs::{ApiCertificate, CertsError, Identity, IdentityDir};
use quorate_protocol::diagnosis::Cause;
use quorate_protocol::diagnostics::Problem;
use quorate_protocol::log;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The files without which the agent cannot start again.
#[derive(Clone, Debug)]
pub(super) struct NeededFiles {
    pub(super) data: PathBuf,
    pub(super) certs: PathBuf,
    pub(super) api_certs: Option<PathBuf>,
    pub(super) config_file: Option<PathBuf>,
}

impl NeededFiles {
    /// Runs until it is aborted. `identity` is the one that the agent uses.
    pub(super) async fn run(self, identity: watch::Receiver<Arc<Identity>>, diagnostics: DiagnosticsRecorder) {
        let mut was_faulty = false;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let (files, identity) = (self.clone(), identity.clone());
            let fault = tokio::task::spawn_blocking(move || files.check(&identity).err()).await.ok().flatten();
            // An operator's tool may delete a file before it writes the next version.
            let is_lasting = std::mem::replace(&mut was_faulty, fault.is_some());
            diagnostics.set_file_problem(fault.filter(|_| is_lasting).map(|fault| Problem {
                code: Some(Cause::FileDeleted.code()),
                text: format!("this agent could not start again: {fault}"),
            }));
        }
    }

    fn check(&self, identity: &watch::Receiver<Arc<Identity>>) -> Result<(), String> {
        // The agent writes keys only into its own directory. If the log is gone too, that was wiped for a new node.
        let is_own = self.certs == self.data.join(IDENTITY);
        match Identity::load_for_renewal(&self.certs) {
            Err(_) if is_own && self.data.join(LOG).exists() => {
                self.restore(identity).map_err(|error| format!("its certificate was not restored: {error}"))?;
            }
            Err(error) if !is_own => return Err(describe(&error)),
            _ => {}
        }
        self.api_certs.as_deref().map(ApiCertificate::load).transpose().map_err(|error| describe(&error))?;
        self.config_file.as_ref().filter(|path| !path.exists()).map_or(Ok(()), |path| Err(missing(path)))
    }

    fn restore(&self, identity: &watch::Receiver<Arc<Identity>>) -> Result<(), CertsError> {
        // A renewal that has the lock writes all files itself.
        let Some(dir) = IdentityDir::try_lock(&self.certs)? else { return Ok(()) };
        if Identity::load_for_renewal(&self.certs).is_err() {
            let identity = Arc::clone(&identity.borrow());
            dir.restore(&identity)?;
            Identity::load_for_renewal(&self.certs)?;
            log::warn!("files in {} were deleted or damaged; the agent has written them again", self.certs.display());
        }
        Ok(())
    }
}

fn describe(error: &CertsError) -> String {
    if let CertsError::Missing { path, .. } = error { missing(path) } else { error.to_string() }
}

fn missing(path: &std::path::Path) -> String {
    format!("{} is missing; put it back", path.display())
}
