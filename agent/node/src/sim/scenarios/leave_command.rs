//! Agents that leave the cluster. Once a removal is recorded in the log, it is always completed, and it never breaks
//! the quorum.

use super::plan;
use crate::sim::client::{OperationKind, OperationOutcome};
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;
use quorate_protocol::api::Code;
use quorate_raft::Configuration;

/// A leader asks to leave but has no eligible successor. The leader writes its own removal to the log and is then
/// isolated, so its client gets an unknown outcome. A later leader completes the removal. The removed agent then exits,
/// because it could never rejoin.
#[test]
fn removal_completes_after_leave_request_times_out() {
    let mut w = without_eligible_successor();
    let leader = w.leader().expect("one leads");
    w.act(&Action::LoseBulk { agent: leader });
    let leave = w.send_request(None, leader, OperationKind::Leave, 40 * MS).expect("it is up");
    w.run_to(w.at + 8 * MS);
    w.act(&Action::Isolate { agent: leader });
    w.wait_for("the request ends", SECOND, |w| w.is_finished(leave));
    w.act(&Action::Heal);
    w.wait_for("two voters, or three with the one that came back as new", 30 * SECOND, |w| {
        w.counters.get("departed") == 1
    });
    w.wait_converged(30 * SECOND);
}

/// One of five voters is dead, a second is killed, and a third immediately asks to leave. Four voters with two dead
/// could not elect a leader, so the leave waits until it is known which voters are alive.
#[test]
fn leave_does_not_count_just_killed_voter_toward_quorum() {
    for after_ms in (0..60).step_by(6) {
        let mut w = World::formed(5);
        let leader = w.leader().expect("one leads");
        let others: Vec<usize> = (0..5).filter(|agent| *agent != leader).collect();
        w.act(&Action::Kill { agent: others[0], down_us: 300 * SECOND });
        w.run_to(w.at + 2 * SECOND);
        w.act(&Action::Kill { agent: others[1], down_us: 300 * SECOND });
        w.run_to(w.at + after_ms * MS);
        let leave = w.send_request(None, others[2], OperationKind::Leave, 2 * SECOND).expect("it is up");
        w.wait_for("the request ends", 5 * SECOND, |w| w.is_finished(leave));
        w.wait_for("the three that are left lead", 5 * SECOND, |w| w.leader().is_some());
        let append = w.begin_append(leader, 2 * SECOND);
        w.wait_for("and commit", 5 * SECOND, |w| w.is_finished(append));
        assert_eq!((w.outcome(append).label(), w.voters()), ("ok", 5), "asked {after_ms} ms after the kill");
    }
}

/// A cluster has five voters, one of them dead, and one learner. One voter leaves just as another is killed, and the
/// leader has not noticed that death yet. If the leave reduced the group to four voters, two of them would be dead. The
/// cluster would stall until one of those two returned, because a joint configuration cannot be rolled back. The leader
/// therefore promotes the learner in the same change, and the five voters keep a quorum.
#[test]
fn leave_promotes_learner_so_that_quorum_survives_concurrent_voter_crash() {
    for after_ms in (0..72).step_by(6) {
        let mut w = World::formed(6);
        let leader = w.leader().expect("one leads");
        let others: Vec<usize> = (0..6).filter(|agent| *agent != leader && w.votes(*agent)).collect();
        let standby = (0..6).find(|agent| !w.votes(*agent)).expect("five of six vote");
        w.act(&Action::Kill { agent: others[0], down_us: 300 * SECOND });
        w.run_to(w.at + 2 * SECOND);
        w.machines[others[2]].restart_delay_us = None;
        let leave = w.send_request(None, others[2], OperationKind::Leave, 20 * SECOND).expect("it is up");
        w.run_to(w.at + after_ms * MS);
        w.act(&Action::Kill { agent: others[1], down_us: 300 * SECOND });
        w.wait_for("it has left", 22 * SECOND, |w| w.is_finished(leave));
        assert_eq!(
            (w.outcome(leave).label(), w.voters()),
            ("ok", 5),
            "killed {after_ms} ms after it was asked to leave"
        );
        assert!(w.votes(standby), "killed {after_ms} ms after it was asked to leave");
        w.append_ok(leader);
    }
}

/// Returns three voters whose clocks are far apart. The one with the median clock leads and has no eligible successor.
fn without_eligible_successor() -> World {
    let mut apart = plan(3);
    for (agent, seconds) in apart.agents.iter_mut().zip([0, 20, -20]) {
        agent.wall_us = seconds * SECOND as i64;
    }
    let mut w = World::new(apart);
    w.wait_converged(15 * SECOND);
    w
}

