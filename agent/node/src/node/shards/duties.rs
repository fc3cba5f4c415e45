//! What the leader of a shard does in place of the main log's autopilot: it raises the feature level, moves
//! replicas, and hands leadership to the preferred agent or, before it stops or moves away, to any other.

use super::moves::{self, ProgressMeter, Step};
use crate::machine::registry::Command;
use crate::node::broken_links::LinkWatch;
use crate::node::context::{ReplicaSignal, Transfer};
use crate::node::group::Group;
use crate::node::host::Host;
use crate::node::io::Level;
use crate::node::replica::Replica;
use crate::node::replica::leadership::HandoverDelay;
use quorate_protocol::levels::LEVEL_MIN;
use quorate_raft::{LogIndex, Mono, NodeId, Now, Term, mutant};
use std::time::Duration;

/// The bounds of [`preferred_interval`].
const PREFERRED_INTERVAL_MIN: Duration = Duration::from_secs(2);
const PREFERRED_INTERVAL_MAX: Duration = Duration::from_mins(1);
/// The interval between the attempts of a leader that moves away to transfer leadership.
const MOVING_INTERVAL: Duration = Duration::from_secs(5);

/// The progress of the leader's duties.
#[derive(Debug, Default)]
pub(super) struct Duties {
    pub(super) progress: ProgressMeter,
    /// The ticket of the uncommitted entry that was proposed here.
    proposed: Option<u64>,
    /// The term that this replica leads, and the preferred leader at its start. That is forgotten after a move.
    term: Option<(Term, Option<NodeId>)>,
    /// The preferred leader, and the delay between the transfers to it.
    returns: (Option<NodeId>, HandoverDelay),
    moving_not_before: Mono,
    has_transferred_to_stop: bool,
    /// The last time at which this replica was transferring leadership.
    transferring_at: Option<Mono>,
}

impl Duties {
    /// Starts a leadership transfer if one is due.
    pub(super) fn transfer(&mut self, host: &Host, replica: &mut Replica, links: &LinkWatch, now: Now) {
        let cx = &mut replica.cx;
        if cx.leading.is_transferring {
            self.transferring_at = Some(now.mono);
        } else if cx.raft.is_leader() && host.lifecycle.is_stopping {
            if !self.has_transferred_to_stop && cx.leading.transfer_turn.claim() {
                (self.has_transferred_to_stop, self.transferring_at) = (true, Some(now.mono));
                cx.signal(ReplicaSignal::Transfer(Transfer::Stopping));
            }
        } else if cx.is_ready_leader() && self.proposed.is_none() {
            let (term, preferred) = (cx.raft.term(), cx.preferred_leader(host));
            self.term.take_if(|(led, _)| *led != term);
            let is_planned = self.term.get_or_insert((term, preferred)).1 != preferred;
            let group = Group::new(host, cx, now);
            if self.returns.0 != preferred {
                self.returns = (preferred, HandoverDelay::default());
            }
            let (_, backoff) = &mut self.returns;
            if backoff.is_due(now.mono)
                && let Some(preferred) = preferred_successor(&group, is_planned)
                && links.allows_return(&group, preferred, preferred_interval(&group))
            {
                let base = preferred_interval(&group);
                let window = if mutant!(ReturnsDoNotBackOff) { base } else { group.settings(host).flap_window() };
                if cx.leading.transfer_turn.claim() {
                    backoff.record_attempt(now.mono, base, window);
                    cx.signal(ReplicaSignal::TransferToOneOf([preferred].into(), Transfer::Preferred));
                }
            } else if now.mono >= self.moving_not_before
                && let Some(successor) = moves::successor_of_moving_leader(&group)
                && cx.leading.transfer_turn.claim()
            {
                self.moving_not_before = now.mono.after(MOVING_INTERVAL);
                cx.signal(ReplicaSignal::TransferToOneOf([successor].into(), Transfer::Moving));
            }
        }
    }

    /// Returns whether the agent may stop. After a transfer, the others need a heartbeat to learn of the new leader.
    pub(super) fn is_settled(&self, host: &Host, replica: &Replica, now: Mono) -> bool {
        let must_transfer = replica.cx.raft.is_leader() && host.lifecycle.is_stopping && !self.has_transferred_to_stop;
        self.has_lingered(host, now) && !must_transfer && !replica.cx.leading.is_transferring
    }

