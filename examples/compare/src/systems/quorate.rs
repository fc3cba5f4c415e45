//! Configures Quorate, and uses it through its command line.

use crate::process::{self, Process};
use crate::results::Figures;
use crate::workload::{Ack, ClosedLoop, Distance, MEMBERS, RECORD, Survey, TIMEOUT};
use anyhow::{Context, Result, bail, ensure};
use quorate_certs::Identity;
use serde_json::Value;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::sync::mpsc;

/// The program, certificates and addresses of one cluster.
pub(crate) struct Installation {
    program: PathBuf,
    dir: PathBuf,
    addrs: Vec<SocketAddr>,
    /// Hides the agents from the user's own commands. It is not below `dir`, because socket paths must be short.
    run_dir: TempDir,
}

impl Installation {
    /// Issues the certificates in `dir`.
    pub(crate) async fn new(program: &Path, dir: &Path, addrs: Vec<SocketAddr>) -> Result<Self> {
        let this = Self {
            program: program.into(),
            dir: dir.into(),
            addrs,
            run_dir: process::private_dir(&std::env::temp_dir())?,
        };
        let agents = (0..MEMBERS).map(|index| format!("issue agent n{index}"));
        for words in ["init".into(), "issue client app --role admin".into()].into_iter().chain(agents) {
            process::output(this.command("certs").args(words.split(' ')).arg("--out").arg(dir.join("pki"))).await?;
        }
        Ok(this)
    }

    fn command(&self, name: &str) -> Command {
        let mut command = process::command(&self.program);
        command.env("QUORATE_RUNTIME_DIR", self.run_dir.path()).arg(name);
        command
    }

    /// Returns the addresses of all agents, starting with that of `first`.
    fn addrs_from(&self, first: usize) -> String {
        let addrs = self.addrs.iter().cycle().skip(first).take(MEMBERS);
        addrs.map(SocketAddr::to_string).collect::<Vec<_>>().join(",")
    }

    fn client(&self, name: &str, addrs: &str) -> Command {
        let mut command = self.command(name);
        command.args(["--addr", addrs, "--certs"]).arg(self.dir.join("pki/app"));
        command
    }

    pub(crate) fn addr(&self, member: usize) -> SocketAddr {
        self.addrs[member]
    }

    /// Loads the certificate of the client `name`. The client `app` is an administrator.
    pub(crate) fn identity(&self, name: &str) -> Result<Identity> {
        Ok(Identity::load(&self.dir.join("pki").join(name))?)
    }

    /// Issues a certificate with the role `read`.
    pub(crate) async fn issue_reader(&self, name: &str) -> Result<Identity> {
        let mut command = self.command("certs");
        command.args(["issue", "client", name, "--role=read", "--out"]).arg(self.dir.join("pki"));
        process::output(&mut command).await?;
        self.identity(name)
    }

    /// Creates an API token with the role `read` at `member`.
    pub(crate) async fn create_token(&self, member: usize, name: &str) -> Result<String> {
        let mut command = self.client("token", &self.addrs[member].to_string());
        Ok(process::output(command.args(["create", "api", name, "--role=read"])).await?.trim().into())
    }

    /// Returns the command of each agent.
    pub(crate) fn members(&self, distance: Distance) -> Vec<Command> {
        let peers: Vec<_> = self.addrs.iter().map(|addr| distance.addrs(*addr).1.to_string()).collect();
        let member = |(index, addr): (usize, &SocketAddr)| {
            let (mut command, name) = (self.command("agent"), format!("n{index}"));
            command.args(["--name", &name, "--bind", &distance.addrs(*addr).0.to_string(), "--join", &peers.join(",")]);
            if distance != Distance::Loopback {
                command.args(["--advertise", &peers[index]]);
            }
            command.args(["--expect", &MEMBERS.to_string(), "--certs"]).arg(self.dir.join("pki").join(&name));
            command.arg("--data").arg(self.dir.join(&name));
            command
        };
        self.addrs.iter().enumerate().map(member).collect()
    }

