//! Builds the command line and the environment of an agent process.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

/// The bind address that lets the system choose a port on the loopback interface.
pub(crate) const ANY_PORT: &str = "127.0.0.1:0";

/// Returns a command for `program` that inherits no `QUORATE_*` variable.
pub(crate) fn isolated(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (key, _) in std::env::vars_os().filter(|(key, _)| key.to_string_lossy().starts_with("QUORATE_")) {
        command.env_remove(key);
    }
    command
}

/// Sets the runtime directory of `command`. Agents publish their addresses in descriptor files there, and client
/// commands look them up there.
pub(crate) fn set_runtime_dir(command: &mut Command, dir: &Path) {
    command.env("QUORATE_RUNTIME_DIR", dir);
}

/// Adds the subcommand `agent` and the arguments that every agent needs.
pub(crate) fn add_agent_args(command: &mut Command, bind: &str, certs: &Path, data: &Path) {
    command.args(["agent", "--bind", bind]).arg("--certs").arg(certs).arg("--data").arg(data);
}

/// Discards the standard output of `command`, and appends its standard error to the file `log`.
pub(crate) fn redirect_output(command: &mut Command, log: &Path) -> io::Result<()> {
    let log = File::options().create(true).append(true).open(log)?;
    command.stdout(Stdio::null()).stderr(log);
    Ok(())
}

pub(crate) struct Launch<'a> {
    pub(crate) name: &'a str,
    pub(crate) certs: &'a Path,
    pub(crate) data: &'a Path,
    /// The file that the agent's stderr is appended to.
    pub(crate) log: &'a Path,
    /// The runtime directory. The agent writes a descriptor file there, which tells local commands how to reach the
    /// agent.
    pub(crate) runtime: &'a Path,
    pub(crate) bind: &'a str,
    pub(crate) advertise: Option<&'a str>,
    pub(crate) join: &'a [String],
    pub(crate) bootstrap: bool,
}

impl Launch<'_> {
    /// Configures `command`, which has no arguments yet, to run this agent. The caller may add more arguments.
    pub(crate) fn configure(&self, command: &mut Command) -> io::Result<()> {
        set_runtime_dir(command, self.runtime);
        add_agent_args(command, self.bind, self.certs, self.data);
        command.args(["--name", self.name]);
        if let Some(advertise) = self.advertise {
            command.arg("--advertise").arg(advertise);
        }
        if self.bootstrap {
            command.arg("--bootstrap");
        }
        if !self.join.is_empty() {
            command.arg("--join").arg(self.join.join(","));
        }
        redirect_output(command.stdin(Stdio::null()), self.log)
    }
}
