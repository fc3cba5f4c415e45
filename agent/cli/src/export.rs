//! `quorate export`: writes records losslessly as JSON lines.

use super::machine_streams::MachineStreams;
use super::merge::{self, Merge};
use super::new_file::{self, NewFile};
use super::output::{self, CliError, Exit, Ui, now};
use super::record::RecordObject;
use super::shards::{Shards, in_shard, of_shard};
use super::tail::{explain_read_error, read_level};
use super::target::{Logs, Target};
use super::{Global, find, left_out};
use clap::Args;
use find::AgentTarget;
use quorate_client::client::last::{self, Newest};
use quorate_client::client::{Client, ClientError, Item, ReadLevel, RecordFilter, Start, TailFrom};
use quorate_gateway::json::partition::Partition;
use quorate_protocol::hints;
use quorate_protocol::limits::{Illegal, is_reserved_stream};
use quorate_protocol::offsets::{self, LogPosition};
use serde::Serialize;
use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long an export that needs no quorum waits for one.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

/// Arguments of `quorate export`.
#[derive(Debug, Args)]
pub struct ExportArgs {
    /// The file to create; - for standard output
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Where to start, as for `quorate tail`: an offset, -N (the last N that match), A:B, or a time such as @-1h
    #[arg(short, long, env = "QUORATE_OFFSET", value_name = "PLACE", default_value = "start",
        allow_hyphen_values = true, value_parser = parse_position)]
    offset: LogPosition,
    /// Only records of this stream. Streams that begin with $, and those of state machines, are exported only if they are named here
    #[arg(long, env = "QUORATE_STREAM", value_name = "STREAM", value_parser = stream)]
    stream: Option<String>,
    /// Only records with this key
    #[arg(long, value_name = "KEY", value_parser = key)]
    key: Option<String>,
    /// Read consistency, as for `quorate tail`: linear (all acknowledged records), committed or after=OFFSET
    // It has no environment variable, because one that is meant for `tail` must not make an export incomplete.
    #[arg(long, value_name = "LEVEL", default_value = "linear", value_parser = read_level)]
    read: ReadLevel,
    #[command(flatten)]
    target: Target,
}

fn parse_position(text: &str) -> Result<LogPosition, offsets::OffsetError> {
    offsets::parse(text, now())
}

fn stream(text: &str) -> Result<String, Illegal> {
    quorate_protocol::limits::check_readable_stream(text).map(|()| text.to_owned())
}

fn key(text: &str) -> Result<String, Illegal> {
    quorate_protocol::limits::check_key(text).map(|()| text.to_owned())
}

#[derive(Serialize)]
struct ExportObject {
    v: u32,
    records: u64,
}

/// A line of an export. `import` expects the partition at its end.
#[derive(Serialize)]
struct Line<'a> {
    #[serde(flatten)]
    record: RecordObject<'a>,
    #[serde(flatten)]
    partition: Option<Partition>,
}

/// Writes the selected records and prints their number.
pub fn run(global: &Global, args: &ExportArgs, ui: &Ui) -> Result<(), CliError> {
    crate::online::run(global, run_export(global, args, ui))
}

async fn run_export(global: &Global, args: &ExportArgs, ui: &Ui) -> Result<(), CliError> {
    let client = find::client(global, AgentTarget::Any)?;
    let mut output = Output::create(args, ui)?;
    match args.target.resolve(&client, ui).await? {
        Logs::One(log) => {
            let selected = (&args.target, args.stream.as_deref());
            left_out::checking_stream(&log, selected, ui, export_log(&log, &mut output)).await?;
            if args.target.is_default() && args.stream.is_none() {
                left_out::warn_of_topics(&log, "the export has no records of", "--topic NAME exports one", ui).await;
            }
        }
        Logs::Topic(mut shards) => {
            shards.select_key(&args.range(args.read), ui).await?;
            merge::check_range(&shards, &args.range(args.read))?;
            match shards.only() {
                Some(shard) => export_log(shard, &mut output).await?,
                None => export_shards(&shards, &mut output).await?,
            }
        }
    }
    let Output { file, records, omitted, of_machines, .. } = output;
    file.finish().map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => new_file::already_exists_error(&args.file),
        _ => write_error(error),
    })?;
    if let Some((shard, omitted)) = omitted {
        let what = format!("left out {} of the key-value store's $ streams", output::records(omitted));
        ui.warn("excluded", &format!("{what}; {}", hints::for_shard("`quorate kv export` exports the keys", shard)));
    }
    if let Some((shard, of_machines)) = of_machines {
        let what =
            format!("left out {} of state machines, which an import cannot recreate", output::records(of_machines));
        let hint = "`quorate backup` saves machines, and --stream exports one of their streams";
        ui.warn("excluded", &format!("{what}; {}", hints::for_shard(hint, shard)));
    }
    let summary = output::records(records);
    match (args.file == Path::new("-"), ui.is_json()) {
        (true, _) => ui.note(&summary),
        (false, true) => ui.json(&ExportObject { v: 1, records })?,
        (false, false) => ui.line(&summary)?,
    }
    Ok(())
}

