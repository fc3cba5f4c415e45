//! The backup file format: a log's records, plus the state that cannot be derived from them.
//!
//! | bytes | content |
//! |---|---|
//! | 8 | `QUORBACK` |
//! | 4 | version: 1; 2 if the saved state has keys, machines or pins; 3 with a base (little-endian, like all integers here) |
//! | 4 | length of the header |
//! | | the header: a [`Header`] as MessagePack with field names |
//! | | the saved state: a checkpoint in its on-disk format, with the length given in the header |
//! | | chunks: a 4-byte length, then that many bytes of complete entries in the log's format; a zero length ends the chunks |
//! | 24 | the entry count, the record count, and the offset after the last record |
//! | 32 | SHA-256 of all preceding bytes |
//! | | the cluster's facts, if their length in the header is nonzero: a MessagePack list of keys and facts |
//! | 32 | only after facts: SHA-256 of all preceding bytes |
//!
//! Version 0.1.0 ignores unknown header fields and everything after the first hash. The facts come last so that it can
//! still restore the records. It would drop keys, state machines and pins without notice, so a file with any of them
//! has version 2, with the same layout. Versions that read that format refuse a state above their feature level.
//!
//! The entries of a compacted shard begin with those of its base, which have the boundary as their offset.
//!
//! This module only encodes and decodes. It does not access agents or data directories.

use aws_lc_rs::digest::{Context, SHA256};
use quorate_node::machine::internal_command::decode_carry;
use quorate_protocol::codec;
use quorate_raft::wal::Entry;
use serde::{Deserialize, Serialize};
use std::io::{self, Read, Write};

/// The first bytes of a backup file.
pub const MAGIC: &[u8; 8] = b"QUORBACK";
const VERSION: u32 = 1;
const VERSION_WITH_NEWER_STATE: u32 = 2;
const VERSION_WITH_BASE: u32 = 3;
const HEADER_BYTES_MAX: u32 = 64 << 10;
/// The maximum total size of the entries in one chunk.
const CHUNK_BYTES_MAX: u32 = 64 << 20;
const HASH_BYTES: usize = 32;
const COUNTS_BYTES: usize = 24;
/// The maximum size of the encoded facts (gossiped key-value pairs). This is ample, because an agent stores at most 16
/// MiB of facts. That bound holds even after a network partition in which each side filled the quota for facts.
const FACTS_BYTES_MAX: u64 = 64 << 20;

/// A compression or archive format that backups are commonly stored in.
#[derive(Debug)]
pub struct Wrapper {
    /// The offset of `magic` in the file.
    at: usize,
    magic: &'static [u8],
    /// Completes the sentence "the file is ...".
    pub description: &'static str,
    /// The command that decompresses or extracts standard input to standard output.
    pub command: &'static str,
}

const fn wrapper(magic: &'static [u8], description: &'static str, command: &'static str) -> Wrapper {
    Wrapper { at: 0, magic, description, command }
}

static WRAPPERS: [Wrapper; 8] = [
    wrapper(b"\x1f\x8b", "compressed with gzip", "gunzip"),
    wrapper(b"\x28\xb5\x2f\xfd", "compressed with zstd", "zstd -dc"),
    // pzstd begins with a skippable frame.
    wrapper(b"\x50\x2a\x4d\x18", "compressed with zstd", "zstd -dc"),
    wrapper(b"\xfd7zXZ\0", "compressed with xz", "xz -dc"),
    wrapper(b"BZh", "compressed with bzip2", "bunzip2"),
    wrapper(b"\x04\x22\x4d\x18", "compressed with lz4", "lz4 -dc"),
    wrapper(b"PK\x03\x04", "compressed with zip", "funzip"),
    Wrapper { at: 257, ..wrapper(b"ustar", "a tar archive", "tar -xOf -") },
];
/// The number of leading bytes needed to recognise every format in `WRAPPERS`.
const WRAPPER_BYTES: u64 = 512;

