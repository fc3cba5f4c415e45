//! The state of the simulated disk: names, files and scheduled faults, and the effect of a crash on them.
//!
//! Random numbers are drawn only in a crash or a failed sync, so adding a read does not change the outcome for a seed.

use quorate_primitives::SplitMix64;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::inode::{Inode, SECTOR};
use crate::wal::disk::Space;

/// A disk operation into which a fault can be injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Op {
    /// Listing the directory.
    List,
    /// Opening a file, or taking a lock.
    Open,
    /// Creating a file.
    Create,
    /// Renaming a file. Faults are matched against the old name.
    Rename,
    /// Removing a file.
    Remove,
    /// Syncing the directory.
    SyncDir,
    /// Reading from a file.
    Read,
    /// Writing to a file.
    Write,
    /// Syncing a file.
    Sync,
    /// Querying the length of a file.
    Len,
    /// Truncating or extending a file.
    SetLen,
}

impl Op {
    /// Whether the operation can change what survives a crash.
    fn is_step(self) -> bool {
        !matches!(self, Self::List | Self::Open | Self::Read | Self::Len)
    }
}

/// The effect of an injected fault on a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The call fails with this error kind. A failed sync persists an arbitrary subset of the dirty sectors and marks
    /// all of them clean.
    Error(io::ErrorKind),
    /// The write reports success and reaches the cache, but never the disk.
    Lost,
    /// The write reports success but lands this many sectors after its intended offset.
    Misdirected(u64),
}

/// A scheduled fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Injection {
    /// The operation that triggers the fault.
    pub op: Op,
    /// Only files whose name contains this string are affected.
    pub name: String,
    /// The number of matching calls that succeed before the fault fires.
    pub skip: u64,
    /// The effect of the fault.
    pub fault: Fault,
}

impl Injection {
    /// Creates a fault that fails the next `op` on a file whose name contains `name`, with the error `kind`.
    #[must_use]
    pub fn error(op: Op, name: &str, kind: io::ErrorKind) -> Self {
        Self { op, name: name.to_owned(), skip: 0, fault: Fault::Error(kind) }
    }
}

/// An unsynced change, which a crash may keep or lose.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Unsynced {
    /// A directory change (create, rename or remove), described as text.
    Name(String),
    /// A change to the length of a file.
    Length {
        /// The file's inode number.
        inode: u64,
    },
    /// A modified sector of a file.
    Sector {
        /// The file's inode number.
        inode: u64,
        /// The sector number, starting at 0.
        sector: u64,
    },
}

/// Counts of the operations and faults that occurred on a simulated disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// The number of simulated crashes.
    pub crashes: u64,
    /// The number of unsynced sectors that survived a crash.
    pub sectors_kept: u64,
    /// The number of unsynced sectors lost in a crash.
    pub sectors_lost: u64,
    /// The number of sectors that a crash left partly written.
    pub sectors_torn: u64,
    /// The number of unsynced directory and length changes that survived a crash.
    pub names_kept: u64,
    /// The number of unsynced directory and length changes lost in a crash.
    pub names_lost: u64,
    /// The number of calls that failed with an injected error.
    pub errors: u64,
    /// The number of file syncs that failed with an injected error.
    pub syncs_failed: u64,
    /// The number of reads that failed with an injected error.
    pub reads_failed: u64,
    /// The number of written sectors that were zeroed afterwards, to simulate a lost write.
    pub sectors_stale: u64,
    /// The number of writes lost through an injected fault.
    pub writes_lost: u64,
    /// The number of writes that an injected fault sent to the wrong offset.
    pub writes_misdirected: u64,
    /// The number of writes that failed because the disk was full.
    pub full: u64,
    /// The number of bytes corrupted by simulated bit rot.
    pub rotted: u64,
    /// The number of writes that did not fail with an injected error.
    pub writes: u64,
    /// The number of successful file syncs.
    pub syncs: u64,
    /// The number of successful directory syncs.
    pub dir_syncs: u64,
}

/// The minimum total size reported for a disk with a capacity limit. If the limit is smaller, the difference is
/// reported as if other programs were using it.
const TOTAL_MIN: u64 = 1 << 30;

impl Counters {
    /// Whether the disk ever silently lost, misplaced or corrupted data.
    #[must_use]
    pub fn is_lying(&self) -> bool {
        self.writes_lost + self.writes_misdirected + self.sectors_stale + self.rotted > 0
    }
}

