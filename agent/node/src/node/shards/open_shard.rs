//! Runs the replica of one shard, as `Node` runs that of the main log.

use super::crowd::Crowd;
use super::duties::Duties;
use super::moves;
use super::pulses::Pulses;
use super::rest::{Pace, Rest};
use super::schedule::{Deadlines, NEVER};
use crate::node::broken_links::LinkWatch;
use crate::node::context::{ReplicaSignal, ShardIdentity, SharedTurn, Signal};
use crate::node::failures::not_leading;
use crate::node::group::Group;
use crate::node::host::Host;
use crate::node::io::{Output, Request, RequestBody, StorageInput};
use crate::node::message::LogMessage;
use crate::node::replica::Replica;
use crate::node::report::{LogProblems, Publisher, largest_lags};
use crate::node::shard_io::{OpenedShard, ShardKey};
use crate::node::shard_message::LedShard;
use crate::node::state_message::StateMessage;
use crate::node::stored_catalog::KeptVote;
use quorate_protocol::api::{Code, Effect, Failure, RequestKind, ShardMetrics};
use quorate_protocol::hints::for_shard;
use quorate_raft::wal::Space;
use quorate_raft::{Mono, NodeId, Now, Position};
use std::collections::BTreeMap;
use std::time::Duration;

/// The delay before entries are sent again that did not fit into the send queue.
const RESEND_DELAY: Duration = Duration::from_millis(100);
/// How long a replica that has moved away waits for the responses to requests that it has forwarded.
const FORWARDED_TIMEOUT: Duration = Duration::from_secs(2);

/// A shard's replica with everything that exists once for each log.
#[derive(Debug)]
pub(super) struct OpenShard {
    pub(super) key: ShardKey,
    pub(super) identity: ShardIdentity,
    pub(super) replica: Replica,
    pub(super) rest: Rest,
    /// The size on disk, in bytes.
    bytes: u64,
    /// What the last tick found, if this agent leads.
    pub(super) led: Option<LedShard>,
    pub(super) problems: LogProblems,
    publisher: Publisher,
    duties: Duties,
    links: LinkWatch,
    /// The unanswered requests of clients, with the effect that each has if the replica closes.
    requests: BTreeMap<u64, Effect>,
    /// When to restart the replication to each peer whose send queue was full.
    resend_at: BTreeMap<NodeId, Mono>,
    /// The version of the newest placement that the log had when it was opened, whether or not that is committed.
    placed_at_open: u64,
    /// The last time at which this replica was a member.
    member_at: Mono,
    /// The last leader that this replica has known.
    leader: Option<NodeId>,
    /// The leader after the last run, and whether a client has sent a request since.
    current_leader: Option<NodeId>,
    has_request: bool,
}

/// Why a replica is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Closing {
    /// It restarts from a snapshot.
    Reset,
    /// Another agent has taken over.
    Moved,
    /// A recovered log has replaced it.
    Superseded,
    /// Its topic was deleted.
    Deleted,
}

/// What the other replicas allow one that runs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Turn {
    /// Whether it may start an election although it is idle, or the agent is crowded.
    pub(super) may_campaign: bool,
    pub(super) may_transfer: bool,
    pub(super) may_compact: bool,
    pub(super) crowd: Crowd,
}

/// The result of running a replica.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ran {
    /// Whether its leader, its health or its problems have changed.
    pub(super) has_changed: bool,
    /// Whether its election timer has expired, but the election must wait for its turn.
    pub(super) awaits_election: bool,
    pub(super) awaits_transfer: bool,
    pub(super) awaits_compaction: bool,
    /// Whether it is in use, or has just got a request.
    pub(super) is_wanted: bool,
}

