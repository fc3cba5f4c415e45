//! Tests of the diagnosis in clusters where most pairs of agents are not connected.

use super::*;

/// Returns an agent outside the Raft group, which is connected only to the leader.
fn outsider() -> AgentDiagnostics {
    let listed = |node| MemberDiagnostics { connected: node == 2, proven: node == 2, ..member(node) };
    let mut own = AgentDiagnostics { members: (2..100).map(listed).collect(), ..healthy() };
    (own.raft.member, own.raft.voters) = (false, vec![2, 3, 4]);
    own
}

#[test]
fn undialled_voter_is_down_only_once_it_has_failed() {
    let mut own = outsider();
    let diagnosis = diagnose(&case(own.clone(), vec![]));
    assert!(diagnosis.is_healthy() && diagnosis.headline[1].ends_with("reaches 3"), "{diagnosis:?}");
    own.members[1].state = "failed".into();
    assert_eq!(causes(&case(own, vec![])), [Cause::VoterDown]);
}

#[test]
fn election_is_no_lost_quorum_for_an_agent_outside_the_group() {
    let mut own = outsider();
    leaderless(&mut own);
    assert_eq!(causes(&case(own, vec![])), [Cause::NoLeader]);
}

#[test]
fn undialled_member_is_not_blamed_for_a_client_on_its_machine() {
    let knock =
        FailedInbound { from: "10.0.0.9".into(), trouble: trouble("not_trusted", "expired"), count: 1, ago_ms: 0 };
    let diagnosis = diagnose(&case(AgentDiagnostics { knocks: vec![knock], ..outsider() }, vec![]));
    assert!(diagnosis.findings.iter().all(|finding| finding.severity == Severity::Warning), "{diagnosis:?}");
}
