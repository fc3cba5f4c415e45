//! Open-loop load generator: appends small records at a fixed rate, without waiting for earlier appends to complete.

use crate::fleet::RUNTIME;
use crate::settings::pick;
use quorate::client::Client;
use quorate::record::Record;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, UNIX_EPOCH};
use tokio::task::{JoinHandle, JoinSet};

/// Interval between appends.
const APPEND_INTERVAL: Duration = Duration::from_millis(2);
const RECORD_BYTES: usize = 256;
const TIMEOUT: Duration = Duration::from_secs(30);

/// Latencies and failures recorded by the load generator.
#[derive(Default)]
pub(crate) struct LoadResults {
    /// Scheduled time of each acknowledged append, and its latency measured from that time.
    acked: Vec<(Instant, Duration)>,
    pub(crate) failed: usize,
}

impl LoadResults {
    /// Returns the latencies of the appends scheduled in `from..to`.
    pub(crate) fn between(&self, from: Instant, to: Instant) -> Vec<Duration> {
        self.acked.iter().filter(|(due, _)| (from..to).contains(due)).map(|(_, latency)| *latency).collect()
    }

    /// Appends one line for each acknowledged append to the file `path`.
    pub(crate) fn write_timeline(&self, path: &Path, busy: Range<Instant>) {
        let mut file = BufWriter::new(File::options().create(true).append(true).open(path).unwrap());
        let (now, since_epoch) = (Instant::now(), UNIX_EPOCH.elapsed().unwrap());
        for (due, latency) in &self.acked {
            let period = if busy.contains(due) { "busy" } else { "quiet" };
            writeln!(file, "{} {} {period}", (since_epoch - (now - *due)).as_micros(), latency.as_micros()).unwrap();
        }
        file.flush().unwrap();
    }
}

pub(crate) struct Load {
    stop: Arc<AtomicBool>,
    results: Arc<Mutex<LoadResults>>,
    task: JoinHandle<()>,
}

impl Load {
    pub(crate) fn on(client: Client) -> Self {
        let (stop, results) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(LoadResults::default())));
        let task = RUNTIME.spawn(run(client, Arc::clone(&stop), Arc::clone(&results)));
        Self { stop, results, task }
    }

    /// Stops the load, waits for in-flight appends, and returns the results.
    pub(crate) fn stop(self) -> LoadResults {
        self.stop.store(true, Ordering::Relaxed);
        RUNTIME.block_on(self.task).unwrap();
        std::mem::take(&mut self.results.lock().unwrap())
    }
}

async fn run(client: Client, stop: Arc<AtomicBool>, results: Arc<Mutex<LoadResults>>) {
    let mut appends = JoinSet::new();
    let mut due = Instant::now();
    while !stop.load(Ordering::Relaxed) {
        due += APPEND_INTERVAL * pick(1, 25);
        tokio::time::sleep_until(due.into()).await;
        let (client, results) = (client.clone(), Arc::clone(&results));
        appends.spawn(async move {
            let result = client.append_within(&[Record::of(vec![b'.'; RECORD_BYTES])], TIMEOUT).await;
            let mut results = results.lock().unwrap();
            match result {
                Ok(_) => results.acked.push((due, due.elapsed())),
                Err(_) => results.failed += 1,
            }
        });
        while appends.try_join_next().is_some() {}
    }
    appends.join_all().await;
    client.close().await;
}
