//! Broken links between followers, which the leader cannot observe itself.

use super::{World, plan};
use crate::sim::client::OperationKind;
use crate::sim::plan::{Action, MS, Plan, SECOND};

fn drain(agent: usize) -> OperationKind {
    OperationKind::Drain { agent, undo: false }
}

/// Returns a cluster with three voters, its leader, and the two followers, which have long been cut off from each other.
fn cluster_with_broken_link(mut plan: Plan) -> (World, usize, [usize; 2]) {
    plan.knobs.replicas_max = 3;
    let mut w = World::new(plan);
    w.wait_converged(30 * SECOND);
    let leader = w.leader().expect("one leads");
    let followers: Vec<usize> = (0..w.machines.len()).filter(|agent| *agent != leader && w.votes(*agent)).collect();
    w.cut_link(followers[0], followers[1]);
    w.run_to(w.at + 20 * SECOND);
    (w, leader, [followers[0], followers[1]])
}

#[test]
fn broken_link_between_followers_is_a_problem_on_every_agent() {
    let (mut w, _, [b, c]) = cluster_with_broken_link(plan(5));
    let problem = format!("voters {} and {} cannot reach each other", w.machines[b].name, w.machines[c].name);
    for agent in (0..5).cycle().take(100) {
        let status = w.status(agent).expect("it is up");
        assert!(status.tolerates == 0 && status.problems.iter().any(|it| it.starts_with(&problem)), "{status:?}");
        w.run_to(w.at + 200 * MS);
    }
    w.act(&Action::Heal);
    w.wait_for("all are healthy again", 30 * SECOND, |w| {
        (0..5).all(|agent| w.status(agent).is_some_and(|s| s.healthy && s.tolerates == 1))
    });
}

#[test]
fn only_the_voter_that_connects_the_others_must_stay() {
    let mut large = plan(12);
    large.knobs.mesh_max = 3;
    for plan in [plan(3), large] {
        let (mut w, leader, [agent, _]) = cluster_with_broken_link(plan);
        for kind in [drain(leader), OperationKind::Remove { agent: leader, successor: None }, OperationKind::Leave] {
            let why = w.expect_refusal(leader, kind);
            assert!(why.contains("cannot reach each other"), "{why}");
        }
        assert_eq!(w.run_command(leader, drain(agent)).expect("the others are connected").tolerates, 0);
        w.run_command(leader, OperationKind::Remove { agent, successor: None }).expect("the others are connected");
        w.append_ok(leader);
    }
}

/// In a rolling restart, the next drain follows a restart before the link counts as broken again.
#[test]
fn drain_waits_for_a_link_that_raises_no_alarm_yet() {
    for is_repaired in [false, true] {
        let (mut w, leader, [agent, _]) = cluster_with_broken_link(plan(3));
        w.act(&Action::Kill { agent, down_us: 15 * SECOND });
        w.run_to(w.at + 17 * SECOND);
        assert!(!w.problems_of(leader).contains("each other"));
        if is_repaired {
            w.act(&Action::Heal);
            w.run_command(leader, drain(leader)).expect("the followers connect");
        } else {
            assert!(w.expect_refusal(leader, drain(leader)).contains("cannot reach each other"));
        }
    }
}
