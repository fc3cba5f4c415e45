//! Compares the replicated state between members at checkpoint markers, the log entries at which all of them save a
//! checkpoint. Also transfers snapshots to members that lack the state.
//!
//! A member whose log does not start at the first entry cannot compute the state from its log alone. It copies a
//! snapshot from another member, preferably one whose hash a majority of the voters has reported. If voters are
//! unreachable, it copies the leader's snapshot, which stays unconfirmed until they return (see `state_hashes`). A
//! member that lacks the state votes and stores entries, but serves no requests.

use super::state_hashes::{Report, Reports, StateHashes};
use crate::checkpoint::{Checkpoint, FILE_BYTES_MAX};
use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::{Class, Garbage, Level, Output, StorageOutput};
use crate::node::message::LogMessage;
use crate::node::state_message::{SNAPSHOT_CHUNK_BYTES_MAX, StateHash, StateMessage};
use quorate_primitives::Backoff;
use quorate_raft::{LogIndex, Mono, NodeId, Now, mutant};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

/// The interval between two kinds of periodic message: the leader's reports of the clock on which leases expire, and a
/// member's announcements that it needs a snapshot.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The time after which an unresponsive snapshot source is skipped.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for a snapshot download once 1 MiB has been received. It is longer than `RESPONSE_TIMEOUT` because the
/// source of a large snapshot may be busy saving its next checkpoint, and decoding the snapshot takes about as long as
/// such a save.
const LARGE_SNAPSHOT_TIMEOUT: Duration = Duration::from_mins(2);
/// The time after which this agent stops waiting for an unresponsive member.
pub(super) const SILENCE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for the state hash of a leader that has the replicated state. If the leader reports none in this
/// time, a snapshot from any other member is accepted, provided that no members disagree about the state.
const LEADER_TIMEOUT: Duration = Duration::from_mins(1);

/// The state hash comparison and the snapshot transfers of this node.
#[derive(Debug, Default)]
pub(crate) struct Snapshots {
    hashes: StateHashes,
    /// Whether this agent's state derives from a snapshot that no majority has confirmed.
    is_unconfirmed: bool,
    report_at: Mono,
    /// The time at which a member first offered a snapshot that fits the local log. The wait for the other voters to
    /// confirm the snapshot starts at this time. The time that this agent spent catching up before then says nothing
    /// about whether those voters are available.
    offered_since: Option<Mono>,
    /// The peers that were notified that this agent needs a snapshot. A peer stays listed until this agent has sent it
    /// the hash of a newly saved checkpoint, which shows that no snapshot is needed any more. This holds even for a
    /// peer that has left the Raft group.
    notified_peers: BTreeSet<NodeId>,
    download: Option<SnapshotDownload>,
    /// The number of consecutive downloads that have timed out although their sources were connected.
    timeouts: u32,
    /// The snapshot downloads that failed because the snapshot was invalid or unavailable at the source. Each is a pair
    /// of the source's node id and the snapshot index.
    failed_sources: BTreeSet<(NodeId, LogIndex)>,
    /// The pending disk reads for members that download a snapshot: node id and request id, by read token.
    uploads: BTreeMap<u64, (NodeId, u64)>,
    is_outvoted: bool,
    /// The buffers of abandoned downloads, which the next tick passes on to be freed.
    abandoned: Vec<Vec<u8>>,
}

#[derive(Debug)]
struct SnapshotDownload {
    index: LogIndex,
    hash: StateHash,
    source: NodeId,
    is_confirmed: bool,
    id: u64,
    /// The time at which the download times out.
    deadline: Mono,
    bytes: Vec<u8>,
}

/// Sends a `StateMessage` (about state hashes, snapshots or trim points) to a peer, if it is connected.
pub(super) fn send_state_message(host: &Host, cx: &mut Context, node: NodeId, class: Class, message: StateMessage) {
    if let Some(seed) = cx.log_seed().filter(|_| host.peers.is_up(node)) {
        cx.send_to_replica(node, class, LogMessage::State { seed, message: Box::new(message) });
    }
}

