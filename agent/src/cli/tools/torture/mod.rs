//! `quorate torture`: injects faults into a real cluster and checks the clients' recorded history against the logs.
//!
//! It only touches processes, directories and networks that it created.

mod archive;
mod arguments;
mod boots;
mod clients;
mod damage;
mod fleet;
mod follow;
mod keys;
mod link;
mod load;
mod lost_checkpoints;
mod nemesis;
mod notes;
mod partition;
mod payload;
mod plan;
mod proxy;
mod report;
mod rng;
mod settling;
mod small_disk;
mod tally;
mod topic;
mod trims;
mod verdict;
mod watch;

pub(crate) use arguments::TortureArgs;

use super::home::ClusterDir;
use super::interrupt::{AGENTS_STOPPED, unless_interrupted};
use super::launcher::logs;
use super::process;
use super::timeline::Timeline;
use crate::cli::Global;
use crate::cli::output::{CliError, Exit, Ui, thousands};
use fleet::Fleet;
use keys::{KeyCounts, LockCounts};
use link::LinkCounters;
use load::{Load, Recording};
use nemesis::Nemesis;
use plan::Plan;
use proxy::Proxy;
use quorate_protocol::history::keys::KeyVerdict;
use quorate_protocol::history::{self, Verdict};
use report::{Appends, Clones, Reads, Report, Trimmed};
use rng::Rng;
use settling::Settling;
use small_disk::SmallDisk;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use topic::{TestedShard, TopicMonitor};
use watch::StatusMonitor;

const FORM_TIMEOUT: Duration = Duration::from_mins(1);
/// How long the load continues after all faults are healed, so that there are operations from that period to check.
const LOAD_AFTER_HEALING: Duration = Duration::from_secs(2);
/// Number of lines shown from each agent's log when a run fails.
const LOG_LINES: usize = 15;
/// Log message of an agent that won an election.
const LOG_ELECTED: &str = "this agent leads in term";
/// Text that an agent logs when it discards its replicated log and starts a new one, because the entries it needs were
/// trimmed while it was offline.
const LOG_RESET: &str = "it begins a new log at entry";
/// Log message of an agent that installed a snapshot from another agent.
const LOG_SNAPSHOT_INSTALLED: &str = "took the state after entry";
/// Error message of an agent that runs on a copied or outdated data directory.
const LOG_DATA_DIR_COPIED: &str = "this data directory is a copy";

/// Runs the torture test. Succeeds only if every guarantee held.
pub(crate) fn run(global: &Global, args: &TortureArgs, ui: &Ui) -> Result<(), CliError> {
    crate::cli::logging::start_client(global.log.as_deref())?;
    let seed = match args.seed {
        Some(seed) => seed,
        None => {
            getrandom::u64()
                .map_err(|e| CliError::system("cannot get random bytes from the system", &e, "give a --seed"))?
                >> 32
        }
    };
    // Fail now, and not after the run, if the file cannot be written.
    if let Some(path) = &args.key_history {
        write_file(path, "")?;
    }
    let home = ClusterDir::temporary("quorate-torture-", args.dir.as_deref(), "give a directory with --dir")?;
    // A panic aborts without unwinding, so no destructor would stop the agents.
    process::kill_agents_on_panic(home.path());
    let narrator = Timeline::begin(ui);
    let runtime = crate::cli::runtime()?;
    let run = Box::pin(torture(args, seed, home.path(), &narrator));
    let result = runtime.block_on(unless_interrupted(run, AGENTS_STOPPED));
    // Cancel the remaining tasks. The agents were killed when the `torture` future was dropped.
    runtime.shutdown_background();
    process::wait_for_dropped();
    narrator.clear_progress();
    match result {
        Ok(report) => finish_report(report, args, home, ui),
        Err(error) => {
            let failed = home.after_failure(error, LOG_LINES, ui);
            Err(CliError { message: format!("seed {seed}: {}", failed.message), ..failed })
        }
    }
}

fn finish_report(mut report: Report, args: &TortureArgs, home: ClusterDir, ui: &Ui) -> Result<(), CliError> {
    let (good, seed) = (report.good, report.seed);
    if !good || args.keep {
        report.kept = Some(home.keep().display().to_string());
    }
    if ui.is_json() {
        ui.json(&report)?;
    } else {
        for line in report.lines() {
            ui.line(&line)?;
        }
        if let Some(kept_dir) = &report.kept {
            ui.note(&format!("certificates, data and logs are kept in {kept_dir}"));
        }
    }
    if good {
        return Ok(());
    }
    let first = report.findings.first().map_or("", String::as_str);
    let next = format!("logs, data and the recorded history are in {}", report.kept.as_deref().unwrap_or("-"));
    Err(CliError::new(Exit::Error, format!("seed {seed}: a guarantee did not hold ({first})"), next))
}

