//! The log entry: one batch of records or one control command, byte-identical on every node, on disk and on the wire.
//!
//! The payload is opaque here. Frames and files are local to a node and are defined elsewhere.
//!
//! # Layout, version 1 (little-endian)
//!
//! | at | bytes | field |
//! |---:|---:|---|
//! | 0 | 2 | magic `QE` |
//! | 2 | 1 | version, 1 |
//! | 3 | 1 | kind, see [`EntryKind`] |
//! | 4 | 4 | payload length, at most [`ENTRY_PAYLOAD_BYTES_MAX`] |
//! | 8 | 4 | count of records; 0 in every control entry |
//! | 12 | 4 | shard |
//! | 16 | 8 | seed: the first 8 bytes of the log id |
//! | 24 | 8 | index, from 1 |
//! | 32 | 8 | term |
//! | 40 | 8 | base offset: of the first record; in a control entry the next offset |
//! | 48 | 8 | time, µs since the Unix epoch, signed |
//! | 56 | 8 | Lamport clock |
//! | 64 | 8 | session |
//! | 72 | 8 | sequence number in that session |
//! | 80 | 8 | chain hash: XXH3-64 of (the previous entry's chain hash, bytes 0..80, payload CRC) |
//! | 88 | 4 | payload CRC32C |
//! | 92 | 4 | header CRC32C, of bytes 0..92 |
//! | 96 | n | payload |
//!
//! Header and payload have separate checksums, so an entry with a damaged payload can still be identified.
//!
//! # Limitations
//!
//! CRC32C and XXH3 detect accidental corruption, not tampering: TLS and file permissions control who can write. Valid
//! checksums do not prove that an entry belongs at its position in the log. Only [`Entry::follows`] checks that,
//! against its predecessor.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use crc32c::crc32c;
use xxhash_rust::xxh3::xxh3_64;

use crate::{LogIndex, Position, Term, Wall, mutant};

/// Size of an entry header, in bytes.
pub const ENTRY_HEADER_BYTES: usize = 96;
/// Maximum payload size of one entry: 8 MiB. This is a hard limit of the format, checked before any allocation.
pub const ENTRY_PAYLOAD_BYTES_MAX: usize = 8 << 20;
/// Maximum size of an encoded entry, in bytes.
pub const ENTRY_BYTES_MAX: usize = ENTRY_HEADER_BYTES + ENTRY_PAYLOAD_BYTES_MAX;
/// The starting value of a log's hash chain. The first entry uses it in place of the previous entry's hash.
pub const CHAIN_GENESIS: u64 = 0;

/// The payload size from which combining two CRCs is cheaper than checksumming the payload again.
const COMBINE_FROM_BYTES: usize = 4 << 10;
const MAGIC: [u8; 2] = *b"QE";
const VERSION: u8 = 1;
/// Offset of the chain hash in the header. The chain hash links an entry to all earlier entries, and covers the header
/// bytes before this offset. The header CRC covers the bytes before `HEADER_CRC_AT`.
const CHAIN_AT: usize = 80;
const HEADER_CRC_AT: usize = 92;

/// The type of an entry. The discriminant is the value on disk, and an unknown value is an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum EntryKind {
    /// A batch of records.
    Normal = 1,
    /// The first entry of a leader's term (Raft dissertation §6.4).
    Noop = 2,
    /// The set of voters and learners (Raft dissertation §4.1).
    Configuration = 3,
    /// The bootstrap entry, which is the first of a log. It holds the configuration, the log id and the options. It
    /// also assigns the initial member's name to that member's node id.
    Founding = 4,
    /// The assignment of a member name to a node id.
    Registry = 5,
}

impl EntryKind {
    /// Returns the kind with this on-disk value, or `None` if this version does not know it.
    #[must_use]
    pub fn from_u8(value: u8) -> Option<Self> {
        match value {
            1 => Some(Self::Normal),
            2 => Some(Self::Noop),
            3 => Some(Self::Configuration),
            4 => Some(Self::Founding),
            5 => Some(Self::Registry),
            _ => None,
        }
    }

