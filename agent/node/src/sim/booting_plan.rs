//! Generates the boot of a fleet: servers and light agents start in any order, while networks are late, clocks are wrong,
//! names are slow, and the operator corrects token files.
//!
//! Most fleets have a cluster token. The others have certificate files, and `--bootstrap` on their first machine. Fewer
//! servers than `--expect` are ever cut off together with each other, because those would found a second cluster.

use super::clock::NOMINAL_RATE;
use super::generate;
use super::plan::{Action, AgentPlan, Knobs, MS, Plan, SECOND, Step, TokenFile};
use super::random::{Random, random_index};
use super::resolver::{FLEET, SERVERS};

const EXPECT: usize = 3;
/// The time by which every network is up, every clock is set and every file is right.
const REPAIRED_US: u64 = 25 * SECOND;
const CALM_US: u64 = 40 * SECOND;
const YEAR_US: i64 = 365 * 86_400 * SECOND as i64;

pub(super) fn draw(seed: u64) -> Plan {
    let mut random = Random::of(seed, "booting", 0);
    let has_token = !seed.is_multiple_of(4);
    let (servers, light) = (random.between(3, 5) as usize, random.between(2, 3) as usize);
    let name = if random.chance(400) { FLEET } else { SERVERS };
    let mut agents: Vec<AgentPlan> = (0..servers + light)
        .map(|at| AgentPlan {
            start_us: random.below(8 * SECOND),
            bootstrap: !has_token && at == 0,
            expect: if has_token && at < servers { EXPECT } else { 0 },
            pace: NOMINAL_RATE,
            light: at >= servers,
            tokens: TokenFile::Both,
            join_name: Some(name.into()),
            ..AgentPlan::default()
        })
        .collect();
    let mut steps = wrong_clocks(&mut random, &mut agents);
    steps.extend(late_networks(&mut random, agents.len()));
    if has_token {
        steps.extend(wrong_files(&mut random, &mut agents, servers));
    }
    // A machine has one network, which comes up at the latest of the times that were drawn for it.
    let unplugged =
        |step: &Step| if let Action::Unplug { agent, for_us } = step.action { Some((agent, for_us)) } else { None };
    let outages: Vec<_> = steps.iter().filter_map(unplugged).collect();
    steps.retain(|step| unplugged(step).is_none_or(|own| !outages.iter().any(|it| it.0 == own.0 && it.1 > own.1)));
    steps.sort_by_key(|step| step.at_us);
    let knobs = Knobs {
        boots: true,
        has_cluster_token: has_token,
        access_us: if has_token { random.between(100, 400) * MS } else { 0 },
        cert_ttl_secs: 30 * 86_400,
        name_hold_us: 5 * SECOND,
        stabilization_us: 2 * SECOND,
        flap_window_us: 10 * SECOND,
        delay_us_max: random.pick(&[MS, 3 * MS, 15 * MS]).unwrap_or(MS),
        loss: if random.chance(300) { random.log_between(1, 50) } else { 0 },
        ..Knobs::calm()
    };
    let script = vec![generate::calls(Random::of(seed, "client", 0), servers, CALM_US, 2 * SECOND)];
    Plan { seed, agents, knobs, script, consumers: Vec::new(), calm_at_us: CALM_US, steps }
}

fn repair(random: &mut Random, action: Action) -> Step {
    Step { at_us: random.between(SECOND, REPAIRED_US), action }
}

/// Lets none, some or all machines boot in 1970, a year behind or five years ahead.
fn wrong_clocks(random: &mut Random, agents: &mut [AgentPlan]) -> Vec<Step> {
    let share = random.pick(&[0, 0, 400, 1_000]).unwrap_or(0);
    let wall_us = random.pick(&[-57 * YEAR_US, -57 * YEAR_US, -YEAR_US, 5 * YEAR_US]).unwrap_or(0);
    let mut steps = Vec::new();
    for (agent, plan) in agents.iter_mut().enumerate() {
        if random.chance(share) {
            plan.wall_us = wall_us;
            steps.push(repair(random, Action::Clock { agent, by_us: -wall_us }));
        }
    }
    steps
}

/// Delays the networks and the name servers, and makes one machine lossy or restarts it.
fn late_networks(random: &mut Random, n: usize) -> Vec<Step> {
    let mut steps = Vec::new();
    for agent in 0..n {
        if random.chance(250) {
            steps
                .push(Step { at_us: 0, action: Action::Unplug { agent, for_us: random.between(SECOND, REPAIRED_US) } });
        }
    }
    if random.chance(400) {
        let (delay_us, fail) = (random.log_between(100 * MS, 10 * SECOND), random.chance(400));
        steps.push(Step { at_us: 0, action: Action::SlowNames { delay_us, fail } });
        steps.push(repair(random, Action::SlowNames { delay_us, fail: false }));
    }
    let agent = random_index(random, n);
    match random.below(4) {
        0 => steps.push(Step { at_us: 0, action: Action::Lossy { agent, loss: random.between(200, 500) } }),
        1 => steps.push(repair(random, Action::Crash { agent, down_us: 2 * SECOND })),
        _ => {}
    }
    steps
}

/// Gives one machine a wrong token, or lets the servers' files lack the light token while their network is down.
fn wrong_files(random: &mut Random, agents: &mut Vec<AgentPlan>, servers: usize) -> Vec<Step> {
    let edit = |agent| Action::EditTokens { agent, tokens: TokenFile::Both };
    match random.below(5) {
        0 => {
            let agent = random_index(random, agents.len());
            agents[agent].tokens = TokenFile::Wrong;
            vec![repair(random, edit(agent))]
        }
        1 => {
            agents.push(AgentPlan { start_us: 0, tokens: TokenFile::Wrong, wall_us: 0, ..agents[0].clone() });
            vec![repair(random, Action::RemoveStranger { agent: agents.len() - 1 })]
        }
        2 => {
            // A token that is added after the founding needs `quorate token add`.
            agents[..servers].iter_mut().for_each(|agent| agent.tokens = TokenFile::Servers);
            let unplug = |agent| Step { at_us: 0, action: Action::Unplug { agent, for_us: REPAIRED_US + SECOND } };
            (0..servers).flat_map(|agent| [unplug(agent), repair(random, edit(agent))]).collect()
        }
        _ => Vec::new(),
    }
}
