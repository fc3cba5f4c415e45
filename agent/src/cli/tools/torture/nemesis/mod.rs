//! The fault injector (a "nemesis" in Jepsen's terms): starts and ends each fault of the schedule on time.
//!
//! The injector never targets an agent that another fault is already affecting. It also never damages a second replica
//! before the first has recovered. This keeps data loss within what the cluster can tolerate.

mod clones;
mod faults;
mod supervision;

use super::damage::LogPart;
use super::fleet::{Fleet, RunningClone, copy_dir};
use super::partition::{self, Overlay};
use super::plan::{FaultKind, FaultTarget, PartitionKind, Plan, ScheduledFault};
use super::proxy::Proxy;
use super::rng::Rng;
use super::small_disk::SmallDisk;
use super::tally::Tally;
use super::topic::TopicMonitor;
use super::trims::Trims;
use super::watch::StatusMonitor;
use crate::cli::output::CliError;
use crate::cli::tools::timeline::Timeline;
use quorate_client::client::ClientError;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// Interval at which the agents are checked for exits and recovery.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout of an admin request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// If a replica has not recovered after this long, the schedule pauses until it has.
const PAUSE_SCHEDULE_AFTER: Duration = Duration::from_secs(20);
/// How long a clone waits for the agents to recover from the previous fault. It is skipped after that.
const CLONE_DELAY_MAX: Duration = Duration::from_secs(5);
/// Maximum number of postponed faults. Further ones are skipped.
const POSTPONED_MAX: usize = 4;
/// How many times the log is trimmed while an agent is offline. One trim request is not enough, because it may fail
/// during an election.
const TRIMS_WHILE_OFFLINE: u8 = 3;

/// The state of a fault that is in progress.
enum ActiveFault {
    /// These agents are down and will be restarted.
    Down(Vec<usize>),
    /// These agents are paused and will be resumed.
    Paused(Vec<usize>),
    /// The agent that is being killed and restarted repeatedly, and the number of kills remaining.
    CrashLoop(usize, u8),
    /// The agent that is kept offline while the log is trimmed, and the number of trims remaining.
    Offline(usize, u8),
    /// The fault's link policies are applied to the network.
    Network,
    /// A second process runs on a copy of an agent's data directory.
    Clone(RunningClone),
    /// The agent runs on an old copy of its data directory; the current one is saved at this path.
    OldCopy(usize, PathBuf),
    /// The agent has left the cluster or is leaving.
    Left(usize),
    /// The agent's disk is full.
    DiskFull(usize),
}

/// A replica that was damaged or lost and has not recovered yet.
struct DamagedReplica {
    agent: usize,
    /// The commit index that the replica must reach to count as recovered.
    target_index: u64,
    /// The number of times that the agent had been started before its replica was damaged. The replica can count as
    /// recovered only after the agent has been started again.
    start_count: u64,
    since: Instant,
}

/// Injects the scheduled faults and supervises the agents.
pub(super) struct Nemesis<'a> {
    pub(super) fleet: Fleet,
    pub(super) tally: Tally,
    /// Violations found while injecting faults, in addition to those that the history check finds.
    pub(super) findings: Vec<String>,
    proxy: Arc<Proxy>,
    pub(super) watch: &'a StatusMonitor,
    narrator: &'a Timeline<'a>,
    rng: Rng,
    faults: Vec<ScheduledFault>,
    /// When each active fault ends or takes its next step, earliest first.
    timers: BinaryHeap<Reverse<(Duration, usize)>>,
    active: BTreeMap<usize, ActiveFault>,
    overlays: BTreeMap<usize, Overlay>,
    damaged: Vec<DamagedReplica>,
    /// Faults that must wait until every replica has recovered.
    postponed: VecDeque<usize>,
    leaving: Vec<(usize, JoinHandle<Result<(), ClientError>>)>,
    pub(super) trims: Arc<Trims>,
    trimming: Vec<JoinHandle<()>>,
    consecutive_exits: Vec<u32>,
    backups: BTreeMap<usize, PathBuf>,
    small_disk: Option<SmallDisk>,
    /// The state of the topic, if the run has one.
    pub(super) topic: Option<TopicMonitor>,
    /// The shards that have lost a replica. Each loses only one, so that enough agents remain for it.
    shards_with_loss: BTreeSet<u32>,
}

