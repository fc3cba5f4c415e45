//! Starts clusters that are ready for topics, and inspects the shards on their agents.

use crate::harness::cluster::{Cluster, wait_until};
use quorate::client::Client;
use quorate::record::Record;
use quorate::topics::{TopicInfo, TopicOptions, TopicState};
use quorate_protocol::api::{ReadLevel, Start, TailFrom};
use quorate_protocol::levels::LEVEL_MIN;
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

/// Starts the agents `n1` to `nN`, and waits until the main log accepts topics.
#[track_caller]
pub(crate) fn cluster_of(n: usize) -> Cluster {
    let cluster = Cluster::of(n);
    wait_for_level(&cluster);
    cluster
}

/// Waits until the main log has reached the feature level of topics.
#[track_caller]
pub(crate) fn wait_for_level(cluster: &Cluster) {
    let client = cluster.client(&cluster.running()[0]);
    wait_until("the leader accepts requests", || {
        cluster.block_on(client.autopilot_state()).ok().filter(|state| state.level >= LEVEL_MIN)
    });
}

/// Returns the folders of the replicas in the data directory of the agent `name`, by shard number.
pub(crate) fn shard_folders(cluster: &Cluster, name: &str) -> BTreeMap<u32, PathBuf> {
    let entries = fs::read_dir(cluster.data(name).join("shards")).into_iter().flatten().flatten();
    let folder = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok().filter(|name| !name.contains('.'))?;
        Some((name.split_once('-')?.0.parse().ok()?, entry.path()))
    };
    entries.filter_map(folder).collect()
}

/// Creates a topic, and waits until all replicas of its shards acknowledge appends.
#[track_caller]
pub(crate) fn create_topic(cluster: &Cluster, name: &str, shards: u32) -> TopicInfo {
    create_topic_with(cluster, name, TopicOptions::new(shards))
}

#[track_caller]
pub(crate) fn create_topic_with(cluster: &Cluster, name: &str, options: TopicOptions) -> TopicInfo {
    let client = cluster.client(&cluster.running()[0]);
    // The leader refuses while gossip suspects an agent, for example one that has just restarted.
    wait_until(&format!("the topic {name} is created"), || {
        cluster.block_on(client.create_topic(name, options)).inspect_err(|error| eprintln!("{error}")).ok()
    });
    wait_until(&format!("the topic {name} is ready"), || {
        let topics = cluster.block_on(client.topics()).ok()?;
        topics.into_iter().find(|topic| topic.name == name && topic.state == TopicState::Ready)
    })
}

/// Returns a client of one shard, which tries the agent `via` first.
#[track_caller]
pub(crate) fn shard_client(cluster: &Cluster, via: &str, shard: u32) -> Client {
    let client = cluster.client(via);
    wait_until(&format!("shard {shard} is found"), || cluster.block_on(client.shard(shard)).ok())
}

/// Appends `value` exactly once, retrying until the log accepts it. Returns its offset.
#[track_caller]
pub(crate) fn append(cluster: &Cluster, log: &Client, value: &str) -> u64 {
    let records = [Record::of(value.to_owned())];
    wait_until("the append succeeds", || cluster.block_on(log.append_once(value, &records)).ok()).first
}

/// Returns the values of all committed records of a log.
#[track_caller]
pub(crate) fn values(cluster: &Cluster, log: &Client) -> Vec<String> {
    let read = async || {
        let mut tail = log.tail(TailFrom { start: Start::First, read: ReadLevel::Linear, ..TailFrom::default() });
        let mut values = Vec::new();
        while let Some(item) = tail.next().await {
            values.push(String::from_utf8_lossy(&item.ok()?.stored.record.value).into_owned());
        }
        Some(values)
    };
    wait_until("the log can be read", || cluster.block_on(read()))
}
