//! Mutation testing: prints a table that shows, for each injected bug (mutant), which invariant caught it and after how
//! many simulation runs.
//!
//! ```sh
//! cargo run --release --features sim,mutants --example mutants
//! cargo run --release --features sim,mutants --example mutants -- --seeds 0..200 --seconds 20 AckBeforeFsync VoteTwice
//! ```
//!
//! Simulations run in a child process, because an agent that fails an assertion aborts. An abort also counts as
//! catching the bug.

use quorate_node::sim::mutation::{Harness, MutantOutcome, harness, run_mutant};
use quorate_raft::mutants::Mutant;
use std::io::{BufRead, BufReader};
use std::ops::Range;
use std::process::{Command, ExitCode, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

const USAGE: &str =
    "usage: mutants [--seeds A..B] [--seconds CPU-SECONDS] [--threads N] [--processes only|skip] [NAME...]";

/// Default range of simulation seeds to try. A mutant (a deliberately injected bug) survives if none of these seeds
/// catches it.
const SEEDS: Range<u64> = 0..1000;
/// Default CPU time budget per mutant, in seconds.
const SECONDS: f64 = 60.0;

struct Args {
    seeds: Range<u64>,
    seconds: f64,
    threads: usize,
    mutants: Vec<Mutant>,
}

/// The result for one mutant, printed as a table row.
struct Row {
    mutant: Mutant,
    caught_by: Option<String>,
    seeds: u64,
    seconds: f64,
    reached: u64,
    details: String,
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    if let ["--hunt", name, from, to, seconds] = words[..] {
        return run_child(name, from, to, seconds).map_or_else(usage, |()| ExitCode::SUCCESS);
    }
    match parse(&words) {
        Some(args) => run_and_print_table(&args),
        None => usage(),
    }
}

fn usage() -> ExitCode {
    eprintln!("{USAGE}\nNAME is one of {}", Mutant::ALL.iter().map(|m| m.name()).collect::<Vec<_>>().join(", "));
    ExitCode::from(64)
}

fn parse(words: &[&str]) -> Option<Args> {
    let threads = std::thread::available_parallelism().map_or(2, usize::from);
    let mut args = Args { seeds: SEEDS, seconds: SECONDS, threads, mutants: Vec::new() };
    let mut has_processes = None;
    let mut words = words.iter();
    while let Some(word) = words.next() {
        match *word {
            "--seeds" => {
                let (from, to) = words.next()?.split_once("..")?;
                args.seeds = from.parse().ok()?..to.parse().ok()?;
            }
            "--seconds" => args.seconds = words.next()?.parse().ok()?,
            "--threads" => args.threads = words.next()?.parse().ok()?,
            "--processes" => {
                has_processes = match *words.next()? {
                    "only" => Some(true),
                    "skip" => Some(false),
                    _ => return None,
                }
            }
            name => args.mutants.push(Mutant::named(name)?),
        }
    }
    if args.mutants.is_empty() {
        args.mutants = Mutant::ALL.to_vec();
    }
    args.mutants.retain(|mutant| has_processes.is_none_or(|wanted| needs_processes(*mutant) == wanted));
    Some(args)
}

/// Returns whether the mutant's test starts real processes, and so fails if it gets too little processor time.
fn needs_processes(mutant: Mutant) -> bool {
    matches!(harness(mutant), Harness::Processes(_) | Harness::Ledger(_))
}

// ---- child process: runs the simulations and may abort ----

/// Runs simulations with the named mutant (a deliberately injected bug). Stops when a simulation catches the bug, or
/// when the seeds or the CPU time run out.
///
/// Prints `world SEED CPU-SECONDS REACHED` before each run. `REACHED` counts how often the runs so far have reached the
/// injected bug. Prints `caught SEED CPU-SECONDS INVARIANT: DETAILS` when the bug is caught.
fn run_child(name: &str, from: &str, to: &str, seconds: &str) -> Option<()> {
    let mutant = Mutant::named(name)?;
    let (from, to): (u64, u64) = (from.parse().ok()?, to.parse().ok()?);
    let (seconds, started): (f64, Instant) = (seconds.parse().ok()?, Instant::now());
    let mut reached = 0;
    for seed in from..to {
        let used = cpu_seconds(started);
        println!("world {seed} {used:.2} {reached}");
        if used > seconds {
            return Some(());
        }
        match run_mutant(Some(mutant), seed) {
            MutantOutcome::Missed { reached: more } => reached += more,
            MutantOutcome::Caught { by, what } => {
                println!("caught {seed} {:.2} {by}: {what}", cpu_seconds(started));
                return Some(());
            }
        }
    }
    println!("world {to} {:.2} {reached}", cpu_seconds(started));
    Some(())
}

/// Returns the CPU time of this single-threaded process, or the elapsed wall-clock time if the OS does not report it.
fn cpu_seconds(started: Instant) -> f64 {
    let schedstat = std::fs::read_to_string("/proc/self/schedstat").ok();
    let nanos = schedstat.and_then(|text| text.split(' ').next()?.parse::<u64>().ok());
    nanos.map_or_else(|| started.elapsed().as_secs_f64(), |nanos| nanos as f64 / 1e9)
}

// ---- parent process: collects the results ----

fn run_and_print_table(args: &Args) -> ExitCode {
    let (next, rows) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..args.threads.max(1) {
            scope.spawn(|| {
                while let Some(&mutant) = args.mutants.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let row = match harness(mutant) {
                        Harness::Worlds
                        | Harness::Churn
                        | Harness::Topics
                        | Harness::Moves
                        | Harness::Access
                        | Harness::Large
                        | Harness::Links
                        | Harness::Fences
                        | Harness::Fleet
                        | Harness::Rest
                        | Harness::Compaction
                        | Harness::Outages
                        | Harness::Slow => check_in_simulation(mutant, args),
                        Harness::Stories(filter) => check_in_tests(mutant, &["--lib", "--test", "main"], filter),
                        Harness::Processes(filter) | Harness::Ledger(filter) => {
                            check_in_tests(mutant, &["--test", "system"], filter)
                        }
                        Harness::Tales(filter) => check_in_tests(mutant, &["--lib"], filter),
                        Harness::Beside(filter) => check_in_comparison_test(mutant, filter),
                        Harness::Explored => check_in_state_search(mutant),
                    };
                    let outcome = row.caught_by.as_deref().unwrap_or("SURVIVES");
                    eprintln!(
                        "{}: {outcome} after {} worlds, {:.1} s; {}",
                        mutant.name(),
                        row.seeds,
                        row.seconds,
                        row.details
                    );
                    rows.lock().unwrap_or_else(std::sync::PoisonError::into_inner).push(row);
                }
            });
        }
    });
    let mut rows = rows.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner);
    rows.sort_by_key(|row| row.mutant);
    println!("| mutant | caught by | runs | CPU-seconds |\n|---|---|---:|---:|");
    for row in &rows {
        let by = row.caught_by.clone().unwrap_or_else(|| format!("**survives** (reached {} times)", row.reached));
        println!("| {} | {by} | {} | {:.1} |", row.mutant.name(), row.seeds, row.seconds);
    }
    let survivors: Vec<&str> = rows.iter().filter(|r| r.caught_by.is_none()).map(|r| r.mutant.name()).collect();
    let seconds: f64 = rows.iter().map(|row| row.seconds).sum();
    println!("\n{} of {} caught, {seconds:.0} CPU-seconds", rows.len() - survivors.len(), rows.len());
    if survivors.is_empty() {
        return ExitCode::SUCCESS;
    }
    println!("not caught: {}", survivors.join(", "));
    ExitCode::FAILURE
}

