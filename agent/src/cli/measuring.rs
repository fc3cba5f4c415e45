//! Shared by `reachability` and `rtt`: a query that makes agents measure their network paths concurrently and report
//! the results. `query` shares its timeout.

use super::Global;
use super::find;
use super::output::CliError;
use quorate_client::client::{Client, Query};
use quorate_protocol::cluster_size::MESH_MAX;
use quorate_protocol::codec::{decode, encode};
use quorate_protocol::events::{PATHS_QUERY, PathsSeen};
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

/// The time that each reply adds in a large cluster, where it needs a handshake with the agent that asks.
const TIME_PER_REPLY: Duration = Duration::from_millis(10);

/// Returns the timeout for a query among `live` members. Only the default grows with the cluster.
pub(super) fn query_timeout(global: &Global, live: usize) -> Duration {
    if !global.has_default_timeout || live <= MESH_MAX {
        return global.timeout;
    }
    global.timeout + TIME_PER_REPLY * u32::try_from(live).unwrap_or(u32::MAX)
}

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
    let (mut all, mut unreadable) = (BTreeMap::new(), Vec::new());
    while let Some(reply) = replies.next().await {
        let reply = reply.map_err(failed)?;
        if let Ok(seen) = decode(&reply.payload, "paths") {
            all.insert(reply.from, seen);
        } else {
            unreadable.push(reply.from);
        }
    }
    let end = replies.end().cloned().unwrap_or_default();
    Ok((all, [end.silent, end.unhandled, unreadable].concat()))
}
