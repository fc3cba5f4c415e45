//! Serves entries from the local log to members that are repairing their own.
//!
//! The recipient validates the entries.

use super::repair::Repair;
use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::{Class, FetchFor, StorageOutput};
use crate::node::message::{LogMessage, RepairResponse};
use quorate_raft::wal::Entry;
use quorate_raft::{LogIndex, NodeId, Now};
use std::collections::BTreeMap;

/// The maximum size of a repair chunk. A chunk with a single entry may be larger. Chunks are small because the thread
/// that sends them also sends commits, and a commit must wait until the whole chunk is sent. The extra round trips are
/// cheap, because the next chunk is prefetched.
const CHUNK_BYTES: usize = 192 << 10;
/// The maximum number of concurrent repair reads, per member and in total.
const READS_PER_NODE_MAX: usize = 2;
const READS_MAX: usize = 8;

/// The state for serving other members' repair requests.
#[derive(Debug, Default)]
pub(crate) struct RepairServer {
    /// The pending disk reads, by token.
    reads: BTreeMap<u64, Read>,
    /// The prefetched chunk for each member.
    prefetched: BTreeMap<NodeId, Vec<Entry>>,
}

/// A disk read for a member that is repairing its log.
#[derive(Debug)]
struct Read {
    node: NodeId,
    /// The id of the member's request, or `None` if this read prefetches a chunk that the member has not requested yet.
    id: Option<u64>,
    first: LogIndex,
    last: LogIndex,
}

impl RepairServer {
    /// Handles a member's request for entries of this log.
    pub(crate) fn handle_request(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        (node, id, seed): (NodeId, u64, u64),
        (first, last): (LogIndex, LogIndex),
    ) {
        if cx.log_seed() != Some(seed) {
            return cx.warn_about_peer(host, now, node, "refused its request for entries of another log");
        }
        let configuration = cx.raft.configuration();
        if configuration.voters.is_empty() || configuration.members().contains(&node) {
            cx.leading.damaged.insert(node, now.mono);
        }
        let begins = |entries: &[Entry]| entries.first().is_some_and(|entry| entry.header().index == first);
        if let Some(entries) = self.prefetched.remove(&node).filter(|entries| begins(entries)) {
            return self.send_chunk(cx, node, id, last, entries);
        }
        let mut of_node = self.reads.values_mut().filter(|read| read.node == node);
        if let Some(prefetched) = of_node.find(|read| read.id.is_none() && read.first == first) {
            prefetched.id = Some(id);
            return;
        }
        // The member requested a different position than expected, so drop its prefetches.
        self.reads.retain(|_, read| read.node != node || read.id.is_some());
        let of_node = self.reads.values().filter(|read| read.node == node).count();
        if of_node >= READS_PER_NODE_MAX || self.reads.len() >= READS_MAX {
            return cx.send_to_replica(node, Class::Bulk, LogMessage::RepairReply { id, has: RepairResponse::Busy });
        }
        if first > cx.raft.durable() {
            return cx.send_to_replica(node, Class::Bulk, LogMessage::RepairReply { id, has: RepairResponse::Absent });
        }
        self.read(cx, Read { node, id: Some(id), first, last });
    }

    fn read(&mut self, cx: &mut Context, read: Read) {
        let token = cx.token();
        let (first, last) = (read.first, read.last.min(cx.raft.durable()));
        self.reads.insert(token, Read { last, ..read });
        cx.emit_storage(StorageOutput::Fetch {
            token,
            from: first,
            to: last,
            bytes_max: CHUNK_BYTES,
            whom: FetchFor::Repair,
        });
    }

    /// Sends a chunk and prefetches the next one.
    fn send_chunk(&mut self, cx: &mut Context, node: NodeId, id: u64, last: LogIndex, entries: Vec<Entry>) {
        let next = entries.last().map(|entry| entry.header().index.next());
        cx.send_to_replica(node, Class::Bulk, LogMessage::RepairReply { id, has: RepairResponse::Entries(entries) });
        if let Some(first) = next.filter(|next| *next <= last.min(cx.raft.durable()))
            && self.reads.len() + self.prefetched.len() < READS_MAX
            && cx.leading.damaged.contains_key(&node)
        {
            self.read(cx, Read { node, id: None, first, last });
        }
    }

    /// Handles the result of a disk read that was started for a member's repair. If `token` belongs to another read,
    /// returns the entries to the caller instead. `last_trimmed` is the index of the last trimmed entry.
    pub(crate) fn fetched(
        &mut self,
        cx: &mut Context,
        repair: &Repair,
        last_trimmed: LogIndex,
        token: u64,
        entries: Vec<Entry>,
    ) -> Option<Vec<Entry>> {
        let Some(Read { node, id, first, last }) = self.reads.remove(&token) else { return Some(entries) };
        let begins = entries.first().is_some_and(|entry| entry.header().index == first);
        match (id, begins) {
            (Some(id), true) => self.send_chunk(cx, node, id, last, entries),
            (None, true) => drop(self.prefetched.insert(node, entries)),
            (Some(id), false) => {
                let has = if repair.overlaps_damage(first, last) {
                    RepairResponse::Damaged
                } else if first <= last_trimmed {
                    RepairResponse::Trimmed
                } else {
                    RepairResponse::Absent
                };
                cx.send_to_replica(node, Class::Bulk, LogMessage::RepairReply { id, has });
            }
            // A failed prefetch is reported only when the member requests that chunk.
            (None, false) => {}
        }
        None
    }

    /// Drops the state of members that have not sent a repair request recently.
    pub(crate) fn tick(&mut self, cx: &mut Context, now: Now) {
        cx.leading.forget_repaired(now.mono);
        self.prefetched.retain(|node, _| cx.leading.damaged.contains_key(node));
    }

    /// Drops the pending reads and the prefetched chunk of a disconnected member.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.reads.retain(|_, read| read.node != node);
        self.prefetched.remove(&node);
    }
}
