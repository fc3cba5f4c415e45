//! Nearly full, completely full, hanging and slow disks. Leadership moves to a healthy disk, voting needs no free
//! space, and commits do not wait for the slowest disk.

use super::plan;
use crate::node::{Input, LogRef, StorageInput};
use crate::sim::client::{OperationKind, OperationOutcome};
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;
use quorate_protocol::api::{Code, Effect};
use quorate_raft::wal::sim::{Injection, Op};

impl World {
    /// Returns the total size of the files on the agent's disk.
    fn used(&self, agent: usize) -> u64 {
        let disk = &self.machines[agent].disk;
        disk.names().iter().filter_map(|name| disk.contents(name)).map(|bytes| bytes.len() as u64).sum()
    }

    /// Limits the agent's disk to `free` free bytes, as if another program had filled it.
    pub(super) fn leave_free(&mut self, agent: usize, free: u64) {
        let capacity = self.used(agent) + free;
        self.machines[agent].disk.set_capacity(Some(capacity));
        self.report_space(agent);
    }

    pub(super) fn free_disk(&mut self, agent: usize) {
        self.machines[agent].disk.set_capacity(None);
        self.report_space(agent);
    }

    /// Appends `appends` records through `agent`, each in its own entry.
    #[track_caller]
    fn append_many(&mut self, agent: usize, appends: usize) {
        for _ in 0..appends {
            self.append_ok(agent);
        }
    }

    #[track_caller]
    fn expect_no_space(&mut self, agent: usize) -> String {
        let operation = self.begin_append(agent, 10 * SECOND);
        self.wait_for("it ends", 6 * SECOND, |w| w.is_finished(operation));
        let OperationOutcome::Answered(Err(failure)) = self.outcome(operation) else {
            panic!("{:?}", self.outcome(operation))
        };
        assert_eq!((failure.code, failure.effect), (Code::NoSpace, Effect::NotApplied), "{failure}");
        failure.what.clone()
    }

    /// Asserts that the cluster accepts appends again without intervention.
    #[track_caller]
    fn wait_appends_resume(&mut self, agent: usize) {
        let mut operation = self.begin_append(agent, 5 * SECOND);
        self.wait_for("accepts appends again", 3 * SECOND, |w| {
            if w.is_finished(operation) && w.outcome(operation).label() != "ok" {
                operation = w.begin_append(agent, 5 * SECOND);
            }
            w.is_finished(operation)
        });
    }

    fn durable_entries(&self, agent: usize) -> usize {
        self.machines[agent].main.durable.log.len()
    }

    fn leader_other_than(&self, faulty: usize) -> Option<usize> {
        self.leader().filter(|leader| *leader != faulty)
    }
}

