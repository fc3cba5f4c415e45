//! Requests about the access table and the authority, during faults.

use super::plan;
use crate::node::Reply;
use crate::sim::client::{OperationKind, OperationOutcome, access_request};
use crate::sim::plan::{Action, MS, Plan, SECOND};
use crate::sim::world::World;
use quorate_protocol::access::{
    AccessRequest, AccessResponse, AuthorityInfo, CredentialId, DnsNameChange, Grant, Resource, Right,
};
use quorate_protocol::api::{Code, Effect};
use quorate_protocol::codec;

impl World {
    fn formed_with_authority(mut plan: Plan) -> Self {
        (plan.knobs.access_us, plan.knobs.cert_ttl_secs) = (100 * MS, 3_600);
        let mut w = Self::formed_with(plan);
        w.clients_run = false;
        w.run_to(w.at + 10 * SECOND);
        w
    }

    fn authority_info(&mut self) -> AuthorityInfo {
        let query = self.begin_access(self.leader().unwrap(), &AccessRequest::Authority, 5 * SECOND);
        assert_eq!(self.access_result(query), Ok(()));
        let OperationOutcome::Answered(Ok(Reply::Machine(body))) = self.outcome(query) else { panic!("no response") };
        let Ok(AccessResponse::Authority(Some(info))) = codec::decode(body, "response") else { panic!("no authority") };
        info
    }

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

#[test]
fn holder_counts_as_departed_once_the_autopilot_has_replaced_it() {
    let mut plan = plan(4);
    plan.knobs.replace_after_us = 20 * SECOND;
    let mut w = World::formed_with_authority(plan);
    let agent = w.followers_and_learners().0[0];
    w.act(&Action::Kill { agent, down_us: 999 * SECOND });
    w.run_to(w.at + 10 * SECOND);
    assert!(w.authority_info().departed_holders.is_empty(), "a voter that is down is still a member");
    w.run_to(w.at + 40 * SECOND);
    assert_eq!(w.authority_info().departed_holders, [w.machines[agent].name.clone()]);
}

/// After a rotation all agents renew. If each renewal reached each agent, the load would make requests time out.
#[test]
fn pending_requests_do_not_suspend_the_batching_of_renewals() {
    let mut plan = plan(8);
    (plan.knobs.mesh_max, plan.knobs.replicas_max) = (4, 3);
    let mut w = World::formed_with_authority(plan);
    let (leader, followers) = (w.leader().unwrap(), w.followers_and_learners().0);
    let outside = (0..8).find(|agent| *agent != leader && !followers.contains(agent)).unwrap();
    let versions = |w: &World| [leader, outside].map(|agent| w.machines[agent].access_table().unwrap().version());
    let change = w.begin_access(leader, &AccessRequest::SetShare(50), 5 * SECOND);
    assert_eq!(w.access_result(change), Ok(()));
    let [before, _] = versions(&w);
    w.machines[followers[0]].identity.pending = Some(CredentialId([7; 32]));
    w.wait_for("the key is renewed", 2 * SECOND, |w| versions(w)[0] > before);
    w.authority_info();
    w.run_to(w.at + 500 * MS);
    assert_eq!(versions(&w)[1], before);
    w.wait_for("the batch arrives", 6 * SECOND, |w| versions(w)[1] > before);
}

fn add_name(name: &str) -> AccessRequest {
    AccessRequest::DnsNames(DnsNameChange { add: vec![name.into()], remove: Vec::new() })
}

#[test]
fn concurrent_dns_names_reach_agents_without_a_log() {
    let mut plan = plan(5);
    plan.knobs.replicas_max = 3;
    let mut w = World::formed_with_authority(plan);
    let changes = [(0, "a"), (4, "B."), (2, "agent.x.quorate.internal")];
    let changes = changes.map(|(agent, name)| w.begin_access(agent, &add_name(name), 5 * SECOND));
    assert_eq!(changes.map(|it| w.access_result(it)), [Ok(()), Ok(()), Err((Code::Invalid, Effect::NotApplied))]);
    for machine in &w.machines {
        assert_eq!(Vec::from_iter(&machine.access_table().unwrap().head().dns_names), ["a", "b"]);
    }
}

#[test]
fn dns_names_are_refused_with_an_outside_authority() {
    let mut w = World::formed(3);
    let change = w.begin_access(0, &add_name("a"), 5 * SECOND);
    assert_eq!(w.access_result(change), Err((Code::Refused, Effect::NotApplied)));
}
