//! Tests of leader election: who can win, and which events must not depose a leader (§3.4, §3.6.1, §4.2.3, §6.2, §9.6).

use quorate_raft::*;

use crate::cluster::*;

/// Scenario E1: a single voter commits an entry only after its own fsync.
#[test]
fn single_voter_commits_only_after_fsync() {
    let mut c = Cluster::of(1);
    let one = c.elect();
    c.set_disk_stalled(one, true);
    let before = c.raft(one).committed();
    let ticket = c.propose(one);
    c.run(1_000 * MS);
    assert_eq!((c.outcome(ticket), c.raft(one).committed()), (None, before));
    c.set_disk_stalled(one, false);
    c.run(10 * MS);
    assert!(c.is_committed(ticket));
}

/// Scenario E2: one timeout and one round of pre-votes and votes elect a leader, whose no-op entry then reaches all
/// nodes.
#[test]
fn three_nodes_elect_leader_in_one_round() {
    let mut c = Cluster::of(3);
    c.time_out(node(1));
    c.until("a leader", |c| c.leader() == Some(node(1)));
    assert_eq!((c.sent("pre-vote"), c.sent("vote"), c.term(node(1))), (2, 2, 2));
    c.settle();
    assert_eq!(c.terms(node(3)), [1, 2]);
}

/// Scenario E3: after a split vote, the candidates retry at different times and one of them wins.
#[test]
fn split_vote_eventually_elects_leader() {
    for seed in 0..20 {
        let mut c = Cluster::of(4).seed(seed);
        c.campaign_together(&[1, 2, 3, 4]);
        c.elect();
        c.settle();
    }
}

/// Scenario E3: two nodes that start their pre-votes at the same moment grant each other's. Only one may go on, or they
/// would split the vote and wait for another timeout.
#[test]
fn simultaneous_pre_votes_do_not_split_the_vote() {
    for seed in 0..20 {
        let mut c = Cluster::of(3).seed(seed);
        c.crash(node(3));
        c.time_out(node(1));
        c.time_out(node(2));
        c.run(50 * MS);
        assert_eq!(c.leader().map(|leader| c.term(leader)), Some(2), "seed {seed}");
    }
}

/// A node that gave way to a rival campaigns again if the rival does not win.
#[test]
fn pre_candidate_that_gave_way_campaigns_after_its_timeout() {
    let mut c = Cluster::of(3);
    c.intercept(node(3), node(2), "pre-vote-reply");
    for other in [2, 3] {
        c.intercept(node(other), node(1), "pre-vote-reply");
    }
    c.time_out(node(1));
    c.time_out(node(2));
    c.run(10 * MS);
    assert_eq!(c.raft(node(2)).role(), Role::Follower);
    c.crash(node(1));
    c.release_intercepted();
    assert_eq!((c.raft(node(2)).role(), c.term(node(2))), (Role::Follower, 1), "late grants do not count");
    c.intercept(node(3), node(2), "pre-vote");
    assert_eq!(c.elect(), node(2));
}

/// A node cannot request votes until its log is durable, so it does not start an election before then.
#[test]
fn node_with_unsynced_entries_does_not_campaign() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let follower = c.others(leader)[0];
    c.set_disk_stalled(follower, true);
    c.propose(leader);
    c.until("the follower has received the entry", |c| c.raft(follower).last() == c.raft(leader).last());
    c.isolate(follower);
    c.time_out(follower);
    assert_eq!((c.raft(follower).role(), c.raft(follower).leader()), (Role::Follower, None));
    c.set_disk_stalled(follower, false);
    c.until("the follower campaigns", |c| c.raft(follower).role() == Role::PreCandidate);
}

/// Scenarios E4, E5: the log with the later last term wins an election, and the longer log breaks a tie (§3.6.1).
#[test]
fn candidate_with_outdated_log_is_rejected() {
    for (stale, fresh) in [(&[2][..], &[2, 2][..]), (&[2, 2, 2][..], &[3][..])] {
        let mut c = Cluster::empty();
        let behind = c.with_log(1, 3, &[1, 2, 3], stale);
        let ahead = c.with_log(2, 3, &[1, 2, 3], fresh);
        c.add(3);
        c.crash(node(3));
        for _ in 0..20 {
            c.time_out(behind);
            c.run(5 * MS);
            assert_ne!(c.leader(), Some(behind), "{stale:?} won against {fresh:?}");
        }
        assert_eq!(c.elect(), ahead);
    }
}

