//! Tests of log replication: acknowledged entries are durable, committed entries are never lost, and lost appends are
//! retransmitted (§3.5, §3.6).

use quorate_raft::*;
use std::assert_matches;

use crate::cluster::*;
use crate::machine::Disk;

/// Scenario R1 (Figure 3.6): followers have missing, extra or conflicting entries. For each of them, the leader needs
/// only one round trip to find the last entry on which their logs agree.
#[test]
fn each_diverged_follower_converges_after_one_conflict_response() {
    let mut c = Cluster::empty();
    let voters = [1, 2, 3, 4, 5, 6, 7];
    let leader = c.with_log(1, 6, &voters, &[1, 1, 4, 4, 5, 5, 6, 6, 6]);
    let logs: [&[u64]; 6] = [
        &[1, 1, 4, 4, 5, 5, 6, 6],
        &[1, 1],
        &[1, 1, 4, 4, 5, 5, 6, 6, 6, 6],
        &[1, 1, 4, 4, 5, 5, 6, 6, 6],
        &[1, 1, 4, 4, 4, 4],
        &[1, 1, 2, 2, 2, 3, 3, 3, 3, 3],
    ];
    for (n, log) in (2..).zip(logs) {
        c.with_log(n, 7, &voters, log);
    }
    c.set_disk_stalled(node(4), true);
    c.time_out(leader);
    c.run(20 * MS);
    c.time_out(leader);
    c.until("a leader", |c| c.leader() == Some(leader));
    c.set_disk_stalled(node(4), false);
    let before = c.sent("conflict");
    c.settle();
    assert!(c.sent("conflict") - before <= 6, "{} conflicts", c.sent("conflict") - before);
    for n in voters {
        assert_eq!(c.terms(node(n)), c.terms(leader));
    }
}

/// Scenario R2 (Figure 3.7, §3.6.2): an entry of an older term is not committed by counting replicas, even if a
/// majority stores it.
#[test]
fn old_term_entry_is_not_committed_by_counting_replicas() {
    let mut c = Cluster::empty();
    let voters = [1, 2, 3, 4, 5];
    for n in 1..=2 {
        c.with_log(n, 3, &voters, &[2]);
    }
    for n in 3..=4 {
        c.with_log(n, 3, &voters, &[]);
    }
    c.with_log(5, 3, &voters, &[3]);
    c.crash(node(4));
    c.crash(node(5));
    // Node 1 leads term 4 and copies its entry of term 2 to node 3, one entry at a time.
    c.options.append_entries_max = 1;
    let one = node(1);
    c.crash(one);
    c.restart(one);
    c.time_out(one);
    c.until("node 1 leads", |c| c.leader() == Some(one));
    c.until("the old entry on a majority", |c| c.raft(one).status().peers[&node(3)].matched == LogIndex(2));
    assert_eq!(c.terms(one), [1, 2, 4]);
    assert!(c.raft(one).committed() < LogIndex(2), "committed by counting");
    // Node 1 crashes. Node 5 has an entry of a later term, so it can win and overwrite the entry that a majority
    // stores.
    for n in 1..=3 {
        c.crash(node(n));
    }
    for n in 3..=5 {
        c.restart(node(n));
    }
    assert_eq!(c.elect(), node(5));
    assert_eq!(c.terms(node(3))[..2], [1, 3]);
    c.restart(one);
    c.restart(node(2));
    c.settle();
}

/// Scenario R2b (Figure 3.7): an entry may be overwritten on the leader that created it, and still be committed by
/// another node that kept a copy. A proposal is therefore reported as lost only once other committed entries prove that
/// the proposal can never commit.
#[test]
fn proposal_overwritten_on_original_leader_can_still_commit() {
    let mut c = Cluster::of(5);
    let old = c.elect();
    c.settle();
    let others = c.others(old);
    let (keeper, rest) = (others[0], &others[1..]);
    // The old leader's entry reaches only one follower, `keeper`.
    for &id in rest {
        c.cut(old, id);
    }
    let ticket = c.propose(old);
    c.until("the keeper has it", |c| c.raft(keeper).durable() == c.raft(old).last().index);
    // The other nodes elect an interim leader. That leader's first entry reaches only the old leader, and overwrites
    // the proposal in the old leader's log.
    c.isolate(keeper);
    c.isolate(old);
    c.until("a usurper", |c| c.leader().is_some_and(|id| rest.contains(&id)));
    let interim_leader = c.leader().expect("just seen");
    c.isolate(interim_leader);
    let own_entry = c.raft(interim_leader).last();
    c.cut.remove(&(interim_leader, old));
    c.cut.remove(&(old, interim_leader));
    c.until("overwritten at the old leader", |c| c.raft(old).last() == own_entry);
    assert_eq!(c.outcome(ticket), None, "nobody can know yet");
    // The interim leader crashes. The other nodes elect `keeper`, which still has the original proposal and commits it.
    c.crash(interim_leader);
    c.heal();
    c.isolate(old);
    c.until("the keeper leads", |c| c.stable_leader() == Some(keeper));
    c.heal();
    c.restart(interim_leader);
    c.settle();
    assert!(c.is_committed(ticket), "{:?}", c.outcome(ticket));
}

