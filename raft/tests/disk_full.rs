//! Tests of nodes whose disks are nearly or completely full, and of a leader whose disk is stalled.

use quorate_raft::*;
use std::assert_matches;

use crate::cluster::*;

/// A follower with a full disk accepts no records and causes little traffic, but still votes and confirms reads. It
/// catches up as soon as it has free space.
#[test]
fn follower_with_full_disk_accepts_no_entries_but_confirms_reads() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let (full, other) = (c.others(leader)[0], c.others(leader)[1]);
    c.input(full, Input::HasDiskSpace(false));
    c.until("the leader knows", |c| c.raft(leader).status().peers[&full].full);
    let (last, term) = (c.raft(full).last(), c.term(leader));
    let sent = c.sent("append");
    for _ in 0..20 {
        // A peer with a full disk accepts only no-op and configuration entries, so the leader sends it only small
        // entries, along with heartbeats. This entry is too large to be sent that way.
        let ticket = c.propose_bytes(leader, 100_000);
        c.run(20 * MS);
        assert!(c.is_committed(ticket));
    }
    assert_eq!(c.raft(full).last(), last);
    assert!(c.sent("append") - sent <= 20, "only the other one is sent any: {}", c.sent("append") - sent);
    c.run(2_000 * MS);
    assert_eq!((c.leader(), c.term(leader)), (Some(leader), term), "it hears its leader all the time");
    // The follower with the full disk still counts toward the quorum that confirms a read.
    c.crash(other);
    let read = c.read(leader);
    c.until("the read is confirmed", |c| c.outcome(read).is_some());
    assert_matches!(c.outcome(read), Some(Outcome::Committed { .. }));
    c.restart(other);
    c.input(full, Input::HasDiskSpace(true));
    let end = c.raft(leader).last();
    c.until("it has all", |c| c.raft(full).last() == end);
    assert!(!c.raft(leader).status().peers[&full].full);
    c.settle();
}

/// Even with all disks full, a new leader is elected after a crash. The new leader commits its no-op entry and can
/// therefore serve reads. A pending client record is not replicated until there is free space.
#[test]
fn elections_and_reads_work_when_all_disks_are_full() {
    for seed in 0..10 {
        let mut c = Cluster::of(3).seed(seed);
        let leader = c.elect();
        c.settle();
        for id in [1, 2, 3] {
            c.input(node(id), Input::HasDiskSpace(false));
        }
        c.run(200 * MS);
        let stuck = c.propose(leader);
        c.run(500 * MS);
        assert!(!c.is_committed(stuck), "no follower can store the entry");
        c.crash(leader);
        c.until("another leader", |c| c.stable_leader().is_some_and(|l| l != leader));
        let new = c.stable_leader().expect("just seen");
        let read = c.read(new);
        c.until("the read is confirmed", |c| c.outcome(read).is_some());
        assert_matches!(c.outcome(read), Some(Outcome::Committed { .. }));
        c.restart(leader);
        for id in [1, 2, 3] {
            c.input(node(id), Input::HasDiskSpace(true));
        }
        let ticket = c.propose(new);
        c.until("committed", |c| c.is_committed(ticket));
        c.settle();
    }
}

/// A vote is persisted ahead of entries that wait for disk space. A crash then leaves the vote on disk without those
/// entries, which is safe.
#[test]
fn vote_is_persisted_ahead_of_entries_waiting_for_disk_space() {
    for seed in 0..20 {
        let mut c = Cluster::of(3).seed(seed);
        let leader = c.elect();
        c.settle();
        let (stuck, other) = (c.others(leader)[0], c.others(leader)[1]);
        c.set_disk_stalled(stuck, true);
        let tickets: Vec<_> = (0..5).map(|_| c.propose(leader)).collect();
        c.until("committed without it", |c| tickets.iter().all(|t| c.is_committed(*t)));
        c.run(100 * MS);
        assert!(c.raft(stuck).last().index > c.raft(stuck).status().durable);
        c.crash(leader);
        c.run(3_000 * MS);
        assert!(c.stable_leader().is_none(), "no vote without a durable one");
        // Persist the term and vote of each pending write, while its entries keep waiting.
        for _ in 0..200 {
            c.run(10 * MS);
            c.persist_hard_states_only(stuck);
        }
        assert_eq!(c.leader(), Some(other), "it voted, but could not campaign");
        let durable = c.raft(stuck).status().durable;
        let hard_state = c.machines[&stuck].disk.hard_state;
        assert_eq!(hard_state.term, c.raft(other).term());
        if seed % 2 == 0 {
            c.crash(stuck);
            c.restart(stuck);
            assert_eq!(c.raft(stuck).last().index, durable);
        } else {
            c.set_disk_stalled(stuck, false);
        }
        let ticket = c.propose(other);
        c.until("committed", |c| c.is_committed(ticket));
        c.restart(leader);
        c.settle();
    }
}

/// A leader steps down on request even without a successor. The other voters elect a new leader, and the old leader
/// follows it.
#[test]
fn leader_steps_down_on_request_even_if_it_has_no_successor() {
    for seed in 0..10 {
        let mut c = Cluster::of(3).seed(seed);
        let leader = c.elect();
        c.settle();
        c.set_disk_stalled(leader, true);
        let ticket = c.propose(leader);
        c.until("committed by the others", |c| c.is_committed(ticket));
        c.input(leader, Input::Reluctant(true));
        c.input(leader, Input::StepDown);
        assert!(!c.raft(leader).is_leader());
        let at = c.now;
        c.until("another leader", |c| c.stable_leader().is_some_and(|l| l != leader));
        assert!(c.now - at < 1_500 * MS, "it took {} us", c.now - at);
        c.set_disk_stalled(leader, false);
        c.settle();
        assert_ne!(c.leader(), Some(leader));
    }
}

/// Entries that are committed but not yet synced to the leader's own disk stay in its memory. They therefore count
/// toward `uncommitted_bytes_max`.
#[test]
fn leader_limits_bytes_waiting_for_its_own_fsync() {
    let mut c = Cluster::of(3);
    c.options.uncommitted_bytes_max = 10_000;
    c = c.seed(1);
    let leader = c.elect();
    c.settle();
    c.set_disk_stalled(leader, true);
    let mut committed = 0;
    for _ in 0..50 {
        let ticket = c.propose_bytes(leader, 1_000);
        c.run(20 * MS);
        committed += u32::from(c.is_committed(ticket));
    }
    assert_eq!(committed, 10);
    c.set_disk_stalled(leader, false);
    c.settle();
    let ticket = c.propose_bytes(leader, 1_000);
    c.until("committed", |c| c.is_committed(ticket));
}

/// A node with unsynced entries cannot request votes, so it does not campaign or increase its term.
#[test]
fn node_with_unsynced_entries_does_not_increase_term() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let stuck = c.others(leader)[0];
    c.set_disk_stalled(stuck, true);
    let ticket = c.propose(leader);
    c.until("committed", |c| c.is_committed(ticket));
    c.run(50 * MS);
    c.isolate(stuck);
    let term = c.raft(stuck).term();
    c.run(5_000 * MS);
    assert_eq!(c.raft(stuck).term(), term);
    c.heal();
    c.set_disk_stalled(stuck, false);
    c.settle();
    assert_eq!(c.leader(), Some(leader));
}
