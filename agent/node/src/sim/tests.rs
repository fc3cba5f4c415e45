//! Runs generated seeds and saved regression plans, and checks that a plan fully determines its run.

use super::{Campaign, Counters, Faults, Plan, campaign, run};
use std::ops::Range;
use std::path::Path;

/// The seeds of a normal test run. `QUORATE_SEEDS=A..B` selects others.
const SEEDS: Range<u64> = 0..8;
/// The seeds of the run that must inject most kinds of faults.
const MANY_SEEDS: Range<u64> = 0..60;
/// The seeds of the runs with topics.
const TOPIC_SEEDS: Range<u64> = 0..3;
/// The seeds of the runs with many moves.
const MOVE_SEEDS: Range<u64> = 0..4;
/// The seeds of the runs with an own authority.
const ACCESS_SEEDS: Range<u64> = 0..2;
/// The seeds of the runs whose disks or links stay slow.
const SLOW_SEEDS: Range<u64> = 0..4;
/// The seeds of the runs in which the agents behave like a large cluster: one for each kind of plan.
const LARGE_SEEDS: Range<u64> = 0..4;
/// With the seed 2018, an agent without a log has an idle connection to a voter that is down.
const LINK_SEEDS: Range<u64> = 2005..2025;
/// The seeds of the runs with producer epochs and conditional commits.
const FENCE_SEEDS: Range<u64> = 0..3;
/// The seeds of the long runs with events and services: a mesh and a large cluster.
const FLEET_SEEDS: Range<u64> = 0..2;
/// The seeds of the runs in which shards rest.
const REST_SEEDS: Range<u64> = 0..20;
/// The seeds of the runs with a compacted shard.
const COMPACTION_SEEDS: Range<u64> = 0..30;
/// The seeds of the runs with repeated outages.
const OUTAGE_SEEDS: Range<u64> = 0..20;
/// The number of trace lines printed for a failed run.
const TAIL_LINES: usize = 80;

fn selected_seeds(default: Range<u64>) -> Range<u64> {
    let Ok(text) = std::env::var("QUORATE_SEEDS") else { return default };
    let (from, to) = text.split_once("..").expect("QUORATE_SEEDS=A..B");
    from.parse().expect("a number")..to.parse().expect("a number")
}

/// Each regression plan reproduced an invariant violation in the past. It is the shortest simulation plan that was
/// found for that violation.
#[test]
#[ignore = "`.ci/full-tests` runs it"]
fn regression_plans_violate_no_invariant() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/sim/regressions");
    let mut files: Vec<_> = std::fs::read_dir(&directory).expect("it is there").map(|f| f.unwrap().path()).collect();
    files.retain(|f| f.extension().is_some_and(|e| e == "json"));
    files.sort();
    assert!(!files.is_empty(), "no plans in {}", directory.display());
    for file in files {
        let text = std::fs::read_to_string(&file).unwrap();
        let plan = Plan::from_json(&text).unwrap_or_else(|why| panic!("{}: {why}", file.display()));
        let report = run(plan, false);
        assert_eq!(report.violation, None, "{}", file.display());
    }
}

#[test]
fn random_fault_simulations_violate_no_invariant() {
    let faults = std::env::var("QUORATE_FAULTS").map_or(Faults::All, |name| name.parse().unwrap());
    simulate_random_faults(faults, selected_seeds(SEEDS));
}

#[test]
#[ignore = "`.ci/full-tests` runs it"]
fn many_simulations_inject_most_kinds_of_faults() {
    // Rare faults need more runs. The release check requires each kind a hundred times.
    let missing = simulate_random_faults(Faults::All, MANY_SEEDS).rarer_than(1);
    assert!(5 * missing.len() <= super::FAULTS.concat().len(), "never happened: {missing:?}");
}

/// Runs a simulation for each seed, and returns what happened in them. Panics if one violates an invariant.
fn simulate_random_faults(faults: Faults, seeds: Range<u64>) -> Counters {
    let jobs = std::thread::available_parallelism().map_or(2, |n| n.get().clamp(2, 4));
    let full_trace = seeds.end - seeds.start == 1;
    let all = Campaign { seeds, faults, jobs, within: None, check_determinism_every: 0 };
    let totals = campaign(&all, |seed, violation| println!("seed {seed}: {violation}"));
    println!("{}", totals.counters);
    if let Some((seed, violation)) = totals.failures.iter().min_by_key(|(seed, _)| *seed) {
        if violation.invariant != super::Invariant::OwnAssertion {
            let report = run(Plan::draw_with(*seed, faults), full_trace);
            let from = if full_trace { 0 } else { report.trace.len().saturating_sub(TAIL_LINES) };
            println!("{}\n{}", report.plan, report.trace[from..].join("\n"));
        }
        panic!("{} of {} worlds broke a promise; seed {seed}: {violation}", totals.failed, totals.worlds);
    }
    totals.counters
}

