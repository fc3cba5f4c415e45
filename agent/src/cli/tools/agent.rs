//! An agent of a cluster that a command starts for itself: its files and its process.

use super::launcher::command::{ANY_PORT, Launch};
use super::launcher::layout::{AgentPaths, Layout, LayoutError};
use super::process::Process;
use crate::cli::output::{CliError, Exit};
use quorate_certs::{CertsError, Identity, Role};
use quorate_server::descriptor;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

/// Creates the certificate authority and the runtime directory of a cluster under `home`.
pub(crate) fn create_layout(home: &Path) -> Result<Layout, CliError> {
    let layout = Layout::create(home).map_err(certs_error)?;
    let usable = descriptor::usable(&layout.runtime_dir(), true);
    usable.map_err(|e| CliError::from_parts(Exit::Error, e.what_and_next()))?;
    Ok(layout)
}

/// Returns the directory and the identity of the client `name`. Issues the identity with `role` if it does not exist.
pub(crate) fn client_identity(layout: &Layout, name: &str, role: Role) -> Result<(PathBuf, Identity), CliError> {
    let dir = layout.issuer.client(name, role).map_err(certs_error)?;
    Identity::load(&dir).map(|identity| (dir, identity)).map_err(certs_error)
}

pub(crate) fn certs_error(error: CertsError) -> CliError {
    CliError::from_parts(Exit::Error, error.what_and_next())
}

pub(crate) fn agent_name(index: usize) -> String {
    format!("n{}", index + 1)
}

/// The files of an agent, and its process from the start until it is reaped.
pub(crate) struct Agent {
    pub(crate) name: String,
    pub(crate) data: PathBuf,
    pub(crate) log: PathBuf,
    certs: PathBuf,
    runtime: PathBuf,
    pub(crate) process: Option<Process>,
}

impl Agent {
    /// Creates the directory and the certificate of the agent at `index`, without starting it.
    pub(crate) fn prepare(layout: &Layout, index: usize) -> Result<Self, CliError> {
        let name = agent_name(index);
        let AgentPaths { certs, data, log } = layout.prepare_agent(&name).map_err(|error| match error {
            LayoutError::Certs(error) => certs_error(error),
            LayoutError::Directory { path, source } => {
                CliError::system(&format!("cannot make {}", path.display()), &source, "")
            }
        })?;
        Ok(Self { name, data, log, certs, runtime: layout.runtime_dir(), process: None })
    }

    /// Returns the parameters with which this agent listens on any port and joins the agents at `join`.
    pub(crate) fn launch<'a>(&'a self, join: &'a [String]) -> Launch<'a> {
        let Self { name, data, log, certs, runtime, .. } = self;
        Launch { name, certs, data, log, runtime, bind: ANY_PORT, advertise: None, join, bootstrap: false }
    }

    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.process.as_mut().and_then(Process::exit_status)
    }

    /// Returns whether the process was sent SIGKILL.
    pub(crate) fn is_killed(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.is_killed)
    }

    /// Sends SIGKILL without waiting for the process to exit.
    pub(crate) fn send_kill(&mut self) -> Result<(), CliError> {
        self.process.as_mut().map_or(Ok(()), Process::kill).map_err(|e| self.failed("kill", &e))
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub(crate) async fn kill(&mut self) -> Result<(), CliError> {
        self.send_kill()?;
        let Some(process) = self.process.take() else { return Ok(()) };
        match process.reap().await.map_err(|e| self.failed("wait for", &e))? {
            Some(_) => Ok(()),
            None => Err(CliError::new(Exit::Error, format!("{} did not exit after kill -9", self.name), "")),
        }
    }

    #[cfg(unix)]
    pub(crate) fn signal(&mut self, signal: rustix::process::Signal) -> Result<(), CliError> {
        self.process.as_mut().map_or(Ok(()), |process| process.signal(signal)).map_err(|e| self.failed("signal", &e))
    }

    fn failed(&self, action: &str, error: &std::io::Error) -> CliError {
        CliError::system(&format!("cannot {action} {}", self.name), error, "")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_names_the_directory_that_cannot_be_created() {
        let home = tempfile::tempdir().unwrap();
        let (layout, taken) = (Layout::create(home.path()).unwrap(), home.path().join("n1"));
        std::fs::write(&taken, "").unwrap();
        let error = Agent::prepare(&layout, 0).err().unwrap();
        assert!(error.message.starts_with(&format!("cannot make {}", taken.display())), "{}", error.message);
    }
}
