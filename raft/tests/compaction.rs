//! Tests of compacted logs, and of peers that need compacted entries (§5).
//!
//! This Raft implementation has no InstallSnapshot RPC. No message carries a log start, a snapshot or a truncation
//! point, so the related bugs (scenarios S3-S7, M14) cannot occur. A node's log is compacted only by the application on
//! that node (the agent). If a node needs entries that the leader has compacted, the node obtains them outside Raft,
//! restarts and continues from there. `fuzz.rs` verifies that no peer message moves the log start.

use quorate_raft::*;

use crate::cluster::*;

fn voters(nodes: &[u64]) -> Configuration {
    Configuration { voters: set(nodes), ..Configuration::default() }
}

/// Returns the saved state of a log whose entries are all in term 3. The log is compacted up to index 10 and ends at
/// index `last`.
fn saved(configurations: Vec<(u64, Configuration)>, last: u64, committed: u64) -> Saved {
    Saved {
        hard_state: HardState { term: Term(3), vote: None },
        start: Position { index: LogIndex(10), term: Term(3) },
        runs: if last > 10 { vec![Run { first: LogIndex(11), term: Term(3) }] } else { vec![] },
        last: LogIndex(last),
        configurations: configurations.into_iter().map(|(index, c)| (LogIndex(index), c)).collect(),
        committed: LogIndex(committed),
        ..Saved::default()
    }
}

fn restore(n: u64, saved: Saved) -> Raft {
    Raft::restore(Options::default(), node(n), BootId(n), saved, n, Now::default())
}

/// Two connected Raft cores with zero network and disk latency.
struct Pair {
    leader: Raft,
    peer: Raft,
    now: Micros,
    appends: u64,
}

impl Pair {
    fn new(leader: Raft, peer: Raft) -> Self {
        let mut pair = Self { leader, peer, now: 0, appends: 0 };
        pair.connect();
        pair
    }

    fn clock(&self) -> Now {
        Now { mono: Mono(self.now), wall: Wall(0) }
    }

    fn connect(&mut self) {
        let (clock, leader_id, peer_id) = (self.clock(), self.leader.status().node, self.peer.status().node);
        self.leader.handle(clock, Input::PeerUp { peer: peer_id, boot: BootId(peer_id.get()) });
        self.peer.handle(clock, Input::PeerUp { peer: leader_id, boot: BootId(leader_id.get()) });
    }

    fn run(&mut self, ms: u64) {
        for _ in 0..ms {
            self.now += MS;
            self.tick();
        }
    }

    fn tick(&mut self) {
        let clock = self.clock();
        let other = (self.leader.status().node, self.peer.status().node);
        let mut messages = Vec::new();
        for (is_leader, raft) in [(true, &mut self.leader), (false, &mut self.peer)] {
            // Only the leader handles timeouts, so the peer never campaigns.
            if is_leader && raft.poll_timeout().is_some_and(|at| at <= clock.mono) {
                raft.handle(clock, Input::Timeout);
            }
            while let Some(output) = raft.poll_output() {
                match output {
                    Output::Persist(write) => raft.handle(clock, Input::Persisted { ticket: write.ticket }),
                    Output::Send { to, message } if to == if is_leader { other.1 } else { other.0 } => {
                        let range = message.entries().map_or(0..0, |(first, last)| first.0..last.0 + 1);
                        let shape = |index| {
                            let index = LogIndex(index);
                            let term = raft.term_at(index).expect("an entry of this log");
                            EntryShape { position: Position { index, term }, kind: EntryKind::Normal, bytes: 1 }
                        };
                        messages.push((is_leader, message.clone(), range.map(shape).collect::<Vec<_>>()));
                    }
                    Output::Alarm { what, .. } => panic!("{what}"),
                    _ => {}
                }
            }
        }
        for (from_leader, message, entries) in messages {
            self.appends += u64::from(message.kind() == "append");
            let (to, from) = if from_leader { (&mut self.peer, other.0) } else { (&mut self.leader, other.1) };
            to.handle(clock, Input::Message { from, message, entries });
        }
    }
}

fn leader_with(learner: u64, last: u64) -> Raft {
    let configuration = Configuration { learners: set(&[learner]), ..voters(&[1]) };
    restore(1, saved(vec![(9, configuration)], last, last))
}

