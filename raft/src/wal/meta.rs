//! The log's metadata: the node's identity, its term and vote, and the newest segment. It is stored in two copies.
//!
//! Each change is written and synced to one copy and then to the other, before the caller may send a response that
//! depends on it. A single damaged or torn copy therefore loses nothing. Writing the copies alternately would not be
//! enough: corruption of the newer one would silently restore an old vote.
//!
//! # Layout of `meta.a` and `meta.b`, version 2 (little-endian, [`META_BYTES`] bytes, one sector)
//!
//! | at | bytes | field |
//! |---:|---:|---|
//! | 0 | 8 | magic `QUORMETA` |
//! | 8 | 4 | version, 2; version 1 has only zeros from 152 on |
//! | 12 | 4 | compatible features, 0 |
//! | 16 | 4 | incompatible features; bit 0: the log may be trimmed, and may hold entries that older versions misread; bit 1: the node has stored a catalog of shards |
//! | 20 | 4 | bit 0: there is a log id; 1: a suspect position; 2: an entry header at 184; 3: the log ends at the offset stored at 144 |
//! | 24 | 8 | generation: incremented with each change; the valid copy with the higher one is used |
//! | 32 | 16 | cluster id |
//! | 48 | 8 | node id |
//! | 56 | 16 | log id |
//! | 72 | 8 | boot epoch |
//! | 80 | 8 | term |
//! | 88 | 8 | vote, 0 for none |
//! | 96 | 8 | start: index of the entry before the first retained one |
//! | 104 | 8 | start: its term |
//! | 112 | 8 | start: its chain hash |
//! | 120 | 8 | start: the next offset after it |
//! | 128 | 8 | newest segment: seq, 0 for none |
//! | 136 | 8 | newest segment: uid |
//! | 144 | 8 | newest segment: bytes known to be durable |
//! | 152 | 8 | newest segment: base index, 0 if not known |
//! | 160 | 8 | suspect: index |
//! | 168 | 8 | suspect: term |
//! | 176 | 8 | zero |
//! | 184 | 96 | header of the last entry before the offset stored at 144, encoded as in an entry |
//! | 280 | 228 | zeros |
//! | 508 | 4 | CRC32C of bytes 0..508; at this offset in every version |
//!
//! # Limitations
//!
//! If both copies are damaged at once, the node must not vote again under this id. A directory restored from an old
//! backup looks healthy: only peers that remember a higher boot epoch can detect it.

use std::sync::Arc;

use bytes::{Buf, BufMut};
use crc32c::crc32c;

use super::disk::{self, Disk, File};
use super::entry::{self, CHAIN_GENESIS, Entry, EntryError, EntryHeader};
use super::error::{Context, Error};
use super::names::{META_FILES, TMP_SUFFIX};
use super::reserved_space::ReservedSpace;
use crate::mutant;
use crate::{HardState, LogIndex, NodeId, Position, Term};

/// Size of each metadata file, in bytes.
pub const META_BYTES: usize = 512;

const MAGIC: [u8; 8] = *b"QUORMETA";
const VERSION: u32 = 2;
const CRC_AT: usize = META_BYTES - 4;
const FIELDS_END_1: usize = 152;
const FIELDS_END: usize = 280;
const HAS_LOG_ID: u32 = 1;
const HAS_SUSPECT: u32 = 2;
const HAS_LAST: u32 = 4;
const ENDS: u32 = 8;
/// Bit 0 of the feature flags that make older versions refuse the log. If it is set, the log may have been trimmed, or
/// may hold entries that older versions would misread.
const FEATURE_TRIMMED: u32 = 1;
/// Bit 1 of the same flags. If it is set, the node has stored a catalog of shards, which older versions would ignore.
const FEATURE_SHARDS: u32 = 2;
const INCOMPATIBLE_AT: u64 = 16;

