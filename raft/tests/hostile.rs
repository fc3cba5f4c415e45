//! Tests of hostile input: data that no correct peer or disk would produce changes no state and never causes a panic.

use quorate_raft::*;

use crate::cluster::*;
use crate::machine::*;

/// Entries that do not match the append's header are rejected, and the valid entries are still replicated afterwards.
#[test]
fn entries_not_matching_append_header_are_rejected() {
    let corrupt: [fn(&mut Packet); 6] = [
        |packet| packet.entries.clear(),
        |packet| packet.entries[0].position.index = LogIndex(99),
        |packet| packet.entries[0].position.term = Term(99),
        |packet| packet.entries[0].position.term = Term::ZERO,
        |packet| packet.entries.push(packet.entries[0].clone()),
        |packet| packet.entries[0].kind = EntryKind::Configuration(Configuration::default()),
    ];
    for corrupt in corrupt {
        let mut c = Cluster::of(3);
        let leader = c.elect();
        c.settle();
        let follower = c.others(leader)[0];
        c.intercept(leader, follower, "append");
        let ticket = c.propose(leader);
        let mut packet = c.captured.pop().expect("an append");
        c.capture.clear();
        let last = c.raft(follower).last();
        corrupt(&mut packet);
        c.deliver(packet);
        assert_eq!(c.machines[&follower].alarms.len(), 1);
        assert_eq!(c.raft(follower).last(), last);
        c.settle();
        assert!(c.is_committed(ticket));
    }
}

/// A heartbeat with attached entries is rejected.
#[test]
fn heartbeat_with_attached_entries_is_rejected() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let follower = c.others(leader)[0];
    c.intercept(leader, follower, "heartbeat");
    c.run(110 * MS);
    let mut packet = c.captured.pop().expect("a heartbeat");
    let position = Position { index: c.raft(follower).last().index.next(), term: c.raft(follower).term() };
    packet.entries.push(EntryShape { position, kind: EntryKind::Normal, bytes: 1 });
    c.deliver(packet);
    assert_eq!(c.machines[&follower].alarms.len(), 1);
}

/// A leader's heartbeat is delivered with a false sender id: that of another node, or the recipient's own. The
/// recipient raises an alarm and keeps its current leader.
#[test]
fn message_with_spoofed_sender_is_rejected() {
    let mut c = Cluster::of(5);
    let leader = c.elect();
    c.settle();
    let (follower, attacker) = (c.others(leader)[0], c.others(leader)[1]);
    c.intercept(leader, follower, "heartbeat");
    c.run(110 * MS);
    let mut packet = c.captured.pop().expect("a heartbeat");
    packet.from = follower;
    let clock = Now { mono: Mono(c.now), wall: Wall(0) };
    let input = Input::Message { from: follower, message: packet.message.clone(), entries: vec![] };
    c.machine(follower).raft.as_mut().expect("it runs").handle(clock, input);
    let input = Input::Message { from: attacker, message: packet.message, entries: vec![] };
    c.input(follower, input);
    assert!(!c.machines[&follower].alarms.is_empty());
    assert_eq!(c.raft(follower).leader(), Some(leader));
}

/// `Input::Persisted` must report only writes that the Raft core has requested, in order and once each. Otherwise the
/// core halts.
#[test]
fn invalid_write_completion_halts_core() {
    for invalid in [PersistTicket(99), PersistTicket(0)] {
        let mut c = Cluster::of(1);
        let one = c.elect();
        let pending_read = c.read(one);
        c.input(one, Input::Persisted { ticket: invalid });
        assert_eq!(c.machines[&one].halted, Some(Halt::StorageContract));
        assert_eq!(c.raft(one).status().halted, Some(Halt::StorageContract));
        assert_eq!(c.raft(one).poll_timeout(), None);
        assert!(c.outcome(pending_read).is_some());
        let read = c.read(one);
        assert_eq!(c.outcome(read), Some(Outcome::Rejected(Reject::Halted)));
    }
}

