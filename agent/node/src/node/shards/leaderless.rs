//! Finds the logs in which a request through this agent would have to wait for a leader.

use super::replicas::Replicas;
use crate::machine::catalog::Shard;
use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::Output;
use crate::node::shard_io::ShardOutput;
use std::collections::BTreeSet;

/// The shard numbers that were last reported to the I/O layer.
#[derive(Debug, Default)]
pub(super) struct Leaderless {
    logs: BTreeSet<u32>,
}

impl Leaderless {
    pub(super) fn update_main_log(&mut self, host: &Host, main: &mut Context) {
        let has_changed = if lacks_leader(host, main) { self.logs.insert(0) } else { self.logs.remove(&0) };
        if has_changed {
            self.publish(main);
        }
    }

    pub(super) fn update_shards(&mut self, host: &Host, main: &mut Context, replicas: &Replicas) {
        let shards = host.shards.content().live_shards().filter(|(_, shard)| {
            let own = replicas.get(shard.seed()).map(|open| &open.replica.cx).filter(|cx| cx.in_raft(host));
            own.map_or_else(|| lacks_majority(host, shard), |cx| lacks_leader(host, cx))
        });
        let logs: BTreeSet<u32> = shards.map(|(number, _)| number).chain(self.logs.get(&0).copied()).collect();
        if logs != self.logs {
            self.logs = logs;
            self.publish(main);
        }
    }

    fn publish(&self, main: &mut Context) {
        main.emit(Output::Shards(ShardOutput::Leaderless(self.logs.clone())));
    }
}

fn lacks_leader(host: &Host, cx: &Context) -> bool {
    !cx.leader(host).is_some_and(|node| host.seems_reachable(node))
}

/// Returns whether a shard on other agents cannot elect a leader. A missing report alone proves nothing, because only
/// connected agents send one.
fn lacks_majority(host: &Host, shard: &Shard) -> bool {
    let voters = if shard.is_moving() { &shard.previous } else { &shard.holders };
    let working = voters.iter().filter(|node| host.seems_reachable(**node) && !host.shards.has_problem(shard, **node));
    2 * working.count() <= voters.len() && host.shards.leader_of(shard).is_none()
}
