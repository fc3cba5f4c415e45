//! `quorate append -`: appends the lines of stdin in order, and stops at the first failure.
//!
//! It never leaves a gap: nothing is sent after a line that failed or has an unknown outcome. The error names that line
//! and explains how to resume.

use super::batches::{Input, InputError, LineFormat, Sink};
use super::input;
use super::pipeline::{Mode, Pipeline, StopReason};
use super::printed::Origin;
use crate::find;
use crate::input_scope::InputScope;
use crate::output::{CliError, Exit, Outcome, Ui};
use crate::resume::{Prefix, Prefixes, record_at, warn_skipped};
use quorate_client::client::{Client, Stopped};
use quorate_protocol::limits::shown;
use std::io::{self, IsTerminal};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};

/// Maximum number of messages that the stdin reader queues ahead. Each holds up to about a thousand batches.
const READ_AHEAD: usize = 4;

/// Appends each line of stdin, in atomic batches of `per_batch` lines. With a producer `name`, resumes after the lines
/// already appended under that name.
pub(super) async fn append(
    client: &Client,
    origin: Origin,
    format: LineFormat,
    per_batch: usize,
    name: Option<&str>,
    ui: &Ui,
) -> Result<(), CliError> {
    let producer = match name {
        Some(name) => {
            let scope = InputScope::of_single(std::slice::from_ref(client), name).await?;
            Some(client.in_scope(scope).resume(name).await.map_err(find::idempotent_error)?)
        }
        None => None,
    };
    let prefix = producer.as_ref().map(|producer| Prefix::from(producer.state));
    if let Some(prefix) = &prefix {
        check_same_target(client, prefix, &format).await?;
    }
    let before = prefix.map_or(0, |prefix| prefix.lines);
    let mut input = read_stdin(client, format, prefix, per_batch, ui);
    let logs = std::slice::from_ref(client);
    let writers = producer.into_iter().map(|producer| client.input_writer(producer)).collect();
    let feed = async |pipeline: &mut Pipeline<'_>| {
        let mut lines = before + 1..;
        while let Some(message) = pipeline.recv(&mut input).await? {
            match message {
                Input::Batches(batches) => {
                    for batch in batches {
                        pipeline.send(client, &batch.records, batch.progress, &mut lines).await?;
                    }
                }
                Input::Note(text) => ui.note(&text),
                Input::Warning(code, text) => ui.warn(code, &text),
                Input::Skipped => {
                    let what = format!("skipped {}, which earlier runs appended with this id", first_lines(before));
                    let parts = [Prefixes::new(name.unwrap_or_default(), vec![prefix.unwrap_or_default()])];
                    warn_skipped(logs, ui, &what, &parts, true).await;
                }
                Input::InputError(refused) => return Err(StopReason::InvalidInput(refused)),
            }
        }
        Ok(())
    };
    let (stop_reason, tally) = Pipeline::new(Mode::Log(origin), logs, writers, ui).run(feed).await;
    let written = tally.failed.into_values().next().map_or(Ok(before + tally.prefix), |failed| {
        Err(failed.stopped.renumbered(failed.first_line - 1, failed.refused_line.map(|line| line - 1)))
    });
    final_result(stop_reason, written, name.is_some())
}

/// Fails if the lines in `prefix` went to another stream or key than this run's would. Their hash covers neither, so this
/// compares the first record. If that is unreadable, only a stream that has never had a record is known to differ.
/// Teams see only some streams, so for them that shows nothing.
pub(super) async fn check_same_target(log: &Client, prefix: &Prefix, format: &LineFormat) -> Result<(), CliError> {
    let Some(offset) = prefix.first_offset else { return Ok(()) };
    let (stream, key) = (&format.template.stream, &format.template.key);
    let what = match record_at(log, offset).await.map(|item| item.map(|item| item.stored.record)) {
        Ok(Some(first)) if first.stream != *stream => {
            format!("this id belongs to lines in the stream {}", shown(&first.stream))
        }
        Ok(Some(first)) if format.key_separator.is_none() && first.key != *key => {
            format!("this id belongs to lines with the key {}", shown(&first.key))
        }
        Err(error) if error.is_temporary() => return Err(find::idempotent_error(error)),
        Ok(None) | Err(_)
            if matches!(log.read_your_writes().stream_info(stream).await, Ok(None)) && log.team().is_none() =>
        {
            "this id belongs to lines in another stream".to_owned()
        }
        _ => return Ok(()),
    };
    let hint = "nothing was appended; give each input an --id of its own";
    Err(CliError::new(Exit::Conflict, what, hint).outcome(Outcome::NotApplied))
}

