//! The state machine for user records: it tracks contiguous offsets and per-stream sequence numbers.
//!
//! It does not store records. They stay in the write-ahead log.

mod contents;

use super::checkpoint_marker::CheckpointMarker;
use super::cow_map::CowMap;
use super::old_levels;
use super::teams::Prefixes;
use super::traits::{ApplyContext, Machine};
use bytes::{Buf, BufMut, BytesMut};
use contents::Contents;
use quorate_protocol::levels::LEVEL_LOG_CONTENTS;
use quorate_protocol::limits::{STREAM_BYTES_MAX, STREAMS_MAX};
use quorate_protocol::record::{self, Malformed};
use quorate_raft::wal::{ENTRY_HEADER_BYTES, Entry, EntryKind};
use quorate_raft::{Wall, mutant};
use std::collections::BTreeMap;

/// The next offset and the per-stream counters after the entries applied so far. Cloning takes microseconds, regardless
/// of the number of streams.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogMachine {
    next: u64,
    /// The streams that have at least one record.
    pub(super) streams: CowMap<Box<str>, Stream>,
    pub(crate) contents: Contents,
}

/// The counters of one stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stream {
    /// The sequence number of the stream's next record.
    pub next: u64,
    /// The offset of the stream's last record. Zero until a record is written at feature level (cluster-wide format
    /// version) 4 or higher.
    pub last: u64,
    /// The timestamp of the stream's last record. Zero until a record is written at feature level (cluster-wide format
    /// version) 4 or higher.
    pub time: i64,
    /// The total size of the stream's records. Counts only records written at feature level (cluster-wide format
    /// version) 4 or higher.
    pub bytes: u64,
}

impl Stream {
    /// Returns the offset after the stream's last record, or `u64::MAX` if that is unknown.
    pub(crate) fn end_max(&self) -> u64 {
        if self.time == 0 { u64::MAX } else { self.last + 1 }
    }
}

/// An inconsistency between an entry and the local state: the leader that created the entry computed different values.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Mismatch {
    /// The entry's offsets leave a gap or overlap with earlier ones.
    #[error("the entry starts at offset {got}, but the next offset is {expected}")]
    Offset {
        /// The next offset according to the state.
        expected: u64,
        /// The base offset of the entry.
        got: u64,
    },
    /// The record count in the entry header differs from that in the batch.
    #[error("the entry header says {header} records, but the entry contains {batch}")]
    Count {
        /// The record count in the entry header.
        header: u32,
        /// The number of records in the batch.
        batch: u32,
    },
    /// A stream's sequence numbers have a gap or overlap.
    #[error("a record has number {got} in its stream, but the next number is {expected}")]
    Sequence {
        /// The stream's next sequence number according to the state.
        expected: u64,
        /// The sequence number of the record.
        got: u64,
    },
    /// The batch cannot be decoded.
    #[error(transparent)]
    Malformed(#[from] Malformed),
}

impl LogMachine {
    /// Creates a state machine with no streams whose next offset is `next`.
    #[must_use]
    pub fn at(next: u64) -> Self {
        Self { next, ..Self::default() }
    }

    /// Returns all streams, in an order that depends only on their names.
    pub fn all(&self) -> impl Iterator<Item = (&str, &Stream)> {
        self.streams.iter().map(|(name, stream)| (name.as_ref(), stream))
    }

    /// Looks up a stream that has records.
    pub(crate) fn stream(&self, name: &str) -> Option<&Stream> {
        self.streams.get(name)
    }

    /// Returns the offset of the next record.
    #[must_use]
    pub fn next_offset(&self) -> u64 {
        self.next
    }

    /// Returns the sequence number of the next record in `stream`. Numbers start at 1.
    #[must_use]
    pub fn next_in(&self, stream: &str) -> u64 {
        self.streams.get(stream).map_or(1, |stream| stream.next)
    }

    /// Returns the offset of the last record in `stream`, if that was written at feature level 4 or higher.
    pub(crate) fn last_offset(&self, stream: &str) -> Option<u64> {
        self.streams.get(stream).filter(|stream| stream.time != 0).map(|stream| stream.last)
    }

    /// Returns whether `stream` is known to have no record at or after `offset`.
    #[must_use]
    pub fn ends_before(&self, stream: &str, offset: u64) -> bool {
        offset >= self.next || self.streams.get(stream).is_none_or(|stream| stream.end_max() <= offset)
    }

    /// Returns the number of streams.
    #[must_use]
    pub fn streams(&self) -> usize {
        self.streams.len()
    }

    /// Counts the streams that start with one of `prefixes`, in time proportional to their number.
    pub(crate) fn count_streams(&self, prefixes: &Prefixes) -> u64 {
        self.streams.count_prefixes(prefixes) as u64
    }

    fn has(&self, stream: &str) -> bool {
        self.streams.get(stream).is_some()
    }