/// A node with an empty log waits indefinitely for a leader. It bootstraps a log only on request, and only once.
#[test]
fn empty_node_stays_passive_and_bootstraps_only_once() {
    let mut c = Cluster::empty();
    let one = c.add(1);
    c.run(60_000 * MS);
    assert_eq!((c.raft(one).poll_timeout(), c.raft(one).last(), c.term(one)), (None, Position::ZERO, 0));
    c.bootstrap(one);
    assert_eq!(c.elect(), one);
    let last = c.raft(one).last();
    c.bootstrap(one);
    assert_eq!((c.raft(one).last(), c.machines[&one].alarms.len()), (last, 1));
}

// ---- forged messages ----

/// Returns a copy of `message` with `change` applied to its JSON form.
fn forged(message: &Message, change: impl FnOnce(&mut serde_json::Value)) -> Message {
    let mut json = serde_json::to_value(message).expect("a message");
    change(&mut json);
    serde_json::from_value(json).expect("a message")
}

/// Returns the state of a node that forged messages must not change.
fn state(c: &Cluster, id: NodeId) -> (Term, Role, Option<NodeId>, LogIndex, Position, Configuration, Vec<u64>) {
    let s = c.raft(id).status();
    (s.term, s.role, s.leader, s.committed, s.last, s.configuration, c.terms(id))
}

/// Builds one message of each kind from `attacker` to `victim`, in the victim's current term.
fn forge_each_message_kind(c: &mut Cluster, attacker: NodeId, victim: NodeId) -> Vec<Packet> {
    let leader = c.leader().expect("a leader");
    c.intercept(leader, victim, "heartbeat");
    c.run(110 * MS);
    c.capture.clear();
    let mut sample = c.captured.pop().expect("a heartbeat");
    c.captured.clear();
    sample.from = attacker;
    sample.from_boot = c.machines[&attacker].boot;
    let (term, last) = (c.raft(victim).term().0, c.raft(victim).last());
    let last = serde_json::to_value(last).expect("a position");
    let bodies = serde_json::json!([
        {"p": {"round": 1, "last": last}},
        {"P": {"round": 1, "granted": true}},
        {"P": {"round": 1, "granted": false}},
        {"v": {"last": last, "transfer": false}},
        {"v": {"last": last, "transfer": true}},
        {"V": {"granted": true}},
        {"V": {"granted": false}},
        {"a": {"prev": last, "last": last, "commit": 1, "round": 9, "quiet": false}},
        {"A": {"matched": 1, "verified": 1, "round": 0}},
        {"C": {"prev": 1, "last": 1, "runs": [{"first": 1, "term": 1}], "round": 0}},
        "S",
        {"r": {"id": 1}},
        {"R": {"id": 1, "index": 1}},
        {"R": {"id": 1, "index": null}},
        {"t": {"last": last}},
        {"m": {"promised": last}},
    ]);
    let bodies = bodies.as_array().expect("a list").clone();
    let packets = bodies.into_iter().map(|body| {
        let message = forged(&sample.message, |m| {
            m["term"] = term.into();
            m["body"] = body.clone();
            m["fence"]["from_boot"] = c.machines[&attacker].boot.0.into();
            m["fence"]["to_boot"] = c.machines[&victim].boot.0.into();
        });
        Packet { message, ..sample.clone() }
    });
    packets.collect()
}

