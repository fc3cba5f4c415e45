//! Prints a consumer's records, and marks each as done once its reader has taken it.

use super::unread::unread_bytes;
use crate::output::{CliError, Ui, json_line};
use crate::record::{RecordObject, line};
use quorate_client::client::{Consumer, Item};
use quorate_primitives::Backoff;
use std::io;
use std::time::Duration;

/// The size of a write. A pipe of the usual 64 KiB has room for four.
const WRITE_BYTES: usize = 16 << 10;
/// No system call waits for a pipe to become empty, so it is polled. A reader that keeps up needs only microseconds,
/// which is less than a timer of the runtime can wait.
const QUICK_POLLS: u32 = 8;
const QUICK_PAUSE: Duration = Duration::from_micros(20);
const PAUSES: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(50));

/// Prints `batch`, and waits until the reader has taken it. If the future is dropped, the records that the reader has
/// taken by then are marked as done.
pub(super) async fn print(consumer: &Consumer, batch: &[Item], shows_shard: bool, ui: &Ui) -> Result<(), CliError> {
    let mut progress = Progress { consumer, batch, ends: Vec::with_capacity(batch.len()), written: 0 };
    let mut text = String::new();
    for item in batch {
        text += &match shows_shard {
            _ if ui.is_json() => json_line(&RecordObject::of(item))?,
            true => format!("{}/{}", item.shard, line(item)),
            false => line(item),
        };
        text.push('\n');
        progress.ends.push(progress.written + text.len());
        if text.len() >= WRITE_BYTES || progress.ends.len() == batch.len() {
            for piece in text.as_bytes().chunks(WRITE_BYTES) {
                // A write into a full pipe would block this thread, which also handles signals.
                progress.wait_for_reader(WRITE_BYTES, ui).await?;
                ui.data(piece).and_then(|()| ui.flush())?;
                progress.written += piece.len();
            }
            text.clear();
        }
    }
    progress.wait_for_reader(0, ui).await
}

/// How much of a batch has been written.
struct Progress<'a> {
    consumer: &'a Consumer,
    batch: &'a [Item],
    /// Where each record's line ends in the batch's output.
    ends: Vec<usize>,
    written: usize,
}

impl Progress<'_> {
    /// Marks the records that the reader has taken as done, and returns the number of bytes that it has not taken.
    fn mark_taken(&self) -> usize {
        let unread = unread_bytes().min(self.written);
        let taken = &self.batch[..self.ends.partition_point(|end| *end <= self.written - unread)];
        taken.last().into_iter().for_each(|item| self.consumer.done(item));
        unread
    }

    /// Waits until at most `unread_max` bytes of the batch are in the pipe.
    async fn wait_for_reader(&self, unread_max: usize, ui: &Ui) -> Result<(), CliError> {
        let mut polls = 0_u32;
        while self.mark_taken() > unread_max {
            match polls.checked_sub(QUICK_POLLS) {
                None => std::thread::sleep(QUICK_PAUSE),
                Some(slow_polls) => {
                    if tokio::time::timeout(PAUSES.after(slow_polls), ui.stdout_closed()).await.is_ok() {
                        return Err(io::Error::from(io::ErrorKind::BrokenPipe).into());
                    }
                }
            }
            polls = polls.saturating_add(1);
        }
        Ok(())
    }
}

impl Drop for Progress<'_> {
    fn drop(&mut self) {
        self.mark_taken();
    }
}
