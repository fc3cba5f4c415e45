//! The queue of a node's pending log writes.
//!
//! Writes become durable in order, with one exception. While the first write waits for disk space, the latest queued
//! term and vote are written ahead of it. That is possible because the term and vote need no new space. It is necessary
//! because a vote must not wait until an operator frees space. After a crash, the disk then looks as if the node voted
//! and never received the queued entries; see [`Input::HardStatePersisted`](crate::Input::HardStatePersisted).

use std::collections::VecDeque;

use super::batch::Batch;
use super::entry::{Entry, EntryKind};
use super::error::Error;
use super::writer::Writer;
use crate::{HardState, PersistTicket};

/// A queue of batches that have not been written yet.
#[derive(Debug, Default)]
pub struct Queue {
    writes: VecDeque<Write>,
    /// The request for the batch that is pushed next.
    next_begins_segment: BeginsSegment,
    /// Whether a configuration entry could not start a segment, because the disk was full.
    has_missed_segment: bool,
}

/// Where a write starts new segments, if the disk has space for them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum BeginsSegment {
    #[default]
    Nowhere,
    /// Before its first entry, unless the active segment is small.
    AtStart,
    /// Before each configuration entry that follows data in its segment.
    AtConfigurations { entries_written: usize },
}

#[derive(Debug)]
struct Write {
    ticket: PersistTicket,
    batch: Batch,
    begins_segment: BeginsSegment,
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
        self.next_begins_segment = BeginsSegment::AtStart;
    }

    /// Makes each configuration entry in the batch that is pushed next start a segment, so that a trim to that entry
    /// erases all data before it. If the disk has no space for another segment, the entry is written anyway, because it
    /// may be the trim that frees space: see [`take_missed_segment`](Self::take_missed_segment).
    #[doc(hidden)]
    pub fn begin_segments_at_configurations(&mut self) {
        self.next_begins_segment = BeginsSegment::AtConfigurations { entries_written: 0 };
    }

    /// Returns whether a configuration entry had to share a segment with earlier data since the last call.
    #[doc(hidden)]
    pub fn take_missed_segment(&mut self) -> bool {
        std::mem::take(&mut self.has_missed_segment)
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
        let Write { batch, begins_segment, .. } = self.writes.front_mut()?;
        let written = match begins_segment {
            // A truncation starts a segment in any case.
            BeginsSegment::AtStart if batch.truncate_from.is_none() => {
                writer.begin_segment_if_worthwhile().and_then(|()| writer.write(batch))
            }
            BeginsSegment::AtConfigurations { entries_written } if !batch.append.is_empty() => {
                write_in_segments(writer, batch, entries_written, &mut self.has_missed_segment)
            }
            BeginsSegment::AtStart | BeginsSegment::AtConfigurations { .. } | BeginsSegment::Nowhere => {
                writer.write(batch)
            }
        };
        if let Err(error) = written {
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

/// Writes `batch` in parts that begin at its configuration entries, and starts a segment before each part that follows
/// data. `written` counts the entries of the parts that are complete, so that a retry continues after them. Sets
/// `has_missed` if the disk has no space for a segment.
fn write_in_segments(
    writer: &mut Writer,
    batch: &Batch,
    written: &mut usize,
    has_missed: &mut bool,
) -> Result<(), Error> {
    let is_configuration = |entry: &Entry| entry.header().kind == EntryKind::Configuration;
    let rest = batch.append.get(*written..).unwrap_or_default();
    for entries in rest.chunk_by(|_, next| !is_configuration(next)) {
        let append = entries.to_vec();
        let part = if *written == 0 { Batch { append, ..*batch } } else { Batch { append, ..Batch::default() } };
        // A truncation starts a segment in any case.
        let is_wanted =
            part.truncate_from.is_none() && writer.has_active_data() && entries.first().is_some_and(is_configuration);
        let is_missed = is_wanted && !writer.try_begin_segment()?;
        writer.write(&part)?;
        *has_missed |= is_missed;
        *written += entries.len();
    }
    Ok(())
}
