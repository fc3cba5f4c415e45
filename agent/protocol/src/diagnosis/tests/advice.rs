//! Tests that advice which deletes data names its machine and spares the records, and that counts fit the state.

use super::*;
use std::collections::BTreeSet;

/// The phrases that mark a step which deletes data, or removes a disk from its cluster.
const DELETING: [&str; 18] = [
    "wipe",
    "`mv ",
    "empty data directory",
    "new data directory",
    "directory away",
    " away on ",
    "folder out of",
    "delete that",
    "delete left",
    "delete the",
    "discard",
    "quorate recover --data",
    "quorate recover --shard",
    "quorate rebuild",
    "quorate forget",
    "quorate remove",
    "quorate log trim",
    "quorate machine drop",
];

fn deletes(step: &str) -> bool {
    let step = step.to_lowercase();
    DELETING.iter().any(|phrase| step.contains(phrase)) || step.contains("delete keys")
}

/// Returns whether `step` names one of the agents `n0` to `n9`, or says where else it deletes.
fn names_machine(step: &str) -> bool {
    let is_agent = |word: &str| matches!(word.as_bytes(), [b'n', b'0'..=b'9']);
    let has_agent = step.split(|c: char| !c.is_ascii_alphanumeric()).any(is_agent);
    has_agent || step.contains("this machine") || step.contains("on all agents")
}

fn deleting_steps(diagnosis: &Diagnosis) -> Vec<&str> {
    diagnosis.findings.iter().flat_map(|finding| &finding.next).map(String::as_str).filter(|s| deletes(s)).collect()
}

fn steps(case: &Case, cause: Cause) -> String {
    let found = diagnose_under(case, AuthorityKind::Own).findings;
    found.iter().find(|finding| finding.cause == cause).unwrap_or_else(|| panic!("{found:?}")).next.join("\n")
}

fn changed(change: impl FnOnce(&mut AgentDiagnostics)) -> Case {
    let mut diagnostics = healthy();
    change(&mut diagnostics);
    case(diagnostics, vec![])
}

/// Returns a case for each known way to reach a finding, with a leader.
fn cases() -> Vec<Case> {
    let mut all = vec![
        changed(|f| f.raft.halted = Some("why".into())),
        changed(|f| f.raft.contradicted_by = Some("n3".into())),
        changed(|f| f.raft.departed = true),
        changed(|f| f.disk.health.damaged = vec![DamagedEntries { lost: true, ..DamagedEntries::default() }]),
        changed(|f| f.members[1].log_id = Some("bb".into())),
        changed(|f| mark_failed(&mut f.members[1])),
        changed(|f| f.members.iter_mut().for_each(mark_failed)),
        changed(|f| {
            (f.members[1].connected, f.members[1].state, f.members[1].since_ms) = (false, "left".into(), 60_000)
        }),
        changed(|f| (f.level, f.members[1].connected) = (LevelDiagnostics { log: 2, supports: 3 }, false)),
        changed(|f| {
            let stale =
                |node| RejectedAgent { node, name: format!("n{node}"), detail: "stale".into(), ..Default::default() };
            f.members.iter_mut().for_each(mark_failed);
            let refusal = ConnectFailure { text: "a copy; wipe it".into(), ..trouble("closed", "stale") };
            (f.strangers, f.members[0].trouble, f.raft.voters) = (vec![stale(2)], Some(refusal), vec![1, 2]);
        }),
        changed(|f| {
            f.log_id = Some(hex::encode([7; 16]));
            f.members.truncate(1);
            f.raft.voters.truncate(2);
            f.members[0].log_id = Some(hex::encode(crate::api::log_id::restored([9; 16], &[7; 16])));
        }),
    ];
    for cause in Cause::all() {
        all.push(changed(|f| f.problems = vec![Problem { code: Some(cause.code()), text: "why; wipe it".into() }]));
    }
    let certificates = ["other_authority", "other_cluster", "broken", "expired", "revoked"];
    let identities = ["stale", "copy", "forgotten", "superseded", "name_held", "name_kept"];
    for detail in certificates.into_iter().chain(identities) {
        for word in ["not_trusted", "they_refused", "closed"] {
            let trouble = trouble(word, detail);
            let dial = FailedJoin { seed: "10.0.0.9:7373".into(), trouble: trouble.clone(), ..FailedJoin::default() };
            let knock = FailedInbound { from: "10.0.0.3".into(), trouble: trouble.clone(), count: 1, ago_ms: 0 };
            all.push(case(AgentDiagnostics { dials: vec![dial.clone()], ..joiner() }, vec![]));
            all.push(changed(|f| (f.dials, f.knocks) = (vec![dial], vec![knock])));
            all.push(changed(|f| (f.members[1].connected, f.members[1].trouble) = (false, Some(trouble))));
        }
        let (name, why) = ("n9".into(), "why; wipe it".into());
        let stranger = RejectedAgent { node: 9, name, detail: detail.into(), why, ..RejectedAgent::default() };
        all.push(changed(|f| f.strangers = vec![stranger]));
    }
    for word in ["permission", "loose", "foreign", "restoring", "damaged", "absent", "newer", "failed"] {
        let troubles = vec![LocalTrouble { word: word.into(), text: "why".into() }];
        let certificate_trouble = Some(trouble("failed", "broken"));
        let local =
            LocalFacts { data: "/data".into(), node: Some(3), troubles, certificate_trouble, ..Default::default() };
        let probes = vec![PeerDiagnostics { facts: Some(healthy()), ..PeerDiagnostics::default() }];
        all.push(Case { local: Some(local), probes, now_us: NOW_S * 1_000_000, ..Case::default() });
    }
    all
}

