//! `consume --topic`: joins a worker group, and processes one batch of one shard at a time.

use super::arguments::{ConsumeArgs, check_dead_letter};
use super::batch::Processor;
use super::errors::{consumer_error, interrupted, read_error};
use super::exec::BatchError;
use super::supervisor::Supervisor;
use crate::interrupt;
use crate::output::{CliError, Exit, Ui};
use crate::shards::{Failures, Shards, in_shard, number_list};
use quorate_client::client::{ClientError, SHARD_PAUSE, ShardError, Worker};
use quorate_protocol::duration::written;
use quorate_protocol::hints;
use quorate_protocol::limits::printable;
use std::pin::{Pin, pin};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep};

/// How long the batch in progress may take after a signal. With the grace period of its termination, this stays below
/// the 30 s that Kubernetes allows by default.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
/// The interval at which the worker is asked whether it waits for disk space.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Rejects the flags that cannot apply to a group.
pub(super) fn check_flags(args: &ConsumeArgs) -> Result<(), CliError> {
    if !args.take_over {
        return Ok(());
    }
    let hint = "omit it to join the group, or add --shard N to take over one shard";
    Err(CliError::new(Exit::Usage, "--take-over does not apply to a group, whose workers share the topic", hint))
}

/// Runs a worker until it is interrupted, or until the limit set by `--number` or `--until-end`.
pub(super) async fn run(shards: &Shards, args: &ConsumeArgs, ui: &Ui) -> Result<(), CliError> {
    let mut supervisor = args.exec.is_some().then(|| Supervisor::start(true)).transpose()?;
    let mut signal = pin!(interrupt::interrupted_or_hung_up());
    let mut worker = tokio::select! {
        biased;
        _ = &mut signal => return Err(interrupted()),
        joined = join(shards, args) => joined?,
    };
    ui.note(&format!("joined the group {} as the worker {:016x}", printable(&args.name), worker.id()));
    let result = work(&mut worker, args, shards.clients()[0].is_compacted(), signal, supervisor.as_mut(), ui).await;
    // The shard of an unfinished batch is released only after its command has exited.
    if let Some(supervisor) = supervisor {
        worker.leave();
        supervisor.finish().await;
    }
    let hint = "the shard's next owner repeats the records whose position was not committed";
    result.and(worker.close().await.map_err(|error| CliError { hint: hint.into(), ..shard_error(error, false) }))
}

async fn join(shards: &Shards, args: &ConsumeArgs) -> Result<Worker, CliError> {
    let mut group = shards.topic().group(&args.name).lease(args.lease);
    if let Some(stream) = &args.stream {
        group = group.stream(stream);
    }
    if let Some(position) = args.offset {
        shards.check_position(position)?;
        group = group.begin(position.start);
    }
    if args.hold_back {
        group = group.hold_back();
    }
    if args.until_end {
        group = group.until_end();
    }
    group.join().await.map_err(|error| shard_error(error, args.offset.is_none()))
}

