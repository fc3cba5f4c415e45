//! Generates a plan from a seed: agents, configuration and client requests. `fault_schedule` generates the faults.
//!
//! The plan records every random choice, so replaying it does not depend on this module.

use super::bootstrap_plan;
use super::clock::NOMINAL_RATE;
use super::fault_schedule::{self, FaultPhase};
use super::plan::{AgentPlan, Knobs, MS, Plan, SECOND};
use super::random::{Random, random_index};
use super::script::{Asked, Call, ConsumerPlan};

/// The maximum number of requests per client.
const CALLS_MAX: usize = 2_000;
/// A clock offset of 74 years.
const YEARS_US: i64 = 74 * 365 * 86_400 * SECOND as i64;

impl Plan {
    /// Generates the plan for `seed`.
    #[must_use]
    pub fn draw(seed: u64) -> Self {
        let mut random = Random::of(seed, "plan", 0);
        let n = match random.below(12) {
            0 => 1,
            1 => 2,
            2..=6 => 3,
            7 => 4,
            8..=10 => 5,
            _ => 8,
        };
        let mut phase = FaultPhase::draw(&mut random, n);
        let mut steps = phase.draw_opening(&mut Random::of(seed, "opening", 0), n);
        let mut agents = agents(&mut random, n);
        let mut knobs = knobs(&mut random);
        let two_bootstrappers = agents.iter().filter(|a| a.bootstrap && !a.foreign).count() > 1;
        steps.extend(fault_schedule::steps(&mut random, &phase, n, two_bootstrappers));
        steps.extend(fault_schedule::operators(&mut Random::of(seed, "operators", 0), &phase, n));
        steps.extend(fault_schedule::retention(&mut Random::of(seed, "retention", 0), &phase, n));
        steps.sort_by_key(|step| step.at_us);
        if two_bootstrappers {
            // Disable packet loss and reordering, because the two `--bootstrap` agents must be able to discover each
            // other before either creates a log.
            (knobs.loss, knobs.reorder) = (0, 0);
        }
        let think_us = phase.think_us(random.between(20, 300) * MS, n);
        if Random::of(seed, "has programs", 0).chance(500) {
            knobs.programs_us = 2 * think_us;
        }
        knobs.maybe_use_keys(seed, 3 * think_us);
        if Random::of(seed, "has pins", 0).chance(250) {
            knobs.pins_us = 2 * think_us;
        }
        let clients = random.between(1, 4) as usize;
        let script =
            (0..clients).map(|at| calls(Random::of(seed, "client", at), n, phase.calm_at_us, think_us)).collect();
        let consumers = (0..random.below(3)).map(|_| consumer(&mut random, n)).collect();
        if random.chance(150) {
            agents.push(foreign_agent(&mut random, n));
        }
        let mut plan = Self { seed, agents, knobs, script, consumers, calm_at_us: phase.calm_at_us, steps };
        bootstrap_plan::maybe_use_expect(&mut plan);
        plan
    }
}

pub(super) fn agents(random: &mut Random, n: usize) -> Vec<AgentPlan> {
    let bootstrapper_has_seeds = random.chance(300);
    let two_bootstrappers = n > 1 && random.chance(100);
    let (wrong_clocks, clock_drift) = (random.chance(500), random.chance(500) && !two_bootstrappers);
    (0..n)
        .map(|at| {
            let join = match at {
                0 if bootstrapper_has_seeds || two_bootstrappers => (1..n).collect(),
                0 => Vec::new(),
                _ if random.chance(700) => vec![0],
                // All agents share one join list that includes themselves, as identically configured machines do.
                _ => (0..n).collect(),
            };
            let wall_us = match random.below(8) {
                _ if !wrong_clocks => 0,
                0 => YEARS_US,
                1..=3 => random.between(0, 20 * SECOND) as i64 - 10 * SECOND as i64,
                _ => random.between(0, 200 * MS) as i64 - 100 * MS as i64,
            };
            let pace = match random.below(4) {
                _ if !clock_drift => NOMINAL_RATE,
                0 => random.pick(&[250, 400, 2_500]).unwrap_or(NOMINAL_RATE),
                _ => random.between(950, 1_050),
            };
            let bootstraps = at == 0 || (at == 1 && two_bootstrappers);
            // Some agents start after the others have formed a cluster.
            let late = !bootstraps && random.chance(150);
            let start_us = match (late, two_bootstrappers) {
                (true, _) => random.between(3_000, 9_000) * MS,
                (false, true) => random.between(0, 500) * MS,
                (false, false) => random.between(0, 2_000) * MS,
            };
            AgentPlan { start_us, bootstrap: bootstraps, join, wall_us, pace, ..AgentPlan::default() }
        })
        .collect()
}

