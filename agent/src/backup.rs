//! Backup: the records of a log in one file, with what only the state tells about them.
//!
//! | bytes | |
//! |---|---|
//! | 8 | `QUORBACK` |
//! | 4 | version, little-endian like all numbers here: 1 |
//! | 4 | length of the header |
//! | | the header: MessagePack [`Header`], with names |
//! | | the saved state: a checkpoint as it stands on disk, as long as the header says |
//! | | pieces: 4 bytes of length, then that many bytes of whole entries as they stand in the log; a length of zero ends them |
//! | 24 | the numbers of entries and records, and the offset behind the last one |
//! | 32 | SHA-256 of all before it |
//!
//! It knows neither agents nor directories.

use crate::codec;
use quorate_raft::wal::Entry;
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};
use std::io::{self, Read, Write};

pub(crate) const MAGIC: &[u8; 8] = b"QUORBACK";
const VERSION: u32 = 1;
const HEADER_BYTES_MAX: u32 = 64 << 10;
/// Entries are at most this long together, in one piece of a file.
const PIECE_BYTES_MAX: u32 = 64 << 20;
const HASH_BYTES: usize = 32;
const COUNTS_BYTES: usize = 24;

/// What stands at the beginning.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    /// The trust domain.
    #[serde(with = "serde_bytes")]
    pub(crate) cluster: [u8; 16],
    /// Of which log.
    #[serde(with = "serde_bytes")]
    pub(crate) log_id: [u8; 16],
    /// The first record of that log.
    pub(crate) first: u64,
    /// The first record of this file; it goes on behind another file if that is not the first of the log.
    pub(crate) from: u64,
    /// The largest value of a record in this log.
    pub(crate) record_bytes_max: u64,
    /// When it was begun, in microseconds since 1970.
    pub(crate) time_us: i64,
    /// How long the saved state is; zero if the records tell all.
    pub(crate) state_bytes: u64,
}

/// What stands in a whole file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Summary {
    /// Entries that hold records.
    pub(crate) entries: u64,
    /// Records from [`Header::from`] on.
    pub(crate) records: u64,
    /// The offset behind the last one.
    pub(crate) next: u64,
    /// Of the file, in bytes.
    pub(crate) bytes: u64,
    /// Of the whole file, as `sha256sum` prints it.
    pub(crate) sha256: [u8; HASH_BYTES],
}

/// Why a file is no whole backup.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Invalid {
    /// The system cannot read it.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// Another program wrote it, or it is damaged.
    #[error("{0}")]
    Damaged(String),
    /// A newer program wrote it.
    #[error("a newer program wrote it (format {0})")]
    Newer(u32),
}

/// Something that is hashed and counted on its way.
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
    fn take(&mut self, len: usize) -> Result<Vec<u8>, Invalid> {
        // Not sized by `len` alone: only bytes that are there may cost memory.
        let mut bytes = Vec::with_capacity(len.min(2 << 20));
        (&mut self.inner).take(len as u64).read_to_end(&mut bytes)?;
        if bytes.len() < len {
            return Err(Invalid::Damaged("it ends too early".into()));
        }
        self.hash.update(&bytes);
        self.bytes += len as u64;
        Ok(bytes)
    }

    fn number(&mut self) -> Result<u32, Invalid> {
        let bytes = self.take(4)?;
        Ok(bytes.first_chunk().map_or(0, |bytes| u32::from_le_bytes(*bytes)))
    }
}

/// A file that is being written.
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
    /// Begins a file. The saved state follows, then the entries.
    ///
    /// # Errors
    /// Whatever the system says.
    pub(crate) fn begin(to: W, header: &Header) -> io::Result<Self> {
        let mut to = Hashed::new(to);
        let encoded = codec::encode_named(header);
        to.put(MAGIC)?;
        to.put(&VERSION.to_le_bytes())?;
        to.put(&(encoded.len() as u32).to_le_bytes())?;
        to.put(&encoded)?;
        Ok(Self { to, entries: 0, records: 0, next: header.from })
    }

    /// A piece of the saved state.
    ///
    /// # Errors
    /// Whatever the system says.
    pub(crate) fn state(&mut self, piece: &[u8]) -> io::Result<()> {
        self.to.put(piece)
    }

    /// Entries that hold records, each behind the one before.
    ///
    /// # Errors
    /// Whatever the system says.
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
            self.records += end.saturating_sub(self.next);
            self.next = end;
        }
        Ok(())
    }

    /// Ends the file, and gives back where it was written to.
    ///
    /// # Errors
    /// Whatever the system says.
    pub(crate) fn end(mut self) -> io::Result<(W, Summary)> {
        let Self { entries, records, next, .. } = self;
        self.to.put(&0_u32.to_le_bytes())?;
        for number in [entries, records, next] {
            self.to.put(&number.to_le_bytes())?;
        }
        self.to.put(&self.to.sum())?;
        self.to.inner.flush()?;
        let (bytes, sha256) = (self.to.bytes, self.to.sum());
        Ok((self.to.inner, Summary { entries, records, next, bytes, sha256 }))
    }
}

/// What a reader is given, in this order.
#[derive(Debug)]
pub(crate) enum Part<'a> {
    /// The beginning.
    Header(&'a Header),
    /// The saved state, if there is one.
    State(Vec<u8>),
    /// The next entry.
    Entry(Entry),
}