/// A message of any kind with an impossibly high term is rejected with an alarm, whether it comes from a voter or a
/// non-member. Later elections are unaffected.
#[test]
fn impossibly_high_term_is_rejected_and_elections_still_work() {
    const AHEAD: u64 = 1 << 32;
    let mut c = Cluster::of(5);
    let leader = c.elect();
    c.settle();
    let (victim, voter) = (c.others(leader)[0], c.others(leader)[1]);
    c.add(9);
    for attacker in [voter, node(9)] {
        for to in [victim, leader] {
            let kinds = forge_each_message_kind(&mut c, attacker, victim);
            let own = c.raft(to).term().0;
            for term in [own + AHEAD + 1, 1 << 62, (1 << 62) - 1, u64::MAX / 4, u64::MAX - 1, u64::MAX] {
                for packet in &kinds {
                    let before = state(&c, to);
                    let alarms = c.machines[&to].alarms.len();
                    let message = forged(&packet.message, |m| m["term"] = term.into());
                    c.deliver(Packet { to, message, ..packet.clone() });
                    assert_eq!(state(&c, to), before, "{} in term {term}", packet.message.kind());
                    if to == victim {
                        assert_eq!(c.machines[&to].alarms.len(), alarms + 1, "{}", packet.message.kind());
                    }
                }
            }
        }
    }
    let ticket = c.propose(leader);
    c.settle();
    assert!(c.is_committed(ticket));
    // The next election succeeds as usual.
    c.crash(leader);
    let next = c.elect();
    let ticket = c.propose(next);
    c.until("a commit", |c| c.is_committed(ticket));
}

/// A term that is ahead by exactly the maximum allowed jump (2^32) is accepted, so that a node that was offline for
/// years can rejoin. The next higher term is rejected.
#[test]
fn term_jump_is_accepted_at_limit_and_rejected_above() {
    for (beyond, is_accepted) in [(0, true), (1, false)] {
        let mut c = Cluster::of(3);
        let leader = c.elect();
        c.settle();
        let (attacker, victim) = (c.others(leader)[0], c.others(leader)[1]);
        let stale = forge_each_message_kind(&mut c, attacker, victim).swap_remove(10);
        let term = c.raft(victim).term().0 + (1 << 32) + beyond;
        let message = forged(&stale.message, |m| m["term"] = term.into());
        c.deliver(Packet { message, ..stale });
        assert_eq!(c.raft(victim).term().0 == term, is_accepted);
        // The group keeps committing whether or not the term was accepted.
        let leader = c.elect();
        let ticket = c.propose(leader);
        c.until("a commit", |c| c.is_committed(ticket));
    }
}

/// While the leader is alive, a learner or non-member cannot become leader, depose the leader or count toward a quorum.
/// This holds for messages of the current term, the next one and a much later one.
#[test]
fn non_voter_messages_change_nothing_while_leader_is_alive() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    c.add(7);
    c.add(9);
    c.change(leader, &[1, 2, 3], &[7]);
    c.until("the learner is there", |c| c.raft(node(7)).last() == c.raft(leader).last());
    c.settle();
    for attacker in [node(7), node(9)] {
        for victim in c.machines.keys().copied().filter(|id| *id != attacker && id.get() < 4).collect::<Vec<_>>() {
            let follower = if victim == leader { c.others(leader)[0] } else { victim };
            let kinds = forge_each_message_kind(&mut c, attacker, follower);
            for packet in kinds {
                for ahead in [0, 1, 1000] {
                    // Skip the learner's responses that carry a newer term. A learner is a member, so such a response
                    // may legitimately raise the recipient's term once (§4.2.3). A non-member's response may not.
                    let kind = packet.message.kind();
                    let may_raise_term = !matches!(kind, "pre-vote" | "vote" | "heartbeat" | "timeout-now" | "missing")
                        && attacker == node(7);
                    if ahead > 0 && may_raise_term {
                        continue;
                    }
                    let before = state(&c, victim);
                    let boot = c.machines[&victim].boot.0;
                    let message = forged(&packet.message, |m| {
                        m["term"] = (c.raft(victim).term().0 + ahead).into();
                        m["fence"]["to_boot"] = boot.into();
                    });
                    c.deliver(Packet { to: victim, message, ..packet.clone() });
                    assert_eq!(state(&c, victim), before, "{kind} of {attacker:?}, {ahead} terms ahead");
                }
            }
        }
    }
    assert_eq!(c.leader(), Some(leader));
    let ticket = c.propose(leader);
    c.settle();
    assert!(c.is_committed(ticket));
}

