//! Connects the Raft core to the disk and the network. The core refers to entries only by index, and this module
//! supplies their bytes.
//!
//! Invariant: the bytes stored or sent for an index always belong to the entry that the core has at that index.

use super::peer_reads::PeerReads;
use super::tail_cache::TailCache;
use super::writes::Writes;
use crate::bootstrap::Proposal;
use crate::checkpoint::seed;
use crate::machine::bootstrap::Bootstrap;
use crate::machine::checkpoint_marker::{CheckpointMarker, is_marker as is_milestone};
use crate::machine::old_levels;
use crate::machine::registry::{Command, Registration};
use crate::node::context::{Context, NodeSignal, ReplicaSignal};
use crate::node::host::Host;
use crate::node::io::{Class, Level, Offence, Output, StorageOutput};
use crate::node::message::{LogMessage, RaftMessage};
use crate::node::options::configuration_of;
use bytes::Bytes;
use quorate_protocol::codec;
use quorate_raft::wal::{Batch, CHAIN_GENESIS, Entry, EntryFields, EntryHeader, EntryKind};
use quorate_raft::{
    Configuration, EntryKind as CoreKind, EntryShape, Input, LogIndex, Message, NodeId, Now, Output as RaftOutput,
    Persist, Position, Suspect, Term, Ticket, Wall, mutant,
};

/// The size of the in-memory cache of the newest entries. It exceeds what is uncommitted on a long link, so that
/// entries are still cached when they are applied. A shard gets its part of a budget instead.
const TAIL_CACHE_BYTES: usize = 20 << 20;
/// The upper bound for Lamport timestamps, so that a malicious member cannot exhaust the range.
const LAMPORT_MAX: u64 = 1 << 62;
/// The upper bound for entry timestamps: the end of the year 9999, in microseconds since the Unix epoch.
const TIME_MAX: i64 = 253_402_300_799_999_999;
/// Ends a warning about discarded records.
pub(super) const DISCARD_NOTE: &str =
    "no acknowledged record is lost, unless a voter was started from an old copy of its data directory";

/// The content of an entry that is being proposed.
#[derive(Debug)]
struct Staged {
    kind: EntryKind,
    payload: Bytes,
    count: u32,
}

/// The adapter between the Raft core and the entry payloads on disk and on the network.
#[derive(Debug)]
pub(crate) struct Replication {
    pub(crate) tail: TailCache,
    pub(crate) writes: Writes,
    /// The entries of the message that is being handled.
    incoming: Vec<Entry>,
    /// The content of the entry that is being proposed. `sealed` receives its header once the complete entry has been
    /// built.
    staged: Option<Staged>,
    sealed: Option<EntryHeader>,
    reads: PeerReads,
    /// Used only while this node has no log: the seed (first eight bytes of the log id) of the first log whose member
    /// contacted this node. This node's Raft responses carry that seed until the node joins a log.
    provisional_seed: Option<u64>,
    /// Whether the log id must be written with the next batch.
    is_log_id_unwritten: bool,
    /// The payload of the log's first entry. Set only while this node is bootstrapping the log together with other
    /// agents.
    bootstrap_entry: Option<Bootstrap>,
    /// The checkpoint marker to embed in the configuration entry that is being proposed. The marker makes all members
    /// save a checkpoint at that entry.
    marker: Option<CheckpointMarker>,
    /// Whether the log on disk has been marked so that older releases refuse to open it. Those releases support only
    /// feature level 2, an older version of the cluster-wide format.
    has_forbidden_older: bool,
}

impl Replication {
    /// Creates the adapter for a log whose last entry has the header `last`.
    pub(crate) fn new(last: Option<EntryHeader>) -> Self {
        Self {
            tail: TailCache::new(last, TAIL_CACHE_BYTES),
            writes: Writes::default(),
            incoming: Vec::new(),
            staged: None,
            sealed: None,
            reads: PeerReads::default(),
            provisional_seed: None,
            is_log_id_unwritten: false,
            bootstrap_entry: None,
            marker: None,
            has_forbidden_older: false,
        }
    }

