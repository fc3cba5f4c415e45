//! Checks the entries that a leader adds to its log, at the time it issues the write.
//!
//! Unlike any node, these checks know the clocks of all machines.

use super::super::invariant::Invariant;
use super::super::machine::Machine;
use super::super::replay::configuration;
use super::{InvariantChecker, is_synced_on_quorum};
use quorate_raft::wal::{Entry, EntryKind};
use quorate_raft::{NodeId, Term};

/// How far a leader's timestamps may be ahead of every other voter's clock, in microseconds. The timestamps may be one
/// second ahead of the median of the voters' clocks. The remaining two seconds allow for errors in the leader's
/// estimate of those clocks, which arise when the leader's own clock runs three times too fast.
const AHEAD_MAX_US: i64 = 3_000_000;
/// How long timestamps are not checked after a clock jump, in microseconds.
const CLOCK_JUMP_GRACE_US: u64 = 5_000_000;

impl InvariantChecker {
    /// Checks the entries that a node appends to its log. `cap` is the limit on uncommitted bytes.
    pub(in super::super) fn on_write(&mut self, by: usize, machines: &[Machine], entries: &[Entry], at: u64, cap: u64) {
        let walls: Vec<i64> = machines.iter().map(|m| m.wall_us).collect();
        if walls != self.writes.walls {
            // After a peer's clock jumps, a leader may still use the reading from before the jump. So track the largest
            // offset that each clock has had.
            self.writes.walls_max.resize(walls.len(), i64::MIN);
            self.writes.walls_max.iter_mut().zip(&walls).for_each(|(max, wall)| *max = *wall.max(max));
            self.writes.walls = walls;
            self.writes.jumped_at = at;
        }
        self.writes.node_machines.extend(machines.iter().enumerate().map(|(machine_index, m)| (m.node, machine_index)));
        let machine = &machines[by];
        let (Some(first), Some((stored, _))) = (entries.first(), machine.replica(self.log)) else { return };
        let (held, head) = (stored.durable.hard_state, first.header());
        let leader = self.leaders.get(&(head.seed, held.term));
        let leads = held.vote == Some(machine.node) && leader.is_none_or(|leader| *leader == machine.node);
        if !leads || head.term != held.term {
            return;
        }
        for entry in entries {
            if entry.header().kind == EntryKind::Configuration {
                self.check_own_term_committed(by, machines, entry);
            }
            self.check_membership_entry(by, machines, entry, at);
            self.check_timestamp(by, machines, entry, at);
        }
        self.check_uncommitted_bytes(by, machines, held.term, cap);
    }

    /// Checks that a leader changes the Raft configuration only after committing an entry of its own term (the rule
    /// from Ongaro's note of 2015).
    fn check_own_term_committed(&mut self, by: usize, machines: &[Machine], entry: &Entry) {
        let Some((stored, open)) = machines[by].replica(self.log) else { return };
        let (index, term) = (entry.header().index.0, entry.header().term);
        let older = open.entries.partition_point(|e| e.header().term < term);
        let own = open.entries.get(older).map(|e| (e.header().index.0, e.header().chain));
        let configurations = &stored.configurations;
        let committed = own.filter(|(first, _)| *first < index).is_some_and(|(first, chain)| {
            let then = configurations.range(..=first).next_back();
            let now = configurations.range(..index).next_back();
            then.into_iter().chain(now).any(|(_, c)| is_synced_on_quorum(machines, self.log, c, first, chain))
        });
        self.check(committed, Invariant::OwnTermFirst, || {
            let name = &machines[by].name;
            format!("{name} changes the configuration in entry {index} before term {term} has committed anything")
        });
    }

    /// Checks that the entry's timestamp is not far ahead of the clocks of all other voters. Such a timestamp could
    /// only have come from the leader's own clock.
    fn check_timestamp(&mut self, by: usize, machines: &[Machine], entry: &Entry, at: u64) {
        if at < self.writes.jumped_at + CLOCK_JUMP_GRACE_US {
            return;
        }
        let Some((stored, open)) = machines[by].replica(self.log) else { return };
        let head = entry.header();
        let Some((_, before)) = stored.configurations.range(..head.index.0).next_back() else { return };
        // The clocks of the nodes that become voters with this entry also count for its timestamp.
        let next = configuration(entry);
        let votes = |node: &NodeId| {
            before.voters.contains(node) || next.as_ref().is_some_and(|next| next.voters.contains(node))
        };
        let is_other = |(node, _): &&(NodeId, usize)| *node != machines[by].node && votes(node);
        let others = self.writes.node_machines.iter().filter(is_other);
        let at_most = |(_, machine_index): &(NodeId, usize)| {
            let (m, max) = (machines.get(*machine_index)?, self.writes.walls_max.get(*machine_index)?);
            Some(m.wall(at).0.saturating_sub(m.wall_us).saturating_add(*max))
        };
        let Some(furthest) = others.filter_map(at_most).max() else { return };
        let previous = open.entries.get((head.index.0 as usize).wrapping_sub(2)).map(|e| e.header().time.0);
        let forced = previous.is_some_and(|previous| head.time.0 <= previous.saturating_add(1));
        let ahead = head.time.0.saturating_sub(furthest);
        self.check(forced || ahead <= AHEAD_MAX_US, Invariant::OneClock, || {
            let seconds = ahead / 1_000_000;
            format!("{} stamps entry {} {seconds} s ahead of all other voters", machines[by].name, head.index)
        });
    }

    /// Checks that the total size of the leader's uncommitted entries stays within `cap`. A single uncommitted entry
    /// may exceed `cap`.
    fn check_uncommitted_bytes(&mut self, by: usize, machines: &[Machine], term: Term, cap: u64) {
        let Some((stored, open)) = machines[by].replica(self.log) else { return };
        let is_counted = |e: &&Entry| e.header().term == term && e.header().kind == EntryKind::Normal;
        let measure = |from: usize| {
            let sizes = open.entries.iter().skip(from).filter(is_counted).map(|e| e.bytes().len() as u64);
            sizes.fold((0, 0), |(count, bytes), size| (count + 1, bytes + size))
        };
        let fits = |(count, bytes): (u64, u64)| count <= 1 || bytes <= cap;
        let (mut from, mut waiting) = (self.ledger.len(), measure(self.ledger.len()));
        // An entry may be committed although no node has applied it yet. So count an entry as committed if it is synced
        // on a quorum of either the configuration at its index or the newest configuration. A new configuration also
        // applies to earlier entries that were still uncommitted when that configuration was appended (Raft
        // dissertation §4.1).
        let configurations = &stored.configurations;
        let is_committed = |index: u64, chain: u64| {
            let then = configurations.range(..=index).next_back();
            let now = configurations.iter().next_back();
            then.into_iter().chain(now).any(|(_, c)| is_synced_on_quorum(machines, self.log, c, index, chain))
        };
        while !fits(waiting)
            && let Some(entry) = open.entries.get(from)
            && is_committed(from as u64 + 1, entry.header().chain)
        {
            from += 1;
            waiting = measure(from);
        }
        let bytes = waiting.1;
        self.check(fits(waiting), Invariant::Caps, || {
            format!("{bytes} bytes are uncommitted on {}, but the limit is {cap}", machines[by].name)
        });
    }
}