    /// Checks that every agent has bound its socket. An earlier datagram would be lost, and resent after a timeout.
    pub(crate) fn check_bound(&self) -> Result<()> {
        let table = std::fs::read_to_string("/proc/net/udp")?;
        let local: Vec<_> = table.lines().filter_map(|line| line.split_whitespace().nth(1)).collect();
        for addr in &self.addrs {
            let suffix = format!(":{:04X}", addr.port());
            ensure!(local.iter().any(|socket| socket.ends_with(&suffix)), "no agent listens on {addr}");
        }
        Ok(())
    }

    pub(crate) async fn survey(&self) -> Result<Survey> {
        self.check_bound()?;
        let mut views = Vec::new();
        for addr in &self.addrs {
            let text = process::output(self.client("members", &addr.to_string()).arg("--format=json")).await?;
            let members = serde_json::from_str::<Value>(&text)?["members"].take();
            views.push(serde_json::from_value::<Vec<Value>>(members)?);
        }
        let leads = |index, member: &Value| member["name"] == format!("n{index}") && member["raft"] == "leader";
        let leader =
            (0..MEMBERS).find(|index| views.iter().all(|view| view.iter().any(|member| leads(*index, member))));
        let leader = leader.context("the agents do not agree on a leader")?;
        let is_current = |member: &&Value| {
            member["state"] == "alive"
                && member["lag"] == 0
                && (member["raft"] == "voter" || member["raft"] == "leader")
        };
        Ok(Survey { leader, is_caught_up: views[leader].iter().filter(is_current).count() == MEMBERS })
    }

    /// Measures appends with `quorate bench`.
    pub(crate) async fn bench(&self, leader: usize, load: ClosedLoop) -> Result<Figures> {
        let mut command = self.client("bench", &self.addrs_from(leader));
        command.args(["--format=json", "--floor=0s"]).args([
            format!("--size={}", RECORD.len()),
            format!("--in-flight={}", load.in_flight),
            format!("--clients={}", load.connections),
            format!("--warm-up={}ms", load.warm_up.as_millis()),
            format!("--duration={}ms", load.duration.as_millis()),
        ]);
        let report = process::output(&mut command).await.context("quorate bench failed")?;
        parse_report(&report).with_context(|| format!("quorate bench printed no measurement: {report}"))
    }

    /// Returns a future that keeps `in_flight` lines pending in `quorate append -`, which first connects to `first`.
    /// The command reconnects and resends by itself, and prints one line for each acknowledgement, in order.
    pub(crate) fn append_continuously(
        &self,
        first: usize,
        in_flight: usize,
        acks: mpsc::Sender<Ack>,
    ) -> Result<(Process, impl Future<Output = Result<()>> + use<>)> {
        let mut command = self.client("append", &self.addrs_from(first));
        command.arg(format!("--timeout={}s", TIMEOUT.as_secs())).arg("-");
        let mut process = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()))?;
        let (mut stdin, (stdout, mut stderr)) = (process.input_pipe()?, process.output_pipes()?);
        let feed = async move {
            let (line, mut offsets) = ([&RECORD[..], b"\n"].concat(), BufReader::new(stdout).lines());
            let mut pending = VecDeque::new();
            loop {
                let free = in_flight - pending.len();
                pending.extend(std::iter::repeat_n(Instant::now(), free));
                let (Ok(()), Ok(Some(_))) = (stdin.write_all(&line.repeat(free)).await, offsets.next_line().await)
                else {
                    break;
                };
                if let Some(issued) = pending.pop_front() {
                    acks.send(Ack { issued, received: Instant::now() }).await?;
                }
            }
            let mut errors = String::new();
            stderr.read_to_string(&mut errors).await?;
            bail!("quorate append ended: {}", errors.trim())
        };
        Ok((process, feed))
    }
}

fn parse_report(text: &str) -> Option<Figures> {
    let report: Value = serde_json::from_str(text).ok()?;
    let run = &report["runs"][0];
    Some(Figures {
        records_per_s: run["records_per_s"].as_f64().filter(|rate| *rate > 0.0)?,
        p50_ms: run["latency"]["p50_us"].as_f64()? / 1e3,
        p99_ms: run["latency"]["p99_us"].as_f64()? / 1e3,
        failed: run["not_applied"].as_u64()? + run["unknown"].as_u64()?,
    })
}
