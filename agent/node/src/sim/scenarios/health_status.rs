//! Member health as the leader's status reports it. A member that responds may still be unable to contribute to a
//! quorum.

use super::{World, plan};
use crate::sim::logs::LogName;
use crate::sim::plan::{Action, MS, SECOND};

/// A duration longer than any scenario.
const FOREVER_US: u64 = 100 * 3_600 * SECOND;

/// A follower's disk completes no fsync for a minute while the others commit. The follower responds to heartbeats but
/// does not count toward fault tolerance, and the leader's status names it. The cluster is healthy again once the
/// follower has caught up.
#[test]
fn lagging_voter_does_not_count_toward_fault_tolerance() {
    let mut w = World::formed(3);
    let leader = w.leader().expect("one leads");
    let late = (leader + 1) % 3;
    w.wait_for("one failure is tolerated", 5 * SECOND, |w| {
        w.status(leader).is_some_and(|s| s.healthy && s.tolerates == 1)
    });
    w.act(&Action::SlowDisk { agent: late, sync_us: 60 * SECOND, for_us: SECOND });
    for _ in 0..12 {
        w.append_ok(leader);
        w.run_to(w.at + SECOND);
    }
    let status = w.status(leader).expect("it is up");
    let name = w.status(late).expect("it is up").name;
    let position = status.problems.iter().position(|p| p.starts_with(&format!("voter {name} lacks")));
    assert_eq!((status.tolerates, status.healthy), (0, false), "{status:?}");
    assert_eq!(status.codes[position.expect("the problem is reported")].as_deref(), Some("E0139"));
    w.wait_for("it has caught up", 90 * SECOND, |w| w.status(leader).is_some_and(|s| s.healthy && s.tolerates == 1));
}

/// A voter dies permanently, and the only standby learner has a full disk. The learner could not acknowledge anything,
/// so it is not promoted until it has space.
#[test]
fn learner_with_full_disk_is_not_promoted() {
    let mut w = World::formed(4);
    let leader = w.leader().expect("one leads");
    let group = w.status(leader).expect("it is up");
    let at = |w: &World, name: &str| (0..4).find(|m| w.machines[*m].name == name).expect("it is there");
    let standby = at(&w, &group.learners[0]);
    let dead = group.voters.iter().map(|name| at(&w, name)).find(|m| *m != leader).expect("there are three");
    w.leave_free(standby, 1 << 10);
    w.wait_for("its leader knows", 5 * SECOND, |w| w.problems_of(leader).contains("nearly full"));
    w.act(&Action::Kill { agent: dead, down_us: FOREVER_US });
    w.run_to(w.at + 700 * SECOND);
    assert_eq!(w.status(leader).expect("it is up").voters, group.voters, "the voters are unchanged");
    w.free_disk(standby);
    w.wait_for("the standby learner is promoted", 60 * SECOND, |w| {
        w.status(leader).is_some_and(|s| s.voters.contains(&group.learners[0]) && s.voters.len() == 3)
    });
}

/// Two of three voters die one after the other. The connection to the second dead voter stays open for a while after
/// that voter stops responding. The surviving voter must never report the second voter as both connected and failed.
#[test]
fn status_does_not_report_failed_voter_as_connected() {
    let mut w = World::formed(3);
    let left = w.leader().expect("one leads");
    let [first, second] = [(left + 1) % 3, (left + 2) % 3];
    w.act(&Action::Kill { agent: first, down_us: FOREVER_US });
    w.wait_for("it is missed", 10 * SECOND, |w| w.problems_of(left).contains("is failed"));
    w.act(&Action::Kill { agent: second, down_us: FOREVER_US });
    let mut problems = String::new();
    w.wait_for("the status names the agents to start", 60 * SECOND, |w| {
        problems = w.problems_of(left);
        let failed = problems.matches("is failed").count();
        assert!(failed < 2 || !problems.contains("voters are connected"), "{problems}");
        problems.contains("any 1 of")
    });
}

impl World {
    /// Drops all packets between two agents.
    pub(super) fn cut_link(&mut self, one: usize, other: usize) {
        self.act(&Action::Cut { from: one, to: other });
        self.act(&Action::Cut { from: other, to: one });
    }

