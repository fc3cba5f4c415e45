//! Records agents that had a valid certificate but were rejected, so that operators can see them.
//!
//! `admission` or the transport decides the rejection itself. Only the transport can detect that two connections use
//! the same node key.

use crate::node::context::Context;
use crate::node::denied::Denied;
use crate::node::host::Host;
use crate::node::io::Level;
use quorate_protocol::diagnosis::without_wipe_advice;
use quorate_raft::{Mono, NodeId, Now};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

/// How long a rejected peer is listed after its last attempt. This is three times the maximum backoff for a join
/// address.
const LISTED_FOR: Duration = Duration::from_secs(15);
/// Maximum number of rejected peers that are tracked. The least recently seen one is evicted.
const REJECTED_PEERS_MAX: usize = 32;
/// Minimum interval between two log lines about the same rejection of the same peer.
const LOG_REPEAT_INTERVAL: Duration = Duration::from_mins(5);

#[derive(Debug)]
struct RejectedPeer {
    addr: SocketAddr,
    why: String,
    at: Mono,
    logged_at: Mono,
}

/// A rejected peer as reported to callers: node id, name, address, reason and time since the last attempt.
pub(crate) type RejectionSummary<'a> = (NodeId, String, SocketAddr, &'a str, Duration);

/// The recently rejected peers, by node id and name.
#[derive(Debug, Default)]
pub(crate) struct RejectedPeers(BTreeMap<(NodeId, String), RejectedPeer>);

impl RejectedPeers {
    fn evict(&mut self, now: Mono) {
        self.0.retain(|_, rejected| {
            now.since(rejected.logged_at) < LOG_REPEAT_INTERVAL || now.since(rejected.at) < LISTED_FOR
        });
        while self.0.len() >= REJECTED_PEERS_MAX {
            let oldest = self.0.iter().min_by_key(|(_, rejected)| rejected.at).map(|(key, _)| key.clone());
            oldest.and_then(|key| self.0.remove(&key));
        }
    }
}

impl RejectedPeers {
    /// Records and logs the rejection of an agent that proved its certificate and node key.
    pub(crate) fn record_rejection(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        (node, name): (NodeId, String),
        addr: SocketAddr,
        why: String,
    ) {
        let holder = cx.state.registry.holder(&name).filter(|_| Denied::word_of(&why) == Some("name_held"));
        let why = match holder.and_then(|holder| host.last_addr_of(holder.node)) {
            Some(held_at) => format!("{why} (the holder is at {held_at})"),
            None => why,
        };
        let key = (node, name);
        let is_recently_logged =
            |old: &RejectedPeer| old.why == why && now.mono.since(old.logged_at) < LOG_REPEAT_INTERVAL;
        let logged_at = self.0.remove(&key).filter(is_recently_logged).map_or(now.mono, |old| old.logged_at);
        if logged_at == now.mono {
            let peer = describe_peer(host, cx, &key, addr, &why);
            cx.note(Level::Warn, format!("{peer} was refused: {}", without_wipe_advice(&why)));
        }
        self.evict(now.mono);
        self.0.insert(key, RejectedPeer { addr, why, at: now.mono, logged_at });
    }

    /// Clears the earlier rejections of a peer that has been admitted. The rejections stay cleared even if the peer
    /// disconnects again.
    pub(crate) fn admitted(&mut self, node: NodeId, addr: SocketAddr) {
        self.0.retain(|(known, _), rejected| *known != node || rejected.addr != addr);
    }

    /// Returns the rejected peers that are still retrying. Skips addresses at which another agent has since been
    /// admitted, because the rejected node is no longer there.
    pub(crate) fn recent<'a>(&'a self, host: &'a Host, now: Now) -> impl Iterator<Item = RejectionSummary<'a>> {
        let is_admitted = |addr: SocketAddr| host.peers.up().any(|peer| host.addr_of(peer.node) == Some(addr));
        let summarize = move |((node, name), s): (&(NodeId, String), &'a RejectedPeer)| {
            (*node, name.clone(), s.addr, s.why.as_str(), now.mono.since(s.at))
        };
        let all = self.0.iter().map(summarize);
        all.filter(move |(.., addr, _, ago)| *ago < LISTED_FOR && !is_admitted(*addr))
    }

    /// Returns the machine-readable rejection reason, such as `name_held`, and an operator-facing description for each
    /// recently rejected peer.
    pub(crate) fn problems(&self, host: &Host, cx: &Context, now: Now) -> Vec<(Option<&'static str>, String)> {
        let problem = |(node, name, addr, why, _): RejectionSummary<'_>| {
            let peer = describe_peer(host, cx, &(node, name), addr, why);
            (Denied::word_of(why), format!("{peer} is not admitted: {}", without_wipe_advice(why)))
        };
        self.recent(host, now).map(problem).collect()
    }
}

fn describe_peer(host: &Host, cx: &Context, (node, name): &(NodeId, String), addr: SocketAddr, why: &str) -> String {
    let name = quorate_protocol::limits::printable(name);
    let is_known = *node == host.me || cx.state.registry.node(*node).is_some() || host.peers.is_up(*node);
    let which = if is_known && Denied::word_of(why) != Some("level") { "a second agent" } else { "an agent" };
    format!("{which} {name} at {addr} (node {node})")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id_for_tests::node_id;

    #[test]
    fn rejected_peer_list_is_bounded_and_evicts_oldest() {
        let mut rejected_peers = RejectedPeers::default();
        let addr = SocketAddr::from(([127, 0, 0, 1], 1));
        for node in 1..=1_000 {
            let at = Mono(node);
            rejected_peers.evict(at);
            rejected_peers
                .0
                .insert((node_id(node), "x".into()), RejectedPeer { addr, why: "why".into(), at, logged_at: at });
        }
        assert_eq!(rejected_peers.0.len(), REJECTED_PEERS_MAX);
        assert!(
            rejected_peers.0.contains_key(&(node_id(1_000), "x".into()))
                && !rejected_peers.0.contains_key(&(node_id(1), "x".into()))
        );
    }
}