impl OpenShard {
    /// Restores the replica. `seed` must differ for each opening, so that no late response matches a new request.
    pub(super) fn new(
        host: &Host,
        key: ShardKey,
        identity: ShardIdentity,
        opened: OpenedShard,
        inherited_floor: Option<Position>,
        seed: u64,
        now: Now,
    ) -> Self {
        let OpenedShard { boot, measured, is_unconfirmed } = opened;
        let placed_at_open = moves::newest_placement(&boot.control);
        // A damaged end of the log is a real loss, although it may leave the higher, inherited floor unchanged.
        let inherited_floor = inherited_floor.filter(|_| boot.recovered.suspect_tail.is_none());
        let mut replica = Replica::restore(host, boot, measured, Some((identity.clone(), seed)), now);
        if let Some(floor) = inherited_floor {
            replica.inherit_vote_floor(floor);
        }
        if is_unconfirmed {
            replica.resume_unconfirmed_state();
        }
        host.peers.up().for_each(|peer| replica.handle_peer_up(host, now, peer.node));
        let publisher = Publisher::new(replica.cx.raft.committed());
        let mut shard = Self {
            key,
            identity,
            replica,
            rest: Rest::new(key.seed, now.mono),
            bytes: 0,
            led: None,
            problems: LogProblems::default(),
            publisher,
            duties: Duties::default(),
            links: LinkWatch::default(),
            requests: BTreeMap::new(),
            resend_at: BTreeMap::new(),
            placed_at_open,
            member_at: now.mono,
            leader: None,
            current_leader: None,
            has_request: false,
        };
        shard.update_membership(host, now.mono);
        shard
    }

    /// Returns the version of the newest placement that this replica's log is known to have.
    fn placed(&self) -> u64 {
        self.placed_at_open.max(self.replica.cx.state.registry.placement().version)
    }

    /// Determines whether this replica serves clients. One that was removed may never receive the entry that says so.
    fn update_membership(&mut self, host: &Host, now: Mono) {
        let (me, shard) = (host.me, host.shards.content().shards.get(&self.key.number));
        let has_moved = shard.is_some_and(|shard| shard.former.contains(&me) && shard.placed >= self.placed());
        let cx = &mut self.replica.cx;
        // A replica that moves back first copies the old configurations, which list it as a voter.
        cx.is_outside_shard = has_moved || !cx.is_in_configuration(me) || cx.raft.has_inherited_vote_floor();
        if !cx.is_outside_shard {
            self.member_at = now;
        }
    }

    /// Returns whether this replica may be deleted by the order of a catalog whose placement has the version `placed`.
    pub(super) fn may_release(&self, placed: u64, now: Mono) -> bool {
        let has_answered = self.requests.values().all(|effect| *effect == Effect::None) && self.replica.is_idle();
        placed >= self.placed() && (has_answered || now.since(self.member_at) >= FORWARDED_TIMEOUT)
    }

    /// Returns what must remain of this replica if it is deleted.
    pub(super) fn vote(&self) -> KeptVote {
        let (hard_state, last) = self.replica.cx.raft.voting_state();
        KeptVote { term: hard_state.term.0, vote: hard_state.vote, last: (last.index.0, last.term.0) }
    }

    /// Serves a client's request. Returns it if it does not concern the log, or asks for a report.
    pub(super) fn request(&mut self, host: &Host, now: Now, request: Request) -> Option<RequestKind> {
        self.has_request = true;
        let is_read = matches!(request.what, RequestBody::Ask(RequestKind::Barrier | RequestKind::Await { .. }));
        let other = self.replica.request(host, now, (request.id, request.deadline), request.what);
        if other.is_none() {
            self.requests.insert(request.id, if is_read { Effect::None } else { Effect::Unknown });
        }
        other
    }

    /// Handles a message from the agent `node`.
    pub(super) fn message(&mut self, host: &Host, now: Now, node: NodeId, message: LogMessage) {
        match &message {
            LogMessage::Raft(_) if self.replica.cx.raft.leader().is_none_or(|leader| leader == node) => {
                self.rest.heard_from_leader(now.mono);
            }
            LogMessage::State { message, .. } if !is_periodic(message) => self.rest.mark_active(now.mono),
            LogMessage::RepairRequest { .. } | LogMessage::RepairReply { .. } => self.rest.mark_active(now.mono),
            _ => {}
        }
        if let Some(unserved) = self.replica.handle_message(host, now, node, message) {
            self.replica.cx.respond(unserved.requester, Err(not_leading()));
        }
    }

    /// Records that entries for `node` were dropped. Raft would assume for up to a minute that they are in transit.
    pub(super) fn entries_dropped(&mut self, now: Mono, node: NodeId) {
        self.resend_at.entry(node).or_insert(now.after(RESEND_DELAY));
    }

