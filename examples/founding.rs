//! Checks the bootstrap protocol, by bounded exhaustive state search and by thousands of simulation runs with complete
//! agents.
//!
//! ```sh
//! cargo run --release --features sim --example founding -- --explore 3000000
//! cargo run --release --features sim --example founding -- --seeds 0..1000
//! ```

use quorate_node::bootstrap::explore::{Bounds, Visibility, explore, random_walks};
use quorate_node::sim::run_bootstrap;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

const USAGE: &str = "usage: founding --explore STATES | --seeds A..B";

/// Number of random walks to run in addition to the exhaustive searches.
const WALKS: u64 = 20_000;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let done = match args[..] {
        ["--explore", states] => states.parse().ok().map(explored),
        ["--seeds", range] => {
            range.split_once("..").and_then(|(a, b)| Some(run_seeds(a.parse().ok()?, b.parse().ok()?)))
        }
        _ => None,
    };
    match done {
        Some(true) => ExitCode::SUCCESS,
        Some(false) => ExitCode::FAILURE,
        None => {
            eprintln!("{USAGE}");
            ExitCode::from(64)
        }
    }
}

/// Bounds of one search, in order: the number of machines, the number of disk wipes, the number of attempts to abort
/// the bootstrap, and the highest round in which the bootstrap protocol may make a proposal.
type SearchConfig = (usize, u8, u8, u64);

/// Searches in which each agent checks the state of its peers before it proposes the initial members. These searches
/// check liveness too. The number of proposal rounds is unbounded.
const SEARCHES_WITH_VIEW: [SearchConfig; 12] = [
    (3, 0, 0, u64::MAX),
    (3, 0, 1, u64::MAX),
    (3, 1, 0, u64::MAX),
    (3, 1, 1, u64::MAX),
    (3, 2, 0, u64::MAX),
    (3, 2, 1, u64::MAX),
    (4, 0, 0, u64::MAX),
    (4, 0, 1, u64::MAX),
    (4, 1, 0, u64::MAX),
    (5, 0, 0, u64::MAX),
    (5, 0, 1, u64::MAX),
    (5, 1, 0, u64::MAX),
];
/// Searches in which an agent proposes the initial members without checking the state of its peers first. Any set of
/// initial members may therefore be proposed.
const SEARCHES_WITHOUT_VIEW: [SearchConfig; 8] =
    [(3, 0, 1, 3), (3, 1, 1, 2), (4, 0, 0, 3), (4, 0, 1, 2), (4, 1, 0, 2), (5, 0, 0, 1), (5, 0, 1, 1), (5, 1, 0, 1)];

/// Explores each configuration exhaustively, or up to `states_max` states, then runs much deeper random walks. Returns
/// whether no violation was found.
fn explored(states_max: usize) -> bool {
    let base = Bounds {
        machines: 3,
        expect: 3,
        crashes: 1,
        wipes: 0,
        call_offs: 0,
        rounds: u64::MAX,
        looking: Visibility::True,
        reborn_low: false,
        states_max,
        probe_every: 1,
    };
    let of = |(machines, wipes, call_offs, rounds): SearchConfig| Bounds { machines, wipes, call_offs, rounds, ..base };
    let mut searches: Vec<Bounds> = Vec::new();
    for bounds in SEARCHES_WITH_VIEW.map(of) {
        searches.push(bounds);
        // A wiped agent gets a new id, and the agents with the lowest ids become the initial members. So search twice:
        // with the new id as the highest, and as the lowest.
        searches.extend((bounds.wipes > 0).then_some(Bounds { reborn_low: true, ..bounds }));
    }
    searches.extend(SEARCHES_WITHOUT_VIEW.map(of).map(|bounds| Bounds {
        looking: Visibility::Blind,
        probe_every: 0,
        ..bounds
    }));
    let (mut states, mut whole, started) = (0, 0, Instant::now());
    for bounds in &searches {
        let search_started = Instant::now();
        // In large state spaces, run the liveness check on only every tenth state.
        let probe_every = if bounds.machines > 3 && bounds.wipes + bounds.call_offs > 0 { 10 } else { 1 };
        let explored = explore(&Bounds { probe_every: bounds.probe_every * probe_every, ..*bounds });
        (states, whole) = (states + explored.states, whole + usize::from(explored.is_whole));
        let Bounds { machines, wipes, call_offs, rounds, looking, reborn_low, .. } = bounds;
        let low = if *reborn_low { ", new ids low" } else { "" };
        let last = if *rounds == u64::MAX { String::new() } else { format!(", {rounds} rounds") };
        println!(
            "{machines} machines, any crashes, {wipes} wipes, {call_offs} cancellations{last}, {looking:?}{low}: {explored}; {:.1} s",
            search_started.elapsed().as_secs_f64()
        );
        if let Some(what) = explored.violation {
            println!("BROKEN: {what}");
            return false;
        }
    }
    if !run_random_walks(&base) {
        return false;
    }
    println!(
        "{whole} of {} configurations fully explored, {states} states in {:.1} s: never two logs, and always one in the end",
        searches.len(),
        started.elapsed().as_secs_f64()
    );
    true
}

