//! Push/pull synchronization of member tables over a stream.
//!
//! ```text
//! first exchange              table ──► table
//! later exchanges             digest ──► nothing, or the rows that differ ──► the rows that the responder lacks
//! specific members only       rows ──► rows
//! ```
//!
//! Received rows are merged in `table_merge`.

use crate::digest::{self, Digest};
use crate::entry::{Entry, SwimState};
use crate::in_flight::REQUERY_INTERVAL;
use crate::io::Output;
use crate::membership::Membership;
use crate::record::Record;
use crate::stream_message::{self, Message, Row, RowsBuilder};
use crate::swim::Channel;
use rand::RngExt;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Time after which an unanswered exchange is abandoned. The transport times out sooner.
pub(crate) const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// The first exchange with a peer sends the full member table instead of a digest if the table has at most this many
/// rows.
const FULL_TABLE_ROWS_MAX: usize = 32;
/// Maximum number of members queried at once to resolve conflicting records.
const CONFLICT_QUERIES_MAX: usize = 4;
/// If a request names at most this many members, the response includes the table rows of all of them. Otherwise it
/// includes only the rows that differ from the requester's.
const ECHOED_ROWS_MAX: usize = 8;

/// The fields of a table row that are compared between members.
type RowSummary = (SwimState, Option<(u64, u64, [u8; 16])>);

fn summarize(seen: SwimState, record: Option<&Record>) -> RowSummary {
    (seen, record.map(|record| (record.lamport, record.tags.version, record.tags.hash)))
}

#[cfg(any(test, feature = "mutants"))]
impl Membership {
    /// Enables an injected bug: a failed member is contacted immediately on every hint that it is alive, without a rate
    /// limit. Its response may repeat the hint, which causes a message loop.
    pub fn follow_all_hints(&mut self) {
        self.push_pull.follows_all = true;
    }
}

impl Membership {
    /// Starts a push/pull exchange with a member.
    pub(crate) fn exchange_with(&mut self, node: u64) {
        let Some(entry) = self.roster.get(node).filter(|entry| entry.swim.is_some()) else { return };
        let addr = entry.addr();
        let is_first = entry.synced_run().is_none() || entry.synced_run() != entry.run();
        if !self.push_pull.has_capacity(self.now.mono) {
            self.counters.exchanges_skipped += 1;
            return;
        }
        let visible = self.roster.visible().count();
        let (bytes, hashes) = if is_first && visible <= FULL_TABLE_ROWS_MAX {
            self.counters.tables += 1;
            (self.table(), None)
        } else {
            let salt = self.rng.random();
            let digest = self.digest(salt, digest::buckets(visible));
            (stream_message::hashes(&digest), Some(digest.hashes.len()))
        };
        self.push_pull.in_flight.insert(node, (self.now.mono.after(EXCHANGE_TIMEOUT), hashes));
        self.counters.exchanges += 1;
        self.outbox.push_back(Output::Exchange { to: node, addr, bytes });
    }

    /// Sends the peer `node` the member table rows for this node and for the members in `about`, and requests the
    /// peer's rows for the same members.
    pub(crate) fn exchange_rows(&mut self, node: u64, about: &[u64]) {
        let Some(entry) = self.roster.get(node).filter(|entry| entry.swim.is_some()) else { return };
        let addr = entry.addr();
        let bytes = self.rows(RowsBuilder::rows(self.options.exchange_bytes_max), about.iter().copied());
        self.counters.exchanges += 1;
        self.outbox.push_back(Output::Exchange { to: node, addr, bytes });
    }

    /// Reports to `peer` that these members are down. This node has dropped them, but the peer lists them as live.
    ///
    /// The peer then suspects each of them. One that is alive refutes that, and so returns to this node's table too.
    fn report_dropped(&mut self, peer: u64, dropped: &[SwimState]) {
        let Some(addr) = self.roster.get(peer).map(Entry::addr).filter(|_| !dropped.is_empty()) else { return };
        let mut rows = RowsBuilder::rows(self.options.exchange_bytes_max);
        if let Some(me) = self.roster.get(self.me) {
            self.push_row(&mut rows, me);
        }
        for swim in dropped {
            rows.push(swim, u32::MAX, None);
        }
        self.counters.exchanges += 1;
        self.outbox.push_back(Output::Exchange { to: peer, addr, bytes: rows.finish() });
    }

    /// Merges the rows of a peer, and corrects those of dropped members.
    fn merge_and_correct(&mut self, from: u64, rows: Vec<Row>) {
        let dropped = self.merge_table(from, rows);
        self.report_dropped(from, &dropped);
    }