/// Chooses what survives a crash.
#[derive(Clone, Debug)]
pub(super) struct Rng(SplitMix64);

impl Rng {
    pub(super) fn flip(&mut self) -> bool {
        self.0.next_u64() & 1 == 1
    }

    fn below(&mut self, n: usize) -> usize {
        self.0.below(n as u64) as usize
    }
}

/// An atomic change to the directory.
#[derive(Clone, Debug)]
enum NameChange {
    Link { name: String, inode: u64 },
    Rename { from: String, to: String, inode: u64 },
    Unlink { name: String },
}

impl NameChange {
    fn apply(&self, names: &mut BTreeMap<String, u64>) {
        match self {
            Self::Link { name, inode } => {
                names.insert(name.clone(), *inode);
            }
            Self::Rename { from, to, inode } => {
                if names.get(from) == Some(inode) {
                    names.remove(from);
                }
                names.insert(to.clone(), *inode);
            }
            Self::Unlink { name } => {
                names.remove(name);
            }
        }
    }

    fn text(&self) -> String {
        match self {
            Self::Link { name, .. } => format!("create {name}"),
            Self::Rename { from, to, .. } => format!("rename {from} to {to}"),
            Self::Unlink { name } => format!("remove {name}"),
        }
    }
}

#[derive(Clone)]
pub(super) struct Store {
    rng: Rng,
    pub(super) process_run: u64,
    pub(super) names: BTreeMap<String, u64>,
    durable_names: BTreeMap<String, u64>,
    changes: Vec<NameChange>,
    inodes: BTreeMap<u64, Inode>,
    next_inode: u64,
    pub(super) locks: BTreeSet<String>,
    /// The number of open handles for each inode.
    pub(super) opened: BTreeMap<u64, usize>,
    pub(super) torn_sectors: bool,
    pub(super) keeps_cache: bool,
    pub(super) capacity: Option<u64>,
    pub(super) copies_on_write: bool,
    pub(super) injections: Vec<Injection>,
    pub(super) power_off_at: Option<u64>,
    pub(super) steps: u64,
    pub(super) counters: Counters,
    lose_this_write: bool,
    /// The number of bytes by which the current write is misdirected.
    misdirect_bytes: u64,
}

