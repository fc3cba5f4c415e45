//! Finds the notices that concern no single log: the cluster's tables, and credentials that stop working.

use super::cluster_tables;
use crate::machine::access::AccessTable;
use crate::node::broadcast::Broadcaster;
use crate::node::context::Context;
use crate::node::host::Host;
use quorate_protocol::diagnosis::{Cause, format_duration, list};
use quorate_protocol::topics::LogProblem;
use quorate_raft::{Mono, Now};
use std::time::Duration;

/// The interval between two searches. Each scans the access table, the facts and the services.
const INTERVAL: Duration = Duration::from_secs(2);

/// Schedules the search.
#[derive(Debug, Default)]
pub(crate) struct ClusterNotices {
    due: Mono,
}

impl ClusterNotices {
    /// Searches again if that is due, and stores the result in `host`.
    pub(crate) fn tick(&mut self, host: &mut Host, main: &Context, broadcast: &Broadcaster, now: Now) {
        if now.mono < self.due {
            return;
        }
        self.due = now.mono.after(INTERVAL);
        let now_secs = now.wall.0 / 1_000_000;
        host.shards.cluster_tables =
            cluster_tables::measure(host, main, broadcast.facts(), broadcast.own_service_count(host), now_secs);
        host.shards.access_notices = host.access.iter().flat_map(|table| access_notices(table, now_secs)).collect();
    }
}

fn access_notices(table: &AccessTable, now_secs: i64) -> impl Iterator<Item = LogProblem> {
    let expiring = table.expiring_tokens(now_secs).into_iter().map(|token| {
        let left_ms = token.expires.abs_diff(now_secs) * 1_000;
        format!("{} in {}", token.owner.name, format_duration(left_ms))
    });
    let notices = [
        (Cause::TokenEndsSoon, "tokens that expire", expiring.collect()),
        (Cause::ClientLockedOut, "clients whose authority is no longer trusted", table.locked_out_clients(now_secs)),
    ];
    notices.into_iter().filter(|(_, _, names)| !names.is_empty()).map(|(cause, what, names)| LogProblem {
        shard: 0,
        agent: String::new(),
        code: Some(cause.code()),
        text: format!("{what}: {}", list(&names)),
    })
}
