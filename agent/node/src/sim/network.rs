//! The simulated network: connections between processes, and packet delivery.
//! As in QUIC, frames on one lane (ordered stream) of a connection arrive in order or not at all, and datagrams arrive
//! in any order. Undeliverable frames are queued until the connection times out. The network never inspects payloads.

use super::plan::{Knobs, SECOND};
use super::random::Random;
use crate::node::{Class, Declarations, LogMessage, LogRef, PeerMessage, Pulse, ShardsMessage};
use bytes::Bytes;
use quorate_raft::NodeId;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;

/// One side of a connection.
#[derive(Clone, Debug)]
pub(super) struct LinkEnd {
    pub(super) machine: usize,
    pub(super) run_id: u64,
    pub(super) boot: u64,
    pub(super) node: NodeId,
    pub(super) addr: SocketAddr,
    /// The configured address that this side has announced in the handshake.
    pub(super) advertised: Option<SocketAddr>,
    /// Whether this side considers the connection up. The peer may disagree.
    pub(super) up: bool,
    /// The time at which this side last received anything.
    pub(super) last_received: u64,
    /// The time at which this side sent its oldest unacknowledged packet.
    pub(super) unacked_since: Option<u64>,
}

impl LinkEnd {
    /// Whether `self` and `other` belong to the same process. Equal run IDs are not enough, so the machines are
    /// compared too. Each machine counts its run IDs separately, even if its disk is a copy.
    pub(super) fn is_same_process(&self, other: &Self) -> bool {
        (self.machine, self.run_id) == (other.machine, other.run_id)
    }
}

/// A connection. End 0 is the side that dialed.
#[derive(Clone, Debug)]
pub(super) struct Link {
    pub(super) ends: [LinkEnd; 2],
    /// The arrival time of the latest frame, indexed by destination end and by lane (ordered stream). Later frames on
    /// the same lane must not arrive earlier.
    last: [[u64; 2]; 2],
    /// The frames that cannot be delivered yet, by destination end.
    pub(super) stalled: [VecDeque<(Class, Bytes)>; 2],
    /// A generation counter for the connection's bulk transfers. Incrementing it drops all bulk frames that are still
    /// in flight.
    pub(super) bulk_epoch: u64,
    /// Whether one end has got another address, so that no packet arrives any more.
    pub(super) is_severed: bool,
}

/// All connections, and the faults on the paths between machines.
pub(super) struct Network {
    pub(super) links: BTreeMap<u64, Link>,
    /// The machine, the id of the peer and the connection id for each end of `links`.
    index: BTreeSet<(usize, NodeId, u64)>,
    next: u64,
    /// The blocked directions, as (sender, receiver) pairs.
    pub(super) cut: BTreeSet<(usize, usize)>,
    /// The machines whose paths stay cut when partitions heal.
    pub(super) unplugged: BTreeSet<usize>,
    /// The machines that have stopped reading from their connections.
    pub(super) not_reading: BTreeSet<usize>,
    /// The machines whose next frame is interrupted by a connection reset.
    pub(super) breaking: BTreeSet<usize>,
    /// The gossip packets recorded for replay, by sender and receiver.
    pub(super) recorded_gossip: BTreeMap<(usize, usize), VecDeque<RecordedGossip>>,
    /// The number of further pulses and reports with changes that are dropped, as if their queues were full.
    pub(super) lost_changes: u64,
    /// Whether the requests for real votes in shards are dropped.
    pub(super) loses_votes: bool,
    /// The machines that lose packets of their own, each with its loss in thousandths.
    pub(super) lossy: BTreeMap<usize, u64>,
    /// The duration of the lookup of a name, and whether it fails.
    pub(super) lookup_us: u64,
    pub(super) names_fail: bool,
    pub(super) loss: u64,
    pub(super) duplicate: u64,
    pub(super) reorder: u64,
    pub(super) delay_us_min: u64,
    pub(super) delay_us_max: u64,
    /// The bandwidth of each lane (ordered stream) of each connection, or `None` if it is unlimited.
    pub(super) bytes_per_second: Option<u64>,
}

