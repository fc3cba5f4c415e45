//! Lets one replica rest: it declares itself to its peers, accounts for their pulses, and ticks less often.
//!
//! A pulse touches no replica. Each replica instead catches up with the pulses before it handles an input or runs.

use super::crowd::Crowd;
use super::pulses::{Link, Pulses};
use crate::node::host::Host;
use crate::node::replica::Replica;
use quorate_raft::{Activity, Contact, Mono, NodeId, Now, Term, mutant};
use std::time::Duration;

/// How long a replica ticks at the regular interval after its last activity, and how long it is watched.
const BUSY_FOR: Duration = Duration::from_millis(200);
const WATCHED_FOR: Duration = Duration::from_secs(2);
/// How long a replica is watched after a change of another member. That outlasts the delays with which a voter counts as
/// unreachable or as lagging.
const WATCHED_AFTER_CHANGE: Duration = Duration::from_secs(8);
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// The interval of a resting replica's ticks, and of its leader's heartbeats.
const REST_INTERVAL: Duration = Duration::from_mins(1);
/// A follower wakes after it has missed two of those heartbeats.
const LEADER_SILENCE_MAX: Duration = Duration::from_secs(150);
const _: () = assert!(LEADER_SILENCE_MAX.as_secs() > 2 * REST_INTERVAL.as_secs());
/// The time by which a leader's contact with a quorum may exceed that between its first and its last pulse.
const PULSE_ALLOWANCE: Duration = Duration::from_millis(250);

/// How often a replica ticks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Pace {
    /// At the regular interval.
    #[default]
    Busy,
    /// Every second.
    Watched,
    /// Every minute, or as often as its retention policy needs.
    Resting,
}

/// The state of one replica's rest.
#[derive(Debug, Default)]
pub(super) struct Rest {
    seed: u64,
    pace: Pace,
    crowd: Crowd,
    /// The time of the next periodic tick, if that was postponed.
    postponed_tick: Option<Mono>,
    activity: Activity,
    active_at: Mono,
    watched_until: Mono,
    /// The peers to which this replica has declared itself, and the term.
    declared: Vec<NodeId>,
    term: Term,
    /// The time of the last catch-up. `None` if a declaration has changed since.
    caught_up_at: Option<Mono>,
    /// The peers whose pulses counted then, with their contact times, and the running time of this agent.
    covering: Vec<(NodeId, Duration)>,
    own_time: Duration,
    follower_clock: Option<FollowerClock>,
    /// When the leader has last sent a heartbeat to resting followers, or a follower has received a message from it.
    heartbeat_at: Mono,
}

/// A value of the lease clock, from which a follower continues while its leader's pulses arrive.
#[derive(Clone, Copy, Debug)]
struct FollowerClock {
    us: u64,
    at: Mono,
    contact_time: Duration,
    /// The value to which the clock was last advanced from here. Any other value has come from the leader.
    advanced_to_us: u64,
}

impl Rest {
    pub(super) fn new(seed: u64, now: Mono) -> Self {
        Self { seed, active_at: now, heartbeat_at: now, ..Self::default() }
    }

    /// Returns whether the replica has made progress lately, or has work. It then needs no turn to run or to campaign.
    pub(super) fn is_in_use(&self, now: Mono) -> bool {
        self.pace == Pace::Busy || self.was_active_lately(now)
    }

    /// Returns whether the replica has made progress lately. If so, it will run again within two seconds.
    pub(super) fn was_active_lately(&self, now: Mono) -> bool {
        now.since(self.active_at) < WATCHED_FOR
    }

    /// Returns whether a follower leaves it to the pulses to detect the failure of its leader.
    pub(super) fn relies_on_pulses(&self) -> bool {
        (self.pace != Pace::Busy || self.is_crowded()) && !self.covering.is_empty()
    }

    pub(super) fn set_crowd(&mut self, crowd: Crowd) {
        self.crowd = crowd;
    }

    pub(super) fn is_crowded(&self) -> bool {
        self.crowd.is_crowded()
    }

    pub(super) fn pace(&self) -> Pace {
        self.pace
    }

    /// Records an input that may need ticks, although Raft makes no progress.
    pub(super) fn mark_active(&mut self, now: Mono) {
        self.active_at = now;
    }

    /// Watches the replica for a while, because another member has changed.
    pub(super) fn watch(&mut self, now: Mono) {
        self.watched_until = now.after(WATCHED_AFTER_CHANGE);
    }

