//! Generates runs in which the same few faults recur: short outages of one agent or of all, restarts, pauses and
//! changes of address.
//!
//! The autopilot has its default settings, so the faults of a run lie within one `flap_window`, and still count when the
//! cluster must have settled.

use super::generate;
use super::plan::{Action, Knobs, MS, Plan, SECOND, Step};
use super::random::{Random, random_index};

/// The time of the first fault. The cluster has formed by then.
const FIRST_US: u64 = 20 * SECOND;
/// The time of the first append. A restored log stays empty until it has had several checkpoint markers.
const FIRST_APPEND_US: u64 = 15 * SECOND;
const KINDS: u64 = 8;

pub(super) fn draw(seed: u64) -> Plan {
    let mut random = Random::of(seed, "outages", 0);
    let n = random.pick(&[3, 3, 3, 4, 5]).unwrap_or(3);
    let knobs = Knobs {
        only_settles: true,
        restored: random.chance(400).then(|| random.pick(&[(0, 0), (0, 0), (0, 5), (7, 0), (7, 5)])).flatten(),
        delay_us_max: random.log_between(MS, 10 * MS),
        idle_us: random.pick(&[4 * SECOND, 10 * SECOND]).unwrap_or(4 * SECOND),
        checkpoint_entries: random.pick(&[2, 20, 200]).unwrap_or(20),
        ..Knobs::calm()
    };
    let mut plan = Plan::without_steps(seed, n, knobs);
    let mut add = |at_us, action| plan.steps.push(Step { at_us, action });
    if random.chance(500) {
        add(8 * SECOND, Action::CreateTopic { topic: 0, shards: random.between(1, 3) as u32, replicas: 3 });
    }
    if random.chance(500) {
        add(10 * SECOND, Action::Keep { records: random.log_between(5, 1_000) });
    }
    let (usual_kind, usual_agent) = (random.below(KINDS), random_index(&mut random, n));
    let (repeats_kind, repeats_agent) = (random.chance(600), random.chance(500));
    let mut at_us = FIRST_US;
    for _ in 0..random.between(3, 7) {
        let kind = if repeats_kind { usual_kind } else { random.below(KINDS) };
        let agent = if repeats_agent { usual_agent } else { random_index(&mut random, n) };
        let for_us = random.between(4 * SECOND, 20 * SECOND);
        outage(kind, agent, n, for_us).into_iter().for_each(|action| add(at_us, action));
        add(at_us + for_us, Action::Heal);
        at_us += for_us + random.between(2 * SECOND, 15 * SECOND);
    }
    plan.calm_at_us = plan.steps.last().map_or(at_us, |step| step.at_us) + MS;
    if random.chance(700) {
        let mut calls = generate::calls(Random::of(seed, "client", 0), n, plan.calm_at_us, 3 * SECOND);
        calls.retain(|call| call.at_us >= FIRST_APPEND_US);
        plan.script.push(calls);
    }
    plan
}

/// Returns the actions that begin an outage of `agent`, or of all `n` agents.
fn outage(kind: u64, agent: usize, n: usize, for_us: u64) -> Vec<Action> {
    match kind {
        0 => vec![Action::Isolate { agent }],
        1 => vec![Action::IsolateLeader],
        2 => (0..n).map(|agent| Action::Isolate { agent }).collect(),
        3 => vec![Action::Stop { agent, down_us: for_us }],
        4 => vec![Action::Kill { agent, down_us: for_us }],
        5 => vec![Action::Pause { agent, for_us }],
        6 => vec![Action::Renumber { agent }],
        _ => vec![Action::Cut { from: agent, to: (agent + 1) % n }, Action::Cut { from: (agent + 1) % n, to: agent }],
    }
}