    /// Handles the result of a disk operation.
    pub(super) fn handle_storage(&mut self, host: &Host, now: Now, input: StorageInput) {
        self.rest.mark_active(now.mono);
        self.replica.handle_storage(host, now, input);
    }

    /// Handles a change of the disk's space. Returns whether the replica has started or stopped accepting entries.
    pub(super) fn handle_space(&mut self, host: &Host, now: Now, Space { free, total }: Space) -> bool {
        let (was_low, waits) = (self.replica.cx.disk.is_low(), self.replica.cx.disk.is_write_blocked());
        self.replica.handle_storage(host, now, StorageInput::Space { free, total, waits });
        self.replica.cx.disk.is_low() != was_low
    }

    /// Records the size on disk. The next tick reports it.
    pub(super) fn set_size(&mut self, now: Mono, bytes: u64) {
        self.bytes = bytes;
        self.replica.cx.timers.wake_soon(now);
    }

    pub(super) fn catch_up(&mut self, host: &Host, pulses: &Pulses, now: Now) {
        self.replica.follow_overload(host);
        self.rest.catch_up(host, pulses, &mut self.replica, now);
    }

    /// Returns whether a change of the agent `node` may concern this replica.
    pub(super) fn depends_on(&self, node: NodeId) -> bool {
        let cx = &self.replica.cx;
        let is_leader = self.leader.or(cx.raft.leader()).is_some_and(|leader| leader == node);
        is_leader || cx.is_in_configuration(node) || self.rest.pace() == Pace::Busy
    }

    /// Drives the Raft core, applies committed entries, and runs the tick if it is due.
    pub(super) fn run(&mut self, host: &Host, pulses: &mut Pulses, now: Now, turn: Turn) -> Ran {
        self.catch_up(host, pulses, now);
        self.rest.set_crowd(turn.crowd);
        self.replica.prefer_large_entries(turn.crowd.is_overloaded());
        let cx = &mut self.replica.cx;
        cx.leading.transfer_turn = if turn.may_transfer { SharedTurn::Granted } else { SharedTurn::Withheld };
        cx.leading.compaction_turn = if turn.may_compact { SharedTurn::Granted } else { SharedTurn::Withheld };
        let is_wanted = std::mem::take(&mut self.has_request) || self.rest.is_in_use(now.mono);
        // A candidate has had its turn, and gives it up when its election times out.
        let has_turn = turn.may_campaign || cx.raft.is_being_elected();
        if cx.raft.is_leader() || has_turn || is_wanted && !self.rest.is_crowded() {
            self.replica.handle_timeout(now);
        }
        self.process_pending(host, now);
        self.replica.apply(host, now);
        self.process_pending(host, now);
        let (is_tick_due, mut has_changed) = (self.replica.cx.timers.is_due(now.mono), false);
        if is_tick_due {
            self.replica.cx.timers.begin_tick(now.mono);
            has_changed = self.tick(host, now);
        }
        self.replica.serve_keys(host, now);
        self.replica.propose_appends(host, now);
        self.process_pending(host, now);
        self.replica.checkpoint(host, now);
        if let Some(published) = self.publisher.next(host, &self.replica, None, now, is_tick_due) {
            self.publisher.publish(&mut self.replica.cx, published);
        }
        let has_work = !self.resend_at.is_empty() || self.is_moving() || !self.duties.is_idle(host, now.mono);
        self.rest.update(host, pulses, &mut self.replica, now, has_work);
        let leader = self.replica.cx.raft.leader();
        Ran {
            has_changed: has_changed | (std::mem::replace(&mut self.current_leader, leader) != leader),
            awaits_election: self.election_deadline(host).is_some_and(|at| at <= now.mono)
                && (self.rest.is_crowded() || !self.rest.is_in_use(now.mono)),
            awaits_transfer: self.replica.cx.leading.transfer_turn == SharedTurn::Awaited,
            awaits_compaction: self.replica.cx.leading.compaction_turn == SharedTurn::Awaited,
            is_wanted,
        }
    }

    fn is_moving(&self) -> bool {
        self.led.as_ref().is_some_and(|led| led.progress.is_some())
    }

