//! Finds, signals and ends agent processes, with blocking calls.

use serde::Deserialize;
use std::path::Path;
use std::process::{Child, Command, ExitStatus};
use std::{fs, io};

/// The fields that the harness reads from an agent's descriptor file. An agent publishes its address in that file
/// for local commands.
#[derive(Deserialize)]
struct Published {
    pid: u32,
    addr: String,
}

/// Returns the address that the process `pid` has published in `runtime_dir`, or `None` if it is not listening yet.
pub(crate) fn listening_addr(runtime_dir: &Path, pid: u32) -> Option<String> {
    let files = fs::read_dir(runtime_dir).ok()?.flatten();
    // Skip files whose names start with a dot: an agent is still writing them.
    files.filter(|file| !file.file_name().to_string_lossy().starts_with('.')).find_map(|file| {
        let published: Published = serde_json::from_slice(&fs::read(file.path()).ok()?).ok()?;
        (published.pid == pid).then_some(published.addr)
    })
}

/// Sends a signal to `child`. `name` is the signal's name as the `kill` command accepts it, such as `TERM`.
pub(crate) fn send_signal(child: &Child, name: &str) -> io::Result<()> {
    let status = Command::new("kill").args([format!("-{name}"), child.id().to_string()]).status()?;
    if status.success() { Ok(()) } else { Err(io::Error::other(format!("kill -{name} failed ({status})"))) }
}

/// Sends `child` SIGKILL, and waits until it has exited.
pub(crate) fn kill_and_wait(child: &mut Child) -> io::Result<ExitStatus> {
    child.kill()?;
    child.wait()
}