/// The leader's disk is nearly full. Leadership moves within two seconds, and concurrent appends succeed. The agent
/// with the full disk still votes, receives heartbeats and responds to reads, but stores no records and is not
/// reelected. It catches up once it has space.
#[test]
fn leader_with_full_disk_transfers_leadership_and_remains_voter() {
    let mut w = World::formed(3);
    let full = w.leader().expect("one leads");
    let before = w.at;
    w.leave_free(full, 5 << 10);
    let appends = w.appends_for(&[0, 1, 2], 300 * MS);
    w.wait_for("another one leads", 2 * SECOND, |w| w.leader_other_than(full).is_some());
    assert!(w.at - before < 2 * SECOND);
    w.wait_for("all end", 6 * SECOND, |w| appends.iter().all(|o| w.is_finished(*o)));
    assert!(appends.iter().all(|o| w.outcome(*o).label() == "ok"), "all appends succeed");
    let new = w.leader().expect("one leads");
    let other = (0..3).find(|a| *a != full && *a != new).expect("three");
    let (held, used) = (w.durable_entries(full), w.used(full));
    w.append_many(full, 50);
    assert_eq!((w.durable_entries(full), w.used(full)), (held, used), "it takes none");
    // The agent with the full disk lacks committed entries, so it immediately directs a reading client to other agents.
    let read = w.send_request(None, full, OperationKind::Read, 5 * SECOND).expect("it is up");
    w.wait_for("it ends", SECOND, |w| w.is_finished(read));
    let OperationOutcome::Answered(Err(failure)) = w.outcome(read) else { panic!("{:?}", w.outcome(read)) };
    assert!(failure.code == Code::Unavailable && failure.what.contains("KiB free"), "{failure}");
    w.read_ok(other);
    let status = w.status(full).expect("it is up");
    // The log's auxiliary files, next to its segments, may have used a little of the free space.
    let free = status.space.free.expect("the disk tells");
    assert!(status.space.full && (4 << 10..=5 << 10).contains(&free), "{:?}", status.space);
    assert!(status.problems.join("; ").contains("accepts no entries"), "{:?}", status.problems);
    assert!(w.problems_of(new).contains("nearly full"), "{}", w.problems_of(new));
    // The vote of the agent with the full disk still counts. With the new leader down, that vote completes the election
    // quorum, but the agent is never elected itself.
    w.act(&Action::Kill { agent: new, down_us: 3 * SECOND });
    w.wait_for("the other one leads", 3 * SECOND, |w| w.leader() == Some(other));
    w.wait_for("all are back", 10 * SECOND, |w| w.machines.iter().all(|m| m.is_up()));
    // Until the leader has heard from that voter, the full disk is needed for a quorum, and appends are refused.
    w.run_to(w.at + SECOND);
    w.append_many(new, 5);
    w.free_disk(full);
    w.wait_for("it has everything", 5 * SECOND, |w| w.durable_entries(full) == w.durable_entries(other));
    assert!(w.problems_of(full).is_empty(), "{}", w.problems_of(full));
    w.wait_converged(10 * SECOND);
}

/// A follower runs out of disk space under load. It acknowledges no entries that it has not written. It can still vote,
/// because the write of its vote does not wait behind the blocked entries. It resumes on its own once there is space.
#[test]
fn follower_votes_while_entry_writes_are_blocked_by_full_disk() {
    for seed in 0..5 {
        let mut no_reserve = plan(3);
        no_reserve.knobs.disk_reserve_bytes = 0;
        let mut w = World::new(no_reserve);
        w.wait_converged(15 * SECOND);
        let leader = w.leader().expect("one leads");
        let (full, other) = ((leader + 1) % 3, (leader + 2) % 3);
        w.run_to(w.at + seed * 7 * MS);
        w.leave_free(full, 0);
        // The follower's preallocated space fills up, and more entries are in flight when the leader dies.
        let appends = w.appends_for(&[leader], 600 * MS);
        w.wait_for("its entries wait", 5 * SECOND, |w| w.counters.get("disk full") > 0);
        assert!(appends.iter().filter(|o| w.is_finished(**o)).all(|o| w.outcome(*o).label() == "ok"));
        w.machines[leader].restart_delay_us = None;
        w.act(&Action::Kill { agent: leader, down_us: 20 * SECOND });
        w.wait_for("the other one leads by its vote", 3 * SECOND, |w| w.leader() == Some(other));
        assert!(w.machines[full].main.durable.hard_state.term == w.machines[other].main.durable.hard_state.term);
        // Only two voters remain, and one has a full disk. The append is rejected, and the error names the agent that
        // needs space.
        w.wait_for("it knows", SECOND, |w| w.problems_of(other).contains("nearly full"));
        let why = w.expect_no_space(other);
        assert!(why.contains(&w.machines[full].name), "{why}");
        w.free_disk(full);
        w.wait_appends_resume(full);
        w.wait_for("it goes on", 2 * SECOND, |w| w.durable_entries(full) == w.durable_entries(other));
        w.assert_no_violation();
    }
}