    /// Makes the next catch-up happen, however soon it follows the last.
    pub(super) fn invalidate(&mut self) {
        self.caught_up_at = None;
    }

    pub(super) fn heard_from_leader(&mut self, now: Mono) {
        self.heartbeat_at = now;
    }

    /// Gives the replica the effects of the pulses that have arrived since the last call.
    pub(super) fn catch_up(&mut self, host: &Host, pulses: &Pulses, replica: &mut Replica, now: Now) {
        let is_recent = self.caught_up_at.is_some_and(|at| now.mono.since(at) < host.options.raft.heartbeat / 4);
        if is_recent {
            return;
        }
        self.caught_up_at = Some(now.mono);
        let (seed, term, declared) = (self.seed, replica.cx.raft.term(), &self.declared);
        let is_current = self.term == term;
        let link_of = |peer: NodeId| {
            pulses.link(peer).filter(|link| is_current && declared.contains(&peer) && link.has_declared(seed, term))
        };
        let contact = |peer: NodeId| match link_of(peer) {
            _ if !host.peers.is_up(peer) => Contact::Unreachable,
            _ if pulses.link(peer).is_some_and(|link| link.is_silent) => Contact::Unreachable,
            Some(link) => Contact::Pulses(link.last.0),
            None => Contact::Heartbeats,
        };
        let committed = replica.cx.raft.committed();
        replica.update_contacts(now.mono, contact);
        assert_eq!(replica.cx.raft.committed(), committed, "a pulse has committed an entry");

        let cx = &mut replica.cx;
        let running_time = host.liveness.since(std::mem::replace(&mut self.own_time, host.liveness.clock()));
        let contact_since = |voter: NodeId| {
            let before = self.covering.iter().find(|(peer, _)| *peer == voter);
            let time = before.zip(link_of(voter)).map(|((_, then), link)| link.contact_time.saturating_sub(*then));
            if voter == host.me { running_time } else { time.unwrap_or_default() }
        };
        if cx.is_ready_leader() && !mutant!(RestNotCredited) {
            let confirmed = cx.raft.quorum_value(contact_since).unwrap_or_default();
            cx.lease_clock.tick_after_rest(now.mono, true, confirmed + PULSE_ALLOWANCE);
        } else {
            cx.lease_clock.tick(now.mono, cx.is_ready_leader());
        }

        self.covering.clear();
        for (peer, link) in declared.iter().filter_map(|peer| Some((*peer, link_of(*peer)?))) {
            cx.clocks.record_unless_older(peer, link.last.1, link.last.0);
            self.covering.extend((!link.is_silent).then_some((peer, link.contact_time)));
        }
        let leader = cx.raft.leader().filter(|leader| *leader != host.me).and_then(link_of);
        self.continue_lease_clock(leader, replica, now.mono);
    }

    /// Advances a follower's lease clock to the last pulse over `link`, the one to its leader.
    fn continue_lease_clock(&mut self, link: Option<&Link>, replica: &mut Replica, now: Mono) {
        let lease_clock = &mut replica.cx.lease_clock;
        let (Some(link), us) = (link, lease_clock.us()) else { return self.follower_clock = None };
        if let Some(clock) =
            self.follower_clock.as_mut().filter(|it| it.advanced_to_us != us && mutant!(RestCreditedTwice))
        {
            (clock.us, clock.advanced_to_us) = (us, us);
        }
        self.follower_clock.take_if(|clock| clock.advanced_to_us != us);
        let start = FollowerClock { us, at: now, contact_time: link.contact_time, advanced_to_us: us };
        let clock = self.follower_clock.get_or_insert(start);
        let rested = link.contact_time.saturating_sub(clock.contact_time).min(link.last.0.since(clock.at));
        if !mutant!(FollowerRestNotCredited) {
            lease_clock.advance_to(clock.us.saturating_add(rested.as_micros() as u64));
        }
        clock.advanced_to_us = lease_clock.us();
    }

    /// Sends the heartbeats of a resting leader with a tick, if they are due.
    pub(super) fn tick(&mut self, replica: &mut Replica, now: Mono) {
        self.postponed_tick = None;
        // A tick may come early, and the next one would then be too late.
        if replica.cx.raft.is_leader() && now.since(self.heartbeat_at) >= REST_INTERVAL / 2 {
            self.heartbeat_at = now;
            replica.send_heartbeats();
        }
    }