/// The log's metadata: the persistent state that a node loads before it reads any entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Meta {
    /// The cluster id, which identifies the trust domain.
    pub cluster: [u8; 16],
    /// The id of the node that owns this directory.
    pub node: NodeId,
    /// The id of the replicated log, or `None` until the first entry. It never changes once set.
    pub log_id: Option<[u8; 16]>,
    /// The number of times this directory has been opened.
    pub boot_epoch: u64,
    /// The Raft term and vote.
    pub hard_state: HardState,
    /// The position after which the retained log begins.
    pub start: Start,
    /// The newest segment. The log maintains this field itself.
    pub tail: Option<Tail>,
    /// The highest position that this node may have acknowledged but cannot verify, because the end of its log was
    /// damaged. Recovery raises this position when it finds such damage. The position persists across restarts until a
    /// [`Batch`](super::Batch) clears it.
    pub suspect: Option<Position>,
}

/// The log start, which describes the entry just before the first retained one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Start {
    /// The index and term of the entry just before the first retained one; zero if the log was never trimmed.
    pub position: Position,
    /// The chain hash of the entry just before the first retained one.
    pub chain: u64,
    /// The offset of the first record after the log start.
    pub next_offset: u64,
}

impl Default for Start {
    fn default() -> Self {
        Self { position: Position::ZERO, chain: CHAIN_GENESIS, next_offset: 0 }
    }
}

/// The newest segment that may hold an acknowledged entry. The metadata records this segment, so that recovery notices
/// if the segment's file is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tail {
    /// The segment's sequence number.
    pub seq: u64,
    /// The segment's unique id.
    pub uid: u64,
    /// The index of the segment's first entry, or zero if an older version wrote the metadata.
    pub base: u64,
    /// The number of bytes that were durable when the metadata was written. More may be durable now.
    pub durable: u64,
    /// The last log entry before the offset `durable`. `None` if there is none, or if an older version wrote the
    /// metadata.
    pub last: Option<EntryHeader>,
    /// Whether the log ends exactly at `durable`. Any later bytes in the file are ignored, because recovery could not
    /// verify them.
    pub ends: bool,
}

impl Meta {
    /// Creates the metadata of a new node.
    #[must_use]
    pub fn new(cluster: [u8; 16], node: NodeId) -> Self {
        Self {
            cluster,
            node,
            log_id: None,
            boot_epoch: 0,
            hard_state: HardState::default(),
            start: Start::default(),
            tail: None,
            suspect: None,
        }
    }

    /// Returns this node's metadata after its log is reset to an empty one that begins at `start`. The vote is kept
    /// unless `start` has a higher term. The `suspect` position, up to which acknowledged entries may have been lost,
    /// is always kept.
    #[must_use]
    pub fn after_reset(&self, log_id: [u8; 16], start: Start) -> Self {
        let current = self.hard_state;
        let vote_holds = !crate::mutant!(VoteLostAtNewBeginning) && current.term >= start.position.term;
        let hard_state =
            if vote_holds { current } else { HardState { term: current.term.max(start.position.term), vote: None } };
        Self { log_id: Some(log_id), hard_state, start, tail: None, ..*self }
    }

    /// Returns the seed (the first 8 bytes of the log id) that every entry carries, or `None` if there is no log id.
    #[must_use]
    pub fn seed(&self) -> Option<u64> {
        self.log_id.map(|id| (&id[..]).get_u64_le())
    }

    /// Checks that `entry` directly follows `last`, or the log start if `last` is `None`.
    pub(super) fn check_next(&self, entry: &Entry, last: Option<&EntryHeader>) -> Result<(), EntryError> {
        let head = entry.header();
        if Some(head.seed) != self.seed() {
            return Err(EntryError::NotNext("it belongs to another log id"));
        }
        if let Some(last) = last {
            return entry.follows(last);
        }
        if self.start.position.index.0.checked_add(1) != Some(head.index.0) {
            return Err(EntryError::NotNext("the index is not the next one"));
        }
        if head.term < self.start.position.term {
            return Err(EntryError::NotNext("the term is lower"));
        }
        if head.base_offset != self.start.next_offset {
            return Err(EntryError::NotNext("the offset is not the next one"));
        }
        entry.chains_to(self.start.chain)
    }

