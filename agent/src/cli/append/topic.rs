//! `quorate append - --topic`: appends the lines of stdin to the shards of their keys.
//!
//! Each shard gets its lines in order and without a gap, and so does each key. Shards fail independently, so lines
//! after a failed one may be in other shards. The output then shows which lines were appended. With `--id`, a rerun
//! appends exactly the others.

use super::batches::{Batch, Input, InputError, LineFormat};
use super::lines::{self, RETRY_HINT, StopReason};
use super::printed::{Origin, print_offsets};
use super::rerun::{Lines, Rerun};
use crate::cli::backlog::InputRecord;
use crate::cli::find;
use crate::cli::output::{CliError, Exit, Outcome, Ui, thousands};
use crate::cli::resume::{Prefix, Prefixes, warn_skipped};
use crate::cli::shards::{in_shard, number_list};
use quorate_client::client::{Appended, Client, InputWriter, Pending, Stopped, Topic};
use quorate_protocol::api::WriteEffect;
use std::collections::VecDeque;
use std::collections::btree_map::{BTreeMap, Entry};
use std::future::poll_fn;
use std::pin::Pin;
use std::slice;
use std::task::Poll;

/// The maximum size of the unacknowledged lines of all shards together. It also bounds how far the other shards get
/// ahead of one that fails.
const IN_FLIGHT_BYTES_MAX: usize = 8 << 20;
/// The number of bytes that each line counts in addition to its record.
const LINE_OVERHEAD_BYTES: usize = 256;

/// Appends each line of stdin to the shard of its key. Lines without a key go to the shards in turn. With a producer
/// `name`, skips the lines that were appended under that name.
pub(super) async fn append(topic: &Topic, format: LineFormat, name: Option<&str>, ui: &Ui) -> Result<(), CliError> {
    let mut appender = Appender {
        topic,
        ui,
        rerun: None,
        writers: BTreeMap::new(),
        in_flight: VecDeque::new(),
        in_flight_bytes: 0,
        read: 0,
        tally: Tally::default(),
        unprinted: String::new(),
        output_error: None,
    };
    if let Some(name) = name {
        appender.resume(name, &format).await?;
    }
    // The reader hashes the lines if it gets a prefix. It must skip none, because each shard has its own.
    let mut input = lines::read_stdin(topic.next_shard(), format, name.map(|_| Prefix::default()), 1, ui);
    let copy = async {
        let mut lines: Lines = Box::new(std::iter::empty());
        while !appender.must_stop() {
            let has_capacity = appender.in_flight_bytes < IN_FLIGHT_BYTES_MAX;
            if has_capacity && let Some(line) = lines.next() {
                appender.submit(line.map_err(|error| StopReason::InvalidInput(InputError::Failed(error)))?).await?;
                continue;
            }
            tokio::select! {
                biased;
                () = appender.acknowledge() => {}
                next = input.recv(), if has_capacity => match next {
                    Some(Input::Batches(batches)) => {
                        lines = appender.new_lines(batches).await.map_err(StopReason::InvalidInput)?;
                    }
                    // These concern a line that an earlier run has read.
                    Some(Input::Note(_) | Input::Warning(..)) if appender.is_verifying() => {}
                    Some(Input::Note(text)) => ui.note(&text),
                    Some(Input::Warning(code, text)) => ui.warn(code, &text),
                    Some(Input::Skipped) => {}
                    Some(Input::InputError(refused)) => return Err(StopReason::InvalidInput(refused)),
                    None => return appender.rerun.as_ref().map_or(Ok(()), Rerun::finish).map_err(StopReason::InvalidInput),
                },
            }
        }
        Err(StopReason::WriterStopped)
    };
    let stop_reason = tokio::select! {
        stop_reason = copy => stop_reason,
        _ = tokio::signal::ctrl_c() => Err(StopReason::Interrupted),
    };
    // Finish the submitted lines also after an interrupt. Discarding them would stop each shard at another line.
    while !appender.in_flight.is_empty() {
        appender.acknowledge().await;
    }
    appender.output(|ui| ui.flush());
    let output_error = appender.output_error.filter(|error| error.exit != Exit::Ok);
    let stop_reason = output_error.map_or(stop_reason, |error| Err(StopReason::OutputFailed(error)));
    match appender.rerun {
        Some(rerun) => {
            // The error names no line to resume from, so its outcome refers to the whole input.
            if appender.tally.last_appended > 0 {
                ui.raise_effect(WriteEffect::Applied);
            }
            appender.tally.result_with_id(stop_reason, &rerun).map_err(CliError::allowing_partial)
        }
        None => appender.tally.result(stop_reason),
    }
}

