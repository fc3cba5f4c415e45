//! Tests of membership changes: learners, joint consensus, and removing and re-adding nodes (§4).

use quorate_raft::*;

use crate::cluster::*;

fn rejected(reason: Reject) -> Option<Outcome> {
    Some(Outcome::Rejected(reason))
}

/// Scenario M1: a learner catches up under load and is promoted, without any pause in commits.
#[test]
fn learner_catches_up_under_load_and_is_promoted() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    for _ in 0..200 {
        c.propose(leader);
    }
    c.settle();
    c.add(4);
    let add_learner = c.change(leader, &[1, 2, 3], &[4]);
    for step in 0..100 {
        let ticket = c.propose(leader);
        c.run(10 * MS);
        assert!(c.is_committed(ticket), "a pause at step {step}");
        if step == 50 {
            assert!(c.is_committed(add_learner));
            c.change(leader, &[1, 2, 3, 4], &[]);
        }
    }
    c.settle();
    assert_eq!(c.raft(node(4)).configuration().voters, set(&[1, 2, 3, 4]));
}

/// Scenarios M2, M3, M12: a change is rejected while another is in progress, before the leader has committed in its own
/// term, or if the expected configuration is outdated.
#[test]
fn concurrent_stale_and_illegal_membership_changes_are_rejected() {
    let mut c = Cluster::of(3);
    c.add(4);
    let old = c.elect();
    c.settle();
    c.crash(old);
    c.dropped_kinds.insert("append-reply");
    c.until("another leads", |c| c.leader().is_some());
    let leader = c.leader().expect("just seen");
    assert!(c.raft(leader).committed() >= c.raft(leader).configuration_index());
    let early = c.change(leader, &[1, 2, 3], &[4]);
    assert_eq!(c.outcome(early), rejected(Reject::ChangeInProgress));
    c.restart(old);
    c.heal().settle();
    let leader = c.elect();
    let first = c.change(leader, &[1, 2, 3, 4], &[]);
    let second = c.change(leader, &[1, 2], &[]);
    assert_eq!(c.outcome(second), rejected(Reject::ChangeInProgress));
    c.settle();
    assert!(c.is_committed(first));
    let stale = c.change_expecting(leader, LogIndex(1), &[1, 2, 3], &[]);
    assert_eq!(c.outcome(stale), rejected(Reject::ConfigurationChanged));
    let no_voters = c.change(leader, &[], &[4]);
    assert_eq!(c.outcome(no_voters), rejected(Reject::IllegalConfiguration));
    let both = c.change(leader, &[1, 2, 3, 4], &[4]);
    assert_eq!(c.outcome(both), rejected(Reject::IllegalConfiguration));
    let other = c.others(leader)[0];
    let follower = c.change(other, &[1], &[]);
    assert_eq!(c.outcome(follower), rejected(Reject::NotLeader { leader: Some(leader) }));
}

#[test]
fn leader_reports_new_voters_as_settled_only_once_they_are_committed() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    c.add(4);
    let settled = |c: &Cluster, id| c.raft(id).settled_configuration();
    c.change(leader, &[1, 2, 3], &[4]);
    assert_eq!(settled(&c, leader).learners, set(&[4]), "a learner needs no joint phase");
    c.settle();
    let (old, new) = (set(&[1, 2, 3]), set(&[1, 2, 3, 4]));
    let has_final =
        |c: &Cluster, id| c.raft(id).configuration().voters == new && !c.raft(id).configuration().is_joint();
    let is_committed = |c: &Cluster, id| c.raft(id).committed() >= c.raft(id).configuration_index();
    c.change(leader, &[1, 2, 3, 4], &[]);
    assert_eq!(settled(&c, leader).voters, old);
    c.until("the final configuration", |c| has_final(c, leader));
    assert_eq!(settled(&c, leader).voters, old);
    let follower = c.others(leader)[0];
    c.until("a follower has it", |c| has_final(c, follower));
    assert!(!is_committed(&c, follower));
    assert_eq!(settled(&c, follower).voters, new);
    c.until("it is committed", |c| is_committed(c, leader));
    assert_eq!(settled(&c, leader).voters, new);
}

/// Scenario M4: during joint consensus, a majority of the old voters alone commits nothing.
#[test]
fn old_majority_alone_cannot_commit_in_joint_consensus() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    for n in 4..=6 {
        c.add(n);
    }
    let add_learner = c.change(leader, &[1, 2, 3], &[4, 5, 6]);
    c.settle();
    assert!(c.is_committed(add_learner));
    let new_voters = [node(4), node(5), node(6)];
    for &id in &new_voters {
        c.cut(leader, id);
    }
    let change = c.change(leader, &[4, 5, 6], &[]);
    let ticket = c.propose(leader);
    c.run(200 * MS);
    assert_eq!((c.outcome(change), c.outcome(ticket)), (None, None), "the old majority alone decides nothing");
    c.heal().settle();
    assert!(c.is_committed(change) && c.is_committed(ticket));
}