    fn encode(&self, generation: u64, incompatible: u32) -> Vec<u8> {
        let mut out = Vec::with_capacity(META_BYTES);
        out.put_slice(&MAGIC);
        out.put_u32_le(VERSION);
        out.put_u32_le(0);
        out.put_u32_le(incompatible);
        let last = self.tail.and_then(|tail| tail.last);
        let flag = |is: bool, bit: u32| if is { bit } else { 0 };
        out.put_u32_le(
            flag(self.log_id.is_some(), HAS_LOG_ID)
                | flag(self.suspect.is_some(), HAS_SUSPECT)
                | flag(last.is_some(), HAS_LAST)
                | flag(self.tail.is_some_and(|tail| tail.ends), ENDS),
        );
        out.put_u64_le(generation);
        out.put_slice(&self.cluster);
        out.put_u64_le(self.node.get());
        out.put_slice(&self.log_id.unwrap_or_default());
        out.put_u64_le(self.boot_epoch);
        out.put_u64_le(self.hard_state.term.0);
        out.put_u64_le(self.hard_state.vote.map_or(0, NodeId::get));
        out.put_u64_le(self.start.position.index.0);
        out.put_u64_le(self.start.position.term.0);
        out.put_u64_le(self.start.chain);
        out.put_u64_le(self.start.next_offset);
        let (seq, uid, base, durable) = self.tail.map_or((0, 0, 0, 0), |t| (t.seq, t.uid, t.base, t.durable));
        out.put_u64_le(seq);
        out.put_u64_le(uid);
        out.put_u64_le(durable);
        out.put_u64_le(base);
        let suspect = self.suspect.unwrap_or(Position::ZERO);
        out.put_u64_le(suspect.index.0);
        out.put_u64_le(suspect.term.0);
        out.put_u64_le(0);
        if let Some(last) = last {
            out.put_slice(&entry::encode_header(&last));
        }
        out.resize(CRC_AT, 0);
        let crc = crc32c(&out);
        out.put_u32_le(crc);
        out
    }
}

/// Decodes one metadata copy, and returns its generation and contents.
pub(super) fn decode(bytes: &[u8], name: &str) -> Result<(u64, Meta), Error> {
    let corrupt = |what: &str| Error::corrupt(name, 0, what);
    if bytes.len() != META_BYTES {
        return Err(corrupt("the file has the wrong length"));
    }
    let mut b = bytes;
    if b[..8] != MAGIC {
        return Err(corrupt("it does not begin like a meta file"));
    }
    if (&b[CRC_AT..]).get_u32_le() != crc32c(&b[..CRC_AT]) {
        return Err(corrupt("the checksum does not match"));
    }
    let all = b;
    b.advance(8);
    let version = b.get_u32_le();
    let _compatible = b.get_u32_le();
    let incompatible = b.get_u32_le();
    let (fields_end, known_flags) = match version {
        1 => (FIELDS_END_1, HAS_LOG_ID),
        _ => (FIELDS_END, HAS_LOG_ID | HAS_SUSPECT | HAS_LAST | ENDS),
    };
    if !(1..=VERSION).contains(&version) || incompatible & !(FEATURE_TRIMMED | FEATURE_SHARDS) != 0 {
        let what = format!("meta version {version}, incompatible features {incompatible:#x}");
        return Err(Error::Newer { file: name.to_owned(), what });
    }
    let flags = b.get_u32_le();
    let generation = b.get_u64_le();
    let mut cluster = [0; 16];
    b.copy_to_slice(&mut cluster);
    let node = NodeId::new(b.get_u64_le()).ok_or_else(|| corrupt("the node id is zero"))?;
    let mut log_id = [0; 16];
    b.copy_to_slice(&mut log_id);
    let boot_epoch = b.get_u64_le();
    let hard_state = HardState { term: Term(b.get_u64_le()), vote: NodeId::new(b.get_u64_le()) };
    let start = Start {
        position: Position { index: LogIndex(b.get_u64_le()), term: Term(b.get_u64_le()) },
        chain: b.get_u64_le(),
        next_offset: b.get_u64_le(),
    };
    let (seq, uid, durable, base) = (b.get_u64_le(), b.get_u64_le(), b.get_u64_le(), b.get_u64_le());
    let suspect = Position { index: LogIndex(b.get_u64_le()), term: Term(b.get_u64_le()) };
    let rest_is_zero = all[fields_end..CRC_AT].iter().all(|b| *b == 0);
    if flags & !known_flags != 0 || !rest_is_zero || b.get_u64_le() != 0 {
        return Err(corrupt("fields that this version does not use are not zero"));
    }
    let last = match flags & HAS_LAST {
        0 => None,
        _ => Some(entry::decode_header(b).map_err(|_| corrupt("the header of the last entry is wrong"))?),
    };
    let tail = Tail { seq, uid, base, durable, last, ends: flags & ENDS != 0 };
    let meta = Meta {
        cluster,
        node,
        log_id: (flags & HAS_LOG_ID != 0).then_some(log_id),
        boot_epoch,
        hard_state,
        start,
        tail: (tail.seq != 0).then_some(tail),
        suspect: (flags & HAS_SUSPECT != 0).then_some(suspect),
    };
    Ok((generation, meta))
}

