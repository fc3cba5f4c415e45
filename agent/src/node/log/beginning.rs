//! A log that begins anew: this agent needs entries that its leader does not have any more.
//!
//! No single member, not even the leader, makes another one drop its log. The leader names a place where the log may begin, and most
//! voters must know it, each asked on its own connection; whoever contradicts them is heard as well. Then the process gives up the
//! old log and starts again with an empty one that begins there. Replication fills it.
//!
//! The place is committed by a majority, so a log that is still empty behind it can win no election.

use super::states::say;
use crate::checkpoint::seed;
use crate::machine::keep::Place;
use crate::node::context::Context;
use crate::node::io::{Anew, Class, Level, Output};
use crate::node::level::LEVEL_MILESTONES;
use crate::node::message::PeerMessage;
use crate::node::state_message::{Beginning, StateMessage};
use quorate_raft::{LogIndex, Mono, NodeId, Now, mutant};
use std::collections::BTreeSet;
use std::time::Duration;

/// Between two words to a member that is behind, and between two questions about a place.
const TELL_EVERY: Duration = Duration::from_secs(1);
/// Whoever is connected and says nothing for so long holds nobody up.
const ANSWER_PATIENCE: Duration = Duration::from_secs(5);

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Beginnings {
    tell_at: Mono,
    /// The place that is being confirmed, if this agent is behind.
    candidate: Option<Candidate>,
}

#[derive(Debug)]
struct Candidate {
    beginning: Beginning,
    /// Who has named the place and the voters.
    leader: u64,
    since: Mono,
    asked: BTreeSet<NodeId>,
    agree: BTreeSet<NodeId>,
}

impl Beginnings {
    /// One turn. `begins_behind`: the last entry that this disk does not keep.
    pub(crate) fn turn(&mut self, cx: &mut Context, now: Now, begins_behind: LogIndex) {
        if now.mono < self.tell_at {
            return;
        }
        self.tell_at = now.mono.after(TELL_EVERY);
        self.ask(cx);
        self.begin_if_confirmed(cx, now);
        let behind: Vec<NodeId> = cx.raft.behind().collect();
        // What this leader has applied is committed, though it may need these very members to commit more.
        if behind.is_empty() || cx.applied.lacks_state || cx.applied.halted.is_some() {
            return;
        }
        let configuration = cx.raft.configuration();
        let voters = configuration.voters.union(&configuration.outgoing).copied().collect();
        // With every record that can be read, and as little else as can be.
        let latest = cx.state.keep.begin().copied().filter(|place| place.before.index >= begins_behind);
        if let (Some(place), Some(log_id)) = (latest, cx.log_id) {
            let message = StateMessage::Behind(Beginning { log_id, place, voters });
            for node in behind {
                // Its next log begins without a state.
                cx.stateless.insert(node.get());
                say(cx, node.get(), Class::Peer, message.clone());
            }
        }
    }

    /// A leader says that this agent is behind its log.
    pub(crate) fn told(&mut self, cx: &mut Context, now: Now, node: u64, beginning: Beginning) {
        let is_leader = cx.raft.leader().is_none_or(|leader| leader.get() == node);
        let is_ours = cx.log_id.is_none_or(|id| id == beginning.log_id);
        let is_behind = lacks(cx, &beginning.place);
        let is_known = self.candidate.as_ref().is_some_and(|known| known.beginning == beginning);
        if is_leader && is_ours && is_behind && !is_known && !cx.service.is_stopping {
            let (asked, agree) = (BTreeSet::new(), BTreeSet::new());
            self.candidate = Some(Candidate { beginning, leader: node, since: now.mono, asked, agree });
            self.ask(cx);
            self.begin_if_confirmed(cx, now);
        }
    }