/// A leader asks to leave, and is isolated at varying times: during the leadership transfer, the request or the
/// removal. After a "not applied" response, the agent must still be a voter. After an unknown outcome, it either leaves
/// or all three agents agree that it stays.
#[test]
fn leave_reports_correct_outcome_when_partitioned_at_any_stage() {
    let mut gone = 0;
    for after_ms in (1..90).step_by(3) {
        let mut w = World::formed(3);
        let leader = w.leader().expect("one leads");
        let leave = w.send_request(None, leader, OperationKind::Leave, 150 * MS).expect("it is up");
        w.run_to(w.at + after_ms * MS);
        w.act(&Action::Isolate { agent: leader });
        w.wait_for("the request ends", SECOND, |w| w.is_finished(leave));
        w.run_to(w.at + 2 * SECOND);
        w.act(&Action::Heal);
        w.run_to(w.at + 5 * SECOND);
        w.wait_converged(30 * SECOND);
        let departed = w.counters.get("departed");
        match w.outcome(leave).label() {
            "ok" => assert_eq!(departed, 1, "after {after_ms} ms"),
            "not-applied" => assert_eq!((departed, w.voters()), (0, 3), "after {after_ms} ms"),
            _ => assert!(departed <= 1, "after {after_ms} ms"),
        }
        gone += departed;
    }
    assert!(gone > 5, "it was cut off late enough {gone} times");
}

/// Agents leave until the cluster has shrunk from three voters to two and then to one. The last agent refuses to leave.
#[test]
fn agents_leave_one_by_one_and_last_agent_refuses_to_leave() {
    let mut w = World::formed(3);
    w.machines.iter_mut().for_each(|m| m.restart_delay_us = None);
    for (left, voters) in [(0, 2), (1, 1)] {
        let leave = w.send_request(None, left, OperationKind::Leave, 10 * SECOND).expect("it is up");
        w.wait_for("it has left", 12 * SECOND, |w| w.machines[left].departed);
        assert_eq!(w.outcome(leave).label(), "ok");
        assert_eq!(w.voters(), voters);
        w.append_ok(2);
    }
    let refused = w.send_request(None, 2, OperationKind::Leave, 10 * SECOND).expect("it is up");
    w.wait_for("the last one answers", 12 * SECOND, |w| w.is_finished(refused));
    let OperationOutcome::Answered(Err(failure)) = w.outcome(refused) else { panic!("the last agent must not leave") };
    assert_eq!(failure.code, Code::Refused);
    // After a restart, the agents that left are new nodes.
    for back in 0..2 {
        w.start_at(back, w.at);
    }
    w.wait_converged(20 * SECOND);
    w.append_ok(0);
}

/// A sole voter promotes the learner before it leaves.
#[test]
fn sole_voter_promotes_learner_before_leaving() {
    let mut w = World::formed(2);
    assert_eq!(w.voters(), 1);
    w.machines[0].restart_delay_us = None;
    w.append_ok(1);
    let leave = w.send_request(None, 0, OperationKind::Leave, 10 * SECOND).expect("it is up");
    w.wait_for("it has left", 12 * SECOND, |w| w.machines[0].departed);
    assert_eq!(w.outcome(leave).label(), "ok");
    w.append_ok(1);
}

/// A leaving agent loses power after its removal is committed but before it exits. Its disk has no record of the
/// removal, and it no longer receives log entries. After the restart, the leader must therefore notify the agent of its
/// removal.
#[test]
fn agent_that_crashed_during_leave_learns_of_removal_after_restart() {
    let mut w = World::formed(3);
    let leader = w.leader().expect("one leads");
    let leaver = (leader + 1) % 3;
    w.send_request(None, leaver, OperationKind::Leave, 10 * SECOND);
    w.wait_for("two voters", 5 * SECOND, |w| w.voters() == 2);
    w.act(&Action::Crash { agent: leaver, down_us: SECOND });
    w.wait_for("it has left", 20 * SECOND, |w| w.counters.get("departed") == 1);
    w.wait_converged(20 * SECOND);
}

/// A voter has just died and another asks to leave, which would leave two voters with one dead. The leave waits, and
/// the cluster keeps serving.
#[test]
fn leave_waits_until_remaining_voters_are_reachable() {
    let mut w = World::formed(3);
    let leader = w.leader().expect("one leads");
    let (dies, leaves) = ((leader + 1) % 3, (leader + 2) % 3);
    w.act(&Action::Kill { agent: dies, down_us: 4 * SECOND });
    w.run_to(w.at + 150 * MS);
    let leave = w.send_request(None, leaves, OperationKind::Leave, 10 * SECOND).expect("it is up");
    for _ in 0..10 {
        w.append_ok(leader);
        assert_eq!(w.voters(), 3);
        w.run_to(w.at + 300 * MS);
    }
    w.wait_for("it leaves when the other is back", 10 * SECOND, |w| w.is_finished(leave));
    assert_eq!((w.outcome(leave).label(), w.voters()), ("ok", 2));
}

