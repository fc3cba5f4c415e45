//! `quorate recover`: turns one surviving data directory into a single-voter cluster after the quorum is permanently
//! lost.
//!
//! Nothing changes until the operator confirms with the old log's id. The old log is archived, never deleted.

use super::Global;
use super::output::{self, CliError, Exit, Ui, thousands, time};
use crate::limits::printable;
use crate::server::offline::recovery::{self, RecoveryPlan};
use crate::server::offline::shards::StoredShards;
use crate::server::{Error, OfflineDataDir};
use ::time::macros::format_description;
use clap::Args;
use indicatif::ProgressBar;
use serde::Serialize;
use std::io::{self, BufRead, IsTerminal};
use std::path::PathBuf;

/// Maximum length of the operator's answer, in bytes.
const ANSWER_BYTES_MAX: u64 = 256;

/// Arguments of `quorate recover`.
#[derive(Debug, Args)]
#[command(
    after_help = "First run it on every surviving disk without confirming: it only shows what the disk holds. Choose the disk with the
highest position (first the term, then the entry). Run it there again, and confirm with the log id. Never recover two
disks of one log: that would create two separate logs."
)]
pub(crate) struct RecoverArgs {
    /// The data directory of a stopped agent
    #[arg(long, env = "QUORATE_DATA", hide_env = true, value_name = "DIR")]
    data: PathBuf,
    /// The id of the old log, to confirm without a prompt
    #[arg(long, env = "QUORATE_CONFIRM", hide_env = true, value_name = "LOG-ID")]
    confirm: Option<String>,
    /// Accepted only to explain why a shard cannot be recovered
    #[arg(long, hide = true, value_name = "N", value_parser = super::target::parse_shard)]
    shard: Option<u32>,
}

#[derive(Serialize)]
struct RecoverObject {
    v: u32,
    recovered: bool,
    old_log_id: String,
    log_id: Option<String>,
    node: String,
    /// The Raft term of the last retained entry. When choosing among surviving disks, prefer the highest term, then the
    /// highest index.
    term: u64,
    index: u64,
    entries: u64,
    records: u64,
    /// The offset after this disk's last record. Other voters may have acknowledged records at this offset or later.
    /// The recovery loses those records.
    may_be_lost_from: u64,
    /// The timestamp of the last record, or of the last entry if there are no records.
    last_time: String,
    voters: Vec<VoterObject>,
    damage: Option<DamageObject>,
    old_history: Option<String>,
    /// Whether the log has keys, whose latest changes may be lost, and locks, whose latest grants may be lost.
    uses_keys: bool,
    uses_locks: bool,
}

#[derive(Serialize)]
struct VoterObject {
    id: String,
    name: Option<String>,
    this: bool,
}

#[derive(Serialize)]
struct DamageObject {
    file: String,
    offset: u64,
    what: String,
    entries_lost_behind: u64,
    records_lost_behind: u64,
    key_changes_lost_behind: u64,
}

