//! Leadership transfers, which must not disrupt concurrent appends.

use super::plan;
use crate::node::{Input, Reply, StorageInput};
use crate::sim::client::{OperationKind, OperationOutcome};
use crate::sim::logs::LogName;
use crate::sim::plan::{Action, MS, Plan, SECOND};
use crate::sim::world::World;
use quorate_protocol::api::{Code, Effect, ResponseKind, Transferred};
use quorate_raft::LogIndex;
use quorate_raft::wal::DamagedRange;

/// Returns a cluster of three voters and a learner.
fn with_learner() -> World {
    let w = World::formed(4);
    assert_eq!(w.voters(), 3);
    w
}

impl World {
    #[track_caller]
    pub(super) fn try_transfer(&mut self, via: usize, to: Option<usize>) -> Result<Transferred, (Code, Effect)> {
        let operation = self.send_request(None, via, OperationKind::Transfer { to }, 5 * SECOND).expect("it is up");
        self.wait_for("a transfer ends", 6 * SECOND, |w| w.is_finished(operation));
        match self.outcome(operation) {
            OperationOutcome::Answered(Ok(Reply::Answer(ResponseKind::Transferred(transferred)))) => {
                Ok(transferred.clone())
            }
            OperationOutcome::Answered(Err(failure)) => Err((failure.code, failure.effect)),
            other => panic!("{other:?}"),
        }
    }

    /// Sends an append every millisecond for `us` microseconds, round-robin through `agents`. Returns the operations'
    /// indexes.
    pub(super) fn appends_for(&mut self, agents: &[usize], us: u64) -> Vec<usize> {
        let until = self.at + us;
        let mut operations = Vec::new();
        while self.at < until {
            for &agent in agents {
                if self.machines[agent].is_up() {
                    operations.push(self.begin_append(agent, 5 * SECOND));
                }
                self.run_to(self.at + MS);
            }
        }
        operations
    }

    fn is_voter(&self, agent: usize) -> bool {
        self.checker.configuration().is_some_and(|c| c.voters.contains(&self.machines[agent].node))
    }

    pub(super) fn problems_of(&mut self, agent: usize) -> String {
        self.status(agent).map(|s| s.problems.join("; ")).unwrap_or_default()
    }

    /// Returns how far the newest timestamp in the agent's log is ahead of true time, in microseconds.
    fn log_ahead_us(&self, agent: usize) -> i64 {
        let ordered = self.machines[agent].process.as_ref().map(|p| &p.main.entries).expect("it is up");
        let true_time = self.machines[agent].clock(self.at).wall.0 - self.machines[agent].wall_us;
        ordered.last().expect("there is an entry").header().time.0 - true_time
    }
}

/// A transfer requested through any agent reaches the chosen successor, and all concurrent appends are acknowledged.
#[test]
fn appends_succeed_during_leadership_transfer() {
    let mut w = with_learner();
    for via in 0..4 {
        let old = w.leader().expect("one leads");
        let to = (0..4).find(|a| *a != old && w.is_voter(*a)).expect("another voter");
        let named = if via % 2 == 0 { Some(to) } else { None };
        let appends = w.appends_for(&[0, 1, 2, 3], 20 * MS);
        let transferred = w.try_transfer(via, named).expect("it is healthy");
        let new = w.leader().expect("one leads");
        assert!(new != old && named.is_none_or(|to| new == to));
        assert_eq!((transferred.from, transferred.to), (w.machines[old].name.clone(), w.machines[new].name.clone()));
        assert!(transferred.ms < 100, "{} ms", transferred.ms);
        w.wait_for("all end", 6 * SECOND, |w| appends.iter().all(|o| w.is_finished(*o)));
        assert!(appends.iter().all(|o| w.outcome(*o).label() == "ok"));
        w.run_to(w.at + SECOND);
        assert_eq!(w.leader(), Some(new), "leadership stays with the new leader");
    }
}

