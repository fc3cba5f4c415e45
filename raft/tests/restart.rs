//! Tests of restarts, process pauses and failing disks.

use std::assert_matches;
use std::time::Duration;

use quorate_raft::*;

use crate::cluster::*;

/// Scenarios D1, D4: all nodes lose power under load, at varying moments, and pending writes are lost. Acknowledged
/// entries, terms and votes survive, and the cluster recovers.
#[test]
fn cluster_wide_power_loss_loses_no_acked_entry() {
    for moment in 0..60 {
        let mut c = Cluster::of(3).seed(moment);
        let leader = c.elect();
        let mut tickets = Vec::new();
        for _ in 0..moment {
            tickets.push(c.propose(leader));
            c.step(u64::MAX / 2);
        }
        let acked: Vec<_> = tickets.into_iter().filter(|ticket| c.is_committed(*ticket)).collect();
        let all: Vec<_> = c.machines.keys().copied().collect();
        let before: Vec<_> = all.iter().map(|id| c.machines[id].disk.hard_state).collect();
        for &id in &all {
            c.crash(id);
        }
        for (&id, before) in all.iter().zip(before) {
            c.restart(id);
            // The restarted core starts from exactly the state on disk.
            assert_eq!(c.raft(id).term(), before.term);
            assert_eq!(c.raft(id).last().index.0 as usize, c.machines[&id].disk.log.len());
        }
        c.settle();
        for &id in &all {
            assert!(c.committed(id).starts_with(&acked), "cut at moment {moment}");
        }
    }
}

/// Scenario D5: the saved commit index is only a hint, and any value up to the last log index leads to the same
/// committed entries. A value beyond the end of the log halts the Raft core.
#[test]
fn any_saved_commit_index_within_log_is_accepted() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    for _ in 0..6 {
        c.propose(leader);
    }
    c.settle();
    let (victim, last) = (c.others(leader)[0], c.raft(leader).last().index);
    let expected = c.committed(leader);
    for hint in 0..=last.0 {
        c.crash(victim);
        c.restart(victim);
        let (saved, boot) = (c.machines[&victim].disk.saved(LogIndex(hint)), c.machines[&victim].boot);
        let raft = Raft::restore(c.options.clone(), victim, boot, saved, hint, c.clock());
        assert_eq!((raft.halted(), raft.committed()), (None, LogIndex(hint)));
        c.machine(victim).raft = Some(raft);
        c.settle();
        assert_eq!(c.committed(victim), expected);
    }
    let saved = c.machines[&victim].disk.saved(last.next());
    let raft = Raft::restore(c.options.clone(), victim, BootId(99), saved, 1, c.clock());
    assert_matches!(raft.halted(), Some(Halt::BadSaved(why)) if why.contains("commit"));
}

/// Scenario D6: the leader is paused for an hour right after accepting a proposal and a read. When the node resumes, it
/// briefly considers itself the leader, but safety holds regardless of the time on its clock. The pause causes only one
/// election.
#[test]
fn leader_paused_for_an_hour_serves_no_stale_read_and_rejoins() {
    const HOUR: Micros = 3_600_000 * MS;
    for is_clock_frozen in [true, false] {
        let mut c = Cluster::of(3).seed(6);
        let old = c.elect();
        c.settle();
        let (term, others) = (c.term(old), c.others(old));
        for &other in &others {
            // Messages that peers send during the pause wait in the leader's socket buffers.
            c.intercept(other, old, "vote");
            c.intercept(other, old, "pre-vote");
            c.intercept(other, old, "heartbeat");
        }
        let proposal = c.propose(old);
        let read = c.read(old);
        let (stopped_at, paused) = (c.now, c.machine(old).raft.take());
        c.until("another leads", |c| c.stable_leader().is_some());
        let new = c.elect();
        let acked = c.propose(new);
        c.until("acknowledged", |c| c.is_committed(acked));
        c.run(10_000 * MS);
        assert_eq!((c.leader(), c.term(new)), (Some(new), term + 1));
        let machine = c.machine(old);
        machine.raft = paused;
        machine.flushing = None;
        assert!(c.raft(old).is_leader());
        let late = c.ticket();
        c.checker.read_issued(late, old);
        let mono = Mono(if is_clock_frozen { stopped_at } else { stopped_at + HOUR });
        let raft = c.machine(old).raft.as_mut().expect("awake");
        raft.handle(Now { mono, wall: Wall(-1) }, Input::Read { ticket: late });
        raft.handle(Now { mono, wall: Wall(1) }, Input::Timeout);
        c.drain(old, &[]);
        c.release_intercepted();
        if !is_clock_frozen {
            // The resumed node's clock is ahead, so advance the cluster's time as if all nodes had been paused.
            c.now = c.now.max(stopped_at + HOUR);
        }
        c.settle();
        assert!(c.term(new) <= term + if is_clock_frozen { 1 } else { 2 }, "term {} after {term}", c.term(new));
        for ticket in [read, late] {
            assert_matches!(c.outcome(ticket), Some(Outcome::Rejected(_)), "{:?}", c.outcome(ticket));
        }
        assert!(c.outcome(proposal).is_some() && c.committed(old).contains(&acked));
    }
}

