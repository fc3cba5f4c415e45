//! `quorate bench`: measures the throughput and latency of appends, puts or gets, and compares them with the floor (the
//! minimum latency that the disk and the network allow).
//!
//! An append counts only once it is durable on a quorum; Quorate has no weaker kind of append.

mod arguments;
mod floor;
mod measure;
mod notes;
mod processes;
mod report;
mod table;
mod target;
mod usage;
mod verify;

pub(crate) use arguments::BenchArgs;

use super::cluster::{Cluster, LOG_LINES};
use super::home::ClusterDir;
use super::interrupt::unless_interrupted;
use crate::cli::Global;
use crate::cli::find::{self, AgentTarget};
use crate::cli::output::{CliError, Exit, Ui, stderr_bar};
use floor::FloorConfig;
use indicatif::{ProgressBar, ProgressStyle};
use measure::Bench;
use quorate_cli::load::generator::Pace;
use quorate_cli::load::keys::KeySpace;
use quorate_cli::runtime::block_on;
use quorate_server::descriptor;
use report::Report;
use std::path::PathBuf;
use std::time::Duration;
use target::Target;

/// Timeout for each step of starting a cluster.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs the benchmark and prints results as they become available.
pub(crate) fn run(global: &Global, args: &BenchArgs, ui: &Ui) -> Result<(), CliError> {
    crate::cli::logging::start_client(global.log.as_deref())?;
    let paces = args.paces()?;
    if args.nodes.is_some() && (global.addr.is_some() || global.agent.is_some()) {
        let what = "--nodes cannot be used together with --addr or --agent (it starts a temporary cluster)";
        return Err(CliError::new(Exit::Usage, what, "use only one of them"));
    }
    let runtime = crate::cli::runtime()?;
    let result = match args.nodes {
        _ if args.worker => block_on(&runtime, processes::worker_main()),
        None => block_on(&runtime, bench_existing_cluster(global, args, &paces, ui)),
        Some(nodes) => bench_temporary_cluster(global, args, nodes, &paces, ui, &runtime),
    };
    // Do not wait for background work: a hung DNS lookup or an unfinished disk or network baseline measurement must not
    // delay the exit.
    runtime.shutdown_background();
    result
}

/// Benchmarks a cluster that is already running.
async fn bench_existing_cluster(global: &Global, args: &BenchArgs, paces: &[Pace], ui: &Ui) -> Result<(), CliError> {
    let progress = spinner();
    progress.set_message("inspecting the cluster");
    let route = find::route(global, AgentTarget::Any)?;
    let target = Target::inspect(route, args, global.timeout, &descriptor::find().alive).await?;
    let dir = args.dir.clone().or_else(|| target.local.first().map(|agent| agent.data.clone()));
    let floor_config = floor_config(args, &target, dir);
    let keys = measure::choose_keys(args, &target).await?;
    let (target, floor_config, keys) = (&target, &floor_config, keys.as_ref());
    let bench = Bench { args, target, floor_config, temporary_cluster: false, keys, ui, progress: &progress };
    let report = match keys {
        None => bench.run(paces).await?,
        Some(keys) => run_with_cleanup(&bench, paces, keys).await?,
    };
    finish_report(report, ui)
}

/// Runs the benchmark, and deletes its keys if it fails or is interrupted. A run that completes deletes them itself.
async fn run_with_cleanup(bench: &Bench<'_>, paces: &[Pace], keys: &KeySpace) -> Result<Report, CliError> {
    let result = unless_interrupted(Box::pin(bench.run(paces)), "the keys of the benchmark were deleted").await;
    let Err(error) = result else { return result };
    let client = bench.target.client()?;
    let deleted = keys.delete_after_abort(&client).await;
    client.close().await;
    match deleted {
        Err(failure) if error.is_quiet() => Err(failure),
        // A client that may not delete keys has not written any.
        Err(failure) if failure.exit != Exit::NotAuthorised => Err(CliError { hint: failure.hint, ..error }),
        _ => Err(error),
    }
}

/// Starts a temporary cluster, benchmarks it and stops it.
fn bench_temporary_cluster(
    global: &Global,
    args: &BenchArgs,
    nodes: u16,
    paces: &[Pace],
    ui: &Ui,
    runtime: &tokio::runtime::Runtime,
) -> Result<(), CliError> {
    let home = ClusterDir::temporary("quorate-bench-", args.dir.as_deref(), "give a directory with --dir")?;
    let result = Cluster::run(runtime, home.path(), nodes.into(), async |cluster| {
        let progress = spinner();
        progress.set_message("a cluster forms");
        cluster.start_all(STEP_TIMEOUT).await?;
        cluster.wait_for_voters(STEP_TIMEOUT).await?;
        let target = Target::inspect(cluster.route()?, args, global.timeout, &cluster.running()).await?;
        let floor_config = floor_config(args, &target, Some(home.path().to_owned()));
        let keys = measure::choose_keys(args, &target).await?;
        let (target, floor_config, keys) = (&target, &floor_config, keys.as_ref());
        let bench = Bench { args, target, floor_config, temporary_cluster: true, keys, ui, progress: &progress };
        finish_report(bench.run(paces).await?, ui)
    });
    result.map_err(|error| home.after_failure(error, LOG_LINES, ui))
}

/// Shows a spinner on stderr, if that is a terminal, until the result is dropped.
fn spinner() -> ProgressBar {
    let bar = stderr_bar(None);
    if let Ok(style) = ProgressStyle::with_template("{spinner} {msg} ...") {
        bar.set_style(style);
    }
    // Redraw rarely, to avoid disturbing the measurement.
    bar.enable_steady_tick(Duration::from_millis(500));
    bar
}

fn floor_config(args: &BenchArgs, target: &Target, dir: Option<PathBuf>) -> FloorConfig {
    let loopback = target.loopback || target.is_local();
    FloorConfig {
        dir,
        bytes: args.size as usize * args.batch as usize,
        writers: target.voters,
        loopback,
        reported_rtt_us: target.round_trip_us.filter(|_| !loopback),
        duration: args.floor,
    }
}

/// Prints the JSON report if requested, and returns an error if `--verify` found a mismatch.
fn finish_report(report: Report, ui: &Ui) -> Result<(), CliError> {
    if ui.is_json() {
        ui.json(&report)?;
    }
    match report.verify {
        Some(verdict) if !verdict.is_good() => {
            let first = verdict.complaints.first().map_or("", String::as_str);
            let what = format!("the log differs from what was acknowledged ({first})");
            Err(CliError::new(Exit::Error, what, "keep the logs and the data of the agents, and report this as a bug"))
        }
        _ => Ok(()),
    }
}
