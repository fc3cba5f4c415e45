//! `quorate log`: dispatches the subcommands and implements `dump`, which lists the segments, and optionally the
//! entries, of a stopped agent's log.
//!
//! `dump` opens the log read-only. It only lists corruption; `quorate verify` assesses it.

use super::output::{self, CliError, Exit, Ui, thousands, time};
use super::{Global, keep, online, pins, trim};
use clap::{Args, Subcommand};
use quorate_protocol::limits::printable;
use quorate_raft::wal::{self, Damage, EntryHeader, EntryKind, Meta, Verified, VerifyEvent};
use serde::Serialize;
use std::path::PathBuf;

/// Subcommands of `quorate log`.
#[derive(Debug, Subcommand)]
pub(crate) enum LogCommand {
    /// Show or set the retention policy of the log, for the whole cluster
    ///
    /// By default nothing is deleted. With several limits, a record is deleted as soon as any of them is exceeded. A
    /// limit that is not given is unlimited. With --topic, the limits count for each shard.
    Keep(keep::RetentionArgs),
    /// Permanently delete old records on all agents, as a one-off operation
    Trim(trim::TrimArgs),
    /// List the pins of state machines and views; retention and trims delete no record from a pin on
    Pins(super::target::Target),
    /// Remove a pin, so that its records can be deleted
    Unpin(pins::UnpinArgs),
    /// Show or set the deduplication window: how long the log recognises a retried append
    Remember(super::remember::DedupWindowArgs),
    /// List the segment files of a stopped agent; with --entries, list every entry too
    Dump(DumpArgs),
}

/// Arguments of `quorate log dump`.
#[derive(Debug, Args)]
pub(crate) struct DumpArgs {
    /// The data directory of a stopped agent
    #[arg(long, env = "QUORATE_DATA", value_name = "DIR")]
    data: PathBuf,
    /// List the replica of this shard instead of the main log
    #[arg(long, value_name = "N", value_parser = super::target::parse_shard)]
    shard: Option<u32>,
    /// List every entry, including those superseded by later ones
    #[arg(long, env = "QUORATE_ENTRIES", value_parser = super::switch(), num_args = 0..=1,
        require_equals = true, default_missing_value = "true", default_value = "false", hide_default_value = true,
        hide_possible_values = true)]
    entries: bool,
}

