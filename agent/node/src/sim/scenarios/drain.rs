//! Draining an agent without disrupting the cluster's clients.

use crate::node::Reply;
use crate::sim::client::{OperationKind, OperationOutcome};
use crate::sim::plan::{Action, MS, SECOND, letter};
use crate::sim::world::World;
use quorate_protocol::api::{Code, Effect, Failure, Operated, ResponseKind};

impl World {
    /// Sends an operator command to `target` and returns the response.
    #[track_caller]
    pub(super) fn run_command(&mut self, target: usize, kind: OperationKind) -> Result<Operated, Failure> {
        let operation = self.send_request(None, target, kind, 8 * SECOND).expect("it is up");
        self.wait_for("the operator hears", 9 * SECOND, |w| w.is_finished(operation));
        match self.outcome(operation) {
            OperationOutcome::Answered(Ok(Reply::Answer(ResponseKind::Operated(operated)))) => Ok(operated.clone()),
            OperationOutcome::Answered(Err(failure)) => Err(failure.clone()),
            other => panic!("{other:?}"),
        }
    }

    #[track_caller]
    pub(super) fn expect_refusal(&mut self, target: usize, kind: OperationKind) -> String {
        let failure = self.run_command(target, kind).expect_err("it is not safe");
        assert_eq!((failure.code, failure.effect), (Code::Refused, Effect::NotApplied), "{failure}");
        failure.to_string()
    }

    #[track_caller]
    fn drain_ok(&mut self, target: usize, agent: usize) -> Operated {
        self.run_command(target, OperationKind::Drain { agent, undo: false }).expect("it can be drained")
    }

    pub(super) fn votes(&self, agent: usize) -> bool {
        self.checker.configuration().is_some_and(|c| c.voters.contains(&self.machines[agent].node))
    }

    pub(super) fn any_learner(&self) -> usize {
        (0..self.machines.len()).find(|m| !self.votes(*m)).expect("a learner exists")
    }
}

const UNDO: fn(usize) -> OperationKind = |agent| OperationKind::Drain { agent, undo: true };

/// The leader is drained under load. Another agent takes over, no append through the other agents fails, and the
/// drained agent redirects its clients. It stays drained across a restart until the operator undoes the drain.
/// Repeating the drain or the undo changes nothing.
#[test]
fn drained_leader_transfers_leadership_and_redirects_clients() {
    let mut w = World::formed(3);
    let leader = w.leader().expect("one leads");
    let (next, last) = ((leader + 1) % 3, (leader + 2) % 3);
    let before = w.appends_for(&[0, 1, 2], 20 * MS);
    let drain = w
        .send_request(None, leader, OperationKind::Drain { agent: leader, undo: false }, 5 * SECOND)
        .expect("it is up");
    let during = w.appends_for(&[next, last], 200 * MS);
    w.wait_for("it is drained", 5 * SECOND, |w| w.is_finished(drain));
    let OperationOutcome::Answered(Ok(Reply::Answer(ResponseKind::Operated(done)))) = w.outcome(drain).clone() else {
        panic!("{:?}", w.outcome(drain))
    };
    assert_eq!((done.raft.as_str(), done.changed, done.tolerates, done.heir), ("voter", true, 0, None));
    assert!(w.leader().is_some_and(|l| l != leader));
    w.wait_for("all end", 6 * SECOND, |w| before.iter().chain(&during).all(|o| w.is_finished(*o)));
    assert!(during.iter().all(|o| w.outcome(*o).label() == "ok"), "who speaks with the others notices nothing");
    let assert_redirected = |w: &mut World| {
        let append = w.begin_append(leader, SECOND);
        w.wait_for("it ends", SECOND, |w| w.is_finished(append));
        let OperationOutcome::Answered(Err(failure)) = w.outcome(append) else { panic!("{:?}", w.outcome(append)) };
        assert_eq!((failure.code, failure.effect), (Code::Unavailable, Effect::NotApplied), "{failure}");
    };
    assert_redirected(&mut w);
    assert!(!w.drain_ok(next, leader).changed, "again is no error");
    w.act(&Action::Kill { agent: leader, down_us: 300 * MS });
    w.append_ok(next);
    w.run_to(w.at + 5 * SECOND);
    assert_eq!(w.status(next).expect("it is up").draining, [letter(leader).to_string()]);
    assert_redirected(&mut w);
    assert!(w.leader().is_some_and(|l| l != leader));
    let done = w.run_command(leader, UNDO(leader)).expect("it may serve again");
    assert_eq!((done.changed, done.tolerates), (true, 1));
    assert!(!w.run_command(next, UNDO(leader)).expect("again is no error").changed);
    w.run_to(w.at + 500 * MS);
    w.append_ok(leader);
    w.wait_converged(10 * SECOND);
}

