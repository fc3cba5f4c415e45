//! `quorate verify`: checks every checksum in a stopped agent's data directory, and reports all corruption and every
//! missing file that an agent needs.
//!
//! The logs are opened read-only.

use super::output::{self, CliError, Exit, Ui, thousands};
use super::shards::Failures;
use super::{Global, stopped_log};
use clap::Args;
use quorate_node::checkpoint::RejectedCheckpoint;
use quorate_node::machine::internal_command;
use quorate_node::machine::registry::Command;
use quorate_node::node::{Bootstrap, ShardKey};
use quorate_protocol::codec;
use quorate_protocol::limits::printable;
use quorate_protocol::record;
use quorate_protocol::record::kv_codec::{KvRecord, is_kv_batch};
use quorate_raft::wal::{self, Damage, Entry, EntryKind, TornTail, Verified, VerifyEvent};
use quorate_raft::{Configuration, LogIndex};
use quorate_server::server::offline::shards::{ShardFolder, StoredShards};
use quorate_server::server::offline::verification::{Obstacle, VerifiedLog, verify_log};
use quorate_server::server::{FORMATION, OfflineDataDir};
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// Arguments of `quorate verify`.
#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// The data directory of a stopped agent
    #[arg(long, env = "QUORATE_DATA", value_name = "DIR")]
    data: PathBuf,
    /// Verify only the replica of this shard; 0 is the main log [default: the main log and all shards]
    #[arg(long, value_name = "N", value_parser = super::target::parse_shard)]
    shard: Option<u32>,
}

#[derive(Serialize)]
struct VerifyObject {
    v: u32,
    #[serde(flatten)]
    log: LogObject,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    shards: Vec<ShardObject>,
}

#[derive(Serialize)]
struct ShardObject {
    shard: u32,
    folder: String,
    /// The reason why the replica cannot be read at all. The fields of its log are then absent.
    lost: Option<String>,
    #[serde(flatten)]
    log: Option<LogObject>,
}

#[derive(Serialize)]
struct LogObject {
    records: u64,
    segments: usize,
    damaged: Vec<DamageObject>,
    /// Number of corrupt locations omitted from `damaged` because the list is capped.
    more_damaged: u64,
    entries: u64,
    superseded_entries: u64,
    bytes: u64,
    torn_tail: Option<TornObject>,
    mib_per_s: f64,
    unusable_checkpoints: Vec<CheckpointObject>,
}

#[derive(Serialize)]
struct CheckpointObject {
    file: String,
    what: String,
}

#[derive(Serialize)]
struct DamageObject {
    file: String,
    offset: u64,
    what: String,
    first_index: Option<u64>,
    last_index: Option<u64>,
    first_offset: Option<u64>,
    last_offset: Option<u64>,
}

#[derive(Serialize)]
struct TornObject {
    file: String,
    offset: u64,
    bytes: u64,
}

/// Verifies the selected log, or all logs of the data directory. Exits with 11 if it finds corruption.
pub(crate) fn run(_global: &Global, args: &VerifyArgs, ui: &Ui) -> Result<(), CliError> {
    let data = printable(&args.data.display().to_string());
    let offline_dir = stopped_log::open(&args.data, args.shard)?.ok_or_else(|| no_log_error(&data))?;
    let mut stored = match args.shard {
        Some(0) => StoredShards::default(),
        _ => StoredShards::read(&args.data).map_err(stopped_log::open_error)?,
    };
    let mut log = CheckedLog::of(&offline_dir, args.shard.and_then(|number| stored.folder(number)))?;
    if args.shard.is_some() {
        stored = StoredShards::default();
    }
    let files = offline_dir.bootstrap_record_error().map(|what| (FORMATION, what)).into_iter();
    let catalogs = stored.catalogs.iter().filter_map(|(file, version)| Some((*file, version.clone().err()?)));
    let catalogs = catalogs.filter(|_| !stored.awaits_catalog);
    for (file, what) in files.chain(catalogs).chain(offline_dir.access_errors()) {
        log.verified.damaged.push(damaged_file(file, what));
    }
    let shards = check_shards(&args.data, &stored);
    if ui.is_json() {
        let shards = shards.iter().map(|(key, checked)| ShardObject {
            shard: key.number,
            folder: key.to_string(),
            lost: checked.as_ref().err().cloned(),
            log: checked.as_ref().ok().map(CheckedLog::object),
        });
        ui.json(&VerifyObject { v: 1, log: log.object(), shards: shards.collect() })?;
    } else {
        let own = lines(&log.verified, log.mib_per_s).into_iter().chain(log.checkpoint_lines());
        own.chain(shards.iter().flat_map(shard_lines)).try_for_each(|line| ui.line(&line))?;
    }
    log.verdict()?;
    let mut failures = Failures::default();
    for (key, checked) in &shards {
        let lost =
            |why| CliError::new(Exit::Corrupt, format!("the replica is lost ({why})"), "see `quorate explain E0173`");
        if let Err(error) = checked.as_ref().map_err(lost).and_then(CheckedLog::verdict) {
            failures.push(key.number, error);
        }
    }
    failures.into_result()
}

