//! Pipelines the batches of `append -` and `import` to one or several logs, and reports their results in order.

use super::batches::InputError;
use super::printed::{Origin, print_offsets};
use super::tally::Tally;
use crate::output::{CliError, Exit, Ui};
use crate::shards::join_all;
use quorate_client::client::{Client, InputWriter, Pending};
use quorate_protocol::api::progress::Progress;
use quorate_protocol::record::Record;
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use tokio::sync::mpsc;

/// The maximum size of the unacknowledged lines of all shards together, in [`Mode::Topic`]. It also bounds how far the
/// other shards get ahead of one that fails.
const IN_FLIGHT_BYTES_MAX: usize = 8 << 20;
/// The number of bytes that each line counts in addition to its record.
const LINE_OVERHEAD_BYTES: usize = 256;

/// The reason that appending stopped before the end of the input.
pub(crate) enum StopReason {
    /// An append failed. The [`Tally`] has its error.
    WriterStopped,
    InvalidInput(InputError),
    /// The offsets of appended lines could not be printed.
    OutputFailed(CliError),
    Interrupted,
}

/// What a pipeline prints, and how it stops.
#[derive(Clone, Copy)]
pub(crate) enum Mode {
    /// Prints nothing. An interrupt discards the unsent batches.
    Quiet,
    /// Prints the offsets of each batch in one log. An interrupt or an output failure discards the unsent batches.
    Log(Origin),
    /// Prints a row for each line. Discards no submitted line, because that would stop each shard at another one.
    Topic,
}

/// Appends batches to logs. Each log gets its batches in order and without a gap.
pub(crate) struct Pipeline<'a> {
    mode: Mode,
    ui: &'a Ui,
    /// The writer of each log, by shard number.
    writers: BTreeMap<u32, InputWriter>,
    /// The submitted batches that are not in `tally` yet, oldest first.
    in_flight: VecDeque<InFlight>,
    /// The input line number of each record in `in_flight`.
    lines: VecDeque<u64>,
    in_flight_bytes: usize,
    tally: Tally,
    /// The rows of failed lines. They are printed only before an appended line, so that the output never ends with one.
    unprinted: String,
    /// The error that ended the output.
    output_error: Option<CliError>,
}

struct InFlight {
    shard: u32,
    records: usize,
    bytes: usize,
    pending: Pending,
}

impl<'a> Pipeline<'a> {
    /// Creates a pipeline that uses `writers` for `logs`. If there are none, each log gets a writer without a producer.
    pub(crate) fn new(mode: Mode, logs: &[Client], writers: Vec<InputWriter>, ui: &'a Ui) -> Self {
        let writers = logs.iter().map(Client::shard_number).zip(writers).collect();
        let (in_flight, lines, tally, unprinted) = Default::default();
        Self { mode, ui, writers, in_flight, lines, in_flight_bytes: 0, tally, unprinted, output_error: None }
    }

    /// Runs `feed` until it returns or the user interrupts it, then waits for the result of every submitted batch.
    pub(crate) async fn run(
        mut self,
        feed: impl AsyncFnOnce(&mut Self) -> Result<(), StopReason>,
    ) -> (Result<(), StopReason>, Tally) {
        let mut stop_reason = tokio::select! {
            stop_reason = feed(&mut self) => stop_reason,
            _ = tokio::signal::ctrl_c() => Err(StopReason::Interrupted),
        };
        if let Mode::Quiet | Mode::Log(_) = self.mode {
            let halt = matches!(stop_reason, Err(StopReason::Interrupted | StopReason::OutputFailed(_)));
            let end = async |writer: InputWriter| if halt { writer.stop().await } else { writer.finish().await };
            join_all(std::mem::take(&mut self.writers).into_values().map(end)).await;
        }
        while !self.in_flight.is_empty() {
            stop_reason = stop_reason.and(self.acknowledge().await);
        }
        if let Mode::Topic = self.mode {
            // Only the output shows which lines were appended, so its failure takes precedence.
            stop_reason = self.output(Ui::flush).and(self.check_output()).and(stop_reason);
        } else {
            stop_reason = stop_reason.and(self.output(Ui::flush));
        }
        assert!(!matches!(stop_reason, Err(StopReason::WriterStopped)) || !self.tally.failed.is_empty());
        (stop_reason, self.tally)
    }