/// A caught-up learner replaces a drained voter in one configuration change, so fault tolerance is unchanged. The
/// drained agent is not promoted, even if a voter is lost, until the drain is undone.
#[test]
fn standby_learner_replaces_drained_voter() {
    let mut w = World::formed(4);
    let standby = w.any_learner();
    let leader = w.leader().expect("one leads");
    let drained = (0..4).find(|m| *m != leader && *m != standby).expect("another voter");
    let done = w.drain_ok(standby, drained);
    let successor = Some(letter(standby).to_string());
    assert_eq!((done.raft.as_str(), done.heir, done.tolerates), ("learner", successor, 1));
    assert!(w.voters() == 3 && w.votes(standby) && !w.votes(drained));
    let message = w.expect_refusal(leader, OperationKind::Promote { agent: drained, even: true });
    assert!(message.contains(&format!("`quorate drain --undo {}` first", letter(drained))), "{message}");
    let other = (0..4).find(|m| ![leader, standby, drained].contains(m)).expect("the third voter");
    w.machines[other].restart_delay_us = None;
    w.run_command(leader, OperationKind::Remove { agent: other, successor: None }).expect("two of two answer");
    w.run_to(w.at + 10 * SECOND);
    assert!(w.voters() == 2 && !w.votes(drained), "a drained learner is not promoted");
    w.append_ok(leader);
    w.run_command(leader, UNDO(drained)).expect("it is back");
    w.wait_for("it votes", 10 * SECOND, |w| w.voters() == 3 && w.votes(drained));
}

/// A drain is rejected if stopping the agent would lose the quorum, and the error suggests a safe alternative. A dead
/// agent can be drained, since it is already unavailable.
#[test]
fn drain_is_rejected_if_it_would_break_quorum() {
    let mut w = World::formed(3);
    let leader = w.leader().expect("one leads");
    let (b, c) = ((leader + 1) % 3, (leader + 2) % 3);
    w.drain_ok(leader, b);
    let message = w.expect_refusal(c, OperationKind::Drain { agent: c, undo: false });
    assert!(message.contains(&format!("`quorate drain --undo {}` first", letter(b))), "{message}");
    w.run_command(leader, UNDO(b)).expect("it is back");
    w.machines[b].restart_delay_us = None;
    w.act(&Action::Kill { agent: b, down_us: 8 * SECOND });
    w.run_to(w.at + SECOND);
    let message = w.expect_refusal(leader, OperationKind::Drain { agent: c, undo: false });
    assert!(message.contains(&format!("start {} again", letter(b))), "{message}");
    let done = w.drain_ok(leader, b);
    assert!(!done.present && done.changed);
    w.run_to(w.at + 10 * SECOND);
    assert!(w.status(b).expect("it is up").draining.contains(&letter(b).to_string()), "it came back drained");
    assert_eq!(
        w.run_command(leader, OperationKind::Drain { agent: 25, undo: false }).expect_err("the member is unknown").code,
        Code::NotFound
    );
    let mut alone = World::formed(1);
    let message = alone.expect_refusal(0, OperationKind::Drain { agent: 0, undo: false });
    assert!(message.contains("the only voter"), "{message}");
    alone.append_ok(0);
}

/// A running voter that lags does not count toward the quorum that remains after a drain, because commits would have to
/// wait for it. The drain waits until that voter has caught up. If the drain times out, the error names the voter.
#[test]
fn drain_waits_for_lagging_voter_to_catch_up() {
    let mut w = World::formed(3);
    let leader = w.leader().expect("one leads");
    let (lags, other) = ((leader + 1) % 3, (leader + 2) % 3);
    w.act(&Action::SlowDisk { agent: lags, sync_us: 20 * SECOND, for_us: 20 * SECOND });
    for _ in 0..100 {
        w.append_ok(leader);
    }
    let drain =
        w.send_request(None, leader, OperationKind::Drain { agent: other, undo: false }, SECOND).expect("it is up");
    w.wait_for("the operator hears", 2 * SECOND, |w| w.is_finished(drain));
    let OperationOutcome::Answered(Err(failure)) = w.outcome(drain) else { panic!("{:?}", w.outcome(drain)) };
    assert_eq!((failure.code, failure.effect), (Code::Late, Effect::NotApplied), "{failure}");
    assert!(failure.what.starts_with(&format!("still waiting for {} to catch up (", letter(lags))), "{failure}");
    let drain = w
        .send_request(None, leader, OperationKind::Drain { agent: other, undo: false }, 40 * SECOND)
        .expect("it is up");
    w.wait_for("it is drained", 40 * SECOND, |w| w.is_finished(drain));
    assert_eq!(w.outcome(drain).label(), "ok");
}

