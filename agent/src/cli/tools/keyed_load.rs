//! A steady load of numbered records on a topic, and the check that each is stored once and in the order of its key.
//!
//! The integration tests and the benchmarks include this file with `#[path]`, so it uses only the public API.

use quorate_client::client::{ReadLevel, ShardError, TailFrom, Topic, TopicStopped};
use quorate_protocol::record::Record;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, MissedTickBehavior};

/// The number of keys. Each round appends one record for each.
const KEYS: usize = 100;

/// The reason why the load or its check did not finish.
#[derive(Debug)]
pub(crate) enum LoadError {
    Append(TopicStopped),
    Read(ShardError),
    Other(String),
}

impl std::fmt::Display for LoadError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Append(error) => write!(f, "an append failed ({error})"),
            Self::Read(error) => write!(f, "the topic cannot be read ({error})"),
            Self::Other(why) => write!(f, "the load failed ({why})"),
        }
    }
}

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    acked: AtomicU64,
    slowest_us: AtomicU64,
}

/// A running load. Its writer pipelines the appends, and repeats them with their idempotency keys when a leader changes.
pub(crate) struct KeyedLoad {
    topic: Topic,
    shared: Arc<Shared>,
    /// Returns the number of rounds.
    writer: JoinHandle<Result<u64, TopicStopped>>,
}

/// The result of the check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Verdict {
    /// The number of acknowledged records.
    pub(crate) records: u64,
    pub(crate) lost: u64,
    /// The number of records that repeat an earlier one, or that the load has not appended.
    pub(crate) duplicated: u64,
    /// The number of records that follow a later record of their key.
    pub(crate) reordered: u64,
    /// The longest time for which a record has waited for its acknowledgement.
    pub(crate) longest_pause: Duration,
}

impl Verdict {
    pub(crate) fn is_clean(&self) -> bool {
        (self.lost, self.duplicated, self.reordered) == (0, 0, 0)
    }
}

impl KeyedLoad {
    /// Starts to append a round of records to the empty `topic` every `interval`. Must be called inside a runtime.
    pub(crate) fn start(topic: Topic, interval: Duration) -> Self {
        let shared = Arc::new(Shared::default());
        Self { writer: tokio::spawn(write(topic.clone(), interval, Arc::clone(&shared))), topic, shared }
    }

    /// Returns the number of records that were acknowledged so far.
    pub(crate) fn acked(&self) -> u64 {
        self.shared.acked.load(Ordering::Relaxed)
    }

    /// Stops the load, waits for the last acknowledgements, and reads the whole topic.
    pub(crate) async fn finish(self) -> Result<Verdict, LoadError> {
        self.shared.stop.store(true, Ordering::Relaxed);
        let rounds = self.writer.await.map_err(|error| LoadError::Other(error.to_string()))?;
        let mut tally = Tally::new(rounds.map_err(LoadError::Append)?);
        let from = TailFrom { read: ReadLevel::Linear, ..TailFrom::default() };
        let mut tail = self.topic.tail(from).map_err(|error| LoadError::Other(error.to_string()))?;
        while let Some(item) = tail.next().await {
            tally.add(&item.map_err(LoadError::Read)?.stored.record);
        }
        let longest_pause = Duration::from_micros(self.shared.slowest_us.load(Ordering::Relaxed));
        Ok(Verdict { longest_pause, ..tally.verdict })
    }
}

fn record(key: usize, round: u64) -> Record {
    Record { key: format!("key-{key}"), ..Record::of(round.to_string()) }
}

async fn write(topic: Topic, interval: Duration, shared: Arc<Shared>) -> Result<u64, TopicStopped> {
    let (mut writer, mut ticks) = (topic.writer(), tokio::time::interval(interval));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut rounds, mut unacked) = (0, JoinSet::new());
    'rounds: while !shared.stop.load(Ordering::Relaxed) {
        ticks.tick().await;
        let (sent_at, mut round) = (Instant::now(), Vec::with_capacity(KEYS));
        for key in 0..KEYS {
            // `finish` reports why the shard has stopped.
            let Ok(pending) = writer.send(&record(key, rounds)).await else { break 'rounds };
            round.push(pending);
        }
        rounds += 1;
        let shared = Arc::clone(&shared);
        unacked.spawn(async move {
            for pending in round {
                shared.acked.fetch_add(pending.await.is_ok().into(), Ordering::Relaxed);
            }
            shared.slowest_us.fetch_max(sent_at.elapsed().as_micros() as u64, Ordering::Relaxed);
        });
        while unacked.try_join_next().is_some() {}
    }
    writer.finish().await?;
    unacked.join_all().await;
    Ok(rounds)
}

/// Compares the records of a topic with those that were acknowledged.
struct Tally {
    rounds: u64,
    /// The rounds that were read, for each key.
    seen: Vec<BTreeSet<u64>>,
    verdict: Verdict,
}

impl Tally {
    fn new(rounds: u64) -> Self {
        let records = rounds * KEYS as u64;
        let verdict = Verdict { records, lost: records, ..Verdict::default() };
        Self { rounds, seen: vec![BTreeSet::new(); KEYS], verdict }
    }

    fn add(&mut self, record: &Record) {
        let key = record.key.strip_prefix("key-").and_then(|number| number.parse::<usize>().ok());
        let round = std::str::from_utf8(&record.value).ok().and_then(|number| number.parse::<u64>().ok());
        match key.and_then(|key| self.seen.get_mut(key)).zip(round) {
            Some((seen, round)) if round < self.rounds && !seen.contains(&round) => {
                self.verdict.lost -= 1;
                self.verdict.reordered += u64::from(seen.last().is_some_and(|last| *last > round));
                seen.insert(round);
            }
            _ => self.verdict.duplicated += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn lost_duplicated_and_reordered_records_are_counted() {
        let verdict = |rounds_of_first_key: &[u64]| {
            let mut tally = super::Tally::new(3);
            rounds_of_first_key.iter().for_each(|round| tally.add(&super::record(0, *round)));
            (0..3).for_each(|round| (1..super::KEYS).for_each(|key| tally.add(&super::record(key, round))));
            [tally.verdict.lost, tally.verdict.duplicated, tally.verdict.reordered]
        };
        assert_eq!(verdict(&[0, 1, 2]), [0, 0, 0]);
        assert_eq!(verdict(&[0, 2]), [1, 0, 0]);
        assert_eq!(verdict(&[0, 1, 1, 2, 3]), [0, 2, 0]);
        assert_eq!(verdict(&[0, 2, 1]), [0, 0, 1]);
    }
}
