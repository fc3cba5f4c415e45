//! A child process that runs concurrently with a test, such as a command, `tail -f`, a piped append or a waiting agent.
//!
//! The process never outlives the test. If it hangs, it is killed, so that a test blocked on its pipes fails instead of
//! hanging.

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use std::io::Read;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command, ExitStatus, Output};
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// Timeout for waiting for a process to exit, regardless of the command's own `--timeout`.
const EXIT_TIMEOUT: Duration = Duration::from_secs(200);
/// Maximum lifetime of a child process or client future. No test needs this long, so reaching it indicates a hang.
pub(crate) const MAX_LIFETIME: Duration = Duration::from_mins(5);
/// Interval at which a process is polled for exit.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Copies a file that will be executed, such as a binary or the dynamic loader.
///
/// A child process writes the copy. If this process did, a concurrent fork in another test would inherit the write
/// descriptor until its `exec`, and executing the copy during that time would fail with `ETXTBSY`.
#[track_caller]
pub(crate) fn copy_executable(from: &Path, to: &Path) {
    let status = Command::new("install").args(["-m", "755"]).args([from, to]).status().unwrap();
    assert!(status.success(), "cannot copy {} to {}: {status}", from.display(), to.display());
}

/// A wrapper around [`Child`] that kills the process on drop or after [`MAX_LIFETIME`].
pub(crate) struct Program {
    pub(crate) stdin: Option<ChildStdin>,
    pub(crate) stdout: Option<ChildStdout>,
    pub(crate) stderr: Option<ChildStderr>,
    child: Arc<Mutex<Child>>,
    what: String,
}

fn lock(child: &Mutex<Child>) -> MutexGuard<'_, Child> {
    child.lock().unwrap_or_else(PoisonError::into_inner)
}

fn kill(child: &Mutex<Child>) {
    let mut child = lock(child);
    let _ = child.kill();
    let _ = child.wait();
}

impl Program {
    #[track_caller]
    pub(crate) fn start(command: &mut Command) -> Self {
        let mut child = command.spawn().unwrap();
        let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
        let (child, what) = (Arc::new(Mutex::new(child)), format!("{command:?}"));
        let (watched, name) = (Arc::clone(&child), what.clone());
        thread::spawn(move || {
            let started = Instant::now();
            while lock(&watched).try_wait().is_ok_and(|ended| ended.is_none()) {
                if started.elapsed() > MAX_LIFETIME {
                    eprintln!("killed after {MAX_LIFETIME:?}: {name}");
                    kill(&watched);
                }
                thread::sleep(POLL_INTERVAL * 10);
            }
        });
        Self { stdin, stdout, stderr, child, what }
    }

    /// Sends a signal to the process. Panics if the process has exited.
    #[track_caller]
    pub(crate) fn signal(&self, signal: Signal) {
        // The lock keeps other threads from reaping the child, so its PID cannot be reused after the check.
        let mut child = lock(&self.child);
        assert_eq!(child.try_wait().unwrap(), None, "it exited before the signal: {}", self.what);
        kill_process(Pid::from_child(&child), signal).unwrap();
    }

    /// Kills the process unless it has already exited, and returns its exit status.
    pub(crate) fn kill(self) -> ExitStatus {
        kill(&self.child);
        self.wait()
    }

    /// Returns the exit status if the process has exited.
    pub(crate) fn try_wait(&self) -> Option<ExitStatus> {
        lock(&self.child).try_wait().unwrap()
    }

    /// Waits for the process to exit. Panics after [`EXIT_TIMEOUT`].
    #[track_caller]
    pub(crate) fn wait(&self) -> ExitStatus {
        let started = Instant::now();
        loop {
            if let Some(status) = self.try_wait() {
                return status;
            }
            assert!(started.elapsed() < EXIT_TIMEOUT, "it hangs: {}", self.what);
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Closes stdin and waits for the process to exit. Returns the output from stdout and stderr, except from a pipe
    /// that the caller has already taken.
    #[track_caller]
    pub(crate) fn wait_with_output(mut self) -> Output {
        drop(self.stdin.take());
        let (stdout, stderr) = (drain(self.stdout.take()), drain(self.stderr.take()));
        let status = self.wait();
        Output { status, stdout: stdout.join().unwrap(), stderr: stderr.join().unwrap() }
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        kill(&self.child);
    }
}

/// Spawns an agent in its own process group, so that a test can pause it safely.
///
/// In the test's own group, a paused agent would be unsafe: if the tests run in the background and their shell exits,
/// the kernel sends SIGHUP and SIGCONT to a group that contains stopped processes.
///
/// Ctrl-C does not reach the separate groups, so this function also installs a Ctrl-C handler that kills the agents.
#[track_caller]
pub(crate) fn spawn_in_own_group(command: &mut Command) -> Child {
    static STARTED: Mutex<Vec<Pid>> = Mutex::new(Vec::new());
    static CTRL_C_HANDLER: Once = Once::new();
    CTRL_C_HANDLER.call_once(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        thread::spawn(move || {
            runtime.block_on(tokio::signal::ctrl_c()).unwrap();
            // Skip processes that were already reaped, because their PIDs may have been reused.
            let peek_options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
            let started = STARTED.lock().unwrap_or_else(PoisonError::into_inner);
            for pid in started.iter().filter(|pid| waitid(WaitId::Pid(**pid), peek_options).is_ok()) {
                let _ = kill_process(*pid, Signal::KILL);
            }
            std::process::exit(130);
        });
    });
    let child = command.process_group(0).spawn().unwrap();
    STARTED.lock().unwrap_or_else(PoisonError::into_inner).push(Pid::from_child(&child));
    child
}

fn drain(stream: Option<impl Read + Send + 'static>) -> thread::JoinHandle<Vec<u8>> {
    thread::spawn(move || {
        let mut bytes = Vec::new();
        if let Some(mut stream) = stream {
            stream.read_to_end(&mut bytes).unwrap();
        }
        bytes
    })
}
