//! Tests for `quorate forget`, which removes a failed agent permanently and on all members, but only if the agent is
//! really dead.

use crate::id_for_tests::node_id;
use crate::node::Reply;
use crate::sim::client::{OperationKind, OperationOutcome};
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;
use quorate_protocol::api::{Code, Effect, ResponseKind};
use quorate_raft::NodeId;

impl World {
    #[track_caller]
    fn try_forget(&mut self, target: usize, agent: usize) -> Result<Vec<NodeId>, (Code, Effect, String)> {
        let operation = self.send_request(None, target, OperationKind::Forget { agent }, 5 * SECOND).expect("it is up");
        self.wait_for("it is forgotten or not", 6 * SECOND, |w| w.is_finished(operation));
        match self.outcome(operation) {
            OperationOutcome::Answered(Ok(Reply::Answer(ResponseKind::Forgotten { nodes, .. }))) => {
                Ok(nodes.iter().copied().map(node_id).collect())
            }
            OperationOutcome::Answered(Err(failure)) => Err((failure.code, failure.effect, failure.what.clone())),
            other => panic!("{other:?}"),
        }
    }

    fn forget_until_done(&mut self, target: usize, agent: usize) -> Vec<NodeId> {
        for _ in 0..40 {
            match self.try_forget(target, agent) {
                Ok(nodes) => return nodes,
                Err((Code::Refused, Effect::NotApplied, _)) => self.run_to(self.at + 500 * MS),
                Err(other) => panic!("{other:?}"),
            }
        }
        panic!("never forgotten");
    }
}

/// A request to forget a voter is rejected while the voter may be alive. Once the voter has failed, the request removes
/// the voter from the configuration immediately, and a retry gets the same response. If the agent returns with its old
/// disk, peers reject it and give the reason. After its disk is wiped, the agent joins as a new node. It can use its
/// old name immediately, without the usual waiting period.
#[test]
fn forget_command_removes_dead_voter_permanently_and_frees_its_name() {
    let mut w = World::formed(3);
    let leader = w.leader().expect("one leads");
    let (dead, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let old = w.machines[dead].node;
    let (code, effect, what) = w.try_forget(other, dead).expect_err("it is alive");
    assert_eq!((code, effect), (Code::Refused, Effect::NotApplied));
    assert!(what.contains("is alive"), "{what}");
    assert_eq!(w.try_forget(other, 25).expect_err("the member is unknown").0, Code::NotFound);

    let died = w.at;
    w.act(&Action::Kill { agent: dead, down_us: 40 * SECOND });
    w.run_to(w.at + 300 * MS);
    assert_eq!(w.try_forget(leader, dead).expect_err("the failure is not detected yet").0, Code::Refused);
    assert_eq!(w.voters(), 3);
    let nodes = w.forget_until_done(other, dead);
    assert_eq!(nodes, [old]);
    assert!(w.at - died >= 5 * SECOND, "too early, after {} us", w.at - died);
    assert_eq!(w.voters(), 2);
    assert!(w.checker.configuration().is_some_and(|c| !c.is_member(old)));
    assert_eq!(w.try_forget(leader, dead), Ok(vec![old]), "again is no error");
    w.append_ok(leader);

    // The agent returns with its old disk. It is rejected, also after a leader change, and does not become a voter.
    w.run_to(died + 45 * SECOND);
    assert!(w.machines[dead].is_up());
    assert_eq!(w.voters(), 2);
    let is_reported = w.trace.tail().any(|line| line.contains("dropped by an operator"));
    assert!(is_reported, "the reason is reported");
    w.act(&Action::Kill { agent: leader, down_us: 300 * MS });
    w.wait_for("one leads", 5 * SECOND, |w| w.leader().is_some());
    w.run_to(w.at + 5 * SECOND);
    assert_eq!(w.voters(), 2);

    // After a wipe, the agent immediately joins as a new node under its old name.
    let wiped = w.at;
    w.end_process(dead);
    w.empty_disk(dead);
    w.start_at(dead, w.at);
    let new = w.machines[dead].node;
    w.wait_for("it votes", 15 * SECOND, |w| w.checker.configuration().is_some_and(|c| c.voters.contains(&new)));
    assert!(w.at - wiped < 15 * SECOND);
    w.wait_converged(20 * SECOND);
    w.append_ok(dead);
}

/// The leader forgets an agent only after observing for itself that the agent does not respond. A newly elected leader
/// has not observed that yet, no matter how long gossip has reported the agent as failed.
#[test]
fn new_leader_rejects_forget_command_until_it_has_itself_seen_agent_unresponsive() {
    let mut w = World::formed(5);
    let leader = w.leader().expect("one leads");
    let (dead, next) = ((leader + 1) % 5, (leader + 2) % 5);
    w.act(&Action::Kill { agent: dead, down_us: 300 * SECOND });
    w.run_to(w.at + 20 * SECOND);
    let transfer =
        w.send_request(None, leader, OperationKind::Transfer { to: Some(next) }, 5 * SECOND).expect("it is up");
    w.wait_for("another one leads", 5 * SECOND, |w| w.is_finished(transfer) && w.leader() == Some(next));
    w.run_to(w.at + 500 * MS);
    let (code, _, what) = w.try_forget(leader, dead).expect_err("it cannot know");
    assert_eq!(code, Code::Refused);
    assert!(what.contains("s without an answer"), "{what}");
    w.forget_until_done(leader, dead);
    assert_eq!(w.voters(), 4);
    w.append_ok(leader);
}
