//! Starts clusters that have their own authority, with `agent --init` and tokens.

use super::cluster::{Cluster, wait_until};
use super::output::CommandOutput;
use quorate::client::JoinTokenOptions;
use quorate_certs::Identity;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The number of agents in the long forms of the tests. Seven of them hold the log.
pub(crate) const LARGE: usize = 9;

/// Waits until two members of a cluster of [`LARGE`] agents have no log, and returns their names.
#[track_caller]
pub(crate) fn agents_without_log(cluster: &Cluster) -> [String; 2] {
    wait_until("two of nine agents have no log", || {
        let members = cluster.members("n1").ok().filter(|members| members.len() == LARGE)?;
        let names = members.into_iter().filter(|member| member.raft == "none").map(|member| member.name);
        names.collect::<Vec<_>>().try_into().ok()
    })
}

/// Returns the program of the latest release, if `QUORATE_OLD_BINARY` names it.
pub(crate) fn released_program() -> Option<PathBuf> {
    std::env::var_os("QUORATE_OLD_BINARY").map(PathBuf::from)
}

/// A [`Cluster`] whose clients, and whose `run_via`, use an admin that has logged in. Its methods that issue certificates
/// or start agents with them do not apply.
pub(crate) struct OwnCluster(pub(crate) Cluster);

impl Deref for OwnCluster {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.0
    }
}

impl DerefMut for OwnCluster {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.0
    }
}

impl OwnCluster {
    /// Starts the agents `n1` to `nN`, and waits until they have the expected roles.
    #[track_caller]
    pub(crate) fn of(n: usize) -> Self {
        Self::with(n, &[])
    }

    /// Like [`Self::of`], with further arguments for `agent --init`.
    #[track_caller]
    pub(crate) fn with(n: usize, init_args: &[&str]) -> Self {
        let mut cluster = Self(Cluster::new());
        let mut command = cluster.agent("n1", &["--init"]);
        command.args(init_args);
        cluster.spawn("n1", command).unwrap();
        cluster.log_in_admin();
        (2..=n).for_each(|i| cluster.add(&format!("n{i}"), &[]));
        let voters = (n.min(5) - 1) | 1;
        cluster.wait_group(voters, n.min(7) - voters);
        cluster
    }

    /// Logs in the client `admin` through the only running agent, and makes the harness use it.
    #[track_caller]
    pub(crate) fn log_in_admin(&mut self) {
        let token = wait_until("the cluster creates tokens", || {
            let created = self.run(&["token", "create", "client", "admin", "--role", "admin"]);
            (created.code == 0).then(|| created.out.trim().to_owned())
        });
        let certs = self.path("pki").join("admin");
        self.login_with(&token, &certs).ok();
        self.set_admin(Identity::load(&certs).unwrap());
    }

    /// Builds the command of an agent that listens on any port, and has no `--certs`.
    pub(crate) fn agent(&self, name: &str, args: &[&str]) -> Command {
        let mut command =
            self.command(&["agent", "--bind", &self.reserve_addr().to_string(), "--name", name, "--data"]);
        command.arg(self.data(name)).args(args);
        command
    }

    /// Returns the addresses of the running agents, separated by commas.
    pub(crate) fn addrs(&self) -> String {
        self.running().iter().map(|name| self.addr(name).to_string()).collect::<Vec<_>>().join(",")
    }

    #[track_caller]
    pub(crate) fn token(&self, options: JoinTokenOptions) -> String {
        let client = self.client(&self.running()[0]);
        let create = || self.block_on(client.create_join_token(options.clone())).inspect_err(|e| eprintln!("{e}")).ok();
        wait_until("the token is created", create).secret().to_owned()
    }

    /// Builds the command with which the agent `name` joins the running ones.
    pub(crate) fn joiner(&self, name: &str, token: &str) -> Command {
        let mut command = self.agent(name, &["--join", &self.addrs()]);
        command.env("QUORATE_TOKEN", token);
        command
    }