/// Reads a whole file and checks every byte. What `visit` says against it ends that.
///
/// # Errors
/// Why it is no whole backup. What was given out by then must not be used.
pub(crate) fn read(
    from: impl Read,
    visit: &mut dyn FnMut(Part<'_>) -> Result<(), String>,
) -> Result<(Header, Summary), Invalid> {
    let damaged = |what: &str| Invalid::Damaged(what.to_owned());
    let mut from = Hashed::new(from);
    if from.take(MAGIC.len())? != MAGIC {
        return Err(damaged("it does not begin as a backup does"));
    }
    match from.number()? {
        VERSION => {}
        version => return Err(Invalid::Newer(version)),
    }
    let len = from.number()?;
    if len > HEADER_BYTES_MAX {
        return Err(damaged("its header is too long"));
    }
    let header: Header =
        codec::decode(&from.take(len as usize)?, "header of a backup").map_err(|error| damaged(&error.to_string()))?;
    visit(Part::Header(&header)).map_err(Invalid::Damaged)?;
    if header.state_bytes > 0 {
        let len = usize::try_from(header.state_bytes).map_err(|_| damaged("its state is too long"))?;
        visit(Part::State(from.take(len)?)).map_err(Invalid::Damaged)?;
    }
    let (mut entries, mut records, mut next) = (0, 0, header.from);
    loop {
        let len = from.number()?;
        if len == 0 {
            break;
        }
        if len > PIECE_BYTES_MAX {
            return Err(damaged("a piece of it is too long"));
        }
        let piece = from.take(len as usize)?;
        let piece = Entry::decode_many(piece.into(), usize::MAX).map_err(|e| Invalid::Damaged(e.to_string()))?;
        for entry in piece {
            let head = entry.header();
            // The first one may begin earlier.
            let follows = head.base_offset == next || (entries == 0 && head.base_offset < next);
            if !follows || head.next_offset() <= next {
                return Err(Invalid::Damaged(format!("records are missing at offset {next}")));
            }
            (entries, records, next) = (entries + 1, records + head.next_offset() - next, head.next_offset());
            visit(Part::Entry(entry)).map_err(Invalid::Damaged)?;
        }
    }
    let counts = from.take(COUNTS_BYTES)?;
    let mut told = counts.chunks_exact(8).map(|n| n.first_chunk().map_or(0, |n| u64::from_le_bytes(*n)));
    if [entries, records, next].iter().any(|seen| told.next() != Some(*seen)) {
        return Err(damaged("its end tells of other records"));
    }
    let expected = from.sum();
    if from.take(HASH_BYTES)? != expected {
        return Err(damaged("its hash is another one"));
    }
    let summary = Summary { entries, records, next, bytes: from.bytes, sha256: from.sum() };
    // Padding does no harm, but the records of a second backup would be left out without a word.
    if from.take(MAGIC.len()).is_ok_and(|more| more == MAGIC) {
        return Err(damaged("it is several backups joined together, and each must be a file of its own"));
    }
    Ok((header, summary))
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

    fn example() -> (Vec<u8>, Header, Summary) {
        let header = Header {
            cluster: [1; 16],
            log_id: [2; 16],
            first: 5,
            from: 5,
            record_bytes_max: 9,
            time_us: -3,
            state_bytes: 4,
        };
        let mut writer = Writer::begin(Vec::new(), &header).unwrap();
        writer.state(b"stat").and_then(|()| writer.state(b"")).unwrap();
        writer.entries(&[entry(7, 3, 4), entry(9, 7, 1)]).unwrap();
        writer.entries(&[]).unwrap();
        writer.entries(&[entry(12, 8, 2)]).unwrap();
        let (bytes, summary) = writer.end().unwrap();
        (bytes, header, summary)
    }

    #[test]
    fn what_was_written_comes_back() {
        let (bytes, header, summary) = example();
        assert_eq!((summary.entries, summary.records, summary.next), (3, 5, 10));
        assert_eq!(summary.bytes, bytes.len() as u64);
        let mut parts = 0;
        let read = read(&bytes[..], &mut |part| {
            parts += 1;
            match part {
                Part::State(state) if state != b"stat" => Err("another state".into()),
                _ => Ok(()),
            }
        });
        assert_eq!((read.unwrap(), parts), ((header, summary), 5));
    }

    #[test]
    fn backups_that_were_joined_are_refused_and_padding_is_not() {
        let (bytes, ..) = example();
        let with = |more: &[u8]| read(&[&bytes[..], more].concat()[..], &mut |_| Ok(()));
        assert!(with(&bytes).unwrap_err().to_string().contains("several backups"));
        with(&[0; 512]).unwrap();
    }

    /// Every byte counts, and every end that comes too early is seen.
    #[test]
    fn a_damaged_file_is_refused_wherever_it_is_damaged() {
        let (bytes, ..) = example();
        for at in 0..bytes.len() {
            let mut other = bytes.clone();
            other[at] ^= 0x20;
            assert!(read(&other[..], &mut |_| Ok(())).is_err(), "byte {at}");
            assert!(read(&bytes[..at], &mut |_| Ok(())).is_err(), "cut at {at}");
        }
    }
}
