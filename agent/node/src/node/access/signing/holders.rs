//! The leader names the voters as holders, tracks which agents have stored which key, and lets former voters delete
//! theirs.

use super::keyring::{Keyring, send};
use super::recipient::Recipient;
use crate::machine::access::{AccessChange, AccessCommand, Authority};
use crate::node::access::verdict::change;
use crate::node::context::{Context, KeyCopies, LOG_REPEAT_INTERVAL, ReplicaSignal, Transfer};
use crate::node::group::Group;
use crate::node::host::Host;
use crate::node::io::Level;
use crate::node::signing_io::KeyMessage;
use quorate_protocol::access::CredentialId;
use quorate_raft::{Mono, NodeId, Now};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The interval between messages to an agent that lacks the key, or should delete it.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// How long a leader tries to fetch the key before it transfers leadership, or considers the key lost.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of keys in a report. An agent has two during a rotation.
const REPORTED_MAX: usize = 8;

/// What the leader knows about the copies of the signing key.
#[derive(Debug, Default)]
pub(super) struct Holders {
    /// The keys that this agent and the connected ones have stored.
    stored: BTreeMap<NodeId, Vec<CredentialId>>,
    probe_at: Mono,
    /// Since when this leader has lacked the key of the open authority.
    lacks_since: Option<Mono>,
    transfer_at: Mono,
}

impl Holders {
    /// Records the keys that `node` has stored. Returns whether they have changed.
    pub(super) fn on_report(&mut self, node: NodeId, mut keys: Vec<CredentialId>) -> bool {
        keys.truncate(REPORTED_MAX);
        keys.shrink_to_fit();
        self.stored.insert(node, keys.clone()) != Some(keys)
    }

    pub(super) fn forget(&mut self, node: NodeId) {
        self.stored.remove(&node);
    }

    pub(super) fn has_stored(&self, node: NodeId, key: &CredentialId) -> bool {
        self.stored.get(&node).is_some_and(|keys| keys.contains(key))
    }

    /// Returns whether `node` has stored `key`, or has not reported yet.
    fn may_have(&self, node: NodeId, key: &CredentialId) -> bool {
        self.stored.get(&node).is_none_or(|keys| keys.contains(key))
    }

    /// Returns whether a majority of the voters has stored `key`.
    pub(super) fn is_durable(&self, group: &Group<'_>, key: &CredentialId) -> bool {
        if quorate_raft::mutant!(RotatedWithoutMajority) {
            return self.has_stored(group.host.me, key);
        }
        let count = |voters: &BTreeSet<NodeId>| voters.iter().filter(|voter| self.has_stored(**voter, key)).count();
        group.quorum_groups(group.host).iter().all(|voters| count(voters) > voters.len() / 2)
    }

    /// Returns the holders from which the key of `open` may still be fetched: voters, and connected former voters.
    pub(super) fn sources(&self, group: &Group<'_>, open: &Authority) -> Vec<NodeId> {
        let voters = group.group(group.host).0;
        let holders = group.state.access.head().holders.keys().copied();
        let is_expected = |node: &NodeId| voters.contains(node) || group.host.peers.is_up(*node);
        holders.filter(|node| is_expected(node) && self.may_have(*node, &open.key)).collect()
    }

    /// Returns whether the key of `open` is lost, for example because the log was recovered from a learner.
    pub(super) fn is_lost(&self, group: &Group<'_>, open: &Authority) -> bool {
        self.has_fetch_failed(group.now.mono) && self.sources(group, open).is_empty()
    }

