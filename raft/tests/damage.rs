//! Tests of members whose disks lost or corrupted acknowledged entries. Several reproduce bugs in other systems
//! (NATS#7549, #7567, #7587, etcd#10951).

use quorate_raft::*;

use crate::cluster::*;

/// Returns an arbitrary unreadable range.
fn corrupt_range() -> Vec<(LogIndex, LogIndex)> {
    vec![(LogIndex(1), LogIndex(1))]
}

/// Commits entries on the leader and one follower while the third voter is partitioned. If the leader then fails, the
/// entries survive only if that follower never votes for the stale third voter. Returns the cluster, the leader, the
/// stale voter, the follower and the index of the first of these entries.
fn commit_on_two_of_three(seed: u64) -> (Cluster, NodeId, NodeId, NodeId, LogIndex) {
    let mut c = Cluster::of(3).seed(seed);
    let leader = c.elect();
    c.settle();
    let (stale, victim) = (c.others(leader)[0], c.others(leader)[1]);
    let last_shared = c.raft(victim).last().index;
    c.isolate(stale);
    let acked: Vec<Ticket> = (0..5).map(|_| c.propose(leader)).collect();
    c.until("committed by two", |c| acked.iter().all(|ticket| c.is_committed(*ticket)));
    (c, leader, stale, victim, last_shared.next())
}

/// NATS#7567: a voter loses acknowledged entries in a power failure while the only other node that has them is offline.
/// That voter must not help elect the third voter, which never had those entries.
#[test]
fn voter_with_lost_log_tail_does_not_elect_stale_candidate() {
    for seed in 1..20 {
        let (mut c, leader, stale, victim, first) = commit_on_two_of_three(seed);
        c.lose_tail(victim, first.0);
        c.crash(leader);
        c.heal();
        c.restart(victim);
        c.run(5_000 * MS);
        assert_eq!(c.leader(), None, "{}", c.describe());
        assert_eq!((c.raft(victim).role(), c.raft(stale).is_leader()), (Role::Follower, false));
        c.restart(leader);
        c.until("the one that holds everything", |c| c.stable_leader() == Some(leader));
        c.settle();
        c.until("its vote floor is cleared", |c| c.raft(victim).status().missing.is_none());
        assert_eq!(c.machines[&victim].disk.vote_floor, None);
    }
}

/// A node that deletes its log keeps its term and its vote. It also keeps the end of its log, or its vote floor if it
/// had lost entries.
#[test]
fn voting_state_includes_lost_entries() {
    let (mut c, leader, _, victim, first) = commit_on_two_of_three(1);
    let (hard_state, last) = (c.machines[&victim].disk.hard_state, c.raft(victim).last());
    assert_eq!(c.raft(victim).voting_state(), (hard_state, last));
    c.lose_tail(victim, first.0);
    c.crash(leader);
    c.restart(victim);
    assert!(c.raft(victim).last().index < last.index);
    assert_eq!(c.raft(victim).voting_state(), (hard_state, last));
}

/// NATS#7587: a voter that lost entries keeps a vote floor, the log position that a candidate must have reached to get
/// its vote. The floor must be stored on disk. Catching up by one entry and restarting again must not clear it.
#[test]
fn voting_restriction_after_data_loss_survives_restart_and_partial_catch_up() {
    for seed in 1..20 {
        let (mut c, leader, stale, victim, first) = commit_on_two_of_three(seed);
        c.options.append_entries_max = 1;
        let vote_floor = c.raft(leader).last();
        c.lose_tail(victim, first.0);
        c.crash(leader);
        c.restart(leader);
        // The voter that lost entries receives a few of them again, in the same term or a later one, and then restarts
        // once more.
        c.restart(victim);
        let had = c.raft(victim).last().index;
        c.until("it got something back", |c| {
            c.raft(victim).durable() > had || c.raft(victim).status().missing.is_none()
        });
        c.crash(victim);
        c.crash(leader);
        let stored = c.machines[&victim].disk.log.len() as u64;
        let is_intact = c.machines[&victim].disk.vote_floor.is_none();
        assert!(
            is_intact || stored < vote_floor.index.0 || c.machines[&victim].disk.vote_floor == Some(vote_floor),
            "the vote floor changed before the log was repaired"
        );
        c.restart(victim);
        c.heal();
        c.run(3_000 * MS);
        // The invariant checker verifies at every commit and election that the leader has all acknowledged entries.
        assert!(is_intact || !c.raft(stale).is_leader(), "{}", c.describe());
        c.restart(leader);
        c.settle();
        assert!(c.raft(victim).last().is_at_least_as_up_to_date_as(vote_floor));
    }
}