/// Scenario E6: a voter never votes twice in a term, wherever it crashes while granting a vote. The invariant checker
/// inspects every grant and every disk.
#[test]
fn voter_votes_once_per_term_across_crashes() {
    for crash_after in 0..60 {
        let mut c = Cluster::of(3).seed(crash_after);
        c.campaign_together(&[1, 2]);
        for _ in 0..crash_after {
            c.step(u64::MAX / 2);
        }
        c.crash(node(3));
        c.restart(node(3));
        c.run(3 * MS);
        c.time_out(node(2));
        c.elect();
        c.settle();
    }
}

/// Scenario E7: messages from an older term change nothing, and their sender learns the current term.
#[test]
fn stale_term_message_is_ignored_and_sender_learns_current_term() {
    let mut c = Cluster::of(3);
    let old = c.elect();
    let others = c.others(old);
    for &other in &others {
        for kind in ["append", "heartbeat"] {
            c.intercept(old, other, kind);
        }
    }
    c.propose(old);
    c.run(110 * MS);
    c.isolate(old);
    let new = loop {
        c.step(u64::MAX / 2);
        if let Some(new) = c.stable_leader().filter(|new| *new != old) {
            break new;
        }
    };
    let before: Vec<_> =
        others.iter().map(|id| (c.raft(*id).term(), c.raft(*id).last(), c.raft(*id).leader())).collect();
    c.heal();
    assert!(!c.captured.is_empty());
    c.release_intercepted();
    let after: Vec<_> =
        others.iter().map(|id| (c.raft(*id).term(), c.raft(*id).last(), c.raft(*id).leader())).collect();
    assert_eq!(before, after);
    c.run(10 * MS);
    assert_eq!(c.term(old), c.term(new));
}

/// Scenario E8: a candidate becomes a follower when it hears from the leader of its own term.
#[test]
fn candidate_follows_leader_of_same_term() {
    let mut c = Cluster::of(3);
    // Nodes 1 and 2 both win their pre-votes, so the vote of node 3 decides the election.
    c.campaign_together(&[1, 2]);
    let leader = c.elect();
    c.settle();
    for id in c.others(leader) {
        assert_eq!((c.raft(id).role(), c.raft(id).leader()), (Role::Follower, Some(leader)));
    }
}

/// Scenario E9: a pre-vote granted to an earlier attempt counts neither for a later attempt nor as a vote.
#[test]
fn stale_pre_vote_grant_is_ignored() {
    let mut c = Cluster::of(3);
    let (one, two) = (node(1), node(2));
    c.crash(node(3));
    c.intercept(two, one, "pre-vote-reply");
    c.time_out(one);
    c.run(10 * MS);
    assert_eq!(c.captured.len(), 1);
    let late = std::mem::take(&mut c.captured);
    c.dropped_kinds.insert("pre-vote-reply");
    c.time_out(one);
    for packet in late {
        c.deliver(packet);
    }
    assert_eq!((c.raft(one).role(), c.term(one)), (Role::PreCandidate, 1));
}

/// Scenario E10: a partitioned node does not increase its term, and does not depose the leader when it rejoins (§9.6).
#[test]
fn partitioned_node_does_not_increase_its_term() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let isolated = c.others(leader)[0];
    let term = c.term(leader);
    c.isolate(isolated);
    c.run(10_000 * MS);
    assert_eq!((c.term(isolated), c.raft(isolated).role()), (term, Role::PreCandidate));
    c.heal().settle();
    assert_eq!((c.leader(), c.term(leader)), (Some(leader), term));
}

/// Scenario E11: a node that hears from a live leader grants neither pre-votes nor votes (§4.2.3).
#[test]
fn follower_timeouts_do_not_depose_live_leader() {
    let mut c = Cluster::of(5);
    let leader = c.elect();
    c.settle();
    let (term, challenger) = (c.term(leader), c.others(leader)[0]);
    for _ in 0..50 {
        c.time_out(challenger);
        c.run(20 * MS);
        assert_eq!((c.leader(), c.term(leader)), (Some(leader), term));
    }
}

/// Scenario E11: a follower rejects candidates while it hears from a leader (leader stickiness). This ends exactly one
/// minimum election timeout after the last message from the leader.
#[test]
fn leader_stickiness_ends_after_minimum_election_timeout() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let (voter, candidate) = (c.others(leader)[0], c.others(leader)[1]);
    c.intercept(candidate, voter, "pre-vote");
    c.isolate(candidate);
    c.time_out(candidate);
    let pre_vote = c.captured.pop().expect("it asks");
    c.heal();
    c.intercept(leader, voter, "heartbeat");
    c.run(110 * MS);
    let heartbeat = c.captured.pop().expect("a heartbeat");
    c.crash(leader);
    c.capture.clear();
    c.deliver(heartbeat);
    let heard_at = c.now;
    c.intercept(voter, candidate, "pre-vote-reply");
    for (after, granted) in [(250 * MS - 1, false), (250 * MS, true)] {
        c.now = heard_at + after;
        c.deliver(pre_vote.clone());
        let response = c.captured.pop().expect("an answer").message;
        let json = serde_json::to_value(response).expect("a message");
        assert_eq!(json["body"]["P"]["granted"], granted, "{after} us after the leader was heard");
    }
}

