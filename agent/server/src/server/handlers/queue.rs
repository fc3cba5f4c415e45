//! Schedules handler invocations.
//!
//! Each command has at most one invocation running. Commands are identified by their text, so this limit also applies
//! across a configuration reload.
//!
//! Invocations marked *serial* run one after another across all commands. A command's invocations stay in order, with
//! one exception: its non-serial invocations overtake a serial one that is waiting for another command.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Permission to run one invocation. Pass it to [`Queue::finish`] afterwards.
#[derive(Debug)]
pub(super) struct Ticket {
    command: String,
    number: u64,
}

#[derive(Debug)]
struct CommandQueue<T> {
    is_running: bool,
    serial: VecDeque<(u64, T)>,
    others: VecDeque<(u64, T)>,
}

impl<T> CommandQueue<T> {
    /// Removes the oldest invocation that may start. `next_serial` is the sequence number of the oldest serial
    /// invocation in the queue.
    fn pop(&mut self, next_serial: Option<u64>) -> Option<(u64, T)> {
        if self.is_running {
            return None;
        }
        let is_next = |(number, _): &(u64, T)| {
            Some(*number) == next_serial && self.others.front().is_none_or(|(other, _)| other > number)
        };
        let run =
            if self.serial.front().is_some_and(is_next) { self.serial.pop_front() } else { self.others.pop_front() };
        self.is_running = run.is_some();
        run
    }

    fn len(&self) -> usize {
        self.serial.len() + self.others.len()
    }
}

#[derive(Debug)]
pub(super) struct Queue<T> {
    lanes: BTreeMap<String, CommandQueue<T>>,
    /// The sequence numbers of the serial invocations that are queued or running.
    serial: BTreeSet<u64>,
    next_number: u64,
}

impl<T> Queue<T> {
    pub(super) fn new() -> Self {
        Self { lanes: BTreeMap::new(), serial: BTreeSet::new(), next_number: 0 }
    }

    pub(super) fn push(&mut self, command: &str, is_serial: bool, run: T) {
        let new = || CommandQueue { is_running: false, serial: VecDeque::new(), others: VecDeque::new() };
        let lane = self.lanes.entry(command.to_owned()).or_insert_with(new);
        let runs = if is_serial { &mut lane.serial } else { &mut lane.others };
        runs.push_back((self.next_number, run));
        self.serial.extend(is_serial.then_some(self.next_number));
        self.next_number += 1;
    }

    /// Removes and returns an invocation that may start now.
    pub(super) fn pop(&mut self) -> Option<(Ticket, T)> {
        let next_serial = self.serial.first().copied();
        self.lanes.iter_mut().find_map(|(command, lane)| {
            lane.pop(next_serial).map(|(number, run)| (Ticket { command: command.clone(), number }, run))
        })
    }

    pub(super) fn finish(&mut self, ticket: &Ticket) {
        self.serial.remove(&ticket.number);
        match self.lanes.get_mut(&ticket.command) {
            Some(lane) if lane.len() > 0 => lane.is_running = false,
            _ => drop(self.lanes.remove(&ticket.command)),
        }
    }

    /// Returns the number of queued invocations of `command`.
    pub(super) fn len_of(&self, command: &str) -> usize {
        self.lanes.get(command).map_or(0, CommandQueue::len)
    }

    pub(super) fn waiting(&self) -> impl Iterator<Item = &T> {
        self.lanes.values().flat_map(|lane| lane.serial.iter().chain(&lane.others)).map(|(_, run)| run)
    }

    /// Returns whether nothing is waiting or running.
    pub(super) fn is_idle(&self) -> bool {
        self.lanes.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serial_invocations_stay_ordered_and_non_serial_ones_overtake_them() {
        let mut queue = Queue::new();
        for (command, is_serial, run) in
            [("drop", true, 1), ("add", true, 2), ("add", false, 3), ("drop", false, 4), ("drop", true, 5)]
        {
            queue.push(command, is_serial, run);
        }
        let mut rounds = Vec::new();
        while !queue.is_idle() {
            let (tickets, runs): (Vec<_>, Vec<_>) = std::iter::from_fn(|| queue.pop()).unzip();
            tickets.iter().for_each(|ticket| queue.finish(ticket));
            rounds.push(runs);
        }
        assert_eq!(rounds, [vec![3, 1], vec![2, 4], vec![5]]);
    }
}