/// Right after the leader crashes, a node still rejects a new leader that is not a voter in the node's configuration.
/// That configuration may be out of date, however. The node therefore accepts such a leader once the known voters have
/// failed to elect a leader.
#[test]
fn non_voter_cannot_take_over_right_after_leader_crash() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let attacker = c.add(9);
    let voters = c.others(leader).into_iter().filter(|id| *id != attacker).collect::<Vec<_>>();
    let kinds = forge_each_message_kind(&mut c, attacker, voters[0]);
    let (vote, heartbeat) = (kinds[4].clone(), kinds[7].clone());
    c.crash(leader);
    let send_forged = |c: &mut Cluster, to: NodeId| {
        for packet in [&vote, &heartbeat] {
            let (term, boot) = (c.raft(to).term().0 + 1, c.machines[&to].boot.0);
            let message = forged(&packet.message, |m| {
                m["term"] = term.into();
                m["fence"]["to_boot"] = boot.into();
            });
            c.deliver(Packet { to, message, ..packet.clone() });
        }
    };
    for _ in 0..150 {
        for to in voters.clone() {
            send_forged(&mut c, to);
            assert_ne!(c.raft(to).leader(), Some(attacker));
        }
        c.run(5 * MS);
    }
    let next = c.elect();
    assert!(voters.contains(&next));
    // With too few voters left for an election, the unknown node is accepted as leader.
    let last = voters.into_iter().find(|id| *id != next).expect("two of them");
    c.crash(next);
    c.run(2_500 * MS);
    send_forged(&mut c, last);
    assert_eq!(c.raft(last).leader(), Some(attacker));
}

/// A learner may legitimately have a newer term, because it may have campaigned while it was still a voter. Reporting
/// that term deposes the leader. However, the learner cannot depose the same leader twice.
#[test]
fn learner_deposes_each_leader_at_most_once() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let attacker = c.add(7);
    c.change(leader, &[1, 2, 3], &[7]);
    c.until("the learner is there", |c| c.raft(node(7)).last() == c.raft(leader).last());
    c.settle();
    let mut elections = 0;
    for _ in 0..50 {
        let leader = c.elect();
        let follower = c.others(leader)[0];
        let stale = forge_each_message_kind(&mut c, attacker, follower).swap_remove(10);
        let (term, boot) = (c.raft(leader).term().0, c.machines[&leader].boot.0);
        let message = forged(&stale.message, |m| {
            m["term"] = (term + 1).into();
            m["fence"]["to_boot"] = boot.into();
        });
        c.deliver(Packet { to: leader, message, ..stale });
        elections += u32::from(c.raft(leader).term().0 > term);
        c.run(1_000 * MS);
    }
    // Each node lets the learner depose it only once, so each of the three voters can be deposed at most once.
    assert!((1..=3).contains(&elections), "{elections}");
}

/// A second leader in the same term is rejected with an alarm, both by the first leader and by its followers.
#[test]
fn second_leader_in_same_term_is_rejected() {
    let mut c = Cluster::of(5);
    let leader = c.elect();
    c.settle();
    let (victim, attacker) = (c.others(leader)[0], c.others(leader)[1]);
    let heartbeat = forge_each_message_kind(&mut c, attacker, victim).swap_remove(7);
    for to in [victim, leader] {
        let before = state(&c, to);
        let boot = c.machines[&to].boot.0;
        let message = forged(&heartbeat.message, |m| m["fence"]["to_boot"] = boot.into());
        c.deliver(Packet { to, message, ..heartbeat.clone() });
        assert_eq!(c.machines[&to].alarms.len(), 1);
        assert_eq!(state(&c, to), before);
    }
}

