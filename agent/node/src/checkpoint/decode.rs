//! Checkpoint deserialization. Validates all lengths, counts and the section order, and returns data only after the
//! footer is verified.

use super::Checkpoint;
use super::content::{ContentReader, Head};
use super::encode::Written;
use super::format::{ITEM_BYTES_MAX, Invalid, OPTIONAL_FROM, SECTION_BYTES, Section};
use crate::machine::old_levels;
use crate::machine::{State, keys::Keys, log::LogMachine, retention::RetentionState};
use bytes::Buf;
use quorate_protocol::codec;
use quorate_protocol::limits::RECORD_BYTES_MAX_CEILING;
use quorate_protocol::record::kv::STORE_STREAM;
use quorate_raft::{Configuration, LogIndex, NodeId, Run, Term};
use std::io;
use xxhash_rust::xxh3::Xxh3;

/// Decodes a checkpoint file of `len` bytes. `read` fills a buffer from the given file offset.
///
/// # Errors
/// Fails if the file is corrupt (with the offset of the first corruption), was written by a newer version, or cannot be
/// read.
pub fn decode(len: u64, read: impl FnMut(u64, &mut [u8]) -> io::Result<()>) -> Result<Checkpoint, Invalid> {
    decode_measured(len, read).map(|(checkpoint, _)| checkpoint)
}

/// Decodes a checkpoint file, and also returns its size and state hash, so that the caller need not encode it again.
pub(super) fn decode_measured(
    len: u64,
    mut read: impl FnMut(u64, &mut [u8]) -> io::Result<()>,
) -> Result<(Checkpoint, Written), Invalid> {
    let mut state_hash = Xxh3::new();
    let mut content = ContentReader::open(len, &mut read)?;
    let mut parts = PartialCheckpoint::default();
    let mut item = Vec::new();
    let mut last_kind = 0;
    while !content.is_at_end()? {
        content.take(SECTION_BYTES, &mut item)?;
        let mut b = item.as_slice();
        let kind = b.get_u16_le();
        b.advance(6);
        let items = b.get_u64_le();
        if kind <= last_kind {
            return Err(content.damaged("a section is duplicated or out of order"));
        }
        last_kind = kind;
        let section = Section::of(kind);
        let is_known = section.is_some() || State::has_section(kind);
        if !is_known && kind < OPTIONAL_FROM {
            return Err(Invalid::Newer { what: format!("section {kind}") });
        }
        let is_hashed = is_known && section != Some(Section::Boots);
        if is_hashed {
            state_hash.update(&item);
        }
        // The item count is untrusted, but each item takes at least four bytes, so the file size bounds this loop.
        for _ in 0..items {
            content.take(4, &mut item)?;
            let n = item.as_slice().get_u32_le() as usize;
            if n > ITEM_BYTES_MAX {
                return Err(content.damaged("an item is too long"));
            }
            content.take(n, &mut item)?;
            if is_hashed {
                state_hash.update(&(n as u32).to_le_bytes());
                state_hash.update(&item);
            }
            let loaded = match section {
                Some(section) => parts.load_item(section, &item),
                None if is_known => parts.state.load(kind, &item),
                None => Some(()),
            };
            loaded.ok_or_else(|| content.damaged("an item cannot be decoded"))?;
        }
    }
    let checkpoint = parts.finish(&content).ok_or_else(|| content.damaged("a section is missing"))?;
    checkpoint.examine().map_err(|what| content.damaged(what))?;
    let (header, last) = (&content.header, &checkpoint.last);
    let same = header.position == last.position() && header.chain == last.chain;
    if !same || header.next_offset != last.next_offset() {
        return Err(content.damaged("the header and the content belong to different entries"));
    }
    if lacks_keys(&checkpoint.state) {
        return Err(content.damaged("its keys are missing, because an older version has rewritten it"));
    }
    Ok((checkpoint, Written { bytes: len, state: state_hash.digest128() }))
}

/// Returns whether keys were written to the log, but the state has no trace of them. `quorate recover` of an older
/// release produces such a checkpoint, because it drops the sections that it skips.
fn lacks_keys(state: &State) -> bool {
    old_levels::has_keys(state.registry.level())
        && state.keys == Keys::default()
        && state.log.all().any(|(stream, _)| stream.starts_with(STORE_STREAM))
}

/// Verifies every checksum of a checkpoint file without decoding its content.
///
/// # Errors
/// Fails like [`decode`].
pub fn verify(len: u64, mut read: impl FnMut(u64, &mut [u8]) -> io::Result<()>) -> Result<(), Invalid> {
    let mut content = ContentReader::open(len, &mut read)?;
    while content.next_chunk()? {}
    Ok(())
}

/// The parts of a checkpoint that have been decoded so far.
#[derive(Default)]
struct PartialCheckpoint {
    head: Option<Head>,
    configuration: Option<Configuration>,
    runs: Vec<Run>,
    boots: Vec<(NodeId, u64, u64)>,
    state: State,
}

impl PartialCheckpoint {
    /// Decodes one item of `section`. Returns `None` if the item is invalid.
    fn load_item(&mut self, section: Section, item: &[u8]) -> Option<()> {
        let mut b = item;
        match section {
            Section::Head => {
                let head = Head::decode(item).filter(|_| self.head.is_none())?;
                self.state.log = LogMachine::at(head.last.next_offset());
                self.state.keep = RetentionState::after(&head.last);
                self.head = Some(head);
            }
            Section::Configuration => {
                let configuration = codec::decode(item, "configuration").ok().filter(|_| self.configuration.is_none());
                self.configuration = Some(configuration?);
            }
            Section::Runs if item.len() == 16 => {
                self.runs.push(Run { first: LogIndex(b.get_u64_le()), term: Term(b.get_u64_le()) });
            }
            Section::Boots if item.len() == 24 => {
                self.boots.push((NodeId::new(b.get_u64_le())?, b.get_u64_le(), b.get_u64_le()))
            }
            Section::Runs | Section::Boots => return None,
        }
        Some(())
    }

    fn finish(self, content: &ContentReader<'_>) -> Option<Checkpoint> {
        let head = self.head?;
        let record_bytes_max = usize::try_from(head.record_bytes_max).ok()?;
        if record_bytes_max > RECORD_BYTES_MAX_CEILING {
            return None;
        }
        Some(Checkpoint {
            cluster: content.header.cluster,
            log_id: content.header.log_id,
            node: content.header.node,
            last: head.last,
            lamport: head.lamport,
            record_bytes_max,
            configuration: (head.configuration_index, self.configuration?),
            runs: self.runs,
            boots: self.boots,
            state: self.state,
        })
    }
}