impl<'a> Nemesis<'a> {
    pub(super) fn new(
        fleet: Fleet,
        proxy: Arc<Proxy>,
        watch: &'a StatusMonitor,
        narrator: &'a Timeline<'a>,
        plan: &Plan,
        rng: Rng,
        small_disk: Option<SmallDisk>,
    ) -> Self {
        let consecutive_exits = vec![0; fleet.len()];
        Self {
            fleet,
            tally: Tally::default(),
            findings: Vec::new(),
            proxy,
            watch,
            narrator,
            rng,
            faults: plan.faults.clone(),
            timers: BinaryHeap::new(),
            active: BTreeMap::new(),
            overlays: BTreeMap::new(),
            damaged: Vec::new(),
            postponed: VecDeque::new(),
            leaving: Vec::new(),
            trims: Arc::new(Trims::new(plan.retained_records)),
            trimming: Vec::new(),
            consecutive_exits,
            backups: BTreeMap::new(),
            small_disk,
            topic: None,
            shards_with_loss: BTreeSet::new(),
        }
    }

    /// Runs the whole schedule, with times relative to `began`. Calls `progress` periodically.
    pub(super) async fn run(
        &mut self,
        began: Instant,
        span: Duration,
        progress: impl Fn(&Self),
    ) -> Result<(), CliError> {
        let mut next = 0;
        let mut waited = Duration::ZERO;
        let mut cloning = Duration::ZERO;
        let mut last_poll = began;
        loop {
            // Pause the schedule while no fault is active and a replica is slow to recover. An agent whose disk was
            // wiped rejoins as a new member under its old name. The cluster allows that only after it has seen the old
            // member stay silent for a while, and continuous faults would prevent this.
            let is_recovery_slow = self.damaged.iter().any(|replica| replica.since.elapsed() > PAUSE_SCHEDULE_AFTER);
            // Continuous faults would also keep the topic from ever counting as healthy.
            let waits_for_topic = self.postponed.len() == POSTPONED_MAX && self.topic_problem().is_some();
            if (is_recovery_slow || waits_for_topic) && self.active.is_empty() && waited < span / 2 {
                waited += last_poll.elapsed();
            }
            last_poll = Instant::now();
            let now = began.elapsed().saturating_sub(waited + cloning);
            let upcoming = self.faults.get(next).copied().filter(|fault| !self.must_wait(fault, now));
            if let Some(fault) = upcoming.filter(|fault| fault.at <= now) {
                self.begin(next, fault, now).await?;
                // The steps of a clone take seconds. The faults that were due meanwhile must not all begin at once.
                if matches!(fault.kind, FaultKind::Clone(..)) {
                    cloning += last_poll.elapsed();
                }
                next += 1;
                continue;
            }
            if let Some(Reverse((_, number))) = self.timers.peek().filter(|Reverse((at, _))| *at <= now).copied() {
                self.timers.pop();
                self.advance(number, now).await?;
                continue;
            }
            if began.elapsed() >= span {
                self.tally.add("skipped", self.postponed.len() as u64);
                return Ok(());
            }
            self.supervise().await?;
            if let Some(number) = self.postponed.front().copied().filter(|_| self.may_damage_replica()) {
                self.postponed.pop_front();
                self.begin(number, self.faults[number], now).await?;
                continue;
            }
            progress(self);
            let next_event = self.timers.peek().map(|Reverse((at, _))| *at);
            let next_event = next_event.into_iter().chain(upcoming.map(|fault| fault.at)).min();
            let wait = next_event.map_or(POLL_INTERVAL, |at| at.saturating_sub(now)).min(POLL_INTERVAL);
            tokio::time::sleep(wait).await;
        }
    }

    /// Returns whether `fault` cannot begin yet. The plan lets an exclusive fault run alone, but faults that begin late
    /// also end late. A clone also waits for the agents to recover from the previous fault.
    fn must_wait(&self, fault: &ScheduledFault, now: Duration) -> bool {
        let is_clone = matches!(fault.kind, FaultKind::Clone(..));
        self.active.keys().any(|number| fault.kind.is_exclusive() || self.faults[*number].kind.is_exclusive())
            || is_clone && now < fault.at + CLONE_DELAY_MAX && !self.has_settled()
    }