/// The header of a backup file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The cluster id (the trust domain of the certificates).
    #[serde(with = "serde_bytes")]
    pub(crate) cluster: [u8; 16],
    /// The id of the log that was backed up.
    #[serde(with = "serde_bytes")]
    pub log_id: [u8; 16],
    /// The first available offset of the log that was backed up.
    pub first: u64,
    /// The offset of the first record in this file. If it differs from `first`, this file continues an earlier backup.
    pub from: u64,
    /// The maximum size of a record value in this log.
    pub(crate) record_bytes_max: u64,
    /// The time at which the backup started, in microseconds since the Unix epoch.
    pub time_us: i64,
    /// The length of the state snapshot in this file. Zero if the state can be rebuilt from the records.
    pub(crate) state_bytes: u64,
    /// The length in bytes of the encoded facts (gossiped key-value pairs): zero if the cluster had none, `None` if
    /// they were not saved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) facts_bytes: Option<u64>,
    /// Whether keys have been written, so that only a version that supports them may restore the file.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_keys: bool,
    /// Whether there are state machines or pins, so that only a version that supports them may restore the file.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_pins: bool,
    /// The shard that was backed up, or `None` for the main log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<ShardOrigin>,
    /// If the file begins with the base of a compacted shard: the offset from which it has all records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) boundary: Option<u64>,
    /// Whether this is a full backup in place of an incremental one, because records since the previous backup were gone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) replaces_earlier: bool,
}

/// The position of a shard in its topic. It determines the shard's keys, also if no backup of the main log exists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardOrigin {
    /// The name of the shard's topic.
    pub topic: String,
    /// The number of the shard.
    pub shard: u32,
    /// The number of the topic's first shard.
    pub first_shard: u32,
    /// The number of shards in the topic.
    pub shards: u32,
    /// The number of replicas that each shard should have.
    pub replicas: u32,
}

/// The totals and the checksum of a complete backup file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The number of entries that contain records.
    pub(crate) entries: u64,
    /// The number of records, counted from [`Header::from`].
    pub records: u64,
    /// The offset after the last record.
    pub next: u64,
    /// The file size, in bytes.
    pub bytes: u64,
    /// The SHA-256 of the entire file, as `sha256sum` prints it.
    pub sha256: [u8; HASH_BYTES],
}

/// The reason why a file cannot be read as a complete backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// Reading the file failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The file is corrupt or is not a backup.
    #[error("{0}")]
    Damaged(String),
    /// The file has a newer format version.
    #[error("it was written by a newer version (format {0})")]
    Newer(u32),
    /// The file must be decompressed or extracted first.
    #[error("it is {}", .0.description)]
    Wrapped(&'static Wrapper),
}

fn damaged(why: impl ToString) -> BackupError {
    BackupError::Damaged(why.to_string())
}

/// A reader or writer that hashes and counts the bytes that pass through it.
struct Hashed<T> {
    inner: T,
    hash: Context,
    bytes: u64,
}

impl<T> Hashed<T> {
    fn new(inner: T) -> Self {
        Self { inner, hash: Context::new(&SHA256), bytes: 0 }
    }

    fn sum(&self) -> [u8; HASH_BYTES] {
        let mut sum = [0; HASH_BYTES];
        sum.copy_from_slice(self.hash.clone().finish().as_ref());
        sum
    }
}

impl<W: Write> Hashed<W> {
    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.hash.update(bytes);
        self.bytes += bytes.len() as u64;
        self.inner.write_all(bytes)
    }
}

impl<R: Read> Hashed<R> {
    fn take(&mut self, len: usize) -> Result<Vec<u8>, BackupError> {
        // `len` is untrusted, so cap the preallocation and grow only as bytes arrive.
        let mut bytes = Vec::with_capacity(len.min(2 << 20));
        (&mut self.inner).take(len as u64).read_to_end(&mut bytes)?;
        if bytes.len() < len {
            return Err(BackupError::Damaged("it is truncated".into()));
        }
        self.hash.update(&bytes);
        self.bytes += len as u64;
        Ok(bytes)
    }

    fn read_u32(&mut self) -> Result<u32, BackupError> {
        let bytes = self.take(4)?;
        Ok(bytes.first_chunk().map_or(0, |bytes| u32::from_le_bytes(*bytes)))
    }

