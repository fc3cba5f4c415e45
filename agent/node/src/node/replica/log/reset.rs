//! Resets the log of an agent that needs entries which its leader has trimmed.
//!
//! The leader names a trim point, a position at which the log can be trimmed and the agent's new log can start. The
//! agent asks every other member to confirm that point. The agent proceeds when a majority of the voters has confirmed,
//! or when each member has either confirmed or been silent for [`SILENCE_TIMEOUT`]. In the latter case the agent trusts
//! the current leader alone. The agent may be needed for a majority, so it must not wait for a voter that is down.
//!
//! If any member contradicts the leader, the reset is cancelled. Otherwise the process deletes the old log and restarts
//! with an empty one, which replication fills.
//!
//! The trim point is committed. An agent whose new log does not yet extend past that point therefore cannot win an
//! election.

use super::replication::DISCARD_NOTE;
use super::snapshots::{SILENCE_TIMEOUT, send_state_message};
use crate::checkpoint::seed;
use crate::machine::retention::TrimPoint;
use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::{Class, Level, LogReset, Output};
use crate::node::message::LogMessage;
use crate::node::state_message::{LogStart, StateMessage};
use quorate_raft::wal::Start;
use quorate_raft::{LogIndex, Mono, NodeId, Now, mutant};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The interval at which the leader repeats to a lagging member where that member's new log can start (the trim point).
/// The member repeats its requests to confirm that point at the same interval.
const RESEND_INTERVAL: Duration = Duration::from_secs(1);

/// The state of log resets. The leader announces a trim point (a position at which a new log can start) to lagging
/// members. A lagging agent asks the other members to confirm that point.
#[derive(Debug, Default)]
pub(crate) struct LogResets {
    resend_at: Mono,
    /// The trim point that the leader has proposed as this agent's new log start, while the other members are
    /// confirming it.
    candidate: Option<Candidate>,
    /// For each member, the time since which this agent has been waiting for it to confirm a trim point (the start of
    /// the new log). A newer trim point from the leader does not restart the wait, because under load the leader
    /// announces one every second.
    silent_since: BTreeMap<NodeId, Mono>,
}

#[derive(Debug)]
struct Candidate {
    log_start: LogStart,
    /// The id of the leader that announced `log_start`, with its trim point and list of voters.
    leader: NodeId,
    confirmed_by: BTreeSet<NodeId>,
}

impl LogResets {
    pub(super) fn has_candidate(&self) -> bool {
        self.candidate.is_some()
    }

