//! Shared by `reachability` and `rtt`: a query that makes agents measure their network paths concurrently and report
//! the results.

use super::find;
use super::output::CliError;
use quorate_client::client::{Client, Query};
use quorate_protocol::codec::{decode, encode};
use quorate_protocol::events::{PATHS_QUERY, PathsSeen};
use std::collections::BTreeMap;
use std::time::SystemTime;

/// Asks the agents in `members` (all members, if the list is empty) to measure their network paths. Returns each
/// agent's measurements, and the names of the agents that returned none.
pub(super) async fn measure(
    client: &Client,
    members: Vec<String>,
) -> Result<(BTreeMap<String, PathsSeen>, Vec<String>), CliError> {
    let failed = |error| find::error(error, false);
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let id = u64::try_from(now.as_nanos()).unwrap_or(u64::MAX) ^ u64::from(std::process::id()).rotate_left(48);
    let query = Query { name: PATHS_QUERY.into(), payload: encode(&id), members };
    let mut replies = client.query(query).await.map_err(failed)?;
    let mut all = BTreeMap::new();
    while let Some(reply) = replies.next().await {
        let reply = reply.map_err(failed)?;
        if let Ok(seen) = decode(&reply.payload, "paths") {
            all.insert(reply.from, seen);
        }
    }
    let end = replies.end().cloned().unwrap_or_default();
    Ok((all, [end.silent, end.unhandled].concat()))
}
