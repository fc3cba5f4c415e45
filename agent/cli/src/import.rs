//! `quorate import`: idempotently appends the records of a file in the format of `quorate export`.
//!
//! For each input, the log stores the length and hash of the part that has been imported so far. If the command is run
//! again, it verifies that this part is unchanged, skips it and appends the rest. In a topic, each shard stores how
//! far it has the input.

mod admission;
mod dead_letters;
mod destination;
mod file;
mod imported;
mod kafka_keys;
mod losses;
mod plan;
mod reader;
mod route;
pub mod source;

use super::append::batches::InputError;
use super::append::pipeline::{Mode, Pipeline, StopReason};
use super::append::tally::FailedLog;
use super::backlog::Backlog;
use super::left_out::checking_stream;
use super::machine_streams::MachineStreams;
use super::output::{CliError, Exit, Outcome, Ui, records, thousands};
use super::resume::{Prefixes, warn_skipped};
use super::target::Target;
use super::{Global, find};
use clap::Args;
use destination::Destination;
use file::{CheckedFile, blocking};
use imported::Imported;
use kafka_keys::KafkaKeys;
use plan::Plan;
use quorate_client::client::InputWriter;
use quorate_client::named_file;
use quorate_protocol::api::pins::{EVENTS, SNAPSHOTS};
use quorate_protocol::api::{Reason, WriteEffect};
use quorate_protocol::events::EVENTS_STREAM;
use quorate_protocol::limits::{check_id, check_stream, printable};
use reader::{Message, Reader};
use serde::Serialize;
use source::{Selection, Source};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use tokio::sync::mpsc;

/// Maximum number of messages queued between the reader thread and the writer.
const READ_AHEAD: usize = 4;
const RETRY_HINT: &str = "run the same command again: it skips the records that are in the log";
const OTHER_SHARD_HINT: &str = "give --topic without --shard, so that each record goes to the shard of its key";

/// Arguments of `quorate import`.
#[derive(Debug, Args)]
pub struct ImportArgs {
    /// A file written by `quorate export`; - for standard input, which needs --id
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// An id for this input; the log stores under this id how much of the input was imported. Without an id, a file is
    /// identified by its first records
    #[arg(long, env = "QUORATE_ID", value_name = "ID")]
    id: Option<String>,
    /// Import only this stream
    #[arg(long, env = "QUORATE_STREAM", value_name = "STREAM")]
    stream: Option<String>,
    /// Drop the fields that a record does not have, and leave out the records of $ streams and durable events, whose
    /// handlers would run again
    #[arg(long)]
    allow_loss: bool,
    /// Import Kafka producers' keys although they cannot keep their partitions. Later records and tombstones from those
    /// producers may then go to other shards than the copies
    #[arg(long)]
    allow_repartition: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Serialize)]
struct ImportObject {
    v: u32,
    /// Number of records appended by this run.
    records: u64,
    /// Number of records skipped because earlier runs appended them.
    skipped: u64,
}

enum Input {
    File(Box<CheckedFile>),
    /// An input that can be read only once, such as stdin or a FIFO.
    Pipe(Box<dyn Read + Send>),
}

/// Imports the input and prints the number of records.
pub fn run(global: &Global, args: &ImportArgs, ui: &Ui) -> Result<(), CliError> {
    crate::online::run(global, run_import(global, args, ui))
}