/// Scenarios E12, E13, E15: one node has an older term but a more up-to-date log, and another has a newer term but a
/// shorter log. The election does not deadlock, because the response that rejects a pre-vote carries the newer term.
#[test]
fn node_with_older_term_but_newer_log_wins_election() {
    for seed in 0..20 {
        let mut c = Cluster::empty();
        let better = c.with_log(1, 3, &[1, 2, 3], &[2, 3, 3]);
        let newer = c.with_log(2, 9, &[1, 2, 3], &[2]);
        c = c.seed(seed);
        let leader = c.elect();
        assert_eq!(leader, better, "{newer:?} has not the log");
        assert!(c.term(leader) > 9);
        c.settle();
    }
}

/// Scenario E14: a majority that is cut off from the leader elects a new one, although another node still reaches the
/// old leader.
#[test]
fn majority_replaces_leader_that_still_reaches_one_follower() {
    let mut c = Cluster::of(5);
    let old = c.elect();
    c.settle();
    let others = c.others(old);
    for &other in &others[1..] {
        c.cut(old, other);
    }
    c.until("another leader", |c| c.leader() != Some(old) && c.stable_leader().is_some());
    c.heal().settle();
}

/// Scenario E16: granting a pre-vote does not reset the voter's election timer.
#[test]
fn granting_pre_vote_does_not_reset_election_timer() {
    let mut c = Cluster::of(3);
    let due = c.raft(node(2)).poll_timeout();
    c.intercept(node(2), node(1), "pre-vote-reply");
    c.intercept(node(3), node(1), "pre-vote-reply");
    c.time_out(node(1));
    c.run(10 * MS);
    assert_eq!(c.captured.len(), 2);
    assert_eq!(c.raft(node(2)).poll_timeout(), due);
}

/// Scenario E17: a leader restarts and campaigns. A peer that still regards this node as the leader grants the pre-vote
/// immediately.
#[test]
fn restarted_leader_is_reelected_without_waiting_for_timeout() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let others = c.others(leader);
    c.crash(others[0]);
    c.crash(leader);
    c.restart(leader);
    c.time_out(leader);
    c.run(30 * MS);
    assert_eq!(c.leader(), Some(leader));
}

/// Scenario E18: a leader without a quorum rejects new proposals and then steps down. Proposals that it had accepted
/// still get the correct outcome (§6.2).
#[test]
fn leader_without_quorum_rejects_proposals_then_steps_down() {
    let mut c = Cluster::of(3);
    let old = c.elect();
    c.settle();
    c.isolate(old);
    let uncommitted = c.propose(old);
    c.run(350 * MS);
    assert!(c.raft(old).is_leader());
    let refused = c.propose(old);
    assert_eq!(c.outcome(refused), Some(Outcome::Rejected(Reject::NoQuorum)));
    c.run(300 * MS);
    assert!(!c.raft(old).is_leader());
    assert_eq!(c.outcome(uncommitted), None, "the outcome is not known yet");
    let new = c.elect();
    let committed = c.propose(new);
    c.heal().settle();
    assert_eq!(c.outcome(uncommitted), Some(Outcome::Lost));
    assert_eq!(c.committed(old), [committed]);
}

/// Scenario E19: followers that lose their connection to the leader campaign without waiting for the election timeout.
/// A false report of a lost connection does not depose a live leader.
#[test]
fn disconnect_speeds_up_election_but_does_not_depose_live_leader() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let (term, others) = (c.term(leader), c.others(leader));
    for _ in 0..10 {
        c.input(others[0], Input::PeerDown { peer: leader });
        c.run(100 * MS);
    }
    assert_eq!(
        (c.leader(), c.term(leader)),
        (Some(leader), term),
        "the leader is alive and the other follower still reaches it"
    );
    c.crash(leader);
    let crashed_at = c.now;
    for &other in &others {
        c.input(other, Input::PeerDown { peer: leader });
    }
    c.until("a leader", |c| c.leader().is_some());
    assert!(c.now - crashed_at < 100 * MS, "it took {} us", c.now - crashed_at);
}

