//! Runs simulated clusters: production agents on a virtual clock, network and disk.
//!
//! ```sh
//! cargo run --release --features sim --example simulate -- --seed 7 --trace
//! cargo run --release --features sim --example simulate -- --seed 7 --shrink --write-plan short.json
//! cargo run --release --features sim --example simulate -- --plan short.json
//! cargo run --release --features sim --example simulate -- --seeds 0..1000000 --minutes 30 --require 100
//! cargo run --release --features sim --example simulate -- --faults membership --minutes 10
//! cargo run --release --features sim --example simulate -- --faults topics --minutes 10
//! cargo run --release --features sim --example simulate -- --faults moves --seeds 0..20000 --require 100
//! ```

use quorate_node::sim::{Campaign, Faults, Invariant, Plan, Report, Totals, campaign, run, shrink};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

const USAGE: &str = "\
usage: simulate --seed N | --plan FILE  [--faults all|membership|topics|moves|access|slow|large|links|fences|fleet|rest|compaction|outages|booting] [--trace] [--shrink] [--write-plan FILE] [--check-determinism]
       simulate --seeds A..B [--faults all|membership|topics|moves|access|slow|large|links|fences|fleet|rest|compaction|outages|booting] [--minutes M] [--jobs J] [--require N [--until-required]] [--check-determinism]

  --seed N              run one simulation, generated from this seed
  --plan FILE           run one simulation from a saved plan
  --seeds A..B          run one simulation for each seed
  --faults F            faults to inject: all, membership (no disk or clock faults), topics (runs with shards),
                        moves (short runs in which replicas of shards move), access (runs with an own authority),
                        slow (disks or links that are slow from start to end),
                        links (links between followers that are cut for good),
                        fences (producer epochs, conditional commits and frequent trims),
                        fleet (long runs with events, services, restarts, pauses and reused addresses),
                        rest (shards that rest between single faults),
                        compaction (faults at each step of a round),
                        outages (repeated short outages, and restored logs),
                        booting (fleets that boot with late networks, wrong clocks and wrong token files),
                        or large (agents that are connected only to their neighbours)
  --minutes M           start no more runs after M minutes of wall-clock time
  --jobs J              run J simulations in parallel (default: the number of cores)
  --require N           fail if any fault took effect fewer than N times
  --until-required      after the last seed, continue with the next ones until --require is met or a run fails
  --trace               print the full trace
  --shrink              search for a shorter plan that violates the same invariant
  --write-plan FILE     save the plan (with --shrink, the shorter one)
  --check-determinism   run twice and compare (with --seeds, one run in a hundred)
";

/// The least number of seeds by which `--until-required` extends a campaign at a time.
const EXTRA_SEEDS: u64 = 10;

#[derive(Default)]
struct Options {
    seed: Option<u64>,
    plan: Option<String>,
    seeds: Option<(u64, u64)>,
    faults: Faults,
    minutes: Option<f64>,
    jobs: Option<usize>,
    require: Option<u64>,
    until_required: bool,
    trace: bool,
    shrink: bool,
    write_plan: Option<String>,
    check_determinism: bool,
    check_only: bool,
}

fn main() -> ExitCode {
    match options().and_then(|options| dispatch(&options)) {
        Ok(code) => code,
        Err(why) => {
            eprintln!("simulate: {why}");
            ExitCode::from(64)
        }
    }
}

fn options() -> Result<Options, String> {
    let mut options = Options::default();
    let mut words = std::env::args().skip(1);
    while let Some(word) = words.next() {
        let mut value = || words.next().ok_or_else(|| format!("{word} needs a value\n\n{USAGE}"));
        match word.as_str() {
            "--seed" => options.seed = Some(parse_number(&value()?)?),
            "--plan" => options.plan = Some(value()?),
            "--seeds" => {
                let text = value()?;
                let (from, to) =
                    text.split_once("..").ok_or_else(|| format!("{text} is not a range; write 0..1000"))?;
                options.seeds = Some((parse_number(from)?, parse_number(to)?));
            }
            "--faults" => options.faults = value()?.parse()?,
            "--minutes" => options.minutes = Some(parse_number(&value()?)?),
            "--jobs" | "--threads" => options.jobs = Some(parse_number(&value()?)?),
            "--require" => options.require = Some(parse_number(&value()?)?),
            "--until-required" => options.until_required = true,
            "--trace" => options.trace = true,
            "--shrink" => options.shrink = true,
            "--write-plan" => options.write_plan = Some(value()?),
            "--check-determinism" => options.check_determinism = true,
            // This internal flag only runs the plan and prints the violated invariant. `--shrink` uses the flag to
            // check each candidate plan in a child process. A child process is needed because a failed assertion aborts
            // the process.
            "--judge" => options.check_only = true,
            _ => return Err(format!("{word} is not known\n\n{USAGE}")),
        }
    }
    Ok(options)
}

