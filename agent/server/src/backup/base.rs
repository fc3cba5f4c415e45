//! Copies the base of a compacted shard into a backup. Agents serve its records singly, so they are packed again.

use super::error::CreateError;
use quorate_client::client::{Client, Item, Tail};
use quorate_node::compaction::CARRY_BYTES;
use quorate_node::machine::internal_command::encode_carry;
use quorate_node::machine::retention::{Base, RetentionState, TrimPoint};
use quorate_node::machine::round_step::Carry;
use quorate_protocol::api::{ReadLevel, RecordFilter, Start, TailFrom};
use quorate_protocol::compaction::ReadGuard;
use quorate_protocol::wire::found::{Found, RecordPosition};
use quorate_raft::wal::{CHAIN_GENESIS, Entry, EntryFields, EntryKind};

/// Reads the base that a saved state describes.
pub(super) struct BaseCopy {
    client: Client,
    base: Base,
    marker: TrimPoint,
    tail: Tail,
    /// The offset at which the last returned entry has ended.
    next: u64,
    lamport: u64,
}

impl BaseCopy {
    /// Returns `None` if the log has all records from the offset `from` on.
    pub(super) fn new(client: &Client, retention: &RetentionState, from: u64) -> Option<Self> {
        let base = retention.base().filter(|base| from < base.boundary)?.clone();
        let range = TailFrom {
            start: Start::Offset(from),
            until: Some(base.boundary),
            read: ReadLevel::Linear,
            ..TailFrom::default()
        };
        let tail = client.guarded(ReadGuard::Since(base.boundary)).tail_only(range, RecordFilter::with_internal());
        Some(Self { client: client.clone(), marker: *retention.disk_start()?, base, tail, next: 0, lamport: 0 })
    }

    pub(super) fn boundary(&self) -> u64 {
        self.base.boundary
    }

    /// Returns the next entry, or `None` at the boundary.
    pub(super) async fn next_entry(&mut self) -> Result<Option<Entry>, CreateError> {
        if self.next == self.base.boundary {
            return self.check_unchanged().await.map(|()| None);
        }
        let mut carry = Carry { from: self.next, ..Carry::default() };
        if self.next == 0 {
            carry.purged = self.base.purged.clone();
        }
        let mut records = Found::default();
        while records.len() < CARRY_BYTES {
            let Some(item) = self.tail.next().await.transpose().map_err(CreateError::Read)? else {
                self.next = self.base.boundary;
                break;
            };
            let Item { offset, term, time, lamport, shard, stored, .. } = item;
            let position = RecordPosition { offset, term, time, lamport, shard };
            carry.note(position, stored.record.encoded_len(), stored.record.effective_value().is_none());
            records.put_stored(position, &stored);
            (self.next, self.lamport) = (offset + 1, lamport);
        }
        let payload = encode_carry(0, Carry { next: self.next, ..carry }, &records.freeze());
        Ok(Some(Entry::seal(self.fields(), CHAIN_GENESIS, &payload)))
    }

    /// Fails if a round has ended meanwhile, which it can only if the backup has no hold.
    async fn check_unchanged(&self) -> Result<(), CreateError> {
        let current = self.client.base_info(None, ReadLevel::Linear).await.map_err(CreateError::Read)?;
        if current == self.base.info(current.first, None) { Ok(()) } else { Err(CreateError::Compacted) }
    }

    /// Returns the fields of an entry at the marker, which is younger than the base and older than the other records.
    fn fields(&self) -> EntryFields {
        EntryFields {
            seed: 0,
            index: self.marker.index(),
            term: self.marker.term,
            kind: EntryKind::Normal,
            base_offset: self.base.boundary,
            count: 0,
            time: self.marker.time,
            lamport: self.lamport,
            shard: self.client.shard_number(),
            session: 0,
            seq: 0,
        }
    }
}
