//! Determines which join addresses do not respond. Before an agent bootstraps a log, it must know whether another agent
//! could be running at one of those addresses.

use super::{SeedAddress, Seeds};
use quorate_raft::{NodeId, mutant};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// An address, or an unresolved host name, at which no agent has responded.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Unanswered {
    /// A human-readable description.
    pub(crate) text: String,
    pub(crate) addr: Option<SocketAddr>,
    /// The id of the node that last responded at the address, and the id of the node that was seen there before this
    /// agent restarted.
    pub(crate) nodes: [Option<NodeId>; 2],
    /// Whether an attempt to connect has ended, and none was refused. An unresolved name is not silent, because it may
    /// have any number of machines.
    pub(crate) is_silent: bool,
}

/// This agent and its connected peers. A join address that leads to one of them counts as answered.
pub(crate) struct PresentAgents<'a> {
    pub(crate) me: NodeId,
    pub(crate) name: &'a str,
    /// The address at which others reach this agent.
    pub(crate) own: SocketAddr,
    /// The name and address of each connected agent, by node id.
    pub(crate) peers: BTreeMap<NodeId, (&'a str, SocketAddr)>,
    /// The total number of agents expected for the bootstrap.
    pub(crate) expect: usize,
}

impl PresentAgents<'_> {
    fn contains(&self, node: NodeId) -> bool {
        node == self.me || self.peers.contains_key(&node)
    }

    fn contains_name(&self, name: &str) -> bool {
        name == self.name || self.peers.values().any(|(peer_name, _)| *peer_name == name)
    }

    /// Returns the id of this agent or of the connected peer that has `addr`.
    fn at(&self, addr: SocketAddr) -> Option<NodeId> {
        let addr = without_scope(addr);
        // Treat a loopback address with this agent's port as this agent. Many systems map their own host name to
        // loopback. An agent that is bound to another address would never respond at the loopback address.
        let is_own_name = addr.ip().is_loopback() && !self.own.ip().is_loopback() && addr.port() == self.own.port();
        if addr == without_scope(self.own) || is_own_name {
            return Some(self.me);
        }
        self.peers.iter().find(|(_, (_, at))| without_scope(*at) == addr).map(|(node, _)| *node)
    }
}

/// Strips the scope id of a link-local address, which is only meaningful on the local machine.
fn without_scope(addr: SocketAddr) -> SocketAddr {
    SocketAddr::new(addr.ip().to_canonical(), addr.port())
}

impl Seeds {
    /// Returns the join addresses at which an unresponsive agent might be running.
    ///
    /// A host name may resolve to both an IPv4 and an IPv6 address of the same machine. The number of machines behind a
    /// name is therefore taken to be its number of IPv4 or of IPv6 addresses, whichever is larger. The name counts as
    /// answered once that many agents have responded.
    ///
    /// If there are at least as many configured join addresses as expected agents, each name is taken to represent one
    /// agent. One response per name then suffices. This shortcut does not apply to a name at which two different agents
    /// respond.
    pub(crate) fn unanswered(&self, present: &PresentAgents<'_>) -> Vec<Unanswered> {
        let configured = self.names.len() + self.addresses.values().filter(|entry| entry.is_configured).count();
        let mut silent = Vec::new();
        for (name, state) in &self.names {
            if state.addrs.is_empty() {
                let why = state.retry.why().unwrap_or("not tried yet");
                let text = format!("{name} has not answered ({})", quorate_protocol::limits::printable(why));
                silent.push(Unanswered { text, addr: None, nodes: [None; 2], is_silent: false });
                continue;
            }
            silent.extend(state.missing_targets.iter().map(|why| {
                let text = format!("{name} has resolved only in part ({})", quorate_protocol::limits::printable(why));
                Unanswered { text, addr: None, nodes: [None; 2], is_silent: false }
            }));
            let responder = |addr: &SocketAddr| {
                let node = self.addresses.get(addr).and_then(|entry| entry.node).filter(|node| present.contains(*node));
                node.or_else(|| present.at(*addr))
            };
            let addrs: Vec<SocketAddr> = state.addrs.iter().copied().filter(|addr| !self.is_waiting(*addr)).collect();
            let answering: BTreeSet<NodeId> = addrs.iter().filter_map(responder).collect();
            let ipv4_count = addrs.iter().filter(|addr| addr.is_ipv4()).count();
            let machines = ipv4_count.max(addrs.len() - ipv4_count);
            let is_one_agent = configured >= present.expect && answering.len() == 1;
            if answering.len() < machines && !is_one_agent {
                silent.extend(addrs.iter().filter(|addr| responder(addr).is_none()).map(|addr| self.silent(*addr)));
            }
        }
        let is_named = |addr: &SocketAddr| self.names.values().any(|name| name.addrs.contains(addr));
        let own = |(addr, entry): &(&SocketAddr, &SeedAddress)| {
            entry.is_configured || (entry.last_seen.is_some() && !is_named(addr))
        };
        for (addr, entry) in self.addresses.iter().filter(own) {
            let answers = entry.node.is_some_and(|node| present.contains(node)) || present.at(*addr).is_some();
            // An agent that has moved to a new address is not missing at its old one.
            let is_back = |(node, name): &(NodeId, String)| present.contains(*node) || present.contains_name(name);
            let has_moved = !entry.is_configured && entry.last_seen.as_ref().is_some_and(is_back);
            if !answers && !has_moved && !self.is_waiting(*addr) {
                silent.push(self.silent(*addr));
            }
        }
        // Two names may resolve to the same machine, so remove duplicates.
        let mut seen = BTreeSet::new();
        silent.retain(|entry| seen.insert(entry.text.clone()));
        silent
    }

    fn is_waiting(&self, addr: SocketAddr) -> bool {
        self.addresses.get(&addr).is_some_and(|entry| entry.is_waiting) && !mutant!(WaitingAgentIsSilent)
    }

    fn silent(&self, addr: SocketAddr) -> Unanswered {
        let entry = self.addresses.get(&addr);
        let why = entry.and_then(|entry| entry.retry.why()).unwrap_or("not tried yet");
        let text = format!("{} has not answered ({})", self.label(addr), quorate_protocol::limits::printable(why));
        let of = entry.and_then(|entry| Some(entry.last_seen.as_ref()?.0));
        let is_silent = entry.is_some_and(|entry| entry.retry.why().is_some() && entry.refusal.is_none());
        Unanswered { text, addr: Some(addr), nodes: [entry.and_then(|entry| entry.node), of], is_silent }
    }
}
