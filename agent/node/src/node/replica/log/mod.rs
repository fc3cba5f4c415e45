//! The node's log component. It moves entries between the Raft core, the disk, the other members and the state
//! machines.

mod apply;
mod checkpoint_cost;
mod checkpoints;
mod compactor;
mod deletion_scan;
mod divergence;
mod erasure;
mod expiry;
mod first_election;
mod holders;
mod lost_files;
mod markers;
pub(super) mod oldest_record;
mod peer_reads;
mod repair;
mod repair_server;
mod replication;
mod reset;
mod round_schedule;
mod snapshots;
mod stalled_copies;
mod state_hashes;
mod tail_cache;
mod trim_requests;
mod trimming;
mod writes;

use crate::bootstrap::Proposal;
use crate::checkpoint::{Checkpoint, Loaded, Written};
use crate::compaction::{Job, JobResult};
use crate::machine::internal_command::{self, InternalCommand};
use crate::machine::log::LogMachine;
use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::{Class, Level, RepairFailed};
use crate::node::message::{ChainPoint, RaftMessage, RepairResponse};
use crate::node::state_message::StateMessage;
use apply::Apply;
use bytes::Bytes;
use checkpoints::Checkpoints;
use compactor::Compactor;
use deletion_scan::DeletionScan;
use divergence::DivergenceCheck;
use erasure::Erasure;
use first_election::FirstElection;
pub(crate) use holders::retention_status;
use lost_files::LostFiles;
use markers::{DueEntry, MarkerScheduler};
pub(crate) use markers::{RetentionChange, overdue};
use quorate_raft::wal::{DamagedRange, Entry, EntryHeader, EntryKind, Erasable, Repaired, Start};
use quorate_raft::{Input, LogIndex, NodeId, Now, Outcome, PersistTicket, Term, Wall, mutant};
use repair::Repair;
use repair_server::RepairServer;
use replication::Replication;
use reset::LogResets;
use snapshots::{Snapshots, send_state_message};
use stalled_copies::StalledCopies;
use state_hashes::Report;
use trimming::Trimming;

/// The components that replicate, apply, checkpoint, repair and trim the log.
#[derive(Debug)]
pub(crate) struct Log {
    pub(crate) replication: Replication,
    pub(crate) apply: Apply,
    pub(crate) checkpoints: Checkpoints,
    pub(crate) repair: Repair,
    repair_server: RepairServer,
    pub(crate) divergence: DivergenceCheck,
    pub(crate) snapshots: Snapshots,
    pub(crate) stalled_copies: StalledCopies,
    pub(crate) lost_files: LostFiles,
    markers: MarkerScheduler,
    trimming: Trimming,
    erasure: Erasure,
    compactor: Compactor,
    /// The current term, and the scan that belongs to it.
    deletion_scan: (Term, DeletionScan),
    resets: LogResets,
    first_election: FirstElection,
}

impl Log {
    /// Creates the component for a recovered log. `start` describes the entry before the first retained one.
    pub(crate) fn new(start: Start, last: Option<EntryHeader>) -> Self {
        Self {
            replication: Replication::new(last),
            apply: Apply::default(),
            checkpoints: Checkpoints::default(),
            repair: Repair::default(),
            repair_server: RepairServer::default(),
            divergence: DivergenceCheck::default(),
            snapshots: Snapshots::default(),
            stalled_copies: StalledCopies::default(),
            markers: MarkerScheduler::default(),
            lost_files: LostFiles::default(),
            trimming: Trimming::new(start),
            erasure: Erasure::default(),
            compactor: Compactor::default(),
            deletion_scan: Default::default(),
            resets: LogResets::default(),
            first_election: FirstElection::default(),
        }
    }

    /// Restores the state from the loaded checkpoint and registers the damaged ranges. `start` describes the entry
    /// before the first retained one.
    pub(crate) fn resume(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        (loaded, measured): (Loaded, Option<Written>),
        start: Start,
        damaged: Vec<DamagedRange>,
    ) {
        if let Some((index, state)) = self.checkpoints.resume(cx, loaded, measured) {
            self.snapshots.resumed(host.me, index, state);
        }
        if cx.applied.index < self.trimming.last_trimmed() {
            // The oldest entries are trimmed and no checkpoint covers them, so this node needs a snapshot.
            (cx.applied.index, cx.applied.lacks_state) = (self.trimming.last_trimmed(), true);
            cx.applied.term = start.position.term;
            cx.state.log = LogMachine::at(start.next_offset);
        }
        cx.applied.halted = cx.why_too_old(host);
        self.repair.update_damage(cx, now, damaged);
    }

