//! Tracks log writes that are not durable yet.

use crate::node::replica::latency::Latency;
use quorate_raft::{Mono, PersistTicket};
use std::collections::VecDeque;

/// The pending log writes and their latency.
#[derive(Debug, Default)]
pub(crate) struct Writes {
    /// The time from submitting a write with entries until it is durable.
    pub(crate) latency: Latency,
    in_flight: VecDeque<(PersistTicket, Mono)>,
    /// The last pending write that truncates the log. Until it is durable, disk reads may return entries that are no
    /// longer in the log.
    truncating: Option<PersistTicket>,
}

impl Writes {
    pub(crate) fn begin(&mut self, now: Mono, ticket: PersistTicket, has_entries: bool, truncates: bool) {
        if has_entries {
            self.in_flight.push_back((ticket, now));
        }
        if truncates {
            self.truncating = Some(ticket);
        }
    }

    /// Marks all writes up to and including `ticket` as durable.
    pub(crate) fn durable(&mut self, now: Mono, ticket: PersistTicket) {
        while let Some((write, since)) = self.in_flight.front().copied()
            && write <= ticket
        {
            self.in_flight.pop_front();
            self.latency.add(now.since(since));
        }
        self.truncating = self.truncating.filter(|last| *last > ticket);
    }

    pub(crate) fn is_truncating(&self) -> bool {
        self.truncating.is_some()
    }
}
