//! The deduplication state machine: it tracks which idempotent appends are committed, and at which offsets.
//!
//! The state is built from the dedup headers that leaders write into records, so answering a retry does not require
//! reading old records. Eviction depends only on the log, never on a local clock.

mod append_position;
mod epoch;
mod ids;
mod last_used;
mod producers;

use super::entry_content::{self, EntryContent};
use super::internal_command::InternalCommand;
use super::old_levels;
use super::traits::{ApplyContext, Machine};
pub(crate) use append_position::AppendPosition;
pub(crate) use epoch::Epoch;
use ids::IdempotencyKeys;
pub(crate) use ids::Item as StoredId;
pub use ids::{SHORT_LIVED_WINDOW_S, Table as IdTable, client_range, hash_of};
use producers::{Producer, Producers};
use quorate_protocol::append_options::OpenProducerRequest;
use quorate_protocol::codec;
use quorate_protocol::record::{self, dedup_header::DedupSource};
use quorate_protocol::retention::DedupRetention;
use quorate_raft::mutant;
use quorate_raft::wal::Entry;
use serde::{Deserialize, Serialize};

/// The deduplication state: the idempotency keys and producers of recent appends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DedupState {
    pub(crate) ids: IdempotencyKeys,
    /// The table of producers.
    pub producers: Producers,
    pub(crate) memory: DedupRetention,
}

impl DedupState {
    /// Returns a lower bound for the total time during which the log had a leader, in microseconds. The value comes
    /// from the newest idempotency key. Checkpoint markers (entries at which the log can be trimmed) record this time
    /// too, but the newest key may be much more recent than the last marker.
    pub(crate) fn lease_clock_us(&self) -> u64 {
        u64::from(self.ids.newest_s()) * 1_000_000
    }
}

/// One item of the deduplication section in a checkpoint.
#[derive(Serialize, Deserialize)]
enum Item {
    Id(ids::Item),
    Newest(u64),
    Producer(Box<Producer>),
    Memory(DedupRetention),
}

impl Machine for DedupState {
    const SECTION: u16 = 8;

    fn apply(&mut self, at: &ApplyContext, entry: &Entry) -> Result<(), String> {
        let (header, level) = (entry.header(), at.level);
        match entry_content::of(at, entry, record::has_dedup_header)? {
            EntryContent::Commands(lease_clock_us, requests) => {
                for request in requests {
                    match request {
                        InternalCommand::Open(OpenProducerRequest { who, name, claim }) => {
                            let (id, now_s) = (hash_of(&who, &name), (lease_clock_us / 1_000_000) as u32);
                            self.producers.evict_if_full(id, self.memory, now_s);
                            self.producers.open(id, claim, header.time.0, now_s);
                            if let Some(epoch) =
                                Epoch::of(&who, &name, claim).filter(|_| old_levels::has_fencing(level))
                            {
                                self.producers.raise_epoch(id, epoch);
                            }
                        }
                        InternalCommand::Remember(memory) => self.memory = memory,
                        _ => {}
                    }
                }
            }
            EntryContent::DedupHeaders(dedup_headers) => {
                for (offset, dedup_header) in dedup_headers {
                    let (position, since_s) =
                        (AppendPosition::of(header, offset, dedup_header.count), dedup_header.lease_clock_s);
                    match dedup_header.key {
                        DedupSource::Id { id, is_brief } => {
                            let fingerprint = dedup_header.fingerprint;
                            self.ids.insert(ids::Item { id, is_brief, since_s, place: position, fingerprint })?
                        }
                        DedupSource::Producer { id, token, at } => {
                            let progress = dedup_header.progress;
                            self.producers.appended((id, token, at), position, progress, since_s, level)?;
                        }
                    }
                }
            }
        }
        Ok(())
    }

    fn items(&self) -> usize {
        let producers = self.producers.len();
        let ids = if mutant!(CheckpointWithoutIds) { 0 } else { self.ids.len() };
        ids + producers + usize::from(producers > 0) + usize::from(self.memory != DedupRetention::default())
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        for item in self.ids.iter().filter(|_| !mutant!(CheckpointWithoutIds)) {
            sink(&codec::encode(&Item::Id(*item)))?;
        }
        if self.memory != DedupRetention::default() {
            sink(&codec::encode(&Item::Memory(self.memory)))?;
        }
        if self.producers.len() > 0 {
            sink(&codec::encode(&Item::Newest(self.producers.newest_token())))?;
        }
        self.producers.iter().try_for_each(|one| sink(&codec::encode(&Item::Producer(Box::new(*one)))))
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        match codec::decode(item, "append").ok()? {
            Item::Id(item) => self.ids.insert(item).ok()?,
            Item::Memory(memory) => self.memory = memory,
            Item::Newest(token) => self.producers.set_newest_token(token),
            Item::Producer(producer) => self.producers.load(*producer)?,
        }
        Some(())
    }
}

#[cfg(test)]
mod tests;
