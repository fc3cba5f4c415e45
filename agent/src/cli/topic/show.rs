//! `quorate topic list` and `show`.

use crate::cli::find;
use crate::cli::output::{CliError, Ui, bytes};
use crate::cli::shard_moves::describe_move;
use crate::cli::table::{cell, table};
use crate::cli::target::lookup_error;
use quorate_client::client::{Client, ClientError};
use quorate_gateway::json::topic::{ShardObject, TopicObject, TopicRow, TopicsObject, with_current_figures};
use quorate_protocol::limits::printable;
use quorate_protocol::topics::{TopicFilter, TopicInfo, TopicResponse, TopicState};

fn shard_cells(shard: &ShardObject<'_>) -> [String; 12] {
    let compaction = shard.compaction.as_ref();
    // Without a leader's report, the catalog still knows where the replicas are.
    let mut replicas =
        if shard.voters.is_empty() { shard.target.to_vec() } else { [shard.voters, shard.learners].concat() };
    replicas.iter_mut().filter(|name| shard.removed.contains(name)).for_each(|name| name.push_str("(removed)"));
    [
        shard.shard.to_string(),
        shard.state.to_string(),
        cell(shard.leader.map(printable)),
        printable(&replicas.join(",")),
        shard.tolerates.to_string(),
        cell(shard.first),
        cell(shard.next),
        cell(shard.bytes.map(bytes)),
        cell(shard.moving.map(describe_move)),
        cell(compaction.map(|it| it.boundary)),
        cell(compaction.map(|it| bytes(it.live_bytes))),
        cell(compaction.and_then(|it| it.last_round.as_deref())),
    ]
}

pub(super) async fn list(client: &Client, ui: &Ui) -> Result<(), CliError> {
    client.prefer_majority().await.map_err(|error| find::error(error, false))?;
    let listed = client.list_topics(TopicFilter::All, false).await.map_err(|error| find::error(error, false))?;
    let all = topics_with_warning(listed, ui);
    let object = TopicsObject::of(&all);
    if ui.is_json() {
        return ui.json(&object);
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
            topic.working.to_string(),
            cell(topic.kafka_name.map(printable)),
        ]
    };
    let header = ["NAME", "STATE", "SHARDS", "NUMBERS", "REPLICAS", "BYTES", "MOVING", "WORKING", "KAFKA"];
    let columns = header.len() - usize::from(all.iter().all(|topic| topic.alias.is_none()));
    let rows = object.topics.into_iter().map(|topic| cells(topic).into_iter().take(columns));
    ui.line(&table(header.into_iter().take(columns), rows))?;
    if all.is_empty() {
        ui.note("there are no topics; create one with `quorate topic create NAME --shards N`");
    }
    Ok(())
}

pub(super) async fn show(client: &Client, name: &str, ui: &Ui) -> Result<(), CliError> {
    client.prefer_majority().await.map_err(|error| find::error(error, false))?;
    let topic = read(client, name, false, ui).await?;
    let object = TopicObject::of(&topic);
    if ui.is_json() {
        return ui.json(&object);
    }
    let header = ["SHARD", "STATE", "LEADER", "REPLICAS", "TOLERATES", "FIRST", "NEXT", "BYTES", "MOVING"];
    let of_compaction = ["BOUNDARY", "LIVE", "COMPACTED"].into_iter().filter(|_| object.compaction.is_some());
    let header: Vec<&str> = header.into_iter().chain(of_compaction).collect();
    let rows = object.shards.iter().map(|shard| shard_cells(shard).into_iter().take(header.len()));
    ui.line(&table(header.iter().copied(), rows))?;
    if let Some(settings) = &object.compaction {
        ui.note(&settings.to_string());
    }
    if matches!(topic.state, TopicState::Degraded | TopicState::Unavailable) {
        ui.note(&format!("the topic {name} is {}; `quorate doctor` shows why", topic.state));
    }
    Ok(())
}

/// Returns the topics of `response`, and warns if its agent cannot know their state.
fn topics_with_warning(response: TopicResponse, ui: &Ui) -> Vec<TopicInfo> {
    if response.is_removed {
        let what = "this agent is no longer a member, so it does not know the state of the topics";
        ui.warn("agent_removed", &format!("{what}; ask another agent"));
    }
    response.topics
}

/// Returns the topic `name`, with current figures for the shards whose leaders respond. `from_leader` is whether the
/// leader of the main log must confirm which topic has this name.
pub(super) async fn read(client: &Client, name: &str, from_leader: bool, ui: &Ui) -> Result<TopicInfo, CliError> {
    let listed = client.list_topics(TopicFilter::Name(name.to_owned()), from_leader).await;
    let listed = match listed.map(|response| topics_with_warning(response, ui).pop()) {
        Ok(Some(topic)) => topic,
        Ok(None) => {
            return Err(find::error(ClientError::Protocol { why: "the list of topics is empty".into() }, false));
        }
        Err(error) => return Err(lookup_error(client, name, error).await),
    };
    Ok(with_current_figures(client, listed).await)
}