    /// Whether a node must read entries of this kind at startup, before it sends any message.
    #[must_use]
    pub fn is_remembered(self) -> bool {
        matches!(self, Self::Configuration | Self::Founding | Self::Registry)
    }
}

/// The header of an entry: everything except the payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryHeader {
    /// The first 8 bytes of the log id, so that an entry from another log is never accepted in this one.
    pub seed: u64,
    /// The entry's index in the log.
    pub index: LogIndex,
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The type of the entry.
    pub kind: EntryKind,
    /// The offset of the entry's first record. If the entry has no records, this is the offset that the log's next
    /// record will get.
    pub base_offset: u64,
    /// The number of records. It is 0 in control entries, which are all kinds except `Normal`.
    pub count: u32,
    /// The time at which the leader accepted the entry. Never decreases along the log.
    pub time: Wall,
    /// The Lamport clock of the entry's last record.
    pub lamport: u64,
    /// The number of the shard, or 0 for the main log.
    pub shard: u32,
    /// The producer's session id, or 0 if there is none.
    pub session: u64,
    /// The sequence number within the producer's session.
    pub seq: u64,
    /// The chain hash, which covers this entry and all earlier ones.
    pub chain: u64,
    /// The payload length in bytes.
    pub payload_len: u32,
    /// CRC32C of the payload.
    pub payload_crc: u32,
}

impl EntryHeader {
    /// Returns the entry's index and term.
    #[must_use]
    pub fn position(&self) -> Position {
        Position { index: self.index, term: self.term }
    }

    /// Returns the offset of the first record after this entry.
    #[must_use]
    pub fn next_offset(&self) -> u64 {
        self.base_offset.saturating_add(u64::from(self.count))
    }

    /// Returns the size of the encoded entry in bytes, including the header.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        ENTRY_HEADER_BYTES + self.payload_len as usize
    }
}

/// The header fields that the creator of an entry chooses. The others are derived from the payload and the previous
/// entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryFields {
    /// The first 8 bytes of the log id; see [`EntryHeader::seed`].
    pub seed: u64,
    /// The entry's index in the log.
    pub index: LogIndex,
    /// The term of the leader that creates the entry.
    pub term: Term,
    /// The type of the entry.
    pub kind: EntryKind,
    /// The offset of the first record; see [`EntryHeader::base_offset`].
    pub base_offset: u64,
    /// The number of records. It is 0 in control entries, which are all kinds except `Normal`.
    pub count: u32,
    /// The time at which the leader accepted the entry; see [`EntryHeader::time`].
    pub time: Wall,
    /// The Lamport clock of the entry's last record.
    pub lamport: u64,
    /// The number of the shard, or 0 for the main log.
    pub shard: u32,
    /// The producer's session id, or 0 if there is none.
    pub session: u64,
    /// The sequence number within the producer's session.
    pub seq: u64,
}

