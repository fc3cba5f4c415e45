//! Helpers with which components emit outputs, send peer messages, respond to clients and log messages for operators.

use super::Context;
use super::effects::{NodeSignal, ReplicaSignal, Requester, Signal};
use super::log_limiter::LOG_REPEAT_INTERVAL;
use crate::node::host::Host;
use crate::node::io::{Class, Level, Offence, Output, Reply, StorageOutput, Topic};
use crate::node::message::{LeaderRequest, LeaderResponse, LogMessage, PeerMessage};
use crate::node::replica::confirmations::Waiter;
use quorate_protocol::api::{Failure, ResponseKind};
use quorate_protocol::events::Event;
use quorate_raft::{NodeId, Now};
use std::cmp::Ordering;

/// A larger response of a state machine or about topics goes over the bulk connection, so that it does not delay heartbeats.
const PEER_RESPONSE_BYTES_MAX: usize = 1 << 10;

impl Context {
    pub(crate) fn emit(&mut self, output: Output) {
        self.effects.outputs.push_back(output);
    }

    /// Requests an action on the storage of this log.
    pub(crate) fn emit_storage(&mut self, output: StorageOutput) {
        self.emit(Output::Storage(self.log_ref(), output));
    }

    pub(crate) fn signal(&mut self, signal: impl Into<Signal>) {
        self.effects.signals.push_back(signal.into());
    }

    /// Returns a new unique id for a Raft ticket, a request or a disk read.
    pub(crate) fn token(&mut self) -> u64 {
        self.effects.tokens = self.effects.tokens.wrapping_add(1);
        self.effects.tokens
    }

    /// Starts a confirmation of the leader by a quorum, and returns the ticket under which `waiter` gets the outcome.
    pub(crate) fn confirm_leader(&mut self, now: Now, waiter: Waiter) -> u64 {
        let ticket = self.token();
        self.confirmations.start(&mut self.raft, now, ticket, waiter);
        ticket
    }

    pub(crate) fn send(&mut self, node: NodeId, class: Class, message: PeerMessage) {
        self.emit(Output::Send { node, class, message });
    }

    /// Sends a message to the replica of this log on `node`.
    pub(crate) fn send_to_replica(&mut self, node: NodeId, class: Class, message: LogMessage) {
        self.send(node, class, PeerMessage::Log(self.log_ref(), message));
    }

    /// Sends `node` the id of this agent's log, if this agent joined the log after startup. In that case the agent's
    /// handshake message (Hello) may have lacked the id. Without the id, the leader of another log would keep treating
    /// this agent as available to join.
    pub(crate) fn announce_log_id(&mut self, node: NodeId) {
        if let (Some(log_id), false) = (self.log_id, self.had_log) {
            self.send(node, Class::Peer, PeerMessage::Joined { log_id });
        }
    }

    /// Sends a one-way notification to another agent.
    pub(crate) fn notify(&mut self, node: NodeId, what: LeaderRequest) {
        let id = self.token();
        self.send_to_replica(node, Class::Peer, LogMessage::Ask { id, timeout_ms: 0, ask: what });
    }

    pub(crate) fn note(&mut self, level: Level, text: impl Into<String>) {
        self.note_of(level, text.into(), Topic::default());
    }

    pub(crate) fn note_of(&mut self, level: Level, text: String, topic: Topic) {
        self.emit(Output::Note { level, text, topic });
    }

    /// Emits an event to handlers and watching clients.
    pub(crate) fn emit_event(&mut self, event: Event) {
        self.counts.count_event(&event);
        self.emit(Output::Event(event));
    }

    /// Responds to a local client's request with a `ResponseKind`, wrapped in `Reply::Answer`.
    pub(crate) fn answer(&mut self, request: u64, result: Result<ResponseKind, Failure>) {
        self.reply(request, result.map(Reply::Answer));
    }

    /// Responds to a local client with any kind of `Reply`.
    pub(crate) fn reply(&mut self, request: u64, result: Result<Reply, Failure>) {
        self.emit(Output::Answer { request, result });
    }

    /// Delivers the result of a request to its requester: a client, a peer or a component of this node.
    pub(crate) fn respond(&mut self, requester: Requester, result: Result<LeaderResponse, Failure>) {
        match requester {
            Requester::Client(request) | Requester::Operator(request) => self.reply(request, result.map(Reply::from)),
            Requester::Agent { node, id } => {
                let is_large = matches!(&result, Ok(LeaderResponse::Machine(body) | LeaderResponse::Topics(body)) if body.len() > PEER_RESPONSE_BYTES_MAX);
                self.send_to_replica(
                    node,
                    if is_large { Class::Bulk } else { Class::Peer },
                    LogMessage::Answered { id, result },
                );
            }
            Requester::KeyReads(id) => self.signal(ReplicaSignal::KeyBarrier { id, result }),
            Requester::Leave | Requester::RetriedCommand(_) => self.signal(NodeSignal::Answered { requester, result }),
        }
    }

    /// Logs a rate-limited warning about a peer.
    pub(crate) fn warn_about_peer(&mut self, host: &Host, now: Now, node: NodeId, what: &str) {
        if self.notes.is_due(now.mono, Some(node), what, LOG_REPEAT_INTERVAL) {
            let name = self.name_of(host, node);
            self.note(Level::Warn, format!("agent {name}: {what}"));
        }
    }

    /// Logs a message about a member that is known only from gossip. These are rate-limited, so that a thousand fake
    /// members produce only a few lines.
    pub(crate) fn note_unverified(&mut self, host: &Host, now: Now, level: Level, text: String) {
        match self.notes.count_unverified(now.mono) {
            Ordering::Less => self.note(level, text),
            Ordering::Equal if host.paces_dials() => {
                self.note(
                    Level::Info,
                    "gossip names more agents that did not prove their identity here; the leader logs those that did",
                );
            }
            Ordering::Equal => {
                let text = "gossip names more agents that did not prove their identity; they are not logged";
                self.note(Level::Warn, text);
            }
            Ordering::Greater => {}
        }
    }

    /// Closes the connections of a peer that has provably violated the protocol. The peer may reconnect. This lets a
    /// correct peer recover from a corrupted message, while each violation costs a malicious peer a new handshake.
    pub(crate) fn cut_off(&mut self, host: &Host, now: Now, node: NodeId, offence: Offence, what: &str) {
        // Act only while the peer is connected. After the first violation has closed its connections, more of its
        // invalid messages may still be queued.
        if host.peers.is_up(node) {
            self.warn_about_peer(host, now, node, &format!("{what}; its connection was closed"));
            self.emit(Output::CutOff { node, offence });
        }
    }
}