fn without_leader(mut case: Case) -> Case {
    case.picture.iter_mut().for_each(|picture| leaderless(&mut picture.own));
    case.probes.iter_mut().filter_map(|probe| probe.facts.as_mut()).for_each(leaderless);
    case
}

fn shard_findings() -> Vec<Finding> {
    use crate::topics::ReplicaProblemKind::{Disk, Lost, Offered, SetAside, UnknownFolder};
    use crate::topics::{ReplicaProblem, TopicState};
    let mut all = super::shards::topic(&[TopicState::Degraded, TopicState::Unavailable, TopicState::Restoring]);
    all.topics[0].shards[1].impaired.push("n2".into());
    let problem = |(n, kind)| ReplicaProblem { agent: format!("n{n}"), shard: 1, kind, what: "why".into() };
    all.problems = (1..).zip([Disk, Lost, Offered, SetAside, UnknownFolder]).map(problem).collect();
    all.findings()
}

#[test]
fn every_step_that_deletes_data_names_its_machine() {
    let mut findings = Vec::new();
    for case in cases().into_iter().flat_map(|case| [case.clone(), without_leader(case)]) {
        findings.extend(diagnose_under(&case, AuthorityKind::Own).findings);
        findings.extend(diagnose_under(&case, AuthorityKind::Outside).findings);
    }
    findings.extend(shard_findings());
    let (mut unnamed, mut covered) = (BTreeSet::new(), BTreeSet::new());
    for finding in &findings {
        for step in finding.next.iter().filter(|step| deletes(step)) {
            covered.insert(finding.cause);
            unnamed.extend((!names_machine(step)).then_some(step));
        }
        unnamed.extend(finding.evidence.iter().filter(|line| line.contains("wipe it")));
    }
    assert!(unnamed.is_empty(), "{unnamed:#?}");
    // A page that deletes data suggests a finding that does. The findings of these only refer to their pages.
    let by_page =
        [Cause::CertificateRevoked, Cause::HistoriesDiffer, Cause::NodeLeft, Cause::ShardDegraded, Cause::MoveStuck];
    let missed: Vec<Cause> = Cause::all()
        .filter(|cause| cause.row().page.steps.iter().any(|step| deletes(step)))
        .filter(|cause| !covered.contains(cause) && !by_page.contains(cause))
        .collect();
    assert!(missed.is_empty(), "no case reaches the steps of {missed:?}");
}

#[test]
fn every_step_of_a_page_that_deletes_data_says_on_which_machine() {
    let is_placed = |step: &str| step.contains("the machine ") || step.contains("on all agents");
    let steps = Cause::all().flat_map(|cause| cause.row().page.steps);
    let unplaced: Vec<_> = steps.filter(|step| deletes(step) && !is_placed(step)).collect();
    assert!(unplaced.is_empty(), "{unplaced:#?}");
}

/// The exceptions are a node that was removed for good, an agent without a log, and steps that follow a recovery or a restore.
#[test]
fn no_data_directory_is_discarded_without_a_leader() {
    for case in cases().into_iter().map(without_leader) {
        let has_log = case.picture.as_ref().is_none_or(|picture| picture.own.log_id.is_some());
        let exempt = [Cause::NodeRemoved, Cause::BackupsRestored, Cause::TwoHistories];
        for finding in diagnose_under(&case, AuthorityKind::Own).findings {
            let moves = finding.next.iter().any(|step| step.contains("`mv ") || step.contains("wipe"));
            assert!(!moves || !has_log || exempt.contains(&finding.cause), "{finding:?}");
        }
    }
}

#[test]
fn directory_that_the_quorum_needs_is_kept() {
    let halted = |f: &mut AgentDiagnostics| f.raft.halted = Some("why".into());
    assert!(steps(&changed(halted), Cause::RaftHalted).contains("on the machine of n1: stop the agent, `mv /data"));
    let needed = changed(|f| {
        halted(f);
        mark_failed(&mut f.members[1]);
    });
    assert!(steps(&needed, Cause::RaftHalted).contains("keep the data directory of n1"));
}

