//! Chooses the address that an agent advertises if it listens on all addresses and has no `--advertise`.
//!
//! The agent uses the address at which a peer sees it, which is also correct behind NAT. If that address belongs to a proxy
//! or to another member, it uses the address of its own machine.

use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::{Level, Peer};
use quorate_membership::{Input, State};
use quorate_protocol::limits::printable;
use quorate_raft::{Mono, Now};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The delay before an observed address is compared with those of the other members. By then, gossip has listed them, and
/// suspects a dead predecessor at that address. There is no later check, so no member can displace an established one.
const VERIFY_DELAY: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct OwnAddress {
    /// Whether all join addresses refer to this machine.
    is_local: bool,
    /// Whether the advertised address was chosen here, and may therefore be replaced.
    is_learned: bool,
    verify_at: Option<Mono>,
}

impl OwnAddress {
    pub(super) fn new(is_local: bool) -> Self {
        Self { is_local, ..Self::default() }
    }

    /// Adopts the address at which `peer` sees this agent, if that is better than the current one.
    pub(super) fn peer_up(&mut self, host: &mut Host, cx: &mut Context, now: Now, peer: &Peer) {
        let (current, name) = (host.options.advertise.ip().to_canonical(), printable(&peer.name));
        let Some(observed) = peer.observed.map(|addr| addr.ip().to_canonical()) else {
            if current.is_unspecified() || self.is_learned && current.is_loopback() {
                self.use_local(host, cx, now, &format!("{name} is connected through a proxy"));
            }
            return;
        };
        let is_better = if observed.is_loopback() {
            // A peer on the same machine observes a loopback address, which is useless to other machines.
            current.is_unspecified() && self.is_local
        } else {
            // A non-loopback address replaces a wildcard address. It also replaces an address learned earlier, in two
            // cases: the earlier address is loopback, or no peer observes it any more. The second case means that the
            // machine's address has changed.
            let is_seen = |peer: &Peer| peer.observed.is_some_and(|addr| addr.ip().to_canonical() == current);
            let is_gone = current.is_loopback() || !host.peers.up().any(is_seen);
            current.is_unspecified() || (self.is_learned && is_gone)
        };
        if is_better && !observed.is_unspecified() && observed != current {
            self.advertise(host, cx, now, observed, &format!("the address that {name} sees"));
            self.verify_at = (!observed.is_loopback()).then(|| now.mono.after(VERIFY_DELAY));
        }
    }

    /// Replaces a recently adopted address if another member advertises it too.
    pub(super) fn tick(&mut self, host: &mut Host, cx: &mut Context, now: Now) {
        if self.verify_at.take_if(|at| now.mono >= *at).is_none() {
            return;
        }
        let addr = host.options.advertise;
        let owner = host.members.members().find(|m| m.addr == addr && m.state.is_present() && m.node != host.me.get());
        match owner.map(|owner| (owner.state, printable(&owner.name))) {
            Some((State::Alive, name)) => self.use_local(host, cx, now, &format!("{name} advertises {addr}")),
            // A suspect is either dead, or unreachable because of the shared address. It soon fails or refutes.
            Some(_) => self.verify_at = Some(now.mono),
            None => {}
        }
    }

    fn use_local(&mut self, host: &mut Host, cx: &mut Context, now: Now, why: &str) {
        if let Some(ip) = host.local_address.filter(|ip| !ip.is_loopback() && *ip != host.options.advertise.ip()) {
            let source = format!("an address of this machine, because {why}; --advertise sets another");
            self.advertise(host, cx, now, ip, &source);
        }
    }

    fn advertise(&mut self, host: &mut Host, cx: &mut Context, now: Now, ip: IpAddr, source: &str) {
        let addr = SocketAddr::new(ip, host.options.advertise.port());
        (host.options.advertise, self.is_learned) = (addr, true);
        host.gossip(now, Input::SetAddr(addr));
        cx.note(Level::Info, format!("advertising {addr}, {source}"));
    }
}
