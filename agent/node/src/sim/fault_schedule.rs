//! Generates the faults of a plan, class by class. Each class is enabled with probability 1/2 and occurs a random
//! number of times, with small numbers more likely.

use super::plan::{Action, MS, SECOND, Step};
use super::random::{Random, random_index};

/// Warm-up time. Most faults come after the agents have discovered each other.
const FIRST_US: u64 = 4 * SECOND;
/// The minimum and maximum duration of a normal fault phase. `LONG_US` holds the same limits for a long fault phase.
const SHORT_US: (u64, u64) = (10 * SECOND, 16 * SECOND);
const LONG_US: (u64, u64) = (60 * SECOND, 200 * SECOND);
/// The maximum number of faults per class.
const FAULTS_PER_CLASS_MAX: u64 = 6;
/// The maximum number of operator commands.
const OPERATIONS_MAX: u64 = 6;
/// The share of the runs with an opening fault, in thousandths, and the time that it has before the others begin.
const OPENING_SHARE: u64 = 150;
const OPENING_US: u64 = 9 * SECOND;

/// The timing of a run's fault phase.
pub(super) struct FaultPhase {
    from_us: u64,
    until_us: u64,
    pub(super) calm_at_us: u64,
    is_long: bool,
}

impl FaultPhase {
    pub(super) fn draw(random: &mut Random, n: usize) -> Self {
        let is_long = random.chance(60);
        let (from, to) = if is_long { LONG_US } else { SHORT_US };
        // Eight agents send four times as many messages as four, so large clusters get shorter runs.
        let duration_us = if n > 5 { from / 2 } else { random.between(from, to) };
        Self { is_long, ..Self::lasting(duration_us) }
    }

    pub(super) fn lasting(duration_us: u64) -> Self {
        let until_us = FIRST_US + duration_us;
        Self { from_us: FIRST_US, until_us, calm_at_us: until_us + SECOND, is_long: false }
    }

    /// In some runs, returns a fault that needs a healthy cluster, and postpones this phase to make time for it. Amid the
    /// other faults, these rarely take effect.
    pub(super) fn draw_opening(&mut self, random: &mut Random, n: usize) -> Vec<Step> {
        if n < 3 || !random.chance(OPENING_SHARE) {
            return Vec::new();
        }
        let (agent, mut at_us) = (random_index(random, n), self.from_us + random.below(2 * SECOND));
        for time in [&mut self.from_us, &mut self.until_us, &mut self.calm_at_us] {
            *time += OPENING_US;
        }
        let fault = if random.chance(400) { at_once(Action::Forget { agent }) } else { copies(random, n, self) };
        let step = |(later_us, action)| {
            at_us += later_us;
            Step { at_us, action }
        };
        fault.into_iter().map(step).collect()
    }

    /// Returns the maximum pause between two requests of a client. The pause is longer in large clusters and in long
    /// fault phases.
    pub(super) fn think_us(&self, think_us: u64, n: usize) -> u64 {
        think_us.max(if n > 5 { 400 * MS } else { 0 }).max(if self.is_long { SECOND } else { 0 })
    }

    fn random_time(&self, random: &mut Random, all_may_be_early: bool) -> u64 {
        // Some faults occur while the cluster is still forming.
        let from = if all_may_be_early && random.chance(150) { 0 } else { self.from_us };
        random.between(from, self.from_us + (self.until_us - self.from_us) * 3 / 4)
    }
}

/// One fault: a sequence of actions, each with its delay after the previous one.
type FaultSequence = Vec<(u64, Action)>;

const CLASSES: [fn(&mut Random, usize, &FaultPhase) -> FaultSequence; 22] = [
    crash,
    crash_loop,
    stop,
    pause,
    one_way,
    partition,
    flap,
    reset,
    degraded_network,
    slow_reader,
    gossip,
    clock,
    pace,
    slow_disk,
    failing_disk,
    full_disk,
    rot,
    silent_write_fault,
    copies,
    members,
    moves,
    clones,
];

