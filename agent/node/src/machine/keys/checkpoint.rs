//! Connects the key-value store to the log and to checkpoints.
//!
//! # Checkpoint section 0x8009, version 1 (little-endian)
//!
//! | tag | row |
//! |---:|---|
//! | 1 | limits: bytes of keys 8, bytes of results 8, horizon of the sessions 8, lease clock 8 |
//! | 2 | a key: revision 8, deadline 8 (all ones if none), length of the store 1, length of the key 2, store, key, value |
//! | 3 | a session: id 8, horizon 8, lowest awaited number 8, index of the last write 8 |
//! | 4 | a result: session 8, number 8, revision 8, deleted keys 8 |
//! | 5 | an encoded result: session 8, number 8, the outcome |
//!
//! An item is a tag and its row. A row can be larger than an item, so it is cut into pieces of 60 KiB. All pieces but
//! the last have the tag 0.

use super::entry::{KeyEntry, Version};
use super::sessions::{Session, WriteResult};
use super::state::Keys;
use crate::machine::paged_map::NEVER;
use crate::machine::traits::{ApplyContext, Machine};
use bytes::{Buf, BufMut};
use quorate_protocol::kv::TXN_BYTES_MAX;
use quorate_protocol::record::kv_codec::is_kv_batch;
use quorate_raft::mutant;
use quorate_raft::wal::{ENTRY_HEADER_BYTES, Entry, EntryKind};

const PIECE: u8 = 0;
const LIMITS: u8 = 1;
const KEY: u8 = 2;
const SESSION: u8 = 3;
const RESULT: u8 = 4;
const ENCODED_RESULT: u8 = 5;

const PIECE_BYTES: usize = 60 << 10;
/// No row is larger than this.
const ROW_BYTES_MAX: usize = 2 * TXN_BYTES_MAX;

impl Machine for Keys {
    const SECTION: u16 = 0x8009;

    #[inline]
    fn apply(&mut self, _at: &ApplyContext, entry: &Entry) -> Result<(), String> {
        let (header, batch) = (entry.header(), entry.bytes().get(ENTRY_HEADER_BYTES..).unwrap_or_default());
        if header.kind != EntryKind::Normal || header.count == 0 || !is_kv_batch(batch) {
            return Ok(());
        }
        self.apply_batch(header, batch).ok_or_else(|| "a record of the key-value store cannot be decoded".into())
    }

    fn items(&self) -> usize {
        let mut items = 0;
        let Ok(()) = self.each_row::<!>(|_, numbers, parts| {
            let bytes = 8 * numbers.len() + parts.iter().map(|part| part.len()).sum::<usize>();
            items += bytes.div_ceil(PIECE_BYTES);
            Ok(())
        });
        items
    }

    fn save<E>(&self, sink: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let mut item = Vec::new();
        self.each_row(|tag, numbers, parts| {
            item.clear();
            item.push(tag);
            numbers.iter().for_each(|number| item.put_u64_le(*number));
            parts.iter().for_each(|part| item.put_slice(part));
            // The tag of each piece overwrites the last byte of the previous piece, which has been written by then.
            let mut start = 0;
            while item.len() - start > 1 + PIECE_BYTES {
                item[start] = PIECE;
                sink(&item[start..=start + PIECE_BYTES])?;
                start += PIECE_BYTES;
            }
            item[start] = tag;
            sink(&item[start..])
        })
    }

    fn load(&mut self, item: &[u8]) -> Option<()> {
        let (&tag, piece) = item.split_first()?;
        if tag != PIECE && self.scratch.pieces.is_empty() {
            return self.load_row(tag, piece);
        }
        self.scratch.pieces.extend_from_slice(piece);
        if tag == PIECE {
            return (self.scratch.pieces.len() <= ROW_BYTES_MAX).then_some(());
        }
        let row = std::mem::take(&mut self.scratch.pieces);
        self.load_row(tag, &row)
    }
}

impl Keys {
    /// Calls `visit` with the tag, the leading numbers and the remaining parts of each row.
    fn each_row<E>(&self, mut visit: impl FnMut(u8, &[u64], &[&[u8]]) -> Result<(), E>) -> Result<(), E> {
        if *self == Self::default() {
            return Ok(());
        }
        visit(LIMITS, &[self.bytes_max, self.sessions.bytes_max, self.sessions.horizon, self.clock_us], &[])?;
        for entry in self.entries.iter() {
            let (store, Version { key, value, revision, deadline_us }) = (entry.store(), entry.version());
            let deadline_us = deadline_us.filter(|_| !mutant!(CheckpointWithoutDeadlines)).unwrap_or(NEVER);
            let [low, high] = (key.len() as u16).to_le_bytes();
            let parts = [&[store.len() as u8, low, high][..], store.as_bytes(), key.as_bytes(), value];
            visit(KEY, &[revision, deadline_us], &parts)?;
        }
        for session in self.sessions.table.iter().filter(|_| !mutant!(CheckpointWithoutSessions)) {
            let id = session.id();
            visit(SESSION, &[id, session.horizon, session.awaited, session.used_at], &[])?;
            for (seq, result) in session.results.iter() {
                match result {
                    WriteResult::Written { revision, deleted } => visit(RESULT, &[id, *seq, *revision, *deleted], &[])?,
                    WriteResult::Encoded(outcome) => visit(ENCODED_RESULT, &[id, *seq], &[outcome])?,
                }
            }
        }
        Ok(())
    }

    fn load_row(&mut self, tag: u8, mut row: &[u8]) -> Option<()> {
        let (first, second) = (row.try_get_u64_le().ok()?, row.try_get_u64_le().ok()?);
        let mut last_two = || (row.len() == 16).then(|| (row.get_u64_le(), row.get_u64_le()));
        let result = match tag {
            LIMITS => {
                (self.sessions.horizon, self.clock_us) = last_two()?;
                (self.bytes_max, self.sessions.bytes_max) = (first, second);
                return Some(());
            }
            KEY => {
                let (store_len, key_len) = (row.try_get_u8().ok()?, row.try_get_u16_le().ok()?);
                let (store, rest) = row.split_at_checked(store_len.into())?;
                let (key, value) = rest.split_at_checked(key_len.into())?;
                let (store, key) = (std::str::from_utf8(store).ok()?, std::str::from_utf8(key).ok()?);
                let version = Version { key, value, revision: first, deadline_us: Some(second) };
                self.entries.insert(KeyEntry::new(store, version)?);
                return Some(());
            }
            SESSION => {
                let (awaited, used_at) = last_two()?;
                self.sessions.table.insert(Session::new(first, second, awaited, used_at));
                return Some(());
            }
            RESULT => last_two().map(|(revision, deleted)| WriteResult::Written { revision, deleted })?,
            ENCODED_RESULT => WriteResult::Encoded(row.into()),
            _ => return None,
        };
        self.sessions.table.update(&first.to_be_bytes(), |session| session.add(second, result))
    }
}