fn parse_number<T: std::str::FromStr>(text: &str) -> Result<T, String> {
    text.parse().map_err(|_| format!("{text} is not a valid number here"))
}

fn dispatch(options: &Options) -> Result<ExitCode, String> {
    match (options.seed, &options.plan, options.seeds) {
        (Some(seed), None, None) => run_one(Plan::draw_with(seed, options.faults), options),
        (None, Some(file), None) => {
            let text = std::fs::read_to_string(file).map_err(|e| format!("{file}: {e}"))?;
            run_one(Plan::from_json(&text).map_err(|why| format!("{file}: {why}"))?, options)
        }
        (None, None, Some((from, to))) => Ok(run_many(from, to, options)),
        // A time budget alone is enough: run seeds from 0 until it expires.
        (None, None, None) if options.minutes.is_some() => Ok(run_many(0, u64::MAX, options)),
        _ => Err(format!("expected one of --seed, --plan and --seeds\n\n{USAGE}")),
    }
}

/// Runs one simulation and prints its plan, its trace if requested, and its outcome.
fn run_one(mut plan: Plan, options: &Options) -> Result<ExitCode, String> {
    if options.check_only {
        let violation = run(plan, false).violation;
        println!("{}", violation.map_or("", |v| v.invariant.id()));
        return Ok(ExitCode::SUCCESS);
    }
    if options.shrink {
        let shrunk = shrink(plan, check_in_subprocess);
        let violated = shrunk.invariant.map_or("no promise", Invariant::id);
        println!("shrunk in {} runs; it violates {violated}", shrunk.runs);
        plan = shrunk.plan;
    }
    if let Some(file) = &options.write_plan {
        std::fs::write(file, plan.to_json()).map_err(|e| format!("{file}: {e}"))?;
    }
    println!("{plan}");
    let seed = plan.seed;
    let report = run(plan, options.trace);
    show(&report, options.trace);
    if options.check_determinism {
        let again = run(report.plan.clone(), false);
        let same = again.trace_hash == report.trace_hash && again.counters == report.counters;
        println!("run again: {}", if same { "the same" } else { "ANOTHER TRACE" });
        if !same {
            return Ok(ExitCode::FAILURE);
        }
    }
    match report.violation {
        None => {
            println!("seed {seed}: all invariants held");
            Ok(ExitCode::SUCCESS)
        }
        Some(violation) => {
            println!("seed {seed}: {violation}");
            Ok(ExitCode::FAILURE)
        }
    }
}

fn show(report: &Report, trace: bool) {
    if trace || report.violation.is_some() {
        report.trace.iter().for_each(|line| println!("{line}"));
    }
    println!("{}", report.counters);
    println!("trace {:016x}, {} lines, {} events", report.trace_hash, report.trace_lines, report.events);
}

/// Runs `plan` in a child process and returns the invariant that it violates, if any.
fn check_in_subprocess(plan: &Plan) -> Option<Invariant> {
    let file = std::env::temp_dir().join(format!("quorate-shrink-{}.json", std::process::id()));
    std::fs::write(&file, plan.to_json()).ok()?;
    let mut command = Command::new(std::env::current_exe().ok()?);
    let output = command.arg("--plan").arg(&file).arg("--judge").stderr(Stdio::null()).output().ok();
    let _ = std::fs::remove_file(&file);
    let output = output?;
    if !output.status.success() {
        return Some(Invariant::OwnAssertion);
    }
    Invariant::of(String::from_utf8_lossy(&output.stdout).trim())
}

