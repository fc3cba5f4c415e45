//! Tests that agents which are slow or were paused are not diagnosed as down, absent or foreign.

use super::*;

/// Adds the response of the agent at the address of `node` to the diagnostics request.
fn with_response(mut case: Case, node: u64, response: Result<AgentDiagnostics, ConnectFailure>) -> Case {
    let MemberDiagnostics { name, addr, .. } = member(node);
    let (facts, trouble) = (response.clone().ok(), response.err());
    case.picture.as_mut().unwrap().others.push(PeerDiagnostics { node: Some(node), name, addr, facts, trouble });
    case
}

fn peer(node: u64) -> AgentDiagnostics {
    AgentDiagnostics { name: format!("n{node}"), node, members: vec![], ..healthy() }
}

fn only_finding(case: &Case) -> (Cause, String) {
    let findings = diagnose(case).findings;
    let [finding] = &findings[..] else { panic!("{findings:?}") };
    (finding.cause, finding.next.join("\n"))
}

fn without_quorum() -> AgentDiagnostics {
    let mut own = healthy();
    leaderless(&mut own);
    own.members.iter_mut().for_each(mark_failed);
    own
}

#[test]
fn voter_that_runs_is_neither_to_be_started_nor_to_be_replaced_by_a_recovery() {
    let mut refused = without_quorum();
    refused.members[0].trouble = Some(trouble("closed", "busy"));
    let mut connected = without_quorum();
    (connected.members[0].connected, connected.members[0].trouble) = (true, None);
    let mut answering = peer(2);
    (answering.raft.leader, answering.raft.leaderless_ms) = (None, Some(1_000));
    let cases = [
        case(refused, vec![]),
        with_response(case(connected, vec![]), 2, Ok(answering)),
        with_response(case(without_quorum(), vec![]), 2, Err(trouble("closed", "deadline"))),
    ];
    for case in cases {
        let (cause, steps) = only_finding(&case);
        assert_eq!(cause, Cause::QuorumDown);
        assert!(steps.contains("load") && !steps.contains("start ") && !steps.contains("recover"), "{steps}");
    }
}

#[test]
fn only_the_voters_that_are_down_are_to_be_started() {
    let mut own = without_quorum();
    (own.raft.voters, own.members) = ((1..=5).collect(), (2..=5).map(member).collect());
    own.members.iter_mut().for_each(mark_failed);
    own.members[0].trouble = Some(trouble("closed", "busy"));
    let (_, steps) = only_finding(&case(own, vec![]));
    assert!(steps.starts_with("start any 1 of n3, n4 and n5 with"), "{steps}");
}

#[test]
fn connected_voter_that_is_too_busy_for_the_doctor_counts_for_the_quorum() {
    let mut own = healthy();
    leaderless(&mut own);
    mark_failed(&mut own.members[1]);
    let (cause, steps) = only_finding(&with_response(case(own, vec![]), 2, Err(trouble("closed", "busy"))));
    assert!(cause == Cause::NoLeader && steps.contains("load"), "{cause:?}: {steps}");
}

#[test]
fn pause_explains_why_a_connected_quorum_has_no_leader() {
    let paused = |own: &mut AgentDiagnostics| {
        leaderless(own);
        own.clock.stalled = Some((40_000, 100));
    };
    assert_eq!(causes_after(paused), [Cause::ProcessStalled]);
}

#[test]
fn join_address_that_answers_late_or_is_busy_is_not_reported_as_silent() {
    let after = |word, detail| {
        let mut own = joiner();
        let (seed, trouble) = (own.formation.seeds[0].clone(), trouble(word, detail));
        own.dials = vec![FailedJoin { seed, trouble, ..FailedJoin::default() }];
        case(own, vec![])
    };
    for case in [after("closed", "busy"), with_response(after("no_answer", ""), 2, Ok(peer(2)))] {
        let (cause, steps) = only_finding(&case);
        assert!(cause == Cause::NotAdmitted && !steps.contains("--bootstrap"), "{cause:?}: {steps}");
    }
    assert_eq!(only_finding(&after("no_answer", "")).0, Cause::NoJoinAddress);
}

/// An agent outside the Raft group has no log, and may have lost all its connections during a pause.
#[test]
fn agent_that_has_known_a_cluster_is_not_advised_to_bootstrap() {
    let mut own = joiner();
    own.raft.voters = vec![2, 3, 4];
    let steps: Vec<String> = diagnose(&case(own, vec![])).findings.into_iter().flat_map(|it| it.next).collect();
    assert!(!steps.is_empty() && !steps.concat().contains("--bootstrap"), "{steps:?}");
}

/// An agent that has joined after a rotation refuses the certificate of a slow member, until that has renewed it.
#[test]
fn member_that_answers_is_not_reported_as_foreign() {
    let mut own = healthy();
    mark_failed(&mut own.members[1]);
    own.members[1].trouble = Some(trouble("not_trusted", "other_authority"));
    let is_foreign = |case: &Case| diagnose_under(case, AuthorityKind::Own).has(Cause::OtherAuthority);
    let silent = case(own, vec![]);
    assert!(is_foreign(&silent));
    assert!(!is_foreign(&with_response(silent, 3, Ok(peer(3)))));
}