    /// Updates the declarations and the pace after the replica has run. `has_work` is whether its owner needs ticks.
    pub(super) fn update(&mut self, host: &Host, pulses: &mut Pulses, replica: &mut Replica, now: Now, has_work: bool) {
        assert!(replica.cx.shard.is_some(), "the main log never rests");
        let activity = replica.cx.raft.activity();
        if std::mem::replace(&mut self.activity, activity) != activity {
            self.active_at = now.mono;
        }
        let may_rest = replica.cx.applied.halted.is_none();
        let has_declared = self.declare(host, pulses, replica, now.mono, may_rest);
        let has_new_clock = self.follower_clock.is_some_and(|it| it.advanced_to_us != replica.cx.lease_clock.us());
        if has_declared || has_new_clock {
            self.invalidate();
            self.catch_up(host, pulses, replica, now);
        }
        let quiet_for = now.mono.since(self.active_at);
        let pace = if has_work || quiet_for < BUSY_FOR || replica.has_work() {
            Pace::Busy
        } else if quiet_for < WATCHED_FOR || now.mono < self.watched_until || replica.needs_watching(host, now) {
            Pace::Watched
        } else {
            Pace::Resting
        };
        if pace != Pace::Busy {
            // Pulses neither repeat a lost entry nor reveal a disk that hangs.
            let raft = &replica.cx.raft;
            assert!(raft.durable() >= raft.last().index, "a replica rests with entries that are not durable");
            assert!(
                !raft.is_leader() || raft.committed() >= raft.last().index,
                "a leader rests before it has committed"
            );
        }
        if std::mem::replace(&mut self.pace, pace) != pace && pace == Pace::Resting {
            replica.release_memory();
        }
        self.postpone_tick(replica);
    }

    fn postpone_tick(&mut self, replica: &mut Replica) {
        let interval = match self.pace {
            Pace::Busy => None,
            Pace::Watched => Some(WATCH_INTERVAL),
            Pace::Resting => {
                Some(replica.expiry_interval().unwrap_or(REST_INTERVAL).clamp(WATCH_INTERVAL, REST_INTERVAL))
            }
        };
        // Each shard has its own phase within a long interval, so that they do not all tick in the same second.
        let at = interval.map(|interval| {
            let (second, seconds) = (WATCH_INTERVAL.as_micros() as u64, interval.as_secs());
            let earliest = replica.cx.timers.last_tick().after(interval / 2).0.div_ceil(second);
            Mono((earliest + (self.seed % seconds + seconds - earliest % seconds) % seconds) * second)
        });
        let crowded_interval = self.crowd.tick_interval().min(WATCH_INTERVAL);
        let at = at.or_else(|| self.is_crowded().then(|| replica.cx.timers.last_tick().after(crowded_interval)));
        replica.cx.timers.set_periodic_tick(std::mem::replace(&mut self.postponed_tick, at), at);
    }

    /// Declares a leader to its members, and a follower to a leader that has declared itself. Returns whether that has
    /// changed anything.
    fn declare(&mut self, host: &Host, pulses: &mut Pulses, replica: &Replica, now: Mono, may_rest: bool) -> bool {
        let (cx, term) = (&replica.cx, replica.cx.raft.term());
        let configuration = cx.raft.configuration();
        let members = configuration.voters.union(&configuration.outgoing).chain(&configuration.learners);
        let followers = members.copied().filter(|member| *member != host.me);
        let is_declared = |leader: &NodeId| pulses.link(*leader).is_some_and(|it| it.has_declared(self.seed, term));
        let leader = cx.raft.leader().filter(is_declared).filter(|_| now.since(self.heartbeat_at) < LEADER_SILENCE_MAX);
        let peers = cx.is_ready_leader().then_some(followers).into_iter().flatten().chain(leader);
        let peers = peers.filter(|_| may_rest);
        if self.term == term && peers.clone().eq(self.declared.iter().copied()) {
            return false;
        }
        let peers: Vec<NodeId> = peers.collect();
        // A follower that declared itself to two agents would count for the quorums of two leaders.
        assert!(cx.raft.is_leader() || peers.len() <= 1, "a follower declares itself to {peers:?}");
        self.withdraw(host, pulses, now);
        peers.iter().for_each(|peer| pulses.declare(host, now, *peer, self.seed, Some(term)));
        (self.declared, self.term) = (peers, term);
        true
    }

    /// Withdraws all declarations of this replica.
    pub(super) fn withdraw(&mut self, host: &Host, pulses: &mut Pulses, now: Mono) {
        self.declared.drain(..).for_each(|peer| pulses.declare(host, now, peer, self.seed, None));
    }
}
