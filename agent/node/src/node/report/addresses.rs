//! Finds members that advertise the same address.

use crate::node::host::{Host, MemberId};
use quorate_raft::Mono;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

/// How long a peer must be connected before its address counts. Until then, it may still choose another by itself.
const SETTLE_TIME: Duration = Duration::from_secs(15);

/// Returns each address that several members advertise, with their names. Only this agent and its connected peers count,
/// because other members may be dead or fabricated. The leader is connected to all.
pub(super) fn shared(host: &Host, now: Mono) -> impl Iterator<Item = (SocketAddr, BTreeSet<String>)> {
    let nodes = host.peers.up_for(SETTLE_TIME, now).chain([host.me]);
    let mut names: BTreeMap<SocketAddr, BTreeSet<String>> = BTreeMap::new();
    for member in nodes.filter_map(|node| host.members.member(node)) {
        // Gossip may still list this agent at the address with which it started.
        let addr = if member.id() == host.me { host.options.advertise } else { member.addr };
        // Members with one address cannot reach each other, and are suspected again and again.
        if member.state.is_present() && !addr.ip().is_unspecified() && !addr.ip().is_loopback() {
            names.entry(addr).or_default().insert(quorate_protocol::limits::printable(&member.name));
        }
    }
    names.into_iter().filter(|(_, names)| names.len() > 1)
}