/// Runs simulations in which members fail, join and leave, with no disk or clock faults.
#[test]
#[ignore = "`.ci/full-tests` runs it"]
fn membership_churn_simulations_violate_no_invariant() {
    let jobs = std::thread::available_parallelism().map_or(2, |n| n.get().clamp(2, 4));
    let all = Campaign { seeds: 0..24, faults: Faults::Membership, jobs, within: None, check_determinism_every: 0 };
    let totals = campaign(&all, |seed, violation| println!("seed {seed}: {violation}"));
    println!("{}", totals.counters);
    assert_eq!(totals.failures, [], "run `simulate --faults membership --seed N`");
    let counted = |kind| totals.counters.get(kind);
    for kind in ["retire", "voters replaced", "levels raised", "upgrade", "flap", "leaves", "forgotten"] {
        assert!(counted(kind) > 0, "never happened: {kind}");
    }
}

#[test]
fn simulations_with_topics_violate_no_invariant() {
    let seeds = selected_seeds(TOPIC_SEEDS);
    let all = Campaign { seeds, faults: Faults::Topics, jobs: 2, within: None, check_determinism_every: 0 };
    let totals = campaign(&all, |seed, violation| println!("seed {seed}: {violation}"));
    println!("{}", totals.counters);
    assert_eq!(totals.failures, [], "run `simulate --faults topics --seed N`");
    for kind in ["topics created", "shard appends acked", "crashes between folder steps"] {
        assert!(totals.counters.get(kind) > 0, "never happened: {kind}");
    }
}

#[test]
fn simulations_with_moves_violate_no_invariant() {
    let seeds = selected_seeds(MOVE_SEEDS);
    let all = Campaign { seeds, faults: Faults::Moves, jobs: 2, within: None, check_determinism_every: 0 };
    let totals = campaign(&all, |seed, violation| println!("seed {seed}: {violation}"));
    println!("{}", totals.counters);
    assert_eq!(totals.failures, [], "run `simulate --faults moves --seed N`");
    for kind in ["moves finished", "replicas released", "faults during a move", "placements settled"] {
        assert!(totals.counters.get(kind) > 0, "never happened: {kind}");
    }
}

#[test]
fn simulations_with_an_own_authority_violate_no_invariant() {
    let seeds = selected_seeds(ACCESS_SEEDS);
    let all =
        Campaign { seeds: seeds.clone(), faults: Faults::Access, jobs: 2, within: None, check_determinism_every: 0 };
    let totals = campaign(&all, |seed, violation| println!("seed {seed}: {violation}"));
    println!("{}", totals.counters);
    if totals.failed > 0 && seeds.end - seeds.start == 1 {
        let report = run(Plan::draw_with(seeds.start, Faults::Access), true);
        println!("{}\n{}", report.plan, report.trace.join("\n"));
    }
    assert_eq!(totals.failures, [], "run `simulate --faults access --seed N`");
    for kind in ["agents joined", "agents renewed", "clients logged in", "rotations", "enrolments refused"] {
        assert!(totals.counters.get(kind) > 0, "never happened: {kind}");
    }
}

#[test]
#[ignore = "`.ci/full-tests` runs it"]
fn simulations_with_slow_disks_or_links_violate_no_invariant() {
    let seeds = selected_seeds(SLOW_SEEDS);
    let all = Campaign { seeds, faults: Faults::Slow, jobs: 2, within: None, check_determinism_every: 0 };
    let totals = campaign(&all, |seed, violation| println!("seed {seed}: {violation}"));
    println!("{}", totals.counters);
    assert_eq!(totals.failures, [], "run `simulate --faults slow --seed N`");
    for kind in ["slow topics", "slow failovers"] {
        assert!(totals.counters.get(kind) > 0, "never happened: {kind}");
    }
}

#[test]
#[ignore = "`.ci/full-tests` runs it"]
fn simulations_with_broken_links_violate_no_invariant() {
    let seeds = selected_seeds(LINK_SEEDS);
    let all = Campaign { seeds, faults: Faults::Links, jobs: 2, within: None, check_determinism_every: 0 };
    let totals = campaign(&all, |seed, violation| println!("seed {seed}: {violation}"));
    println!("{}", totals.counters);
    assert_eq!(totals.failures, [], "run `simulate --faults links --seed N`");
    for kind in
        ["tolerated failures", "shards with cut links", "refusals beside cut links", "cut links of shard leaders"]
    {
        assert!(totals.counters.get(kind) > 0, "never happened: {kind}");
    }
}

#[test]
#[ignore = "`.ci/full-tests` runs it"]
fn simulations_of_large_clusters_violate_no_invariant() {
    let seeds = selected_seeds(LARGE_SEEDS);
    let all = Campaign { seeds, faults: Faults::Large, jobs: 2, within: None, check_determinism_every: 0 };
    let totals = campaign(&all, |seed, violation| println!("seed {seed}: {violation}"));
    println!("{}", totals.counters);
    assert_eq!(totals.failures, [], "run `simulate --faults large --seed N`");
    for kind in ["suspicions", "events told", "shard appends acked", "agents joined"] {
        assert!(totals.counters.get(kind) > 0, "never happened: {kind}");
    }
}