#[derive(Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
enum Line<'a> {
    Meta(&'a MetaObject),
    Segment(&'a SegmentObject),
    Entry(&'a EntryObject),
    Damage(&'a DamageObject),
}

#[derive(Serialize)]
struct Versioned<'a> {
    v: u32,
    #[serde(flatten)]
    line: Line<'a>,
}

#[derive(Serialize)]
struct MetaObject {
    cluster: String,
    node: String,
    log_id: Option<String>,
    boot_epoch: u64,
    term: u64,
    vote: Option<String>,
    /// The index of the first retained entry.
    first_index: u64,
}

#[derive(Serialize)]
struct SegmentObject {
    file: String,
    seq: u64,
    base_index: u64,
    bytes: u64,
    used_bytes: u64,
    entries: u64,
    superseded_entries: u64,
    records: u64,
    first_index: Option<u64>,
    last_index: Option<u64>,
    first_term: Option<u64>,
    last_term: Option<u64>,
    first_offset: Option<u64>,
    next_offset: Option<u64>,
    first_time: Option<String>,
    last_time: Option<String>,
}

#[derive(Serialize)]
struct EntryObject {
    file: String,
    at: u64,
    in_force: bool,
    index: u64,
    term: u64,
    entry: &'static str,
    offset: u64,
    records: u32,
    time: String,
    lamport: u64,
    bytes: u64,
    chain: String,
}

#[derive(Serialize)]
struct DamageObject {
    file: String,
    offset: u64,
    what: String,
}

pub(crate) fn run(global: &Global, command: LogCommand, ui: &Ui) -> Result<(), CliError> {
    match command {
        LogCommand::Dump(args) => dump(&args, ui),
        LogCommand::Keep(args) => online::run(global, keep::run(global, &args, ui)),
        LogCommand::Pins(log) => online::run(global, pins::list(global, &log, ui)),
        LogCommand::Unpin(args) => online::run(global, pins::unpin(global, &args, ui)),
        LogCommand::Remember(args) => online::run(global, super::remember::run(global, &args, ui)),
        LogCommand::Trim(args) => online::run(global, trim::run(global, &args, ui)),
    }
}

fn dump(args: &DumpArgs, ui: &Ui) -> Result<(), CliError> {
    let data = printable(&args.data.display().to_string());
    let no_log = || {
        let what = format!("{data} contains no log (nothing to list)");
        CliError::new(Exit::NotFound, what, "give the --data directory of an agent")
    };
    let offline_dir = super::stopped_log::open(&args.data, args.shard)?.ok_or_else(no_log)?;
    let mut scan = SegmentScan { ui, with_entries: args.entries, segments: Vec::new(), output_result: Ok(()) };
    let verified = wal::verify(offline_dir.log(), &mut |seen| {
        scan.visit(&seen);
        None
    });
    scan.output_result?;
    let verified = verified.map_err(|error| match error {
        wal::Error::Missing => no_log(),
        wal::Error::Locked => CliError::new(Exit::InUse, format!("an agent uses {data}"), "stop that agent first"),
        error => CliError::from_parts(Exit::Error, error.what_and_next()),
    })?;
    print_summary(ui, &verified, &scan.segments)
}

/// State accumulated while scanning the segment files: one summary per segment. Entries are printed but never stored.
struct SegmentScan<'a> {
    ui: &'a Ui,
    with_entries: bool,
    segments: Vec<SegmentObject>,
    output_result: Result<(), CliError>,
}

impl SegmentScan<'_> {
    fn visit(&mut self, seen: &VerifyEvent<'_>) {
        match seen {
            VerifyEvent::Segment { name, seq, base, bytes } => {
                if self.with_entries && !self.ui.is_json() && self.output_result.is_ok() {
                    self.output_result = self.ui.line(&printable(name));
                }
                self.segments.push(SegmentObject {
                    file: (*name).to_owned(),
                    seq: *seq,
                    base_index: base.0,
                    bytes: *bytes,
                    used_bytes: wal::SEGMENT_HEADER_BYTES as u64,
                    entries: 0,
                    superseded_entries: 0,
                    records: 0,
                    first_index: None,
                    last_index: None,
                    first_term: None,
                    last_term: None,
                    first_offset: None,
                    next_offset: None,
                    first_time: None,
                    last_time: None,
                });
            }
            VerifyEvent::Entry { entry, at, end, in_force } => {
                let Some(segment) = self.segments.last_mut() else { return };
                segment.add_entry(entry.header(), *end, *in_force);
                if self.with_entries && self.output_result.is_ok() {
                    self.output_result =
                        print_entry(self.ui, &entry_object(&segment.file, *at, *in_force, entry.header()));
                }
            }
            VerifyEvent::Progress { .. } => {}
        }
    }
}

impl SegmentObject {
    fn add_entry(&mut self, header: &EntryHeader, end: u64, in_force: bool) {
        self.used_bytes = end;
        if !in_force {
            self.superseded_entries += 1;
            return;
        }
        self.entries += 1;
        self.records += u64::from(header.count);
        self.first_index.get_or_insert(header.index.0);
        self.first_term.get_or_insert(header.term.0);
        self.first_offset.get_or_insert(header.base_offset);
        self.first_time.get_or_insert_with(|| time(header.time.0, 6));
        self.last_index = Some(header.index.0);
        self.last_term = Some(header.term.0);
        self.next_offset = Some(header.next_offset());
        self.last_time = Some(time(header.time.0, 6));
    }
}

fn entry_object(file: &str, at: u64, in_force: bool, header: &EntryHeader) -> EntryObject {
    EntryObject {
        file: file.to_owned(),
        at,
        in_force,
        index: header.index.0,
        term: header.term.0,
        entry: match header.kind {
            EntryKind::Normal => "records",
            EntryKind::Noop => "noop",
            EntryKind::Configuration => "configuration",
            EntryKind::Founding => "founding",
            EntryKind::Registry => "registry",
        },
        offset: header.base_offset,
        records: header.count,
        time: time(header.time.0, 6),
        lamport: header.lamport,
        bytes: header.encoded_len() as u64,
        chain: format!("{:016x}", header.chain),
    }
}