/// An agent missed its own removal and does not know the current leader, which joined later. The agent therefore
/// accepts the notification of its removal from another member that it does know.
#[test]
fn removed_agent_learns_of_removal_from_known_non_leader() {
    let mut late = plan(4);
    late.agents[3].start_us = 10 * SECOND;
    let mut w = World::new(late);
    w.wait_for("three voters", 5 * SECOND, |w| w.voters() == 3);
    w.run_to(5 * SECOND);
    let leaver = (w.leader().expect("one leads") + 1) % 3;
    w.send_request(None, leaver, OperationKind::Leave, 3 * SECOND);
    w.run_to(w.at + 4 * MS);
    w.act(&Action::Isolate { agent: leaver });
    w.wait_for("it is removed behind its back", 5 * SECOND, |w| w.voters() == 2);
    w.run_to(10 * SECOND);
    w.wait_for("the newcomer votes", 10 * SECOND, |w| w.voters() == 3);
    while w.leader() != Some(3) {
        let leader = w.leader().expect("one leads");
        w.act(&Action::Kill { agent: leader, down_us: 500 * MS });
        w.wait_for("another one leads", 10 * SECOND, |w| w.leader().is_some_and(|l| l != leader));
        w.run_to(w.at + 3 * SECOND);
        w.act(&Action::Isolate { agent: leaver });
    }
    assert!(w.machines[leaver].is_up());
    w.act(&Action::Heal);
    w.wait_for("it goes", 30 * SECOND, |w| w.counters.get("departed") == 1);
    w.wait_converged(40 * SECOND);
}

/// One of two voters leaves and is revoked at the same time. The joint configuration needs both voters, so cutting the
/// agent off could cost the quorum for good.
#[test]
fn revocation_of_an_outgoing_voter_waits_for_the_end_of_the_joint_configuration() {
    let mut with_authority = plan(3);
    (with_authority.knobs.access_us, with_authority.knobs.cert_ttl_secs) = (100 * MS, 3_600);
    let mut w = World::new(with_authority);
    w.wait_converged(15 * SECOND);
    w.clients_run = false;
    let leader = w.leader().expect("one leads");
    let [first, second] = [1, 2].map(|step| (leader + step) % 3);
    for agent in [first, second] {
        w.machines[agent].restart_delay_us = None;
    }
    w.send_request(None, first, OperationKind::Leave, 10 * SECOND).expect("it is up");
    w.run_to(w.at + 10 * SECOND);
    assert_eq!(w.voters(), 2);

    w.send_request(None, second, OperationKind::Leave, 10 * SECOND).expect("it is up");
    let is_joint = |w: &mut World| w.active_configurations().iter().any(|c| c.outgoing.len() == 2);
    // The joint phase is shorter than the polling interval of `wait_for`.
    assert!((0..10_000).any(|_| w.run_until(MS / 10, is_joint)), "no joint configuration within a second");
    w.act(&Action::Pause { agent: second, for_us: 150 * MS });
    w.run_to(w.at + 20 * MS);
    let entries = w.machines[leader].main.durable.log.len();
    let revoke = w.send_request(None, leader, OperationKind::RevokeAgent { agent: second }, 10 * SECOND);
    w.run_to(w.at + 100 * MS);
    assert!(is_joint(&mut w));
    assert_eq!(w.machines[leader].main.durable.log.len(), entries, "the revocation is not in the log yet");

    let revoke = revoke.expect("it is up");
    w.wait_for("the revocation ends", 11 * SECOND, |w| w.is_finished(revoke));
    assert_eq!((w.outcome(revoke).label(), w.voters()), ("ok", 1));
}

/// While one of three voters is being removed, the quorum needs both remaining voters, so the simulator corrupts
/// neither. An acknowledgment that is still in flight could commit an entry. If the sender's disk had been corrupted
/// meanwhile, that entry would no longer be on a quorum of disks.
#[test]
fn simulator_does_not_corrupt_voters_needed_by_joint_configuration() {
    let mut w = World::formed(3);
    w.append_ok(1);
    w.wait_for("all hold all", 5 * SECOND, |w| (0..3).all(|agent| w.may_corrupt(agent)));
    let [leaves, stays, stays_too] = [0, 1, 2].map(|agent| w.machines[agent].node);
    let joint = Configuration {
        voters: [stays, stays_too].into(),
        outgoing: [leaves, stays, stays_too].into(),
        ..Configuration::default()
    };
    w.machines[1].main.configurations.insert(w.checker.committed_len() + 1, joint);
    assert_eq!([1, 2].map(|agent| w.may_corrupt(agent)), [false, false]);
}
