//! A temporary cluster of any of the systems.

use crate::arguments::Kind;
use crate::load::{self, Endpoints, Protocol};
use crate::process::{self, Process};
use crate::results::{Fault, Figures};
use crate::systems::quorate::Installation;
use crate::systems::tls::Credentials;
use crate::systems::{System, etcd, nats};
use crate::workload::{Ack, ClosedLoop, Distance, MEMBERS, Survey, TIMEOUT};
use anyhow::{Context, Result, anyhow, bail, ensure};
use rustix::process::Signal;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// How long one query of a cluster's state may take. Members drop some requests while they have no leader. An
/// unoptimised build only shows that the benchmark works, possibly on a busy machine.
const QUERY_TIMEOUT: Duration = Duration::from_secs(if cfg!(debug_assertions) { 15 } else { 2 });

/// Three members on this machine. Dropping the cluster kills them, and then removes their data.
pub(crate) struct Cluster {
    members: Vec<Member>,
    access: Access,
    has_readers: bool,
    distance: Distance,
    _dir: TempDir,
}

struct Member {
    command: Command,
    log: PathBuf,
    process: Option<Process>,
    gateway: Option<Gateway>,
}

/// The addresses of an agent's HTTP API and Kafka port.
#[derive(Clone, Copy)]
pub(crate) struct Gateway {
    pub(crate) api: SocketAddr,
    pub(crate) kafka: SocketAddr,
}

pub(crate) enum Access {
    CommandLine(Installation),
    Protocol(Arc<Endpoints>),
}

impl Cluster {
    /// Creates certificates and configurations below `parent`, but starts no member.
    pub(crate) async fn configure(system: &System, parent: &Path) -> Result<Self> {
        Self::configure_at(system, parent, Distance::Loopback).await
    }

    /// Like [`configure`](Self::configure), for members of Quorate or NATS that reach each other over a delayed link.
    pub(crate) async fn configure_apart(system: &System, parent: &Path, round_trip: Duration) -> Result<Self> {
        Self::configure_at(system, parent, Distance::Apart(round_trip)).await
    }

    async fn configure_at(system: &System, parent: &Path, distance: Distance) -> Result<Self> {
        let dir = process::private_dir(parent)?;
        let (path, program) = (dir.path(), &system.program);
        let addrs = if system.kind == Kind::Quorate { free_udp_addrs()? } else { free_tcp_addrs()? };
        let (clients, peers) = addrs.split_at(MEMBERS);
        let access = |protocol, tls| Access::Protocol(Arc::new(Endpoints { protocol, tls, addrs: clients.to_vec() }));
        let (commands, access) = match system.kind {
            Kind::Quorate => {
                let installation = Installation::new(program, path, clients.to_vec()).await?;
                (installation.members(distance), Access::CommandLine(installation))
            }
            Kind::Nats => {
                let tls = Credentials::generate(path, &[])?;
                (nats::members(program, path, &tls, clients, peers, distance)?, access(Protocol::Nats, tls))
            }
            Kind::Etcd => {
                let tls = Credentials::generate(path, &["h2"])?;
                (etcd::members(program, path, &tls, clients, peers), access(Protocol::Etcd, tls))
            }
        };
        let mut members = Vec::new();
        for (index, mut command) in commands.into_iter().enumerate() {
            let log = path.join(format!("n{index}.log"));
            let file = File::create(&log)?;
            command.stdout(file.try_clone()?).stderr(file);
            members.push(Member { command, log, process: None, gateway: None });
        }
        // Otherwise this cluster's first syncs would also pay for the removal of the previous cluster's files.
        rustix::fs::syncfs(File::open(path)?)?;
        Ok(Self { members, access, has_readers: false, distance, _dir: dir })
    }