/// A leader's outgoing packets are dropped, and it is deposed. It stays alive and announces that it no longer leads.
/// Agents that forwarded appends to the old leader keep waiting for its response, although there is a new leader. The
/// old leader responds once it learns whether its entries were committed, so no append has an unknown outcome.
#[test]
fn deposed_leader_still_responds_to_forwarded_appends() {
    let mut w = World::formed(3);
    let old = w.leader().expect("one leads");
    let others = [(old + 1) % 3, (old + 2) % 3];
    w.act(&Action::Mute { agent: old });
    let appends: Vec<usize> = others.iter().map(|other| w.begin_append(*other, 5 * SECOND)).collect();
    w.wait_for("another one leads", 3 * SECOND, |w| w.leader().is_some_and(|leader| leader != old));
    let new = w.leader().expect("one leads");
    w.act(&Action::Heal);
    w.act(&Action::Cut { from: new, to: old });
    w.run_to(w.at + 400 * MS);
    assert!(w.machines[old].is_up());
    w.act(&Action::Heal);
    w.wait_for("all end", 6 * SECOND, |w| appends.iter().all(|o| w.is_finished(*o)));
    assert!(
        appends.iter().all(|o| w.outcome(*o).label() == "ok"),
        "{:?}",
        appends.iter().map(|o| w.outcome(*o)).collect::<Vec<_>>()
    );
}

/// A transfer to an unknown agent, a learner or a dead voter is rejected immediately and changes nothing. A transfer to
/// the current leader succeeds as a no-op.
#[test]
fn leadership_transfer_to_ineligible_successor_is_rejected() {
    let mut w = with_learner();
    let leader = w.leader().expect("one leads");
    let learner = (0..4).find(|a| !w.is_voter(*a)).expect("one learns");
    let dead = (0..4).find(|a| ![leader, learner].contains(a)).expect("a voter");
    for via in [leader, learner] {
        let same = w.try_transfer(via, Some(leader)).expect("it leads already");
        assert_eq!((&same.from, same.ms), (&same.to, 0));
        assert_eq!(w.try_transfer(via, Some(25)), Err((Code::NotFound, Effect::NotApplied)));
        assert_eq!(w.try_transfer(via, Some(learner)), Err((Code::Refused, Effect::NotApplied)));
    }
    w.machines[dead].restart_delay_us = None;
    w.act(&Action::Kill { agent: dead, down_us: 60 * SECOND });
    w.run_to(w.at + SECOND);
    assert_eq!(w.try_transfer(leader, Some(dead)), Err((Code::Refused, Effect::NotApplied)));
    assert_eq!(w.leader(), Some(leader));
    w.try_transfer(learner, None).expect("the other voter is well");
}

/// The successor is suspended during the transfer. After an election timeout, the old leader serves again and reports
/// that the successor may still win.
#[test]
fn stalled_leadership_transfer_times_out() {
    let mut w = World::formed(3);
    let leader = w.leader().expect("one leads");
    let successor = (leader + 1) % 3;
    w.act(&Action::Pause { agent: successor, for_us: 3 * SECOND });
    let operation =
        w.send_request(None, leader, OperationKind::Transfer { to: Some(successor) }, 5 * SECOND).expect("it is up");
    w.run_to(w.at + 50 * MS);
    let append = w.begin_append(leader, 5 * SECOND);
    w.wait_for("the transfer times out", SECOND, |w| w.is_finished(operation));
    let OperationOutcome::Answered(Err(failure)) = w.outcome(operation) else { panic!("{:?}", w.outcome(operation)) };
    assert_eq!((failure.code, failure.effect), (Code::Refused, Effect::Unknown), "{failure}");
    w.wait_for("the append that waited is acked", SECOND, |w| w.is_finished(append));
    assert_eq!(w.outcome(append).label(), "ok");
    w.append_ok(leader);
    w.run_to(w.at + 4 * SECOND);
    w.wait_converged(20 * SECOND);
}

/// Only one transfer runs at a time. Further requests are rejected as busy, whatever their target, and the first
/// requester still gets its result.
#[test]
fn second_leadership_transfer_is_rejected_while_first_is_pending() {
    let mut w = World::formed(3);
    let leader = w.leader().expect("one leads");
    let successor = (leader + 1) % 3;
    w.act(&Action::Pause { agent: successor, for_us: 3 * SECOND });
    let first =
        w.send_request(None, leader, OperationKind::Transfer { to: Some(successor) }, 5 * SECOND).expect("it is up");
    for to in [None, Some(leader), Some(successor), Some((leader + 2) % 3)] {
        assert_eq!(w.try_transfer(leader, to), Err((Code::Busy, Effect::NotApplied)), "{to:?}");
    }
    assert!(!w.is_finished(first), "{:?}", w.outcome(first));
    w.wait_for("the transfer times out", SECOND, |w| w.is_finished(first));
    let OperationOutcome::Answered(Err(failure)) = w.outcome(first) else { panic!("{:?}", w.outcome(first)) };
    assert_eq!(failure.code, Code::Refused, "{failure}");
    w.try_transfer(leader, None).expect("the third one is well");
}

