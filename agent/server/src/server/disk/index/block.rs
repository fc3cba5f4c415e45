//! The format of one index file, which records the streams that occur in a range of consecutive entries.
//!
//! ```text
//! file   0  u64  XXH3 of all following bytes
//!        8  u8   version = 1
//!        9  u64  index of the first entry, 17 u64 chain hash of the last entry
//!        25 chunks, one after another
//! chunk  0  u64  index of its last entry, 8 u64 the offset after its records, 16 u32 bytes of its entries
//!        20 u16  number of hashes that follow; 65535: none, and the chunk may contain any stream
//!        22 u16  hashes of stream names, seeded with the index of the file's first entry
//! ```
//! All integers are little-endian. If two streams have the same hash, a scan only reads a chunk unnecessarily.

use bytes::{Buf, BufMut};
use quorate_raft::LogIndex;
use quorate_raft::wal::EntryHeader;
use std::collections::VecDeque;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

const VERSION: u8 = 1;
/// An index file divides the log into chunks, and this is the minimum number of log bytes per chunk. Smaller chunks
/// would not help, because the log cannot locate an entry more precisely than this.
pub(super) const CHUNK_BYTES: usize = 64 << 10;
/// A chunk of the index stores at most one stream name hash per this many bytes of log. That keeps the index below 2%
/// of the log's size.
const BYTES_PER_HASH: usize = 128;
const ANY: u16 = u16::MAX;

/// A range of consecutive entries that are either all read or all skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) struct EntryRun {
    pub(in crate::server) last: LogIndex,
    /// Total size of the entries in bytes.
    pub(in crate::server) bytes: usize,
    /// If these entries contain no record of the requested stream and can be skipped, the offset at which to continue.
    pub(in crate::server) skips_to: Option<u64>,
}

fn hash(stream: &str, first: LogIndex) -> u16 {
    xxh3_64_with_seed(stream.as_bytes(), first.0) as u16
}

/// Builds the contents of one index file.
#[derive(Debug)]
pub(super) struct BlockBuilder {
    pub(super) first: LogIndex,
    pub(super) last: Option<EntryHeader>,
    /// Total size in bytes of the entries added so far.
    pub(super) bytes: usize,
    chunks: Vec<u8>,
    /// State of the current chunk: its size in bytes, its stream hashes, and a bitset of those hashes.
    open_bytes: usize,
    hashes: Vec<u16>,
    hash_bitset: Box<[u64; 1024]>,
}

impl BlockBuilder {
    pub(super) fn new(first: LogIndex) -> Self {
        let (chunks, hashes) = Default::default();
        Self { first, last: None, bytes: 0, chunks, open_bytes: 0, hashes, hash_bitset: Box::new([0; 1024]) }
    }

    /// Returns the index of the next entry to add.
    pub(super) fn next(&self) -> LogIndex {
        self.last.map_or(self.first, |last| last.index.next())
    }

    /// Notes that the current entry contains a record of `stream`.
    #[inline]
    pub(super) fn add(&mut self, stream: &str) {
        let hash = hash(stream, self.first);
        let (word, bit) = (&mut self.hash_bitset[usize::from(hash / 64)], 1 << (hash % 64));
        if *word & bit == 0 {
            *word |= bit;
            self.hashes.push(hash);
        }
    }

    /// Completes the current entry after all its records were added.
    pub(super) fn end_entry(&mut self, header: &EntryHeader) {
        self.last = Some(*header);
        self.bytes += header.encoded_len();
        self.open_bytes += header.encoded_len();
        if self.open_bytes >= CHUNK_BYTES {
            self.end_chunk(header);
        }
    }

    fn end_chunk(&mut self, last: &EntryHeader) {
        let bytes = std::mem::take(&mut self.open_bytes);
        self.chunks.put_u64_le(last.index.0);
        self.chunks.put_u64_le(last.next_offset());
        self.chunks.put_u32_le(bytes as u32);
        let is_any = self.hashes.len() > (bytes / BYTES_PER_HASH).min(usize::from(ANY) - 1);
        self.chunks.put_u16_le(if is_any { ANY } else { self.hashes.len() as u16 });
        for hash in self.hashes.drain(..) {
            self.hash_bitset[usize::from(hash / 64)] = 0;
            if !is_any {
                self.chunks.put_u16_le(hash);
            }
        }
    }

    /// Returns the ranges of the entries so far that a reader of `stream` must read or can skip.
    pub(super) fn runs(&self, stream: &str) -> VecDeque<EntryRun> {
        let mut runs = runs_of(&self.chunks, hash(stream, self.first)).unwrap_or_default();
        let open_chunk = self.last.filter(|_| self.open_bytes > 0);
        runs.extend(open_chunk.map(|last| EntryRun { last: last.index, bytes: self.open_bytes, skips_to: None }));
        runs
    }

    /// Returns the encoded file, or `None` if it covers no entries.
    pub(super) fn finish(mut self) -> Option<Vec<u8>> {
        let last = self.last?;
        if self.open_bytes > 0 {
            self.end_chunk(&last);
        }
        let body = [&[VERSION][..], &self.first.0.to_le_bytes(), &last.chain.to_le_bytes(), &self.chunks].concat();
        Some([&xxh3_64(&body).to_le_bytes()[..], &body].concat())
    }
}

/// Decodes an index file. Returns the chain hash of its last entry, and the ranges of entries that a reader of `stream`
/// must read or can skip. Returns `None` if the file is corrupt or does not cover `first` to `last`.
pub(super) fn read(
    mut file: &[u8],
    (first, last): (LogIndex, LogIndex),
    stream: &str,
) -> Option<(u64, VecDeque<EntryRun>)> {
    let is_intact = file.try_get_u64_le().ok()? == xxh3_64(file);
    if !is_intact || file.try_get_u8().ok()? != VERSION || file.try_get_u64_le().ok()? != first.0 {
        return None;
    }
    let chain = file.try_get_u64_le().ok()?;
    let runs = runs_of(file, hash(stream, first))?;
    (runs.back()?.last == last).then_some((chain, runs))
}

/// Decodes the chunks of an index file.
fn runs_of(mut file: &[u8], stream_hash: u16) -> Option<VecDeque<EntryRun>> {
    let mut runs = VecDeque::<EntryRun>::new();
    while !file.is_empty() {
        let (last, next_offset) = (LogIndex(file.try_get_u64_le().ok()?), file.try_get_u64_le().ok()?);
        let (bytes, count) = (file.try_get_u32_le().ok()? as usize, file.try_get_u16_le().ok()?);
        let may_hold = count == ANY || contains_hash(stream_hash, file.split_off(..2 * usize::from(count))?);
        let run = EntryRun { last, bytes, skips_to: (!may_hold).then_some(next_offset) };
        match runs.back_mut() {
            Some(before) if before.skips_to.is_none() == may_hold => {
                *before = EntryRun { bytes: before.bytes + bytes, ..run }
            }
            _ => runs.push_back(run),
        }
    }
    Some(runs)
}

fn contains_hash(stream_hash: u16, hashes: &[u8]) -> bool {
    // Avoid an early exit, so that the compiler can vectorize the comparison.
    hashes.as_chunks().0.iter().fold(false, |is_found, hash| is_found | (u16::from_le_bytes(*hash) == stream_hash))
}
