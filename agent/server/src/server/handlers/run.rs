//! Runs one handler for one event. Logs the handler's standard error, and logs a message if the handler fails.

use super::call::{HandlerCall, LocalAgent};
use crate::config::Handler;
use crate::server::lifecycle::children::{self, Child, Exit, GRACE, Group, Limits, OutputPrefix};
use crate::server::lifecycle::shutdown::{is_terminating, stopped};
use quorate_protocol::events::PAYLOAD_BYTES_MAX;
use quorate_protocol::log;
use std::io;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// Maximum number of stderr lines logged per handler invocation.
const LINES_MAX: usize = 100;
/// Maximum bytes per logged stderr line.
const LINE_BYTES_MAX: usize = 4096;
/// How long to keep reading the output of background processes after the handler has exited.
const LINGER: Duration = Duration::from_secs(1);
/// Linux's limit for one `NAME=value` with its terminator (`MAX_ARG_STRLEN`, see execve(2)).
const VARIABLE_BYTES_MAX: usize = 128 << 10;
/// Fallback size limit per variable, used if the environment as a whole is too large.
const SMALL_VARIABLE_BYTES_MAX: usize = 1 << 10;
/// If a handler fails on an event from the log and the agent stops within this time, the handler counts as interrupted
/// by the shutdown rather than failed. If a signal killed the handler, the longer window below applies.
const STOP_RACE_WINDOW: Duration = Duration::from_millis(50);
const STOP_RACE_WINDOW_AFTER_SIGNAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default)]
pub(super) struct Outcome {
    /// The first [`PAYLOAD_BYTES_MAX`] bytes of standard output.
    pub(super) output: Vec<u8>,
    pub(super) is_truncated: bool,
    /// The error message, if the handler failed.
    pub(super) error: Option<String>,
    /// Whether a shutdown interrupted the handler, so that its event does not count as handled.
    pub(super) is_interrupted: bool,
    /// Whether a handler that subscribes to all events (`*`) succeeded without output. Such a result does not count as
    /// a response to a query.
    pub(super) is_silent_catch_all: bool,
}

impl Outcome {
    pub(super) fn failed(error: String) -> Self {
        Self { error: Some(error), ..Self::default() }
    }

    /// Returns whether the handler succeeded and produced output.
    pub(super) fn is_answer(&self) -> bool {
        self.error.is_none() && !self.output.is_empty()
    }

    /// Picks the better of two outcomes for one query: output beats a failure, which beats a silent success. Ties go to
    /// `earlier`.
    pub(super) fn better(earlier: Option<Self>, later: Option<Self>) -> Option<Self> {
        later.into_iter().chain(earlier).max_by_key(|outcome| (outcome.is_answer(), outcome.error.is_some()))
    }
}

/// Runs the handler until it exits, times out, or `cancel` becomes true.
pub(super) async fn run(
    handler: &Handler,
    call: &HandlerCall,
    me: &LocalAgent,
    mut cancel: watch::Receiver<bool>,
) -> Outcome {
    let (name, event) = (handler.shown(), call.title());
    let (mut output, mut log) =
        (OutputPrefix::new(PAYLOAD_BYTES_MAX), StderrLogger { handler: &name, line: Vec::new(), lines: 0 });
    let exit = async {
        let child = spawn(handler, call, me)?;
        let sinks = (|bytes: &[u8]| output.push(bytes), |bytes: &[u8]| log.push(bytes));
        let limits = Limits { timeout: handler.timeout, grace: GRACE, linger: LINGER };
        child.capture(&call.input(handler.format), sinks, limits, stopped(&mut cancel)).await
    };
    let mut exit = exit.await;
    log.end_line();
    if let Ok(Exit::Status(status)) = exit
        && was_stopped(status, call, &mut cancel).await
    {
        exit = Ok(Exit::Cancelled);
    }
    let error = match &exit {
        Ok(Exit::Status(status)) if status.success() => None,
        Ok(Exit::Status(status)) => {
            log::warn!("the handler {name} failed for {event} ({status})");
            Some(status.to_string())
        }
        Ok(Exit::TimedOut) => {
            let limit = quorate_protocol::duration::written(handler.timeout);
            log::error!(
                "the handler {name} was stopped, because it took longer than {limit} for {event}; raise its timeout if it needs longer"
            );
            Some(format!("stopped after {limit}"))
        }
        Ok(Exit::Cancelled) => {
            let again =
                if call.is_lost_on_shutdown() { "does not run again" } else { "runs again after the next start" };
            log::warn!("the handler {name} was interrupted for {event}, because the agent stops; it {again}");
            Some("the agent stops".into())
        }
        Err(error) => {
            log::error!("cannot run the handler {name} for {event} ({error}); check the limits of this process");
            Some(format!("cannot run the handler ({error})"))
        }
    };
    if output.is_truncated && call.is_query() {
        log::warn!("the output of the handler {name} for {event} was truncated to {PAYLOAD_BYTES_MAX} bytes");
    }
    let is_interrupted = matches!(exit, Ok(Exit::Cancelled));
    let is_silent_catch_all = error.is_none() && output.bytes.is_empty() && handler.on.has_star();
    Outcome { output: output.bytes, is_truncated: output.is_truncated, error, is_interrupted, is_silent_catch_all }
}

/// Returns whether the agent's shutdown may have killed the handler. May wait briefly for a shutdown to begin, because
/// a process supervisor can signal the handler before it signals the agent.
async fn was_stopped(status: ExitStatus, call: &HandlerCall, cancel: &mut watch::Receiver<bool>) -> bool {
    // A shell reports the signal that ended its last command as an exit code above 128.
    let race =
        if status.code().is_none_or(|code| code > 128) { STOP_RACE_WINDOW_AFTER_SIGNAL } else { STOP_RACE_WINDOW };
    is_terminating() || (!status.success() && call.is_durable() && timeout(race, stopped(cancel)).await.is_ok())
}

fn spawn(handler: &Handler, call: &HandlerCall, me: &LocalAgent) -> io::Result<Child> {
    let variables = call.variables(me);
    let attempt = |bytes_max: usize| {
        let mut command = children::shell(&handler.command);
        for (name, value) in &variables {
            if name.len() + value.len() + 2 <= bytes_max {
                command.env(name, value);
            } else {
                command.env_remove(name);
                let (shown, event) = (handler.shown(), call.title());
                log::warn!(
                    "the handler {shown} runs for {event} without {name}, which is too large for the environment"
                );
            }
        }
        Child::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()), Group::Own)
    };
    match attempt(VARIABLE_BYTES_MAX) {
        Err(error) if error.kind() == io::ErrorKind::ArgumentListTooLong => attempt(SMALL_VARIABLE_BYTES_MAX),
        spawned => spawned,
    }
}

/// Writes a handler's standard error to the agent's log, line by line.
struct StderrLogger<'a> {
    handler: &'a str,
    line: Vec<u8>,
    lines: usize,
}

impl StderrLogger<'_> {
    fn push(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            if self.lines > LINES_MAX {
                return;
            }
            self.line.extend((byte != b'\n').then_some(byte));
            if byte == b'\n' || self.line.len() == LINE_BYTES_MAX {
                self.end_line();
            }
        }
    }

    fn end_line(&mut self) {
        if self.line.is_empty() {
            return;
        }
        self.lines += 1;
        let text = if self.lines > LINES_MAX { b"more lines are not logged" } else { &self.line[..] };
        log::info!("handler {}: {}", self.handler, String::from_utf8_lossy(text));
        self.line.clear();
    }
}
