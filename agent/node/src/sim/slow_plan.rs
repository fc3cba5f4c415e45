//! Generates plans whose disks or links are slow from start to end: syncs of up to 2 s, and round trips of up to 500 ms.
//!
//! Their other faults destroy no data, so a majority that can commit always exists once they are healed.

use super::clock::NOMINAL_RATE;
use super::plan::{Action, AgentPlan, Knobs, MS, Plan, SECOND, Step};
use super::random::{Random, random_index};
use super::script::{Asked, Call};

const SYNC_US_MAX: u64 = 2 * SECOND;
const ROUND_TRIP_US_MAX: u64 = 500 * MS;
/// The minimum and maximum duration of the fault phase. The slowest clusters need about a minute to form.
const DURATION_US: (u64, u64) = (10 * SECOND, 100 * SECOND);

pub(super) fn draw(seed: u64) -> Plan {
    let mut random = Random::of(seed, "slow", 0);
    let n = random.pick(&[3, 3, 5]).unwrap_or(3);
    let (has_slow_disks, has_slow_links) =
        random.pick(&[(true, false), (false, true), (true, true)]).unwrap_or_default();
    let mut knobs = Knobs { stabilization_us: SECOND, flap_window_us: 10 * SECOND, ..Knobs::calm() };
    knobs.segment_bytes = 64 << 10;
    if has_slow_links {
        knobs.delay_us_max = up_to(&mut random, ROUND_TRIP_US_MAX) / 2;
        knobs.delay_us_min = knobs.delay_us_max * random.pick(&[8, 10]).unwrap_or(10) / 10;
        knobs.loss = if random.chance(300) { random.log_between(1, 30) } else { 0 };
    }
    let expect = if random.chance(500) { n } else { 0 };
    let agent = |at| AgentPlan {
        start_us: at as u64 * 10 * MS,
        bootstrap: at == 0 && expect == 0,
        expect,
        join: (0..n).collect(),
        pace: NOMINAL_RATE,
        ..AgentPlan::default()
    };
    let calm_at_us = random.between(DURATION_US.0, DURATION_US.1);
    let mut steps = disks(&mut random, n, has_slow_disks);
    steps.extend(faults(&mut random, n, calm_at_us));
    steps.sort_by_key(|step| step.at_us);
    let script = vec![calls(Random::of(seed, "client", 0), n, calm_at_us)];
    Plan { seed, agents: (0..n).map(agent).collect(), knobs, script, consumers: Vec::new(), calm_at_us, steps }
}

/// Returns a duration between a twentieth of `max` and `max`, and often exactly `max`.
fn up_to(random: &mut Random, max: u64) -> u64 {
    if random.chance(300) { max } else { random.log_between(max / 20, max) }
}

/// Sets the speed of every disk. The slow ones are all alike or all different, and steady or erratic.
fn disks(random: &mut Random, n: usize, are_slow: bool) -> Vec<Step> {
    let (common_us, are_alike, are_steady) = (up_to(random, SYNC_US_MAX), random.chance(600), random.chance(600));
    let step = |agent| {
        let sync_us_max = match (are_slow, are_alike) {
            (true, true) => common_us,
            (true, false) if random.chance(600) => up_to(random, SYNC_US_MAX),
            _ => 2 * MS,
        };
        let sync_us_min = if are_steady { sync_us_max } else { sync_us_max / 4 };
        Step { at_us: 0, action: Action::DiskSpeed { agent, sync_us_min, sync_us_max } }
    };
    (0..n).map(step).collect()
}

fn faults(random: &mut Random, n: usize, until_us: u64) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut at_us = random.between(SECOND, 20 * SECOND);
    while at_us < until_us {
        let (agent, down_us) = (random_index(random, n), random.log_between(300 * MS, 10 * SECOND));
        let action = match random.below(8) {
            0 | 1 => Action::CrashLeader { down_us },
            2 => Action::Kill { agent, down_us },
            3 => Action::Stop { agent, down_us },
            4 => Action::Pause { agent, for_us: down_us },
            5 => Action::CrashAll { down_us },
            6 => Action::Isolate { agent },
            _ => Action::IsolateLeader,
        };
        if matches!(action, Action::Isolate { .. } | Action::IsolateLeader) {
            steps.push(Step { at_us: (at_us + down_us).min(until_us), action: Action::Heal });
        }
        steps.push(Step { at_us, action });
        at_us += random.log_between(500 * MS, 30 * SECOND);
    }
    steps
}

fn calls(mut random: Random, n: usize, until_us: u64) -> Vec<Call> {
    let mut calls = Vec::new();
    let mut at_us = 2 * SECOND;
    while at_us < until_us {
        let what = match random.below(40) {
            0 => Asked::Transfer { to: None },
            1..=8 => Asked::Read,
            _ => Asked::Append { count: 1, bytes: 0 },
        };
        calls.push(Call { at_us, agent: random_index(&mut random, n), timeout_us: 10 * SECOND, retries: 1, what });
        at_us += random.between(100, 1_000) * MS;
    }
    calls
}
