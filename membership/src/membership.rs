//! The top-level state machine. It routes inputs to foca (the SWIM library) and to the roster (the member table), and
//! applies their effects.
//!
//! The roster and foca decide which member records and SWIM updates to accept.

use crate::broadcast::{Broadcasts, Priority, QUEUED_BYTES_MAX};
use crate::entry::{Contact, Entry};
use crate::error::Error;
use crate::failure_report::FailureReport;
use crate::health::Health;
use crate::identity::Identity;
use crate::in_flight::{NeighbourProbes, Neighbours, Paths, PushPullState, RingProbe, Silence, TagFetchState};
use crate::io::{Input, Output};
use crate::member::{Member, State, is_name, is_version};
use crate::options::{EXCHANGE_WAIT_MIN, Options};
use crate::pool::Pool;
use crate::record::Record;
use crate::record_merge::OwnTags;
use crate::roster::Roster;
use crate::status::{Counters, Counts, Load, Loads, Phase, Status};
use crate::suspicion::Suspicion;
use crate::swim::{Channel, Swim, UPDATE_BYTES_MAX, UPDATES_MAX};
use crate::tag_limits::{STORED_TAG_BYTES_MAX, UNVERIFIED_TAG_BYTES_MAX};
use crate::tag_store::TagUpdate;
use crate::tags::Tags;
use crate::timers::{TimerKind, Timers};
use crate::types::{Mono, Now, ProcessRun};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

/// The identity and metadata of the local node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Local {
    /// The node id, which is also the Raft id. Must not be zero.
    pub node: u64,
    /// The node's human-readable name.
    pub name: String,
    /// The advertised address. Unspecified until it is known.
    pub addr: SocketAddr,
    /// The boot epoch, a counter of this node's process starts. It must be greater than at every earlier start, and the
    /// caller must persist it before creating the [`Membership`].
    pub epoch: u64,
    /// The boot id, which is random for each process.
    pub boot: u64,
    /// The software version.
    pub version: String,
    /// The node's initial tags.
    pub tags: Tags,
}