    /// Returns the first offset that readers of this agent may request.
    pub(crate) fn first_offset(&self, cx: &Context) -> u64 {
        self.trimming.first_offset(cx)
    }

    /// Returns whether a checkpoint, a repair or a round of compaction is in progress.
    pub(super) fn has_work(&self) -> bool {
        self.checkpoints.has_pending() || self.repair.is_active() || self.is_compacting() || self.compactor.wants_marker
    }

    /// Returns whether a component waits for the time to retry, or for a timeout.
    pub(super) fn needs_watching(&self, cx: &Context) -> bool {
        let is_erasing = self.erasure.is_pending(self.first_offset(cx)) || self.lost_files.problem().is_some();
        let waits = self.checkpoints.has_failed() || self.repair.has_damage() || self.resets.has_candidate();
        waits || is_erasing || self.trimming.waits_for_member() || self.compactor.has_work_soon
    }

    /// Processes the pending outputs of the Raft core.
    pub(crate) fn drain(&mut self, host: &Host, cx: &mut Context, now: Now) {
        self.replication.drain(host, cx, now);
    }

    pub(crate) fn received(&mut self, host: &Host, cx: &mut Context, now: Now, node: NodeId, raft: RaftMessage) {
        self.replication.receive(host, cx, now, node, raft);
    }

    pub(crate) fn bootstrap(&mut self, host: &Host, cx: &mut Context, now: Now) {
        self.replication.bootstrap(host, cx, now);
    }

    pub(crate) fn bootstrap_jointly(&mut self, host: &Host, cx: &mut Context, now: Now, proposal: &Proposal) {
        self.replication.bootstrap_jointly(host, cx, now, proposal);
        self.first_election.bootstrapped(host, cx);
    }

    /// Proposes one entry, given as kind, payload and record count. Returns its header if it was appended immediately.
    pub(crate) fn propose(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        ticket: u64,
        entry: (EntryKind, Bytes, u32),
    ) -> Option<EntryHeader> {
        let header = self.replication.propose(host, cx, now, ticket, entry)?;
        if header.count > 0 {
            cx.watch_timestamp(now, header.time);
        }
        Some(header)
    }

    /// Reports to the Raft core that all writes up to `ticket` are durable.
    pub(crate) fn written(&mut self, cx: &mut Context, now: Now, ticket: PersistTicket) {
        self.replication.writes.durable(now.mono, ticket);
        cx.raft.handle(now, Input::Persisted { ticket });
        self.first_election.written(cx, now);
    }

    /// Halts this node after the write-ahead log rejected an inconsistent write. Nothing more becomes durable until a
    /// restart, so nothing more is acknowledged.
    pub(crate) fn write_refused(&mut self, cx: &mut Context, why: &str) {
        let text = format!(
            "the log on disk refused an entry ({why}), so this agent has stopped taking part in Raft; restart it"
        );
        cx.note(Level::Error, text.clone());
        cx.applied.halted = Some(text);
    }

    /// Routes the result of a log read to the component that requested it: a search for expired or deleted records, the
    /// repair or catch-up of a peer, or the state machines.
    pub(crate) fn fetched(&mut self, host: &Host, cx: &mut Context, now: Now, token: u64, entries: Vec<Entry>) {
        if self.markers.trim_requests.take_read(token) {
            return self.add_trim_point(host, cx, now, &entries);
        }
        if self.markers.expiry.fetched(cx, now, token, &entries)
            || oldest_record::fetched(cx, now, token, &entries)
            || self.deletion_scan.1.fetched(cx, now, self.trimming.last_trimmed(), token, &entries)
        {
            return;
        }
        let Some(entries) = self.repair_server.fetched(cx, &self.repair, self.trimming.last_trimmed(), token, entries)
        else {
            return;
        };
        let Some(entries) = self.replication.fetched(cx, now, token, entries) else { return };
        if self.apply.fetched(cx, now, &self.replication.tail, token, entries) {
            self.apply(host, cx, now);
        }
    }

