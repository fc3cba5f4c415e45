//! Tracks the current leader, checks whether this agent is fit to lead, and transfers leadership.

mod backoff;
mod fitness;
mod free_space;
mod handovers;
mod snapshot_space;
mod stalled_commits;
mod transfer;

pub(crate) use backoff::HandoverDelay;

use crate::node::context::{Context, Requester, SnapshotSpace, Transfer};
use crate::node::group::Group;
use crate::node::host::Host;
use crate::node::io::{Level, Topic};
use fitness::Fitness;
use handovers::RecentHandovers;
use quorate_raft::wal::Space;
use quorate_raft::{Input, LogIndex, Mono, NodeId, Now, Outcome, Role, Term, mutant};
use snapshot_space::SpaceReporter;
use stalled_commits::StallDetector;
use std::collections::BTreeSet;
use transfer::Transfers;

/// The node's leadership state: fitness to lead, transfers, and detection of stalled commits.
#[derive(Debug)]
pub(crate) struct Leadership {
    pub(crate) fitness: Fitness,
    pub(crate) handovers: RecentHandovers,
    transfers: Transfers,
    /// The term, leader and role at the time of the last logged change.
    last_logged: (Term, Option<NodeId>, Role),
    stall_detector: StallDetector,
    space_reporter: SpaceReporter,
}

/// The effect of a change of term, leader or role on the node's other components.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RoleChange {
    pub(crate) leads: bool,
    /// Whether this node was the leader before the change and no longer is.
    pub(crate) lost_leadership: bool,
}

impl Leadership {
    pub(crate) fn new(cx: &Context) -> Self {
        let last_logged = (cx.raft.term(), cx.raft.leader(), cx.raft.role());
        Self {
            fitness: Fitness::default(),
            handovers: RecentHandovers::default(),
            transfers: Transfers::default(),
            last_logged,
            stall_detector: StallDetector::default(),
            space_reporter: SpaceReporter::default(),
        }
    }

    /// Detects and logs a change of term, leader or this node's role. Returns `None` if nothing changed.
    pub(crate) fn role_changed(&mut self, host: &Host, cx: &mut Context, now: Now) -> Option<RoleChange> {
        let current = (cx.raft.term(), cx.raft.leader(), cx.raft.role());
        if current == self.last_logged {
            return None;
        }
        let (old_term, old_leader, old_role) = std::mem::replace(&mut self.last_logged, current);
        let (term, leader, role) = current;
        // End any use of the reserved disk space. The previous leader may have asked this nearly full disk to accept
        // more entries, but the new leader does not know that. Report the real state of the disk to Raft again.
        if cx.disk.finish_using_reserve(LogIndex(u64::MAX)) {
            cx.raft.handle(now, Input::HasDiskSpace(!cx.disk.is_low()));
        }
        match (leader, role) {
            (_, Role::Leader) if old_role != Role::Leader || old_term != term => {
                let topic = Topic { leader: Some(host.options.name.clone()), term: Some(term.0), ..Topic::default() };
                cx.note_of(Level::Info, format!("this agent leads in term {term}"), topic);
            }
            (Some(leader), _) if Some(leader) != old_leader || old_term != term => {
                let name = cx.name_of(host, leader);
                let text = format!("{name} leads in term {term}");
                cx.note_of(Level::Info, text, Topic { leader: Some(name), term: Some(term.0), ..Topic::default() });
            }
            (None, _) if old_leader.is_some() => cx.note(Level::Warn, "no leader"),
            _ => {}
        }
        let leads = role == Role::Leader;
        Some(RoleChange { leads, lost_leadership: old_role == Role::Leader && !leads })
    }

    /// Handles a free space report from the log's file system. `is_write_blocked` is whether a write is waiting for
    /// space.
    pub(crate) fn on_space_report(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        space: Space,
        is_write_blocked: bool,
    ) {
        if !cx.disk.update(space, is_write_blocked, host.options.disk_reserve_bytes) {
            return;
        }
        let is_short = cx.disk.is_low();
        let text = cx.disk.transition_message(&host.options);
        cx.note(if is_short { Level::Error } else { Level::Info }, text);
        cx.raft.handle(now, Input::HasDiskSpace(!is_short));
        // Run a tick now, so that a leader with a full disk picks a successor, or blocked appends resume.
        cx.request_tick(now);
    }