/// `n3` has lost its disk, and has created another cluster at its old address, which is also a join address of `n1`.
#[test]
fn only_the_machine_that_created_a_second_cluster_is_reset() {
    let foreign = trouble("not_trusted", "other_authority");
    let original = changed(|f| {
        mark_failed(&mut f.members[1]);
        f.members[1].trouble = Some(foreign.clone());
        f.dials = vec![FailedJoin { seed: f.members[1].addr.clone(), trouble: foreign.clone(), ..Default::default() }];
    });
    let diagnosis = diagnose_under(&original, AuthorityKind::Own);
    let [step] = deleting_steps(&diagnosis)[..] else { panic!("{diagnosis:?}") };
    assert!(step.contains("on the machine of n3 (10.0.0.3:7373)") && !step.contains("n1"), "{step}");
    assert!(deleting_steps(&diagnose_under(&without_leader(original), AuthorityKind::Own)).is_empty());
}

/// The calls come from the machine of a voter that is down, which they do not explain.
#[test]
fn calls_from_another_cluster_are_only_a_warning() {
    for detail in ["other_authority", "other_cluster"] {
        let called = changed(|f| {
            mark_failed(&mut f.members[1]);
            let trouble = trouble("not_trusted", detail);
            f.knocks = vec![FailedInbound { from: "10.0.0.3".into(), trouble, count: 2, ago_ms: 0 }];
        });
        let found = diagnose_under(&called, AuthorityKind::Own).findings;
        let [calls, down] = &found[..] else { panic!("{found:?}") };
        assert_eq!((calls.severity, down.cause), (Severity::Warning, Cause::VoterDown));
        assert!(!calls.next.iter().any(|step| deletes(step)), "{calls:?}");
    }
    let at_join_address = |detail, ago_ms| {
        let trouble = trouble("not_trusted", detail);
        let dial = FailedJoin { seed: "10.0.0.9:7373".into(), trouble, ago_ms, count: 1 };
        diagnose(&changed(|f| f.dials = vec![dial])).findings.iter().map(|f| f.severity).collect::<Vec<_>>()
    };
    assert_eq!(at_join_address("other_authority", 1_000), [Severity::Warning]);
    for detail in ["other_authority", "not_yet_valid"] {
        assert_eq!((at_join_address(detail, 1_000).len(), at_join_address(detail, 31_000).len()), (1, 0), "{detail}");
    }
}

#[test]
fn advice_for_lost_quorum_fits_the_voters_that_are_left() {
    let of_five = |dead: usize, cut_off: usize| {
        let mut own = healthy();
        leaderless(&mut own);
        (own.raft.voters, own.members) = ((1..=5).collect(), (2..=5).map(member).collect());
        own.members.iter_mut().take(dead + cut_off).for_each(mark_failed);
        own.members.iter_mut().skip(dead).take(cut_off).for_each(|m| (m.state, m.proven) = ("alive".into(), false));
        own
    };
    let advice = |own, others| steps(&case(own, others), Cause::QuorumDown);
    assert!(advice(of_five(4, 0), vec![]).starts_with("start any 2 of n2, n3, n4 and n5 with their data directories"));
    let two = advice(of_five(2, 2), vec![]);
    assert!(two.starts_with("start n2 and n3 with") && !two.contains("recover") && !two.contains("--certs"), "{two}");
    assert!(advice(of_five(1, 3), vec![]).contains("a quorum also needs voters that the other findings name"));
    let mut ahead = AgentDiagnostics { name: "n5".into(), node: 5, data: "/five".into(), ..of_five(3, 0) };
    ahead.raft.last = 9;
    let recovery = advice(of_five(3, 0), vec![ahead]);
    assert!(recovery.contains("machine of n5, stop the agent and run `quorate recover --data /five`"), "{recovery}");
}

#[test]
fn no_further_agent_is_requested_once_all_expected_ones_are_connected() {
    let mut own = joiner();
    (own.formation.expect, own.formation.seen) = (Some(2), vec!["n1".into(), "n2".into()]);
    assert!(!steps(&case(own, vec![]), Cause::WaitingForExpected).contains("more agent"));
}

/// The leader has no failed connection attempt to show yet, or its gossip suspects the voter.
#[test]
fn running_voter_that_the_leader_cannot_reach_is_not_to_be_forgotten() {
    for (connected, state) in [(false, "alive"), (true, "suspect")] {
        let mut leader =
            AgentDiagnostics { name: "n2".into(), node: 2, members: vec![member(1), member(3)], ..healthy() };
        leader.members[1] = MemberDiagnostics { connected, state: state.into(), unheard_ms: Some(6_000), ..member(3) };
        let third = AgentDiagnostics { name: "n3".into(), node: 3, members: vec![member(1)], ..healthy() };
        assert_eq!(causes(&case(healthy(), vec![leader, third])), [Cause::LinkBroken]);
    }
}

#[test]
fn foreign_agent_does_not_hide_a_voter_that_is_down() {
    let alone = changed(|f| {
        leaderless(f);
        f.members.iter_mut().for_each(mark_failed);
        f.members[1].trouble = Some(trouble("not_trusted", "other_authority"));
    });
    assert!(steps(&alone, Cause::QuorumDown).starts_with("start n2 with its data directory"));
}
