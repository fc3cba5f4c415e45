//! The byte layout of a checkpoint file.
//!
//! This module does not interpret the content.
//!
//! # Layout, version 1 (little-endian)
//!
//! A file consists of a header, content chunks and a footer. Trailing bytes are not allowed.
//!
//! | at | bytes | header |
//! |---:|---:|---|
//! | 0 | 8 | magic `QRMCKPT` and a zero |
//! | 8 | 2 | version, 1 |
//! | 10 | 2 | length of this header, 128 |
//! | 12 | 4 | zero |
//! | 16 | 8 | feature bits that a reader must support; none yet |
//! | 24 | 8 | feature bits that a reader may ignore; none yet |
//! | 32 | 16 | cluster id |
//! | 48 | 16 | log id |
//! | 64 | 8 | node id |
//! | 72 | 8 | index of the last applied entry |
//! | 80 | 8 | its term |
//! | 88 | 8 | its chain hash |
//! | 96 | 8 | its next offset |
//! | 104 | 8 | uid: XXH3-64 of bytes 0..104, the seed of the checksums below |
//! | 112 | 12 | zero |
//! | 124 | 4 | CRC32C of bytes 0..124 |
//!
//! | at | bytes | chunk |
//! |---:|---:|---|
//! | 0 | 4 | content length `n`, 1 to [`CHUNK_BYTES_MAX`] |
//! | 4 | n | content |
//! | 4 + n | 4 | CRC32C of (uid, file offset of this chunk, bytes 0..4 + n) |
//!
//! | at | bytes | footer |
//! |---:|---:|---|
//! | 0 | 4 | zero, which is not a valid chunk length |
//! | 4 | 4 | zero |
//! | 8 | 8 | length of the whole file |
//! | 16 | 16 | XXH3-128 of the content of all chunks |
//! | 32 | 8 | number of chunks |
//! | 40 | 4 | zero |
//! | 44 | 4 | CRC32C of (uid, file offset of the footer, bytes 0..44) |
//!
//! The content is a list of sections in ascending order of kind, each kind at most once. A section is
//! `{kind 2, zero 6, items 8}` followed by that number of items `{length 4, bytes}`. A reader skips unknown sections of
//! kind 0x8000 and above, and rejects other unknown sections.
//!
//! | kind | item | items |
//! |---:|---|---|
//! | 1 | the header of the last entry 96, Lamport time 8, `record_bytes_max` 8, index of the configuration 8 | 1 |
//! | 2 | the configuration, MessagePack | 1 |
//! | 3 | a run of entries with the same term: first index 8, term 8 | any |
//! | 4 | a boot: node 8, epoch 8, boot id 8 | any |
//! | 5 | a registry item, MessagePack | any |
//! | 6 | a stream: next sequence number 8, name | any |
//! | 7 and above | an item of another state machine; `SECTIONS` in `machine/mod.rs` lists them | any; no section if unused |
//!
//! Older releases skip the sections from 0x8009 on, although the state is incomplete without them. An older
//! agent would otherwise set aside every checkpoint before it noticed the log's feature level, and an older `backup`
//! would fail instead of copying the file.
//!
//! # What is not protected
//!
//! The checksums detect accidental corruption, not tampering. A file that is read back after fsync may come from a
//! cache. If the disk acknowledges an fsync but loses the data, the checksums detect that at the next startup, which
//! then uses the older file. A file with valid checksums can still be ahead of the log. The reader must check that; see
//! `store`.

use bytes::{Buf, BufMut};
use crc32c::{crc32c, crc32c_append};
use quorate_raft::{LogIndex, NodeId, Position, Term};
use xxhash_rust::xxh3::xxh3_64;

/// The format version that this release writes, and the only one that it reads.
pub const VERSION: u16 = 1;
/// The maximum content size of one chunk, in bytes. A reader buffers one chunk at a time.
pub const CHUNK_BYTES_MAX: usize = 64 << 10;
/// The maximum size of a checkpoint file, in bytes. This is about twice the space needed if keys, locks and streams are
/// all at their limits and have the longest names.
pub const FILE_BYTES_MAX: u64 = 2 << 30;
/// The maximum size of one item in a checkpoint section, in bytes. The largest possible Raft configuration needs 1% of
/// this size.
pub(super) const ITEM_BYTES_MAX: usize = 64 << 10;

pub(super) const HEADER_BYTES: usize = 128;
pub(super) const FOOTER_BYTES: usize = 48;
/// The size of a chunk's length prefix and checksum together.
pub(super) const CHUNK_FRAME_BYTES: usize = 8;
pub(super) const SECTION_BYTES: usize = 16;
/// The lowest section kind that is optional. A reader skips an unknown section if its kind is at least this value.
pub(super) const OPTIONAL_FROM: u16 = 0x8000;

const MAGIC: [u8; 8] = *b"QRMCKPT\0";
const UID_AT: usize = 104;
const CRC_AT: usize = 124;