    /// Returns whether all agents run, know a leader and have caught up.
    fn has_settled(&self) -> bool {
        let goal = self.watch.committed().saturating_sub(100);
        (0..self.fleet.len()).all(|agent| self.watch.problem(agent, goal).is_none())
    }

    /// Ends all active faults: the network is restored and every agent runs on its own data directory.
    pub(super) async fn heal(&mut self) -> Result<(), CliError> {
        self.timers.clear();
        for (number, active) in std::mem::take(&mut self.active) {
            self.end(number, active).await?;
        }
        for trimming in std::mem::take(&mut self.trimming) {
            let _ = trimming.await;
        }
        self.supervise().await
    }

    /// Injects `outages` one after the other, once all other faults are healed. They keep their distances even if they
    /// begin late. `since` is the scheduled time of this call.
    pub(super) async fn run_outages(
        &mut self,
        outages: &[ScheduledFault],
        mut since: Duration,
    ) -> Result<(), CliError> {
        for outage in outages {
            self.supervise_for(outage.at - since).await?;
            self.faults.push(*outage);
            self.begin(self.faults.len() - 1, *outage, outage.at).await?;
            self.supervise_for(outage.duration).await?;
            self.heal().await?;
            since = outage.at + outage.duration;
        }
        Ok(())
    }

    async fn supervise_for(&mut self, time: Duration) -> Result<(), CliError> {
        let began = Instant::now();
        while began.elapsed() < time {
            tokio::time::sleep(POLL_INTERVAL).await;
            self.supervise().await?;
        }
        Ok(())
    }

    /// Returns whether every damaged replica has recovered.
    pub(super) fn all_replicas_recovered(&self) -> bool {
        self.damaged.is_empty()
    }

    /// Returns why the topic does not count as healthy, if the run has one.
    pub(super) fn topic_problem(&self) -> Option<String> {
        self.topic.as_ref()?.problem()
    }

    fn resolve(&self, victim: FaultTarget) -> usize {
        match victim {
            FaultTarget::Nth(nth) => nth,
            FaultTarget::Leader => self.watch.leader().unwrap_or(0),
        }
    }

    /// Returns the agent that `victim` refers to. If another fault is already affecting that agent, returns the next
    /// unaffected one.
    fn choose(&self, victim: FaultTarget) -> Option<usize> {
        let first = self.resolve(victim);
        let nodes = self.fleet.len();
        (0..nodes).map(|by| (first + by) % nodes).find(|agent| self.is_free(*agent))
    }

    fn is_free(&self, agent: usize) -> bool {
        self.fleet.states[agent].busy.is_none() && self.fleet.is_active(agent)
    }

    fn free(&self) -> Vec<usize> {
        (0..self.fleet.len()).filter(|agent| self.is_free(*agent)).collect()
    }

    fn skip(&mut self, fault: &ScheduledFault, why: &str) {
        self.tally.add("skipped", 1);
        self.narrator.step(&format!("skipped: {} ({why})", fault.kind));
    }

