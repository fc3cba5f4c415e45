//! Decides which replica runs next. No operation passes over all replicas.
//!
//! A replica with an input or an urgent deadline runs at once. The ticks of idle replicas wait for their turn, so that an
//! event which concerns a thousand of them delays neither the main log nor the shards that are in use.

use quorate_raft::Mono;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

pub(super) const NEVER: Mono = Mono(u64::MAX);

/// When a replica must run next.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deadlines {
    pub(super) urgent: Mono,
    /// A tick that can wait for its turn.
    pub(super) routine: Mono,
}

/// The queues in which a replica can wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Queue {
    Ready,
    Routine,
    /// Its election timer has expired, but too many elections are in progress.
    Election,
    /// Likewise, for a replica that is in use.
    UrgentElection,
    /// It wants to transfer its leadership, but too many transfers are in progress.
    Transfer,
    /// It wants to compact, but this agent leads another round.
    Compaction,
}

/// The number of queues.
const QUEUES: usize = 6;

#[derive(Debug)]
struct Entry {
    deadlines: Deadlines,
    /// Its time in `timers`, which is not after the deadlines.
    timer: Mono,
    /// Whether it is in each queue.
    is_queued: [bool; QUEUES],
}

/// The deadlines and queues of the replicas, which are named by their seeds.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    entries: BTreeMap<u64, Entry>,
    timers: BTreeSet<(Mono, u64)>,
    queues: [VecDeque<u64>; QUEUES],
}

impl Schedule {
    /// Adds a replica that is ready.
    pub(super) fn insert(&mut self, seed: u64) {
        self.remove(seed);
        let deadlines = Deadlines { urgent: NEVER, routine: NEVER };
        self.entries.insert(seed, Entry { deadlines, timer: NEVER, is_queued: [false; QUEUES] });
        self.push(Queue::Ready, seed);
    }

    pub(super) fn remove(&mut self, seed: u64) {
        let Some(entry) = self.entries.remove(&seed) else { return };
        self.timers.remove(&(entry.timer, seed));
        let queues = self.queues.iter_mut().zip(entry.is_queued).filter(|(_, is_queued)| *is_queued);
        queues.for_each(|(queue, _)| queue.retain(|queued| *queued != seed));
    }

    /// Adds a replica to `queue`, unless it is there already.
    pub(super) fn push(&mut self, queue: Queue, seed: u64) {
        let Some(entry) = self.entries.get_mut(&seed) else { return };
        if !std::mem::replace(&mut entry.is_queued[queue as usize], true) {
            self.queues[queue as usize].push_back(seed);
        }
    }

    pub(super) fn pop(&mut self, queue: Queue) -> Option<u64> {
        let seed = self.queues[queue as usize].pop_front()?;
        self.entries.entry(seed).and_modify(|entry| entry.is_queued[queue as usize] = false);
        Some(seed)
    }

    pub(super) fn len(&self, queue: Queue) -> usize {
        self.queues[queue as usize].len()
    }

    /// Returns whether a replica waits for its turn.
    pub(super) fn has_waiting(&self) -> bool {
        self.queues[Queue::Routine as usize..].iter().any(|queue| !queue.is_empty())
    }

    pub(super) fn next_timer(&self) -> Option<Mono> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Sets the deadlines of a replica. A busy one postpones them with every input, so its timer only moves forward in
    /// time when it fires.
    pub(super) fn set_deadlines(&mut self, seed: u64, deadlines: Deadlines) {
        let Some(entry) = self.entries.get_mut(&seed) else { return };
        entry.deadlines = deadlines;
        let at = deadlines.urgent.min(deadlines.routine);
        if at < entry.timer {
            self.timers.remove(&(std::mem::replace(&mut entry.timer, at), seed));
            self.timers.insert((at, seed));
        }
    }

    /// Queues the replicas whose deadlines have passed.
    pub(super) fn fire_timers(&mut self, now: Mono) {
        while let Some(&(_, seed)) = self.timers.first().filter(|(at, _)| *at <= now) {
            self.timers.pop_first();
            let entry = self.entries.get_mut(&seed).expect("a replica's timer is removed with it");
            entry.timer = NEVER;
            let deadlines = entry.deadlines;
            if deadlines.urgent <= now {
                self.push(Queue::Ready, seed);
            } else if deadlines.routine <= now {
                self.push(Queue::Routine, seed);
                self.set_deadlines(seed, Deadlines { routine: NEVER, ..deadlines });
            } else {
                self.set_deadlines(seed, deadlines);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schedule_with(deadlines: Deadlines) -> Schedule {
        let mut schedule = Schedule::default();
        schedule.insert(7);
        assert_eq!(schedule.pop(Queue::Ready), Some(7));
        schedule.set_deadlines(7, deadlines);
        schedule
    }

    #[test]
    fn urgent_deadline_fires_while_the_replica_waits_for_its_turn() {
        let mut schedule = schedule_with(Deadlines { urgent: Mono(20), routine: Mono(10) });
        schedule.fire_timers(Mono(10));
        assert_eq!((schedule.len(Queue::Routine), schedule.len(Queue::Ready)), (1, 0));
        schedule.fire_timers(Mono(20));
        assert_eq!((schedule.pop(Queue::Ready), schedule.next_timer()), (Some(7), None));
        schedule.remove(7);
        assert_eq!(schedule.pop(Queue::Routine), None);
    }

    #[test]
    fn postponed_deadline_does_not_fire_early() {
        let mut schedule = schedule_with(Deadlines { urgent: Mono(10), routine: NEVER });
        schedule.set_deadlines(7, Deadlines { urgent: Mono(30), routine: NEVER });
        schedule.fire_timers(Mono(29));
        assert_eq!((schedule.pop(Queue::Ready), schedule.next_timer()), (None, Some(Mono(30))));
    }
}