    /// Resends the announcements of a trim point (the start of a new log) and the requests to confirm one. Resets the
    /// local log once the trim point is confirmed. `start` is the last entry trimmed from this disk.
    pub(crate) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now, start: Start) {
        if self.candidate.as_ref().is_some_and(|candidate| !is_behind_trim_point(cx, &candidate.log_start.place)) {
            self.candidate = None;
            self.silent_since.clear();
        }
        self.reset_if_confirmed(host, cx, now);
        if now.mono >= self.resend_at {
            self.resend_at = now.mono.after(RESEND_INTERVAL);
            self.request_confirmations(host, cx, now);
            announce(host, cx, start);
        }
    }

    /// Handles a leader's announcement that this agent is behind the start of the leader's log.
    pub(crate) fn handle_announcement(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        node: NodeId,
        log_start: LogStart,
    ) {
        let is_leader = cx.raft.leader().is_none_or(|leader| leader == node);
        let is_ours = cx.log_id.or(host.shards.rejoins).is_none_or(|id| id == log_start.log_id);
        let is_behind = is_behind_trim_point(cx, &log_start.place);
        let is_known =
            self.candidate.as_ref().is_some_and(|known| known.leader == node && known.log_start == log_start);
        if is_leader && is_ours && is_behind && !is_known && !host.lifecycle.is_stopping {
            self.candidate = Some(Candidate { log_start, leader: node, confirmed_by: BTreeSet::new() });
            self.request_confirmations(host, cx, now);
            self.reset_if_confirmed(host, cx, now);
        }
    }

    /// Requests confirmation from the voters that the leader named and from the locally known members, except those
    /// that have already confirmed.
    fn request_confirmations(&mut self, host: &Host, cx: &mut Context, now: Now) {
        let Some(Candidate { log_start, confirmed_by, .. }) = &self.candidate else { return };
        let mut pending = &log_start.voters | &cx.raft.configuration().members();
        pending.retain(|node| *node != host.me && !confirmed_by.contains(node));
        self.silent_since.retain(|node, _| pending.contains(node));
        for node in pending {
            self.silent_since.entry(node).or_insert(now.mono);
            if host.peers.is_up(node) {
                // Use the announced log id, because this agent may not have a log yet.
                let message = Box::new(StateMessage::Confirm { place: log_start.place });
                cx.send_to_replica(node, Class::Peer, LogMessage::State { seed: seed(&log_start.log_id), message });
            }
        }
    }

    /// Responds to a peer's request to confirm a trim point.
    pub(crate) fn handle_confirm_request(host: &Host, cx: &mut Context, node: NodeId, trim_point: TrimPoint) {
        let (index, retention) = (trim_point.index(), &cx.state.keep);
        let is_known =
            retention.places().next().is_some_and(|oldest| oldest.index() <= index) && cx.applied.index >= index;
        let own = retention.place_at(index).map(TrimPoint::start);
        let is_match = own == Some(trim_point.start());
        // A point between two markers is added by a later entry, which this agent may not have applied yet.
        let before = trim_point.before;
        let may_be_added = own.is_none() && cx.raft.term_at(before.index).is_none_or(|term| term == before.term);
        let may_be_added = may_be_added && !(cx.raft.knows_commit() && cx.is_applied() && !cx.disk.is_low());
        // Stay silent if the applied state does not cover the trim point.
        if is_known && !may_be_added && !cx.applied.lacks_state {
            send_state_message(host, cx, node, Class::Peer, StateMessage::Confirmed { index, holds: is_match });
        }
    }

    /// Handles a member's confirmation or contradiction of the trim point at `index`.
    pub(crate) fn confirmed(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        node: NodeId,
        index: LogIndex,
        is_match: bool,
    ) {
        let Some(candidate) = &mut self.candidate else { return };
        // A member that contradicts the leader cancels the reset, even if the leader has announced a newer trim point
        // since that member was asked.
        if !is_match && self.silent_since.remove(&node).is_some() {
            let name = cx.name_of(host, node);
            cx.warn_about_peer(
                host,
                now,
                node,
                &format!("{name} has a different history than the leader, so this agent keeps its log"),
            );
            self.candidate = None;
        } else if is_match && candidate.log_start.place.index() == index {
            candidate.confirmed_by.insert(node);
            self.silent_since.remove(&node);
            self.reset_if_confirmed(host, cx, now);
        }
    }

    fn reset_if_confirmed(&mut self, host: &Host, cx: &mut Context, now: Now) {
        let Some(Candidate { log_start, leader, confirmed_by }) = &self.candidate else { return };
        let LogStart { log_id, place: trim_point, voters } = log_start;
        // Otherwise the reset would wait for an answer that it already has.
        assert!(
            confirmed_by.iter().all(|node| !self.silent_since.contains_key(node)),
            "a confirming member is awaited"
        );
        // An agent with an empty log has nothing to lose, so it needs no confirmation before it resets.
        let is_empty = cx.raft.last().index == LogIndex::ZERO;
        // Cap the required number of confirmations at the number of other voters, because this agent may be one of only
        // two.
        let others = voters.iter().filter(|node| **node != host.me).count();
        let has_majority = confirmed_by.intersection(voters).count() >= (voters.len() / 2 + 1).min(others);
        // Require a confirmation from a member other than the leader, because a faulty leader may have named itself as
        // the only voter.
        let is_witnessed = confirmed_by.iter().any(|node| *node != *leader) || !has_witnesses(host, cx, *leader);
        let is_silent = |since: &Mono| now.mono.since(*since) >= SILENCE_TIMEOUT;
        // Wait for connected members, because one may be about to contradict the leader.
        let has_all_answers =
            self.silent_since.iter().all(|(node, since)| is_silent(since) || !host.peers.is_up(*node));
        let by_majority = has_majority && is_witnessed && has_all_answers;
        let is_current_leader = cx.raft.leader().is_some_and(|current| current == *leader);
        let by_leader =
            is_current_leader && self.silent_since.values().all(is_silent) && !mutant!(NewStartWaitsForDeadVoter);
        let is_sure = is_behind_trim_point(cx, trim_point) && (is_empty || by_majority || by_leader);
        if !is_sure && !mutant!(BegunOnOneWord) {
            return;
        }
        assert!(cx.raft.committed() < trim_point.before.index, "a reset would discard committed entries for good");
        assert!(cx.log_id.is_none_or(|own| own == *log_id) || is_empty, "a reset would replace this log by another");
        let (reset, index) = (LogReset { log_id: *log_id, start: trim_point.start() }, trim_point.index());
        // A log that is long enough is reset only because it conflicts. The leader has trimmed the entries that show where.
        if cx.raft.last().index >= trim_point.before.index {
            let first = cx.state.log.next_offset();
            let text = format!("discarding any records of this agent from offset {first} on for the log of the leader");
            cx.note(Level::Warn, format!("{text}; {DISCARD_NOTE}"));
        }
        self.candidate = None;
        let text = format!(
            "the other members have trimmed the entries that this agent lacks; it begins a new log at entry {index}, and gets a snapshot from them"
        );
        cx.note(Level::Info, text);
        cx.emit(Output::ResetLog(reset));
    }
}