    fn has_fetch_failed(&self, now: Mono) -> bool {
        self.lacks_since.is_some_and(|since| now.since(since) >= FETCH_TIMEOUT)
    }

    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now, keyring: &Keyring) {
        let table = cx.state.access.clone();
        let Some(open) = table.authority() else { return };
        self.stored.insert(host.me, keyring.stored());
        // No agent stores the key of the provisional authority.
        if open.is_provisional() {
            return;
        }
        self.lacks_since = keyring.secret_of(open).is_none().then(|| self.lacks_since.unwrap_or(now.mono));
        let holders = || table.head().holders.keys().copied();
        let is_reachable = |node: &NodeId| *node == host.me || host.peers.is_up(*node);
        let possible: BTreeSet<_> =
            holders().filter(|node| is_reachable(node) && self.may_have(*node, &open.key)).collect();
        cx.leading.signing_key = KeyCopies {
            stored: holders().filter(|node| self.has_stored(*node, &open.key)).collect(),
            is_missing: self.lacks_since.is_some() && possible.is_empty() || self.has_fetch_failed(now.mono),
            possible,
        };
        if now.mono >= self.probe_at {
            for (node, message) in self.probes(&Group::new(host, cx, now), open) {
                self.probe_at = now.mono.after(PROBE_INTERVAL);
                send(cx, node, message);
            }
        }
        if self.has_fetch_failed(now.mono) && now.mono >= self.transfer_at {
            self.transfer_at = now.mono.after(FETCH_TIMEOUT);
            self.on_missing_key(host, cx, now, open);
        }
    }

    /// Returns the messages for the connected holders that are not known to be in the right state.
    fn probes(&self, group: &Group<'_>, open: &Authority) -> Vec<(NodeId, KeyMessage)> {
        let wanted = wanted_holders(group);
        let may_discard =
            || group.raft.configuration_index() <= group.raft.committed() && self.is_durable(group, &open.key);
        let holders = group.state.access.head().holders.keys().copied();
        let probe = |node| {
            let needs_key = wanted.contains(&node);
            let message = match self.stored.get(&node).map(|keys| keys.contains(&open.key)) {
                Some(has_key) if has_key == needs_key => None,
                Some(true) => may_discard().then_some(KeyMessage::Discard),
                Some(false) | None => Some(KeyMessage::Probe { needs_key }),
            };
            Some((node, message?))
        };
        holders.filter(|node| group.host.peers.is_up(*node)).filter_map(probe).collect()
    }

    fn on_missing_key(&self, host: &Host, cx: &mut Context, now: Now, open: &Authority) {
        let successors: BTreeSet<_> = cx.leading.signing_key.stored.clone();
        if !successors.is_empty() {
            cx.signal(ReplicaSignal::TransferToOneOf(successors, Transfer::SigningKey));
        } else if self.is_lost(&Group::new(host, cx, now), open)
            && cx.notes.is_due(now.mono, None, LOST, LOG_REPEAT_INTERVAL)
        {
            cx.note(Level::Error, LOST);
        }
    }
}

const LOST: &str = "no voter has the signing key, so no certificate can be issued or renewed; restore ca.key in a \
                    voter's data directory, or run `quorate ca rotate`, after which all clients must log in again";

/// Returns the voters, and the learners that are about to get the vote of a departing one.
fn wanted_holders(group: &Group<'_>) -> BTreeSet<NodeId> {
    let mut wanted = group.group(group.host).0;
    let departing = wanted.iter().filter(|voter| group.state.registry.has_departed(**voter));
    let remaining: Vec<_> = departing.filter_map(|voter| group.without_or_replaced(*voter)).collect();
    wanted.extend(remaining.iter().flat_map(|(voters, _)| voters).copied());
    wanted
}

/// Returns the name of `node` if it may have a signing key: it is a [`Recipient`], or this agent with a listed key.
pub(super) fn eligible_name(group: &Group<'_>, node: NodeId) -> Option<String> {
    let (host, table) = (group.host, &group.state.access);
    if node == host.me {
        return table.is_listed_agent(node, &host.options.name).then(|| host.options.name.clone());
    }
    Recipient::of(host, table, group.now, node).map(|recipient| recipient.name)
}

/// Returns the change that names the next holder, with a description for operators.
pub(super) fn next_change(group: &Group<'_>) -> Option<(AccessChange, String)> {
    if !group.state.access.is_founded() {
        return None;
    }
    let holders = &group.state.access.head().holders;
    let mut unnamed = wanted_holders(group).into_iter().filter(|node| !holders.contains_key(node));
    let (node, name) = unnamed.find_map(|node| Some((node, eligible_name(group, node)?)))?;
    let why = format!("{} may fetch the signing key", group.name_of(node));
    Some((change(group, &group.host.options.name, AccessCommand::AddHolder { node, name }), why))
}