    async fn begin(&mut self, number: usize, fault: ScheduledFault, now: Duration) -> Result<(), CliError> {
        if fault.kind.is_destructive() && !self.may_damage_replica() {
            if self.postponed.len() < POSTPONED_MAX {
                self.postponed.push_back(number);
            } else {
                self.skip(&fault, "another copy of the log is incomplete, or an agent is down");
            }
            return Ok(());
        }
        let (victim, name) = match self.target(&fault.kind) {
            Ok(victim) => (victim, self.fleet.name(victim).to_owned()),
            Err(why) => {
                self.skip(&fault, why);
                return Ok(());
            }
        };
        let seconds = fault.duration.as_secs_f64();
        let target_suffix = if matches!(fault.kind, FaultKind::Partition(_)) || fault.kind.is_for_leader() {
            format!(" ({name})")
        } else {
            String::new()
        };
        self.narrator.step(&format!("{}{target_suffix}, {seconds:.2} s", fault.kind));
        self.tally.add(fault.kind.name(), 1);
        let active = match fault.kind {
            FaultKind::Kill(_) => self.kill(number, &[victim]).await?,
            FaultKind::KillAll => self.kill(number, &self.free()).await?,
            FaultKind::CrashLoop(_, kills) => {
                self.kill(number, &[victim]).await?;
                Some(ActiveFault::CrashLoop(victim, kills.saturating_sub(1)))
            }
            FaultKind::Pause(_) => self.pause(number, &[victim])?,
            FaultKind::PauseAll => self.pause(number, &self.free())?,
            FaultKind::Restart(_) => {
                self.reserve(number, victim);
                self.fleet.stop(victim).await?;
                Some(ActiveFault::Down(vec![victim]))
            }
            FaultKind::Transfer => {
                self.transfer(victim);
                None
            }
            FaultKind::Partition(cut) => self.overlay(number, partition::cut(cut, victim, self.fleet.len())),
            FaultKind::Outage(nth) => {
                let cut = PartitionKind::Isolate(FaultTarget::Nth(nth));
                self.overlay(number, partition::cut(cut, nth, self.fleet.len()))
            }
            FaultKind::DegradeNetwork(policy) => {
                self.overlay(number, partition::degrade(policy, None, self.fleet.len()))
            }
            FaultKind::DegradeLinksOf(nth, policy) => {
                self.overlay(number, partition::degrade(policy, Some(nth), self.fleet.len()))
            }
            FaultKind::Leave(_) => self.leave(number, victim)?,
            FaultKind::Wipe(_) => self.kill_and_damage(number, victim, |this| this.wipe_data_dir(victim)).await?,
            FaultKind::Clone(_, cloning) => self.start_clone(number, victim, cloning).await?,
            FaultKind::Rollback(_) => self.roll_back(number, victim).await?,
            FaultKind::Damage(_, corruption) => {
                self.kill_and_damage(number, victim, |this| this.damage(victim, corruption, LogPart::Any)).await?
            }
            FaultKind::DamageAll(corruption) => self.damage_all(number, corruption).await?,
            FaultKind::DiskFull => self.fill_disk(number)?,
            FaultKind::Trim(per_mille) => {
                self.trim(victim, per_mille)?;
                None
            }
            FaultKind::OfflineDuringTrim(_) => {
                self.mark_damaged(victim);
                self.kill(number, &[victim]).await?;
                Some(ActiveFault::Offline(victim, TRIMS_WHILE_OFFLINE))
            }
            FaultKind::LoseCheckpoints(_, loss) => {
                self.kill_and_damage(number, victim, |this| this.lose_checkpoints(victim, loss)).await?
            }
            FaultKind::LoseReplica(_) => self.kill_and_damage(number, victim, |this| this.lose_replica(victim)).await?,
        };
        if let Some(active) = active {
            self.schedule(number, active, now);
        }
        Ok(())
    }

