//! Member health observation. Every agent tracks the other members and reports unreachable ones to its leader.

use crate::node::context::Context;
use crate::node::group::Group;
use crate::node::host::Host;
use crate::node::io::Class;
use crate::node::message::{MISSED_MAX, PeerMessage};
use quorate_membership::State;
use quorate_raft::{Mono, NodeId, Now};
use std::collections::BTreeSet;
use std::time::Duration;

/// The interval at which a member reports unreachable members to the leader.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// Feeds observations of the members into the member health tracker (`host.liveness`), and reports unreachable members
/// to the leader.
#[derive(Debug, Default)]
pub(super) struct Observer {
    next_report_at: Mono,
}

impl Observer {
    /// Updates the member health tracker, and reports unreachable members to the leader if a report is due.
    pub(super) fn tick(&mut self, host: &mut Host, cx: &mut Context, now: Now) {
        let (gone, gone_agents, unresponsive) = {
            let group = Group::new(host, cx, now);
            let members = cx.raft.configuration().members().into_iter().filter(|n| *n != host.me);
            let gone: BTreeSet<NodeId> = members.filter(|n| is_gone(&group, *n)).collect();
            // Agents outside the group may hold replicas of shards, or be expected to take some.
            let agents = cx.state.catalog.is_enabled().then(|| group.storing_agents()).into_iter().flatten();
            // The holders in a restored catalog are not registered until they rejoin.
            let agents = agents.chain(cx.state.catalog.content().holders.keys().copied());
            let agents = agents.filter(|n| *n != host.me && is_gone(&group, *n));
            let gone_agents: BTreeSet<NodeId> = agents.chain(gone.iter().copied()).collect();
            (gone, gone_agents, unresponsive(&group))
        };
        let has_contact = has_contact(host, cx);
        host.liveness.tick(now.mono);
        host.liveness.observe_self(now.mono, has_contact, host.members.renewals());
        host.liveness.count_own_flaps(cx.settings(host).flap_window(), &host.peers);
        unresponsive.into_iter().for_each(|node| host.liveness.mark_unresponsive(node));
        host.liveness.down(&gone_agents);
        self.report_to_leader(host, cx, now, &gone);
    }

    fn report_to_leader(&mut self, host: &Host, cx: &mut Context, now: Now, gone: &BTreeSet<NodeId>) {
        let leader = cx.raft.leader().filter(|leader| *leader != host.me && cx.in_raft(host));
        let (Some(leader), Some(seed)) = (leader, cx.log_seed()) else { return };
        if gone.is_empty() || !host.peers.is_up(leader) || now.mono < self.next_report_at {
            return;
        }
        self.next_report_at = now.mono.after(REPORT_INTERVAL);
        let nodes = gone.iter().take(MISSED_MAX).copied().collect();
        cx.send(leader, Class::Peer, PeerMessage::Missed { seed, nodes });
    }
}

/// Returns whether this agent is in contact with the cluster: it has a leader, and its gossip reaches most voters.
fn has_contact(host: &Host, cx: &Context) -> bool {
    let (voters, _) = cx.group(host);
    let is_alive = |voter: &&NodeId| **voter == host.me || host.members.state_of(**voter) == Some(State::Alive);
    cx.leader(host).is_some() && voters.iter().filter(is_alive).count() > voters.len() / 2
}

/// Returns whether `node` counts as gone. All of the following must hold:
///
/// - Gossip lists the node as failed, or does not know it.
/// - The node is not connected.
/// - If this agent is the leader, the node has not responded for an election timeout.
fn is_gone(group: &Group<'_>, node: NodeId) -> bool {
    let has_failed = group.host.members.state_of(node).is_none_or(|state| state == State::Failed);
    let answers = group.raft.is_leader() && group.is_healthy(node);
    has_failed && !group.host.peers.is_up(node) && !answers
}

/// Returns the members that do not respond to this leader. They count as unstable even if gossip lists them as alive.
/// Right after an election the list is empty, because the leader cannot know yet which members respond.
fn unresponsive(group: &Group<'_>) -> Vec<NodeId> {
    let window = group.host.options.raft.election_timeout_max;
    let is_established = group.leading.since.is_some_and(|(_, at)| group.now.mono.since(at) > window * 2);
    if !group.raft.is_leader() || !is_established {
        return Vec::new();
    }
    group.status().peers.keys().copied().filter(|node| !group.is_healthy(*node)).collect()
}

/// Records that group member `by` reports `nodes` as unreachable. Reports from non-members or other logs are ignored.
pub(crate) fn on_unreachable_report(host: &mut Host, cx: &mut Context, by: NodeId, seed: u64, nodes: &[NodeId]) {
    if cx.raft.configuration().is_member(by) && cx.log_seed() == Some(seed) {
        nodes.iter().filter(|node| **node != by).for_each(|node| host.liveness.record_down_report(*node, by));
    }
}