impl ExportArgs {
    fn range(&self, read: ReadLevel) -> TailFrom {
        let LogPosition { start, until } = self.offset;
        TailFrom { start, until, stream: self.stream.clone(), key: self.key.clone(), read, ..TailFrom::default() }
    }
}

/// The file, and the numbers of records that were written or left out.
struct Output<'a> {
    args: &'a ExportArgs,
    ui: &'a Ui,
    file: NewFile,
    /// Control characters are escaped only for a terminal. A file must be exact, and escaping would change the bytes of
    /// record values that are embedded as JSON.
    is_terminal: bool,
    records: u64,
    /// The first shard with records of the key-value store, and the number of such records in all shards.
    omitted: Option<(u32, u64)>,
    /// The first shard with records of state machines, and the number of such records in all shards.
    of_machines: Option<(u32, u64)>,
}

impl<'a> Output<'a> {
    fn create(args: &'a ExportArgs, ui: &'a Ui) -> Result<Self, CliError> {
        let is_terminal = args.file == Path::new("-") && io::stdout().is_terminal();
        let file = NewFile::create(&args.file)?;
        Ok(Self { args, ui, file, is_terminal, records: 0, omitted: None, of_machines: None })
    }

    /// Writes `item` unless it is left out. `selection` is that of its log.
    fn write(&mut self, item: &Item, selection: &Selection) -> Result<(), CliError> {
        // Clients cannot append to these streams, so an import would skip their records.
        if self.args.stream.is_none() && is_reserved_stream(&item.stored.record.stream) {
            self.omitted.get_or_insert((item.shard, 0)).1 += 1;
            return Ok(());
        }
        // Events and snapshots refer to offsets and times, which an import changes. Commands alone would give another
        // state without notice if the first ones were trimmed.
        if selection.machines.contains(&item.stored.record.stream) {
            self.of_machines.get_or_insert((item.shard, 0)).1 += 1;
            return Ok(());
        }
        self.records += 1;
        let object = Line { record: RecordObject::exact(item), partition: selection.partition };
        if self.is_terminal {
            return self.ui.json(&object);
        }
        serde_json::to_writer(&mut self.file, &object).map_err(io::Error::from).map_err(write_error)?;
        self.file.write_all(b"\n").map_err(write_error)
    }
}

/// The records to export from one log.
struct Selection {
    from: TailFrom,
    machines: MachineStreams,
    partition: Option<Partition>,
}

impl Selection {
    async fn read(client: &Client, args: &ExportArgs, ui: &Ui) -> Result<Self, CliError> {
        let (read, machines) = match Self::confirm(client, args).await {
            Ok(confirmed) => confirmed,
            Err(error) if args.read != ReadLevel::Linear && error.is_temporary() => {
                let what = format!("the export may lack acknowledged records{}", of_shard(client));
                ui.warn("incomplete", &format!("{what}, because no quorum confirms the end ({})", error.what()));
                (args.read, MachineStreams::default())
            }
            Err(error) => return Err(explain_read_error(client, args.read, error).await),
        };
        Ok(Self { from: args.range(read), machines, partition: Partition::of(client) })
    }