/// The reason why bytes are not a valid entry, or why an entry is not the expected successor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EntryError {
    /// The input is shorter than the entry's declared length.
    #[error("an entry is cut short")]
    Short,
    /// There are extra bytes after the entry.
    #[error("bytes follow the end of an entry")]
    Trailing,
    /// The magic bytes are wrong, so this is not an entry.
    #[error("not an entry (wrong magic bytes)")]
    Magic,
    /// The entry has a newer format version.
    #[error("entry version {0} is not known here; upgrade this node")]
    Version(u8),
    /// The entry has a kind introduced by a newer version.
    #[error("entry kind {0} is not known here; upgrade this node")]
    Kind(u8),
    /// The payload length exceeds the format's limit.
    #[error("a payload of {0} bytes exceeds the limit of {ENTRY_PAYLOAD_BYTES_MAX}")]
    TooLong(u32),
    /// The input has more entries than the caller allows.
    #[error("more entries than announced")]
    TooMany,
    /// The header checksum does not match.
    #[error("the header's checksum does not match")]
    HeaderCrc,
    /// The payload checksum does not match.
    #[error("the payload's checksum does not match")]
    PayloadCrc,
    /// The checksums match but the fields are inconsistent, which indicates a bug in the entry's creator.
    #[error("the fields contradict each other ({0})")]
    Contradiction(&'static str),
    /// The entry is not the successor of the entry that it was compared with.
    #[error("not the next entry ({0})")]
    NotNext(&'static str),
}

/// A log entry: its decoded header and its encoded bytes, which clones share without copying.
#[derive(Clone, PartialEq, Eq)]
pub struct Entry {
    header: EntryHeader,
    bytes: Bytes,
}

impl Entry {
    /// Encodes a new entry and computes its checksums. `previous_chain` is the chain hash of the preceding entry, or
    /// [`CHAIN_GENESIS`] for the first.
    ///
    /// # Panics
    /// If the payload is longer than [`ENTRY_PAYLOAD_BYTES_MAX`], the index is zero, a control entry has a nonzero
    /// record count, or the offset overflows. The caller must check these beforehand.
    #[must_use]
    pub fn seal(fields: EntryFields, previous_chain: u64, payload: &[u8]) -> Self {
        Self::seal_with_crc(fields, previous_chain, payload, crc32c(payload))
    }

    /// Encodes a new entry like [`seal`](Self::seal), but takes the payload's CRC32C from the caller. The caller
    /// already computed that CRC when it accepted the batch of records. A wrong CRC produces an entry that fails to
    /// decode.
    ///
    /// # Panics
    /// In the same cases as [`seal`](Self::seal).
    #[must_use]
    pub fn seal_with_crc(fields: EntryFields, previous_chain: u64, payload: &[u8], payload_crc: u32) -> Self {
        assert!(payload.len() <= ENTRY_PAYLOAD_BYTES_MAX, "payload of {} bytes exceeds the format", payload.len());
        let mut header = EntryHeader {
            seed: fields.seed,
            index: fields.index,
            term: fields.term,
            kind: fields.kind,
            base_offset: fields.base_offset,
            count: fields.count,
            time: fields.time,
            lamport: fields.lamport,
            shard: fields.shard,
            session: fields.session,
            seq: fields.seq,
            chain: 0,
            payload_len: payload.len() as u32,
            payload_crc,
        };
        if let Err(error) = check_fields(&header) {
            panic!("sealing an entry that no decoder accepts: {error}");
        }
        let mut bytes = BytesMut::with_capacity(ENTRY_HEADER_BYTES + payload.len());
        put_prefix(&mut bytes, &header);
        header.chain = chain(previous_chain, &bytes, payload_crc);
        bytes.extend_from_slice(&header.chain.to_le_bytes());
        bytes.extend_from_slice(&payload_crc.to_le_bytes());
        let header_crc = crc32c(&bytes);
        bytes.extend_from_slice(&header_crc.to_le_bytes());
        bytes.put_slice(payload);
        Self { header, bytes: bytes.freeze() }
    }

    /// Decodes exactly one entry and verifies its checksums.
    ///
    /// # Errors
    /// Fails unless `bytes` is one complete, intact entry of a known version and kind.
    pub fn decode(bytes: Bytes) -> Result<Self, EntryError> {
        let header = decode_header(&bytes)?;
        match bytes.len() - ENTRY_HEADER_BYTES {
            n if n < header.payload_len as usize => return Err(EntryError::Short),
            n if n > header.payload_len as usize => return Err(EntryError::Trailing),
            _ => {}
        }
        if crc32c(&bytes[ENTRY_HEADER_BYTES..]) != header.payload_crc && !mutant!(ChecksumIgnored) {
            return Err(EntryError::PayloadCrc);
        }
        Ok(Self { header, bytes })
    }

    /// Decodes up to `max` consecutive entries without copying, and verifies their checksums. Use
    /// [`follows`](Self::follows) to check that they form a chain.
    ///
    /// # Errors
    /// Fails if an entry is invalid, if bytes are left over, or if there are more than `max` entries.
    pub fn decode_many(mut bytes: Bytes, max: usize) -> Result<Vec<Self>, EntryError> {
        // Do not preallocate `max` entries: a peer controls that value, and memory use must be bounded by the bytes
        // actually received.
        let mut entries = Vec::new();
        while !bytes.is_empty() {
            if entries.len() == max {
                return Err(EntryError::TooMany);
            }
            let len = decode_header(&bytes)?.encoded_len();
            if bytes.len() < len {
                return Err(EntryError::Short);
            }
            entries.push(Self::decode(bytes.split_to(len))?);
        }
        Ok(entries)
    }

    /// Returns the entry's header.
    #[must_use]
    pub fn header(&self) -> &EntryHeader {
        &self.header
    }

    /// Returns the payload, without copying it.
    #[must_use]
    pub fn payload(&self) -> Bytes {
        self.bytes.slice(ENTRY_HEADER_BYTES..)
    }

    /// Returns the encoded entry, exactly as it is written to disk and sent to peers.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Checks that this entry directly follows `previous`: same log, next index, next offset, non-decreasing term and
    /// time, and a matching chain hash.
    ///
    /// # Errors
    /// [`EntryError::NotNext`] names the first field that does not match.
    pub fn follows(&self, previous: &EntryHeader) -> Result<(), EntryError> {
        let h = &self.header;
        if h.seed != previous.seed {
            return Err(EntryError::NotNext("it belongs to another log id"));
        }
        if previous.index.0.checked_add(1) != Some(h.index.0) {
            return Err(EntryError::NotNext("the index is not the next one"));
        }
        if h.term < previous.term {
            return Err(EntryError::NotNext("the term is lower"));
        }
        if h.base_offset != previous.next_offset() {
            return Err(EntryError::NotNext("the offset is not the next one"));
        }
        if h.time < previous.time {
            return Err(EntryError::NotNext("the time is lower"));
        }
        self.chains_to(previous.chain)
    }

    /// Checks that this entry's chain hash is derived from `previous_chain`, the chain hash of the preceding entry.
    ///
    /// # Errors
    /// [`EntryError::NotNext`] if the check fails. This entry and `previous_chain` then come from two logs that diverge
    /// before this entry.
    pub fn chains_to(&self, previous_chain: u64) -> Result<(), EntryError> {
        if chain(previous_chain, &self.bytes[..CHAIN_AT], self.header.payload_crc) == self.header.chain {
            Ok(())
        } else {
            Err(EntryError::NotNext("the chain hash differs: the histories before it are not the same"))
        }
    }

    /// Returns the CRC32C of the whole encoded entry.
    pub(crate) fn crc(&self) -> u32 {
        let (head, payload) = self.bytes.split_at(ENTRY_HEADER_BYTES);
        if payload.len() < COMBINE_FROM_BYTES {
            return crc32c(&self.bytes);
        }
        super::crc::combine(crc32c(head), self.header.payload_crc, self.header.payload_len)
    }
}

impl std::fmt::Debug for Entry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.header.fmt(f)
    }
}