/// The result for one replica, or the reason why it cannot be read at all.
type CheckedShard = (ShardKey, Result<CheckedLog, String>);

fn check_shards(data: &Path, stored: &StoredShards) -> Vec<CheckedShard> {
    let check = |folder: &ShardFolder| {
        let opened =
            OfflineDataDir::open_folder(data, &folder.path).map_err(|error| stopped_log::open_error(error).message)?;
        CheckedLog::of(&opened.ok_or("its folder has no log")?, Some(folder)).map_err(|error| error.message)
    };
    let present = stored.folders.iter().map(|folder| (folder.key, check(folder)));
    let missing = stored.missing.iter().map(|key| (*key, Err("its folder is missing".into())));
    let mut all: Vec<_> = present.chain(missing).collect();
    all.sort_by_key(|(key, _)| *key);
    all
}

fn shard_lines((key, checked): &CheckedShard) -> Vec<String> {
    let row = |value: String| format!("{:<9} {value}", format!("shard {}", key.number));
    let log = match checked {
        Ok(log) => log,
        Err(why) => return vec![row(format!("lost: {}", printable(why)))],
    };
    let Verified { records, bytes, damaged, .. } = &log.verified;
    let state = if damaged.is_empty() { "no damage" } else { "damaged" };
    let summary = row(format!("{}, {}, {state}", output::records(*records), output::bytes(*bytes)));
    let damage = damaged.iter().map(|damage| format!("  - {}", printable(&describe_damage(damage))));
    [summary].into_iter().chain(damage).chain(log.checkpoint_lines()).collect()
}

/// The result of verifying one log and its checkpoints.
struct CheckedLog {
    /// The directory that has the log.
    path: String,
    verified: Verified,
    mib_per_s: f64,
    /// The first missing file that keeps an agent from opening the log. `verified` lists all of them as damage.
    obstacle: Option<Obstacle>,
    unusable_checkpoints: Vec<RejectedCheckpoint>,
}

impl CheckedLog {
    fn of(offline_dir: &OfflineDataDir, shard: Option<&ShardFolder>) -> Result<Self, CliError> {
        let path = printable(&offline_dir.path().display().to_string());
        let started = Instant::now();
        let bar = output::bytes_bar();
        let mut visitor = |seen: VerifyEvent<'_>| match seen {
            VerifyEvent::Entry { entry, .. } => payload_error(entry),
            VerifyEvent::Progress { bytes, of } => {
                bar.set_length(of);
                bar.set_position(bytes);
                None
            }
            VerifyEvent::Segment { .. } => None,
        };
        let log = verify_log(offline_dir.log(), offline_dir.path(), shard, &mut visitor);
        bar.finish_and_clear();
        let mut log = log.map_err(|error| match error {
            wal::Error::Missing => no_log_error(&path),
            wal::Error::Locked => CliError::new(Exit::InUse, format!("an agent uses {path}"), "stop that agent first"),
            error @ wal::Error::Newer { .. } => CliError::from_parts(Exit::Error, error.what_and_next()),
            error => CliError::new(Exit::Config, format!("{path} cannot be read ({error})"), "check its permissions"),
        })?;
        if shard.is_none() {
            log.check_agent_files(offline_dir.path());
        }
        let VerifiedLog { mut verified, unusable_checkpoints, obstacles, .. } = log;
        verified.damaged.extend(obstacles.iter().map(|it| damaged_file(it.file, it.what.clone())));
        let mib_per_s = verified.bytes as f64 / f64::from(1 << 20) / started.elapsed().as_secs_f64().max(1e-6);
        Ok(Self { path, verified, mib_per_s, obstacle: obstacles.into_iter().next(), unusable_checkpoints })
    }

    fn object(&self) -> LogObject {
        object(&self.verified, self.mib_per_s, &self.unusable_checkpoints)
    }

    fn checkpoint_lines(&self) -> impl Iterator<Item = String> {
        let line = |one: &RejectedCheckpoint| printable(&format!("unusable  checkpoint {}: {}", one.name, one.why));
        self.unusable_checkpoints.iter().map(line)
    }

    fn verdict(&self) -> Result<(), CliError> {
        let Self { path, verified, .. } = self;
        if let Some(Obstacle { what, next, .. }) = &self.obstacle {
            return Err(CliError::new(Exit::Corrupt, format!("{path} is damaged ({})", printable(what)), *next));
        }
        let count_text = match verified.damaged.len() as u64 + verified.more_damaged {
            0 => return Ok(()),
            1 => "1 place".to_owned(),
            count => format!("{} places", thousands(count)),
        };
        let next = "start the agent: it repairs the damage with copies from the other members; if there are none, keep the directory as it is";
        Err(CliError::new(Exit::Corrupt, format!("{path} is damaged (in {count_text})"), next))
    }
}