/// NATS#7549: two of five voters lose their log tails, restart and time out. No acknowledged entry is lost.
#[test]
fn corrupt_log_tails_on_two_of_five_voters_lose_no_acked_entry() {
    for seed in 1..20 {
        let mut c = Cluster::of(5).seed(seed);
        let leader = c.elect();
        c.settle();
        let others = c.others(leader);
        let last_shared = c.raft(leader).last().index;
        c.isolate(others[0]);
        c.isolate(others[1]);
        let acked: Vec<Ticket> = (0..8).map(|_| c.propose(leader)).collect();
        c.until("committed by three", |c| acked.iter().all(|ticket| c.is_committed(*ticket)));
        // The two voters that lose their log tails are the leader and one follower, both part of the quorum that
        // committed the entries.
        for victim in [leader, others[2]] {
            c.lose_tail(victim, last_shared.next().0);
        }
        c.heal();
        for victim in [leader, others[2]] {
            c.restart(victim);
            c.time_out(victim);
        }
        c.settle();
        let new_leader = c.leader().expect("settled");
        assert!(
            c.committed(new_leader).len() >= acked.len() && acked.iter().all(|t| c.committed(new_leader).contains(t))
        );
        c.until("the log is repaired", |c| [leader, others[2]].iter().all(|v| c.raft(*v).status().missing.is_none()));
    }
}

/// The leader reports to a follower that the follower has lost acknowledged entries. The follower persists the last
/// lost position, and refuses to vote for a candidate whose log does not reach that position. The refusal therefore
/// holds even after the follower restarts with no leader present.
#[test]
fn follower_persists_data_loss_reported_by_leader() {
    let (mut c, leader, _, victim, first) = commit_on_two_of_three(3);
    // Simulate a silent rollback: the disk has no record of the loss.
    c.lose_tail(victim, first.0);
    c.machine(victim).disk.vote_floor = None;
    c.intercept(leader, victim, "append");
    c.restart(victim);
    c.until("the vote floor is received and persisted", |c| c.machines[&victim].disk.vote_floor.is_some());
    let vote_floor = c.machines[&victim].disk.vote_floor;
    c.crash(leader);
    c.captured.clear();
    c.capture.clear();
    c.crash(victim);
    c.restart(victim);
    assert_eq!(c.raft(victim).status().missing, vote_floor.map(|vote_floor| vote_floor.index));
    c.heal();
    c.run(3_000 * MS);
    assert_eq!(c.leader(), None, "{}", c.describe());
    c.restart(leader);
    c.settle();
    c.until("its vote floor is cleared", |c| c.machines[&victim].disk.vote_floor.is_none());
}

/// A voter that lost entries refuses to vote for candidates that lack those entries, until the voter has caught up.
/// This restriction (the vote floor) is stored on disk, and stays in effect until the write that clears it is durable.
#[test]
fn voting_restriction_after_data_loss_applies_until_its_removal_is_durable() {
    let (mut c, leader, _, victim, first) = commit_on_two_of_three(5);
    c.lose_tail(victim, first.0);
    let vote_floor = c.machines[&victim].disk.vote_floor.expect("it rotted");
    c.restart(victim);
    c.until("the log reached it", |c| c.raft(victim).durable() >= vote_floor.index);
    assert_eq!(c.raft(victim).status().missing, Some(vote_floor.index), "that is not on disk yet");
    c.set_disk_stalled(victim, true);
    c.run(200 * MS);
    c.crash(victim);
    c.restart(victim);
    c.until("its fall is durable", |c| c.raft(victim).status().missing.is_none());
    assert_eq!(c.machines[&victim].disk.vote_floor, None);
    assert!(c.raft(leader).is_leader());
}

/// etcd#10951: a follower loses acknowledged entries at every restart. Its log is repaired each time, and neither the
/// follower nor the leader halts.
#[test]
fn follower_that_repeatedly_loses_entries_is_reported_and_repaired() {
    let (mut c, leader, _, victim, first) = commit_on_two_of_three(7);
    for _ in 0..3 {
        c.lose_tail(victim, first.0);
        c.restart(victim);
        c.until("healed", |c| {
            c.raft(victim).last() == c.raft(leader).last() && c.raft(victim).status().missing.is_none()
        });
        assert!(c.machines[&leader].halted.is_none() && c.machines[&victim].halted.is_none());
    }
    assert!(!c.machines[&leader].alarms.is_empty(), "the leader raised an alarm");
}

