//! Fleets that boot with faults, and machines that lose packets.

use super::plan;
use crate::sim::logs::LogName;
use crate::sim::plan::{Action, Faults, Plan, SECOND};
use crate::sim::world::World;

#[test]
fn fleet_becomes_one_cluster_whatever_happens_at_boot() {
    for seed in 0..16 {
        let report = crate::sim::run(Plan::draw_with(seed, Faults::Booting), false);
        assert_eq!(report.violation, None, "{}", report.plan);
    }
}

#[test]
fn bootstrap_waits_for_its_join_addresses_and_says_so() {
    let mut plan = plan(3);
    plan.agents[0].join = vec![0, 1, 2];
    plan.agents[2].start_us = 60 * SECOND;
    let mut w = World::new(plan);
    w.run_to(50 * SECOND);
    assert!(w.log_ids.is_empty());
    w.assert_problems_contain(0, &["c.sim:7373 has not answered", "once without --join"]);
    w.wait_converged(60 * SECOND);
    w.assert_single_log();
}

#[test]
fn five_percent_loss_everywhere_moves_no_leader() {
    let mut w = World::new(plan(3));
    w.wait_converged(30 * SECOND);
    let term = w.checker.term();
    (0..3).for_each(|agent| w.act(&Action::Lossy { agent, loss: 50 }));
    w.run_to(w.at + 120 * SECOND);
    w.assert_no_violation();
    assert_eq!(w.checker.term(), term);
}

#[test]
fn agent_names_its_lossy_link() {
    let mut w = World::new(plan(3));
    w.wait_converged(30 * SECOND);
    w.act(&Action::Lossy { agent: 2, loss: 400 });
    w.run_to(w.at + 10 * SECOND);
    w.assert_problems_contain(0, &["the link between a and c loses about"]);
    assert!(w.commits(1, LogName::Main, SECOND));
}
