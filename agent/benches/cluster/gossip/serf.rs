//! Runs a cluster of Serf agents and times membership changes by parsing their log output.

use super::{Subject, collect_receive_times};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpStream, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_mins(2);

/// A join or failure that agent `observer` logged about agent `subject`, with the time at which the line was read.
struct MemberLogLine {
    at: Instant,
    observer: usize,
    subject: usize,
    failed: bool,
}

pub(crate) struct Serf {
    agents: Vec<Child>,
    addrs: Vec<String>,
    rpc: Vec<String>,
    profile: String,
    lines: Receiver<MemberLogLine>,
    line_tx: Sender<MemberLogLine>,
    /// Event deliveries, as `(agent, event, receive time)`.
    event_rx: Receiver<(usize, usize, Instant)>,
    event_tx: Sender<(usize, usize, Instant)>,
    events: usize,
    convergence_time: Duration,
}

impl Serf {
    pub(crate) fn start(n: usize, profile: &str) -> Self {
        let (line_tx, lines) = channel();
        let (event_tx, event_rx) = channel();
        let ports: Vec<UdpSocket> = (0..2 * n).map(|_| UdpSocket::bind("127.0.0.1:0").unwrap()).collect();
        let mut addrs: Vec<String> = ports.iter().map(|port| port.local_addr().unwrap().to_string()).collect();
        drop(ports);
        let rpc = addrs.split_off(n);
        let mut serf = Self {
            agents: Vec::new(),
            addrs,
            rpc,
            profile: profile.into(),
            lines,
            line_tx,
            event_rx,
            event_tx,
            events: 0,
            convergence_time: Duration::ZERO,
        };
        let first = serf.spawn(0);
        serf.agents.push(first);
        // A Serf agent logs its own join once it is listening.
        let started =
            serf.wait_until("the first listens", false, |by, of| (by, of) == (0, 0), 1).pop_first().unwrap().1;
        for agent in 1..n {
            let child = serf.spawn(agent);
            serf.agents.push(child);
        }
        let seen = serf.wait_until("all are full", false, |by, of| by != of, n * (n - 1));
        serf.convergence_time = seen.values().max().unwrap().saturating_duration_since(started);
        serf
    }

    fn spawn(&self, agent: usize) -> Child {
        let mut command = Command::new("serf");
        command.args(["agent", "-node", &format!("n{agent}"), "-bind", &self.addrs[agent]]);
        command.args(["-rpc-addr", &self.rpc[agent], "-profile", &self.profile, "-log-level", "info"]);
        command.args(["-event-handler", "query:who=echo it-is-me"]);
        if agent > 0 || !self.agents.is_empty() {
            command.args(["-join", &self.addrs[usize::from(agent == 0)]]);
        }
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let out = BufReader::new(child.stdout.take().unwrap());
        let (line_tx, event_tx) = (self.line_tx.clone(), self.event_tx.clone());
        std::thread::spawn(move || {
            for line in out.lines().map_while(Result::ok) {
                if let Some((_, event)) = line.split_once("user-event: e") {
                    if let Ok(event) = event.trim().parse() {
                        let _ = event_tx.send((agent, event, Instant::now()));
                    }
                    continue;
                }
                let Some((_, event)) = line.split_once("EventMember") else { continue };
                let failed = event.starts_with("Failed");
                let name = event.split_once(": n").and_then(|(_, rest)| rest.split_whitespace().next());
                let Some(subject) = name.and_then(|name| name.parse().ok()) else { continue };
                if (failed || event.starts_with("Join"))
                    && line_tx.send(MemberLogLine { at: Instant::now(), observer: agent, subject, failed }).is_err()
                {
                    return;
                }
            }
        });
        child
    }

    /// Reads log lines until `pairs` distinct `(observer, subject)` pairs have matched. Returns the time of each pair's
    /// first match.
    fn wait_until(
        &self,
        what: &str,
        failed: bool,
        is_relevant: impl Fn(usize, usize) -> bool,
        pairs: usize,
    ) -> BTreeMap<(usize, usize), Instant> {
        let mut seen = BTreeMap::new();
        while seen.len() < pairs {
            let line = self.lines.recv_timeout(TIMEOUT);
            let line = line.unwrap_or_else(|_| panic!("waited in vain until {what}: {} of {pairs}", seen.len()));
            if line.failed == failed && is_relevant(line.observer, line.subject) {
                seen.entry((line.observer, line.subject)).or_insert(line.at);
            }
        }
        seen
    }
}

impl Subject for Serf {
    fn convergence_time(&self) -> Duration {
        self.convergence_time
    }

    fn pids(&self) -> Vec<u32> {
        self.agents.iter().map(Child::id).collect()
    }

    fn kill(&mut self, agent: usize) -> (Duration, Duration) {
        while self.lines.try_recv().is_ok() {}
        let started = Instant::now();
        self.agents[agent].kill().unwrap();
        self.agents[agent].wait().unwrap();
        let others = self.agents.len() - 1;
        let seen = self.wait_until("all know", true, |by, of| of == agent && by != agent, others);
        let (first, last) = (seen.values().min().unwrap(), seen.values().max().unwrap());
        (first.duration_since(started), last.duration_since(started))
    }

    fn restart(&mut self, agent: usize) {
        self.agents[agent] = self.spawn(agent);
        let others = self.agents.len() - 1;
        self.wait_until("all have it again", false, |by, of| of == agent && by != agent, others);
    }

    fn events(&mut self, count: usize, pause: Duration) -> Vec<Vec<Instant>> {
        let mut rpc = TcpStream::connect(&self.rpc[0]).unwrap();
        let mut responses = rpc.try_clone().unwrap();
        std::thread::spawn(move || drop(std::io::copy(&mut responses, &mut std::io::sink())));
        let mut send_request = |command: &str, seq: usize, body: &Value| {
            let header = json!({ "Command": command, "Seq": seq });
            rpc.write_all(&[rmp_serde::to_vec(&header).unwrap(), rmp_serde::to_vec(body).unwrap()].concat()).unwrap();
        };
        send_request("handshake", 0, &json!({ "Version": 1 }));
        let first = self.events;
        self.events += count;
        for event in first..self.events {
            let next = Instant::now() + pause;
            send_request("event", event + 1, &json!({ "Name": format!("e{event}"), "Payload": "", "Coalesce": false }));
            std::thread::sleep(next.saturating_duration_since(Instant::now()));
        }
        collect_receive_times(&self.event_rx, first, count, self.agents.len())
    }

    fn query(&self) -> Command {
        let mut command = Command::new("serf");
        command.args(["query", "-rpc-addr", &self.rpc[0], "who"]);
        command
    }
}

impl Drop for Serf {
    fn drop(&mut self) {
        for child in &mut self.agents {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