    fn has_lingered(&self, host: &Host, now: Mono) -> bool {
        self.transferring_at.is_none_or(|at| now.since(at) >= host.options.raft.heartbeat)
    }

    /// Returns whether no entry that was proposed here is uncommitted, and no transfer has just ended.
    pub(super) fn is_idle(&self, host: &Host, now: Mono) -> bool {
        self.proposed.is_none() && self.has_lingered(host, now)
    }

    /// Proposes the entry that raises the level, the next step of a move, or a checkpoint marker, if one is due.
    pub(super) fn propose(&mut self, host: &Host, replica: &mut Replica, now: Now) {
        let cx = &mut replica.cx;
        let is_settled =
            cx.raft.configuration_index() <= cx.raft.committed() && cx.raft.configuration().outgoing.is_empty();
        if !cx.is_established_leader() || !cx.is_applied() || !is_settled || self.proposed.is_some() {
            return;
        }
        // The catalog has the level. Asking the members would block a shard whose initial member died before it started.
        // The catalog's level rises only with a quorum of the main log, which a shard must not need in order to serve.
        let catalog_level = host.shards.content().level;
        let level = if mutant!(ShardLevelWaitsForCatalog) { catalog_level } else { catalog_level.max(LEVEL_MIN) };
        let waits = mutant!(ShardLevelWaitsForAll) && cx.common_level(host).is_none();
        if cx.state.registry.level() < level && !waits {
            let ticket = *self.proposed.insert(cx.token());
            return replica.propose_registry(host, now, ticket, &Command::RaiseLevel { level });
        }
        let step = if cx.leading.is_transferring { None } else { moves::next_step(&Group::new(host, cx, now)) };
        let Some(step) = step else { return replica.propose_marker(host, now) };
        self.term = Some((cx.raft.term(), None));
        let ticket = *self.proposed.insert(cx.token());
        match step {
            Step::Record(placement) => replica.propose_registry(host, now, ticket, &Command::Place(placement)),
            Step::Change { voters, learners, why } => {
                cx.note(Level::Info, why);
                replica.propose_configuration(now, ticket, voters, learners);
            }
        }
    }

    /// Returns whether `ticket` belonged to an entry that was proposed here.
    pub(super) fn on_outcome(&mut self, ticket: u64) -> bool {
        self.proposed.take_if(|proposed| *proposed == ticket).is_some()
    }
}

/// Returns how long a leader leads before it transfers to the preferred agent, and the first delay between
/// attempts: a minute with the default settings. It bounds how often balancing interrupts appends, and how soon it undoes
/// an operator's transfer.
fn preferred_interval(group: &Group<'_>) -> Duration {
    let stabilization = group.settings(group.host).stabilization(0);
    stabilization.saturating_mul(6).clamp(PREFERRED_INTERVAL_MIN, PREFERRED_INTERVAL_MAX)
}

/// Returns the first agent of the shard's target, if it should take over now. `is_planned` means that the placement has
/// changed under this leader, which therefore need not have led for a while.
fn preferred_successor(group: &Group<'_>, is_planned: bool) -> Option<NodeId> {
    let preferred = group.preferred_leader(group.host).filter(|node| *node != group.host.me)?;
    let (term, since) = group.leading.since?;
    let is_first_leader = group.raft.term_at(LogIndex(2)) == Some(term);
    if !is_first_leader && !is_planned && group.now.mono.since(since) < preferred_interval(group) {
        return None;
    }
    let (node, flaps) = (preferred, group.flap_count(preferred));
    let stabilization = group.settings(group.host).stabilization(flaps);
    let is_stable = flaps == 0 || !group.is_flapping(node) && group.host.liveness.stable_for(node) >= stabilization;
    let can_lead = || group.leadership_blocker(preferred).is_none() && !group.is_full(preferred);
    // An agent with a slow disk would hand leadership back at once.
    (is_stable && can_lead() && group.is_caught_up(preferred) && !group.raft.has_slow_disk(preferred))
        .then_some(preferred)
}
