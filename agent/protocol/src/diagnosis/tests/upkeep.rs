//! Tests for the diagnosis of drains, demotions, leaves and upgrades of the feature level (cluster-wide format
//! version). An operation is not reported while it is in progress. It is reported once the operator seems to have
//! forgotten it.

use super::*;

/// Returns the diagnostics of another healthy voter of the same log.
fn other(node: u64) -> AgentDiagnostics {
    let mut diagnostics = AgentDiagnostics { name: format!("n{node}"), node, ..healthy() };
    diagnostics.members = [1, 2, 3].into_iter().filter(|other| *other != node).map(member).collect();
    diagnostics
}

fn expect_finding(case: &Case, cause: Cause) -> Finding {
    let found = diagnose(case).findings;
    found.iter().find(|finding| finding.cause == cause).cloned().unwrap_or_else(|| panic!("no {cause:?} in {found:?}"))
}

#[test]
fn outdated_binary_is_reported_and_resulting_findings_are_suppressed() {
    let old = |f: &mut AgentDiagnostics| {
        f.level = LevelDiagnostics { log: 3, supports: 2 };
        f.raft.machine = Some("the log is at feature level 3 and this program supports only 2".into());
    };
    assert_eq!(causes_after(old), [Cause::ProgramTooOld]);
    assert_eq!(causes_after(|f| f.level = LevelDiagnostics { log: 3, supports: 3 }), []);
    assert_eq!(causes_after(|f| f.level = LevelDiagnostics { log: 3, supports: 0 }), [], "it does not say");
    // A joining agent is rejected as too old. The first check diagnoses the joining agent, the second the member that
    // rejected it.
    let mut own = joiner();
    own.dials = vec![FailedJoin { seed: "n2".into(), trouble: trouble("closed", "level"), ..FailedJoin::default() }];
    assert_eq!(causes(&case(own, vec![])), [Cause::ProgramTooOld]);
    let rejected_peer = |f: &mut AgentDiagnostics| {
        f.strangers =
            vec![RejectedAgent { node: 9, name: "n9".into(), detail: "level".into(), ..RejectedAgent::default() }];
    };
    assert_eq!(causes_after(rejected_peer), [Cause::ProgramTooOld]);
    // The outdated agent is another member of the Raft group.
    let mut third = other(3);
    old(&mut third);
    let finding = expect_finding(&case(healthy(), vec![third]), Cause::ProgramTooOld);
    assert!(finding.about == "n3" && finding.next[1].contains("same data directory"), "{finding:?}");
}

#[test]
fn members_blocking_feature_level_upgrade_are_named() {
    let level = |supports: u32| LevelDiagnostics { log: 2, supports };
    let cluster = |own: u32, others: [Option<u32>; 2]| {
        let mut diagnostics = AgentDiagnostics { level: level(own), ..healthy() };
        for (member, supports) in diagnostics.members.iter_mut().zip(others) {
            (member.supports, member.connected) = (supports, supports.is_some());
        }
        case(diagnostics, vec![])
    };
    assert_eq!(causes(&cluster(2, [Some(2), Some(2)])), []);
    assert_eq!(causes(&cluster(3, [Some(3), Some(3)])), [], "it is about to be raised");
    let mut outside = cluster(3, [Some(3), None]);
    outside.picture.as_mut().unwrap().own.raft.member = false;
    assert!(!causes(&outside).contains(&Cause::LevelHeldBack), "an agent without the log does not know its level");
    let finding = expect_finding(&cluster(3, [Some(3), Some(2)]), Cause::LevelHeldBack);
    assert!(finding.next[0].starts_with("upgrade n3:") && finding.evidence[0].ends_with("n1 and n2"), "{finding:?}");
    let finding = expect_finding(&cluster(2, [Some(2), Some(4)]), Cause::LevelHeldBack);
    assert!(finding.next[0].starts_with("upgrade n1 and n2:"), "{finding:?}");
    let finding = expect_finding(&cluster(3, [Some(3), None]), Cause::LevelHeldBack);
    assert!(finding.evidence[1].contains("n3") && finding.next[0].contains("quorate remove"), "{finding:?}");
}

