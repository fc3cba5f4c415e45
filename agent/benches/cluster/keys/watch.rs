//! Many watchers of one prefix: how soon the last one has a change, and what idle watchers cost appends.

use crate::fleet::Fleet;
use crate::samples::Samples;
use crate::settings::pick;
use quorate::client::{Client, Start};
use quorate::kv::STORE_DEFAULT;
use quorate::record::Record;
use quorate_certs::Role;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// An agent serves 256 tails to one certificate.
const CERTIFICATES: usize = 4;
/// A connection has 64 streams. Each watch takes one, and requests need some too.
const WATCHERS_PER_CONNECTION: usize = 50;
const CHANGES: usize = 20;
/// The pause between changes, so that each one finds the watchers idle.
const CHANGE_INTERVAL: Duration = Duration::from_millis(100);
const APPENDS_IN_FLIGHT: usize = 256;
const DELIVERY_TIMEOUT: Duration = Duration::from_mins(1);

pub(crate) async fn measure(fleet: &Fleet, leader: &str, count: usize, append_time: Duration) {
    // The watchers are started and stopped this often, for the comparison of append rates.
    let rounds = pick(3, 1);
    let writer = fleet.connect(leader);
    let placements = [("on the leader", vec![leader.to_owned()]), ("on all agents", fleet.running())];
    append_rate(&writer, append_time / 2).await;
    for (placement, agents) in placements {
        let (mut without, mut with) = (Vec::new(), Vec::new());
        for round in 0..rounds {
            without.push(append_rate(&writer, append_time).await);
            let mut watchers = Watchers::start(fleet, &agents, count).await;
            // A watch connects lazily. This change proves that all of them are connected.
            watchers.change(&writer).await;
            if round == 0 {
                let (from_start, from_ack) = watchers.delivery_times(&writer).await;
                println!("watch: {count} watchers {placement}, from the start of a put to the last: {from_start}");
                println!("watch: {count} watchers {placement}, from its acknowledgement to the last: {from_ack}");
            }
            with.push(append_rate(&writer, append_time).await);
            // The watchers must have survived the appends.
            watchers.change(&writer).await;
            watchers.stop().await;
        }
        without.sort_by(f64::total_cmp);
        with.sort_by(f64::total_cmp);
        println!(
            "watch: appends/s without watchers {without:.0?}, with {count} idle ones {placement} {with:.0?}; \
             ratio of the medians {:.2}",
            with[rounds / 2] / without[rounds / 2]
        );
    }
}

struct Watchers {
    clients: Vec<Client>,
    tasks: JoinSet<()>,
    /// The revision of each change that a watcher has received, and when.
    received: mpsc::UnboundedReceiver<(u64, Instant)>,
}

impl Watchers {
    async fn start(fleet: &Fleet, agents: &[String], count: usize) -> Self {
        let (sender, received) = mpsc::unbounded_channel();
        let connections = count.div_ceil(WATCHERS_PER_CONNECTION).next_multiple_of(CERTIFICATES);
        let connect = |n: usize| {
            fleet.connect_as(&format!("watcher-{}", n % CERTIFICATES), Role::Admin, &agents[n % agents.len()])
        };
        let clients: Vec<_> = (0..connections).map(connect).collect();
        let mut tasks = JoinSet::new();
        for client in clients.iter().cycle().take(count) {
            let mut watch = client.kv(STORE_DEFAULT).watch("config/", Start::End).await.unwrap();
            let sender = sender.clone();
            tasks.spawn(async move {
                while let Some(change) = watch.next().await {
                    sender.send((change.unwrap().revision, Instant::now())).unwrap();
                }
            });
        }
        Self { clients, tasks, received }
    }

    /// Puts a key. Returns the time until the last watcher has it, from the put's start and from its acknowledgement.
    async fn change(&mut self, writer: &Client) -> (Duration, Duration) {
        let started = Instant::now();
        let revision = writer.kv(STORE_DEFAULT).put("config/colour", vec![b'.'; 100]).await.unwrap();
        let acknowledged = Instant::now();
        let mut last = started;
        for _ in 0..self.tasks.len() {
            let (received, at) = timeout(DELIVERY_TIMEOUT, self.received.recv()).await.unwrap().unwrap();
            assert_eq!(received, revision);
            last = last.max(at);
        }
        (last - started, last.saturating_duration_since(acknowledged))
    }

    async fn delivery_times(&mut self, writer: &Client) -> (Samples, Samples) {
        let (mut from_start, mut from_ack) = (Samples::default(), Samples::default());
        for _ in 0..pick(CHANGES, 1) {
            sleep(CHANGE_INTERVAL).await;
            let times = self.change(writer).await;
            from_start.push(times.0);
            from_ack.push(times.1);
        }
        (from_start, from_ack)
    }

    async fn stop(mut self) {
        self.tasks.shutdown().await;
        for client in self.clients {
            client.close().await;
        }
    }
}

/// Appends records of 256 bytes in a closed loop for `duration`, and returns their number per second.
async fn append_rate(client: &Client, duration: Duration) -> f64 {
    let started = Instant::now();
    let mut appenders = JoinSet::new();
    for _ in 0..pick(APPENDS_IN_FLIGHT, 2) {
        let client = client.clone();
        appenders.spawn(async move {
            let (records, mut count) = ([Record::of(vec![b'.'; 256])], 0_u64);
            while started.elapsed() < duration {
                client.append(&records).await.unwrap();
                count += 1;
            }
            count
        });
    }
    appenders.join_all().await.iter().sum::<u64>() as f64 / started.elapsed().as_secs_f64()
}
