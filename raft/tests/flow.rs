//! Tests of flow control: send windows, batching, retransmission and slow peers (§10.2).

use quorate_raft::*;

use crate::cluster::*;

fn cluster_with_adaptive_windows() -> Cluster {
    let mut c = Cluster::of(3);
    for machine in c.machines.values_mut() {
        machine.raft.as_mut().expect("running").enable_adaptive_windows();
    }
    c
}

/// Scenario R8: if all appends in the send window are lost, a heartbeat detects the gap and replication resumes.
#[test]
fn heartbeat_detects_loss_of_entire_send_window() {
    let mut c = Cluster::of(3);
    c.options.window_bytes = 1_000;
    c.options.append_bytes_max = 300;
    c = c.seed(1);
    let leader = c.elect();
    c.settle();
    c.dropped_kinds.insert("append");
    for _ in 0..100 {
        c.propose(leader);
    }
    c.run(10 * MS);
    let sent = c.sent("append");
    c.run(30 * MS);
    assert!(c.sent("append") - sent <= 2 * 20, "a full window keeps quiet");
    c.heal();
    c.until("all committed", |c| c.raft(leader).committed() == c.raft(leader).last().index);
    c.settle();
}

/// A stalled link delays one measurement by seconds. The leader does not take that delay for the round-trip time when
/// it decides how long to wait for the next appends.
#[test]
fn append_lost_after_link_stall_is_resent_promptly() {
    let mut c = cluster_with_adaptive_windows();
    let leader = c.elect();
    c.settle();
    let follower = c.others(leader)[0];
    // The first stall shrinks the window. Only with a small window can the second one raise the base delay.
    for _ in 0..2 {
        c.propose(leader);
        c.settle();
        c.intercept(follower, leader, "append-reply");
        c.propose(leader);
        c.run(2_000 * MS);
        c.capture.clear();
        for packet in std::mem::take(&mut c.captured) {
            c.deliver(packet);
        }
    }
    c.intercept(leader, follower, "append");
    c.propose_bytes(leader, 32 << 10);
    c.captured.pop().expect("the append that is lost");
    c.capture.clear();
    let lost_at = c.now;
    c.until("the follower has the entry", |c| c.raft(follower).last() == c.raft(leader).last());
    assert!(c.now - lost_at < 2_000 * MS, "it took {} us", c.now - lost_at);
}

/// A member that joins during a leader's term gets an adaptive window, like those that the leader started with.
#[test]
fn new_member_gets_adaptive_send_window() {
    let mut c = cluster_with_adaptive_windows();
    let leader = c.elect();
    c.settle();
    let learner = c.add(4);
    assert_eq!(c.raft(leader).send_limits(learner).window_bytes, u64::MAX);
    let added = c.change(leader, &[1, 2, 3], &[4]);
    c.until("the learner is added", |c| c.is_committed(added));
    assert!(c.raft(leader).send_limits(learner).window_bytes < u64::from(c.options.window_bytes));
}

/// The send window is measured in bytes, and small appends never fill it. The number of in-flight appends is therefore
/// limited too. The application may limit how many disk reads of old entries it performs. Without a limit on appends,
/// such an application would drop some appends and cause gaps.
#[test]
fn number_of_inflight_appends_is_limited() {
    let mut c = Cluster::of(3);
    c.options.append_entries_max = 1;
    c.options.append_bytes_max = 100;
    c = c.seed(1);
    let leader = c.elect();
    c.settle();
    let sent = c.sent("append");
    c.dropped_kinds.insert("append");
    for _ in 0..100 {
        c.propose(leader);
    }
    c.run(MS);
    assert_eq!(c.sent("append") - sent, 2 * 8);
    c.heal();
    c.until("all committed", |c| c.raft(leader).committed() == c.raft(leader).last().index);
    c.settle();
}

