//! A disk that is small enough to fill: a size-limited in-memory file system, mounted on one agent's directory. If the
//! user may not mount file systems, there is no such disk and the disk-full fault is skipped.
//! Keeping the data in memory does not weaken the test. The data survives an agent crash, and the test never reboots
//! the machine.

use crate::cli::output::CliError;
use std::fs;
use std::path::{Path, PathBuf};

/// Base size of the small disk: enough for the preallocated log segments and one or two checkpoints (state snapshots).
/// `BYTES_PER_MINUTE` is added for each minute of the run.
const BYTES: u64 = 320 << 20;
/// Additional size per minute of the run: twice what the load appends.
const BYTES_PER_MINUTE: u64 = 40 << 20;
/// Additional size for the replica of a shard.
const BYTES_PER_SHARD: u64 = 100 << 20;
/// Name of the file that fills the disk.
const FILLER_FILE: &str = "ballast";
/// Size of each write to the filler file.
const CHUNK: usize = 1 << 20;

/// A small mounted file system, which is unmounted on drop.
pub(super) struct SmallDisk {
    agent: usize,
    dir: PathBuf,
}

impl SmallDisk {
    /// Mounts a small disk on the agent's directory `dir`, which is still empty. Returns `None` if mounting is not
    /// permitted.
    pub(super) fn mount(agent: usize, dir: &Path, minutes: f64, shards: u32) -> Option<Self> {
        let bytes = BYTES + BYTES_PER_SHARD * u64::from(shards) + (BYTES_PER_MINUTE as f64 * minutes) as u64;
        mount(dir, bytes).then(|| Self { agent, dir: dir.to_owned() })
    }

    /// Returns the index of the agent that uses this disk.
    pub(super) fn agent(&self) -> usize {
        self.agent
    }

    /// Fills the disk until no byte is free.
    pub(super) fn fill(&self) -> Result<(), CliError> {
        let failed = |e: std::io::Error| CliError::system("cannot fill a disk", &e, "");
        let mut file = fs::File::create(self.dir.join(FILLER_FILE)).map_err(failed)?;
        let mut chunk = vec![1; CHUNK];
        while !chunk.is_empty() {
            use std::io::Write as _;
            match file.write(&chunk) {
                Ok(_) => {}
                Err(e) if e.kind() == std::io::ErrorKind::StorageFull => chunk.truncate(chunk.len() / 2),
                Err(e) => return Err(failed(e)),
            }
        }
        Ok(())
    }

    /// Frees the space taken by `fill`.
    pub(super) fn free_space(&self) -> Result<(), CliError> {
        match fs::remove_file(self.dir.join(FILLER_FILE)) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(CliError::system("cannot empty a disk", &e, "")),
            _ => Ok(()),
        }
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = self.free_space();
        unmount(&self.dir);
    }
}

#[cfg(target_os = "linux")]
fn mount(dir: &Path, bytes: u64) -> bool {
    use rustix::mount::MountFlags;
    let size = std::ffi::CString::new(format!("size={bytes},mode=0700")).ok();
    rustix::mount::mount("quorate-torture", dir, "tmpfs", MountFlags::NODEV | MountFlags::NOSUID, size.as_deref())
        .is_ok()
}

/// Unmounts `dir`, and preserves its contents on the underlying disk for later inspection.
#[cfg(target_os = "linux")]
fn unmount(dir: &Path) {
    let backup = dir.with_extension("kept");
    let is_copied = super::fleet::copy_dir(dir, &backup).is_ok();
    if rustix::mount::unmount(dir, rustix::mount::UnmountFlags::DETACH).is_ok() && is_copied {
        let _ = fs::remove_dir(dir);
        let _ = fs::rename(&backup, dir);
    }
}

#[cfg(not(target_os = "linux"))]
fn mount(_: &Path, _: u64) -> bool {
    false
}

#[cfg(not(target_os = "linux"))]
fn unmount(_: &Path) {}
