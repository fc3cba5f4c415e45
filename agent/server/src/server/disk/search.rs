//! Scans the log on disk for one client, one response frame at a time.
//!
//! The scan runs on blocking threads. It never reads past the offset that the node has published as readable.

use super::index::{EntryRun, IndexCursor, StreamIndex};
use crate::server::tail_frame::{FRAME_BYTES, Frame, FrameBuilder, TailFilter, records_of};
use quorate_node::compaction::{BaseReader, CARRY_BYTES};
use quorate_node::node::Published;
use quorate_raft::LogIndex;
use quorate_raft::wal::{Entry, Error, Reader};
use std::ops::Range;
use std::sync::Arc;

/// Maximum bytes of log scanned for one frame, so that other readers are not starved.
const STEP_BYTES: usize = 16 << 20;
/// The number of bytes charged against `STEP_BYTES` each time the scan skips a run of entries. Skipping is not free,
/// because it may require reading an index file.
const SKIP_COST_BYTES: usize = 16 << 10;

/// One client's filtered scan of the log.
#[derive(Debug)]
pub(in crate::server) struct TailScan {
    /// The stream must not change during a scan.
    pub(in crate::server) filter: TailFilter,
    index_cursor: Option<IndexCursor>,
    /// The index of the first entry that the previous step did not read, and the offset at which that step ended.
    resume_at: Option<(LogIndex, u64)>,
    base_reader: BaseReader,
    /// Bytes of log read so far.
    #[cfg(test)]
    read: usize,
}

impl TailScan {
    pub(in crate::server) fn new(filter: TailFilter, index: Arc<StreamIndex>) -> Self {
        let index_cursor = filter.stream.clone().map(|stream| IndexCursor::new(index, stream));
        Self {
            filter,
            index_cursor,
            resume_at: None,
            base_reader: BaseReader::default(),
            #[cfg(test)]
            read: 0,
        }
    }

    /// Reads the next frame from `offsets`, which must start where the previous step ended. Returns `None` if the first
    /// offset is not on disk yet.
    pub(in crate::server) fn step(
        &mut self,
        reader: &Reader,
        offsets: Range<u64>,
        published: &Published,
    ) -> Result<Option<Frame>, Error> {
        if offsets.start < published.base.boundary {
            return self.step_in_base(reader, offsets, published);
        }
        // Try to continue at the entry where the previous step ended. If that fails, seek to the requested offset
        // instead. Entries that hold no records may lie between the two positions. If such an entry is trimmed or
        // corrupt, the read must still succeed.
        if let Some((next_index, _)) = self.resume_at.take().filter(|(_, offset)| *offset == offsets.start)
            && let Ok(Some(step)) = self.step_from(reader, next_index, &offsets, published)
        {
            return Ok(Some(step));
        }
        reader
            .seek_offset(offsets.start)?
            .map_or(Ok(None), |next_index| self.step_from(reader, next_index, &offsets, published))
    }

    /// Reads the base up to the first of its entries that has a matching record.
    fn step_in_base(
        &mut self,
        reader: &Reader,
        offsets: Range<u64>,
        published: &Published,
    ) -> Result<Option<Frame>, Error> {
        let base = &published.base;
        let mut frame = FrameBuilder::new(&self.filter, offsets.clone(), published);
        let mut next = offsets.start;
        for _ in 0..STEP_BYTES / CARRY_BYTES {
            let Some(end) = self.base_reader.read(reader, base, next, |record| frame.add_carried(record))? else {
                break;
            };
            next = end;
            if frame.len() > 0 || next >= base.boundary.min(offsets.end) {
                break;
            }
        }
        Ok((next > offsets.start).then(|| frame.finish(next)))
    }

    fn step_from(
        &mut self,
        reader: &Reader,
        mut next_index: LogIndex,
        offsets: &Range<u64>,
        published: &Published,
    ) -> Result<Option<Frame>, Error> {
        let (last, committed) = (published.readable_index, published.readable);
        let mut frame = FrameBuilder::new(&self.filter, offsets.clone(), published);
        let all =
            EntryRun { last, bytes: if self.filter.is_filtered() { STEP_BYTES } else { FRAME_BYTES }, skips_to: None };
        let (mut next, mut read, mut is_full) = (offsets.start, 0, false);
        while next_index <= last && next < offsets.end && read < STEP_BYTES && !is_full {
            let run = self
                .index_cursor
                .as_mut()
                .map_or(all, |index_cursor| index_cursor.run_at(reader, next_index, !published.is_short));
            if let Some(offset) = run.skips_to {
                // After a restart, the per-stream index may cover entries that the node has not yet published as
                // readable. Do not skip beyond the last readable entry.
                (next_index, next, read) = (run.last.min(last).next(), offset.min(committed), read + SKIP_COST_BYTES);
                continue;
            }
            let before = next_index;
            let walked = reader.each(next_index, run.last.min(last), run.bytes, |entry| {
                is_full = !frame.has_space_for(&entry);
                let mut ends_run = false;
                if !is_full {
                    ends_run = add_entry(&entry, &self.filter, self.index_cursor.as_mut(), &mut frame);
                    (next_index, next) = (entry.header().index.next(), entry.header().next_offset());
                    read += entry.bytes().len();
                    is_full = frame.is_full();
                }
                !is_full && !ends_run && next < offsets.end && read < STEP_BYTES
            });
            match walked {
                Ok(()) if next_index > before => {}
                Err(error) if next <= offsets.start => {
                    self.index_cursor.iter_mut().for_each(IndexCursor::end_step);
                    return Err(error);
                }
                // If records were found before the error, return them now. The next step of the scan reports the error.
                _ => break,
            }
        }
        self.index_cursor.iter_mut().for_each(IndexCursor::end_step);
        if next <= offsets.start {
            return Ok(None);
        }
        #[cfg(test)]
        {
            self.read += read;
        }
        let next = next.min(committed);
        self.resume_at = Some((next_index, next));
        Ok(Some(frame.finish(next)))
    }
}

/// Adds the matching records of `entry` to the frame, and all its records to the index file that is being built. Returns
/// true if that has completed the file.
fn add_entry(
    entry: &Entry,
    filter: &TailFilter,
    index_cursor: Option<&mut IndexCursor>,
    frame: &mut FrameBuilder<'_>,
) -> bool {
    let Some(index_cursor) = index_cursor.filter(|index_cursor| index_cursor.is_building()) else {
        frame.add(entry, records_of(entry, filter.stream.as_deref()));
        return false;
    };
    frame.add(entry, records_of(entry, None).inspect(|(_, outline)| index_cursor.add_record(outline.stream)));
    index_cursor.end_entry(entry.header())
}

#[cfg(test)]
mod tests;
