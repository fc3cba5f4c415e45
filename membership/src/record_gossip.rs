//! Publishes this node's member record (name, version, address and tags), and receives and rebroadcasts the records of
//! other members.
//!
//! The roster (the member table) decides which records to accept.

use crate::broadcast::Priority;
use crate::membership::Membership;
use crate::record::{LAMPORT_LIMIT, LAMPORT_WITNESSED_MAX, RECORD_JUMP_MAX, Record};
use crate::record_merge::{MergeResult, OwnTags};
use crate::tags::Tags;
use std::net::SocketAddr;

impl Membership {
    pub(crate) fn witness(&mut self, lamport: u64) {
        self.lamport = self.lamport.max(lamport.min(LAMPORT_WITNESSED_MAX));
    }

    /// Updates this node's own record and broadcasts it.
    pub(crate) fn publish(&mut self, change: impl FnOnce(&mut Record)) {
        let Some(mut record) = self.own_record_after(0) else { return };
        change(&mut record);
        let priority = if record.leaving { Priority::Urgent } else { Priority::Metadata };
        self.publish_record(record, OwnTags::Keep, priority);
    }

    /// Publishes a new address. Connected members accept it only from this node, so each of them gets it directly.
    pub(crate) fn set_addr(&mut self, addr: SocketAddr) {
        self.publish(|record| record.compact_addr = addr.into());
        let connected: Vec<u64> = self.roster.others().filter(|it| it.connected).map(|it| it.node).collect();
        for node in connected {
            self.exchange_rows(node, &[]);
        }
    }

    pub(crate) fn set_tags(&mut self, tags: Tags) {
        let is_changed = self.roster.get(self.me).is_some_and(|entry| *entry.tags().view() != tags);
        if let Some(record) = self.own_record_after(0).filter(|_| is_changed) {
            self.publish_record(record, OwnTags::Write(tags), Priority::Tags);
        }
    }

    /// Returns a copy of this node's record with a Lamport time later than both the local clock and `after`.
    fn own_record_after(&self, after: u64) -> Option<Record> {
        let mut record = self.roster.get(self.me).and_then(|entry| entry.record.as_deref().cloned())?;
        record.lamport = (self.lamport.max(record.lamport).max(after) + 1).min(LAMPORT_LIMIT - 1);
        Some(record)
    }

    fn publish_record(&mut self, record: Record, tags: OwnTags, priority: Priority) {
        self.witness(record.lamport);
        self.roster.set_own_record(record, tags, self.now);
        self.broadcast_record(self.me, priority);
    }

    /// Queues a member's current record for broadcast.
    pub(crate) fn broadcast_record(&mut self, node: u64, priority: Priority) {
        let members = self.roster.present();
        if let Some(record) = self.roster.get(node).and_then(|entry| entry.record_to_gossip()) {
            let transmissions = self.options.transmissions(self.audience());
            self.broadcasts.push(&record, priority, transmissions, members, self.now.mono);
        }
    }

    /// Handles a record received from a peer, and returns whether it was new. If `rebroadcast` is set, a new record is
    /// gossiped to other peers.
    pub(crate) fn handle_record(&mut self, from: u64, record: Record, rebroadcast: bool) -> bool {
        if record.node == self.me {
            self.handle_own_record(from, &record);
            return false;
        }
        if self.roster.is_contradicted(record.node, record.run) {
            // In a large cluster, the connection may be idle, and the member may never dial this node. A ping reveals a
            // dead connection, and a later comparison of tables repeats the record.
            if self.is_sparse()
                && !bug!(self, ContradictedRestartForgotten)
                && !std::mem::replace(&mut self.roster.needs_sync, true)
            {
                self.ping(record.node);
            }
            return false;
        }
        if self.forgotten.contains(&record.node) {
            return false;
        }
        let (node, lamport, direct) = (record.node, record.lamport, record.node == from);
        let known = self.roster.get(node).and_then(|entry| entry.record.as_deref());
        let priority = match known {
            _ if record.leaving => Priority::Urgent,
            Some(known) if known.same_metadata(&record) => Priority::Tags,
            _ => Priority::Metadata,
        };
        let merged = self.roster.merge(record, direct, self.now);
        let lacks_tags = self.roster.get(node).is_some_and(|entry| entry.lacks_tags());
        if lacks_tags && self.roster.should_fetch_tags(node) {
            self.schedule_tag_fetch(node, from);
        }
        match merged {
            MergeResult::New => {
                self.witness(lamport);
                // If only the tags changed and this node has not fetched them yet, delay the rebroadcast until the
                // fetch is complete. The recipients can then fetch the tags from this node.
                if rebroadcast && !(lacks_tags && priority == Priority::Tags) {
                    self.broadcast_record(node, priority);
                }
                true
            }
            MergeResult::Stale => false,
            MergeResult::Refused(what) => {
                self.alarm(from, what);
                false
            }
        }
    }

    /// Handles a gossiped record about this node. If the record claims to come from this process but is forged, refutes
    /// it by publishing a record with a later Lamport time.
    fn handle_own_record(&mut self, from: u64, record: &Record) {
        let Some(entry) = self.roster.get(self.me) else { return };
        let Some(mine) = entry.record.as_ref() else { return };
        if record.run > mine.run {
            self.alarm(
                from,
                "another process uses the id of this node with a later start; its data directory may be in use twice",
            );
        } else if record.run == mine.run
            && (record.lamport > mine.lamport || (record.lamport == mine.lamport && !mine.matches(record)))
        {
            if record.lamport > mine.lamport.saturating_add(RECORD_JUMP_MAX) {
                // The forged record's Lamport time is implausibly high. Refuting it with an even later time would use
                // up the clock's range. Send the peer a correction directly instead, because the peer trusts a direct
                // message over gossip.
                self.alarm(from, "a record of this node with an impossibly large incarnation");
                return self.send_correction(from);
            }
            let same_tags = entry.tags().matches(&record.tags);
            if let Some(next) = self.own_record_after(record.lamport) {
                let tags = if same_tags { OwnTags::Keep } else { OwnTags::Rewrite };
                self.publish_record(next, tags, Priority::Urgent);
            }
        }
    }
}