struct Appender<'a> {
    topic: &'a Topic,
    ui: &'a Ui,
    /// `None` without `--id`.
    rerun: Option<Rerun>,
    writers: BTreeMap<u32, InputWriter>,
    /// The submitted lines whose results have not been printed, in input order.
    in_flight: VecDeque<InFlight>,
    in_flight_bytes: usize,
    /// The number of lines that have been read.
    read: u64,
    tally: Tally,
    /// The rows of failed lines. They are printed only before an appended line, so that the output never ends with one.
    unprinted: String,
    /// The error that ended the output. A closed pipe does not stop the appending.
    output_error: Option<CliError>,
}

struct InFlight {
    line: u64,
    shard: u32,
    bytes: usize,
    pending: Pending,
}

impl Appender<'_> {
    fn must_stop(&self) -> bool {
        !self.tally.failed.is_empty() || self.output_error.as_ref().is_some_and(|error| error.exit != Exit::Ok)
    }

    fn is_verifying(&self) -> bool {
        self.rerun.as_ref().is_some_and(|rerun| !rerun.is_verified())
    }

    /// Opens the producer `name` in every shard.
    async fn resume(&mut self, name: &str, format: &LineFormat) -> Result<(), CliError> {
        // The separator decides which shard a line belongs to.
        let format = format!("lines {}", format.key_separator.as_deref().unwrap_or_default());
        let producers = self.topic.resume(name, &format).await;
        let producers = producers.map_err(|error| in_shard(error.shard, find::idempotent_error(error.cause)))?;
        self.rerun = Some(Rerun::new(Prefixes::of(name, &producers)));
        let shards = self.topic.shards().iter().zip(producers);
        self.writers = shards.map(|(shard, producer)| (shard.shard_number(), shard.input_writer(producer))).collect();
        Ok(())
    }

    /// Numbers the lines of `batches`, which have one each, and returns those that are to be appended now.
    async fn new_lines(&mut self, batches: Vec<Batch>) -> Result<Lines, InputError> {
        let first = self.read + 1;
        self.read += batches.len() as u64;
        let lines = (first..).zip(batches).filter_map(|(line, Batch { mut records, progress })| {
            Some(InputRecord { line, progress, record: records.pop()? })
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

    /// Submits a line. Cancel safe: if the future is dropped, the line was not submitted.
    async fn submit(&mut self, InputRecord { line, progress, record }: InputRecord) -> Result<(), StopReason> {
        let client: &Client = match &self.rerun {
            Some(rerun) => &self.topic.shards()[rerun.prefixes.route().index(&record.key, line)],
            None if record.key.is_empty() => self.topic.next_shard(),
            None => self.topic.of_key(&record.key),
        };
        let (shard, records) = (client.shard_number(), [record]);
        // The writer would report an invalid line only after later lines have gone to other shards.
        let checked = records[0].check(client.value_max(&records).await);
        checked.map_err(|why| StopReason::InvalidInput(InputError::Line(line, why.to_string())))?;
        let writer = self.writers.entry(shard).or_insert_with(|| client.deduplicating_writer().into());
        let pending = writer.send(&records, progress).await.map_err(|_| StopReason::WriterStopped)?;
        let bytes = records[0].encoded_len() + LINE_OVERHEAD_BYTES;
        self.in_flight.push_back(InFlight { line, shard, bytes, pending });
        self.in_flight_bytes += bytes;
        Ok(())
    }

    /// Waits for the result of the oldest line and prints it. Never resolves if no line is in flight.
    ///
    /// Cancel safe: a line is dequeued only after it has completed.
    async fn acknowledge(&mut self) {
        let result = poll_fn(|context| {
            let oldest = self.in_flight.front_mut();
            let result = oldest.map_or(Poll::Pending, |oldest| Pin::new(&mut oldest.pending).poll(context));
            if result.is_pending() {
                // Flush before waiting, so that buffered offsets are not delayed.
                self.output(|ui| ui.flush());
            }
            result
        })
        .await;
        let Some(InFlight { line, shard, bytes, .. }) = self.in_flight.pop_front() else { return };
        self.in_flight_bytes -= bytes;
        match result {
            Ok(acked) => self.print(line, shard, &acked),
            Err(stopped) => {
                let is_unknown = self.tally.fail(line, shard, stopped);
                self.unprinted.push_str(if is_unknown { "?\n" } else { "-\n" });
            }
        }
    }

    fn print(&mut self, line: u64, shard: u32, acked: &Appended) {
        self.tally.succeed(line);
        let failed_rows = std::mem::take(&mut self.unprinted);
        if !failed_rows.is_empty() && !self.ui.is_json() {
            self.output(|ui| ui.data(failed_rows.as_bytes()));
        }
        self.output(|ui| print_offsets(acked, Origin { shard, is_in_topic: true, line: Some(line) }, ui));
    }

    fn output(&mut self, write: impl FnOnce(&Ui) -> Result<(), CliError>) {
        if self.output_error.is_none() {
            self.output_error = write(self.ui).err();
        }
    }
}

/// The results of the lines, which are recorded in input order.
#[derive(Default)]
struct Tally {
    /// The number of lines before the first one that failed.
    prefix: u64,
    /// The number of lines that were appended after a failed one.
    later: u64,
    last_appended: u64,
    failed: BTreeMap<u32, FailedShard>,
}

struct FailedShard {
    first_line: u64,
    /// The number of its lines that have failed so far.
    lines: u64,
    stopped: Stopped,
}

impl Tally {
    fn succeed(&mut self, line: u64) {
        *(if self.failed.is_empty() { &mut self.prefix } else { &mut self.later }) += 1;
        self.last_appended = line;
    }

    /// Records a line that was not acknowledged, and returns whether it may have been appended nevertheless.
    fn fail(&mut self, line: u64, shard: u32, stopped: Stopped) -> bool {
        let failed = match self.failed.entry(shard) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(FailedShard { first_line: line, lines: 0, stopped }),
        };
        failed.lines += 1;
        failed.lines <= failed.stopped.unknown
    }

    /// Returns the result of a run with `--id`. The user need not know which lines were appended, since a rerun does.
    fn result_with_id(self, stop_reason: Result<(), StopReason>, rerun: &Rerun) -> Result<(), CliError> {
        let (lines, is_unknown) = (rerun.prefixes.lines(), self.failed.values().any(|shard| shard.stopped.unknown > 0));
        let conflict = |what: String, hint: &str| {
            let hint = format!("nothing was appended; {hint}");
            Err(CliError::new(Exit::Conflict, what, hint).outcome(Outcome::NotApplied))
        };
        let first = self.failed.into_iter().min_by_key(|(_, failed)| (failed.stopped.unknown == 0, failed.first_line));
        let error = match (first, stop_reason) {
            (None, Ok(())) => return Ok(()),
            (Some((shard, FailedShard { first_line, stopped, .. })), _) => {
                let error = lines::failed(stopped.renumbered(first_line - 1, None));
                in_shard(shard, if is_unknown { CliError { hint: String::new(), ..error } } else { error })
            }
            (None, Err(StopReason::InvalidInput(InputError::Short(found)))) => {
                let what = format!("stdin has {found} lines, and line {lines} was appended with this id");
                return conflict(what, "give each file its own id: a file may grow, but must not be replaced");
            }
            (None, Err(StopReason::InvalidInput(InputError::Changed))) => {
                let what =
                    format!("the first {lines} lines of stdin differ from those that were appended with this id");
                let hint = "give a new file a new --id, and repeat the same file with the same --key-separator, --key \
                    and --shard";
                return conflict(what, hint);
            }
            (None, stop_reason) => lines::local_error(stop_reason),
        };
        let hint = if error.hint.is_empty() { RETRY_HINT.into() } else { format!("{}, then {RETRY_HINT}", error.hint) };
        Err(CliError { hint, ..error })
    }

    fn result(mut self, stop_reason: Result<(), StopReason>) -> Result<(), CliError> {
        let unknown: Vec<u32> =
            self.failed.iter().filter(|(_, failed)| failed.stopped.unknown > 0).map(|(shard, _)| *shard).collect();
        let first = self.failed.iter().min_by_key(|(_, failed)| failed.first_line).map(|(shard, _)| *shard);
        let Some((shard, FailedShard { first_line, stopped, .. })) = first.and_then(|at| self.failed.remove_entry(&at))
        else {
            return lines::final_result(stop_reason, Ok(self.prefix), false);
        };
        let others = match self.failed.is_empty() {
            true => String::new(),
            false => format!("; {} failed too", number_list(self.failed.into_keys())),
        };
        let name_shards = |error: CliError| in_shard(shard, CliError { message: error.message + &others, ..error });
        if self.later == 0 && unknown.is_empty() {
            let stopped = stopped.renumbered(self.prefix, None);
            return lines::final_result(Err(StopReason::WriterStopped), Err(stopped), false).map_err(name_shards);
        }
        // Exit with 7 whatever the cause: a script that resumes at `line` after exit code 6 would append duplicates.
        let message = format!("line {first_line} of stdin: {}", find::error(stopped.cause, true).message);
        let mut hint = match self.prefix {
            0 => "later lines may have been appended".to_owned(),
            _ => format!("the lines before line {first_line} were appended, and later lines may have been appended"),
        };
        if self.later > 0 {
            let (count, last) = (thousands(self.later), self.last_appended);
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
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_client::client::ClientError;

    fn stopped(unknown: u64) -> Stopped {
        Stopped::new(unknown, ClientError::TimedOut { why: "no leader".into() })
    }

    #[test]
    fn failure_without_later_lines_is_safe_to_resume() {
        let mut tally = Tally::default();
        tally.succeed(1);
        assert!(!tally.fail(2, 5, stopped(0)));
        let error = tally.result(Ok(())).unwrap_err();
        assert_eq!((error.exit, error.outcome, error.line), (Exit::NoQuorum, Outcome::NotApplied, Some(2)));
        assert!(error.hint.contains("`quorate status --shard 5`") && error.hint.contains("tail -n +2"), "{error:?}");
    }

    #[test]
    fn appended_or_unknown_later_lines_make_the_outcome_unknown() {
        let mut tally = Tally::default();
        tally.fail(1, 5, stopped(0));
        tally.succeed(2);
        let error = tally.result(Ok(())).unwrap_err();
        assert_eq!((error.exit, error.outcome, error.line), (Exit::Unknown, Outcome::Unknown, Some(1)));

        let mut tally = Tally::default();
        let lines = [(1, 5, 0), (2, 4, 1), (3, 4, 1)];
        assert_eq!(lines.map(|(line, shard, unknown)| tally.fail(line, shard, stopped(unknown))), [false, true, false]);
        let error = tally.result(Ok(())).unwrap_err();
        assert!(error.message.starts_with("shard 5: line 1") && error.message.ends_with("shard 4 failed too"));
        assert!(error.exit == Exit::Unknown && error.hint.contains("unknown in shard 4"), "{error:?}");
    }
}
