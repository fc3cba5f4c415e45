//! The state that all members compute: they compare it at milestones, and give it to whoever has none.
//!
//! A member whose log does not begin with its founding cannot compute the state from its log alone. It takes the state of another
//! member, if most voters have told the same hash for it. Until then it votes and stores, and serves nothing.

use crate::checkpoint::{Checkpoint, FILE_BYTES_MAX};
use crate::node::context::Context;
use crate::node::io::{Class, Level, Output};
use crate::node::level::LEVEL_MILESTONES;
use crate::node::message::PeerMessage;
use crate::node::state_message::{PIECE_BYTES_MAX, StateHash, StateMessage};
use quorate_raft::{LogIndex, Mono, NodeId, Now, mutant};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Milestones whose hashes are remembered.
const KNOWN_MAX: usize = 16;
/// Between two words about running time, and about a state that is missing.
const TELL_EVERY: Duration = Duration::from_secs(1);
/// A giver that is silent for so long is passed over.
const ANSWER_PATIENCE: Duration = Duration::from_secs(10);
/// The same once a mebibyte has come. The state is large then: the giver may be saving its next one, and decoding takes as long.
const LARGE_PATIENCE: Duration = Duration::from_secs(120);
/// When most voters have told nothing for so long, all who have told something are enough if they agree: two voters of three may be
/// gone for good.
const MAJORITY_PATIENCE: Duration = Duration::from_secs(60);
/// Fewer voters have no majority against one.
const VOTERS_MIN: usize = 3;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct States {
    /// What members have told, this one among them.
    known: BTreeMap<LogIndex, BTreeMap<u64, StateHash>>,
    tell_at: Mono,
    /// Since when this agent has had no state.
    lacks: Option<Mono>,
    /// Who was told so. One that has left the group stays until it hears of a saved state.
    told_lacks: BTreeSet<u64>,
    taking: Option<Taking>,
    /// Members whose state after this milestone was not what the others have, or was not to be had.
    refused: BTreeSet<(u64, LogIndex)>,
    /// Reads for members that take a state, by token: who, and its id.
    giving: BTreeMap<u64, (u64, u64)>,
    is_outvoted: bool,
}

/// A state on its way here.
#[derive(Debug)]
struct Taking {
    index: LogIndex,
    hash: StateHash,
    giver: u64,
    id: u64,
    /// When it is given up.
    deadline: Mono,
    bytes: Vec<u8>,
}

/// Says something to a member that understands it.
pub(super) fn say(cx: &mut Context, node: u64, class: Class, message: StateMessage) {
    let understands = cx.peers.get(node).is_some_and(|peer| peer.supports >= LEVEL_MILESTONES);
    if let Some(seed) = cx.log_seed().filter(|_| understands) {
        cx.send(node, class, PeerMessage::State { seed, message: Box::new(message) });
    }
}

/// Says it to all other members.
fn tell(cx: &mut Context, message: &StateMessage) {
    for node in cx.raft.configuration().members() {
        if node != cx.me {
            say(cx, node.get(), Class::Peer, message.clone());
        }
    }
}

impl States {
    /// One turn.
    pub(crate) fn turn(&mut self, cx: &mut Context, now: Now, begins_behind: LogIndex) {
        let is_time = now.mono >= self.tell_at;
        if is_time {
            self.tell_at = now.mono.after(TELL_EVERY);
            if cx.is_ready_leader() {
                let us = cx.running.us();
                tell(cx, &StateMessage::Running { us });
            }
        }
        // Whoever lacks one does until it says that it has saved one, whatever becomes of its connection.
        let members = cx.raft.configuration().members();
        cx.stateless.retain(|node| NodeId::new(*node).is_some_and(|node| members.contains(&node)));
        if !cx.applied.lacks_state {
            self.lacks = None;
            return;
        }
        let since = *self.lacks.get_or_insert(now.mono);
        if is_time {
            // Whoever has just left the group may be the last one that has a state.
            let others = cx.peers.up().map(|peer| peer.node).filter(|node| !cx.is_of_another_log(*node));
            for node in others.collect::<Vec<_>>() {
                self.say_lacks(cx, node);
            }
        }
        if self.taking.as_ref().is_some_and(|taking| now.mono >= taking.deadline) {
            self.pass_over();
        }
        if self.taking.is_none() {
            let is_patient = now.mono.since(since) < MAJORITY_PATIENCE;
            if let Some((index, hash, giver)) = self.choose(cx, begins_behind, is_patient) {
                let (id, deadline) = (cx.token(), now.mono.after(ANSWER_PATIENCE));
                self.taking = Some(Taking { index, hash, giver, id, deadline, bytes: Vec::new() });
                say(cx, giver, Class::Peer, StateMessage::Ask { id, index, at: 0 });
            } else if self.known.values().flatten().next().is_some() {
                // Whoever failed may be asked again when there is nobody else.
                self.refused.clear();
            }
        }
    }

