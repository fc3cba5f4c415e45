//! Breadth-first search of the reduced model.
//!
//! Visited states are stored as 128-bit fingerprints, so two states with the same fingerprint count as one. Among 100
//! million states, the probability of that is below 1e-22.

use super::bounds::{Bounds, Explored};
use super::cache::TransitionCache;
use super::liveness::check_liveness;
use super::machine::{describe, is_blocked, safety_violation};
use super::reduced_model::{Action, ReducedState};
use std::collections::HashMap;
use std::collections::hash_map::Entry;

/// A state fingerprint. Not a `u128`, whose alignment would make each map entry 50% larger.
type Fingerprint = [u64; 2];

fn fingerprint(state: &ReducedState) -> Fingerprint {
    let fingerprint = state.fingerprint();
    [fingerprint as u64, (fingerprint >> 64) as u64]
}

/// Searches all states of the reduced model within `bounds`, and stops at the first violated property.
#[must_use]
pub fn explore(bounds: &Bounds) -> Explored {
    visit(bounds, |_, _| {})
}

/// Runs the search of `explore`, and calls `visit` for each state.
pub(super) fn visit(bounds: &Bounds, mut visit: impl FnMut(&TransitionCache, &ReducedState)) -> Explored {
    let (mut explored, mut cache) = (Explored::default(), TransitionCache::new(bounds));
    let first = ReducedState::initial(&mut cache);
    // `seen` numbers the states in discovery order; `parents` holds the number of each state's predecessor.
    let (mut seen, mut parents) = (HashMap::from([(fingerprint(&first), 0_u32)]), vec![0_u32]);
    let (mut level, mut level_start) = (vec![first], 0_u32);
    while !level.is_empty() {
        let mut next_level = Vec::new();
        for (index, state) in (level_start..).zip(std::mem::take(&mut level)) {
            visit(&cache, &state);
            if let Some(what) = check_state(&mut explored, &cache, &state) {
                let trace = trace(&mut cache, &seen, &parents, index).join(", ");
                explored.violation = Some(format!("{what}; after {trace}"));
                explored.states = seen.len();
                return explored;
            }
            let mut with_new_log = Vec::new();
            explored.late += state.next(&mut cache, |at, what, next| {
                explored.steps += 1;
                if next.logs != state.logs {
                    with_new_log.push((at, what, next.clone()));
                }
                let state_index = parents.len() as u32;
                if parents.len() < bounds.states_max
                    && let Entry::Vacant(vacant) = seen.entry(fingerprint(&next))
                {
                    vacant.insert(state_index);
                    parents.push(index);
                    next_level.push(next);
                }
            });
            // Check safety as soon as a state is discovered. A check at the time its successors are generated would
            // miss the states beyond `states_max`, which are never expanded.
            let violation = with_new_log.into_iter().find_map(|(at, what, next)| {
                safety_violation(&cache.logs.get(next.logs), bounds.looking)
                    .map(|violation| (violation, describe_step(&cache, at, what, &next)))
            });
            if let Some((violation, last)) = violation {
                let trace = trace(&mut cache, &seen, &parents, index).join(", ");
                explored.violation = Some(format!("{violation}; after {trace}, {last}"));
                explored.states = seen.len();
                return explored;
            }
        }
        explored.states = parents.len();
        if parents.len() >= bounds.states_max {
            explored.whole_to = explored.depth;
            return explored;
        }
        level_start = (parents.len() - next_level.len()) as u32;
        explored.depth += u32::from(!next_level.is_empty());
        level = next_level;
    }
    (explored.whole_to, explored.is_whole) = (explored.depth, true);
    explored
}

/// Adds a state to the statistics in `explored`. Also checks liveness for one in `probe_every` states, and returns the
/// reason if that check fails.
fn check_state(explored: &mut Explored, cache: &TransitionCache, state: &ReducedState) -> Option<String> {
    let (bounds, logs) = (&cache.bounds, cache.logs.get(state.logs));
    explored.founded += u64::from(!logs.is_empty());
    if bounds.probe_every == 0 || !fingerprint(state)[0].is_multiple_of(bounds.probe_every) {
        return None;
    }
    let machines = state.all(cache);
    match check_liveness(&machines, &logs) {
        Ok(()) => explored.formed += 1,
        Err(_) if is_blocked(&machines) => explored.blocked += 1,
        Err(what) => return Some(what),
    }
    None
}

/// Describes a step for a counterexample trace.
fn describe_step(cache: &TransitionCache, at: usize, action: Action, next: &ReducedState) -> String {
    format!("{action:?} m{at}: {}", describe(&cache.machines.get(next.machines[at]).member))
}

/// Reconstructs the trace to a state by replaying the steps from the initial state.
fn trace(cache: &mut TransitionCache, seen: &HashMap<Fingerprint, u32>, parents: &[u32], index: u32) -> Vec<String> {
    let mut indexes = vec![index];
    while let Some(before) = indexes.last().filter(|index| **index > 0).map(|index| parents[*index as usize]) {
        indexes.push(before);
    }
    let mut state = ReducedState::initial(cache);
    let mut trace = Vec::new();
    for index in indexes.into_iter().rev().skip(1) {
        let mut step: Option<(usize, Action, ReducedState)> = None;
        state.next(cache, |at, action, next| {
            if seen.get(&fingerprint(&next)) == Some(&index) {
                step = Some((at, action, next));
            }
        });
        let Some((at, action, next)) = step else { break };
        trace.push(describe_step(cache, at, action, &next));
        state = next;
    }
    trace
}