/// The followers' disks hang just after the leader has appended the drain to its log. The timeout error says what the
/// drain is waiting for.
#[test]
fn drain_timeout_error_reports_that_most_voters_have_not_persisted_the_drain() {
    let errors = (0..40).step_by(4).map(|after_ms| {
        let mut w = World::formed(3);
        let leader = w.leader().expect("one leads");
        let others = [(leader + 1) % 3, (leader + 2) % 3];
        let drain = w
            .send_request(None, leader, OperationKind::Drain { agent: others[0], undo: false }, SECOND)
            .expect("it is up");
        w.run_to(w.at + after_ms * MS);
        for agent in others {
            w.act(&Action::SlowDisk { agent, sync_us: 20 * SECOND, for_us: 20 * SECOND });
        }
        w.wait_for("the operator hears", 2 * SECOND, |w| w.is_finished(drain));
        match w.outcome(drain) {
            OperationOutcome::Answered(Err(failure)) => failure.what.clone(),
            other => format!("{other:?}"),
        }
    });
    let errors: Vec<_> = errors.collect();
    assert!(
        errors.iter().any(|what| what.ends_with("still waiting for most voters to write it to their disks")),
        "{errors:#?}"
    );
}

/// A drained agent becomes leader only if no other agent can. In this test, the only other running voter cannot lead
/// because it lacks acknowledged entries.
#[test]
fn drained_agent_becomes_leader_only_as_last_resort() {
    let mut w = World::formed(3);
    let leader = w.leader().expect("one leads");
    let (drained, third) = ((leader + 1) % 3, (leader + 2) % 3);
    w.drain_ok(leader, drained);
    for _ in 0..3 {
        let leads = w.leader().expect("one leads");
        w.act(&Action::Kill { agent: leads, down_us: 2 * SECOND });
        w.wait_for("another one leads", 4 * SECOND, |w| w.leader().is_some_and(|l| l != leads));
        assert_ne!(w.leader(), Some(drained), "another voter could have become leader");
        w.run_to(w.at + 4 * SECOND);
    }
    let leads = w.leader().expect("one leads");
    let lacking = if leads == leader { third } else { leader };
    w.act(&Action::Kill { agent: lacking, down_us: 4 * SECOND });
    w.run_to(w.at + 500 * MS);
    w.append_ok(leads);
    w.act(&Action::Kill { agent: leads, down_us: 60 * SECOND });
    w.wait_for("the drained one leads", 12 * SECOND, |w| w.leader() == Some(drained));
    w.append_ok(lacking);
}

/// The leader crashes at each stage of a drain that was sent through another agent. The drain succeeds, either directly
/// or on a retry, and the drained agent does not become leader.
#[test]
fn drain_completes_despite_leader_crash() {
    for after_ms in (0..160).step_by(16) {
        let mut w = World::formed(3);
        let leader = w.leader().expect("one leads");
        let (drained, via) = ((leader + 1) % 3, (leader + 2) % 3);
        let drain = w
            .send_request(None, via, OperationKind::Drain { agent: drained, undo: false }, 6 * SECOND)
            .expect("it is up");
        w.run_to(w.at + after_ms * MS);
        w.act(&Action::Crash { agent: leader, down_us: 2 * SECOND });
        w.wait_for("the operator hears", 7 * SECOND, |w| w.is_finished(drain));
        let refused = match w.outcome(drain) {
            OperationOutcome::Answered(Ok(_)) => false,
            // The drain may be refused. The old leader is down, so stopping a second agent would lose the quorum.
            OperationOutcome::Answered(Err(failure)) => {
                assert_eq!(failure.code, Code::Refused, "after {after_ms} ms: {failure}");
                true
            }
            OperationOutcome::Died => panic!("the agent died unexpectedly"),
        };
        w.run_to(w.at + 4 * SECOND);
        w.wait_for_common_leader(20 * SECOND);
        assert_eq!(w.drain_ok(via, drained).changed, refused, "after {after_ms} ms");
        assert_ne!(w.leader(), Some(drained));
        w.run_command(via, UNDO(drained)).expect("it is back");
        w.wait_converged(20 * SECOND);
    }
}

impl World {
    /// Waits until all agents agree on one leader. Unlike `wait_converged`, this accepts agents that are drained,
    /// promoted or demoted.
    #[track_caller]
    fn wait_for_common_leader(&mut self, within: u64) {
        self.wait_for("all know one leader", within, |w| {
            let Some(leader) = w.leader().map(|l| letter(l).to_string()) else { return false };
            (0..w.machines.len()).all(|m| w.status(m).is_some_and(|s| s.leader.as_ref() == Some(&leader)))
        });
    }
}