/// Generates the faults of all classes, sorted by time.
pub(super) fn steps(random: &mut Random, phase: &FaultPhase, n: usize, two_bootstrappers: bool) -> Vec<Step> {
    let mut steps = Vec::new();
    for class in CLASSES {
        // Each class has its own random stream, so changing one class does not affect the others.
        let mut random = Random::new(random.next());
        if random.chance(500) {
            continue;
        }
        for _ in 0..random.log_between(1, FAULTS_PER_CLASS_MAX) {
            let mut at_us = phase.random_time(&mut random, !two_bootstrappers);
            for (later_us, action) in class(&mut random, n, phase) {
                at_us = (at_us + later_us).min(phase.until_us);
                steps.push(Step { at_us, action });
            }
        }
    }
    steps.sort_by_key(|step| step.at_us);
    steps
}

/// Generates operator commands. They are drawn from a separate random number stream, so they do not change the rest of
/// the plan that a seed generates.
pub(super) fn operators(random: &mut Random, phase: &FaultPhase, n: usize) -> Vec<Step> {
    if random.chance(600) {
        return Vec::new();
    }
    let count = random.log_between(1, OPERATIONS_MAX);
    (0..count)
        .map(|_| {
            let (agent, for_us) = (random_index(random, n), random.log_between(300, 8_000) * MS);
            let action = match random.below(8) {
                0..=2 => Action::Drain { agent, for_us },
                3 | 4 => {
                    let successor = random_index(random, n);
                    Action::Remove { agent, heir: (successor != agent && random.chance(500)).then_some(successor) }
                }
                5 => Action::Promote { agent, for_us },
                _ => Action::Demote { agent, for_us },
            };
            Step { at_us: phase.random_time(random, false), action }
        })
        .collect()
}

/// Generates retention changes, trims and checkpoint losses, from a separate random stream.
pub(super) fn retention(random: &mut Random, phase: &FaultPhase, n: usize) -> Vec<Step> {
    if random.chance(400) {
        return Vec::new();
    }
    let count = random.log_between(1, OPERATIONS_MAX);
    (0..count)
        .map(|_| {
            let action = match random.below(8) {
                0..=2 => Action::Keep { records: random.log_between(5, 200) },
                3 => Action::Keep { records: 0 },
                4 | 5 => Action::Trim { behind: random.below(60) },
                _ => Action::LoseStates { agent: random_index(random, n), down_us: downtime(random) },
            };
            Step { at_us: phase.random_time(random, false), action }
        })
        .collect()
}

pub(super) fn downtime(random: &mut Random) -> u64 {
    random.pick(&[50, 300, 1_500, 6_000]).unwrap_or(300) * MS
}

fn heal_delay(random: &mut Random) -> u64 {
    random.between(300, 6_000) * MS
}

fn at_once(action: Action) -> FaultSequence {
    vec![(0, action)]
}

fn crash(random: &mut Random, n: usize, _: &FaultPhase) -> FaultSequence {
    let (agent, down_us) = (random_index(random, n), downtime(random));
    at_once(match random.below(6) {
        0 => Action::Crash { agent, down_us },
        1 => Action::Kill { agent, down_us },
        2 => Action::Tear { agent, calls: random.below(12), torn: random.chance(700), down_us },
        3 => Action::CrashAll { down_us },
        _ => Action::CrashLeader { down_us },
    })
}

fn crash_loop(random: &mut Random, n: usize, _: &FaultPhase) -> FaultSequence {
    let up_us = random.log_between(1, 2_000) * MS;
    at_once(Action::CrashLoop { agent: random_index(random, n), times: random.between(2, 8), up_us })
}

fn stop(random: &mut Random, n: usize, _: &FaultPhase) -> FaultSequence {
    at_once(Action::Stop { agent: random_index(random, n), down_us: downtime(random) })
}

