//! `quorate restore`: a new data directory from a backup.

use super::Global;
use super::output::{self, CliError, Ui, thousands};
use super::recover::{self, failed};
use crate::limits::printable;
use crate::server::restored::{self, Restored};
use ::time::macros::format_description;
use clap::Args;
use quorate_certs::Identity;
use serde::Serialize;
use std::path::PathBuf;

/// Its arguments.
#[derive(Debug, Args)]
#[command(
    after_help = "Restore on one machine only, and start its agent without --join. All other agents join it with empty data directories.
The certificates must be of the cluster of the backup; with --certs the log is made for the cluster of those."
)]
pub(crate) struct RestoreArgs {
    /// A backup, and then the files that continue it
    #[arg(value_name = "FILE", required = true, num_args = 1..)]
    files: Vec<PathBuf>,
    /// The data directory to make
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
}

/// Makes it.
pub(super) fn run(global: &Global, args: &RestoreArgs, ui: &Ui) -> Result<(), CliError> {
    let identity = global.certs.as_deref().map(Identity::load).transpose();
    let identity = identity.map_err(|error| failed(error.into()))?;
    let at = ::time::OffsetDateTime::now_utc();
    let format = format_description!("[year][month][day]T[hour][minute][second]Z");
    let at = at.format(&format).unwrap_or_else(|_| "unknown".into());
    let sizes = args.files.iter().filter_map(|file| Some(file.metadata().ok()?.len()));
    let bar = output::bytes_bar();
    bar.set_length(sizes.sum());
    let cluster = identity.map(|identity| identity.cluster());
    let made = restored::restore(&args.data, &args.files, cluster, recover::entropy()?, &at, &mut |read| bar.inc(read));
    bar.finish_and_clear();
    let Restored { log_id, cluster, first, next, age_us } = made.map_err(failed)?;
    if let Some(age) = age_us.map(|us| crate::duration::written(std::time::Duration::from_micros(us))) {
        ui.note(&format!("the old log deleted records after {age}; this one does not until you set that with `quorate log keep --age {age}`"));
    }
    let (log_id, records) = (hex::encode(log_id), next.saturating_sub(first));
    if ui.is_json() {
        return ui.json(&RestoreObject { v: 1, log_id, cluster: cluster.to_string(), records, first, next });
    }
    ui.line(&format!("records   {}, from offset {first} to before {next}", thousands(records)))?;
    ui.line(&format!("new log   {log_id}"))?;
    ui.line(&format!("cluster   {cluster}"))?;
    let data = printable(&args.data.display().to_string());
    ui.note(&format!("start one agent with --data {data}; all others join it with empty data directories"));
    Ok(())
}