fn print_entry(ui: &Ui, entry: &EntryObject) -> Result<(), CliError> {
    if ui.is_json() {
        return ui.json(&Versioned { v: 1, line: Line::Entry(entry) });
    }
    let EntryObject { index, term, offset, records, time, bytes, at, chain, .. } = entry;
    let superseded = if entry.in_force { "" } else { "  superseded" };
    let kind = entry.entry;
    ui.line(&format!(
        "  {index:>10}  term {term:<5} {kind:<13} offset {offset:<10} {records:>5} records  {time}  {bytes:>8} bytes at {at:<9} chain {chain}{superseded}"
    ))
}

fn meta_object(meta: &Meta) -> MetaObject {
    MetaObject {
        cluster: hex::encode(meta.cluster),
        node: meta.node.to_string(),
        log_id: meta.log_id.map(hex::encode),
        boot_epoch: meta.boot_epoch,
        term: meta.hard_state.term.0,
        vote: meta.hard_state.vote.map(|vote| vote.to_string()),
        first_index: meta.start.position.index.0 + 1,
    }
}

fn print_summary(ui: &Ui, verified: &Verified, segments: &[SegmentObject]) -> Result<(), CliError> {
    let damaged: Vec<DamageObject> = verified.damaged.iter().map(damage_object).collect();
    if ui.is_json() {
        let meta = verified.meta.as_ref().map(meta_object);
        let meta = meta.iter().map(Line::Meta);
        let lines = meta.chain(segments.iter().map(Line::Segment)).chain(damaged.iter().map(Line::Damage));
        return lines.map(|line| Versioned { v: 1, line }).try_for_each(|line| ui.json(&line));
    }
    if let Some(meta) = &verified.meta {
        let MetaObject { cluster, node, log_id, boot_epoch, term, vote, .. } = meta_object(meta);
        ui.line(&format!("cluster  {cluster}"))?;
        ui.line(&format!("log      {}", log_id.as_deref().unwrap_or("none yet")))?;
        ui.line(&format!("node     {node}, boot {boot_epoch}"))?;
        ui.line(&format!("term     {term}, vote {}", vote.as_deref().unwrap_or("none")))?;
    }
    for segment in segments {
        ui.line(&segment_line(segment))?;
    }
    for DamageObject { file, offset, what } in &damaged {
        ui.line(&printable(&format!("damaged  {file} at byte {offset}: {what}")))?;
    }
    Ok(())
}

fn damage_object(damage: &Damage) -> DamageObject {
    DamageObject { file: damage.file.clone(), offset: damage.offset, what: damage.what.clone() }
}

fn segment_line(segment: &SegmentObject) -> String {
    let SegmentObject { file, bytes, used_bytes, records, superseded_entries, .. } = segment;
    let size = format!("{} of {} used", output::bytes(*used_bytes), output::bytes(*bytes));
    let span = match (segment.first_index, segment.last_index, segment.first_offset, segment.next_offset) {
        (Some(first), Some(last), Some(from), Some(next)) => {
            let offsets = if next > from { format!(", offsets {from}..{}", next - 1) } else { String::new() };
            let terms = match (segment.first_term, segment.last_term) {
                (Some(a), Some(b)) if a != b => format!("terms {a}..{b}"),
                (Some(a), _) => format!("term {a}"),
                _ => String::new(),
            };
            let times = match (&segment.first_time, &segment.last_time) {
                (Some(a), Some(b)) => format!(", {a} to {b}"),
                _ => String::new(),
            };
            format!("entries {first}..{last}{offsets}, {} records, {terms}{times}", thousands(*records))
        }
        _ => "no current entry".to_owned(),
    };
    let superseded = match superseded_entries {
        0 => String::new(),
        n => format!(", {} superseded", thousands(*n)),
    };
    printable(&format!("{file}  {size}: {span}{superseded}"))
}