#[test]
fn leftover_drain_is_reported_after_grace_period() {
    let drained = |known_ms: u64, up_ms: u64| {
        let mut own = healthy();
        own.registry.draining = vec![(3, known_ms)];
        let mut third = AgentDiagnostics { up_ms, ..other(3) };
        third.registry.draining = vec![(3, up_ms.min(known_ms))];
        case(own, vec![third])
    };
    assert_eq!(causes(&drained(20_000, 900_000)), [], "the drain is still making progress");
    assert_eq!(causes(&drained(20_000, 5_000)), [], "it has just come back");
    let finding = expect_finding(&drained(90_000, 31_000), Cause::DrainLeft);
    assert!(finding.evidence[0].contains("started again 31 s ago"), "{finding:?}");
    assert_eq!(finding.next, ["if the work on its machine is finished: `quorate drain --undo n3`"]);
    assert_eq!(causes(&drained(599_000, 900_000)), []);
    assert_eq!(causes(&drained(600_000, 900_000)), [Cause::DrainLeft]);
    // The drain of an agent that is down is never reported, because maintenance may take any amount of time.
    let mut down = healthy();
    down.registry.draining = vec![(3, 900_000)];
    mark_failed(&mut down.members[1]);
    assert_eq!(causes(&case(down, vec![])), [Cause::VoterDown]);
    // A more up-to-date agent reports that the drain has ended.
    let mut newer = drained(600_000, 900_000);
    let third = newer.picture.as_mut().unwrap().others[0].facts.as_mut().unwrap();
    (third.raft.applied, third.registry.draining) = (9, vec![]);
    assert_eq!(causes(&newer), []);
}

#[test]
fn gossiped_leave_without_committed_removal_is_reported() {
    let announce_leave = |since_ms: u64| {
        move |f: &mut AgentDiagnostics| {
            mark_failed(&mut f.members[1]);
            (f.members[1].state, f.members[1].since_ms) = ("left".into(), since_ms);
        }
    };
    assert_eq!(causes_after(announce_leave(11_000)), [Cause::LeftInGossip]);
    assert_eq!(causes_after(announce_leave(9_000)), [Cause::VoterDown], "its removal may be on its way");
    let alone = |f: &mut AgentDiagnostics| {
        announce_leave(11_000)(f);
        mark_failed(&mut f.members[0]);
        leaderless(f);
    };
    assert_eq!(causes_after(alone), [Cause::LeftInGossip, Cause::QuorumDown]);
    let outside = |f: &mut AgentDiagnostics| {
        announce_leave(11_000)(f);
        f.raft.voters = vec![1, 2];
    };
    assert_eq!(causes_after(outside), [], "it is no longer a voter");
}

#[test]
fn operator_settings_are_reported_only_if_blocking_autopilot() {
    let group = |voters: &[u64], learners: &[u64], pinned: &[u64]| {
        let mut diagnostics = healthy();
        (diagnostics.raft.voters, diagnostics.raft.learners) = (voters.to_vec(), learners.to_vec());
        diagnostics.members = (2..=6).map(member).collect();
        diagnostics.autopilot.voters_target = 5;
        diagnostics.registry.pinned = pinned.iter().map(|node| (*node, "learner".to_owned())).collect();
        diagnostics
    };
    let found = |diagnostics: AgentDiagnostics| causes(&case(diagnostics, vec![]));
    assert_eq!(found(group(&[1, 2, 3], &[4], &[4])), [], "four voters tolerate no more failures than three");
    assert_eq!(found(group(&[1, 2], &[3], &[3])), [Cause::AutopilotHeld]);
    assert_eq!(found(group(&[1, 2, 3], &[4, 5], &[4])), [Cause::AutopilotHeld]);
    assert_eq!(found(group(&[1, 2, 3], &[4, 5, 6], &[4])), [], "other learners can be promoted");
    assert_eq!(found(group(&[1, 2, 3, 4, 5], &[6], &[6])), [], "as many as there shall be");
    let finding = expect_finding(&case(group(&[1, 2], &[3], &[3]), vec![]), Cause::AutopilotHeld);
    assert_eq!(finding.next, ["let the autopilot decide again: `quorate demote --undo n3`"]);

    let upgrade = |voter: &str, learner: &str, off: bool| {
        let mut diagnostics = group(&[1, 2, 3], &[4], &[]);
        diagnostics.version = voter.into();
        diagnostics.members.iter_mut().for_each(|m| m.version = voter.into());
        diagnostics.members[2].version = learner.into();
        diagnostics.autopilot.upgrade_off = off;
        diagnostics
    };
    assert_eq!(found(upgrade("1.9.0", "1.10.0", true)), [Cause::AutopilotHeld]);
    assert_eq!(found(upgrade("1.9.0", "1.10.0", false)), []);
    assert_eq!(found(upgrade("1.10.0", "1.9.0", true)), []);
    assert_eq!(found(upgrade("1.9.0", "1.9.0-dev", true)), []);
}