/// Scenario R9: an up-to-date follower returns from probing to pipelined replication.
#[test]
fn probed_follower_returns_to_pipelined_replication() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let follower = c.others(leader)[0];
    c.input(leader, Input::PeerDown { peer: follower });
    assert!(!c.raft(leader).status().peers[&follower].replicating);
    c.run(120 * MS);
    assert!(c.raft(leader).status().peers[&follower].replicating);
}

/// Scenario R17: the leader sends a new commit index to an idle follower immediately, not with the next heartbeat.
#[test]
fn idle_follower_receives_commit_index_immediately() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    c.propose(leader);
    c.until("committed here", |c| c.raft(leader).committed() == c.raft(leader).last().index);
    let (at, last) = (c.now, c.raft(leader).last().index);
    c.until("committed everywhere", |c| c.machines.keys().all(|id| c.raft(*id).committed() == last));
    assert!(c.now - at < 5 * MS, "it took {} us", c.now - at);
}

/// Scenario R18: an entry larger than the batch limit, the send window and the uncommitted-bytes limit is still
/// committed.
#[test]
fn entry_larger_than_all_size_limits_is_committed() {
    let mut c = Cluster::of(3);
    c.options.append_bytes_max = 100;
    c.options.window_bytes = 200;
    c.options.uncommitted_bytes_max = 300;
    c = c.seed(1);
    let leader = c.elect();
    c.settle();
    let huge = c.propose_bytes(leader, 1 << 30);
    let refused = c.propose_bytes(leader, 1);
    assert_eq!(c.outcome(refused), Some(Outcome::Rejected(Reject::Overloaded)));
    c.settle();
    assert!(c.is_committed(huge));
}

/// Scenario R19: a follower with a slow disk does not delay commits.
#[test]
fn follower_with_slow_disk_does_not_delay_commits() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let slow = c.others(leader)[0];
    c.machine(slow).fsync = Some(2_000 * MS);
    let term = c.term(leader);
    for _ in 0..20 {
        let ticket = c.propose(leader);
        c.run(20 * MS);
        assert!(c.is_committed(ticket));
    }
    assert_eq!((c.leader(), c.term(leader)), (Some(leader), term));
    c.settle();
}

/// A burst of proposals is batched into one write, one append per peer and one acknowledgement per peer.
#[test]
fn proposal_burst_is_batched_into_one_write_and_one_append_per_peer() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let (writes, appends, replies) = (c.machines[&leader].writes_seen, c.sent("append"), c.sent("append-reply"));
    let tickets = c.propose_burst(leader, 100);
    assert_eq!(c.machines[&leader].writes_seen, writes + 1);
    assert_eq!(c.sent("append"), appends + 2);
    c.until("all committed", |c| tickets.iter().all(|ticket| c.is_committed(*ticket)));
    assert!(c.sent("append-reply") - replies <= 2 + 2);
}

/// The application may shorten an append whose entries do not fit in one network frame. The leader sends the remaining
/// entries later.
#[test]
fn remainder_of_shortened_append_is_sent_later() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let follower = c.others(leader)[0];
    c.intercept(leader, follower, "append");
    let tickets = c.propose_burst(leader, 10);
    let mut packet = c.captured.pop().expect("one append");
    let (prev, last) = packet.message.announced().expect("entries");
    assert_eq!(last.index.0 - prev.index.0, 10);
    packet.message.shorten(Position { index: LogIndex(prev.index.0 + 3), term: last.term });
    packet.entries.truncate(3);
    packet.data.truncate(3);
    c.capture.clear();
    c.deliver(packet);
    c.settle();
    assert_eq!(c.committed(follower), tickets);
}

