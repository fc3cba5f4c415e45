//! Runs the open replicas of shards as their `schedule` says, and passes their outputs on.
//!
//! Heartbeats and ticks are due in shared rounds, so that many shards cause few wake-ups and share packets.

use super::budget::Budgets;
use super::crowd::Crowd;
use super::distribution::send;
use super::open_shard::{Closing, OpenShard, Turn};
use super::pulses::Pulses;
use super::rest::Pace;
use super::schedule::{Queue, Schedule};
use super::window::SharedWindow;
use crate::node::context::{Context, ReplicaSignal, Timer};
use crate::node::host::Host;
use crate::node::io::{Class, LogReset, Output};
use crate::node::message::{LogMessage, PeerMessage};
use crate::node::replica::rest::EntryBytes;
use crate::node::shard_io::ShardKey;
use crate::node::shard_message::{Pulse, ShardsMessage};
use quorate_raft::wal::Space;
use quorate_raft::{Mono, NodeId, Now, mutant};
use std::collections::BTreeMap;
use std::time::Duration;

/// The time between two rounds.
const ROUND_INTERVAL: Duration = Duration::from_millis(25);
/// The number of idle replicas that tick in one round, and of those that start an election.
const ROUTINE_PER_ROUND: usize = 32;
const ELECTIONS_PER_ROUND: usize = 8;
/// Replicas wait for their turn while this many elections, or transfers, are in progress. Each needs several syncs, and the
/// writer threads must remain available for the shards that are in use.
const ELECTIONS_MAX: usize = 16;
const TRANSFERS_MAX: usize = 16;
/// The number of replicas that run before the node handles further inputs.
const RUNS_MAX: usize = 32;

/// The open replicas, and what they share.
#[derive(Debug, Default)]
pub(super) struct Replicas {
    open: BTreeMap<u64, Open>,
    schedule: Schedule,
    pulses: Pulses,
    budgets: Budgets,
    /// The windows of the connected peers that a shard has sent Raft messages to.
    windows: BTreeMap<NodeId, SharedWindow>,
    has_window_changed: bool,
    next_round: Mono,
    elections: usize,
    transfers: usize,
    compactions: usize,
    busy: u32,
    /// The number of leaders that send heartbeats.
    awake_leaders: u32,
    /// Whether a replica's leader, health or problems have changed since [`take_changed`](Self::take_changed).
    has_changed: bool,
    /// The earliest time at which the node ticks for such a change.
    pub(super) changes_due: Mono,
}

#[derive(Debug)]
struct Open {
    shard: Box<OpenShard>,
    usage: Usage,
}

/// What a replica used when it last ran.
#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    bytes: EntryBytes,
    is_being_elected: bool,
    is_transferring: bool,
    is_compacting: bool,
    is_busy: bool,
    is_awake_leader: bool,
}

impl Usage {
    fn of(shard: &OpenShard, now: Mono) -> Self {
        let cx = &shard.replica.cx;
        let bytes = shard.replica.entry_bytes();
        let is_busy = shard.rest.pace() == Pace::Busy;
        Self {
            bytes,
            // An election that makes no progress must not keep the others waiting.
            is_being_elected: cx.raft.is_being_elected() && shard.rest.was_active_lately(now),
            is_transferring: cx.leading.is_transferring,
            is_compacting: shard.replica.log().is_compacting(),
            is_busy,
            is_awake_leader: cx.raft.is_leader() && cx.raft.poll_timeout().is_some(),
        }
    }
}

impl Replicas {
    pub(super) fn insert(&mut self, shard: OpenShard) {
        self.schedule.insert(shard.key.seed);
        self.open.insert(shard.key.seed, Open { shard: Box::new(shard), usage: Usage::default() });
    }

    /// Closes a replica if it is open, and answers its pending requests.
    pub(super) fn close(&mut self, host: &Host, main: &mut Context, now: Mono, seed: u64, why: Closing) {
        let Some(Open { mut shard, usage }) = self.open.remove(&seed) else { return };
        self.schedule.remove(seed);
        self.replace_usage(usage, Usage::default());
        shard.rest.withdraw(host, &mut self.pulses, now);
        shard.close(why).for_each(|output| main.emit(output));
        self.has_changed = true;
    }

