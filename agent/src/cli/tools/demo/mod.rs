//! `quorate demo`: starts a real cluster on this machine, kills its agents under load, and verifies the log.
//!
//! Nothing is simulated. The agents are processes of this executable, use mutual TLS and are killed with `kill -9`. All
//! results are measured through the client. `topics.rs` has the steps of `--topics`.

mod grid;
mod load;
mod topics;

use super::IS_OPTIMISED;
use super::cluster::{Cluster, LOG_LINES};
use super::home::ClusterDir;
use super::replica;
use super::timeline::Timeline;
use crate::cli::Global;
use crate::cli::find;
use crate::cli::output::{CliError, Exit, Ui, thousands};
use clap::Args;
use load::{Load, RECORDS};
use quorate_protocol::history::{self, Append, History, Kind, Outcome, Span};
use serde::Serialize;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Timeout for each step of the demo.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the load continues after each recovery, so that there are records from that period to verify.
const LOAD_AFTER_RECOVERY: Duration = Duration::from_millis(500);
/// The number of the record that the demo appends before the load, to check that the cluster is ready.
const PROBE: u64 = 0;

/// Arguments of `quorate demo`.
#[derive(Debug, Args)]
pub(crate) struct DemoArgs {
    /// The number of agents: 3 to 7
    #[arg(
        long,
        env = "QUORATE_NODES",
        value_name = "N",
        default_value_t = 3,
        value_parser = clap::value_parser!(u16).range(3..=7)
    )]
    nodes: u16,
    /// The number of records to append before the first agent is killed
    #[arg(
        long,
        env = "QUORATE_RECORDS",
        value_name = "N",
        default_value_t = 5_000,
        value_parser = clap::value_parser!(u64).range(1..=10_000_000)
    )]
    records: u64,
    /// Show topics instead: three agents grow to six under load, and the replicas of 12 shards spread over them
    #[arg(long, env = "QUORATE_TOPICS", conflicts_with_all = ["nodes", "records"], value_parser = crate::cli::switch())]
    topics: bool,
    /// Keep certificates, data and logs in this directory, which must not exist yet
    #[arg(long, env = "QUORATE_KEEP", value_name = "DIR")]
    keep: Option<PathBuf>,
}

/// The summary that the demo prints as its last line in JSON mode.
#[derive(Debug, Default, Serialize)]
struct Report {
    v: u32,
    formed_ms: u64,
    failover_ms: u64,
    rejoined_ms: u64,
    recovered_ms: u64,
    records: u64,
    unknown: u64,
    unknown_appended: u64,
    lost: u64,
    duplicated: u64,
    identical: bool,
    seconds: f64,
}

/// The report of either demo.
#[derive(Serialize)]
#[serde(untagged)]
enum AnyReport {
    Failover(Report),
    Topics(topics::Report),
}

/// Runs the demo. Succeeds only if no acknowledged record was lost or duplicated and all replicas are identical.
pub(crate) fn run(global: &Global, args: &DemoArgs, ui: &Ui) -> Result<(), CliError> {
    crate::cli::logging::start_client(global.log.as_deref())?;
    let home = match &args.keep {
        Some(dir) => ClusterDir::keep_in(dir)?,
        None => ClusterDir::temporary("quorate-demo-", None, "use --keep DIR")?,
    };
    let narrator = Timeline::begin(ui);
    if !IS_OPTIMISED {
        narrator.step("this build is not optimised, so it runs much slower than one from `cargo install` or a package");
    }
    let result = Cluster::run(&crate::cli::runtime()?, home.path(), args.nodes.into(), async |cluster| {
        if args.topics {
            return topics::run_steps(cluster, &narrator).await.map(AnyReport::Topics);
        }
        run_steps(args, cluster, &narrator).await.map(AnyReport::Failover)
    });
    narrator.clear_progress();
    match result {
        Ok(report) => {
            if ui.is_json() {
                ui.json(&report)?;
            }
            if args.keep.is_some() {
                ui.note(&format!("certificates, data and logs are kept in {}", home.keep().display()));
            }
            Ok(())
        }
        Err(error) => Err(home.after_failure(error, LOG_LINES, ui)),
    }
}

