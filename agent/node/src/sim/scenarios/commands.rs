//! Commands to replicated state machines: their results, batching, queue limits and leader changes.

use crate::machine::example::{LIMIT, Overflow};
use crate::node::Reply;
use crate::sim::client::OperationKind;
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::program::{Name, Step};
use crate::sim::world::World;
use quorate_protocol::api::{Code, Effect};
use quorate_protocol::codec;
use serde::de::DeserializeOwned;

fn decode<T: DeserializeOwned>(reply: Reply) -> T {
    let Reply::Machine(body) = reply else { panic!("{reply:?} is not from a state machine") };
    codec::decode(&body, "response").unwrap()
}

fn count(w: &mut World, agent: usize) -> u64 {
    decode(w.request(agent, OperationKind::Count).unwrap())
}

/// Returns a cluster of three agents and its leader. The cluster has reached the feature level (cluster-wide format
/// version) that the example state machine, a counter, requires.
fn cluster() -> (World, usize) {
    let mut w = World::formed(3);
    w.wait_for("the counter is available", 30 * SECOND, |w| w.request(0, OperationKind::Count).is_ok());
    let leader = w.leader().unwrap();
    (w, leader)
}

fn open_producer(n: u64) -> OperationKind {
    OperationKind::Program(Step::Open { name: Name::Producer(n), claim: 1, takes_over: true })
}

#[test]
fn concurrent_commands_each_get_their_own_result() {
    let (mut w, _) = cluster();
    let requests: Vec<_> =
        (0..12).map(|n| w.send_request(None, n % 3, OperationKind::Add { amount: 10 }, 5 * SECOND)).collect();
    let results: Vec<Result<u64, Overflow>> =
        requests.into_iter().map(|r| decode(w.wait_for_response(r).unwrap())).collect();
    let mut values: Vec<u64> = results.iter().flatten().copied().collect();
    values.sort_unstable();
    assert_eq!(values, (1..=10).map(|n| 10 * n).collect::<Vec<_>>());
    assert_eq!(results.iter().filter(|result| **result == Err(Overflow { value: LIMIT })).count(), 2);
    (0..3).for_each(|agent| assert_eq!(count(&mut w, agent), LIMIT));
}

#[test]
fn deposed_leader_neither_answers_queries_nor_rejects_commands() {
    let (mut w, old) = cluster();
    let at = w.at;
    // With a slow clock, the old leader does not notice that it has lost its quorum.
    w.machines[old].process.as_mut().unwrap().clock.set_rate(at, 100);
    w.act(&Action::Isolate { agent: old });
    let leads = |w: &World, agent: usize| w.machines[agent].process.as_ref().is_some_and(|p| p.node.is_leader());
    w.wait_for("another agent leads", 2 * SECOND, |w| (0..3).any(|agent| agent != old && leads(w, agent)));
    assert!(leads(&w, old));
    let requests = [OperationKind::Count, OperationKind::Add { amount: LIMIT + 1 }]
        .map(|kind| w.send_request(None, old, kind, 300 * MS));
    for request in requests {
        assert_eq!(w.wait_for_response(request).unwrap_err().code, Code::NoQuorum);
    }
}

#[test]
fn commands_of_producers_and_consumers_in_the_log_of_a_deposed_leader_have_an_unknown_outcome() {
    for name in [Name::Producer(0), Name::Consumer(1)] {
        let (mut w, old) = cluster();
        w.act(&Action::Isolate { agent: old });
        let open = OperationKind::Program(Step::Open { name, claim: 1, takes_over: true });
        let failure = w.request(old, open).unwrap_err();
        assert_eq!((failure.code, failure.effect), (Code::NoQuorum, Effect::Unknown), "{failure}");
    }
}

#[test]
fn command_in_the_log_of_a_deposed_leader_has_an_unknown_outcome() {
    let (mut w, old) = cluster();
    w.act(&Action::Isolate { agent: old });
    assert_eq!(w.request(old, OperationKind::Add { amount: 1 }).unwrap_err().effect, Effect::Unknown);
    w.wait_for("another agent leads", 5 * SECOND, |w| w.leader().is_some_and(|leader| leader != old));
    w.act(&Action::Heal);
    w.wait_converged(20 * SECOND);
    assert_eq!(decode::<Result<u64, Overflow>>(w.request(old, OperationKind::Add { amount: 5 }).unwrap()), Ok(5));
}

#[test]
fn many_producer_registrations_do_not_block_a_trim() {
    let (mut w, leader) = cluster();
    w.append_ok(leader);
    let mut requests: Vec<_> = (0..200).map(|n| w.send_request(None, leader, open_producer(n), 5 * SECOND)).collect();
    requests.push(w.send_request(None, leader, OperationKind::Trim { before: 1 }, 5 * SECOND));
    for request in requests {
        w.wait_for_response(request).unwrap();
    }
}

#[test]
fn one_batch_of_registrations_cannot_exceed_the_producer_limit() {
    let (mut w, leader) = cluster();
    // This request limits the log to two producers.
    w.request(leader, OperationKind::Program(Step::LimitProducers)).unwrap();
    let requests: Vec<_> = (0..4).map(|n| w.send_request(None, leader, open_producer(n), 5 * SECOND)).collect();
    let codes: Vec<_> =
        requests.into_iter().map(|r| w.wait_for_response(r).err().map(|failure| failure.code)).collect();
    assert_eq!(codes, [None, None, Some(Code::Busy), Some(Code::Busy)]);
}

#[test]
fn new_producers_share_entries_when_they_replace_expired_ones() {
    let (mut w, leader) = cluster();
    let open = |w: &mut World, names: std::ops::Range<u64>| {
        let requests: Vec<_> = names.map(|n| w.send_request(None, leader, open_producer(n), 5 * SECOND)).collect();
        requests.into_iter().for_each(|request| drop(w.wait_for_response(request).unwrap()));
    };
    open(&mut w, 0..400);
    // This request makes the table full, and its producers expire after a second.
    w.request(leader, OperationKind::Program(Step::LimitProducers)).unwrap();
    w.run_to(w.at + 3 * SECOND);
    let before = w.checker.committed_len();
    open(&mut w, 400..450);
    assert!(w.checker.committed_len() - before <= 10);
}

#[test]
fn continuous_producer_registrations_do_not_starve_consumers() {
    let (mut w, leader) = cluster();
    let consumer = w.acquire(leader, Name::Consumer(1));
    let commit = w.send_request(None, leader, OperationKind::Program(Step::Commit { consumer }), SECOND);
    for n in 0.. {
        if w.is_finished(commit.unwrap()) {
            break;
        }
        w.request(leader, open_producer(n)).unwrap();
    }
    w.wait_for_response(commit).unwrap();
}

#[test]
fn trim_does_not_overtake_an_earlier_hold() {
    let (mut w, leader) = cluster();
    w.append_ok(leader);
    // A trim needs a checkpoint marker (an entry at which the log can be trimmed). The leader proposes a marker no
    // sooner than one second after the previous marker, so wait.
    w.run_to(w.at + 2 * SECOND);
    let hold = w.send_request(None, leader, OperationKind::Hold, 5 * SECOND);
    let trim = w.send_request(None, leader, OperationKind::Trim { before: 1 }, 5 * SECOND);
    w.wait_for_response(hold).unwrap();
    assert_eq!(w.wait_for_response(trim).unwrap_err().code, Code::Conflict);
}
