//! Tests of linearizable reads: a read on any member sees every entry that was acknowledged before it started (§6.4).

use quorate_raft::*;
use std::assert_matches;

use crate::cluster::*;

/// Scenario Q1: a new leader serves reads only after it has committed an entry of its own term.
#[test]
fn new_leader_serves_reads_only_after_commit_in_own_term() {
    let mut c = Cluster::of(3);
    c.dropped_kinds.insert("append-reply");
    c.time_out(node(1));
    c.until("it leads", |c| c.raft(node(1)).is_leader());
    let read = c.read(node(1));
    c.run(100 * MS);
    assert_eq!(c.outcome(read), None);
    c.heal();
    c.until("served", |c| c.outcome(read).is_some());
    assert_eq!(c.checker.reads_served, 1);
}

/// Scenario Q2: a leader that was deposed without noticing never serves a read.
#[test]
fn deposed_leader_never_serves_reads() {
    let mut c = Cluster::of(3);
    let old = c.elect();
    c.settle();
    c.isolate(old);
    let early = c.read(old);
    c.until("another", |c| c.leader().is_some_and(|new| new != old) || !c.raft(old).is_leader());
    c.until("stepped down", |c| !c.raft(old).is_leader());
    assert_matches!(c.outcome(early), Some(Outcome::Rejected(Reject::NotLeader { .. })));
    assert_eq!(c.checker.reads_served, 0);
}

/// Scenario Q3: delayed responses to earlier heartbeats do not confirm a later read.
#[test]
fn delayed_heartbeat_responses_do_not_confirm_later_read() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let others = c.others(leader);
    for &other in &others {
        c.intercept(other, leader, "append-reply");
    }
    let first = c.read(leader);
    c.run(120 * MS);
    assert_eq!(c.outcome(first), None);
    let late: Vec<_> = std::mem::take(&mut c.captured);
    c.capture.clear();
    for &other in &others {
        c.cut(leader, other);
    }
    // This read must not be confirmed by responses that were sent before it started.
    let second = c.read(leader);
    c.cut.clear();
    c.dropped_kinds.extend(["heartbeat", "append"]);
    for packet in late {
        c.deliver(packet);
    }
    c.run(20 * MS);
    assert!(c.outcome(first).is_some());
    assert_eq!(c.outcome(second), None);
}

/// Scenario Q4: reads do not rely on time-based leader leases. A leader that resumes after a pause serves no read until
/// a quorum confirms its leadership. This holds whether its clock shows no elapsed time (as after a suspend) or years.
#[test]
fn paused_deposed_leader_serves_no_read_after_any_clock_jump() {
    const YEARS: Micros = 1_000_000_000_000_000;
    for jump in [0, 1, 240 * MS, 260 * MS, YEARS] {
        let mut c = Cluster::of(3).seed(4);
        let old = c.elect();
        c.settle();
        // Pause the leader right after all peers have responded, when a time-based lease would have the longest time
        // left.
        c.run(60 * MS);
        let (stopped_at, paused) = (c.now, c.machine(old).raft.take());
        c.until("another leads", |c| c.stable_leader().is_some_and(|new| new != old));
        let new = c.elect();
        let acked = c.propose(new);
        c.until("acknowledged", |c| c.is_committed(acked));
        c.machine(old).raft = paused;
        let read = c.ticket();
        c.checker.read_issued(read, old);
        let clock = Now { mono: Mono(stopped_at + jump), wall: Wall(0) };
        assert!(c.raft(old).is_leader(), "it knows of nothing");
        c.machine(old).raft.as_mut().expect("awake").handle(clock, Input::Read { ticket: read });
        c.drain(old, &[]);
        c.until("the read ends", |c| c.outcome(read).is_some());
        assert_eq!(c.checker.reads_served, 0, "after a jump of {jump} us: {:?}", c.outcome(read));
    }
}

/// Scenario Q4: a read at any point of a leadership transfer or membership change is either confirmed or rejected. The
/// invariant checker verifies that a confirmed read sees all previously acknowledged entries.
#[test]
fn reads_are_linearizable_during_transfer_and_membership_change() {
    let mut served = 0;
    for delay in 0..40 {
        let mut c = Cluster::of(3).seed(delay);
        let old = c.elect();
        c.settle();
        c.add(4);
        c.change(old, &[1, 2, 3], &[4]);
        c.settle();
        if delay % 2 == 0 {
            let successor = c.others(old)[0];
            c.transfer(old, Some(successor));
        } else {
            c.change(old, &[1, 2, 4], &[]);
        }
        c.run(delay * MS / 4);
        if let Some(leader) = c.leader() {
            c.propose(leader);
        }
        c.run(2 * MS);
        let reads: Vec<_> = (1..=4).map(|n| c.read(node(n))).collect();
        c.until("all end", |c| reads.iter().all(|read| c.outcome(*read).is_some()));
        served += c.checker.reads_served;
    }
    assert!(served > 40, "only {served} reads were served at all");
}

