//! Runs the benchmark and prints results along the way.
//!
//! The raw disk and network latency (the floor) is measured before the first run and after each run, never during a
//! run.

use super::arguments::{BenchArgs, Via};
use super::floor::{Floor, FloorConfig};
use super::notes;
use super::processes::Workers;
use super::report::{AgentObject, ClusterObject, LoadObject, Report, Row, ShardRow, Summary};
use super::table;
use super::target::{RunTarget, Target};
use super::usage;
use super::verify::{self, Checker, VerifyResult};
use crate::cli::find;
use crate::cli::output::{CliError, Exit, Ui, thousands};
use indicatif::ProgressBar;
use quorate_cli::load::generator::{Job, LoadGenerator, Pace, Workload};
use quorate_cli::load::keys::{KeySpace, STORE};
use quorate_cli::load::run::{Measurements, Window};
use quorate_cli::load::shards::LoadedShard;
use quorate_protocol::limits::printable;
use quorate_server::descriptor::Descriptor;

/// Maximum number of append outcomes recorded per run, across all processes and logs. Each takes 32 bytes during verification.
const OUTCOMES_MAX: usize = 32 << 20;

/// The configuration and outputs of a benchmark.
pub(super) struct Bench<'a> {
    pub(super) args: &'a BenchArgs,
    pub(super) target: &'a Target,
    pub(super) floor_config: &'a FloorConfig,
    /// Whether the cluster was started for this benchmark.
    pub(super) temporary_cluster: bool,
    /// The keys to put or get. `None` for appends.
    pub(super) keys: Option<&'a KeySpace>,
    pub(super) ui: &'a Ui,
    pub(super) progress: &'a ProgressBar,
}

