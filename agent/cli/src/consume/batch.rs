//! Collects a consumer's records into batches, and prints them or passes them to the `--exec` command.

use super::arguments::ConsumeArgs;
use super::dead_letter::DeadLetters;
use super::errors::read_error;
use super::exec::{BatchError, Exec};
use super::print::print;
use super::supervisor::Supervisor;
use crate::output::{CliError, Ui};
use quorate_client::client::{ClientError, Consumer, Item};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// How long a batch waits for more records. A batch is also complete once it reaches `BATCH_BYTES_MAX`.
const LINGER: Duration = Duration::from_millis(10);
const BATCH_BYTES_MAX: usize = 16 << 20;

/// Prints batches, or passes them to the `--exec` command.
pub(super) struct Processor<'a> {
    pub(super) args: &'a ConsumeArgs,
    pub(super) ui: &'a Ui,
    /// Set if there is an `--exec` command.
    pub(super) supervisor: Option<&'a mut Supervisor>,
    /// Set for the worker of a group. It becomes `true` after a signal.
    pub(super) stopping: Option<&'a watch::Receiver<bool>>,
}

impl Processor<'_> {
    /// Processes batches until the end, or until the limit set by `--number`.
    pub(super) async fn process_all(&mut self, consumer: &mut Consumer) -> Result<(), CliError> {
        let mut remaining = self.args.number.unwrap_or(u64::MAX);
        while remaining > 0 {
            match self.process_batch(consumer, &mut remaining).await {
                Ok(true) | Err(BatchError::Lapsed) => {}
                Ok(false) => break,
                Err(BatchError::Client(error)) => return Err(read_error(error, consumer.client().is_compacted())),
                Err(BatchError::Record(error) | BatchError::Fatal(error)) => return Err(error),
            }
        }
        Ok(())
    }

    /// Processes up to `remaining` records as one batch, and subtracts those that are done. Returns `false` at the end.
    pub(super) async fn process_batch(
        &mut self,
        consumer: &mut Consumer,
        remaining: &mut u64,
    ) -> Result<bool, BatchError> {
        let Self { args, ui, stopping, .. } = *self;
        let dead_letters =
            args.dead_letter.clone().map(|stream| DeadLetters { client: consumer.client().clone(), stream });
        let dead_letters = dead_letters.as_ref();
        let (mut batch, read_error) = next_batch(consumer, args.batch.min(*remaining)).await;
        let last = batch.last().cloned();
        batch.retain(|item| dead_letters.is_none_or(|dead_letters| !dead_letters.contains(item)));
        if let Some(last) = &last {
            let processed = match (&args.exec, &mut self.supervisor) {
                (Some(command), Some(supervisor)) => {
                    Exec { command, dead_letters, ui, supervisor, stopping }.process(consumer, &batch).await
                }
                _ => print(consumer, &batch, args.target.topic.is_some(), ui).await.map_err(BatchError::Fatal),
            };
            let done = batch.partition_point(|item| item.offset < consumer.done_position());
            *remaining -= done as u64;
            processed?;
            // Also mark the dead letters that were left out at the end, unless a signal has interrupted the batch.
            if done == batch.len() {
                consumer.done(last);
            }
        }
        read_error.map_or(Ok(last.is_some()), |error| Err(BatchError::Client(error)))
    }
}

/// Waits for one record, then batches those that arrive within `LINGER`. Also returns the error that ended the batch,
/// if any.
async fn next_batch(consumer: &mut Consumer, max_records: u64) -> (Vec<Item>, Option<ClientError>) {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    let mut next = consumer.next_if_any().await;
    let until = Instant::now() + LINGER;
    while let Ok(Some(item)) = next {
        bytes += item.stored.record.encoded_len();
        batch.push(item);
        let is_full = batch.len() as u64 >= max_records || bytes >= BATCH_BYTES_MAX;
        next = if is_full { Ok(None) } else { timeout_at(until, consumer.next_if_any()).await.unwrap_or(Ok(None)) };
    }
    match next {
        // Another program has taken over this consumer, so discard the batch and leave its records to that program.
        Err(lost @ ClientError::Fenced { .. }) => (Vec::new(), Some(lost)),
        next => (batch, next.err()),
    }
}
