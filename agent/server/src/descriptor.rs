//! Descriptor files, through which programs discover the agents that run on the same machine.
//!
//! This module never contacts an agent. It rejects directories that other users could write to, because a descriptor
//! names the identity files with which the reader will authenticate.
//!
//! A descriptor is a JSON file in the user's runtime directory. A running agent holds an exclusive lock on its
//! descriptor. If a reader can take the lock, the agent is dead. An update writes a new file under a new name and then
//! removes the old file. Names are never reused, so a reader can remove a stale descriptor without a race.

use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{self, Read, Write};
#[cfg(unix)]
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The environment variable that names the runtime directory, where agents publish the descriptor files by which local
/// commands find them.
pub const RUNTIME_DIR_VARIABLE: &str = "QUORATE_RUNTIME_DIR";
/// The maximum size of the descriptor file in which an agent publishes its connection details. A larger file cannot
/// have been written by an agent.
pub const DESCRIPTOR_BYTES_MAX: u64 = 64 << 10;
/// The maximum number of files that are examined in one directory.
pub const DESCRIPTORS_MAX: usize = 1_024;

const SUFFIX: &str = "agent.json";

/// The connection details that a running agent publishes for other programs of the same user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Descriptor {
    /// The version of this format, 1.
    pub v: u32,
    /// The agent's name.
    pub name: String,
    /// The agent's node id, in hexadecimal.
    pub node: String,
    /// The cluster id, in hexadecimal.
    pub cluster: String,
    /// The log id, in hexadecimal. `None` until the agent has joined a log.
    pub log_id: Option<String>,
    /// The address at which local programs can reach the agent (loopback if it listens on all interfaces).
    pub addr: String,
    /// The agent's advertised address, once known.
    pub advertise: Option<String>,
    /// The agent's data directory.
    pub data: PathBuf,
    /// The directory that contains the agent's identity files.
    pub certs: PathBuf,
    /// The agent's process id.
    pub pid: u32,
    /// Whether the agent was started with `--dev`.
    pub dev: bool,
}

