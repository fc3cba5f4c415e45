//! Chooses the address that an agent advertises, and replaces it when the machine or its name gets another one.
//!
//! An agent that listens on all addresses and has no `--advertise` uses the address at which a peer sees it, which is also
//! correct behind NAT. If that address belongs to a proxy or to another member, it uses the address of its own machine.

use super::advertised_name::AdvertisedName;
use crate::node::context::Context;
use crate::node::host::{Host, MemberId};
use crate::node::io::{Level, Output, Peer};
use quorate_membership::{Input, State};
use quorate_protocol::limits::printable;
use quorate_raft::{Mono, Now};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The delay before an observed address is compared with those of the other members. By then, gossip has listed them, and
/// suspects a dead predecessor at that address. There is no later check, so no member can displace an established one.
const VERIFY_DELAY: Duration = Duration::from_secs(10);
/// How long an agent whose address has vanished waits for it to return, or for a peer to see another, before it guesses.
const GUESS_DELAY: Duration = Duration::from_secs(10);
/// How long a connection may still report an address that this machine has lost: twice the transport's idle timeout.
const VANISHED_FOR: Duration = Duration::from_mins(1);

#[derive(Debug, Default)]
pub(super) struct OwnAddress {
    /// Whether all join addresses refer to this machine.
    is_local: bool,
    /// Whether the advertised address was chosen here, and may therefore be replaced.
    is_learned: bool,
    verify_at: Option<Mono>,
    /// The addresses of this machine, as in [`AddressInput::Machine`](crate::node::address_io::AddressInput::Machine).
    stable: Vec<IpAddr>,
    transient: Vec<IpAddr>,
    /// The addresses that this machine has lost recently, and when.
    vanished: Vec<(IpAddr, Mono)>,
    /// When the advertised address stopped being a stable address of this machine.
    lost_at: Option<Mono>,
    /// Whether the advertised address has replaced a lost one, and no peer has seen it yet.
    is_guess: bool,
    name: AdvertisedName,
}

impl OwnAddress {
    pub(super) fn new(is_local: bool) -> Self {
        Self { is_local, ..Self::default() }
    }

    /// Adopts the address at which `peer` sees this agent, if that is better than the current one.
    pub(super) fn peer_up(&mut self, host: &mut Host, cx: &mut Context, now: Now, peer: &Peer) {
        let (current, name) = (host.options.advertise.ip().to_canonical(), printable(&peer.name));
        let Some(observed) = peer.observed.map(|addr| addr.ip().to_canonical()) else {
            if current.is_unspecified() || self.is_learned && (current.is_loopback() || self.lost_at.is_some()) {
                self.use_local(host, cx, now, &format!("{name} is connected through a proxy"));
            }
            return;
        };
        let is_better = if observed.is_loopback() {
            // A peer on the same machine observes a loopback address, which is useless to other machines.
            current.is_unspecified() && self.is_local
        } else if self.is_obsolete(observed, now) {
            if current.is_unspecified() || self.is_learned && current.is_loopback() {
                self.guess(host, cx, now, observed);
            }
            false
        } else {
            // A non-loopback address replaces a wildcard address. It also replaces an address learned earlier, in two
            // cases: the earlier address is loopback, or no peer observes it any more. The second case means that the
            // machine's address has changed.
            let is_seen = |peer: &Peer| peer.observed.is_some_and(|addr| addr.ip().to_canonical() == current);
            let is_gone = current.is_loopback() || self.lost_at.is_some() || !host.peers.up().any(is_seen);
            current.is_unspecified() || (self.is_learned && is_gone)
        };
        if is_better && !observed.is_unspecified() && observed != current {
            self.advertise(host, cx, now, observed, &format!("the address that {name} sees"));
            self.verify_at = (!observed.is_loopback()).then(|| now.mono.after(VERIFY_DELAY));
        }
    }

    /// Handles a new list of this machine's addresses.
    pub(super) fn machine_changed(
        &mut self,
        host: &mut Host,
        cx: &mut Context,
        now: Now,
        stable: Vec<IpAddr>,
        transient: Vec<IpAddr>,
    ) {
        let current = host.options.advertise.ip().to_canonical();
        // An address behind NAT was never one of this machine's.
        let was_own = self.stable.contains(&current) || transient.contains(&current);
        let lost_at = self.lost_at.or(was_own.then_some(now.mono));
        self.lost_at = lost_at.filter(|_| !stable.contains(&current));
        if current.is_unspecified() || self.is_learned {
            host.local_address = stable.first().copied().or(host.local_address);
        }
        self.vanished.extend(self.stable.iter().chain(&self.transient).map(|ip| (*ip, now.mono)));
        self.vanished.retain(|(ip, at)| now.mono.since(*at) < VANISHED_FOR && !stable.contains(ip));
        self.stable = stable;
        self.transient = transient;
        self.replace_lost(host, cx, now);
    }