/// A leader that shuts down transfers leadership, completes its pending appends and redirects new ones, so every append
/// gets a response. A sole voter, which has no successor, can shut down too.
#[test]
fn leader_responds_to_all_appends_during_graceful_shutdown() {
    for seed in 0..5 {
        let mut w = World::formed(3);
        w.machines.iter_mut().for_each(|m| m.restart_delay_us = None);
        let leader = w.leader().expect("one leads");
        let mut appends = w.appends_for(&[0, 1, 2], (10 + seed) * MS);
        let stop_sent_at = w.at;
        w.inbox.push_back((leader, Input::Stop));
        appends.extend(w.appends_for(&[0, 1, 2], 40 * MS));
        w.wait_for("it stops", SECOND, |w| !w.machines[leader].is_up());
        assert!(w.at - stop_sent_at < 600 * MS, "{} us", w.at - stop_sent_at);
        appends.extend(w.appends_for(&[(leader + 1) % 3, (leader + 2) % 3], 20 * MS));
        w.wait_for("all end", 6 * SECOND, |w| appends.iter().all(|o| w.is_finished(*o)));
        for operation in &appends {
            // Appends that reached the leader after the stop signal are rejected. All others are acknowledged.
            let label = w.outcome(*operation).label();
            let refused = label == "not-applied" && w.operations[*operation].machine == leader;
            assert!(label == "ok" || refused, "seed {seed}: {:?}", w.outcome(*operation));
        }
        assert!(w.counters.get("stopped") == 1);
    }
    let mut alone = World::formed(1);
    alone.inbox.push_back((0, Input::Stop));
    alone.appends_for(&[0], 10 * MS);
    alone.wait_for("it stops", SECOND, |w| w.counters.get("stopped") == 1);
}

/// A leaving leader transfers leadership first, so there is no election timeout and appends through other agents
/// continue.
#[test]
fn leaving_leader_transfers_leadership_first() {
    let mut w = World::formed(3);
    w.machines.iter_mut().for_each(|m| m.restart_delay_us = None);
    let leader = w.leader().expect("one leads");
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    let leave = w.send_request(None, leader, OperationKind::Leave, 10 * SECOND).expect("it is up");
    let appends = w.appends_for(&others, 100 * MS);
    w.wait_for("it has left", 12 * SECOND, |w| w.machines[leader].departed);
    assert_eq!((w.outcome(leave).label(), w.voters()), ("ok", 2));
    w.wait_for("all end", 6 * SECOND, |w| appends.iter().all(|o| w.is_finished(*o)));
    assert!(appends.iter().all(|o| w.outcome(*o).label() == "ok"));
}