#[test]
fn simulations_with_fences_violate_no_invariant() {
    let seeds = selected_seeds(FENCE_SEEDS);
    let all = Campaign { seeds, faults: Faults::Fences, jobs: 2, within: None, check_determinism_every: 0 };
    let totals = campaign(&all, |seed, violation| println!("seed {seed}: {violation}"));
    println!("{}", totals.counters);
    if totals.failed > 0 && totals.worlds == 1 {
        let report = run(Plan::draw_with(all.seeds.start, Faults::Fences), true);
        println!("{}\n{}", report.plan, report.trace.join("\n"));
    }
    assert_eq!(totals.failures, [], "run `simulate --faults fences --seed N`");
    assert_eq!(totals.counters.rarer_than_for(Faults::Fences, 1), [""; 0], "never happened");
}

#[test]
#[ignore = "`.ci/full-tests` runs it"]
fn simulations_of_fleets_violate_no_invariant() {
    let seeds = selected_seeds(FLEET_SEEDS);
    let all = Campaign { seeds, faults: Faults::Fleet, jobs: 2, within: None, check_determinism_every: 0 };
    let totals = campaign(&all, |seed, violation| println!("seed {seed}: {violation}"));
    println!("{}", totals.counters);
    if totals.failed > 0 && totals.worlds == 1 {
        let report = run(Plan::draw_with(all.seeds.start, Faults::Fleet), true);
        println!("{}\n{}", report.plan, report.trace.join("\n"));
    }
    assert_eq!(totals.failures, [], "run `simulate --faults fleet --seed N`");
    for kind in ["take-address", "members dropped", "quiet periods checked"] {
        assert!(totals.counters.get(kind) > 0, "never happened: {kind}");
    }
}

#[test]
#[ignore = "`.ci/full-tests` runs it"]
fn simulations_with_resting_shards_violate_no_invariant() {
    assert_campaign_passes(Faults::Rest, REST_SEEDS);
}

#[test]
#[ignore = "`.ci/full-tests` runs it"]
fn simulations_with_compaction_violate_no_invariant() {
    assert_campaign_passes(Faults::Compaction, COMPACTION_SEEDS);
}

#[test]
#[ignore = "`.ci/full-tests` runs it"]
fn simulations_with_repeated_outages_violate_no_invariant() {
    assert_campaign_passes(Faults::Outages, OUTAGE_SEEDS);
}

/// Runs the `seeds`, and prints the trace if a single one was selected and fails.
fn assert_campaign_passes(faults: Faults, seeds: Range<u64>) {
    let seeds = selected_seeds(seeds);
    let all = Campaign { seeds, faults, jobs: 2, within: None, check_determinism_every: 0 };
    let totals = campaign(&all, |seed, violation| println!("seed {seed}: {violation}"));
    println!("{}", totals.counters);
    if totals.failed > 0 && totals.worlds == 1 {
        let report = run(Plan::draw_with(all.seeds.start, faults), true);
        println!("{}\n{}", report.plan, report.trace.join("\n"));
    }
    assert_eq!(totals.failures, [], "run `simulate --faults {} --seed N`", format!("{faults:?}").to_lowercase());
    assert_eq!(totals.counters.rarer_than_for(faults, 1), [""; 0], "never happened");
}

#[test]
fn same_seed_produces_identical_trace() {
    for seed in [3, 11] {
        let (first, second) = (run(Plan::draw(seed), true), run(Plan::draw(seed), true));
        assert!(first.trace_lines > 1000, "a run of {} lines shows little", first.trace_lines);
        assert_eq!(first.trace, second.trace);
        assert_eq!(first.trace_hash, second.trace_hash);
        assert_eq!(first.counters, second.counters);
        assert_eq!((first.events, first.lasted_us), (second.events, second.lasted_us));
    }
    assert_ne!(run(Plan::draw(3), false).trace_hash, run(Plan::draw(4), false).trace_hash);
}

/// Replaying a saved plan does not depend on the plan generator.
#[test]
fn saved_plan_produces_same_trace_as_plan_generated_from_seed() {
    for seed in [5, 8] {
        let drawn = run(Plan::draw(seed), false);
        let saved = Plan::from_json(&drawn.plan.to_json()).expect("it reads");
        let replayed = run(saved, false);
        assert_eq!((drawn.trace_hash, drawn.counters), (replayed.trace_hash, replayed.counters), "seed {seed}");
    }
}

/// A fault that occurred less often than required is reported by name. A fault that reaches the required count is not
/// reported.
#[test]
fn counters_report_faults_below_required_count() {
    let mut counters = Counters::default();
    assert_eq!(counters.rarer_than(1).len(), super::FAULTS.concat().len());
    counters.add("crash", 99);
    assert!(counters.rarer_than(100).contains(&"crash"));
    counters.count_for("crash", super::Role::Leader);
    assert!(!counters.rarer_than(100).contains(&"crash"));
    assert_eq!(counters.in_role("crash", super::Role::Leader), 1);
    let table = counters.table(100);
    let line = table.lines().find(|l| l.starts_with("crash ")).expect("a line");
    assert!(line.ends_with("yes") && line.contains("100"), "{line}");
}