    /// Runs the tick. Returns whether the health or the problems in this agent's report have changed.
    fn tick(&mut self, host: &Host, now: Now) -> bool {
        self.rest.tick(&mut self.replica, now.mono);
        self.resend_at.retain(|node, at| {
            if *at <= now.mono && host.peers.is_up(*node) {
                self.replica.restart_replication(host, now, *node);
            }
            *at > now.mono
        });
        self.update_membership(host, now.mono);
        self.replica.tick_clocks(host, now);
        self.replica.cx.track_leadership_start(host, now);
        self.replica.tick_log(host, now);
        self.replica.tick_leadership(host, now);
        self.links.tick(host, &mut self.replica, now);
        if self.links.needs_ticks() {
            self.rest.watch(now.mono);
        }
        self.duties.transfer(host, &mut self.replica, &self.links, now);
        self.process_pending(host, now);
        self.replica.tick_commands(host, now);
        self.process_pending(host, now);
        self.duties.propose(host, &mut self.replica, now);
        self.process_pending(host, now);
        self.replica.tick_requests(host, now);
        self.process_pending(host, now);
        let led = self.describe(host, now);
        let has_changed = led.as_ref().map(LedShard::health) != self.led.as_ref().map(LedShard::health);
        self.led = led;
        let problems = self.problems.found.len();
        self.problems.tick(host, &self.replica, now);
        if let Some(leader) = self.replica.cx.raft.leader()
            && self.leader.replace(leader) != Some(leader)
        {
            self.replica.cx.counts.leader_changed();
        }
        has_changed || self.problems.found.len() != problems
    }

    pub(super) fn metrics(&self, host: &Host, now: Now) -> ShardMetrics {
        let (cx, progress) = (&self.replica.cx, self.led.as_ref().and_then(|led| led.progress.as_ref()));
        ShardMetrics {
            topic: self.identity.topic.clone(),
            shard: self.identity.number,
            tolerates: cx.raft.is_leader().then(|| self.replica.tolerance().tolerates(&Group::new(host, cx, now))),
            move_stalled_secs: progress.map(|progress| progress.stalled_secs),
            next: cx.state.log.next_offset(),
            bytes: self.bytes,
            counts: cx.counts.all(now.mono),
            space: cx.disk.status(host.options.disk_reserve_bytes),
            lags: largest_lags(cx),
            compaction: cx.is_compacted().then(|| cx.state.keep.compaction.status()),
        }
    }

    fn process_pending(&mut self, host: &Host, now: Now) {
        let replica = &mut self.replica;
        loop {
            replica.drain(host, now);
            match replica.cx.effects.next_signal() {
                None => return,
                Some(Signal::Replica(ReplicaSignal::Ended { ticket, .. })) if self.duties.on_outcome(ticket) => {}
                Some(Signal::Replica(signal)) => replica.handle_signal(host, now, signal),
                // A shard has none of the components that wait for these.
                Some(Signal::Node(_)) => {}
            }
        }
    }

    fn describe(&mut self, host: &Host, now: Now) -> Option<LedShard> {
        let cx = Some(&self.replica.cx).filter(|cx| cx.raft.is_leader())?;
        let (voters, learners) = cx.settled_group(host);
        let group = Group::new(host, cx, now);
        let listed = host.shards.content().shards.get(&self.key.number);
        let awaits_readmission = listed.is_some_and(|shard| shard.removed_for_rebuild().next().is_some());
        Some(LedShard {
            last: awaits_readmission.then(|| (cx.raft.last().index.0, cx.raft.last().term.0)),
            seed: self.key.seed,
            term: cx.raft.term().0,
            impaired: self.replica.tolerance().impaired(&group),
            voters: voters.into_iter().collect(),
            learners: learners.into_iter().collect(),
            first: self.replica.log().first_offset(cx),
            next: cx.state.log.next_offset(),
            bytes: self.bytes,
            silent: moves::silent_members(&group),
            placement: cx.state.registry.placement().clone(),
            progress: self.duties.progress.measure(&group),
            down_links: group.down_links(),
            compaction: cx.is_compacted().then(|| cx.state.keep.compaction.status()),
        })
    }