    /// Configures the ports and subjects that readers need. Call it before [`start`](Self::start).
    pub(crate) fn enable_readers(&mut self) -> Result<()> {
        self.has_readers = true;
        if let Access::CommandLine(_) = self.access {
            for (member, addrs) in self.members.iter_mut().zip(free_tcp_addrs()?.chunks(2)) {
                let gateway = Gateway { api: addrs[0], kafka: addrs[1] };
                member.command.args([format!("--api={}", gateway.api), format!("--kafka={}", gateway.kafka)]);
                member.gateway = Some(gateway);
            }
        }
        Ok(())
    }

    pub(crate) fn access(&self) -> &Access {
        &self.access
    }

    pub(crate) fn gateway(&self, member: usize) -> Option<Gateway> {
        self.members[member].gateway
    }

    /// Returns the process ids of the members that were started.
    pub(crate) fn pids(&self) -> impl Iterator<Item = u32> {
        self.members.iter().filter_map(|member| member.process.as_ref().map(Process::id))
    }

    /// Starts all members, and waits until a client can begin to send appends.
    pub(crate) async fn start(&mut self) -> Result<()> {
        (0..MEMBERS).try_for_each(|member| self.restart(member))?;
        let prepare = async || match &self.access {
            Access::CommandLine(installation) => installation.check_bound(),
            Access::Protocol(endpoints) => match endpoints.protocol {
                Protocol::Nats => {
                    nats::create_stream(&endpoints.tls, endpoints.addrs[0], self.has_readers, self.distance).await
                }
                Protocol::Etcd => Ok(()),
            },
        };
        self.retry(Duration::from_millis(5), prepare).await.context("the cluster did not start")
    }

    /// Kills the process of `member`, if it has one, and starts another with the same data.
    pub(crate) fn restart(&mut self, member: usize) -> Result<()> {
        let member = &mut self.members[member];
        member.process = None;
        member.process = Some(Process::spawn(&mut member.command)?);
        Ok(())
    }

    /// Injects `fault`, and returns once it has taken effect.
    pub(crate) async fn halt(&self, member: usize, fault: Fault) -> Result<()> {
        let signal = match fault {
            Fault::Kill => Signal::KILL,
            Fault::Stop => Signal::STOP,
        };
        self.members[member].process.as_ref().context("the member was not started")?.halt(signal).await
    }

    /// Waits until all members agree on a leader, and returns it.
    pub(crate) async fn leader(&self) -> Result<usize> {
        let leader = async || Ok(self.survey().await?.leader);
        self.retry(Duration::from_millis(50), leader).await.context("the cluster has no leader")
    }

    /// Waits until both followers have caught up with the leader, and returns the leader.
    pub(crate) async fn settle(&self) -> Result<usize> {
        let settled = async || {
            let survey = self.survey().await?;
            ensure!(survey.is_caught_up, "a follower is behind the leader");
            Ok(survey.leader)
        };
        self.retry(Duration::from_millis(50), settled).await.context("the cluster did not become healthy")
    }

    async fn survey(&self) -> Result<Survey> {
        match &self.access {
            Access::CommandLine(installation) => installation.survey().await,
            Access::Protocol(endpoints) => match endpoints.protocol {
                Protocol::Nats => nats::survey(&endpoints.tls, &endpoints.addrs).await,
                Protocol::Etcd => etcd::survey(&endpoints.tls, &endpoints.addrs).await,
            },
        }
    }

