//! Handles connections to peers being established and lost.
//!
//! The caller's handshake has already authenticated the peer.

use crate::compact_addr::is_dialable;
use crate::entry::Contact;
use crate::identity::Identity;
use crate::in_flight::Stage;
use crate::io::Output;
use crate::member::{is_name, is_version};
use crate::membership::Membership;
use crate::roster::MANY_UNVERIFIED;
use rand::RngExt;

/// The cluster size, in live members, up to which every new connection triggers a push/pull exchange of member tables.
/// In a larger cluster, a new connection triggers an exchange only if the peer was not already known to be live.
const SMALL_CLUSTER: usize = 32;

impl Membership {
    /// Handles a new connection to an authenticated peer.
    pub(crate) fn contact(&mut self, node: u64, contact: Contact) {
        if node == 0 || node == self.me {
            return self.alarm(node, "a connection with the id of this node");
        }
        if !is_name(&contact.name) || !is_version(&contact.version) {
            return self.alarm(node, "a connection with a name or version that is not valid");
        }
        if self.departed || self.forgotten.contains(&node) {
            return;
        }
        if self.roster.get(node).is_none() && self.roster.is_full() {
            if let Some(forgotten) = self.roster.evict_departed() {
                let effects = self.swim.forget(forgotten);
                self.apply_effects(effects);
            }
            if self.roster.is_full() {
                return self.alarm(node, "the member table is full; raise members_max");
            }
        }
        let entry = self.roster.get(node);
        // Without its connection, a later run proves nothing: it may have been that of a copied data directory.
        let connected = entry.filter(|entry| entry.connected).and_then(|entry| entry.contact());
        if connected.is_some_and(|known| contact.run < known.run) {
            // This connection was made before the peer's latest restart, and is reported late. Ignore it.
            return;
        }
        let was_present = entry.is_some_and(|entry| entry.is_present() && entry.run() == Some(contact.run));
        let seen = entry.and_then(|entry| entry.swim);
        let known = seen.filter(|seen| seen.identity.run == contact.run);
        let gossiped = seen.filter(|seen| seen.identity.run > contact.run);
        let run = contact.run;
        let addr = contact.addr;
        self.roster.contact(node, contact, self.now);
        let identity =
            known.map_or(Identity { node, run, renewal: 0, compact_addr: addr.into() }, |seen| seen.identity);
        if let Some(gossiped) = gossiped {
            let effects = self.swim.replace(gossiped.identity, foca::Member::alive(identity));
            self.apply_effects(effects);
        } else if known.is_none() {
            let effects = self.swim.apply(vec![foca::Member::alive(identity)], true);
            self.apply_effects(effects);
        }
        if !was_present {
            // Announce this node to the peer. The peer responds with a sample of its members, or with a notice that it
            // considers this node dead.
            let effects = self.swim.announce(identity);
            self.apply_effects(effects);
        }
        // One peer may introduce only some of a large cluster's members, so a newcomer needs its neighbours' tables too.
        let is_small = self.roster.present() <= SMALL_CLUSTER && !self.is_sparse();
        if !was_present || is_small || self.neighbours().contains(&node) {
            self.exchange_with(node);
        }
        self.on_neighbour_heard(node);
        self.resend_probes(node);
    }

    /// Returns whether this node should perform an action that would overload a large cluster if every member did.
    /// Always true in a small cluster; otherwise true for about `fanout` random members.
    pub(crate) fn is_sampled(&mut self) -> bool {
        let present = self.roster.present();
        present <= SMALL_CLUSTER || self.rng.random_range(0..present) < self.options.fanout
    }

    pub(crate) fn handle_connection_lost(&mut self, node: u64) {
        self.roster.lost(node, self.now);
        if !self.departed && self.may_probe(node) {
            if self.is_sparse() {
                self.probe_neighbour(node, Stage::Stream);
            } else if self.roster.unverified() > MANY_UNVERIFIED {
                // A malicious peer may have fabricated those members, and probing them delays the regular probe.
                self.stream_probe(node, true);
            }
        }
        if !self.departed
            && let Some(entry) = self.roster.get(node)
            && entry.is_present()
            && is_dialable(entry.addr())
        {
            self.outbox.push_back(Output::Reconnect { node, addr: entry.addr() });
        }
    }
}
