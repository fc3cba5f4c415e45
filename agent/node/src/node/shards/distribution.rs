//! Distributes the catalog to the agents that do not have the main log.
//!
//! Every agent with the main log announces a digest of the catalog that it has applied, and sends the catalog on request.
//! A catalog can order an agent to delete data, so the agent stores it only if two agents announce the same digest. An
//! agent without replicas also routes by a catalog that only the leader announces, but does not store it.

use crate::machine::catalog::Catalog;
use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::Class;
use crate::node::message::PeerMessage;
use crate::node::shard_message::{CatalogDigest, ShardsMessage};
use crate::node::stored_catalog::StoredCatalog;
use quorate_raft::{Mono, NodeId};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long an agent waits for a catalog before it asks again, and how often it sends one version to the same agent.
const FETCH_INTERVAL: Duration = Duration::from_secs(1);

/// A catalog whose hash is known.
#[derive(Debug)]
struct Hashed {
    digest: CatalogDigest,
    catalog: Catalog,
}

/// The announcements that this agent has made and received.
#[derive(Debug, Default)]
pub(super) struct Distribution {
    /// The catalog that this agent has applied.
    own: Option<Hashed>,
    /// The agents that have been sent the digest of `own`.
    announced: BTreeSet<NodeId>,
    /// When each agent was last sent `own`.
    served: BTreeMap<NodeId, Mono>,
    /// The latest digest of each connected agent.
    digests: BTreeMap<NodeId, CatalogDigest>,
    /// The agent that was asked for its catalog, and when.
    fetching: Option<(NodeId, Mono)>,
    /// The last catalog that was fetched. It matches its sender's digest.
    fetched: Option<Hashed>,
    /// The version of the main leader's catalog at some time after this process started, if it was requested.
    current_version: Option<u64>,
    version_requested_at: Option<Mono>,
}

pub(super) fn send(cx: &mut Context, node: NodeId, class: Class, message: ShardsMessage) {
    cx.send(node, class, PeerMessage::Shards(Box::new(message)));
}

/// Answers a request for the version of the catalog, if this agent leads the main log and is up to date.
pub(super) fn send_version(cx: &mut Context, node: NodeId) {
    if cx.is_ready_leader() && cx.state.catalog.is_enabled() {
        let version = cx.state.catalog.version();
        send(cx, node, Class::Peer, ShardsMessage::Version(version));
    }
}

/// Returns the connected agents of this cluster.
pub(super) fn recipients(host: &Host, cx: &Context) -> Vec<NodeId> {
    host.peers.up().map(|peer| peer.node).filter(|node| !cx.is_of_another_log(host, *node)).collect()
}

impl Distribution {
    /// Announces the catalog that this agent has applied to the agents that do not know that yet.
    pub(super) fn announce(&mut self, host: &Host, cx: &mut Context, main_log: [u8; 16]) {
        let catalog = &cx.state.catalog;
        let digest = match &self.own {
            Some(own) if own.catalog.version() == catalog.version() => own.digest,
            _ => {
                let hash = Sha256::digest(catalog.encode()).into();
                let digest = CatalogDigest { main_log, version: catalog.version(), hash };
                self.own = Some(Hashed { digest, catalog: catalog.clone() });
                self.announced.clear();
                self.served.clear();
                digest
            }
        };
        for node in recipients(host, cx) {
            if self.announced.insert(node) {
                send(cx, node, Class::Peer, ShardsMessage::Digest(digest));
            }
        }
    }

    pub(super) fn has_digests(&self) -> bool {
        !self.digests.is_empty()
    }

    pub(super) fn on_digest(&mut self, node: NodeId, digest: CatalogDigest) {
        // The catalog that was requested from this agent may be the previous one, which would no longer be accepted.
        if self.digests.insert(node, digest) != Some(digest) {
            self.fetching.take_if(|(asked, _)| *asked == node);
        }
    }

    pub(super) fn on_fetch(&mut self, cx: &mut Context, now: Mono, node: NodeId) {
        let Some(own) = &self.own else { return };
        if self.served.get(&node).is_none_or(|at| now.since(*at) >= FETCH_INTERVAL / 2) {
            self.served.insert(node, now);
            let bytes = own.catalog.encode();
            send(cx, node, Class::for_size(bytes.len()), ShardsMessage::Catalog(bytes));
        }
    }

    pub(super) fn on_catalog(&mut self, node: NodeId, bytes: &[u8]) {
        if self.fetching.is_none_or(|(asked, _)| asked != node) {
            return;
        }
        let hash: [u8; 32] = Sha256::digest(bytes).into();
        let Some(digest) = self.digests.get(&node).filter(|digest| digest.hash == hash).copied() else { return };
        if let Some(catalog) = Catalog::decode(bytes).ok().filter(|catalog| catalog.version() == digest.version) {
            (self.fetched, self.fetching) = (Some(Hashed { digest, catalog }), None);
        }
    }