    /// Repeats `attempt` until it succeeds, a member exits or [`TIMEOUT`] expires.
    async fn retry<T>(&self, pause: Duration, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            self.check_running()?;
            let limit = QUERY_TIMEOUT + 20 * self.distance.round_trip();
            match timeout(limit, attempt()).await.unwrap_or_else(|_| Err(anyhow!("a member does not respond"))) {
                Err(_) if Instant::now() < deadline => sleep(pause).await,
                outcome => return outcome,
            }
        }
    }

    /// Fails with the end of a member's log if that member has exited.
    pub(crate) fn check_running(&self) -> Result<()> {
        for (index, member) in self.members.iter().enumerate() {
            if member.process.as_ref().map_or(Ok(false), Process::has_exited)? {
                let log = String::from_utf8_lossy(&std::fs::read(&member.log)?).into_owned();
                let lines: Vec<_> = log.lines().collect();
                bail!(
                    "member n{index} exited; its log ends with:\n{}",
                    lines[lines.len().saturating_sub(10)..].join("\n")
                );
            }
        }
        Ok(())
    }

    /// Returns how often a member has logged that it has become the leader of a log or a stream.
    pub(crate) fn count_elections(&self) -> Result<usize> {
        let phrase = match self.access {
            Access::CommandLine(_) => "this agent leads",
            Access::Protocol(_) => "new stream leader",
        };
        let count = |member: &Member| Ok(String::from_utf8_lossy(&std::fs::read(&member.log)?).matches(phrase).count());
        let elections = self.members.iter().map(count).sum::<Result<usize>>()?;
        ensure!(elections > 0, "no member has logged {phrase:?}, so elections cannot be counted");
        Ok(elections)
    }

    pub(crate) async fn bench(&self, leader: usize, load: ClosedLoop) -> Result<Figures> {
        match &self.access {
            Access::CommandLine(installation) => installation.bench(leader, load).await,
            Access::Protocol(endpoints) => load::bench(endpoints, leader, load).await,
        }
    }

    /// Starts a client that knows all members and keeps `in_flight` appends pending. Quorate's client connects to
    /// `first`, and the others to all members.
    pub(crate) fn client(&self, first: usize, in_flight: usize) -> Result<Client> {
        let ((sender, acks), mut tasks) = (mpsc::channel(in_flight), JoinSet::new());
        let process = match &self.access {
            Access::CommandLine(installation) => {
                let (process, feed) = installation.append_continuously(first, in_flight, sender)?;
                tasks.spawn(feed);
                Some(process)
            }
            Access::Protocol(endpoints) => {
                load::append_continuously(endpoints, in_flight, &sender, &mut tasks);
                None
            }
        };
        Ok(Client { acks, tasks, _process: process })
    }
}

/// A client that appends for as long as its acknowledgements are consumed.
pub(crate) struct Client {
    acks: mpsc::Receiver<Ack>,
    tasks: JoinSet<Result<()>>,
    _process: Option<Process>,
}

impl Client {
    /// Returns the time of the first acknowledgement of an append that was issued at or after `since`.
    pub(crate) async fn first_ack(&mut self, since: Instant) -> Result<Instant> {
        let wait = async {
            while let Some(ack) = self.acks.recv().await {
                if ack.issued >= since {
                    return Ok(ack.received);
                }
            }
            self.tasks.join_next().await.transpose()?.transpose()?;
            bail!("the client ended")
        };
        timeout(TIMEOUT, wait).await.map_err(|_| anyhow!("no append was acknowledged for {TIMEOUT:?}"))?
    }

    /// Keeps appending while `work` runs.
    pub(crate) async fn during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                biased;
                output = &mut work => return output,
                Some(_) = self.acks.recv() => {}
            }
        }
    }
}

/// Two loopback addresses for each member. All sockets stay open until the last is bound, so that their ports differ.
const ANY_ADDRS: [(Ipv4Addr, u16); 2 * MEMBERS] = [(Ipv4Addr::LOCALHOST, 0); 2 * MEMBERS];

fn free_udp_addrs() -> std::io::Result<Vec<SocketAddr>> {
    ANY_ADDRS.iter().map(UdpSocket::bind).collect::<Result<Vec<_>, _>>()?.iter().map(UdpSocket::local_addr).collect()
}

fn free_tcp_addrs() -> std::io::Result<Vec<SocketAddr>> {
    let listeners = ANY_ADDRS.iter().map(TcpListener::bind).collect::<Result<Vec<_>, _>>()?;
    listeners.iter().map(TcpListener::local_addr).collect()
}