impl Store {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            rng: Rng(SplitMix64::new(seed)),
            process_run: 1,
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            changes: Vec::new(),
            inodes: BTreeMap::new(),
            next_inode: 1,
            locks: BTreeSet::new(),
            opened: BTreeMap::new(),
            torn_sectors: false,
            keeps_cache: false,
            capacity: None,
            copies_on_write: false,
            injections: Vec::new(),
            power_off_at: None,
            steps: 0,
            counters: Counters::default(),
            lose_this_write: false,
            misdirect_bytes: 0,
        }
    }

    pub(super) fn split_rng(&mut self) -> Rng {
        Rng(SplitMix64::new(self.rng.0.next_u64()))
    }

    /// Runs at the start of every disk call. Fails if the process is dead or the power is off, and fires any matching
    /// fault.
    pub(super) fn enter(&mut self, process_run: u64, op: Op, name: &str) -> io::Result<()> {
        if process_run != self.process_run {
            return Err(io::Error::other("this process is dead"));
        }
        if self.power_off_at.is_some_and(|at| self.steps >= at) {
            return Err(io::Error::other("the power is off"));
        }
        self.lose_this_write = false;
        self.misdirect_bytes = 0;
        let mut fired = None;
        for (at, injection) in self.injections.iter_mut().enumerate() {
            if injection.op == op && name.contains(&injection.name) {
                if injection.skip == 0 && fired.is_none() {
                    fired = Some(at);
                } else {
                    injection.skip = injection.skip.saturating_sub(1);
                }
            }
        }
        if let Some(at) = fired {
            match self.injections.remove(at).fault {
                Fault::Error(kind) => {
                    self.counters.errors += 1;
                    self.counters.syncs_failed += u64::from(op == Op::Sync);
                    self.counters.reads_failed += u64::from(op == Op::Read);
                    return Err(kind.into());
                }
                Fault::Lost => {
                    self.counters.writes_lost += 1;
                    self.lose_this_write = true;
                }
                Fault::Misdirected(sectors) => {
                    self.counters.writes_misdirected += 1;
                    self.misdirect_bytes = sectors * SECTOR as u64;
                }
            }
        }
        self.steps += u64::from(op.is_step());
        match op {
            Op::Write => self.counters.writes += 1,
            Op::Sync => self.counters.syncs += 1,
            Op::SyncDir => self.counters.dir_syncs += 1,
            _ => {}
        }
        Ok(())
    }

    pub(super) fn inode(&mut self, inode: u64) -> io::Result<&mut Inode> {
        self.inodes.get_mut(&inode).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub(super) fn find(&self, name: &str) -> io::Result<u64> {
        self.names.get(name).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub(super) fn create(&mut self, name: &str) -> io::Result<u64> {
        if self.names.contains_key(name) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let inode = self.next_inode;
        self.next_inode += 1;
        self.inodes.insert(inode, Inode::default());
        self.change(NameChange::Link { name: name.to_owned(), inode });
        Ok(inode)
    }

    pub(super) fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        let inode = self.find(from)?;
        self.change(NameChange::Rename { from: from.to_owned(), to: to.to_owned(), inode });
        Ok(())
    }

    pub(super) fn remove(&mut self, name: &str) -> io::Result<()> {
        self.find(name)?;
        self.change(NameChange::Unlink { name: name.to_owned() });
        Ok(())
    }

    fn change(&mut self, change: NameChange) {
        change.apply(&mut self.names);
        self.changes.push(change);
    }

    pub(super) fn sync_dir(&mut self) {
        self.changes.clear();
        self.durable_names.clone_from(&self.names);
    }

    pub(super) fn write(&mut self, inode: u64, bytes: &[u8], offset: u64) -> io::Result<()> {
        let offset = offset.saturating_add(self.misdirect_bytes);
        let at = usize::try_from(offset).map_err(|_| io::ErrorKind::FileTooLarge)?;
        self.inode(inode)?.write_pages(offset, bytes.len() as u64)?;
        let len = self.inode(inode)?.len();
        let grow = (offset + bytes.len() as u64).saturating_sub(len);
        // With copy-on-write, the old blocks are freed only after the new ones are written.
        let grow = if self.copies_on_write { grow.max(bytes.len() as u64) } else { grow };
        // Summing all file sizes is slow, so do it only if the disk has a limit and the write needs space.
        let free = self.capacity.filter(|_| grow > 0).map_or(u64::MAX, |c| c.saturating_sub(self.used()));
        let lost = self.lose_this_write;
        if grow <= free {
            self.inode(inode)?.write(bytes, at, lost);
            return Ok(());
        }
        // Simulate a short write: write what fits, then return the error.
        self.counters.full += 1;
        // A write that starts past the end grows the file by more than its own length.
        let fits = (bytes.len() as u64).saturating_sub(grow - free) as usize;
        self.inode(inode)?.write(&bytes[..fits], at, lost);
        Err(io::ErrorKind::StorageFull.into())
    }

    pub(super) fn space(&self) -> Space {
        let Some(capacity) = self.capacity else { return Space { free: u64::MAX, total: u64::MAX } };
        let used = self.used();
        // Report a realistic total size, as if other programs used everything beyond the capacity limit.
        Space { free: capacity.saturating_sub(used), total: capacity.max(TOTAL_MIN) }
    }

    pub(super) fn close(&mut self, inode: u64) {
        if let Some(times) = self.opened.get_mut(&inode) {
            *times -= 1;
            if *times == 0 {
                self.opened.remove(&inode);
            }
        }
    }

    /// Returns the total size of all files. With copy-on-write, this includes files that are unlinked but still open.
    pub(super) fn used(&self) -> u64 {
        let mut files: BTreeSet<_> = self.names.values().collect();
        files.extend(self.opened.keys().filter(|_| self.copies_on_write));
        files.into_iter().filter_map(|i| self.inodes.get(i)).map(Inode::len).sum()
    }

    pub(super) fn stale_tail(&mut self, name: &str, sectors: u64) -> u64 {
        let Some(inode) = self.find(name).ok().and_then(|id| self.inodes.get_mut(&id)) else { return 0 };
        let stale = inode.zero_tail(sectors).len() as u64;
        self.counters.sectors_stale += stale;
        stale
    }

    pub(super) fn misdirect_tail(&mut self, name: &str, sectors: u64, by: u64) -> u64 {
        let Some(inode) = self.find(name).ok().and_then(|id| self.inodes.get_mut(&id)) else { return 0 };
        let moved = inode.zero_tail(sectors);
        for (sector, bytes) in &moved {
            inode.overwrite_sector(sector + by, bytes);
        }
        self.counters.writes_misdirected += moved.len() as u64;
        moved.len() as u64
    }

    /// Simulates a failed sync: each dirty sector randomly reaches the disk or not, and all are marked clean.
    pub(super) fn fail_sync(&mut self, process_run: u64, inode: u64) {
        if process_run != self.process_run || self.power_off_at.is_some_and(|at| self.steps >= at) {
            return;
        }
        let mut rng = self.split_rng();
        if let Some(inode) = self.inodes.get_mut(&inode) {
            for sector in inode.take_dirty() {
                // A sector reaches the disk either whole or not at all. Skip a sector whose data extends beyond the
                // file's length on disk.
                if rng.flip() && inode.is_within_durable_length(sector) {
                    inode.persist_sector(sector, SECTOR, false);
                }
            }
        }
    }

    pub(super) fn end_process_run(&mut self) {
        self.process_run += 1;
        self.locks.clear();
        self.opened.clear();
        self.power_off_at = None;
    }

    pub(super) fn unsynced(&self) -> Vec<Unsynced> {
        let mut all: Vec<_> = self.changes.iter().map(|c| Unsynced::Name(c.text())).collect();
        for (id, inode) in &self.inodes {
            if inode.is_length_unsynced() {
                all.push(Unsynced::Length { inode: *id });
            }
            let sectors = inode.dirty().filter(|s| inode.differs(*s));
            all.extend(sectors.map(|sector| Unsynced::Sector { inode: *id, sector }));
        }
        all
    }

    pub(super) fn crash(&mut self, keep: &mut dyn FnMut(&Unsynced) -> bool) {
        self.counters.crashes += 1;
        let mut rng = self.split_rng();
        for change in std::mem::take(&mut self.changes) {
            if keep(&Unsynced::Name(change.text())) {
                change.apply(&mut self.durable_names);
                self.counters.names_kept += 1;
            } else {
                self.counters.names_lost += 1;
            }
        }
        self.names.clone_from(&self.durable_names);
        let linked: BTreeSet<u64> = self.names.values().copied().collect();
        self.inodes.retain(|id, _| linked.contains(id));
        for (id, inode) in &mut self.inodes {
            if inode.is_length_unsynced() {
                if keep(&Unsynced::Length { inode: *id }) {
                    inode.persist_length();
                    self.counters.names_kept += 1;
                } else {
                    self.counters.names_lost += 1;
                }
            }
            for sector in inode.take_dirty() {
                if !inode.differs(sector) {
                    continue;
                }
                if !keep(&Unsynced::Sector { inode: *id, sector }) {
                    self.counters.sectors_lost += 1;
                } else if self.torn_sectors && rng.below(4) == 0 {
                    inode.persist_sector(sector, rng.below(SECTOR), rng.flip());
                    self.counters.sectors_torn += 1;
                } else {
                    inode.persist_sector(sector, SECTOR, false);
                    self.counters.sectors_kept += 1;
                }
            }
            inode.discard_cache();
        }
        self.end_process_run();
    }

    pub(super) fn edit(&mut self, name: &str, offset: u64, edit: impl Fn(&mut u8)) -> bool {
        let Ok(id) = self.find(name) else { return false };
        let Some(inode) = self.inodes.get_mut(&id) else { return false };
        if !inode.edit(offset, edit) {
            return false;
        }
        self.counters.rotted += 1;
        true
    }

    pub(super) fn spoil(&mut self, name: &str, offset: u64, len: u64) -> bool {
        let Some(inode) = self.find(name).ok().and_then(|id| self.inodes.get_mut(&id)) else { return false };
        let in_bounds = offset < inode.len();
        if in_bounds {
            inode.make_unreadable(offset, len);
        }
        in_bounds
    }

    pub(super) fn vanish(&mut self, name: &str) -> bool {
        self.durable_names.remove(name);
        self.names.remove(name).is_some()
    }

    pub(super) fn cut(&mut self, name: &str, len: u64) -> bool {
        let Ok(id) = self.find(name) else { return false };
        let Some(inode) = self.inodes.get_mut(&id) else { return false };
        inode.set_len(len);
        inode.sync();
        true
    }

    pub(super) fn contents(&self, name: &str) -> Option<Vec<u8>> {
        self.inodes.get(self.names.get(name)?).map(Inode::contents)
    }
}