    /// Asserts for 20 s that each of `agents` reports a problem with the voter `cut_off` of `log`, and `tolerates`.
    #[track_caller]
    pub(super) fn assert_reports_voter(&mut self, agents: &[usize], log: LogName, cut_off: usize, tolerates: u32) {
        let voter = format!("voter {}", self.machines[cut_off].name);
        for _ in 0..80 {
            for agent in agents {
                let status = self.status_of(*agent, log).expect("it is up");
                let is_named = status.problems.iter().any(|problem| problem.contains(&voter));
                assert!(is_named && !status.healthy && status.tolerates == tolerates, "{status:?}");
            }
            self.run_to(self.at + 250 * MS);
        }
    }
}

/// Gossip reaches the voter through the other agents, and lists it as alive. Two of the agents have no copy of the log.
#[test]
fn voter_cut_off_from_leader_is_a_problem_on_every_agent() {
    for is_one_way in [false, true] {
        let mut plan = plan(5);
        plan.knobs.replicas_max = 3;
        let mut w = World::new(plan);
        w.wait_converged(15 * SECOND);
        let leader = w.leader().expect("one leads");
        let voters = w.status(leader).expect("it is up").voters;
        let cut_off = (0..5).find(|m| *m != leader && voters.contains(&w.machines[*m].name)).expect("there are three");
        if is_one_way {
            w.act(&Action::Cut { from: cut_off, to: leader });
        } else {
            w.cut_link(leader, cut_off);
        }
        w.run_to(w.at + 6 * SECOND);
        let others: Vec<usize> = (0..5).filter(|agent| *agent != cut_off).collect();
        let voter = format!("voter {}", w.machines[cut_off].name);
        others.iter().for_each(|agent| w.assert_problems_contain(*agent, &[&voter]));
        assert!(others.iter().all(|agent| w.status(*agent).is_some_and(|s| !s.healthy && s.tolerates == 0)));
        w.wait_for("the third voter leads", 20 * SECOND, |w| {
            w.leader().is_some_and(|it| it != leader && it != cut_off)
        });
        w.run_to(w.at + 15 * SECOND);
        (0..5).for_each(|agent| w.assert_problems_contain(agent, &["cannot reach each other"]));
        w.act(&Action::Heal);
        w.wait_for("all are healthy again", 30 * SECOND, |w| {
            (0..5).all(|agent| w.status(agent).is_some_and(|s| s.healthy && s.tolerates == 1))
        });
    }
}

/// The link between two followers has long been broken when one of them becomes the leader.
#[test]
fn new_leader_reports_disconnected_voter_at_once() {
    let mut w = World::formed(5);
    let old = w.leader().expect("one leads");
    let voters = w.status(old).expect("it is up").voters;
    assert_eq!(voters.len(), 5);
    let followers: Vec<usize> = (0..5).filter(|agent| *agent != old).collect();
    followers[1..].iter().for_each(|other| w.cut_link(followers[0], *other));
    w.run_to(w.at + 30 * SECOND);
    w.act(&Action::Stop { agent: old, down_us: 100 * MS });
    w.wait_for("another leads", 10 * SECOND, |w| w.leader().is_some_and(|new| new != old));
    let new = w.leader().expect("one leads");
    w.assert_no_violation();
    let voter = format!("voter {}", w.machines[followers[0]].name);
    assert!(w.problems_of(new).contains(&voter), "{}", w.problems_of(new));
}

#[test]
fn slow_disks_and_links_do_not_make_a_voter_unreachable() {
    for (sync_us, delay_us) in [(2 * SECOND, MS), (MS, 250 * MS), (2 * SECOND, 250 * MS)] {
        let mut w = World::formed(3);
        let leader = w.leader().expect("one leads");
        (w.network.delay_us_min, w.network.delay_us_max) = (delay_us, delay_us);
        for agent in (0..3).filter(|agent| *agent != leader) {
            w.act(&Action::SlowDisk { agent, sync_us, for_us: FOREVER_US });
        }
        for _ in 0..60 {
            w.begin_sized_append(leader, 30 * SECOND, 100);
            w.run_to(w.at + 500 * MS);
            for agent in 0..3 {
                let status = w.status(agent).expect("it is up");
                let is_about_voter = |code: &String| ["E0117", "E0139"].contains(&code.as_str());
                assert!(!status.codes.iter().flatten().any(is_about_voter), "{sync_us} {delay_us}: {status:?}");
            }
        }
    }
}