/// On the leader, announces the latest trim point, a position at which a member's log can restart. The recipients
/// are the members that need entries which are already trimmed, and those whose disk is full.
fn announce(host: &Host, cx: &mut Context, start: Start) {
    let last_trimmed = start.position.index;
    // The trim point comes from the applied state and is therefore committed. So the leader can announce it even if the
    // lagging members are needed for a quorum and nothing new can be committed.
    let is_trimmed = cx.state.keep.disk_start().is_some() || last_trimmed > LogIndex::ZERO;
    if !cx.raft.is_leader() || !is_trimmed || cx.applied.lacks_state || cx.applied.halted.is_some() {
        return;
    }
    // Prefer the latest trim point that preserves every readable record. After a restart, however, the applied state
    // may be older than this disk's last trim, and the state cannot catch up without a majority. In that case use the
    // point at which the log on this disk starts.
    let latest =
        if mutant!(RestoredLogNotAnnounced) { cx.state.keep.disk_start() } else { cx.state.keep.latest_start() };
    let latest = latest.filter(|trim_point| trim_point.before.index >= last_trimmed);
    let trim_point =
        latest.or_else(|| cx.state.keep.places().find(|trim_point| trim_point.before.index == last_trimmed)).copied();
    // A point between two markers is added by a later entry, which that state may lack too.
    let trim_point = trim_point.or_else(|| (!mutant!(RestoredLogNotAnnounced)).then(|| TrimPoint::at(start)));
    let (Some(trim_point), Some(log_id)) = (trim_point, cx.log_id) else { return };
    let configuration = cx.raft.configuration();
    let message = StateMessage::Behind(LogStart {
        log_id,
        place: trim_point,
        voters: &configuration.voters | &configuration.outgoing,
    });
    let mut members: BTreeSet<NodeId> = cx.raft.behind().collect();
    // A member that needs already trimmed entries will reset its log, and will then need a snapshot.
    cx.awaiting_snapshot.extend(members.iter().copied());
    let full = cx.raft.status().peers.into_iter().filter(|(_, peer)| peer.full);
    members.extend(full.map(|(node, _)| node));
    for node in members {
        send_state_message(host, cx, node, Class::Peer, message.clone());
    }
}

/// Returns whether a majority of the locally known voters is reachable, not counting the leader. If so, at least one
/// reachable voter took part in every commit and membership change. Some reachable voter can therefore confirm the
/// leader's trim point, if that point is genuine.
fn has_witnesses(host: &Host, cx: &Context, leader: NodeId) -> bool {
    let voters = &cx.raft.configuration().voters;
    let is_here = |node: &&NodeId| **node != leader && (**node == host.me || host.peers.is_up(**node));
    voters.iter().filter(is_here).count() > voters.len() / 2
}

/// Returns whether the local log does not reach the trim point, because it is too short or ends with conflicting
/// uncommitted entries.
fn is_behind_trim_point(cx: &Context, trim_point: &TrimPoint) -> bool {
    let before = trim_point.before;
    cx.raft.committed() < before.index && cx.raft.term_at(before.index) != Some(before.term)
}