    pub(super) fn get(&self, seed: u64) -> Option<&OpenShard> {
        self.open.get(&seed).map(|open| &*open.shard)
    }

    /// Returns a replica in order to give it an input.
    pub(super) fn get_mut(&mut self, host: &Host, now: Now, seed: u64) -> Option<&mut OpenShard> {
        let shard = &mut *self.open.get_mut(&seed)?.shard;
        shard.catch_up(host, &self.pulses, now);
        self.schedule.push(Queue::Ready, seed);
        Some(shard)
    }

    /// Iterates over the replicas, by seed.
    pub(super) fn iter(&self) -> impl Iterator<Item = &OpenShard> {
        self.open.values().map(|open| &*open.shard)
    }

    pub(super) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// Makes a replica tick, because state that it reads from the host has changed. An idle one waits for its turn.
    pub(super) fn request_tick(&mut self, now: Now, seed: u64) {
        let Some(Open { shard, .. }) = self.open.get_mut(&seed) else { return };
        shard.replica.cx.request_tick(now);
        shard.rest.invalidate();
        self.schedule.push(if shard.rest.is_in_use(now.mono) { Queue::Ready } else { Queue::Routine }, seed);
    }

    /// Makes the replicas tick that `selects` accepts, and watches them for a while.
    pub(super) fn wake(&mut self, host: &Host, now: Now, selects: impl Fn(&OpenShard) -> bool) {
        let mut seeds = Vec::new();
        for Open { shard, .. } in self.open.values_mut().filter(|open| selects(&open.shard)) {
            shard.rest.watch(now.mono);
            seeds.push(shard.key.seed);
        }
        // Each agent has its own order, so that the followers of a failed leader rarely campaign for the same shard.
        seeds.sort_by_cached_key(|seed| host.random(*seed));
        seeds.into_iter().for_each(|seed| self.request_tick(now, seed));
    }

    /// Passes a change of the connections with `node` to every replica, and wakes those that it concerns. Unless
    /// `keeps_pulses`, the peer's declarations end.
    pub(super) fn connection_changed(
        &mut self,
        host: &Host,
        now: Now,
        (node, keeps_pulses): (NodeId, bool),
        mut input: impl FnMut(&mut OpenShard),
    ) {
        for Open { shard, .. } in self.open.values_mut() {
            if shard.depends_on(node) {
                shard.rest.invalidate();
                shard.catch_up(host, &self.pulses, now);
            }
            input(shard);
        }
        if !keeps_pulses {
            self.pulses.reset(now.mono, node);
        }
        self.wake(host, now, |shard| shard.depends_on(node));
    }

    pub(super) fn handle_pulse(&mut self, host: &Host, now: Now, node: NodeId, pulse: Pulse) {
        for seed in self.pulses.changed_by(node, &pulse) {
            // The pulses so far count under the old declaration.
            self.open.entry(seed).and_modify(|open| open.shard.rest.invalidate());
            self.get_mut(host, now, seed).into_iter().for_each(|shard| shard.rest.invalidate());
        }
        if self.pulses.receive(host, now.mono, node, pulse) {
            self.wake(host, now, |shard| shard.depends_on(node));
        }
    }

    /// Passes the disk's space to every replica, and wakes those for which it has become, or ceased to be, too little.
    pub(super) fn handle_space(&mut self, host: &Host, now: Now, space: Space) {
        let mut changed = Vec::new();
        for (seed, Open { shard, .. }) in &mut self.open {
            changed.extend(shard.handle_space(host, now, space).then_some(*seed));
        }
        changed.into_iter().for_each(|seed| self.request_tick(now, seed));
    }

    /// Brings the contacts of every replica up to date, for a report on all.
    pub(super) fn catch_up(&mut self, host: &Host, now: Now) {
        self.open.values_mut().for_each(|open| open.shard.catch_up(host, &self.pulses, now));
    }