/// The membership state machine of one node. See the [crate documentation](crate) for an example.
#[derive(Debug)]
pub struct Membership {
    pub(crate) options: Options,
    pub(crate) me: u64,
    pub(crate) swim: Swim,
    pub(crate) roster: Roster,
    pub(crate) broadcasts: Broadcasts,
    pub(crate) timers: Timers,
    pub(crate) outbox: VecDeque<Output>,
    pub(crate) rng: SmallRng,
    pub(crate) now: Now,
    pub(crate) lamport: u64,
    pub(crate) phase: Phase,
    /// Whether the SWIM layer (foca) has announced this node's departure. After that, no input can make this node
    /// rejoin.
    pub(crate) departed: bool,
    /// Earliest time at which this node may rejoin after being declared failed. To rejoin, the node increments the
    /// renewal count in its SWIM identity. A peer that holds an even higher count for this node still considers it
    /// failed. Without this backoff, that peer would make this node rejoin endlessly.
    pub(crate) renew_from: Mono,
    /// The number of rejoins since the backoff was reset.
    pub(crate) rejoins: u32,
    /// Earliest time at which this node may raise its renewal count (the number of rejoins in its SWIM identity) above
    /// a forged count that a peer holds. The forged count keeps triggering ordinary rejoins until it is exceeded. Those
    /// rejoins keep postponing `renew_from`, so this backoff must be separate.
    pub(crate) supersede_from: Mono,
    /// Earliest time at which this node may send its next unsolicited correction. A correction goes to a peer that
    /// holds forged state about this node.
    pub(crate) correct_from: Mono,
    /// Members that peers have declared failed but this node only suspects, by node id.
    pub(crate) failure_reports: BTreeMap<u64, FailureReport>,
    /// The suspicions that this node is verifying with its own probes, by node id.
    pub(crate) suspicions: BTreeMap<u64, Suspicion>,
    pub(crate) health: Health,
    pub(crate) ring_probe: RingProbe,
    pub(crate) neighbours: Neighbours,
    pub(crate) neighbour_probes: NeighbourProbes,
    #[cfg(any(test, feature = "mutants"))]
    #[doc(hidden)]
    pub bug: Option<crate::bugs::Bug>,
    pub(crate) paths: Paths,
    pub(crate) silence: Silence,
    /// When the failure detection timers were last postponed because this process ran late.
    pub(crate) last_stall_compensation: Mono,
    /// Having to refute a suspicion worsens this node's health score, but not again before this time.
    pub(crate) refute_penalty_from: Mono,
    pub(crate) last_gossip: Option<Mono>,
    /// The delay before the next periodic push/pull. It starts short after joining, while member tables are still
    /// filling.
    pub(crate) exchange_wait: Duration,
    /// The node id with which the next push/pull message starts. It is used when the member table does not fit in one
    /// message and is sent in parts.
    pub(crate) table_cursor: u64,
    /// Pending push/pull exchanges and their rate limits.
    pub(crate) push_pull: PushPullState,
    /// Pending tag fetches.
    pub(crate) tag_fetches: TagFetchState,
    pub(crate) counters: Counters,
    /// When each alarm was last raised, so that a peer that sends only invalid packets cannot flood the log.
    pub(crate) alarmed: BTreeMap<(u64, &'static str), Mono>,
    /// Node ids that were removed permanently.
    pub(crate) forgotten: BTreeSet<u64>,
    /// The peers that have not confirmed this node's leave yet. Tracked only if all peers were notified directly;
    /// otherwise `None`.
    pub(crate) unconfirmed_leave_peers: Option<BTreeSet<u64>>,
}

impl Membership {
    /// Creates a state machine that knows no other members. The first [`poll_timeout`](Self::poll_timeout) returns
    /// `now`, so that the caller is asked at once to dial the join seeds.
    pub fn new(options: Options, local: Local, seed: u64, now: Now) -> Result<Self, Error> {
        options.validate()?;
        if local.node == 0 {
            return Err(Error::ZeroNode);
        }
        if !is_name(&local.name) {
            return Err(Error::Name(local.name));
        }
        if !is_version(&local.version) {
            return Err(Error::Version(local.version));
        }
        let run = ProcessRun { epoch: local.epoch, boot: local.boot };
        let identity = Identity { node: local.node, run, renewal: 0, compact_addr: local.addr.into() };
        let mut rng = SmallRng::seed_from_u64(seed);
        let swim = Swim::new(identity, &options, SmallRng::seed_from_u64(rng.random()));
        let mut roster = Roster::new(local.node, options.members_max, options.introduction_patience);
        let record = Record {
            node: local.node,
            run,
            lamport: 1,
            leaving: false,
            compact_addr: local.addr.into(),
            name: local.name.as_str().into(),
            version: local.version.as_str().into(),
            tags: TagUpdate::default(),
        };
        let contact = Contact { run, name: local.name.into(), addr: local.addr, version: local.version.into() };
        roster.contact(local.node, contact, now);
        roster.set_own_record(record, OwnTags::Write(local.tags), now);
        roster.observe(swim.me(), now);
        let mut broadcasts = Broadcasts::default();
        if let Some(record) = roster.get(local.node).and_then(|entry| entry.record_to_gossip()) {
            broadcasts.push(&record, Priority::Metadata, options.transmissions(1), 1, now.mono);
        }
        // Discard the join event for this node itself.
        roster.drain_events();
        let mut timers = Timers::default();
        timers.set(TimerKind::Reconnect, now.mono);
        Ok(Self {
            me: local.node,
            swim,
            roster,
            broadcasts,
            timers,
            outbox: VecDeque::new(),
            rng,
            now,
            lamport: 1,
            phase: Phase::Member,
            departed: false,
            renew_from: Mono(0),
            rejoins: 0,
            supersede_from: Mono(0),
            correct_from: Mono(0),
            failure_reports: BTreeMap::new(),
            suspicions: BTreeMap::new(),
            health: Health::default(),
            ring_probe: RingProbe::default(),
            neighbours: Neighbours::default(),
            neighbour_probes: NeighbourProbes::default(),
            #[cfg(any(test, feature = "mutants"))]
            bug: None,
            paths: Paths::default(),
            silence: Silence { heard_at: now.mono, ..Silence::default() },
            last_stall_compensation: Mono(0),
            refute_penalty_from: Mono(0),
            last_gossip: None,
            exchange_wait: EXCHANGE_WAIT_MIN,
            table_cursor: 0,
            push_pull: PushPullState::default(),
            tag_fetches: TagFetchState::default(),
            counters: Counters::default(),
            alarmed: BTreeMap::new(),
            forgotten: BTreeSet::new(),
            unconfirmed_leave_peers: None,
            options,
        })
    }