    /// Handles a Raft message from a peer. Its entries are validated before the core sees them.
    pub(crate) fn receive(&mut self, host: &Host, cx: &mut Context, now: Now, from: NodeId, raft: RaftMessage) {
        // A node without a log accepts Raft messages only from the first log that contacted it, as long as a member of
        // that log is connected. Otherwise the node's responses to a second log would carry the Raft terms of the
        // first.
        let rejoined = || host.shards.rejoins.as_ref().map(seed);
        match cx.log_seed().or_else(rejoined).or_else(|| self.provisional_seed.filter(|seed| host.sees_log(*seed))) {
            Some(seed) if seed != raft.seed => {
                return cx.warn_about_peer(host, now, from, "refused a Raft message of another log");
            }
            _ => self.provisional_seed = Some(raft.seed),
        }
        if let Err(why) = check_chain(&self.tail, &raft) {
            return cx.warn_about_peer(host, now, from, &format!("its entries were refused: {why}"));
        }
        if cx.log_id.is_none()
            && let Err(why) = self.join_log(host, cx, &raft)
        {
            return cx.warn_about_peer(host, now, from, why);
        }
        // Messages can arrive after their connection has closed. Ignore the clock of a disconnected peer.
        if host.peers.is_up(from) {
            cx.clocks.record(from, raft.wall, now.mono);
        }
        let entries: Vec<EntryShape> = match raft.entries.iter().map(shape).collect() {
            Some(shapes) => shapes,
            None => return cx.warn_about_peer(host, now, from, "it sent a control entry that cannot be decoded"),
        };
        self.incoming = raft.entries;
        cx.raft.handle(now, Input::Message { from, message: raft.message, entries });
        self.drain(host, cx, now);
        self.incoming.clear();
    }

