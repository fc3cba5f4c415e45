//! Operator commands that remove, promote and demote agents. A command is rejected unless it is safe.

use crate::sim::client::{OperationKind, OperationOutcome};
use crate::sim::plan::{Action, MS, SECOND, letter};
use crate::sim::world::World;
use quorate_protocol::api::Code;
use std::assert_matches;

fn removal(agent: usize, successor: Option<usize>) -> OperationKind {
    OperationKind::Remove { agent, successor }
}

/// Five voters are reduced to three, one at a time, starting with the leader. Each removal is one configuration change,
/// and concurrent appends are committed. Removed agents stay up, reject requests and report why.
#[test]
fn remove_command_shrinks_five_voters_to_three() {
    let mut w = World::formed(5);
    for left in [4, 3] {
        let gone = w.leader().expect("one leads");
        let via = (0..5).find(|m| *m != gone && w.votes(*m)).expect("another voter");
        let remove = w.send_request(None, via, removal(gone, None), 6 * SECOND).expect("it is up");
        let appends = w.appends_for(&[via], 300 * MS);
        w.wait_for("it is removed", 6 * SECOND, |w| w.is_finished(remove));
        assert_eq!(w.outcome(remove).label(), "ok");
        w.wait_for("all end", 6 * SECOND, |w| appends.iter().all(|o| w.is_finished(*o)));
        assert!(appends.iter().all(|o| w.outcome(*o).label() == "ok"));
        assert_eq!(w.voters(), left);
        w.wait_for("it knows", 5 * SECOND, |w| w.problems_of(gone).contains("an operator has removed this agent"));
        assert!(!w.machines[gone].departed, "its data is left alone");
        let append = w.begin_append(gone, SECOND);
        w.wait_for("it ends", 2 * SECOND, |w| w.is_finished(append));
        assert_eq!(w.outcome(append).label(), "not-applied");
        w.run_to(w.at + 8 * SECOND);
        assert_eq!(w.voters(), left);
        let again = w.run_command(via, removal(gone, None)).expect("again is no error");
        assert!(!again.changed);
    }
    let leader = w.leader().expect("one leads");
    w.append_ok(leader);
    // With its old disk the agent is rejected. With an empty disk it joins as a new node.
    let gone = (0..5).find(|m| !w.votes(*m)).expect("one is out");
    let old = w.machines[gone].node;
    w.act(&Action::Kill { agent: gone, down_us: 300 * MS });
    w.run_to(w.at + 5 * SECOND);
    assert!(w.problems_of(gone).contains("operator"), "{}", w.problems_of(gone));
    assert!(w.checker.configuration().is_some_and(|c| !c.is_member(old)));
    w.end_process(gone);
    w.empty_disk(gone);
    w.start_at(gone, w.at);
    w.wait_for("it learns", 15 * SECOND, |w| {
        let new = w.machines[gone].node;
        w.checker.configuration().is_some_and(|c| c.is_member(new))
    });
}

/// Five voters are reduced to three with `leave`, starting with the leader.
#[test]
fn leave_command_shrinks_five_voters_to_three() {
    let mut w = World::formed(5);
    w.machines.iter_mut().for_each(|m| m.restart_delay_us = None);
    for left in [4, 3] {
        let gone = w.leader().expect("one leads");
        let others: Vec<usize> = (0..5).filter(|m| *m != gone && w.machines[*m].is_up()).collect();
        let leave = w.send_request(None, gone, OperationKind::Leave, 10 * SECOND).expect("it is up");
        let appends = w.appends_for(&others, 100 * MS);
        w.wait_for("it has left", 12 * SECOND, |w| w.machines[gone].departed);
        assert_eq!((w.outcome(leave).label(), w.voters()), ("ok", left));
        w.wait_for("all end", 6 * SECOND, |w| appends.iter().all(|o| w.is_finished(*o)));
        assert!(appends.iter().all(|o| w.outcome(*o).label() == "ok"));
        w.run_to(w.at + 5 * SECOND);
        assert_eq!(w.voters(), left);
    }
}

