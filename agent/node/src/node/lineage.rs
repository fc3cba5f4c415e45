//! Keeps the references and this directory's own rank up to date and stored, and disconnects the processes that they no
//! longer admit.

use super::admission::OwnLineage;
use super::context::Context;
use super::host::Host;
use super::io::{Class, Output, Peer};
use super::lineage_io::{LineageInput, LineageMessage, LineageOutput};
use super::message::PeerMessage;
use super::references::Answer;
use super::starts::{Rank, Start, Starts};
use crate::checkpoint;
use quorate_protocol::listing::Completeness;
use quorate_raft::{Mono, NodeId, Now};
use std::sync::Arc;
use std::time::Duration;

/// The minimum interval between writes of the references, unless those of a voter have changed.
const SAVE_INTERVAL: Duration = Duration::from_millis(500);
/// A table with more nodes is stored without those that are no longer members.
const PRUNE_ABOVE_NODES: usize = 1_024;
/// The interval between the searches for light agents that are gone.
const EVICT_INTERVAL: Duration = Duration::from_secs(10);

/// The component that owns this directory's record of its starts, and writes `Context::boots`.
#[derive(Debug)]
pub(crate) struct Lineage {
    own: OwnLineage,
    /// The log to which all ranks in the references belong.
    log_id: Option<[u8; 16]>,
    /// The last notice of a registration, and its sender. It arrives before a starting agent knows the leader.
    notice: Option<(NodeId, Rank)>,
    is_unsaved: bool,
    save_at: Mono,
    evict_at: Mono,
}

impl Lineage {
    pub(crate) fn new(host: &Host, starts: Option<Starts>, is_namesake: bool) -> Self {
        let current = Start { epoch: host.epoch, boot: host.boot() };
        let starts = Arc::new(starts.unwrap_or_else(|| Starts::begin(None, host.me, current)));
        Self {
            own: OwnLineage { starts, is_namesake },
            log_id: None,
            notice: None,
            is_unsaved: false,
            save_at: Mono(0),
            evict_at: Mono(0),
        }
    }

    pub(crate) fn own(&self) -> &OwnLineage {
        &self.own
    }

    pub(crate) fn handle_input(&mut self, host: &Host, cx: &mut Context, now: Now, input: LineageInput) {
        match input {
            LineageInput::Answered { node, answer } => {
                cx.boots.set_answer(node, answer.clone());
                admit(cx, node, &answer);
            }
            LineageInput::Duplicate { node, running, answer } => {
                decide_duplicate(host, cx, node, running, &answer);
                self.is_unsaved = true;
                cx.request_tick(now);
            }
            LineageInput::Disputed if cx.raft.is_leader() => drop(cx.leading.disputed.insert(host.me)),
            LineageInput::Disputed => {
                if let Some(leader) = cx.reachable_leader(host).and_then(|leader| host.peers.get(leader)) {
                    send(cx, leader, LineageMessage::Disputed);
                }
            }
            LineageInput::Namesake => {
                if cx.log_id.is_none() && !std::mem::replace(&mut self.own.is_namesake, true) {
                    cx.emit(Output::Lineage(LineageOutput::SaveNamesake));
                }
            }
        }
    }

    pub(crate) fn handle_message(&mut self, cx: &mut Context, from: NodeId, message: LineageMessage) {
        match message {
            LineageMessage::Registered(rank) => self.notice = Some((from, rank)),
            LineageMessage::Disputed if cx.raft.is_leader() && cx.state.registry.node(from).is_some() => {
                cx.leading.disputed.insert(from);
            }
            LineageMessage::Disputed => {}
        }
    }

