//! Checks Raft's leadership rules: which node may lead, what a leader may commit, and when it must step down.
//! The checks do not trust any node. They rely only on the votes that were sent, the writes that were issued and the
//! responses that arrived.

use super::super::invariant::Invariant;
use super::super::machine::Machine;
use super::InvariantChecker;
use crate::node::RaftMessage;
use quorate_raft::{Configuration, NodeId};
use std::collections::BTreeSet;
use std::collections::btree_map::Entry;

/// How long a leader may act without contact with a quorum. The unit is the maximum election timeout, measured on the
/// leader's own clock. A leader must step down within one timeout. The two extra timeouts allow for the granularity of
/// the leader's event loop ticks.
const SILENT_TIMEOUTS_MAX: u32 = 3;
/// How long after a pause a process may still send messages that it prepared before the pause, in microseconds.
const PAUSE_GRACE_US: u64 = 2_000_000;

impl InvariantChecker {
    /// Records that `machine` received a Raft message from node `from`, or a pulse that replaces one.
    pub(in super::super) fn on_raft_receive(&mut self, machine: usize, machines: &[Machine], from: NodeId, at: u64) {
        let Some(process) = &machines[machine].process else { return };
        let received = self.elections.last_received.entry((machine, process.run_id)).or_default();
        received.insert(from, process.clock.read(at));
    }

    /// Checks that a node is entitled to send this Raft message. `is_connected` is whether the receiving process is
    /// still running.
    pub(in super::super) fn check_leader_rules(
        &mut self,
        by: usize,
        machines: &[Machine],
        (to, is_connected): (NodeId, bool),
        raft: &RaftMessage,
        at: u64,
    ) {
        let (message, from) = (&raft.message, machines[by].node);
        let Some(process) = &machines[by].process else { return };
        if message.grants_vote() {
            self.elections.grants.entry((raft.seed, message.term(), to)).or_default().insert(from);
        }
        match message.kind() {
            "append" | "heartbeat" => {
                if let Entry::Vacant(first) = self.elections.since.entry((raft.seed, message.term())) {
                    first.insert(process.clock.read(at));
                    self.check_new_leader(by, machines, raft);
                }
                self.check_commit_index(by, machines, raft);
                self.check_quorum_contact(by, machines, raft, at);
            }
            "timeout-now" => self.check_transfer(by, machines, to, is_connected),
            _ => {}
        }
    }

    /// Checks, when a leader sends its first message, that it has a quorum of votes and all previously committed
    /// entries (Raft dissertation §3.6.3).
    fn check_new_leader(&mut self, by: usize, machines: &[Machine], raft: &RaftMessage) {
        let (machine, term) = (&machines[by], raft.message.term());
        let Some((stored, open)) = machine.replica(self.log) else { return };
        // Treat every entry that this node has applied as if a leader had announced its commit. This node may have
        // committed those entries as the leader of an earlier term, and lost leadership before it announced the commit.
        let applied = open.published.readable_index.0;
        let announced = self.elections.announced_commit.entry(raft.seed).or_default();
        *announced = applied.max(*announced);
        let older = open.entries.partition_point(|entry| entry.header().term < term);
        let Some((_, configuration)) = stored.configurations.range(..=older as u64).next_back() else { return };
        let mut grants = self.elections.grants.remove(&(raft.seed, term, machine.node)).unwrap_or_default();
        grants.insert(machine.node);
        let voted = |voter: &NodeId| grants.contains(voter);
        self.check(is_quorum(configuration, voted), Invariant::ElectedByQuorum, || {
            format!("{} leads in term {term}, but has only the votes of {grants:?}", machine.name)
        });
        let committed = self.elections.known_in.iter().rposition(|known| *known < term).map_or(0, |at| at + 1);
        let held = open.entries.get(committed.wrapping_sub(1)).map(|entry| entry.header().chain);
        let complete = committed == 0 || held == self.chain(committed as u64);
        self.check(complete, Invariant::LeaderCompleteness, || {
            format!("{} leads in term {term} without entry {committed}, which was committed before", machine.name)
        });
    }