/// Runs one test: forms a cluster, injects faults under load, heals them and checks the result.
async fn torture(args: &TortureArgs, seed: u64, home: &Path, narrator: &Timeline<'_>) -> Result<Report, CliError> {
    let mut rng = Rng::new(seed);
    let (plan_rng, proxy_rng, mut load_rng, fault_rng) = (rng.fork(), rng.fork(), rng.fork(), rng.fork());
    let (nodes, span) = (args.nodes(), args.duration());
    let proxy = Arc::new(Proxy::start(nodes, args.base_link_policy(), proxy_rng)?);
    let mut fleet = Fleet::prepare(home, nodes, proxy.clone())?;
    let all_shards = args.shards.unwrap_or(0) + settling::NEW_SHARDS;
    let small_disk = SmallDisk::mount(nodes - 1, &home.join(fleet.name(nodes - 1)), args.minutes, all_shards);
    let mut without = args.without.clone();
    if small_disk.is_none() {
        without.push("disk_full".into());
        narrator.step("cannot mount a small disk (this needs root on Linux), so the disk_full fault is skipped");
    }
    let plan = Plan::generate(plan_rng, span, nodes, args.shards.is_some(), &without);
    announce(&plan, seed, args, home, narrator)?;

    let watch = StatusMonitor::begin(&fleet.directory);
    form_cluster(&mut fleet, &watch, narrator).await?;
    let mut nemesis = Nemesis::new(fleet, proxy.clone(), &watch, narrator, &plan, fault_rng, small_disk);
    nemesis.trims.begin(&nemesis.fleet.directory).await?;
    let mut shards = Vec::new();
    if let Some(count) = args.shards {
        narrator.wait("the topic is created");
        shards = topic::create(&nemesis.fleet.directory, count, plan.retained_records).await?;
        nemesis.topic = Some(TopicMonitor::begin(&nemesis.fleet.directory));
    }
    let began = Instant::now();
    let mut load = Load::start(&nemesis.fleet.directory, began, &mut load_rng)?;
    if !shards.is_empty() {
        load.add_topic(&shards, &mut load_rng).await?;
    }
    let names: Vec<_> = nemesis.fleet.agents.iter().map(|agent| agent.name.clone()).collect();
    let seconds = span.as_secs();
    let progress = |_: &Nemesis<'_>| {
        let done = began.elapsed().as_secs();
        let (operations, acked) = (load.operations(), load.acked());
        narrator.wait(&format!(
            "{done} of {seconds} s: {}; {operations} operations, {acked} acknowledged",
            watch.line(&names)
        ));
    };
    let before_outages = plan.span_before_outages(span);
    nemesis.run(began, before_outages, progress).await?;
    narrator.step("removing all faults");
    nemesis.heal().await?;
    nemesis.run_outages(&plan.outages, before_outages).await?;
    narrator.wait("waiting for the agents to catch up");
    let convergence_time = verdict::wait_for_convergence(&mut nemesis, &watch, narrator).await?;
    narrator.done(&format!(
        "all {nodes} agents vote and have the complete log after {:.2} s",
        convergence_time.as_secs_f64()
    ));
    for (agent, name) in names.iter().enumerate() {
        let problem = load.probe(agent).await?;
        nemesis.findings.extend(problem.map(|problem| format!("the cluster has not settled: {name} {problem}")));
    }
    tokio::time::sleep(LOAD_AFTER_HEALING).await;
    narrator.wait("waiting for the last requests");
    let (mut recorded, of_shards) = load.finish().await?;
    let topic = check_topic(home, &mut nemesis, &shards, &of_shards, narrator).await?;
    let report = check(args, seed, home, nemesis, &mut recorded, &proxy, convergence_time, narrator).await?;
    Ok(Report { topic, ..report })
}

/// Checks the shards if the run has a topic, and adds the findings to those of `nemesis`.
async fn check_topic(
    home: &Path,
    nemesis: &mut Nemesis<'_>,
    shards: &[TestedShard],
    recordings: &[Recording],
    narrator: &Timeline<'_>,
) -> Result<Option<topic::TopicCounts>, CliError> {
    let Some(monitor) = &nemesis.topic else { return Ok(None) };
    narrator.wait("checking the shards");
    let (counts, findings) = topic::check(&nemesis.fleet, monitor, shards, recordings).await?;
    for (shard, recorded) in shards.iter().zip(recordings).filter(|_| !findings.is_empty()) {
        write_file(&home.join(format!("history-{}", shard.number)), &archive::lines(&recorded.history))?;
    }
    nemesis.findings.extend(findings);
    Ok(Some(counts))
}