    /// Reads the magic bytes. If they are wrong, the error names the file's actual format.
    fn check_magic(&mut self) -> Result<(), BackupError> {
        let mut start = Vec::new();
        (&mut self.inner).take(MAGIC.len() as u64).read_to_end(&mut start)?;
        if start == MAGIC {
            self.hash.update(MAGIC);
            self.bytes += MAGIC.len() as u64;
            return Ok(());
        }
        (&mut self.inner).take(WRAPPER_BYTES).read_to_end(&mut start)?;
        let matches = |wrapper: &&Wrapper| start.get(wrapper.at..).is_some_and(|rest| rest.starts_with(wrapper.magic));
        Err(match (WRAPPERS.iter().find(matches), start.first()) {
            (Some(wrapper), _) => BackupError::Wrapped(wrapper),
            (None, None) => damaged("it is empty"),
            (None, Some(b'{')) => damaged("it is JSON, and `quorate import` reads the files of `quorate export`"),
            (None, Some(_)) => damaged("it does not begin with a backup header"),
        })
    }

    /// Reads a hash and verifies it against all preceding bytes.
    fn check_hash(&mut self) -> Result<(), BackupError> {
        let expected = self.sum();
        if self.take(HASH_BYTES)? == expected { Ok(()) } else { Err(damaged("its hash does not match its contents")) }
    }
}

pub(crate) struct Writer<W> {
    to: Hashed<W>,
    entries: u64,
    records: u64,
    next: u64,
}

impl<W> std::fmt::Debug for Writer<W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Writer").field("next", &self.next).finish_non_exhaustive()
    }
}

impl<W: Write> Writer<W> {
    /// Writes the file header. The caller then writes the saved state, followed by the entries.
    ///
    /// # Errors
    /// Fails if the underlying writer fails.
    pub(crate) fn begin(to: W, header: &Header) -> io::Result<Self> {
        let mut to = Hashed::new(to);
        let encoded = codec::encode_named(header);
        to.put(MAGIC)?;
        let version = match header {
            Header { boundary: Some(_), .. } => VERSION_WITH_BASE,
            Header { has_keys: true, .. } | Header { has_pins: true, .. } => VERSION_WITH_NEWER_STATE,
            _ => VERSION,
        };
        to.put(&version.to_le_bytes())?;
        to.put(&(encoded.len() as u32).to_le_bytes())?;
        to.put(&encoded)?;
        Ok(Self { to, entries: 0, records: 0, next: header.from })
    }

    /// Writes a chunk of the saved state.
    ///
    /// # Errors
    /// Fails if the underlying writer fails.
    pub(crate) fn state(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.to.put(chunk)
    }

    /// Writes consecutive entries that contain records, as one chunk.
    ///
    /// # Errors
    /// Fails if the underlying writer fails.
    pub(crate) fn entries(&mut self, entries: &[Entry]) -> io::Result<()> {
        let len: usize = entries.iter().map(|entry| entry.bytes().len()).sum();
        if len == 0 {
            return Ok(());
        }
        self.to.put(&(len as u32).to_le_bytes())?;
        for entry in entries {
            self.to.put(entry.bytes())?;
            let end = entry.header().next_offset();
            self.entries += 1;
            self.records += decode_carry(entry).map_or(end.saturating_sub(self.next), |(carry, _)| carry.size.records);
            self.next = end;
        }
        Ok(())
    }

    /// Writes the trailer and the encoded key-value `facts`, and returns the underlying writer. The length of `facts`
    /// must match the header.
    ///
    /// # Errors
    /// Fails if the underlying writer fails.
    pub(crate) fn end(mut self, facts: &[u8]) -> io::Result<(W, Summary)> {
        let Self { entries, records, next, .. } = self;
        self.to.put(&0_u32.to_le_bytes())?;
        for number in [entries, records, next] {
            self.to.put(&number.to_le_bytes())?;
        }
        self.to.put(&self.to.sum())?;
        if !facts.is_empty() {
            self.to.put(facts)?;
            self.to.put(&self.to.sum())?;
        }
        self.to.inner.flush()?;
        let (bytes, sha256) = (self.to.bytes, self.to.sum());
        Ok((self.to.inner, Summary { entries, records, next, bytes, sha256 }))
    }
}

/// Reads a backup and checks every byte. Treat the returned data as unverified until `finish` succeeds.
pub struct Reader<R> {
    from: Hashed<R>,
    header: Header,
    /// The unread entries of the current chunk. `None` after the last chunk.
    chunk: Option<std::vec::IntoIter<Entry>>,
    entries: u64,
    records: u64,
    next: u64,
}

