//! Runs a child process to completion with a timeout, and captures its output.

use super::{Child, shell};
use quorate_protocol::log;
use std::io;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{sleep, timeout};

const READ_BYTES: usize = 8 << 10;

/// The time limits for running one command.
#[derive(Clone, Copy, Debug)]
pub(in crate::server) struct Limits {
    /// How long the command may run.
    pub(in crate::server) timeout: Duration,
    /// The time between SIGTERM and SIGKILL.
    pub(in crate::server) grace: Duration,
    /// How long to keep reading output after the shell has exited, if another process holds the pipe open.
    pub(in crate::server) linger: Duration,
}

/// The outcome of running a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum Exit {
    Status(ExitStatus),
    TimedOut,
    Cancelled,
}

/// A buffer that keeps only the first bytes of a command's output.
#[derive(Debug)]
pub(in crate::server) struct OutputPrefix {
    pub(in crate::server) bytes: Vec<u8>,
    pub(in crate::server) is_truncated: bool,
    limit: usize,
}

impl OutputPrefix {
    pub(in crate::server) fn new(limit: usize) -> Self {
        Self { bytes: Vec::new(), is_truncated: false, limit }
    }

    pub(in crate::server) fn push(&mut self, bytes: &[u8]) {
        let fitting = bytes.len().min(self.limit - self.bytes.len());
        self.bytes.extend(&bytes[..fitting]);
        self.is_truncated |= fitting < bytes.len();
    }
}

impl Child {
    /// Writes `input` to the command and passes its output to the `stdout` and `stderr` callbacks. Terminates the
    /// command on timeout or when `cancelled` resolves.
    pub(in crate::server) async fn capture(
        mut self,
        input: &[u8],
        (stdout, stderr): (impl FnMut(&[u8]), impl FnMut(&[u8])),
        limits: Limits,
        cancelled: impl Future<Output = ()>,
    ) -> io::Result<Exit> {
        let (mut out, mut err) = (self.shell.stdout.take(), self.shell.stderr.take());
        let exit = {
            let mut reading = pin!(async { tokio::join!(read(&mut out, stdout), read(&mut err, stderr)) });
            let mut running = pin!(async {
                let exit = tokio::select! {
                    // Check cancellation first. A process supervisor may have signalled the command too, which makes
                    // its exit status meaningless.
                    biased;
                    () = cancelled => Exit::Cancelled,
                    status = self.feed_and_wait(input) => return status.map(Exit::Status),
                    () = sleep(limits.timeout) => Exit::TimedOut,
                };
                self.terminate(limits.grace).await;
                Ok(exit)
            });
            tokio::select! {
                exit = &mut running => {
                    let _ = timeout(limits.linger, reading).await;
                    exit
                }
                _ = &mut reading => running.await,
            }
        };
        let open = out.map(TryInto::try_into).into_iter().chain(err.map(TryInto::try_into));
        open.flatten().for_each(discard);
        exit
    }
}

/// Reads `pipe` to its end, and then closes it.
async fn read(pipe: &mut Option<impl AsyncRead + Unpin>, mut sink: impl FnMut(&[u8])) {
    let mut buffer = vec![0; READ_BYTES];
    while let Some(open) = pipe {
        match open.read(&mut buffer).await {
            Ok(0) | Err(_) => *pipe = None,
            Ok(len) => sink(&buffer[..len]),
        }
    }
}

/// Hands an output pipe that a background process still holds open to a `cat` process, which discards the output and
/// exits when the pipe is closed.
///
/// If the agent closed the pipe instead, the background process would die of SIGPIPE at its next write. If the agent
/// kept reading the pipe itself, the same would happen once the agent exits.
fn discard(pipe: Stdio) {
    #[cfg(unix)]
    {
        let mut cat = shell("exec cat");
        cat.stdin(pipe).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0).kill_on_drop(false);
        if let Err(error) = cat.spawn() {
            log::warn!("a program that a command left running may die when it prints something ({error})");
        }
    }
    #[cfg(not(unix))]
    let _ = (pipe, shell);
}
