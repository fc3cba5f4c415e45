//! Tests of fleets whose machines all start with one command and a cluster token.

mod booting;
mod founding;
mod joining;
mod mistakes;

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use crate::harness::own::OwnCluster;
use crate::membership::bootstrap_expect::list;
use serde_json::Value;
use std::fs;
use std::net::SocketAddr;
use std::ops::Range;
use std::process::Command;
use std::sync::atomic::{AtomicU16, Ordering};

/// The machines `n0`, `n1` and so on. Each has a fixed address, and they share the file `token`.
struct Fleet {
    cluster: OwnCluster,
    addrs: Vec<SocketAddr>,
    /// The machines that `--join` names.
    join: Range<usize>,
}

fn name(machine: usize) -> String {
    format!("n{machine}")
}

/// Returns addresses at which no agent of another test ever answers, because that would block the founding. The IP
/// address belongs to this process, and the ports are below those that the kernel assigns.
fn private_addresses(count: usize) -> Vec<SocketAddr> {
    static NEXT_PORT: AtomicU16 = AtomicU16::new(21_000);
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    let address = |_| ([127, 128 | high, middle, low], NEXT_PORT.fetch_add(1, Ordering::Relaxed)).into();
    (0..count).map(address).collect()
}

impl Fleet {
    /// Prepares `machines` machines, of which the first `joined` are the join addresses.
    fn new(machines: usize, joined: usize) -> Self {
        let fleet = Self { cluster: OwnCluster(Cluster::new()), addrs: private_addresses(machines), join: 0..joined };
        fs::create_dir_all(fleet.cluster.path("data")).unwrap();
        fleet.write_tokens("token", &[&fleet.generate(&[])]);
        fleet
    }

    /// Starts the first three of `machines` machines, and waits until they have founded their cluster.
    #[track_caller]
    fn founded(machines: usize) -> Self {
        let mut fleet = Self::new(machines, 3);
        (0..3).for_each(|machine| fleet.start(machine));
        fleet.one_log(0..3);
        fleet
    }

    fn generate(&self, args: &[&str]) -> String {
        self.cluster.run(&[&["token", "generate"], args].concat()).ok().trim().to_owned()
    }

    fn token(&self) -> String {
        fs::read_to_string(self.cluster.path("token")).unwrap().trim().to_owned()
    }

    /// Replaces the file `file` atomically, and returns its path.
    fn write_tokens(&self, file: &str, tokens: &[&str]) -> String {
        let (new, path) = (self.cluster.path("token.new"), self.cluster.path(file));
        fs::write(&new, tokens.join("\n") + "\n").unwrap();
        fs::rename(new, &path).unwrap();
        path.display().to_string()
    }

    /// Builds the command of `machine`, with the tokens in `file`.
    fn command(&self, machine: usize, file: &str, args: &[&str]) -> Command {
        let (bind, join) = (self.addrs[machine].to_string(), list(&self.addrs[self.join.clone()]));
        let mut command = self.cluster.command(&["agent", "--name", &name(machine), "--bind", &bind, "--join", &join]);
        command.arg("--data").arg(self.cluster.data(&name(machine)));
        command.arg("--token-file").arg(self.cluster.path(file)).args(args);
        command
    }

    /// Starts `machine` with the command of every server, and does not wait.
    fn start(&mut self, machine: usize) {
        self.start_with(machine, "token", &["--expect", "3"]);
    }

    fn start_with(&mut self, machine: usize, file: &str, args: &[&str]) {
        let command = self.command(machine, file, args);
        self.cluster.spawn_without_waiting(&name(machine), command);
    }

    fn wipe(&mut self, machine: usize) {
        self.cluster.kill(&name(machine));
        let _ = fs::remove_dir_all(self.cluster.data(&name(machine)));
    }

    /// Runs `line` on `machine`.
    fn run(&self, machine: usize, line: &str) -> CommandOutput {
        self.cluster.run(&Vec::from_iter(["--agent", &name(machine)].into_iter().chain(line.split(' '))))
    }

    /// Repeats `line` on `machine` until it succeeds, and returns its JSON.
    #[track_caller]
    fn retry(&self, machine: usize, line: &str) -> Value {
        self.cluster.retry_on(&name(machine), &Vec::from_iter(line.split(' ')))
    }

    /// Waits until `machine` has a leader and a certificate of the cluster's random authority. Returns its status.
    #[track_caller]
    fn wait_member(&self, machine: usize) -> Value {
        let certs = self.cluster.identity_dir(&name(machine));
        wait_until(&format!("n{machine} is a member"), || {
            quorate_certs::Identity::load(&certs).ok().filter(|identity| !identity.is_provisional())?;
            let status: Value = serde_json::from_str(&self.run(machine, "status --format json").out).ok()?;
            (status["leader"].is_string() && status["log_id"].is_string()).then_some(status)
        })
    }

    /// Waits until all `machines` are members, checks that they have one log, and returns its id.
    #[track_caller]
    fn one_log(&self, machines: Range<usize>) -> Value {
        let logs = Vec::from_iter(machines.map(|machine| self.wait_member(machine)["log_id"].clone()));
        assert!(logs.iter().all(|log| *log == logs[0]), "{logs:?}");
        logs[0].clone()
    }

    /// Waits until the output of `status` on `machine` contains `text`.
    #[track_caller]
    fn wait_status(&self, machine: usize, text: &str) {
        wait_until(&format!("n{machine} reports {text:?}"), || {
            self.run(machine, "status").out.contains(text).then_some(())
        });
    }

    #[track_caller]
    fn wait_log(&self, machine: usize, text: &str) {
        self.cluster.wait_log(&name(machine), &[text]);
    }
}
