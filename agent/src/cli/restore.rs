//! `quorate restore`: creates a new data directory from a backup.

use super::backup::input;
use super::output::{CliError, Exit, Ui, thousands};
use super::recover::{self, server_error};
use super::{Global, interrupt};
use crate::backup::{self, RestoreError, RestoreEvent, RestoreTarget, Restored, UnusableBackup};
use crate::limits::printable;
use crate::retention::Policy;
use crate::server::Error;
use clap::Args;
use quorate_certs::Identity;
use serde::Serialize;
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Arguments of `quorate restore`.
#[derive(Debug, Args)]
#[command(
    after_help = "Restore on one machine only, and start its agent without --join. All other agents join it with empty data directories.\nThe certificates must belong to the backup's cluster; with --certs, the log is created for those certificates' cluster."
)]
pub(crate) struct RestoreArgs {
    /// A full backup, followed by its incremental backups; - for standard input
    #[arg(value_name = "FILE", required = true, num_args = 1..)]
    files: Vec<PathBuf>,
    /// The data directory to create
    #[arg(long, env = "QUORATE_DATA", hide_env = true, value_name = "DIR")]
    data: PathBuf,
}

#[derive(Serialize)]
struct RestoreObject {
    v: u32,
    log_id: String,
    cluster: String,
    records: u64,
    first: u64,
    next: u64,
    level: u32,
    facts: Option<usize>,
    keys: u64,
    machines: u64,
    pins: u64,
    retention_commands: Vec<String>,
    /// The shard that the backup was made of, and its topic. Absent for a main log.
    #[serde(skip_serializing_if = "Option::is_none")]
    shard: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    topic: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    topics_not_restored: Vec<String>,
}

/// Restores the backup and reports the result.
pub(super) fn run(global: &Global, args: &RestoreArgs, ui: &Ui) -> Result<(), CliError> {
    input::check_stdin(&args.files)?;
    let identity = global.certs.as_deref().map(Identity::load).transpose();
    let cluster = identity.map_err(|error| server_error(error.into()))?.map(|identity| identity.cluster());
    let (data, entropy) = (printable(&args.data.display().to_string()), recover::entropy()?);

    let target = Arc::new(RestoreTarget::claim(&args.data).map_err(|error| match error {
        Error::InUse { .. } => {
            let what = format!("another restore or an agent uses {data}");
            CliError::new(Exit::InUse, what, "wait until it has ended, or choose another --data")
        }
        error => server_error(error),
    })?);
    let interrupted = format!("the restore was interrupted, and no agent starts on {data}");
    let interrupted = ui.error_text(&CliError::new(Exit::Interrupted, interrupted, "run the command again"));
    let aborted = Arc::clone(&target);
    let _on_signal = interrupt::on_signal(move || {
        if aborted.abort() {
            let _ = writeln!(std::io::stderr(), "{interrupted}");
        }
    })
    .map_err(|error| CliError::system("cannot handle signals", &error, "try again"))?;

    let bar = input::progress_bar(&args.files);
    let restored = backup::restore(&target, &args.files, cluster, entropy, &|event| match event {
        RestoreEvent::Read { bytes } => bar.inc(bytes),
        RestoreEvent::RollingBack => {
            bar.finish_and_clear();
            // The input may have ended early only because Ctrl-C also killed the program that feeds the pipe. In that
            // case, let the signal handler abort the restore instead of rolling it back. A rollback would leave an
            // empty data directory, and an agent would start on it without the backup's records.
            interrupt::yield_to_signal();
        }
    });
    bar.finish_and_clear();
    let restored = restored.map_err(|error| match error {
        RestoreError::Backup(error @ UnusableBackup::Unopened { .. }) => {
            CliError { exit: Exit::Config, ..input::error(error, None) }
        }
        RestoreError::Backup(error) => input::error(error, Some(&format!("quorate restore - --data {data}"))),
        RestoreError::Directory(error) => server_error(error),
    })?;
    report(&restored, &data, ui)
}

