//! Finds the example's program, and runs it in a temporary directory.

use crate::harness::output::CommandOutput;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::time::Instant;
use tempfile::TempDir;

/// `cargo test` builds the example, but `cargo test --test system ledger::` does not.
static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| {
    let profile_dir = Path::new(env!("CARGO_BIN_EXE_quorate")).parent().unwrap();
    let program = profile_dir.join("examples/ledger");
    if is_fresh(&program) == Some(true) {
        return program;
    }
    let profile = profile_dir.file_name().unwrap().to_str().filter(|name| *name != "debug").unwrap_or("test");
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--workspace", "--example", "ledger", "--profile", profile]);
    // Build scripts watch some of the variables that cargo sets for a test, and would run again.
    for (name, _) in std::env::vars_os() {
        let prefixes = ["CARGO_PKG_", "CARGO_MANIFEST_"];
        if prefixes.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            cargo.env_remove(name);
        }
    }
    let built = cargo.arg("--message-format=json-render-diagnostics").output().unwrap();
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    let messages = serde_json::Deserializer::from_slice(&built.stdout).into_iter::<serde_json::Value>().flatten();
    let mut built = messages.filter(|message| message["target"]["name"] == "ledger");
    built.find_map(|message| message["executable"].as_str().map(PathBuf::from)).unwrap()
});

/// Returns whether `program` is newer than all the sources that cargo has listed for it.
fn is_fresh(program: &Path) -> Option<bool> {
    let modified = |path: &Path| fs::metadata(path).ok()?.modified().ok();
    let (built, list) = (modified(program)?, fs::read_to_string(program.with_extension("d")).ok()?);
    let mut sources = list.split_once(": ")?.1.split_whitespace();
    Some(sources.all(|source| modified(source.as_ref()).is_some_and(|changed| changed <= built)))
}

/// A run of the example. Dropping it kills the process.
pub(crate) struct Trial {
    child: Child,
    dir: TempDir,
    started: Instant,
}

impl Trial {
    /// Starts the example, with a deliberate bug if `mutant` names one.
    pub(crate) fn start(args: &[&str], mutant: Option<&str>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let [stdout, stderr] = ["stdout", "stderr"].map(|name| File::create(dir.path().join(name)).unwrap());
        fs::create_dir(dir.path().join("tmp")).unwrap();
        let mut command = Command::new(&*PROGRAM);
        command.args(args).env("TMPDIR", dir.path().join("tmp")).envs(mutant.map(|name| ("QUORATE_MUTANT", name)));
        Self {
            child: command.stdin(Stdio::null()).stdout(stdout).stderr(stderr).spawn().unwrap(),
            dir,
            started: Instant::now(),
        }
    }

    /// Returns what the example has written to `stdout` or `stderr` so far.
    pub(crate) fn output(&self, name: &str) -> String {
        fs::read_to_string(self.dir.path().join(name)).unwrap()
    }

    pub(crate) fn has_ended(&mut self) -> bool {
        self.child.try_wait().unwrap().is_some()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Waits until the example exits. It has its own timeouts.
    pub(crate) fn finish(&mut self) -> CommandOutput {
        let code = self.child.wait().unwrap().code().unwrap_or(-1);
        let (out, err) = (self.output("stdout"), self.output("stderr"));
        println!("{out}{err}");
        CommandOutput { code, out, err, took: self.started.elapsed() }
    }

    pub(crate) fn has_left_files(&self) -> bool {
        fs::read_dir(self.dir.path().join("tmp")).unwrap().next().is_some()
    }

    /// Returns the ids of the example's child processes.
    pub(crate) fn children(&self) -> Vec<u32> {
        let entries = fs::read_dir("/proc").unwrap().flatten();
        let all = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        all.filter(|pid| parent(*pid) == Some(self.child.id())).collect()
    }
}

impl Drop for Trial {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the parent of a process, or `None` if the process has exited.
pub(crate) fn parent(pid: u32) -> Option<u32> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    fields.next().filter(|state| *state != "Z")?;
    fields.next()?.parse().ok()
}
