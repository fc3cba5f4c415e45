//! `quorate append - --topic`: appends the lines of stdin to the shards of their keys.
//!
//! Each shard gets its lines in order and without a gap, and so does each key. Shards fail independently, so lines
//! after a failed one may be in other shards. The output then shows which lines were appended. With `--id`, a rerun
//! appends exactly the others.

use super::batches::{Batch, Input, InputError, LineFormat};
use super::lines::{self, RETRY_HINT};
use super::pipeline::{Mode, Pipeline, StopReason};
use super::rerun::{Lines, Rerun};
use super::tally::{FailedLog, Tally};
use crate::backlog::InputRecord;
use crate::find;
use crate::input_scope::InputScope;
use crate::output::{CliError, Exit, Outcome, Ui, thousands};
use crate::resume::{Prefix, Prefixes, warn_skipped};
use crate::shards::{in_shard, number_list};
use quorate_client::client::{InputWriter, Topic};
use quorate_protocol::api::WriteEffect;
use std::slice;
use tokio::sync::mpsc;

/// Appends each line of stdin to the shard of its key. Lines without a key go to the shards in turn. With a producer
/// `name`, skips the lines that were appended under that name.
pub(super) async fn append(topic: &Topic, format: LineFormat, name: Option<&str>, ui: &Ui) -> Result<(), CliError> {
    let mut appender = Appender { topic, ui, rerun: None, read: 0 };
    let writers = if let Some(name) = name { appender.resume(name, &format).await? } else { Vec::new() };
    // The reader hashes the lines if it gets a prefix. It must skip none, because each shard has its own.
    let input = lines::read_stdin(topic.next_shard(), format, name.map(|_| Prefix::default()), 1, ui);
    let pipeline = Pipeline::new(Mode::Topic, topic.shards(), writers, ui);
    let (stop_reason, tally) = pipeline.run(async |pipeline| appender.send_all(input, pipeline).await).await;
    match appender.rerun {
        Some(rerun) => {
            // The error names no line to resume from, so its outcome refers to the whole input.
            if tally.last_appended > 0 {
                ui.raise_effect(WriteEffect::Applied);
            }
            result_with_id(tally, stop_reason, &rerun).map_err(CliError::allowing_partial)
        }
        None => result(tally, stop_reason),
    }
}

struct Appender<'a> {
    topic: &'a Topic,
    ui: &'a Ui,
    /// `None` without `--id`.
    rerun: Option<Rerun>,
    /// The number of lines that have been read.
    read: u64,
}