async fn work(
    worker: &mut Worker,
    args: &ConsumeArgs,
    is_compacted: bool,
    mut signal: Pin<&mut impl Future>,
    mut supervisor: Option<&mut Supervisor>,
    ui: &Ui,
) -> Result<(), CliError> {
    let (stop, stopping) = watch::channel(false);
    let mut stdout_closed = pin!(ui.stdout_closed());
    let mut blocked = Blocked { args, ui, failures: Failures::default() };
    let mut remaining = args.number.unwrap_or(u64::MAX);
    let mut space_checks = interval(SPACE_CHECK_INTERVAL);
    space_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while remaining > 0 {
        let next = tokio::select! {
            biased;
            _ = &mut signal => return Err(interrupted()),
            () = &mut stdout_closed => return Ok(()),
            _ = space_checks.tick() => {
                warn_of_full_shards(worker, ui);
                continue;
            }
            next = worker.next_consumer() => next,
        };
        let mut consumer = match next {
            Ok(Some(consumer)) => consumer,
            Ok(None) => break,
            Err(ShardError { shard, cause: cause @ ClientError::Trimmed { .. }, .. }) => {
                blocked.add(worker, shard, read_error(cause, is_compacted));
                continue;
            }
            Err(error) => return Err(shard_error(error, false)),
        };
        check_dead_letter(args, consumer.stream())?;
        let shard = consumer.client().shard_number();
        let mut processor = Processor { args, ui, supervisor: supervisor.as_deref_mut(), stopping: Some(&stopping) };
        let mut batch = pin!(processor.process_batch(&mut consumer, &mut remaining));
        let processed = tokio::select! {
            biased;
            _ = &mut signal => {
                // The other shards move now, and this one after its batch, so that no record is processed twice.
                worker.leave();
                stop.send_replace(true);
                if args.exec.is_some() {
                    let limit = written(STOP_TIMEOUT);
                    ui.note(&format!("waiting up to {limit} for the running command; Ctrl-C terminates it"));
                }
                tokio::select! {
                    _ = batch => {}
                    _ = interrupt::interrupted() => {}
                    () = sleep(STOP_TIMEOUT) => {}
                }
                return Err(interrupted());
            }
            processed = &mut batch => processed,
            () = &mut stdout_closed => return Ok(()),
        };
        match processed {
            Ok(_) => {}
            Err(BatchError::Record(error)) => {
                let skip = format!("`quorate consumer skip {}`", printable(&args.name));
                let hint = format!("correct the command, skip the record with {skip}, or use --dead-letter STREAM");
                blocked.add(worker, shard, CliError { hint, ..error });
            }
            Err(BatchError::Lapsed | BatchError::Client(ClientError::Fenced { .. } | ClientError::Expired { .. })) => {
                ui.note(&format!("lost shard {shard}; its next owner repeats the unfinished records"));
                worker.pause(shard, Duration::ZERO);
            }
            Err(BatchError::Client(cause @ ClientError::Trimmed { .. })) => {
                blocked.add(worker, shard, read_error(cause, is_compacted));
            }
            Err(BatchError::Client(cause)) => return Err(shard_error(ShardError::new(shard, cause), false)),
            Err(BatchError::Fatal(error)) => return Err(error),
        }
    }
    blocked.failures.into_result()
}

fn warn_of_full_shards(worker: &Worker, ui: &Ui) {
    let full = worker.take_full_shards();
    if let Some(ShardError { shard, cause, .. }) = full.first() {
        let shards = number_list(full.iter().map(|error| error.shard));
        let why = hints::for_shard(&cause.to_string(), *shard);
        ui.warn("waiting_for_space", &format!("the worker waits for disk space in {shards}: {why}"));
    }
}

/// Handles the shards that cannot get past a record. Ending the worker would pass such a shard to each other worker in
/// turn, and end them all.
struct Blocked<'a> {
    args: &'a ConsumeArgs,
    ui: &'a Ui,
    /// With `--until-end`, the errors to report once the other shards are finished.
    failures: Failures,
}

impl Blocked<'_> {
    fn add(&mut self, worker: &Worker, shard: u32, error: CliError) {
        let (what, hint) = (&error.message, hints::for_shard(&error.hint, shard));
        if self.args.until_end {
            worker.abandon(shard);
            self.ui.warn("shard_paused", &format!("shard {shard} is left unfinished: {what}; {hint}"));
            self.failures.push(shard, error);
        } else {
            worker.pause(shard, SHARD_PAUSE);
            self.ui
                .warn("shard_paused", &format!("shard {shard} is paused for {}: {what}; {hint}", written(SHARD_PAUSE)));
        }
    }
}

fn shard_error(error: ShardError, lacks_start: bool) -> CliError {
    in_shard(error.shard, consumer_error(error.cause, lacks_start))
}