/// Scenario M4b: during joint consensus, a majority of the new voters alone cannot commit, elect a leader or keep one.
#[test]
fn new_majority_alone_cannot_commit_or_elect_in_joint_consensus() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let old_voters = c.others(leader);
    for n in 4..=6 {
        c.add(n);
    }
    c.change(leader, &[1, 2, 3], &[4, 5, 6]);
    c.settle();
    for &id in &old_voters {
        c.crash(id);
    }
    let change = c.change(leader, &[4, 5, 6], &[]);
    let read = c.read(leader);
    c.run(2_000 * MS);
    assert_eq!(c.outcome(change), None);
    assert_eq!(c.checker.reads_served, 0, "{:?}", c.outcome(read));
    assert!(c.leader().is_none());
    for &id in &old_voters {
        c.restart(id);
    }
    c.settle();
}

/// Scenarios M5, M6: if the leader crashes during joint consensus, the new leader completes the membership change. The
/// final configuration is appended exactly once, despite concurrent proposals.
#[test]
fn joint_consensus_ends_exactly_once_despite_leader_crash() {
    for crash_after in 0..30 {
        let mut c = Cluster::of(3).seed(crash_after);
        let leader = c.elect();
        c.settle();
        c.add(4);
        c.change(leader, &[1, 2, 3], &[4]);
        c.settle();
        let change = c.change(leader, &[1, 2, 4], &[]);
        for _ in 0..crash_after {
            c.propose(leader);
            c.step(u64::MAX / 2);
        }
        c.crash(leader);
        c.elect();
        c.restart(leader);
        c.settle();
        let leader = c.elect();
        let (now, log) = (c.raft(leader).configuration().clone(), c.machines[&leader].log.clone());
        let joints = log.iter().filter(|e| matches!(&e.kind, EntryKind::Configuration(c) if c.is_joint())).count();
        let finals = log.iter().filter(|e| matches!(&e.kind, EntryKind::Configuration(c) if !c.is_joint())).count();
        // The expected non-joint configurations are the initial one, the one that added the learner, and one that ends
        // each joint consensus phase.
        assert_eq!(finals, 2 + joints);
        assert!(joints == 0 || now.voters == set(&[1, 2, 4]), "{:?}", c.outcome(change));
    }
}

/// Scenario M8: a leader that removes itself from the voters stops counting itself towards the quorum, commits its
/// accepted proposals, transfers leadership and never campaigns again.
#[test]
fn leader_that_removes_itself_transfers_leadership() {
    let mut c = Cluster::of(3);
    let old = c.elect();
    c.settle();
    let rest: Vec<u64> = c.others(old).iter().map(|id| id.get()).collect();
    let before: Vec<_> = (0..5).map(|_| c.propose(old)).collect();
    let change = c.change(old, &rest, &[]);
    let at = c.now;
    c.until("removed", |c| c.outcome(change).is_some());
    c.until("another leads", |c| c.leader().is_some_and(|new| new != old));
    assert!(c.now - at < 60 * MS, "there was no leader for too long: {} us", c.now - at);
    c.settle();
    assert!(c.is_committed(change) && before.iter().all(|ticket| c.is_committed(*ticket)));
    let new = c.elect();
    let term = c.term(new);
    c.run(3_000 * MS);
    assert!(!c.raft(old).is_leader() && c.raft(old).role() == Role::Follower);
    assert_eq!((c.leader(), c.term(new)), (Some(new), term));
}

/// Scenario M8b: a leader appends its own removal but does not replicate that entry. The node may campaign again,
/// because its vote or its log may be needed until the entry is committed (§4.2.2). The randomized tests found this
/// case with seed 9857.
#[test]
fn leader_with_uncommitted_self_removal_can_be_reelected() {
    let mut c = Cluster::of(2);
    let leader = c.elect();
    c.settle();
    let other = c.others(leader)[0];
    c.add(3);
    c.change(leader, &[1, 2], &[3]);
    c.settle();
    c.intercept(leader, other, "append");
    c.intercept(leader, node(3), "append");
    let change = c.change(leader, &[3], &[leader.get()]);
    // Let the joint configuration reach both peers, but keep the final configuration from being replicated beyond the
    // leader.
    let joint = c.raft(leader).last();
    c.release_intercepted();
    c.until("joint everywhere", |c| [other, node(3)].iter().all(|id| c.raft(*id).durable() == joint.index));
    c.dropped_kinds.insert("append");
    c.until("final at the leader", |c| {
        !c.raft(leader).configuration().is_joint() && c.raft(leader).durable() > joint.index
    });
    c.crash(leader);
    c.run(1_000 * MS);
    c.heal();
    c.restart(leader);
    c.settle();
    assert_eq!(c.raft(node(3)).configuration().voters, set(&[3]));
    assert_eq!(c.outcome(change), None, "who asked has crashed");
}