async fn run_steps(args: &DemoArgs, cluster: &mut Cluster, narrator: &Timeline<'_>) -> Result<Report, CliError> {
    let mut report = Report { v: 1, ..Report::default() };
    let probe = start_cluster(cluster, narrator, &mut report).await?;
    let load = Load::start(cluster, args.records)?;
    append(args, &load, narrator).await?;
    kill_leader(cluster, &load, narrator, &mut report).await?;
    kill_all_agents(cluster, &load, narrator, &mut report).await?;
    narrator.wait("waiting for the last appends to finish");
    let mut history = load.finish().await?;
    let before_load = Span { asked: Duration::ZERO, ended: Duration::ZERO };
    history.appends.push(Append { values: vec![PROBE], span: before_load, outcome: Outcome::Acked(probe) });
    narrator.wait("reading the complete log from every agent");
    verify(cluster, &history, narrator, &mut report).await?;
    Ok(report)
}

/// Starts the agents and waits until they serve. Returns the offset of the record [`PROBE`].
async fn start_cluster(cluster: &mut Cluster, narrator: &Timeline<'_>, report: &mut Report) -> Result<u64, CliError> {
    let began = Instant::now();
    let names = cluster.names().join(" ");
    narrator.step(&format!(
        "starting {} agents: {names} (separate processes, each with its own TLS certificate)",
        cluster.len()
    ));
    narrator.wait("waiting for the agents to find each other and elect a leader");
    cluster.start_all(STEP_TIMEOUT).await?;
    let client = cluster.client(0)?;
    let ack = client.append_within(&[RECORDS.record(PROBE)], STEP_TIMEOUT).await.map_err(|e| find::error(e, true))?;
    let voters = cluster.wait_for_voters(STEP_TIMEOUT).await?;
    report.formed_ms = millis(began.elapsed());
    let leader = cluster.leader(STEP_TIMEOUT).await?;
    narrator.done(&format!(
        "the cluster is ready after {1} ms: {voters} voters, leader {leader}, first record at offset {0}",
        ack.first,
        thousands(report.formed_ms)
    ));
    Ok(ack.first)
}

