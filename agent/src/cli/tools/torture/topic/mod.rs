//! The topic of `torture --shards`: its creation, its load, and the checks of its shards.
//!
//! Each shard has the clients and the history of a log of its own, so the rules of the main log apply to it.

mod check;
mod monitor;
mod writer;

pub(super) use check::{TopicCounts, check};
pub(super) use monitor::TopicMonitor;
pub(super) use writer::write;

use super::fleet::AgentDirectory;
use super::trims::Trims;
use crate::cli::output::CliError;
use quorate_protocol::topics::TopicOptions;

pub(super) const NAME: &str = "torture";
/// The maximum number of shards. Each must have some of the load's keys.
pub(super) const SHARDS_MAX: u32 = 16;
/// Autopilot settings under which the longer faults make replicas move away, and back afterwards.
const SETTINGS: [(&str, &str); 3] = [("replace_after", "3s"), ("stabilization", "1s"), ("flap_window", "10s")];
/// A shard retains this many times fewer records than the main log, because it has less load.
const RETENTION_DIVISOR: u64 = 4;

/// One shard of the topic.
pub(super) struct TestedShard {
    pub(super) number: u32,
    trims: Trims,
}

/// Creates the topic, and sets the retention policy of its shards.
pub(super) async fn create(
    directory: &AgentDirectory,
    shards: u32,
    retained_records: Option<u64>,
) -> Result<Vec<TestedShard>, CliError> {
    directory.configure(&SETTINGS).await?;
    let topic = directory.retry("the topic", async |client| {
        client.create_topic(NAME, TopicOptions::new(shards)).await?;
        client.topic(NAME).await.map(|topic| topic.shards().iter().map(|shard| shard.shard_number()).collect())
    });
    let numbers: Vec<u32> = topic.await?;
    let mut tested = Vec::new();
    for number in numbers {
        let trims = Trims::new(retained_records.map(|records| records / RETENTION_DIVISOR)).of_shard(number);
        trims.begin(directory).await?;
        tested.push(TestedShard { number, trims });
    }
    Ok(tested)
}