    /// Returns the agent that a fault targets, or the reason to skip the fault. For a fault that affects all agents,
    /// returns an arbitrary agent.
    fn target(&self, kind: &FaultKind) -> Result<usize, &'static str> {
        let one = |victim| self.choose(victim).ok_or("no agent is free");
        match *kind {
            FaultKind::Trim(_) => one(FaultTarget::Leader),
            FaultKind::DiskFull => match self.small_disk.as_ref().map(SmallDisk::agent) {
                Some(agent) if self.is_free(agent) => Ok(agent),
                Some(_) => Err("another fault controls the agent with the small disk"),
                None => Err("no small disk can be mounted here"),
            },
            // An agent that meets a clone without being connected to the original rejects the original permanently. So no
            // agent may be starting, or lag so far that it restarts itself to reset its log.
            FaultKind::Clone(..) if !self.has_settled() => Err("an agent is starting or catching up"),
            FaultKind::Transfer => self.watch.leader().ok_or("there is no leader"),
            FaultKind::KillAll | FaultKind::PauseAll if self.free().is_empty() => Err("no agent is free"),
            FaultKind::Partition(
                PartitionKind::Isolate(victim)
                | PartitionKind::Mute(victim)
                | PartitionKind::Deaf(victim)
                | PartitionKind::Flap(victim, _),
            ) => Ok(self.resolve(victim)),
            FaultKind::Partition(PartitionKind::Bridge(nth)) | FaultKind::DegradeLinksOf(nth, _) => Ok(nth),
            _ => kind.victim().map_or(Ok(0), one),
        }
    }

    fn reserve(&mut self, number: usize, agent: usize) {
        self.fleet.states[agent].busy = Some(number);
    }

    fn mark_damaged(&mut self, agent: usize) {
        self.topic.iter().for_each(TopicMonitor::distrust);
        let start_count = self.fleet.directory.start_count(agent);
        self.damaged.push(DamagedReplica {
            agent,
            target_index: self.watch.committed(),
            start_count,
            since: Instant::now(),
        });
    }

    fn set_network(&self) {
        self.proxy.set_policies(&partition::combine(self.overlays.values(), self.fleet.len()));
    }

    /// Ends a fault whose timer has expired, or performs its next step.
    async fn advance(&mut self, number: usize, now: Duration) -> Result<(), CliError> {
        let Some(active) = self.active.remove(&number) else { return Ok(()) };
        if let ActiveFault::Offline(victim, left @ 1..) = active {
            if let Some(other) = self.choose(FaultTarget::Leader) {
                self.trim(other, 1_000)?;
            }
            self.schedule(number, ActiveFault::Offline(victim, left - 1), now);
            return Ok(());
        }
        let ActiveFault::CrashLoop(victim, left) = active else { return self.end(number, active).await };
        let left = if self.fleet.is_running(victim) {
            self.kill(number, &[victim]).await?;
            left.saturating_sub(1)
        } else if left > 0 {
            self.fleet.start(victim, false)?;
            left
        } else {
            return self.end(number, active).await;
        };
        self.schedule(number, ActiveFault::CrashLoop(victim, left), now);
        Ok(())
    }

    /// Records the state of a fault, and sets the timer for its end or its next step.
    fn schedule(&mut self, number: usize, active: ActiveFault, now: Duration) {
        let ScheduledFault { duration: lasts, kind, .. } = self.faults[number];
        let step = match (&active, kind) {
            (ActiveFault::CrashLoop(..), FaultKind::CrashLoop(_, kills)) => lasts / (2 * u32::from(kills.max(1))),
            (ActiveFault::Offline(..), _) => lasts / (u32::from(TRIMS_WHILE_OFFLINE) + 1),
            _ => lasts,
        };
        self.timers.push(Reverse((now + step, number)));
        self.active.insert(number, active);
    }

    /// Ends a fault and restarts the agents that it took down.
    async fn end(&mut self, number: usize, active: ActiveFault) -> Result<(), CliError> {
        let reserved = match active {
            ActiveFault::Network => {
                self.overlays.remove(&number);
                self.set_network();
                return Ok(());
            }
            ActiveFault::Paused(agents) => {
                for agent in &agents {
                    self.fleet.resume(*agent)?;
                }
                agents
            }
            ActiveFault::DiskFull(agent) => {
                self.small_disk.as_ref().map_or(Ok(()), SmallDisk::free_space)?;
                vec![agent]
            }
            ActiveFault::Clone(clone) => {
                let original = clone.original;
                self.end_clone(clone).await?;
                vec![original]
            }
            ActiveFault::OldCopy(agent, saved_dir) => {
                self.fleet.agents[agent].kill().await?;
                self.wipe_data_dir(agent)?;
                let data = &self.fleet.agents[agent].data;
                copy_dir(&saved_dir, data).map_err(|e| CliError::system("cannot restore a directory", &e, ""))?;
                let _ = std::fs::remove_dir_all(&saved_dir);
                vec![agent]
            }
            ActiveFault::Left(agent) | ActiveFault::CrashLoop(agent, _) | ActiveFault::Offline(agent, _) => vec![agent],
            ActiveFault::Down(agents) => agents,
        };
        for agent in reserved {
            self.fleet.states[agent].busy = None;
            if !self.fleet.is_running(agent) {
                self.fleet.start(agent, false)?;
            }
        }
        Ok(())
    }
}
