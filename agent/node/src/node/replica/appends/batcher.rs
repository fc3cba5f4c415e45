//! Batches concurrent appends into one log entry, because most of the log's costs are per entry.
//!
//! An append is never split, and never delayed when nothing else is in flight.

use super::pending::{Origin, Part, Pending};
use bytes::BytesMut;
use quorate_protocol::limits::{BATCH_BYTES_MAX, BATCH_RECORDS_MAX};
use quorate_protocol::record;
use quorate_protocol::record::dedup_header::{DEDUP_HEADER_BYTES_MAX, join_with_dedup_header};
use quorate_raft::Mono;
use std::collections::VecDeque;

/// The size at which a batch of appends counts as full, in bytes. At this size the per-entry costs are negligible. Slow
/// links use a smaller limit.
const ENTRY_BYTES: usize = 256 << 10;

/// The appends that share one log entry.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) parts: Vec<Part>,
    pub(super) records: u32,
    pub(super) payload: BytesMut,
    /// Whether any append in the batch has an idempotency key or preconditions.
    pub(super) has_options: bool,
    /// Whether only the limit on the size has ended the batch, so that it may be extended if the limit rises.
    pub(super) is_cut: bool,
}

impl Batch {
    fn fits(&self, records: u32, bytes: usize) -> bool {
        self.parts.is_empty()
            || (self.records + records) as usize <= BATCH_RECORDS_MAX
                && self.payload.len() + bytes + DEDUP_HEADER_BYTES_MAX <= BATCH_BYTES_MAX
    }

    fn add(&mut self, pending: Pending) -> Result<(), (Origin, record::Malformed)> {
        let batch = &pending.append.batch;
        let joined = match pending.dedup_header() {
            Some(dedup_header) => join_with_dedup_header(&mut self.payload, batch, dedup_header),
            None => record::join(&mut self.payload, batch),
        };
        match joined {
            Ok(count) => {
                self.has_options |= pending.options.is_some();
                self.parts.push(Part { pending, first: self.records, count });
                self.records += count;
                Ok(())
            }
            Err(why) => Err((pending.origin, why)),
        }
    }

    /// Rebuilds a batch from `parts`. They were added successfully before, so decoding cannot fail.
    fn rebuild(parts: impl IntoIterator<Item = Part>) -> Self {
        let mut batch = Self::default();
        for part in parts {
            let _ = batch.add(part.pending);
        }
        batch
    }

    /// Takes the batch and leaves an empty one with similar capacity.
    fn replace(&mut self) -> Self {
        // Allocate some extra capacity, because a full batch can exceed `ENTRY_BYTES` by up to the size of its last
        // append.
        let capacity = self.payload.len().min(ENTRY_BYTES + ENTRY_BYTES / 8);
        let (parts, payload) = (Vec::with_capacity(self.parts.len()), BytesMut::with_capacity(capacity));
        std::mem::replace(self, Self { parts, records: 0, payload, has_options: false, is_cut: false })
    }
}

/// The appends that the leader has accepted and not yet proposed.
#[derive(Debug)]
pub(super) struct Batcher {
    /// The full batches, and the appends that must be proposed alone.
    full: VecDeque<Batch>,
    /// The total payload size of the batches in `full`.
    full_bytes: usize,
    open: Batch,
    /// The size at which a batch is full.
    entry_bytes: usize,
}

impl Default for Batcher {
    fn default() -> Self {
        Self { full: VecDeque::new(), full_bytes: 0, open: Batch::default(), entry_bytes: ENTRY_BYTES }
    }
}

impl Batcher {
    pub(super) fn is_empty(&self) -> bool {
        self.full.is_empty() && self.open.parts.is_empty()
    }

    pub(super) fn has_full_batch(&self) -> bool {
        !self.full.is_empty()
    }

    /// Returns the total payload size of the full batches, in bytes.
    pub(super) fn full_bytes(&self) -> usize {
        self.full_bytes
    }

    /// Limits the size of the batches that are completed from now on.
    pub(super) fn limit_entries(&mut self, bytes: u64) {
        self.entry_bytes = usize::try_from(bytes).map_or(ENTRY_BYTES, |bytes| bytes.min(ENTRY_BYTES));
    }

    fn close_open_batch(&mut self) {
        self.full_bytes += self.open.payload.len();
        self.full.push_back(self.open.replace());
    }

    fn push_front(&mut self, batch: Batch) {
        self.full_bytes += batch.payload.len();
        self.full.push_front(batch);
    }

