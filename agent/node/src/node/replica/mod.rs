//! One replica of a log: its Raft core, its entries, its applied state, and the requests that wait for it.
//!
//! A replica reads the agent-wide state in [`Host`] and never changes it. Nothing outside this module can drive the
//! Raft core.
//!
//! | component | responsibility |
//! |---|---|
//! | `log` | entries and their bytes: replication, applying, checkpoints, repair, trimming |
//! | `appends` | appends that are not committed or answered yet |
//! | `keys` | reads and writes of the key-value store |
//! | `commands` | all other requests that change or query the replicated state |
//! | `confirmations` | the requests that wait for a quorum to confirm the leader |
//! | `leader_requests` | linearizable reads, and requests that were forwarded to the leader |
//! | `rest` | how often an idle shard must tick |
//! | `leadership` | whether this agent is fit to lead, and leadership transfers |

pub(super) mod appends;
mod commands;
pub(super) mod confirmations;
pub(crate) mod id_scope;
pub(crate) mod keys;
pub(super) mod latency;
mod leader_requests;
pub(super) mod leadership;
pub(super) mod log;
pub(super) mod raft_handle;
pub(super) mod recent_events;
mod requests;
pub(super) mod rest;
mod route;
pub(super) mod shares;
pub(super) mod tolerance;
mod unreachable;
mod verdict;

pub(super) use requests::PeerRequest;

use super::boots::Boots;
use super::context::{
    Applied, ClockWatch, Clocks, Context, Counters, DiskUsage, Effects, LeaderState, LeaseClock, LogLimiter,
    ShardIdentity, Timers,
};
use super::host::Host;
use super::options::Boot;
use crate::checkpoint::{Checkpoint, Written};
use crate::machine::catalog_command::CatalogCommand;
use crate::machine::{internal_command, registry};
use appends::Appends;
use commands::Commands;
use keys::{KeyRequests, Proposal as KeysProposal};
use leader_requests::LeaderRequests;
use leadership::Leadership;
use log::Log;
use quorate_raft::wal::EntryKind;
use quorate_raft::{HardState, Input, LogIndex, Mono, NodeId, Now, Position, Raft, Saved, Ticket};
use raft_handle::RaftHandle;
use recent_events::RecentEvents;
use std::collections::BTreeSet;
use tolerance::Tolerance;

/// The limit on a shard's uncommitted entries, in bytes. The shards of an agent also share a budget.
const SHARD_UNCOMMITTED_BYTES_MAX: u64 = 8 << 20;
/// A shard's batches wait at this many uncommitted bytes. Raft refuses a proposal that would exceed the limit above.
const SHARD_PIPELINE_BYTES_MAX: u64 = 6 << 20;

/// This agent's replica of one log.
#[derive(Debug)]
pub(crate) struct Replica {
    pub(super) cx: Context,
    log: Log,
    appends: Appends,
    keys: KeyRequests,
    commands: Commands,
    leader_requests: LeaderRequests,
    leadership: Leadership,
    recent: RecentEvents,
    tolerance: Tolerance,
}

impl Replica {
    /// Restores the replica from what its data directory held at startup. A shard comes with a random seed of its own.
    pub(super) fn restore(
        host: &Host,
        boot: Boot,
        measured: Option<Written>,
        shard: Option<(ShardIdentity, u64)>,
        now: Now,
    ) -> Self {
        let (options, (shard, seed)) = (&host.options, shard.unzip());
        let cx = Context {
            raft: RaftHandle::new(restore_raft(host, &boot, seed, now)),
            confirmations: Default::default(),
            shard,
            is_outside_shard: false,
            log_id: boot.meta.log_id,
            had_log: boot.meta.log_id.is_some(),
            record_bytes_max: options.record_bytes_max,
            state: Default::default(),
            applied: Applied::default(),
            view: None,
            has_leader_hint: false,
            is_second_log: false,
            view_received_at: None,
            boots: Boots::default(),
            applicants: Default::default(),
            clocks: Clocks::new(options.raft.election_timeout_max),
            disk: DiskUsage::default(),
            clock_watch: ClockWatch::default(),
            uncommitted_bytes_max: u64::MAX,
            lease_clock: LeaseClock::default(),
            leases: Default::default(),
            awaiting_snapshot: Default::default(),
            links_down_since: Default::default(),
            recent_commit: None,
            leading: LeaderState::default(),
            effects: Effects::new(seed.unwrap_or(options.boot.0)),
            timers: Timers::new(now.mono),
            notes: LogLimiter::default(),
            counts: Counters::new(now.mono),
        };
        let mut replica = Self {
            log: Log::new(boot.meta.start, boot.recovered.last),
            appends: Appends::default(),
            keys: KeyRequests::default(),
            commands: Commands::default(),
            leader_requests: LeaderRequests::default(),
            leadership: Leadership::new(&cx),
            recent: RecentEvents::new(boot.meta.hard_state.term),
            tolerance: Tolerance::default(),
            cx,
        };
        boot.control.iter().for_each(|entry| replica.cx.read_log_options(entry));
        replica.log.resume(
            host,
            &mut replica.cx,
            now,
            (boot.checkpoints, measured),
            boot.meta.start,
            boot.recovered.damaged,
        );
        replica
    }

