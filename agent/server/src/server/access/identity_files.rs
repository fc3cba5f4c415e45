//! Locks and fills an agent's directory `identity`, and explains why that has failed.

use super::signing_key;
use crate::config::issued::dir_to_enrol;
use crate::server::data_dir::archive::{ACCESS, IDENTITY, INIT};
use crate::server::data_dir::{DataDir, files, lineage_files};
use crate::server::error::Error;
use quorate_certs::{AgentName, CertsError, Identity, IdentityDir};
use quorate_client::client::enrol::{self, EnrolError};
use quorate_protocol::log;
use quorate_protocol::wire::enrol::{Applicant, NAMESAKE_PHRASE};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// How long one start attempt asks the cluster. The caller logs the reason, and tries again.
pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
const AUTHORITY_EXPIRED_HINT: &str =
    "check the clock; if it is right, run `quorate recover`, which creates a new authority";

pub(super) fn lock_identity(data: &Path, certs: &Path) -> Result<IdentityDir, Error> {
    IdentityDir::try_lock(certs)?.ok_or_else(|| Error::InUse { path: data.into() })
}

/// Prepares the directory for an agent's first certificate, which `request` obtains.
pub(super) fn enrol_agent(
    dir: &DataDir,
    name: &AgentName,
    request: impl FnOnce(Arc<IdentityDir>, Applicant) -> Result<Identity, Error>,
) -> Result<(), Error> {
    let (data, node) = (dir.path(), dir.node());
    // An interrupted `init` must not make this agent bootstrap.
    signing_key::remove(data)?;
    files::remove(data, INIT)?;
    // The table of a previous authority would refuse the agents of the token's.
    files::remove(data, ACCESS)?;
    let identity_dir = lock_identity(data, &data.join(IDENTITY))?;
    files::sync_dir(data).map_err(files::at("sync", data))?;
    let is_namesake = lineage_files::is_namesake(data, node, name.as_str());
    let result = request(identity_dir.into(), Applicant { node, is_namesake });
    if !is_namesake && matches!(&result, Err(Error::Enrolment { what, .. }) if what.contains(NAMESAKE_PHRASE)) {
        lineage_files::write_namesake(data, node, name.as_str());
    }
    log::info!("received a certificate of the cluster {}", result?.cluster());
    Ok(())
}

/// Converts an error in `DATA/identity`, with the remedy for the cluster's own authority.
pub(super) fn unusable(error: CertsError) -> Error {
    let next = match &error {
        CertsError::AuthorityExpired { .. } => AUTHORITY_EXPIRED_HINT,
        _ if dir_to_enrol(&error).is_none() => return error.into(),
        CertsError::Expired { .. } => "start the agent again",
        _ => {
            "if the other voters have a quorum, join again with an empty data directory on this machine and a token; if this is the only voter, delete its directory `identity` and run `quorate recover`"
        }
    };
    let [what, _] = error.what_and_next();
    Error::Enrolment { what, next: next.into(), is_temporary: matches!(error, CertsError::Expired { .. }) }
}

pub(super) fn failure(context: &str, error: EnrolError) -> Error {
    let ([what, next], is_temporary) = (error.what_and_next(), error.is_temporary());
    match error {
        EnrolError::Files(CertsError::Io { path, doing, source }) => Error::Data { action: doing, path, source },
        EnrolError::Files(error) => error.into(),
        _ => Error::Enrolment { what: format!("{context}: {what}"), next, is_temporary },
    }
}

pub(super) fn block_on<T: Send>(future: impl Future<Output = T> + Send) -> Result<T, Error> {
    enrol::block_on(future).map_err(|source| Error::System { what: "a thread", source })
}
