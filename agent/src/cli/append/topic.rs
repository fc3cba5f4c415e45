//! `quorate append - --topic`: appends the lines of stdin to the shards of their keys.
//!
//! Each shard gets its lines in order and without a gap, and so does each key. Shards fail independently, so lines
//! after a failed one may be in other shards. The output then shows which lines were appended.

use super::batches::{Input, InputError, LineFormat};
use super::lines::{self, StopReason};
use super::printed::{Origin, print_offsets};
use crate::cli::find;
use crate::cli::output::{CliError, Exit, Outcome, Ui, thousands};
use crate::cli::shards::{in_shard, number_list};
use crate::client::{Appended, Client, OrderedWriter, Pending, Stopped, Topic};
use crate::record::Record;
use std::collections::VecDeque;
use std::collections::btree_map::{BTreeMap, Entry};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

/// The maximum size of the unacknowledged lines of all shards together. It also bounds how far the other shards get
/// ahead of one that fails.
const IN_FLIGHT_BYTES_MAX: usize = 8 << 20;
/// The number of bytes that each line counts in addition to its record.
const LINE_OVERHEAD_BYTES: usize = 256;

/// Appends each line of stdin to the shard of its key. Lines without a key go to the shards in turn.
pub(super) async fn append(topic: &Topic, format: LineFormat, ui: &Ui) -> Result<(), CliError> {
    let mut input = lines::read_stdin(topic.next_shard(), format, None, 1, ui);
    let mut appender = Appender {
        topic,
        ui,
        writers: BTreeMap::new(),
        in_flight: VecDeque::new(),
        in_flight_bytes: 0,
        submitted: 0,
        tally: Tally::default(),
        unprinted: String::new(),
        output_error: None,
    };
    let copy = async {
        let mut records = Vec::new().into_iter();
        while !appender.must_stop() {
            let has_capacity = appender.in_flight_bytes < IN_FLIGHT_BYTES_MAX;
            if has_capacity && let Some(record) = records.next() {
                appender.submit(record).await?;
                continue;
            }
            tokio::select! {
                biased;
                () = appender.acknowledge() => {}
                next = input.recv(), if has_capacity => match next {
                    Some(Input::Batches(batches)) => {
                        records = batches.into_iter().flat_map(|batch| batch.records).collect::<Vec<_>>().into_iter();
                    }
                    Some(Input::Note(text)) => ui.note(&text),
                    Some(Input::Warning(code, text)) => ui.warn(code, &text),
                    Some(Input::Skipped) => {}
                    Some(Input::InputError(refused)) => return Err(StopReason::InvalidInput(refused)),
                    None => return Ok(()),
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
    match appender.output_error.filter(|error| error.exit != Exit::Ok) {
        Some(error) => appender.tally.result(Err(StopReason::OutputFailed(error))),
        None => appender.tally.result(stop_reason),
    }
}

struct Appender<'a> {
    topic: &'a Topic,
    ui: &'a Ui,
    writers: BTreeMap<u32, OrderedWriter>,
    /// The submitted lines whose results have not been printed, in input order.
    in_flight: VecDeque<InFlight>,
    in_flight_bytes: usize,
    submitted: u64,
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

    /// Submits the next line. Cancel safe: if the future is dropped, the line was not submitted.
    async fn submit(&mut self, record: Record) -> Result<(), StopReason> {
        let client: &Client =
            if record.key.is_empty() { self.topic.next_shard() } else { self.topic.of_key(&record.key) };
        let (line, shard, records) = (self.submitted + 1, client.shard_number(), [record]);
        // The writer would report an invalid line only after later lines have gone to other shards.
        let checked = records[0].check(client.value_max(&records).await);
        checked.map_err(|why| StopReason::InvalidInput(InputError::Line(line, why.to_string())))?;
        let writer = self.writers.entry(shard).or_insert_with(|| client.deduplicating_writer());
        let pending = writer.send(&records).await.map_err(|_| StopReason::WriterStopped)?;
        let bytes = records[0].encoded_len() + LINE_OVERHEAD_BYTES;
        self.in_flight.push_back(InFlight { line, shard, bytes, pending });
        (self.submitted, self.in_flight_bytes) = (line, self.in_flight_bytes + bytes);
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
            let stopped = Stopped { appended: self.prefix, refused: None, ..stopped };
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
    use crate::client::ClientError;

    fn stopped(unknown: u64) -> Stopped {
        Stopped { appended: 0, unknown, refused: None, cause: ClientError::TimedOut { why: "no leader".into() } }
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
