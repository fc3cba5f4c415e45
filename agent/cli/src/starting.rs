//! Startup marker files, which let a command detect an agent that is starting but not yet listening.
//! Local commands find an agent through its descriptor file, which the agent writes only once it is listening. To cover
//! the time before that, the agent first creates a marker: a locked file in the same directory. The marker exists for
//! the lifetime of the process, but matters only until the descriptor file is written. Its first line
//! describes the startup as JSON. The markers of earlier versions are empty.

use quorate_server::descriptor::{self, DESCRIPTORS_MAX, Descriptor};
use serde::{Deserialize, Serialize};
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::path::{Path, PathBuf};

/// Suffix of a marker's file name, after the process id.
const SUFFIX: &str = ".starting";

/// What is known about an agent that does not listen yet.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Startup {
    /// The absolute path of its data directory, or an empty path.
    data: PathBuf,
    /// Why its last attempt to start has failed, and what resolves that.
    pub reason: Option<String>,
}

/// The startup marker of this process. The file is removed on drop.
#[derive(Debug)]
pub struct StartupMarker {
    path: PathBuf,
    file: File,
}

impl StartupMarker {
    /// Creates this process's startup marker file. If that fails, the only effect is that commands use a shorter
    /// timeout when waiting for this agent.
    pub fn create() -> Option<Self> {
        Self::create_in(&descriptor::runtime_dir().ok()?, std::process::id()).ok()
    }

    /// Records the agent's data directory and what the agent waits for. A failure only makes diagnoses less exact.
    pub fn describe(&self, data: &Path, reason: Option<&str>) {
        let startup = Startup { data: std::path::absolute(data).unwrap_or_default(), reason: reason.map(Into::into) };
        let line = serde_json::to_string(&startup).unwrap_or_default() + "\n";
        // The file is not truncated, so that a reader never finds it empty.
        let _ = (&self.file).rewind().and_then(|()| (&self.file).write_all(line.as_bytes()));
    }

    fn create_in(dir: &Path, pid: u32) -> io::Result<Self> {
        let (path, hidden) = (dir.join(format!("{pid}{SUFFIX}")), dir.join(format!(".{pid}{SUFFIX}")));
        // Create the file under a hidden name and rename it after locking it, so that other commands never see it
        // unlocked.
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true);
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let file = options.open(&hidden)?;
        file.try_lock()?;
        fs::rename(&hidden, &path)?;
        Ok(Self { path, file })
    }
}

impl Drop for StartupMarker {
    fn drop(&mut self) {
        // A failed removal is harmless, because commands ignore a startup marker file that is not locked.
        let _ = fs::remove_file(&self.path);
    }
}

/// Returns the agent of this user that has the directory `data`. It is starting unless it has a descriptor.
pub fn agent_on(data: &Path) -> Option<Startup> {
    let data = std::path::absolute(data).ok()?;
    agents(&[]).into_iter().find(|agent| agent.data == data)
}

/// Returns this user's local agents that are starting and are not yet in `listening`.
pub(crate) fn agents(listening: &[Descriptor]) -> Vec<Startup> {
    let usable = |dir: &PathBuf| descriptor::usable(dir, false).unwrap_or(false);
    descriptor::candidates().iter().filter(|dir| usable(dir)).flat_map(|dir| agents_in(dir, listening)).collect()
}

fn agents_in(dir: &Path, listening: &[Descriptor]) -> Vec<Startup> {
    let mut starting = Vec::new();
    let Ok(entries) = fs::read_dir(dir) else { return starting };
    for entry in entries.take(2 * DESCRIPTORS_MAX).flatten() {
        let name = entry.file_name();
        let pid = name.to_str().and_then(|name| name.strip_suffix(SUFFIX)?.parse::<u32>().ok());
        let Some(pid) = pid.filter(|_| entry.file_type().is_ok_and(|kind| kind.is_file())) else { continue };
        let Ok(file) = File::open(entry.path()) else { continue };
        if matches!(file.try_lock_shared(), Err(fs::TryLockError::WouldBlock)) {
            if listening.iter().all(|agent| agent.pid != pid) {
                let line = BufReader::new(file.take(descriptor::DESCRIPTOR_BYTES_MAX)).lines().next();
                starting.push(line.and_then(|line| serde_json::from_str(&line.ok()?).ok()).unwrap_or_default());
            }
        } else {
            // The startup marker file is not locked, so the agent that created it was killed. Remove the stale file.
            let _ = fs::remove_file(entry.path());
        }
    }
    starting
}

#[cfg(test)]
mod tests {
    use super::*;

    fn any_agent_starting_in(dir: &Path, listening: &[Descriptor]) -> bool {
        !agents_in(dir, listening).is_empty()
    }

    #[test]
    fn marker_has_the_latest_reason() {
        let dir = tempfile::tempdir().unwrap();
        let marker = StartupMarker::create_in(dir.path(), 7).unwrap();
        for reason in [None, Some("a long reason\nof two lines"), Some("short"), None] {
            marker.describe(dir.path(), reason);
            let agent = agents_in(dir.path(), &[]).remove(0);
            assert_eq!((&*agent.data, agent.reason.as_deref()), (dir.path(), reason));
        }
    }

    #[test]
    fn startup_marker_reports_agent_as_starting_until_it_listens_or_dies() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!any_agent_starting_in(dir.path(), &[]));
        let marker = StartupMarker::create_in(dir.path(), 7).unwrap();
        assert!(any_agent_starting_in(dir.path(), &[]));
        let agent = Descriptor {
            v: 1,
            name: "a".into(),
            node: "1".into(),
            cluster: "c".into(),
            log_id: None,
            addr: "127.0.0.1:1".into(),
            advertise: None,
            data: "d".into(),
            certs: "i".into(),
            pid: 7,
            dev: false,
        };
        assert!(!any_agent_starting_in(dir.path(), std::slice::from_ref(&agent)), "it listens");
        assert!(any_agent_starting_in(dir.path(), &[Descriptor { pid: 8, ..agent }]), "another one does");
        drop(marker);
        assert!(!any_agent_starting_in(dir.path(), &[]));
        // Simulate the unlocked marker that a killed process leaves behind.
        fs::write(dir.path().join("9.starting"), "").unwrap();
        assert!(!any_agent_starting_in(dir.path(), &[]));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
