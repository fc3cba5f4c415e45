//! Bootstrapping a log together with other agents. Passes this agent's observations to the bootstrap protocol's state
//! machine, and executes its outputs.

use super::seeds::{PresentAgents, Seeds};
use crate::bootstrap::{self, Bootstrapper, InitialMember, Input, Member, PeerView, Record, Report};
use crate::node::context::{Context, ReplicaSignal};
use crate::node::host::{Host, MemberId};
use crate::node::io::{Class, Level, Output};
use crate::node::light;
use crate::node::message::PeerMessage;
use crate::node::options::{Boot, Options};
use quorate_membership::State;
use quorate_raft::{LogIndex, Mono, NodeId, Now, Term, mutant};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// Connects the bootstrap protocol's state machine to the node.
#[derive(Debug)]
pub(super) struct JointBootstrap {
    pub(super) protocol: Bootstrapper,
    /// The proposal id of the last bootstrap vote that was logged.
    last_logged: Option<[u8; 16]>,
}

impl JointBootstrap {
    /// Restores the bootstrap protocol's state from disk.
    pub(super) fn restore(options: &Options, boot: &Boot, now: Mono) -> Self {
        let me = InitialMember { node: boot.meta.node, key: options.keys.public(), name: options.name.clone() };
        let parameters = (options.formation.expect, options.record_bytes_max as u64);
        let log = boot.meta.log_id.filter(|_| !boot.is_interrupted_joint_bootstrap());
        let member = Member::restore(options.keys.clone(), me, boot.meta.cluster, parameters, boot.record.clone(), log);
        Self { protocol: Bootstrapper::restore(bootstrap::Options::default(), member, now), last_logged: None }
    }

    /// Runs one tick, passing the current set of peers to the protocol.
    pub(super) fn tick(&mut self, host: &Host, cx: &mut Context, now: Now, seeds: &Seeds) {
        if !self.protocol.is_idle() {
            self.protocol.handle(now.mono, Input::Scene(observe_peers(host, cx, seeds)));
            self.drain(cx, now);
        }
    }

    /// Fires the protocol's timer if it is due, and executes any outputs.
    pub(super) fn timeout(&mut self, cx: &mut Context, now: Now) {
        if self.protocol.poll_timeout().is_some_and(|due| due <= now.mono) {
            self.protocol.handle(now.mono, Input::Timeout);
        }
        if !self.protocol.is_idle() {
            self.drain(cx, now);
        }
    }

    pub(super) fn on_report(
        &mut self,
        host: &mut Host,
        cx: &mut Context,
        now: Now,
        seeds: &Seeds,
        node: NodeId,
        report: Box<Report>,
    ) {
        if self.protocol.is_idle() {
            return;
        }
        let Some(name) = host.peers.get(node).map(|p| p.name.clone()) else { return };
        self.protocol.handle(now.mono, Input::Scene(observe_peers(host, cx, seeds)));
        self.protocol.handle(now.mono, Input::Heard { from: node, name, report });
        host.peers.set_bootstrapping(node, self.protocol.is_bound_peer(node));
        self.drain(cx, now);
    }

    fn drain(&mut self, cx: &mut Context, now: Now) {
        // An initial member belongs to the new log only once the first entry is durable.
        let has_joined = cx.raft.durable() > LogIndex::ZERO || !self.protocol.is_bound();
        if let Some(log) = cx.log_id.filter(|_| has_joined && self.protocol.log().is_none()) {
            self.protocol.handle(now.mono, Input::Joined { log });
        }
        while let Some(output) = self.protocol.poll_output() {
            match output {
                bootstrap::Output::Save { change, record } => {
                    self.log_vote(cx, &record);
                    cx.emit(Output::SaveBootstrapVote { change, record: Box::new(record) });
                }
                bootstrap::Output::Tell { node, report } => cx.send(node, Class::Peer, PeerMessage::Founding(report)),
                bootstrap::Output::CreateLog(proposal) => {
                    cx.signal(ReplicaSignal::BootstrapJointly(Box::new(proposal)));
                    cx.request_tick(now);
                }
            }
        }
    }