fn damaged_file(file: &str, what: String) -> Damage {
    Damage { file: file.into(), offset: 0, what, entries: None, records: None }
}

fn no_log_error(data: &str) -> CliError {
    let what = format!("{data} contains no log (nothing to verify)");
    CliError::new(Exit::NotFound, what, "give the --data directory of an agent")
}

/// Decodes an entry's payload to find errors that its checksum cannot detect. Returns a description of the error, if
/// any.
fn payload_error(entry: &Entry) -> Option<String> {
    let (header, payload) = (entry.header(), entry.payload());
    match header.kind {
        // An entry without records holds internal commands, such as consumer offset commits.
        EntryKind::Normal if header.count == 0 => internal_command::decode(&payload).err(),
        EntryKind::Normal => match record::decode_batch(&payload) {
            Ok(records) if records.len() == header.count as usize => key_record_error(&payload),
            Ok(records) => Some(format!("it contains {} records, but its header says {}", records.len(), header.count)),
            Err(error) => Some(error.to_string()),
        },
        EntryKind::Founding => codec::decode::<Bootstrap>(&payload, "bootstrap entry").err().map(|e| e.to_string()),
        EntryKind::Registry => codec::decode::<Command>(&payload, "registration").err().map(|e| e.to_string()),
        EntryKind::Configuration => {
            codec::decode::<Configuration>(&payload, "configuration").err().map(|e| e.to_string())
        }
        EntryKind::Noop => None,
    }
}

/// Returns an error if `batch` belongs to the key-value store, and an agent could not apply one of its records.
fn key_record_error(batch: &[u8]) -> Option<String> {
    let mut outlines = record::outlines(batch).ok().filter(|_| is_kv_batch(batch))?;
    let is_valid = outlines.all(|outline| outline.is_ok_and(|outline| KvRecord::decode(&outline).is_ok()));
    (!is_valid).then(|| "a record of the key-value store cannot be decoded".to_owned())
}

fn object(verified: &Verified, mib_per_s: f64, unusable: &[RejectedCheckpoint]) -> LogObject {
    let checkpoint = |one: &RejectedCheckpoint| CheckpointObject { file: one.name.clone(), what: one.why.clone() };
    LogObject {
        records: verified.records,
        segments: verified.segments,
        damaged: verified.damaged.iter().map(damage_object).collect(),
        more_damaged: verified.more_damaged,
        entries: verified.entries,
        superseded_entries: verified.superseded,
        bytes: verified.bytes,
        torn_tail: verified.torn_tail.as_ref().map(|TornTail { file, offset, bytes }| TornObject {
            file: file.clone(),
            offset: *offset,
            bytes: *bytes,
        }),
        mib_per_s: (mib_per_s * 10.0).round() / 10.0,
        unusable_checkpoints: unusable.iter().map(checkpoint).collect(),
    }
}

fn damage_object(damage: &Damage) -> DamageObject {
    DamageObject {
        file: damage.file.clone(),
        offset: damage.offset,
        what: damage.what.clone(),
        first_index: damage.entries.map(|(first, _)| first.0),
        last_index: damage.entries.and_then(|(_, last)| last).map(|last| last.0),
        first_offset: damage.records.map(|(first, _)| first),
        last_offset: damage.records.and_then(|(_, last)| last),
    }
}

