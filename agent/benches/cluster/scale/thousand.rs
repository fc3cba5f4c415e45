//! The case with a thousand shards, of which each of three agents has a replica.

use super::availability::append_to_all;
use super::spread::share_of;
use super::testbed::Testbed;
use super::throughput::Run;
use super::usage;
use crate::fleet::{RUNTIME, name, wait_until};
use crate::samples::{Samples, median};
use crate::settings::{pause, pick, setting};
use quorate::client::{Client, Start};
use quorate::record::Record;
use quorate::topics::{TopicInfo, TopicOptions, TopicState};
use std::thread::sleep;
use std::time::{Duration, Instant};

const BUSY_SHARDS: u32 = 12;
const TOPIC_SHARDS_MAX: u32 = 128;
/// The time after which idle shards rest, also after a change of the members.
const REST_AFTER: Duration = Duration::from_secs(12);

/// A cluster with the busy topic `t`, and idle topics.
struct Trial {
    testbed: Testbed,
    client: Client,
    /// The length of each measurement.
    duration: Duration,
}

impl Trial {
    fn topics(&self) -> Vec<TopicInfo> {
        wait_until("the topics are listed", || RUNTIME.block_on(self.client.topics()).ok())
    }

    /// Waits until `is_done` holds for the list of all topics, and returns the time from `since`.
    fn wait_for(&self, since: Instant, what: &str, is_done: impl Fn(&[TopicInfo]) -> bool) -> Duration {
        wait_until(what, || {
            sleep(pause(Duration::from_millis(500)));
            is_done(&self.topics()).then(|| since.elapsed())
        })
    }

    fn wait_ready(&self, since: Instant) -> Duration {
        self.wait_for(since, "all shards are ready", |all| all.iter().all(|topic| topic.state == TopicState::Ready))
    }

    /// Returns clients for `count` shards of the idle topics that `leader` leads.
    fn shards_led_by(&self, leader: &str, count: usize) -> Vec<Client> {
        let numbers = wait_until("the agent leads enough shards", || {
            let idle = self.topics().into_iter().filter(|topic| topic.name != "t").flat_map(|topic| topic.shards);
            let led = idle.filter(|shard| shard.leader.as_deref() == Some(leader));
            Some(led.map(|shard| shard.shard).take(count).collect::<Vec<_>>()).filter(|led| led.len() == count)
        });
        numbers.into_iter().map(|number| RUNTIME.block_on(self.client.shard(number)).unwrap()).collect()
    }

    fn measure_idle(&self, label: &str) {
        sleep(pause(REST_AFTER));
        println!("  {label}:\n    {}", usage::describe(&self.testbed, self.duration));
    }

    fn busy_rate(&self) -> f64 {
        median((0..pick(3, 1)).map(|_| Run::of_topic(&self.testbed, 16, self.duration / pick(4, 1)).records_per_s))
    }

    fn create_idle_topics(&self, shards: u32) {
        let started = Instant::now();
        for (number, first) in (0..shards).step_by(TOPIC_SHARDS_MAX as usize).enumerate() {
            let options = TopicOptions::new((shards - first).min(TOPIC_SHARDS_MAX));
            RUNTIME.block_on(self.client.create_topic(&format!("idle-{number}"), options)).unwrap();
        }
        println!("  {shards} more shards were created in {:.1?} (target 60 s)", self.wait_ready(started));
    }

    fn measure_first_appends(&self) {
        let shards = &self.shards_led_by(&name(0), pick(50, 1));
        append_to_all(shards, "connect", Instant::now());
        sleep(pause(REST_AFTER));
        let (mut resting, mut busy) = (Samples::default(), Samples::default());
        for shard in shards {
            for samples in [&mut resting, &mut busy] {
                let started = Instant::now();
                RUNTIME.block_on(shard.append(&[Record::of("first")])).unwrap();
                samples.push(started.elapsed());
            }
        }
        let (resting, busy) = (resting.median(), busy.median());
        let ratio = resting.div_duration_f64(busy);
        println!("  an append to a resting shard takes {resting:.1?}, the next {busy:.1?}: {ratio:.2} (target 2)");
    }