/// All disks are nearly full. Appends are rejected with an error that describes the disk's free space, and reads
/// continue across a leader change. All agents then restart with no free space, and appends resume once there is space.
#[test]
fn reads_continue_when_all_disks_are_full() {
    let mut w = World::formed(3);
    w.append_many(0, 20);
    for agent in 0..3 {
        w.leave_free(agent, 20 << 10);
    }
    w.wait_for("all agents report a full disk", 2 * SECOND, |w| {
        (0..3).all(|a| w.status(a).is_some_and(|s| s.space.full))
    });
    w.run_to(w.at + SECOND);
    let why = w.expect_no_space(1);
    assert!(why.contains("KiB free, and its reserve is 64.0 KiB"), "{why}");
    for agent in 0..3 {
        w.read_ok(agent);
    }
    let leader = w.leader().expect("one leads");
    w.act(&Action::Kill { agent: leader, down_us: 2 * SECOND });
    w.wait_for("another one leads", 4 * SECOND, |w| w.leader_other_than(leader).is_some());
    w.wait_for("it is back", 4 * SECOND, |w| w.machines[leader].is_up());
    for agent in 0..3 {
        w.read_ok(agent);
    }
    w.expect_no_space(0);
    // Leave no free space at all, and cut the power on all machines.
    for agent in 0..3 {
        w.leave_free(agent, 0);
    }
    w.act(&Action::CrashAll { down_us: SECOND });
    w.wait_for("all start", 4 * SECOND, |w| w.machines.iter().all(|m| m.is_up()));
    w.run_to(w.at + 3 * SECOND);
    for agent in 0..3 {
        let status = w.status(agent).expect("it is up");
        // The only free space is what recovery truncated from the end of the log.
        assert!(status.space.full && status.space.free.is_some_and(|free| free < 8 << 10), "{:?}", status.space);
    }
    for agent in 0..3 {
        w.free_disk(agent);
    }
    w.wait_converged(15 * SECOND);
    w.wait_appends_resume(2);
    w.append_many(2, 3);
    w.read_ok(0);
    assert!((0..3).all(|a| w.problems_of(a).is_empty()));
}

/// Free space oscillates around the low-space threshold. Leadership moves only once.
#[test]
fn free_space_oscillating_at_threshold_moves_leadership_once() {
    let mut w = World::formed(3);
    let faulty = w.leader().expect("one leads");
    w.leave_free(faulty, 1 << 10);
    w.wait_for("another one leads", 2 * SECOND, |w| w.leader_other_than(faulty).is_some());
    let term = w.status(faulty).expect("it is up").term;
    for round in 0..40_u64 {
        // A disk counts as full below 64 KiB of free space, and stops counting as full only above 96 KiB.
        let free = if round % 2 == 0 { 90 << 10 } else { 60 << 10 };
        w.leave_free(faulty, free);
        w.run_to(w.at + 200 * MS);
        assert!(w.status(faulty).expect("it is up").space.full, "round {round}");
    }
    assert_eq!(w.status(faulty).expect("it is up").term, term);
    w.free_disk(faulty);
    w.wait_converged(10 * SECOND);
}

