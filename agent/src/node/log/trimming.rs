//! When old segments of this disk go: nobody can read them any more, and this agent needs them for nothing.
//!
//! Each member decides for itself. The log on disk follows the first record that can be read, which is the same everywhere.

use super::holders::{holders, is_given_up};
use crate::machine::keep::Place;
use crate::node::context::Context;
use crate::node::io::{Level, Output};
use crate::retention::HolderKind;
use quorate_raft::wal::Start;
use quorate_raft::{Input, LogIndex, Mono, NodeId, Now, mutant};
use std::collections::BTreeMap;
use std::time::Duration;

/// Entries stay for a member that is catching up, as long as it gets on.
const PATIENCE: Duration = Duration::from_secs(600);
/// Places that are remembered until this disk can be cut there. It gets on to newer ones when it has used these.
const WAITING_MAX: usize = 256;

/// See the module.
#[derive(Debug)]
pub(crate) struct Trimming {
    /// The last entry that this disk does not keep.
    before: LogIndex,
    /// Where the log could have begun lately, oldest first. The state forgets these places, often before this disk has saved two states
    /// behind them.
    waiting: Vec<Start>,
    /// How far each member is, and since when.
    others: BTreeMap<NodeId, (LogIndex, Mono)>,
}

impl Trimming {
    /// Of a log that begins behind this entry.
    pub(crate) fn new(before: LogIndex) -> Self {
        Self { before, waiting: Vec::new(), others: BTreeMap::new() }
    }

    /// The last entry that this disk does not keep.
    pub(crate) fn before(&self) -> LogIndex {
        self.before
    }

    /// One turn. `saved`: the states on this disk, ascending; `gone`: up to here nobody has the entries that this disk cannot read.
    pub(crate) fn turn(&mut self, cx: &mut Context, now: Now, saved: &[LogIndex], gone: Option<LogIndex>) {
        let first = cx.state.keep.first();
        if first == 0 {
            // A log that keeps all its records keeps its founding too.
            return;
        }
        self.remember(cx.state.keep.begin());
        // Behind the older of two states: so a damaged one costs nothing. Damage that nobody can repair goes with less.
        let state = match (saved, gone) {
            (&[.., newest], Some(_)) => newest,
            (&[.., older, _], None) => older,
            _ if mutant!(TrimAheadOfCheckpoint) => cx.applied.index,
            _ => return,
        };
        let waits = !is_given_up(cx, now, HolderKind::Member);
        let needed = if waits { self.needed(cx, now) } else { LogIndex(u64::MAX) };
        let durable = cx.raft.durable().min(cx.raft.committed());
        let may = |before: LogIndex| before < state && before <= needed && before <= durable;
        let known = cx.state.keep.places().take_while(|place| place.next_offset <= first).map(Place::start);
        let all = known.chain(self.waiting.iter().copied()).filter(|start| may(start.position.index));
        let Some(start) = all.max_by_key(|start| start.position.index).filter(|s| s.position.index > self.before)
        else {
            return;
        };
        if !waits {
            for holder in holders(cx).iter().filter(|holder| holder.kind == HolderKind::Member) {
                cx.note(
                    Level::Warn,
                    format!("the disk is nearly full, so old entries are deleted although {holder} needs them"),
                );
            }
        }
        self.before = start.position.index;
        self.waiting.retain(|later| later.position.index > start.position.index);
        cx.raft.handle(now, Input::Begin { after: self.before });
        cx.emit(Output::Begin(start));
    }

    fn remember(&mut self, begin: Option<&Place>) {
        let newest = self.waiting.last().map_or(self.before, |start| start.position.index);
        if self.waiting.len() < WAITING_MAX {
            self.waiting.extend(begin.filter(|place| place.before.index > newest).map(Place::start));
        }
    }

    /// The last entry that every member has which is catching up with this leader.
    fn needed(&mut self, cx: &Context, now: Now) -> LogIndex {
        if !cx.raft.is_leader() {
            self.others.clear();
            return LogIndex(u64::MAX);
        }
        let behind: Vec<NodeId> = cx.raft.behind().collect();
        let peers = cx.raft.status().peers;
        self.others.retain(|node, _| peers.contains_key(node));
        for (node, peer) in peers.iter().filter(|(node, _)| !behind.contains(node)) {
            let known = self.others.entry(*node).or_insert((peer.matched, now.mono));
            if known.0 != peer.matched {
                *known = (peer.matched, now.mono);
            }
        }
        let waits = |(node, (_, since)): &(&NodeId, &(LogIndex, Mono))| {
            !behind.contains(node) && cx.peers.is_up(node.get()) && now.mono.since(*since) < PATIENCE
        };
        // One that has everything gets on with the log itself.
        let matched = self.others.iter().filter(waits).map(|(_, (matched, _))| *matched);
        matched.min().unwrap_or(LogIndex(u64::MAX))
    }
}