/// All agents leave except the last, which refuses because it has the only copy of the log. The others restart as new
/// nodes, and all acknowledged records are still there.
#[test]
fn all_agents_can_leave_except_last_voter() {
    let mut w = World::formed(3);
    w.machines.iter_mut().for_each(|m| m.restart_delay_us = None);
    w.append_ok(0);
    for left in [2, 1] {
        let gone = (0..3).rev().find(|m| w.machines[*m].is_up()).expect("an agent is running");
        let leave = w.send_request(None, gone, OperationKind::Leave, 10 * SECOND).expect("it is up");
        w.wait_for("it has left", 12 * SECOND, |w| w.machines[gone].departed && w.is_finished(leave));
        assert_eq!(w.voters(), left);
    }
    let last = (0..3).find(|m| w.machines[*m].is_up()).expect("one stays");
    let leave = w.send_request(None, last, OperationKind::Leave, 5 * SECOND).expect("it is up");
    w.wait_for("it refuses", 6 * SECOND, |w| w.is_finished(leave));
    assert_matches!(w.outcome(leave), OperationOutcome::Answered(Err(f)) if f.code == Code::Refused,
        "{:?}",
        w.outcome(leave));
    let message = w.expect_refusal(last, removal(last, None));
    assert!(message.contains("is the last voter") && message.contains("add an agent first"), "{message}");
    w.append_ok(last);
    for machine in (0..3).filter(|m| *m != last) {
        w.start_at(machine, w.at + MS);
    }
    w.run_to(w.at + SECOND);
    w.wait_converged(30 * SECOND);
    assert_eq!(w.voters(), 3);
    w.append_ok(0);
    w.read_ok(2);
}

/// A removal that would leave no responsive quorum is rejected. The error suggests a safe alternative: remove the dead
/// voter first, or replace it with a standby learner.
#[test]
fn removal_or_demotion_that_would_break_quorum_is_rejected() {
    let mut w = World::formed(3);
    let leader = w.leader().expect("one leads");
    let (dead, other) = ((leader + 1) % 3, (leader + 2) % 3);
    w.machines[dead].restart_delay_us = None;
    w.act(&Action::Kill { agent: dead, down_us: 900 * SECOND });
    // The removal is rejected although the voter has only just died, because the leader counts only the voters that
    // respond after it received the request.
    let message = w.expect_refusal(leader, removal(other, None));
    assert!(message.contains(&format!("start {0} again, or remove {0} first", letter(dead))), "{message}");
    let message = w.expect_refusal(leader, OperationKind::Demote { agent: other, even: true });
    assert!(message.contains(&format!("start {0} again, or remove {0} first", letter(dead))), "{message}");
    assert_eq!(w.voters(), 3);
    w.run_command(leader, removal(dead, None)).expect("two of two answer");
    assert_eq!(w.voters(), 2);
    w.run_command(leader, removal(other, None)).expect("one of one answers");
    let message = w.expect_refusal(leader, removal(leader, None));
    assert!(message.contains("is the last voter"), "{message}");
    w.append_ok(leader);
}

/// A learner replaces a dead or a live voter in one configuration change, so the number of voters never drops.
#[test]
fn removal_with_replacement_promotes_learner_atomically() {
    for alive in [true, false] {
        let mut w = World::formed(4);
        let (standby, leader) = (w.any_learner(), w.leader().expect("one leads"));
        let gone = (0..4).find(|m| *m != leader && *m != standby).expect("another voter");
        let third = (0..4).find(|m| ![leader, standby, gone].contains(m)).expect("the third voter");
        assert_eq!(
            w.run_command(leader, removal(gone, Some(25))).expect_err("the member is unknown").code,
            Code::NotFound
        );
        let message = w.expect_refusal(leader, removal(gone, Some(third)));
        assert!(message.contains("has a vote already"), "{message}");
        let message = w.expect_refusal(leader, removal(standby, Some(third)));
        assert!(message.contains("no vote"), "{message}");
        if !alive {
            w.machines[gone].restart_delay_us = None;
            w.act(&Action::Kill { agent: gone, down_us: 900 * SECOND });
            w.run_to(w.at + SECOND);
        }
        let done = w.run_command(third, removal(gone, Some(standby))).expect("it can vote");
        assert_eq!((done.heir, done.changed, done.tolerates), (Some(letter(standby).to_string()), true, 1));
        assert!(w.voters() == 3 && w.votes(standby) && !w.votes(gone));
        w.append_ok(standby);
    }
}