/// The two open metadata files.
pub(super) struct MetaFiles {
    reserved_space: Arc<ReservedSpace>,
    files: [Arc<dyn File>; 2],
    generation: u64,
    incompatible: u32,
    /// The metadata that is durable.
    stored: Meta,
    /// Index of the metadata copy to write first, which is the older or torn copy. The newer, valid copy is thus not
    /// overwritten until the first write is durable.
    first: usize,
    /// The file name of the metadata copy that was found damaged when the log was opened, and a description of the
    /// damage.
    damaged_copy: Option<(String, String)>,
}

impl MetaFiles {
    /// Creates both copies, renaming each into place once it is complete. One copy is enough to open the log, so a
    /// crash leaves either no log or a usable one.
    pub(super) fn create(disk: &dyn Disk, meta: &Meta, has_shards: bool) -> Result<(), Error> {
        let trimmed = if meta.start == Start::default() { 0 } else { FEATURE_TRIMMED };
        let incompatible = trimmed | if has_shards { FEATURE_SHARDS } else { 0 };
        for name in META_FILES {
            let tmp = format!("{name}{TMP_SUFFIX}");
            write_new(disk, &tmp, &meta.encode(1, incompatible))?;
            disk.rename(&tmp, name).context("rename", &tmp)?;
            disk.sync_dir().context("sync", "the data directory")?;
        }
        Ok(())
    }