    /// Joins the sender's log if the message contains its first entry. Called only while this node has no log.
    fn join_log(&mut self, host: &Host, cx: &mut Context, raft: &RaftMessage) -> Result<(), &'static str> {
        let Some(first) = raft.entries.first().filter(|first| first.header().index == LogIndex(1)) else {
            return Ok(());
        };
        match codec::decode::<Bootstrap>(&first.payload(), "bootstrap entry") {
            Ok(bootstrap_entry) if seed(&bootstrap_entry.log_id) == raft.seed => {
                self.adopt_log_id(host, cx, bootstrap_entry.log_id);
                cx.record_bytes_max = bootstrap_entry.record_bytes_max as usize;
                cx.note(Level::Info, format!("joined log {}", hex::encode(bootstrap_entry.log_id)));
                Ok(())
            }
            _ => Err("refused its log, because the first entry is not a valid bootstrap entry"),
        }
    }

    /// Makes this node a member of the log `log_id`. The id is persisted with the next write.
    fn adopt_log_id(&mut self, host: &Host, cx: &mut Context, log_id: [u8; 16]) {
        cx.log_id = Some(log_id);
        self.is_log_id_unwritten = true;
        cx.signal(NodeSignal::JoinedLog);
        cx.emit(Output::JoinedLog { log_id });
        let up: Vec<NodeId> = host.peers.up().map(|peer| peer.node).collect();
        up.into_iter().for_each(|node| cx.announce_log_id(node));
    }

    /// Bootstraps a log with this node as its only member. The first entry stores all bootstrap decisions.
    pub(crate) fn bootstrap(&mut self, host: &Host, cx: &mut Context, now: Now) {
        if cx.holds_entries() || cx.raft.term() != Term::ZERO {
            return;
        }
        // Never change a log id that is already on disk.
        let log_id = cx.log_id.unwrap_or(host.options.fresh_log_id);
        self.adopt_log_id(host, cx, log_id);
        cx.raft.handle(now, Input::Bootstrap);
        self.drain(host, cx, now);
        cx.note(Level::Info, format!("bootstrapped log {}", hex::encode(log_id)));
    }

    /// Bootstraps a log together with other agents. Each of them writes an identical first entry.
    pub(crate) fn bootstrap_jointly(&mut self, host: &Host, cx: &mut Context, now: Now, proposal: &Proposal) {
        let Some(bootstrap_entry) = Bootstrap::together(proposal) else { return };
        let is_other = cx.log_id.is_some_and(|id| id != bootstrap_entry.log_id);
        if is_other || cx.holds_entries() || cx.raft.term() != Term::ZERO {
            return;
        }
        let (log_id, voters) = (bootstrap_entry.log_id, bootstrap_entry.configuration.voters.clone());
        self.adopt_log_id(host, cx, log_id);
        cx.record_bytes_max = bootstrap_entry.record_bytes_max as usize;
        self.bootstrap_entry = Some(bootstrap_entry);
        cx.raft.handle(now, Input::BootstrapJointly { voters });
        self.drain(host, cx, now);
        self.bootstrap_entry = None;
        let names: Vec<&str> = proposal.founders().iter().map(|f| f.name.as_str()).collect();
        cx.note(Level::Info, format!("bootstrapped log {} together: {}", hex::encode(log_id), names.join(", ")));
    }

    /// Proposes one entry, and returns its header if it was appended immediately. `ReplicaSignal::Ended` reports the outcome.
    pub(crate) fn propose(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        ticket: u64,
        (kind, payload, count): (EntryKind, Bytes, u32),
    ) -> Option<EntryHeader> {
        let bytes = (quorate_raft::wal::ENTRY_HEADER_BYTES + payload.len()) as u32;
        self.staged = Some(Staged { kind, payload, count });
        self.sealed = None;
        let term = Some(cx.raft.term());
        cx.raft.handle(now, Input::Propose { ticket: Ticket(ticket), bytes, term });
        self.drain(host, cx, now);
        self.staged = None;
        self.sealed.take()
    }

    /// Proposes a checkpoint marker, an entry at which all members save a checkpoint. The marker is written as a
    /// configuration change that repeats the current configuration.
    pub(crate) fn propose_marker(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        ticket: u64,
        marker: CheckpointMarker,
    ) {
        let (expected, Configuration { voters, learners, .. }) =
            (cx.raft.configuration_index(), cx.raft.configuration().clone());
        self.marker = Some(marker);
        cx.raft.handle(now, Input::Change { ticket: Ticket(ticket), expected, voters, learners });
        self.drain(host, cx, now);
        self.marker = None;
    }

    /// Returns the timestamp that a new entry would get.
    pub(crate) fn time(&self, host: &Host, cx: &Context, now: Now) -> Wall {
        cx.timestamp(host, now, self.tail.last().map(|last| last.time))
    }

    /// Processes the pending outputs of the Raft core.
    pub(crate) fn drain(&mut self, host: &Host, cx: &mut Context, now: Now) {
        while cx.raft.has_output()
            && let Some(output) = cx.raft.poll_output()
        {
            match output {
                RaftOutput::Persist(persist) => self.persist(host, cx, now, persist),
                RaftOutput::Send { to, message } => self.send(cx, now, to, message),
                // Nothing to do. An entry's record offsets are assigned when the entry is built, which happened for the
                // core's earlier `Persist` output.
                RaftOutput::Accepted { .. } | RaftOutput::Committed { .. } => {}
                RaftOutput::Done { ticket, outcome } => cx.signal(ReplicaSignal::Ended { ticket: ticket.0, outcome }),
                RaftOutput::ReadReady { ticket, index } => {
                    cx.signal(ReplicaSignal::ReadReady { ticket: ticket.0, index })
                }
                RaftOutput::RoleChanged => cx.signal(ReplicaSignal::RoleChanged),
                RaftOutput::ConfigurationChanged => cx.request_tick(now),
                RaftOutput::Alarm { from, what, proof: true } => {
                    cx.cut_off(host, now, from, Offence::Malformed, &format!("refused a Raft message: {what}"));
                }
                // A former member of a shard deletes its log, which looks like data loss to a leader that still contacts it.
                RaftOutput::Alarm { from, proof: false, .. } if cx.shard.is_some() && !cx.is_in_configuration(from) => {
                }
                RaftOutput::Alarm { from, what, proof: false } => {
                    cx.warn_about_peer(host, now, from, &format!("alarm of Raft: {what}"));
                }
                RaftOutput::Halted(why) => {
                    let text = format!(
                        "this agent has stopped taking part in Raft: {why:?}; it keeps running only to report this; restart it"
                    );
                    cx.note(Level::Error, text);
                }
            }
        }
    }

    fn persist(&mut self, host: &Host, cx: &mut Context, now: Now, persist: Persist) {
        if let Some(from) = persist.truncate_from {
            self.warn_of_discarded_records(host, cx, from);
            self.tail.truncate(from);
        }
        let mut append = Vec::with_capacity(persist.append.len());
        for shape in persist.append {
            let entry = self.resolve_entry(host, cx, now, shape);
            cx.boots.observe_entry(cx.log_id, &entry);
            self.tail.push(entry.clone());
            append.push(entry);
        }
        let log_id = cx.log_id.filter(|_| std::mem::take(&mut self.is_log_id_unwritten));
        self.tail.trim(cx.raft.durable().min(cx.applied.index));
        cx.raft.set_first_cached(self.tail.start());
        let (hard_state, truncate_from) = (persist.hard_state, persist.truncate_from);
        let suspect = persist.suspect.map(|suspect| match suspect {
            Suspect::At(position) => Some(position),
            Suspect::Cleared => None,
        });
        if !self.has_forbidden_older && append.iter().any(needs_level_3) {
            self.has_forbidden_older = true;
            cx.emit_storage(StorageOutput::ForbidOlder);
        }
        // Any marker of a compacted shard can become the boundary of a round, which must erase everything before it.
        if cx.is_compacted() && append.iter().any(|entry| marker_of(entry).is_some()) {
            cx.emit_storage(StorageOutput::BeginSegmentsAtMarkers);
        } else if append.iter().any(|entry| needs_new_segment(cx, entry)) {
            cx.emit_storage(StorageOutput::BeginSegment);
        }
        self.writes.begin(now.mono, persist.ticket, !append.is_empty(), truncate_from.is_some());
        let batch = Batch { hard_state, log_id, suspect, truncate_from, append };
        cx.emit_storage(StorageOutput::Write { ticket: persist.ticket, batch });
    }

    /// Logs the offsets of the records that the incoming entries replace from the index `from` on. If a voter was
    /// reverted to a snapshot of its disk, this is the only trace of acknowledged records that are lost.
    #[cold]
    fn warn_of_discarded_records(&self, host: &Host, cx: &mut Context, from: LogIndex) {
        let new = self.incoming.iter().map(Entry::header).find(|header| header.index == from);
        let offsets = new.zip(self.tail.last()).map(|(new, old)| (new.base_offset, old.next_offset()));
        let Some((first, end)) = offsets.filter(|(first, end)| first < end) else { return };
        let leader = cx.leader(host).map_or_else(String::new, |node| format!(" {}", cx.name_of(host, node)));
        let text = format!(
            "discarding this agent's records at offsets {first} to {} for the log of the leader{leader}; {DISCARD_NOTE}",
            end - 1
        );
        cx.note(Level::Warn, text);
    }

    /// Returns the full entry that the Raft core describes by its metadata `shape`. The entry is taken from the
    /// incoming message, or else newly built.
    fn resolve_entry(&mut self, host: &Host, cx: &Context, now: Now, shape: EntryShape) -> Entry {
        let first = self.incoming.first().map(|e| e.header().index.0);
        let at = first.and_then(|first| shape.position.index.0.checked_sub(first));
        if let Some(entry) = at.and_then(|at| self.incoming.get(at as usize)) {
            assert_eq!(entry.header().position(), shape.position, "the core appends what was handed to it");
            return entry.clone();
        }
        let (kind, payload, count) = match shape.kind {
            CoreKind::Noop => (EntryKind::Noop, Bytes::new(), 0),
            CoreKind::Configuration(configuration) => {
                self.configuration_payload(host, cx, shape.position, configuration)
            }
            CoreKind::Normal => {
                let staged = self.staged.take();
                let staged = staged.expect("the core appends one entry for each proposal, while it is handled");
                (staged.kind, staged.payload, staged.count)
            }
        };
        let entry = self.seal(host, cx, now, shape.position, (kind, &payload, count));
        self.sealed = Some(*entry.header());
        entry
    }

    fn configuration_payload(
        &self,
        host: &Host,
        cx: &Context,
        position: Position,
        configuration: Configuration,
    ) -> (EntryKind, Bytes, u32) {
        if position.index != LogIndex(1) {
            let payload = match &self.marker {
                Some(marker) => marker.encode(&configuration),
                None => codec::encode(&configuration),
            };
            return (EntryKind::Configuration, payload.into(), 0);
        }
        if let Some(bootstrap_entry) = &self.bootstrap_entry {
            assert_eq!(
                bootstrap_entry.configuration, configuration,
                "the core bootstraps with the voters that it was given"
            );
            return (EntryKind::Founding, codec::encode(bootstrap_entry).into(), 0);
        }
        let initial_member = Registration {
            node: host.me,
            name: host.options.name.clone(),
            epoch: host.epoch,
            boot: host.options.boot.0,
        };
        let bootstrap_entry = Bootstrap {
            log_id: cx.log_id.unwrap_or(host.options.fresh_log_id),
            configuration,
            founder: initial_member,
            record_bytes_max: cx.record_bytes_max as u64,
            others: Vec::new(),
        };
        (EntryKind::Founding, codec::encode(&bootstrap_entry).into(), 0)
    }

    fn seal(
        &self,
        host: &Host,
        cx: &Context,
        now: Now,
        position: Position,
        (kind, payload, count): (EntryKind, &[u8], u32),
    ) -> Entry {
        let previous = self.tail.last();
        // When several agents bootstrap a log together, all must write an identical first entry, so it cannot contain a
        // local timestamp.
        let is_shared = self.bootstrap_entry.is_some();
        let time = cx.timestamp(host, now, previous.map(|p| p.time)).min(Wall(TIME_MAX));
        let fields = EntryFields {
            seed: cx.log_seed().unwrap_or_else(|| seed(&host.options.fresh_log_id)),
            index: position.index,
            term: position.term,
            kind,
            base_offset: previous.map_or(0, EntryHeader::next_offset)
                + u64::from(kind == EntryKind::Noop && mutant!(OffsetSkipped)),
            count,
            time: if is_shared { Wall(0) } else { time },
            lamport: if is_shared { 1 } else { next_lamport(host, previous, count) },
            shard: cx.shard.as_ref().map_or(0, |shard| shard.number),
            session: 0,
            seq: 0,
        };
        Entry::seal(fields, previous.map_or(CHAIN_GENESIS, |p| p.chain), payload)
    }

    /// Sends a Raft message with its entries, reading them from disk first if they are not cached.
    fn send(&mut self, cx: &mut Context, now: Now, to: NodeId, message: Message) {
        let entries = match message.entries() {
            None => Vec::new(),
            Some((first, last)) => match self.tail.range(first, last) {
                Some(entries) => entries,
                None => return self.reads.push(cx, to, message),
            },
        };
        // An entry that exceeds the send window would delay heartbeats. Send it on the bulk connection, a separate
        // connection for large messages.
        let is_oversized =
            matches!(&entries[..], [entry] if entry.bytes().len() as u64 > cx.raft.send_limits(to).window_bytes);
        self.send_with(cx, now, to, if is_oversized { Class::Bulk } else { Class::Peer }, message, entries);
    }

    fn send_with(&self, cx: &mut Context, now: Now, to: NodeId, class: Class, message: Message, entries: Vec<Entry>) {
        let Some(seed) = cx.log_seed().or(self.provisional_seed) else { return };
        let raft = RaftMessage { seed, wall: now.wall, message, entries };
        cx.send_to_replica(to, class, LogMessage::Raft(Box::new(raft)));
    }

    /// Sends the Raft message that waited for this disk read. If `token` belongs to another component's read, returns
    /// the entries to the caller instead.
    pub(crate) fn fetched(
        &mut self,
        cx: &mut Context,
        now: Now,
        token: u64,
        entries: Vec<Entry>,
    ) -> Option<Vec<Entry>> {
        let Some((to, message)) = self.reads.finish(token) else { return Some(entries) };
        if let Some(message) = message {
            self.send_fetched(cx, now, to, message, entries);
        }
        self.reads.start_waiting(cx, to);
        None
    }

    fn send_fetched(&mut self, cx: &mut Context, now: Now, to: NodeId, mut message: Message, entries: Vec<Entry>) {
        let Some((first, planned)) = message.entries() else { return };
        // The log may have been truncated since the read started, so send the entries only if they are still in it.
        let is_still_in_log = entries.iter().all(|e| cx.raft.term_at(e.header().index) == Some(e.header().term));
        if let (true, Some(last)) = (is_still_in_log, entries.last())
            && entries.first().is_some_and(|e| e.header().index == first)
        {
            // The size of a disk read is limited. Shorten the message to the entries that were read. Also cancel
            // the later messages to this peer, because their entries would no longer follow without a gap.
            let last = last.header().position();
            message.shorten(last);
            let bytes = entries.iter().map(|e| e.bytes().len() as u64).sum();
            self.send_with(cx, now, to, Class::Bulk, message, entries);
            if last.index < planned {
                self.reads.cancel_after(to, planned);
            }
            cx.raft.handle(now, Input::Carried { to, planned, first, last: last.index, bytes });
        }
    }

    /// Drops the pending messages and reads of a disconnected peer.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.reads.forget(node);
    }
}

