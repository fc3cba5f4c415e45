//! The directories of a launched cluster.
//! ```text
//! certs/      the certificate authority, and a directory for each agent's or client's certificate
//! run/        the descriptor files in which running agents publish their addresses
//! NAME/data/  the data directory of the agent NAME
//! NAME/log    the standard error of the agent NAME
//! ```

use super::certificates::Issuer;
use quorate_certs::CertsError;
use std::io;
use std::path::{Path, PathBuf};

/// The reason why the files of an agent could not be prepared.
#[derive(Debug)]
pub(crate) enum LayoutError {
    /// The agent's certificate could not be issued.
    Certs(CertsError),
    /// The agent's directory could not be created.
    Directory { path: PathBuf, source: io::Error },
}

pub(crate) struct AgentPaths {
    pub(crate) certs: PathBuf,
    pub(crate) data: PathBuf,
    pub(crate) log: PathBuf,
}

/// The root directory of a cluster, and its certificate authority.
pub(crate) struct Layout {
    root: PathBuf,
    pub(crate) issuer: Issuer,
}

impl Layout {
    /// Creates the authority of a new cluster, and saves it below the existing directory `root`.
    pub(crate) fn create(root: &Path) -> Result<Self, CertsError> {
        let issuer = Issuer::create(root.join("certs"))?;
        issuer.authority.save(&issuer.dir)?;
        Ok(Self { root: root.into(), issuer })
    }

    /// Returns the directory in which each agent writes its descriptor file. That file tells local commands how to
    /// reach the agent.
    pub(crate) fn runtime_dir(&self) -> PathBuf {
        self.root.join("run")
    }

    pub(crate) fn data_dir(&self, name: &str) -> PathBuf {
        self.root.join(name).join("data")
    }

    /// Returns the paths of the agent `name`. Creates its identity and its directory if they are missing.
    pub(crate) fn prepare_agent(&self, name: &str) -> Result<AgentPaths, LayoutError> {
        let certs = self.issuer.agent(name).map_err(LayoutError::Certs)?;
        let path = self.root.join(name);
        std::fs::create_dir_all(&path).map_err(|source| LayoutError::Directory { path, source })?;
        Ok(AgentPaths { certs, data: self.data_dir(name), log: log_path(&self.root, name) })
    }
}

/// Returns the log file of the agent `name` in the cluster at `root`.
pub(crate) fn log_path(root: &Path, name: &str) -> PathBuf {
    root.join(name).join("log")
}