/// Scenario Q4: two Raft cores with the same inputs but different wall clocks produce the same outputs.
#[test]
fn wall_clock_does_not_affect_outputs() {
    let mut c = Cluster::of(3).seed(8);
    let leader = c.elect();
    c.settle();
    for _ in 0..20 {
        c.propose(leader);
        c.read(leader);
        c.run(7 * MS);
        let one = c.raft(leader).clone();
        for wall in [i64::MIN, -1, 1, i64::MAX] {
            let (mut a, mut b) = (one.clone(), one.clone());
            for (ticket, input) in [(1_000, Input::Timeout), (1_001, Input::Read { ticket: Ticket(9_001) })] {
                let mono = Mono(c.now + ticket * MS);
                a.handle(Now { mono, wall: Wall(0) }, input.clone());
                b.handle(Now { mono, wall: Wall(wall) }, input);
            }
            let all = |raft: &mut Raft| std::iter::from_fn(|| raft.poll_output()).collect::<Vec<_>>();
            let (of_a, of_b) = (all(&mut a), all(&mut b));
            assert!(!of_a.is_empty() && of_a == of_b && a.status() == b.status());
        }
    }
}

/// Scenario Q5: pending reads complete when a membership change shrinks the quorum that they wait for.
#[test]
fn pending_reads_complete_when_quorum_shrinks() {
    let mut c = Cluster::of(2);
    let leader = c.elect();
    c.settle();
    let other = c.others(leader)[0];
    let change = c.change(leader, &[leader.get()], &[]);
    c.until("joint is committed", |c| !c.raft(leader).configuration().is_joint());
    c.crash(other);
    let read = c.read(leader);
    c.until("done", |c| c.outcome(change).is_some() && c.outcome(read).is_some());
    assert_eq!(c.checker.reads_served, 1);
}

/// Scenario Q6: a learner and a follower can serve reads, which see all acknowledged entries.
#[test]
fn learner_and_follower_reads_see_acked_entries() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let learner = c.add(4);
    c.change(leader, &[1, 2, 3], &[4]);
    c.settle();
    c.cut(leader, learner);
    let ticket = c.propose(leader);
    c.until("acked", |c| c.is_committed(ticket));
    c.heal();
    let (at_learner, at_follower) = (c.read(learner), c.read(c.others(leader)[0]));
    c.until("both served", |c| c.outcome(at_learner).is_some() && c.outcome(at_follower).is_some());
    assert_eq!(c.checker.reads_served, 2);
}

/// One heartbeat round confirms all pending reads, and a follower batches its reads into one request.
#[test]
fn concurrent_reads_share_heartbeat_rounds() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let follower = c.others(leader)[0];
    let (requests, heartbeats) = (c.sent("read-index"), c.sent("heartbeat"));
    let tickets: Vec<_> = (0..1000).map(|_| c.read(follower)).collect();
    c.until("all served", |c| tickets.iter().all(|ticket| c.outcome(*ticket).is_some()));
    assert_eq!(c.checker.reads_served, 1000);
    assert!(c.sent("read-index") - requests <= 2 && c.sent("heartbeat") - heartbeats <= 8);
}

/// A follower retries a ReadIndex request whose response was lost. A node without a leader rejects reads immediately.
#[test]
fn lost_read_index_request_is_retried_and_leaderless_read_rejected() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let follower = c.others(leader)[0];
    c.dropped_kinds.insert("read-index-reply");
    let read = c.read(follower);
    c.run(200 * MS);
    assert_eq!(c.outcome(read), None);
    c.heal();
    c.until("served", |c| c.outcome(read).is_some());
    c.isolate(follower);
    let pending = c.read(follower);
    c.until("the read times out", |c| c.outcome(pending).is_some());
    let leaderless = c.read(follower);
    assert_eq!(c.outcome(leaderless), Some(Outcome::Rejected(Reject::NotLeader { leader: None })));
}

/// A single voter is its own quorum, so it serves reads immediately.
#[test]
fn single_voter_serves_reads_immediately() {
    let mut c = Cluster::of(1);
    let one = c.elect();
    let read = c.read(one);
    assert!(c.outcome(read).is_some());
}