/// Scenario M9: a removed node learns of its removal, and does not disrupt the group after a restart.
#[test]
fn removed_node_learns_of_removal_and_does_not_disrupt_leader() {
    let mut c = Cluster::of(4);
    let leader = c.elect();
    c.settle();
    let removed = c.others(leader)[0];
    let rest: Vec<u64> = (1..=4).filter(|n| *n != removed.get()).collect();
    c.change(leader, &rest, &[]);
    c.settle();
    c.run(100 * MS);
    assert!(!c.raft(removed).configuration().is_member(removed));
    assert!(c.raft(removed).committed() >= c.raft(removed).configuration_index(), "it knows that it is final");
    let term = c.term(leader);
    c.crash(removed);
    c.restart(removed);
    c.run(5_000 * MS);
    assert_eq!((c.leader(), c.term(leader)), (Some(leader), term));
}

/// Scenario M9b: a node that was removed during a partition does not disrupt the group, although it still considers
/// itself a voter.
#[test]
fn node_removed_during_partition_does_not_disrupt_leader() {
    let mut c = Cluster::of(4);
    let leader = c.elect();
    c.settle();
    let removed = c.others(leader)[0];
    c.isolate(removed);
    let rest: Vec<u64> = (1..=4).filter(|n| *n != removed.get()).collect();
    let change = c.change(leader, &rest, &[]);
    c.until("removed", |c| c.is_committed(change));
    c.run(1_000 * MS);
    let term = c.term(leader);
    c.heal();
    c.run(5_000 * MS);
    assert_eq!((c.leader(), c.term(leader)), (Some(leader), term));
}

/// Scenario M10: a node that considers itself a learner still grants votes, because the candidate's newer configuration
/// may list that node as a voter.
#[test]
fn learner_unaware_of_its_promotion_still_votes() {
    let mut c = Cluster::of(1);
    let one = c.elect();
    c.add(2);
    c.add(3);
    c.change(one, &[1], &[2, 3]);
    c.settle();
    c.change(one, &[1, 2, 3], &[]);
    c.until("joint is committed", |c| c.raft(one).committed() >= c.raft(one).configuration_index());
    c.settle();
    // Node 3 loses its log tail, including the entry that made it a voter.
    c.crash(node(3));
    c.machine(node(3)).disk.log.truncate(3);
    c.machine(node(3)).log.truncate(3);
    c.crash(one);
    c.restart(node(3));
    assert!(!c.raft(node(3)).configuration().is_voter(node(3)));
    assert_eq!(c.elect(), node(2));
}

/// Scenario M11: the leader of four voters crashes right after committing a removal, and the remaining voters elect a
/// new leader.
#[test]
fn even_sized_cluster_survives_leader_crash_after_voter_removal() {
    for crash_after in 0..40 {
        let mut c = Cluster::of(4).seed(crash_after);
        let leader = c.elect();
        c.settle();
        let victim = c.others(leader)[0];
        c.crash(victim);
        let rest: Vec<u64> = (1..=4).filter(|n| *n != victim.get()).collect();
        c.change(leader, &rest, &[]);
        for _ in 0..crash_after {
            c.step(u64::MAX / 2);
        }
        let committed = c.raft(leader).committed() >= c.raft(leader).configuration_index();
        let is_final = !c.raft(leader).configuration().is_joint();
        c.crash(leader);
        if committed && is_final {
            c.elect();
        }
        c.restart(leader);
        c.restart(victim);
        c.elect();
    }
}

/// Scenarios M13, R11: a node is removed and then added again. Responses that the node sent before the removal arrive
/// late, and are not counted.
#[test]
fn ack_sent_before_node_was_removed_and_added_again_is_ignored() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let learner = c.add(4);
    c.change(leader, &[1, 2, 3], &[4]);
    c.settle();
    c.intercept(learner, leader, "append-reply");
    for _ in 0..5 {
        c.propose(leader);
    }
    c.run(100 * MS);
    let late: Vec<_> = std::mem::take(&mut c.captured);
    assert!(!late.is_empty());
    let removal = c.change(leader, &[1, 2, 3], &[]);
    c.until("removed", |c| c.is_committed(removal));
    let again = c.change(leader, &[1, 2, 3], &[4]);
    c.until("added again", |c| c.is_committed(again));
    // The learner's current responses are intercepted, so only the stale ones could advance its match index.
    for packet in late {
        c.deliver(packet);
    }
    assert_eq!(c.raft(leader).status().peers[&learner].matched, LogIndex::ZERO);
    c.release_intercepted();
    c.settle();
}