fn pause(random: &mut Random, n: usize, phase: &FaultPhase) -> FaultSequence {
    let longest = if phase.is_long { 120 * SECOND } else { 8 * SECOND };
    at_once(Action::Pause { agent: random_index(random, n), for_us: random.log_between(10 * MS, longest) })
}

fn one_way(random: &mut Random, n: usize, _: &FaultPhase) -> FaultSequence {
    let (agent, to) = (random_index(random, n), random_index(random, n));
    let cut = match random.below(3) {
        0 => Action::Cut { from: agent, to: if to == agent { (agent + 1) % n } else { to } },
        1 => Action::Deaf { agent },
        _ => Action::Mute { agent },
    };
    vec![(0, cut), (heal_delay(random), Action::Heal)]
}

fn partition(random: &mut Random, n: usize, _: &FaultPhase) -> FaultSequence {
    let agent = random_index(random, n);
    let cut = match random.below(5) {
        0 => Action::Isolate { agent },
        1 => Action::IsolateLeader,
        2 => Action::Halves { left: (0..n).filter(|_| random.chance(500)).collect() },
        3 => Action::Bridge { agent },
        _ => Action::Ring,
    };
    vec![(0, cut), (heal_delay(random), Action::Heal)]
}

fn flap(random: &mut Random, n: usize, _: &FaultPhase) -> FaultSequence {
    let every_us = random.log_between(20, 3_000) * MS;
    at_once(Action::Flap { agent: random_index(random, n), times: random.between(2, 8), every_us })
}

fn reset(random: &mut Random, n: usize, _: &FaultPhase) -> FaultSequence {
    let agent = random_index(random, n);
    at_once(match random.below(3) {
        0 => Action::Reset { agent },
        1 => Action::ResetInFrame { agent },
        _ => Action::LoseBulk { agent },
    })
}

fn degraded_network(random: &mut Random, _: usize, _: &FaultPhase) -> FaultSequence {
    let degraded = Action::Weather {
        loss: random.log_between(1, 300),
        duplicate: random.log_between(1, 300),
        reorder: random.log_between(1, 100),
        delay_us_max: random.log_between(1, 100) * MS,
    };
    vec![
        (0, degraded),
        (heal_delay(random), Action::Weather { loss: 5, duplicate: 5, reorder: 0, delay_us_max: 3 * MS }),
    ]
}

fn slow_reader(random: &mut Random, n: usize, _: &FaultPhase) -> FaultSequence {
    at_once(Action::SlowReader { agent: random_index(random, n), for_us: random.log_between(100, 6_000) * MS })
}

fn gossip(random: &mut Random, n: usize, _: &FaultPhase) -> FaultSequence {
    let agent = random_index(random, n);
    at_once(match random.below(2) {
        0 => Action::ReplayGossip { agent },
        _ => Action::LoseGossip { agent, for_us: random.between(3, 12) * SECOND },
    })
}

fn clock(random: &mut Random, n: usize, _: &FaultPhase) -> FaultSequence {
    let seconds = if random.chance(300) { 74 * 365 * 86_400 } else { random.log_between(1, 7_200) };
    let by_us = (seconds * SECOND) as i64;
    at_once(Action::Clock { agent: random_index(random, n), by_us: if random.chance(500) { by_us } else { -by_us } })
}

fn pace(random: &mut Random, n: usize, _: &FaultPhase) -> FaultSequence {
    let pace = random.pick(&[250, 900, 950, 1_050, 1_100, 3_000]).unwrap_or(1_000);
    at_once(Action::Pace { agent: random_index(random, n), pace })
}

fn slow_disk(random: &mut Random, n: usize, _: &FaultPhase) -> FaultSequence {
    let agent = random_index(random, n);
    at_once(match random.below(2) {
        0 => Action::HangDisk { agent, for_us: random.log_between(500, 20_000) * MS },
        _ => Action::SlowDisk { agent, sync_us: random.between(30, 900) * MS, for_us: random.between(500, 5_000) * MS },
    })
}

