//! The cases in which replicas move: the cluster grows and shrinks, or replaces a dead agent.

use super::keyed_load::KeyedLoad;
use super::spread::{MoveWatch, is_even, is_whole, share_of};
use super::testbed::Testbed;
use crate::fleet::{RUNTIME, name};
use crate::settings::{is_brief, pause, pick};
use quorate::client::{Client, Verb};
use quorate::topics::TopicInfo;
use std::thread::sleep;
use std::time::{Duration, Instant};

const SHARDS: u32 = 12;
/// The interval between two rounds of the load, each of 100 records.
const LOAD_INTERVAL: Duration = Duration::from_millis(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The timeout of each step, and of the clients.
const TIMEOUT: Duration = Duration::from_mins(15);
/// How long a killed agent stays down before its restart.
const DOWNTIME: Duration = Duration::from_secs(2);

/// A cluster with one topic under load.
struct Trial {
    testbed: Testbed,
    client: Client,
    load: KeyedLoad,
    watch: MoveWatch,
}

impl Trial {
    fn start(agents: usize) -> Self {
        let testbed = Testbed::on_loopback(agents);
        let (topic, client) = (testbed.create_topic("t", pick(SHARDS, 2)), testbed.client_with_timeout(TIMEOUT));
        let load =
            RUNTIME.block_on(async { KeyedLoad::start(client.topic("t").await.unwrap(), LOAD_INTERVAL * pick(1, 50)) });
        Self { testbed, client, load, watch: MoveWatch::new(&topic) }
    }

    fn names(&self) -> Vec<String> {
        self.testbed.running().into_iter().map(name).collect()
    }

    /// Follows the moves until `is_done` holds for the topic and the number of replicas moved so far.
    fn watch_until(&mut self, what: &str, is_done: impl Fn(&TopicInfo, usize) -> bool) -> TopicInfo {
        let started = Instant::now();
        loop {
            let topic = RUNTIME.block_on(self.client.topics()).ok().and_then(|mut all| all.pop());
            if let Some(topic) = &topic {
                self.watch.observe(topic);
                if is_done(topic, self.watch.replicas_moved) {
                    return topic.clone();
                }
            }
            assert!(started.elapsed() < TIMEOUT, "timed out waiting until {what}: {topic:#?}");
            sleep(POLL_INTERVAL);
        }
    }

    /// Returns the number of replicas that move within `period`, including those that are still moving at its end.
    fn moves_within(&mut self, period: Duration) -> usize {
        let (before, end) = (self.watch.replicas_moved, Instant::now() + period);
        while Instant::now() < end {
            self.watch_until("the topic is listed", |_, _| true);
            sleep(POLL_INTERVAL);
        }
        let topic = self.watch_until("the topic is listed", |_, _| true);
        self.watch.replicas_moved - before + topic.shards.iter().filter(|shard| shard.moving.is_some()).count()
    }

    /// Waits until the running agents have equal shares, and prints them with the times from `since`.
    fn settle(&mut self, since: Instant) {
        let names = self.names();
        self.watch_until("the replicas are even", |topic, _| {
            let held = names.iter().map(|name| share_of(topic, name).0);
            is_whole(topic, &names) && held.clone().max() <= held.min().map(|least| least + 1)
        });
        let replicas = since.elapsed();
        // Leadership returns to the preferred leader at most once a minute.
        let topic = self.watch_until("the leaders are even", |topic, _| is_brief() || is_even(topic, &names));
        let (held, led): (Vec<_>, Vec<_>) = names.iter().map(|name| share_of(&topic, name)).unzip();
        println!("  replicas {held:?} after {replicas:.1?}, leaders {led:?} after {:.1?}", since.elapsed());
    }

    /// Kills the leader of a moving shard, unless it is `spared`, and restarts it. Does nothing if `is_over` holds first.
    fn kill_leader(&mut self, spared: Option<usize>, is_over: impl Fn(&TopicInfo) -> bool) {
        let machines: Vec<usize> = self.testbed.running().into_iter().filter(|it| Some(*it) != spared).collect();
        let victim = |topic: &TopicInfo| {
            let mut leaders = topic.shards.iter().filter(|it| it.moving.is_some()).filter_map(|it| it.leader.as_ref());
            leaders.find_map(|leader| machines.iter().copied().find(|machine| name(*machine) == *leader))
        };
        let topic = self.watch_until("a shard moves", |topic, _| victim(topic).is_some() || is_over(topic));
        if let Some(machine) = victim(&topic) {
            println!("  kill -9 {}, the leader of a moving shard", name(machine));
            self.testbed.kill(machine);
            sleep(pause(DOWNTIME));
            self.testbed.restart(machine);
        }
    }

    /// Removes an agent, and kills a leader while its replicas move.
    fn remove(&mut self, machine: usize) {
        let (client, name) = (self.client.clone(), name(machine));
        let removal = RUNTIME.spawn(async move {
            loop {
                match client.operate(&name, Verb::Remove { replace_with: None }).await {
                    Ok(_) => return,
                    // The kill interrupts the request, or makes the removal unsafe for a moment.
                    Err(_) => tokio::time::sleep(DOWNTIME / 4).await,
                }
            }
        });
        self.kill_leader(Some(machine), |_| removal.is_finished());
        self.watch_until("the agent is removed", |_, _| removal.is_finished());
        RUNTIME.block_on(removal).unwrap();
        self.testbed.kill(machine);
    }

    fn finish(self) {
        let acked = self.load.acked();
        let verdict = RUNTIME.block_on(self.load.finish()).unwrap_or_else(|error| panic!("{error}"));
        println!(
            "{} records: {} lost, {} doubled, {} reordered by key (targets 0); longest pause of appends {:.2?}",
            verdict.records, verdict.lost, verdict.duplicated, verdict.reordered, verdict.longest_pause
        );
        assert!(verdict.is_clean() && verdict.records >= acked);
    }
}

/// Grows a cluster from three agents to six, watches it for the period `quiet`, and shrinks it again.
pub(crate) fn grow(quiet: Option<Duration>) {
    println!("{SHARDS} shards under load with default settings; from 3 agents to 6 and back, with leaders killed");
    let (mut trial, quiet) = (Trial::start(3), quiet.unwrap_or(Duration::from_mins(10)));
    let started = Instant::now();
    let added = 3..pick(6, 4);
    added.clone().for_each(|_| trial.testbed.add_agent());
    let names = trial.names();
    for &moved_min in pick(&[0, 9][..], &[0]) {
        trial.watch_until("replicas have moved", |_, moved| moved >= moved_min);
        trial.kill_leader(None, |topic| is_even(topic, &names));
    }
    trial.settle(started);
    println!("growing moved {} replicas (target at most 20)", trial.watch.replicas_moved);
    println!("{} moves in the next {quiet:?} (target 0)", trial.moves_within(quiet));

    let (started, before) = (Instant::now(), trial.watch.replicas_moved);
    added.rev().for_each(|machine| trial.remove(machine));
    trial.settle(started);
    println!("removing three agents in turn moved {} replicas", trial.watch.replicas_moved - before);
    trial.finish();
}

/// Restarts each of four agents, and then kills one for good. The argument is the setting `replace_after`.
pub(crate) fn heal(replace_after: Option<Duration>) {
    let replace_after = replace_after.unwrap_or(Duration::from_secs(30));
    println!("{SHARDS} shards on 4 agents under load, with replace_after = {replace_after:?}");
    let mut trial = Trial::start(4);
    trial.testbed.run(&format!("autopilot config --set replace_after={}s", replace_after.as_secs()));
    let names = trial.names();
    for machine in 0..pick(4, 1) {
        trial.testbed.kill(machine);
        sleep(pause(DOWNTIME));
        trial.testbed.restart(machine);
        trial.moves_within(pause(DOWNTIME));
        trial.watch_until("all replicas work", |topic, _| is_whole(topic, &names));
    }
    let moved = trial.watch.replicas_moved + trial.moves_within(replace_after + pause(DOWNTIME));
    println!("kill -9 and a restart of each agent moved {moved} replicas (target 0)");

    let (killed, before) = (Instant::now(), trial.watch.replicas_moved);
    trial.testbed.kill(3);
    let names = trial.names();
    trial.watch_until("the shards are whole", |topic, _| is_whole(topic, &names));
    let (moved, took) = (trial.watch.replicas_moved - before, killed.elapsed());
    let beyond = took.saturating_sub(replace_after);
    println!("the {moved} replicas of a dead agent were whole after {took:.1?}, {beyond:.1?} more than replace_after");
    trial.finish();
}