fn report(restored: &Restored, data: &str, ui: &Ui) -> Result<(), CliError> {
    let Restored { log_id, cluster, first, next, level, facts, keys, machines, pins, .. } = *restored;
    let retention_commands = retention_commands(restored);
    // The shard's former cluster may still run, and these commands would then limit its main log.
    let through = if restored.origin.is_some() { " in the new cluster" } else { "" };
    for command in &retention_commands {
        ui.warn(
            "retention_not_restored",
            &format!("a retention limit is not restored; to set it again{through}, run: {command}"),
        );
    }
    if facts.is_none() {
        let what =
            "the backup was made without the facts of the cluster; if it had any, write them with `quorate facts set`";
        ui.warn("facts_missing", what);
    }
    if !restored.topics.is_empty() {
        let names = restored.topics.join(", ");
        let what = format!(
            "the records of these topics are not restored: {names}; each is listed as restoring until `quorate topic delete NAME`"
        );
        ui.warn("topics_not_restored", &what);
    }
    let (shard, topic) = restored.origin.clone().map(|origin| (origin.shard, origin.topic)).unzip();
    let (log_id, cluster, records) = (hex::encode(log_id), cluster.to_string(), next.saturating_sub(first));
    if ui.is_json() {
        return ui.json(&RestoreObject {
            v: 1,
            log_id,
            cluster,
            records,
            first,
            next,
            level,
            facts,
            keys,
            machines,
            pins,
            retention_commands,
            shard,
            topic,
            topics_not_restored: restored.topics.clone(),
        });
    }
    ui.line(&format!("records   {}, from offset {first} to before {next}", thousands(records)))?;
    if let Some((shard, topic)) = shard.zip(topic) {
        ui.line(&format!("from      shard {shard} of {}, which is the main log here", printable(&topic)))?;
    }
    ui.line(&format!("new log   {log_id}"))?;
    ui.line(&format!("cluster   {cluster}"))?;
    ui.line(&format!("level     {level}"))?;
    if let Some(facts) = facts {
        ui.line(&format!("facts     {}", thousands(facts as u64)))?;
    }
    for (name, count) in [("keys", keys), ("machines", machines), ("pins", pins)] {
        if count > 0 {
            ui.line(&format!("{name:<9} {}", thousands(count)))?;
        }
    }
    ui.note(&format!("start one agent with --data {data}; all others join it with empty data directories"));
    Ok(())
}

/// Returns the commands that reapply the old log's retention policies.
fn retention_commands(restored: &Restored) -> Vec<String> {
    let log = Some(restored.policy).filter(|policy| !policy.is_off());
    let log = log.map(|policy| format!("quorate log keep {}", flags(policy)));
    log.into_iter()
        .chain(restored.stream_policies.iter().map(|(stream, policy)| stream_command(stream, *policy)))
        .collect()
}

fn stream_command(stream: &str, policy: Policy) -> String {
    // Stream names need no quotes in a shell, but a name that begins with `-` must follow `--` so that it is not taken
    // for a flag.
    if stream.starts_with('-') {
        format!("quorate stream keep {} -- {stream}", flags(policy))
    } else {
        format!("quorate stream keep {stream} {}", flags(policy))
    }
}

fn flags(policy: Policy) -> String {
    let age = policy.age_us.map(|us| crate::duration::written(Duration::from_millis(us.div_ceil(1000))));
    let flags = [
        age.map(|age| format!("--age {age}")),
        policy.bytes.map(|bytes| format!("--bytes {}", exact_size(bytes))),
        policy.records.map(|records| format!("--records {records}")),
    ];
    flags.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

/// Formats `bytes` in the largest unit that needs no rounding.
fn exact_size(bytes: u64) -> String {
    const UNITS: [(u64, &str); 8] = [
        (1 << 40, "TiB"),
        (1_000_000_000_000, "TB"),
        (1 << 30, "GiB"),
        (1_000_000_000, "GB"),
        (1 << 20, "MiB"),
        (1_000_000, "MB"),
        (1 << 10, "KiB"),
        (1_000, "kB"),
    ];
    let (size, unit) = UNITS.into_iter().find(|(size, _)| bytes.is_multiple_of(*size)).unwrap_or((1, "B"));
    format!("{}{unit}", bytes / size)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_commands_preserve_exact_limits() {
        for (bytes, text) in
            [(200, "200B"), (20 << 20, "20MiB"), (500_000_000, "500MB"), ((1 << 30) + 1, "1073741825B")]
        {
            assert_eq!(exact_size(bytes), text);
            assert_eq!(text.parse::<bytesize::ByteSize>().unwrap().as_u64(), bytes);
        }
        let policy = Policy::new(Some(90_000_000), None, Some(1_000));
        assert_eq!(stream_command("a/b", policy), "quorate stream keep a/b --age 90s --records 1000");
        assert_eq!(stream_command("-x", policy), "quorate stream keep --age 90s --records 1000 -- -x");
    }
}
