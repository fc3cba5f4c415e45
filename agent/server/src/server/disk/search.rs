//! Scans the log for one client, one response frame at a time, returning either whole entries or only the matching
//! records.
//!
//! The scan reads from disk, so it runs on blocking threads. It never reads past the offset that the node has published
//! as readable.

use super::index::{EntryRun, IndexCursor, StreamIndex};
use crate::server::access::rights::Rights;
use bytes::BytesMut;
use quorate_node::machine::hidden::Hidden;
use quorate_node::node::Published;
use quorate_protocol::api::{RecordFilter, TailFrom};
use quorate_protocol::record;
use quorate_protocol::wire::found::{Found, RecordPosition};
use quorate_protocol::wire::rpc::Response;
use quorate_raft::LogIndex;
use quorate_raft::wal::{Entry, Error, Reader};
use std::ops::Range;
use std::sync::Arc;

/// A frame is sent once it reaches this many bytes.
const FRAME_BYTES: usize = 256 << 10;
/// An entry larger than this starts a new frame.
const LARGE_BYTES: usize = 1 << 20;
/// Maximum bytes of log scanned for one frame, so that other readers are not starved.
const STEP_BYTES: usize = 16 << 20;
/// The number of bytes charged against `STEP_BYTES` each time the scan skips a run of entries. Skipping is not free,
/// because it may require reading an index file.
const SKIP_COST_BYTES: usize = 16 << 10;

/// One client's filtered scan of the log.
#[derive(Debug)]
pub(in crate::server) struct TailScan {
    stream: Option<String>,
    key: Option<String>,
    /// The record filter. Set if the client accepts individual records instead of whole entries.
    only: Option<Box<RecordFilter>>,
    /// The rights of the client's team, if it has one.
    rights: Option<Rights>,
    index_cursor: Option<IndexCursor>,
    /// The index of the first entry that the previous step did not read.
    next_index: Option<LogIndex>,
}

#[derive(Debug)]
pub(in crate::server) struct ScanStep {
    pub(in crate::server) response: Response,
    /// Whether the response contains no data for the client.
    pub(in crate::server) is_empty: bool,
    /// The offset at which the next step starts.
    pub(in crate::server) next: u64,
    /// Bytes of log read during this step.
    #[cfg(test)]
    read: usize,
}

impl ScanStep {
    /// Completes a step that has searched up to the offset `next`. `until` is the end that the client has requested.
    fn new(frame: Frame, next: u64, until: u64, committed: u64) -> Self {
        let is_empty = frame.len() == 0;
        let response = match frame {
            Frame::Entries(entries) => Response::Entries { committed, entries: entries.freeze() },
            Frame::Records(found) => Response::Found { committed, next: next.min(until), records: found.freeze() },
        };
        Self {
            response,
            is_empty,
            next,
            #[cfg(test)]
            read: 0,
        }
    }
}

/// A response frame under construction.
enum Frame {
    Entries(BytesMut),
    Records(Found),
}

impl Frame {
    fn len(&self) -> usize {
        match self {
            Self::Entries(bytes) => bytes.len(),
            Self::Records(found) => found.len(),
        }
    }
}

impl TailScan {
    pub(in crate::server) fn new(from: &TailFrom, only: Option<Box<RecordFilter>>, index: Arc<StreamIndex>) -> Self {
        let index_cursor = from.stream.clone().map(|stream| IndexCursor::new(index, stream));
        Self { stream: from.stream.clone(), key: from.key.clone(), only, rights: None, index_cursor, next_index: None }
    }

    /// Makes the following steps return individual records, and only those that `rights` cover.
    pub(in crate::server) fn restrict_to(&mut self, rights: Rights) {
        self.only.get_or_insert_default();
        self.rights = Some(rights);
    }

    /// Returns whether the client requested only a subset of the records.
    pub(in crate::server) fn is_filtered(&self) -> bool {
        let has_filter = self.only.as_ref().is_some_and(|only| !only.is_all());
        self.stream.is_some() || self.key.is_some() || has_filter || self.rights.is_some()
    }

    /// Reads the next frame from `offsets`, which must start where the previous step ended. Returns `None` if the first
    /// offset is not on disk yet.
    pub(in crate::server) fn step(
        &mut self,
        reader: &Reader,
        offsets: Range<u64>,
        published: &Published,
    ) -> Result<Option<ScanStep>, Error> {
        // Try to continue at the entry where the previous step ended. If that fails, seek to the requested offset
        // instead. Entries that hold no records may lie between the two positions. If such an entry is trimmed or
        // corrupt, the read must still succeed.
        if let Some(next_index) = self.next_index.take()
            && let Ok(Some(step)) = self.step_from(reader, next_index, &offsets, published)
        {
            return Ok(Some(step));
        }
        reader
            .seek_offset(offsets.start)?
            .map_or(Ok(None), |next_index| self.step_from(reader, next_index, &offsets, published))
    }

    /// Like [`step`](Self::step), but without reading the disk. `entries` must include every readable entry that has a
    /// match in `offsets`, and the client must accept individual records.
    pub(in crate::server) fn step_over(
        &mut self,
        entries: &[Entry],
        offsets: Range<u64>,
        published: &Published,
    ) -> ScanStep {
        self.next_index = None;
        self.index_cursor.iter_mut().for_each(IndexCursor::discard_partial);
        let (committed, mut frame) = (published.readable, Frame::Records(Found::default()));
        let mut next = committed;
        for entry in entries.iter().take_while(|entry| entry.header().base_offset < committed) {
            if frame.len() >= FRAME_BYTES || frame.len() > 0 && entry.bytes().len() > LARGE_BYTES {
                next = entry.header().base_offset;
                break;
            }
            self.add_entry(entry, &offsets, &published.hidden.1, &mut frame);
        }
        ScanStep::new(frame, next, offsets.end, committed)
    }

