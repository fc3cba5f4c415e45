//! Generates plans with membership faults only. Agents die temporarily or permanently, flap, move and leave. They are
//! also wiped, forgotten, partitioned and upgraded. Disks and clocks are correct, so all changes to the Raft group come
//! from the autopilot, which manages the voters automatically.
//!
//! The autopilot's delays are seconds instead of minutes, so that one run contains many voter replacements.

use super::bootstrap_plan;
use super::clock::NOMINAL_RATE;
use super::plan::{Action, AgentPlan, Faults, Knobs, MS, Plan, SECOND, Step};
use super::random::{Random, random_index};
use super::script::{Asked, Call};

/// Warm-up time. Most faults come after the agents have discovered each other.
const FIRST_US: u64 = 6 * SECOND;
/// The minimum and maximum duration of the fault phase. The phase lasts several times as long as it takes to replace a
/// voter.
const DURATION_US: (u64, u64) = (60 * SECOND, 150 * SECOND);
/// The maximum interval between two faults.
const PAUSE_US_MAX: u64 = 12 * SECOND;
/// The zone names for runs that use zones.
const ZONES: [&str; 4] = ["a", "b", "c", "d"];

impl Plan {
    /// Generates the plan for `seed` with the given kinds of faults.
    #[must_use]
    pub fn draw_with(seed: u64, faults: Faults) -> Self {
        match faults {
            Faults::All => Self::draw(seed),
            Faults::Membership => churn(seed),
            Faults::Topics => super::topic_plan::draw(seed),
            Faults::Access => super::access_plan::draw(seed),
            Faults::Slow => super::slow_plan::draw(seed),
            Faults::Links => super::broken_links::draw(seed),
            Faults::Fences => {
                let mut plan = Self::draw(seed);
                // The programs would evict the producer, and its fence with it.
                (plan.knobs.programs_us, plan.knobs.fences_us) = (0, (plan.calm_at_us / 300).max(100 * MS));
                plan
            }
            Faults::Large => {
                let kinds = [Faults::All, Faults::Topics, Faults::Access, Faults::Membership];
                super::large_plan::enlarge(Self::draw_with(seed, kinds[seed as usize % kinds.len()]))
            }
            Faults::Compaction => super::compacting::draw(seed),
            Faults::Outages => super::outage_plan::draw(seed),
            Faults::Booting => super::booting_plan::draw(seed),
            Faults::Rest => super::resting::draw(seed),
            Faults::Fleet => super::fleet_plan::draw(seed),
            Faults::Moves => super::move_plan::draw(seed),
        }
    }
}

fn churn(seed: u64) -> Plan {
    let mut random = Random::of(seed, "churn", 0);
    let n = random.between(4, 8) as usize;
    let agents = agents(&mut random, n);
    let knobs = Knobs {
        name_hold_us: 5 * SECOND,
        replace_after_us: random.between(12, 25) * SECOND,
        stabilization_us: random.between(1, 3) * SECOND,
        flap_window_us: 30 * SECOND,
        delay_us_max: random.pick(&[MS, 3 * MS, 15 * MS]).unwrap_or(MS),
        loss: if random.chance(300) { random.log_between(1, 30) } else { 0 },
        idle_us: random.between(1_000, 4_000) * MS,
        segment_bytes: 64 << 10,
        ..Knobs::calm()
    };
    let until_us = FIRST_US + random.between(DURATION_US.0, DURATION_US.1);
    let steps = steps(&mut random, n, until_us);
    let script = vec![calls(Random::of(seed, "client", 0), n, until_us)];
    let calm_at_us = until_us + SECOND;
    let mut plan = Plan { seed, agents, knobs, script, consumers: Vec::new(), calm_at_us, steps };
    plan.knobs.maybe_use_keys(seed, 4 * SECOND);
    bootstrap_plan::maybe_use_expect(&mut plan);
    plan
}

fn agents(random: &mut Random, n: usize) -> Vec<AgentPlan> {
    let (zones, mixed) = (random.chance(600), random.chance(400));
    (0..n)
        .map(|at| AgentPlan {
            start_us: if random.chance(800) { random.between(0, 2_000) } else { random.between(8_000, 40_000) }
                * MS
                * u64::from(at > 0),
            bootstrap: at == 0,
            join: (0..n).collect(),
            pace: NOMINAL_RATE,
            zone: (zones && random.chance(950)).then(|| ZONES[random_index(random, ZONES.len())].to_owned()),
            old: mixed && random.chance(500),
            ..AgentPlan::default()
        })
        .collect()
}

fn steps(random: &mut Random, n: usize, until_us: u64) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut at_us = random.between(MS, FIRST_US);
    while at_us < until_us {
        for (later_us, action) in fault(random, n) {
            steps.push(Step { at_us: (at_us + later_us).min(until_us), action });
        }
        at_us += random.log_between(50 * MS, PAUSE_US_MAX);
    }
    steps.sort_by_key(|step| step.at_us);
    steps
}

fn fault(random: &mut Random, n: usize) -> Vec<(u64, Action)> {
    let agent = random_index(random, n);
    let down_us = random.pick(&[300, 2_000, 8_000, 40_000]).unwrap_or(300) * MS;
    let cut_us = random.log_between(SECOND, 40 * SECOND);
    let fault = match random.below(20) {
        0..=2 => Action::Kill { agent, down_us },
        3 => Action::CrashLeader { down_us },
        4 => Action::Stop { agent, down_us },
        5 => Action::Pause { agent, for_us: random.log_between(100 * MS, 30 * SECOND) },
        6 => return vec![(0, Action::Isolate { agent }), (cut_us, Action::Heal)],
        7 => return vec![(0, Action::IsolateLeader), (cut_us, Action::Heal)],
        8 => return vec![(0, Action::Cut { from: agent, to: (agent + 1) % n }), (cut_us, Action::Heal)],
        9 => Action::Flap { agent, times: random.between(2, 6), every_us: random.between(1, 8) * SECOND },
        10 | 11 => Action::LoseGossip { agent, for_us: random.between(5, 60) * SECOND },
        12 => Action::Wipe { agent, down_us },
        13 => Action::Leave { agent, down_us },
        14 => Action::Forget { agent },
        15 => Action::Retire { agent },
        16 | 17 => Action::Upgrade { agent, down_us },
        18 => Action::Move { agent, down_us },
        _ => Action::MoveAll { down_us: 300 * MS },
    };
    vec![(0, fault)]
}

fn calls(mut random: Random, n: usize, until_us: u64) -> Vec<Call> {
    let mut calls = Vec::new();
    let mut at_us = 2 * SECOND;
    while at_us < until_us {
        let what = match random.below(12) {
            0 => Asked::Read,
            1 => Asked::Transfer { to: None },
            _ => Asked::Append { count: 1, bytes: 0 },
        };
        calls.push(Call { at_us, agent: random_index(&mut random, n), timeout_us: 3 * SECOND, retries: 1, what });
        at_us += random.between(500, 2_500) * MS;
    }
    calls
}