/// Prints the fault schedule and writes it to a file before the run starts.
fn announce(plan: &Plan, seed: u64, args: &TortureArgs, home: &Path, narrator: &Timeline<'_>) -> Result<(), CliError> {
    let (nodes, minutes) = (args.nodes(), args.minutes);
    let schedule: Vec<_> = plan.faults.iter().chain(&plan.outages).map(|fault| format!("{fault}")).collect();
    narrator.step(&format!("seed {seed}: {} faults in {minutes} min for {nodes} agents", schedule.len()));
    let retained =
        plan.retained_records.map_or_else(|| "all".to_owned(), |keep| format!("the newest {}", thousands(keep)));
    narrator.step(&format!("the log keeps {retained} records"));
    for line in &schedule {
        narrator.step(line);
    }
    let text = format!("seed {seed}, {minutes} min, {nodes} agents, {retained} records\n{}\n", schedule.join("\n"));
    write_file(&home.join("schedule"), &text)
}

fn write_file(path: &Path, text: &str) -> Result<(), CliError> {
    let failed =
        |e| CliError::system(&format!("cannot write {}", path.display()), &e, "check that its directory is writable");
    std::fs::write(path, text).map_err(failed)
}

async fn form_cluster(fleet: &mut Fleet, watch: &StatusMonitor, narrator: &Timeline<'_>) -> Result<(), CliError> {
    narrator.wait("a cluster forms");
    let (began, nodes) = (Instant::now(), fleet.len());
    for agent in 0..nodes {
        fleet.start(agent, agent == 0)?;
    }
    loop {
        for exit in fleet.exits().await? {
            let log = logs::tail_of(&fleet.agents[exit.agent].log).unwrap_or_default();
            if !fleet.is_port_taken(&exit, &log) {
                let what = format!("{} exited unexpectedly ({})", fleet.name(exit.agent), exit.describe());
                return Err(CliError::new(Exit::Error, what, ""));
            }
            fleet.move_port(exit.agent)?;
            fleet.start(exit.agent, exit.agent == 0)?;
        }
        let votes = |agent| watch.of(agent).is_some_and(|status| status.voters.len() == nodes);
        if (0..nodes).all(votes) {
            narrator.done(&format!("{nodes} voters after {:.2} s", began.elapsed().as_secs_f64()));
            return Ok(());
        }
        if began.elapsed() > FORM_TIMEOUT {
            return Err(CliError::new(Exit::Error, format!("no cluster formed in {} s", FORM_TIMEOUT.as_secs()), ""));
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Reads every replica, checks the history, that the cluster has settled, and the data files, and builds the report.
#[expect(clippy::too_many_arguments, reason = "the end of a story knows everybody")]
async fn check(
    args: &TortureArgs,
    seed: u64,
    home: &Path,
    mut nemesis: Nemesis<'_>,
    recorded: &mut Recording,
    proxy: &Proxy,
    convergence_time: Duration,
    narrator: &Timeline<'_>,
) -> Result<Report, CliError> {
    let retention = nemesis.trims.end(&nemesis.fleet.directory).await?;
    nemesis.findings.extend(nemesis.trims.violation(retention.first, retention.next));
    let mut replicas = Vec::new();
    for agent in 0..nemesis.fleet.len() {
        let name = nemesis.fleet.name(agent).to_owned();
        narrator.wait(&format!("reading the log of {name}"));
        let (replica, first) =
            verdict::read(&nemesis.fleet.directory, agent, &name, retention.first, &mut recorded.keys).await?;
        if first != retention.first {
            nemesis.findings.push(format!("the log of {name} begins at offset {first}, not at {}", retention.first));
        }
        replicas.push(replica);
    }
    narrator.wait("checking the history");
    let verdict = history::check_with_internal(&recorded.history, retention.first, &replicas, payload::is_internal);
    let known = history::trimmed::trimmed_records(&recorded.history, retention.first);
    let unread = (0..retention.first).filter(|offset| !known.contains_key(offset));
    let key_verdict = recorded.keys.check(&recorded.history, unread);
    narrator.done(&format!(
        "{} replicas read, {} records, {} operations checked",
        replicas.len(),
        verdict.records,
        operations(recorded)
    ));
    let Nemesis { fleet, watch, findings, .. } = &mut nemesis;
    let settled = settling::check(fleet, watch, args.duration(), narrator, findings).await?;
    for agent in 0..nemesis.fleet.len() {
        nemesis.fleet.stop(agent).await?;
    }
    narrator.wait("checking every file");
    let damaged = verdict::damaged(&nemesis.fleet)?;
    let mut findings: Vec<_> = verdict.anomalies.iter().map(ToString::to_string).collect();
    findings.extend_from_slice(&key_verdict.violations.descriptions);
    findings.extend(damaged.iter().map(|location| format!("damage remains: {location}")));
    findings.extend(recorded.findings(retention.first));
    findings.append(&mut nemesis.findings);
    if !findings.is_empty() {
        write_file(&home.join("history"), &archive::lines(&recorded.history))?;
        write_file(&home.join("key-history"), &recorded.keys.operation_lines(&key_verdict))?;
        write_file(&home.join("lock-history"), &recorded.keys.lock_lines())?;
    }
    if let Some(path) = &args.key_history {
        write_file(path, &recorded.keys.operation_lines(&key_verdict))?;
    }
    let trimmed = Trimmed {
        records: retention.first,
        unread: retention.first - known.len() as u64,
        begun_anew: nemesis.fleet.count_in_logs(LOG_RESET),
        states_taken: nemesis.fleet.count_in_logs(LOG_SNAPSHOT_INSTALLED),
        states_lost: nemesis.tally.of("states_lost"),
    };
    let verdicts = (&verdict, &key_verdict, trimmed, settled);
    Ok(report(args, seed, &nemesis, recorded, verdicts, findings, proxy, convergence_time))
}

fn operations(recorded: &Recording) -> u64 {
    let history = &recorded.history;
    (history.appends.len() + history.reads.len() + history.tails.len()) as u64 + recorded.keys.operations()
}

#[expect(clippy::too_many_arguments, reason = "a report is of everything")]
fn report(
    args: &TortureArgs,
    seed: u64,
    nemesis: &Nemesis<'_>,
    recorded: &Recording,
    (verdict, key_verdict, trimmed, settled): (&Verdict, &KeyVerdict, Trimmed, Settling),
    findings: Vec<String>,
    proxy: &Proxy,
    convergence_time: Duration,
) -> Report {
    let mut links = LinkCounters::default();
    proxy.counts().iter().flatten().for_each(|counts| links.add(counts));
    let (longest_outage, at) = history::longest_silence(&recorded.history.appends, Duration::ZERO, args.duration());
    let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    let tally = &nemesis.tally;
    Report {
        v: 1,
        good: findings.is_empty() && verdict.is_good(),
        seed,
        minutes: args.minutes,
        nodes: args.nodes(),
        operations: operations(recorded) + recorded.reads_failed,
        appends: Appends {
            acked: verdict.acked,
            not_applied: verdict.not_applied,
            unknown: verdict.unknown,
            unknown_applied: verdict.unknown_applied,
            of_producers: recorded.produced,
        },
        reads: Reads {
            answered: recorded.history.reads.len() as u64,
            failed: recorded.reads_failed,
            tails: recorded.history.tails.len() as u64,
            records_seen: verdict.seen,
        },
        keys: KeyCounts::of(&recorded.keys, key_verdict),
        locks: LockCounts::of(&recorded.keys, &recorded.history),
        records: verdict.records,
        trimmed,
        topic: None,
        blows: plan::NAMES.iter().map(|name| (*name, tally.of(name))).filter(|(_, n)| *n > 0).collect(),
        blows_skipped: tally.of("skipped"),
        kills: tally.of("kills"),
        pauses: tally.of("pauses"),
        damages: tally.of("damages"),
        damaged_bytes: tally.of("damaged_bytes"),
        healed: tally.of("healed"),
        refused_damage: tally.of("refused_damage"),
        repaired_entries: nemesis.watch.repaired(),
        copies_refused: nemesis.fleet.count_in_logs(LOG_DATA_DIR_COPIED),
        clones: Clones { starts: tally.of("clone_starts"), refused_alone: tally.of("clones_refused_alone") },
        elections: nemesis.fleet.count_in_logs(LOG_ELECTED),
        longest_unavailable_ms: millis(longest_outage),
        longest_unavailable_at_s: at.as_secs_f64(),
        came_together_ms: millis(convergence_time),
        settled,
        links,
        anomalies: Report::anomalies(verdict, key_verdict),
        findings,
        kept: None,
    }
}
