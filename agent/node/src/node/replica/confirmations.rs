//! The table of requests that wait for a quorum to confirm the leader (ReadIndex, Raft dissertation §6.4).
//!
//! Raft confirms a ticket only with a heartbeat round that began after it was submitted. The table then holds the ticket
//! until the state that its request needs is applied. The request and its deadline stay with the waiting component.

use super::raft_handle::RaftHandle;
use quorate_raft::{Input, LogIndex, Now, Term, Ticket, mutant};
use std::collections::{BTreeMap, BTreeSet};

/// What waits for a confirmation. Only a read can wait on an agent that does not lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Waiter {
    Read,
    /// The result of an append that writes nothing. It was computed from applied state.
    Append,
    /// The results of key writes that write nothing. They were computed from the entries up to this index.
    KeyWrites(LogIndex),
    /// The command with this id.
    Command(u64),
    Access,
}

/// Whether a quorum has confirmed the leader since a request arrived, for a request that is validated afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Confirmation {
    NotRequested,
    Requested { ticket: u64 },
    Confirmed,
}

impl Confirmation {
    /// Records the outcome of `ticket`, if the request waits for that ticket.
    pub(crate) fn end(&mut self, ticket: u64, is_confirmed: bool) {
        if *self == (Self::Requested { ticket }) {
            *self = if is_confirmed { Self::Confirmed } else { Self::NotRequested };
        }
    }
}

#[derive(Debug)]
struct Row {
    waiter: Waiter,
    /// The term and the commit index at the time of the request.
    began: (Term, LogIndex),
    /// The entry that must be applied, once a quorum has responded.
    awaited: Option<LogIndex>,
}

/// The pending confirmations of one replica.
#[derive(Debug, Default)]
pub(crate) struct Confirmations {
    rows: BTreeMap<u64, Row>,
    /// The tickets to which a quorum has responded, by the entry that they await.
    applying: BTreeSet<(LogIndex, u64)>,
}

impl Confirmations {
    pub(crate) fn start(&mut self, raft: &mut RaftHandle, now: Now, ticket: u64, waiter: Waiter) {
        // On a follower, Raft would confirm another agent's leadership.
        assert!(waiter == Waiter::Read || raft.is_leader(), "only the leader confirms its own results");
        let earlier = self.rows.insert(ticket, Row { waiter, began: (raft.term(), raft.committed()), awaited: None });
        assert!(earlier.is_none(), "a ticket is used once");
        raft.handle(now, Input::Read { ticket: Ticket(ticket) });
    }

    /// Records that a quorum has confirmed `ticket` with the read index `index`.
    pub(super) fn on_read_index(&mut self, ticket: u64, index: LogIndex) {
        let Some(row) = self.rows.get_mut(&ticket) else { return };
        // The index of a read may come from a peer.
        assert!(row.waiter == Waiter::Read || index >= row.began.1, "the round began before the request");
        let awaited = match row.waiter {
            Waiter::Append => LogIndex::ZERO,
            Waiter::KeyWrites(last) => last,
            Waiter::Read if mutant!(ReadBeforeApplied) => LogIndex::ZERO,
            Waiter::Read | Waiter::Command(_) | Waiter::Access => index,
        };
        row.awaited = Some(awaited);
        self.applying.insert((awaited, ticket));
    }

    /// Removes the next ticket whose entry is applied. Returns it with its waiter, and whether it counts as confirmed.
    #[inline]
    pub(super) fn next_applied(&mut self, raft: &RaftHandle, applied: LogIndex) -> Option<(u64, Waiter, bool)> {
        let &(_, ticket) = self.applying.first().filter(|(awaited, _)| *awaited <= applied)?;
        self.applying.pop_first();
        let Row { waiter, began: (term, _), .. } =
            self.rows.remove(&ticket).expect("a ticket that awaits an entry has a row");
        // A later leader may have replaced the entries that a result was computed from.
        Some((ticket, waiter, waiter == Waiter::Read || raft.is_leader() && raft.term() == term))
    }

    /// Removes a ticket that was rejected or has timed out. Returns its waiter, and whether a quorum had responded.
    pub(super) fn remove(&mut self, ticket: u64) -> Option<(Waiter, bool)> {
        let row = self.rows.remove(&ticket)?;
        Some((row.waiter, row.awaited.is_some_and(|awaited| self.applying.remove(&(awaited, ticket)))))
    }
}