    /// Asks the quorum for the end of the log, and for its state machines. Returns the level at which to read.
    async fn confirm(client: &Client, args: &ExportArgs) -> Result<(ReadLevel, MachineStreams), ClientError> {
        let is_linear = args.read == ReadLevel::Linear;
        let client = if is_linear { client.clone() } else { client.with_timeout(client.timeout().min(QUORUM_TIMEOUT)) };
        // `ReadLevel::Linear` would need another confirmation if the export fails over to another agent.
        let confirmed = client.barrier().await?.checked_sub(1).map_or(ReadLevel::Committed, ReadLevel::After);
        let machines =
            if args.stream.is_none() { MachineStreams::read(&client).await? } else { MachineStreams::default() };
        Ok((if let ReadLevel::After(_) = args.read { args.read } else { confirmed }, machines))
    }

    /// Returns a test for the streams of state machines, or `None` if none is left out.
    fn omitted_streams(&self) -> Option<Box<last::StreamPredicate<'_>>> {
        if self.machines.is_empty() { None } else { Some(Box::new(|stream: &str| self.machines.contains(stream))) }
    }
}

fn read_error(error: ClientError) -> CliError {
    find::error(error, false)
}

fn note_future_start(start: Start, ui: &Ui) {
    if let Start::Time(time) = start
        && time > now()
    {
        ui.note(&format!("{} is in the future", output::time(time, 3)));
    }
}

/// Exports one log. `-o` selects records as it does for `tail`.
async fn export_log(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let selection = Selection::read(client, output.args, output.ui).await?;
    let mut from = selection.from.clone();
    note_future_start(from.start, output.ui);
    match from.start {
        Start::Offset(first) if from.until.is_some_and(|until| first >= until) => return Ok(()),
        Start::BeforeEnd(n) => {
            let (is_omitted, all) = (selection.omitted_streams(), RecordFilter::default());
            let last = last::offset_range_without(client, (&from, &all), is_omitted.as_deref(), n).await;
            let last = last.map_err(read_error)?;
            (from.start, from.until) = (Start::Offset(last.from), Some(last.end));
        }
        _ => {}
    }
    let mut tail = last::client_for(client, selection.from.start).tail_only(from, RecordFilter::with_internal());
    while let Some(item) = tail.next().await.transpose().map_err(read_error)? {
        output.write(&item, &selection)?;
    }
    Ok(())
}

/// Exports the merged records of several shards. Fails as soon as one of them does, because the file would be incomplete.
async fn export_shards(shards: &Shards, output: &mut Output<'_>) -> Result<(), CliError> {
    let (args, ui) = (output.args, output.ui);
    note_future_start(args.offset.start, ui);
    let newest = if let Start::BeforeEnd(n) = args.offset.start { Some(Newest::new(n)) } else { None };
    let select = async |shard: &Client| {
        let selection = Selection::read(shard, args, ui).await?;
        let Some(newest) = &newest else { return Ok((selection, 0)) };
        let is_omitted = selection.omitted_streams();
        let end = newest.read(shard, (&selection.from, &RecordFilter::default()), is_omitted.as_deref()).await;
        drop(is_omitted);
        Ok((selection, end.map_err(read_error)?))
    };
    let (selections, failures) = shards.each(select).await.into_parts();
    failures.into_result()?;
    let (mut ranges, mut selection_of) = (Vec::new(), BTreeMap::new());
    for (shard, (selection, end)) in selections {
        let (number, from) = (shard.shard_number(), &selection.from);
        let narrow = |newest: &Newest| newest.narrow(from, number, end, shard.is_compacted());
        let from = newest.as_ref().map_or_else(|| Some(from.clone()), narrow);
        ranges.extend(from.map(|from| (last::client_for(&shard, args.offset.start), from)));
        selection_of.insert(number, selection);
    }
    let mut merged = Merge::new(ranges, &RecordFilter::with_internal());
    while let Some(item) = merged.next().await {
        let item = item.map_err(|(shard, error)| in_shard(shard, read_error(error)))?;
        let unknown =
            || ClientError::Protocol { why: format!("a record names shard {}, which was not read", item.shard) };
        output.write(&item, selection_of.get(&item.shard).ok_or_else(unknown).map_err(read_error)?)?;
    }
    Ok(())
}

fn write_error(error: io::Error) -> CliError {
    // A broken pipe means that the reader wants no more records, which is not an error.
    let exit = if error.kind() == io::ErrorKind::BrokenPipe { Exit::Ok } else { Exit::Error };
    CliError::new(exit, format!("cannot write the records ({error})"), "free up disk space, or give another file")
}
