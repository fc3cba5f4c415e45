//! Producers and conditional appends with timeouts, leader changes, evicted producers and forged requests.

use crate::node::Reply;
use crate::sim::client::{OperationKind, OperationOutcome};
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::program::{Forgery, Name, Owned, Step};
use crate::sim::programs::ownership_from;
use crate::sim::world::World;
use quorate_protocol::api::{Code, Failure};
use std::assert_matches;

impl World {
    /// Waits for the response to a request.
    #[track_caller]
    pub(super) fn wait_for_response(&mut self, operation: Option<usize>) -> Result<Reply, Failure> {
        let operation = operation.expect("the agent is up");
        self.wait_for("it is answered", 30 * SECOND, |w| w.is_finished(operation));
        let OperationOutcome::Answered(result) = self.outcome(operation) else { panic!("the agent died") };
        result.clone()
    }

    /// Sends a request to `agent` and waits for the response.
    #[track_caller]
    pub(super) fn request(&mut self, agent: usize, kind: OperationKind) -> Result<Reply, Failure> {
        let operation = self.send_request(None, agent, kind, 5 * SECOND);
        self.wait_for_response(operation)
    }

    /// Opens a producer or consumer, taking it over from its current owner.
    #[track_caller]
    pub(super) fn acquire(&mut self, agent: usize, name: Name) -> Owned {
        let open = Step::Open { name, claim: self.at, takes_over: true };
        ownership_from(name, &self.request(agent, OperationKind::Program(open)).unwrap())
    }

    /// Slows all disks and starts two appends, so that the leader collects further appends into one batch for the next
    /// 100 ms. Returns the leader.
    fn start_batching(&mut self) -> usize {
        let leader = self.leader().unwrap();
        for agent in 0..3 {
            self.act(&Action::SlowDisk { agent, sync_us: 100 * MS, for_us: SECOND });
        }
        for _ in 0..2 {
            self.begin_append(leader, 5 * SECOND);
            self.run_to(self.at + MS);
        }
        leader
    }
}

fn produce(value: u64, producer: Owned) -> OperationKind {
    OperationKind::Program(Step::Produce { value, producer, consumer: None })
}

/// Two appends of one producer are batched for the same entry, and the first one times out.
#[test]
fn producer_append_is_rejected_if_its_predecessor_timed_out() {
    let mut w = World::formed(3);
    let producer = w.acquire(0, Name::Producer(0));
    let leader = w.start_batching();
    let first = w.send_request(None, leader, produce(1_007, producer), 5 * MS);
    let second = w.send_request(None, leader, produce(1_008, producer.next()), 5 * SECOND);
    assert_eq!(w.wait_for_response(first).unwrap_err().code, Code::NoQuorum);
    assert_eq!(w.wait_for_response(second).unwrap_err().code, Code::Refused);
    w.request(leader, produce(1_007, producer)).unwrap();
    w.request(leader, produce(1_008, producer.next())).unwrap();
    assert_eq!([1_007, 1_008].map(|value| w.checker.offset_of(value)), [Some(2), Some(3)]);
}

/// An idle producer is not evicted merely because time passes. Eviction happens at a specific log entry, so every
/// member evicts the producer at the same point. After the eviction, a retry of the producer's append is rejected and
/// appends nothing.
#[test]
fn retry_from_evicted_producer_is_rejected_instead_of_duplicated() {
    let mut w = World::formed(3);
    w.request(0, OperationKind::Program(Step::LimitProducers)).unwrap();
    let silent = w.acquire(0, Name::Producer(0));
    w.request(0, produce(1_000, silent)).unwrap();
    w.run_to(w.at + 60 * SECOND);
    let other = w.acquire(0, Name::Producer(1));
    let under_each_leader = |w: &mut World, expected: Result<(), Code>| {
        for agent in 0..3 {
            w.request(agent, OperationKind::Transfer { to: Some(agent) }).unwrap();
            assert_eq!(w.request(agent, produce(1_000, silent)).map(drop).map_err(|failure| failure.code), expected);
        }
    };
    under_each_leader(&mut w, Ok(()));
    w.acquire(0, Name::Producer(2));
    under_each_leader(&mut w, Err(Code::NotFound));
    w.request(0, produce(1_001, other)).unwrap();
    assert_eq!(w.checker.offset_of(1_001), Some(1));
}