/// The retransmission delay after a packet loss.
const RESEND_US: u64 = 60_000;
/// The maximum extra delay of a reordered packet.
const REORDER_DELAY_US_MAX: u64 = 3_000_000;
/// The maximum number of gossip packets recorded per sender and receiver.
const RECORDED_GOSSIP_MAX: usize = 24;

/// A gossip packet recorded for replay.
#[derive(Clone, Debug)]
pub(super) struct RecordedGossip {
    pub(super) sent: u64,
    /// The sender's node ID when the packet was sent. The sending machine may have been wiped and become another node
    /// since then.
    pub(super) node: NodeId,
    pub(super) bytes: Vec<u8>,
}

/// The simulated delivery of one frame.
pub(super) struct Delivery {
    /// The arrival time.
    pub(super) arrives: u64,
    /// The number of times the frame was lost and retransmitted.
    pub(super) lost: u64,
    /// Whether the frame got an extra reordering delay.
    pub(super) late: bool,
}

impl Network {
    pub(super) fn new(knobs: &Knobs) -> Self {
        Self {
            links: BTreeMap::new(),
            index: BTreeSet::new(),
            next: 0,
            cut: BTreeSet::new(),
            unplugged: BTreeSet::new(),
            not_reading: BTreeSet::new(),
            breaking: BTreeSet::new(),
            recorded_gossip: BTreeMap::new(),
            lost_changes: 0,
            loses_votes: false,
            lossy: BTreeMap::new(),
            lookup_us: 0,
            names_fail: false,
            loss: knobs.loss,
            duplicate: knobs.duplicate,
            reorder: knobs.reorder,
            delay_us_min: knobs.delay_us_min,
            delay_us_max: knobs.delay_us_max,
            bytes_per_second: None,
        }
    }

