//! The key workloads: which keys a run uses, its puts and gets, and the removal of its keys.
//!
//! All keys are in the store [`STORE`], below a random prefix, so that concurrent benchmarks do not interfere.

use super::payload::Payload;
use super::run::Sink;
use crate::find;
use crate::output::{CliError, Exit, bytes};
use quorate_client::client::{Client, ClientError, Kv};
use quorate_protocol::kv::{KEY_OVERHEAD_BYTES, TXN_OPERATIONS_MAX, Usage};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;

/// The store that the benchmark writes to.
pub const STORE: &str = "quorate.bench";
/// The length of every key: the prefix (8), the process (3), the key's number (8), and two slashes.
const KEY_BYTES: u64 = 21;
/// The size of the values in one transaction that creates the keys for gets.
const FILL_BYTES: usize = 256 << 10;
/// The number of such transactions in flight.
const FILL_IN_FLIGHT: usize = 8;
/// How long the puts of an aborted run may take to arrive.
const STRAGGLER_DELAY: Duration = Duration::from_millis(250);

/// The keys of one benchmark.
#[derive(Clone, Debug)]
pub struct KeySpace {
    prefix: String,
    /// The number of distinct keys of each process.
    pub per_process: u64,
}

impl KeySpace {
    /// Chooses up to `wanted` keys with values of `size` bytes. They take at most half of the space that is free below
    /// the cluster's limit on all keys, so that other clients can still write.
    pub fn within(usage: &Usage, id: u32, wanted: u64, size: u32, processes: u32) -> Result<Self, CliError> {
        let free = usage.bytes_max.saturating_sub(usage.bytes);
        let fitting = free / 2 / (KEY_BYTES + u64::from(size) + KEY_OVERHEAD_BYTES) / u64::from(processes);
        if fitting == 0 {
            let what = format!("the cluster has too little space for more keys ({} is free)", bytes(free));
            return Err(CliError::new(Exit::Error, what, "use a smaller --size, or raise it with `quorate kv limit`"));
        }
        Ok(Self { prefix: format!("{id:08x}/"), per_process: fitting.min(wanted.div_ceil(processes.into())) })
    }

    pub fn of_process(&self, process: u32) -> KeyRange {
        KeyRange { prefix: format!("{}{process:03}/", self.prefix), count: self.per_process }
    }

    /// Deletes all keys of this benchmark, and returns how many there were.
    pub async fn delete(&self, client: &Client) -> Result<u64, CliError> {
        let deleted = client.kv(STORE).delete_prefix(&self.prefix).await.map_err(|error| {
            let hint = format!("delete its keys with `quorate kv delete --store {STORE} --prefix {}`", self.prefix);
            CliError { hint, ..find::error(error, true) }
        })?;
        Ok(deleted.count)
    }

    /// Deletes the keys of an aborted run, whose last puts may still be in flight.
    pub async fn delete_after_abort(&self, client: &Client) -> Result<(), CliError> {
        loop {
            tokio::time::sleep(STRAGGLER_DELAY).await;
            if self.delete(client).await? == 0 {
                return Ok(());
            }
        }
    }
}

/// The keys of one process.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KeyRange {
    pub prefix: String,
    pub count: u64,
}

impl KeyRange {
    /// Returns the key that put `number` writes. After `count` puts, the keys repeat.
    pub fn key(&self, number: u64) -> String {
        format!("{}{:08}", self.prefix, number % self.count)
    }

    /// Creates every key, each with the value of `payload` that has its number.
    pub async fn fill(&self, kv: &Kv, payload: &Payload, size: usize) -> Result<(), CliError> {
        let per_txn = (FILL_BYTES / size).clamp(1, TXN_OPERATIONS_MAX);
        let mut firsts = (0..self.count).step_by(per_txn);
        let mut in_flight = JoinSet::new();
        loop {
            for first in firsts.by_ref().take(FILL_IN_FLIGHT - in_flight.len()) {
                let numbers = (first..self.count).take(per_txn);
                let puts: Vec<_> = numbers.map(|number| (self.key(number), payload.value(number))).collect();
                let kv = kv.clone();
                in_flight.spawn(async move {
                    puts.into_iter().fold(kv.txn(), |txn, (key, value)| txn.put(key, value)).commit().await.map(drop)
                });
            }
            let Some(joined) = in_flight.join_next().await else { return Ok(()) };
            let result = joined.map_err(|e| CliError::system("cannot create the keys", &e, "run it again"))?;
            result.map_err(|e| find::error(e, true))?;
        }
    }
}

/// What the connections of one process share.
pub(crate) struct KeyLoad {
    pub(crate) range: KeyRange,
    pub(crate) payload: Payload,
    /// The number of gets that returned a wrong value or none.
    pub(crate) wrong_values: AtomicU64,
}

/// A [`Sink`] that puts one key for each number.
#[derive(Clone)]
pub(crate) struct Putter(pub(super) Kv, pub(super) Arc<KeyLoad>);

impl Sink for Putter {
    async fn send(&mut self, number: u64) -> Result<u64, ClientError> {
        let Self(kv, load) = self;
        kv.put(load.range.key(number), load.payload.value(number)).await
    }
}

/// A [`Sink`] that reads the keys of [`KeyRange::fill`] in a scattered order, and checks each value.
#[derive(Clone)]
pub(crate) struct Getter(pub(super) Kv, pub(super) Arc<KeyLoad>);

impl Sink for Getter {
    async fn send(&mut self, number: u64) -> Result<u64, ClientError> {
        let Self(kv, load) = self;
        // Multiplicative hashing, so that consecutive gets do not share the cache lines of the agent's map.
        let number = (number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16) % load.range.count;
        let found = kv.get(load.range.key(number)).await?;
        if found.as_ref().is_none_or(|found| found.value != load.payload.value(number)) {
            load.wrong_values.fetch_add(1, Ordering::Relaxed);
        }
        Ok(found.map_or(0, |found| found.revision))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_take_at_most_half_of_the_free_space() {
        let usage = Usage { bytes: 400_000, bytes_max: 1_000_000, ..Default::default() };
        let space = KeySpace::within(&usage, 7, u64::MAX, 215, 4).unwrap();
        assert_eq!(space.per_process, 250);
        let range = space.of_process(3);
        assert_eq!(range.key(249).len() as u64, KEY_BYTES);
        assert_eq!(range.key(250), range.key(0));
        assert_eq!(KeySpace::within(&usage, 7, 10, 215, 4).unwrap().per_process, 3);
        assert!(KeySpace::within(&usage, 7, 10, 300_000, 1).is_err());
    }
}
