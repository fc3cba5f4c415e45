//! Converts some generated simulation plans so that they start with an `--expect` bootstrap, followed by the usual
//! faults.
//!
//! In a converted plan, no agent has `--bootstrap`. Identically configured machines wait for each other, and some start
//! late. During the bootstrap, machines lose power, disks and connectivity.
//!
//! The conversion uses its own random number stream, so it does not change the plans that are not converted.

use super::plan::{Action, MS, Plan, SECOND, Step};
use super::random::{Random, random_index};
use crate::bootstrap::EXPECT_MAX;

/// The share of plans that are converted, in thousandths.
const SHARE: u64 = 250;
/// The period in which all agents start, except for those that start late on purpose.
const STARTS_WITHIN_US: u64 = 6 * SECOND;
/// The time window for bootstrap faults. The window surrounds the moment at which enough agents are running for a
/// bootstrap. The two values are the durations before and after that moment.
const FAULT_WINDOW_US: (u64, u64) = (500 * MS, 5 * SECOND);
/// The maximum number of bootstrap faults.
const FAULTS_MAX: u64 = 4;
/// The smallest `--expect` value with which the bootstrap tolerates one lost disk. With a smaller value, every initial
/// member is needed.
const WIPE_EXPECT_MIN: usize = 3;
/// The share of such bootstraps in which an agent loses its disk right after its vote, in thousandths. The log is created
/// within milliseconds of the votes, so a wipe at a random time rarely strikes in between.
const WIPE_AFTER_VOTE_SHARE: u64 = 300;

/// Converts `plan` to an `--expect` bootstrap, if a random draw from the plan's seed selects it. Plans with two
/// `--bootstrap` agents are left unchanged.
pub(super) fn maybe_use_expect(plan: &mut Plan) {
    let mut random = Random::of(plan.seed, "together", 0);
    let bootstrappers = plan.agents.iter().filter(|a| a.bootstrap && !a.foreign).count();
    if !random.chance(SHARE) || bootstrappers != 1 {
        return;
    }
    let ours: Vec<usize> = (0..plan.agents.len()).filter(|at| !plan.agents[*at].foreign).collect();
    let most = if ours.len() >= WIPE_EXPECT_MIN { ours.len().min(EXPECT_MAX) } else { 1 };
    let odd: Vec<usize> = (1..=most).filter(|n| n % 2 == 1 && (*n > 1 || most == 1)).collect();
    let expect = random.pick(&odd).unwrap_or(1);
    // Limit how many agents start late. If a majority of the join addresses did not respond, a cluster could already
    // exist at those addresses, so no agent would bootstrap.
    let mut may_be_late = expect / 2;
    for at in &ours {
        let agent = &mut plan.agents[*at];
        (agent.bootstrap, agent.expect, agent.join) = (false, expect, ours.clone());
        let is_late = agent.start_us > STARTS_WITHIN_US;
        if is_late && may_be_late == 0 {
            agent.start_us = random.below(STARTS_WITHIN_US);
        }
        may_be_late -= usize::from(is_late && may_be_late > 0);
    }
    let mut starts: Vec<u64> = ours.iter().map(|at| plan.agents[*at].start_us).collect();
    starts.sort_unstable();
    // The time at which enough agents are running for a bootstrap, even if the other agents do not respond yet.
    let bootstrap_us = starts[ours.len() - 1 - (expect / 2).min(ours.len() - expect)];
    let bootstrap_faults = bootstrap_faults(&mut random, ours.len(), expect, bootstrap_us);
    let until_us = plan.calm_at_us.saturating_sub(SECOND);
    plan.steps.extend(bootstrap_faults.into_iter().map(|step| Step { at_us: step.at_us.min(until_us), ..step }));
    plan.steps.sort_by_key(|step| step.at_us);
}

/// Generates faults around the time of the bootstrap. Their targets are random, and at most one disk is lost.
fn bootstrap_faults(random: &mut Random, n: usize, expect: usize, bootstrap_us: u64) -> Vec<Step> {
    let mut steps = Vec::new();
    for _ in 0..random.below(FAULTS_MAX + 1) {
        let at_us = (bootstrap_us + random.below(FAULT_WINDOW_US.0 + FAULT_WINDOW_US.1))
            .saturating_sub(FAULT_WINDOW_US.0)
            .max(1);
        let agent = random_index(random, n);
        let down_us = random.log_between(100, 20_000) * MS;
        let (first, later) = match random.below(10) {
            0 | 1 => (Action::Crash { agent, down_us }, None),
            2 => (Action::Tear { agent, calls: random.below(40), torn: false, down_us }, None),
            3 => (Action::CrashAll { down_us: down_us.min(2 * SECOND) }, None),
            4 | 5 if expect >= WIPE_EXPECT_MIN => (Action::Wipe { agent, down_us }, None),
            6 => (Action::Pause { agent, for_us: random.log_between(100, 12_000) * MS }, None),
            7 => (Action::Isolate { agent }, Some(Action::Heal)),
            8 => (Action::Move { agent, down_us: 300 * MS }, None),
            _ => (Action::Kill { agent, down_us }, None),
        };
        let healed = later.map(|action| Step { at_us: at_us + random.between(300, 6_000) * MS, action });
        steps.push(Step { at_us, action: first });
        steps.extend(healed);
    }
    if expect >= WIPE_EXPECT_MIN && random.chance(WIPE_AFTER_VOTE_SHARE) {
        let (agent, down_us) = (random_index(random, n), random.log_between(100, 20_000) * MS);
        steps.push(Step { at_us: 1, action: Action::WipeAfterVote { agent, down_us } });
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::super::{Faults, run};
    use super::*;

    /// In each converted plan, all agents have the same `--expect` value, join each other, and lack `--bootstrap`.
    #[test]
    fn some_generated_plans_bootstrap_with_expect_flag() {
        for faults in [Faults::All, Faults::Membership] {
            let drawn = |seed| Plan::draw_with(seed, faults);
            let together = (0..200).map(drawn).filter(|plan| plan.agents.iter().any(|a| a.expect > 0));
            let plans: Vec<Plan> = together.collect();
            assert!((25..=75).contains(&plans.len()), "{} of 200, {faults:?}", plans.len());
            for plan in &plans {
                let expect = plan.agents[0].expect;
                let ours = plan.agents.iter().filter(|a| !a.foreign);
                assert!(
                    ours.clone().all(|a| !a.bootstrap && a.expect == expect && a.join.len() == ours.clone().count())
                );
            }
        }
    }

    /// Machines lose power or their disks after casting bootstrap votes, and a log is still created.
    #[test]
    fn generated_runs_bootstrap_despite_early_faults() {
        let plans = (0..400).map(|seed| Plan::draw_with(seed, Faults::All));
        let early = |plan: &Plan| {
            let begun = plan.agents.iter().map(|a| a.start_us).max().unwrap_or_default();
            plan.agents[0].expect > 2 && plan.steps.iter().any(|s| s.at_us < begun + 2 * SECOND)
        };
        let mut bootstrapped = 0;
        for mut plan in plans.filter(early).take(6) {
            plan.script.clear();
            let report = run(plan, false);
            assert_eq!(report.violation, None, "seed {}", report.plan.seed);
            bootstrapped += report.counters.get("founded together");
        }
        assert_eq!(bootstrapped, 6);
    }
}
