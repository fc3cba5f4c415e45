//! Decides whether the announcements of an agent still apply, and at which address its services are published.

use crate::node::broadcast_message::ProcessRun;
use crate::node::context::Context;
use crate::node::host::{Host, MemberId};
use quorate_membership::{Member, State};
use quorate_raft::NodeId;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Returns the IP address to publish for a member's services. A peer on the same machine may be connected over
/// loopback, but other machines cannot use a loopback address.
pub(super) fn published_ip(host: &Host, member: &Member) -> IpAddr {
    let (connected, advertised) = (host.member_addr(member).ip().to_canonical(), member.addr.ip().to_canonical());
    let fallback = host.local_address.filter(|_| member.id() == host.me);
    let public = if advertised.is_unspecified() || advertised.is_loopback() { fallback } else { Some(advertised) };
    public.filter(|public| connected.is_loopback() && !public.is_loopback()).unwrap_or(connected)
}

/// Returns the name and id of each running agent: the connected ones in a mesh, and otherwise those that gossip lists.
pub(super) fn names_in_use(host: &Host) -> BTreeSet<(String, NodeId)> {
    if !host.members.is_sparse() {
        return host.peers.up().map(|peer| (peer.name.clone(), peer.node)).collect();
    }
    host.members.members().filter(|it| it.state == State::Alive).map(|it| (it.name.to_string(), it.id())).collect()
}

/// Returns whether another node (data directory) has taken over the member name of `node`. An agent outside the Raft
/// group has no member registry, or one from its time in the group, so it checks the `names` in use instead.
pub(super) fn is_superseded(
    host: &Host,
    cx: &Context,
    names: &BTreeSet<(String, NodeId)>,
    node: NodeId,
    name: &str,
) -> bool {
    let users = || names.range((name.to_owned(), NodeId::MIN)..=(name.to_owned(), NodeId::MAX));
    let is_name_taken = || users().all(|(_, user)| *user != node) && users().next().is_some();
    match cx.state.registry.holder(name).filter(|_| cx.in_raft(host)) {
        _ if name == host.options.name && node != host.me => true,
        Some(holder) => holder.node != node,
        None => node != host.me && is_name_taken(),
    }
}

/// Returns whether `node` has restarted since the process that `run` identifies. `run` is that process's boot epoch
/// (start count) and random boot id.
pub(super) fn has_restarted_since(host: &Host, cx: &Context, node: NodeId, run: ProcessRun) -> bool {
    // Exclude this agent itself. Any entry for this agent in `cx.boots` describes an earlier start, not the running
    // process.
    let by_connection = cx.boots.of(node).is_some_and(|known| run.0 < known.0 || (run.0 == known.0 && run != known));
    // Most members of a large cluster never connect to this agent.
    let by_gossip = host.members.is_sparse() && host.members.member(node).is_some_and(|it| run.0 < it.epoch);
    node != host.me && (by_connection || by_gossip && !quorate_raft::mutant!(RestartSeenOnlyByConnection))
}