/// The leader's clock jumps 74 years ahead, or 31 seconds back. Log timestamps follow the other agents' clocks, and a
/// healthy voter takes over a second later. The agent with the wrong clock is not reelected, even when the new leader
/// dies (`raft/tests/scenarios.md`, D6).
#[test]
fn leader_with_clock_jump_steps_down_and_is_not_reelected() {
    for by_us in [74 * 31_557_600 * SECOND as i64, -31 * SECOND as i64] {
        let mut w = World::formed(3);
        let faulty = w.leader().expect("one leads");
        w.act(&Action::Clock { agent: faulty, by_us });
        let appends = w.appends_for(&[0, 1, 2], 200 * MS);
        assert!(w.log_ahead_us(faulty) < 2 * SECOND as i64, "{} us", w.log_ahead_us(faulty));
        w.wait_for("another one leads", 3 * SECOND, |w| w.leader().is_some_and(|l| l != faulty));
        w.wait_for("all end", 6 * SECOND, |w| appends.iter().all(|o| w.is_finished(*o)));
        assert!(appends.iter().all(|o| w.outcome(*o).label() == "ok"));
        let new = w.leader().expect("one leads");
        w.run_to(w.at + 20 * SECOND);
        assert_eq!(w.leader(), Some(new), "no ping-pong");
        w.append_ok(faulty);
        assert!(w.log_ahead_us(new).abs() < 2 * SECOND as i64, "{} us", w.log_ahead_us(new));
        assert!(w.problems_of(faulty).contains("the clock of this agent is"), "{}", w.problems_of(faulty));
        assert!(w.problems_of(new).contains("the clock of"), "{}", w.problems_of(new));
        assert_eq!(w.try_transfer(new, Some(faulty)), Err((Code::Refused, Effect::NotApplied)));
        w.act(&Action::Kill { agent: new, down_us: 5 * SECOND });
        w.wait_for("a healthy one leads", 3 * SECOND, |w| w.leader().is_some_and(|l| l != faulty && l != new));
        // Once its clock is corrected, the agent may become leader again.
        w.act(&Action::Clock { agent: faulty, by_us: -by_us });
        w.run_to(w.at + 10 * SECOND);
        w.wait_converged(20 * SECOND);
        w.try_transfer(faulty, Some(faulty)).expect("its clock is well");
        assert!(w.problems_of(faulty).is_empty(), "{}", w.problems_of(faulty));
    }
}

/// The leader's clock jumps, and all of its connections are reset at the same time. The leader then has no other clock
/// to compare with, but its own clock must still not distort the log's timestamps.
#[test]
fn clock_jump_on_disconnected_leader_does_not_skew_log_timestamps() {
    let mut w = World::formed(3);
    let faulty = w.leader().expect("one leads");
    w.append_ok(faulty);
    w.act(&Action::Clock { agent: faulty, by_us: 44 * SECOND as i64 });
    w.act(&Action::Reset { agent: faulty });
    let ordered = |w: &World| w.machines[faulty].process.as_ref().map_or(0, |p| p.main.entries.len());
    let before = ordered(&w);
    let append = w.begin_append(faulty, 5 * SECOND);
    w.wait_for("it is stamped", SECOND, |w| ordered(w) > before);
    assert!(w.log_ahead_us(faulty) < 2 * SECOND as i64, "{} us", w.log_ahead_us(faulty));
    w.wait_for("it ends", 6 * SECOND, |w| w.is_finished(append));
    w.run_to(w.at + 10 * SECOND);
    w.wait_converged(20 * SECOND);
    let new = w.leader().expect("one leads");
    // The log may have been idle, so append an entry with a fresh timestamp.
    w.append_ok(new);
    assert!(new != faulty && w.log_ahead_us(new).abs() < 2 * SECOND as i64, "{} us", w.log_ahead_us(new));
}

/// One agent's clock was an hour ahead and is then corrected. The next leader has seen only the wrong reading of that
/// clock. Then the leader's own clock also jumps an hour ahead. The leader must not treat the outdated reading as
/// confirmation that its own clock is right.
#[test]
fn stale_reading_of_corrected_peer_clock_does_not_skew_timestamps() {
    const HOUR_US: i64 = 3_600_000_000;
    let mut w = World::formed(3);
    let healed = w.leader().expect("one leads");
    w.act(&Action::Clock { agent: healed, by_us: HOUR_US });
    w.wait_for("another one leads", 3 * SECOND, |w| w.leader().is_some_and(|l| l != healed));
    w.act(&Action::Clock { agent: healed, by_us: -HOUR_US });
    w.run_to(w.at + 3 * SECOND);
    let old = w.leader().expect("one leads");
    let new = 3 - old - healed;
    w.act(&Action::Pause { agent: healed, for_us: 2 * SECOND });
    w.try_transfer(old, Some(new)).expect("two of three are enough");
    w.act(&Action::Clock { agent: new, by_us: HOUR_US });
    w.append_ok(new);
    assert!(w.log_ahead_us(new) < 2 * SECOND as i64, "{} us", w.log_ahead_us(new));
}

