//! The certificate authority (CA) for this user's development agents.

use crate::cli::output::{CliError, Exit};
use quorate_certs::{Authority, CertsError, Scope};
use quorate_server::descriptor;
use std::path::PathBuf;

/// Name of the CA directory.
pub(super) const AUTHORITY: &str = "dev-ca";
/// Hint shown if there is no writable directory for the CA, as may happen in a container.
const DATA_HOME_HINT: &str = "set XDG_DATA_HOME to a writable directory";

/// Returns this user's development CA, and creates it on first use.
///
/// The CA is created in a temporary directory and renamed into place. If two agents start at once, one rename wins and
/// both use that CA.
pub(super) fn authority() -> Result<Authority, CliError> {
    let home = authority_home()?;
    let ca_dir = home.join(AUTHORITY);
    if !ca_dir.join("ca.pem").exists() {
        let io = |e: std::io::Error| CliError::system(&format!("cannot make {}", ca_dir.display()), &e, DATA_HOME_HINT);
        std::fs::create_dir_all(&home).map_err(io)?;
        let temp_dir = tempfile::Builder::new().prefix("dev-ca-").tempdir_in(&home).map_err(io)?;
        let new_ca_dir = temp_dir.path().join(AUTHORITY);
        Authority::create_dev().and_then(|authority| authority.save(&new_ca_dir)).map_err(|e| certs_error(&e))?;
        if let Err(error) = std::fs::rename(&new_ca_dir, &ca_dir)
            && !ca_dir.join("ca.pem").exists()
        {
            return Err(io(error));
        }
    }
    match descriptor::usable(&ca_dir, false) {
        Ok(true) => {}
        Ok(false) => {
            return Err(CliError::system(
                "the files of the development authority have disappeared",
                &ca_dir.display(),
                "try again",
            ));
        }
        Err(error) => return Err(CliError::from_parts(Exit::Config, error.what_and_next())),
    }
    let authority = Authority::load(&ca_dir).map_err(|e| certs_error(&e))?;
    match authority.scope() {
        Scope::Dev => Ok(authority),
        Scope::Cluster(cluster) => Err(CliError::new(
            Exit::Config,
            format!("{} holds the authority of cluster {cluster} (not one made by --dev)", ca_dir.display()),
            "move it away",
        )),
    }
}

/// Returns the directory that contains the CA: `$XDG_DATA_HOME/quorate`, or else `~/.local/share/quorate`.
pub(super) fn authority_home() -> Result<PathBuf, CliError> {
    let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let home = variable("XDG_DATA_HOME")
        .filter(|path| path.is_absolute())
        .or_else(|| variable("HOME").map(|home| home.join(".local/share")))
        .or_else(|| variable("LOCALAPPDATA"));
    home.map(|home| home.join("quorate")).ok_or_else(|| {
        CliError::new(
            Exit::Config,
            "no directory is known for the development authority (HOME is not set)",
            DATA_HOME_HINT,
        )
    })
}

pub(super) fn certs_error(error: &CertsError) -> CliError {
    CliError::from_parts(Exit::Config, error.what_and_next())
}
