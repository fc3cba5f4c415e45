//! Extracts internal commands and deduplication headers from a log entry. The deduplication and consumer state machines
//! use this module.

use super::internal_command::{self, InternalCommand};
use super::old_levels;
use super::traits::ApplyContext;
use quorate_protocol::record::{self, dedup_header::DedupHeader};
use quorate_raft::wal::{ENTRY_HEADER_BYTES, Entry, EntryKind};

/// The parts of an entry that the deduplication and consumer state machines apply.
pub(super) enum EntryContent {
    /// An entry without records: the total time during which the log had a leader, in microseconds, and the entry's
    /// internal commands.
    Commands(u64, Vec<InternalCommand>),
    /// The dedup headers of the entry's records, each with its record's offset.
    DedupHeaders(Vec<(u64, DedupHeader)>),
}

/// Decodes the internal commands or deduplication headers of `entry`. The callback `has_any` is a fast check on the
/// first bytes of a batch: it returns whether the batch may contain a header that the caller needs.
#[inline]
pub(super) fn of(at: &ApplyContext, entry: &Entry, has_any: impl Fn(&[u8]) -> bool) -> Result<EntryContent, String> {
    let header = entry.header();
    let is_relevant = header.count == 0 || entry.bytes().get(ENTRY_HEADER_BYTES..).is_some_and(has_any);
    if header.kind != EntryKind::Normal || !old_levels::has_dedup(at.level) || !is_relevant {
        return Ok(EntryContent::DedupHeaders(Vec::new()));
    }
    read(entry)
}

fn read(entry: &Entry) -> Result<EntryContent, String> {
    let header = entry.header();
    if header.count == 0 {
        let (lease_clock_us, requests) = internal_command::decode(&entry.payload())?;
        return Ok(EntryContent::Commands(lease_clock_us, requests));
    }
    let (batch, mut headers) = (entry.payload(), Vec::new());
    for (offset, outline) in (header.base_offset..).zip(record::outlines(&batch).map_err(|e| e.to_string())?) {
        headers.extend(outline.map_err(|e| e.to_string())?.dedup_header().map(|mark| (offset, mark)));
    }
    Ok(EntryContent::DedupHeaders(headers))
}
