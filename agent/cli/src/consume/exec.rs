//! `consume --exec`: runs a command for each batch, and isolates the record for which it keeps failing.

use super::dead_letter::DeadLetters;
use super::supervisor::{Supervisor, cannot_run};
use crate::output::{CliError, Exit, Ui};
use crate::record::RecordObject;
use quorate_client::client::{ClientError, Consumer, Item};
use quorate_primitives::Backoff;
use quorate_server::server::lifecycle::children;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::process::Command;
use tokio::sync::watch;
use tokio::time::sleep;

/// Number of retries of a failed command. The pause doubles before each retry.
const RETRIES: u32 = 5;
const RETRY_PAUSES: Backoff = Backoff::new(Duration::from_millis(200), Duration::MAX);
/// The exit codes with which a shell reports a command that it cannot execute or cannot find.
const NOT_STARTED: [i32; 2] = [126, 127];

/// The reason that a batch was not completed.
pub(super) enum BatchError {
    Client(ClientError),
    /// A worker's command was stopped, because the lease on its shard may have ended.
    Lapsed,
    /// The command keeps failing for one record. The records before it are done.
    Record(CliError),
    /// No other record could be processed either.
    Fatal(CliError),
}

/// Runs the `--exec` command for batches of records.
pub(super) struct Exec<'a> {
    pub(super) command: &'a str,
    pub(super) dead_letters: Option<&'a DeadLetters>,
    pub(super) ui: &'a Ui,
    pub(super) supervisor: &'a mut Supervisor,
    /// Set for the worker of a group, which lets a running command finish after a signal. Once the value is `true`, no
    /// further command is started.
    pub(super) stopping: Option<&'a watch::Receiver<bool>>,
}

impl Exec<'_> {
    /// Runs the command on `batch`, and marks records as done, in order, when the command has succeeded for them.
    ///
    /// If the command still fails for the whole batch after all retries, the batch is split in half repeatedly to find
    /// the failing record. Each part gets one attempt.
    pub(super) async fn process(&mut self, consumer: &mut Consumer, batch: &[Item]) -> Result<(), BatchError> {
        let mut parts = vec![batch];
        while let Some(part) = parts.pop() {
            let Some(last) = part.last() else { continue };
            // One failure may be transient, so retry in two cases: the part is the whole batch, or it is a single
            // record that would otherwise go to the dead-letter stream.
            let is_retried = part.len() == batch.len() || part.len() == 1 && self.dead_letters.is_some();
            let Some(status) = self.run(consumer, part, if is_retried { RETRIES } else { 0 }).await? else { break };
            if status.success() {
                consumer.done(last);
            } else if is_not_started(status) {
                // The shell could not start the command, so no record is at fault. Stop, because a mistyped command
                // must not move every record to the dead-letter stream.
                let hint = "the shell could not start a program; correct the command and run this again";
                return Err(BatchError::Fatal(command_failed(part, status, hint)));
            } else if part.len() > 1 {
                if is_retried {
                    self.ui.note(&format!("{}; splitting it to find the record", describe(part, status)));
                }
                let (front, back) = part.split_at(part.len() / 2);
                parts.extend([back, front]);
            } else if let Some(dead_letters) = self.dead_letters {
                let outcome = dead_letters.add(consumer, last, status).await.map_err(BatchError::Client)?;
                self.ui.warn("dead_letter", &format!("{}; {outcome}", describe(part, status)));
            } else {
                let hint = "correct it and run this again, or skip the record with `quorate consumer skip` or --dead-letter STREAM";
                return Err(BatchError::Record(command_failed(part, status, hint)));
            }
        }
        Ok(())
    }

    /// Runs the command for `records` until it succeeds or has no retries left, and returns its last status. Returns
    /// `None` if the worker stops first.
    async fn run(
        &mut self,
        consumer: &Consumer,
        records: &[Item],
        retries: u32,
    ) -> Result<Option<ExitStatus>, BatchError> {
        let mut input = Vec::new();
        for item in records {
            serde_json::to_writer(&mut input, &RecordObject::decoded(item))
                .map_err(cannot_run)
                .map_err(BatchError::Fatal)?;
            input.push(b'\n');
        }
        let mut pauses = (0..retries).map(|n| RETRY_PAUSES.after(n));
        while !self.is_stopping() {
            let Some(status) = self.run_once(consumer, &input).await? else {
                consumer.check_lease().map_err(BatchError::Client)?;
                if self.stopping.is_some() {
                    return Err(BatchError::Lapsed);
                }
                self.ui.note("stopped the command, because the lease was not renewed in time; repeating it once it is");
                continue;
            };
            // The signal may have caused this failure, which then says nothing about the records.
            if !status.success() && self.is_stopping() {
                break;
            }
            let Some(pause) = pauses.next().filter(|_| !status.success()) else { return Ok(Some(status)) };
            let (what, when) = (describe(records, status), quorate_protocol::duration::written(pause));
            self.ui.note(&format!("{what}; repeating it in {when}"));
            tokio::select! {
                lost = consumer.ended() => return Err(BatchError::Client(lost)),
                () = self.stopped() => {}
                () = sleep(pause) => {}
            }
        }
        Ok(None)
    }

    fn is_stopping(&self) -> bool {
        self.stopping.is_some_and(|stopping| *stopping.borrow())
    }

    async fn stopped(&self) {
        let Some(stopping) = self.stopping else { return std::future::pending().await };
        let _ = stopping.clone().wait_for(|is_stopping| *is_stopping).await;
    }

    /// Returns `None` if the command was stopped because the lease may have ended.
    async fn run_once(&mut self, consumer: &Consumer, input: &[u8]) -> Result<Option<ExitStatus>, BatchError> {
        // A worker does not wait for a renewal, because its other shards would wait too.
        if self.stopping.is_some() && !consumer.is_lease_certain() {
            return Ok(None);
        }
        consumer.certain().await.map_err(BatchError::Client)?;
        let mut shell = shell(self.command, consumer);
        self.supervisor.run(&mut shell, input, consumer, self.ui).await.map_err(BatchError::Fatal)
    }
}

fn shell(line: &str, consumer: &Consumer) -> Command {
    let mut shell = children::shell(line);
    shell.env("QUORATE_FENCE", consumer.token().to_string()).stdin(Stdio::piped());
    if let shard @ 1.. = consumer.client().shard_number() {
        shell.env("QUORATE_SHARD", shard.to_string());
    }
    shell
}

fn is_not_started(status: ExitStatus) -> bool {
    status.code().is_some_and(|code| NOT_STARTED.contains(&code))
}

fn describe(records: &[Item], status: ExitStatus) -> String {
    let offset = match records.first().map_or((0, 0), |first| (first.shard, first.offset)) {
        (0, offset) => offset.to_string(),
        (shard, offset) => format!("{shard}/{offset}"),
    };
    let which = if records.len() == 1 { "record" } else { "batch that begins" };
    format!("the command failed for the {which} at offset {offset} ({status})")
}

fn command_failed(records: &[Item], status: ExitStatus, hint: &str) -> CliError {
    CliError { status: code_of(status), ..CliError::new(Exit::Error, describe(records, status), hint) }
}

/// Returns the exit code as a shell reports it: the process's own code, or 128 plus the number of the signal that
/// killed it.
fn code_of(status: ExitStatus) -> Option<u8> {
    let code = status.code();
    #[cfg(unix)]
    let code = code.or_else(|| std::os::unix::process::ExitStatusExt::signal(&status).map(|signal| 128 + signal));
    u8::try_from(code?).ok()
}