    /// Returns a version of the catalog that is at least as new as any that this disk has stored. Asks the main leader
    /// for it if necessary.
    ///
    /// The announcements cannot replace this: after a restart, the members agree on the state of their checkpoints.
    pub(super) fn current_version(&mut self, host: &Host, cx: &mut Context, now: Mono) -> Option<u64> {
        if cx.is_ready_leader() {
            self.current_version.get_or_insert(cx.state.catalog.version());
        }
        let is_due = self.version_requested_at.is_none_or(|at| now.since(at) >= FETCH_INTERVAL);
        if let Some(leader) = cx.reachable_leader(host).filter(|_| is_due && self.current_version.is_none()) {
            self.version_requested_at = Some(now);
            send(cx, leader, Class::Peer, ShardsMessage::GetVersion);
        }
        self.current_version
    }

    pub(super) fn on_version(&mut self, host: &Host, cx: &Context, node: NodeId, version: u64) {
        if self.version_requested_at.is_some() && cx.followed_leader(host) == Some(node) {
            self.current_version.get_or_insert(version);
        }
    }

    /// Repeats the announcement to `node`, because messages may have been lost.
    pub(super) fn frames_lost(&mut self, node: NodeId) {
        self.announced.remove(&node);
        self.served.remove(&node);
    }

    pub(super) fn peer_down(&mut self, node: NodeId) {
        self.frames_lost(node);
        self.digests.remove(&node);
        self.fetching.take_if(|(asked, _)| *asked == node);
    }

    /// Requests the newest catalog that this agent could use, if it is newer than `stored`.
    pub(super) fn fetch(&mut self, host: &Host, cx: &mut Context, now: Mono, stored: &StoredCatalog) {
        let leader = cx.followed_leader(host);
        let is_new = |digest: &CatalogDigest| is_newer(host, cx, digest, stored);
        let newer = self.digests.iter().filter(|(_, digest)| is_new(digest));
        let confirmed = newer.clone().filter(|(_, digest)| self.is_confirmed(host, digest));
        let of_leader = || newer.clone().find(|(node, _)| Some(**node) == leader);
        let last_asked = self.fetching.map(|(asked, _)| asked);
        let best = confirmed.max_by_key(|(node, digest)| (digest.version, Some(**node) != last_asked));
        let Some((&node, digest)) = best.or_else(of_leader) else { return };
        let has_it = self.fetched.as_ref().is_some_and(|fetched| fetched.digest == *digest);
        if !has_it && self.fetching.is_none_or(|(_, at)| now.since(at) >= FETCH_INTERVAL) {
            self.fetching = Some((node, now));
            send(cx, node, Class::Peer, ShardsMessage::Fetch);
        }
    }

    /// Returns the fetched catalog with its main log, if it is newer than `stored` and two agents announce it.
    pub(super) fn confirmed(&self, host: &Host, cx: &Context, stored: &StoredCatalog) -> Option<([u8; 16], &Catalog)> {
        let Hashed { digest, catalog } = self.fetched.as_ref()?;
        (is_newer(host, cx, digest, stored) && self.is_confirmed(host, digest)).then_some((digest.main_log, catalog))
    }

    /// Returns the fetched catalog if it is newer than `stored`, whether or not a second agent announces it.
    pub(super) fn unconfirmed(&self, host: &Host, cx: &Context, stored: &StoredCatalog) -> Option<&Catalog> {
        self.fetched.as_ref().filter(|it| is_newer(host, cx, &it.digest, stored)).map(|it| &it.catalog)
    }

    /// Returns whether two agents with the main log announce `digest`. They are counted by the names in their
    /// certificates, because one certificate can start any number of nodes.
    fn is_confirmed(&self, host: &Host, digest: &CatalogDigest) -> bool {
        let agreeing = self.digests.iter().filter(|(_, other)| *other == digest);
        let peers = agreeing.filter_map(|(node, _)| host.peers.get(*node));
        let names: BTreeSet<&str> =
            peers.filter(|peer| peer.log_id == Some(digest.main_log)).map(|peer| peer.name.as_str()).collect();
        names.len() >= 2
    }
}

/// Returns whether `digest` names a later version of the catalog of this agent's cluster. Any catalog of a recovered or
/// restored main log is later than those of the old one.
fn is_newer(host: &Host, cx: &Context, digest: &CatalogDigest, stored: &StoredCatalog) -> bool {
    let main_log = own_main_log(host, cx).or(stored.main_log).or_else(|| cx.followed_log_id(host));
    main_log.is_none_or(|id| id == digest.main_log)
        && (digest.version > stored.catalog.version() || has_other_main_log(host, cx, stored))
}

fn own_main_log(host: &Host, cx: &Context) -> Option<[u8; 16]> {
    cx.log_id.or(host.shards.rejoins)
}

/// Returns whether `stored` belongs to a main log that a recovery has replaced.
pub(super) fn has_other_main_log(host: &Host, cx: &Context, stored: &StoredCatalog) -> bool {
    own_main_log(host, cx).zip(stored.main_log).is_some_and(|(own, stored)| own != stored)
}