    fn step_from(
        &mut self,
        reader: &Reader,
        mut next_index: LogIndex,
        offsets: &Range<u64>,
        published: &Published,
    ) -> Result<Option<ScanStep>, Error> {
        let (last, committed, hidden) = (published.readable_index, published.readable, &published.hidden.1);
        // Send whole entries, which is cheaper, unless some records must be left out. Records must also be left out at
        // the start of a trimmed log, because the first entry may still contain trimmed records.
        let starts_at_trim_point = published.first > 0 && offsets.start == published.first;
        let by_record = self.only.is_some() && (self.is_filtered() || !hidden.is_empty() || starts_at_trim_point);
        let mut frame = if by_record { Frame::Records(Found::default()) } else { Frame::Entries(BytesMut::new()) };
        let all = EntryRun { last, bytes: if self.is_filtered() { STEP_BYTES } else { FRAME_BYTES }, skips_to: None };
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
                is_full = frame.len() > 0 && entry.bytes().len() > LARGE_BYTES;
                if !is_full {
                    self.add_entry(&entry, offsets, hidden, &mut frame);
                    (next_index, next) = (entry.header().index.next(), entry.header().next_offset());
                    read += entry.bytes().len();
                    is_full = frame.len() >= FRAME_BYTES;
                }
                !is_full && next < offsets.end && read < STEP_BYTES
            });
            match walked {
                Ok(()) if next_index > before => {}
                Err(error) if next <= offsets.start => return Err(error),
                // If records were found before the error, return them now. The next step of the scan reports the error.
                _ => break,
            }
        }
        if let Some(index_cursor) = self.index_cursor.as_mut().filter(|_| next_index > last) {
            index_cursor.discard_partial();
        }
        if next <= offsets.start {
            return Ok(None);
        }
        self.next_index = Some(next_index);
        Ok(Some(ScanStep {
            #[cfg(test)]
            read,
            ..ScanStep::new(frame, next.min(committed), offsets.end, committed)
        }))
    }

    /// Adds the matching records of `entry` to the response frame. The entry's checksums have already been verified,
    /// and every member has applied it.
    fn add_entry(&mut self, entry: &Entry, offsets: &Range<u64>, hidden: &Hidden, frame: &mut Frame) {
        let (header, batch) = (entry.header(), entry.payload());
        let is_all = matches!(frame, Frame::Entries(_)) && !self.is_filtered();
        let mut has_any = is_all && header.count > 0;
        if let Some(mut outlines) = record::outlines(&batch).ok().filter(|_| header.count > 0 && !is_all) {
            // Records of other streams can be skipped unless a new index file is being built.
            let skip_to_stream =
                self.stream.as_deref().filter(|_| !self.index_cursor.as_ref().is_some_and(IndexCursor::is_building));
            let (mut next, mut last_hidden) = (header.base_offset, None);
            loop {
                let offset = next + skip_to_stream.map_or(0, |stream| outlines.skip_to(stream)) as u64;
                let Some(Ok(outline)) = outlines.next() else { break };
                next = offset + 1;
                if let Some(index_cursor) = &mut self.index_cursor {
                    index_cursor.add_record(outline.stream);
                }
                let is_match = self.stream.as_ref().is_none_or(|stream| stream == outline.stream)
                    && self.key.as_ref().is_none_or(|key| outline.key().is_ok_and(|record_key| record_key == key));
                has_any |= is_match;
                if is_match
                    && let (Frame::Records(found), Some(only)) = (&mut *frame, &self.only)
                    && offsets.contains(&offset)
                    && self.rights.as_ref().is_none_or(|rights| rights.can_read_record(&outline))
                    && let is_hidden = hidden.has(outline.stream, outline.seq(), header.time.0)
                    && (!is_hidden || only.placeholders)
                    && (only.is_all() || is_taken(only, &outline, &batch))
                {
                    let (term, time) = (header.term.0, header.time.0);
                    // The header holds the Lamport time of the entry's last record.
                    let lamport = header.lamport.saturating_sub(header.next_offset() - 1 - offset);
                    let position = RecordPosition { offset, term, time, lamport, shard: header.shard };
                    if is_hidden {
                        last_hidden = Some((position, outline.stream));
                        continue;
                    }
                    if let Some((position, stream)) = last_hidden.take() {
                        found.put_placeholder(position, stream);
                    }
                    found.put(position, outline.raw(&batch));
                }
            }
            if let (Frame::Records(found), Some((position, stream))) = (&mut *frame, last_hidden) {
                found.put_placeholder(position, stream);
            }
        }
        if let (Frame::Entries(entries), true) = (frame, has_any) {
            entries.extend_from_slice(entry.bytes());
        }
        if let Some(index_cursor) = &mut self.index_cursor {
            index_cursor.end_entry(header);
        }
    }
}

/// Applies a filter to a record. Most records that a watch of keys rejects need not be decoded for that.
fn is_taken(filter: &RecordFilter, outline: &record::Outline<'_>, batch: &bytes::Bytes) -> bool {
    let is_related =
        |prefix: &String| outline.key().is_ok_and(|key| key.starts_with(prefix) || prefix.starts_with(key));
    filter.key_prefix.as_ref().is_none_or(is_related)
        && outline.read(batch).is_ok_and(|stored| filter.takes(&stored.record))
}

#[cfg(test)]
mod tests;
