//! Breadth-first search and random walks over the full model.
//!
//! Without state reduction, the breadth-first search is feasible only for small bounds.

use super::bounds::{Bounds, Explored, Visibility};
use super::full_model::{FullState, Step};
use super::liveness::check_liveness;
use super::machine::{is_blocked, safety_violation};
use std::collections::HashMap;
use std::collections::hash_map::Entry;

/// Number of steps in one random walk.
const WALK_STEPS: usize = 120;
/// Number of random walks per configuration in each of the `WALK_ROUNDS` rounds of `find_violation`.
const WALKS_PER_ROUND: u64 = 500;
const WALK_ROUNDS: u64 = 40;

/// Adds a state to the statistics in `explored` and checks its safety, and also its liveness if `probe` is set. Returns
/// the violation, if any.
fn check_state(explored: &mut Explored, state: &FullState, bounds: &Bounds, probe: bool) -> Option<String> {
    explored.founded += u64::from(!state.logs.is_empty());
    if let Some(what) = safety_violation(&state.logs, bounds.looking) {
        return Some(what);
    }
    match probe.then(|| check_liveness(&state.machines, &state.logs)) {
        Some(Ok(())) => explored.formed += 1,
        Some(Err(_)) if is_blocked(&state.machines) => explored.blocked += 1,
        Some(Err(what)) => return Some(what),
        None => {}
    }
    None
}

/// Searches all states of the full model within `bounds`, breadth first, and stops at the first violated property.
#[must_use]
pub fn explore_full(bounds: &Bounds) -> Explored {
    visit_full(bounds, |_| {})
}

/// Runs the search of `explore_full`, and calls `visit` for each state.
pub(super) fn visit_full(bounds: &Bounds, mut visit: impl FnMut(&FullState)) -> Explored {
    let mut explored = Explored::default();
    let first = FullState::initial(bounds);
    let mut seen: HashMap<u128, (u128, Option<Step>)> = HashMap::from([(first.fingerprint(), (0, None))]);
    let mut level = vec![first];
    while !level.is_empty() {
        let mut next_level = Vec::new();
        for state in std::mem::take(&mut level) {
            let fingerprint = state.fingerprint();
            visit(&state);
            let probe = bounds.probe_every > 0 && (fingerprint as u64).is_multiple_of(bounds.probe_every);
            if let Some(what) = check_state(&mut explored, &state, bounds, probe) {
                let trace: Vec<String> = trace(&seen, fingerprint).iter().map(|step| format!("{step:?}")).collect();
                explored.violation = Some(format!("{what}; after {}", trace.join(", ")));
                explored.states = seen.len();
                return explored;
            }
            state.next(bounds, |step, next| {
                explored.steps += 1;
                if seen.len() < bounds.states_max
                    && let Entry::Vacant(vacant) = seen.entry(next.fingerprint())
                {
                    vacant.insert((fingerprint, Some(step)));
                    next_level.push(next);
                }
            });
        }
        explored.states = seen.len();
        if seen.len() >= bounds.states_max {
            explored.whole_to = explored.depth;
            return explored;
        }
        explored.depth += u32::from(!next_level.is_empty());
        level = next_level;
    }
    (explored.whole_to, explored.is_whole) = (explored.depth, true);
    explored
}

fn trace(seen: &HashMap<u128, (u128, Option<Step>)>, mut fingerprint: u128) -> Vec<Step> {
    let mut trace = Vec::new();
    while let Some((before, Some(step))) = seen.get(&fingerprint) {
        trace.push(*step);
        fingerprint = *before;
    }
    trace.reverse();
    trace
}

/// Runs random walks from the initial state, and stops at the first violated property. Walks reach far deeper than an
/// exhaustive search.
#[must_use]
pub fn random_walks(bounds: &Bounds, walks: u64, seed: u64) -> Explored {
    visit_random_walks(bounds, walks, seed, |_| {})
}

/// Runs the walks of `random_walks`, and calls `visit` for each state.
pub(super) fn visit_random_walks(
    bounds: &Bounds,
    walks: u64,
    seed: u64,
    mut visit: impl FnMut(&FullState),
) -> Explored {
    let mut explored = Explored::default();
    for walk in 0..walks {
        let mut random = seed.wrapping_add(walk).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut draw = |n: usize| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (random >> 33) as usize % n.max(1)
        };
        let (mut state, mut trace) = (FullState::initial(bounds), Vec::new());
        let mut violation = None;
        for _ in 0..WALK_STEPS {
            let at = draw(state.machines.len());
            let mut successors: Vec<(Step, FullState)> = Vec::new();
            state.next_of(at, bounds, &mut |step, next| successors.push((step, next)));
            // Ignore steps that do not change the state.
            successors.retain(|(_, next)| next.fingerprint() != state.fingerprint());
            if successors.is_empty() {
                continue;
            }
            let (step, next) = successors.swap_remove(draw(successors.len()));
            (state, explored.steps) = (next, explored.steps + 1);
            visit(&state);
            trace.push(format!("{step:?}"));
            explored.depth = explored.depth.max(trace.len() as u32);
            violation = safety_violation(&state.logs, bounds.looking);
            if violation.is_some() {
                break;
            }
        }
        if let Some(what) = violation.or_else(|| check_state(&mut explored, &state, bounds, bounds.probe_every > 0)) {
            explored.violation = Some(format!("{what}; after {}", trace.join(", ")));
            return explored;
        }
    }
    explored
}

/// Searches for an injected bug with random walks. Returns the total number of steps taken and the trace of the
/// violation.
#[must_use]
pub fn find_violation() -> Option<(usize, String)> {
    let bounds = |machines, visibility| Bounds {
        machines,
        expect: 3,
        crashes: 2,
        wipes: 1,
        call_offs: 3,
        rounds: u64::MAX,
        looking: visibility,
        reborn_low: true,
        states_max: 0,
        probe_every: 0,
    };
    let configs = [(3, Visibility::Blind), (4, Visibility::Blind), (5, Visibility::Blind), (5, Visibility::True)];
    let mut steps = 0;
    for round in 0..WALK_ROUNDS {
        for (machines, visibility) in configs {
            let walked = random_walks(&bounds(machines, visibility), WALKS_PER_ROUND, 1 + round * WALKS_PER_ROUND);
            steps += walked.steps;
            if let Some(what) = walked.violation {
                return Some((steps as usize, what));
            }
        }
    }
    None
}
