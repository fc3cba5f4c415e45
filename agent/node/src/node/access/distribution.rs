//! The leader sends each committed change of the access table to every agent, and tracks which have stored it.
//!
//! The log cannot do this: most agents have none, and a member may be far behind. An agent gets the difference from the
//! version that it reports, or the whole table if the leader no longer has that version. Large deltas are sent in
//! chunks, one at a time. In a large cluster, the changes that joining agents cause are sent in batches.

use crate::machine::access::{AccessTable, Delta};
use crate::node::access_io::AccessMessage;
use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::Class;
use crate::node::light;
use crate::node::message::PeerMessage;
use bytes::Bytes;
use quorate_primitives::Backoff;
use quorate_protocol::codec;
use quorate_raft::{Mono, NodeId};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The number of recent versions from which the leader can send a difference.
const HISTORY_MAX: usize = 8;
const CHUNK_BYTES_MAX: usize = 64 << 10;
/// A larger chunk goes over the bulk connection, so that it does not delay heartbeats.
const PEER_CHUNK_BYTES_MAX: usize = 8 << 10;
/// How long the leader waits for the responses to its probes. An agent ignores probes until it knows the leader.
const PROBE_TIMEOUTS: Backoff = Backoff::new(Duration::from_millis(100), TIMEOUT_MAX);
/// The longest wait for any response. It is long enough for a chunk on a slow link.
const TIMEOUT_MAX: Duration = Duration::from_secs(2);
/// The interval between batches. Each makes every agent write to its file.
const BATCH_INTERVAL: Duration = Duration::from_secs(5);

/// What the leader knows about the copy of one agent.
#[derive(Debug)]
struct Recipient {
    phase: Phase,
    /// The last table that the agent was sent or had. It may be older than the history.
    base: Option<AccessTable>,
    /// The highest version that the agent has stored.
    saved: Option<u64>,
    /// When to send the next probe, unless the agent is up to date by then.
    probe_at: Mono,
    /// The wait after that probe. It doubles while there is no response.
    timeouts: Backoff,
}

#[derive(Debug)]
enum Phase {
    Unknown,
    /// The agent enforces this version. `None` means that it has no valid copy of this log's table.
    Has(Option<u64>),
    /// The first `sent` bytes of `delta` have been sent. It leads to `version`.
    Receiving {
        version: u64,
        delta: Bytes,
        sent: usize,
    },
}

/// The leader's state. It is empty on all other agents.
#[derive(Debug, Default)]
pub(super) struct Distribution {
    /// Recent versions of the table, oldest first. The last is the current one.
    history: VecDeque<AccessTable>,
    /// The encoded deltas to the current version, by the version that they apply to and whether they are for light agents.
    deltas: BTreeMap<(u64, bool), Bytes>,
    recipients: BTreeMap<NodeId, Recipient>,
    /// The version that all agents must have now, and when the later ones are due.
    due: u64,
    batch_at: Mono,
}

