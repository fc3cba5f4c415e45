//! Generates plans with an own authority: three to seven agents that join with tokens, renew, and are revoked.
//!
//! They have the usual faults, except corrupted or copied disks. A clock that is wrong by more than a minute is corrected
//! before the fault phase ends, because a leader with such a clock postpones rotations on purpose.

use super::fault_schedule::{self, FaultPhase, downtime};
use super::generate;
use super::plan::{Action, AgentPlan, Knobs, MS, Plan, SECOND, Step};
use super::random::{Random, random_index};
use super::topic_plan::{damages_disk, ends_fault};

/// The minimum and maximum duration of the fault phase.
const DURATION_US: (u64, u64) = (14 * SECOND, 26 * SECOND);
const SKEW_MAX_US: i64 = 60 * SECOND as i64;
/// The error of a clock that is corrected later: 100 days, which is longer than any credential is valid.
const CLOCK_ERROR_US: i64 = 100 * 86_400 * SECOND as i64;

pub(super) fn draw(seed: u64) -> Plan {
    let mut random = Random::of(seed, "access", 0);
    let n = random.pick(&[3, 3, 4, 4, 5, 5, 7]).unwrap_or(3);
    let phase = FaultPhase::lasting(random.between(DURATION_US.0, DURATION_US.1));
    let agents = generate::agents(&mut random, n).into_iter().enumerate().map(|(at, agent)| AgentPlan {
        bootstrap: at == 0,
        join: if at == 0 { Vec::new() } else { agent.join.clone() },
        wall_us: agent.wall_us.clamp(-SKEW_MAX_US, SKEW_MAX_US),
        ..agent
    });
    let mut agents: Vec<AgentPlan> = agents.collect();
    let knobs = Knobs {
        // With three, the other agents have no log.
        replicas_max: random.pick(&[3, 4, 7]).unwrap_or(3),
        replace_after_us: random.pick(&[3, 600]).unwrap_or(3) * SECOND,
        stabilization_us: random.between(500, 2_000) * MS,
        flap_window_us: 10 * SECOND,
        events_us: 0,
        access_us: random.between(100, 400) * MS,
        cert_ttl_secs: random.between(10, 30),
        ..generate::knobs(&mut random)
    };
    let mut steps = fault_schedule::steps(&mut random, &phase, n, false);
    let share = random.pick(&[200, 500, 900]).unwrap_or(500);
    steps.retain(|step| is_allowed(&step.action) && (ends_fault(&step.action) || random.chance(share)));
    steps.extend(fault_schedule::operators(&mut random, &phase, n));
    steps.extend(fault_schedule::retention(&mut random, &phase, n));
    steps.extend(access_faults(&mut random, &phase, n));
    steps.extend(wrong_clocks(&mut Random::of(seed, "access clocks", 0), &phase, n));
    steps.sort_by_key(|step| step.at_us);
    // An agent that is wiped or has departed has no certificate until the leader admits it again, so it cannot introduce
    // agents that have moved.
    let has = |selects: fn(&Action) -> bool| steps.iter().any(|step| selects(&step.action));
    let has_move =
        has(|action| matches!(action, Action::Move { .. } | Action::MoveAll { .. } | Action::Renumber { .. }));
    if has(|action| matches!(action, Action::Wipe { .. })) || (has_move && has(removes_agent)) {
        agents[1..].iter_mut().for_each(|agent| agent.join = (0..n).collect());
    }
    let script = vec![generate::calls(Random::of(seed, "client", 0), n, phase.calm_at_us, SECOND)];
    Plan { seed, agents, knobs, script, consumers: Vec::new(), calm_at_us: phase.calm_at_us, steps }
}

fn removes_agent(action: &Action) -> bool {
    matches!(action, Action::Leave { .. } | Action::Remove { .. } | Action::Forget { .. } | Action::RevokeAgent { .. })
}

fn is_allowed(action: &Action) -> bool {
    !damages_disk(action) && !matches!(action, Action::Clock { by_us, .. } if by_us.abs() > SKEW_MAX_US)
}

/// In half of the runs, sets the clocks of one, two or all agents far ahead or behind for a few seconds.
fn wrong_clocks(random: &mut Random, phase: &FaultPhase, n: usize) -> Vec<Step> {
    let (count, first) = (random.pick(&[0, 0, 0, 1, 2, n]).unwrap_or(0), random_index(random, n));
    let by_us = if random.chance(500) { CLOCK_ERROR_US } else { -CLOCK_ERROR_US };
    let from_us = random.between(4 * SECOND, phase.calm_at_us - 6 * SECOND);
    let mut steps = Vec::new();
    for agent in (first..first + count).map(|at| at % n) {
        let until_us = from_us + random.between(2 * SECOND, 5 * SECOND);
        steps.push(Step { at_us: from_us, action: Action::Clock { agent, by_us } });
        steps.push(Step { at_us: until_us, action: Action::Clock { agent, by_us: -by_us } });
    }
    steps
}

fn access_faults(random: &mut Random, phase: &FaultPhase, n: usize) -> Vec<Step> {
    let mut steps = Vec::new();
    for _ in 0..random.between(2, 7) {
        let at_us = random.between(4 * SECOND, phase.calm_at_us - SECOND);
        let (agent, down_us) = (random_index(random, n), downtime(random));
        let action = match random.below(6) {
            0..=2 => Action::RotateAuthority,
            3 | 4 => Action::RevokeAgent { agent },
            _ => Action::LoseAccessTable { agent, is_removed: random.chance(500), down_us },
        };
        // A rotation takes a few round trips and fsyncs. These faults strike meanwhile.
        let (later_us, other) = (random.log_between(MS, 300 * MS), random_index(random, n));
        let during = match random.below(9) {
            0 | 1 => vec![(later_us, Action::CrashLeader { down_us })],
            2 => vec![(later_us, Action::CrashAll { down_us })],
            3 => vec![(later_us, Action::IsolateLeader), (later_us + down_us, Action::Heal)],
            4 => (0..n).map(|agent| (0, Action::FullDisk { agent, free: 0, for_us: down_us })).collect(),
            5 => vec![(0, Action::Tear { agent: other, calls: random.below(30), torn: false, down_us })],
            _ => Vec::new(),
        };
        let all = [(0, action)].into_iter().chain(during);
        steps.extend(all.map(|(later_us, action)| Step { at_us: at_us + later_us, action }));
    }
    steps.retain(|step| step.at_us < phase.calm_at_us);
    steps
}