    fn say_lacks(&mut self, cx: &mut Context, node: u64) {
        self.told_lacks.insert(node);
        say(cx, node, Class::Peer, StateMessage::Lacks);
    }

    /// The newest milestone whose state can be believed, and who gives it: the leader last, since all commits pass through it.
    fn choose(&self, cx: &Context, begins_behind: LogIndex, is_patient: bool) -> Option<(LogIndex, StateHash, u64)> {
        // A state is never ahead of the own disk, and the log goes on where it ends.
        let held = cx.raft.durable().min(cx.raft.committed());
        let leader = cx.leader();
        self.known.iter().rev().filter(|(index, _)| (begins_behind..=held).contains(*index)).find_map(
            |(index, told)| {
                let hash = believed(cx, told, is_patient)?;
                let gives = |node: &&u64| cx.peers.is_up(**node) && !self.refused.contains(&(**node, *index));
                let givers = told.iter().filter(|(_, theirs)| **theirs == hash).map(|(node, _)| node).filter(gives);
                let giver = givers.min_by_key(|node| (Some(**node) == leader, **node))?;
                Some((*index, hash, *giver))
            },
        )
    }

    /// Its state is not to be had, or is not the right one: another member is asked.
    fn pass_over(&mut self) {
        if let Some(Taking { index, giver, .. }) = self.taking.take() {
            self.refused.insert((giver, index));
        }
    }

    /// A member has no state: it hears which ones this agent has.
    pub(crate) fn wanted(&mut self, cx: &mut Context, node: u64) {
        cx.stateless.insert(node);
        self.tell_own(cx, node);
    }

    fn tell_own(&self, cx: &mut Context, node: u64) {
        let me = cx.me.get();
        let own = self.known.iter().rev().filter_map(|(index, told)| Some((*index, *told.get(&me)?)));
        for (index, hash) in own.take(2).collect::<Vec<_>>() {
            say(cx, node, Class::Peer, StateMessage::Saved { index, hash });
        }
    }

    /// A member is connected: it has missed what was told before.
    pub(crate) fn peer_up(&mut self, cx: &mut Context, node: u64) {
        self.tell_own(cx, node);
        if cx.applied.lacks_state {
            self.say_lacks(cx, node);
        }
    }

    /// The connection to this member broke.
    pub(crate) fn peer_lost(&mut self, node: u64) {
        self.giving.retain(|_, (to, _)| *to != node);
        if self.taking.as_ref().is_some_and(|taking| taking.giver == node) {
            self.pass_over();
        }
    }

    /// This agent has started with the state after a milestone.
    pub(crate) fn resumed(&mut self, me: u64, index: LogIndex, state: u128) {
        self.known.entry(index).or_default().insert(me, StateHash::from(state));
    }

    /// This agent has saved the state after an entry.
    pub(crate) fn saved(&mut self, cx: &mut Context, index: LogIndex, state: u128) {
        // Only milestones are compared: other states are saved at different entries.
        if cx.state.keep.place_at(index).is_some() {
            let hash = StateHash::from(state);
            self.know(cx, cx.me.get(), index, hash);
            tell(cx, &StateMessage::Saved { index, hash });
            for node in std::mem::take(&mut self.told_lacks) {
                if !cx.is_in_force(node) {
                    say(cx, node, Class::Peer, StateMessage::Saved { index, hash });
                }
            }
        }
    }

    fn know(&mut self, cx: &mut Context, node: u64, index: LogIndex, hash: StateHash) {
        self.known.entry(index).or_default().insert(node, hash);
        while self.known.len() > KNOWN_MAX {
            self.known.pop_first();
        }
        self.judge(cx, index);
    }

    /// Do most voters have another state than this agent?
    fn judge(&mut self, cx: &mut Context, index: LogIndex) {
        let Some(told) = self.known.get(&index) else { return };
        let Some(own) = told.get(&cx.me.get()) else { return };
        let voters = &cx.raft.configuration().voters;
        let theirs = |hash: &StateHash| voters.iter().filter(|v| told.get(&v.get()) == Some(hash)).count();
        let against = told.values().filter(|hash| *hash != own).map(theirs).max().unwrap_or(0);
        if self.is_outvoted || voters.len() < VOTERS_MIN || against <= voters.len() / 2 {
            return;
        }
        self.is_outvoted = true;
        let text = format!(
            "most voters have computed another state than this agent from the same log, up to entry {index}: its memory or disk may be faulty; this agent has stopped applying the log; restart it, and it computes or takes the state again"
        );
        cx.note(Level::Error, text.clone());
        cx.applied.halted = Some(text);
        cx.emit(Output::ForgetStates);
    }

    // ---- what others say ----

