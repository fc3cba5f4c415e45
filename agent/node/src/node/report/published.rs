//! Publishes the node state that log readers and the transport's admission check need, whenever it changes.

use crate::machine::hidden::Hidden;
use crate::node::admission::{Gate, NameReservation, Namesakes, OwnLineage};
use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::{Output, Published};
use crate::node::namesakes::keeps_name;
use crate::node::replica::Replica;
use quorate_membership::State;
use quorate_raft::{LogIndex, NodeId, Now, mutant};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Builds the next `Published` state, and remembers the last one to detect changes.
#[derive(Debug)]
pub(crate) struct Publisher {
    last: Arc<Published>,
    /// The commit index read from disk at startup. A higher commit index must have come from a leader.
    initial_commit: LogIndex,
    /// The version of gossip and the second for which the gate was last built. `None` if the registry has changed since.
    gate_inputs: Option<(u64, u64)>,
    /// The sum of the reported steps of the clocks for which the filter of hidden records was computed.
    stepped_us: i64,
}

impl Publisher {
    pub(crate) fn new(initial_commit: LogIndex) -> Self {
        Self { last: Arc::default(), initial_commit, gate_inputs: None, stepped_us: 0 }
    }

    pub(crate) fn registry_changed(&mut self) {
        self.gate_inputs = None;
    }

    /// Returns the new state to publish, if it has changed. `is_tick` is whether a tick has just ended. Most fields are
    /// recomputed only after a tick, because they depend only on time, gossip and the member registry.
    pub(crate) fn next(
        &mut self,
        host: &Host,
        replica: &Replica,
        lineage: Option<&OwnLineage>,
        now: Now,
        is_tick: bool,
    ) -> Option<Published> {
        let (cx, log) = (&replica.cx, replica.log());
        // Until a truncation is durable, the disk may still hold the truncated entries, and a reader would mistake them
        // for committed ones.
        let is_held_back = log.replication.writes.is_truncating();
        let has_moved = self.last.readable_index != cx.applied.index && !is_held_back;
        if !has_moved && !is_tick {
            return None;
        }
        let mut next = Published::clone(&self.last);
        if !is_held_back {
            next.readable = cx.state.log.next_offset() + u64::from(mutant!(Canary));
            next.readable_index = cx.applied.index;
            next.first = log.first_offset(cx);
            if cx.is_compacted() {
                next.base = Arc::clone(&cx.state.keep.compaction.base);
            }
        }
        if is_tick || !next.current {
            let knows_commit = cx.raft.knows_commit() || cx.raft.committed() > self.initial_commit;
            next.current |=
                knows_commit && !cx.applied.lacks_state && cx.applied.index > LogIndex::ZERO && cx.is_applied();
        }
        if is_tick {
            // A former member's copy of the log receives no new entries. So serve reads from that copy only if the
            // leader is unreachable.
            let is_outside = cx.outside_view(host).is_some() && cx.reachable_leader(host).is_some();
            next.log_id = cx.log_id.or(cx.outside_view(host).map(|view| view.log_id));
            next.has_log = (cx.in_raft(host) || cx.applied.index > LogIndex::ZERO && !is_outside)
                && !log.divergence.is_outvoted()
                && !cx.applied.lacks_state
                && !log.lacks_base(cx)
                && !cx.is_outside_shard;
            next.record_bytes_max = cx.record_bytes_max;
            next.stopping = host.lifecycle.is_leaving || host.lifecycle.is_stopping;
            next.is_short = cx.disk.is_low();
            next.is_second_log = host.lifecycle.has_second_log;
            next.drained = host.lifecycle.is_drained || cx.is_outside_shard || next.is_second_log;
            next.replicas = replicas(host, cx).into();
            next.lost = log.repair.lost();
        }
        // Building the gate takes time linear in the number of members.
        let inputs = (host.members.version(), now.mono.0 / 1_000_000);
        if is_tick
            && cx.shard.is_none()
            && (self.gate_inputs.replace(inputs) != Some(inputs) || !host.members.is_sparse())
        {
            let name_hold =
                |holder| name_reservation(host, now, holder).map(|left| NameReservation { holder, remaining: left });
            let own = (host.options.name.clone(), host.me);
            let is_needed = |node| cx.is_in_configuration(node);
            // An expired view may be from before a restore, which can lower the level.
            let level = cx.view.as_ref().filter(|_| cx.view_received_at.is_some()).and_then(|view| view.level);
            let lineage = (lineage.cloned(), namesakes(host, cx, now), host.is_light, level);
            next.gate = Gate::build(own, &cx.boots, &cx.state.registry, name_hold, is_needed, lineage);
        }
        // Stream policies hide some records from readers. Recompute the filter for those records as soon as this node
        // has caught up, because readers start at that moment. With the old filter, they would see records that were
        // hidden after the node's last checkpoint.
        let became_current = next.current && !self.last.current;
        // A restarted node has not watched the clocks, so its filter counts their step as age until that is reported.
        let stepped_us = cx.state.keep.timeline.stepped_us();
        let is_outdated = std::mem::replace(&mut self.stepped_us, stepped_us) != stepped_us || became_current;
        if is_tick || is_outdated {
            let second = now.wall.0 / 1_000_000;
            let (last, hidden) = &*self.last.hidden;
            if (*last != second || is_outdated) && !(cx.state.keep.streams().is_empty() && hidden.is_empty()) {
                next.hidden = Arc::new((second, Hidden::at(&cx.state, cx.stream_time(host, now), cx.lease_clock.us())));
            }
        }
        (has_moved || next != *self.last).then_some(next)
    }

