//! Moves the leadership of a log away from a broken link, and keeps a shard's from returning there.
//!
//! A voter without a connection to the leader receives no entries and can forward no requests, although it may reach
//! a majority. The leader therefore hands over to a voter that reaches all that it does, and more. Each such transfer
//! reduces the set of voters that are cut off, so they cannot form a cycle. A link on which either end loses many packets
//! counts as broken.

use super::context::ReplicaSignal;
use crate::node::context::Transfer;
use crate::node::group::{BROKEN_AFTER, Group};
use crate::node::host::Host;
use crate::node::replica::Replica;
use quorate_raft::{Mono, NodeId, Now};
use std::collections::BTreeSet;
use std::time::Duration;

/// The outages of a link add up unless it has worked for this long between them.
const HEALED_AFTER: Duration = Duration::from_secs(30);

/// The total length of the recent outages of a link. One that works only for moments thus counts as broken.
#[derive(Debug, Default)]
struct Downtime {
    total: Duration,
    /// The last time at which the link was seen down, and whether it has been seen up since.
    last: Option<(Mono, bool)>,
}

impl Downtime {
    /// Records the state of the link, and returns whether it is broken.
    fn observe(&mut self, now: Mono, is_down: bool) -> bool {
        if !is_down {
            self.last = self.last.map(|(at, _)| (at, true));
            return false;
        }
        match self.last.replace((now, false)) {
            Some((at, false)) => self.total += now.since(at),
            Some((at, true)) if now.since(at) < HEALED_AFTER => {}
            _ => self.total = Duration::ZERO,
        }
        self.total >= BROKEN_AFTER
    }
}

/// What one replica has observed about the links of its log.
#[derive(Debug, Default)]
pub(super) struct LinkWatch {
    /// On the leader, whether another voter is better connected.
    is_outmatched: bool,
    /// For how long that has been so since the last attempt to hand over.
    own: Downtime,
    /// The boot ids of the processes to which `own` refers.
    cut_off_boots: BTreeSet<u64>,
    /// For how long the preferred leader has lacked a link.
    preferred: Downtime,
    /// The last time at which the preferred leader had a broken link.
    preferred_broken_at: Option<Mono>,
}

impl LinkWatch {
    /// Starts a leadership transfer once another voter has been better connected for longer than a restart explains.
    pub(super) fn tick(&mut self, host: &Host, replica: &mut Replica, now: Now) {
        let group = Group::new(host, &replica.cx, now);
        let preferred_down_for = group.preferred_leader(host).and_then(|node| group.link_down_for(node));
        if self.preferred.observe(now.mono, preferred_down_for.is_some()) || preferred_down_for >= Some(BROKEN_AFTER) {
            self.preferred_broken_at = Some(now.mono);
        }
        let cut_off = cut_off_voters(&group, replica);
        let mut successors = better_connected(&group, replica, &cut_off);
        self.is_outmatched = !successors.is_empty();
        if self.is_outmatched {
            // Downtime that was measured to another process, as before a restart, does not count.
            let boots = cut_off.iter().filter_map(|voter| Some(host.members.member(*voter)?.boot)).collect();
            if std::mem::replace(&mut self.cut_off_boots, boots).is_disjoint(&self.cut_off_boots) {
                self.own = Downtime::default();
            }
        }
        let is_broken = self.own.observe(now.mono, self.is_outmatched);
        // The idle connection of a follower can outlive an agent that has died, but gossip then suspects that agent.
        if !is_broken || !cut_off.iter().any(|voter| group.is_alive(*voter)) {
            return;
        }
        successors.retain(|voter| would_stay_leader(&group, *voter));
        let cx = &mut replica.cx;
        if !successors.is_empty() && !cx.leading.is_transferring && cx.leading.transfer_turn.claim() {
            self.own = Downtime::default();
            cx.signal(ReplicaSignal::TransferToOneOf(successors, Transfer::BrokenLink));
        }
    }

    /// Returns whether a transfer may become due without a further input.
    pub(super) fn needs_ticks(&self) -> bool {
        self.is_outmatched
    }

    /// Returns whether the `preferred` leader has all its links, and has had no broken one for `time`.
    pub(super) fn allows_return(&self, group: &Group<'_>, preferred: NodeId, time: Duration) -> bool {
        let has_healed = self.preferred_broken_at.is_none_or(|at| group.now.mono.since(at) >= time);
        has_healed && group.link_down_for(preferred).is_none()
    }
}

/// On the leader, returns the voters that run according to gossip, but are not connected or have a lossy link.
fn cut_off_voters(group: &Group<'_>, replica: &Replica) -> BTreeSet<NodeId> {
    let host = group.host;
    let voters = group.raft.configuration().voters.iter().copied();
    let is_lossy = |voter| {
        host.peers.heavy_loss(voter).is_some() || replica.tolerance().unreachable.follower_reports(voter, host.me)
    };
    let is_cut_off =
        |voter| voter != host.me && (!host.peers.is_up(voter) || is_lossy(voter)) && is_running(host, voter);
    voters.filter(|voter| group.is_ready_leader() && is_cut_off(*voter)).collect()
}

fn is_running(host: &Host, voter: NodeId) -> bool {
    host.members.state_of(voter).is_some_and(|state| state.is_present())
}

/// Returns the connected voters that reach some of those that are `cut_off` from this leader, and all the others.
fn better_connected(group: &Group<'_>, replica: &Replica, cut_off: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    if cut_off.is_empty() {
        return BTreeSet::new();
    }
    let (host, reports) = (group.host, &replica.tolerance().unreachable);
    let is_better = |voter: &NodeId| {
        let mut missing: BTreeSet<NodeId> =
            reports.reported_by(*voter).filter(|other| is_running(host, *other)).collect();
        // Only the sender of packets sees their loss. Those that are cut off but connected have lossy links.
        missing.extend(cut_off.iter().filter(|it| host.peers.is_up(**it) && reports.follower_reports(**it, *voter)));
        missing.extend(cut_off.contains(voter).then_some(host.me));
        missing.len() < cut_off.len() && missing.iter().all(|other| *other == host.me || cut_off.contains(other))
    };
    let voters = group.raft.configuration().voters.iter().copied();
    voters.filter(|voter| group.host.peers.is_up(*voter)).filter(is_better).collect()
}

/// Returns whether `voter` can lead, and has no reason of its own to hand leadership back.
fn would_stay_leader(group: &Group<'_>, voter: NodeId) -> bool {
    let (host, node) = (group.host, voter);
    let suits_log = match &group.shard {
        Some(shard) => host.shards.content().shards.get(&shard.number).is_some_and(|it| it.target.contains(&node)),
        None => {
            let key_holders = &group.leading.signing_key.stored;
            let has_signing_key = key_holders.is_empty() || key_holders.contains(&node);
            has_signing_key && group.parsed_version(voter) >= group.parsed_version(host.me)
        }
    };
    suits_log
        && (voter == host.me || host.peers.is_up(node))
        && group.leadership_blocker(voter).is_none()
        && !group.is_full(voter)
        && !group.raft.has_slow_disk(voter)
}