    /// Asks everybody who votes now, and everybody whom this agent knows as a member.
    fn ask(&mut self, cx: &mut Context) {
        let Some(Candidate { beginning, asked, agree, .. }) = &mut self.candidate else { return };
        let (me, members) = (cx.me, cx.raft.configuration().members());
        for node in beginning.voters.union(&members).filter(|node| **node != me && !agree.contains(*node)) {
            let understands = cx.peers.get(node.get()).is_some_and(|peer| peer.supports >= LEVEL_MILESTONES);
            if understands && cx.peers.is_up(node.get()) {
                asked.insert(*node);
                // This agent may have no log of its own yet.
                let message = Box::new(StateMessage::Confirm { place: beginning.place });
                cx.send(node.get(), Class::Peer, PeerMessage::State { seed: seed(&beginning.log_id), message });
            }
        }
    }

    /// Another agent wants to know whether the log may begin there.
    pub(crate) fn asked(cx: &mut Context, node: u64, place: Place) {
        let (index, keep) = (place.index(), &cx.state.keep);
        let is_known = keep.places().next().is_some_and(|oldest| oldest.index() <= index) && cx.applied.index >= index;
        let holds = keep.place_at(index) == Some(&place);
        // Who has not come so far cannot say.
        if is_known && !cx.applied.lacks_state {
            say(cx, node, Class::Peer, StateMessage::Confirmed { index, holds });
        }
    }

    /// The answer to that.
    pub(crate) fn confirmed(&mut self, cx: &mut Context, now: Now, node: u64, index: LogIndex, holds: bool) {
        let Some(candidate) = self.candidate.as_mut().filter(|c| c.beginning.place.index() == index) else { return };
        if holds {
            candidate.agree.extend(NodeId::new(node));
            return self.begin_if_confirmed(cx, now);
        }
        let name = cx.name_of(node);
        cx.note_about(now, node, &format!("{name} knows another history than the leader, so this agent keeps its log"));
        self.candidate = None;
    }

    fn begin_if_confirmed(&mut self, cx: &mut Context, now: Now) {
        let Some(Candidate { beginning, leader, since, asked, agree }) = &self.candidate else { return };
        let Beginning { log_id, place, voters } = beginning;
        // Whoever has nothing loses nothing.
        let is_empty = cx.raft.last().index == LogIndex::ZERO;
        // Of two voters this may be one.
        let others = voters.iter().filter(|node| **node != cx.me).count();
        let is_most = agree.intersection(voters).count() >= (voters.len() / 2 + 1).min(others);
        // The leader may have named itself as the only voter.
        let is_witnessed = agree.iter().any(|node| node.get() != *leader) || !has_witnesses(cx, *leader);
        // One that contradicts may need a moment longer.
        let are_all = asked.iter().all(|node| agree.contains(node) || !cx.peers.is_up(node.get()));
        let is_behind = lacks(cx, place);
        let has_waited = are_all || now.mono.since(*since) >= ANSWER_PATIENCE;
        let is_sure = is_behind && (is_empty || is_most && is_witnessed && has_waited);
        if !is_sure && !mutant!(BegunOnOneWord) {
            return;
        }
        let (anew, index) = (Anew { log_id: *log_id, start: place.start() }, place.index());
        self.candidate = None;
        let text = format!(
            "the other members no longer keep the entries that this agent lacks; it begins a new log at entry {index}, and gets the state from them"
        );
        cx.note(Level::Info, text);
        cx.emit(Output::BeginAnew(anew));
    }
}

/// Are most of the voters that this agent remembers here, without counting the leader? Then the group has committed nothing and has
/// not changed without one of them, so one of them can confirm a true place.
fn has_witnesses(cx: &Context, leader: u64) -> bool {
    let voters = &cx.raft.configuration().voters;
    let is_here = |node: &&NodeId| node.get() != leader && (**node == cx.me || cx.peers.is_up(node.get()));
    voters.iter().filter(is_here).count() > voters.len() / 2
}

/// Does the log of this agent not lead to this place? It may be too short, or end with entries that nobody has committed.
fn lacks(cx: &Context, place: &Place) -> bool {
    let before = place.before;
    cx.raft.committed() < before.index && cx.raft.term_at(before.index) != Some(before.term)
}
