//! Restricts gossip to a few neighbours in a large cluster, because each new recipient costs the caller a handshake.
//!
//! This applies only to a caller that has set a [`Topology`]. Without one, any member may receive any packet.

use crate::entry::Entry;
use crate::identity::Identity;
use crate::in_flight::Neighbours;
use crate::membership::Membership;
use crate::timers::{FocaTimer, TimerKind};
use crate::topology::Topology;
use foca::State;

/// The number of partners whose tables are compared with this node's after its last change.
const SYNCS_AFTER_CHANGE: u8 = 2;
/// The interval between these comparisons in a large cluster, in probe periods.
const SYNC_PERIODS: u32 = 4;
/// Maximum number of foca's probe timers that are withheld. Each rejoin adds one, and makes the older ones stale.
const WITHHELD_MAX: usize = 4;

impl Membership {
    /// Sets the topology. The caller must then stay connected to the [`neighbours`](Self::neighbours), and in a mesh
    /// dial all members.
    #[doc(hidden)]
    pub fn set_topology(&mut self, topology: Topology) {
        self.neighbours.topology = Some(topology);
    }

    /// Returns whether the cluster is too large for a mesh.
    #[doc(hidden)]
    pub fn is_sparse(&self) -> bool {
        self.neighbours.is_sparse
    }

    /// Returns the members that this node gossips with and probes, if the cluster is too large for a mesh.
    #[doc(hidden)]
    pub fn neighbours(&self) -> &[u64] {
        &self.neighbours.nodes
    }

    /// Returns a number that rises whenever a member or its connection changes.
    #[doc(hidden)]
    pub fn version(&self) -> u64 {
        self.roster.version
    }

    /// Records that the caller has tried to connect to a member of a mesh, which may therefore be probed.
    #[doc(hidden)]
    pub fn mark_dialled(&mut self, node: u64) {
        if let Some(entry) = self.roster.entries.get_mut(&node) {
            entry.was_dialled = true;
        }
    }

    /// Returns whether this node may start to probe `node`. Elsewhere the caller would not send the probe, or would
    /// have to dial for it.
    pub(crate) fn may_probe(&self, node: u64) -> bool {
        if self.is_sparse() {
            return self.neighbours().contains(&node);
        }
        let was_dialled = |entry: &Entry| entry.was_dialled || entry.is_authenticated();
        self.neighbours.topology.is_none() || self.roster.get(node).is_some_and(was_dialled)
    }

    /// Returns the live members that can receive a message without a new handshake, or all if there is no such member.
    pub(crate) fn partners(&self) -> Vec<u64> {
        let is_usable = |entry: &&Entry| entry.connected && entry.is_present();
        let neighbours = self.neighbours().iter().filter_map(|node| self.roster.get(*node));
        let mut partners: Vec<u64> = neighbours.filter(is_usable).map(|entry| entry.node).collect();
        // A mesh has no neighbours, and in a large cluster all of them may have failed.
        if partners.is_empty() && self.neighbours.topology.is_some() {
            partners.extend(self.roster.others().filter(is_usable).map(|entry| entry.node));
        }
        if partners.is_empty() {
            partners.extend(self.roster.others().map(|entry| entry.node));
        }
        partners
    }

    /// Returns the members next to `node` on the rings, and then those that are next to it among this node's
    /// connections.
    ///
    /// For this node, the latter keep an old neighbour until the new one has authenticated, so that fabricated members
    /// cannot surround it.
    pub(crate) fn neighbours_of(&self, node: u64) -> Vec<u64> {
        let Some(topology) = &self.neighbours.topology else { return Vec::new() };
        let live: Vec<u64> = self.roster.others().map(|entry| entry.node).chain([self.me]).collect();
        let connected: Vec<u64> = self.roster.others().filter(|it| it.connected).map(|it| it.node).collect();
        let mut neighbours = Vec::new();
        for other in topology.adjacent(node, &live).chain(topology.adjacent(node, &connected)) {
            if other != self.me && !neighbours.contains(&other) {
                neighbours.push(other);
            }
        }
        neighbours
    }

    /// Switches between the mesh and the rings, and recomputes the neighbours at most once in a probe period.
    pub(crate) fn update_neighbours(&mut self) {
        let Some(topology) = self.neighbours.topology else { return };
        let now = self.now.mono;
        let is_sparse = topology.is_sparse(self.roster.present(), self.is_sparse());
        if is_sparse != self.is_sparse() {
            // foca arms its next random probe only when the last one fires, so a mesh needs the withheld timers back.
            for timer in self.neighbours.withheld.drain(..) {
                self.timers.push_foca(now.after(self.options.probe_period), timer);
            }
            self.neighbours = Neighbours { topology: Some(topology), is_sparse, ..Neighbours::default() };
            // Each mode times out only its own probes, so none may be left over from the other.
            self.ring_probe = Default::default();
            self.neighbour_probes = Default::default();
        }
        if std::mem::take(&mut self.roster.needs_sync) {
            self.neighbours.syncs_left = SYNCS_AFTER_CHANGE;
        }
        self.assert_neighbour_invariants(&topology);
        if !is_sparse || self.neighbours.roster_version == self.roster.version {
            return;
        }
        // The computation hashes every member, and each new neighbour costs a handshake. Many joins share one update.
        if now < self.neighbours.next_update {
            return self.timers.set(TimerKind::Neighbours, self.neighbours.next_update);
        }
        self.neighbours.nodes = self.neighbours_of(self.me);
        self.neighbours.roster_version = self.roster.version;
        self.neighbours.next_update = now.after(self.options.probe_period);
    }