    pub(crate) fn publish(&mut self, cx: &mut Context, next: Published) {
        self.last = Arc::new(next);
        cx.emit(Output::Published(cx.log_ref(), Arc::clone(&self.last)));
    }
}

fn namesakes(host: &Host, cx: &Context, now: Now) -> Namesakes {
    let silent = cx.state.registry.nodes().filter(|it| name_reservation(host, now, it.node) != Some(None));
    let holders = silent.filter(|it| keeps_name(host, cx, now, it.node)).map(|it| (it.name.clone(), it.node));
    Namesakes { known: cx.applicants.namesakes().collect(), holders: holders.collect() }
}

/// Returns how long the name of the node `holder` stays reserved for it:
///
/// - `Some(None)` while the node is alive.
/// - `Some(Some(time))`, with the remaining time, while the node is unreachable.
/// - `None` if the name is not reserved.
///
/// The time is in whole seconds, so that the published state does not change on every tick.
fn name_reservation(host: &Host, now: Now, holder: NodeId) -> Option<Option<Duration>> {
    if holder == host.me || host.members.is_alive(holder) {
        return Some(None);
    }
    let silent = now.mono.since(host.peers.last_up(holder, now.mono)?);
    let left = host.options.name_hold.checked_sub(silent).filter(|left| !left.is_zero())?;
    Some((!silent.is_zero()).then(|| Duration::from_secs(left.as_secs())))
}

/// Returns the addresses of the members from which an agent without a copy of the log can read. The leader comes first.
/// Members that are drained or not alive are omitted, unless that would leave the list empty.
fn replicas(host: &Host, cx: &Context) -> Vec<SocketAddr> {
    let (voters, learners) = cx.group(host);
    let leader = cx.followed_leader(host);
    let rest = voters.iter().chain(&learners).copied().filter(|n| Some(*n) != leader);
    let nodes: Vec<NodeId> = leader.into_iter().chain(rest).filter(|n| *n != host.me).collect();
    let serves = |n: &NodeId| {
        let is_alive = host.members.member(*n).is_some_and(|m| m.state == State::Alive);
        is_alive && !cx.is_draining(host, *n)
    };
    let serving: Vec<NodeId> = nodes.iter().copied().filter(serves).collect();
    let chosen = if serving.is_empty() { nodes } else { serving };
    chosen.into_iter().filter_map(|n| host.addr_of(n)).collect()
}
