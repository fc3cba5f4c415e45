//! Finds the logs in which a request through this agent would have to wait for a leader.

use super::replicas::Replicas;
use crate::machine::catalog::Shard;
use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::Output;
use crate::node::shard_io::ShardOutput;
use quorate_raft::Mono;
use std::collections::BTreeSet;
use std::time::Duration;

/// The shortest interval between two searches. A busy node ticks far more often.
const INTERVAL: Duration = Duration::from_millis(50);

/// The shard numbers that were last reported to the I/O layer.
#[derive(Debug, Default)]
pub(super) struct Leaderless {
    logs: BTreeSet<u32>,
    due: Mono,
}

impl Leaderless {
    pub(super) fn tick(&mut self, host: &Host, main: &mut Context, replicas: &Replicas, now: Mono) {
        if now < self.due {
            return;
        }
        self.due = now.after(INTERVAL);
        let lacks_leader = |cx: &Context| !cx.leader(host).is_some_and(|node| host.seems_reachable(node));
        let shards = host.shards.content().live_shards().filter(|(_, shard)| {
            let own = replicas.get(shard.seed()).map(|open| &open.replica.cx).filter(|cx| cx.in_raft(host));
            own.map_or_else(|| lacks_majority(host, shard), lacks_leader)
        });
        let logs: BTreeSet<u32> = shards.map(|(number, _)| number).chain(lacks_leader(main).then_some(0)).collect();
        if logs != self.logs {
            self.logs.clone_from(&logs);
            main.emit(Output::Shards(ShardOutput::Leaderless(logs)));
        }
    }
}

/// Returns whether a shard on other agents cannot elect a leader. A missing report alone proves nothing, because only
/// connected agents send one.
fn lacks_majority(host: &Host, shard: &Shard) -> bool {
    let voters = if shard.is_moving() { &shard.previous } else { &shard.holders };
    let working = voters.iter().filter(|node| host.seems_reachable(**node) && !host.shards.has_problem(shard, **node));
    2 * working.count() <= voters.len() && host.shards.leader_of(shard).is_none()
}
