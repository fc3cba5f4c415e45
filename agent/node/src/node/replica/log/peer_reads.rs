//! The Raft messages that wait for their entries to be read from disk, because a peer is behind the cache.

use crate::node::context::Context;
use crate::node::io::{FetchFor, StorageOutput};
use quorate_raft::{LogIndex, Message, NodeId, PipelineLimits};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The maximum size of one disk read.
const FETCH_BYTES: usize = 256 << 10;
/// The maximum number of concurrent disk reads for one peer. On a long link, further messages wait for their turn.
const READS_PER_PEER_MAX: usize = 8;

/// The disk reads for all peers. Those for one peer complete in order.
#[derive(Debug, Default)]
pub(super) struct PeerReads {
    /// The messages whose entries are being read, by read token. `None` marks a message that was cancelled because an
    /// earlier read returned fewer entries than planned.
    fetching: BTreeMap<u64, (NodeId, Option<Message>)>,
    peers: BTreeMap<NodeId, PeerQueue>,
}

#[derive(Debug, Default)]
struct PeerQueue {
    reads: usize,
    waiting: VecDeque<Message>,
}

fn starts_after(message: &Message, index: LogIndex) -> bool {
    message.entries().is_some_and(|(first, _)| first > index)
}

impl PeerReads {
    /// Reads the entries of `message` as soon as the limit allows.
    pub(super) fn push(&mut self, cx: &mut Context, to: NodeId, message: Message) {
        let Some((first, _)) = message.entries() else { return };
        let waiting = &mut self.peers.entry(to).or_default().waiting;
        // If the Raft core has gone back, it will send the later entries again.
        waiting.retain(|earlier| !starts_after(earlier, first.prev()));
        // The core also retransmits a message that is dropped here.
        if waiting.len() < PipelineLimits::for_round_trip(Duration::MAX).appends {
            waiting.push_back(message);
        }
        self.start_waiting(cx, to);
    }

    /// Starts the reads for the peer `to` that the limit allows.
    pub(super) fn start_waiting(&mut self, cx: &mut Context, to: NodeId) {
        let Some(queue) = self.peers.get_mut(&to) else { return };
        while queue.reads < READS_PER_PEER_MAX
            && let Some(message) = queue.waiting.pop_front()
        {
            let Some((from, last)) = message.entries() else { continue };
            queue.reads += 1;
            let token = cx.token();
            self.fetching.insert(token, (to, Some(message)));
            cx.emit_storage(StorageOutput::Fetch {
                token,
                from,
                to: last,
                bytes_max: FETCH_BYTES,
                whom: FetchFor::CatchUp,
            });
        }
    }

    /// Ends the read `token`. Returns its peer and, unless that was cancelled, its message. Returns `None` if the read
    /// is not one of these.
    pub(super) fn finish(&mut self, token: u64) -> Option<(NodeId, Option<Message>)> {
        let (to, message) = self.fetching.remove(&token)?;
        self.peers.entry(to).and_modify(|queue| queue.reads = queue.reads.saturating_sub(1));
        Some((to, message))
    }

    /// Cancels the messages to `peer` whose entries start after the index `planned`. The Raft core sends those entries
    /// again. The disk reads that have started still complete.
    pub(super) fn cancel_after(&mut self, peer: NodeId, planned: LogIndex) {
        for (_, message) in self.fetching.values_mut().filter(|(to, _)| *to == peer) {
            message.take_if(|message| starts_after(message, planned));
        }
        self.peers.entry(peer).and_modify(|queue| queue.waiting.retain(|it| !starts_after(it, planned)));
    }

    /// Drops the messages and reads of a disconnected peer.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.fetching.retain(|_, (to, _)| *to != node);
        self.peers.remove(&node);
    }
}