/// Scenario R16: a leader cannot read an entry that a follower needs. The leader sends nothing in that entry's place,
/// and keeps committing with the other follower. It then transfers leadership to a node with an intact log.
#[test]
fn leader_with_unreadable_entry_keeps_committing_and_transfers_leadership() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    let (lagging, successor) = (c.others(leader)[0], c.others(leader)[1]);
    c.isolate(lagging);
    for _ in 0..5 {
        c.propose(leader);
    }
    c.until("committed by two", |c| c.raft(leader).committed() == c.raft(leader).last().index);
    let broken = c.raft(leader).last().index.prev();
    c.unreadable.insert((leader, broken));
    c.heal();
    let ticket = c.propose(leader);
    c.run(2_000 * MS);
    assert!(c.is_committed(ticket) && c.leader() == Some(leader), "the others go on");
    assert!(c.raft(lagging).last().index < broken && c.machines[&lagging].alarms.is_empty());
    c.input(leader, Input::Damaged(vec![(broken, broken)]));
    c.transfer(leader, None);
    c.until("one that can read it leads", |c| c.stable_leader() == Some(successor));
    c.settle();
    assert_eq!(c.committed(lagging), c.committed(successor));
    assert_eq!(c.leader(), Some(successor));
}

/// Scenario R16: a leader whose writes never complete does not count itself toward the quorum. It still commits through
/// its followers and can transfer leadership.
#[test]
fn leader_with_stalled_disk_does_not_count_itself_in_quorum() {
    let mut c = Cluster::of(3);
    let leader = c.elect();
    c.settle();
    c.set_disk_stalled(leader, true);
    let with_both = c.propose(leader);
    c.until("committed by the others", |c| c.is_committed(with_both));
    let others = c.others(leader);
    c.isolate(others[0]);
    let with_one = c.propose(leader);
    c.run(200 * MS);
    assert_eq!(c.outcome(with_one), None, "one disk of three is no majority");
    c.heal();
    c.until("committed", |c| c.is_committed(with_one));
    let transfer = c.transfer(leader, None);
    c.until("handed over", |c| c.leader().is_some_and(|new| new != leader));
    c.set_disk_stalled(leader, false);
    c.settle();
    assert_eq!(c.outcome(transfer), Some(Outcome::Committed { position: Position::ZERO }));
}

/// A Raft core that is restored from inconsistent disk state halts and reports the reason.
#[test]
fn inconsistent_saved_state_halts_core() {
    let good = Cluster::of(3).machines[&node(1)].disk.saved(LogIndex::ZERO);
    let corrupt: [fn(&mut Saved); 10] = [
        |saved| saved.hard_state = HardState { term: Term::ZERO, vote: Some(node(2)) },
        |saved| saved.hard_state.term = Term::ZERO,
        |saved| saved.committed = LogIndex(2),
        |saved| saved.last = LogIndex(0),
        |saved| saved.runs.clear(),
        |saved| saved.runs[0].first = LogIndex(2),
        |saved| saved.runs.push(Run { first: LogIndex(1), term: Term(1) }),
        |saved| saved.start = Position { index: LogIndex(5), term: Term(1) },
        |saved| saved.configurations[0].0 = LogIndex(7),
        |saved| saved.configurations[0].1.voters.clear(),
    ];
    for (i, corrupt) in corrupt.iter().enumerate() {
        let mut saved = good.clone();
        corrupt(&mut saved);
        let mut raft = Raft::restore(Options::default(), node(1), BootId(1), saved, 1, Now::default());
        assert_matches!(raft.halted(), Some(Halt::BadSaved(_)), "case {i}");
        assert_matches!(raft.poll_output(), Some(Output::Halted(_)));
        raft.handle(Now::default(), Input::Propose { ticket: Ticket(1), bytes: 1, term: None });
        let outcome = Outcome::Rejected(Reject::Halted);
        assert_eq!(raft.poll_output(), Some(Output::Done { ticket: Ticket(1), outcome }));
    }
    let slow_heartbeat = Options { heartbeat: Options::default().election_timeout_min, ..Options::default() };
    let raft = Raft::restore(slow_heartbeat, node(1), BootId(1), good.clone(), 1, Now::default());
    assert!(raft.halted().is_some());
    let raft = Raft::restore(Options::default(), node(1), BootId(1), good, 1, Now::default());
    assert_eq!(raft.halted(), None);
}