async fn run_import(global: &Global, args: &ImportArgs, ui: &Ui) -> Result<(), CliError> {
    let (id, selection) = (args.id.as_deref(), Selection(args.stream.clone()));
    let has_id = id.is_some();
    let valid = id.map_or(Ok(()), |id| check_id("id", id)).and(args.stream.as_deref().map_or(Ok(()), check_stream));
    valid.map_err(|e| CliError::new(Exit::Usage, e.to_string(), "nothing was appended; correct it"))?;
    ui.set_shard(args.target.shard.unwrap_or(0));
    let input = open(&args.file, has_id, &selection, args.allow_loss)?;
    let client = find::client(global, find::AgentTarget::Any)?;
    let destination = Destination::from(args.target.resolve(&client, ui).await?);
    let file = if let Input::File(file) = &input { Some(&**file) } else { None };
    let (is_topic, mut value_max) = (destination.logs().len() > 1, usize::MAX);
    if file.is_some() || is_topic {
        let limits = destination.each(async |_, log| Ok(log.status().await?.record_bytes_max)).await?;
        value_max = limits.into_iter().min().and_then(|max| usize::try_from(max).ok()).unwrap_or(usize::MAX);
    }
    if let Some(file) = file {
        file.check_values(&selection, value_max).map_err(|error| in_file(&args.file, error))?;
        refuse_reserved_streams(&destination, file, &selection).await?;
    }
    let plan = plan::plan(&destination, id, file, &selection);
    let Plan { producers, mut route, check_marker, is_unchecked, has_pieces, imported } =
        checking_stream(&client, (&args.target, args.stream.as_deref()), ui, plan).await?;
    // Records from earlier imports must be verified before anything is appended. Normally they form a prefix of the
    // file, which the reader thread verifies before it sends anything. If an earlier import covered only one stream,
    // that stream's records are interleaved with new ones, so verify them in a separate pass. The same holds if
    // shards have stopped at different records. A pipe has no second pass, so its new records wait in a backlog.
    let backlog = (is_topic && file.is_none()).then(Backlog::default);
    if let Some(file) = file.filter(|_| is_topic || selection.0.is_none() && imported.has_stream_parts()) {
        let (source, imported) = (file.pass()?, imported.clone());
        blocking(move || verify(source, imported, has_id)).await?;
    }
    if let Some(file) = file.filter(|_| is_topic && has_pieces && selection.0.is_none()) {
        let (source, imported) = (file.pass()?, imported.clone());
        blocking(move || require_imported(source, imported)).await?;
    }
    let mut kafka_keys = KafkaKeys::new(&destination.logs()[0], args.allow_repartition || is_unchecked);
    if let Destination::Topic(topic) = &destination {
        kafka_keys.are_in_topic = topic.has_kafka_keys().await.map_err(find::idempotent_error)?;
    }
    if let Some(file) = file {
        route.decide(file.partitions);
        admission::check(&destination, file, selection.clone(), route, kafka_keys).await?;
    }
    // A pipe is refused only at its first Kafka key, and a file may gain one. The next run must refuse it too.
    if kafka_keys.must_stay {
        destination.resume(&check_marker.0, check_marker.1).await?;
    }
    let mut importer = Importer {
        destination: &destination,
        ui,
        selection: selection.clone(),
        prefixes: imported.prefixes().to_vec(),
        has_id,
        is_pipe: file.is_none(),
        skipped: 0,
        excluded: 0,
    };
    let (sender, messages) = mpsc::channel(READ_AHEAD);
    let mut reader =
        Reader::new(route, kafka_keys, value_max, backlog, move |message| sender.blocking_send(message).is_ok());
    reader.allows_loss = args.allow_loss;
    // In the export of a compacted topic, a dead letter may precede all remaining records of its original's stream.
    if let Some(file) = file.filter(|_| destination.logs()[0].is_compacted()) {
        reader.streams.extend(file.streams.iter().filter(|stream| selection.includes(stream)).cloned());
    }
    // Read the input on a detached thread, because a read from a pipe cannot be cancelled. The thread ends with the
    // process.
    drop(match input {
        Input::File(file) => {
            let source = file.pass()?;
            std::thread::spawn(move || reader.run(source, &selection, imported, has_id))
        }
        Input::Pipe(pipe) => std::thread::spawn(move || reader.run(Source::new(pipe), &selection, imported, has_id)),
    });
    let appended = importer.run(messages, destination.writers(producers)).await.map_err(CliError::allowing_partial)?;
    client.close().await;
    if ui.is_json() {
        return ui.json(&ImportObject { v: 1, records: appended, skipped: importer.skipped });
    }
    let skipped_note =
        if importer.skipped > 0 { format!(", {} before", thousands(importer.skipped)) } else { String::new() };
    ui.line(&format!("{} appended{skipped_note}", records(appended)))
}