    /// Asks each member in `nodes` for its own record (name, version, address and tags), because a copy of it may be
    /// forged: a peer holds a different one with the same Lamport time, or a third party has reported a new address.
    pub(crate) fn resolve_conflicts(&mut self, nodes: &[u64]) {
        if nodes.is_empty() || self.now.mono < self.push_pull.resolve_from {
            return;
        }
        self.push_pull.resolve_from = self.now.mono.after(REQUERY_INTERVAL);
        for node in nodes.iter().take(CONFLICT_QUERIES_MAX) {
            self.exchange_rows(*node, &[*node]);
        }
    }

    fn age_s(&self, entry: &Entry) -> u32 {
        u32::try_from(self.roster.age(entry, self.now.mono).as_secs()).unwrap_or(u32::MAX)
    }

    /// Returns the member's SWIM state as it is sent to peers, or `None` if this node's copy may be long outdated.
    fn swim_state_of(&self, entry: &Entry) -> Option<SwimState> {
        let seen = entry.swim.filter(|_| !self.silence.unconfirmed.contains(&entry.node))?;
        Some(if seen.identity.node == self.me { self.swim.me() } else { seen })
    }

    fn push_row(&self, rows: &mut RowsBuilder, entry: &Entry) -> bool {
        let Some(seen) = self.swim_state_of(entry) else { return true };
        rows.push(&seen, self.age_s(entry), Some(entry))
    }

    /// Encodes the member table, starting with this node. If it does not fit, successive calls rotate through the other
    /// members.
    fn table(&mut self) -> Vec<u8> {
        let table = RowsBuilder::table(self.options.exchange_bytes_max);
        self.rotating_rows(table, |_| true)
    }

    fn rotating_rows(&mut self, mut rows: RowsBuilder, include: impl Fn(u64) -> bool) -> Vec<u8> {
        if let Some(entry) = self.roster.get(self.me).filter(|_| include(self.me)) {
            self.push_row(&mut rows, entry);
        }
        let mut next = 0;
        for entry in self.roster.from(self.table_cursor) {
            let node = entry.node;
            if node != self.me && entry.swim.is_some() && include(node) && !self.push_row(&mut rows, entry) {
                next = node;
                break;
            }
        }
        self.table_cursor = next;
        rows.finish()
    }

    /// Encodes the rows of this node and of `nodes`.
    fn rows(&self, mut rows: RowsBuilder, nodes: impl Iterator<Item = u64>) -> Vec<u8> {
        for node in std::iter::once(self.me).chain(nodes.filter(|node| *node != self.me)) {
            if let Some(entry) = self.roster.get(node)
                && !self.push_row(&mut rows, entry)
            {
                break;
            }
        }
        rows.finish()
    }

    fn digest(&self, salt: u64, buckets: usize) -> Digest {
        // Omit members that departed long ago: each node reaps them at a different time, so the digests would differ.
        let included = self.roster.visible().filter(|entry| entry.is_present() || !self.is_long_gone(entry));
        Digest::of(included.filter_map(|entry| Some((self.swim_state_of(entry)?, entry))), salt, buckets)
    }

    fn is_long_gone(&self, entry: &Entry) -> bool {
        self.roster.age(entry, self.now.mono) > crate::reaper::UNVERIFIED_TIMEOUT / 2
    }

    /// Handles a stream request and queues exactly one response.
    pub(crate) fn handle_exchange_request(&mut self, from: u64, bytes: &[u8]) {
        let reply = match self.decode_exchange(from, bytes) {
            Some(Message::Table(rows)) => {
                self.roster.mark_synced(from);
                self.merge_and_correct(from, rows);
                self.table()
            }
            Some(Message::Datagram(bytes)) => {
                let before = self.outbox.len();
                self.handle_datagram(from, &bytes, Channel::Stream);
                let response = self.take_response(from, before);
                response.map_or_else(stream_message::nothing, |bytes| stream_message::datagram(&bytes))
            }
            Some(Message::Digest(theirs)) => self.respond_to_digest(&theirs),
            Some(Message::Rows(rows)) => self.respond_to_rows(from, rows),
            Some(Message::TagRequests(requests)) => self.respond_to_tag_requests(&requests),
            Some(Message::SuspicionReport(suspected)) => {
                self.handle_suspicion_report(from, &suspected);
                stream_message::nothing()
            }
            _ => stream_message::nothing(),
        };
        self.outbox.push_back(Output::ExchangeReply { to: from, bytes: reply });
    }

    fn respond_to_digest(&mut self, theirs: &Digest) -> Vec<u8> {
        let buckets = theirs.hashes.len();
        let differs = self.digest(theirs.salt, buckets).differing(theirs);
        if !differs.contains(&true) {
            return stream_message::nothing();
        }
        let rows = RowsBuilder::differing(self.options.exchange_bytes_max, &differs);
        self.rotating_rows(rows, |node| differs[digest::bucket(node, buckets)])
    }