/// An error in finding a usable runtime directory, or in writing the descriptor file by which local commands find the
/// agent.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.what_and_next().join("; "))]
pub enum DescriptorError {
    /// The directory is not private to the current user.
    Unsafe {
        /// The path of the rejected runtime directory.
        path: PathBuf,
        /// The reason why the directory is unsafe.
        why: &'static str,
        /// A suggested fix.
        next: &'static str,
    },
    /// An I/O operation failed.
    Io {
        /// The file or directory on which the operation failed.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
}

impl DescriptorError {
    /// Returns the error description and a suggested next step. `Display` prints both.
    #[must_use]
    pub fn what_and_next(&self) -> [String; 2] {
        match self {
            Self::Unsafe { path, why, next } => {
                [format!("{} cannot be used as the runtime directory ({why})", path.display()), (*next).into()]
            }
            Self::Io { path, source } => [
                format!("cannot write {} ({source})", path.display()),
                format!("check its owner and the free space, or set {RUNTIME_DIR_VARIABLE}"),
            ],
        }
    }
}

/// Returns the candidate runtime directories, in order of preference. If [`RUNTIME_DIR_VARIABLE`] is set, it is the
/// only candidate.
#[must_use]
pub fn candidates() -> Vec<PathBuf> {
    if let Some(dir) = std::env::var_os(RUNTIME_DIR_VARIABLE).filter(|dir| !dir.is_empty()) {
        // If the path cannot be expanded, use it unchanged. Any error then surfaces when the path is used.
        return vec![crate::config::paths::expand_path(&dir).unwrap_or_else(|_| dir.into())];
    }
    let mut all = Vec::new();
    if cfg!(target_os = "linux") {
        all.push(PathBuf::from("/run/quorate"));
    }
    if let Some(dir) = std::env::var_os("XDG_RUNTIME_DIR").filter(|dir| !dir.is_empty()) {
        all.push(Path::new(&dir).join("quorate"));
    }
    all.push(std::env::temp_dir().join(format!("quorate-{}", owner())));
    all
}

/// Returns the first usable runtime directory, and creates it if necessary. It must have mode 0700 and belong to the
/// current user.
pub fn runtime_dir() -> Result<PathBuf, DescriptorError> {
    let mut last = None;
    for dir in candidates() {
        match usable(&dir, true) {
            Ok(true) => return Ok(dir),
            Ok(false) => {}
            Err(error) => last = Some(error),
        }
    }
    Err(last.unwrap_or_else(|| DescriptorError::Unsafe {
        path: std::env::temp_dir(),
        why: "no runtime directory can be created",
        next: "set QUORATE_RUNTIME_DIR to a directory of your own",
    }))
}

/// Checks that `dir` is private to the current user, without following symbolic links. If `dir` does not exist, creates
/// it when `make` is set, and returns `Ok(false)` otherwise.
pub fn usable(dir: &Path, make: bool) -> Result<bool, DescriptorError> {
    let io = |source| DescriptorError::Io { path: dir.into(), source };
    if make {
        match make_private(dir) {
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(io(e)),
            _ => {}
        }
    }
    let meta = match fs::symlink_metadata(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(false),
        other => other.map_err(io)?,
    };
    let refuse = |why, next| Err(DescriptorError::Unsafe { path: dir.into(), why, next });
    if !meta.is_dir() {
        return refuse("it is not a directory", "remove it, or set QUORATE_RUNTIME_DIR to a directory of your own");
    }
    // Other platforms rely on each user having a private temporary directory.
    #[cfg(unix)]
    if meta.uid() != rustix::process::geteuid().as_raw() {
        return refuse("it belongs to another user", "set QUORATE_RUNTIME_DIR to a directory of your own");
    }
    #[cfg(unix)]
    if meta.mode() & 0o077 != 0 {
        return refuse("other users have access to it", "run chmod 700 on it");
    }
    Ok(true)
}

#[cfg(unix)]
fn make_private(dir: &Path) -> io::Result<()> {
    fs::DirBuilder::new().mode(0o700).create(dir)
}

#[cfg(not(unix))]
fn make_private(dir: &Path) -> io::Result<()> {
    fs::create_dir(dir)
}

#[cfg(unix)]
fn owner() -> String {
    rustix::process::geteuid().as_raw().to_string()
}

#[cfg(not(unix))]
fn owner() -> String {
    std::env::var("USERNAME").unwrap_or_else(|_| "user".into())
}

/// The published descriptor file of the agent in this process. Local commands read the file to find the agent. Dropping
/// this value removes the file.
#[derive(Debug)]
pub struct Published {
    dir: PathBuf,
    path: PathBuf,
    /// The open descriptor file. Keeping it open holds the lock, which shows that the agent is running.
    _file: File,
    descriptor: Descriptor,
}

impl Published {
    /// Writes `descriptor` into the runtime directory.
    pub fn new(descriptor: Descriptor) -> Result<Self, DescriptorError> {
        Self::within(runtime_dir()?, descriptor)
    }

    /// Writes `descriptor` into `dir`, which the caller has made private.
    pub fn within(dir: PathBuf, descriptor: Descriptor) -> Result<Self, DescriptorError> {
        let (path, file) = write(&dir, &descriptor)?;
        Ok(Self { dir, path, _file: file, descriptor })
    }

    /// Returns the connection details that are currently published for local commands.
    #[must_use]
    pub fn descriptor(&self) -> &Descriptor {
        &self.descriptor
    }

    /// Returns `true` if the descriptor file still exists. Another process may have removed it.
    #[must_use]
    pub fn is_there(&self) -> bool {
        self.path.try_exists().unwrap_or(true)
    }

