//! Compares what users can read, and what the disks hold, with the model.

use super::model::{Log, numbers_in};
use super::trial::Trial;
use crate::harness::cluster::wait_until;
use crate::topics::fixture::shard_folders;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

impl Trial {
    pub(super) fn check_reads(&mut self) {
        let key = format!("k{}", self.random.below(4));
        for (&log, model) in &self.logs {
            for agent in self.cluster.running() {
                let read = self.read(&agent, log, "tail");
                model.check(log, &read).unwrap_or_else(|what| panic!("the {log:?} log at {agent}: {what}"));
            }
            assert_eq!(self.offsets(log), (model.first, model.next), "the offsets of the {log:?} log");
            assert_eq!(self.retention(log)["age_s"].is_u64(), model.has_age_limit, "the policy of the {log:?} log");
            assert_eq!(self.consumers(log), model.consumers, "the consumers of the {log:?} log");

            let last = self.read(&self.any_agent(), log, &format!("tail --key {key} -o -1")).pop_last();
            let expected = model.records.range(model.first..).rfind(|(_, record)| record.key == key);
            assert_eq!(last.as_ref().map(|(offset, record)| (offset, record)), expected, "{key} in the {log:?} log");
            if let Some(number) = model.stored {
                let stored = self.run_via(&self.any_agent(), &format!("kv get key --shard {}", log.shard())).json();
                assert_eq!(stored["value"], number, "the key in the {log:?} log");
            }
        }
    }

    pub(super) fn consumers(&self, log: Log) -> BTreeMap<String, u64> {
        let list = self.run_via(&self.any_agent(), &format!("consumer list --shard {}", log.shard())).json();
        let position = |it: &Value| (it["name"].as_str().unwrap().to_owned(), it["position"].as_u64().unwrap());
        list["consumers"].as_array().unwrap().iter().map(position).collect()
    }

    /// Waits until the disks have exactly the live values of each log from which all others must be erased.
    pub(super) fn check_disks(&self) {
        for (&log, model) in &self.logs {
            let Some(live) = model.values_after_erasure(log) else { continue };
            for agent in self.cluster.running() {
                let dirs = match log {
                    Log::Main => ["log", "checkpoints"].map(|name| self.cluster.data(&agent).join(name)).to_vec(),
                    _ => vec![shard_folders(&self.cluster, &agent).remove(&log.shard()).unwrap()],
                };
                wait_until(&format!("{agent} has erased the deleted values of the {log:?} log"), || {
                    (dirs.iter().flat_map(|dir| values_in(dir)).collect::<BTreeSet<u64>>() == live).then_some(())
                });
            }
        }
    }
}

/// Returns the numbers of the values in all files under `path`, which an agent may be deleting.
fn values_in(path: &Path) -> Vec<u64> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().flat_map(|entry| values_in(&entry.path())).collect(),
        Err(_) => numbers_in(&fs::read(path).unwrap_or_default()),
    }
}
