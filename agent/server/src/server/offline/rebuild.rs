//! Builds a new log offline from the entries of another log, recomputing their checksums and chain hashes for the new
//! log id.
//!
//! The new log is staged, and has no effect until it replaces the old one; see `data_dir::archive`.

use crate::server::data_dir::files::at;
use crate::server::error::Error;
use bytes::Bytes;
use quorate_raft::wal::{self, Batch, Disk, Entry, EntryFields, EntryHeader, EntryKind, Meta, Opened, OsDisk};
use quorate_raft::{HardState, LogIndex, Term};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Bytes of entries written per fsync.
const BATCH_BYTES: usize = 4 << 20;

/// Writes a new log offline, recomputing each entry's checksum and chain hash for the new log id.
#[derive(Debug)]
pub(super) struct LogBuilder {
    opened: Opened,
    path: PathBuf,
    log_id: [u8; 16],
    chain: u64,
    last: Option<EntryHeader>,
    pending: Vec<Entry>,
    pending_bytes: usize,
}

impl LogBuilder {
    /// Creates an empty log in the directory `path`. `meta` must contain a log id. `has_shards` marks it as the main log
    /// of a directory that has stored a catalog.
    pub(super) fn create(path: &Path, meta: Meta, seed: u64, has_shards: bool) -> Result<Self, Error> {
        let log_error = |error| Error::from_wal(path, error);
        let disk = OsDisk::open(path).map_err(at("open", path))?;
        // The data directory lock already excludes other processes.
        let disk: Arc<dyn Disk> = Arc::new(disk.guarded_otherwise());
        wal::create_marked(&disk, meta, has_shards).map_err(log_error)?;
        let opened = wal::open(disk, wal::Options { seed, ..wal::Options::default() }).map_err(log_error)?;
        let (log_id, chain) = (meta.log_id.unwrap_or_default(), meta.start.chain);
        let path = path.to_path_buf();
        Ok(Self { opened, path, log_id, chain, last: None, pending: Vec::new(), pending_bytes: 0 })
    }

    /// Returns the header of the last entry appended.
    pub(super) fn last(&self) -> Option<&EntryHeader> {
        self.last.as_ref()
    }

    /// Computes an entry's checksum with the new log's seed, and appends the entry.
    pub(super) fn push(&mut self, fields: EntryFields, payload: &Bytes) -> Result<Entry, Error> {
        let fields = EntryFields { seed: quorate_node::node::log_seed(&self.log_id), ..fields };
        let entry = Entry::seal(fields, self.chain, payload);
        self.chain = entry.header().chain;
        self.last = Some(*entry.header());
        self.pending_bytes += entry.bytes().len();
        self.pending.push(entry.clone());
        if self.pending_bytes >= BATCH_BYTES {
            self.flush()?;
        }
        Ok(entry)
    }

    /// Returns the chain hash of an appended entry, or `None` if the log does not have it.
    pub(super) fn chain_of(&mut self, index: LogIndex) -> Result<Option<u64>, Error> {
        if index < self.opened.reader.first_index() {
            return Ok(None);
        }
        self.flush()?;
        let header = self.opened.reader.header(index).map_err(|error| Error::from_wal(&self.path, error))?;
        Ok(header.map(|header| header.chain))
    }

    /// Appends a control entry, which has no records, after `last`.
    pub(super) fn push_control(
        &mut self,
        last: &EntryHeader,
        term: Term,
        kind: EntryKind,
        payload: &Bytes,
    ) -> Result<Entry, Error> {
        let fields = EntryFields { term, kind, count: 0, ..next(last) };
        self.push(fields, payload)
    }

    /// Makes all appended entries durable, and sets the log's current term to `term`.
    pub(super) fn finish(&mut self, term: Term) -> Result<(), Error> {
        self.write(Some(HardState { term, vote: None }))
    }

    /// Makes all appended entries durable.
    pub(super) fn flush(&mut self) -> Result<(), Error> {
        self.write(None)
    }

    fn write(&mut self, hard_state: Option<HardState>) -> Result<(), Error> {
        self.pending_bytes = 0;
        let batch = Batch { hard_state, append: std::mem::take(&mut self.pending), ..Batch::default() };
        let writer = &mut self.opened.writer;
        writer.write(&batch).and_then(|()| writer.sync()).map_err(|error| Error::from_wal(&self.path, error))
    }
}

/// Returns the fields for the entry after `last`, with the same kind and record count.
fn next(last: &EntryHeader) -> EntryFields {
    EntryFields { index: last.index.next(), base_offset: last.next_offset(), session: 0, seq: 0, ..fields_of(last) }
}

/// Returns the fields from which the entry with this header was built.
pub(super) fn fields_of(header: &EntryHeader) -> EntryFields {
    EntryFields {
        seed: header.seed,
        index: header.index,
        term: header.term,
        kind: header.kind,
        base_offset: header.base_offset,
        count: header.count,
        time: header.time,
        lamport: header.lamport,
        shard: header.shard,
        session: header.session,
        seq: header.seq,
    }
}

/// Returns the header of a placeholder entry for a log that starts at the offset in `next`. The placeholder precedes
/// the log's first entry, and is never stored or read.
pub(super) fn placeholder_header(log_id: &[u8; 16], next: EntryFields) -> EntryHeader {
    let seed = quorate_node::node::log_seed(log_id);
    let fields = EntryFields { seed, index: LogIndex(1), kind: EntryKind::Noop, count: 0, ..next };
    *Entry::seal(fields, wal::CHAIN_GENESIS, b"").header()
}