/// Scenario R3: a follower commits only the prefix that is known to match the leader's log, however high the leader's
/// commit index is.
#[test]
fn leader_commit_index_does_not_commit_diverged_follower_tail() {
    let mut c = Cluster::empty();
    let voters = [1, 2, 3];
    let good = c.with_log(1, 5, &voters, &[2, 4, 4, 4, 4]);
    c.with_log(2, 5, &voters, &[2, 4, 4, 4, 4]);
    let bad = c.with_log(3, 5, &voters, &[2, 3, 3, 3, 3, 3, 3]);
    c.isolate(bad);
    c.time_out(good);
    c.until("all is committed", |c| c.leader() == Some(good) && c.raft(good).committed() == c.raft(good).last().index);
    c.dropped_kinds.insert("append");
    c.cut.clear();
    c.run(300 * MS);
    assert!(c.raft(bad).committed() <= LogIndex(2), "committed {}", c.raft(bad).committed());
    c.heal().settle();
}

/// Scenario R4: a duplicate or delayed append does not remove entries that were acknowledged since.
#[test]
fn delayed_append_does_not_truncate_log() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    let follower = c.others(leader)[0];
    c.settle();
    c.propose(leader);
    c.intercept(leader, follower, "append");
    c.propose(leader);
    let late: Vec<_> = c.captured.clone();
    c.release_intercepted();
    for _ in 0..10 {
        c.propose(leader);
    }
    c.settle();
    let before = c.raft(follower).last();
    let truncations = c.truncations;
    for packet in late {
        c.deliver(packet);
    }
    assert_eq!((c.raft(follower).last(), c.truncations), (before, truncations));
}

/// Scenario R6: if a follower receives an append for entries below its commit index, it does not report a conflict. It
/// acknowledges the last index that it has stored durably.
#[test]
fn append_below_commit_index_is_acknowledged() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    let follower = c.others(leader)[0];
    c.settle();
    c.intercept(leader, follower, "append");
    c.propose(leader);
    c.run(MS);
    let late = c.captured.clone();
    c.release_intercepted();
    c.settle();
    let (acks, conflicts) = (c.sent("append-reply"), c.sent("conflict"));
    c.deliver(late[0].clone());
    assert_eq!((c.sent("append-reply"), c.sent("conflict")), (acks + 1, conflicts));
}

/// Scenario R7: a node rejects a leader whose log conflicts with the node's committed entries. The node halts if a
/// second leader's log conflicts too. In both cases, the node truncates nothing.
#[test]
fn node_halts_when_second_leader_conflicts_with_committed_entry() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    let victim = c.others(leader)[0];
    c.propose(leader);
    c.settle();
    // Replace the disks of the other two nodes with a conflicting history, which Raft cannot repair.
    let mut other = c.machines[&victim].disk.clone();
    let last = other.log.len();
    other.log[last - 1].term = Term(7);
    other.hard_state = HardState { term: Term(8), vote: None };
    let terms_before = c.terms(victim);
    for id in c.others(victim) {
        c.crash(id);
        c.machine(id).disk = other.clone();
        c.machine(id).log = other.log.clone();
    }
    c.checker = Default::default();
    for id in c.others(victim) {
        c.restart(id);
    }
    // The invariant checker was reset above because it would flag the two nodes with the replaced disks. This test
    // checks only `victim`.
    let impostors = c.others(victim);
    let deadline = c.now + 5_000 * MS;
    while c.machines[&victim].alarms.is_empty() && c.step(deadline) {}
    assert_eq!(c.machines[&victim].alarms.len(), 1, "one alarm a term");
    c.run(2_000 * MS);
    assert_eq!(c.machines[&victim].halted, None, "one member's word may be a lie");
    assert!(c.raft(victim).status().contradicted_by.is_some());
    assert_eq!(c.terms(victim), terms_before);
    let first = c.raft(victim).status().contradicted_by;
    // Crash the first conflicting leader, so that the other node with the conflicting history becomes leader. That node
    // needs the vote of `victim` to win.
    let second = impostors.into_iter().find(|id| Some(*id) != first).expect("two of them");
    c.crash(first.expect("just seen"));
    let deadline = c.now + 10_000 * MS;
    while c.machines[&victim].halted.is_none() && c.step(deadline) {}
    assert_matches!(
        c.machines[&victim].halted,
        Some(Halt::ConflictBelowCommit { .. }),
        "{second:?} also halts the node"
    );
    assert_eq!(c.terms(victim), terms_before);
    let refused = c.propose(victim);
    assert_eq!(c.outcome(refused), Some(Outcome::Rejected(Reject::Halted)));
}