/// The leader's disk hangs for 100 s (etcd#13527). Another agent takes over within two seconds and serves requests. The
/// old leader serves no stale reads in the meantime and returns as a follower.
#[test]
fn leader_loses_leadership_when_its_disk_hangs_for_100_seconds() {
    for agents in [3, 5] {
        let mut w = World::formed(agents);
        let faulty = w.leader().expect("one leads");
        w.act(&Action::SlowDisk { agent: faulty, sync_us: 100 * SECOND, for_us: SECOND });
        let hung = w.at;
        let others: Vec<usize> = (0..agents).filter(|a| *a != faulty).collect();
        let appends = w.appends_for(&others, 100 * MS);
        w.wait_for("another one leads", 2 * SECOND, |w| w.leader_other_than(faulty).is_some());
        w.wait_for("all end", 2 * SECOND, |w| appends.iter().all(|o| w.is_finished(*o)));
        assert!(appends.iter().all(|o| w.outcome(*o).label() == "ok"));
        assert!(w.at - hung < 3 * SECOND, "{} us", w.at - hung);
        let (new, held) = (w.leader().expect("one leads"), w.durable_entries(faulty));
        let term = w.status(new).expect("it is up").term;
        while w.at < hung + 95 * SECOND {
            w.append_many(new, 1);
            // The invariant checker verifies that the read is not stale. If the agent lacks the newest records, it must
            // refer the client to another agent.
            let read = w.send_request(None, faulty, OperationKind::Read, SECOND).expect("it is up");
            w.wait_for("it ends", 2 * SECOND, |w| w.is_finished(read));
            w.run_to(w.at + 5 * SECOND);
        }
        assert_eq!((w.leader(), w.status(new).expect("it is up").term), (Some(new), term), "no flapping");
        assert_eq!(w.durable_entries(faulty), held, "and nothing was acked by the sick disk");
        w.run_to(hung + 105 * SECOND);
        w.wait_converged(10 * SECOND);
        assert_eq!(w.leader(), Some(new));
        w.wait_for("it has everything", 5 * SECOND, |w| w.durable_entries(faulty) == w.durable_entries(new));
    }
}

/// The leader's disk hangs, and no follower qualifies to receive a leadership transfer. The leader still steps down
/// once entries have been committed on the followers' disks alone.
#[test]
fn leader_with_hanging_disk_steps_down_even_if_no_successor_is_eligible() {
    let mut w = World::formed(3);
    let faulty = w.leader().expect("one leads");
    let others = [(faulty + 1) % 3, (faulty + 2) % 3];
    // Skew both followers' clocks so that neither qualifies as the successor.
    for agent in others {
        w.act(&Action::Clock { agent, by_us: if agent == others[0] { 40 } else { -40 } * SECOND as i64 });
    }
    w.run_to(w.at + 3 * SECOND);
    if w.leader() != Some(faulty) {
        return w.assert_no_violation();
    }
    w.act(&Action::SlowDisk { agent: faulty, sync_us: 20 * SECOND, for_us: SECOND });
    let appends = w.appends_for(&others, 100 * MS);
    w.wait_for("another one leads", 3 * SECOND, |w| w.leader_other_than(faulty).is_some());
    w.wait_for("all end", 5 * SECOND, |w| appends.iter().all(|o| w.is_finished(*o)));
    assert!(appends.iter().all(|o| w.outcome(*o).label() == "ok"));
}

impl World {
    /// Returns the 99th percentile latency of 200 sequential appends, in microseconds.
    #[track_caller]
    fn p99_of_appends(&mut self, leader: usize) -> u64 {
        let mut took = Vec::new();
        for _ in 0..200 {
            let started = self.at;
            let operation = self.begin_append(leader, 5 * SECOND);
            while !self.is_finished(operation) {
                self.run_to(self.at + MS / 4);
            }
            assert_eq!(self.outcome(operation).label(), "ok");
            took.push(self.at - started);
            self.run_to(self.at + 5 * MS);
        }
        took.sort_unstable();
        took[197]
    }

    /// Injects `fault` into one follower of three agents, and asserts that commit latency stays low and the leader does
    /// not change. Returns the leader and that follower.
    #[track_caller]
    fn assert_commits_not_slowed(&mut self, fault: impl Fn(usize) -> Action) -> (usize, usize) {
        let leader = self.leader().expect("one leads");
        let slow = (leader + 1) % 3;
        let healthy_p99 = self.p99_of_appends(leader);
        self.act(&fault(slow));
        let faulty_p99 = self.p99_of_appends(leader);
        // Allow twice the latency. A commit now waits for both healthy agents, instead of for the fastest two of three.
        assert!(
            faulty_p99 <= healthy_p99 * 2 && faulty_p99 < 20 * MS,
            "p99 {healthy_p99} us, with a slow follower {faulty_p99} us"
        );
        assert_eq!(self.leader(), Some(leader));
        (leader, slow)
    }

