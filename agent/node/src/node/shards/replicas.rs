//! Schedules the open replicas of shards, and passes their outputs on.
//!
//! A replica runs only if it has had an input or is due. Heartbeats and ticks are due in shared rounds, so that many idle
//! shards cause few wake-ups and share packets.

use super::distribution::send;
use super::open_shard::{Closing, OpenShard};
use super::window::SharedWindow;
use crate::node::context::{Context, Signal};
use crate::node::host::Host;
use crate::node::io::{Class, LogReset, Output};
use crate::node::message::PeerMessage;
use crate::node::shard_io::ShardKey;
use crate::node::shard_message::ShardsMessage;
use quorate_raft::{Mono, Now, mutant};
use std::collections::BTreeMap;
use std::time::Duration;

/// The shortest time between two rounds.
const ROUND_INTERVAL: Duration = Duration::from_millis(25);

/// The open replicas, and the send windows that they share.
#[derive(Debug, Default)]
pub(super) struct Replicas {
    open: BTreeMap<u64, Scheduled>,
    /// The windows of the connected peers that a shard has sent Raft messages to.
    windows: BTreeMap<u64, SharedWindow>,
    has_input: bool,
    last_round: Mono,
    /// When the next round is due, and when any replica is due.
    next_round: Mono,
    next_due: Option<Mono>,
}

#[derive(Debug)]
struct Scheduled {
    shard: Box<OpenShard>,
    deadlines: super::open_shard::Deadlines,
}

impl Replicas {
    pub(super) fn insert(&mut self, shard: OpenShard, now: Mono) {
        self.has_input = true;
        self.open.insert(shard.key.seed, Scheduled { deadlines: shard.deadlines(now), shard: Box::new(shard) });
    }

    /// Closes a replica if it is open, and answers its pending requests.
    pub(super) fn close(&mut self, main: &mut Context, seed: u64, why: Closing) {
        if let Some(Scheduled { shard, .. }) = self.open.remove(&seed) {
            shard.close(why).for_each(|output| main.emit(output));
            self.has_input = true;
        }
    }

    pub(super) fn get(&self, seed: u64) -> Option<&OpenShard> {
        self.open.get(&seed).map(|scheduled| &*scheduled.shard)
    }

    /// Returns a replica in order to give it an input.
    pub(super) fn get_mut(&mut self, seed: u64) -> Option<&mut OpenShard> {
        let shard = &mut *self.open.get_mut(&seed)?.shard;
        (self.has_input, shard.has_input) = (true, true);
        Some(shard)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &OpenShard> {
        self.open.values().map(|scheduled| &*scheduled.shard)
    }

    /// Gives an input to every replica.
    pub(super) fn for_each(&mut self, mut input: impl FnMut(&mut OpenShard)) {
        for Scheduled { shard, .. } in self.open.values_mut() {
            (self.has_input, shard.has_input) = (true, true);
            input(shard);
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Mono> {
        if self.has_input { Some(Mono(0)) } else { self.next_due }
    }

    #[inline]
    pub(super) fn is_due(&self, now: Mono) -> bool {
        self.poll_timeout().is_some_and(|at| at <= now)
    }

    /// Runs the replicas that have had an input or are due. Returns those that must be reset.
    pub(super) fn run(&mut self, host: &Host, main: &mut Context, now: Now) -> Vec<(ShardKey, LogReset)> {
        self.has_input = false;
        let is_round = now.mono >= self.next_round;
        if is_round {
            self.last_round = now.mono;
        }
        let mut resets = Vec::new();
        for Scheduled { shard, deadlines } in self.open.values_mut() {
            if shard.has_input || deadlines.exact <= now.mono || is_round && deadlines.shared <= now.mono {
                if shard.run(host, now) {
                    main.request_tick(now);
                    self.windows.values_mut().for_each(SharedWindow::repeat_share);
                }
                resets.extend(pass_outputs(host, main, &mut self.windows, shard, now).map(|reset| (shard.key, reset)));
                *deadlines = shard.deadlines(now.mono);
            }
        }
        self.divide_windows(main, now.mono);
        let interval = ROUND_INTERVAL.min(host.options.raft.heartbeat / 2);
        let all = self.open.values().map(|scheduled| scheduled.deadlines);
        let shared = all.clone().map(|deadlines| deadlines.shared).min();
        self.next_round = shared.unwrap_or_default().max(self.last_round.after(interval));
        self.next_due = all.map(|deadlines| deadlines.exact).min().map(|exact| exact.min(self.next_round));
        resets
    }

    /// Sends the probes that are due, and gives each leader its share of the windows that have changed.
    fn divide_windows(&mut self, main: &mut Context, now: Mono) {
        for (&node, window) in &mut self.windows {
            if let Some(id) = window.next_probe(now) {
                send(main, node, Class::Peer, ShardsMessage::Probe(id));
            }
            let Some(share) = window.changed_share().filter(|_| !mutant!(WindowNotShared)) else { continue };
            for (seed, Scheduled { shard, .. }) in &mut self.open {
                if shard.replica.share_send_window(node, share) && window.is_busy(*seed) {
                    (self.has_input, shard.has_input) = (true, true);
                }
            }
        }
    }

    pub(super) fn probed(&mut self, now: Mono, node: u64, id: u64) {
        if let Some(window) = self.windows.get_mut(&node) {
            window.probed(now, id);
            self.has_input = true;
        }
    }

    /// Forgets the window of `node`. Its next connection may take another path.
    pub(super) fn peer_down(&mut self, node: u64) {
        self.windows.remove(&node);
    }

    /// Starts a checkpoint of each replica, so that the next startup has nothing to replay.
    pub(super) fn checkpoint_all(&mut self, host: &Host, main: &mut Context, now: Now) {
        for Scheduled { shard, .. } in self.open.values_mut() {
            shard.replica.handle_signal(host, now, Signal::Checkpoint { durable: true });
            pass_outputs(host, main, &mut self.windows, shard, now);
        }
    }
}

/// Moves the outputs of `shard` to the node's queue. Returns the reset that the replica asks for, if any.
fn pass_outputs(
    host: &Host,
    main: &mut Context,
    windows: &mut BTreeMap<u64, SharedWindow>,
    shard: &mut OpenShard,
    now: Now,
) -> Option<LogReset> {
    let (seed, mut reset) = (shard.key.seed, None);
    while let Some(output) = shard.next_output() {
        match output {
            Output::BeginAnew(position) => reset = Some(position),
            Output::Answer { .. } | Output::Note { .. } | Output::CutOff { .. } | Output::Free(_) => main.emit(output),
            // The old log must not be written or acknowledged after the decision to replace it.
            _ if reset.is_some() => {}
            Output::Send { node, class, message } => {
                if let PeerMessage::Raft(raft) = &message
                    && host.peers.is_up(node)
                {
                    let (window, entries) = (windows.entry(node).or_default(), raft.entries.iter());
                    let bytes: u64 = entries.map(|entry| entry.bytes().len() as u64).sum();
                    if bytes > 0 {
                        window.sent(now.mono, seed, bytes);
                    }
                }
                main.send(node, class, PeerMessage::Shard { seed, message: Box::new(message) });
            }
            output => main.emit(Output::Shard { seed, output: Box::new(output) }),
        }
    }
    reset
}