/// A node with corruption in the middle of its log does not lead. The node still votes normally, because it knows the
/// index and term of its last entry.
#[test]
fn node_with_corrupt_log_votes_but_does_not_lead() {
    for seed in 1..10 {
        let mut c = Cluster::of(3).seed(seed);
        let old = c.elect();
        c.settle();
        let (damaged, intact) = (c.others(old)[0], c.others(old)[1]);
        c.input(damaged, Input::Damaged(corrupt_range()));
        c.crash(old);
        let new = c.elect();
        assert_eq!(new, intact, "{}", c.describe());
        let ticket = c.propose(new);
        c.until("it serves with the other's acknowledgement", |c| c.is_committed(ticket));
        // The node with the corrupt log does not become leader even if leadership is transferred to it.
        let transfer = c.transfer(new, Some(damaged));
        c.until("refused", |c| c.outcome(transfer).is_some());
        assert!(!c.raft(damaged).is_leader() && c.raft(damaged).status().damaged);
        c.input(damaged, Input::Damaged(vec![]));
        c.restart(old);
        c.settle();
        let again = c.transfer(new, Some(damaged));
        c.until("the repaired node is leader", |c| c.outcome(again).is_some() && c.leader() == Some(damaged));
    }
}

/// No node campaigns while all logs are corrupt. The first node that is repaired becomes leader.
#[test]
fn first_repaired_node_leads_when_all_logs_are_corrupt() {
    let mut c = Cluster::of(3).seed(2);
    c.elect();
    c.settle();
    let all: Vec<NodeId> = c.machines.keys().copied().collect();
    for id in &all {
        c.crash(*id);
    }
    for id in &all {
        c.restart(*id);
        c.input(*id, Input::Damaged(corrupt_range()));
    }
    let term = c.term(all[0]);
    c.run(5_000 * MS);
    assert_eq!((c.leader(), c.term(all[0])), (None, term), "no node campaigns, and the term is unchanged");
    c.input(all[1], Input::Damaged(vec![]));
    assert_eq!(c.elect(), all[1]);
    // A leader that detects corruption in its own log keeps leading until the application starts a leadership transfer.
    c.input(all[2], Input::Damaged(vec![]));
    c.input(all[1], Input::Damaged(corrupt_range()));
    let ticket = c.propose(all[1]);
    c.until("served meanwhile", |c| c.is_committed(ticket));
    c.transfer(all[1], Some(all[2]));
    c.until("handed over", |c| c.stable_leader() == Some(all[2]));
}

/// Creates three voters whose logs hold the initial configuration, followed by entries with the given terms.
fn cluster_with_logs(first: &[u64], second: &[u64], third: &[u64]) -> (Cluster, NodeId, NodeId, NodeId) {
    let mut c = Cluster::empty();
    let term = [first, second, third].into_iter().flatten().max().copied().unwrap_or(1);
    let [a, b, victim] = [(1, first), (2, second), (3, third)].map(|(n, terms)| c.with_log(n, term, &[1, 2, 3], terms));
    let initial_entry = c.machines[&a].disk.log[0].clone();
    c.checker.committed_log(&initial_entry);
    (c, a, b, victim)
}

/// Crashes `victim`, and then gets `leader` elected by the two remaining voters.
fn crash_victim_and_elect(c: &mut Cluster, leader: NodeId, victim: NodeId) {
    c.crash(victim);
    c.time_out(leader);
    c.until("it leads", |c| c.stable_leader() == Some(leader));
}

/// Recovery has to guess the terms of unreadable entries. Here a follower's guess equals the term of the leader's
/// entries at those indexes, but the follower's actual entries have a later term. The follower must not treat the guess
/// as proof that the logs match.
#[test]
fn guessed_term_of_corrupt_entry_does_not_count_as_log_match() {
    // Only `victim` has entries of term 3, from index 3 on. Recovery guesses term 2 for those that become unreadable.
    let (mut c, a, _, victim) = cluster_with_logs(&[2, 2, 2], &[2, 2, 2], &[2, 3, 3, 3]);
    crash_victim_and_elect(&mut c, a, victim);
    c.corrupt_range(victim, 3, 4);
    c.restart(victim);
    assert_eq!(c.raft(victim).term_at(LogIndex(3)), Some(Term(2)), "guessed");
    c.settle();
    assert_eq!(c.terms(victim), c.terms(a));
    assert_eq!(
        c.machines[&victim].disk.unreadable,
        [],
        "the unreadable entry was truncated with the unreplicated tail"
    );
    c.until("its vote floor is cleared", |c| c.raft(victim).status().missing.is_none());
}

