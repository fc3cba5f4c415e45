//! `quorate topic list` and `show`.

use crate::cli::find;
use crate::cli::output::{CliError, Ui, bytes};
use crate::cli::shard_health::describe_move;
use crate::cli::table::{cell, table};
use crate::cli::target::lookup_error;
use crate::client::{Client, ClientError};
use crate::limits::printable;
use crate::topics::{MoveInfo, ShardInfo, TopicFilter, TopicInfo, TopicState};
use serde::Serialize;

#[derive(Serialize)]
struct TopicsObject<'a> {
    v: u32,
    topics: Vec<TopicRow<'a>>,
}

#[derive(Serialize)]
struct TopicRow<'a> {
    name: &'a str,
    shards: Vec<u32>,
    replicas: u32,
    state: TopicState,
    /// The size of one replica of each shard that has a leader.
    bytes: u64,
    /// The number of shards that move.
    moving: usize,
}

#[derive(Serialize)]
struct TopicObject<'a> {
    v: u32,
    name: &'a str,
    state: TopicState,
    replicas: u32,
    shards: Vec<ShardObject<'a>>,
}

#[derive(Serialize)]
struct ShardObject<'a> {
    shard: u32,
    log_id: String,
    state: TopicState,
    leader: Option<&'a str>,
    voters: &'a [String],
    learners: &'a [String],
    target: &'a [String],
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    removed: &'a [String],
    tolerates: u32,
    first: Option<u64>,
    next: Option<u64>,
    bytes: Option<u64>,
    moving: Option<&'a MoveInfo>,
}

impl<'a> ShardObject<'a> {
    fn of(info: &'a ShardInfo) -> Self {
        let from_leader = |value: u64| info.leader.is_some().then_some(value);
        Self {
            shard: info.shard,
            log_id: hex::encode(info.log_id),
            state: info.state,
            leader: info.leader.as_deref(),
            voters: &info.voters,
            learners: &info.learners,
            target: &info.target,
            removed: &info.removed,
            tolerates: info.tolerates,
            first: from_leader(info.first),
            next: from_leader(info.next),
            bytes: from_leader(info.bytes),
            moving: info.moving.as_ref(),
        }
    }

    fn cells(&self) -> [String; 9] {
        // Without a leader's report, the catalog still knows where the replicas are.
        let mut replicas =
            if self.voters.is_empty() { self.target.to_vec() } else { [self.voters, self.learners].concat() };
        replicas.iter_mut().filter(|name| self.removed.contains(name)).for_each(|name| name.push_str("(removed)"));
        [
            self.shard.to_string(),
            self.state.to_string(),
            cell(self.leader.map(printable)),
            printable(&replicas.join(",")),
            self.tolerates.to_string(),
            cell(self.first),
            cell(self.next),
            cell(self.bytes.map(bytes)),
            cell(self.moving.map(describe_move)),
        ]
    }
}

pub(super) async fn list(client: &Client, ui: &Ui) -> Result<(), CliError> {
    let all = client.topics().await.map_err(|error| find::error(error, false))?;
    let topics = all.iter().map(|topic| TopicRow {
        name: &topic.name,
        shards: topic.shards.iter().map(|shard| shard.shard).collect(),
        replicas: topic.replicas,
        state: topic.state,
        bytes: topic.shards.iter().fold(0, |sum, shard| shard.bytes.saturating_add(sum)),
        moving: topic.shards.iter().filter(|shard| shard.moving.is_some()).count(),
    });
    if ui.is_json() {
        return ui.json(&TopicsObject { v: 1, topics: topics.collect() });
    }
    let cells = |topic: TopicRow<'_>| {
        let numbers = match topic.shards[..] {
            [first, .., last] => format!("{first}-{last}"),
            _ => cell(topic.shards.first()),
        };
        let (count, replicas) = (topic.shards.len().to_string(), topic.replicas.to_string());
        [
            printable(topic.name),
            topic.state.to_string(),
            count,
            numbers,
            replicas,
            bytes(topic.bytes),
            topic.moving.to_string(),
        ]
    };
    ui.line(&table(["NAME", "STATE", "SHARDS", "NUMBERS", "REPLICAS", "BYTES", "MOVING"], topics.map(cells)))?;
    if all.is_empty() {
        ui.note("there are no topics; create one with `quorate topic create NAME --shards N`");
    }
    Ok(())
}

pub(super) async fn show(client: &Client, name: &str, ui: &Ui) -> Result<(), CliError> {
    let topic = read(client, name, false).await?;
    let shards: Vec<_> = topic.shards.iter().map(ShardObject::of).collect();
    if ui.is_json() {
        return ui.json(&TopicObject { v: 1, name, state: topic.state, replicas: topic.replicas, shards });
    }
    let header = ["SHARD", "STATE", "LEADER", "REPLICAS", "TOLERATES", "FIRST", "NEXT", "BYTES", "MOVING"];
    ui.line(&table(header, shards.iter().map(ShardObject::cells)))?;
    if matches!(topic.state, TopicState::Degraded | TopicState::Unavailable) {
        ui.note(&format!("the topic {name} is {}; `quorate doctor` shows why", topic.state));
    }
    Ok(())
}

/// Returns the topic `name`, with current figures for the shards whose leaders respond. `from_leader` is whether the
/// leader of the main log must confirm which topic has this name.
pub(super) async fn read(client: &Client, name: &str, from_leader: bool) -> Result<TopicInfo, CliError> {
    let listed = client.list_topics(TopicFilter::Name(name.to_owned()), from_leader).await;
    let listed = match listed.map(|mut response| response.topics.pop()) {
        Ok(Some(topic)) => topic,
        Ok(None) => {
            return Err(find::error(ClientError::Protocol { why: "the list of topics is empty".into() }, false));
        }
        Err(error) => return Err(lookup_error(client, name, error).await),
    };
    if matches!(listed.state, TopicState::Deleting | TopicState::Restoring) {
        return Ok(listed);
    }
    // Another agent may answer this time, and the name may belong to another topic by now.
    let first_log = |topic: &TopicInfo| topic.shards.first().map(|shard| shard.log_id);
    let current = async { client.topic(name).await?.describe().await }.await;
    Ok(current.ok().filter(|current| first_log(current) == first_log(&listed)).unwrap_or(listed))
}
