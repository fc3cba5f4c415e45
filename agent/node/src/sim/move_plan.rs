//! Generates small and short plans in which replicas of shards move often: one topic with up to three shards, on four
//! to six agents that start late, die, return, are wiped, or are removed. Further faults strike in the middle of moves.

use super::action::{MoveFault, MovePhase, MoveVictim};
use super::clock::NOMINAL_RATE;
use super::generate;
use super::plan::{Action, AgentPlan, Knobs, MS, Plan, SECOND, Step};
use super::random::{Random, random_index};

/// The time of the first fault, by which the topic usually exists.
const FIRST_US: u64 = 2 * SECOND;
/// The minimum and maximum duration of the fault phase.
const DURATION_US: (u64, u64) = (4 * SECOND, 9 * SECOND);
/// The minimum and maximum interval between two faults that cause moves.
const PAUSE_US: (u64, u64) = (200 * MS, 2 * SECOND);
/// The maximum number of faults that wait for a move.
const MOVE_FAULTS_MAX: u64 = 4;
const SHARDS_MAX: u64 = 3;

pub(super) fn draw(seed: u64) -> Plan {
    let mut random = Random::of(seed, "moves", 0);
    let n = random.pick(&[4, 4, 4, 4, 4, 5, 5, 6]).unwrap_or(4);
    let calm_at_us = FIRST_US + random.between(DURATION_US.0, DURATION_US.1);
    let agents = agents(&mut random, n, calm_at_us);
    let knobs = Knobs {
        replicas_max: 3,
        replace_after_us: random.between(1_000, 2_500) * MS,
        stabilization_us: random.between(0, 500) * MS,
        flap_window_us: random.between(2, 5) * SECOND,
        name_hold_us: SECOND,
        idle_us: random.between(1_000, 2_000) * MS,
        events_us: 0,
        topics_us: random.between(300, 1_200) * MS,
        ends_once_settled: true,
        ..generate::knobs(&mut random)
    };
    let shards = random.between(1, SHARDS_MAX) as u32;
    let replicas = if n > 4 && random.chance(300) { 5 } else { 3 };
    let mut steps = vec![Step { at_us: SECOND, action: Action::CreateTopic { topic: 0, shards, replicas } }];
    let mut at_us = FIRST_US + random.below(SECOND);
    while at_us < calm_at_us {
        let fault = fault(&mut random, n).into_iter();
        steps.extend(fault.map(|(later_us, action)| Step { at_us: at_us + later_us, action }));
        at_us += random.between(PAUSE_US.0, PAUSE_US.1);
    }
    for _ in 0..random.between(0, MOVE_FAULTS_MAX) {
        steps.push(Step { at_us: random.between(SECOND, calm_at_us - 2 * SECOND), action: move_fault(&mut random) });
    }
    for _ in 0..random.below(4) {
        let action = Action::TrimShard { shard: random_index(&mut random, shards as usize), behind: random.below(3) };
        steps.push(Step { at_us: random.between(FIRST_US, calm_at_us), action });
    }
    if random.chance(50) {
        steps.push(Step { at_us: random.between(FIRST_US, calm_at_us), action: Action::DeleteTopic { topic: 0 } });
    }
    steps.retain(|step| step.at_us < calm_at_us);
    steps.sort_by_key(|step| step.at_us);
    Plan { seed, agents, knobs, script: Vec::new(), consumers: Vec::new(), calm_at_us, steps }
}

/// Generates agents of which some start after the topic is created, so that its shards fill up or spread out.
fn agents(random: &mut Random, n: usize, calm_at_us: u64) -> Vec<AgentPlan> {
    let early = random.pick(&[1, 3, 3, 3, 3, n, n]).unwrap_or(n);
    let zones = random.pick(&[0, 0, 0, 2, 3]).unwrap_or(0);
    let agent = |at: usize| AgentPlan {
        start_us: if at < early { at as u64 * 10 * MS } else { random.between(SECOND, calm_at_us / 2) },
        bootstrap: at == 0,
        join: if at == 0 { Vec::new() } else { (0..n).collect() },
        pace: NOMINAL_RATE,
        zone: (zones > 0).then(|| format!("zone-{}", random.below(zones))),
        ..AgentPlan::default()
    };
    (0..n).map(agent).collect()
}

/// Generates a fault that may cause moves, as actions with their delays.
fn fault(random: &mut Random, n: usize) -> Vec<(u64, Action)> {
    let (agent, shard) = (random_index(random, n), random_index(random, SHARDS_MAX as usize));
    let (down_us, long_us) = (random.log_between(50, 1_000) * MS, random.between(3, 7) * SECOND);
    let fault = match random.below(24) {
        0..=3 => Action::Crash { agent, down_us: long_us },
        4 => return vec![(0, Action::Isolate { agent }), (long_us, Action::Heal)],
        5 => Action::Pause { agent, for_us: long_us },
        6 => Action::Retire { agent },
        7..=9 => Action::Wipe { agent, down_us },
        10..=13 => Action::Remove { agent, heir: None },
        14..=16 => Action::Leave { agent, down_us },
        17 => Action::Forget { agent },
        18 => Action::LoseShardFolder { agent, shard, down_us },
        19 => {
            let loss = Action::LoseShardFolder { agent, shard, down_us };
            return vec![(0, loss), (down_us, Action::Rebuild { agent })];
        }
        20 => Action::LoseCatalog { agent, down_us },
        21 => Action::Drain { agent, for_us: long_us / 2 },
        22 => Action::FullDisk { agent, free: random.below(16 << 10), for_us: long_us / 2 },
        _ => Action::CrashAtFolderStep { agent, steps: random.below(14), down_us },
    };
    vec![(0, fault)]
}

/// Generates a fault that waits for a move.
pub(super) fn move_fault(random: &mut Random) -> Action {
    use {MoveFault as Fault, MovePhase as Phase, MoveVictim as Victim};
    let phases = [Phase::Planned, Phase::Learning, Phase::Joint, Phase::Joint, Phase::Releasing];
    let victims = [Victim::Newcomer, Victim::Outgoing, Victim::ShardLeader, Victim::ShardLeader, Victim::MainLeader];
    let faults = [
        Fault::Crash,
        Fault::Crash,
        Fault::CrashAll,
        Fault::Isolate,
        Fault::Isolate,
        Fault::Deaf,
        Fault::Pause,
        Fault::Wipe,
        Fault::Remove,
        Fault::LoseCatalog,
        Fault::LoseFolder,
    ];
    Action::DuringMove {
        phase: random.pick(&phases).unwrap_or(Phase::Planned),
        victim: random.pick(&victims).unwrap_or(Victim::Newcomer),
        fault: random.pick(&faults).unwrap_or(Fault::Crash),
        for_us: random.log_between(50, 6_000) * MS,
    }
}