/// Shows what recovery would keep and may lose, then performs it if the operator confirms with the log id.
pub(crate) fn run(_global: &Global, args: &RecoverArgs, ui: &Ui) -> Result<(), CliError> {
    if let Some(shard @ 1..) = args.shard {
        let what = "a shard cannot be recovered (its replicas cannot be replaced)";
        let next = format!(
            "start its agents; if their disks are lost, save the rest with `quorate export FILE --shard {shard}`"
        );
        return Err(CliError::new(Exit::Usage, what, next));
    }
    #[cfg(unix)]
    super::as_owner::for_directory(&args.data)?;
    let data = printable(&args.data.display().to_string());
    let offline_dir = match OfflineDataDir::open(&args.data).map_err(server_error)? {
        Some(offline_dir) => offline_dir,
        None => return Err(no_log_error(&data)),
    };
    if !offline_dir.supports_locks() {
        ui.note(&format!("the file system of {data} does not support locks: make sure that no agent on any machine uses the directory"));
    }
    let shards = StoredShards::read(&args.data).map_err(server_error)?;
    refuse_with_topics(&shards.topics, shards.folders.len())?;
    let bar = output::bytes_bar();
    let recoverable = recovery::plan_recovery(&offline_dir, &mut progress_callback(&bar));
    bar.finish_and_clear();
    let recoverable = recoverable.map_err(server_error)?.ok_or_else(|| no_log_error(&data))?;
    refuse_with_topics(&recoverable.topics, 0)?;
    refuse_if_unnecessary(&recoverable)?;
    if !ui.is_json() {
        lines(&recoverable).iter().try_for_each(|line| ui.line(line))?;
        ui.flush()?;
    }
    let old = hex::encode(recoverable.log_id);
    if let Err(error) = confirm(args, &old, ui) {
        if ui.is_json() {
            ui.json(&object(&recoverable, None, None))?;
        }
        return Err(error);
    }
    let (new_id, seed) = entropy()?;
    let at = ::time::OffsetDateTime::now_utc();
    let format = format_description!("[year][month][day]T[hour][minute][second]Z");
    let at = at.format(&format).unwrap_or_else(|_| "unknown".into());
    let bar = output::bytes_bar();
    let archive = recovery::recover(offline_dir, &recoverable, new_id, seed, &at, &mut progress_callback(&bar));
    bar.finish_and_clear();
    let archive = archive.map_err(server_error)?;
    let archive = printable(&archive.display().to_string());
    if ui.is_json() {
        return ui.json(&object(&recoverable, Some(&new_id), Some(archive)));
    }
    ui.line("")?;
    ui.line(&format!("new log   {}", hex::encode(new_id)))?;
    ui.line(&format!("old log   kept in {archive}"))?;
    ui.note("start this agent now: it is the only voter");
    ui.note("on every other machine of the old cluster: move the data directory away before you start the agent again");
    Ok(())
}

fn progress_callback(bar: &ProgressBar) -> impl FnMut(u64, u64) + '_ {
    |bytes, total| {
        bar.set_length(total);
        bar.set_position(bytes);
    }
}

pub(super) fn server_error(error: Error) -> CliError {
    let exit = match error.exit_code() {
        75 => Exit::InUse,
        11 => Exit::Corrupt,
        78 => Exit::Config,
        _ => Exit::Error,
    };
    CliError::from_parts(exit, error.what_and_next())
}

fn no_log_error(data: &str) -> CliError {
    let what = format!("{data} contains no log to recover (no entry in it can be read)");
    CliError::new(Exit::NotFound, what, "give the --data directory of an agent that was in the cluster")
}

/// Refuses recovery if the directory knows topics, or has `folders` replicas of shards.
fn refuse_with_topics(topics: &[String], folders: usize) -> Result<(), CliError> {
    let found = match (topics, folders) {
        ([], 0) => return Ok(()),
        ([], _) => "the directory has replicas of shards".into(),
        (topics, _) => format!("the cluster has topics: {}", topics.join(", ")),
    };
    let what = format!("a recovery would drop all other nodes, and with them the majorities of the shards ({found})");
    let next = "start the missing voters; if their disks are lost, save the shards with `quorate backup DIR --all`, and restore backups into a new cluster";
    Err(CliError::new(Exit::Refused, what, next))
}

/// Refuses recovery if this node is the cluster's only voter and its log is intact, since its agent then only needs to
/// be started.
fn refuse_if_unnecessary(recoverable: &RecoveryPlan) -> Result<(), CliError> {
    let is_only_voter = recovery::voters(recoverable).iter().all(|(node, _)| *node == recoverable.meta.node);
    if is_only_voter && recoverable.damage.is_none() {
        let what = "there is nothing to recover (this node is the only voter, and its log is complete)";
        return Err(CliError::new(Exit::Refused, what, "start its agent"));
    }
    Ok(())
}

/// Requires the operator to enter the old log's id, which shows that they know which log is being replaced.
fn confirm(args: &RecoverArgs, old: &str, ui: &Ui) -> Result<(), CliError> {
    let answer = match &args.confirm {
        Some(answer) => answer.clone(),
        None => {
            if io::stdin().is_terminal() {
                ui.note("\nnothing has been changed yet; to end the old log and continue with this disk, type the id of the old log:");
            }
            let mut line = String::new();
            let mut stdin = io::Read::take(io::stdin().lock(), ANSWER_BYTES_MAX);
            stdin.read_line(&mut line).map_err(|e| CliError::system("cannot read the answer", &e, "use --confirm"))?;
            line
        }
    };
    let refused = |what: String| Err(CliError::new(Exit::Refused, what, format!("to continue, answer with {old}")));
    match answer.trim() {
        answer if answer == old => Ok(()),
        "" => refused("nothing was changed (no log id was typed)".into()),
        other => refused(format!("nothing was changed ({} is not the id of this log)", printable(other))),
    }
}