    /// Applies a batch that starts at offset `base`. If the entry's `time` is given, also updates the statistics of
    /// each stream.
    ///
    /// # Errors
    /// Fails if the batch is malformed or inconsistent with the state.
    pub fn append(&mut self, base: u64, count: u32, batch: &[u8], time: Option<Wall>) -> Result<(), Mismatch> {
        if base != self.next {
            return Err(Mismatch::Offset { expected: self.next, got: base });
        }
        let outlines = record::outlines(batch)?;
        let mut n = 0;
        for outline in outlines {
            let outline = outline?;
            let (known, got) = (self.streams.get_mut(outline.stream), outline.seq());
            let expected = known.as_deref().map_or(1, |stream| stream.next);
            if got != expected {
                return Err(Mismatch::Sequence { expected, got });
            }
            let mut new = Stream { next: 1, ..Stream::default() };
            let is_new = known.is_none();
            let stream = known.unwrap_or(&mut new);
            stream.next += 1;
            if let Some(time) = time {
                (stream.last, stream.time) = (base + u64::from(n), time.0);
                stream.bytes += outline.len() as u64;
            }
            if is_new {
                self.streams.set::<str>(outline.stream.into(), new);
            }
            n += 1;
        }
        if n != count {
            return Err(Mismatch::Count { header: count, batch: n });
        }
        self.next += u64::from(count);
        Ok(())
    }
}

impl Machine for LogMachine {
    const SECTION: u16 = 6;

    fn apply(&mut self, at: &ApplyContext, entry: &Entry) -> Result<(), String> {
        let header = entry.header();
        // Entries without records carry internal commands for other state machines.
        if header.kind == EntryKind::Normal && header.count > 0 {
            let time = old_levels::has_stream_statistics(at.level).then_some(header.time);
            let batch = entry.bytes().get(ENTRY_HEADER_BYTES..).unwrap_or_default();
            self.append(header.base_offset, header.count, batch, time).map_err(|e| e.to_string())?;
            if at.level >= LEVEL_LOG_CONTENTS {
                self.contents.add(header, batch);
            }
        }
        if mutant!(StreamNumbersRestart) && header.kind == EntryKind::Configuration {
            let first = CheckpointMarker::of(&entry.payload()).ok().flatten().and_then(|marker| marker.first);
            if first == Some(self.next) {
                self.streams = CowMap::default();
            }
        }
        if header.next_offset() != self.next {
            return Err(format!("the next offset is {}, but {} in the entry", self.next, header.next_offset()));
        }
        Ok(())
    }

    fn items(&self) -> usize {
        self.streams()
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let mut item = Vec::new();
        for (name, stream) in self.all() {
            item.clear();
            item.put_u64_le(stream.next);
            item.put_slice(name.as_bytes());
            // The statistics follow a zero byte, which no stream name contains.
            if stream.time != 0 {
                item.put_u8(0);
                item.put_u64_le(stream.last);
                item.put_i64_le(stream.time);
                item.put_u64_le(stream.bytes);
            }
            sink(&item)?;
        }
        Ok(())
    }

    fn load(&mut self, mut item: &[u8]) -> Option<()> {
        if item.len() < 8 || self.streams() >= STREAMS_MAX {
            return None;
        }
        let mut stream = Stream { next: item.get_u64_le(), ..Stream::default() };
        if let Some(end) = item.iter().position(|byte| *byte == 0) {
            let mut stats = item.get(end + 1..).filter(|stats| stats.len() == 24)?;
            (stream.last, stream.time, stream.bytes) = (stats.get_u64_le(), stats.get_i64_le(), stats.get_u64_le());
            item = item.get(..end)?;
        }
        if item.len() > STREAM_BYTES_MAX {
            return None;
        }
        self.streams.set::<str>(std::str::from_utf8(item).ok()?.into(), stream);
        Some(())
    }
}

/// Once the `InFlight` map holds more streams than this, it drops the streams whose records have all been applied.
const PRUNE_THRESHOLD: usize = 4096;

/// The stream sequence numbers that the leader has assigned in entries that are not applied yet.
#[derive(Clone, Debug, Default)]
pub struct InFlight {
    streams: BTreeMap<Box<str>, u64>,
}

/// The next sequence number of each stream after one batch.
#[derive(Debug)]
#[must_use = "the numbers of a batch that was appended must be kept"]
pub struct AssignedNumbers {
    next: BTreeMap<Box<str>, u64>,
    /// The number of streams that the batch creates.
    pub(crate) created: usize,
}

/// The reason why the leader cannot assign sequence numbers to a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The batch cannot be decoded.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// The batch would exceed the maximum number of streams.
    #[error("the log already has the maximum of {STREAMS_MAX} streams")]
    TooManyStreams,
}

impl InFlight {
    /// Clears all in-flight numbers. Called when all entries are applied or this node loses leadership.
    pub fn clear(&mut self) {
        self.streams.clear();
    }

    /// Returns the sequence number to assign to the next record in `stream`.
    #[must_use]
    pub fn next_in(&self, applied: &LogMachine, stream: &str) -> u64 {
        self.streams.get(stream).copied().unwrap_or_else(|| applied.next_in(stream))
    }