    /// Marks the state restored at startup as unconfirmed: it derives from a snapshot whose hash no majority has
    /// confirmed yet.
    pub(super) fn resume_unconfirmed_state(&mut self) {
        self.log.snapshots.resumed_unconfirmed();
    }

    /// Declares that a vote floor at `at` remains from an earlier replica of this shard, and is no loss of data.
    pub(super) fn inherit_vote_floor(&mut self, at: Position) {
        self.cx.raft.inherit_vote_floor(at);
    }

    pub(super) fn log(&self) -> &Log {
        &self.log
    }

    pub(super) fn appends(&self) -> &Appends {
        &self.appends
    }

    /// Returns whether the applied state is the result of the committed entries, as far as this replica knows.
    pub(super) fn has_valid_state(&self) -> bool {
        !self.cx.applied.lacks_state && self.cx.applied.halted.is_none() && !self.log.divergence.is_outvoted()
    }

    /// On the leader, limits the bytes in flight to `node`. Returns whether more may be sent than before.
    pub(super) fn share_send_window(&mut self, node: NodeId, bytes: u64) -> bool {
        self.cx.raft.share_send_window(node, bytes)
    }

    /// Passes the delay of an overloaded agent on to the Raft core.
    pub(super) fn follow_overload(&mut self, host: &Host) {
        self.cx.raft.set_own_delay(host.own_delay);
    }

    /// Returns whether no append and no request for keys is pending.
    pub(super) fn is_idle(&self) -> bool {
        self.appends.is_empty() && self.keys.is_empty()
    }

    pub(super) fn leadership(&self) -> &Leadership {
        &self.leadership
    }

    pub(super) fn recent(&self) -> &RecentEvents {
        &self.recent
    }

    pub(super) fn tolerance(&self) -> &Tolerance {
        &self.tolerance
    }

    /// Returns the time at which the replica next needs to run.
    pub(super) fn poll_timeout(&self) -> Option<Mono> {
        if self.log.apply.has_more() {
            return Some(Mono(0));
        }
        [self.cx.raft.poll_timeout(), self.cx.timers.next(), self.appends.poll_timeout()].into_iter().flatten().min()
    }

    /// Fires the timer of the Raft core if it is due.
    pub(super) fn handle_timeout(&mut self, now: Now) {
        if self.cx.raft.poll_timeout().is_some_and(|timeout| timeout <= now.mono) {
            self.cx.raft.handle(now, Input::Timeout);
        }
    }

    /// Carries out the outputs of the Raft core.
    pub(super) fn drain(&mut self, host: &Host, now: Now) {
        if self.cx.raft.has_output() {
            self.log.drain(host, &mut self.cx, now);
        }
    }

    /// Applies the next committed entries to the state machines, a limited amount per call.
    pub(super) fn apply(&mut self, host: &Host, now: Now) {
        self.log.apply(host, &mut self.cx, now);
    }

    /// Starts a checkpoint if one is due.
    pub(super) fn checkpoint(&mut self, host: &Host, now: Now) {
        self.log.checkpoints.tick(host, &mut self.cx, now);
    }

    // ---- the phases of a tick, in order ----

    /// Advances the clock on which leases expire, and updates the history of recent events that diagnostics report.
    pub(super) fn tick_clocks(&mut self, host: &Host, now: Now) {
        let cx = &mut self.cx;
        self.recent.tick(now, cx.leader(host));
        self.recent.draining(now.mono, &cx.all_draining(host));
        cx.lease_clock.tick(now.mono, cx.is_ready_leader());
        cx.observe_leadership();
        cx.observe_space(now.mono);
        self.tolerance.tick(cx, now);
        self.tolerance.unreachable.tick(host, cx, now);
    }

    /// Runs the periodic log maintenance: repairing damage, comparing hashes with other members, and trimming.
    pub(super) fn tick_log(&mut self, host: &Host, now: Now) {
        self.log.tick(host, &mut self.cx, now);
    }

    /// Starts a leadership transfer if this agent is unfit to lead.
    pub(super) fn tick_leadership(&mut self, host: &Host, now: Now) {
        self.leadership.tick(host, &mut self.cx, now, self.log.repair.is_reparable());
    }

    /// Validates the queued commands, and proposes those that are ready as one entry.
    pub(super) fn tick_commands(&mut self, host: &Host, now: Now) {
        let Some(batch) = self.commands.tick(host, &mut self.cx, now) else { return };
        let (changes_owners, changed_machines) = (batch.changes_owners(), batch.changed_machines());
        let commands = commands::renewals::shorten(&self.cx.state, batch.to_commands());
        let payload = internal_command::encode(self.cx.lease_clock.us(), &commands);
        let ticket = self.cx.token();
        // If Raft rejects the entry, its commands stay queued for the next tick.
        if let Some(header) = self.log.propose(host, &mut self.cx, now, ticket, (EntryKind::Normal, payload, 0)) {
            self.commands.proposed(&mut self.cx, batch, header.position());
            self.appends.machines_proposed(header.index, changed_machines);
            if changes_owners {
                self.appends.command_proposed(header.index);
            }
        }
    }

