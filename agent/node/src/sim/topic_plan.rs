//! Generates plans with topics: up to nine agents, three of which hold the main log, and up to six shards at a time.
//!
//! They have the usual faults, except those that corrupt or copy a disk, whose safety conditions know only the main
//! log.

use super::fault_schedule::{self, FaultPhase, downtime};
use super::generate;
use super::move_plan::move_fault;
use super::plan::{Action, AgentPlan, Knobs, MS, Plan, SECOND, Step};
use super::random::{Random, random_index};

/// The minimum and maximum duration of the fault phase.
const DURATION_US: (u64, u64) = (14 * SECOND, 30 * SECOND);
/// The number of names of topics, and the maximum number of shards of each.
const TOPICS: u8 = 2;
const TOPIC_SHARDS_MAX: u64 = 3;
/// The maximum number of faults of each kind that concerns shards.
const FAULTS_PER_KIND_MAX: u64 = 4;

pub(super) fn draw(seed: u64) -> Plan {
    let mut random = Random::of(seed, "topics", 0);
    let n = random.pick(&[3, 3, 4, 5, 5, 6, 7, 9]).unwrap_or(3);
    let phase = FaultPhase::lasting(random.between(DURATION_US.0, DURATION_US.1));
    let has_zones = random.chance(300);
    let agents = generate::agents(&mut random, n).into_iter().enumerate().map(|(at, agent)| AgentPlan {
        bootstrap: at == 0,
        zone: has_zones.then(|| format!("zone-{}", at % 3)),
        ..agent
    });
    let agents = agents.collect();
    let knobs = Knobs {
        replicas_max: 3,
        replace_after_us: random.pick(&[2, 5, 600]).unwrap_or(5) * SECOND,
        stabilization_us: random.between(500, 2_000) * MS,
        flap_window_us: 10 * SECOND,
        events_us: 0,
        topics_us: random.between(40, 300) * MS,
        ..generate::knobs(&mut random)
    };
    let mut steps = fault_schedule::steps(&mut random, &phase, n, false);
    // Fewer faults of other kinds leave time for topics to be created and used.
    let share = random.pick(&[100, 300, 600]).unwrap_or(300);
    steps.retain(|step| !damages_disk(&step.action) && (ends_fault(&step.action) || random.chance(share)));
    steps.extend(fault_schedule::operators(&mut random, &phase, n));
    steps.extend(fault_schedule::retention(&mut random, &phase, n));
    (0..TOPICS).for_each(|topic| steps.extend(life_of_topic(&mut random, &phase, n, topic)));
    steps.extend(shard_faults(&mut random, &phase, n));
    steps.sort_by_key(|step| step.at_us);
    let script = vec![generate::calls(Random::of(seed, "client", 0), n, phase.calm_at_us, SECOND)];
    Plan { seed, agents, knobs, script, consumers: Vec::new(), calm_at_us: phase.calm_at_us, steps }
}

pub(super) fn damages_disk(action: &Action) -> bool {
    matches!(
        action,
        Action::Tear { torn: true, .. }
            | Action::Rot { .. }
            | Action::LoseWrite { .. }
            | Action::MisdirectWrite { .. }
            | Action::StaleTail { .. }
            | Action::Clone { .. }
            | Action::StartClone { .. }
            | Action::RestartClones { .. }
            | Action::Backup { .. }
            | Action::Restore { .. }
    )
}

pub(super) fn ends_fault(action: &Action) -> bool {
    matches!(action, Action::Heal | Action::Weather { .. })
}

/// Creates a topic, and perhaps deletes and creates it again several times. Some agents crash meanwhile.
fn life_of_topic(random: &mut Random, phase: &FaultPhase, n: usize, topic: u8) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut at_us = random.between(2 * SECOND, 7 * SECOND);
    while at_us < phase.calm_at_us {
        let (shards, replicas) = (random.between(1, TOPIC_SHARDS_MAX) as u32, if random.chance(200) { 5 } else { 3 });
        let deleted_at_us = at_us + random.log_between(SECOND, 60 * SECOND);
        let create = (at_us, Action::CreateTopic { topic, shards, replicas });
        for (at_us, action) in [create, (deleted_at_us, Action::DeleteTopic { topic })] {
            let (agent, down_us) = (random_index(random, n), downtime(random));
            let crash = match random.below(6) {
                0 | 1 => Some(Action::CrashAtFolderStep { agent, steps: random.below(14), down_us }),
                2 => Some(Action::Tear { agent, calls: random.below(80), torn: false, down_us }),
                _ => None,
            };
            steps.extend(crash.into_iter().chain([action]).map(|action| Step { at_us, action }));
        }
        at_us = deleted_at_us + random.log_between(10 * MS, 5 * SECOND);
    }
    steps.retain(|step| step.at_us < phase.calm_at_us);
    steps
}

fn shard_faults(random: &mut Random, phase: &FaultPhase, n: usize) -> Vec<Step> {
    let mut steps = Vec::new();
    for kind in 0..7 {
        let count = if random.chance(500) { random.log_between(1, FAULTS_PER_KIND_MAX) } else { 0 };
        for _ in 0..count {
            let at_us = random.between(6 * SECOND, phase.calm_at_us - SECOND);
            let (agent, shard, down_us) = (random_index(random, n), random_index(random, 6), downtime(random));
            let mut add = |later_us: u64, action| steps.push(Step { at_us: at_us + later_us, action });
            match kind {
                0 => add(0, Action::TrimShard { shard, behind: random.below(20) }),
                // The agent misses a trim of every shard, and must reset its replicas.
                1 => {
                    add(0, Action::Kill { agent, down_us: 6 * SECOND });
                    (0..6).for_each(|shard| add(3 * SECOND, Action::TrimShard { shard, behind: 0 }));
                }
                2 if random.chance(500) => {
                    add(0, Action::LoseShardFolder { agent, shard, down_us });
                    if random.chance(500) {
                        add(down_us, Action::Rebuild { agent });
                    }
                }
                2 => add(0, Action::LoseCatalog { agent, down_us }),
                3 => {
                    add(0, Action::SlowLinks { bytes_per_second: Some(random.log_between(20_000, 400_000)) });
                    add(random.between(1, 6) * SECOND, Action::SlowLinks { bytes_per_second: None });
                }
                4 => add(0, move_fault(random)),
                // The first agent may be the only join address of one that starts later.
                5 => add(0, Action::Retire { agent: agent.max(1) }),
                _ => add(0, Action::Drain { agent, for_us: random.log_between(300, 8_000) * MS }),
            }
        }
    }
    steps.retain(|step| step.at_us < phase.calm_at_us);
    steps
}
