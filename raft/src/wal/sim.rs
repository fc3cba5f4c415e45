//! An in-memory simulated disk with worst-case crash behaviour and fault injection, deterministic for a given seed.
//!
//! Unsynced data survives only by chance: a crash keeps an arbitrary subset of the unsynced 512-byte sectors, file
//! lengths and names.
//!
//! ```
//! use quorate_raft::wal::sim::SimDisk;
//!
//! let disk = SimDisk::new(7);
//! let file = disk.attach().create("a").unwrap();
//! file.write_at(b"never synced", 0).unwrap();
//! disk.crash_keeping(|_| false);
//! assert!(disk.names().is_empty());
//! ```

mod inode;
mod store;

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::disk::{Disk, File, Lock, Space};
use inode::Inode;
use store::Store;
pub use store::{Counters, Fault, Injection, Op, Unsynced};

/// A simulated disk with a single directory. Clones refer to the same disk.
#[derive(Clone)]
pub struct SimDisk {
    store: Arc<Mutex<Store>>,
}

impl SimDisk {
    /// Creates an empty disk. The same seed and the same calls produce the same crash results.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { store: Arc::new(Mutex::new(Store::new(seed))) }
    }

    fn store(&self) -> MutexGuard<'_, Store> {
        self.store.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a `Disk` handle for the simulated process that is currently running. After [`crash`](Self::crash) or
    /// [`kill`](Self::kill), the handle and its files return only errors, and the caller must attach again.
    #[must_use]
    pub fn attach(&self) -> Arc<dyn Disk> {
        let process_run = self.store().process_run;
        Arc::new(AttachedDisk { store: self.store.clone(), process_run })
    }

    /// Returns an independent copy of the disk, including cached data, unsynced changes and scheduled faults. No
    /// process is attached to the copy.
    #[must_use]
    pub fn fork(&self) -> Self {
        let mut store = self.store().clone();
        store.end_process_run();
        Self { store: Arc::new(Mutex::new(store)) }
    }

    /// Simulates a power loss. Each unsynced sector, file length and name randomly survives or is lost.
    pub fn crash(&self) {
        let mut store = self.store();
        let mut rng = store.split_rng();
        store.crash(&mut |_| rng.flip());
    }

    /// Simulates a power loss in which `keep` decides which unsynced changes survive.
    pub fn crash_keeping(&self, mut keep: impl FnMut(&Unsynced) -> bool) {
        self.store().crash(&mut keep);
    }

    /// Simulates `kill -9`: handles and locks are invalidated, but the page cache is kept.
    pub fn kill(&self) {
        self.store().end_process_run();
    }

    /// Returns the changes that a crash could lose now, in a stable order. Sectors whose cached and durable contents
    /// are equal are omitted.
    #[must_use]
    pub fn unsynced(&self) -> Vec<Unsynced> {
        self.store().unsynced()
    }

    /// Sets whether a crash may persist only part of a sector. Disabled by default.
    pub fn set_torn_sectors(&self, torn: bool) {
        self.store().torn_sectors = torn;
    }

    /// Returns the total size of all files, in bytes.
    #[must_use]
    pub fn used(&self) -> u64 {
        self.store().used()
    }

    /// Simulates a lost write: zeroes the last `sectors` sectors of a file's data, both in the cache and on disk.
    /// Returns the number of sectors affected.
    pub fn stale_tail(&self, name: &str, sectors: u64) -> u64 {
        self.store().stale_tail(name, sectors)
    }

    /// Simulates a misdirected write: moves the last `sectors` sectors of a file's data `by` sectors further on, both
    /// in the cache and on disk. Returns the number of sectors affected.
    pub fn misdirect_tail(&self, name: &str, sectors: u64, by: u64) -> u64 {
        self.store().misdirect_tail(name, sectors, by)
    }

    /// Sets whether requests to evict the page cache are ignored. Disabled by default.
    pub fn set_keeps_cache(&self, keeps: bool) {
        self.store().keeps_cache = keeps;
    }

    /// Sets the disk's capacity in bytes, or removes the limit with `None`.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.store().capacity = bytes;
    }

    /// Sets whether overwrites need free space too, as on the copy-on-write file systems btrfs and ZFS. Disabled by
    /// default.
    pub fn set_copies_on_write(&self, copies: bool) {
        self.store().copies_on_write = copies;
    }

    /// Makes the 4 KiB pages that contain this byte range fail on reads and partial writes. Overwriting a whole page
    /// repairs it. Returns `false` if the file is missing or too short.
    pub fn spoil(&self, name: &str, offset: u64, len: u64) -> bool {
        self.store().spoil(name, offset, len)
    }

    /// Schedules a fault. Several can be scheduled, and each fires once.
    pub fn inject(&self, injection: Injection) {
        self.store().injections.push(injection);
    }

    /// Cancels all scheduled faults, the capacity limit and any scheduled power loss.
    pub fn heal(&self) {
        let mut store = self.store();
        store.injections.clear();
        store.capacity = None;
        store.power_off_at = None;
    }

    /// Cuts the power after `steps` more mutating calls. Every call then fails until the next crash.
    pub fn power_off_after(&self, steps: u64) {
        let mut store = self.store();
        store.power_off_at = Some(store.steps + steps);
    }

    /// Returns the number of mutating calls so far: create, write, `set_len`, rename, remove and syncs.
    #[must_use]
    pub fn steps(&self) -> u64 {
        self.store().steps
    }

    /// Simulates bit rot: flips one bit, both in the cache and on disk. Returns `false` if there is no such byte.
    pub fn flip_bit(&self, name: &str, offset: u64, bit: u32) -> bool {
        self.store().edit(name, offset, |byte| *byte ^= 1 << (bit % 8))
    }

    /// Simulates corruption: overwrites one byte, both in the cache and on disk. Returns `false` if there is no such
    /// byte.
    pub fn set_byte(&self, name: &str, offset: u64, value: u8) -> bool {
        self.store().edit(name, offset, |byte| *byte = value)
    }

    /// Durably deletes a file, as an external program would. Returns `false` if it does not exist.
    pub fn vanish(&self, name: &str) -> bool {
        self.store().vanish(name)
    }

    /// Durably truncates a file, as an external program would. Returns `false` if it does not exist.
    pub fn cut(&self, name: &str, len: u64) -> bool {
        self.store().cut(name, len)
    }

    /// Returns the file names currently visible to a process.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        self.store().names.keys().cloned().collect()
    }

    /// Returns the contents of a file as currently visible to a process.
    #[must_use]
    pub fn contents(&self, name: &str) -> Option<Vec<u8>> {
        self.store().contents(name)
    }

    /// Returns the counts of calls and of faults that fired.
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.store().counters
    }
}