/// A node remembers who leads its term, also once it has lost contact with the other nodes. Otherwise any member could
/// take the leader's place during a short delay, and the node would then reject the true leader.
#[test]
fn second_leader_in_same_term_is_rejected_after_the_first_has_timed_out() {
    for is_former_leader in [false, true] {
        let mut c = Cluster::of(5);
        let leader = c.elect();
        c.settle();
        let (follower, attacker) = (c.others(leader)[0], c.others(leader)[1]);
        let victim = if is_former_leader { leader } else { follower };
        let heartbeat = forge_each_message_kind(&mut c, attacker, follower).swap_remove(7);
        c.isolate(victim);
        c.until("the victim knows no leader", |c| c.raft(victim).status().leader.is_none());
        c.heal();
        let before = state(&c, victim);
        let boot = c.machines[&victim].boot.0;
        let message = forged(&heartbeat.message, |m| m["fence"]["to_boot"] = boot.into());
        c.deliver(Packet { to: victim, message, ..heartbeat });
        assert_eq!(state(&c, victim), before);
        assert_eq!(c.machines[&victim].alarms.len(), 1);
        c.settle();
    }
}

/// A member cannot halt another by claiming a log that conflicts with committed entries. The claim is rejected in every
/// term, and the group keeps committing.
#[test]
fn single_malicious_voter_cannot_halt_other_nodes() {
    let mut c = Cluster::of(5);
    let leader = c.elect();
    for _ in 0..10 {
        c.propose(leader);
    }
    c.settle();
    let attacker = c.others(leader)[0];
    for round in 0..6 {
        // The term that the previous round has forged deposes the leader.
        let leader = c.settle().elect();
        let victim = c.others(leader).into_iter().find(|id| *id != attacker).expect("another follower");
        let term = c.raft(victim).term().0 + 1;
        let heartbeat = forge_each_message_kind(&mut c, attacker, victim).swap_remove(7);
        // A voter may legitimately claim the next term, but this heartbeat also conflicts with a committed entry.
        let other = serde_json::json!({"index": 3, "term": term});
        let message = forged(&heartbeat.message, |m| {
            m["term"] = term.into();
            m["body"]["a"]["prev"] = other.clone();
            m["body"]["a"]["last"] = other;
        });
        c.deliver(Packet { message, ..heartbeat.clone() });
        assert_eq!(c.machines[&victim].halted, None, "round {round}");
        assert!(c.machines[&victim].alarms.iter().any(|what| what.contains("contradict")), "round {round}");
        let leader = c.elect();
        let ticket = c.propose(leader);
        c.until("a commit", |c| c.is_committed(ticket));
    }
    c.settle();
    assert!(c.machines.values().all(|m| m.halted.is_none()));
}

/// Messages with absurd indexes, terms, commit indexes or term runs (ranges of entries that share a term) are rejected
/// with an alarm.
#[test]
fn out_of_range_indexes_and_terms_are_rejected() {
    type Corruption = fn(&mut serde_json::Value);
    let corrupt: [(usize, Corruption); 9] = [
        (0, |m| m["body"]["p"]["last"]["index"] = u64::MAX.into()),
        (3, |m| m["body"]["v"]["last"]["index"] = u64::MAX.into()),
        (3, |m| m["body"]["v"]["last"]["term"] = u64::MAX.into()),
        (7, |m| m["body"]["a"]["commit"] = u64::MAX.into()),
        (7, |m| m["body"]["a"]["last"]["index"] = u64::MAX.into()),
        (8, |m| m["body"]["A"]["verified"] = u64::MAX.into()),
        (8, |m| m["body"]["A"]["matched"] = 2.into()),
        (9, |m| m["body"]["C"]["runs"] = serde_json::json!([{"first": 1, "term": 2}, {"first": 1, "term": 1}])),
        (13, |m| m["body"]["R"]["index"] = u64::MAX.into()),
    ];
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let (victim, attacker) = (c.others(leader)[0], c.others(leader)[1]);
    let kinds = forge_each_message_kind(&mut c, attacker, victim);
    for (i, (kind, corrupt)) in corrupt.into_iter().enumerate() {
        let before = state(&c, victim);
        let message = forged(&kinds[kind].message, corrupt);
        c.deliver(Packet { message, ..kinds[kind].clone() });
        assert_eq!(state(&c, victim), before, "case {i}");
        assert_eq!(c.machines[&victim].alarms.len(), i + 1, "case {i}");
    }
}

