//! Building blocks of the test cluster: a machine with its disk and Raft core, packets, network faults and a random
//! number generator.
//!
//! These types are passive. `Cluster` drives them.

use quorate_primitives::SplitMix64;
use std::collections::{BTreeMap, VecDeque};

use quorate_raft::*;

use crate::cluster::Micros;

/// A log entry as stored on the simulated disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) term: Term,
    pub(crate) kind: EntryKind,
    /// Placeholder for the payload: the ticket of the proposal, or zero for entries that the core created.
    pub(crate) data: u64,
    pub(crate) bytes: u32,
}

/// The durable state of a machine, which survives a crash.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disk {
    pub(crate) hard_state: HardState,
    pub(crate) log: Vec<Entry>,
    /// The stored vote floor: the last log position that this node may have acknowledged and then lost. The node votes
    /// as if its log still reached that position.
    pub(crate) vote_floor: Option<Position>,
    /// The unreadable ranges of the log, as ascending (first, last) pairs.
    pub(crate) unreadable: Vec<(LogIndex, LogIndex)>,
    /// The highest log index that is known to be committed at startup, as if read from a checkpoint.
    pub(crate) applied: LogIndex,
}

impl Disk {
    /// Applies the parts of a write in order: term and vote, truncation, appended entries, and finally the record of
    /// lost entries (`vote_floor`).
    pub(crate) fn apply(&mut self, write: &Persist, entries: &[Entry]) {
        if let Some(hard_state) = write.hard_state {
            self.hard_state = hard_state;
        }
        if let Some(from) = write.truncate_from {
            let before = from.prev();
            let ends_readable = !self.is_unreadable(before) || !entries.is_empty();
            assert!(ends_readable, "the log would end with entry {before}, which cannot be read");
            self.log.truncate(before.0 as usize);
            self.unreadable.retain(|(first, _)| *first < from);
            if let Some((_, last)) = self.unreadable.last_mut() {
                *last = (*last).min(before);
            }
        }
        self.log.extend_from_slice(entries);
        match write.suspect {
            Some(Suspect::At(floor)) => self.vote_floor = Some(floor),
            Some(Suspect::Cleared) => self.vote_floor = None,
            None => {}
        }
    }

    /// Simulates corruption of the log tail from `first` on. As recovery would, truncates the tail and records the old
    /// end of the log in `vote_floor`, so that the node still votes as if it had those entries.
    pub(crate) fn corrupt_tail(&mut self, first: LogIndex) {
        let last =
            Position { index: LogIndex(self.log.len() as u64), term: self.log.last().map_or(Term::ZERO, |e| e.term) };
        self.log.truncate(first.0 as usize - 1);
        self.vote_floor = self.vote_floor.filter(|floor| floor.is_at_least_as_up_to_date_as(last)).or(Some(last));
    }

    pub(crate) fn is_unreadable(&self, index: LogIndex) -> bool {
        self.unreadable.iter().any(|(first, last)| (*first..=*last).contains(&index))
    }

    /// Returns the state that recovery would read from this disk. An unreadable entry gets the term of the preceding
    /// entry, unless it is the last entry of the log, which keeps its real term. Configurations in unreadable entries
    /// are omitted.
    pub(crate) fn saved(&self, committed: LogIndex) -> Saved {
        let mut saved = Saved { hard_state: self.hard_state, committed, suspect: self.vote_floor, ..Saved::default() };
        for (i, entry) in (1..).zip(&self.log) {
            let is_last = i as usize == self.log.len();
            if self.is_unreadable(LogIndex(i)) && !is_last {
                if saved.runs.is_empty() {
                    saved.runs.push(Run { first: LogIndex(i), term: Term(1) });
                }
                continue;
            }
            if saved.runs.last().is_none_or(|run| run.term != entry.term) {
                saved.runs.push(Run { first: LogIndex(i), term: entry.term });
            }
            if let EntryKind::Configuration(c) = &entry.kind
                && !self.is_unreadable(LogIndex(i))
            {
                saved.configurations.push((LogIndex(i), c.clone()));
            }
        }
        saved.last = LogIndex(self.log.len() as u64);
        saved
    }
}

/// A simulated machine: a Raft core, its disk and its pending writes.
pub(crate) struct Machine {
    pub(crate) raft: Option<Raft>,
    pub(crate) boot: BootId,
    pub(crate) disk: Disk,
    /// The log as the running process sees it: the disk contents plus all pending writes.
    pub(crate) log: Vec<Entry>,
    pub(crate) writes: VecDeque<(Persist, Vec<Entry>)>,
    /// The last write covered by the fsync in progress, if any.
    pub(crate) flushing: Option<PersistTicket>,
    /// The fsync latency, or `None` while the disk is stalled.
    pub(crate) fsync: Option<Micros>,
    /// Payload and size of each submitted proposal that has not appeared in a write yet.
    pub(crate) proposed: VecDeque<(u64, u32)>,
    pub(crate) boots_known: BTreeMap<NodeId, BootId>,
    pub(crate) alarms: Vec<&'static str>,
    pub(crate) halted: Option<Halt>,
    pub(crate) writes_seen: usize,
}

#[derive(Clone)]
pub(crate) struct Packet {
    pub(crate) from: NodeId,
    pub(crate) from_boot: BootId,
    pub(crate) to: NodeId,
    pub(crate) message: Message,
    pub(crate) entries: Vec<EntryShape>,
    pub(crate) data: Vec<(LogIndex, u64)>,
}

/// Fault settings of the simulated network. Probabilities are in parts per thousand.
#[derive(Clone, Debug, Default)]
pub(crate) struct NetworkFaults {
    pub(crate) drop: u64,
    pub(crate) duplicate: u64,
    /// Probability that a message is delivered a second time, much later.
    pub(crate) replay: u64,
    /// The delay of every message. Each gets a further random delay of up to `delay_max`.
    pub(crate) latency: Micros,
    pub(crate) delay_max: Micros,
}

/// The random choices of the simulation. Each Raft core has a separate generator.
#[derive(Clone)]
pub(crate) struct Random(SplitMix64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(SplitMix64::new(seed))
    }
    pub(crate) fn next(&mut self) -> u64 {
        self.0.next_u64()
    }
    pub(crate) fn below(&mut self, n: u64) -> u64 {
        self.0.below(n)
    }
    pub(crate) fn chance(&mut self, per_thousand: u64) -> bool {
        self.below(1000) < per_thousand
    }
    pub(crate) fn pick<T: Copy>(&mut self, from: &[T]) -> Option<T> {
        (!from.is_empty()).then(|| from[self.below(from.len() as u64) as usize])
    }
}