fn lines(verified: &Verified, mib_per_s: f64) -> Vec<String> {
    let row = |name: &str, value: String| format!("{name:<9} {value}");
    let last = verified.last.map_or_else(String::new, |LogIndex(last)| format!(", the last is {}", thousands(last)));
    let mut lines = vec![
        row("records", thousands(verified.records)),
        row("entries", format!("{}{last}", thousands(verified.entries))),
        row("segments", thousands(verified.segments as u64)),
        row("bytes", format!("{}, {mib_per_s:.1} MiB/s", output::bytes(verified.bytes))),
    ];
    if let Some(TornTail { file, offset, bytes }) = &verified.torn_tail {
        let what = "written before a crash and never acknowledged; this is no damage, and the next start removes them";
        lines.push(row("torn", format!("{bytes} bytes at byte {offset} of {}: {what}", printable(file))));
    }
    match verified.damaged.as_slice() {
        [] => lines.push(row("damaged", "none".into())),
        damaged => {
            lines.push("damaged".into());
            lines.extend(damaged.iter().map(|damage| format!("  - {}", printable(&describe_damage(damage)))));
        }
    }
    if verified.harmless > 0 {
        let what = "in parts of the log that are no longer used: replaced entries, or zeros after the last entry";
        lines.push(row("harmless", format!("{} damaged places {what}", thousands(verified.harmless))));
    }
    if !verified.sidecars_useless.is_empty() {
        let what = "unusable after a crash or a disk fault; the next start makes them again from their segments";
        lines.push(row("sidecars", format!("{} {what}", thousands(verified.sidecars_useless.len() as u64))));
    }
    if verified.more_damaged > 0 {
        lines.push(format!("  and {} places more", thousands(verified.more_damaged)));
    }
    lines
}

fn describe_damage(damage: &Damage) -> String {
    let span = |what: &str, first: u64, last: Option<u64>| match last {
        Some(last) if last == first => format!("{what} {first}"),
        Some(last) => format!("{what} {first} to {last}"),
        None => format!("{what} {first} and later"),
    };
    let entries = damage.entries.map(|(first, last)| span("entry", first.0, last.map(|l| l.0)));
    let records = damage.records.map(|(first, last)| span("offset", first, last));
    let affected: Vec<String> = entries.into_iter().chain(records).collect();
    let affected = if affected.is_empty() { String::new() } else { format!(" ({})", affected.join(", ")) };
    format!("{} at byte {}: {}{affected}", damage.file, damage.offset, damage.what)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verify_text_and_json_match_documented_format() {
        let damage = Damage {
            file: "x.wal".into(),
            offset: 4096,
            what: "entry 3 does not match its checksum".into(),
            entries: Some((LogIndex(3), Some(LogIndex(3)))),
            records: Some((4, Some(5))),
        };
        let torn = TornTail { file: "y.wal".into(), offset: 5000, bytes: 7 };
        let mut verified = Verified { records: 1_234, segments: 2, entries: 700, bytes: 2_048, ..Verified::default() };
        assert_eq!(
            lines(&verified, 12.34),
            ["records   1,234", "entries   700", "segments  2", "bytes     2.0 KiB, 12.3 MiB/s", "damaged   none"]
        );
        verified.damaged.push(damage);
        verified.torn_tail = Some(torn);
        verified.last = Some(LogIndex(701));
        let output = lines(&verified, 1.0).join("\n");
        assert!(
            output.contains("x.wal at byte 4096: entry 3 does not match its checksum (entry 3, offset 4 to 5)"),
            "{output}"
        );
        assert!(output.contains("7 bytes at byte 5000 of y.wal") && output.contains("no damage"), "{output}");
        let json = serde_json::to_string(&VerifyObject { v: 1, log: object(&verified, 1.25, &[]), shards: Vec::new() })
            .unwrap();
        assert_eq!(
            json,
            r#"{"v":1,"records":1234,"segments":2,"damaged":[{"file":"x.wal","offset":4096,"what":"entry 3 does not match its checksum","first_index":3,"last_index":3,"first_offset":4,"last_offset":5}],"more_damaged":0,"entries":700,"superseded_entries":0,"bytes":2048,"torn_tail":{"file":"y.wal","offset":5000,"bytes":7},"mib_per_s":1.3,"unusable_checkpoints":[]}"#
        );
    }
}