/// All clocks are far apart. The agent with the median clock becomes leader and stays leader. In a cluster of two
/// agents, the one with the earlier clock would lead.
#[test]
fn agent_with_median_clock_stays_leader_when_all_clocks_differ() {
    for offsets in [vec![0, 20, -20], vec![20, 0, -20], vec![-20, 20, 0], vec![-40, 20, 60]] {
        let mut off = plan(3);
        for (agent, seconds) in off.agents.iter_mut().zip(&offsets) {
            agent.wall_us = seconds * SECOND as i64;
        }
        let mut w = World::new(off);
        w.wait_converged(20 * SECOND);
        w.run_to(w.at + 5 * SECOND);
        let mut sorted = offsets.clone();
        sorted.sort_unstable();
        let middle = offsets.iter().position(|o| *o == sorted[1]);
        assert_eq!(w.leader(), middle, "{offsets:?}");
        let term = w.status(0).expect("it is up").term;
        w.run_to(w.at + 20 * SECOND);
        assert_eq!((w.leader(), w.status(0).expect("it is up").term), (middle, term), "{offsets:?}");
        w.append_ok(0);
    }
}

/// The leader's disk hangs. The others keep committing without it, one of them soon takes over, and the old leader
/// returns as a follower (`raft/tests/scenarios.md`, R16).
#[test]
fn leader_with_hanging_disk_transfers_leadership() {
    let mut w = World::formed(3);
    let faulty = w.leader().expect("one leads");
    w.act(&Action::SlowDisk { agent: faulty, sync_us: 8 * SECOND, for_us: 8 * SECOND });
    let appends = w.appends_for(&[0, 1, 2], 300 * MS);
    w.wait_for("another one leads", 2 * SECOND, |w| w.leader().is_some_and(|l| l != faulty));
    w.wait_for("all end", 6 * SECOND, |w| appends.iter().all(|o| w.is_finished(*o)));
    assert!(appends.iter().all(|o| w.outcome(*o).label() == "ok"));
    assert!(w.problems_of(faulty).contains("has not confirmed a write"), "{}", w.problems_of(faulty));
    let new = w.leader().expect("one leads");
    w.append_ok(new);
    w.run_to(w.at + 10 * SECOND);
    w.wait_converged(20 * SECOND);
    assert_eq!(w.leader(), Some(new));
    assert!(w.problems_of(faulty).is_empty(), "{}", w.problems_of(faulty));
}

/// A leader knows that a voter has unreadable entries only while that voter is requesting repairs. Between two
/// requests, the leader may therefore choose that voter as its successor. After that transfer fails, the leader tries
/// the other voter instead of the same one again.
#[test]
fn leader_tries_different_successor_after_failed_transfer() {
    for seed in 0..12 {
        let mut w = World::new(Plan { seed, ..plan(3) });
        w.wait_converged(15 * SECOND);
        w.fill(0, 5);
        w.run_to(w.at + SECOND);
        let faulty = w.leader().expect("one leads");
        let unable = (faulty + 1 + seed as usize % 2) % 3;
        // The voter reports damage that no repair can fix. It requests a repair every second at first, then backs off.
        let (file, what) = ("1.wal".to_owned(), "as it were".to_owned());
        let range = DamagedRange { file, at: 0, what, first: LogIndex(2), last: LogIndex(2) };
        w.feed_log(unable, LogName::Main, StorageInput::Damaged { ranges: vec![range] });
        w.run_to(w.at + 26 * SECOND);
        assert_eq!(w.leader(), Some(faulty));
        w.act(&Action::Clock { agent: faulty, by_us: 31 * SECOND as i64 });
        // Four seconds suffice: the leader starts a transfer after its clock has been wrong for one second, a failed
        // attempt takes half a second, and the next attempt follows a second later.
        w.wait_for("another one leads", 4 * SECOND, |w| w.leader().is_some_and(|l| l != faulty));
        assert_eq!(w.leader(), Some(3 - faulty - unable), "who can");
    }
}

/// All disks are equally slow. No voter would be a better leader, so there is no transfer.
#[test]
fn equally_slow_disks_cause_no_leadership_transfer() {
    let mut w = World::formed(3);
    let leader = w.leader().expect("one leads");
    for agent in 0..3 {
        w.act(&Action::SlowDisk { agent, sync_us: 700 * MS, for_us: 20 * SECOND });
    }
    let term = w.status(leader).expect("it is up").term;
    for _ in 0..3 {
        w.appends_for(&[0, 1, 2], 2 * SECOND);
    }
    assert_eq!((w.leader(), w.status(leader).expect("it is up").term), (Some(leader), term));
}