/// Scenario M16: an unresponsive learner does not block commits, and can be removed.
#[test]
fn dead_learner_does_not_block_commits() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let learner = c.add(4);
    c.crash(learner);
    let add_learner = c.change(leader, &[1, 2, 3], &[4]);
    c.until("in the configuration", |c| c.is_committed(add_learner));
    c.run(2_000 * MS);
    let ticket = c.propose(leader);
    c.until("committed", |c| c.is_committed(ticket));
    assert_eq!(c.raft(leader).status().peers[&learner].last_heard, None);
    let drop = c.change(leader, &[1, 2, 3], &[]);
    c.until("dropped", |c| c.is_committed(drop));
}

/// Scenario M17: a non-member with a higher term does not depose the leader.
#[test]
fn non_member_with_higher_term_does_not_depose_leader() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let non_member = c.with_log(9, 50, &[1, 2, 3, 9], &[40, 40]);
    let term = c.term(leader);
    c.run(5_000 * MS);
    assert_eq!((c.leader(), c.term(leader)), (Some(leader), term));
    assert_eq!(c.term(non_member), 50);
}

/// Scenario M18: two clusters do not merge when every message of the first is also delivered to every member of the
/// second. This holds whichever cluster has the higher term. In production, agents also refuse connections from a
/// cluster with a different log (see `two_clusters_under_one_ca_report_both_logs_and_stay_separate`).
#[test]
fn messages_from_another_cluster_do_not_merge_clusters() {
    for elections in [0, 3] {
        let mut foreign = Cluster::of(3).seed(elections);
        foreign.tap = Some(Vec::new());
        for _ in 0..=elections {
            let leader = foreign.elect();
            foreign.propose(leader);
            foreign.change(leader, &[1, 2, 3], &[9]);
            foreign.settle();
            foreign.transfer(leader, None);
            foreign.run(100 * MS);
        }
        let messages = foreign.tap.take().expect("it was on");
        let kinds: std::collections::BTreeSet<_> = messages.iter().map(|packet| packet.message.kind()).collect();
        assert!(kinds.len() >= 8, "too few message kinds were sent: {kinds:?}");
        let mut c = Cluster::empty().seed(7);
        for n in 4..=6 {
            c.with_log(n, 2, &[4, 5, 6], &[2]);
        }
        let leader = c.elect();
        c.settle();
        let before = (c.term(leader), c.raft(leader).last(), c.raft(leader).configuration().clone());
        for (i, packet) in messages.into_iter().enumerate() {
            for to in 4..=6 {
                let input = Input::Message {
                    from: packet.from,
                    message: packet.message.clone(),
                    entries: packet.entries.clone(),
                };
                c.input(node(to), input);
            }
            if i % 20 == 0 {
                c.run(10 * MS);
            }
        }
        c.settle();
        assert_eq!((c.term(leader), c.raft(leader).last(), c.raft(leader).configuration().clone()), before);
        assert_eq!(c.leader(), Some(leader));
    }
}

/// A single change replaces all voters, including the leader (§4.3).
#[test]
fn one_membership_change_replaces_all_voters() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    let ticket = c.propose(leader);
    c.settle();
    for n in 4..=6 {
        c.add(n);
    }
    c.change(leader, &[1, 2, 3], &[4, 5, 6]);
    c.settle();
    let change = c.change(leader, &[4, 5, 6], &[]);
    c.until("done", |c| c.outcome(change).is_some());
    for n in 1..=3 {
        c.crash(node(n));
    }
    c.settle();
    assert_eq!(c.committed(node(5)), [ticket]);
}

/// Voters are demoted until one remains, the group grows again, and finally leadership moves to a different single
/// voter.
#[test]
fn cluster_shrinks_to_one_voter_and_grows_again() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let one = leader.get();
    let rest: Vec<u64> = c.others(leader).iter().map(|id| id.get()).collect();
    for (voters, learners) in [(vec![one], rest.clone()), (vec![one, rest[0]], vec![rest[1]]), (vec![rest[0]], vec![])]
    {
        let at = c.elect();
        let ticket = c.change(at, &voters, &learners);
        c.until("changed", |c| c.outcome(ticket).is_some());
        c.settle();
        assert!(c.is_committed(ticket));
    }
    assert_eq!(c.elect().get(), rest[0]);
}