impl Appender<'_> {
    async fn send_all(
        &mut self,
        mut input: mpsc::Receiver<Input>,
        pipeline: &mut Pipeline<'_>,
    ) -> Result<(), StopReason> {
        while let Some(message) = pipeline.recv(&mut input).await? {
            match message {
                Input::Batches(batches) => {
                    for line in self.new_lines(batches).await.map_err(StopReason::InvalidInput)? {
                        let line = line.map_err(|error| StopReason::InvalidInput(InputError::Failed(error)))?;
                        self.send(line, pipeline).await?;
                    }
                }
                // These concern a line that an earlier run has read.
                Input::Note(_) | Input::Warning(..) if self.is_verifying() => {}
                Input::Note(text) => self.ui.note(&text),
                Input::Warning(code, text) => self.ui.warn(code, &text),
                Input::Skipped => {}
                Input::InputError(refused) => return Err(StopReason::InvalidInput(refused)),
            }
        }
        self.rerun.as_ref().map_or(Ok(()), Rerun::finish).map_err(StopReason::InvalidInput)
    }

    fn is_verifying(&self) -> bool {
        self.rerun.as_ref().is_some_and(|rerun| !rerun.is_verified())
    }

    /// Opens the producer `name` in every shard, and returns its writers.
    async fn resume(&mut self, name: &str, format: &LineFormat) -> Result<Vec<InputWriter>, CliError> {
        // The separator decides which shard a line belongs to.
        let salt = format!("lines {}", format.key_separator.as_deref().unwrap_or_default());
        let scope = InputScope::of_single(self.topic.shards(), name).await?;
        let producers = self.topic.resume(name, scope, &salt).await;
        let producers = producers.map_err(|error| in_shard(error.shard, find::idempotent_error(error.cause)))?;
        let prefixes = Prefixes::of(name, &producers);
        if let Some((shard, prefix)) = self.topic.shards().iter().zip(prefixes.by_log()).find(|(_, it)| it.lines > 0) {
            lines::check_same_target(shard, prefix, format).await?;
        }
        self.rerun = Some(Rerun::new(prefixes));
        Ok(self.topic.shards().iter().zip(producers).map(|(shard, producer)| shard.input_writer(producer)).collect())
    }

    /// Numbers the lines of `batches`, which have one each, and returns those that are to be appended now.
    async fn new_lines(&mut self, batches: Vec<Batch>) -> Result<Lines, InputError> {
        let first = self.read + 1;
        self.read += batches.len() as u64;
        let route = self.rerun.as_ref().map(|rerun| rerun.prefixes.route());
        let lines = (first..).zip(batches).filter_map(move |(line, Batch { mut records, progress })| {
            let record = records.pop()?;
            Some(InputRecord { line, progress, log: route.map_or(0, |route| route.index(&record, line)), record })
        });
        let Some(rerun) = self.rerun.as_mut().filter(|rerun| !rerun.is_verified()) else {
            return Ok(Box::new(lines.map(Ok)));
        };
        let lines = rerun.filter(lines)?;
        if rerun.is_verified() {
            let (count, last) = (thousands(rerun.skipped), rerun.prefixes.lines());
            let what =
                format!("skipped {count} of the lines up to line {last}, which earlier runs appended with this id");
            warn_skipped(self.topic.shards(), self.ui, &what, slice::from_ref(&rerun.prefixes), true).await;
        }
        Ok(lines)
    }

    /// Submits a line to its shard.
    async fn send(&self, input: InputRecord, pipeline: &mut Pipeline<'_>) -> Result<(), StopReason> {
        let InputRecord { line, progress, log, record } = input;
        let client = match &self.rerun {
            Some(_) => &self.topic.shards()[log],
            None => record.effective_key().map_or_else(|| self.topic.next_shard(), |key| self.topic.of_key(key)),
        };
        let records = [record];
        // The writer would report an invalid line only after later lines have gone to other shards.
        let checked = records[0].check(client.value_max(&records).await);
        checked.map_err(|why| StopReason::InvalidInput(InputError::Line(line, why.to_string())))?;
        pipeline.send(client, &records, progress, &mut (line..)).await
    }
}

/// Returns the result of a run with `--id`. The user need not know which lines were appended, since a rerun does.
fn result_with_id(tally: Tally, stop_reason: Result<(), StopReason>, rerun: &Rerun) -> Result<(), CliError> {
    let (lines, is_unknown) = (rerun.prefixes.lines(), tally.failed.values().any(|shard| shard.stopped.unknown > 0));
    let conflict = |what: String, hint: &str| {
        let hint = format!("nothing was appended; {hint}");
        Err(CliError::new(Exit::Conflict, what, hint).outcome(Outcome::NotApplied))
    };
    let first = tally.failed.into_iter().min_by_key(|(_, failed)| (failed.stopped.unknown == 0, failed.first_line));
    let error = match (first, stop_reason) {
        (None, Ok(())) => return Ok(()),
        (Some((shard, FailedLog { first_line, stopped, .. })), _) => {
            let error = lines::failed(stopped.renumbered(first_line - 1, None));
            in_shard(shard, if is_unknown { CliError { hint: String::new(), ..error } } else { error })
        }
        (None, Err(StopReason::InvalidInput(InputError::Short(found)))) => {
            let what = format!("stdin has {found} lines, and line {lines} was appended with this id");
            return conflict(what, "give each file its own id: a file may grow, but must not be replaced");
        }
        (None, Err(StopReason::InvalidInput(InputError::Changed))) => {
            let what = format!("the first {lines} lines of stdin differ from those that were appended with this id");
            let hint = "give a new file a new --id, and repeat the same file with the same --key-separator, --key \
                and --shard";
            return conflict(what, hint);
        }
        (None, stop_reason) => lines::local_error(stop_reason),
    };
    let hint = if error.hint.is_empty() { RETRY_HINT.into() } else { format!("{}, then {RETRY_HINT}", error.hint) };
    Err(CliError { hint, ..error })
}