/// Scenarios S1, S4, S5: a peer needed entries that the leader had compacted. The peer restarts with a snapshot and a
/// log tail from another source. Replication resumes immediately, whether the peer's log starts before or after the
/// leader's.
#[test]
fn replication_resumes_after_peer_restores_from_snapshot() {
    for (start, last) in [(10, 10), (10, 11), (12, 12), (4, 10)] {
        let mut pair = Pair::new(leader_with(2, 12), restore(2, Saved::default()));
        pair.run(500);
        let behind = pair.leader.status().peers[&node(2)].clone();
        assert_eq!((behind.replicating, behind.matched), (false, LogIndex::ZERO));
        // Restart the peer with a log start and entries that it did not receive through appends.
        let configuration = Configuration { learners: set(&[2]), ..voters(&[1]) };
        let index = start.min(9);
        let mut restored = saved(vec![(index, configuration)], last, start);
        restored.start.index = LogIndex(start);
        restored.runs = if last > start { vec![Run { first: LogIndex(start + 1), term: Term(3) }] } else { vec![] };
        pair.peer = Raft::restore(Options::default(), node(2), BootId(2), restored, 2, pair.clock());
        pair.leader.handle(pair.clock(), Input::PeerUp { peer: node(2), boot: BootId(99) });
        pair.leader.handle(pair.clock(), Input::PeerUp { peer: node(2), boot: BootId(2) });
        pair.peer.handle(pair.clock(), Input::PeerUp { peer: node(1), boot: BootId(1) });
        pair.run(200);
        let caught_up = pair.leader.status().peers[&node(2)].clone();
        assert_eq!(
            (caught_up.replicating, caught_up.matched),
            (true, pair.leader.last().index),
            "start {start}, last {last}"
        );
        assert_eq!(pair.peer.committed(), pair.leader.committed());
    }
}

/// Scenario S2: a leader with a fully compacted log sends heartbeats to an empty learner, without flooding it with
/// appends.
#[test]
fn fully_compacted_leader_does_not_flood_empty_learner() {
    let mut pair = Pair::new(leader_with(2, 10), restore(2, Saved::default()));
    pair.run(2_000);
    assert!(pair.leader.is_leader() && pair.leader.committed() == pair.leader.last().index);
    let peer = pair.leader.status().peers[&node(2)].clone();
    assert_eq!((peer.replicating, peer.matched), (false, LogIndex::ZERO));
    assert!(peer.last_heard.is_some(), "it is there, and not silent");
    assert!(pair.appends <= 3, "{} appends to a peer that cannot use them", pair.appends);
    assert_eq!(pair.peer.last(), Position::ZERO);
}

/// Scenario M14: when an uncommitted configuration entry is truncated, the node reverts to the previous configuration.
/// This works even if the entry of the previous configuration has been compacted. The voter that the truncated entry
/// added is no longer a member.
#[test]
fn truncation_reverts_to_configuration_in_compacted_prefix() {
    let joint = Configuration { voters: set(&[1, 2, 3, 4]), outgoing: set(&[1, 2, 3]), ..Configuration::default() };
    let lagging = saved(vec![(7, voters(&[1, 2, 3])), (12, joint.clone())], 12, 10);
    // Node 2 has a different entry at index 12, from term 4. It wins the election for term 5 with the vote of node 3.
    let mut winning = saved(vec![(7, voters(&[1, 2, 3]))], 12, 10);
    winning.hard_state.term = Term(4);
    winning.runs.push(Run { first: LogIndex(12), term: Term(4) });
    let mut pair = Pair::new(restore(2, winning), restore(3, lagging));
    assert_eq!((pair.peer.configuration(), pair.peer.configuration_index()), (&joint, LogIndex(12)));
    pair.run(1_000);
    assert!(pair.leader.is_leader());
    assert_eq!((pair.peer.last(), pair.peer.leader()), (pair.leader.last(), Some(node(2))));
    assert_eq!((pair.peer.configuration(), pair.peer.configuration_index()), (&voters(&[1, 2, 3]), LogIndex(7)));
}

/// Scenario M15: a configuration stays active across restarts even if its entry was compacted. The reported
/// configuration index is still the index of that entry, not the index of the log start (bugs B24, B25).
#[test]
fn configuration_at_compaction_point_survives_restart() {
    for index in [10, 9, 1] {
        let mut disk = saved(vec![(index, voters(&[1, 2, 3]))], 12, 10);
        for committed in 0..=12 {
            disk.committed = LogIndex(committed);
            let raft = restore(1, disk.clone());
            assert_eq!(raft.halted(), None);
            assert_eq!((raft.configuration(), raft.configuration_index()), (&voters(&[1, 2, 3]), LogIndex(index)));
            assert!(raft.poll_timeout().is_some(), "a voter may campaign");
        }
    }
}