    /// Reads both metadata copies. One of them may be missing or damaged. The next [`write`](Self::write) repairs that
    /// copy, and opening the log always performs such a write.
    pub(super) fn open(
        disk: &dyn Disk,
        reserved_space: &Arc<ReservedSpace>,
        names: &[String],
    ) -> Result<(Self, Meta), Error> {
        let mut copies = Vec::with_capacity(META_FILES.len());
        for name in META_FILES {
            copies.push(read_copy(disk, names, name)?);
        }
        let generation = |copy: &Result<(u64, Meta), Error>| copy.as_ref().map_or(0, |(g, _)| *g);
        let first = usize::from(generation(&copies[0]) > generation(&copies[1]));
        // Fail if a newer version wrote one of the copies. That copy is not damaged, and continuing would overwrite it.
        if let Some(at) = copies.iter().position(|c| matches!(c, Err(Error::Newer { .. }))) {
            return Err(copies.swap_remove(at).map_or_else(|error| error, |_| Error::Missing));
        }
        let damaged_copy = copies.iter().zip(META_FILES).find_map(|(copy, name)| match copy {
            Err(Error::Corrupt { what, .. }) => Some((name.to_owned(), what.clone())),
            Err(Error::Io { source, .. }) => Some((name.to_owned(), format!("the system cannot read it ({source})"))),
            Err(error) => Some((name.to_owned(), error.to_string())),
            Ok(_) => None,
        });
        // An unreadable page cannot be partially overwritten, so recreate such a copy as a new file.
        let is_unreadable = |copy: &Result<(u64, Meta), Error>| matches!(copy, Err(Error::Io { .. }));
        let unreadable = [is_unreadable(&copies[0]), is_unreadable(&copies[1])];
        let (generation, meta) = copies.swap_remove(1 - first).map_err(Error::io_as_corrupt)?;
        let incompatible = read_incompatible(disk, META_FILES[1 - first])?;
        let mut files = Vec::with_capacity(META_FILES.len());
        for (name, is_unreadable) in META_FILES.into_iter().zip(unreadable) {
            if is_unreadable || !names.iter().any(|n| n == name) {
                let tmp = format!("{name}{TMP_SUFFIX}");
                write_new(disk, &tmp, &meta.encode(generation, incompatible))?;
                disk.rename(&tmp, name).context("rename", &tmp)?;
            }
            files.push(disk.open(name).context("open", name)?);
        }
        let [a, b] = [files.swap_remove(0), files.swap_remove(0)];
        Ok((
            Self {
                reserved_space: reserved_space.clone(),
                files: [a, b],
                generation,
                incompatible,
                stored: meta,
                first,
                damaged_copy,
            },
            meta,
        ))
    }

    /// Returns the newer of the readable copies, without changing anything.
    pub(super) fn peek(disk: &dyn Disk, names: &[String]) -> Result<Meta, Error> {
        let [a, b] = META_FILES;
        match (read_copy(disk, names, a)?, read_copy(disk, names, b)?) {
            (Err(error @ Error::Newer { .. }), _) | (_, Err(error @ Error::Newer { .. })) => Err(error),
            (Ok(a), Ok(b)) => Ok(if b.0 > a.0 { b.1 } else { a.1 }),
            (Ok((_, meta)), Err(_)) | (Err(_), Ok((_, meta))) => Ok(meta),
            (Err(error), Err(_)) => Err(error.io_as_corrupt()),
        }
    }