    /// Retries waiting appends and reads, and times out those that are overdue.
    pub(super) fn tick_requests(&mut self, host: &Host, now: Now) {
        self.appends.tick(host, &mut self.cx, now);
        self.keys.tick(host, &mut self.cx, now);
        self.leader_requests.tick(host, &mut self.cx, now);
    }

    // ---- proposals ----

    /// Proposes as many batches of records as the pipeline has space for.
    #[inline]
    pub(super) fn propose_appends(&mut self, host: &Host, now: Now) {
        while let Some(proposal) = self.appends.next_proposal(host, &mut self.cx, now) {
            let entry = (EntryKind::Normal, proposal.payload, proposal.records);
            let header = self.log.propose(host, &mut self.cx, now, proposal.ticket, entry);
            self.appends.proposed(&mut self.cx, now, proposal.ticket, header);
        }
    }

    /// Starts one read barrier for the reads of keys that have arrived, and proposes the writes that are ready.
    #[inline]
    pub(super) fn serve_keys(&mut self, host: &Host, now: Now) {
        if let Some(barrier) = self.keys.next_barrier(&mut self.cx) {
            self.read_barrier(host, now, barrier);
        }
        while self.keys.writes.has_work() {
            let cx = &mut self.cx;
            let (base, is_window_full) = (self.appends.next_offset(cx), self.appends.is_window_full(host, cx));
            let Some(proposal) = self.keys.writes.next_proposal(host, cx, now, base, is_window_full) else { break };
            let KeysProposal { payload, records, receipt } = proposal;
            let ticket = cx.token();
            let header = self
                .appends
                .number_other_records(cx, payload)
                .and_then(|payload| self.log.propose(host, cx, now, ticket, (EntryKind::Normal, payload, records)));
            header.inspect(|header| self.appends.other_records_appended(header));
            self.keys.writes.proposed(cx, receipt, header.map(|header| (header.index, header.base_offset)));
        }
    }

    /// Proposes a checkpoint marker (an entry at which all members save a checkpoint) or a retention entry, if one is
    /// due. No membership change may be in progress, because a checkpoint marker is written as a Raft configuration
    /// entry.
    pub(super) fn propose_marker(&mut self, host: &Host, now: Now) {
        if self.log.propose_due_marker(host, &mut self.cx, now, self.commands.marker_change()) {
            self.commands.marker_proposed(self.cx.raft.last().index);
        }
    }

    pub(super) fn propose_registry(&mut self, host: &Host, now: Now, ticket: u64, command: &registry::Command) {
        let entry = (EntryKind::Registry, quorate_protocol::codec::encode(command).into(), 0);
        let header = self.log.propose(host, &mut self.cx, now, ticket, entry);
        if let registry::Command::Catalog(CatalogCommand::Create { name, .. }) = command {
            self.cx.leading.proposed_topic = header.map(|header| (name.clone(), header.position()));
        }
    }

    pub(super) fn propose_configuration(
        &mut self,
        now: Now,
        ticket: u64,
        voters: BTreeSet<NodeId>,
        learners: BTreeSet<NodeId>,
    ) {
        let expected = self.cx.raft.configuration_index();
        self.cx.raft.handle(now, Input::Change { ticket: Ticket(ticket), expected, voters, learners });
    }
}

fn restore_raft(host: &Host, boot: &Boot, shard_seed: Option<u64>, now: Now) -> Raft {
    // After an interrupted bootstrap, discard the saved term and vote. No other node has seen them. The bootstrap is
    // then repeated under the same log id.
    let is_interrupted = boot.is_interrupted_bootstrap() || boot.is_interrupted_joint_bootstrap();
    let saved = Saved {
        hard_state: if is_interrupted { HardState::default() } else { boot.meta.hard_state },
        start: boot.recovered.start,
        runs: boot.recovered.runs.clone(),
        last: boot.recovered.last.map_or(boot.recovered.start.index, |header| header.index),
        configurations: boot.configurations(),
        // Everything in a checkpoint was applied, so it was committed.
        committed: boot.checkpoints.checkpoint.as_ref().map_or(LogIndex::ZERO, Checkpoint::index),
        suspect: boot.recovered.suspect,
    };
    let mut options = host.options.raft.clone();
    if shard_seed.is_some() {
        options.uncommitted_bytes_max = options.uncommitted_bytes_max.min(SHARD_UNCOMMITTED_BYTES_MAX);
    }
    let seed = shard_seed.unwrap_or(host.options.seed);
    let mut raft = Raft::restore(options, host.me, host.options.boot, saved, seed, now);
    raft.enable_adaptive_windows();
    raft
}