impl Bench<'_> {
    /// Measures every load level `--runs` times and returns the report.
    pub(super) async fn run(&self, paces: &[Pace]) -> Result<Report, CliError> {
        let scheduled = paces.iter().any(|pace| matches!(pace, Pace::Rate { .. }));
        let mut report = self.empty_report();
        self.line(&self.headline())?;
        report.floors.push(self.floor().await?);
        self.line_if(table::floor(&report.floors[0], self.floor_config.writers))?;
        self.line(&table::header(scheduled))?;
        for run in 1..=self.args.runs {
            for pace in paces {
                self.progress.set_message(format!("run {run} of {}, {}", self.args.runs, describe_pace(pace)));
                let (row, verdict) = self.run_once(*pace).await?;
                self.delete_keys().await?;
                let before = report.floors.last().cloned().unwrap_or_default();
                let after = self.floor().await?;
                let mut row = Row { run, ..row }.with_floor(&before, &after);
                row.shards.iter_mut().for_each(|shard| shard.row.run = run);
                let row = if self.args.workload == Workload::Get { row.without_sync() } else { row };
                self.line(&table::row(&row))?;
                row.shards.iter().try_for_each(|shard| self.line(&table::shard_row(shard)))?;
                report.floors.push(after);
                report.runs.push(row);
                if let Some(verdict) = verdict {
                    report.verify.get_or_insert_with(VerifyResult::default).add(verdict);
                }
            }
        }
        for (object, agent) in report.agents.iter_mut().zip(&self.target.local) {
            object.after = usage::process(agent.pid);
        }
        report.stages = self
            .target
            .prepare_run()
            .await?
            .logs
            .pop()
            .map(|(_, status)| status)
            .filter(|_| self.shards().len() <= 1)
            .filter(|s| s.leader.as_ref() == Some(&s.name) && self.args.workload == Workload::Append)
            .map(|s| s.append);
        report.summary = Summary::of_all(&report.runs);
        report.notes = notes::for_report(&report, self.floor_config);
        self.print_summary(&report)?;
        Ok(report)
    }

    fn print_summary(&self, report: &Report) -> Result<(), CliError> {
        if self.args.runs > 1 {
            for all in &report.summary {
                self.line(&table::summary(all))?;
            }
        }
        self.line_if(report.floors.last().and_then(|floor| table::floor(floor, self.floor_config.writers)))?;
        self.line_if(report.stages.as_ref().map(table::stages))?;
        for agent in &report.agents {
            self.line_if(table::agent(agent))?;
        }
        if report.runs.iter().all(|row| row.forwarded == 0) {
            self.line(&format!("every {} was sent directly to the leader", self.args.workload.name()))?;
        }
        self.line_if(report.verify.as_ref().map(table::verdict))?;
        for note in &report.notes {
            self.line(&format!("note: {}", printable(note)))?;
        }
        Ok(())
    }

    fn line(&self, text: &str) -> Result<(), CliError> {
        if self.ui.is_json() {
            return Ok(());
        }
        self.progress.suspend(|| self.ui.line(text).and_then(|()| self.ui.flush()))
    }

    fn line_if(&self, text: Option<String>) -> Result<(), CliError> {
        text.map_or(Ok(()), |text| self.line(&text))
    }

    fn headline(&self) -> String {
        let (args, target) = (self.args, self.target);
        let plural = |n: u32, what: &str| format!("{} {what}{}", thousands(n.into()), if n == 1 { "" } else { "s" });
        let batch =
            if args.batch > 1 { format!(", {} an append", thousands(args.batch.into())) } else { String::new() };
        let requests = if args.workload == Workload::Append { "record" } else { args.workload.name() };
        let logs = match (&target.selection, self.shards()) {
            (Some(selection), shards @ [_, _, ..]) => {
                format!("the topic {} has {} shards", printable(&selection.topic.name), shards.len())
            }
            (_, [only]) => format!("{} leads shard {}", printable(&target.leader), only.number),
            _ => format!("{} leads", printable(&target.leader)),
        };
        format!(
            "{} {} quorate {}, {logs}; {requests}s of {} bytes{batch}; {} with {} each; {}",
            target.voters,
            if target.voters == 1 { "agent votes," } else { "agents vote," },
            printable(&target.version),
            thousands(args.size.into()),
            if args.processes == 1 { "1 process".into() } else { format!("{} processes", args.processes) },
            plural(args.clients, "connection"),
            plural(u32::try_from(usage::cpus()).unwrap_or(u32::MAX), "CPU"),
        )
    }

    fn empty_report(&self) -> Report {
        let target = self.target;
        let agent =
            |it: &Descriptor| AgentObject { name: it.name.clone(), before: usage::process(it.pid), after: None };
        Report {
            v: 1,
            cluster: ClusterObject {
                own: self.temporary_cluster,
                version: target.version.clone(),
                voters: target.voters,
                leader: target.leader.clone(),
                local: target.is_local(),
                cpus: usage::cpus(),
            },
            load: self.load(),
            runs: Vec::new(),
            floors: Vec::new(),
            summary: Vec::new(),
            agents: target.local.iter().map(agent).collect(),
            stages: None,
            verify: None,
            notes: Vec::new(),
        }
    }

    fn load(&self) -> LoadObject {
        let (args, target) = (self.args, self.target);
        LoadObject {
            size: args.size,
            batch: args.batch,
            clients: args.clients,
            processes: args.processes,
            warm_up_s: args.warm_up.as_secs_f64(),
            duration_s: args.duration.as_secs_f64(),
            workload: args.workload,
            keys: self.keys.map(|keys| keys.per_process * u64::from(args.processes)),
            topic: target.selection.as_ref().map(|selection| selection.topic.name.clone()),
        }
    }

    /// Returns the shards under load, or none for the main log.
    fn shards(&self) -> &[LoadedShard] {
        self.target.selection.as_ref().map_or(&[], |selection| &selection.shards)
    }

    async fn floor(&self) -> Result<Floor, CliError> {
        self.progress.set_message("measuring the disk and the network");
        let floor_config = self.floor_config.clone();
        tokio::task::spawn_blocking(move || Floor::measure(&floor_config))
            .await
            .map_err(|e| CliError::system("the floor could not be measured", &e, "omit it with --floor 0s"))
    }

    /// Performs one run at one load level.
    async fn run_once(&self, pace: Pace) -> Result<(Row, Option<VerifyResult>), CliError> {
        // Look up the leader again, because it may have changed since the last run.
        let run_target = self.target.prepare_run().await?;
        let jobs = self.jobs(pace, &run_target.addrs)?;
        if self.args.workload == Workload::Get {
            self.create_keys(&jobs).await?;
        }
        // Report the agents' CPU time only if all of them run on this machine.
        let agents: Vec<_> =
            self.target.local.iter().filter(|_| self.target.is_local()).map(|agent| agent.pid).collect();
        let (all, used) = match &*jobs {
            [job] => {
                let generator = LoadGenerator::connect(job.clone(), &self.target.identity).await?;
                let window = Window::after(self.args.warm_up, self.args.duration);
                let own_pid = [std::process::id()];
                let used = async { Ok(usage::within(window, &agents, &own_pid).await) };
                // Sample CPU usage while the load runs. `try_join!` returns as soon as the load fails, without waiting
                // for the sampling to end.
                let (measured, used) = tokio::try_join!(generator.run(window), used)?;
                (vec![measured], used)
            }
            jobs => {
                let mut workers = Workers::start(jobs).await?;
                workers.go().await?;
                let window = Window::after(self.args.warm_up, self.args.duration);
                let pids = workers.pids();
                let used = async { Ok(usage::within(window, &agents, &pids).await) };
                tokio::try_join!(workers.finish(), used)?
            }
        };
        let mut merged = Measurements::default();
        all.iter().flatten().for_each(|measured| merged.add(measured));
        if merged.acked == 0 {
            let why =
                merged.failure.unwrap_or_else(|| format!("no {} was acknowledged in time", self.args.workload.name()));
            let what = format!("no record was acknowledged during the measurement ({why})");
            return Err(CliError::new(Exit::NoQuorum, what, "check `quorate status`, or measure for a longer time"));
        }
        let row = Row::of(&merged, pace, &self.load(), self.args.duration).with_usage(used);
        if self.args.workload == Workload::Get {
            let checked = merged.issued - merged.not_applied - merged.unknown;
            let verdict = VerifyResult::of_gets(checked, merged.wrong_values);
            return Ok((row, Some(verdict).filter(|verdict| self.args.verify || !verdict.is_good())));
        }
        let distinct = self.keys.map_or(u64::MAX, |keys| keys.per_process);
        let overwrites = all.iter().flatten().map(|one| one.issued.saturating_sub(distinct)).sum();
        let row = Row { overwrites, shards: self.shard_rows(&all, pace, &run_target).await?, ..row };
        if !self.args.verify {
            return Ok((row, None));
        }
        self.progress.set_message("reading all records");
        Ok((row, Some(self.verify(&jobs, all, &run_target).await?)))
    }

    /// Returns the results of each shard. `all` has the measurements by process and log.
    async fn shard_rows(
        &self,
        all: &[Vec<Measurements>],
        pace: Pace,
        before: &RunTarget,
    ) -> Result<Vec<ShardRow>, CliError> {
        if self.shards().is_empty() {
            return Ok(Vec::new());
        }
        let (after, load) = (self.target.prepare_run().await?, self.load());
        let states = before.logs.iter().zip(after.logs);
        let rows = self.shards().iter().zip(states).enumerate().map(|(log, (shard, ((_, before), (_, after))))| {
            let mut merged = Measurements::default();
            all.iter().filter_map(|process| process.get(log)).for_each(|measured| merged.add(measured));
            let row = Row::of(&merged, pace, &load, self.args.duration);
            ShardRow {
                shard: shard.number,
                leader: after.leader,
                elections: after.term.saturating_sub(before.term),
                row: Row { rate: row.rate.map(|rate| rate / self.shards().len() as f64), ..row },
            }
        });
        Ok(rows.collect())
    }

    /// Reads each log back, and compares it with the outcomes in `all`, which are by process and log.
    async fn verify(
        &self,
        jobs: &[Job],
        mut all: Vec<Vec<Measurements>>,
        before: &RunTarget,
    ) -> Result<VerifyResult, CliError> {
        let (client, mut verdict) = (self.target.client()?, VerifyResult::default());
        for (log, (from, _)) in before.logs.iter().enumerate() {
            let checkers = jobs.iter().zip(&mut all).map(|(job, process)| {
                let outcomes = process.get_mut(log).map(|one| std::mem::take(&mut one.outcomes)).unwrap_or_default();
                Checker::new(job.payload_of(log), job.batch.into(), outcomes).with_keys(job.keys.clone())
            });
            let Some(LoadedShard { number, .. }) = self.shards().get(log) else {
                verdict.add(verify::read_back(&client, *from, checkers.collect()).await?);
                continue;
            };
            let shard = client.shard(*number).await.map_err(|e| find::error(e, false))?;
            let mut result = verify::read_back(&shard, *from, checkers.collect()).await?;
            result.complaints.iter_mut().for_each(|text| *text = format!("shard {number}: {text}"));
            verdict.add(result);
        }
        client.close().await;
        Ok(verdict)
    }

    /// Creates the keys that the gets of `jobs` read.
    async fn create_keys(&self, jobs: &[Job]) -> Result<(), CliError> {
        let client = self.target.client()?;
        for job in jobs {
            if let Some(range) = &job.keys {
                range.fill(&client.kv(STORE), &job.payload(), job.size).await?;
            }
        }
        client.close().await;
        Ok(())
    }

    async fn delete_keys(&self) -> Result<(), CliError> {
        let Some(keys) = self.keys else { return Ok(()) };
        let client = self.target.client()?;
        keys.delete(&client).await?;
        client.close().await;
        Ok(())
    }

    fn jobs(&self, pace: Pace, addrs: &[String]) -> Result<Vec<Job>, CliError> {
        let (args, target) = (self.args, self.target);
        let first = random_id()?;
        let records_outcomes = args.verify && args.workload != Workload::Get;
        let of = |process: u32| Job {
            addrs: addrs.to_vec(),
            is_pinned: args.via == Via::Given && target.selection.is_some(),
            shards: self.shards().to_vec(),
            certs: target.certs.clone(),
            timeout: target.timeout,
            run: first.wrapping_add(process.into()),
            size: args.size as usize,
            batch: args.batch,
            clients: args.clients,
            producer: args.producer,
            workload: args.workload,
            keys: self.keys.map(|keys| keys.of_process(process)),
            pace,
            process: (process, args.processes),
            warm_up: args.warm_up,
            duration: args.duration,
            keep: if records_outcomes {
                OUTCOMES_MAX / args.processes as usize / self.shards().len().max(1)
            } else {
                0
            },
        };
        Ok((0..args.processes).map(of).collect())
    }
}

/// Chooses the keys of the workload, or returns `None` if it uses none.
pub(super) async fn choose_keys(args: &BenchArgs, target: &Target) -> Result<Option<KeySpace>, CliError> {
    let Some(wanted) = args.keys_max() else { return Ok(None) };
    let client = target.client()?;
    let usage = client.kv(STORE).usage().await.map_err(|e| find::error(e, false))?;
    client.close().await;
    KeySpace::within(&usage, random_id()? as u32, wanted, args.size, args.processes).map(Some)
}

fn random_id() -> Result<u64, CliError> {
    getrandom::u64().map_err(|e| CliError::system("cannot get random bytes from the system", &e, "run it again"))
}

fn describe_pace(pace: &Pace) -> String {
    match pace {
        Pace::Closed { in_flight } => format!("{} in flight", thousands((*in_flight).into())),
        Pace::Rate { per_second, .. } => format!("{} records a second", thousands(*per_second as u64)),
    }
}