/// A node may truncate unreadable entries that it had acknowledged and that counted towards a commit. The node
/// therefore votes as if it still had those entries until it has received them again. This holds even after a restart.
#[test]
fn node_votes_as_if_it_still_had_truncated_corrupt_entries() {
    for seed in 1..10 {
        let mut c = Cluster::of(3).seed(seed);
        c.options.append_entries_max = 1;
        c = c.seed(seed);
        let leader = c.elect();
        let (stale, victim) = (c.others(leader)[0], c.others(leader)[1]);
        c.propose(leader);
        c.settle();
        let first = c.raft(leader).last().index;
        c.isolate(stale);
        let acked = c.propose(leader);
        c.until("committed by two", |c| c.is_committed(acked));
        c.intercept(victim, leader, "append-reply");
        c.propose(leader);
        c.until("durable", |c| c.raft(victim).durable() == c.raft(leader).last().index);
        let vote_floor = c.raft(victim).last();
        c.captured.clear();
        c.capture.clear();
        // Corrupt two entries. The second entry is at the match index that the leader has recorded for this follower,
        // so the leader checks for a log match at that entry.
        c.corrupt_range(victim, first.0, first.0 + 1);
        c.restart(victim);
        c.until("dropped, for the first of the leader's", |c| c.machines[&victim].log.len() as u64 == first.0);
        c.crash(leader);
        c.until("on disk", |c| c.machines[&victim].disk.log.len() as u64 == first.0);
        assert_eq!(c.machines[&victim].disk.vote_floor, Some(vote_floor), "in the same write");
        c.crash(victim);
        c.heal();
        c.restart(victim);
        c.run(5_000 * MS);
        assert_eq!(c.leader(), None, "{}", c.describe());
        c.restart(leader);
        c.settle();
        c.until("its vote floor is cleared", |c| c.machines[&victim].disk.vote_floor.is_none());
        assert!(c.committed(stale).contains(&acked));
    }
}

/// If an entry after a corrupt range matches the leader's log, the range must match too. The follower therefore
/// truncates nothing, even though the leader first checked for a match inside the range.
#[test]
fn matching_entry_after_corrupt_range_prevents_truncation() {
    let mut c = Cluster::of(3).seed(4);
    let leader = c.elect();
    let victim = c.others(leader)[1];
    c.settle();
    let first = c.raft(leader).last().index.next();
    let one = c.propose(leader);
    c.until("committed", |c| c.is_committed(one) && c.raft(victim).committed() >= first);
    c.intercept(victim, leader, "append-reply");
    c.propose_burst(leader, 3);
    c.until("durable", |c| c.raft(victim).durable() == c.raft(leader).last().index);
    c.captured.clear();
    c.capture.clear();
    let (before, refused) = (c.truncations, c.sent("conflict"));
    c.corrupt_range(victim, first.0, first.0 + 1);
    c.restart(victim);
    c.settle();
    assert_eq!(c.truncations, before);
    assert!(c.sent("conflict") > refused, "it was asked about what it cannot read");
    assert!(c.raft(victim).status().damaged && c.raft(victim).status().missing.is_none());
    assert!(c.repair(victim) && !c.raft(victim).status().damaged);
}

/// Recovery guesses the terms of unreadable entries. Repairing the entries corrects those terms, and only then may the
/// node become leader.
#[test]
fn repair_corrects_guessed_terms_of_corrupt_entries() {
    let (mut c, a, b, victim) = cluster_with_logs(&[2, 3, 3, 4], &[2, 3, 3, 4], &[2, 3, 3, 4]);
    c.corrupt_range(victim, 3, 4);
    c.restart(victim);
    assert_eq!(c.raft(victim).term_at(LogIndex(4)), Some(Term(2)), "guessed");
    assert!(c.repair(victim));
    let terms: Vec<_> = (1..=5).map(|at| c.raft(victim).term_at(LogIndex(at)).map_or(0, |term| term.0)).collect();
    assert_eq!(terms, c.terms(a));
    c.crash(a);
    c.time_out(victim);
    c.until("it leads by them", |c| c.stable_leader() == Some(victim));
    c.restart(a);
    c.settle();
    assert_eq!(c.terms(a), c.terms(b));
}