/// All of the producer's records are trimmed, and all members restart from checkpoints.
#[test]
fn producer_deduplication_survives_trim_and_restart() {
    let mut w = World::formed(3);
    let producer = w.acquire(0, Name::Producer(0));
    w.request(0, produce(1_000, producer)).unwrap();
    w.fill(0, 60);
    w.trim_and_wait(0);
    w.act(&Action::CrashAll { down_us: 200 * MS });
    w.wait_converged(20 * SECOND);
    assert_matches!(w.request(1, produce(1_000, producer)), Ok(Reply::Appended(again)) if again.deduped && again.first == 0);
    assert_matches!(w.request(2, produce(1_001, producer.next())), Ok(Reply::Appended(next)) if next.first == 61);
}

/// A conditional append's precondition depends on the append queued before it. The precondition holds if that earlier
/// append is proposed to Raft, and fails if that append times out first.
#[test]
fn append_precondition_is_evaluated_when_entry_is_proposed() {
    for (timeout_us, offset) in [(20 * SECOND, Some(1)), (5 * MS, None)] {
        let mut w = World::formed(3);
        let leader = w.leader().unwrap();
        let agent = (leader + 1) % 3;
        // Both appends wait for the next leader.
        w.act(&Action::Kill { agent: leader, down_us: 60 * SECOND });
        w.act(&Action::Isolate { agent });
        w.run_to(w.at + 5 * SECOND);
        w.begin_append(agent, timeout_us);
        let conditional =
            w.send_request(None, agent, OperationKind::ConditionalAppend { first: 1_000, next: 1 }, 20 * SECOND);
        w.run_to(w.at + 10 * MS);
        w.act(&Action::Heal);
        let code = w.wait_for_response(conditional).err().map(|failure| failure.code);
        assert_eq!((w.checker.offset_of(1_000), code), (offset, offset.is_none().then_some(Code::Conflict)));
    }
}

/// A client cannot append as another client's producer, with an invented fencing token, or with a deduplication header
/// that it wrote itself.
#[test]
fn forged_producer_appends_are_rejected_before_reaching_log() {
    let mut w = World::formed(3);
    let producer = w.acquire(0, Name::Producer(0));
    for (forgery, code) in [
        (Forgery::OtherClient, Code::NotFound),
        (Forgery::Token, Code::NotFound),
        (Forgery::DedupHeader, Code::Invalid),
    ] {
        for agent in 0..3 {
            let forged = OperationKind::Program(Step::Forge { value: 1_000, producer, forgery });
            assert_eq!(w.request(agent, forged).unwrap_err().code, code, "{forgery:?}");
        }
    }
    w.request(0, produce(1_001, producer)).unwrap();
    assert_eq!(w.checker.offset_of(1_001), Some(0));
}

/// The retry arrives when the new leader has the first attempt in its log but has not applied it.
#[test]
fn new_leader_deduplicates_retry_of_unapplied_append() {
    let mut w = World::formed(3);
    let (producer, old) = (w.acquire(0, Name::Producer(0)), w.leader().unwrap());
    w.act(&Action::Deaf { agent: old });
    w.send_request(None, old, produce(1_000, producer), SECOND);
    w.run_to(w.at + 50 * MS);
    w.act(&Action::Kill { agent: old, down_us: 60 * SECOND });
    let until = w.at + 20 * SECOND;
    let new = loop {
        w.run_to(w.at + 100);
        assert!(w.at < until, "no leader was elected in time");
        if let Some(new) = w.machines.iter().position(|m| m.process.as_ref().is_some_and(|p| p.node.is_leader())) {
            break new;
        }
    };
    assert_eq!(w.checker.offset_of(1_000), None, "it is not applied yet");
    assert_matches!(w.request(new, produce(1_000, producer)), Ok(Reply::Appended(again)) if again.deduped);
}