/// Fails if the import would append to the events or snapshots of a state machine. The leader would refuse those
/// records only after it has appended the ones before them.
async fn refuse_reserved_streams(
    destination: &Destination,
    file: &CheckedFile,
    selection: &Selection,
) -> Result<(), CliError> {
    let may_be_reserved = |stream: &&String| stream.ends_with(EVENTS) || stream.ends_with(SNAPSHOTS);
    let mut streams = file
        .streams
        .iter()
        .filter(may_be_reserved)
        .filter(|stream| *stream != EVENTS_STREAM && selection.includes(stream))
        .peekable();
    if streams.peek().is_none() {
        return Ok(());
    }
    let machines = destination.each(async |_, log| MachineStreams::read(log).await).await?;
    let Some(stream) = streams.find(|stream| machines.iter().any(|of_log| of_log.is_reserved(stream))) else {
        return Ok(());
    };
    let what = format!("the file has records of {stream}, to which only the replicas of a state machine may append");
    let hint = "nothing was appended; import the other streams with --stream, or copy a machine with `quorate backup`";
    Err(CliError::new(Exit::Refused, what, hint).outcome(Outcome::NotApplied))
}

fn open(path: &Path, has_id: bool, selection: &Selection, allows_loss: bool) -> Result<Input, CliError> {
    let pipe = |pipe: Box<dyn Read + Send>| {
        let what = "an input that can be read only once needs an id, under which the log tracks its progress";
        let no_id = || CliError::new(Exit::Usage, what, "give one with --id, or give a file");
        has_id.then_some(Input::Pipe(pipe)).ok_or_else(no_id)
    };
    if path == Path::new("-") {
        return pipe(Box::new(io::stdin()));
    }
    let display_path = printable(&path.display().to_string());
    let read_error =
        |error: io::Error| CliError::system(&format!("cannot read {display_path}"), &error, "nothing was appended");
    let file = named_file::open(path).map_err(read_error)?;
    let kind = file.metadata().map_err(read_error)?.file_type();
    if kind.is_dir() {
        return Err(read_error(io::ErrorKind::IsADirectory.into()));
    }
    if !kind.is_file() {
        return pipe(Box::new(file));
    }
    Ok(Input::File(Box::new(CheckedFile::read(file, selection, allows_loss).map_err(|error| in_file(path, error))?)))
}

fn in_file(path: &Path, error: CliError) -> CliError {
    CliError { message: format!("{}: {}", printable(&path.display().to_string()), error.message), ..error }
}

/// Reads `source` and checks that it still contains the records that earlier runs imported. Stops after the last such
/// record.
fn verify(mut source: Source<impl Read>, mut imported: Imported, has_id: bool) -> Result<(), CliError> {
    while !imported.is_verified()
        && let Some(line) = source.next(|| {})?
    {
        imported.covers(&line, source.texts()).map_err(|mismatch| mismatch.error(has_id))?;
    }
    imported.finish().map_err(|mismatch| mismatch.error(has_id))
}

/// Fails unless earlier runs imported all records of `source`, whose pieces were imported into a topic separately.
///
/// Pieces are found by where the first one ends. Appending the rest would move that position in some shards, and the
/// next run would append the other pieces to the remaining shards again.
fn require_imported(mut source: Source<impl Read>, mut imported: Imported) -> Result<(), CliError> {
    while let Some(line) = source.next_of(&Selection(None))? {
        if !imported.covers(&line, source.texts()).map_err(|mismatch| mismatch.error(false))? {
            let what = format!("pieces of the file were imported separately, but line {} was not", source.number());
            let hint = "nothing was appended; import the piece with that line and the later pieces, one by one";
            return Err(CliError::new(Exit::Conflict, what, hint).outcome(Outcome::NotApplied));
        }
    }
    Ok(())
}

/// Appends the batches that the reader thread sends.
struct Importer<'a> {
    destination: &'a Destination,
    ui: &'a Ui,
    selection: Selection,
    prefixes: Vec<Prefixes>,
    has_id: bool,
    is_pipe: bool,
    skipped: u64,
    excluded: u64,
}