/// If most voters cannot read the same committed entries, one of those voters is elected anyway. The new leader never
/// sends the unreadable entries to a peer. Nor does it send their terms, which recovery could only guess.
#[test]
fn leader_is_elected_when_majority_cannot_read_committed_entries() {
    // The first two voters will have to guess the term of their unreadable entries. The third voter has an uncommitted
    // entry with exactly that term.
    let (mut c, a, b, lagging) = cluster_with_logs(&[2, 3, 3, 3], &[2, 3, 3, 3], &[2, 2]);
    for id in [a, b] {
        c.corrupt_range(id, 3, 4);
        c.machine(id).disk.applied = LogIndex(5);
        c.unreadable.extend([(id, LogIndex(3)), (id, LogIndex(4))]);
    }
    c.restart(a);
    c.restart(b);
    c.run(3_000 * MS);
    assert_eq!(c.leader(), None, "another voter may still be able to read the entries");
    c.input(a, Input::Irreparable(true));
    c.input(b, Input::Irreparable(true));
    let leader = c.elect();
    assert!([a, b].contains(&leader));
    let ticket = c.propose(leader);
    c.until("it serves", |c| c.is_committed(ticket));
    c.run(3_000 * MS);
    assert_eq!(c.stable_leader(), Some(leader));
    assert!(c.raft(lagging).committed() < LogIndex(3) && c.raft(lagging).leader() == Some(leader), "{}", c.describe());
    // The entries are eventually repaired from another copy.
    for id in [a, b] {
        let holes = std::mem::take(&mut c.machine(id).disk.unreadable);
        let runs = vec![Run { first: holes[0].0, term: Term(3) }];
        c.input(id, Input::Reread { runs, last: holes[0].1 });
        c.report_unreadable(id);
    }
    c.unreadable.clear();
    c.settle();
    assert_eq!(c.terms(lagging), c.terms(leader));
}

/// A node does not campaign if its unreadable entries are not known to be committed, because it is possible that no
/// other node has a copy of them.
#[test]
fn no_leader_is_elected_if_unreadable_entries_may_be_uncommitted() {
    let (mut c, a, b, _) = cluster_with_logs(&[2, 3, 3, 3], &[2, 3, 3, 3], &[2]);
    for id in [a, b] {
        c.corrupt_range(id, 3, 4);
        c.machine(id).disk.applied = LogIndex(3);
    }
    c.restart(a);
    c.restart(b);
    c.input(a, Input::Irreparable(true));
    c.input(b, Input::Irreparable(true));
    c.run(3_000 * MS);
    assert_eq!(c.leader(), None, "{}", c.describe());
}

/// A follower's corrupt range starts with committed entries and extends into a tail that conflicts with the leader's
/// log. The range cannot be dropped, because part of it is committed. The range cannot be fully repaired either,
/// because no other node has that tail. The follower truncates its log in the middle of the range, and the remainder is
/// repaired.
#[test]
fn partly_committed_corrupt_range_is_truncated_at_conflict() {
    let vote_floor = Some(Position { index: LogIndex(5), term: Term(3) });
    for (tail, last, vote_floor) in [
        (vec![2, 3, 3, 3], 5, vote_floor),
        (vec![2, 3, 3, 3], 4, vote_floor),
        (vec![2, 3, 3], 4, None),
        (vec![2, 3, 3], 3, None),
    ] {
        let (mut c, a, b, victim) = cluster_with_logs(&[2, 3, 4], &[2, 3, 4], &tail);
        crash_victim_and_elect(&mut c, a, victim);
        c.corrupt_range(victim, 3, last);
        c.machine(victim).disk.applied = LogIndex(3);
        c.restart(victim);
        c.until("it takes the leader's", |c| c.machines[&victim].disk.log.get(3).is_some_and(|e| e.term == Term(4)));
        assert_eq!(
            c.machines[&victim].disk.vote_floor, vote_floor,
            "what was dropped unread may have been acknowledged"
        );
        c.settle();
        c.until("its vote floor is cleared", |c| c.raft(victim).status().missing.is_none());
        assert_eq!(c.machines[&victim].disk.unreadable, [(LogIndex(3), LogIndex(3))]);
        c.crash(victim);
        c.restart(victim);
        assert!(c.raft(victim).status().damaged, "a start finds it again");
        assert!(c.repair(victim) && !c.raft(victim).status().damaged);
        c.crash(a);
        c.elect();
        c.restart(a);
        c.settle();
        assert_eq!((c.terms(a), c.terms(b)), (c.terms(victim), c.terms(victim)));
    }
}