    /// Adds an append whose records have been validated.
    pub(super) fn add(&mut self, pending: Pending) -> Result<(), (Origin, record::Malformed)> {
        let batch = &pending.append.batch;
        let records = match record::count(batch) {
            Ok(records) => records,
            Err(why) => return Err((pending.origin, why)),
        };
        // Preconditions are evaluated at the start of the entry, so a conditional append needs its own entry.
        let is_alone = pending.has_preconditions();
        if !self.open.parts.is_empty() && (is_alone || !self.open.fits(records, batch.len())) {
            self.close_open_batch();
        }
        self.open.add(pending)?;
        if is_alone || self.open.payload.len() >= self.entry_bytes {
            self.open.is_cut = !is_alone;
            self.close_open_batch();
        }
        Ok(())
    }

    /// Returns the next batch to propose: a full one, or the partial one if the pipeline has a free slot (`is_free`).
    pub(super) fn next(&mut self, is_free: bool) -> Option<Batch> {
        let open = (is_free && !self.open.parts.is_empty()).then_some(());
        self.next_full().or_else(|| open.map(|()| self.open.replace()))
    }

    /// Takes the first full batch. Batches that were cut under a lower limit are joined, because a backlog of small
    /// entries would prolong the overload in which it has built up.
    fn next_full(&mut self) -> Option<Batch> {
        let mut batch = self.full.pop_front()?;
        self.full_bytes -= batch.payload.len();
        while let Some(next) = self.full.front()
            && batch.is_cut
            && next.is_cut
            && batch.payload.len() + next.payload.len() <= self.entry_bytes
            && batch.fits(next.records, next.payload.len())
        {
            self.full_bytes -= next.payload.len();
            // The appends were added successfully before, so decoding cannot fail.
            for part in self.full.pop_front().into_iter().flat_map(|next| next.parts) {
                let _ = batch.add(part.pending);
            }
        }
        Some(batch)
    }

    /// Requeues the appends of a rejected batch at the front, each in its own batch.
    pub(super) fn put_back_singly(&mut self, parts: Vec<Part>) {
        for part in parts.into_iter().rev() {
            self.push_front(Batch::rebuild([part]));
        }
    }

    /// Requeues the remaining appends of a batch at the front, after others were removed from it.
    pub(super) fn put_back(&mut self, parts: Vec<Part>) {
        if !parts.is_empty() {
            self.push_front(Batch::rebuild(parts));
        }
    }

    pub(super) fn take_all(&mut self) -> Vec<Pending> {
        self.full_bytes = 0;
        let batches = self.full.drain(..).chain([std::mem::take(&mut self.open)]);
        batches.flat_map(|batch| batch.parts).map(|part| part.pending).collect()
    }

    pub(super) fn appends(&self) -> impl Iterator<Item = &Pending> {
        self.full.iter().chain([&self.open]).flat_map(|batch| &batch.parts).map(|part| &part.pending)
    }

    /// Removes and returns the appends whose deadline has passed. Only the batches that contained such an append are
    /// rebuilt.
    pub(super) fn take_expired(&mut self, now: Mono) -> Vec<Pending> {
        let mut late = Vec::new();
        for batch in self.full.iter_mut().chain([&mut self.open]) {
            let before = late.len();
            late.extend(batch.parts.extract_if(.., |part| part.pending.deadline <= now).map(|part| part.pending));
            if late.len() > before {
                *batch = Batch::rebuild(std::mem::take(&mut batch.parts));
            }
        }
        if !late.is_empty() {
            self.full.retain(|batch| !batch.parts.is_empty());
            self.full_bytes = self.full.iter().map(|batch| batch.payload.len()).sum();
        }
        late
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_protocol::api::Append;
    use quorate_protocol::record::Record;

    fn append(request: u64) -> Pending {
        let batch = record::encode_batch([Record::of(vec![7; 1_000])].iter()).unwrap();
        let append = Append { timeout_ms: 1_000, hops: 0, on_behalf_of: Default::default(), batch };
        let origin = Origin::Client { request, appends: 1 };
        Pending { origin, append, options: None, may_be_committed: false, since: Mono(0), deadline: Mono(1) }
    }

    fn records_per_batch(batcher: &mut Batcher) -> Vec<u32> {
        std::iter::from_fn(|| batcher.next(true)).map(|batch| batch.records).collect()
    }

    #[test]
    fn batches_that_were_cut_small_are_joined_when_the_limit_rises() {
        let mut batcher = Batcher::default();
        batcher.limit_entries(500);
        (0..10).for_each(|request| batcher.add(append(request)).unwrap());
        batcher.limit_entries(4_500);
        assert_eq!(records_per_batch(&mut batcher), [4, 4, 2]);
        assert_eq!(batcher.full_bytes(), 0);
    }

    #[test]
    fn appends_that_were_put_back_singly_are_not_joined() {
        let mut batcher = Batcher::default();
        (0..3).for_each(|request| batcher.add(append(request)).unwrap());
        let refused = batcher.next(true).unwrap();
        batcher.put_back_singly(refused.parts);
        assert_eq!(records_per_batch(&mut batcher), [1, 1, 1]);
    }
}
