//! Requests about the access table that time out, or reach a leader that is cut off.

use crate::sim::client::{OperationKind, OperationOutcome, access_request};
use crate::sim::plan::{MS, SECOND};
use crate::sim::world::World;
use quorate_protocol::access::{AccessRequest, Grant, Resource, Right};
use quorate_protocol::api::{Code, Effect};

impl World {
    fn begin_access(&mut self, agent: usize, request: &AccessRequest, timeout_us: u64) -> usize {
        let body = access_request(request, timeout_us);
        self.send_body(None, agent, OperationKind::Access, timeout_us, body).expect("the agent is up")
    }

    #[track_caller]
    fn access_result(&mut self, operation: usize) -> Result<(), (Code, Effect)> {
        self.wait_for("the request ends", 6 * SECOND, |w| w.is_finished(operation));
        let OperationOutcome::Answered(result) = self.outcome(operation) else { panic!("the agent died") };
        result.as_ref().map(drop).map_err(|failure| (failure.code, failure.effect))
    }
}

#[test]
fn change_that_times_out_as_not_applied_is_not_proposed_for_the_next_request() {
    let mut w = World::formed(3);
    let leader = w.leader().unwrap();
    let grant = |team| AccessRequest::Grant(Grant::new(team, Right::Read, Resource::Stream, "shared/"));
    // The leader sees both requests in one tick.
    w.plan.knobs.turn_us = 5 * MS;
    let (late, timely) = (w.begin_access(leader, &grant("red"), 0), w.begin_access(leader, &grant("blue"), 5 * SECOND));
    assert_eq!(w.access_result(late), Err((Code::Late, Effect::NotApplied)));
    assert_eq!(w.access_result(timely), Ok(()));
    assert_eq!(w.checker.access_table().rows_after(None).count(), 1);
}

/// Responses to earlier heartbeats do not show that no other leader was elected before the request arrived.
#[test]
fn query_is_not_confirmed_by_responses_that_were_in_flight() {
    let mut w = World::formed(3);
    let leader = w.leader().unwrap();
    let query = w.begin_access(leader, &AccessRequest::Share, 5 * SECOND);
    assert_eq!(w.access_result(query), Ok(()));
    // The followers respond to the heartbeats of this read after 20 ms, and receive nothing that is sent later.
    (w.network.delay_us_min, w.network.delay_us_max) = (20 * MS, 20 * MS);
    w.send_request(None, leader, OperationKind::Read, 5 * SECOND);
    w.run_to(w.at + 30 * MS);
    w.network.cut.extend((0..3).filter(|agent| *agent != leader).map(|agent| (leader, agent)));
    let query = w.begin_access(leader, &AccessRequest::Share, 5 * SECOND);
    assert_eq!(w.access_result(query), Err((Code::NoQuorum, Effect::NotApplied)));
}