/// The follower with the longer log notices the crash first, and is rejected by the one that has not noticed it yet.
#[test]
fn rejected_pre_candidate_asks_again_when_outdated_node_campaigns() {
    for seed in 0..20 {
        let mut c = Cluster::of(3).seed(seed);
        let leader = c.elect();
        c.settle();
        let (ahead, behind) = (c.others(leader)[0], c.others(leader)[1]);
        c.isolate(behind);
        let ticket = c.propose(leader);
        c.until("committed", |c| c.is_committed(ticket));
        c.crash(leader);
        c.run(5 * MS);
        c.heal();
        c.input(ahead, Input::PeerDown { peer: leader });
        c.run(55 * MS);
        assert_eq!(c.leader(), None, "seed {seed}");
        c.input(behind, Input::PeerDown { peer: leader });
        c.run(90 * MS);
        assert_eq!(c.leader(), Some(ahead), "seed {seed}");
    }
}

/// A follower finds out that its leader has crashed only by sending to it.
#[test]
fn follower_that_rejects_pre_vote_contacts_its_leader() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    c.crash(leader);
    c.run(5 * MS);
    let (before, other) = (c.sent("append-reply"), c.others(leader)[0]);
    c.input(other, Input::PeerDown { peer: leader });
    c.run(55 * MS);
    assert_eq!((c.leader(), c.sent("append-reply")), (None, before + 1));
}

/// A node that is marked as unfit to lead (`Input::Reluctant`) lets any other voter win, even if the unfit node is the
/// first to notice the leader's failure. If no other node can win, the unfit node eventually campaigns.
#[test]
fn node_unfit_to_lead_wins_only_if_no_other_can() {
    for seed in 0..20 {
        let mut c = Cluster::of(3).seed(seed);
        let leader = c.elect();
        c.settle();
        let (unfit, fit) = (c.others(leader)[0], c.others(leader)[1]);
        c.input(unfit, Input::Reluctant(true));
        c.crash(leader);
        if seed % 2 == 0 {
            c.input(unfit, Input::PeerDown { peer: leader });
        }
        c.until("a leader", |c| c.leader().is_some());
        assert_eq!(c.leader(), Some(fit), "seed {seed}");
        // Make the former leader miss a committed entry, so that only the unfit node can win.
        c.restart(leader);
        c.settle();
        c.isolate(leader);
        let committed = c.propose(fit);
        c.until("committed", |c| c.is_committed(committed));
        c.crash(fit);
        c.heal();
        c.until("the unfit one leads after all", |c| c.leader() == Some(unfit));
        c.input(unfit, Input::Reluctant(false));
        c.settle();
    }
}

/// `Input::Reluctant`, which marks a node as unfit to lead, resets the election timer only if the flag changes, and
/// only on a follower. Otherwise repeated inputs could postpone elections forever.
#[test]
fn marking_node_unfit_resets_election_timer_only_once() {
    let mut c = Cluster::of(3);
    let due = |c: &Cluster, n: u64| c.raft(node(n)).poll_timeout();
    let before = due(&c, 1).expect("a voter waits");
    c.input(node(1), Input::Reluctant(false));
    assert_eq!(due(&c, 1), Some(before), "it was not reluctant before");
    c.input(node(1), Input::Reluctant(true));
    let later = due(&c, 1).expect("it still waits");
    let (min, max) = (c.options.election_timeout_min, c.options.election_timeout_max);
    assert!(later >= Mono(c.now).after(min + max * 2) && later <= Mono(c.now).after(max * 3), "{later:?}");
    c.run(30 * MS);
    c.input(node(1), Input::Reluctant(true));
    assert_eq!(due(&c, 1), Some(later), "it was told before");
    // Marking a pre-candidate or candidate as unfit to lead does not move its election deadline.
    c.isolate(node(2));
    c.time_out(node(2));
    let attempt = due(&c, 2);
    c.input(node(2), Input::Reluctant(true));
    assert_eq!((c.raft(node(2)).role(), due(&c, 2)), (Role::PreCandidate, attempt));
    // Marking a node as unfit to lead does not start an election timer if the node has none.
    c.add(9);
    c.input(node(9), Input::Reluctant(true));
    assert_eq!(due(&c, 9), None);
}