/// Returns whether an older release, which supports only feature level 2 of the cluster-wide format, would misinterpret
/// this entry or the state that results from it.
fn needs_level_3(entry: &Entry) -> bool {
    let header = entry.header();
    match header.kind {
        EntryKind::Normal => header.count == 0,
        EntryKind::Configuration => is_milestone(&entry.payload()),
        // This entry raises the feature level, the cluster-wide format version. Peers then reject a release that
        // supports only level 2, so such a release should not even open the log.
        EntryKind::Registry => matches!(
            codec::decode(&entry.payload(), "registry"),
            Ok(Command::RaiseLevel { level }) if old_levels::has_checkpoint_markers(level)
        ),
        EntryKind::Noop | EntryKind::Founding => false,
    }
}

fn marker_of(entry: &Entry) -> Option<CheckpointMarker> {
    let payload = (entry.header().kind == EntryKind::Configuration).then(|| entry.payload())?;
    CheckpointMarker::of(&payload).ok().flatten()
}

/// Returns whether `entry` is a checkpoint marker after which a trim must free all space: the disk is low, or no record
/// remains. Only whole segments are deleted, and never the one that has the marker.
fn needs_new_segment(cx: &Context, entry: &Entry) -> bool {
    marker_of(entry).is_some_and(|marker| {
        cx.disk.is_low() || marker.first.unwrap_or(cx.state.keep.first()) >= entry.header().base_offset.max(1)
    })
}