/// A handle to the simulated disk that is valid until the simulated process crashes or is killed.
struct AttachedDisk {
    store: Arc<Mutex<Store>>,
    process_run: u64,
}

impl AttachedDisk {
    fn enter(&self, op: Op, name: &str) -> io::Result<MutexGuard<'_, Store>> {
        let mut store = self.store.lock().unwrap_or_else(PoisonError::into_inner);
        store.enter(self.process_run, op, name)?;
        Ok(store)
    }

    fn file(&self, inode: u64, name: &str) -> Arc<dyn File> {
        *self.store.lock().unwrap_or_else(PoisonError::into_inner).opened.entry(inode).or_default() += 1;
        Arc::new(SimFile { store: self.store.clone(), process_run: self.process_run, inode, name: name.to_owned() })
    }
}

impl Disk for AttachedDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.enter(Op::List, "")?.names.keys().cloned().collect())
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        let inode = self.enter(Op::Open, name)?.find(name)?;
        Ok(self.file(inode, name))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn File>> {
        let inode = self.enter(Op::Create, name)?.create(name)?;
        Ok(self.file(inode, name))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.enter(Op::Rename, from)?.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.enter(Op::Remove, name)?.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.enter(Op::SyncDir, "")?.sync_dir();
        Ok(())
    }

    fn lock(&self, name: &str) -> io::Result<Box<dyn Lock>> {
        if !self.enter(Op::Open, name)?.locks.insert(name.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(SimLock { store: self.store.clone(), process_run: self.process_run, name: name.to_owned() }))
    }

    fn space(&self) -> io::Result<Space> {
        // This call is exempt from fault injection, and does not count toward a scheduled power loss.
        Ok(self.store.lock().unwrap_or_else(PoisonError::into_inner).space())
    }
}

struct SimLock {
    store: Arc<Mutex<Store>>,
    process_run: u64,
    name: String,
}

impl Lock for SimLock {}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut store = self.store.lock().unwrap_or_else(PoisonError::into_inner);
        if store.process_run == self.process_run {
            store.locks.remove(&self.name);
        }
    }
}

struct SimFile {
    store: Arc<Mutex<Store>>,
    process_run: u64,
    inode: u64,
    name: String,
}

impl Drop for SimFile {
    fn drop(&mut self) {
        let mut store = self.store.lock().unwrap_or_else(PoisonError::into_inner);
        if store.process_run == self.process_run {
            store.close(self.inode);
        }
    }
}

impl SimFile {
    fn with<T>(&self, op: Op, act: impl FnOnce(&mut Inode) -> io::Result<T>) -> io::Result<T> {
        let mut store = self.store.lock().unwrap_or_else(PoisonError::into_inner);
        store.enter(self.process_run, op, &self.name)?;
        act(store.inode(self.inode)?)
    }

    fn sync(&self) -> io::Result<()> {
        let mut store = self.store.lock().unwrap_or_else(PoisonError::into_inner);
        match store.enter(self.process_run, Op::Sync, &self.name) {
            Ok(()) => {
                store.inode(self.inode)?.sync();
                Ok(())
            }
            Err(error) => {
                // Like Linux, mark the pages clean after a failed sync, whether or not they reached the disk.
                store.fail_sync(self.process_run, self.inode);
                Err(error)
            }
        }
    }
}

impl File for SimFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.with(Op::Read, |inode| inode.read(buf, offset))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut store = self.store.lock().unwrap_or_else(PoisonError::into_inner);
        store.enter(self.process_run, Op::Write, &self.name)?;
        store.write(self.inode, bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.sync()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync()
    }

    fn len(&self) -> io::Result<u64> {
        self.with(Op::Len, |inode| Ok(inode.len()))
    }

    fn forget_cached(&self, offset: u64, len: u64) {
        if self.store.lock().unwrap_or_else(PoisonError::into_inner).keeps_cache {
            return;
        }
        let _ = self.with(Op::Len, |inode| {
            inode.evict_clean(offset, len);
            Ok(())
        });
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.with(Op::SetLen, |inode| {
            inode.set_len(len);
            Ok(())
        })
    }
}