    /// Logs each new bootstrap vote once, and also its cancellation.
    fn log_vote(&mut self, cx: &mut Context, record: &Record) {
        let id = record.bootstrap_vote.as_ref().map(|vote| vote.proposal.id());
        let before = std::mem::replace(&mut self.last_logged, id);
        match &record.bootstrap_vote {
            Some(vote) if before != id => {
                let names: Vec<&str> = vote.proposal.founders().iter().map(|member| member.name.as_str()).collect();
                let id = hex::encode(vote.proposal.id());
                cx.note(Level::Info, format!("agreed to bootstrap log {id} with {}", names.join(", ")));
            }
            None if before.is_some() => {
                cx.note(Level::Warn, "the bootstrap that this agent had agreed to was cancelled");
            }
            _ => {}
        }
    }
}

/// Builds the protocol's input: the connected peers, the unresponsive ones, and whether an existing log is visible.
fn observe_peers(host: &Host, cx: &Context, seeds: &Seeds) -> PeerView {
    let peers = host.peers.up().filter(|p| p.expects).map(|p| (p.node, p.name.clone())).collect();
    let solo_bootstrapper = host.peers.up().find(|p| p.founder && p.log_id.is_none()).map(|p| p.name.clone());
    // An agent that has ever received a message from a Raft leader or candidate knows that a log exists, even if no
    // member of that log is connected now.
    let has_seen_raft = cx.view.is_some() || (cx.log_id.is_none() && cx.raft.term() != Term::ZERO);
    let sees_log = has_seen_raft || host.shards.was_on_disk || host.peers.up().any(|p| p.log_id.is_some());
    // Silent agents matter only until a log exists, and finding them scans all members.
    let silent = if sees_log && host.members.is_sparse() { Vec::new() } else { silent(host, cx, seeds) };
    let sees_log = sees_log || possible_cluster(host, seeds).is_some();
    PeerView { peers, silent, sees_log, founder: solo_bootstrapper }
}

/// Describes a join address behind which a cluster may run, if this agent would found one with a token.
///
/// The agents of an established cluster refuse a provisional certificate, so this agent never sees their log.
pub(super) fn possible_cluster(host: &Host, seeds: &Seeds) -> Option<String> {
    if !host.is_provisional {
        return None;
    }
    let mut unanswered = seeds.unanswered(&present_agents(host)).into_iter();
    unanswered.find(|it| !it.is_silent && !mutant!(RefusalIsSilence)).map(|it| it.text)
}

pub(super) fn present_agents(host: &Host) -> PresentAgents<'_> {
    PresentAgents {
        me: host.me,
        name: &host.options.name,
        own: host.options.advertise,
        peers: host.peers.up().map(|peer| (peer.node, (&*peer.name, peer.addr))).collect(),
        expect: host.options.formation.expect,
    }
}

/// Returns one description for each join address or known member that does not respond. A member gets a new node id
/// when its disk is replaced. A node id therefore does not count as missing if an agent is connected under the same
/// name or at the same address.
fn silent(host: &Host, cx: &Context, seeds: &Seeds) -> Vec<String> {
    let here: BTreeSet<SocketAddr> = host.peers.up().map(|p| p.addr).chain([host.options.advertise]).collect();
    let names: BTreeSet<&str> = host.peers.up().map(|p| &*p.name).chain([&*host.options.name]).collect();
    let is_missing = |m: &quorate_membership::Member| {
        let is_present = m.id() == host.me || host.peers.is_up(m.id()) || here.contains(&m.addr);
        m.state != State::Left && !is_present && !names.contains(&*m.name) && !light::has_tag(m)
    };
    let text = |m: &quorate_membership::Member| {
        format!("{} ({}) is {} and not connected", cx.name_of(host, m.id()), m.addr, m.state)
    };
    let missing = host.members.members().filter(is_missing).map(|m| (m.id(), (m.addr, text(&m))));
    let mut missing: BTreeMap<NodeId, (SocketAddr, String)> = missing.collect();
    let mut silent = Vec::new();
    for endpoint in seeds.unanswered(&present_agents(host)) {
        missing.retain(|node, (addr, _)| !endpoint.nodes.contains(&Some(*node)) && endpoint.addr != Some(*addr));
        silent.push(endpoint.text);
    }
    silent.extend(missing.into_values().map(|(_, text)| text));
    silent
}
