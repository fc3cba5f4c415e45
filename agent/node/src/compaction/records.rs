//! Reads the records of a base, whose entries lie between those of later appends.

use crate::machine::internal_command::decode_carry;
use crate::machine::retention::Base;
use bytes::Bytes;
use quorate_protocol::record::Outline;
use quorate_protocol::wire::found::{RecordPosition, visit_found};
use quorate_raft::LogIndex;
use quorate_raft::wal::{EntryHeader, Error, Reader};

/// The size of one read from the disk.
const READ_BYTES: usize = 320 << 10;

/// A record within an entry.
#[derive(Clone, Copy, Debug)]
pub struct RecordRef<'a> {
    /// Where it was appended.
    pub position: RecordPosition,
    /// Its fields.
    pub outline: &'a Outline<'a>,
    /// Its encoding.
    pub raw: &'a [u8],
    /// The buffer that contains the encoding.
    pub buffer: &'a Bytes,
}

/// Returns the position of the record at `offset` in the entry that has appended it.
#[inline]
#[must_use]
pub fn position_in(header: &EntryHeader, offset: u64) -> RecordPosition {
    // The header holds the Lamport time of the entry's last record.
    let lamport = header.lamport.saturating_sub(header.next_offset() - 1 - offset);
    RecordPosition { offset, term: header.term.0, time: header.time.0, lamport, shard: header.shard }
}

/// Reads a base entry by entry.
#[derive(Clone, Copy, Debug, Default)]
pub struct BaseReader {
    /// The marker of the base that was last read, and the offset and the entry at which that read has ended.
    marker: LogIndex,
    offset: u64,
    index: LogIndex,
}

impl BaseReader {
    /// Visits the records from `offset` to the end of their entry, and returns the offset at which the next entry
    /// begins. Returns `None` if that entry has not reached this disk yet.
    ///
    /// # Errors
    /// Fails if an entry is corrupt, or was deleted after a later round.
    pub fn read(
        &mut self,
        reader: &Reader,
        base: &Base,
        offset: u64,
        mut visit: impl FnMut(RecordRef<'_>),
    ) -> Result<Option<u64>, Error> {
        let marker = base.plan.marker;
        let resumed = (self.marker == marker && self.offset <= offset).then_some(self.index);
        let mut index = base.seek(offset).max(resumed.unwrap_or_default());
        let mut found = None;
        while found.is_none() {
            let from = index;
            reader.each(from, base.sealed_at, READ_BYTES, |entry| {
                index = entry.header().index.next();
                found =
                    decode_carry(&entry).filter(|(it, _)| it.marker == marker && (it.from..it.next).contains(&offset));
                found.is_none()
            })?;
            if index == from {
                break;
            }
        }
        let Some((carry, records)) = found else { return Ok(None) };
        let visited = visit_found(records, |position, outline, raw| {
            if position.offset >= offset {
                visit(RecordRef { position, outline, raw, buffer: raw });
            }
        });
        visited.map_err(|_| Error::Missing)?;
        *self = Self { marker, offset: carry.next, index };
        Ok(Some(carry.next))
    }
}

/// Returns the offset of the base's first record at or after `time`, or else its boundary. Returns `None` if the base
/// has not reached this disk yet.
///
/// # Errors
/// Fails like [`BaseReader::read`].
pub fn offset_at(reader: &Reader, base: &Base, time: i64) -> Result<Option<u64>, Error> {
    let mut base_reader = BaseReader::default();
    let mut next = Some(base.seek_time(time));
    let mut found = None;
    while let Some(offset) = next.filter(|offset| *offset < base.boundary && found.is_none()) {
        next = base_reader.read(reader, base, offset, |RecordRef { position, .. }| {
            found = found.or((position.time >= time).then_some(position.offset));
        })?;
    }
    Ok(found.or(next))
}
