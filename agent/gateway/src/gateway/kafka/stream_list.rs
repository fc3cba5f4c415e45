//! Finds the streams for the list of all topics.

use super::names::{check_name, look_up, scoped};
use crate::gateway::caller::Caller;
use quorate_client::client::{Client, ClientError};
use quorate_protocol::api::ReadLevel;
use quorate_protocol::api::kafka_lookup::{CreatedStreamProtocol, Meaning, NAMES_MAX};
use quorate_protocol::kafka_names::{STORE, created_key};
use quorate_protocol::streams::{STREAMS_PAGE_MAX, StreamsRequest};
use std::collections::BTreeSet;

/// The maximum number of streams from each source, and of pages that are searched for them.
const STREAMS_MAX: usize = 1000;
const PAGES_MAX: usize = 10;

/// Returns the caller's first streams that were written or created. Some of them may be deleted.
pub(super) async fn list(caller: &Caller, client: &Client) -> Result<BTreeSet<String>, ClientError> {
    let mut names = written(caller, client).await?;
    // Only admins create streams, so a team has none.
    if scoped(caller, "").is_empty() {
        names.extend(remembered(client).await?);
        // The topics with shards must be listed even while the main log has no leader.
        names.extend(caller.leaders.while_led(0, created(client)).await.unwrap_or(Ok(Vec::new()))?);
    }
    Ok(names.into_iter().filter(|name| check_name(caller, name).is_ok()).collect())
}

async fn created(client: &Client) -> Result<Vec<String>, ClientError> {
    let mut names = Vec::<String>::new();
    loop {
        let after = names.last().cloned().unwrap_or_default();
        let page = client.query_machine::<CreatedStreamProtocol>(&after).await?;
        let is_last = page.len() < NAMES_MAX;
        names.extend(page);
        if is_last || names.len() >= STREAMS_MAX {
            return Ok(names);
        }
    }
}

/// Returns the streams that were created below feature level 12.
async fn remembered(client: &Client) -> Result<Vec<String>, ClientError> {
    let (kv, prefix) = (client.kv(STORE).with_read_level(ReadLevel::Committed), created_key(""));
    let page = kv.list_builder(&prefix).limit(STREAMS_MAX as u32).keys_only().page().await?;
    Ok(page.keys.iter().filter_map(|found| found.key.strip_prefix(&prefix)).map(str::to_owned).collect())
}

/// Returns the streams that have had records, and whose names are valid in Kafka.
async fn written(caller: &Caller, client: &Client) -> Result<Vec<String>, ClientError> {
    let mut names = Vec::new();
    let mut request = StreamsRequest { prefix: scoped(caller, ""), ..StreamsRequest::default() };
    for _ in 0..PAGES_MAX {
        let page = client.streams(&request).await?;
        let is_full = page.len() == STREAMS_PAGE_MAX as usize;
        let unscoped = page.iter().filter_map(|stream| stream.name.strip_prefix(&request.prefix));
        let mut valid = Vec::from_iter(unscoped.filter(|name| check_name(caller, name).is_ok()));
        // Deleted names must not displace the others.
        if names.len() + page.len() >= STREAMS_MAX
            && let Ok(lookup) = look_up(caller, &valid).await
        {
            let mut meanings = lookup.meanings.into_iter();
            valid.retain(|_| meanings.next() != Some(Meaning::Absent));
        }
        names.extend(valid.into_iter().map(str::to_owned));
        match page.last() {
            Some(last) if is_full && names.len() < STREAMS_MAX => request.after = last.name.clone(),
            _ => break,
        }
    }
    names.truncate(STREAMS_MAX);
    Ok(names)
}