impl Importer<'_> {
    /// Appends all batches, and returns the number of appended records.
    async fn run(&mut self, messages: mpsc::Receiver<Message>, writers: Vec<InputWriter>) -> Result<u64, CliError> {
        let pipeline = Pipeline::new(Mode::Quiet, self.destination.logs(), writers, self.ui);
        let (stop_reason, tally) = pipeline.run(async |pipeline| self.send_all(messages, pipeline).await).await;
        let appended = tally.prefix + tally.later;
        if appended > 0 {
            self.ui.raise_effect(WriteEffect::Applied);
        }
        let is_interrupted = matches!(stop_reason, Err(StopReason::Interrupted));
        let input_error = match stop_reason {
            Err(StopReason::InvalidInput(InputError::Failed(error))) => Some(error),
            _ => None,
        };
        if self.excluded > 0 && !input_error.as_ref().is_some_and(|error| error.exit == Exit::Conflict) {
            self.warn_excluded(&thousands(self.excluded));
        }
        // An unknown outcome takes precedence over other failures.
        match (tally.failed.into_iter().min_by_key(|(_, failed)| failed.stopped.unknown == 0), input_error) {
            (Some((shard, failed)), _) if !is_interrupted || failed.stopped.unknown > 0 => {
                Err(self.destination.in_log(shard, explain(failed)))
            }
            _ if is_interrupted => Err(CliError::new(Exit::Interrupted, "interrupted", RETRY_HINT)),
            (_, None) => Ok(appended),
            (_, Some(error)) if appended == 0 => Err(error),
            (_, Some(error)) => {
                let what = format!("{}; {} before it appended", error.message, records(appended));
                Err(CliError::new(error.exit, what, format!("{}, then {RETRY_HINT}", error.hint)))
            }
        }
    }

    async fn send_all(
        &mut self,
        mut messages: mpsc::Receiver<Message>,
        pipeline: &mut Pipeline<'_>,
    ) -> Result<(), StopReason> {
        while let Some(message) = pipeline.recv(&mut messages).await? {
            match message {
                Message::Batch(index, mut batch) => {
                    let log = &self.destination.logs()[index];
                    dead_letters::relocate(&mut batch.records, log.shard_number());
                    pipeline.send(log, &batch.records, batch.progress, &mut batch.lines.into_iter()).await?;
                }
                Message::Warning(code, text) => self.ui.warn(code, &text),
                Message::Skipped(skipped) => {
                    self.skipped = skipped;
                    let what = format!("skipped {} that earlier runs imported", records(skipped));
                    warn_skipped(self.destination.logs(), self.ui, &what, &self.prefixes, self.has_id).await;
                }
                Message::Excluded(excluded) => {
                    // Warn as soon as the first record is left out of the import. A pipe may never end, so the warning
                    // cannot wait for the total count.
                    if self.is_pipe && self.excluded == 0 {
                        self.warn_excluded("some");
                    }
                    self.excluded += excluded;
                }
                Message::Failed(error) => return Err(StopReason::InvalidInput(InputError::Failed(error))),
            }
        }
        Ok(())
    }

    fn warn_excluded(&self, how_many: &str) {
        let why = match &self.selection.0 {
            Some(stream) => format!("they are not in the stream {stream}"),
            None => format!(
                "they are durable events, whose handlers would run again; --stream {EVENTS_STREAM} imports them"
            ),
        };
        self.ui.warn("excluded", &format!("left out {how_many} of the records: {why}"));
    }
}

fn explain(FailedLog { refused_line: line, stopped, .. }: FailedLog) -> CliError {
    let is_other_shard = stopped.cause.has_reason(Reason::OtherShard);
    let error = find::error(stopped.cause, true);
    let message = line.map_or(error.message.clone(), |line| format!("line {line}: {}", error.message));
    let hint = match error.outcome {
        // A retry would stop at the same key.
        Outcome::NotApplied if is_other_shard => OTHER_SHARD_HINT.to_owned(),
        Outcome::NotApplied if error.exit != Exit::NoQuorum && !error.hint.is_empty() => {
            format!("{}, then {RETRY_HINT}", error.hint)
        }
        _ => RETRY_HINT.to_owned(),
    };
    CliError { message, hint, ..error }
}