/// A manual promotion or demotion lasts until an operator undoes it ("unpins" the agent). An even number of voters must
/// be explicitly allowed.
#[test]
fn manual_promotion_and_demotion_persist_until_unpinned() {
    let mut w = World::formed(4);
    let (standby, leader) = (w.any_learner(), w.leader().expect("one leads"));
    let message = w.expect_refusal(leader, OperationKind::Promote { agent: standby, even: false });
    assert!(
        message.contains("4 voters tolerate no more failures than 3") && message.contains("--allow-even"),
        "{message}"
    );
    let done = w.run_command(standby, OperationKind::Promote { agent: standby, even: true }).expect("he insists");
    assert_eq!((done.raft.as_str(), done.voters.len(), done.tolerates), ("voter", 4, 1));
    assert!(!w.run_command(standby, OperationKind::Promote { agent: standby, even: false }).expect("again").changed);
    w.run_to(w.at + 5 * SECOND);
    assert_eq!(w.voters(), 4);
    // Demoting the leader transfers leadership first, and the agent then stays a learner.
    let leader = w.leader().expect("one leads");
    let done = w.run_command(leader, OperationKind::Demote { agent: leader, even: false }).expect("three are left");
    assert_eq!((done.raft.as_str(), done.voters.len(), done.changed), ("learner", 3, true));
    w.run_to(w.at + 5 * SECOND);
    assert!(w.voters() == 3 && !w.votes(leader));
    let other = (0..4).find(|m| w.votes(*m)).expect("a voter");
    let message = w.expect_refusal(other, OperationKind::Demote { agent: other, even: false });
    assert!(message.contains("2 voters would be left, which tolerate 0 failures instead of 1"), "{message}");
    w.run_command(other, OperationKind::Demote { agent: other, even: true }).expect("he insists");
    w.run_to(w.at + 5 * SECOND);
    assert_eq!(w.voters(), 2);
    for agent in 0..4 {
        w.run_command(0, OperationKind::Unpin { agent }).expect("the autopilot decides again");
    }
    w.wait_converged(20 * SECOND);
    assert_eq!(w.voters(), 3);
}

/// The Raft group already has its target number of voters and the maximum number of learners. An operator cannot
/// promote a learner to exceed the voter target.
#[test]
fn promotion_beyond_voter_target_is_rejected() {
    let mut w = World::formed(7);
    assert_eq!(w.voters(), 5);
    let learner = w.any_learner();
    for even in [false, true] {
        let message = w.expect_refusal(0, OperationKind::Promote { agent: learner, even });
        assert!(message.contains("the cluster already has 5 voters"), "{message}");
    }
}