    /// Handles a lookup of the host name of `--advertise`.
    pub(super) fn resolved(&mut self, host: &mut Host, cx: &mut Context, now: Now, found: &[SocketAddr]) {
        if let Some(addr) = self.name.successor(host.options.advertise, found, &self.stable, self.lost_at.is_some()) {
            cx.emit(Output::Advertise(addr));
            self.publish(host, cx, now, addr, "the new address of the name in --advertise");
        }
    }

    pub(super) fn tick(&mut self, host: &mut Host, cx: &mut Context, now: Now) {
        self.replace_lost(host, cx, now);
        self.follow_nat(host, cx, now);
        self.verify(host, cx, now);
    }

    /// Returns whether `ip` is an address of this machine that will vanish or has just done so.
    fn is_obsolete(&self, ip: IpAddr, now: Now) -> bool {
        let has_vanished = |(it, at): &(IpAddr, Mono)| *it == ip && now.mono.since(*at) < VANISHED_FOR;
        self.transient.contains(&ip) || self.vanished.iter().any(has_vanished)
    }

    /// Replaces one address of a NAT by another once the last connection that has seen it has timed out.
    fn follow_nat(&mut self, host: &mut Host, cx: &mut Context, now: Now) {
        let is_foreign = |ip: IpAddr| !ip.is_loopback() && !self.stable.contains(&ip) && host.local_address != Some(ip);
        let observed = |peer: &Peer| peer.observed.map(|addr| addr.ip().to_canonical());
        let current = host.options.advertise.ip();
        if !self.is_learned || !is_foreign(current) || host.peers.up().any(|peer| observed(peer) == Some(current)) {
            return;
        }
        let witness = host.peers.up().find(|peer| observed(peer).is_some_and(is_foreign)).cloned();
        if let Some(peer) = witness {
            self.peer_up(host, cx, now, &peer);
        }
    }

    /// Replaces a lost or guessed address by one of this machine that a peer sees. Without one, guesses after a delay.
    fn replace_lost(&mut self, host: &mut Host, cx: &mut Context, now: Now) {
        if !self.is_learned || self.lost_at.is_none() && !self.is_guess {
            return;
        }
        let current = host.options.advertise.ip();
        let observed = host.peers.up().filter_map(|peer| Some((peer.observed?.ip().to_canonical(), &peer.name)));
        match observed.filter(|(ip, _)| self.stable.contains(ip)).min_by_key(|(ip, _)| *ip != current) {
            Some((ip, _)) if ip == current => self.is_guess = false,
            Some((ip, name)) => {
                let source = format!("the address that {} sees", printable(name));
                self.advertise(host, cx, now, ip, &source);
            }
            None if self.lost_at.is_some_and(|at| now.mono.since(at) >= GUESS_DELAY) => {
                self.guess(host, cx, now, current)
            }
            None => {}
        }
    }

    /// Advertises the address of this machine that is nearest to `unusable`, and so most likely in the same network.
    fn guess(&mut self, host: &mut Host, cx: &mut Context, now: Now, unusable: IpAddr) {
        let distance = |ip: &IpAddr| match (*ip, unusable) {
            (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).checked_ilog2(),
            (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).checked_ilog2(),
            _ => Some(u32::MAX),
        };
        if let Some(ip) = self.stable.iter().copied().min_by_key(distance) {
            let source = format!("an address of this machine, because {unusable} is gone, temporary or deprecated");
            self.advertise(host, cx, now, ip, &source);
            self.is_guess = true;
        }
    }

    /// Replaces a recently adopted address if another member advertises it too.
    fn verify(&mut self, host: &mut Host, cx: &mut Context, now: Now) {
        if self.verify_at.take_if(|at| now.mono >= *at).is_none() {
            return;
        }
        let addr = host.options.advertise;
        let owner = host.members.members().find(|m| m.addr == addr && m.state.is_present() && m.id() != host.me);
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
        self.is_learned = true;
        self.publish(host, cx, now, SocketAddr::new(ip, host.options.advertise.port()), source);
    }

    fn publish(&mut self, host: &mut Host, cx: &mut Context, now: Now, addr: SocketAddr, source: &str) {
        host.options.advertise = addr;
        self.lost_at = None;
        self.is_guess = false;
        host.gossip(now, Input::SetAddr(addr));
        cx.note(Level::Info, format!("advertising {addr}, {source}"));
    }
}
