//! One authenticated member sends false claims. The others do not act on a single member's claim.

use crate::machine::retention::TrimPoint;
use crate::node::{Input, LeaderRequest, LogMessage, LogRef, LogStart, PeerMessage, StateMessage, View};
use crate::sim::plan::{MS, SECOND};
use crate::sim::world::World;
use quorate_raft::{LogIndex, Position, Term, Wall};
use std::collections::BTreeSet;

/// Any agent that joins becomes a learner, so a learner's claims cannot be trusted. Here a learner poses as the leader
/// of the highest term and claims that the others have left. No member is removed, and no append is forwarded to the
/// learner. The claims have no effect for two reasons. A member that has a leader learns of departures from the log.
/// And a member of a Raft group trusts only the group's voters.
#[test]
fn learner_posing_as_leader_cannot_remove_members() {
    let mut w = World::formed(4);
    let leader = w.leader().expect("one leads");
    let configuration = w.checker.configuration().cloned().expect("there is one");
    let learner = *configuration.learners.iter().next().expect("of four, one learns");
    let others: Vec<usize> = (0..4).filter(|m| w.machines[*m].node != learner).collect();
    let log_id = w.machines[leader].process.as_ref().and_then(|p| p.log_id).expect("it leads a log");
    for round in 0..20 {
        for &machine in &others {
            for term in [1, 1_000, u64::MAX] {
                let view = View {
                    log_id,
                    term,
                    leader: Some(learner),
                    voters: vec![learner],
                    committed: u64::MAX,
                    next: u64::MAX,
                    departed: true,
                    ..View::default()
                };
                w.feed(machine, Input::Peer { node: learner, message: PeerMessage::View(view) });
            }
            let node = w.machines[machine].node;
            let request = PeerMessage::Log(
                LogRef::Main,
                LogMessage::Ask { id: round, timeout_ms: u32::MAX, ask: LeaderRequest::Remove { node } },
            );
            w.feed(machine, Input::Peer { node: learner, message: request });
        }
        w.run_to(w.at + 50 * MS);
        for &machine in &others {
            w.append_ok(machine);
        }
    }
    w.run_to(w.at + 5 * SECOND);
    assert_eq!(w.counters.get("departed"), 0);
    assert_eq!((w.voters(), w.leader()), (3, Some(leader)));
    w.wait_converged(15 * SECOND);
}

/// A member must reset its log if that log ends before the trim point, where the leader's log starts. Here the leader
/// announces a trim point that is not in the other voter's log. The member keeps its log while that voter contradicts
/// the leader, even if the leader's announcement omits the other voters.
#[test]
fn member_keeps_log_when_voter_contradicts_leader_trim_point() {
    let mut w = World::formed(3);
    w.fill(0, 30);
    let leader = w.leader().expect("one leads");
    let (member, other_voter) = ((leader + 1) % 3, (leader + 2) % 3);
    let log_id = w.machines[leader].process.as_ref().and_then(|p| p.log_id).expect("it leads a log");
    let mut trim_point = TrimPoint {
        before: Position { index: LogIndex(1_000_000), term: Term(1_000) },
        before_chain: 1,
        next_offset: 1_000_000,
        term: Term(1_000),
        chain: 2,
        time: Wall(0),
        running_us: 0,
        bytes: 0,
    };
    let all: BTreeSet<_> = w.machines.iter().map(|machine| machine.node).collect();
    for voters in [all, [w.machines[leader].node].into(), [].into()] {
        for _ in 0..10 {
            // The other voter denies having the previously announced trim point. That response arrives only after the
            // leader has announced a newer trim point.
            let previous = trim_point.index();
            trim_point.before.index = trim_point.before.index.next();
            w.send_state_message(
                leader,
                member,
                StateMessage::Behind(LogStart { log_id, place: trim_point, voters: voters.clone() }),
            );
            w.send_state_message(leader, member, StateMessage::Confirmed { index: trim_point.index(), holds: true });
            w.run_to(w.at + SECOND);
            w.send_state_message(other_voter, member, StateMessage::Confirmed { index: previous, holds: false });
        }
        assert_eq!(w.counters.get("logs reset"), 0);
    }
    w.wait_converged(15 * SECOND);
}
