//! Tests for the write-ahead log. This file has the shared fixtures, and each submodule covers one topic.

#![allow(clippy::unwrap_used)]

mod bounds;
mod crash;
mod damage;
mod decode;
mod erasure;
mod faults;
mod formats;
mod frames;
mod full;
mod heal;
mod lost_files;
mod model;
mod real;
mod recovery;
mod repair;
mod shared;
mod sidecars;
mod trim;
mod truncation;
mod verify;
mod view;

use std::sync::Arc;

use super::*;
use crate::{LogIndex, NodeId, Term, Wall};

pub(super) const LOG_ID: [u8; 16] = *b"0123456789abcdef";

pub(super) fn seed() -> u64 {
    u64::from_le_bytes(LOG_ID[..8].try_into().unwrap())
}

pub(super) fn meta() -> Meta {
    Meta::new([7; 16], NodeId::new(42).unwrap())
}

/// Selects every `n`th case of an exhaustive test, where `n` is the environment variable `QUORATE_SWEEP` (default 11).
/// `.ci/full-tests` sets it to 1. Choose a prime `n`, so that the selected cases do not line up with sector sizes or with
/// the number of subsets that a test tries.
pub(super) struct Sweep {
    pub(super) every: u64,
    seen: u64,
}

impl Sweep {
    pub(super) fn new() -> Self {
        let every = std::env::var("QUORATE_SWEEP").map_or(11, |text| text.parse().expect("QUORATE_SWEEP=N"));
        assert_ne!(every, 0);
        Self { every, seen: 0 }
    }

    /// Divides a number of random test cases by `QUORATE_SWEEP` to shorten the test. The divisor is capped at six,
    /// because random cases are cheap and effective.
    pub(super) fn random(cases: u32) -> u32 {
        cases / Self::new().every.min(6) as u32
    }

    pub(super) fn should_run(&mut self) -> bool {
        self.seen += 1;
        (self.seen - 1).is_multiple_of(self.every)
    }
}

/// Returns options that make tests cross boundaries often: minimal segments, small preallocation steps, and a sparse
/// index point every 256 bytes.
pub(super) fn small_options(seed: u64) -> Options {
    Options { segment_bytes: 8192, prepare_bytes: 4096, index_every_bytes: 256, verify_at_open_bytes: u64::MAX, seed }
}

/// Builds the entry that follows `last`, with the given term and payload and a record count of two.
pub(super) fn entry_after(last: Option<&EntryHeader>, term: u64, payload: &[u8]) -> Entry {
    entry_after_with_kind(last, term, EntryKind::Normal, 2, payload)
}

pub(super) fn entry_after_with_kind(
    last: Option<&EntryHeader>,
    term: u64,
    kind: EntryKind,
    count: u32,
    payload: &[u8],
) -> Entry {
    let index = last.map_or(LogIndex(1), |l| l.index.next());
    let fields = EntryFields {
        seed: seed(),
        index,
        term: Term(term),
        kind,
        base_offset: last.map_or(0, EntryHeader::next_offset),
        count,
        time: Wall(last.map_or(1_000, |l| l.time.0 + 10)),
        lamport: index.0,
        shard: 0,
        session: 0,
        seq: 0,
    };
    Entry::seal(fields, last.map_or(CHAIN_GENESIS, |l| l.chain), payload)
}

/// Builds a chain of entries after `last`, one for each payload size in `sizes`.
pub(super) fn chain_of(mut last: Option<EntryHeader>, term: u64, sizes: impl IntoIterator<Item = usize>) -> Vec<Entry> {
    let mut entries = Vec::new();
    for size in sizes {
        let byte = (last.map_or(0, |l| l.index.0) % 251) as u8;
        let entry = entry_after(last.as_ref(), term, &vec![byte; size]);
        last = Some(*entry.header());
        entries.push(entry);
    }
    entries
}

pub(super) fn append(entries: Vec<Entry>) -> Batch {
    Batch { log_id: Some(LOG_ID), append: entries, ..Batch::default() }
}

/// Reads all entries of the log.
pub(super) fn read_all(reader: &Reader) -> Vec<Entry> {
    reader.read(reader.first_index(), reader.last_index(), usize::MAX).unwrap()
}

pub(super) fn dyn_disk(disk: impl Disk + 'static) -> Arc<dyn Disk> {
    Arc::new(disk)
}