/// Scenario E20: a leader is elected under three kinds of partial partition. In the first, only one hub node reaches a
/// quorum. In the second, the nodes form a chain. In the third, the leader reaches only one node.
#[test]
fn leader_is_elected_despite_partial_partitions() {
    for seed in 0..10 {
        // Hub topology: node 1 is connected to all other nodes, which are cut off from each other. Only node 1 reaches
        // a quorum.
        let mut c = Cluster::of(5).seed(seed);
        c.elect();
        for a in 2..=5 {
            for b in a + 1..=5 {
                c.cut(node(a), node(b));
            }
        }
        c.run(2_000 * MS);
        assert_eq!(c.elect(), node(1));
        // Chain topology 1 - 2 - 3, with any node as the initial leader.
        let mut c = Cluster::of(3).seed(seed);
        c.elect();
        c.cut(node(1), node(3));
        c.run(2_000 * MS);
        let leader = c.elect();
        let term = c.term(leader);
        c.run(5_000 * MS);
        assert!(c.term(leader) <= term + 1, "leaders come and go: term {} after {term}", c.term(leader));
        // The old leader reaches only one node, which in turn reaches all others (the "constrained election" case).
        let mut c = Cluster::of(5).seed(seed);
        let old = c.elect();
        let others = c.others(old);
        for &other in &others[1..] {
            c.cut(old, other);
        }
        c.run(3_000 * MS);
        assert_ne!(c.elect(), old);
    }
}

/// Scenario E21: a follower with one-way links does not depose the leader, and a leader that receives nothing steps
/// down.
#[test]
fn cluster_stays_available_with_one_way_links() {
    for seed in 0..10 {
        // A follower that can receive but not send.
        let mut c = Cluster::of(3).seed(seed);
        let leader = c.elect();
        let mute = c.others(leader)[0];
        let term = c.term(leader);
        for other in c.others(mute) {
            c.cut.insert((mute, other));
        }
        c.run(5_000 * MS);
        assert_eq!((c.stable_leader(), c.term(leader)), (Some(leader), term));
        // A follower that can send but not receive.
        c.heal();
        for other in c.others(mute) {
            c.cut.insert((other, mute));
        }
        c.run(5_000 * MS);
        assert_eq!((c.stable_leader(), c.term(leader)), (Some(leader), term));
        // A leader that can send but not receive steps down, and the others elect a new leader.
        c.heal().settle();
        for other in c.others(leader) {
            c.cut.insert((other, leader));
        }
        c.run(2_000 * MS);
        assert_ne!(c.elect(), leader);
    }
}

/// Scenario E22: a vote that was granted before the candidate restarted does not count after the restart, because the
/// candidate's log may then be shorter (bug B43). Two rules ensure this. A candidate requests votes only when its log
/// is fully synced. A response carries the requester's boot id, which changes with every restart.
#[test]
fn vote_granted_before_candidate_restart_is_ignored() {
    let mut c = Cluster::of(3);
    let (one, two) = (node(1), node(2));
    c.crash(node(3));
    c.intercept(two, one, "vote-reply");
    c.time_out(one);
    c.until("a vote granted", |c| !c.captured.is_empty());
    c.crash(one);
    c.restart(one);
    c.dropped_kinds.insert("append");
    let late = std::mem::take(&mut c.captured);
    for packet in late {
        c.deliver(packet);
    }
    c.run(5 * MS);
    assert!(!c.raft(one).is_leader());
    assert_eq!(c.raft(one).role(), Role::Follower);
    // A candidate also sends no vote request before its own vote is durable.
    let mut c = Cluster::of(3);
    c.set_disk_stalled(one, true);
    c.time_out(one);
    c.run(100 * MS);
    assert_eq!((c.raft(one).role(), c.sent("vote")), (Role::Candidate, 0));
}

/// A candidate with a stalled disk waits for it, while another node wins the election for the same term.
/// When the disk resumes, the former candidate does not send its obsolete vote requests.
#[test]
fn abandoned_candidacy_sends_no_vote_requests() {
    let mut c = Cluster::of(3);
    let (late, other) = (node(1), node(2));
    c.set_disk_stalled(late, true);
    c.time_out(late);
    c.until("it campaigns", |c| c.raft(late).role() == Role::Candidate);
    c.isolate(late);
    c.time_out(late);
    assert_eq!(c.raft(late).role(), Role::Candidate);
    c.time_out(other);
    c.until("another one leads", |c| c.stable_leader() == Some(other));
    assert_eq!(c.term(late), c.term(other));
    c.heal();
    c.until("it follows", |c| c.raft(late).leader() == Some(other));
    let vote_requests = c.sent("vote");
    c.set_disk_stalled(late, false);
    c.settle();
    assert_eq!((c.sent("vote"), c.leader()), (vote_requests, Some(other)));
}
