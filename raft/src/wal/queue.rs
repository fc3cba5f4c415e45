//! The queue of a node's pending log writes.
//!
//! Writes become durable in order, with one exception. While the first write waits for disk space, the latest queued
//! term and vote are written ahead of it. That is possible because the term and vote need no new space. It is necessary
//! because a vote must not wait until an operator frees space. After a crash, the disk then looks as if the node voted
//! and never received the queued entries; see [`Input::HardStatePersisted`](crate::Input::HardStatePersisted).

use std::collections::VecDeque;

use super::batch::Batch;
use super::error::Error;
use super::writer::Writer;
use crate::{HardState, PersistTicket};

/// A queue of batches that have not been written yet.
#[derive(Debug, Default)]
pub struct Queue {
    writes: VecDeque<Write>,
    next_begins_segment: bool,
}

#[derive(Debug)]
struct Write {
    ticket: PersistTicket,
    batch: Batch,
    begins_segment: bool,
}

impl Queue {
    /// Adds a batch to the back of the queue.
    pub fn push(&mut self, ticket: PersistTicket, batch: Batch) {
        self.writes.push_back(Write { ticket, batch, begins_segment: std::mem::take(&mut self.next_begins_segment) });
    }

    /// Makes the batch that is pushed next start a segment, so that a trim can delete all entries before it. The batch
    /// goes into the active segment if that is small, or if there is no space for another.
    #[doc(hidden)]
    pub fn begin_segment(&mut self) {
        self.next_begins_segment = true;
    }

    /// Returns the next batch to be written.
    #[must_use]
    pub fn front(&self) -> Option<&Batch> {
        self.writes.front().map(|write| &write.batch)
    }

    /// Returns whether the queue is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Writes the first batch, or returns `None` if the queue is empty. Its entries are durable after the next
    /// [`Writer::sync`].
    ///
    /// # Errors
    /// The errors of [`Writer::write`]. The batch then stays at the front of the queue.
    pub fn write_next(&mut self, writer: &mut Writer) -> Option<Result<(PersistTicket, Batch), Error>> {
        let Write { batch, begins_segment, .. } = self.writes.front()?;
        // A truncation starts a segment in any case.
        let needs_segment = *begins_segment && batch.truncate_from.is_none();
        let begun = if needs_segment { writer.begin_segment_if_worthwhile() } else { Ok(()) };
        if let Err(error) = begun.and_then(|()| writer.write(batch)) {
            return Some(Err(error));
        }
        self.writes.pop_front().map(|write| Ok((write.ticket, write.batch)))
    }

    /// Persists the latest queued term and vote ahead of a write that is waiting for disk space. Returns them with the
    /// ticket of the write that set them, or `None` if no queued batch sets a term and vote.
    ///
    /// # Errors
    /// The errors of [`Writer::write`]. The writer is then unusable.
    pub fn overtake(&mut self, writer: &mut Writer) -> Result<Option<(PersistTicket, HardState)>, Error> {
        let newest = self.writes.iter().rev().find_map(|write| Some((write.ticket, write.batch.hard_state?)));
        if let Some((_, hard_state)) = newest {
            writer.write(&Batch { hard_state: Some(hard_state), ..Batch::default() })?;
            // Clear the queued hard states, so that a batch cannot later write an older term.
            for write in &mut self.writes {
                write.batch.hard_state = None;
            }
        }
        Ok(newest)
    }
}