/// Starts reading stdin. `client` is asked for the size limit of values. `prefix` is the part that earlier runs appended.
pub(super) fn read_stdin(
    client: &Client,
    format: LineFormat,
    prefix: Option<Prefix>,
    per_batch: usize,
    ui: &Ui,
) -> mpsc::Receiver<Input> {
    if io::stdin().is_terminal() {
        ui.note("each line that you type is appended; Ctrl-D ends the input");
    }
    let (sender, receiver) = mpsc::channel(READ_AHEAD);
    let mut sink = ChannelSink { sender, client: client.clone(), runtime: Handle::current(), value_max: None };
    // Read stdin on a detached thread, because a read from a terminal or pipe cannot be cancelled. The thread ends with
    // the process.
    std::thread::spawn(move || input::read(io::stdin().lock(), &format, prefix, per_batch, &mut sink));
    receiver
}

/// The stdin reader thread's end of the channel to the command.
struct ChannelSink {
    sender: mpsc::Sender<Input>,
    client: Client,
    runtime: Handle,
    value_max: Option<usize>,
}

impl Sink for ChannelSink {
    fn send(&mut self, input: Input) -> Result<(), InputError> {
        self.sender.blocking_send(input).map_err(|_| InputError::Closed)
    }

    fn value_max(&mut self) -> Result<usize, CliError> {
        if let Some(known) = self.value_max {
            return Ok(known);
        }
        // Avoid `Handle::block_on`, which panics if the command ends in the meantime.
        let (client, (response_tx, response_rx)) = (self.client.clone(), oneshot::channel());
        self.runtime.spawn(async move { response_tx.send(client.status().await).is_ok() });
        let status = response_rx.blocking_recv().map_err(|_| CliError::new(Exit::Interrupted, "interrupted", ""))?;
        let value_max = status.map_err(|error| find::error(error, false))?.record_bytes_max;
        Ok(*self.value_max.insert(usize::try_from(value_max).unwrap_or(usize::MAX)))
    }
}

/// Builds the command's final result. `written` gives the number of committed lines. `has_name` is whether `--id` was
/// given. With `--id`, the log stores the number of committed lines, so an error's hint only tells the user to rerun
/// the command.
pub(super) fn final_result(
    stop_reason: Result<(), StopReason>,
    written: Result<u64, Stopped>,
    has_name: bool,
) -> Result<(), CliError> {
    let halted = matches!(stop_reason, Err(StopReason::Interrupted | StopReason::OutputFailed(_)));
    let (committed, failed) = match (written, stop_reason) {
        (Err(stopped), _) if stopped.unknown > 0 => return Err(unknown_outcome_error(stopped, has_name)),
        // Report the writer's error, unless this command stopped the writer on purpose. The error of a writer that was
        // stopped on purpose only says how many lines it appended, not why the command failed.
        (Err(stopped), _) if !halted => (stopped.appended, failed(stopped)),
        (Ok(_), Ok(()) | Err(StopReason::WriterStopped)) => return Ok(()),
        (Ok(committed), Err(StopReason::InvalidInput(InputError::Short(lines)))) => {
            return Err(short_input_error(lines, committed));
        }
        (Ok(committed), Err(StopReason::InvalidInput(InputError::Changed))) => {
            return Err(changed_input_error(committed));
        }
        (Ok(committed) | Err(Stopped { appended: committed, .. }), stop_reason) => {
            (committed, local_error(stop_reason))
        }
    };
    let committed_text = match committed {
        0 => "no line was appended".to_owned(),
        1 => "line 1 was appended, and nothing after it".to_owned(),
        n => format!("lines 1 to {n} were appended, and nothing after them"),
    };
    let first = if failed.hint.is_empty() { String::new() } else { format!("{}, then ", failed.hint) };
    let next =
        if has_name { RETRY_HINT.to_owned() } else { format!("continue with {}", resume_command(committed + 1)) };
    let hint = format!("{committed_text}; {first}{next}");
    Err(CliError { hint, line: Some(committed + 1), ..failed })
}

pub(super) const RETRY_HINT: &str =
    "run the same command again: it resumes after the lines that are already in the log";

fn resume_command(line: u64) -> String {
    format!("`tail -n +{line} FILE | quorate append -` and the other options of this command")
}

/// Returns the error for an input with fewer lines than were already appended with its `--id`.
fn short_input_error(lines: u64, committed: u64) -> CliError {
    let what = format!("stdin has {lines} lines, and {committed} lines were appended with this id");
    let hint = "give each file its own id: a file may grow, but must not be replaced by another one";
    CliError::new(Exit::Conflict, what, hint).outcome(Outcome::NotApplied)
}

fn changed_input_error(appended: u64) -> CliError {
    let what = format!("stdin does not begin with {} as appended with this id", first_lines(appended));
    let why = "the file was replaced or edited, or its last line was cut short";
    let rest = format!("after a cut line, append `tail -n +{appended} FILE` with a new --id");
    let hint = format!("nothing was appended; give a new file a new --id; {rest}");
    CliError::new(Exit::Conflict, format!("{what} ({why})"), hint).outcome(Outcome::NotApplied)
}

fn first_lines(count: u64) -> String {
    if count == 1 { "line 1".to_owned() } else { format!("lines 1 to {count}") }
}

