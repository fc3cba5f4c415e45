//! Tests for diagnosing a data directory whose agent does not respond.

use super::*;

#[test]
fn each_data_directory_fault_maps_to_its_own_cause() {
    let local = || LocalFacts { data: "/data".into(), node: Some(1), name: Some("n1".into()), ..LocalFacts::default() };
    let found = |local: LocalFacts| causes(&Case { local: Some(local), now_us: NOW_S * 1_000_000, ..Case::default() });
    assert_eq!(found(local()), [Cause::AgentDown]);
    assert_eq!(found(LocalFacts { locked: true, ..local() }), [Cause::DirectoryInUse]);
    for locked in [false, true] {
        let troubles = vec![LocalTrouble { word: "starting".into(), text: "cannot join".into() }];
        assert_eq!(found(LocalFacts { locked, troubles, ..local() }), [Cause::AgentSilent]);
    }
    let holder = Some(("n1".to_owned(), 7, "127.0.0.1:1".to_owned()));
    assert_eq!(found(LocalFacts { locked: true, holder, ..local() }), [Cause::AgentSilent]);
    assert_eq!(found(LocalFacts { read_only: true, ..local() }), [Cause::DiskReadOnly, Cause::AgentDown]);
    assert_eq!(found(LocalFacts { node: None, left: vec!["left-x".into()], ..local() }), [Cause::NodeLeft]);
    let lost_key = LocalFacts { node: None, left: vec!["left-x".into()], log_id: Some(LOG.into()), ..local() };
    assert_eq!(found(lost_key), [Cause::AgentDown]);
    for (word, cause) in [
        ("permission", Cause::DirectoryRefused),
        ("loose", Cause::DirectoryRefused),
        ("foreign", Cause::DirectoryForeign),
        ("damaged", Cause::DamageLost),
        ("newer", Cause::VersionGate),
    ] {
        let troubles = vec![LocalTrouble { word: word.into(), text: "why".into() }];
        assert_eq!(found(LocalFacts { troubles, ..local() })[0], cause);
    }
    assert_eq!(
        found(LocalFacts { fsync_us: Some((900_000, 1_000_000)), ..local() }),
        [Cause::AgentDown, Cause::DiskSlow]
    );
}

/// Without a certificate, the diagnosis cannot query the agent's peers. The diagnosis must then not claim that the
/// peers failed to respond.
#[test]
fn unqueried_members_are_not_reported_as_unresponsive() {
    let known = vec![("n2".to_owned(), 2, "10.0.0.2:7373".to_owned())];
    let local = LocalFacts { data: "/data".into(), node: Some(1), known, ..LocalFacts::default() };
    let evidence = |probes: Vec<PeerDiagnostics>| {
        let case = Case { local: Some(local.clone()), probes, now_us: NOW_S * 1_000_000, ..Case::default() };
        diagnose(&case).findings.iter().flat_map(|found| found.evidence.clone()).collect::<Vec<_>>().join("\n")
    };
    let without_probes = evidence(vec![]);
    assert!(
        without_probes.contains("it knew the members n2 at 10.0.0.2:7373; give --certs DIR to ask them"),
        "{without_probes}"
    );
    let silent = PeerDiagnostics { name: "n2".into(), addr: "10.0.0.2:7373".into(), ..PeerDiagnostics::default() };
    let with_probes = evidence(vec![silent]);
    assert!(
        with_probes.contains("members that it knew: nobody answered; n2 at 10.0.0.2:7373 did not answer"),
        "{with_probes}"
    );
}

/// A `--dev` agent keeps its certificate inside its data directory, so the suggested start command must use `--dev`.
#[test]
fn start_hint_uses_dev_flag_for_dev_data_directory() {
    let next = |dir: &str| {
        let certificate = Some(CertificateDiagnostics {
            dir: dir.into(),
            not_after: NOW_S + 86_400,
            ..CertificateDiagnostics::default()
        });
        let local = LocalFacts { data: "/data".into(), node: Some(1), certificate, ..LocalFacts::default() };
        let case = Case { local: Some(local), now_us: NOW_S * 1_000_000, ..Case::default() };
        let found = diagnose(&case).findings;
        found.into_iter().find(|found| found.cause == Cause::AgentDown).expect("it is down").next.concat()
    };
    assert!(next("/data/identity").contains("`quorate agent --dev --data /data`"));
    assert!(next("/data-certs").contains("`quorate agent --data /data --certs /data-certs`"));
}

#[test]
fn agent_that_is_leaving_is_diagnosed_only_as_that() {
    let mut leaving = AgentDiagnostics { name: "n9".into(), node: 9, ..healthy() };
    leaderless(&mut leaving);
    leaving.raft.departed = true;
    leaving.members.iter_mut().for_each(mark_failed);
    leaving.members[0].trouble = Some(trouble("they_refused", "revoked"));
    leaving.problems = vec![Problem { code: Some(Cause::NodeLeft.code()), text: "it has left".into() }];
    assert_eq!(causes(&case(leaving.clone(), vec![])), [Cause::NodeLeft]);
    leaving.members.clear();
    assert_eq!(causes(&case(healthy(), vec![leaving])), []);
}