async fn append(args: &DemoArgs, load: &Load, narrator: &Timeline<'_>) -> Result<(), CliError> {
    let began = Instant::now();
    let timeout = Duration::from_millis(args.records).max(STEP_TIMEOUT * 3);
    narrator.bar(args.records, &format!("{} clients are appending", load::CLIENTS));
    while load.acked() < args.records {
        load.check()?;
        narrator.progress(load.acked());
        if began.elapsed() > timeout {
            let what = format!("only {} of {} records were acknowledged (in {timeout:?})", load.acked(), args.records);
            return Err(CliError::new(Exit::Error, what, ""));
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let seconds = began.elapsed().as_secs_f64();
    let rate = (load.acked() as f64 / seconds) as u64;
    let rate = if IS_OPTIMISED { format!(": {} per second", thousands(rate)) } else { String::new() };
    narrator.done(&format!(
        "{} clients appended {} records, each synced to a majority of disks before it was acknowledged{rate}",
        load::CLIENTS,
        thousands(load.acked())
    ));
    Ok(())
}

async fn kill_leader(
    cluster: &mut Cluster,
    load: &Load,
    narrator: &Timeline<'_>,
    report: &mut Report,
) -> Result<(), CliError> {
    let leader = cluster.leader(STEP_TIMEOUT).await?;
    let killed = cluster.kill(&leader)?;
    narrator.step(&format!("kill -9 {leader}, the leader, while clients are appending"));
    narrator.wait("waiting for the remaining agents to elect a new leader");
    report.failover_ms = millis(load.first_ack_after(killed, STEP_TIMEOUT).await?);
    let new = cluster.leader(STEP_TIMEOUT).await?;
    narrator.done(&format!(
        "{new} is the new leader; the first append after the kill was acknowledged after {} ms",
        thousands(report.failover_ms)
    ));
    tokio::time::sleep(LOAD_AFTER_RECOVERY).await;
    let began = Instant::now();
    narrator.wait(&format!("restarting {leader}"));
    cluster.restart_killed().await?;
    cluster.wait_until_caught_up(&leader, STEP_TIMEOUT).await?;
    report.rejoined_ms = millis(began.elapsed());
    narrator.done(&format!(
        "restarted {leader}: it is a voter again and caught up with the log after {} ms",
        thousands(report.rejoined_ms)
    ));
    Ok(())
}

async fn kill_all_agents(
    cluster: &mut Cluster,
    load: &Load,
    narrator: &Timeline<'_>,
    report: &mut Report,
) -> Result<(), CliError> {
    tokio::time::sleep(LOAD_AFTER_RECOVERY).await;
    cluster.kill_all()?;
    narrator.step(&format!("kill -9 all {} agents at once, while clients are appending", cluster.len()));
    let began = Instant::now();
    narrator.wait("restarting all agents");
    cluster.restart_killed().await?;
    report.recovered_ms = millis(load.first_ack_after(began, STEP_TIMEOUT).await?);
    narrator
        .done(&format!("restarted all agents: the cluster is ready again after {} ms", thousands(report.recovered_ms)));
    tokio::time::sleep(LOAD_AFTER_RECOVERY).await;
    Ok(())
}

/// Checks `history` against the log. It does not trust the agents' status reports, but reads every entry from each
/// agent.
async fn verify(
    cluster: &Cluster,
    history: &History<u64>,
    narrator: &Timeline<'_>,
    report: &mut Report,
) -> Result<(), CliError> {
    let (mut replicas, mut entries) = (Vec::new(), 0);
    for name in cluster.names() {
        let client = cluster.pinned(&name)?;
        let sent = replica::read(&client, &name, 0, &|record, offset| RECORDS.number(record, offset)).await?;
        client.close().await;
        entries = sent.entries;
        replicas.push(sent.replica);
    }
    let verdict = history::check(history, &replicas);
    // The probe is not part of the load.
    report.records = verdict.acked - 1;
    report.unknown = verdict.unknown;
    report.unknown_appended = verdict.unknown_applied;
    report.lost = verdict.count(Kind::Lost);
    report.duplicated = verdict.count(Kind::Doubled);
    report.identical = verdict.count(Kind::ReplicasDiffer) == 0;
    report.seconds = (narrator.elapsed().as_secs_f64() * 10.0).round() / 10.0;
    narrator.done(&format!(
        "checked that {} acknowledged records are in the log once, in order, at the right offset: {} lost, {} duplicated",
        thousands(report.records),
        report.lost,
        report.duplicated
    ));
    let missing = verdict.unknown - verdict.unknown_applied;
    if verdict.unknown == 0 {
        narrator.done("every append was acknowledged, including those in flight when agents were killed");
    } else {
        narrator.done(&format!(
            "{} appends had an unknown outcome because an agent was killed: {} are in the log, {missing} are not",
            verdict.unknown, verdict.unknown_applied
        ));
    }
    if let Some(anomaly) = verdict.anomalies.first() {
        let more = verdict.anomalies.len() - 1;
        let more = if more > 0 { format!(", and {more} more") } else { String::new() };
        return Err(CliError::new(
            Exit::Corrupt,
            format!("the log differs from what was acknowledged ({anomaly}{more})"),
            "",
        ));
    }
    narrator.done(&format!(
        "all {} agents have the same {} log entries, byte for byte",
        replicas.len(),
        thousands(entries)
    ));
    narrator.step(&format!("done in {:.1} s", report.seconds));
    Ok(())
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