    /// Starts the command that `build` returns as the agent `name`, like [`Cluster::spawn`].
    #[track_caller]
    pub(crate) fn launch(&mut self, name: &str, build: impl FnOnce(&Self) -> Command) -> Result<(), i32> {
        let command = build(self);
        self.spawn(name, command)
    }

    /// Starts an agent with a new token, and waits until it has a certificate and listens.
    #[track_caller]
    pub(crate) fn add(&mut self, name: &str, args: &[&str]) {
        let mut command = self.joiner(name, &self.token(JoinTokenOptions::agent()));
        command.args(args);
        self.spawn(name, command).unwrap_or_else(|code| panic!("agent {name} ended with {code}"));
    }

    /// Builds the command that starts an agent again, with only its address and its data directory.
    pub(crate) fn restarter(&self, name: &str) -> Command {
        let mut command = self.command(&["agent", "--bind", &self.addr(name).to_string(), "--data"]);
        command.arg(self.data(name));
        command
    }

    #[track_caller]
    pub(crate) fn restart(&mut self, name: &str, args: &[&str]) {
        self.restart_with(name, |command| _ = command.args(args));
    }

    /// Starts an agent again, with a command that `adjust` has changed.
    #[track_caller]
    pub(crate) fn restart_with(&mut self, name: &str, adjust: impl Fn(&mut Command)) {
        wait_until("the former port is free again", || {
            let mut command = self.restarter(name);
            adjust(&mut command);
            match self.spawn(name, command) {
                Ok(()) => Some(()),
                Err(78) if self.log(name).contains("is in use") => None,
                Err(code) => panic!("agent {name} ended with {code}"),
            }
        });
    }

    /// Returns the directory of an agent's certificate.
    pub(crate) fn identity_dir(&self, name: &str) -> PathBuf {
        self.data(name).join("identity")
    }

    #[track_caller]
    pub(crate) fn login_with(&self, token: &str, certs: &Path) -> CommandOutput {
        let mut command = self.command(&["login", "--timeout", "60s", "--addr", &self.addrs(), "--certs"]);
        CommandOutput::run(command.arg(certs).env("QUORATE_TOKEN", token))
    }

    /// Logs in a client with a new token, and returns its directory, which is called `dir`.
    #[track_caller]
    pub(crate) fn login(&self, dir: &str, options: JoinTokenOptions) -> PathBuf {
        let certs = self.path("pki").join(dir);
        self.login_with(&self.token(options), &certs).ok();
        certs
    }

    /// Repeats a command with the certificate of the agent `via` until it succeeds, and returns its JSON.
    #[track_caller]
    pub(crate) fn retry_on(&self, via: &str, args: &[&str]) -> serde_json::Value {
        wait_until(&format!("{args:?} succeeds"), || {
            let output = self.run(&[&["--agent", via, "--format", "json"], args].concat());
            eprint!("{}", output.err);
            (output.code == 0).then(|| output.json())
        })
    }

    /// Restores `backup` into the directory of the agent `name`, and returns the JSON of the command.
    #[track_caller]
    pub(crate) fn restore(&self, backup: &str, name: &str, args: &[&str]) -> serde_json::Value {
        let mut command = self.command(&["restore", backup, "--name", name, "--format", "json", "--data"]);
        CommandOutput::run(command.arg(self.data(name)).args(args)).json()
    }

    /// Rotates the authority once, and returns its new generation.
    #[track_caller]
    pub(crate) fn rotate(&self) -> u64 {
        let run = |args: &[&str]| self.run_via(&self.running()[0], args);
        let generation = || {
            let shown = wait_until("the authority is shown", || {
                Some(run(&["ca", "show", "--format", "json"])).filter(|shown| shown.code == 0)
            });
            shown.json()["generation"].as_u64().unwrap()
        };
        let before = generation();
        wait_until("the authority is rotated", || {
            eprint!("{}", run(&["ca", "rotate", "--yes"]).err);
            Some(generation()).filter(|after| *after > before)
        })
    }
}
