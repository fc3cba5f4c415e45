//! Resolves a `BIND` request: to a replica on this agent, or to the agents that hold one.

use super::context::Context;
use super::shard_table::{self, LocalShard, ShardTable, unavailable};
use quorate_node::node::{Route, ShardKey, log_seed};
use quorate_protocol::api::log_id::is_same_shard;
use quorate_protocol::api::{Code, Failure, not_applied};
use quorate_protocol::topics::Bind;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long a stream waits for a shard that is newer than this agent's catalog, or whose replica is still opening.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Where a bound stream is served.
#[derive(Debug)]
pub(super) enum Target {
    Local(LocalShard),
    /// The addresses of the other agents with a replica, the leader first.
    Holders(Vec<SocketAddr>),
}

/// Finds the shard that `bind` names. A stream that another agent relays is never relayed again.
pub(super) async fn resolve(bind: &Bind, context: &Context) -> Result<Target, Failure> {
    if bind.shard == 0 {
        let what = "a stream cannot be bound to shard 0";
        return Err(not_applied(Code::Invalid, what, "use an unbound stream for the main log"));
    }
    let (mut table, deadline) = (context.shards.clone(), Instant::now() + WAIT_MAX);
    loop {
        let (result, is_final) = look_up(&table.borrow_and_update(), bind);
        if is_final || !matches!(timeout_at(deadline, table.changed()).await, Ok(Ok(()))) {
            return result;
        }
    }
}

/// Returns the result for the current table, and false if a short wait may give a better one.
fn look_up(table: &ShardTable, bind: &Bind) -> (Result<Target, Failure>, bool) {
    let Bind { shard, log_id, relayed_for } = bind;
    let key = ShardKey { number: *shard, seed: log_seed(log_id) };
    if let Some(local) = table.open.get(&key).filter(|local| local.opening.log_id == *log_id && local.is_member()) {
        return (Ok(Target::Local(local.clone())), true);
    }
    let is_pending = table.pending.get(&key).inspect(|requested| requested.notify_one()).is_some();
    match table.routes.shards.get(shard).filter(|route: &&Route| is_same_shard(&route.log_id, log_id)) {
        Some(route) if route.superseded.contains(&key.seed) => (Err(shard_table::superseded(*shard)), true),
        Some(route) if route.log_id != *log_id => {
            (Err(unavailable(format!("this agent does not know the new log of shard {shard} yet"))), false)
        }
        Some(route) if relayed_for.is_none() && !route.addrs.is_empty() => {
            (Ok(Target::Holders(route.addrs.clone())), !is_pending)
        }
        _ if is_pending => {
            (Err(unavailable(format!("this agent is still opening its replica of shard {shard}"))), false)
        }
        Some(_) => (Err(unavailable(format!("this agent has no open replica of shard {shard}"))), false),
        None if *shard <= table.routes.last_shard => (Err(shard_table::deleted(*shard)), true),
        None => (Err(unavailable(format!("this agent does not know shard {shard} yet"))), false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_node::node::Routes;
    use quorate_protocol::topics::RelayedClient;
    use std::sync::Arc;

    #[test]
    fn only_known_shards_are_relayed_and_only_once() {
        let route =
            Route { log_id: [2; 16], superseded: Vec::new(), addrs: vec![SocketAddr::from(([127, 0, 0, 1], 1))] };
        let routes = Arc::new(Routes { last_shard: 2, shards: [(2, route)].into() });
        let table = ShardTable { routes, ..ShardTable::default() };
        let code = |shard, id, relayed_for| {
            look_up(&table, &Bind { shard, log_id: [id; 16], relayed_for }).0.err().map(|failure| failure.code)
        };
        assert_eq!(code(2, 2, None), None);
        assert_eq!(
            code(2, 2, Some(RelayedClient { name: "app".into(), role: "read".into() })),
            Some(Code::Unavailable)
        );
        assert_eq!([code(1, 1, None), code(2, 9, None)], [Some(Code::NotFound); 2]);
        assert_eq!(code(3, 3, None), Some(Code::Unavailable));
    }

    #[test]
    fn replaced_log_is_not_found_and_a_newer_one_is_awaited() {
        let [old, current, newer] =
            [1, 2, 3].map(|fresh| quorate_protocol::api::log_id::of_recovered_shard([fresh; 8], &[9; 16]));
        let route = Route { log_id: current, superseded: vec![log_seed(&old)], addrs: Vec::new() };
        let routes = Arc::new(Routes { last_shard: 1, shards: [(1, route)].into() });
        let table = ShardTable { routes, ..ShardTable::default() };
        let failure = |log_id| look_up(&table, &Bind { shard: 1, log_id, relayed_for: None }).0.unwrap_err();
        assert_eq!((failure(old), failure(newer).code), (shard_table::superseded(1), Code::Unavailable));
    }
}