    /// Makes this instance share identical data with the other instances that use `pool`, to save memory in a
    /// simulation. This does not affect behaviour.
    pub fn share(&mut self, pool: Pool) {
        self.roster.pool = Some(pool);
    }

    /// Handles an input. If `now` is earlier than in a previous call, the later time is used.
    pub fn handle(&mut self, now: Now, input: Input) {
        let previous = self.now.mono;
        self.now = Now { mono: now.mono.max(previous), wall_us: now.wall_us };
        if self.phase == Phase::Left {
            if let Input::Exchange { from, .. } = input {
                self.outbox.push_back(Output::ExchangeReply { to: from, bytes: crate::stream_message::nothing() });
            }
            return;
        }
        self.detect_silence(previous);
        self.compensate_for_stall();
        let sender = input.sender();
        self.roster.set_sender(sender);
        match input {
            Input::Timeout => {}
            Input::Datagram { from, bytes } => self.handle_datagram(from, &bytes, Channel::Datagram),
            Input::Contact { node, name, addr, epoch, boot, version } => {
                let (name, version) = (name.into(), version.into());
                self.contact(node, Contact { run: ProcessRun { epoch, boot }, name, addr, version });
            }
            Input::Lost { node } => self.handle_connection_lost(node),
            Input::Released { node } => self.roster.lost(node, self.now),
            Input::Exchange { from, bytes } => self.handle_exchange_request(from, &bytes),
            Input::ExchangeReply { from, bytes } => self.handle_exchange_reply(from, &bytes),
            Input::SetTags(tags) => self.set_tags(tags),
            Input::SetAddr(addr) => self.set_addr(addr),
            Input::Leave => self.leave(),
            Input::Forget { node } => self.forget(node),
            Input::Witness { lamport } => self.witness(lamport),
        }
        self.roster.set_sender(None);
        if let Some(sender) = sender.filter(|node| self.roster.get(*node).is_some_and(Entry::has_unconfirmed_addr)) {
            self.resolve_conflicts(&[sender]);
        }
        self.track_silence(sender);
        self.run_timers();
        self.update_neighbours();
        self.emit_events();
        self.arm_timers();
    }

    /// Returns whether an output is pending.
    #[inline]
    #[must_use]
    pub fn has_output(&self) -> bool {
        !self.outbox.is_empty()
    }

    /// Returns the next pending output. Call it until it returns `None` after each [`handle`](Self::handle).
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outbox.pop_front()
    }

    /// Returns how often this node has rejoined after peers declared it failed.
    #[must_use]
    pub fn renewals(&self) -> u64 {
        self.counters.renewals
    }