fn chain(previous: u64, prefix: &[u8], payload_crc: u32) -> u64 {
    let mut input = [0; 8 + CHAIN_AT + 4];
    input[..8].copy_from_slice(&previous.to_le_bytes());
    input[8..8 + CHAIN_AT].copy_from_slice(prefix);
    input[8 + CHAIN_AT..].copy_from_slice(&payload_crc.to_le_bytes());
    xxh3_64(&input)
}

/// Appends the first 80 bytes of the header, which the chain hash covers.
fn put_prefix(bytes: &mut BytesMut, h: &EntryHeader) {
    // Encode into a fixed-size array to avoid a capacity check for each field.
    let mut prefix = [0; CHAIN_AT];
    let mut out = &mut prefix[..];
    out.put_slice(&MAGIC);
    out.put_u8(VERSION);
    out.put_u8(h.kind as u8);
    out.put_u32_le(h.payload_len);
    out.put_u32_le(h.count);
    out.put_u32_le(h.shard);
    out.put_u64_le(h.seed);
    out.put_u64_le(h.index.0);
    out.put_u64_le(h.term.0);
    out.put_u64_le(h.base_offset);
    out.put_i64_le(h.time.0);
    out.put_u64_le(h.lamport);
    out.put_u64_le(h.session);
    out.put_u64_le(h.seq);
    bytes.extend_from_slice(&prefix);
}