    /// Returns whether a readable copy has the feature flag for shards, without changing anything.
    pub(super) fn peek_has_shards(disk: &dyn Disk, names: &[String]) -> Result<bool, Error> {
        Self::peek(disk, names)?;
        for name in META_FILES {
            if read_copy(disk, names, name)?.is_ok() && read_incompatible(disk, name)? & FEATURE_SHARDS != 0 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Takes the name of the metadata copy that was found damaged when the log was opened, and a description of the
    /// damage. The next write repairs that copy.
    pub(super) fn damaged_copy(&mut self) -> Option<(String, String)> {
        self.damaged_copy.take()
    }

    /// Returns the open file of the copy `META_FILES[at]`.
    pub(super) fn open_copy(&self, at: usize) -> &Arc<dyn File> {
        &self.files[at]
    }

    /// Continues with `file`, which has the same contents, as the copy `META_FILES[at]`.
    pub(super) fn replace_copy(&mut self, at: usize, file: Arc<dyn File>) {
        self.files[at] = file;
    }

    /// Sets the feature flag that makes older versions refuse the log. The flag reaches the disk with the next write.
    /// Returns whether the flag was unset before.
    pub(super) fn forbid_older(&mut self) -> bool {
        self.set_incompatible(FEATURE_TRIMMED)
    }

    /// Sets the feature flag for shards, like [`forbid_older`](Self::forbid_older).
    pub(super) fn set_has_shards(&mut self) -> bool {
        self.set_incompatible(FEATURE_SHARDS)
    }

    pub(super) fn has_shards(&self) -> bool {
        self.incompatible & FEATURE_SHARDS != 0
    }

    fn set_incompatible(&mut self, feature: u32) -> bool {
        let was_unset = self.incompatible & feature == 0;
        self.incompatible |= feature;
        was_unset
    }

    /// Writes and syncs `meta` to both copies. If the disk is full, frees the space that the log has reserved and
    /// retries. After an error, either the old or the new metadata may be on disk, so the caller must send no response
    /// that depends on either.
    pub(super) fn write(&mut self, meta: &Meta) -> Result<(), Error> {
        self.assert_may_become(meta);
        self.generation += 1;
        let bytes = meta.encode(self.generation, self.incompatible);
        for at in [self.first, 1 - self.first] {
            if at != self.first && mutant!(MetaWrittenOnce) {
                break;
            }
            // A retry rewrites the whole copy, so it does not depend on what a failed sync left behind.
            self.reserved_space.retry_releasing(|| self.write_copy(at, &bytes))?;
        }
        self.stored = *meta;
        Ok(())
    }

    /// Asserts that `new` takes back nothing that may have been sent to peers. The writer refuses such a batch, so a
    /// failure here is a bug in the writer.
    fn assert_may_become(&self, new: &Meta) {
        let old = &self.stored;
        assert!(new.cluster == old.cluster && new.node == old.node, "the log's owner would change");
        assert!(old.log_id.is_none() || new.log_id == old.log_id, "the log id would change");
        assert!(new.boot_epoch >= old.boot_epoch, "the boot epoch would decrease");
        assert!(new.hard_state.term >= old.hard_state.term, "the term would decrease");
        if new.hard_state.term == old.hard_state.term && old.hard_state.vote.is_some() {
            assert_eq!(new.hard_state.vote, old.hard_state.vote, "the vote of a term would change");
        }
        assert!(new.start.position.index >= old.start.position.index, "the log would start at a deleted entry");
        if new.start != old.start {
            assert!(self.incompatible & FEATURE_TRIMMED != 0, "older versions would misread the trimmed log");
        }
    }

    fn write_copy(&self, at: usize, bytes: &[u8]) -> Result<(), Error> {
        let (file, name) = (&self.files[at], META_FILES[at]);
        file.write_at(bytes, 0).context("write", name)?;
        if file.len().context("measure", name)? != META_BYTES as u64 {
            file.set_len(META_BYTES as u64).context("cut", name)?;
        }
        // `fdatasync` is enough, because the overwrite does not change the file length. Unlike `fsync`, it does not
        // make a vote wait for the file system journal.
        if mutant!(MetaNotSynced) { Ok(()) } else { file.sync_data().context("sync", name) }
    }
}

/// Reads one metadata copy. A damaged or missing copy is returned as the inner error.
fn read_copy(disk: &dyn Disk, names: &[String], name: &str) -> Result<Result<(u64, Meta), Error>, Error> {
    if !names.iter().any(|n| n == name) {
        return Ok(Err(Error::corrupt(name, 0, "the file is missing")));
    }
    let file = disk.open(name).context("open", name)?;
    let len = file.len().context("measure", name)?;
    if len != META_BYTES as u64 {
        return Ok(Err(Error::corrupt(name, 0, "the file has the wrong length")));
    }
    let mut bytes = vec![0; META_BYTES];
    // A read error is not fatal, because the other copy holds the same metadata.
    Ok(file.read_at(&mut bytes, 0).context("read", name).and_then(|()| decode(&bytes, name)))
}

/// Reads the incompatible features of a metadata copy that is known to be valid.
fn read_incompatible(disk: &dyn Disk, name: &str) -> Result<u32, Error> {
    let mut bits = [0; 4];
    disk.open(name).and_then(|file| file.read_at(&mut bits, INCOMPATIBLE_AT)).context("read", name)?;
    Ok(u32::from_le_bytes(bits))
}

fn write_new(disk: &dyn Disk, name: &str, bytes: &[u8]) -> Result<(), Error> {
    disk::remove_if_exists(disk, name).context("remove", name)?;
    let file = disk.create(name).context("create", name)?;
    file.write_at(bytes, 0).context("write", name)?;
    file.sync_all().context("sync", name)
}