pub(super) fn entropy() -> Result<([u8; 16], u64), CliError> {
    let (mut id, mut seed) = ([0; 16], [0; 8]);
    getrandom::fill(&mut id)
        .and_then(|()| getrandom::fill(&mut seed))
        .map_err(|e| CliError::system("cannot get random bytes from the system", &e, "try again"))?;
    Ok((id, u64::from_le_bytes(seed)))
}

fn object(recoverable: &RecoveryPlan, new_id: Option<&[u8; 16]>, old_history: Option<String>) -> RecoverObject {
    RecoverObject {
        v: 1,
        recovered: new_id.is_some(),
        old_log_id: hex::encode(recoverable.log_id),
        log_id: new_id.map(hex::encode),
        node: recoverable.meta.node.to_string(),
        term: recoverable.last.term.0,
        index: recoverable.last.index.0,
        entries: recoverable.entries,
        records: recoverable.records,
        may_be_lost_from: recoverable.last.next_offset(),
        last_time: time(recoverable.last_record.unwrap_or(recoverable.last.time).0, 6),
        voters: recovery::voters(recoverable)
            .into_iter()
            .map(|(node, name)| VoterObject { id: node.to_string(), name, this: node == recoverable.meta.node })
            .collect(),
        damage: recoverable.damage.as_ref().map(|damage| DamageObject {
            file: damage.file.clone(),
            offset: damage.offset,
            what: damage.what.clone(),
            entries_lost_behind: recoverable.entries_after_damage,
            records_lost_behind: recoverable.records_after_damage,
            key_changes_lost_behind: recoverable.keys.discarded_changes,
        }),
        old_history,
        uses_keys: recoverable.keys.uses_keys,
        uses_locks: recoverable.keys.uses_locks,
    }
}

fn lines(recoverable: &RecoveryPlan) -> Vec<String> {
    let row = |name: &str, value: String| format!("{name:<9} {value}");
    let next = recoverable.last.next_offset();
    let voters: Vec<String> = recovery::voters(recoverable)
        .into_iter()
        .map(|(node, name)| {
            let name = name.map_or_else(|| node.to_string(), |name| printable(&name));
            if node == recoverable.meta.node { format!("{name} (this one)") } else { name }
        })
        .collect();
    let until = match recoverable.last_record {
        Some(at) => format!("offset {} of {}", next.saturating_sub(1), time(at.0, 3)),
        None => "it contains no record".into(),
    };
    let mut lines = vec![
        row("log", hex::encode(recoverable.log_id)),
        row("position", format!("term {}, entry {}", recoverable.last.term, thousands(recoverable.last.index.0))),
        row("voters", voters.join(", ")),
        row("kept", format!("{} records, {}", thousands(recoverable.records), output::bytes(recoverable.bytes))),
        row("until", until),
        row(
            "lost",
            format!("records from offset {next} on that other voters acknowledged and this disk does not hold"),
        ),
        row("", "the last records on this disk are kept, even if they were never acknowledged".into()),
    ];
    if let Some(damage) = &recoverable.damage {
        let (entries, records) = (recoverable.entries_after_damage, recoverable.records_after_damage);
        let location = format!("{} at byte {}: {}", damage.file, damage.offset, damage.what);
        lines.push(row("damaged", printable(&location)));
        if entries > 0 {
            let what = format!("{} entries with {} records after the damage", thousands(entries), thousands(records));
            lines.push(row("", format!("also lost: {what} (a log cannot have gaps)")));
        }
    }
    let keys = recoverable.keys;
    if keys.uses_keys {
        lines.push(row(
            "keys",
            format!("changes from revision {next} on are undone, and those revisions are used again"),
        ));
    }
    if keys.discarded_changes > 0 {
        lines.push(row("", format!("among them: {} changes after the damage", thousands(keys.discarded_changes))));
    }
    if keys.uses_locks {
        lines.push(row("locks", "a client may still hold a lock whose grant is lost".into()));
        lines.push(row("", "before you start the agent, stop all holders or wait for the longest time to live".into()));
    }
    lines
}