    /// Waits for the next message of `input`. Handles results meanwhile, so that a failure ends the command even while
    /// the input is idle.
    pub(crate) async fn recv<M>(&mut self, input: &mut mpsc::Receiver<M>) -> Result<Option<M>, StopReason> {
        loop {
            tokio::select! {
                biased;
                result = self.acknowledge() => result?,
                message = input.recv() => return Ok(message),
            }
        }
    }

    /// Submits one atomic batch to `log`, and waits until there is capacity for the next. `progress` is the input
    /// position after the last record. Takes one line number from `lines` for each record.
    pub(crate) async fn send(
        &mut self,
        log: &Client,
        records: &[Record],
        progress: Progress,
        lines: &mut dyn Iterator<Item = u64>,
    ) -> Result<(), StopReason> {
        let shard = log.shard_number();
        let writer = self.writers.entry(shard).or_insert_with(|| log.deduplicating_writer().into());
        let pending = writer.send(records, progress).await.map_err(|_| StopReason::WriterStopped)?;
        let size = |record: &Record| record.encoded_len() + LINE_OVERHEAD_BYTES;
        let bytes = if let Mode::Topic = self.mode { records.iter().map(size).sum() } else { 0 };
        self.in_flight.push_back(InFlight { shard, records: records.len(), bytes, pending });
        self.lines.extend(lines.take(records.len()));
        self.in_flight_bytes += bytes;
        while self.in_flight_bytes >= IN_FLIGHT_BYTES_MAX {
            self.acknowledge().await?;
        }
        Ok(())
    }

    /// Waits for the result of the oldest batch, counts it and prints it. If no batch is in flight, resolves only if
    /// the output fails.
    ///
    /// Cancel safe: a batch is dequeued only after it has completed.
    async fn acknowledge(&mut self) -> Result<(), StopReason> {
        let result = poll_fn(|context| {
            let oldest = self.in_flight.front_mut();
            let result = oldest.map_or(Poll::Pending, |oldest| Pin::new(&mut oldest.pending).poll(context));
            if result.is_pending() {
                // Flush before waiting, so that buffered offsets are not delayed.
                self.output(Ui::flush)?;
            }
            result.map(Ok)
        });
        let result = result.await?;
        let Some(InFlight { shard, records, bytes, .. }) = self.in_flight.pop_front() else { return Ok(()) };
        assert!(result.is_err() || !self.tally.failed.contains_key(&shard), "a log has a gap");
        self.in_flight_bytes -= bytes;
        for line in self.lines.drain(..records) {
            match &result {
                Ok(_) => self.tally.succeed(line),
                Err(stopped) => self.unprinted += if self.tally.fail(line, shard, stopped) { "?\n" } else { "-\n" },
            }
        }
        let acked = result.map_err(|_| StopReason::WriterStopped)?;
        let origin = match self.mode {
            Mode::Quiet => return Ok(()),
            Mode::Log(origin) => origin,
            Mode::Topic => Origin { shard, is_in_topic: true, line: Some(self.tally.last_appended) },
        };
        let failed_rows = std::mem::take(&mut self.unprinted);
        if !failed_rows.is_empty() && !self.ui.is_json() {
            self.output(|ui| ui.data(failed_rows.as_bytes()))?;
        }
        self.output(|ui| print_offsets(&acked, origin, ui))
    }

    /// Writes to stdout, unless an earlier write has failed.
    fn output(&mut self, write: impl FnOnce(&Ui) -> Result<(), CliError>) -> Result<(), StopReason> {
        if self.output_error.is_some() {
            return Ok(());
        }
        self.output_error = write(self.ui).err();
        self.check_output()
    }

    /// Fails if a write to stdout has failed. A closed pipe does not stop the appending.
    fn check_output(&self) -> Result<(), StopReason> {
        let error = self.output_error.as_ref().filter(|error| error.exit != Exit::Ok);
        error.map_or(Ok(()), |error| Err(StopReason::OutputFailed(error.clone())))
    }
}