/// The reason why a checkpoint file cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum Invalid {
    /// The file is corrupt.
    #[error("damaged at byte {at}: {what}")]
    Damaged {
        /// The file offset at which the corruption was detected.
        at: u64,
        /// A description of the corruption.
        what: &'static str,
    },
    /// The file was written by a newer release.
    #[error("written by a newer version ({what})")]
    Newer {
        /// The unsupported version, feature or section.
        what: String,
    },
    /// Reading the file failed.
    #[error("cannot be read: {0}")]
    Io(#[from] std::io::Error),
}

/// The section kinds that do not belong to a state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub(super) enum Section {
    Head = 1,
    Configuration = 2,
    Runs = 3,
    Boots = 4,
}

impl Section {
    pub(super) const ALL: [Self; 4] = [Self::Head, Self::Configuration, Self::Runs, Self::Boots];

    pub(super) fn of(kind: u16) -> Option<Self> {
        Self::ALL.into_iter().find(|s| *s as u16 == kind)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) cluster: [u8; 16],
    pub(super) log_id: [u8; 16],
    pub(super) node: NodeId,
    pub(super) position: Position,
    pub(super) chain: u64,
    pub(super) next_offset: u64,
    pub(super) uid: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Footer {
    pub(super) len: u64,
    pub(super) hash: u128,
    pub(super) chunks: u64,
}

/// Computes the checksum of `bytes` at file offset `at`. The checksum also covers the offset and `uid` (a hash of the
/// file's header), so data from another position or file fails verification.
pub(super) fn checksum(uid: u64, at: u64, bytes: &[u8]) -> u32 {
    crc32c_append(crc32c_append(crc32c(&uid.to_le_bytes()), &at.to_le_bytes()), bytes)
}

impl Header {
    /// Returns the encoded header and the file's uid. The uid is a hash of the header, and seeds the checksums in the
    /// rest of the file.
    pub(super) fn encode(&self) -> (Vec<u8>, u64) {
        let mut out = Vec::with_capacity(HEADER_BYTES);
        out.put_slice(&MAGIC);
        out.put_u16_le(VERSION);
        out.put_u16_le(HEADER_BYTES as u16);
        out.put_bytes(0, 4 + 8 + 8);
        out.put_slice(&self.cluster);
        out.put_slice(&self.log_id);
        out.put_u64_le(self.node.get());
        out.put_u64_le(self.position.index.0);
        out.put_u64_le(self.position.term.0);
        out.put_u64_le(self.chain);
        out.put_u64_le(self.next_offset);
        let uid = xxh3_64(&out);
        out.put_u64_le(uid);
        out.put_bytes(0, CRC_AT - out.len());
        let crc = crc32c(&out);
        out.put_u32_le(crc);
        (out, uid)
    }

    pub(super) fn decode(bytes: &[u8; HEADER_BYTES]) -> Result<Self, Invalid> {
        let damaged = |at, what| Err(Invalid::Damaged { at, what });
        if bytes[..8] != MAGIC {
            return damaged(0, "this is not a checkpoint");
        }
        if (&bytes[CRC_AT..]).get_u32_le() != crc32c(&bytes[..CRC_AT]) {
            return damaged(0, "the header does not match its checksum");
        }
        let mut b = &bytes[8..];
        let (version, len) = (b.get_u16_le(), b.get_u16_le());
        if version != VERSION || usize::from(len) != HEADER_BYTES {
            return Err(Invalid::Newer { what: format!("format version {version}") });
        }
        b.advance(4);
        let (needed, _ignored) = (b.get_u64_le(), b.get_u64_le());
        if needed != 0 {
            return Err(Invalid::Newer { what: format!("feature bits {needed:#x}") });
        }
        let (mut cluster, mut log_id) = ([0; 16], [0; 16]);
        b.copy_to_slice(&mut cluster);
        b.copy_to_slice(&mut log_id);
        let Some(node) = NodeId::new(b.get_u64_le()) else { return damaged(64, "the node id is zero") };
        let position = Position { index: LogIndex(b.get_u64_le()), term: Term(b.get_u64_le()) };
        let (chain, next_offset, uid) = (b.get_u64_le(), b.get_u64_le(), b.get_u64_le());
        if uid != xxh3_64(&bytes[..UID_AT]) {
            return damaged(UID_AT as u64, "the uid does not match the header");
        }
        Ok(Self { cluster, log_id, node, position, chain, next_offset, uid })
    }
}

impl Footer {
    pub(super) fn encode(&self, uid: u64, at: u64) -> Vec<u8> {
        let mut out = Vec::with_capacity(FOOTER_BYTES);
        out.put_u64_le(0);
        out.put_u64_le(self.len);
        out.put_u128_le(self.hash);
        out.put_u64_le(self.chunks);
        out.put_u32_le(0);
        let crc = checksum(uid, at, &out);
        out.put_u32_le(crc);
        out
    }

    pub(super) fn decode(bytes: &[u8; FOOTER_BYTES], uid: u64, at: u64) -> Result<Self, Invalid> {
        let (body, crc) = bytes.split_at(FOOTER_BYTES - 4);
        if checksum(uid, at, body) != { crc }.get_u32_le() {
            return Err(Invalid::Damaged { at, what: "the footer does not match its checksum" });
        }
        let mut b = &body[8..];
        Ok(Self { len: b.get_u64_le(), hash: b.get_u128_le(), chunks: b.get_u64_le() })
    }
}
