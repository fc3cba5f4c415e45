//! Tracks how much of this node's log and hard state is durable.
//!
//! The caller reports a completed write by its ticket, not by a log index. For each pending write, this module records
//! how many of its entries are still in the log. A write may complete after its entries were truncated and replaced,
//! and it then does not mark the replacements as durable. Reporting completions by (index, term) would have an ABA
//! problem in this case.

use alloc::collections::VecDeque;

use crate::{HardState, LogIndex, PersistTicket, mutant};

#[derive(Clone, Debug)]
struct PendingWrite {
    ticket: PersistTicket,
    hard_state: Option<HardState>,
    /// The last log index that is durable once this write completes. Lowered by later truncations.
    last: LogIndex,
}

#[derive(Clone, Debug)]
pub(crate) struct DurableFrontier {
    writes: VecDeque<PendingWrite>,
    newest: PersistTicket,
    completed: PersistTicket,
    last: LogIndex,
    hard_state: HardState,
}

impl DurableFrontier {
    pub(crate) fn new(last: LogIndex, hard_state: HardState) -> Self {
        Self { writes: VecDeque::new(), newest: PersistTicket::ZERO, completed: PersistTicket::ZERO, last, hard_state }
    }

    /// Returns the last durable index, excluding truncated entries.
    pub(crate) fn last(&self) -> LogIndex {
        self.last
    }

    pub(crate) fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// Returns the newest write whose hard state is not yet durable.
    pub(crate) fn hard_state_pending(&self) -> Option<PersistTicket> {
        self.writes.iter().rev().find(|write| write.hard_state.is_some()).map(|write| write.ticket)
    }

    /// Registers a new write, after which the log ends at `last`, and returns its ticket.
    pub(crate) fn issue(&mut self, hard_state: Option<HardState>, last: LogIndex) -> PersistTicket {
        self.newest = self.newest.next();
        self.writes.push_back(PendingWrite { ticket: self.newest, hard_state, last });
        if mutant!(AckBeforeFsync) {
            self.last = last;
        }
        self.newest
    }

    /// Extends the newest write to end at `last`. The core's caller must not have received that write from
    /// `poll_output` yet.
    pub(crate) fn extend(&mut self, last: LogIndex) {
        if let Some(write) = self.writes.back_mut() {
            write.last = last;
        }
    }

    /// Replaces the hard state of the newest write, which the core's caller must not have received yet.
    pub(crate) fn replace_hard_state(&mut self, hard_state: HardState) {
        if let Some(write) = self.writes.back_mut() {
            write.hard_state = Some(hard_state);
        }
    }

    /// Records a log truncation: entries at index `from` and later no longer count as durable, not even when a pending
    /// write that contains them completes.
    pub(crate) fn truncate(&mut self, from: LogIndex) {
        let keep = from.prev();
        self.last = self.last.min(keep);
        if mutant!(StaleCompletion) {
            return;
        }
        for write in &mut self.writes {
            write.last = write.last.min(keep);
        }
    }

    /// Marks the hard state of all writes up to `ticket` as durable, but not their entries. Returns false if `ticket`
    /// was never issued.
    ///
    /// The hard state may safely become durable before the entries. After a crash, the disk looks as if the node had
    /// voted and never received those entries.
    #[must_use]
    pub(crate) fn complete_hard_state(&mut self, ticket: PersistTicket) -> bool {
        if ticket > self.newest {
            return false;
        }
        for write in self.writes.iter_mut().take_while(|write| write.ticket <= ticket) {
            self.hard_state = write.hard_state.take().unwrap_or(self.hard_state);
        }
        true
    }

    /// Marks all writes up to `ticket` as durable. Returns false if `ticket` was never issued or has already completed.
    #[must_use]
    pub(crate) fn complete(&mut self, ticket: PersistTicket) -> bool {
        if ticket <= self.completed || ticket > self.newest {
            return false;
        }
        self.completed = ticket;
        while let Some(write) = self.writes.pop_front() {
            if write.ticket > ticket {
                self.writes.push_front(write);
                break;
            }
            self.last = write.last;
            self.hard_state = write.hard_state.unwrap_or(self.hard_state);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;
    use proptest::prelude::*;

    /// A write completes after the log was truncated and new entries were appended. Only the write's entries that
    /// survived the truncation become durable (scenarios R13, R14).
    #[test]
    fn stale_write_completion_does_not_cover_replacement_entries() {
        let mut frontier = DurableFrontier::new(LogIndex(0), HardState::default());
        let nine = frontier.issue(None, LogIndex(9));
        frontier.truncate(LogIndex(6));
        let again = frontier.issue(None, LogIndex(9));
        assert!(frontier.complete(nine));
        assert_eq!(frontier.last(), LogIndex(5));
        assert!(frontier.complete(again));
        assert_eq!(frontier.last(), LogIndex(9));
        assert!(!frontier.complete(again));
        assert!(!frontier.complete(again.next()));
    }

    /// A vote can become durable while earlier entries wait for disk space. That does not advance the durable index.
    #[test]
    fn hard_state_can_become_durable_before_earlier_entries() {
        let mut frontier = DurableFrontier::new(LogIndex(3), HardState::default());
        let hard_state = |term| HardState { term: crate::Term(term), vote: None };
        let entries = frontier.issue(None, LogIndex(5));
        let first = frontier.issue(Some(hard_state(2)), LogIndex(5));
        let both = frontier.issue(Some(hard_state(3)), LogIndex(6));
        assert!(frontier.complete_hard_state(first));
        assert_eq!((frontier.hard_state(), frontier.last()), (hard_state(2), LogIndex(3)));
        assert_eq!(frontier.hard_state_pending(), Some(both));
        assert!(frontier.complete_hard_state(both));
        assert_eq!((frontier.hard_state_pending(), frontier.last()), (None, LogIndex(3)));
        assert!(frontier.complete(entries));
        assert_eq!((frontier.hard_state(), frontier.last()), (hard_state(3), LogIndex(5)));
        assert!(frontier.complete(both) && frontier.last() == LogIndex(6));
        assert!(!frontier.complete_hard_state(both.next()));
    }

    proptest! {
        /// Compares the tracked durable index with a model of the disk: every entry reported as durable must be on that
        /// disk.
        #[test]
        fn durable_index_never_exceeds_disk_contents(steps in proptest::collection::vec((0u8..3, 1u64..6), 1..80)) {
            let mut frontier = DurableFrontier::new(LogIndex(0), HardState::default());
            let (mut log, mut disk): (Vec<u32>, Vec<u32>) = (Vec::new(), Vec::new());
            let mut queue: VecDeque<(PersistTicket, Vec<u32>)> = VecDeque::new();
            for (id, (step, n)) in (0u32..).zip(steps) {
                match step {
                    0 => {
                        log.extend(core::iter::repeat_n(id, n as usize));
                        queue.push_back((frontier.issue(None, LogIndex(log.len() as u64)), log.clone()));
                    }
                    1 if log.len() as u64 >= n => {
                        frontier.truncate(LogIndex(n));
                        log.truncate(n as usize - 1);
                        log.push(id);
                        queue.push_back((frontier.issue(None, LogIndex(log.len() as u64)), log.clone()));
                    }
                    _ => {
                        let mut newest = None;
                        for _ in 0..n {
                            newest = queue.pop_front().or(newest);
                        }
                        if let Some((ticket, image)) = newest {
                            disk = image;
                            prop_assert!(frontier.complete(ticket));
                        }
                    }
                }
                let claimed = frontier.last().0 as usize;
                prop_assert!(claimed <= disk.len() && disk[..claimed] == log[..claimed]);
            }
        }
    }
}