/// Runs random walks with more faults than an exhaustive search can handle. Returns whether no violation was found.
fn run_random_walks(base: &Bounds) -> bool {
    for looking in [Visibility::True, Visibility::Blind] {
        let probe_every = u64::from(looking == Visibility::True);
        let deep_bounds =
            Bounds { machines: 5, crashes: 2, wipes: 1, call_offs: 3, looking, probe_every, reborn_low: true, ..*base };
        let walk_stats = random_walks(&deep_bounds, WALKS, 1);
        println!(
            "{WALKS} walks of 5 machines, 2 crashes, 1 wipe, 3 cancellations, {looking:?}: {} steps, depth {}, {} with a log; of the final states continued without faults, {} bootstrapped and {} need an operator",
            walk_stats.steps, walk_stats.depth, walk_stats.founded, walk_stats.formed, walk_stats.blocked
        );
        if let Some(what) = walk_stats.violation {
            println!("BROKEN: {what}");
            return false;
        }
    }
    true
}

/// Runs one simulation per seed. In each, five identical machines start with `--expect 3`; during bootstrap, one
/// machine crashes and one is wiped.
fn run_seeds(from: u64, to: u64) -> bool {
    let threads = std::thread::available_parallelism().map_or(2, usize::from);
    let (next, all, started) = (AtomicU64::new(from), Mutex::new(Vec::new()), Instant::now());
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= to {
                        return;
                    }
                    let outcome = run_bootstrap(seed);
                    if let Some(wrong) = &outcome.wrong {
                        println!("seed {seed}: {wrong}");
                    }
                    all.lock().unwrap_or_else(std::sync::PoisonError::into_inner).push(outcome);
                }
            });
        }
    });
    let all = all.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner);
    let count = |is: fn(&quorate_node::sim::BootstrapOutcome) -> bool| all.iter().filter(|f| is(f)).count();
    let mut agreed: Vec<u64> = all.iter().map(|f| f.agreed_at_us / 1000).collect();
    agreed.sort_unstable();
    let percentile = |part: usize| agreed.get((agreed.len() * part / 100).min(agreed.len().saturating_sub(1))).copied();
    let wrong = count(|f| f.wrong.is_some());
    println!(
        "{} runs: {} with one history, {wrong} failed; bootstrap vote lost with its disk in {}, interrupted by a crash in {}, cancelled in {}; agreement after {:?} ms (median), {:?} ms (p99), {:?} ms (max); {:.1} s",
        all.len(),
        count(|f| f.histories == 1),
        count(|f| f.lost_a_vote),
        count(|f| f.cut_a_vote),
        count(|f| f.called_off),
        percentile(50),
        percentile(99),
        percentile(100),
        started.elapsed().as_secs_f64()
    );
    wrong == 0
}
