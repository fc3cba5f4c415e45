//! The case in which worker processes share a topic, join, stop and die.

use super::testbed::Testbed;
use crate::fleet::{RUNTIME, wait_until};
use crate::settings::{pause, pick};
use quorate::client::{Client, ConnectOptions, Start};
use quorate::record::Record;
use quorate_certs::Identity;
use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

/// Makes this program run as a worker. The value is the agents' addresses, a space and the certificate directory.
pub(crate) const WORKER_VARIABLE: &str = "QUORATE_BENCH_WORKER";
const SHARDS: u32 = 12;
const KEYS: u64 = 600;
/// How long a worker waits for each record.
const WORK: Duration = Duration::from_millis(20);
/// How long the shards are observed after a join or a stop, and after a kill.
const SETTLE: Duration = Duration::from_secs(5);
const SETTLE_AFTER_KILL: Duration = Duration::from_secs(16);

/// Processes records and prints a line for each, until standard input is closed.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run_worker(target: &str) {
    let (addrs, certs) = target.split_once(' ').unwrap();
    let client = Client::new(ConnectOptions::new(addrs.split(','), Identity::load(certs.as_ref()).unwrap())).unwrap();
    let mut worker = client.topic("t").await.unwrap().group("bench").begin(Start::First).join().await.unwrap();
    let mut stopped = tokio::task::spawn_blocking(|| io::stdin().lines().count());
    loop {
        let item = tokio::select! {
            biased;
            _ = &mut stopped => break,
            item = worker.next() => item.unwrap(),
        };
        tokio::time::sleep(WORK).await;
        println!("{} {}", item.shard, String::from_utf8_lossy(&item.stored.record.value));
        worker.done(&item);
    }
    worker.close().await.unwrap();
    client.close().await;
}

/// One processed record. The record with the number `n` has the key `n % KEYS`.
struct Processed {
    at: Instant,
    worker: u32,
    shard: u32,
    number: u64,
}

/// The worker processes, which are killed when this is dropped, and what they have processed.
struct Workers {
    target: String,
    children: Vec<Child>,
    processed: Arc<Mutex<Vec<Processed>>>,
}

impl Workers {
    fn add(&mut self) {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.arg("scale").env(WORKER_VARIABLE, &self.target).stdin(Stdio::piped()).stdout(Stdio::piped());
        self.children.push(command.spawn().unwrap());
        let child = self.children.last_mut().unwrap();
        let (worker, stdout, processed) = (child.id(), child.stdout.take().unwrap(), Arc::clone(&self.processed));
        thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                let (shard, number) = line.split_once(' ').unwrap();
                let (shard, number) = (shard.parse().unwrap(), number.parse().unwrap());
                processed.lock().unwrap().push(Processed { at: Instant::now(), worker, shard, number });
            }
        });
    }

    fn stop_oldest(&mut self) {
        drop(self.children[0].stdin.take());
        assert!(self.children.remove(0).wait().unwrap().success());
    }

    fn kill_oldest(&mut self) {
        self.children[0].kill().unwrap();
        self.children.remove(0).wait().unwrap();
    }

    /// Returns the records per second during the next `duration`.
    fn rate(&self, duration: Duration) -> f64 {
        let before = self.processed.lock().unwrap().len();
        sleep(duration);
        (self.processed.lock().unwrap().len() - before) as f64 / duration.as_secs_f64()
    }

    /// Applies `change`, waits for `duration`, and prints the pauses and repetitions since then.
    fn observe(&mut self, what: &str, change: fn(&mut Self), duration: Duration, target: &str) {
        let started = Instant::now();
        change(self);
        sleep(pause(duration));
        let (processed, ended) = (self.processed.lock().unwrap(), Instant::now());
        let (mut moved, mut pause_moved, mut pause_others) = (0, Duration::ZERO, Duration::ZERO);
        for shard in 1..=pick(SHARDS, 4) {
            let all: Vec<&Processed> = processed.iter().filter(|it| it.shard == shard).collect();
            let since = &all[all.partition_point(|it| it.at < started).saturating_sub(1)..];
            let times: Vec<Instant> = since.iter().map(|it| it.at).chain([ended]).collect();
            let gap = times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(ended - started);
            let has_moved = since.iter().any(|it| it.worker != since[0].worker);
            moved += u32::from(has_moved);
            let longest = if has_moved { &mut pause_moved } else { &mut pause_others };
            *longest = gap.max(*longest);
        }
        let (mut seen, mut repeated) = (BTreeSet::new(), 0);
        for it in processed.iter() {
            let is_in_order = it.number.checked_sub(KEYS).is_none_or(|previous| seen.contains(&previous));
            assert!(is_in_order, "record {} came before the previous one of its key", it.number);
            repeated += u32::from(!seen.insert(it.number) && it.at >= started);
        }
        println!(
            "  {what}: {moved} shards moved and paused for {pause_moved:.2?} at most, the others for \
             {pause_others:.2?}; {repeated} records repeated (target {target})"
        );
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        while !self.children.is_empty() {
            self.kill_oldest();
        }
    }
}

pub(crate) fn measure(duration: Option<Duration>) {
    let duration = duration.unwrap_or(Duration::from_secs(10));
    println!("{SHARDS} shards on 3 agents; worker processes that wait {WORK:?} for each record");
    let testbed = Testbed::new(3, None);
    let created = testbed.create_topic("t", pick(SHARDS, 4));
    // Twice what four workers can process, so that no shard runs out of records.
    let records = 8 * ((2 * duration + pause(4 * SETTLE + SETTLE_AFTER_KILL)).as_millis() / WORK.as_millis()) as u64;
    let client = testbed.client();
    RUNTIME.block_on(async {
        let mut writer = client.topic("t").await.unwrap().writer();
        for number in 0..records {
            let record = Record { key: (number % KEYS).to_string(), ..Record::of(number.to_string()) };
            drop(writer.send(&record).await.unwrap());
        }
        writer.finish().await.unwrap();
    });

    let target = format!("{} {}", testbed.addrs().join(","), testbed.admin.display());
    let mut workers = Workers { target, children: Vec::new(), processed: Arc::default() };
    workers.add();
    wait_until("the first worker has started", || workers.processed.lock().unwrap().first().map(|_| ()));
    sleep(pause(SETTLE));
    let one = workers.rate(duration);
    workers.observe("two workers join", |workers| (0..2).for_each(|_| workers.add()), SETTLE, "2 s, none");
    workers.observe("a fourth joins", Workers::add, SETTLE, "2 s, none");
    let four = workers.rate(duration);
    workers.observe("clean stop", Workers::stop_oldest, SETTLE, "2 s, none");
    workers.observe("kill -9", Workers::kill_oldest, SETTLE_AFTER_KILL, "12 s");
    let elections = created.shards.iter().zip(testbed.settled("t").shards).filter(|(old, new)| old.term != new.term);
    if let count @ 1.. = elections.count() {
        println!("  note: {count} shards changed their leader, which extends leases; this machine may be overloaded");
    }
    println!(
        "1 worker: {one:.1} records/s; 4 workers: {four:.1}, {:.2} times (target 3.5); every key in order",
        four / one
    );
}