    fn measure_waiting_worker(&self) {
        let topic = RUNTIME.block_on(self.client.topic("idle-0")).unwrap();
        let mut worker = RUNTIME.block_on(topic.group("bench").begin(Start::First).join()).unwrap();
        let task = RUNTIME.spawn(async move {
            while let Ok(item) = worker.next().await {
                worker.done(&item);
            }
        });
        self.measure_idle("with a worker that waits on one topic (target 10 %)");
        task.abort();
    }

    fn measure_failover(&mut self, machine: usize) {
        let waiting = &self.shards_led_by(&name(machine), pick(10, 1));
        append_to_all(waiting, "before", Instant::now());
        sleep(pause(REST_AFTER));
        let killed = Instant::now();
        self.testbed.kill(machine);
        let served = append_to_all(waiting, "after", killed).pop().unwrap();
        let has_new_leader = |leader: &Option<String>| leader.as_ref().is_some_and(|it| *it != name(machine));
        let all = self.wait_for(killed, "all shards have leaders", |all| {
            all.iter().flat_map(|topic| &topic.shards).all(|shard| has_new_leader(&shard.leader))
        });
        println!("  after kill -9, waiting appends take {served:.2?} (target 2 s), and all shards {all:.1?} (15 s)");
        self.measure_idle("with one agent down (target 6 %)");
        self.testbed.restart(machine);
        self.wait_ready(Instant::now());
    }

    /// Restarts the agents in turn.
    fn measure_restarts(&mut self, count: usize) {
        let mut times = Samples::default();
        for machine in (0..3).cycle().take(count) {
            let started = Instant::now();
            self.testbed.stop(machine);
            self.testbed.restart(machine);
            times.push(self.wait_ready(started));
        }
        println!("  from SIGTERM until all shards are ready again: {:.1?} (target 20 s)", times.median());
    }

    fn measure_growth(&mut self) {
        let started = Instant::now();
        self.testbed.add_agent();
        let took = self.wait_for(started, "the fourth agent has its share", |all| {
            let held = |machine| all.iter().map(|topic| share_of(topic, &name(machine)).0).sum::<usize>();
            let is_moving = all.iter().flat_map(|topic| &topic.shards).any(|shard| shard.moving.is_some());
            !is_moving && (0..3).all(|machine| held(machine) <= held(3) + 1)
        });
        println!("  a fourth agent has its share after {took:.0?} (target 3 minutes)");
    }
}

pub(crate) fn measure(duration: Option<Duration>) {
    let (shards, busy_shards) = (setting("QUORATE_SHARDS", 1_000, 4), pick(BUSY_SHARDS, 1));
    println!("{shards} shards on 3 agents; the costs are those of one agent");
    let testbed = Testbed::on_loopback(3);
    testbed.create_topic("t", busy_shards);
    let client = testbed.client_with_timeout(Duration::from_mins(2));
    let mut trial = Trial { testbed, client, duration: duration.unwrap_or(Duration::from_secs(20)) };
    let alone = trial.busy_rate();
    trial.create_idle_topics(shards - busy_shards);
    trial.measure_idle("idle (targets 3 %, 30 kB/s, 200 MiB, 60 threads, 3,500 descriptors)");
    let bytes = (0..3).map(|machine| trial.testbed.idle_shard_bytes(machine, busy_shards)).max().unwrap_or(0);
    println!("  the idle shards take {} MiB of disk (target 200)", bytes >> 20);
    let beside = trial.busy_rate();
    let ratio = beside / alone;
    println!("  busy shards: {alone:.0} records/s alone, {beside:.0} beside the idle ones: {ratio:.2} (target 0.9)");
    trial.measure_first_appends();
    trial.measure_waiting_worker();
    trial.measure_failover(2);
    let restarts = setting("QUORATE_RESTARTS", 20, 1);
    trial.measure_restarts(restarts);
    trial.measure_idle(&format!("after {restarts} restarts"));
    trial.measure_growth();
}
