//! What the witness has seen of elections and clocks.

use crate::sim::program::{Name, Owned, Told};
use quorate_raft::{Mono, NodeId, Term};
use std::collections::{BTreeMap, BTreeSet};

/// What was seen of elections and leaders.
#[derive(Debug, Default)]
pub(super) struct Elections {
    /// Who gave whom a vote, by history, term and candidate.
    pub(super) grants: BTreeMap<(u64, Term, u64), BTreeSet<NodeId>>,
    /// When each leader first spoke, on its own clock.
    pub(super) since: BTreeMap<(u64, Term), Mono>,
    /// By when each standing entry was committed at the latest, as a term.
    pub(super) known_in: Vec<Term>,
    /// The furthest commit index that a leader has told, by history.
    pub(super) told: BTreeMap<u64, u64>,
    /// When each process last got a Raft message from whom, on its own clock: by machine and life.
    pub(super) heard: BTreeMap<(usize, u64), BTreeMap<u64, Mono>>,
}

impl Elections {
    /// When this process last got a Raft message from that node, on its own clock.
    pub(super) fn heard_last(&self, process: (usize, u64), node: NodeId) -> Option<Mono> {
        self.heard.get(&process)?.get(&node.get()).copied()
    }

    /// One more entry stands, of this term.
    pub(super) fn stands(&mut self, term: Term) {
        let spoken = self.since.keys().map(|(_, term)| *term).max();
        self.known_in.push(spoken.unwrap_or_default().max(term));
    }
}

/// What was seen of clocks.
#[derive(Debug, Default)]
pub(super) struct Orders {
    /// By how much each machine's wall clock was wrong when last looked at, and at most.
    pub(super) walls: Vec<i64>,
    pub(super) walls_max: Vec<i64>,
    /// On which machines each node is or was: a voter whose disk is gone is remembered with the clock that it had.
    pub(super) places: BTreeSet<(NodeId, usize)>,
    /// When one of them was last seen to be set.
    pub(super) jumped_at: u64,
}

/// What was seen of old records.
#[derive(Debug, Default)]
pub(super) struct Kept {
    /// The first one that can be read, as the entries say that stand.
    pub(super) first: u64,
    /// The highest offset that somebody wanted to be the first.
    pub(super) trimmed_to: u64,
    /// The least records that any policy has kept.
    pub(super) least: Option<u64>,
    /// The same for bytes of log.
    pub(super) least_bytes: Option<u64>,
    pub(super) least_age_us: Option<u64>,
}

/// Of producers and consumers.
#[derive(Debug, Default)]
pub(super) struct Owners {
    pub(super) told: BTreeMap<Name, Told>,
    /// The furthest position that an owner of each consumer has asked for.
    pub(super) furthest: BTreeMap<Name, u64>,
    /// By value that does not stand yet: its producer, and the consumer whose result it is.
    pub(super) produced: BTreeMap<u64, (Owned, Option<Owned>)>,
    /// Those of the last value that stands.
    pub(super) last: BTreeMap<Name, Owned>,
}