    /// Decides whether a test drops `message`, and returns the name of the counter if so.
    pub(super) fn drops(&mut self, message: &PeerMessage) -> Option<&'static str> {
        let counter = match message {
            PeerMessage::Log(LogRef::Shard(_), LogMessage::Raft(raft)) if self.loses_votes => {
                return (raft.message.kind() == "vote").then_some("votes lost");
            }
            PeerMessage::Shards(message) => match **message {
                ShardsMessage::Pulse(Pulse(_, _, Declarations::Changed(_), _)) => "pulses lost",
                ShardsMessage::Changes(_) => "reports lost",
                _ => return None,
            },
            _ => return None,
        };
        self.lost_changes = self.lost_changes.checked_sub(1)?;
        Some(counter)
    }

    /// Returns the share of the packets between two machines that are lost, in thousandths.
    pub(super) fn loss_between(&self, machines: [usize; 2]) -> u64 {
        machines.iter().filter_map(|machine| self.lossy.get(machine).copied()).fold(self.loss, u64::max)
    }

    /// Returns a random one-way packet delay.
    pub(super) fn delay(&self, random: &mut Random) -> u64 {
        random.between(self.delay_us_min, self.delay_us_max)
    }

    /// Whether packets can travel from machine `from` to machine `to`.
    pub(super) fn is_open(&self, from: usize, to: usize) -> bool {
        !self.cut.contains(&(from, to))
    }

    pub(super) fn insert(&mut self, dialler: LinkEnd, acceptor: LinkEnd) -> u64 {
        self.next += 1;
        self.index.extend([(dialler.machine, acceptor.node, self.next), (acceptor.machine, dialler.node, self.next)]);
        let stalled = [VecDeque::new(), VecDeque::new()];
        let link = Link { ends: [dialler, acceptor], last: [[0; 2]; 2], stalled, bulk_epoch: 0, is_severed: false };
        self.links.insert(self.next, link);
        self.next
    }

    /// Forgets the connections that are not `is_used`.
    pub(super) fn retain(&mut self, is_used: impl Fn(&Link) -> bool) {
        self.links.retain(|id, link| {
            for side in (0..2).filter(|_| !is_used(link)) {
                self.index.remove(&(link.ends[side].machine, link.ends[1 - side].node, *id));
            }
            is_used(link)
        });
    }

    /// Iterates over the connections of `machine` to the peers with ids from `first` to `last`.
    fn between(&self, machine: usize, first: NodeId, last: NodeId) -> impl Iterator<Item = (&u64, &Link)> {
        let ids = self.index.range((machine, first, 0)..=(machine, last, u64::MAX));
        ids.filter_map(|(_, _, id)| self.links.get_key_value(id))
    }

    /// Records that a packet was sent to end `to`, which starts the sender's idle timeout.
    pub(super) fn mark_sent(&mut self, link: u64, to: usize, at: u64) {
        if let Some(link) = self.links.get_mut(&link) {
            link.ends[1 - to].unacked_since.get_or_insert(at);
        }
    }

    /// Returns a random extra delay that reorders a packet; usually zero.
    pub(super) fn reorder_delay(&self, random: &mut Random) -> u64 {
        if random.chance(self.reorder) { random.between(1, REORDER_DELAY_US_MAX) } else { 0 }
    }

    /// Records a gossip packet for replay. The buffer retains the earliest and the most recent packets.
    pub(super) fn record_gossip(&mut self, from: usize, to: usize, at: u64, node: NodeId, bytes: &[u8]) {
        let recorded = self.recorded_gossip.entry((from, to)).or_default();
        if recorded.len() >= RECORDED_GOSSIP_MAX {
            // Evict from the middle, so that the oldest half stays.
            recorded.remove(RECORDED_GOSSIP_MAX / 2);
        }
        recorded.push_back(RecordedGossip { sent: at, node, bytes: bytes.to_vec() });
    }

    /// Computes when a frame sent at `at` arrives at end `to`.
    pub(super) fn arrival(
        &mut self,
        link: u64,
        to: usize,
        (class, bytes): (Class, usize),
        at: u64,
        random: &mut Random,
    ) -> Delivery {
        let reorder_delay = self.reorder_delay(random);
        let (mut arrives, late) = (at + self.delay(random) + reorder_delay, reorder_delay > 0);
        let mut lost = 0;
        let machines = self.links.get(&link).map(|link| link.ends.each_ref().map(|end| end.machine));
        let loss = machines.map_or(self.loss, |machines| self.loss_between(machines));
        while lost < 5 && random.chance(loss) {
            arrives += RESEND_US;
            lost += 1;
        }
        let Some(link) = self.links.get_mut(&link) else { return Delivery { arrives, lost, late } };
        let last = &mut link.last[to][lane(class)];
        let transmission = self.bytes_per_second.map_or(0, |rate| bytes as u64 * SECOND / rate);
        *last = arrives.max(*last + 1) + transmission;
        Delivery { arrives: *last, lost, late }
    }

    /// Prevents frames from arriving at end `to` before `at`.
    pub(super) fn not_before(&mut self, link: u64, to: usize, at: u64) {
        if let Some(link) = self.links.get_mut(&link) {
            for last in &mut link.last[to] {
                *last = at.max(*last);
            }
        }
    }

    /// Returns the connection and remote end through which a process reaches `node`. Prefers the connection that the
    /// process dialed.
    pub(super) fn route(&self, machine: usize, run_id: u64, node: NodeId) -> Option<(u64, usize)> {
        let mine = |end: &LinkEnd| end.machine == machine && end.run_id == run_id && end.up;
        let side = |side: usize| {
            let found = self.between(machine, node, node).find(|(_, l)| mine(&l.ends[side]));
            found.map(|(id, _)| (*id, 1 - side))
        };
        side(0).or_else(|| side(1))
    }

    /// Returns the ID and local side of each open connection of a process.
    pub(super) fn links_of(&self, machine: usize, run_id: u64) -> Vec<(u64, usize)> {
        let mut all = Vec::new();
        for (id, link) in self.between(machine, NodeId::MIN, NodeId::MAX) {
            for (side, end) in link.ends.iter().enumerate() {
                if end.machine == machine && end.run_id == run_id && end.up {
                    all.push((*id, side));
                }
            }
        }
        all.sort_unstable();
        all
    }
}

pub(super) fn lane(class: Class) -> usize {
    match class {
        Class::Peer => 0,
        Class::Bulk => 1,
    }
}