impl<R: Read> Reader<R> {
    /// Reads the header and the saved state. The state is empty if the file has none.
    pub(crate) fn open(from: R) -> Result<(Self, Vec<u8>), BackupError> {
        let mut from = Hashed::new(from);
        from.check_magic()?;
        match from.read_u32()? {
            VERSION | VERSION_WITH_NEWER_STATE | VERSION_WITH_BASE => {}
            version => return Err(BackupError::Newer(version)),
        }
        let len = from.read_u32()?;
        if len > HEADER_BYTES_MAX {
            return Err(damaged("its header is too long"));
        }
        let header: Header = codec::decode(&from.take(len as usize)?, "header of a backup").map_err(damaged)?;
        if header.facts_bytes > Some(FACTS_BYTES_MAX) {
            return Err(damaged("its facts are too long"));
        }
        let state = from.take(usize::try_from(header.state_bytes).map_err(|_| damaged("its state is too long"))?)?;
        let (chunk, next) = (Some(Vec::new().into_iter()), header.from);
        Ok((Self { from, header, chunk, entries: 0, records: 0, next }, state))
    }

    pub(crate) fn header(&self) -> &Header {
        &self.header
    }

    /// Returns the next entry, or `None` after the last one.
    pub(crate) fn next_entry(&mut self) -> Result<Option<Entry>, BackupError> {
        while let Some(chunk) = &mut self.chunk {
            let Some(entry) = chunk.next() else {
                self.chunk = self.next_chunk()?.map(Vec::into_iter);
                continue;
            };
            if let Some(boundary) = self.header.boundary.filter(|boundary| self.next < *boundary) {
                return self.count_carry(&entry, boundary).map(|()| Some(entry));
            }
            let (base, end) = (entry.header().base_offset, entry.header().next_offset());
            // The first entry may start before the backup's first offset, because the entry's leading records may have
            // been trimmed.
            let follows = base == self.next || (self.entries == 0 && base < self.next);
            if !follows || end <= self.next {
                return Err(damaged(format!("records are missing at offset {}", self.next)));
            }
            self.entries += 1;
            self.records += end - self.next;
            self.next = end;
            return Ok(Some(entry));
        }
        Ok(None)
    }

    /// Checks that `entry` continues the base.
    fn count_carry(&mut self, entry: &Entry, boundary: u64) -> Result<(), BackupError> {
        let from = if self.entries == 0 { 0 } else { self.next };
        let carried = decode_carry(entry).filter(|(carry, _)| carry.from == from && carry.next <= boundary);
        let (carry, _) = carried.ok_or_else(|| damaged(format!("its base is incomplete at offset {}", self.next)))?;
        self.entries += 1;
        self.records += carry.size.records;
        self.next = carry.next;
        Ok(())
    }

    fn next_chunk(&mut self) -> Result<Option<Vec<Entry>>, BackupError> {
        match self.from.read_u32()? {
            0 => Ok(None),
            len if len > CHUNK_BYTES_MAX => Err(damaged("one of its chunks is too long")),
            len => Entry::decode_many(self.from.take(len as usize)?.into(), usize::MAX).map(Some).map_err(damaged),
        }
    }