    /// Replaces the published descriptor file with one that contains `descriptor`. Does nothing if the contents are
    /// unchanged.
    pub fn replace(&mut self, descriptor: Descriptor) -> Result<(), DescriptorError> {
        if descriptor != self.descriptor {
            // Write the new file before removing the old one, so that a reader always sees at least one.
            *self = Self::within(self.dir.clone(), descriptor)?;
        }
        Ok(())
    }
}

impl Drop for Published {
    fn drop(&mut self) {
        // A failure is harmless: readers treat an unlocked file as stale.
        let _ = fs::remove_file(&self.path);
    }
}

/// Writes and locks a descriptor file under a temporary name, and then renames it. Readers thus never see the file
/// unlocked. An unlocked file would make them conclude that the agent is dead.
fn write(dir: &Path, descriptor: &Descriptor) -> Result<(PathBuf, File), DescriptorError> {
    let mut random = [0; 8];
    let io = |path: &Path| {
        let path = path.to_owned();
        move |source| DescriptorError::Io { path, source }
    };
    getrandom::fill(&mut random).map_err(|e| io(dir)(io::Error::other(e)))?;
    let name = format!("{}-{}.{SUFFIX}", descriptor.name, hex::encode(random));
    let (path, temporary) = (dir.join(&name), dir.join(format!(".{name}")));
    let text = serde_json::to_vec_pretty(descriptor).map_err(|e| io(&temporary)(e.into()))?;
    let written = (|| {
        let mut file = new_private_file(&temporary)?;
        file.try_lock()?;
        file.write_all(&text)?;
        fs::rename(&temporary, &path)?;
        Ok(file)
    })();
    match written {
        Ok(file) => Ok((path, file)),
        Err(error) => {
            let _ = fs::remove_file(&temporary);
            Err(io(&temporary)(error))
        }
    }
}

fn new_private_file(path: &Path) -> io::Result<File> {
    let mut options = fs::OpenOptions::new();
    options.read(true).write(true).create_new(true);
    #[cfg(unix)]
    options.mode(0o600);
    options.open(path)
}

/// Returns `true` if the file is locked, which means that its agent is running.
fn is_locked(file: &File) -> bool {
    matches!(file.try_lock_shared(), Err(fs::TryLockError::WouldBlock))
}

/// The result of searching this machine for running agents.
#[derive(Debug, Default)]
pub struct Found {
    /// The running agents, sorted by name, with one descriptor each.
    pub alive: Vec<Descriptor>,
    /// An error message for each directory that was skipped.
    pub refused: Vec<String>,
}

/// Finds the current user's running agents by their descriptor files, and removes the files of dead agents.
#[must_use]
pub fn find() -> Found {
    let mut found = Found::default();
    for dir in candidates() {
        match usable(&dir, false) {
            Ok(true) => found.alive.extend(alive_in(&dir)),
            Ok(false) => {}
            Err(error) => found.refused.push(error.to_string()),
        }
    }
    found.alive.sort_by(|a, b| (&a.name, a.pid, b.log_id.is_some()).cmp(&(&b.name, b.pid, a.log_id.is_some())));
    // An agent can appear twice while it replaces its descriptor file, because the old and the new file both exist.
    // Keep the descriptor that has a log id; it sorts first.
    found.alive.dedup_by(|b, a| (&a.name, a.pid, &a.data) == (&b.name, b.pid, &b.data));
    found
}

/// Returns the connection details of the running agents that have a descriptor file in `dir`, and removes the files of
/// dead agents.
pub fn alive_in(dir: &Path) -> Vec<Descriptor> {
    let Ok(entries) = fs::read_dir(dir) else { return Vec::new() };
    let mut alive = Vec::new();
    for entry in entries.take(DESCRIPTORS_MAX).flatten() {
        let name = entry.file_name();
        // Skip hidden files, which are still being written. Testing the lock of such a file could prevent the writing
        // agent from taking that lock.
        let is_descriptor = name.to_str().is_some_and(|name| name.ends_with(SUFFIX) && !name.starts_with('.'));
        if !is_descriptor || !entry.file_type().is_ok_and(|kind| kind.is_file()) {
            continue;
        }
        let path = entry.path();
        let Ok(file) = File::open(&path) else { continue };
        if is_locked(&file) {
            alive.extend(read(file));
        } else {
            // The agent is dead and file names are never reused, so removal cannot race.
            let _ = fs::remove_file(&path);
        }
    }
    alive
}

fn read(file: File) -> Option<Descriptor> {
    let mut text = String::new();
    file.take(DESCRIPTOR_BYTES_MAX).read_to_string(&mut text).ok()?;
    let descriptor: Descriptor = serde_json::from_str(&text).ok()?;
    (descriptor.v == 1).then_some(descriptor)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    fn sample_descriptor(name: &str) -> Descriptor {
        Descriptor {
            v: 1,
            name: name.into(),
            node: "00000000000000aa".into(),
            cluster: "c".into(),
            log_id: None,
            addr: "127.0.0.1:1".into(),
            advertise: None,
            data: "d".into(),
            certs: "i".into(),
            pid: 7,
            dev: false,
        }
    }

    fn private_dir() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        #[cfg(unix)]
        {
            use std::os::unix::fs::PermissionsExt;
            fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o700)).unwrap();
        }
        assert!(usable(dir.path(), false).unwrap());
        dir
    }

    fn file_count(dir: &Path) -> usize {
        fs::read_dir(dir).unwrap().count()
    }

    #[test]
    fn only_running_agents_are_discovered() {
        let dir = private_dir();
        let a = Published::within(dir.path().into(), sample_descriptor("a")).unwrap();
        let b = Published::within(dir.path().into(), sample_descriptor("b")).unwrap();
        assert_eq!(alive_in(dir.path()).len(), 2);
        drop(b);
        assert_eq!(alive_in(dir.path()), [sample_descriptor("a")]);
        drop(a);
        assert_eq!(file_count(dir.path()), 0);
    }

    #[test]
    fn discovery_file_of_killed_agent_is_removed() {
        let dir = private_dir();
        let (path, file) = write(dir.path(), &sample_descriptor("a")).unwrap();
        assert_eq!(alive_in(dir.path()).len(), 1);
        drop(file);
        assert!(path.exists());
        assert!(alive_in(dir.path()).is_empty());
        assert!(!path.exists());
    }

    #[test]
    fn updating_agent_discovery_file_removes_old_file() {
        let dir = private_dir();
        let mut a = Published::within(dir.path().into(), sample_descriptor("a")).unwrap();
        let known = Descriptor { log_id: Some("l".into()), ..sample_descriptor("a") };
        a.replace(known.clone()).unwrap();
        assert_eq!(alive_in(dir.path()), [known]);
        assert_eq!(file_count(dir.path()), 1);
    }

    #[test]
    fn deletion_of_agent_discovery_file_is_detected() {
        let dir = private_dir();
        let a = Published::within(dir.path().into(), sample_descriptor("a")).unwrap();
        assert!(a.is_there());
        fs::remove_file(&a.path).unwrap();
        assert!(!a.is_there());
    }

    #[test]
    fn invalid_agent_discovery_files_are_ignored() {
        let dir = private_dir();
        for (name, text) in [("x.agent.json", "{"), ("y.agent.json", "{\"v\":2}"), ("z.txt", "")] {
            fs::write(dir.path().join(name), text).unwrap();
        }
        assert!(alive_in(dir.path()).is_empty());
    }

    #[cfg(unix)]
    #[test]
    fn non_private_or_symlinked_runtime_dir_is_rejected() {
        use std::os::unix::fs::PermissionsExt;
        let dir = private_dir();
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
        assert_matches!(usable(dir.path(), true), Err(DescriptorError::Unsafe { .. }));
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(private_dir().path(), &link).unwrap();
        assert_matches!(usable(&link, true), Err(DescriptorError::Unsafe { .. }));
    }

    #[test]
    fn missing_runtime_dir_is_created_with_private_permissions() {
        let dir = private_dir();
        let inner = dir.path().join("q");
        assert!(!usable(&inner, false).unwrap());
        assert!(usable(&inner, true).unwrap());
        assert!(usable(&inner, false).unwrap());
    }
}