fn check_in_simulation(mutant: Mutant, args: &Args) -> Row {
    let mut row = Row { mutant, caught_by: None, seeds: 0, seconds: 0.0, reached: 0, details: String::new() };
    let Ok(program) = std::env::current_exe() else { return row };
    let Range { start, end } = args.seeds;
    let numbers = [start.to_string(), end.to_string(), args.seconds.to_string()];
    let child = Command::new(program)
        .args(["--hunt", mutant.name()])
        .args(numbers)
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn();
    let Ok(mut child) = child else { return row };
    let Some(stdout) = child.stdout.take() else { return row };
    for line in BufReader::new(stdout).lines().map_while(Result::ok) {
        let mut words = line.splitn(4, ' ');
        let (Some(verb), Some(seed), Some(used)) = (words.next(), words.next(), words.next()) else { continue };
        row.seeds = seed.parse::<u64>().map_or(row.seeds, |seed| seed - start);
        row.seconds = used.parse().unwrap_or(row.seconds);
        let rest = words.next().unwrap_or_default();
        if verb == "caught" {
            let (by, what) = rest.split_once(": ").unwrap_or((rest, ""));
            (row.caught_by, row.details) = (Some(by.to_owned()), what.to_owned());
            row.seeds += 1;
        } else {
            row.reached = rest.parse().unwrap_or(row.reached);
        }
    }
    let ended = child.wait();
    if row.caught_by.is_none() && !ended.is_ok_and(|status| status.success()) {
        row.caught_by = Some("own-assertion".into());
        row.seeds += 1;
    }
    row
}