impl Distribution {
    /// `awaited` is the highest version for whose confirmations a request waits.
    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context, now: Mono, awaited: u64) {
        if !cx.raft.is_leader() {
            *self = Self::default();
        }
        let Some(log_id) = cx.log_id.filter(|_| cx.is_ready_leader()) else { return };
        let current = cx.state.access.version();
        let mut may_wait = host.members.is_sparse() && awaited <= self.due && now < self.batch_at;
        if self.history.back().is_none_or(|last| last.version() != current) {
            may_wait =
                may_wait && self.history.back().is_some_and(|last| cx.state.access.only_enrols_agents_since(last));
            self.history.push_back(cx.state.access.clone());
            self.history.drain(..self.history.len().saturating_sub(HISTORY_MAX));
            self.deltas.clear();
        }
        if self.due != current && !may_wait {
            (self.due, self.batch_at) = (current, now.after(BATCH_INTERVAL));
        }
        for peer in host.peers.up() {
            if !cx.is_of_another_log(host, peer.node) {
                self.advance(host, cx, now, log_id, peer.node);
            }
        }
    }

    /// Sends `node` the changes that it lacks, or a probe if its response is overdue.
    fn advance(&mut self, host: &Host, cx: &mut Context, now: Mono, log_id: [u8; 16], node: NodeId) {
        let Some(table) = self.history.back() else { return };
        let new =
            || Recipient { phase: Phase::Unknown, base: None, saved: None, probe_at: now, timeouts: PROBE_TIMEOUTS };
        let (recipient, current) = (self.recipients.entry(node).or_insert_with(new), table.version());
        let due = if recipient.base.is_some() { self.due } else { current };
        match recipient.phase {
            Phase::Has(Some(version)) if version >= due && (due == 0 || recipient.saved >= Some(due)) => {
                recipient.base.get_or_insert_with(|| table.clone());
            }
            Phase::Has(version) if version < Some(due) && current > 0 => {
                let last = recipient.base.replace(table.clone());
                let base = self.history.iter().chain(&last).find(|old| Some(old.version()) == version);
                let base = base.cloned().unwrap_or_default();
                let is_light = light::is_light_peer(host, cx, node);
                let compare = if is_light { Delta::for_light_agent } else { Delta::between };
                let encode = || codec::encode_named(&compare(&base, table)).into();
                let delta = self.deltas.entry((base.version(), is_light)).or_insert_with(encode).clone();
                recipient.phase = Phase::Receiving { version: current, delta, sent: 0 };
                recipient.send_chunk(cx, now, log_id, node);
            }
            _ if recipient.probe_at <= now => {
                (recipient.phase, recipient.probe_at) = (Phase::Unknown, now.after(recipient.timeouts.advance()));
                let probe = AccessMessage::Probe { log_id, is_empty: current == 0, has_teams: true, may_append: true };
                cx.send(node, Class::Peer, PeerMessage::Access(Box::new(probe)));
            }
            _ => {}
        }
    }

    pub(super) fn on_report(&mut self, host: &Host, cx: &mut Context, now: Mono, node: NodeId, report: &AccessMessage) {
        let &AccessMessage::Report { log_id, version, saved, received } = report else { return };
        let Some((recipient, own_log)) = self.recipients.get_mut(&node).zip(cx.log_id) else { return };
        let (version, saved) = if log_id == own_log { (version, saved) } else { (None, None) };
        recipient.saved = saved;
        match &recipient.phase {
            Phase::Receiving { delta, sent, .. } if *sent < delta.len() && received as usize == *sent => {
                return recipient.send_chunk(cx, now, own_log, node);
            }
            // This report was sent before the chunk arrived. If the chunk was rejected, a later probe starts over.
            Phase::Receiving { version: target, .. } if version < Some(*target) => return,
            _ => (recipient.phase, recipient.probe_at) = (Phase::Has(version), now.after(TIMEOUT_MAX)),
        }
        if cx.is_ready_leader() {
            self.advance(host, cx, now, own_log, node);
        }
    }

    /// Forgets what was sent to `node`, because messages may have been lost or it may have restarted.
    pub(super) fn reset(&mut self, node: NodeId) {
        self.recipients.remove(&node);
    }

    /// Returns whether `node` enforces `version` or a later one, and has stored it.
    pub(super) fn has_confirmed(&self, node: NodeId, version: u64) -> bool {
        self.recipients.get(&node).is_some_and(|recipient| recipient.saved >= Some(version))
    }
}

impl Recipient {
    fn send_chunk(&mut self, cx: &mut Context, now: Mono, log_id: [u8; 16], node: NodeId) {
        let Phase::Receiving { delta, sent, .. } = &mut self.phase else { return };
        let (offset, total) = (*sent, delta.len());
        *sent = total.min(offset + CHUNK_BYTES_MAX);
        self.probe_at = now.after(TIMEOUT_MAX);
        let class = if total > PEER_CHUNK_BYTES_MAX { Class::Bulk } else { Class::Peer };
        let bytes = delta[offset..*sent].to_vec();
        let chunk = AccessMessage::Chunk { log_id, offset: offset as u32, total: total as u32, bytes };
        cx.send(node, class, PeerMessage::Access(Box::new(chunk)));
    }
}