/// Encodes a header without its payload, in the form that [`decode_header`] reads.
#[must_use]
pub fn encode_header(header: &EntryHeader) -> Vec<u8> {
    let mut bytes = BytesMut::with_capacity(ENTRY_HEADER_BYTES);
    put_prefix(&mut bytes, header);
    bytes.put_u64_le(header.chain);
    bytes.put_u32_le(header.payload_crc);
    let crc = crc32c(&bytes);
    bytes.put_u32_le(crc);
    bytes.to_vec()
}

/// Checks that the header's fields are consistent. Runs before encoding and after decoding.
fn check_fields(h: &EntryHeader) -> Result<(), EntryError> {
    if h.index == LogIndex::ZERO {
        return Err(EntryError::Contradiction("index zero is before the first entry"));
    }
    if h.kind != EntryKind::Normal && h.count != 0 {
        return Err(EntryError::Contradiction("a control entry has a nonzero record count"));
    }
    if h.base_offset.checked_add(u64::from(h.count)).is_none() {
        return Err(EntryError::Contradiction("the offset overflows"));
    }
    Ok(())
}

/// Decodes and validates the header at the start of `bytes`. The payload need not be present.
///
/// # Errors
/// The errors of [`Entry::decode`], except those about the payload.
pub fn decode_header(bytes: &[u8]) -> Result<EntryHeader, EntryError> {
    let Some((mut b, _)) = bytes.split_at_checked(ENTRY_HEADER_BYTES) else { return Err(EntryError::Short) };
    if b[..2] != MAGIC {
        return Err(EntryError::Magic);
    }
    let crc = crc32c(&b[..HEADER_CRC_AT]);
    // Verify the checksum before the version. Otherwise a corrupt version byte would look like a newer format, and the
    // error would ask the operator to upgrade this node.
    if (&b[HEADER_CRC_AT..]).get_u32_le() != crc {
        return Err(EntryError::HeaderCrc);
    }
    b.advance(2);
    let version = b.get_u8();
    if version != VERSION {
        return Err(EntryError::Version(version));
    }
    let kind = b.get_u8();
    let kind = EntryKind::from_u8(kind).ok_or(EntryError::Kind(kind))?;
    let payload_len = b.get_u32_le();
    if payload_len as usize > ENTRY_PAYLOAD_BYTES_MAX {
        return Err(EntryError::TooLong(payload_len));
    }
    let count = b.get_u32_le();
    let shard = b.get_u32_le();
    let header = EntryHeader {
        kind,
        payload_len,
        count,
        shard,
        seed: b.get_u64_le(),
        index: LogIndex(b.get_u64_le()),
        term: Term(b.get_u64_le()),
        base_offset: b.get_u64_le(),
        time: Wall(b.get_i64_le()),
        lamport: b.get_u64_le(),
        session: b.get_u64_le(),
        seq: b.get_u64_le(),
        chain: b.get_u64_le(),
        payload_crc: b.get_u32_le(),
    };
    check_fields(&header)?;
    Ok(header)
}