/// Scenario R10: a follower reports a conflict and later accepts the entries. If the conflict response is delayed until
/// after that, the leader does not reset the follower's progress.
#[test]
fn stale_conflict_response_is_ignored() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let follower = c.others(leader)[0];
    c.cut(leader, follower);
    for _ in 0..5 {
        c.propose(leader);
    }
    c.run(20 * MS);
    c.heal();
    c.intercept(follower, leader, "conflict");
    // Wait for more than one minimum election timeout, because until then the leader assumes that the lost appends are
    // still in transit.
    c.run(400 * MS);
    assert!(!c.captured.is_empty());
    let late = c.captured.clone();
    c.release_intercepted();
    c.settle();
    let last = c.raft(leader).last().index;
    c.until("acknowledged", |c| c.raft(leader).status().peers[&follower].matched == last);
    let matched = last;
    let appends = c.sent("append");
    for packet in late {
        c.deliver(packet);
    }
    assert_eq!(c.raft(leader).status().peers[&follower].matched, matched);
    assert!(c.raft(leader).status().peers[&follower].replicating);
    assert_eq!(c.sent("append"), appends);
}

/// Large batches travel on a separate connection, so a heartbeat can overtake one. That does not cause the batch to be
/// retransmitted.
#[test]
fn heartbeat_overtaking_append_causes_no_retransmission() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let follower = c.others(leader)[0];
    c.intercept(leader, follower, "append");
    c.propose(leader);
    c.run(120 * MS);
    let late = c.captured.clone();
    assert_eq!(late.len(), 1, "the batch, once, though heartbeats passed it");
    c.release_intercepted();
    // The heartbeats that overtook the append could advance the follower's commit index only up to the log position
    // that they named (`prev`). The leader therefore sends the commit index again as soon as the append is
    // acknowledged.
    let heartbeats = c.sent("heartbeat");
    for packet in late {
        c.deliver(packet);
    }
    c.until("the follower learns the commit index", |c| c.raft(follower).committed() == c.raft(leader).last().index);
    assert!(c.sent("heartbeat") <= heartbeats + 1, "it had to wait for the next round of heartbeats");
    c.settle();
    assert_eq!(c.raft(follower).last(), c.raft(leader).last());
}

/// A peer's disk was rolled back or ignored an fsync, and lost acknowledged entries. The leader discards the old
/// acknowledgements, raises an alarm and replicates the entries again.
#[test]
fn peer_that_lost_acked_entries_is_reported_and_repaired() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let victim = c.others(leader)[0];
    let old_disk = c.machines[&victim].disk.clone();
    for _ in 0..5 {
        c.propose(leader);
    }
    c.settle();
    c.crash(victim);
    c.machine(victim).disk.log = old_disk.log.clone();
    c.machine(victim).log = old_disk.log;
    c.restart(victim);
    c.settle();
    assert_eq!(c.machines[&leader].alarms.len(), 1, "{:?}", c.machines[&leader].alarms);
    assert_eq!(c.raft(victim).durable(), c.raft(leader).last().index);
}

/// Restarts a voter with its log rolled back to an earlier copy of its disk.
fn roll_back(c: &mut Cluster, victim: NodeId, to: Disk) {
    c.crash(victim);
    c.machine(victim).disk.log = to.log.clone();
    c.machine(victim).log = to.log;
    c.restart(victim);
}

