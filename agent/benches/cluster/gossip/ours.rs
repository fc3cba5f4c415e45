//! Runs a cluster of Quorate agents and times membership changes by polling their member lists.

use super::{Subject, collect_receive_times};
use crate::fleet::{Fleet, RUNTIME, name};
use quorate::client::{Client, Member};
use quorate::events::Event;
use std::process::Command;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_mins(2);
/// Base polling interval. It is multiplied by the cluster size, so that polling does not overload a large cluster.
const POLL_INTERVAL_PER_AGENT: Duration = Duration::from_millis(2);

pub(crate) struct Quorate {
    fleet: Fleet,
    /// A client for each agent.
    clients: Vec<Client>,
    convergence_time: Duration,
    events: usize,
}

impl Quorate {
    pub(crate) fn start(n: usize, profile: &str) -> Self {
        let handler = r#"[{ on = "query:who", command = "echo it-is-me" }]"#;
        let mut fleet = Fleet::new(&format!("profile = {profile:?}\nhandler = {handler}\n"));
        fleet.launch("n1");
        // Building a command issues its certificate, which must not count towards the time that the cluster takes to form.
        let commands: Vec<_> = (1..n).map(name).map(|name| (fleet.agent(&name), name)).collect();
        let started = Instant::now();
        commands.into_iter().for_each(|(command, name)| fleet.spawn_without_waiting(&name, command));
        (1..n).for_each(|agent| fleet.wait_listening(&name(agent)));
        let clients = (0..n).map(|agent| fleet.connect(&name(agent))).collect();
        let mut ours = Self { fleet, clients, convergence_time: Duration::ZERO, events: 0 };
        let all: Vec<usize> = (0..n).collect();
        let seen = ours.wait_until(&all, move |members| members.iter().filter(|m| m.state == "alive").count() == n);
        ours.convergence_time = seen.into_iter().max().unwrap().duration_since(started);
        ours
    }

    /// Polls `agents` until each one's member list satisfies `condition`. Returns the time at which each did.
    fn wait_until(
        &self,
        agents: &[usize],
        condition: impl Fn(&[Member]) -> bool + Clone + Send + 'static,
    ) -> Vec<Instant> {
        let pause = POLL_INTERVAL_PER_AGENT * u32::try_from(self.clients.len()).unwrap();
        RUNTIME.block_on(async {
            let mut pollers = JoinSet::new();
            for agent in agents {
                let (client, condition) = (self.clients[*agent].clone(), condition.clone());
                pollers.spawn(async move {
                    let started = Instant::now();
                    loop {
                        match client.members().await {
                            Ok(members) if condition(&members) => return Instant::now(),
                            last => assert!(started.elapsed() < TIMEOUT, "it never says so: {last:?}"),
                        }
                        tokio::time::sleep(pause).await;
                    }
                });
            }
            pollers.join_all().await
        })
    }

    fn others(&self, agent: usize) -> Vec<usize> {
        (0..self.clients.len()).filter(|other| *other != agent).collect()
    }
}

impl Subject for Quorate {
    fn convergence_time(&self) -> Duration {
        self.convergence_time
    }

    fn pids(&self) -> Vec<u32> {
        (0..self.clients.len()).map(|agent| self.fleet.pid(&name(agent))).collect()
    }

    fn kill(&mut self, agent: usize) -> (Duration, Duration) {
        let started = Instant::now();
        let victim = name(agent);
        self.fleet.kill(&victim);
        let seen = self.wait_until(&self.others(agent), move |members| {
            members.iter().any(|member| member.name == victim && member.state == "failed")
        });
        let (first, last) = (seen.iter().min().unwrap(), seen.iter().max().unwrap());
        (first.duration_since(started), last.duration_since(started))
    }

    fn restart(&mut self, agent: usize) {
        let restarted = name(agent);
        self.fleet.launch(&restarted);
        self.clients[agent] = self.fleet.connect(&restarted);
        self.wait_until(&self.others(agent), move |members| {
            members.iter().any(|member| member.name == restarted && member.state == "alive")
        });
    }

    fn events(&mut self, count: usize, pause: Duration) -> Vec<Vec<Instant>> {
        let (event_tx, event_rx) = channel();
        let first = self.events;
        self.events += count;
        RUNTIME.block_on(async {
            let mut watching = JoinSet::new();
            for (agent, client) in self.clients.iter().enumerate() {
                let mut watch = client.watch(&["user"]).await.unwrap();
                let event_tx = event_tx.clone();
                watching.spawn(async move {
                    for _ in 0..count {
                        let Ok(Some(Ok(Event::User(event)))) = timeout(Duration::from_secs(10), watch.next()).await
                        else {
                            return;
                        };
                        let _ = event_tx.send((agent, event.name[1..].parse().unwrap(), Instant::now()));
                    }
                });
            }
            let mut sending = JoinSet::new();
            for event in first..self.events {
                let next = tokio::time::Instant::now() + pause;
                let client = self.clients[0].clone();
                sending.spawn(async move { client.event(&format!("e{event}"), b"", false).await.unwrap() });
                tokio::time::sleep_until(next).await;
            }
            sending.join_all().await;
            watching.join_all().await;
        });
        drop(event_tx);
        collect_receive_times(&event_rx, first, count, self.clients.len())
    }

    fn query(&self) -> Command {
        self.fleet.command(&["--agent", "n1", "query", "who"])
    }
}
