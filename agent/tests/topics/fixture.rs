//! Starts clusters that are ready for topics, and inspects the shards on their agents.

use crate::cluster::{Cluster, wait_until};
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

/// The feature level that topics require.
const LEVEL_TOPICS: u32 = 8;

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
    wait_until("the log has the feature level of topics", || {
        cluster.block_on(client.autopilot_state()).ok().filter(|state| state.level >= LEVEL_TOPICS)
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