    /// Applies a bounded number of committed entries.
    pub(crate) fn apply(&mut self, host: &Host, cx: &mut Context, now: Now) {
        let (checkpoints, divergence) = (&mut self.checkpoints, &mut self.divergence);
        self.apply.apply_slice(host, cx, now, &mut self.replication.tail, |cx, entry| {
            checkpoints.applied(host, cx, now.mono, entry);
            divergence.applied(entry.header());
        });
    }

    /// Runs the periodic tick of all log components.
    pub(crate) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now) {
        self.replication.writes.latency.tick(now.mono);
        self.report_clocks(host, cx, now);
        self.report_deletions(host, cx, now);
        cx.remember_stream_time(host, now);
        self.first_election.tick(host, cx, now);
        self.repair_server.tick(cx, now);
        self.repair.tick(host, cx, now);
        self.divergence.tick(host, cx, now);
        // If an entry that is still to be applied is unreadable here and a peer has already trimmed it, this node can
        // continue only from a snapshot.
        if self.repair.trimmed_by_peer().is_some_and(|gone| gone > cx.applied.index) && !cx.applied.lacks_state {
            cx.applied.lacks_state = true;
        }
        self.stalled_copies.tick(host, cx, now);
        self.snapshots.tick(host, cx, now, self.trimming.last_trimmed());
        self.resets.tick(host, cx, now, self.trimming.start());
        self.lost_files.tick(now.mono);
        self.compactor.tick(cx);
        // A round reads the records that were there at its start, even if they expire meanwhile.
        let is_read = self.is_compacting() && !cx.disk.is_low() && cx.state.keep.base().is_none();
        if !is_read {
            self.trimming.tick(host, cx, now, self.checkpoints.retained(), self.repair.trimmed_by_peer());
            self.erase(host, cx, now);
        }
    }

    /// Asks the leader for a trim point or a marker, if only that keeps a segment without retained records on this disk.
    fn erase(&mut self, host: &Host, cx: &mut Context, now: Now) {
        let first = self.first_offset(cx);
        let Some(last) = self.erasure.tick(cx, now.mono, first, self.trimming.last_trimmed()) else { return };
        let is_ready = self.checkpoints.is_settled() && !cx.applied.lacks_state && cx.applied.halted.is_none();
        if !is_ready
            || self.trimming.is_possible_after(cx, last, self.checkpoints.retained())
            || mutant!(ErasureNotRequested)
        {
            return;
        }
        let applied = cx.applied.index;
        match cx.raft.leader() {
            _ if cx.raft.is_leader() => self.markers.trim_requests.handle(cx, now.mono, last, applied),
            Some(leader) => {
                send_state_message(host, cx, leader, Class::Peer, StateMessage::WantsTrim { last, applied });
            }
            None => {}
        }
    }

    pub(super) fn erasable_found(&mut self, cx: &mut Context, now: Now, found: Erasable) {
        self.erasure.found(now.mono, found);
        cx.request_tick(now);
    }

    /// On the leader, proposes a trim point between the two `entries`.
    fn add_trim_point(&mut self, host: &Host, cx: &mut Context, now: Now, entries: &[Entry]) {
        if let Some(end) = trim_requests::segment_end(cx, entries) {
            let payload = internal_command::encode(cx.lease_clock.us(), &[InternalCommand::SegmentEnd(end)]);
            let ticket = cx.token();
            self.propose(host, cx, now, ticket, (EntryKind::Normal, payload, 0));
        }
    }

    /// Proposes the entries of compaction that are due.
    fn advance_compaction(&mut self, host: &Host, cx: &mut Context, now: Now) {
        let Some(settings) = cx.compaction(host) else { return };
        while let Some(payload) = self.compactor.next_entry(host, cx, now, settings) {
            let ticket = cx.token();
            let Some(header) = self.propose(host, cx, now, ticket, (EntryKind::Normal, payload, 0)) else { break };
            self.compactor.proposed(cx, &header);
        }
        self.markers.is_wanted_by_compaction = self.compactor.wants_marker;
    }

    pub(super) fn job_stepped(&mut self, cx: &mut Context, now: Now, token: u64, job: Box<Job>, result: JobResult) {
        self.compactor.stepped(cx, now, token, job, result);
    }

    /// Returns whether this leader has its agent's turn to compact.
    pub(crate) fn is_compacting(&self) -> bool {
        self.compactor.is_running()
    }

    pub(crate) fn compaction_problem(&self, cx: &Context, now: Now) -> Option<String> {
        self.compactor.problem(cx, now.mono)
    }

    /// Returns whether this disk lacks records that the state of a compacted shard refers to. After a reset, that lasts
    /// until the latest round is applied.
    pub(crate) fn lacks_base(&self, cx: &Context) -> bool {
        cx.is_compacted() && !cx.state.keep.is_served_from(self.trimming.last_trimmed())
    }

    /// Observes the clocks. On the leader, proposes a report if they have made a step or timestamps are inaccurate.
    fn report_clocks(&mut self, host: &Host, cx: &mut Context, now: Now) {
        let Some(last) = self.replication.tail.last().map(|last| last.time) else { return };
        cx.watch_clocks(host, now, last);
        let Some(report) = cx.due_clock_report(host, now, last) else { return };
        let payload = internal_command::encode(cx.lease_clock.us(), &[InternalCommand::ClockReport(report)]);
        let ticket = cx.token();
        if let Some(header) = self.propose(host, cx, now, ticket, (EntryKind::Normal, payload, 0)) {
            cx.clock_report_proposed(report, &header);
        }
    }

    /// On the leader, finds the streams that trims have affected, and proposes a report.
    fn report_deletions(&mut self, host: &Host, cx: &mut Context, now: Now) {
        // The reports of an earlier term may be lost.
        if self.deletion_scan.0 != cx.raft.term() {
            self.deletion_scan = (cx.raft.term(), DeletionScan::default());
        }
        if cx.is_ready_leader()
            && let Some(report) = self.deletion_scan.1.tick(cx, self.trimming.last_trimmed())
        {
            let payload = internal_command::encode(cx.lease_clock.us(), &[InternalCommand::DeletionReport(report)]);
            let ticket = cx.token();
            if let Some(header) = self.propose(host, cx, now, ticket, (EntryKind::Normal, payload, 0)) {
                self.deletion_scan.1.proposed(header.index);
            }
        }
    }

    /// Proposes an entry if one is due: either a checkpoint marker, at which all members save a checkpoint, or a
    /// retention entry. Returns whether a checkpoint marker was proposed. If so, the marker includes `requested`, the
    /// operator's retention change.
    pub(crate) fn propose_due_marker(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        requested: Option<RetentionChange>,
    ) -> bool {
        self.advance_compaction(host, cx, now);
        if cx.is_compacted() {
            oldest_record::search(cx);
        }
        let timestamp = self.replication.time(host, cx, now);
        // While the present is unknown, records expire only by the lease clock.
        let time =
            if mutant!(TimestampIsPresent) { timestamp } else { cx.present(host, now).unwrap_or(Wall(i64::MIN)) };
        self.markers.expiry.tick(cx, now, time, self.trimming.last_trimmed());
        cx.leading.expired = (cx.state.keep.policy(), self.markers.expiry.first(cx, time));
        match self.markers.next(host, cx, now, (time, timestamp, &self.checkpoints), requested) {
            Some((ticket, DueEntry::Marker(marker))) => {
                self.replication.propose_marker(host, cx, now, ticket, marker);
                true
            }
            Some((ticket, DueEntry::Commands(payload))) => {
                self.propose(host, cx, now, ticket, (EntryKind::Normal, payload, 0));
                false
            }
            None => false,
        }
    }

    /// Handles the outcome of a proposal. Returns whether `ticket` belonged to a checkpoint marker or retention
    /// command.
    pub(crate) fn handle_marker_outcome(&mut self, cx: &mut Context, now: Now, ticket: u64, outcome: Outcome) -> bool {
        self.markers.handle_outcome(cx, now, ticket, outcome)
    }

    pub(crate) fn checkpoint_saved(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        index: LogIndex,
        result: Result<Written, String>,
    ) {
        if let Ok(written) = &result {
            self.snapshots.saved(host, cx, now, index, written.state);
        }
        self.checkpoints.saved(cx, now, index, result);
    }

    /// Installs a snapshot from another member after it has been decoded, if it is the expected one.
    pub(crate) fn snapshot_decoded(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        id: u64,
        result: Result<(Box<Checkpoint>, u128), String>,
    ) {
        if let Some(checkpoint) = self.snapshots.checked(host, cx, now, id, result) {
            self.checkpoints.install_snapshot(host, cx, *checkpoint);
            self.apply.retry_now();
            self.apply(host, cx, now);
        }
    }

    /// Handles a peer's message about state hashes, snapshots or trim points.
    pub(crate) fn handle_state_message(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        node: NodeId,
        seed: u64,
        message: StateMessage,
    ) {
        if cx.log_seed().is_some_and(|ours| ours != seed) {
            return cx.warn_about_peer(host, now, node, "refused a message about the state of another log");
        }
        match message {
            StateMessage::Running { us } if cx.raft.leader().is_some_and(|leader| leader == node) => {
                cx.lease_clock.follow(us, cx.state.lease_clock_us());
            }
            StateMessage::Saved { index, hash } => {
                self.snapshots.reported(host, cx, now, node, index, Report { hash, is_confirmed: true });
            }
            StateMessage::SavedUnconfirmed { index, hash } => {
                self.snapshots.reported(host, cx, now, node, index, Report { hash, is_confirmed: false });
            }
            StateMessage::Lacks => self.snapshots.handle_missing_state(host, cx, node),
            StateMessage::Ask { id, index, at } => self.snapshots.handle_chunk_request(cx, node, id, index, at),
            StateMessage::Piece { id, len, bytes } => {
                self.snapshots.handle_chunk(host, cx, now, node, (id, len), &bytes)
            }
            StateMessage::Behind(beginning) => {
                self.trimming.announced(cx, node, &beginning.place);
                self.resets.handle_announcement(host, cx, now, node, beginning);
            }
            StateMessage::WantsTrim { last, applied } if cx.is_in_configuration(node) => {
                self.markers.trim_requests.handle(cx, now.mono, last, applied);
                cx.request_tick(now);
            }
            StateMessage::Confirm { place } => LogResets::handle_confirm_request(host, cx, node, place),
            StateMessage::Confirmed { index, holds } => self.resets.confirmed(host, cx, now, node, index, holds),
            // Nothing to do here. This `Running` message, a report of the lease clock, is not from the leader and so is
            // ignored. The `leadership` module handles `Take`, the request to accept entries despite a full disk.
            // It also handles `SnapshotSpace` and `Unreachable`.
            StateMessage::Running { .. }
            | StateMessage::WantsTrim { .. }
            | StateMessage::Take { .. }
            | StateMessage::SnapshotSpace { .. }
            | StateMessage::Unreachable { .. } => {}
        }
    }

    pub(crate) fn repair_written(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        id: u64,
        result: Result<Repaired, RepairFailed>,
    ) {
        if self.repair.written(host, cx, now, id, result) {
            self.apply.retry_now();
        }
    }

    pub(crate) fn handle_repair_request(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        request: (NodeId, u64, u64),
        range: (LogIndex, LogIndex),
    ) {
        self.repair_server.handle_request(host, cx, now, request, range);
    }

    pub(crate) fn handle_repair_response(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        node: NodeId,
        id: u64,
        has: RepairResponse,
    ) {
        self.repair.handle_response(host, cx, now, node, id, has);
    }

    pub(crate) fn handle_chain_hash(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        node: NodeId,
        seed: u64,
        mark: ChainPoint,
    ) {
        self.divergence.handle_report(host, cx, now, node, seed, mark);
    }

    /// Handles the loss of the last connection to a peer.
    pub(crate) fn peer_down(&mut self, host: &Host, cx: &Context, node: NodeId) {
        self.replication.forget(node);
        self.frames_lost(host, cx, node);
    }

    /// Handles the loss of one of several connections to a peer, which may have dropped messages.
    pub(crate) fn frames_lost(&mut self, host: &Host, cx: &Context, node: NodeId) {
        self.repair_server.forget(node);
        self.repair.peer_lost(host, cx, node);
        self.snapshots.peer_lost(node);
    }
}
