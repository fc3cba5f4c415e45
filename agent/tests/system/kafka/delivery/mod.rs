//! Crosses every writer of records with every reader, in the main log, in a topic and in a compacted topic.
//!
//! Each reader must get each record that is meant for it once, with its key, in the order of that key. After a round of
//! compaction, only the last record of each key is meant for it.

mod readers;
mod writers;

use super::connection::Connection;
use super::fixture::{KAFKA, log_in, token, wait_for_features};
use crate::harness::api::{API, Api, addr_in};
use crate::harness::cluster::{Cluster, wait_until};
use crate::topics::fixture::{create_topic, create_topic_with, shard_client, values};
use quorate::topics::{Compaction, TopicOptions};
use readers::{READERS, RESTORED_READERS, Reader};
use std::collections::BTreeSet;
use std::time::Duration;
use std::{fs, thread};

const SHARDS: i32 = 3;
/// The stream of dead letters.
const DEAD: &str = "dead";
/// Represents a missing key, and the value of a tombstone.
const NULL: &str = "NULL";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Log {
    Main,
    Topic,
    Compacted,
}

const LOGS: [Log; 3] = [Log::Main, Log::Topic, Log::Compacted];

impl Log {
    fn topic(self) -> &'static str {
        if self == Self::Compacted { "table" } else { "orders" }
    }

    fn pick<T>(self, main: T, topic: T) -> T {
        if self == Self::Main { main } else { topic }
    }
}

/// The records that one writer has written with one key. No other series of the log has one of their values.
#[derive(Clone)]
struct Series {
    name: String,
    stream: &'static str,
    key: String,
    values: Vec<String>,
    /// Whether the records also have a copy in [`DEAD`].
    is_copied: bool,
}

/// A record's key and value, as a reader has received them.
type Received = (String, String);

/// The main log or a topic, with the clients that reach it.
struct Subject<'a> {
    cluster: &'a Cluster,
    token: &'a str,
    log: Log,
}

impl Subject<'_> {
    /// Runs the command that consists of `words` and `more`, and returns its output.
    #[track_caller]
    fn run(&self, words: &str, more: &[&str]) -> String {
        let mut args: Vec<_> = words.split_whitespace().chain(more.iter().copied()).collect();
        args.extend(self.log.pick(vec![], vec!["--topic", self.log.topic()]));
        args.extend(["--format", "json", "--timeout", "60s"]);
        self.cluster.run_via("n1", &args).ok().to_owned()
    }

    fn path(&self, name: &str) -> String {
        self.cluster.path(&format!("{:?}-{name}", self.log)).to_str().unwrap().to_owned()
    }

    fn api(&self) -> Api {
        Api::new(wait_until("the agent serves the API", || addr_in(&self.cluster.log("n1"))), Some(self.token))
    }

    /// Completes a route that has a query.
    fn url(&self, route: &str) -> String {
        self.log.pick(format!("/v1/{route}"), format!("/v1/{route}&topic={}", self.log.topic()))
    }

    fn kafka(&self) -> Connection {
        log_in(self.cluster, "n1", self.token)
    }

    /// Runs `readers` concurrently, and returns a line for each cell that fails.
    fn failures(&self, readers: &[Reader], written: &[Series]) -> Vec<String> {
        let mut failures = Vec::new();
        thread::scope(|scope| {
            let running: Vec<_> = readers.iter().map(|it| scope.spawn(|| (it.read)(self, it.name))).collect();
            for (reader, thread) in readers.iter().zip(running) {
                let column = format!("{:?} | {}", self.log, reader.name);
                let Ok(received) = thread.join() else {
                    failures.push(format!("{column} | the reader has failed"));
                    continue;
                };
                for series in written {
                    let fault = series.fault(self.log, (reader.times)(self.log, series), &received);
                    failures.extend(fault.map(|fault| format!("{column} | {} | {fault}", series.name)));
                }
            }
        });
        failures
    }
}

impl Series {
    /// Describes what is wrong if `received` does not have this series `times` times.
    fn fault(&self, log: Log, times: usize, received: &[Received]) -> Option<String> {
        let own = || received.iter().filter(|(_, value)| self.values.contains(value));
        let mut values: Vec<_> = own().map(|(_, value)| value).collect();
        if self.key == NULL && log == Log::Topic {
            values.sort();
        }
        let replaced = if log == Log::Compacted { self.values.len() - 1 } else { 0 };
        let expected: Vec<_> = (0..times).flat_map(|_| &self.values[replaced..]).collect();
        let keys: BTreeSet<_> = own().map(|(key, _)| key).filter(|key| **key != self.key).collect();
        let mut faults = Vec::new();
        faults.extend((values != expected).then(|| format!("{values:?} instead of {expected:?}")));
        faults.extend((!keys.is_empty()).then(|| format!("the keys {keys:?}")));
        (!faults.is_empty()).then(|| faults.join(", and "))
    }
}

/// Calls `work` concurrently for each log, and returns the results in their order.
fn in_all_logs<T: Send>(cluster: &Cluster, token: &str, work: impl Fn(&Subject) -> T + Sync) -> [T; 3] {
    let subjects = LOGS.map(|log| Subject { cluster, token, log });
    thread::scope(|scope| subjects.each_ref().map(|it| scope.spawn(|| work(it))).map(|it| it.join().unwrap()))
}

#[test]
fn every_reader_gets_the_records_of_every_writer_once_with_their_keys_in_order() {
    let mut cluster = Cluster::new();
    let (ports, handler) = ([KAFKA, API].concat(), readers::handler_flag(&cluster));
    cluster.start("n1", &[&["--bootstrap", "--event-handler", &handler], &ports[..]].concat());
    wait_for_features(&cluster);
    let topic = create_topic(&cluster, Log::Topic.topic(), SHARDS as u32);
    let options = TopicOptions::new(SHARDS as u32).compact(Compaction::default().min_lag(Duration::ZERO));
    let table = create_topic_with(&cluster, Log::Compacted.topic(), options);
    let before = token(&cluster, "before", "admin");
    let written = in_all_logs(&cluster, &before, writers::write_all);
    cluster.run_via("n1", &["topic", "compact", &table.name, "--wait", "--timeout", "60s"]).ok();
    // The readers of all logs at once would starve a single agent on a slow machine.
    let read = |cluster: &Cluster, token: &str, readers: &[Reader]| {
        LOGS.map(|log| Subject { cluster, token, log }.failures(readers, &written[log as usize])).concat()
    };
    let mut failures = read(&cluster, &before, READERS);

    let [backup, data] = [cluster.path("backup"), cluster.data("n1")].map(|path| path.to_str().unwrap().to_owned());
    cluster.run_via("n1", &["backup", &backup]).ok();
    cluster.kill("n1");
    fs::remove_dir_all(&data).unwrap();
    cluster.run(&["restore", &backup, "--data", &data]).ok();
    cluster.start("n1", &ports);
    wait_until("the port is open", || (cluster.log("n1").matches("Kafka port is served").count() == 2).then_some(()));
    let after = token(&cluster, "after", "admin");
    for shard in topic.shards.iter().chain(&table.shards) {
        // Waits until the shard serves.
        values(&cluster, &shard_client(&cluster, "n1", shard.shard));
    }
    failures.extend(read(&cluster, &after, RESTORED_READERS));
    assert!(failures.is_empty(), "{} cells fail:\n{}", failures.len(), failures.join("\n"));
}