    /// Handles the leader's request to accept the entries up to `until` despite a nearly full disk. The leader asks
    /// because it cannot commit a trim without those entries. The entries are accepted if they fit into the disk's
    /// reserved space.
    pub(crate) fn on_use_reserve_request(
        &mut self,
        cx: &mut Context,
        now: Now,
        node: NodeId,
        until: LogIndex,
        bytes: u64,
    ) {
        if cx.raft.leader().is_some_and(|leader| leader == node) && cx.disk.try_use_reserve(until, bytes) {
            cx.raft.handle(now, Input::HasDiskSpace(true));
        }
    }

    /// Handles a member's report of the space that its full disk has left for snapshots.
    pub(crate) fn on_snapshot_space(cx: &mut Context, node: NodeId, space: SnapshotSpace) {
        if cx.raft.is_leader() {
            cx.leading.snapshot_space.insert(node, space);
        }
    }

    /// Handles an operator's request to transfer leadership to the agent called `name`, or to the best successor if
    /// `name` is `None`.
    pub(crate) fn on_transfer_request(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        requester: (Requester, Mono),
        name: Option<&str>,
    ) {
        self.transfers.on_request(host, cx, now, requester, name);
    }

    /// Starts a leadership transfer for the reason `why`, if another voter can lead.
    pub(crate) fn transfer(&mut self, host: &Host, cx: &mut Context, now: Now, why: Transfer) {
        let successor = Group::new(host, cx, now).successor();
        if let Some(successor) = successor {
            self.transfers.begin(host, cx, now, successor, why, None);
        }
    }

    /// Starts a leadership transfer to the best of `candidates`, if one of them can lead.
    pub(crate) fn transfer_to_one_of(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        candidates: &BTreeSet<NodeId>,
        why: Transfer,
    ) {
        let successor = Group::new(host, cx, now).successor_among(candidates);
        if let Some(successor) = successor {
            self.transfers.begin(host, cx, now, successor, why, None);
        }
    }

    /// Handles the outcome of a transfer. Returns `false` if `ticket` does not belong to one.
    pub(crate) fn on_outcome(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        ticket: u64,
        outcome: Outcome,
    ) -> bool {
        self.transfers.on_outcome(host, cx, now, (ticket, outcome), self.fitness.is_disk_behind())
    }

    /// Runs one tick of the leadership policies. `is_damaged` is whether this agent has corrupt entries that other
    /// members may be able to read.
    pub(crate) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now, is_damaged: bool) {
        if cx.shard.is_some() && !mutant!(ShardsUseWholeDisk) {
            let replicas = host.shards.held_by(host.me).into();
            if let Some((space, is_write_blocked)) = cx.disk.share_with_main_log(replicas) {
                self.on_space_report(host, cx, now, space, is_write_blocked);
            }
        }
        // Free space is reported only when it changes, so compare the last report with the new reserve.
        let reserve = cx.state.pins.snapshot_reserve() + cx.state.keep.compaction.reserve_bytes();
        if let Some((space, is_write_blocked)) = cx.disk.reserve_for_snapshots(reserve) {
            self.on_space_report(host, cx, now, space, is_write_blocked);
        }
        if let Some(space) = cx.disk.outdated_shortage(host.options.disk_reserve_bytes) {
            self.on_space_report(host, cx, now, space, false);
        }
        self.space_reporter.tick(host, cx, now);
        self.fitness.tick(host, cx, now);
        let why = self.fitness.why_unfit(host, cx, now, is_damaged);
        self.transfers.tick(host, cx, now, why);
        if cx.disk.finish_using_reserve(cx.raft.durable()) {
            cx.raft.handle(now, Input::HasDiskSpace(!cx.disk.is_low()));
        }
        self.stall_detector.tick(host, cx, now);
        cx.leading.no_space = if cx.raft.is_leader() { free_space::no_space_error(host, cx, now) } else { None };
        cx.leading.no_space_since = cx.leading.no_space.as_ref().map(|_| cx.leading.no_space_since.unwrap_or(now.mono));
    }
}