    /// Returns the time at which to call [`handle`](Self::handle) with [`Input::Timeout`] if no other input arrives.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Mono> {
        self.timers.next()
    }

    /// Iterates over all members in node id order, including this node and failed or left members that are not yet
    /// reaped.
    pub fn members(&self) -> impl Iterator<Item = Member> {
        self.roster.visible().map(|entry| entry.member())
    }

    /// Returns the member with this node id.
    #[must_use]
    pub fn member(&self, node: u64) -> Option<Member> {
        self.roster.get(node).filter(|entry| entry.swim.is_some()).map(|entry| entry.member())
    }

    /// Returns the state of a member, without the cost of building the whole [`Member`].
    #[doc(hidden)]
    pub fn state_of(&self, node: u64) -> Option<State> {
        self.roster.get(node).filter(|entry| entry.swim.is_some()).map(|entry| entry.state)
    }

    /// Returns whether this node has recently dropped the member, which has not returned since.
    #[doc(hidden)]
    pub fn has_dropped(&self, node: u64) -> bool {
        self.roster.dropped.get(node, self.now.mono).is_some()
    }

    /// Returns whether this node has compared its member table with that of `node`.
    #[doc(hidden)]
    pub fn has_synced_with(&self, node: u64) -> bool {
        self.roster.get(node).is_some_and(|entry| entry.synced_run().is_some())
    }

    /// Returns the number of live members (alive, suspect or leaving), including this node.
    #[must_use]
    pub fn alive_count(&self) -> usize {
        self.roster.present()
    }

    /// Returns whether the member is live: alive, suspect or leaving.
    #[must_use]
    pub fn is_alive(&self, node: u64) -> bool {
        self.roster.get(node).is_some_and(|entry| entry.is_present())
    }

    /// Returns the last known addresses of the other members, except those that left, for dialling at the next start.
    #[must_use]
    pub fn addresses(&self) -> BTreeMap<u64, SocketAddr> {
        let others = self.roster.visible().filter(|entry| entry.node != self.me && entry.state != State::Left);
        others.filter(|entry| entry.compact_addr.is_dialable()).map(|entry| (entry.node, entry.addr())).collect()
    }

    /// Returns the Lamport clock, which is at least every Lamport time that this node has received.
    #[must_use]
    pub fn lamport(&self) -> u64 {
        self.lamport
    }

    /// Returns Lifeguard's local health score, from 0 (healthy) to [`HEALTH_MAX`](crate::HEALTH_MAX).
    #[must_use]
    pub fn health(&self) -> u8 {
        self.health.score()
    }

    /// Iterates over the members that do not answer datagram probes, although streams to them work.
    pub fn datagrams_blocked(&self) -> impl Iterator<Item = Member> {
        self.paths.blocked().filter_map(|node| self.member(node))
    }

    /// Returns the usage and limits of the internal queues and the tag storage.
    #[must_use]
    pub fn loads(&self) -> Loads {
        let (tag_bytes, unverified) = self.roster.quotas.tag_bytes();
        let tag_load = |depth, bytes, bytes_max| Load { depth, bytes: Some(bytes), bytes_max, ..Load::default() };
        Loads {
            updates: Load {
                depth: self.swim.backlog(),
                depth_max: Some(UPDATES_MAX),
                bytes: None,
                bytes_max: UPDATES_MAX * UPDATE_BYTES_MAX,
                dropped: self.swim.dropped(),
            },
            records: Load {
                depth: self.broadcasts.len(),
                depth_max: Some(Broadcasts::capacity(self.roster.present())),
                bytes: Some(self.broadcasts.bytes()),
                bytes_max: QUEUED_BYTES_MAX,
                dropped: self.broadcasts.dropped(),
            },
            tags: tag_load(self.tag_fetches.missing_count(), tag_bytes, STORED_TAG_BYTES_MAX),
            tags_unproven: tag_load(0, unverified, UNVERIFIED_TAG_BYTES_MAX),
        }
    }

    /// Returns a snapshot of the state, for display, for metrics and for the caller's own decisions.
    #[must_use]
    pub fn status(&self) -> Status {
        let mut counts = Counts::default();
        for entry in self.roster.visible() {
            *match entry.state {
                State::Alive => &mut counts.alive,
                State::Suspect => &mut counts.suspect,
                State::Leaving => &mut counts.leaving,
                State::Left => &mut counts.left,
                State::Failed => &mut counts.failed,
            } += 1;
        }
        let (tag_bytes, tag_bytes_unproven) = self.roster.quotas.tag_bytes();
        Status {
            node: self.me,
            phase: self.phase,
            alone: self.is_alone(),
            lamport: self.lamport,
            counts,
            members: self.members().collect(),
            health: self.health.score(),
            datagrams_blocked: self.paths.blocked().collect(),
            name_conflicts: self.roster.name_conflicts(),
            updates_backlog: self.swim.backlog(),
            updates_dropped: self.swim.dropped(),
            records_backlog: self.broadcasts.len(),
            queue: self.broadcasts.stats(self.now.mono),
            tag_bytes,
            tag_bytes_unproven,
            tags_wanted: self.tag_fetches.missing_count(),
            counters: self.counters,
        }
    }

    pub(crate) fn is_alone(&self) -> bool {
        self.roster.is_alone()
    }
}
