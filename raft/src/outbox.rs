//! The queue of outputs. It holds back each message until the write that the message depends on is durable (§3.8,
//! §10.2.1).
//!
//! The code that enqueues a message specifies which write the message must wait for.

use alloc::collections::VecDeque;

use crate::message::Body;
use crate::{EntryShape, HardState, LogIndex, Message, NodeId, Output, Persist, PersistTicket, Term};

#[derive(Clone, Debug, Default)]
pub(crate) struct Outbox {
    queue: VecDeque<Output>,
    /// Number of outputs polled so far, which is also the sequence number of the front of the queue.
    polled: u64,
    /// Sequence number of the newest `Persist` output that was queued.
    newest_write: Option<u64>,
    /// The newest write that the caller has polled. The caller must not report a later write as durable.
    last_polled_write: PersistTicket,
    held: VecDeque<HeldMessage>,
}

#[derive(Clone, Debug)]
struct HeldMessage {
    until: PersistTicket,
    needs: WriteDependency,
    to: NodeId,
    message: Message,
}

/// The part of a write that must be durable before a held message is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteDependency {
    /// Only the term and vote.
    HardState,
    /// The entire write and all earlier ones, because the message describes the whole log.
    Everything,
}

impl Outbox {
    pub(crate) fn push(&mut self, output: Output) {
        if matches!(output, Output::Persist(_)) {
            self.newest_write = Some(self.polled + self.queue.len() as u64);
        }
        self.queue.push_back(output);
    }

    pub(crate) fn poll(&mut self) -> Option<Output> {
        let output = self.queue.pop_front()?;
        self.polled += 1;
        if let Output::Persist(persist) = &output {
            self.last_polled_write = persist.ticket;
        }
        Some(output)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Returns the newest write that the caller has polled.
    pub(crate) fn last_polled_write(&self) -> PersistTicket {
        self.last_polled_write
    }

    /// Adds `entry` to the newest queued write, and returns whether that was possible. It is possible only if the
    /// caller has not polled that write yet, and the write ends just before `entry`. Entries stay in proposal order, so
    /// they still line up with the caller's payloads.
    #[must_use]
    pub(crate) fn try_extend_newest_write(&mut self, entry: &EntryShape) -> bool {
        let Some(Persist { append, .. }) = self.newest_queued_write() else { return false };
        if append.last().is_none_or(|last| last.position.index.next() != entry.position.index) {
            return false;
        }
        append.push(entry.clone());
        true
    }

    /// Adds the vote of `voted` to the newest queued write, and returns the ticket of that write. This is possible only
    /// if the caller has not polled the write yet, and the write stores the same term.
    #[must_use]
    pub(crate) fn try_add_vote_to_newest_write(&mut self, voted: HardState) -> Option<PersistTicket> {
        let write = self.newest_queued_write()?;
        *write.hard_state.as_mut().filter(|queued| queued.term == voted.term)? = voted;
        Some(write.ticket)
    }

    fn newest_queued_write(&mut self) -> Option<&mut Persist> {
        let at = usize::try_from(self.newest_write?.checked_sub(self.polled)?).ok()?;
        let Output::Persist(write) = self.queue.get_mut(at)? else { return None };
        Some(write)
    }

    /// Holds a message back until the required part of the write `until` is durable.
    pub(crate) fn hold(&mut self, until: PersistTicket, needs: WriteDependency, to: NodeId, message: Message) {
        self.held.push_back(HeldMessage { until, needs, to, message });
    }

    /// Drops the vote requests that are still waiting for a write. They are obsolete once this node is no longer a
    /// candidate.
    pub(crate) fn retract_vote_requests(&mut self) {
        self.held.retain(|held| !matches!(held.message.body, Body::Vote { .. }));
    }

    /// Releases the messages that waited for writes up to `ticket`. Messages from an earlier term are dropped.
    pub(crate) fn release(&mut self, ticket: PersistTicket, term: Term) {
        while self.held.front().is_some_and(|held| held.until <= ticket) {
            if let Some(HeldMessage { to, message, .. }) = self.held.pop_front()
                && message.term == term
            {
                self.push(Output::Send { to, message });
            }
        }
    }

    /// Releases the messages that waited only for the term and vote of writes up to `ticket`.
    pub(crate) fn release_hard_state(&mut self, ticket: PersistTicket, term: Term) {
        for held in core::mem::take(&mut self.held) {
            if held.until > ticket || held.needs != WriteDependency::HardState {
                self.held.push_back(held);
            } else if held.message.term == term {
                self.push(Output::Send { to: held.to, message: held.message });
            }
        }
    }

    /// Drops all held and queued messages to peers. Writes and request outcomes stay queued.
    pub(crate) fn drop_messages(&mut self) {
        self.held.clear();
        self.queue.retain(|output| !matches!(output, Output::Send { .. }));
        self.newest_write = None;
    }
}

/// Returns the metadata for an entry that the core creates itself.
pub(crate) fn internal_entry(index: LogIndex, term: Term, kind: crate::EntryKind) -> EntryShape {
    EntryShape { position: crate::Position { index, term }, kind, bytes: 0 }
}