    /// Checks that a leader advances the commit index only to an entry of its own term (Raft dissertation §3.6.2). The
    /// commit index may point to an entry of an older term only if an earlier leader has already announced that index.
    fn check_commit_index(&mut self, by: usize, machines: &[Machine], raft: &RaftMessage) {
        let (Some(commit), Some((_, open))) = (raft.message.commit(), machines[by].replica(self.log)) else { return };
        let announced = self.elections.announced_commit.entry(raft.seed).or_default();
        if commit.0 <= *announced {
            return;
        }
        let before = std::mem::replace(announced, commit.0);
        let held = (commit.0 as usize).checked_sub(1).and_then(|at| open.entries.get(at)).map(|e| e.header().term);
        self.check(held == Some(raft.message.term()), Invariant::OwnTermCommits, || {
            let (name, term) = (&machines[by].name, raft.message.term());
            format!("{name} commits entry {commit} of term {held:?} in term {term}; the others knew of {before}")
        });
    }

    /// Checks that a leader steps down after a long time without contact with a quorum (Raft dissertation §6.2).
    fn check_quorum_contact(&mut self, by: usize, machines: &[Machine], raft: &RaftMessage, at: u64) {
        let machine = &machines[by];
        let (Some(process), Some(stored)) = (&machine.process, machine.stored(self.log)) else { return };
        let paused = process.paused_until > 0 && at <= process.paused_until + PAUSE_GRACE_US;
        let Some((_, configuration)) = stored.configurations.iter().next_back() else { return };
        let bound = quorate_raft::Options::default().election_timeout_max * SILENT_TIMEOUTS_MAX;
        let (now, term) = (process.clock.read(at), raft.message.term());
        let since = self.elections.since.get(&(raft.seed, term)).copied();
        let received = self.elections.last_received.get(&(by, process.run_id));
        let is_recent = |voter: &NodeId| {
            let last = received.and_then(|received| received.get(voter)).copied().max(since);
            *voter == machine.node || last.is_some_and(|last| now.since(last) <= bound)
        };
        self.check(paused || is_quorum(configuration, is_recent), Invariant::LeaderHearsQuorum, || {
            format!("{} still leads in term {term} without contact with a quorum for {bound:?}", machine.name)
        });
    }

    /// Checks that leadership is transferred only to a successor with the complete log on disk (Raft dissertation
    /// §3.10).
    ///
    /// A successor is exempt if the simulator corrupted its disk after its process exited. The leader cannot know about
    /// the corruption until the successor's next process responds. Messages to the old process are lost anyway.
    fn check_transfer(&mut self, by: usize, machines: &[Machine], to: NodeId, is_connected: bool) {
        let Some(last) = machines[by].replica(self.log).and_then(|(_, open)| open.entries.last()) else { return };
        let (index, chain) = (last.header().index.0, last.header().chain);
        let mut successors = machines.iter().filter(|m| m.node == to).peekable();
        let is_complete = successors.peek().is_none()
            || successors
                .any(|successor| successor.holds(self.log, index, chain) || successor.corrupted && !is_connected);
        self.check(is_complete, Invariant::SuccessorComplete, || {
            format!("{} transfers leadership to {to}, whose disk does not have entry {index}", machines[by].name)
        });
    }
}

/// Whether `predicate` holds for a majority of the voters. In a joint configuration, it must hold for a majority of
/// both the old and the new voters.
fn is_quorum(configuration: &Configuration, predicate: impl Fn(&NodeId) -> bool) -> bool {
    let majority = |voters: &BTreeSet<NodeId>| voters.iter().filter(|v| predicate(v)).count() > voters.len() / 2;
    majority(&configuration.voters) && (configuration.outgoing.is_empty() || majority(&configuration.outgoing))
}
