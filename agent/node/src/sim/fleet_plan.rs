//! Generates runs of twenty minutes or more, in which agents restart, pause, die, are cut off and take over addresses.
//!
//! A run is a series of incidents. A quiet period follows most of them, at whose end `fleet` checks what each agent has
//! reported. One agent pauses and another dies for over ten minutes, so that departed members are dropped in between.

use super::clock::NOMINAL_RATE;
use super::fleet::QUIET_US;
use super::plan::{Action, AgentPlan, Knobs, MS, Plan, SECOND, Step};
use super::random::{Random, random_index};

const MINUTE: u64 = 60 * SECOND;
/// The agents that start only during the run.
const NEWCOMERS: usize = 3;

pub(super) fn draw(seed: u64) -> Plan {
    let mut random = Random::of(seed, "fleet", 0);
    let initial = random.between(6, 8) as usize;
    let until_us = random.between(19, 24) * MINUTE;
    let agent = |at: usize| AgentPlan {
        start_us: if at < initial { at as u64 * 300 * MS } else { random.between(MINUTE, until_us - 3 * MINUTE) },
        bootstrap: at == 0,
        join: (0..initial).collect(),
        pace: NOMINAL_RATE,
        ..AgentPlan::default()
    };
    let agents: Vec<AgentPlan> = (0..initial + NEWCOMERS).map(agent).collect();
    let knobs = Knobs {
        is_fleet: true,
        // Even seeds form a mesh, and odd ones behave like a large cluster.
        mesh_max: if seed.is_multiple_of(2) { 0 } else { 3 },
        tombstone_us: if random.chance(500) { 10 * MINUTE } else { 0 },
        events_us: random.between(2_000, 6_000) * MS,
        replicas_max: 5,
        name_hold_us: 5 * SECOND,
        replace_after_us: 20 * SECOND,
        stabilization_us: 2 * SECOND,
        flap_window_us: 30 * SECOND,
        delay_us_max: random.pick(&[MS, 3 * MS, 15 * MS]).unwrap_or(MS),
        loss: if random.chance(400) { random.log_between(1, 30) } else { 0 },
        segment_bytes: 64 << 10,
        checkpoint_entries: 50,
        ..Knobs::calm()
    };
    let steps = steps(&mut random, initial, until_us);
    Plan { seed, agents, knobs, script: Vec::new(), consumers: Vec::new(), calm_at_us: until_us + QUIET_US, steps }
}

fn steps(random: &mut Random, initial: usize, until_us: u64) -> Vec<Step> {
    let mut order: Vec<usize> = (0..initial).collect();
    let sleeper = order.swap_remove(random_index(random, order.len()));
    let victim = order.swap_remove(random_index(random, order.len()));
    let pause_at = random.between(30 * SECOND, 2 * MINUTE);
    let pause_us = random.between(11 * MINUTE, 15 * MINUTE);
    let death_at = (pause_at + random.below(90 * SECOND)).saturating_sub(10 * SECOND);
    let mut steps =
        vec![Step { at_us: death_at, action: Action::Kill { agent: victim, down_us: until_us - death_at } }];
    // The agent is away for over ten minutes, either paused or running without a network.
    let action = match random.chance(700) {
        true => Action::Pause { agent: sleeper, for_us: pause_us },
        false => Action::Unplug { agent: sleeper, for_us: pause_us },
    };
    steps.push(Step { at_us: pause_at, action });
    let mut at_us = 15 * SECOND;
    while at_us < until_us - 2 * MINUTE {
        // A restart of all agents would end the long pause.
        let may_restart_all = !(pause_at..pause_at + pause_us + MINUTE).contains(&at_us);
        let mut ended_us = at_us;
        for _ in 0..random.between(1, 3) {
            let began_us = at_us + random.below(5 * SECOND);
            for (later_us, action) in incident(random, &order, initial, may_restart_all) {
                ended_us = ended_us.max(began_us + later_us);
                steps.push(Step { at_us: (began_us + later_us).min(until_us), action });
            }
        }
        at_us = ended_us + if random.chance(750) { QUIET_US + 35 * SECOND } else { random.below(20 * SECOND) };
    }
    steps.sort_by_key(|step| step.at_us);
    steps
}

/// Returns the actions of one incident among `agents`, each with its delay.
fn incident(random: &mut Random, agents: &[usize], initial: usize, may_restart_all: bool) -> Vec<(u64, Action)> {
    let at = random_index(random, agents.len());
    let (agent, other) = (agents[at], agents[(at + 1) % agents.len()]);
    let down_us = random.pick(&[100, 2_000, 8_000, 30_000]).unwrap_or(100) * MS;
    let cut_us = random.log_between(SECOND, 150 * SECOND);
    let action = match random.below(16) {
        0 => Action::Kill { agent, down_us },
        1 => Action::Stop { agent, down_us },
        2 | 3 => {
            let gap_us = random.between(1, 6) * SECOND;
            let restart = |(turn, agent): (usize, &usize)| {
                (turn as u64 * gap_us, Action::Stop { agent: *agent, down_us: 200 * MS })
            };
            return agents.iter().enumerate().map(restart).collect();
        }
        4 => Action::Pause { agent, for_us: random.log_between(500 * MS, 30 * SECOND) },
        5 | 6 => return vec![(0, Action::Isolate { agent }), (cut_us, Action::Heal)],
        7 => return vec![(0, Action::Halves { left: vec![agent, other] }), (cut_us, Action::Heal)],
        8 => Action::Move { agent, down_us },
        9 | 10 => Action::TakeAddress { agent, from: other, down_us: down_us + SECOND },
        11 => {
            Action::TakeAddress { agent: initial + random_index(random, NEWCOMERS), from: agent, down_us: 30 * SECOND }
        }
        12 => Action::Wipe { agent, down_us },
        13 => Action::Leave { agent, down_us },
        _ if may_restart_all => Action::CrashAll { down_us: down_us.min(8 * SECOND) },
        _ => Action::Reset { agent },
    };
    vec![(0, action)]
}
