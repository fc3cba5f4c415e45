//! Polls each agent's status, bypassing the fault-injecting proxy, to learn which agent leads and which have recovered.
//! The history checker does not use these statuses; it trusts only what clients observed.

use super::fleet::AgentDirectory;
use crate::cli::tools::launcher::wait::has_vote;
use quorate_client::mutex::lock;
use quorate_protocol::api::Status;
use quorate_protocol::diagnosis::Cause;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Interval between status requests.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout of a status request. A paused agent does not respond.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// An agent's status, and the number of times that the agent had been started when the status was sampled.
#[derive(Clone)]
struct StatusSample {
    start_count: u64,
    status: Status,
}

/// The latest status of each agent.
pub(super) struct StatusMonitor {
    last: Arc<Mutex<Vec<Option<StatusSample>>>>,
    /// Number of corrupted entries that were repaired from other agents. The key is the agent's index and the number of
    /// times that the agent has been started, because each restart resets the agent's counter.
    repaired: Arc<Mutex<BTreeMap<(usize, u64), u64>>>,
    directory: Arc<AgentDirectory>,
    _tasks: JoinSet<()>,
}

impl StatusMonitor {
    pub(super) fn begin(directory: &Arc<AgentDirectory>) -> Self {
        let agents = directory.public.len();
        let last = Arc::new(Mutex::new(vec![None; agents]));
        let repaired = Arc::new(Mutex::new(BTreeMap::new()));
        let _tasks = (0..agents).map(|i| poll_status(i, directory.clone(), last.clone(), repaired.clone())).collect();
        Self { last, repaired, directory: directory.clone(), _tasks }
    }

    /// Returns the latest status of each responding agent. A status from before a restart is discarded.
    fn all(&self) -> Vec<Option<Status>> {
        let last = lock(&self.last).clone();
        let now = |(agent, sample): (usize, Option<StatusSample>)| {
            sample.filter(|sample| sample.start_count == self.directory.start_count(agent)).map(|sample| sample.status)
        };
        last.into_iter().enumerate().map(now).collect()
    }

    /// Returns the latest status from this agent's current process, if it responds.
    pub(super) fn of(&self, agent: usize) -> Option<Status> {
        self.all().swap_remove(agent)
    }

    /// Returns the agent that claims to be the leader with the highest term.
    pub(super) fn leader(&self) -> Option<usize> {
        let all = self.all().into_iter().enumerate();
        let leaders = all.filter_map(|(agent, status)| status.filter(|s| s.raft == "leader").map(|s| (s.term, agent)));
        leaders.max().map(|(_, agent)| agent)
    }

    /// The highest commit index that any agent knows of.
    pub(super) fn committed(&self) -> u64 {
        self.all().iter().flatten().map(|status| status.committed_index).max().unwrap_or(0)
    }

    /// Returns the highest end offset that any agent reports.
    pub(super) fn next(&self) -> u64 {
        self.all().iter().flatten().map(|status| status.next).max().unwrap_or(0)
    }

    /// Returns the offset of the oldest untrimmed record. If agents report different offsets, returns the highest.
    pub(super) fn first(&self) -> u64 {
        self.all().iter().flatten().map(|status| status.first).max().unwrap_or(0)
    }

    /// Returns the number of corrupted entries that agents repaired from each other. Repairs made just before a process
    /// exited may be missed.
    pub(super) fn repaired(&self) -> u64 {
        lock(&self.repaired).values().sum()
    }

    /// Returns why this agent is not yet a healthy voter that has applied index `goal`, or `None` if it is.
    pub(super) fn problem(&self, agent: usize, goal: u64) -> Option<String> {
        let Some(status) = self.of(agent) else { return Some("it does not answer".into()) };
        if !has_vote(&status.raft) {
            return Some(format!("it is {}", status.raft));
        }
        if status.leader.is_none() {
            return Some("it knows no leader".into());
        }
        if status.codes.iter().flatten().any(|code| *code == Cause::StateMissing.code()) {
            return Some("it lacks the checkpoint for its log".into());
        }
        if status.committed_index < goal || status.applied_index < goal {
            return Some(format!("it has applied {} of {goal}", status.applied_index));
        }
        match (status.disk.damaged_ranges, status.disk.suspect) {
            (0, None) => None,
            (0, Some(end)) => Some(format!("its disk lacks the end of what it acknowledged, up to {end}")),
            (ranges, _) => Some(format!("{ranges} ranges of its log are damaged")),
        }
    }

    /// Returns a one-line summary: the leader, its term and the length of the log.
    pub(super) fn line(&self, names: &[String]) -> String {
        let leader = self.leader();
        let term = leader.and_then(|leader| self.of(leader)).map_or(0, |status| status.term);
        let leader = leader.map_or("nobody", |leader| names[leader].as_str());
        format!("{leader} leads in term {term}, {} records", self.next())
    }
}

async fn poll_status(
    agent: usize,
    directory: Arc<AgentDirectory>,
    last: Arc<Mutex<Vec<Option<StatusSample>>>>,
    repaired: Arc<Mutex<BTreeMap<(usize, u64), u64>>>,
) {
    let mut start_count = directory.start_count(agent);
    let mut client = directory.operator(agent, STATUS_TIMEOUT).ok();
    loop {
        let started = Instant::now();
        let sample = match &client {
            Some(client) => client.status().await.ok(),
            None => None,
        };
        if let Some(entries) = sample.as_ref().map(|status| status.disk.repaired_entries).filter(|entries| *entries > 0)
        {
            lock(&repaired).insert((agent, start_count), entries);
        }
        lock(&last)[agent] = sample.map(|status| StatusSample { start_count, status });
        sleep(POLL_INTERVAL.saturating_sub(started.elapsed())).await;
        // Create a new client after the agent has restarted, because it may now listen on another port.
        if directory.start_count(agent) != start_count || client.is_none() {
            start_count = directory.start_count(agent);
            client = directory.operator(agent, STATUS_TIMEOUT).ok();
        }
    }
}
