//! Writes to the logs: in bursts, steadily in the background, and by an import.

use super::model::{Log, Written, value};
use super::trial::{Random, Trial};
use crate::topics::fixture::shard_client;
use quorate::client::Client;
use quorate::record::Record;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::task::JoinHandle;

const KEYS: u64 = 12;
/// The pause of the background writer, and that before a retry.
const PAUSE: Duration = Duration::from_millis(100);
/// An import copies no more records than this, so that repeated imports do not multiply the logs.
const IMPORTED_MAX: u64 = 40;

/// A task that keeps a log busy.
pub(super) struct Writer {
    log: Log,
    should_stop: Arc<AtomicBool>,
    task: JoinHandle<Vec<(u64, Written)>>,
}

/// Appends a random record exactly once, and returns it with its offset.
async fn append(client: &Client, log: Log, random: &mut Random, padding_max: u64) -> (u64, Written) {
    let (key, number) = (format!("k{}", random.below(KEYS)), random.below(u64::MAX));
    let record = Record { key: key.clone(), ..Record::of(value(number, random.below(padding_max) as usize)) };
    let is_tombstone = log.is_compacted() && random.one_in(5);
    let records = [if is_tombstone { record.into_tombstone() } else { record }];
    for _ in 0..100 {
        match client.append_once(&number.to_string(), &records).await {
            Ok(appended) => return (appended.first, Written { key, number: (!is_tombstone).then_some(number) }),
            Err(error) => eprintln!("an append is repeated: {error}"),
        }
        tokio::time::sleep(PAUSE).await;
    }
    panic!("the {log:?} log takes no record");
}

impl Trial {
    fn client_of(&self, log: Log) -> Client {
        match log {
            Log::Main => self.cluster.client(&self.any_agent()),
            _ => shard_client(&self.cluster, &self.any_agent(), log.shard()),
        }
    }

    /// Appends some records, which are sometimes enough to start a round. Also changes a key, and adds a consumer.
    pub(super) fn write(&mut self, log: Log) {
        let (client, shard) = (self.client_of(log), log.shard());
        let padding_max = self.random.pick(&[1, 1, 1, 1_000, 1_000, 100_000]);
        for _ in 0..KEYS + self.random.below(20) {
            let (offset, record) = self.cluster.block_on(append(&client, log, &mut self.random, padding_max));
            self.model(log).add(offset, record);
        }
        let number = self.new_number();
        if self.random.one_in(2) && !log.is_compacted() {
            self.run(&format!("kv put key {number} --shard {shard}")).ok();
            self.model(log).stored = Some(number);
            self.model(log).next += 1;
        }
        if self.random.one_in(2) {
            let read = self.read(&self.any_agent(), log, &format!("consume c{number} -o start --until-end"));
            self.logs[&log].check(log, &read).unwrap();
            let position = self.consumers(log)[&format!("c{number}")];
            assert!(read.keys().all(|offset| *offset < position) && position <= self.logs[&log].next);
            self.model(log).consumers.insert(format!("c{number}"), position);
        }
    }

    pub(super) fn start_writer(&mut self, log: Log) {
        let (client, mut random) = (self.client_of(log), self.random.fork());
        let should_stop = Arc::new(AtomicBool::new(false));
        let is_stopped = should_stop.clone();
        let task = self.cluster.spawn_task(async move {
            let mut written = Vec::new();
            while !is_stopped.load(Ordering::Relaxed) {
                written.push(append(&client, log, &mut random, 200).await);
                tokio::time::sleep(PAUSE).await;
            }
            written
        });
        self.writer = Some(Writer { log, should_stop, task });
    }

    /// Stops the background writer, if there is one, and adds its records to the model.
    pub(super) fn stop_writer(&mut self) {
        let Some(Writer { log, should_stop, task }) = self.writer.take() else { return };
        should_stop.store(true, Ordering::Relaxed);
        for (offset, record) in self.cluster.block_on(task).unwrap() {
            self.model(log).add(offset, record);
        }
    }

    /// Exports the last records of `source`, and imports them twice into any log.
    pub(super) fn export_and_import(&mut self, source: Log) {
        let (file, target) = (format!("export-{}", self.new_number()), self.random.pick(&Log::ALL));
        self.run(&format!("export {file} --shard {} --stream default -o -{IMPORTED_MAX}", source.shard())).ok();
        self.stop_writer();
        let lines = std::fs::read_to_string(self.cluster.path(&file)).unwrap();
        let offset = |line| serde_json::from_str::<serde_json::Value>(line).unwrap()["offset"].as_u64().unwrap();
        let exported: Vec<Written> =
            lines.lines().map(|line| self.logs[&source].records[&offset(line)].clone()).collect();
        assert_eq!(exported.is_empty(), self.logs[&source].records.range(self.logs[&source].first..).next().is_none());
        for _ in 0..2 {
            self.run(&format!("import {file} --id {file} --shard {}", target.shard())).ok();
        }
        let model = self.model(target);
        exported.into_iter().for_each(|record| model.add(model.next, record));
    }
}