/// Runs a test that turns on the mutant (a deliberately injected bug) by itself and asserts that the bug has an effect.
/// Such a test passes when it sees the bug, so the mutant counts as caught if the test runs and passes.
fn check_in_comparison_test(mutant: Mutant, filter: &str) -> Row {
    let started = Instant::now();
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let tested = Command::new(cargo).args(["test", "-q", "--workspace", "--lib", filter]).output();
    let has_run = |output: &std::process::Output| String::from_utf8_lossy(&output.stdout).contains(" 1 passed");
    let caught = tested.is_ok_and(|output| output.status.success() && has_run(&output));
    Row {
        mutant,
        caught_by: caught.then(|| format!("test `{filter}`")),
        seeds: 1,
        seconds: started.elapsed().as_secs_f64(),
        reached: 0,
        details: String::new(),
    }
}

/// Explores the state space of the bootstrap protocol with the mutant enabled.
fn check_in_state_search(mutant: Mutant) -> Row {
    let started = Instant::now();
    quorate_raft::mutants::choose(Some(mutant));
    let found = quorate_node::bootstrap::explore::find_violation();
    let reached = quorate_raft::mutants::reached();
    quorate_raft::mutants::choose(None);
    let (states, what) = found.unwrap_or_default();
    Row {
        mutant,
        caught_by: (!what.is_empty()).then(|| "one-founding".into()),
        seeds: states as u64,
        seconds: started.elapsed().as_secs_f64(),
        reached,
        details: what,
    }
}

/// Runs the tests in `targets` that match `filter`, with the mutant (a deliberately injected bug) enabled. The mutant
/// is caught if a test fails. Reuses the build of `cargo test --workspace`.
fn check_in_tests(mutant: Mutant, targets: &[&str], filter: &str) -> Row {
    let started = Instant::now();
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let tests = |chosen: &str| {
        let mut tests = Command::new(&cargo);
        tests.args(["test", "-q", "--workspace"]).args(targets).arg(filter);
        tests.env("QUORATE_MUTANT", chosen).env("QUORATE_SWEEP", "1").stdout(Stdio::null()).stderr(Stdio::null());
        tests.status().is_ok_and(|status| status.success())
    };
    // Run without the mutant first: a test that fails anyway, or does not compile, proves nothing.
    let caught = tests("") && !tests(mutant.name());
    Row {
        mutant,
        caught_by: caught.then(|| format!("story `{filter}`")),
        seeds: 1,
        seconds: started.elapsed().as_secs_f64(),
        reached: 0,
        details: String::new(),
    }
}