/// Returns the error for a stop that the cluster did not cause, such as invalid input or an interrupt. Its hint says
/// what to fix before resuming.
pub(super) fn local_error(stop_reason: Result<(), StopReason>) -> CliError {
    let (exit, what, next) = match stop_reason {
        Err(StopReason::InvalidInput(InputError::Line(line, why))) => {
            (Exit::Error, format!("line {line} of stdin was refused ({why})"), format!("correct line {line}"))
        }
        Err(StopReason::InvalidInput(InputError::Unreadable(line, why))) => (
            Exit::Error,
            format!("cannot read line {line} of stdin ({why})"),
            "check where stdin comes from".to_owned(),
        ),
        Err(StopReason::InvalidInput(InputError::Failed(error))) => return error.outcome(Outcome::NotApplied),
        Err(StopReason::OutputFailed(error)) => {
            let what = format!("the offsets of the lines could not be printed: {}", error.message);
            return CliError::new(Exit::Unknown, what, error.hint).outcome(Outcome::Unknown);
        }
        Ok(())
        | Err(
            StopReason::WriterStopped
            | StopReason::Interrupted
            | StopReason::InvalidInput(InputError::Short(_) | InputError::Changed | InputError::Closed),
        ) => (Exit::Interrupted, "interrupted".to_owned(), String::new()),
    };
    CliError::new(exit, what, next).outcome(Outcome::NotApplied)
}

/// Returns the error for a line that was definitely not appended.
pub(super) fn failed(stopped: Stopped) -> CliError {
    let line = stopped.refused.unwrap_or(stopped.appended) + 1;
    let error = find::error(stopped.cause, true);
    let hint = match error.exit {
        Exit::NoQuorum | Exit::Unreachable => "wait until `quorate status` shows a leader".to_owned(),
        Exit::Error => format!("correct line {line}"),
        _ => error.hint,
    };
    CliError { message: format!("line {line} of stdin: {}", error.message), hint, ..error }
}

/// Returns the error for lines that may or may not have been appended. They were sent in one atomic request, so the
/// user only has to check whether the last of them is in the log.
fn unknown_outcome_error(stopped: Stopped, has_name: bool) -> CliError {
    let first = stopped.appended + 1;
    let last = stopped.appended.saturating_add(stopped.unknown);
    let error = find::error(stopped.cause, true);
    let lines = match last - first {
        0 => format!("line {first} of stdin"),
        more => format!("line {first} of stdin and the {more} after it, which were appended together or not at all"),
    };
    let hint = if has_name {
        RETRY_HINT.to_owned()
    } else {
        format!(
            "look for line {last} with `quorate tail`: if it is in the log, continue with the line after it, otherwise with {}",
            resume_command(first)
        )
    };
    CliError { message: format!("{lines}: {}", error.message), hint, line: Some(first), ..error }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interrupted_append_reports_line_to_resume_from() {
        let result = final_result(Err(StopReason::Interrupted), Ok(7), false).unwrap_err();
        assert_eq!((result.exit, result.outcome, result.line), (Exit::Interrupted, Outcome::NotApplied, Some(8)));
        assert!(
            result.hint.contains("lines 1 to 7 were appended") && result.hint.contains("tail -n +8 FILE"),
            "{}",
            result.hint
        );
    }

    #[test]
    fn input_error_names_rejected_line_and_resume_point() {
        // The rejected line was the third of its batch, so the two lines before it were not appended either.
        let refused = InputError::Line(550, "too long".into());
        let result = final_result(Err(StopReason::InvalidInput(refused)), Ok(547), false).unwrap_err();
        assert_eq!((result.exit, result.line), (Exit::Error, Some(548)));
        assert!(
            result.message.starts_with("line 550 of stdin") && result.hint.contains("correct line 550"),
            "{result:?}"
        );
        let result = final_result(Err(StopReason::InvalidInput(InputError::Unreadable(8, "EIO".into()))), Ok(7), false)
            .unwrap_err();
        assert_eq!((result.message.as_str(), result.line), ("cannot read line 8 of stdin (EIO)", Some(8)));
        let result = final_result(Err(StopReason::InvalidInput(InputError::Line(1, "too long".into()))), Ok(0), false)
            .unwrap_err();
        assert_eq!((result.exit, result.outcome), (Exit::Error, Outcome::NotApplied));
        assert!(result.hint.contains("correct line 1") && result.hint.contains("no line was appended"));
    }

    #[test]
    fn append_with_id_suggests_rerun_and_rejects_shorter_input() {
        let refused = || Err(StopReason::InvalidInput(InputError::Line(2, "too long".into())));
        let result = final_result(refused(), Ok(1), true).unwrap_err();
        assert!(result.hint.contains("correct line 2, then run the same command again"), "{}", result.hint);
        let result = final_result(Err(StopReason::InvalidInput(InputError::Short(3))), Ok(5), true).unwrap_err();
        assert_eq!((result.exit, result.line), (Exit::Conflict, None));
        assert!(result.message.contains("3 lines") && result.message.contains("5 lines"), "{}", result.message);
    }

    #[test]
    fn appending_all_stdin_lines_succeeds() {
        assert_eq!(final_result(Ok(()), Ok(3), false), Ok(()));
    }
}
