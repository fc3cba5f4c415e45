//! The write-ahead log. It makes the term, the vote and entries durable before they are acknowledged.
//!
//! Payloads are opaque, and the log runs no threads of its own. It never fabricates an entry: damaged entries are
//! reported until they are replaced with verified copies from a peer.
//!
//! | file | contents |
//! |---|---|
//! | `entry` | a batch of records, byte-identical on every node |
//! | `frame` | the local envelope of an entry, bound to a file offset |
//! | `segment` | the file that holds frames |
//! | `meta` | the metadata (identity, term and vote), in two copies |
//! | `reserved_space` | disk space that is released when a vote or a startup needs it |
//! | `open_segments` | the cache of the segment files that readers use |
//! | `resources` | the reserved space and that cache, which several logs can share |
//! | `sidecar` | an index file that caches the result of scanning a segment |
//! | `discovery` | which segments exist, and which are missing |
//! | `walk`, `hole` | scanning the frames of one segment, skipping damage |
//! | `recover` | recovery at startup |
//! | `damaged` | the public types that report damage |
//! | `repair`, `install` | replacing damaged entries with a peer's: in the background, and the steps that need the writer |
//! | `lost_files` | noticing deleted and shortened files, and restoring those that are still open |
//! | `trim` | deleting old segments |
//! | `scrub` | background verification of sealed segments |
//! | `verify`, `verifier` | read-only verification of a whole log |
//! | `view` | the in-memory map from live entries to segments |
//! | `writer`, `reader` | the write and read handles |
//! | `batch`, `active` | the writer's input, and the segment being appended to |
//! | `queue` | pending writes, and which of them may be reordered |
//! | `disk`, `os`, `sim` | the storage interface, with a real and a fault-injecting implementation |
//!
//! # Directory layout
//!
//! The directory contains `lock`, `meta.a`, `meta.b`, segments (`.wal`) and their sidecars (`.idx`). Each module
//! documents its byte layout. Unrelated files are not touched.
//!
//! # Write order
//!
//! To start a new segment, the writer:
//!
//! 1. prepares it under a temporary name and syncs it;
//! 2. truncates the previous segment to the end of its frames and syncs it;
//! 3. renames the new segment and syncs the directory;
//! 4. writes and syncs both copies of the metadata;
//! 5. writes the first frame.
//!
//! Truncating the log starts a new segment whose base index is the first dropped entry, so nothing is rewritten in
//! place.

mod active;
mod batch;
mod crc;
mod damaged;
mod discovery;
mod disk;
mod entry;
mod error;
mod frame;
mod group;
mod hole;
mod install;
mod lost_files;
mod meta;
mod names;
mod open_segments;
mod options;
mod os;
mod queue;
mod reader;
mod recover;
mod repair;
mod reserved_space;
mod resources;
mod scrub;
mod segment;
mod sidecar;
#[cfg(any(test, feature = "sim"))]
pub mod sim;
mod trim;
mod verified;
mod verifier;
mod verify;
mod view;
mod walk;
mod writer;

#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;

use crate::LogIndex;

pub use batch::Batch;
pub use damaged::{DAMAGED_RANGES_MAX, DamagedRange, Repaired, ScrubCursor, Scrubbed, SuspectTail};
pub use disk::{Disk, File, Lock, Space};
pub use entry::{
    CHAIN_GENESIS, ENTRY_BYTES_MAX, ENTRY_HEADER_BYTES, ENTRY_PAYLOAD_BYTES_MAX, Entry, EntryError, EntryFields,
    EntryHeader, EntryKind, decode_header, encode_header,
};
pub use error::Error;
pub use group::{Group, WriteBlocked};
#[doc(hidden)]
pub use lost_files::LengthCursor;
pub use meta::{META_BYTES, Meta, Start, Tail};
pub use options::Options;
pub use os::OsDisk;
pub use queue::Queue;
pub use reader::Reader;
pub use recover::Recovered;
pub use repair::{Proven, RepairProgress, Repairer};
#[doc(hidden)]
pub use resources::Resources;
pub use segment::{SEGMENT_BYTES_MAX, SEGMENT_HEADER_BYTES};
#[doc(hidden)]
pub use trim::Erasable;
pub use trim::Outdated;
pub use verified::{DAMAGES_MAX, Damage, TornTail, Verified, VerifyEvent};
pub use verify::verify;
pub use writer::Writer;

use error::Context;
use meta::MetaFiles;
use reader::Shared;
use segment::FileKind;
use view::View;

/// The lock file that marks the directory as in use by a process.
const LOCK_FILE: &str = "lock";