/// The leader ignores three kinds of forged acknowledgement. The first covers entries that the leader never had. The
/// second answers a heartbeat round for confirming reads that the leader never started. The third comes from a
/// non-member.
#[test]
fn forged_acks_commit_nothing() {
    let mut c = Cluster::of(3);
    c.add(9);
    let leader = c.elect();
    c.settle();
    let attacker = node(9);
    let voter = c.others(leader)[0];
    let sample = forge_each_message_kind(&mut c, attacker, voter);
    c.isolate(leader);
    let ticket = c.propose(leader);
    let read = c.read(leader);
    let committed = c.raft(leader).committed();
    let boot = c.machines[&leader].boot.0;
    c.cut.clear();
    for id in c.others(leader).into_iter().filter(|id| *id != attacker) {
        c.cut(leader, id);
    }
    for (from, matched, round) in [(attacker, 3, 99), (attacker, 2, 1), (voter, 99, 1), (voter, 2, 99)] {
        let message = forged(&sample[8].message, |m| {
            m["body"]["A"] = serde_json::json!({"matched": matched, "verified": matched, "round": round});
            m["fence"]["from_boot"] = c.machines[&from].boot.0.into();
            m["fence"]["to_boot"] = boot.into();
            m["fence"]["admitted"] = 1.into();
        });
        let from_boot = c.machines[&from].boot;
        let cut = std::mem::take(&mut c.cut);
        c.deliver(Packet { from, from_boot, to: leader, message, ..sample[8].clone() });
        c.cut = cut;
    }
    assert_eq!(c.raft(leader).committed(), committed);
    assert_eq!((c.outcome(ticket), c.outcome(read)), (None, None));
}

/// A vote or pre-vote carries the index of the configuration entry that admitted the voter. A vote with the wrong index
/// is not counted. The voter could have cast such a vote before it lost its disk and was added to the cluster again
/// (scenario R11).
#[test]
fn vote_with_wrong_membership_index_is_not_counted() {
    for kind in ["pre-vote-reply", "vote-reply"] {
        for admitted in [0, 2, 99] {
            let mut c = Cluster::of(3);
            let (one, voters) = (node(1), [node(2), node(3)]);
            voters.iter().for_each(|voter| c.intercept(*voter, one, kind));
            c.time_out(one);
            c.run(10 * MS);
            assert_eq!(c.captured.len(), 2);
            let before = state(&c, one);
            let grants: Vec<_> = std::mem::take(&mut c.captured);
            for packet in &grants {
                let message = forged(&packet.message, |m| m["fence"]["admitted"] = admitted.into());
                c.deliver(Packet { message, ..packet.clone() });
                assert_eq!(state(&c, one), before, "{kind} of membership {admitted}");
            }
            c.capture.clear();
            grants.into_iter().for_each(|packet| c.deliver(packet));
            c.until("the true ones count", |c| c.leader() == Some(one));
        }
    }
}

/// A follower rejects a configuration that is not one legal step from the previous configuration, even if the leader
/// sent it. Accepting such a configuration could create disjoint majorities.
#[test]
fn configuration_that_skips_joint_consensus_is_rejected() {
    let alone = Configuration { voters: set(&[1]), ..Configuration::default() };
    let non_members = Configuration { voters: set(&[7, 8, 9]), ..Configuration::default() };
    let joint_of_others = Configuration { voters: set(&[7]), outgoing: set(&[8]), ..Configuration::default() };
    for invalid in [alone, non_members, joint_of_others] {
        let mut c = Cluster::of(3);
        let leader = c.elect();
        c.settle();
        let follower = c.others(leader)[0];
        c.intercept(leader, follower, "append");
        let ticket = c.propose(leader);
        let mut packet = c.captured.pop().expect("an append");
        c.capture.clear();
        let before = state(&c, follower);
        packet.entries[0].kind = EntryKind::Configuration(invalid);
        c.deliver(packet);
        assert_eq!(c.machines[&follower].alarms.len(), 1);
        assert_eq!(state(&c, follower), before);
        c.settle();
        assert!(c.is_committed(ticket));
    }
}
