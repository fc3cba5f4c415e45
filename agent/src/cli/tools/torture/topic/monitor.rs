//! Polls the state of the topic, to learn when its shards have all their replicas and how many have moved.

use crate::cli::tools::torture::fleet::AgentDirectory;
use quorate_client::mutex::lock;
use quorate_protocol::topics::{ShardInfo, TopicInfo, TopicState};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Timeout of a request. A paused agent does not respond.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the topic must look healthy. A shard's leader needs an election timeout to notice a missing replica.
const HEALTHY_FOR: Duration = Duration::from_secs(4);

/// The latest state of the topic.
pub(in crate::cli::tools::torture) struct TopicMonitor {
    observed: Arc<Mutex<Observed>>,
    _task: JoinSet<()>,
}

#[derive(Default)]
struct Observed {
    /// The last problem, and when it was seen.
    problem: Option<(String, Instant)>,
    /// The voters of each shard in the highest term that was reported.
    voters: BTreeMap<u32, (u64, Vec<String>)>,
    moves: u64,
}

impl TopicMonitor {
    pub(in crate::cli::tools::torture) fn begin(directory: &Arc<AgentDirectory>) -> Self {
        let observed = Arc::<Mutex<Observed>>::default();
        let monitor = Self { _task: JoinSet::from_iter([poll(directory.clone(), observed.clone())]), observed };
        monitor.distrust();
        monitor
    }

    /// Returns why the topic does not count as healthy, or `None` if each shard has had all its replicas for a while.
    pub(in crate::cli::tools::torture) fn problem(&self) -> Option<String> {
        let problem = lock(&self.observed).problem.clone();
        problem.filter(|(_, seen)| seen.elapsed() < HEALTHY_FOR).map(|(what, _)| what)
    }

    /// Stops counting the topic as healthy until the agents have had time to notice a change.
    pub(in crate::cli::tools::torture) fn distrust(&self) {
        lock(&self.observed).problem = Some(("the state of the topic is not known yet".into(), Instant::now()));
    }

    /// Returns the number of times that an agent was seen to become a voter of a shard.
    pub(super) fn moves(&self) -> u64 {
        lock(&self.observed).moves
    }

    /// Returns the names of the voters of a shard.
    pub(super) fn voters(&self, shard: u32) -> Vec<String> {
        lock(&self.observed).voters.get(&shard).map(|(_, voters)| voters.clone()).unwrap_or_default()
    }
}

impl Observed {
    fn record(&mut self, topic: &TopicInfo) {
        for shard in topic.shards.iter().filter(|shard| shard.leader.is_some() && shard.moving.is_none()) {
            let (term, voters) = self.voters.entry(shard.shard).or_insert_with(|| (shard.term, shard.voters.clone()));
            if shard.term >= *term {
                self.moves += shard.voters.iter().filter(|voter| !voters.contains(voter)).count() as u64;
                (*term, *voters) = (shard.term, shard.voters.clone());
            }
        }
        if let Some(what) = topic.shards.iter().find_map(|shard| problem(shard, topic.replicas)) {
            self.problem = Some((what, Instant::now()));
        }
    }
}

fn problem(shard: &ShardInfo, replicas: u32) -> Option<String> {
    let is_complete =
        shard.voters.len() == replicas as usize && shard.target.iter().all(|name| shard.voters.contains(name));
    let is_healthy = is_complete && shard.state == TopicState::Ready && shard.moving.is_none();
    let ShardInfo { shard: number, state, voters, target, .. } = shard;
    (!is_healthy).then(|| format!("shard {number} is {state}, with the voters {voters:?} and the target {target:?}"))
}

/// Asks one agent for as long as it answers, and then the next.
async fn poll(directory: Arc<AgentDirectory>, observed: Arc<Mutex<Observed>>) {
    for agent in (0..directory.public.len()).cycle() {
        if let Ok(client) = directory.operator(agent, REQUEST_TIMEOUT) {
            while let Some(topic) = client.topics().await.ok().and_then(|mut topics| topics.pop()) {
                lock(&observed).record(&topic);
                sleep(POLL_INTERVAL).await;
            }
        }
        lock(&observed).problem = Some(("an agent does not list the topic".into(), Instant::now()));
        sleep(POLL_INTERVAL).await;
    }
}