    fn assert_neighbour_invariants(&self, topology: &Topology) {
        let Neighbours { is_sparse, nodes, withheld, .. } = &self.neighbours;
        // Each ring has two neighbours among all members, and two among the connected ones. This bounds the handshakes.
        assert!(nodes.len() <= 4 * topology.rings, "{} neighbours", nodes.len());
        assert!(!nodes.contains(&self.me), "a node is not its own neighbour");
        assert!(withheld.len() <= WITHHELD_MAX);
        if !is_sparse {
            assert!(nodes.is_empty(), "a mesh has no neighbours");
            assert!(withheld.is_empty(), "a mesh needs foca's random probes");
        }
    }

    /// Keeps `timer` from foca if it would probe a random member of a large cluster, and returns it otherwise.
    pub(crate) fn withhold_random_probe(&mut self, timer: FocaTimer) -> Option<FocaTimer> {
        if !self.is_sparse() || !matches!(timer, FocaTimer::ProbeRandomMember(_)) {
            return Some(timer);
        }
        let withheld = &mut self.neighbours.withheld;
        withheld.push(timer);
        withheld.drain(..withheld.len().saturating_sub(WITHHELD_MAX));
        None
    }

    /// Returns the member that should receive a gossip packet instead of `chosen`, which foca has picked at random.
    pub(crate) fn redirect_gossip(&mut self, chosen: u64) -> Option<Identity> {
        let is_reached = !self.is_sparse() && self.roster.get(chosen).is_some_and(Entry::is_authenticated);
        if self.neighbours.topology.is_none() || is_reached || bug!(self, GossipToRandomMembers) {
            return None;
        }
        let partner = in_turn(&self.partners(), &mut self.neighbours.gossip_turn)?;
        Some(self.roster.get(partner)?.swim?.identity)
    }

    /// Returns the number of members among which gossip chooses, which determines how often an update is sent. In a large
    /// cluster, that is about once to each neighbour.
    pub(crate) fn audience(&self) -> usize {
        let topology = self.neighbours.topology.filter(|_| self.is_sparse());
        topology.map_or(self.roster.present(), |topology| 2 * topology.rings)
    }

    /// Schedules a comparison of tables after a change, unless the mesh is complete. Without random probes, nothing else
    /// would repair a lost update before the periodic exchange, which is minutes away.
    pub(crate) fn arm_sync(&mut self) {
        if self.neighbours.syncs_left == 0 || self.departed || self.timers.is_set(TimerKind::Sync) {
            return;
        }
        if !self.is_sparse() && self.roster.unverified() == 0 {
            self.neighbours.syncs_left = 0;
            return;
        }
        let periods = if self.is_sparse() { SYNC_PERIODS } else { 1 };
        let wait = self.jitter(self.options.probe_period * periods);
        self.timers.set(TimerKind::Sync, self.now.mono.after(wait));
    }

    /// Compares tables with the next partner. That continues while a member is suspected, because this node may have
    /// missed the outcome.
    pub(crate) fn sync_with_partner(&mut self) {
        if !self.roster.others().any(|entry| entry.swim.is_some_and(|seen| seen.liveness == State::Suspect)) {
            self.neighbours.syncs_left = self.neighbours.syncs_left.saturating_sub(1);
        }
        if let Some(partner) = in_turn(&self.partners(), &mut self.neighbours.sync_turn) {
            self.exchange_with(partner);
        }
        // Tags beyond the quota of unverified members can be stored only once their owner has authenticated.
        let is_over_quota = |it: &&Entry| it.is_unverified && it.lacks_tags() && self.roster.quotas.is_full_for(it);
        let owners = self.roster.others().filter(is_over_quota).map(|entry| entry.node).collect();
        for owner in self.choose(owners, 1) {
            self.exchange_with(owner);
            self.roster.needs_sync = true;
        }
    }
}

/// Returns the next of `nodes`, and advances `turn`. Unlike a random choice, this reaches each with few packets.
fn in_turn(nodes: &[u64], turn: &mut usize) -> Option<u64> {
    *turn = turn.wrapping_add(1);
    nodes.get(turn.checked_rem(nodes.len())?).copied()
}