/// Returns the result of a run without `--id`, which says where to resume.
fn result(mut tally: Tally, stop_reason: Result<(), StopReason>) -> Result<(), CliError> {
    let unknown: Vec<u32> =
        tally.failed.iter().filter(|(_, failed)| failed.stopped.unknown > 0).map(|(shard, _)| *shard).collect();
    let first = tally.failed.iter().min_by_key(|(_, failed)| failed.first_line).map(|(shard, _)| *shard);
    let Some((shard, FailedLog { first_line, stopped, .. })) = first.and_then(|at| tally.failed.remove_entry(&at))
    else {
        return lines::final_result(stop_reason, Ok(tally.prefix), false);
    };
    let others = match tally.failed.is_empty() {
        true => String::new(),
        false => format!("; {} failed too", number_list(tally.failed.into_keys())),
    };
    let name_shards = |error: CliError| in_shard(shard, CliError { message: error.message + &others, ..error });
    if tally.later == 0 && unknown.is_empty() {
        let stopped = stopped.renumbered(tally.prefix, None);
        return lines::final_result(Err(StopReason::WriterStopped), Err(stopped), false).map_err(name_shards);
    }
    // Exit with 7 whatever the cause: a script that resumes at `line` after exit code 6 would append duplicates.
    let message = format!("line {first_line} of stdin: {}", find::error(stopped.cause, true).message);
    let mut hint = match tally.prefix {
        0 => "later lines may have been appended".to_owned(),
        _ => format!("the lines before line {first_line} were appended, and later lines may have been appended"),
    };
    if tally.later > 0 {
        let (count, last) = (thousands(tally.later), tally.last_appended);
        hint += &format!(": other shards have {count} of them, up to line {last}, as the output shows");
    }
    if let Some(first) = unknown.first() {
        let shards = number_list(unknown.iter().copied());
        hint += &format!("; the outcome is unknown in {shards}, see `quorate tail -o -100 --shard {first}`");
    }
    hint += "; no key has a gap, so append the missing lines in their order";
    let error = CliError::new(Exit::Unknown, message, hint).outcome(Outcome::Unknown);
    Err(name_shards(CliError { line: Some(first_line), ..error }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_client::client::{ClientError, Stopped};

    fn stopped(unknown: u64) -> Stopped {
        Stopped::new(unknown, ClientError::TimedOut { why: "no leader".into() })
    }

    #[test]
    fn failure_without_later_lines_is_safe_to_resume() {
        let mut tally = Tally::default();
        tally.succeed(1);
        assert!(!tally.fail(2, 5, &stopped(0)));
        let error = result(tally, Ok(())).unwrap_err();
        assert_eq!((error.exit, error.outcome, error.line), (Exit::NoQuorum, Outcome::NotApplied, Some(2)));
        assert!(error.hint.contains("`quorate status --shard 5`") && error.hint.contains("tail -n +2"), "{error:?}");
    }

    #[test]
    fn appended_or_unknown_later_lines_make_the_outcome_unknown() {
        let mut tally = Tally::default();
        tally.fail(1, 5, &stopped(0));
        tally.succeed(2);
        let error = result(tally, Ok(())).unwrap_err();
        assert_eq!((error.exit, error.outcome, error.line), (Exit::Unknown, Outcome::Unknown, Some(1)));

        let mut tally = Tally::default();
        let lines = [(1, 5, 0), (2, 4, 1), (3, 4, 1)];
        assert_eq!(
            lines.map(|(line, shard, unknown)| tally.fail(line, shard, &stopped(unknown))),
            [false, true, false]
        );
        let error = result(tally, Ok(())).unwrap_err();
        assert!(error.message.starts_with("shard 5: line 1") && error.message.ends_with("shard 4 failed too"));
        assert!(error.exit == Exit::Unknown && error.hint.contains("unknown in shard 4"), "{error:?}");
    }
}