/// An open log, as returned by [`open`].
#[derive(Debug)]
pub struct Opened {
    /// The log's only writer.
    pub writer: Writer,
    /// A reader, which can be cloned.
    pub reader: Reader,
    /// The log's metadata. Its boot epoch, which counts how often the log was opened, already includes this opening.
    pub meta: Meta,
    /// The result of recovery.
    pub recovered: Recovered,
}

impl Opened {
    /// Returns the control entries (such as configurations) after index `after`, in ascending order. A node needs them
    /// before it sends any message. A damaged entry is returned only if its segment's index file has a copy. Otherwise
    /// the entry is omitted here and reported in a damaged range.
    ///
    /// # Errors
    /// I/O errors, or any other read error except a damaged range.
    pub fn control(&self, after: LogIndex) -> Result<Vec<Entry>, Error> {
        let mut control = Vec::new();
        for index in self.recovered.control.iter().filter(|index| **index > after) {
            let remembered = self.recovered.remembered.binary_search_by_key(index, |e| e.header().index);
            if let Some(entry) = remembered.ok().and_then(|at| self.recovered.remembered.get(at)) {
                control.push(entry.clone());
                continue;
            }
            match self.reader.read(*index, *index, usize::MAX) {
                Ok(entries) => control.extend(entries),
                Err(Error::Corrupt { entries: Some(_), .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(control)
    }
}

/// Returns whether the directory contains a log.
///
/// # Errors
/// Fails if the directory cannot be listed.
pub fn exists(disk: &Arc<dyn Disk>) -> Result<bool, Error> {
    Ok(first_log_file(&list(disk.as_ref())?).is_some())
}

/// Reads the log's metadata (identity, term and vote) without locking or modifying the directory. If the log is in use,
/// the result may be stale.
///
/// # Errors
/// [`Error::Missing`] if there is no log, [`Error::Newer`], an I/O error, or [`Error::Corrupt`] if neither copy of the
/// metadata can be read.
pub fn peek(disk: &dyn Disk) -> Result<Meta, Error> {
    let names = list(disk)?;
    if first_log_file(&names).is_none() {
        return Err(Error::Missing);
    }
    MetaFiles::peek(disk, &names)
}

/// Reads the metadata of a log that is not in use. Unlike [`peek`], this takes the directory lock, so the result is
/// final.
///
/// # Errors
/// The errors of [`peek`], and [`Error::Locked`] if a writer has the log open.
pub fn peek_at_rest(disk: &dyn Disk) -> Result<Meta, Error> {
    let _lock = lock(disk)?;
    peek(disk)
}

/// Creates a log in an empty directory. Both copies of the metadata are durable on return. A crash during the call
/// leaves either no log or the new one.
///
/// # Errors
/// [`Error::Exists`] if the directory contains a metadata or segment file, [`Error::Locked`], or an I/O error.
pub fn create(disk: &Arc<dyn Disk>, meta: Meta) -> Result<(), Error> {
    create_marked(disk, meta, false)
}

/// Creates a log like [`create`], with the mark of [`Writer::set_has_shards`] if `has_shards` is true.
#[doc(hidden)]
pub fn create_marked(disk: &Arc<dyn Disk>, meta: Meta, has_shards: bool) -> Result<(), Error> {
    let _lock = lock(disk.as_ref())?;
    if let Some(file) = first_log_file(&list(disk.as_ref())?) {
        return Err(Error::Exists { file: file.to_owned() });
    }
    MetaFiles::create(disk.as_ref(), &Meta { tail: None, ..meta }, has_shards)
}

/// Returns whether the log has the mark of [`Writer::set_has_shards`]. Reads and fails like [`peek`].
#[doc(hidden)]
pub fn peek_has_shards(disk: &dyn Disk) -> Result<bool, Error> {
    let names = list(disk)?;
    if first_log_file(&names).is_none() {
        return Err(Error::Missing);
    }
    MetaFiles::peek_has_shards(disk, &names)
}

/// Opens and recovers a log.
///
/// Takes the directory lock. Then reads the metadata, the index files of old segments and the entries of recent
/// segments. Truncates a torn write, and syncs all data that the result describes. Also increments the boot epoch,
/// which counts how often the log was opened.
///
/// Damaged entries do not prevent opening: see [`Recovered::damaged`] and [`Recovered::suspect`]. If the disk is full,
/// opening frees the space that the log had reserved: see [`Writer::keep_ballast`].
///
/// # Errors
/// [`Error::Missing`], [`Error::Locked`], [`Error::Newer`], an I/O error, or [`Error::Corrupt`] with file and offset.
/// `Corrupt` has three causes: both copies of the metadata are damaged, a file belongs to another log, or recovery
/// cannot determine which entries are lost. After `Corrupt`, the only possible change to the log is that a torn write
/// was truncated.
pub fn open(disk: Arc<dyn Disk>, options: Options) -> Result<Opened, Error> {
    let resources = Resources::own(&disk);
    resources.reserved_space.detect_existing(&list(disk.as_ref())?);
    open_with(disk, &resources, options)
}

impl Resources {
    /// Opens a log that uses these resources, and frees any space that the log has reserved for itself.
    ///
    /// # Errors
    /// The errors of [`open`].
    pub fn open(&self, disk: Arc<dyn Disk>, options: Options) -> Result<Opened, Error> {
        reserved_space::remove_files(disk.as_ref());
        open_with(disk, self, options)
    }
}

fn open_with(disk: Arc<dyn Disk>, resources: &Resources, options: Options) -> Result<Opened, Error> {
    let mut lock = Some(lock(disk.as_ref())?);
    let options = options.clamped();
    let opened = resources.reserved_space.retry_releasing(|| open_locked(&disk, resources, &options, &mut lock))?;
    resources.reserved_space.after_startup();
    Ok(opened)
}

/// Recovers the log while `lock` is held, and moves the lock into the writer on success. Retrying after a failure is
/// safe: it is equivalent to a restart.
fn open_locked(
    disk: &Arc<dyn Disk>,
    resources: &Resources,
    options: &Options,
    lock: &mut Option<Box<dyn Lock>>,
) -> Result<Opened, Error> {
    let names = list(disk.as_ref())?;
    if first_log_file(&names).is_none() {
        return Err(Error::Missing);
    }
    let (mut files, mut meta) = MetaFiles::open(disk.as_ref(), &resources.reserved_space, &names)?;
    let view = View::new(meta.start, options.index_every_bytes);
    let shared = Arc::new(Shared::new(disk.clone(), view, meta, resources.segment_cache.clone()));
    let mut scan = recover::scan(disk.as_ref(), &names, &meta, &shared, options)?;
    scan.recovered.mended.splice(..0, files.damaged_copy());
    for name in names.iter().filter(|n| segment::classify(n) == FileKind::Leftover) {
        // The temporary file may no longer exist, because opening the metadata may have renamed it.
        disk::remove_if_exists(disk.as_ref(), name).context("remove", name)?;
    }
    // A killed process may have created, renamed or removed files without syncing the directory. Make those changes
    // durable now.
    disk.sync_dir().context("sync", "the data directory")?;
    meta.boot_epoch += u64::from(!crate::mutant!(BootEpochNotCounted) || meta.boot_epoch == 0);
    meta.tail = (scan.newest_seq != 0).then_some(Tail {
        seq: scan.newest_seq,
        uid: scan.newest.uid,
        base: scan.newest.base,
        durable: scan.newest_end,
        last: scan.recovered.last,
        ends: true,
    });
    // If recovery dropped a damaged tail, record the last log position that the tail may have held. Persist that
    // position in the same write as the new end of the log, before the node sends any response.
    meta.suspect = scan.recovered.suspect;
    files.write(&meta)?;
    // Delete the leftover files of segments that were trimmed before this startup. This was not safe before the write
    // above, because the metadata may still have referred to those segments.
    for name in trim::older_than(&names, scan.first_seq) {
        disk::remove_if_exists(disk.as_ref(), &name).context("remove", &name)?;
    }
    let writer = Writer::new(writer::WriterParts {
        disk: disk.clone(),
        resources: resources.clone(),
        options: options.clone(),
        shared: shared.clone(),
        meta,
        files,
        last: scan.recovered.last,
        newest: scan.newest,
        newest_seq: scan.newest_seq,
        newest_end: scan.newest_end,
        lock: lock.take(),
    });
    Ok(Opened { writer, reader: Reader::new(shared), meta, recovered: scan.recovered })
}

fn list(disk: &dyn Disk) -> Result<Vec<String>, Error> {
    disk.list().context("list", "the data directory")
}

/// Returns the first metadata or segment file in `names`, ignoring temporary files.
fn first_log_file(names: &[String]) -> Option<&str> {
    let is_log_file =
        |n: &&String| names::META_FILES.contains(&n.as_str()) || matches!(segment::classify(n), FileKind::Segment(_));
    names.iter().find(is_log_file).map(String::as_str)
}

fn lock(disk: &dyn Disk) -> Result<Box<dyn Lock>, Error> {
    match disk.lock(LOCK_FILE) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(Error::Locked),
        other => other.context("lock", LOCK_FILE),
    }
}