    pub(super) fn poll_timeout(&self) -> Option<Mono> {
        if self.schedule.len(Queue::Ready) > 0 || self.has_window_changed {
            return Some(Mono(0));
        }
        let has_waiting = self.schedule.has_waiting();
        let all = [self.schedule.next_timer(), self.pulses.poll_timeout(), has_waiting.then_some(self.next_round)];
        all.into_iter().flatten().min()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Returns whether [`run`](Self::run) has something to do.
    #[inline]
    pub(super) fn is_due(&mut self, host: &Host, main: &Context, now: Mono) -> bool {
        self.pulses.join_main_log(host, main, now);
        self.poll_timeout().is_some_and(|at| at <= now)
    }

    /// Runs the replicas that have had an input or are due. Returns those that must be reset.
    pub(super) fn run(&mut self, host: &Host, main: &mut Context, now: Now) -> Vec<(ShardKey, LogReset)> {
        for node in self.pulses.send(host, main, now) {
            self.wake(host, now, |shard| shard.depends_on(node));
        }
        self.schedule.fire_timers(now.mono);
        let is_overloaded = self.crowd(host).is_overloaded();
        self.windows.values_mut().for_each(|window| window.is_overloaded = is_overloaded);
        let mut resets = Vec::new();
        self.run_queue(host, main, now, (Queue::Ready, RUNS_MAX), &mut resets);
        if now.mono >= self.next_round && self.schedule.has_waiting() {
            self.next_round = now.mono.after(ROUND_INTERVAL);
            self.run_queue(host, main, now, (Queue::Routine, ROUTINE_PER_ROUND), &mut resets);
            self.run_queue(host, main, now, (Queue::UrgentElection, ELECTIONS_PER_ROUND), &mut resets);
            self.run_queue(host, main, now, (Queue::Election, ELECTIONS_PER_ROUND), &mut resets);
            self.run_queue(host, main, now, (Queue::Transfer, TRANSFERS_MAX), &mut resets);
            self.run_queue(host, main, now, (Queue::Compaction, 1), &mut resets);
        }
        self.divide_windows(host, main, now.mono);
        resets
    }

    /// Runs up to `count` replicas from `queue`, and adds those that must be reset to `resets`.
    fn run_queue(
        &mut self,
        host: &Host,
        main: &mut Context,
        now: Now,
        (queue, count): (Queue, usize),
        resets: &mut Vec<(ShardKey, LogReset)>,
    ) {
        let round = ROUND_INTERVAL.min(host.options.raft.heartbeat / 2);
        for _ in 0..count.min(self.schedule.len(queue)) {
            let may_campaign = matches!(queue, Queue::Election | Queue::UrgentElection);
            let may_compact = queue == Queue::Compaction && self.compactions == 0;
            let crowd = self.crowd(host);
            let turn = Turn { may_campaign, may_compact, may_transfer: self.transfers < TRANSFERS_MAX, crowd };
            let is_blocked = may_campaign && self.elections >= ELECTIONS_MAX
                || queue == Queue::Transfer && !turn.may_transfer
                || queue == Queue::Compaction && !may_compact;
            let Some(seed) = (!is_blocked).then(|| self.schedule.pop(queue)).flatten() else { return };
            // The old log must not run again after the decision to replace it.
            let is_reset = resets.iter().any(|(key, _)| key.seed == seed);
            let Some(Open { shard, usage }) = self.open.get_mut(&seed).filter(|_| !is_reset) else { continue };
            shard.replica.limit_entry_bytes(self.budgets.limits());
            shard.replica.set_probe_interval_min(crowd.probe_interval());
            if shard.replica.cx.raft.is_leader() && !mutant!(WindowNotShared) {
                for (node, window) in &self.windows {
                    shard.replica.share_send_window(*node, window.current_share());
                }
            }
            if matches!(queue, Queue::Transfer | Queue::Compaction) {
                shard.replica.cx.request_tick(now);
            }
            let ran = shard.run(host, &mut self.pulses, now, turn);
            self.has_changed |= ran.has_changed;
            if ran.has_changed {
                main.timers.wake(Timer::Tick, self.changes_due.max(now.mono));
            }
            resets.extend(pass_outputs(host, main, &mut self.windows, shard, now).map(|reset| (shard.key, reset)));
            if ran.awaits_election {
                self.schedule.push(if ran.is_wanted { Queue::UrgentElection } else { Queue::Election }, seed);
            }
            if ran.awaits_transfer {
                self.schedule.push(Queue::Transfer, seed);
            }
            if ran.awaits_compaction {
                self.schedule.push(Queue::Compaction, seed);
            }
            self.schedule.set_deadlines(seed, shard.deadlines(host, now.mono, round, ran.awaits_election));
            let used = Usage::of(shard, now.mono);
            let before = std::mem::replace(usage, used);
            self.replace_usage(before, used);
        }
    }

    fn crowd(&self, host: &Host) -> Crowd {
        Crowd {
            busy_replicas: self.busy,
            awake_leaders: self.awake_leaders,
            is_short_of_cpu: !host.own_delay.is_zero(),
        }
    }

    fn replace_usage(&mut self, old: Usage, new: Usage) {
        self.budgets.replace(old.bytes, new.bytes);
        self.elections = self.elections - usize::from(old.is_being_elected) + usize::from(new.is_being_elected);
        self.transfers = self.transfers - usize::from(old.is_transferring) + usize::from(new.is_transferring);
        self.compactions = self.compactions - usize::from(old.is_compacting) + usize::from(new.is_compacting);
        self.busy = self.busy - u32::from(old.is_busy) + u32::from(new.is_busy);
        self.awake_leaders = self.awake_leaders - u32::from(old.is_awake_leader) + u32::from(new.is_awake_leader);
    }

    /// Sends the probes that are due, and gives the busy leaders their shares of the windows that have changed.
    fn divide_windows(&mut self, host: &Host, main: &mut Context, now: Mono) {
        self.has_window_changed = false;
        for (&node, window) in &mut self.windows {
            if let Some(id) = window.next_probe(now, host.own_delay) {
                send(main, node, Class::Peer, ShardsMessage::Probe(id));
            }
            let Some(share) = window.changed_share().filter(|_| !mutant!(WindowNotShared)) else { continue };
            for seed in window.busy() {
                if self.open.get_mut(&seed).is_some_and(|open| open.shard.replica.share_send_window(node, share)) {
                    self.schedule.push(Queue::Ready, seed);
                }
            }
        }
    }

    pub(super) fn probed(&mut self, host: &Host, now: Mono, node: NodeId, id: u64) {
        if let Some(window) = self.windows.get_mut(&node) {
            window.probed(now, id, host.own_delay);
            self.has_window_changed = true;
        }
    }

    /// Forgets the window of `node`. Its next connection may take another path.
    pub(super) fn forget_window(&mut self, node: NodeId) {
        self.windows.remove(&node);
    }

    /// Starts a checkpoint of each replica, so that the next startup has nothing to replay.
    pub(super) fn checkpoint_all(&mut self, host: &Host, main: &mut Context, now: Now) {
        for Open { shard, .. } in self.open.values_mut() {
            shard.replica.handle_signal(host, now, ReplicaSignal::Checkpoint { durable: true });
            pass_outputs(host, main, &mut self.windows, shard, now);
        }
    }
}

/// Moves the outputs of `shard` to the node's queue. Returns the reset that the replica asks for, if any.
fn pass_outputs(
    host: &Host,
    main: &mut Context,
    windows: &mut BTreeMap<NodeId, SharedWindow>,
    shard: &mut OpenShard,
    now: Now,
) -> Option<LogReset> {
    let (seed, mut reset) = (shard.key.seed, None);
    while let Some(output) = shard.next_output() {
        match &output {
            Output::ResetLog(position) => {
                reset = Some(*position);
                continue;
            }
            // The old log must not be written or acknowledged after the decision to replace it.
            Output::Storage(..) | Output::Published(..) | Output::Send { .. } if reset.is_some() => continue,
            Output::Send { node, message: PeerMessage::Log(_, LogMessage::Raft(raft)), .. }
                if host.peers.is_up(*node) =>
            {
                let window = windows.entry(*node).or_default();
                let bytes: u64 = raft.entries.iter().map(|entry| entry.bytes().len() as u64).sum();
                if bytes > 0 {
                    window.sent(now.mono, seed, bytes);
                }
            }
            _ => {}
        }
        main.emit(output);
    }
    reset
}
