//! A benchmark that compares Quorate with etcd and NATS JetStream. `README.md` describes the method.

mod arguments;
mod cluster;
mod hard;
mod load;
mod parts;
mod process;
mod readers;
mod report;
mod results;
mod systems;
mod usage;
mod workload;

use anyhow::{Context, Result, anyhow};
use arguments::{Arguments, Part};
use clap::Parser;
use results::{Program, Results};
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;
use tokio::signal::unix::{SignalKind, signal};

fn main() -> ExitCode {
    match process::exec_if_child().and_then(|()| run(&Arguments::parse())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: &Arguments) -> Result<()> {
    if let Some(path) = &args.from_json {
        let read = || anyhow::Ok(serde_json::from_slice(&std::fs::read(path)?)?);
        let results = read().with_context(|| format!("cannot read {}; give a file from --json", path.display()))?;
        return write_reports(args, &results);
    }
    // One thread leaves the other cores to the servers, and `process` needs children to be started by the main thread.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut results = Results {
        machine: report::machine::describe(&args.dir)?,
        seconds_per_run: args.duration.as_secs_f64(),
        ..Results::default()
    };
    let outcome = runtime.block_on(async {
        // Dropping `measure` ends the processes that it started, and removes their data.
        tokio::select! {
            biased;
            error = interruption() => error,
            outcome = measure(args, &mut results) => outcome,
        }
    });
    // The results up to a failure are reported too.
    let written = if results.is_empty() { Ok(()) } else { write_reports(args, &results) };
    outcome.and(written)
}

async fn interruption() -> Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    Err(anyhow!("interrupted; the results are incomplete"))
}

async fn measure(args: &Arguments, results: &mut Results) -> Result<()> {
    let systems = systems::System::chosen(args).await?;
    let programs =
        systems.iter().map(|system| Program { label: system.label.clone(), version: system.version.clone() });
    results.programs = programs.collect();
    let begun = Instant::now();
    for part in &args.parts {
        match part {
            Part::Appends => parts::appends::measure(args, &systems, results).await?,
            Part::Failover => parts::failover::measure(args, &systems, results).await?,
            Part::Start => parts::start::measure(args, &systems, results).await?,
            Part::Readers => parts::readers::measure(args, &systems, &mut results.readers).await?,
            Part::LongLinks | Part::BusyShards | Part::Overload | Part::OldRecords => {
                parts::hard_loads::measure(args, *part, &systems, results).await?;
            }
        }
    }
    eprintln!("done after {} s", begun.elapsed().as_secs());
    Ok(())
}

fn write_reports(args: &Arguments, results: &Results) -> Result<()> {
    let write = |path: &Path, text: String| {
        std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
    };
    let printed = std::io::stdout().write_all(report::tables::render(results).as_bytes());
    if let Some(path) = &args.json {
        write(path, serde_json::to_string_pretty(results)?)?;
    }
    if let Some(path) = &args.chart {
        write(path, report::chart::render(results)?)?;
    }
    printed.context("cannot print the tables")
}