    #[track_caller]
    fn wait_caught_up(&mut self, leader: usize, slow: usize) {
        self.run_to(self.at + 40 * SECOND);
        self.wait_for("it has everything", 10 * SECOND, |w| w.durable_entries(slow) == w.durable_entries(leader));
    }
}

/// A follower with five-second fsyncs does not slow commits. The data that the follower buffers in memory stays within
/// the leader's limit of unacknowledged bytes per peer. The follower catches up once its disk recovers.
#[test]
fn follower_with_slow_disk_does_not_slow_commits() {
    let mut w = World::formed(3);
    let (leader, slow) =
        w.assert_commits_not_slowed(|agent| Action::SlowDisk { agent, sync_us: 5 * SECOND, for_us: 30 * SECOND });
    let window = quorate_raft::PipelineLimits::for_round_trip(std::time::Duration::ZERO).bytes
        + u64::from(w.plan.knobs.append_bytes_max);
    let process = w.machines[slow].process.as_ref().expect("it is up");
    let held = w.machines[slow].main.durable.log.len();
    let buffered: u64 = process.main.entries.iter().skip(held).map(|entry| entry.bytes().len() as u64).sum();
    assert!(buffered <= window, "{buffered} bytes wait for a disk that gets {window} at once");
    w.wait_caught_up(leader, slow);
}

/// A follower that stops reading from its connections does not slow commits.
#[test]
fn follower_that_stops_reading_network_does_not_slow_commits() {
    let mut w = World::formed(3);
    let (leader, slow) = w.assert_commits_not_slowed(|agent| Action::SlowReader { agent, for_us: 30 * SECOND });
    assert!(w.durable_entries(slow) < w.durable_entries(leader), "it was slow");
    w.wait_caught_up(leader, slow);
}

/// An fsync fails under load. The process aborts immediately without acknowledging the affected entries, and restarts
/// from what is on disk.
#[test]
fn failed_fsync_aborts_process_without_losing_acked_records() {
    for round in 0..9 {
        // The fsync of a checkpoint or of a new segment is retried, so the fault must hit the only segment.
        let mut one_segment = plan(3);
        one_segment.knobs.segment_bytes = 1 << 20;
        let mut w = World::new(one_segment);
        w.wait_converged(15 * SECOND);
        let faulty = round % 3;
        let mut appends = w.appends_for(&[0, 1, 2], (20 + round as u64) * MS);
        w.machines[faulty].disk.inject(Injection::error(Op::Sync, ".wal", std::io::ErrorKind::Other));
        appends.extend(w.appends_for(&[(faulty + 1) % 3], 60 * MS));
        w.wait_for("it aborts", SECOND, |w| w.counters.get("aborts") == 1);
        w.wait_for("it is back", 5 * SECOND, |w| w.machines[faulty].is_up());
        w.wait_for("all end", 6 * SECOND, |w| appends.iter().all(|o| w.is_finished(*o)));
        w.wait_converged(15 * SECOND);
        w.checker.check_all_acked_committed();
        w.assert_no_violation();
        assert_eq!(w.counters.get("aborts"), 1, "once");
    }
}

/// Repeated identical disk space reports from the server cause no election.
#[test]
fn repeated_disk_space_reports_cause_no_election() {
    let mut w = World::formed(3);
    let term = w.status(0).expect("it is up").term;
    for _ in 0..50 {
        for agent in 0..3 {
            w.inbox.push_back((
                agent,
                Input::Storage(LogRef::Main, StorageInput::Space { free: u64::MAX, total: u64::MAX, waits: false }),
            ));
        }
        w.run_to(w.at + 10 * MS);
    }
    assert_eq!(w.status(0).expect("it is up").term, term);
    w.append_ok(1);
}