    pub(crate) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now) {
        if let Some(log_id) = cx.followed_log_id(host)
            && self.log_id.replace(log_id) != Some(log_id)
        {
            cx.boots.forget_other_logs(checkpoint::seed(&log_id));
        }
        if let Some(rank) = cx.boots.registered(host.me) {
            self.raise_rank(cx, rank);
        }
        if let Some((_, rank)) = self.notice.take_if(|(from, _)| cx.followed_leader(host) == Some(*from)) {
            self.raise_rank(cx, rank);
        }
        for node in cx.boots.take_changed() {
            if let Some(peer) = host.peers.get(node) {
                recheck(cx, peer);
            }
            // In a large cluster, an agent without the log meets other members all the time.
            self.is_unsaved |= !host.members.is_sparse() || cx.in_raft(host) || host.members.is_neighbour(node);
            if cx.raft.configuration().voters.iter().any(|voter| *voter == node) {
                self.save_at = now.mono;
            }
        }
        // A restarted agent with an incomplete list of members would also evict running ones.
        if now.mono >= self.evict_at && host.completeness == Completeness::Complete {
            self.evict_at = now.mono.after(EVICT_INTERVAL);
            let is_listed = |node| cx.state.registry.node(node).is_some() || host.members.state_of(node).is_some();
            self.is_unsaved |= cx.boots.evict_light(|node| !is_listed(node) && !host.peers.is_up(node));
        }
        if self.is_unsaved && now.mono >= self.save_at {
            self.is_unsaved = false;
            self.save_at = now.mono.after(SAVE_INTERVAL);
            save_references(host, cx);
        }
    }

    fn raise_rank(&mut self, cx: &mut Context, rank: Rank) {
        if let Some(starts) = self.own.starts.after_registration(rank) {
            self.own.starts = Arc::new(starts);
            cx.emit(Output::Lineage(LineageOutput::SaveStarts(Arc::clone(&self.own.starts))));
        }
    }
}

/// Returns whether the greeting of `peer` has offered `lineage`, so that it understands the related messages.
pub(crate) fn is_offered_by(cx: &Context, peer: &Peer) -> bool {
    cx.boots.answer(peer.node, peer.start()).is_some()
}

/// Records a new connection, if its handshake had no questions.
pub(crate) fn peer_up(cx: &mut Context, peer: &Peer) {
    if !is_offered_by(cx, peer) {
        admit(cx, peer.node, &Answer::unknown(peer.start()));
    }
}

/// Repeats the check of the handshake, which has used a published copy of the references.
fn admit(cx: &mut Context, node: NodeId, answer: &Answer) {
    if cx.boots.admits(node, answer.start) {
        cx.boots.admit(node, answer);
    } else {
        disconnect(cx, node, answer.start);
    }
}

/// Acts on changed references of a connected peer.
fn recheck(cx: &mut Context, peer: &Peer) {
    if !cx.boots.admits(peer.node, peer.start()) {
        return disconnect(cx, peer.node, peer.start());
    }
    let is_informed = !cx.raft.is_leader() || cx.is_in_configuration(peer.node);
    if let Some(rank) = cx.boots.registered(peer.node).filter(|rank| rank.start == peer.start() && !is_informed) {
        send(cx, peer, LineageMessage::Registered(rank));
    }
}

/// Records which of two simultaneous processes of `node` has lost.
fn decide_duplicate(host: &Host, cx: &mut Context, node: NodeId, running: Start, caller: &Answer) {
    let overruled = cx.boots.known().references(node).and_then(|references| references.overruled_by(caller));
    // The caller's registration may never be committed. If it is, the log will bring it here.
    let is_registered = cx.in_raft(host) && cx.boots.registered(node).is_some_and(|rank| rank.start == running);
    if overruled == Some(running) && !is_registered {
        cx.boots.admit(node, caller);
    } else if caller.start.epoch > running.epoch {
        // With a lower epoch, this could be a delayed handshake from before an ordinary restart.
        cx.boots.update(node, |references| references.refuse(caller.start));
    }
}

fn save_references(host: &Host, cx: &mut Context) {
    let mut known = Arc::clone(cx.boots.known());
    if known.len() > PRUNE_ABOVE_NODES {
        let registry = &cx.state.registry;
        let is_registered = |node| {
            cx.boots.registered(node).is_some()
                && !registry.has_departed(node)
                && registry.superseded_by(node).is_none()
        };
        Arc::make_mut(&mut known).retain(|node| is_registered(node) || host.members.state_of(node).is_some());
    }
    cx.emit(Output::Lineage(LineageOutput::SaveKnown(known)));
}

fn disconnect(cx: &mut Context, node: NodeId, start: Start) {
    cx.emit(Output::Lineage(LineageOutput::Disconnect { node, boot: start.boot }));
}

fn send(cx: &mut Context, peer: &Peer, message: LineageMessage) {
    if is_offered_by(cx, peer) {
        cx.send(peer.node, Class::Peer, PeerMessage::Lineage(message));
    }
}