/// Generates an agent of another cluster that tries to join this one.
fn foreign_agent(random: &mut Random, n: usize) -> AgentPlan {
    let start_us = random.between(0, 6_000) * MS;
    let join = (0..n).collect();
    AgentPlan {
        start_us,
        bootstrap: random.chance(500),
        join,
        pace: NOMINAL_RATE,
        foreign: true,
        ..AgentPlan::default()
    }
}

pub(super) fn knobs(random: &mut Random) -> Knobs {
    let calm = Knobs::calm();
    let small = random.chance(700);
    let lossy = random.chance(500);
    Knobs {
        segment_bytes: if small { 8 << 10 } else { 64 << 10 },
        sync_us_max: random.pick(&[MS, 5 * MS, 20 * MS]).unwrap_or(MS),
        sync_us_min: 200,
        delay_us_max: random.pick(&[MS, 3 * MS, 15 * MS]).unwrap_or(MS),
        loss: if lossy { random.log_between(1, 100) } else { 0 },
        duplicate: if lossy { random.log_between(1, 100) } else { 0 },
        reorder: if random.chance(500) { random.log_between(1, 50) } else { 0 },
        queue_frames: if small { random.between(2, 8) } else { calm.queue_frames },
        idle_us: random.between(1_000, 4_000) * MS,
        turn_us: if random.chance(300) { 500 } else { 0 },
        append_entries_max: if small { random.between(1, 8) as u32 } else { calm.append_entries_max },
        append_bytes_max: if small { 4 << 10 } else { calm.append_bytes_max },
        window_bytes: if small { 8 << 10 } else { calm.window_bytes },
        uncommitted_bytes_max: if small { 16 << 10 } else { calm.uncommitted_bytes_max },
        name_hold_us: 5 * SECOND,
        checkpoint_entries: if small { 20 } else { random.pick(&[1, 20, 200]).unwrap_or(20) },
        events_us: 400 * MS,
        ..calm
    }
}

/// Generates one client's requests for the fault phase.
pub(super) fn calls(mut random: Random, n: usize, until_us: u64, think_us: u64) -> Vec<Call> {
    let mut calls = Vec::new();
    let mut at_us = random.between(MS, 2 * SECOND);
    while at_us < until_us && calls.len() < CALLS_MAX {
        let what = match random.below(200) {
            0..=139 => {
                let count = if random.chance(200) { random.between(2, 5) } else { 1 };
                Asked::Append { count, bytes: random.pick(&[5_000, 300, 300, 300, 0, 0, 0, 0]).unwrap_or(0) }
            }
            140..=179 => Asked::Read,
            // Occasionally an operator transfers leadership.
            180 => {
                let to = random_index(&mut random, n + 1);
                Asked::Transfer { to: (to < n).then_some(to) }
            }
            _ => Asked::Await,
        };
        let retries = if random.chance(300) { random.between(1, 3) as u8 } else { 0 };
        let timeout_us = random.between(200, 3_000) * MS;
        calls.push(Call { at_us, agent: random_index(&mut random, n), timeout_us, retries, what });
        at_us += random.between(MS, think_us.max(MS));
    }
    calls
}

fn consumer(random: &mut Random, n: usize) -> ConsumerPlan {
    let every_us = random.log_between(5, 2_000) * MS;
    ConsumerPlan { agent: random_index(random, n), bytes: random.log_between(1, 64 << 10), every_us }
}