/// Two of three voters stored some entries, and one of the two then lost the entries in a disk rollback. If that voter
/// helped elect the third voter, committed entries would be erased (§3.6.1). The voter refuses its vote, because the
/// leader has informed it of the loss.
#[test]
fn voter_that_lost_entries_rejects_candidate_that_lacks_them() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let (behind, victim) = (c.others(leader)[0], c.others(leader)[1]);
    let old_disk = c.machines[&victim].disk.clone();
    c.isolate(behind);
    let acked: Vec<Ticket> = (0..5).map(|_| c.propose(leader)).collect();
    c.until("committed by two", |c| acked.iter().all(|ticket| c.is_committed(*ticket)));
    // The leader informs `victim` that it has lost entries, but crashes before it can resend any of them.
    c.intercept(leader, victim, "append");
    roll_back(&mut c, victim, old_disk);
    c.until("it knows what it lost", |c| c.raft(victim).status().missing.is_some());
    assert!(c.raft(leader).status().peers[&victim].has_lost);
    c.crash(leader);
    c.captured.clear();
    c.capture.clear();
    c.heal();
    c.run(5_000 * MS);
    assert_eq!(c.leader(), None, "{}", c.describe());
    assert_eq!(c.raft(victim).role(), Role::Follower, "it does not stand either");
    // Restart the old leader, the only node that has all entries, so that the group recovers. The invariant checker
    // verifies that no acknowledged entry was lost.
    c.restart(leader);
    c.until("the one that has it all", |c| c.stable_leader() == Some(leader));
    c.settle();
    assert_eq!(c.raft(victim).status().missing, None);
    assert_eq!((c.raft(victim).last(), c.raft(behind).last()), (c.raft(leader).last(), c.raft(leader).last()));
}

/// A voter whose disk was rolled back votes as if it still had the lost entries. It therefore still votes for a
/// candidate that has those entries.
#[test]
fn voter_that_lost_entries_votes_for_candidate_that_has_them() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let (intact, victim) = (c.others(leader)[0], c.others(leader)[1]);
    let old_disk = c.machines[&victim].disk.clone();
    for _ in 0..5 {
        c.propose(leader);
    }
    c.settle();
    c.intercept(leader, victim, "append");
    roll_back(&mut c, victim, old_disk);
    c.until("it knows what it lost", |c| c.raft(victim).status().missing.is_some());
    c.crash(leader);
    c.captured.clear();
    c.capture.clear();
    c.until("another leader", |c| c.stable_leader().is_some());
    assert_eq!(c.leader(), Some(intact));
    let later = c.propose(intact);
    c.until("it serves", |c| c.is_committed(later));
    c.until("the log is repaired", |c| c.raft(victim).status().missing.is_none());
    assert_eq!(c.machines[&victim].alarms.len(), 1, "{:?}", c.machines[&victim].alarms);
}

/// Scenario R12: no response acknowledges an index that is not durable, including responses to heartbeats and duplicate
/// appends.
#[test]
fn acks_never_exceed_durable_index() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let slow = c.others(leader)[0];
    let durable = c.raft(slow).durable();
    c.set_disk_stalled(slow, true);
    c.network_faults.duplicate = 500;
    for _ in 0..20 {
        c.propose(leader);
        c.run(20 * MS);
    }
    // The follower with the stalled disk answered heartbeats throughout, and the invariant checker compared each
    // response with that follower's disk.
    assert_eq!(c.raft(slow).durable(), durable);
    assert_eq!(c.raft(leader).status().peers[&slow].matched, durable);
    c.crash(slow);
    c.restart(slow);
    c.network_faults.duplicate = 0;
    c.settle();
}

/// Scenarios R13, R14: entries are truncated and replaced while their fsync is in progress. The completion of that
/// fsync must not mark the replacements as durable. A slow disk and two successive leaders are enough to cause this
/// race, so the test uses only three nodes.
#[test]
fn fsync_completing_after_truncation_does_not_ack_new_entries() {
    let mut c = Cluster::of(3);
    let old = c.elect();
    c.settle();
    let others = c.others(old);
    c.machine(old).fsync = Some(400 * MS);
    c.isolate(old);
    for _ in 0..9 {
        c.propose(old);
    }
    c.until("another leader", |c| c.stable_leader().is_some_and(|new| new != old));
    let new = c.elect();
    let good = c.propose(new);
    c.machine(old).fsync = Some(2_000 * MS);
    c.heal();
    // The invariant checker compares each response of the old leader with the contents of its disk at that moment.
    c.until("committed", |c| c.is_committed(good));
    c.run(500 * MS);
    c.crash(others[0]);
    c.restart(others[0]);
    c.machine(old).fsync = Some(MS);
    c.settle();
    assert_eq!(c.committed(old), c.committed(new));
}

/// Scenario R15 (§10.2.1): an entry can be committed before the leader's own fsync, and survives if the leader then
/// crashes and loses it.
#[test]
fn commit_does_not_wait_for_leader_fsync() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    c.set_disk_stalled(leader, true);
    let ticket = c.propose(leader);
    c.run(20 * MS);
    assert!(c.is_committed(ticket));
    assert!(c.raft(leader).durable() < c.raft(leader).committed());
    c.crash(leader);
    let new = c.elect();
    assert_eq!(c.committed(new), [ticket]);
    c.restart(leader);
    c.settle();
    assert_eq!(c.committed(leader), [ticket]);
}