    /// Once the map is large, removes the streams whose records have all been applied. Under constant load some entry
    /// is always in flight, so `clear` is never called. This method keeps the map bounded in that case.
    pub fn trim(&mut self, applied: &LogMachine) {
        if self.streams.len() > PRUNE_THRESHOLD {
            self.streams.retain(|stream, next| *next > applied.next_in(stream));
        }
    }

    /// Writes stream sequence numbers into a batch that is about to be appended, without reserving them. Once the batch
    /// is in the log, the caller reserves them with [`keep`](Self::keep). Reserving them earlier would leave a
    /// permanent gap if the append failed.
    pub fn number(&self, applied: &LogMachine, batch: &mut BytesMut) -> Result<AssignedNumbers, Refused> {
        let mut patches: Vec<(usize, u64)> = Vec::with_capacity(record::count(batch)? as usize);
        let mut assigned: BTreeMap<Box<str>, u64> = BTreeMap::new();
        for outline in record::outlines(batch)? {
            let outline = outline?;
            let next = match assigned.get_mut(outline.stream) {
                Some(next) => next,
                None => {
                    let next = self.next_in(applied, outline.stream);
                    assigned.entry(outline.stream.into()).or_insert(next)
                }
            };
            patches.push((outline.seq_at, *next));
            *next += 1;
        }
        let new = assigned.keys().filter(|s| !applied.has(s) && !self.streams.contains_key(*s)).count();
        // Count the in-flight streams only if the batch creates a stream, because counting is expensive.
        if new > 0 && applied.streams() + self.created(applied).count() + new > STREAMS_MAX {
            return Err(Refused::TooManyStreams);
        }
        for (at, seq) in patches {
            if let Some(field) = batch.get_mut(at..at + 8) {
                field.copy_from_slice(&seq.to_le_bytes());
            }
        }
        Ok(AssignedNumbers { next: assigned, created: new })
    }

    /// Reserves the sequence numbers of a batch that was appended.
    pub fn keep(&mut self, mut assigned: AssignedNumbers) {
        self.streams.append(&mut assigned.next);
    }

    /// Iterates over the streams that the entries in flight create.
    pub(crate) fn created<'a>(&'a self, applied: &'a LogMachine) -> impl Iterator<Item = &'a str> {
        self.streams.keys().map(|stream| &**stream).filter(|stream| !applied.has(stream))
    }

    /// Returns an upper bound for the number of [`created`](Self::created) streams, without counting them.
    pub(crate) fn tracked(&self) -> usize {
        self.streams.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_protocol::record::{Record, encode_batch};

    fn batch(streams: &[&str]) -> BytesMut {
        let records: Vec<_> = streams.iter().map(|s| Record { stream: (*s).into(), ..Record::of("v") }).collect();
        BytesMut::from(encode_batch(records.iter()).unwrap().as_ref())
    }

    #[test]
    fn leader_assigned_sequence_numbers_apply_cleanly() {
        let (mut log, mut flight) = (LogMachine::default(), InFlight::default());
        let (mut a, mut b) = (batch(&["x", "y", "x"]), batch(&["y"]));
        let assigned = flight.number(&log, &mut a).unwrap();
        flight.keep(assigned);
        let assigned = flight.number(&log, &mut b).unwrap();
        flight.keep(assigned);
        log.append(0, 3, &a, None).unwrap();
        log.append(3, 1, &b, None).unwrap();
        assert_eq!((log.next_offset(), log.next_in("x"), log.next_in("y"), log.next_in("z")), (4, 3, 3, 1));
        flight.clear();
        let mut c = batch(&["x"]);
        let _refused = flight.number(&log, &mut c).unwrap();
        let _appended = flight.number(&log, &mut c).unwrap();
        log.append(4, 1, &c, None).unwrap();
    }

    #[test]
    fn applied_streams_are_pruned_from_in_flight_map() {
        let (mut log, mut flight) = (LogMachine::default(), InFlight::default());
        let mut base = 0;
        for i in 0..PRUNE_THRESHOLD + 2 {
            let mut one = batch(&[&format!("s{i}")]);
            let assigned = flight.number(&log, &mut one).unwrap();
            flight.keep(assigned);
            // The last batch stays in flight.
            if i <= PRUNE_THRESHOLD {
                log.append(base, 1, &one, None).unwrap();
                base += 1;
            }
        }
        flight.trim(&log);
        assert_eq!(flight.streams.len(), 1);
    }

    #[test]
    fn offset_gap_wrong_count_and_wrong_sequence_are_rejected() {
        let mut log = LogMachine::default();
        let mut a = batch(&["x"]);
        assert_eq!(log.clone().append(0, 1, &a, None), Err(Mismatch::Sequence { expected: 1, got: 0 }));
        let _assigned = InFlight::default().number(&log, &mut a).unwrap();
        assert_eq!(log.append(1, 1, &a, None), Err(Mismatch::Offset { expected: 0, got: 1 }));
        assert_eq!(log.append(0, 2, &a, None), Err(Mismatch::Count { header: 2, batch: 1 }));
    }
}
