//! Two machines with one name.

use super::plan;
use crate::sim::plan::{Action, MS, Plan, SECOND};
use crate::sim::world::World;

const HOLDER: usize = 3;
const NAMESAKE: usize = 4;

/// Returns a plan in which the fifth agent starts late, with the name of the fourth.
fn plan_with_namesake(has_own_authority: bool) -> Plan {
    let mut plan = plan(5);
    if has_own_authority {
        (plan.knobs.access_us, plan.knobs.cert_ttl_secs) = (100 * MS, 3_600);
    }
    plan.agents[NAMESAKE].name = Some("d".into());
    plan.agents[NAMESAKE].join = vec![0, 1, 2];
    plan.agents[NAMESAKE].start_us = 15 * SECOND;
    plan
}

fn with_waiting_namesake(plan: Plan) -> World {
    let mut w = World::new(plan);
    w.clients_run = false;
    w.run_to(35 * SECOND);
    assert!(is_registered(&w, HOLDER) && !is_registered(&w, NAMESAKE));
    w
}

fn is_registered(w: &World, agent: usize) -> bool {
    w.checker.is_registered(w.machines[agent].node)
}

/// All agents restart while the holder is down, so only the namesake's own disk has the finding.
#[test]
fn namesake_waits_until_the_holder_is_removed() {
    for has_own_authority in [false, true] {
        let mut w = with_waiting_namesake(plan_with_namesake(has_own_authority));
        let leader = &w.machines[w.leader().unwrap()];
        let problems = leader.process.as_ref().unwrap().node.status(leader.clock(w.at)).problems.join("\n");
        for agent in [HOLDER, NAMESAKE] {
            assert!(problems.contains(&w.machines[agent].addr.to_string()), "{problems}");
        }
        w.act(&Action::Kill { agent: HOLDER, down_us: 600 * SECOND });
        for agent in [0, 1, 2, NAMESAKE] {
            w.act(&Action::Kill { agent, down_us: SECOND });
        }
        w.run_to(w.at + 60 * SECOND);
        assert!(!is_registered(&w, NAMESAKE), "the namesake has taken the name");
        assert!(!has_own_authority || w.machines[NAMESAKE].identity.certified.is_none());

        let forget = crate::sim::client::OperationKind::Forget { agent: HOLDER };
        w.send_request(None, 0, forget, 5 * SECOND).unwrap();
        w.wait_for("the namesake gets the name", 20 * SECOND, |w| is_registered(w, NAMESAKE));
    }
}

#[test]
fn namesake_gets_the_name_once_a_holder_without_the_log_is_dropped() {
    let mut plan = plan_with_namesake(false);
    plan.knobs.replicas_max = 3;
    plan.knobs.tombstone_us = 90 * SECOND;
    plan.agents[HOLDER].start_us = 8 * SECOND;
    let mut w = with_waiting_namesake(plan);
    w.act(&Action::Kill { agent: HOLDER, down_us: 600 * SECOND });
    w.run_to(w.at + 80 * SECOND);
    assert!(!is_registered(&w, NAMESAKE));
    w.wait_for("the namesake gets the name", 60 * SECOND, |w| is_registered(w, NAMESAKE));
}

#[test]
fn replacement_that_starts_just_before_its_predecessor_stops_is_no_namesake() {
    let mut w = World::new(plan_with_namesake(false));
    w.run_to(16 * SECOND);
    w.act(&Action::Crash { agent: HOLDER, down_us: 600 * SECOND });
    w.wait_for("the replacement gets the name", 70 * SECOND, |w| is_registered(w, NAMESAKE));
}
