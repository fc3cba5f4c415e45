//! The summary of the worker groups of all topics, for `quorate consumer list`.

use super::idle_consumers::idle_cell;
use super::output::{CliError, Ui};
use super::shards::number_list;
use super::table::{cell, table};
use quorate_client::client::{Client, ClientError, ConsumerInfo};
use quorate_gateway::json::consumer::idle_seconds;
use quorate_gateway::json::shard_health;
use quorate_protocol::limits::printable;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::{Instant, timeout_at};

/// Prints a row for each group, with its lag in all shards. Prints nothing if there is no group.
pub(super) async fn list(client: &Client, ui: &Ui) -> Result<(), CliError> {
    let case = match shard_health::fetch(client, client.timeout()).await {
        Ok(case) => case,
        Err(error) => {
            ui.warn("shards_unchecked", &format!("worker groups are not listed: {}", error.what()));
            return Ok(());
        }
    };
    let deadline = Instant::now() + client.timeout();
    let mut lists = shard_health::each(client, &case, deadline, async |shard| shard.consumers().await).await;
    let (mut groups, mut unchecked) = (BTreeMap::<_, Vec<ConsumerInfo>>::new(), Vec::new());
    for (topic, shard) in case.shards() {
        match lists.remove(&shard.shard) {
            Some(Ok(list)) => {
                list.into_iter().for_each(|it| groups.entry((it.name.clone(), topic)).or_default().push(it))
            }
            // A team has no groups in the topics of other teams.
            Some(Err(ClientError::NotAuthorised { .. })) => {}
            _ => unchecked.push(shard.shard),
        }
    }
    let mut names = BTreeMap::<&str, BTreeSet<String>>::new();
    for (name, topic) in groups.keys() {
        names.entry(topic).or_default().insert(name.clone());
    }
    let mut idle = BTreeMap::new();
    for (topic, names) in names {
        let read = async { Some(idle_seconds(client.topic(topic).await.ok()?.shards().first()?, names).await) };
        idle.insert(topic, timeout_at(deadline, read).await.ok().flatten().unwrap_or_default());
    }
    if !unchecked.is_empty() {
        let shards = number_list(unchecked.into_iter());
        ui.warn("shards_unchecked", &format!("the worker groups lack {shards}; `quorate doctor` shows why"));
    }
    if groups.is_empty() {
        return Ok(());
    }
    let cells = |((name, topic), shards): (&(String, &str), &Vec<ConsumerInfo>)| {
        let lag: Option<u64> = shards.iter().map(|shard| shard.lag).sum();
        let owned = shards.iter().filter(|shard| shard.is_owned).count();
        let idle = idle_cell(idle[*topic].get(name).copied());
        [printable(name), printable(topic), cell(lag), shards.len().to_string(), owned.to_string(), idle]
    };
    ui.line("")?;
    ui.line(&table(["GROUP", "TOPIC", "LAG", "SHARDS", "OWNED", "IDLE"], groups.iter().map(cells)))?;
    ui.note("`quorate consumer list --topic TOPIC` shows each shard");
    Ok(())
}