/// Scenario R20: every proposal completes exactly once and commits in submission order, across repeated leader changes.
#[test]
fn proposals_complete_once_and_in_order_across_leader_changes() {
    for seed in 0..10 {
        let mut c = Cluster::of(3).seed(seed);
        let mut tickets = Vec::new();
        for _ in 0..10 {
            let leader = c.elect();
            for _ in 0..5 {
                tickets.push(c.propose(leader));
            }
            c.run(seed * MS / 3);
            c.isolate(leader);
            for _ in 0..5 {
                tickets.push(c.propose(leader));
            }
            c.until("another leader", |c| c.stable_leader().is_some_and(|new| new != leader));
            c.heal();
        }
        c.settle();
        assert!(tickets.iter().all(|ticket| c.outcome(*ticket).is_some()));
        let leader = c.elect();
        let committed = c.committed(leader);
        assert!(committed.windows(2).all(|pair| pair[0] < pair[1]), "tickets were issued in this order");
        c.checker.check_final_outcomes();
    }
}

/// Scenario R21: a long diverged tail is replaced in small batches, with progress in each round trip despite
/// duplicates.
#[test]
fn long_diverged_tail_is_replaced_in_small_batches() {
    let mut c = Cluster::empty();
    c.options.append_bytes_max = 200;
    c.options.window_bytes = 200;
    c.options.conflict_runs_max = 1;
    let voters = [1, 2, 3];
    let good: Vec<u64> = (0..60).map(|i| 2 + i / 6 * 2).collect();
    let bad: Vec<u64> = (0..90).map(|i| if i < 6 { 2 } else { 3 + i / 10 * 2 }).collect();
    c.with_log(1, 30, &voters, &good);
    c.with_log(2, 30, &voters, &good);
    let diverged = c.with_log(3, 30, &voters, &bad[..70]);
    c.isolate(diverged);
    let leader = c.elect();
    c.heal().settle();
    assert_eq!(c.terms(diverged), c.terms(leader));
}

/// Scenario S7: a deposed leader rejoins after the group's commit index has passed the positions of all its pending
/// proposals. Some were committed and some overwritten, and each completes with its actual outcome.
#[test]
fn deposed_leader_resolves_all_proposals_after_catching_up() {
    let mut c = Cluster::of(3);
    let old = c.elect();
    c.settle();
    let others = c.others(old);
    // These entries reach all logs, but the acknowledgements are dropped.
    c.dropped_kinds.insert("append-reply");
    let replicated = c.propose_burst(old, 20);
    c.until("everywhere", |c| others.iter().all(|id| c.raft(*id).durable() == c.raft(old).last().index));
    c.isolate(old);
    c.dropped_kinds.clear();
    let unreplicated: Vec<_> = (0..20).map(|_| c.propose(old)).collect();
    c.until("another leads", |c| c.stable_leader().is_some_and(|new| new != old));
    let new = c.elect();
    for _ in 0..200 {
        c.propose(new);
    }
    c.until("far ahead", |c| c.raft(new).committed().0 > c.raft(old).last().index.0 + 100);
    for ticket in replicated.iter().chain(&unreplicated) {
        assert_eq!(c.outcome(*ticket), None, "the outcome is not known yet");
    }
    c.heal().settle();
    assert!(replicated.iter().all(|ticket| c.is_committed(*ticket)));
    assert!(unreplicated.iter().all(|ticket| c.outcome(*ticket) == Some(Outcome::Lost)));
}

/// Scenario R11b: a node leads twice without restarting. Delayed responses from its first term as leader are ignored in
/// the second.
#[test]
fn reelected_leader_ignores_acks_from_its_earlier_term() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let (follower, third) = (c.others(leader)[0], c.others(leader)[1]);
    c.intercept(follower, leader, "append-reply");
    c.propose(leader);
    c.run(100 * MS);
    let late: Vec<_> = std::mem::take(&mut c.captured);
    c.transfer(leader, Some(third));
    c.until("the third leads", |c| c.stable_leader() == Some(third));
    c.isolate(follower);
    c.transfer(third, Some(leader));
    c.until("the first leads again", |c| c.stable_leader() == Some(leader));
    c.heal();
    assert!(!late.is_empty());
    let before = c.raft(leader).status().peers[&follower].clone();
    assert_eq!((before.matched, before.last_heard), (LogIndex::ZERO, None));
    for packet in late {
        c.deliver(packet);
        assert_eq!(c.raft(leader).status().peers[&follower], before);
    }
    c.release_intercepted();
    c.settle();
}
