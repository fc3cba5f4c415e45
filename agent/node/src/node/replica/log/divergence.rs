//! Detects diverged logs. Members regularly compare chain hashes (running hashes over all entries), so that a
//! divergence is found while a majority can still determine which log is correct.
//!
//! Every [`COMPARE_EVERY`], the leader sends the chain hash of its last applied entry. Each member that has applied
//! that entry sends its own hash to all others. Entries with equal index and term have equal hashes (log matching,
//! §3.5), unless a memory, disk or software fault escaped the checksums.
//!
//! In a group of at least three voters, a node that disagrees with a majority of them halts: it stops participating in
//! Raft, and its readers move elsewhere. If a group has only two voters and they disagree, neither can be proven right,
//! so both report the problem and an operator decides. A single member's report never halts a node.

use crate::node::context::Context;
use crate::node::host::Host;
use crate::node::io::{Class, Level};
use crate::node::message::{ChainPoint, LogMessage};
use quorate_raft::wal::EntryHeader;
use quorate_raft::{LogIndex, Mono, NodeId, Now, Term};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The interval between comparisons.
const COMPARE_EVERY: Duration = Duration::from_secs(10);
/// The number of recently applied entries whose chain hashes are retained. A follower that no longer has the hash of
/// the entry being compared skips that comparison.
const RECENT_HASHES_MAX: usize = 4096;
/// The minimum number of voters with which a majority can outvote one member.
const VOTERS_MIN: usize = 3;

/// The state of the periodic chain hash comparison.
#[derive(Debug, Default)]
pub(crate) struct DivergenceCheck {
    /// The chain hashes of the most recently applied entries, in log order.
    applied: VecDeque<ChainPoint>,
    /// The entry that is being compared. `reported` holds the hashes that members sent for it.
    at: Option<(LogIndex, Term)>,
    reported: BTreeMap<NodeId, u64>,
    /// Whether this node has sent its own chain hash for the entry that is being compared.
    has_answered: bool,
    next: Mono,
    /// The members whose log has diverged from this one, with the index at which that was detected.
    differs: BTreeMap<NodeId, LogIndex>,
    /// Whether a majority of voters has a different log than this node.
    is_outvoted: bool,
}

impl DivergenceCheck {
    pub(crate) fn applied(&mut self, header: &EntryHeader) {
        if self.applied.len() >= RECENT_HASHES_MAX {
            self.applied.pop_front();
        }
        self.applied.push_back(ChainPoint { index: header.index, term: header.term, chain: header.chain });
    }

    /// Forgets all hashes but the last. In an idle log, every member compares that one.
    pub(crate) fn release_memory(&mut self) {
        self.applied.drain(..self.applied.len().saturating_sub(1));
        self.applied.shrink_to_fit();
    }

    fn hash_at(&self, index: LogIndex) -> Option<ChainPoint> {
        let first = self.applied.front()?.index.0;
        let at = usize::try_from(index.0.checked_sub(first)?).ok()?;
        self.applied.get(at).copied().filter(|mark| mark.index == index)
    }

    /// Returns whether a majority of voters has a different log, in which case this node serves no requests.
    pub(crate) fn is_outvoted(&self) -> bool {
        self.is_outvoted
    }

    /// Starts a comparison on the leader when one is due, and sends this member's hash for the current comparison.
    pub(crate) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now) {
        if cx.raft.is_leader() && now.mono >= self.next {
            self.next = now.mono.after(COMPARE_EVERY);
            if let Some(mark) = self.applied.back().copied() {
                self.begin(mark.index, mark.term);
            }
        }
        if self.has_answered {
            return;
        }
        // If the entry is not applied yet, respond on a later tick. If its hash was evicted, skip this comparison.
        let Some(mark) = self.at.and_then(|(index, _)| self.hash_at(index)) else { return };
        self.has_answered = true;
        if let Some(seed) = cx.log_seed() {
            for node in cx.raft.configuration().members() {
                if node != host.me && host.peers.is_up(node) {
                    cx.send_to_replica(node, Class::Peer, LogMessage::Chain { seed, mark });
                }
            }
        }
        self.evaluate(host, cx, now);
    }

    fn begin(&mut self, index: LogIndex, term: Term) {
        self.at = Some((index, term));
        self.reported.clear();
        self.has_answered = false;
    }

    /// Handles a member's chain hash report.
    pub(crate) fn handle_report(
        &mut self,
        host: &Host,
        cx: &mut Context,
        now: Now,
        node: NodeId,
        seed: u64,
        mark: ChainPoint,
    ) {
        if cx.log_seed() != Some(seed) || !cx.raft.configuration().members().iter().any(|m| *m == node) {
            return;
        }
        if self.at != Some((mark.index, mark.term)) {
            // Only the leader starts a comparison. Other members' reports for a different entry are stale.
            if cx.leader(host) != Some(node) {
                return;
            }
            self.begin(mark.index, mark.term);
            cx.request_tick(now);
        }
        self.reported.insert(node, mark.chain);
        self.evaluate(host, cx, now);
    }

    /// Logs the members whose hash differs, and halts this node if a majority of voters disagrees with it.
    fn evaluate(&mut self, host: &Host, cx: &mut Context, now: Now) {
        let Some((index, term)) = self.at else { return };
        let Some(own) = self.hash_at(index).filter(|mark| mark.term == term) else { return };
        for (node, chain) in &self.reported {
            if *chain == own.chain {
                self.differs.remove(node);
            } else if self.differs.insert(*node, index).is_none() {
                let name = cx.name_of(host, *node);
                let text = format!(
                    "{name} has another history than this agent: the hashes of the two logs differ at entry {index}; one of them contains entries that were never committed"
                );
                cx.note(Level::Error, text);
            }
        }
        let voters = &cx.raft.configuration().voters;
        let mut counts: BTreeMap<u64, usize> = BTreeMap::new();
        for (_, chain) in self.reported.iter().filter(|(node, _)| voters.iter().any(|v| *v == **node)) {
            *counts.entry(*chain).or_default() += 1;
        }
        let against = counts.iter().filter(|(chain, _)| **chain != own.chain).map(|(_, count)| *count).max();
        let is_outvoted = voters.len() >= VOTERS_MIN && against.is_some_and(|count| count > voters.len() / 2);
        if is_outvoted && !self.is_outvoted {
            self.is_outvoted = true;
            let text = format!(
                "most voters have another history than this agent at entry {index}, so this agent has stopped; to join again as a new node, move the data directory away on the machine of {}",
                host.options.name
            );
            cx.note(Level::Error, text.clone());
            cx.applied.halted = Some(text);
            cx.raft.handle(now, quorate_raft::Input::Outvoted { index });
        }
    }

    /// Returns a problem report for each member whose log has diverged.
    pub(crate) fn problems(&self, host: &Host, cx: &Context) -> Vec<String> {
        let problem = |(node, index): (&NodeId, &LogIndex)| {
            let name = cx.name_of(host, *node);
            format!(
                "{name} has another history than this agent, at entry {index} or before; compare both with `quorate log dump`"
            )
        };
        self.differs.iter().map(problem).collect()
    }
}