/// The leader loses power at each stage of a removal, a promotion and a demotion. The reported outcome is always true,
/// a retry succeeds, and the change is applied once.
#[test]
fn operator_commands_apply_exactly_once_despite_leader_crash() {
    for after_ms in (0..120).step_by(12) {
        let mut w = World::formed(4);
        let (standby, leader) = (w.any_learner(), w.leader().expect("one leads"));
        let voter = (0..4).find(|m| *m != leader && *m != standby).expect("another voter");
        let via = (0..4).find(|m| ![leader, standby, voter].contains(m)).expect("the third voter");
        let kind = match after_ms / 12 % 3 {
            0 => removal(voter, Some(standby)),
            1 => OperationKind::Demote { agent: voter, even: false },
            _ => OperationKind::Promote { agent: standby, even: true },
        };
        let operation = w.send_request(None, via, kind, 6 * SECOND).expect("it is up");
        w.run_to(w.at + after_ms * MS);
        w.act(&Action::Crash { agent: leader, down_us: SECOND });
        w.wait_for("the operator hears", 7 * SECOND, |w| w.is_finished(operation));
        w.run_to(w.at + 4 * SECOND);
        let again = w.run_command(via, kind).expect("all are there again");
        match w.outcome(operation).label() {
            "ok" => assert!(!again.changed, "after {after_ms} ms"),
            "not-applied" => assert!(again.changed, "after {after_ms} ms: {:?}", w.outcome(operation)),
            label => assert_eq!(label, "unknown", "after {after_ms} ms"),
        }
        match kind {
            OperationKind::Promote { .. } => assert!(w.voters() == 4 && w.votes(standby)),
            _ => assert!(w.voters() == 3 && w.votes(standby) && !w.votes(voter)),
        }
        w.append_ok(via);
    }
}

/// The only voter is replaced by a learner, and loses power at each stage of the replacement. The voter's removal is
/// recorded in the log while it is still a voter, and the configuration change cannot complete without its vote. Peers
/// must therefore accept connections from the removed voter until the change is complete (seed 501312).
#[test]
fn removed_voter_can_reconnect_until_configuration_change_completes() {
    for after_ms in (0..72).step_by(4) {
        let mut w = World::formed(2);
        let leader = w.leader().expect("one leads");
        let successor = 1 - leader;
        let remove = w.send_request(None, successor, removal(leader, Some(successor)), 3 * SECOND).expect("it is up");
        w.run_to(w.at + after_ms * MS);
        w.act(&Action::Crash { agent: leader, down_us: 4 * SECOND });
        w.wait_for("the operator hears", 4 * SECOND, |w| w.is_finished(remove));
        w.run_to(w.at + 8 * SECOND);
        let removed = w.checker.has_departed(w.machines[leader].node);
        let again = w
            .run_command(successor, removal(leader, Some(successor)))
            .unwrap_or_else(|f| panic!("after {after_ms} ms: {f}"));
        assert_eq!(again.changed, !removed, "after {after_ms} ms");
        assert!(w.voters() == 1 && w.votes(successor));
        w.append_ok(successor);
    }
}

/// Without a leader, the operator gets a timely error that the command was not applied.
#[test]
fn operator_command_without_leader_fails_as_not_applied() {
    let mut w = World::formed(3);
    let alone = 0;
    w.act(&Action::Isolate { agent: alone });
    w.run_to(w.at + 3 * SECOND);
    let failure = w.run_command(alone, OperationKind::Drain { agent: 1, undo: false }).expect_err("there is no leader");
    assert_eq!(
        (failure.code, failure.effect),
        (Code::NoQuorum, quorate_protocol::api::Effect::NotApplied),
        "{failure}"
    );
    w.act(&Action::Heal);
    w.wait_converged(20 * SECOND);
}

/// A new learner restarts by itself if the log has been trimmed, just when an operator names it as a replacement. The
/// removal waits for it, and is refused only once gossip has declared it failed.
#[test]
fn removal_waits_for_replacement_that_restarts() {
    for (down_us, returns) in [(SECOND, true), (600 * SECOND, false)] {
        let mut w = World::formed(4);
        let (leader, learner) = (w.leader().expect("one leads"), w.any_learner());
        let voter = (0..4).find(|m| ![leader, learner].contains(m)).expect("another voter");
        w.act(&Action::Stop { agent: learner, down_us });
        w.run_to(w.at + SECOND / 2);
        if returns {
            w.run_command(leader, removal(voter, Some(learner))).expect("the learner returns");
        } else {
            assert!(w.expect_refusal(leader, removal(voter, Some(learner))).contains("is failed; start it"));
        }
        assert_eq!((w.votes(learner), w.votes(voter)), (returns, !returns));
    }
}