    /// A member has saved the state after a milestone.
    pub(crate) fn told(&mut self, cx: &mut Context, node: u64, index: LogIndex, hash: StateHash) {
        cx.stateless.remove(&node);
        if cx.applied.lacks_state || NodeId::new(node).is_some_and(|node| cx.raft.configuration().is_member(node)) {
            self.know(cx, node, index, hash);
        }
    }

    /// A member asks for a state.
    pub(crate) fn asked(&mut self, cx: &mut Context, node: u64, id: u64, index: LogIndex, at: u64) {
        let token = cx.token();
        self.giving.retain(|_, (to, _)| *to != node);
        self.giving.insert(token, (node, id));
        cx.emit(Output::ReadState { token, index, at, bytes_max: PIECE_BYTES_MAX });
    }

    /// A piece of a state was read for a member.
    pub(crate) fn read(&mut self, cx: &mut Context, token: u64, found: Option<(u64, Vec<u8>)>) {
        if let Some((node, id)) = self.giving.remove(&token) {
            let (len, bytes) = found.unwrap_or_default();
            say(cx, node, Class::Bulk, StateMessage::Piece { id, len, bytes });
        }
    }

    /// A piece of the state that this agent takes.
    pub(crate) fn piece(&mut self, cx: &mut Context, now: Now, node: u64, (id, len): (u64, u64), bytes: &[u8]) {
        let Some(taking) = self.taking.as_mut().filter(|taking| taking.id == id && taking.giver == node) else {
            return;
        };
        let has = taking.bytes.len() as u64;
        if bytes.is_empty() || len > FILE_BYTES_MAX || has + bytes.len() as u64 > len {
            self.pass_over();
            return cx.hurry(now);
        }
        taking.bytes.extend_from_slice(bytes);
        let is_large = taking.bytes.len() >= PIECE_BYTES_MAX;
        taking.deadline = now.mono.after(if is_large { LARGE_PATIENCE } else { ANSWER_PATIENCE });
        let at = taking.bytes.len() as u64;
        if at < len {
            let index = taking.index;
            return say(cx, node, Class::Peer, StateMessage::Ask { id, index, at });
        }
        let bytes = std::mem::take(&mut taking.bytes);
        cx.emit(Output::CheckState { id, bytes });
    }

    /// A state was decoded. Gives it if it is the one that most voters have.
    pub(crate) fn checked(
        &mut self,
        cx: &mut Context,
        now: Now,
        id: u64,
        result: Result<(Box<Checkpoint>, u128), String>,
    ) -> Option<Box<Checkpoint>> {
        let taking = self.taking.as_ref().filter(|taking| taking.id == id && cx.applied.lacks_state)?;
        let (index, hash, giver) = (taking.index, taking.hash, taking.giver);
        let fits = result.and_then(|(checkpoint, state)| {
            let is_meant = checkpoint.index() == index && Some(checkpoint.log_id) == cx.log_id;
            let is_right = StateHash::from(state) == hash || mutant!(StateFromAnyone);
            if is_meant && is_right {
                Ok(checkpoint)
            } else {
                Err("it is not the state that most voters have".to_owned())
            }
        });
        match fits {
            Ok(checkpoint) => {
                let name = cx.name_of(giver);
                cx.note(Level::Info, format!("took the state after entry {index} from {name}"));
                self.taking = None;
                Some(checkpoint)
            }
            Err(why) => {
                cx.note_about(now, giver, &format!("its state after entry {index} was refused: {why}"));
                self.pass_over();
                cx.hurry(now);
                None
            }
        }
    }

    /// What an operator should know.
    pub(crate) fn problem(&self, cx: &Context) -> Option<String> {
        let text = match &self.taking {
            Some(taking) => {
                format!("this agent takes the state after entry {} from {}", taking.index, cx.name_of(taking.giver))
            }
            None => "this agent waits until most voters have saved a state that it can take".to_owned(),
        };
        cx.applied.lacks_state.then(|| {
            format!("this agent has the log, but not yet the state that belongs to it, so it serves nothing: {text}")
        })
    }
}

/// The hash that most voters have told, this agent not being one of them.
fn believed(cx: &Context, told: &BTreeMap<u64, StateHash>, is_patient: bool) -> Option<StateHash> {
    let voters = &cx.raft.configuration().voters;
    let others = voters.iter().filter(|v| **v != cx.me).count();
    let needed = (voters.len() / 2 + 1).min(others).max(1);
    let count = |hash: &StateHash| voters.iter().filter(|v| **v != cx.me && told.get(&v.get()) == Some(hash)).count();
    let most = told.values().copied().max_by_key(|hash| count(hash))?;
    let is_unanimous = || told.iter().all(|(node, hash)| *node == cx.me.get() || *hash == most);
    // Without another voter there is nobody to wait for.
    let is_patient = is_patient && others > 0;
    (count(&most) >= needed || (!is_patient && is_unanimous()) || mutant!(StateFromAnyone)).then_some(most)
}