/// Sends a `StateMessage` (about state hashes, snapshots or trim points) to all other members of the Raft group.
fn send_to_members(host: &Host, cx: &mut Context, message: &StateMessage) {
    for node in cx.raft.configuration().members() {
        if node != host.me {
            send_state_message(host, cx, node, Class::Peer, message.clone());
        }
    }
}

impl Snapshots {
    /// Sends the periodic reports to other members. If this agent lacks the replicated state, also starts a snapshot
    /// download or times one out.
    pub(crate) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now, last_trimmed: LogIndex) {
        self.abandoned.drain(..).for_each(|bytes| cx.emit(Output::Free(Garbage::Bytes(bytes))));
        let is_report_due = now.mono >= self.report_at;
        if is_report_due {
            self.report_at = now.mono.after(REPORT_INTERVAL);
            if cx.is_ready_leader() {
                let us = cx.lease_clock.us();
                send_to_members(host, cx, &StateMessage::Running { us });
            }
        }
        // A member needs a snapshot until it reports a checkpoint or leaves the group, even across reconnects.
        let members = cx.raft.configuration().members();
        cx.awaiting_snapshot.retain(|node| members.contains(node));
        if !cx.applied.lacks_state {
            self.offered_since = None;
            self.timeouts = 0;
            return;
        }
        if is_report_due {
            // Also notify agents outside the Raft group. An agent that has just left the group may hold the last copy
            // of the replicated state.
            let others = host.peers.up().map(|peer| peer.node).filter(|node| !cx.is_of_another_log(host, *node));
            for node in others.collect::<Vec<_>>() {
                self.announce_missing_state(host, cx, node);
            }
        }
        if let Some(download) = self.download.as_ref().filter(|download| now.mono >= download.deadline) {
            self.timeouts += u32::from(host.peers.is_up(download.source));
            self.skip_source();
        }
        if self.download.is_none() {
            // The snapshot must not be ahead of the durable log, and the log must continue where the snapshot ends.
            let fitting = last_trimmed..=cx.raft.durable().min(cx.raft.committed());
            if self.hashes.within(fitting.clone()).any(|(_, reports)| !reports.hashes_of_others(host.me).is_empty()) {
                self.offered_since.get_or_insert(now.mono);
            }
            let waited = self.offered_since.map_or(Duration::ZERO, |since| now.mono.since(since));
            if let Some((index, Report { hash, is_confirmed }, source)) = self.choose(host, cx, fitting, waited) {
                let (id, deadline) = (cx.token(), now.mono.after(self.first_chunk_timeout()));
                self.download =
                    Some(SnapshotDownload { index, hash, source, is_confirmed, id, deadline, bytes: Vec::new() });
                send_state_message(host, cx, source, Class::Peer, StateMessage::Ask { id, index, at: 0 });
            } else {
                // No other source is left, so allow retrying those that failed.
                self.failed_sources.clear();
            }
        }
    }

    /// Returns the time to wait for the first chunk. It doubles with each timeout, because the link may be slow.
    fn first_chunk_timeout(&self) -> Duration {
        Backoff::new(RESPONSE_TIMEOUT, LARGE_SNAPSHOT_TIMEOUT).after(self.timeouts)
    }

    fn announce_missing_state(&mut self, host: &Host, cx: &mut Context, node: NodeId) {
        self.notified_peers.insert(node);
        send_state_message(host, cx, node, Class::Peer, StateMessage::Lacks);
    }

    /// Chooses a snapshot and its source: the newest confirmed snapshot, or else the newest acceptable unconfirmed one.
    fn choose(
        &self,
        host: &Host,
        cx: &Context,
        fitting: RangeInclusive<LogIndex>,
        waited: Duration,
    ) -> Option<(LogIndex, Report, NodeId)> {
        let (voters, leader) = (&cx.raft.configuration().voters, cx.leader(host));
        let newest = |is_confirmed: bool, accepts: &dyn Fn(&Reports, StateHash) -> bool| {
            self.hashes.within(fitting.clone()).find_map(|(index, reports)| {
                let hash = reports.hashes_of_others(host.me).into_iter().find(|hash| accepts(reports, *hash))?;
                let is_usable_source =
                    |node: &NodeId| host.peers.is_up(*node) && !self.failed_sources.contains(&(*node, index));
                // Download from the leader only as a last resort, because it is busy with all commits.
                let source =
                    reports.holders(hash).filter(is_usable_source).min_by_key(|node| (Some(*node) == leader, *node))?;
                Some((index, Report { hash, is_confirmed }, source))
            })
        };
        let is_disputed = self.hashes.is_disputed(host.me);
        let is_sole_voter = voters.iter().all(|voter| *voter == host.me);
        let confirmed = newest(true, &|reports, hash| {
            reports.confirms(hash, host.me, voters) && !(is_sole_voter && is_disputed) || mutant!(StateFromAnyone)
        });
        if confirmed.is_some() || is_disputed || waited < SILENCE_TIMEOUT || mutant!(StateWaitsForDeadVoter) {
            return confirmed;
        }
        let leader_lacks_state =
            leader.is_some_and(|leader| leader == host.me || cx.awaiting_snapshot.contains(&leader));
        let accepts_any = leader_lacks_state || waited >= LEADER_TIMEOUT;
        newest(false, &|reports, hash| accepts_any || leader.and_then(|leader| reports.of(leader)) == Some(hash))
    }

    /// Abandons the current download because the snapshot is unavailable or invalid, so that another source is tried.
    fn skip_source(&mut self) {
        if let Some(SnapshotDownload { index, source, bytes, .. }) = self.download.take() {
            self.abandoned.push(bytes);
            self.failed_sources.insert((source, index));
        }
    }

    /// Records that a member needs a snapshot, and reports this agent's checkpoints to it.
    pub(crate) fn handle_missing_state(&mut self, host: &Host, cx: &mut Context, node: NodeId) {
        cx.awaiting_snapshot.insert(node);
        self.report_own_hashes(host, cx, node);
    }

    /// Reports the hashes of this agent's two checkpoints to `node`.
    fn report_own_hashes(&self, host: &Host, cx: &mut Context, node: NodeId) {
        for (index, hash) in self.hashes.of(host.me).take(2) {
            self.report(host, cx, node, index, hash);
        }
    }

    fn report(&self, host: &Host, cx: &mut Context, node: NodeId, index: LogIndex, hash: StateHash) {
        let message = if self.is_unconfirmed {
            StateMessage::SavedUnconfirmed { index, hash }
        } else {
            StateMessage::Saved { index, hash }
        };
        send_state_message(host, cx, node, Class::Peer, message);
    }

    /// Repeats this agent's reports to a newly connected peer, which has missed the earlier ones.
    pub(crate) fn peer_up(&mut self, host: &Host, cx: &mut Context, node: NodeId) {
        self.report_own_hashes(host, cx, node);
        if cx.applied.lacks_state {
            self.announce_missing_state(host, cx, node);
        }
    }

    /// Cancels the snapshot transfers to and from a disconnected peer.
    pub(crate) fn peer_lost(&mut self, node: NodeId) {
        self.uploads.retain(|_, (to, _)| *to != node);
        if self.download.as_ref().is_some_and(|download| download.source == node) {
            self.skip_source();
        }
    }

    /// Records the hash of the checkpoint that this agent loaded at startup.
    pub(crate) fn resumed(&mut self, me: NodeId, index: LogIndex, state: u128) {
        self.hashes.insert(index, me, Report { hash: state.into(), is_confirmed: true });
    }

    /// Marks the state loaded at startup as not confirmed by a majority, because it was still unconfirmed at shutdown.
    pub(crate) fn resumed_unconfirmed(&mut self) {
        self.is_unconfirmed = true;
    }

    /// Records the state hash of a newly saved checkpoint, compares it with the other members' hashes, and reports it
    /// to them.
    pub(crate) fn saved(&mut self, host: &Host, cx: &mut Context, now: Now, index: LogIndex, state: u128) {
        // Only checkpoints taken at a checkpoint marker entry can be compared, because all members take those at the
        // same index.
        if cx.state.keep.place_at(index).is_some() {
            let hash = StateHash::from(state);
            self.hashes.insert(index, host.me, Report { hash, is_confirmed: !self.is_unconfirmed });
            self.compare(host, cx, now, index);
            let mut recipients = std::mem::take(&mut self.notified_peers);
            recipients.extend(cx.raft.configuration().members());
            recipients.into_iter().for_each(|node| self.report(host, cx, node, index, hash));
        }
    }

    /// Compares this agent's state hash at `index` with those of the voters. If they agree, an unconfirmed state
    /// becomes confirmed. If a majority has a different hash, this agent stops applying the log.
    fn compare(&mut self, host: &Host, cx: &mut Context, now: Now, index: LogIndex) {
        let Some(reports) = self.hashes.at(index) else { return };
        let Some(own) = reports.of(host.me) else { return };
        let voters = cx.raft.configuration().voters.clone();
        if self.is_unconfirmed && !cx.applied.lacks_state && reports.confirms(own, host.me, &voters) {
            self.is_unconfirmed = false;
            cx.emit_storage(StorageOutput::MarkState { is_confirmed: true });
            cx.note(Level::Info, "the other voters have confirmed the state that this agent copied");
            return cx
                .raft
                .configuration()
                .members()
                .into_iter()
                .for_each(|node| self.report_own_hashes(host, cx, node));
        }
        if self.is_unconfirmed {
            for voter in voters.iter().filter(|voter| reports.of(**voter).is_some_and(|hash| hash != own)) {
                let what = "its state differs from the one that this agent copied while voters were down; one of them is faulty";
                cx.warn_about_peer(host, now, *voter, what);
            }
        }
        if self.is_outvoted || !reports.outvotes(host.me, &voters) {
            return;
        }
        self.is_outvoted = true;
        let text = format!(
            "most voters have computed another state than this agent from the same log, up to entry {index}: its memory or disk may be faulty; this agent has stopped applying the log; restart it, and it computes or takes the state again"
        );
        cx.note(Level::Error, text.clone());
        cx.applied.halted = Some(text);
        cx.emit_storage(StorageOutput::ForgetStates);
    }

    // Messages from other members.

    /// Handles the state hash that a member reports for its checkpoint at the log index `index`.
    pub(super) fn reported(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        node: NodeId,
        index: LogIndex,
        report: Report,
    ) {
        cx.awaiting_snapshot.remove(&node);
        let is_member = cx.raft.configuration().is_member(node);
        if index > LogIndex::ZERO && (cx.applied.lacks_state || is_member) {
            self.hashes.insert(index, node, report);
            self.compare(host, cx, now, index);
        }
    }

    /// Handles a member's request for a snapshot chunk by reading it from disk.
    pub(crate) fn handle_chunk_request(&mut self, cx: &mut Context, node: NodeId, id: u64, index: LogIndex, at: u64) {
        let token = cx.token();
        self.uploads.retain(|_, (to, _)| *to != node);
        self.uploads.insert(token, (node, id));
        cx.emit_storage(StorageOutput::ReadState { token, index, at, bytes_max: SNAPSHOT_CHUNK_BYTES_MAX });
    }

    /// Sends a snapshot chunk that was read from disk to the member that requested it.
    pub(crate) fn chunk_read(&mut self, host: &Host, cx: &mut Context, token: u64, found: Option<(u64, Vec<u8>)>) {
        if let Some((node, id)) = self.uploads.remove(&token) {
            let (len, bytes) = found.unwrap_or_default();
            send_state_message(host, cx, node, Class::Bulk, StateMessage::Piece { id, len, bytes });
        }
    }

    pub(crate) fn handle_chunk(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        node: NodeId,
        (id, len): (u64, u64),
        bytes: &[u8],
    ) {
        let Some(download) = self.download.as_mut().filter(|download| download.id == id && download.source == node)
        else {
            return;
        };
        let received = download.bytes.len() as u64;
        if bytes.is_empty() || len > FILE_BYTES_MAX || received + bytes.len() as u64 > len {
            self.skip_source();
            return cx.request_tick(now);
        }
        // Allocate once, because growing a large buffer may copy it. Memory is committed only as chunks arrive.
        let _ = download.bytes.try_reserve_exact((len - received) as usize);
        download.bytes.extend_from_slice(bytes);
        let is_large = download.bytes.len() >= SNAPSHOT_CHUNK_BYTES_MAX;
        download.deadline = now.mono.after(if is_large { LARGE_SNAPSHOT_TIMEOUT } else { RESPONSE_TIMEOUT });
        let at = download.bytes.len() as u64;
        if at < len {
            let index = download.index;
            return send_state_message(host, cx, node, Class::Peer, StateMessage::Ask { id, index, at });
        }
        let bytes = std::mem::take(&mut download.bytes);
        cx.emit_storage(StorageOutput::CheckState { id, bytes });
    }

    /// Handles a decoded snapshot. Returns it if it has the expected index, log id and hash.
    pub(crate) fn checked(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        id: u64,
        result: Result<(Box<Checkpoint>, u128), String>,
    ) -> Option<Box<Checkpoint>> {
        let Some(download) = self.download.as_ref().filter(|download| download.id == id && cx.applied.lacks_state)
        else {
            if let Ok((unwanted, _)) = result {
                cx.emit(Output::Free(Garbage::State(Box::new(unwanted.state))));
            }
            return None;
        };
        let &SnapshotDownload { index, hash, source, is_confirmed, .. } = download;
        let fits = result.and_then(|(checkpoint, state)| {
            let is_expected = checkpoint.index() == index && Some(checkpoint.log_id) == cx.log_id;
            let hash_matches = StateHash::from(state) == hash || mutant!(StateFromAnyone);
            if is_expected && hash_matches {
                Ok(checkpoint)
            } else {
                cx.emit(Output::Free(Garbage::State(Box::new(checkpoint.state))));
                Err("it is not the state that most voters have".to_owned())
            }
        });
        match fits {
            Ok(checkpoint) => {
                let name = cx.name_of(host, source);
                let caveat = if is_confirmed { "" } else { "; it is compared with the other voters' when they answer" };
                cx.note(Level::Info, format!("took the state after entry {index} from {name}{caveat}"));
                self.is_unconfirmed = !is_confirmed;
                cx.emit_storage(StorageOutput::MarkState { is_confirmed });
                self.download = None;
                Some(checkpoint)
            }
            Err(why) => {
                cx.warn_about_peer(host, now, source, &format!("its state after entry {index} was refused: {why}"));
                self.skip_source();
                cx.request_tick(now);
                None
            }
        }
    }

    /// Returns a problem report for operators while this agent has no state.
    pub(crate) fn problem(&self, host: &Host, cx: &Context) -> Option<String> {
        let text = match &self.download {
            Some(download) => {
                format!(
                    "this agent is copying the state after entry {} from {}",
                    download.index,
                    cx.name_of(host, download.source)
                )
            }
            None => "this agent waits until the other voters have saved a state that it can copy".to_owned(),
        };
        cx.applied
            .lacks_state
            .then(|| format!("this agent has the log, but not yet the matching snapshot, so it serves nothing: {text}"))
    }
}