/// An expected error message, and a function that causes the corresponding inconsistency.
type Corruption<T> = (&'static str, fn(&mut T));

/// Returns the valid saved state of a compacted log with terms 3 and 5. As many values as possible are at the boundary
/// of what is valid.
fn saved_at_limits() -> Saved {
    let of = |voters: &[u64]| Configuration { voters: set(voters), ..Configuration::default() };
    Saved {
        hard_state: HardState { term: Term(5), vote: Some(node(2)) },
        start: Position { index: LogIndex(10), term: Term(3) },
        runs: vec![Run { first: LogIndex(11), term: Term(3) }, Run { first: LogIndex(14), term: Term(5) }],
        last: LogIndex(14),
        configurations: vec![(LogIndex(1), of(&[1])), (LogIndex(14), of(&[1, 2]))],
        committed: LogIndex(14),
        suspect: Some(Position { index: LogIndex(20), term: Term(5) }),
    }
}

/// A saved value just outside its valid range halts the Raft core with a specific message. Values exactly at the
/// boundary are accepted.
#[test]
fn each_saved_state_inconsistency_has_specific_error() {
    let restore = |saved: Saved| Raft::restore(Options::default(), node(1), BootId(1), saved, 1, Now::default());
    assert_eq!(restore(saved_at_limits()).halted(), None);
    let empty = |hard_state| Saved { hard_state, ..Saved::default() };
    assert_eq!(restore(empty(HardState::default())).halted(), None);
    assert_eq!(restore(empty(HardState { term: Term(1), vote: Some(node(2)) })).halted(), None);
    let vote_in_term_zero = restore(empty(HardState { term: Term::ZERO, vote: Some(node(2)) }));
    assert_eq!(vote_in_term_zero.halted(), Some(&Halt::BadSaved("a vote is stored for term zero")));
    let corrupt: [Corruption<Saved>; 20] = [
        ("the log ends before it starts", |s| s.last = LogIndex(9)),
        ("the start of the log has no term", |s| s.start.term = Term::ZERO),
        ("the start of the log has no term", |s| s.start.index = LogIndex::ZERO),
        ("the log has runs without entries, or entries without runs", |s| s.runs.clear()),
        ("the log has runs without entries, or entries without runs", |s| s.last = LogIndex(10)),
        ("the log has a gap", |s| s.runs[0].first = LogIndex(12)),
        ("the log has a gap", |s| s.runs[0].first = LogIndex(10)),
        ("the log has a gap", |s| s.runs[0].term = Term(2)),
        ("a term run lies outside the log", |s| s.runs[1].first = LogIndex(15)),
        ("a term run lies outside the log", |s| s.runs[1].term = Term::ZERO),
        ("the terms of the log do not ascend", |s| s.runs[1].term = Term(3)),
        ("the terms of the log do not ascend", |s| s.runs[1].first = LogIndex(11)),
        ("an entry has a later term than the hard state", |s| s.hard_state.term = Term(4)),
        ("the position of the lost entries has a later term than the hard state", |s| {
            s.suspect = Some(Position { index: LogIndex(20), term: Term(6) });
        }),
        ("the position of the lost entries has a later term than the hard state", |s| s.suspect = Some(Position::ZERO)),
        ("the commit index lies beyond the log", |s| s.committed = LogIndex(15)),
        ("a configuration is illegal or lies outside the log", |s| s.configurations[1].0 = LogIndex(15)),
        ("a configuration is illegal or lies outside the log", |s| s.configurations[0].0 = LogIndex::ZERO),
        ("a configuration is illegal or lies outside the log", |s| s.configurations[0].1.voters.clear()),
        ("the configurations do not ascend", |s| s.configurations[0].0 = LogIndex(14)),
    ];
    for (i, (what, corrupt)) in corrupt.into_iter().enumerate() {
        let mut saved = saved_at_limits();
        corrupt(&mut saved);
        let raft = restore(saved);
        assert_eq!(raft.halted(), Some(&Halt::BadSaved(what)), "case {i}");
        assert_eq!((raft.poll_timeout(), raft.last(), raft.term()), (None, Position::ZERO, Term::ZERO));
    }
    let options: [Corruption<Options>; 3] = [
        ("the minimum election timeout is greater than the maximum", |o| {
            o.election_timeout_max = o.election_timeout_min - Duration::from_micros(1);
        }),
        ("the heartbeat must be shorter than the election timeout, and not zero", |o| o.heartbeat = Duration::ZERO),
        ("the heartbeat must be shorter than the election timeout, and not zero", |o| {
            o.heartbeat = o.election_timeout_min
        }),
    ];
    for (what, corrupt) in options {
        let mut options = Options::default();
        corrupt(&mut options);
        let raft = Raft::restore(options, node(1), BootId(1), saved_at_limits(), 1, Now::default());
        assert_eq!(raft.halted(), Some(&Halt::BadSaved(what)));
    }
    let equal = Options { election_timeout_max: Options::default().election_timeout_min, ..Options::default() };
    assert_eq!(Raft::restore(equal, node(1), BootId(1), saved_at_limits(), 1, Now::default()).halted(), None);
    let without_boot_id =
        Raft::restore(Options::default(), node(1), BootId::ZERO, saved_at_limits(), 1, Now::default());
    assert_matches!(without_boot_id.halted(), Some(Halt::BadSaved(why)) if why.contains("boot id"));
}