/// Runs one simulation per seed, printing each violation and then the totals.
fn run_many(from: u64, to: u64, options: &Options) -> ExitCode {
    let jobs = options.jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, Into::into));
    let within = options.minutes.map(|minutes| Duration::from_secs_f64((minutes * 60.0).clamp(0.0, 1e9)));
    let check_determinism_every = if options.check_determinism { 100 } else { 0 };
    let cpu_before = cpu_seconds();
    let run_seeds = |seeds, within| {
        let all = Campaign { seeds, faults: options.faults, jobs, within, check_determinism_every };
        campaign(&all, |seed, violation| {
            let faults = format!("{:?}", options.faults).to_lowercase();
            println!(
                "seed {seed}: {violation}\n  simulate --seed {seed} --faults {faults} --shrink --write-plan seed-{seed}.json"
            );
        })
    };
    let required = options.require.unwrap_or(1);
    let rare = |totals: &Totals| totals.counters.rarer_than_for(options.faults, required);
    let mut totals = run_seeds(from..to, within);
    let planned = totals.worlds;
    while options.until_required && totals.failed == 0 && !rare(&totals).is_empty() {
        let counts = Vec::from_iter(rare(&totals).iter().map(|kind| format!("{kind} {}", totals.counters.get(kind))));
        println!("after {} runs, too rare: {}", totals.worlds, counts.join(", "));
        let next = from + totals.worlds;
        totals.merge(run_seeds(next..next + EXTRA_SEEDS.max(totals.worlds / 10), None));
    }
    if totals.worlds > planned {
        println!("overrun: --require {required} needed {} runs instead of {planned}", totals.worlds);
    }
    summary(&totals, jobs, cpu_seconds().zip(cpu_before).map(|(now, before)| now - before));
    println!("{}", totals.counters.table_for(options.faults, required));
    let rare = rare(&totals);
    if options.require.is_some() && !rare.is_empty() {
        println!("took effect fewer than {required} times: {}", rare.join(", "));
        return ExitCode::FAILURE;
    }
    if totals.failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn summary(totals: &Totals, jobs: usize, cpu: Option<f64>) {
    let wall = totals.took.as_secs_f64().max(1e-9);
    let cpu = cpu.filter(|cpu| *cpu > 0.0).unwrap_or(wall * jobs as f64);
    let seconds = totals.simulated_us as f64 / 1e6;
    let of = |kind| totals.counters.get(kind);
    println!("worlds                {:>12}   {} run twice", totals.worlds, totals.run_twice);
    println!("broke a promise       {:>12}", totals.failed);
    println!("time                  {:>12.1} minutes, {:.1} CPU minutes, {jobs} at once", wall / 60.0, cpu / 60.0);
    println!(
        "simulated time        {:>12.1} h = {:.2} days = {:.5} years",
        seconds / 3600.0,
        seconds / 86_400.0,
        seconds / 31_557_600.0
    );
    println!(
        "  a CPU second        {:>12.0} s; a year takes {:.1} CPU hours",
        seconds / cpu,
        31_557_600.0 / (seconds / cpu).max(1e-9) / 3600.0
    );
    println!("events                {:>12}   {:.0} per second per core", totals.events, totals.events as f64 / cpu);
    println!("crash recoveries      {:>12}", of("restarts on a used disk"));
    println!("configuration changes {:>12}", of("configurations"));
    println!("  voters replaced     {:>12}   feature levels raised {}", of("voters replaced"), of("levels raised"));
    println!("storage faults        {:>12}", totals.counters.storage_faults());
    println!(
        "appends acked         {:>12}   unknown {}, refused {}",
        of("appends acked"),
        of("appends unknown"),
        of("appends refused")
    );
}

/// Returns the CPU time of this process in seconds, or `None` if Linux's `/proc` is unavailable.
fn cpu_seconds() -> Option<f64> {
    const TICKS_PER_SECOND: f64 = 100.0;
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let ticks = |at: usize| fields.get(at)?.parse::<f64>().ok();
    Some((ticks(11)? + ticks(12)?) / TICKS_PER_SECOND)
}
