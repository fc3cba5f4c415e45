//! Rebuilds the replicated state from a log that has lost entries. Only an offline recovery does that.

use super::State;
use super::log::{LogMachine, Stream};
use quorate_protocol::record::dedup_header::DedupSource;
use quorate_protocol::record::{self, Outline};
use quorate_protocol::wire::found::RecordPosition;
use quorate_raft::wal::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The counters of the streams, as the records of a new base show them.
#[derive(Debug, Default)]
pub struct BaseStreams(BTreeMap<Box<str>, Stream>);

impl BaseStreams {
    /// Accounts for the next record of the base.
    pub fn add(&mut self, position: RecordPosition, record: &Outline<'_>) {
        let bytes = self.0.get(record.stream).map_or(0, |stream| stream.bytes) + record.len() as u64;
        let stream = Stream { next: record.seq() + 1, last: position.offset, time: position.time, bytes };
        self.0.insert(record.stream.into(), stream);
    }
}

impl State {
    /// Applies `entry`, although earlier entries are lost. Streams and producers continue with the numbers in it.
    ///
    /// # Errors
    /// Fails like [`apply`](Self::apply).
    pub fn apply_after_loss(&mut self, entry: &Entry) -> Result<(), String> {
        let (header, batch) = (entry.header(), entry.payload());
        let streams = std::mem::replace(&mut self.log, LogMachine::at(header.base_offset)).streams;
        self.log.streams = streams;
        self.keep.skip_to(header);
        let (mut streams, mut producers) = (BTreeSet::new(), BTreeSet::new());
        for record in record::outlines(&batch).into_iter().flatten().take(header.count as usize).flatten() {
            if streams.insert(record.stream) {
                let known = self.log.stream(record.stream).copied().unwrap_or_default();
                self.log.streams.set::<str>(record.stream.into(), Stream { next: record.seq(), ..known });
            }
            if let Some(DedupSource::Producer { id, at, .. }) = record.dedup_header().map(|header| header.key)
                && producers.insert(id)
            {
                self.once.producers.skip_to(id, at);
            }
        }
        self.apply(entry)
    }

    /// Makes the streams describe a new base for `offsets`. Readers wait for the last record of a stream, so that must not
    /// be a lost one.
    pub fn adopt_base(&mut self, offsets: Range<u64>, mut base: BaseStreams) {
        for (name, known) in self.log.streams.clone().iter() {
            let found = base.0.remove(name);
            if known.last >= offsets.end || found.is_none() && known.last < offsets.start {
                continue;
            }
            // Without a record, the stream keeps only its sequence number.
            let merge = |found: Stream| Stream { next: found.next.max(known.next), bytes: known.bytes, ..found };
            self.log
                .streams
                .set::<str>(name.clone(), found.map_or(Stream { next: known.next, ..Stream::default() }, merge));
        }
        base.0.into_iter().for_each(|(name, stream)| self.log.streams.set::<str>(name, stream));
    }
}
