//! Connects the gossip core to the node: sends its packets over connections and dispatches its events.

use super::pool::{ConnectionPool, OutgoingMessage};
use crate::node::context::{Context, NodeSignal};
use crate::node::host::{Host, MemberId, gossiped_id};
use crate::node::io::{Level, Offence, Output, Topic};
use quorate_membership::{Event, Input, Output as GossipOutput, ProtocolViolation, is_pure_gossip};
use quorate_raft::{NodeId, Now};
use std::net::SocketAddr;

pub(super) fn to_output(node: NodeId, addr: SocketAddr, outgoing: OutgoingMessage) -> Output {
    match outgoing {
        OutgoingMessage::Datagram(bytes) => Output::Datagram { node, addr, bytes },
        OutgoingMessage::Exchange(bytes) => Output::Exchange { node, addr, bytes },
    }
}

/// Sends `outgoing` to a member, or queues it while a connection is dialed. A queued message expires after one probe
/// period, because by then the probe or state exchange that it belongs to has timed out.
fn send_or_queue(
    host: &Host,
    cx: &mut Context,
    pool: &mut ConnectionPool,
    now: Now,
    node: NodeId,
    addr: SocketAddr,
    outgoing: OutgoingMessage,
) {
    if host.peers.is_up(node) {
        pool.mark_used(node, now.mono);
        return cx.emit(to_output(node, addr, outgoing));
    }
    // `Pins` dials the neighbours, and paces the dials to the members of a mesh that are known only from gossip.
    let should_dial = match host.members.is_sparse() {
        true => !host.members.is_neighbour(node),
        false => host.members.member(node).is_some_and(|m| m.proven),
    };
    if should_dial {
        let is_update_only = matches!(&outgoing, OutgoingMessage::Datagram(bytes) if is_pure_gossip(bytes));
        dial(host, cx, pool, now, (node, addr), is_update_only);
        pool.enqueue(node, outgoing, now.mono.after(host.options.membership.probe_period));
    }
}

/// Dials a member once, if its address and the limits of the pool allow that.
pub(super) fn dial(
    host: &Host,
    cx: &mut Context,
    pool: &mut ConnectionPool,
    now: Now,
    (node, addr): (NodeId, SocketAddr),
    is_update_only: bool,
) {
    if cx.may_dial(host, now, node, addr) && pool.start_dial(node, now.mono, is_update_only) {
        cx.emit(Output::Dial { node, addr });
    }
}

/// Handles a push-pull request, and emits exactly one reply.
pub(super) fn exchange(
    host: &mut Host,
    cx: &mut Context,
    pool: &mut ConnectionPool,
    now: Now,
    node: NodeId,
    token: u64,
    bytes: Vec<u8>,
) {
    host.gossip(now, Input::Exchange { from: node.get(), bytes });
    let mut rest = Vec::new();
    while host.members.has_output()
        && let Some(output) = host.members.poll_output()
    {
        match output {
            GossipOutput::ExchangeReply { bytes, .. } => cx.emit(Output::ExchangeReply { token, bytes }),
            other => rest.push(other),
        }
    }
    rest.into_iter().for_each(|output| execute(host, cx, pool, now, output));
}

/// Executes the pending outputs of the gossip core.
pub(super) fn drain(host: &mut Host, cx: &mut Context, pool: &mut ConnectionPool, now: Now) {
    while let Some(output) = host.members.poll_output() {
        execute(host, cx, pool, now, output);
    }
}

fn execute(host: &mut Host, cx: &mut Context, pool: &mut ConnectionPool, now: Now, output: GossipOutput) {
    match output {
        GossipOutput::Datagram { to, addr, bytes } => {
            send_or_queue(host, cx, pool, now, gossiped_id(to), addr, OutgoingMessage::Datagram(bytes))
        }
        GossipOutput::Exchange { to, addr, bytes } => {
            send_or_queue(host, cx, pool, now, gossiped_id(to), addr, OutgoingMessage::Exchange(bytes))
        }
        // Replies are handled in `exchange`, directly after the request.
        GossipOutput::ExchangeReply { .. } => {}
        // The gossip core rate-limits reconnects itself.
        GossipOutput::Reconnect { node, addr } => {
            let node = gossiped_id(node);
            // In a large cluster it is normal for a live member to be unconnected, so do not reconnect to it.
            let is_alive_unconnected = host.members.is_sparse() && host.members.is_alive(node);
            if !is_alive_unconnected
                && !host.peers.is_up(node)
                && cx.may_dial(host, now, node, addr)
                && !host.lifecycle.is_shut_out
            {
                cx.emit(Output::DialSeed { seed: addr.to_string() });
            }
        }
        GossipOutput::SeedsWanted => cx.signal(NodeSignal::SeedsWanted),
        // Nothing to do: `Links` persists the peer addresses directly from the member table.
        GossipOutput::SaveMembers => {}
        GossipOutput::LeaveDone => cx.signal(NodeSignal::LeaveAnnounced),
        GossipOutput::Alarm { from, what, lie } => {
            let (from, what) = (gossiped_id(from), format!("its gossip was refused: {what}"));
            match lie {
                Some(ProtocolViolation::OtherNode) => cx.cut_off(host, now, from, Offence::Identity, &what),
                Some(ProtocolViolation::Malformed) => cx.cut_off(host, now, from, Offence::Malformed, &what),
                None => cx.warn_about_peer(host, now, from, &what),
            }
        }
        GossipOutput::Event(event) => {
            record_event(host, cx, now, &event);
            cx.signal(NodeSignal::Member(Box::new(event)));
        }
    }
}

fn record_event(host: &mut Host, cx: &mut Context, now: Now, event: &Event) {
    host.liveness.observe(event);
    let (member, level, what) = match event {
        Event::Joined(m) => (m, Level::Info, "is alive"),
        Event::Updated(m) => (m, Level::Info, "has changed its address, version or tags"),
        Event::Suspected(m) => (m, Level::Warn, "does not answer and is suspected"),
        Event::Refuted(m) | Event::Recovered(m) => (m, Level::Info, "answers again"),
        Event::Failed(m) => (m, Level::Warn, "has failed"),
        Event::Leaving(m) => (m, Level::Info, "is leaving"),
        Event::Left(m) => (m, Level::Info, "has left"),
        Event::Restarted(m) => (m, Level::Info, "has restarted"),
        Event::DatagramsBlocked(m) => (m, Level::Warn, "answers over streams, but not by datagrams"),
        Event::DatagramsPass(m) => (m, Level::Info, "answers by datagrams again"),
        Event::NameConflict { name, nodes } => {
            let ids: Vec<String> = nodes.iter().map(|n| format!("{n:016x}")).collect();
            let name = quorate_protocol::limits::printable(name);
            return cx.note(Level::Warn, format!("several nodes use the name {name}: {}", ids.join(", ")));
        }
        _ => return,
    };
    if member.id() == host.me {
        return;
    }
    let (name, addr) = (cx.name_of(host, member.id()), member.addr);
    let text = format!("agent {name} ({addr}) {what}");
    if member.proven {
        cx.note_of(level, text, Topic { member: Some(name), ..Topic::default() });
    } else {
        cx.note_unverified(host, now, level, text);
    }
    cx.request_tick_for(host, now, member.id());
}
