//! Folders on the simulated disk, which has a single directory. A folder is a prefix of the names of its files.
//!
//! All logs of a machine therefore share one disk: its free space, its injected faults and its power supply.

use quorate_raft::wal::sim::SimDisk;
use quorate_raft::wal::{Disk, File, Lock, Space};
use std::io;
use std::sync::Arc;

/// One folder, as the running process sees it. It does not list the files of its subfolders.
pub(super) struct Folder {
    disk: Arc<dyn Disk>,
    prefix: String,
}

impl Folder {
    /// Returns a handle for the folder `prefix`, which is empty or ends with a slash.
    pub(super) fn attach(disk: &SimDisk, prefix: &str) -> Arc<dyn Disk> {
        Arc::new(Self { disk: disk.attach(), prefix: prefix.to_owned() })
    }

    fn path(&self, name: &str) -> String {
        [&self.prefix, name].concat()
    }
}

impl Disk for Folder {
    fn list(&self) -> io::Result<Vec<String>> {
        let paths = self.disk.list()?;
        let names = paths.iter().filter_map(|path| path.strip_prefix(&self.prefix));
        Ok(names.filter(|name| !name.contains('/')).map(str::to_owned).collect())
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        self.disk.open(&self.path(name))
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn File>> {
        self.disk.create(&self.path(name))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(&self.path(from), &self.path(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.remove(&self.path(name))
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.disk.sync_dir()
    }

    fn lock(&self, name: &str) -> io::Result<Box<dyn Lock>> {
        self.disk.lock(&self.path(name))
    }

    fn space(&self) -> io::Result<Space> {
        self.disk.space()
    }
}