    fn respond_to_rows(&mut self, from: u64, rows: Vec<Row>) -> Vec<u8> {
        let received: Vec<_> = rows.iter().map(|row| summarize(row.swim, row.record.as_ref())).collect();
        self.merge_and_correct(from, rows);
        let echo_all = received.len() <= ECHOED_ROWS_MAX;
        let differing = received
            .into_iter()
            .filter(|received| echo_all || self.summary_of(received.0.identity.node) != Some(*received));
        let nodes: Vec<u64> = differing.map(|received| received.0.identity.node).collect();
        self.rows(RowsBuilder::rows(self.options.exchange_bytes_max), nodes.into_iter())
    }

    fn summary_of(&self, node: u64) -> Option<RowSummary> {
        let entry = self.roster.get(node)?;
        Some(summarize(self.swim_state_of(entry)?, entry.record.as_deref()))
    }

    /// Removes and returns the datagram that answers the peer `to_sender`, so that the answer can go back over the
    /// stream that carried the request. Only outputs from outbox position `since` on are searched.
    fn take_response(&mut self, to_sender: u64, since: usize) -> Option<Vec<u8>> {
        // Take the last datagram queued for the sender, because that one is the ack. An earlier one may be a
        // refutation, which is queued if the ping said that this node is suspected.
        let index = (since..self.outbox.len())
            .rfind(|index| matches!(self.outbox.get(*index), Some(Output::Datagram { to, .. }) if *to == to_sender))?;
        match self.outbox.remove(index) {
            Some(Output::Datagram { bytes, .. }) => Some(bytes),
            _ => None,
        }
    }

    pub(crate) fn handle_exchange_reply(&mut self, from: u64, bytes: &[u8]) {
        let Some(message) = self.decode_exchange(from, bytes) else { return };
        match message {
            Message::Table(rows) => {
                self.push_pull.end(from);
                self.roster.mark_synced(from);
                self.handle_leave_confirmation(from, &rows);
                self.merge_and_correct(from, rows);
            }
            Message::Datagram(bytes) => self.handle_datagram(from, &bytes, Channel::Stream),
            Message::Differing(differs, rows) => self.handle_differing_rows(from, &differs, rows),
            Message::Rows(rows) => {
                self.handle_leave_confirmation(from, &rows);
                // This may be the response to a correction, so another one would start a loop.
                self.merge_table(from, rows);
            }
            Message::Tags(tags) => self.handle_fetched_tags(from, &tags),
            Message::SuspicionReport(suspected) => self.handle_suspicion_report(from, &suspected),
            Message::Nothing => {
                if self.push_pull.end(from).is_some() {
                    self.roster.mark_synced(from);
                }
            }
            Message::Digest(_) | Message::TagRequests(_) => self.alarm(from, "a request in response to a request"),
        }
    }

    /// Merges the peer's rows for the digest buckets that differ, then sends the rows that the peer lacks.
    fn handle_differing_rows(&mut self, from: u64, differs: &[bool], rows: Vec<Row>) {
        // Accept this response only once, and only if this node sent a digest. Otherwise a peer could send a small
        // message and get this node's whole member table in return.
        let Some((_, Some(buckets))) = self.push_pull.end(from) else { return };
        if buckets != differs.len() {
            return self.alarm(from, "a response that does not match the digest that this node sent");
        }
        self.roster.mark_synced(from);
        let mentioned: BTreeSet<_> = rows.iter().map(|row| row.swim.identity.node).collect();
        let peer_rows: BTreeMap<_, _> =
            rows.iter().map(|row| (row.swim.identity.node, summarize(row.swim, row.record.as_ref()))).collect();
        self.merge_and_correct(from, rows);
        if self.departed {
            return;
        }
        let missing = self.roster.visible().filter(|entry| {
            let node = entry.node;
            // Omit members that departed long ago, unless the peer mentioned them.
            let is_relevant = mentioned.contains(&node) || entry.is_present() || !self.is_long_gone(entry);
            node != self.me
                && is_relevant
                && differs[digest::bucket(node, buckets)]
                && self.summary_of(node).as_ref() != peer_rows.get(&node)
        });
        let missing: Vec<u64> = missing.map(|entry| entry.node).collect();
        let is_known = peer_rows.get(&self.me) == self.summary_of(self.me).as_ref();
        if missing.is_empty() && (is_known || !differs[digest::bucket(self.me, buckets)]) {
            return;
        }
        self.exchange_rows(from, &missing);
    }

    fn decode_exchange(&mut self, from: u64, bytes: &[u8]) -> Option<Message> {
        if self.roster.get(from).is_none_or(|entry| entry.contact().is_none()) {
            // The sender is unknown: the caller has not reported its connection, or the member table had no capacity
            // for it.
            self.counters.refused += 1;
            return None;
        }
        match stream_message::decode(bytes) {
            Ok(message) => Some(message),
            Err(malformed) => {
                self.raise_alarm(from, malformed.0, malformed.violation());
                None
            }
        }
    }
}
