//! Requests that were forwarded to a leader that then becomes unreachable.

use crate::sim::client::OperationKind;
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::program::{Name, Step};
use crate::sim::world::World;
use quorate_protocol::api::{Code, Effect, Policy};

/// Isolates the leader, and sends each of `requests` to the agent that it names. This function returns half a second
/// after another leader is elected. The connections to the old leader have not timed out by then.
fn send_during_failover(w: &mut World, requests: &[(usize, OperationKind)]) -> Vec<Option<usize>> {
    let old = w.leader().unwrap();
    w.act(&Action::Isolate { agent: old });
    let operations = requests.iter().map(|&(agent, kind)| w.send_request(None, agent, kind, 10 * SECOND)).collect();
    w.wait_for("another agent leads", 2 * SECOND, |w| w.leader().is_some_and(|leader| leader != old));
    w.run_to(w.at + 500 * MS);
    operations
}

#[test]
fn forwarded_requests_fail_fast_when_leader_is_replaced() {
    let mut w = World::formed(3);
    let leader = w.leader().unwrap();
    let consumer = w.acquire(leader, Name::Consumer(1));
    let kinds = [
        (OperationKind::Program(Step::Commit { consumer }), Effect::Unknown),
        (OperationKind::Program(Step::Open { name: Name::Producer(0), claim: 1, takes_over: true }), Effect::Unknown),
        (OperationKind::SetRetention { policy: Policy::new(None, None, Some(1_000)) }, Effect::Unknown),
        (OperationKind::RetentionStatus, Effect::NotApplied),
        (OperationKind::Autopilot, Effect::NotApplied),
    ];
    // Send every request to both followers, because either of them may become the leader.
    let requests: Vec<_> = [1, 2].iter().flat_map(|n| kinds.map(|(kind, _)| ((leader + n) % 3, kind))).collect();
    let operations = send_during_failover(&mut w, &requests);
    for ((operation, (agent, kind)), (_, effect)) in operations.into_iter().zip(requests).zip(kinds.into_iter().cycle())
    {
        assert!(w.is_finished(operation.unwrap()), "{kind:?} still waits for the old leader");
        let failure = w.wait_for_response(operation).unwrap_err();
        // Clients retry on this error code.
        assert_eq!((failure.code, failure.effect), (Code::NoQuorum, effect), "{kind:?}");
        w.request(agent, kind).unwrap();
    }
}

#[test]
fn reads_and_operator_commands_are_resent_to_new_leader() {
    let mut w = World::formed(8);
    let leader = w.leader().unwrap();
    let outsider = (0..8).find(|agent| w.status(*agent).unwrap().raft == "none").unwrap();
    let member = (0..8).find(|agent| ![leader, outsider].contains(agent)).unwrap();
    let unpin = OperationKind::Unpin { agent: member };
    let requests = [(outsider, OperationKind::Read), (member, OperationKind::Read), (outsider, unpin), (member, unpin)];
    let operations = send_during_failover(&mut w, &requests);
    w.run_to(w.at + 500 * MS);
    for (operation, request) in operations.into_iter().zip(requests) {
        assert!(w.is_finished(operation.unwrap()), "{request:?} still waits for the old leader");
        w.wait_for_response(operation).unwrap();
    }
}