    /// Reads the rest of the file and verifies its hashes. Returns the file's summary and the encoded key-value facts.
    pub(crate) fn finish(mut self) -> Result<(Summary, Vec<u8>), BackupError> {
        while self.next_entry()?.is_some() {}
        let Self { mut from, header, entries, records, next, .. } = self;
        if from.take(COUNTS_BYTES)? != [entries, records, next].map(u64::to_le_bytes).concat() {
            return Err(damaged("its totals do not match its records"));
        }
        from.check_hash()?;
        let facts = from.take(header.facts_bytes.unwrap_or(0) as usize)?;
        if !facts.is_empty() {
            from.check_hash()?;
        }
        let summary = Summary { entries, records, next, bytes: from.bytes, sha256: from.sum() };
        // Trailing padding is harmless. A second, concatenated backup is rejected, because its records would be dropped
        // silently.
        if from.take(MAGIC.len()).is_ok_and(|more| more == MAGIC) {
            return Err(damaged("it is several backups joined together, and each must be a file of its own"));
        }
        Ok((summary, facts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_raft::wal::{CHAIN_GENESIS, EntryFields, EntryKind};
    use quorate_raft::{LogIndex, Term, Wall};

    fn entry(index: u64, base_offset: u64, count: u32) -> Entry {
        let fields = EntryFields {
            seed: 1,
            index: LogIndex(index),
            term: Term(1),
            kind: EntryKind::Normal,
            base_offset,
            count,
            time: Wall(5),
            lamport: 1,
            shard: 0,
            session: 0,
            seq: 0,
        };
        Entry::seal(fields, CHAIN_GENESIS, b"payload")
    }

    fn example(facts: &[u8]) -> (Vec<u8>, Header, Summary) {
        let header = Header {
            cluster: [1; 16],
            log_id: [2; 16],
            first: 5,
            from: 5,
            record_bytes_max: 9,
            time_us: -3,
            state_bytes: 4,
            facts_bytes: Some(facts.len() as u64),
            has_keys: false,
            has_pins: false,
            boundary: None,
            replaces_earlier: false,
            origin: None,
        };
        let mut writer = Writer::begin(Vec::new(), &header).unwrap();
        writer.state(b"stat").and_then(|()| writer.state(b"")).unwrap();
        writer.entries(&[entry(7, 3, 4), entry(9, 7, 1)]).unwrap();
        writer.entries(&[]).unwrap();
        writer.entries(&[entry(12, 8, 2)]).unwrap();
        let (bytes, summary) = writer.end(facts).unwrap();
        (bytes, header, summary)
    }

    fn check(bytes: &[u8]) -> Result<(Summary, Vec<u8>), BackupError> {
        Reader::open(bytes)?.0.finish()
    }

    #[test]
    fn backup_round_trips() {
        for facts in [&b""[..], b"facts"] {
            let (bytes, header, summary) = example(facts);
            assert_eq!((summary.entries, summary.records, summary.next), (3, 5, 10));
            assert_eq!(summary.bytes, bytes.len() as u64);
            assert_eq!(summary.sha256, aws_lc_rs::digest::digest(&SHA256, &bytes).as_ref());
            let (mut reader, state) = Reader::open(&bytes[..]).unwrap();
            assert_eq!((reader.header(), &state[..]), (&header, &b"stat"[..]));
            assert_eq!(std::iter::from_fn(|| reader.next_entry().unwrap()).count(), 3);
            assert_eq!(reader.finish().unwrap(), (summary, facts.to_vec()));
        }
    }

    /// Facts (gossiped key-value pairs) are stored after the file's first hash. An older reader that does not support
    /// facts stops at that hash, so everything up to the hash must be a complete backup.
    #[test]
    fn facts_are_appended_after_complete_version_1_backup() {
        let (bytes, ..) = example(b"facts");
        let (without, trailer) = bytes.split_at(bytes.len() - b"facts".len() - HASH_BYTES);
        let (contents, hash) = without.split_at(without.len() - HASH_BYTES);
        assert!(contents.starts_with(b"QUORBACK\x01\0\0\0") && trailer.starts_with(b"facts"));
        assert_eq!(hash, aws_lc_rs::digest::digest(&SHA256, contents).as_ref());
    }

    #[test]
    fn concatenated_backups_are_rejected_but_padding_is_accepted() {
        let (bytes, ..) = example(b"facts");
        let with = |more: &[u8]| check(&[&bytes[..], more].concat());
        assert!(with(&bytes).unwrap_err().to_string().contains("several backups"));
        with(&[0; 512]).unwrap();
    }

    #[test]
    fn corruption_or_truncation_at_any_byte_is_rejected() {
        let (bytes, ..) = example(b"facts");
        for at in 0..bytes.len() {
            let mut other = bytes.clone();
            other[at] ^= 0x20;
            assert!(check(&other).is_err(), "byte {at}");
            assert!(check(&bytes[..at]).is_err(), "cut at {at}");
        }
    }

    #[test]
    fn error_identifies_compressed_archived_or_json_input() {
        let tar = [&b"day.backup"[..], &[0; 247], b"ustar  \0"].concat();
        let files: [(&[u8], &str); 7] = [
            (b"\x1f\x8b\x08", "gzip"),
            (b"\x28\xb5\x2f\xfd\x04\x58\0\0\0", "zstd"),
            (b"\xfd7zXZ\0\0\x04", "xz"),
            (b"BZh91AY&SY", "bzip2"),
            (&tar, "tar"),
            (b"{\"offset\":0}", "quorate import"),
            (b"", "empty"),
        ];
        for (bytes, name) in files {
            assert!(check(bytes).unwrap_err().to_string().contains(name), "{name}");
        }
    }
}
