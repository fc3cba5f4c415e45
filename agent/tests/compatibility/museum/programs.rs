//! The binaries that are compared: the latest release, given by `QUORATE_OLD_BINARY`, and the current build.

use crate::harness::cluster::Cluster;
use crate::harness::output::CommandOutput;
use crate::harness::skip::skip;
use crate::harness::tested;
use quorate_certs::Role;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::Command;

/// A `quorate` binary, with the environment and certificates that it needs to talk to one cluster.
#[derive(Clone, Debug)]
pub(crate) struct Program {
    pub(crate) label: &'static str,
    pub(crate) binary: PathBuf,
    environment: Vec<(OsString, Option<OsString>)>,
    certs: PathBuf,
}

/// Returns the released binary, set up for `cluster`, or `None` if `QUORATE_OLD_BINARY` is not set.
pub(crate) fn released(cluster: &Cluster) -> Option<Program> {
    let Some(binary) = std::env::var_os("QUORATE_OLD_BINARY") else {
        skip("the released program in QUORATE_OLD_BINARY, which .ci/upgrade builds");
        return None;
    };
    let binary = PathBuf::from(binary);
    assert!(binary.is_file(), "QUORATE_OLD_BINARY names no program ({binary:?}); correct it or unset it");
    Some(Program::new("old", &binary, cluster))
}

/// Returns the binary of the release before the latest, set up for `cluster`.
pub(crate) fn unsupported(cluster: &Cluster) -> Program {
    let binary = std::env::var_os("QUORATE_UNSUPPORTED_BINARY").expect("run .ci/upgrade --refusal");
    Program::new("unsupported", Path::new(&binary), cluster)
}

/// Returns the current build, set up for `cluster`.
pub(crate) fn current_build(cluster: &Cluster) -> Program {
    Program::new("new", Path::new(tested::program()), cluster)
}

impl Program {
    fn new(label: &'static str, binary: &Path, cluster: &Cluster) -> Self {
        let own = |(key, value): (&OsStr, Option<&OsStr>)| (key.to_owned(), value.map(OsStr::to_owned));
        let environment = cluster.command(&[]).get_envs().map(own).collect();
        Self { label, binary: binary.into(), environment, certs: cluster.client_certs("admin", Role::Admin) }
    }

    /// Builds a command without `--addr` and `--certs`, for commands that need no agent or specify their own.
    pub(crate) fn bare_command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command.args(args);
        for (key, value) in &self.environment {
            match value {
                Some(value) => command.env(key, value),
                None => command.env_remove(key),
            };
        }
        command
    }

    /// Builds a command that connects to the agent at `addr` as an administrator.
    pub(crate) fn command(&self, addr: &str, args: &[&str]) -> Command {
        let mut command = self.bare_command(args);
        command.args(["--addr", addr]).arg("--certs").arg(&self.certs);
        command
    }

    /// Runs a command against the agent `name` as an administrator and waits for its output.
    #[track_caller]
    pub(crate) fn run(&self, cluster: &Cluster, name: &str, args: &[&str]) -> CommandOutput {
        CommandOutput::run(&mut self.command(&cluster.addr(name).to_string(), args))
    }

    /// Starts the agent `name` on its data directory and waits until it listens. Returns its exit code if it fails.
    pub(crate) fn start(&self, cluster: &mut Cluster, name: &str, bind: &str, args: &[&str]) -> Result<(), i32> {
        let mut command = self.bare_command(&[]);
        command.args(cluster.agent_command(name, bind, args).get_args());
        cluster.spawn(name, command)
    }

    /// Bootstraps a new cluster of these agents. If their number is even, one stays a learner.
    #[track_caller]
    pub(crate) fn bootstrap(&self, cluster: &mut Cluster, names: &[&str]) {
        self.start(cluster, names[0], "127.0.0.1:0", &["--bootstrap", "--tag", "rack=r1"]).unwrap();
        let seed = cluster.addr(names[0]).to_string();
        for name in &names[1..] {
            self.start(cluster, name, "127.0.0.1:0", &["--join", &seed]).unwrap();
        }
        let voters = names.len() - usize::from(names.len().is_multiple_of(2));
        cluster.wait_group(voters, names.len() - voters);
    }
}