/// Only a leader raises the feature level (cluster-wide format version). Also, an agent does not know the log's level
/// until it has applied an entry. A low level is therefore not reported while there is no leader.
#[test]
fn low_feature_level_is_not_reported_without_leader() {
    let mut diagnostics = AgentDiagnostics { level: LevelDiagnostics { log: 1, supports: 2 }, ..healthy() };
    leaderless(&mut diagnostics);
    diagnostics.members.iter_mut().for_each(mark_failed);
    assert_eq!(causes(&case(diagnostics, vec![])), [Cause::QuorumDown]);
}

/// A problem that only the leader lists in its status is found whichever agent is queried.
#[test]
fn leader_problems_are_reported_whichever_agent_is_queried() {
    let problems =
        |code: Option<&str>| vec![Problem { code: code.map(str::to_owned), text: "n3 lacks 900 entries".into() }];
    let mut leader = other(2);
    leader.problems = problems(Some("E0139"));
    let finding = expect_finding(&case(healthy(), vec![leader.clone()]), Cause::VoterBehind);
    assert!(finding.next[0].contains("LAG"), "{finding:?}");
    leader.problems = problems(None);
    assert!(expect_finding(&case(healthy(), vec![leader.clone()]), Cause::Reported).title.starts_with("n2 reports"));
    let own = AgentDiagnostics { problems: problems(None), ..healthy() };
    assert_eq!(causes(&case(own, vec![leader])), [Cause::Reported], "once");
}

/// The diagnosis, `quorate certs verify` and the agent's log output all start to warn about an expiring certificate at
/// the same time. The diagnosis checks the certificate of every responding agent.
#[test]
fn certificate_near_expiry_is_reported() {
    use quorate_certs::{Date, warns_from};
    const DAY: i64 = 86_400;
    let valid = |f: &mut AgentDiagnostics, lived: i64, left: i64| {
        let certificate = f.certificate.as_mut().unwrap();
        (certificate.not_before, certificate.not_after) = (NOW_S - lived, NOW_S + left);
    };
    for (lived, left) in
        [(335, 30), (334, 31), (100, 30), (61, 30), (20, 10), (19, 11), (2, 1), (1, 2)].map(|(a, b)| (a * DAY, b * DAY))
    {
        let warned = warns_from(Date::from_unix(NOW_S - lived), Date::from_unix(NOW_S + left)).unix() <= NOW_S;
        let expected = if warned { vec![Cause::CertificateEndsSoon] } else { vec![] };
        assert_eq!(
            causes_after(|f| valid(f, lived, left)),
            expected,
            "{} of {} days are left",
            left / DAY,
            (lived + left) / DAY
        );
    }
    // The CA certificate expires soon, which only the agent itself can report.
    let text = "the authority (CA) that issued the certificate of agent n1 expires at 2027-02-03T10:00:00Z, in 12 days";
    let problems = vec![Problem { code: Some("E0100".into()), text: text.into() }];
    assert_eq!(causes_after(|f| f.problems = problems.clone()), [Cause::CertificateEndsSoon]);
    let mut third = other(3);
    valid(&mut third, 300 * DAY, 9 * DAY);
    third.problems = problems;
    let finding = expect_finding(&case(healthy(), vec![third]), Cause::CertificateEndsSoon);
    assert_eq!((finding.about.as_str(), finding.title.as_str()), ("n3", "the certificate of n3 expires in 9 days"));
    assert!(
        finding.next[0].contains("quorate certs renew n3") && finding.evidence[1].contains("authority"),
        "{finding:?}"
    );
}