/// Checks that the message's entries belong to this log, chain to each other, and chain to the preceding local entry.
fn check_chain(tail: &TailCache, raft: &RaftMessage) -> Result<(), String> {
    for (entry, next) in raft.entries.iter().zip(raft.entries.iter().skip(1)) {
        next.follows(entry.header()).map_err(|e| e.to_string())?;
    }
    let Some(first) = raft.entries.first() else { return Ok(()) };
    if first.header().seed != raft.seed {
        return Err("an entry of another log".into());
    }
    if raft.entries.iter().any(|e| e.header().lamport > LAMPORT_MAX) {
        return Err("a Lamport time above the limit".into());
    }
    if raft.entries.iter().any(|e| e.header().time.0 > TIME_MAX) {
        return Err("a time above the limit".into());
    }
    let previous = first.header().index.prev();
    if previous == LogIndex::ZERO {
        let header = first.header();
        if header.kind != EntryKind::Founding || header.base_offset != 0 {
            return Err("the first entry is not a bootstrap entry".into());
        }
        return first.chains_to(CHAIN_GENESIS).map_err(|e| e.to_string());
    }
    let ours = tail.get(previous).map(Entry::header);
    let ours = ours.or_else(|| tail.last().filter(|h| h.index == previous));
    match (ours, raft.message.announced().map(|(previous, _)| previous.term)) {
        // If the preceding entry has the same index and term in both logs, the new entries must chain to its hash.
        // Otherwise one of the two logs is damaged.
        (Some(ours), Some(term)) if ours.term == term => first.follows(ours).map_err(|e| e.to_string()),
        _ => Ok(()),
    }
}

fn next_lamport(host: &Host, previous: Option<&EntryHeader>, count: u32) -> u64 {
    // The Lamport time from gossip is untrusted, so cap it to keep a faulty member from exhausting the range of
    // timestamps.
    let gossiped = host.members.lamport().min(LAMPORT_MAX / 2);
    let latest = previous.map_or(0, |p| p.lamport).max(gossiped);
    latest.saturating_add(u64::from(count.max(1))).min(LAMPORT_MAX)
}

/// Returns the metadata that the Raft core needs for an entry, or `None` for a control entry that cannot be decoded.
fn shape(entry: &Entry) -> Option<EntryShape> {
    let kind = match entry.header().kind {
        EntryKind::Noop => CoreKind::Noop,
        EntryKind::Configuration | EntryKind::Founding => CoreKind::Configuration(configuration_of(entry)?),
        _ => CoreKind::Normal,
    };
    Some(EntryShape { position: entry.header().position(), kind, bytes: entry.bytes().len() as u32 })
}