    /// Returns when a follower must run to campaign. An idle one does not while pulses watch its leader, or while too few
    /// voters are connected. Both conditions end with a wake-up.
    fn election_deadline(&self, host: &Host) -> Option<Mono> {
        let raft = &self.replica.cx.raft;
        let is_connected = |voter: NodeId| voter == host.me || host.peers.is_up(voter);
        let is_hopeless = || raft.leader().is_none() && !raft.configuration().is_true_of_a_quorum(is_connected);
        if raft.is_leader() || self.rest.relies_on_pulses() || self.rest.pace() != Pace::Busy && is_hopeless() {
            return None;
        }
        raft.poll_timeout()
    }

    /// Returns when the replica must run next. Heartbeats and ticks are delayed to a multiple of `round`.
    pub(super) fn deadlines(&self, host: &Host, now: Mono, round: Duration, awaits_election: bool) -> Deadlines {
        let cx = &self.replica.cx;
        let rounded = |at: Option<Mono>| {
            at.map_or(NEVER, |at| Mono(at.0.max(now.0 + 1).next_multiple_of((round.as_micros() as u64).max(1))))
        };
        if self.replica.log().apply.has_more() || cx.timers.next().is_some_and(|at| at <= now) || cx.raft.has_output() {
            return Deadlines { urgent: now, routine: NEVER };
        }
        // Rounding these would answer a client after it has stopped waiting, and make the voters campaign together.
        let election = self.election_deadline(host).filter(|_| !awaits_election);
        let exact = [election, cx.timers.next_deadline(), self.replica.appends().poll_timeout()];
        let exact = exact.into_iter().flatten().min().unwrap_or(NEVER);
        let urgent = exact.min(rounded(cx.raft.poll_timeout().filter(|_| cx.raft.is_leader())));
        match rounded(cx.timers.next()) {
            tick if self.rest.is_in_use(now) => Deadlines { urgent: urgent.min(tick), routine: NEVER },
            routine => Deadlines { urgent, routine },
        }
    }

    /// Returns whether no request is pending, and no leadership transfer is in progress or due.
    pub(super) fn is_idle(&self, host: &Host, now: Mono) -> bool {
        self.replica.is_idle() && self.duties.is_settled(host, &self.replica, now)
    }

    /// Returns the replica's next output. Errors and log messages are completed with the shard's number.
    pub(super) fn next_output(&mut self) -> Option<Output> {
        Some(match self.replica.cx.effects.next_output()? {
            Output::Answer { request, result } => {
                self.requests.remove(&request);
                let aim = |failure: Failure| Failure { hint: for_shard(&failure.hint, self.key.number), ..failure };
                Output::Answer { request, result: result.map_err(aim) }
            }
            Output::Note { level, text, topic } => {
                let ShardIdentity { number, topic: name, .. } = &self.identity;
                Output::Note { level, text: format!("shard {number} of {name}: {}", for_shard(&text, *number)), topic }
            }
            other => other,
        })
    }

    /// Closes the replica. Returns the responses to its pending requests, and its state, which may take long to free.
    pub(super) fn close(self, why: Closing) -> impl Iterator<Item = Output> {
        let Self { identity: ShardIdentity { number, topic, .. }, requests, replica, .. } = self;
        let answer = move |(request, effect)| {
            let action = match why {
                Closing::Moved => "released",
                Closing::Superseded => "set aside",
                Closing::Reset | Closing::Deleted => "reset",
            };
            let closed = format!("this agent has {action} its replica of shard {number}");
            let (code, what, hint) = match effect {
                _ if why == Closing::Deleted => {
                    (Code::NotFound, format!("the topic {topic} was deleted"), "see `quorate topic list`")
                }
                Effect::Unknown => {
                    let what = format!("the outcome is unknown, because {closed}");
                    (Code::Unknown, what, "check the result before you repeat the request")
                }
                _ => (Code::Unavailable, closed, "retry"),
            };
            Output::Answer { request, result: Err(Failure { code, effect, what, hint: hint.into() }) }
        };
        let garbage = crate::node::io::Garbage::State(Box::new(replica.cx.state));
        requests.into_iter().map(answer).chain([Output::Free(garbage)])
    }
}

/// Returns whether an idle shard sends `message` too.
fn is_periodic(message: &StateMessage) -> bool {
    matches!(message, StateMessage::Running { .. } | StateMessage::Unreachable { .. })
}