fn failing_disk(random: &mut Random, n: usize, _: &FaultPhase) -> FaultSequence {
    let agent = random_index(random, n);
    at_once(if random.chance(600) { Action::FailSync { agent } } else { Action::FailRead { agent } })
}

fn full_disk(random: &mut Random, n: usize, _: &FaultPhase) -> FaultSequence {
    let free = if random.chance(300) { 0 } else { random.log_between(1, 16 << 10) };
    at_once(Action::FullDisk { agent: random_index(random, n), free, for_us: random.between(500, 5_000) * MS })
}

fn rot(random: &mut Random, n: usize, _: &FaultPhase) -> FaultSequence {
    let (file, place) = (random.next(), random.next());
    let agent = random_index(random, n);
    let flip = Action::Rot { agent, file, place, bit: random.below(8) as u32 };
    // Most bit rot is detected only at the next start, so in half of the cases the agent is also killed.
    let mut fault = at_once(flip);
    if random.chance(500) {
        fault.push((random.between(0, 3_000) * MS, Action::Kill { agent, down_us: downtime(random) }));
    }
    fault
}

fn silent_write_fault(random: &mut Random, n: usize, _: &FaultPhase) -> FaultSequence {
    let (agent, sectors, down_us) = (random_index(random, n), random.between(1, 4), downtime(random));
    at_once(match random.below(4) {
        0 | 1 => Action::LoseWrite { agent },
        2 => Action::MisdirectWrite { agent, sectors, by: random.between(1, 4), down_us },
        _ => Action::StaleTail { agent, sectors, down_us },
    })
}

fn copies(random: &mut Random, n: usize, _: &FaultPhase) -> FaultSequence {
    let (agent, down_us) = (random_index(random, n), downtime(random));
    match random.below(2) {
        0 => at_once(Action::Clone { agent, for_us: random.between(1_000, 6_000) * MS }),
        _ => vec![
            (0, Action::Backup { agent }),
            (random.between(0, 2_000) * MS, Action::Kill { agent, down_us: 50 * MS }),
            (random.between(500, 4_000) * MS, Action::Restore { agent, down_us }),
        ],
    }
}

/// Clones an agent, and restarts the clone before and after the original has stopped.
fn clones(random: &mut Random, n: usize, _: &FaultPhase) -> FaultSequence {
    let agent = random_index(random, n);
    let restart = |random: &mut Random| Action::RestartClones { times: 1 << random.below(5) };
    vec![
        (0, Action::StartClone { agent, is_stopped: random.chance(500), for_us: random.between(4_000, 9_000) * MS }),
        (random.between(0, 1_000) * MS, restart(random)),
        (random.between(500, 2_500) * MS, Action::Crash { agent, down_us: random.between(500, 3_000) * MS }),
        (random.between(0, 500) * MS, restart(random)),
    ]
}

fn members(random: &mut Random, n: usize, _: &FaultPhase) -> FaultSequence {
    let (agent, down_us) = (random_index(random, n), downtime(random));
    at_once(match random.below(5) {
        0 | 1 => Action::Wipe { agent, down_us },
        2 => Action::Leave { agent, down_us },
        _ => Action::Forget { agent },
    })
}

fn moves(random: &mut Random, n: usize, _: &FaultPhase) -> FaultSequence {
    let (agent, down_us) = (random_index(random, n), downtime(random));
    if random.chance(500) {
        // Renumbers one, several or all running hosts, at once or within seconds.
        let count = random.pick(&[1, 1 + n / 2, n]).unwrap_or(1);
        let gap_us = random.pick(&[0, 0, 700 * MS]).unwrap_or(0);
        return (0..count).map(|at| (gap_us, Action::Renumber { agent: (agent + at) % n })).collect();
    }
    at_once(if random.chance(500) { Action::Move { agent, down_us } } else { Action::MoveAll { down_us } })
}