/// A peer that needs compacted entries receives only heartbeats, is reported as not replicating, and does not affect
/// the leader. The peer must obtain the entries outside Raft (scenario S1).
#[test]
fn peer_needing_compacted_entries_gets_only_heartbeats() {
    let configuration = Configuration { voters: set(&[1]), learners: set(&[2]), ..Configuration::default() };
    let saved = Saved {
        hard_state: HardState { term: Term(3), vote: None },
        start: Position { index: LogIndex(10), term: Term(3) },
        runs: vec![Run { first: LogIndex(11), term: Term(3) }],
        last: LogIndex(12),
        configurations: vec![(LogIndex(9), configuration)],
        committed: LogIndex(12),
        suspect: None,
    };
    let options = Options::default();
    let mut leader = Raft::restore(options.clone(), node(1), BootId(1), saved, 1, Now::default());
    let mut fresh = Raft::restore(options, node(2), BootId(2), Saved::default(), 2, Now::default());
    leader.handle(Now::default(), Input::PeerUp { peer: node(2), boot: BootId(2) });
    let mut kinds = std::collections::BTreeMap::<&str, u32>::new();
    for ms in 0..1_000 {
        let now = Now { mono: Mono(ms * MS), wall: Wall(0) };
        if leader.poll_timeout().is_some_and(|at| at <= now.mono) {
            leader.handle(now, Input::Timeout);
        }
        let mut messages = Vec::new();
        for (from, raft) in [(1, &mut leader), (2, &mut fresh)] {
            while let Some(output) = raft.poll_output() {
                match output {
                    Output::Persist(write) => raft.handle(now, Input::Persisted { ticket: write.ticket }),
                    Output::Send { message, .. } => {
                        let of = |index: u64| Position {
                            index: LogIndex(index),
                            term: raft.term_at(LogIndex(index)).unwrap_or(Term(3)),
                        };
                        let range = message.entries().map_or(0..0, |(first, last)| first.0..last.0 + 1);
                        let shape = |index| EntryShape { position: of(index), kind: EntryKind::Normal, bytes: 1 };
                        messages.push((from, message.clone(), range.map(shape).collect::<Vec<_>>()));
                    }
                    Output::Alarm { what, .. } => panic!("{what}"),
                    _ => {}
                }
            }
        }
        for (from, message, entries) in messages {
            *kinds.entry(message.kind()).or_default() += 1;
            let to = if from == 1 { &mut fresh } else { &mut leader };
            to.handle(now, Input::Message { from: node(from), message, entries });
        }
    }
    assert!(leader.is_leader() && leader.committed() == leader.last().index);
    let peer = leader.status().peers[&node(2)].clone();
    assert_eq!((peer.replicating, peer.matched), (false, LogIndex::ZERO));
    assert!(kinds["heartbeat"] >= 15 && kinds.get("append").is_none_or(|count| *count <= 3), "{kinds:?}");
    assert_eq!((fresh.last(), fresh.leader()), (Position::ZERO, Some(node(1))));
}

/// A proposal can name the term in which it must be appended, and is rejected if that is not the current term.
/// Proposals and reads are also rejected beyond their in-flight limits. A follower rejects all proposals.
#[test]
fn requests_with_wrong_term_or_over_inflight_limit_are_rejected() {
    let mut c = Cluster::of(3);
    c.options.proposals_max = 5;
    c.options.reads_max = 4;
    c = c.seed(1);
    let leader = c.elect();
    c.settle();
    let wrong = c.ticket();
    c.checker.issued(wrong, leader);
    c.input(leader, Input::Propose { ticket: wrong, bytes: 1, term: Some(Term(1)) });
    assert_eq!(c.outcome(wrong), Some(Outcome::Rejected(Reject::WrongTerm)));
    c.isolate(leader);
    let proposals: Vec<_> = (0..6).map(|_| c.propose(leader)).collect();
    assert!(proposals[..5].iter().all(|ticket| c.outcome(*ticket).is_none()));
    assert_eq!(c.outcome(proposals[5]), Some(Outcome::Rejected(Reject::Overloaded)));
    let reads: Vec<_> = (0..5).map(|_| c.read(leader)).collect();
    assert!(reads[..4].iter().all(|ticket| c.outcome(*ticket).is_none()));
    assert_eq!(c.outcome(reads[4]), Some(Outcome::Rejected(Reject::Overloaded)));
    let follower = c.others(leader)[0];
    let refused = c.propose(follower);
    assert_eq!(c.outcome(refused), Some(Outcome::Rejected(Reject::NotLeader { leader: Some(leader) })));
}