/// Scenario S3: a follower's compacted entries are committed, so they are assumed to match the leader's. Among the
/// later entries, the follower retains those that match and replaces those that conflict.
#[test]
fn compacted_follower_keeps_matching_and_drops_conflicting_entries() {
    let disk = |terms: &[u64]| {
        let mut runs: Vec<Run> = Vec::new();
        for (index, term) in (11..).zip(terms) {
            if runs.last().is_none_or(|run| run.term != Term(*term)) {
                runs.push(Run { first: LogIndex(index), term: Term(*term) });
            }
        }
        let last = LogIndex(10 + terms.len() as u64);
        let configuration = Configuration { learners: set(&[2]), ..voters(&[1]) };
        let hard_state = HardState { term: Term(7), vote: None };
        Saved { hard_state, runs, last, ..saved(vec![(10, configuration)], 10, 10) }
    };
    for tail in [&[][..], &[3][..], &[3, 5][..], &[3, 4, 4, 4][..], &[4, 4, 4, 4, 4][..], &[3, 6, 6][..]] {
        let mut leading = disk(&[3, 5, 5]);
        leading.committed = leading.last;
        let mut pair = Pair::new(restore(1, leading), restore(2, disk(tail)));
        pair.run(500);
        assert_eq!(pair.peer.last(), pair.leader.last(), "after {tail:?}");
        for index in 10..=pair.leader.last().index.0 {
            assert_eq!(pair.peer.term_at(LogIndex(index)), pair.leader.term_at(LogIndex(index)), "after {tail:?}");
        }
        assert_eq!(pair.peer.term_at(LogIndex(9)), None);
    }
}

/// Replication continues while both the leader and the peer compact their logs.
#[test]
fn compaction_does_not_interrupt_replication() {
    let configuration = Configuration { learners: set(&[2]), ..voters(&[1]) };
    let mut pair = Pair::new(leader_with(2, 14), restore(2, saved(vec![(9, configuration)], 12, 10)));
    pair.run(200);
    let (clock, last) = (pair.clock(), pair.leader.last().index);
    assert_eq!(pair.peer.last().index, last);
    // Request compaction five times. The requested points are: beyond the end of the log, at the log start, before the
    // log start, inside the log, and before the new log start. `first` is the expected log start after each request.
    for (after, first) in [(last.0 + 1, 10), (10, 10), (9, 10), (13, 13), (12, 13)] {
        pair.leader.handle(clock, Input::Compact { after: LogIndex(after) });
        let knows = [first - 1, first].map(|index| pair.leader.term_at(LogIndex(index)).is_some());
        assert_eq!(knows, [false, true], "after {after}");
    }
    pair.peer.handle(clock, Input::Compact { after: LogIndex(14) });
    pair.leader.handle(clock, Input::Propose { ticket: Ticket(1), bytes: 1, term: None });
    pair.run(200);
    assert_eq!((pair.peer.last(), pair.leader.behind().count()), (pair.leader.last(), 0));
    assert_eq!(pair.leader.status().peers[&node(2)].matched, pair.leader.last().index);
}

/// `Raft::behind` lists a peer that needs entries which the leader has compacted. The peer stays listed until the
/// peer's log is reset to begin at or after the leader's log start.
#[test]
fn peer_needing_compacted_entries_is_listed_until_log_reset() {
    let mut pair = Pair::new(leader_with(2, 14), restore(2, Saved::default()));
    let behind = |pair: &Pair| pair.leader.behind().collect::<Vec<_>>();
    for after in [12, 13] {
        pair.run(300);
        assert_eq!((behind(&pair), pair.peer.last()), (vec![node(2)], Position::ZERO));
        pair.leader.handle(pair.clock(), Input::Compact { after: LogIndex(after) });
    }
    let mut after_reset = saved(vec![], 13, 13);
    (after_reset.start.index, after_reset.runs) = (LogIndex(13), vec![]);
    pair.peer = Raft::restore(Options::default(), node(2), BootId(4), after_reset, 2, pair.clock());
    pair.leader.handle(pair.clock(), Input::PeerUp { peer: node(2), boot: BootId(4) });
    pair.peer.handle(pair.clock(), Input::PeerUp { peer: node(1), boot: BootId(1) });
    pair.run(500);
    assert_eq!((pair.peer.last(), behind(&pair)), (pair.leader.last(), vec![]));
}
