//! Tests that each cause is reported exactly when the diagnostics show it, and that consequences of a root cause are
//! suppressed.

mod advice;
mod directories;
mod large;
mod overload;
mod restored;
mod shards;
mod upkeep;

use super::*;
use crate::api::{DamagedEntries, DiskSpace, Latency};
use crate::diagnostics::{
    AgentDiagnostics, AutopilotDiagnostics, CertificateDiagnostics, ClusterDiagnostics, ConnectFailure, FailedInbound,
    FailedJoin, LevelDiagnostics, MemberDiagnostics, PeerDiagnostics, Problem, RejectedAgent,
};
use proptest::prelude::*;

const NOW_S: i64 = 1_800_000_000;
const LOG: &str = "aa";

fn trouble(word: &str, detail: &str) -> ConnectFailure {
    ConnectFailure { word: word.into(), detail: detail.into(), text: format!("{word} {detail}, in words") }
}

fn member(node: u64) -> MemberDiagnostics {
    MemberDiagnostics {
        node,
        name: format!("n{node}"),
        addr: format!("10.0.0.{node}:7373"),
        state: "alive".into(),
        proven: true,
        connected: true,
        last_up_ms: Some(0),
        log_id: Some(LOG.into()),
        ..MemberDiagnostics::default()
    }
}

/// Returns the diagnostics of a healthy `n1`, one of three voters, with `n2` as the leader.
fn healthy() -> AgentDiagnostics {
    let mut diagnostics = AgentDiagnostics {
        name: "n1".into(),
        node: 1,
        boot: 3,
        up_ms: 60_000,
        advertise: "10.0.0.1:7373".into(),
        data: "/data".into(),
        log_id: Some(LOG.into()),
        members: vec![member(2), member(3)],
        certificate: Some(CertificateDiagnostics {
            dir: "/certs".into(),
            not_before: NOW_S - 10,
            not_after: NOW_S + 86_400,
            ..CertificateDiagnostics::default()
        }),
        ..AgentDiagnostics::default()
    };
    diagnostics.raft.member = true;
    diagnostics.raft.voters = vec![1, 2, 3];
    diagnostics.raft.leader = Some(2);
    diagnostics.raft.own_term_committed = true;
    diagnostics.raft.election_timeout_min_ms = 250;
    diagnostics.raft.election_timeout_max_ms = 500;
    diagnostics.clock.wall_us = NOW_S * 1_000_000;
    diagnostics
}

fn case(own: AgentDiagnostics, others: Vec<AgentDiagnostics>) -> Case {
    let response = |diagnostics: AgentDiagnostics| PeerDiagnostics {
        node: Some(diagnostics.node),
        name: diagnostics.name.clone(),
        facts: Some(diagnostics),
        ..PeerDiagnostics::default()
    };
    let others = others.into_iter().map(response).collect();
    Case { picture: Some(ClusterDiagnostics { own, others }), now_us: NOW_S * 1_000_000, ..Case::default() }
}

fn causes(case: &Case) -> Vec<Cause> {
    diagnose(case).findings.into_iter().map(|finding| finding.cause).collect()
}

/// Applies `change` to a healthy voter's diagnostics and returns the diagnosed causes.
fn causes_after(change: impl FnOnce(&mut AgentDiagnostics)) -> Vec<Cause> {
    let mut diagnostics = healthy();
    change(&mut diagnostics);
    causes(&case(diagnostics, vec![]))
}

fn leaderless(diagnostics: &mut AgentDiagnostics) {
    diagnostics.raft.leader = None;
    diagnostics.raft.leaderless_ms = Some(41_000);
}

fn mark_failed(member: &mut MemberDiagnostics) {
    (member.connected, member.state, member.last_up_ms) = (false, "failed".into(), Some(39_000));
    member.trouble = Some(trouble("no_answer", ""));
}

/// Returns the diagnostics of a joining agent that has no log yet.
fn joiner() -> AgentDiagnostics {
    let mut diagnostics = AgentDiagnostics { members: vec![], log_id: None, ..healthy() };
    diagnostics.raft = Default::default();
    diagnostics.formation.seeds = vec!["10.0.0.2:7373".into()];
    diagnostics
}

#[test]
fn revoked_certificate_of_an_agent_that_has_left_is_no_finding() {
    let revoked = || trouble("not_trusted", "revoked");
    for (state, is_reported) in [("left", false), ("failed", true)] {
        for evidence in ["connection", "dial", "knock"] {
            let causes = causes_after(|f| {
                let trouble = (evidence == "connection").then(revoked);
                f.members.push(MemberDiagnostics { state: state.into(), connected: false, trouble, ..member(4) });
                let dial = FailedJoin { seed: "10.0.0.4:7373".into(), trouble: revoked(), ..FailedJoin::default() };
                f.dials.extend((evidence == "dial").then_some(dial));
                let knock = FailedInbound { from: "10.0.0.4".into(), trouble: revoked(), count: 1, ago_ms: 0 };
                f.knocks.extend((evidence == "knock").then_some(knock));
            });
            assert_eq!(causes.contains(&Cause::CertificateRevoked), is_reported, "{state}, {evidence}: {causes:?}");
        }
    }
}

#[test]
fn healthy_voter_has_no_findings() {
    let diagnosis = diagnose(&case(healthy(), vec![]));
    assert!(diagnosis.is_healthy(), "{diagnosis:?}");
    assert_eq!((diagnosis.leader.as_deref(), diagnosis.headline[0].starts_with("leader n2")), (Some("n2"), true));
}

#[test]
fn lost_quorum_yields_one_finding_listing_missing_voters() {
    let mut diagnostics = healthy();
    leaderless(&mut diagnostics);
    diagnostics.members.iter_mut().for_each(mark_failed);
    let diagnosis = diagnose(&case(diagnostics, vec![]));
    let [finding] = &diagnosis.findings[..] else { panic!("{diagnosis:?}") };
    assert_eq!((finding.cause, diagnosis.no_leader), (Cause::QuorumDown, true));
    let text = finding.evidence.join(" ");
    assert!(text.contains("n2 at 10.0.0.2:7373: gossip says failed") && text.contains("39 s ago"), "{text}");
    assert!(
        finding.next[0].contains("any 1 of n2 and n3") && finding.next[1].contains("quorate recover"),
        "{finding:?}"
    );
    assert!(diagnosis.headline[0].starts_with("NO LEADER for 41 s"), "{diagnosis:?}");
}

/// The only old voter dies while two other agents are being promoted. Those two are a majority of the new voter set,
/// but Raft's joint configuration also requires a majority of the old set.
#[test]
fn joint_configuration_requires_quorum_of_outgoing_voters() {
    let mut diagnostics = healthy();
    leaderless(&mut diagnostics);
    mark_failed(&mut diagnostics.members[0]);
    diagnostics.raft.outgoing = vec![2];
    let diagnosis = diagnose(&case(diagnostics, vec![]));
    let found = &diagnosis.findings[0];
    assert_eq!((found.cause, &*found.title), (Cause::QuorumDown, "1 of 1 voters are needed, but n1 reaches only 0"));
    assert!(diagnosis.headline[1].contains("needs 1 of 1 voters"), "{diagnosis:?}");
}

/// A connection stays open for a few seconds after its peer dies, so a voter that gossip has marked as failed counts as
/// unreachable even while it is connected.
#[test]
fn failed_voter_with_open_connection_counts_as_unreachable() {
    let mut diagnostics = healthy();
    leaderless(&mut diagnostics);
    diagnostics.members.iter_mut().for_each(|member| member.state = "failed".into());
    assert_eq!(causes(&case(diagnostics, vec![])), [Cause::QuorumDown]);
}

/// The deliberate removal of an agent is reported only when the removed agent is the one being diagnosed. Its voter
/// list is outdated, so the quorum summary uses the voter list of the remaining members.
#[test]
fn removal_is_reported_only_when_diagnosing_removed_agent() {
    let mut removed = AgentDiagnostics { name: "n9".into(), node: 9, ..healthy() };
    removed.raft.leader = None;
    removed.problems = vec![Problem { code: Some("E0107".into()), text: "an operator has removed this agent".into() }];
    assert_eq!(causes(&case(healthy(), vec![removed.clone()])), []);
    removed.raft.voters = vec![1, 2, 3, 9];
    let diagnosis = diagnose(&case(removed, vec![healthy()]));
    assert_eq!(diagnosis.findings[0].cause, Cause::NodeRemoved, "{diagnosis:?}");
    assert_eq!(diagnosis.headline[1], "quorum    needs 2 of 3 voters, n1 reaches 3");
}

/// A problem that another agent reports about itself is prefixed with that agent's name.
#[test]
fn peer_reported_problem_is_prefixed_with_peer_name() {
    let mut other = AgentDiagnostics { name: "n2".into(), node: 2, ..healthy() };
    other.problems = vec![Problem { code: Some("E0129".into()), text: "this agent cannot save its state".into() }];
    let found = diagnose(&case(healthy(), vec![other.clone()])).findings;
    assert_eq!(found[0].evidence, ["n2: this agent cannot save its state"]);
    let found = diagnose(&case(other, vec![healthy()])).findings;
    assert_eq!(found[0].evidence, ["this agent cannot save its state"]);
}

/// Of the two other voters, one is dead and one is alive but unreachable.
#[test]
fn broken_link_is_distinguished_from_dead_voter() {
    let mut diagnostics = healthy();
    leaderless(&mut diagnostics);
    diagnostics.members.iter_mut().for_each(mark_failed);
    (diagnostics.members[1].state, diagnostics.members[1].proven) = ("alive".into(), false);
    let found = causes(&case(diagnostics.clone(), vec![]));
    assert_eq!(found, [Cause::LinkBroken, Cause::QuorumDown]);
    // A voter that responds to other agents is alive, regardless of its gossip state.
    diagnostics.members[1].state = "failed".into();
    let mut other = AgentDiagnostics { name: "n4".into(), node: 4, ..healthy() };
    other.raft.leader = None;
    other.members[0].connected = false;
    let found = causes(&case(diagnostics, vec![other]));
    assert!(found.contains(&Cause::LinkBroken), "{found:?}");
}

/// Small packets can keep a connection open although no log entries get through. The agent at either end can report
/// this, and reports from both ends are merged into one finding.
#[test]
fn connection_that_drops_raft_messages_is_reported_as_broken() {
    let mut leader = AgentDiagnostics { name: "n2".into(), node: 2, ..healthy() };
    (leader.members, leader.raft.leads_ms) = (vec![member(1), member(3)], Some(60_000));
    leader.members[1].unheard_ms = Some(6_000);
    let mut follower = AgentDiagnostics { name: "n3".into(), node: 3, ..healthy() };
    (follower.members, follower.raft.leader, follower.raft.leaderless_ms) =
        (vec![member(1), member(2)], None, Some(6_000));
    for others in [vec![leader.clone()], vec![follower.clone()], vec![leader.clone(), follower.clone()]] {
        let both = others.len() == 2;
        let found = diagnose(&case(healthy(), others)).findings;
        let about: Vec<_> = found.iter().map(|f| (f.cause, f.about.as_str())).collect();
        assert_eq!(about, [(Cause::LinkBroken, "n2-n3")]);
        assert_eq!(found[0].evidence.len(), 1 + usize::from(both));
        assert!(found[0].next[0].contains("ping -M do"), "{found:?}");
    }
    follower.raft.leaderless_ms = Some(4_000);
    assert_eq!(causes(&case(healthy(), vec![follower.clone()])), [], "an election may take that");
    (follower.raft.leaderless_ms, follower.disk.hangs_ms) = (Some(9_000), Some(9_000));
    assert_eq!(causes(&case(healthy(), vec![follower])), [Cause::DiskSlow], "that is why");
    leader.members[1].state = "suspect".into();
    assert_eq!(causes(&case(healthy(), vec![leader])), [], "it may be about to be found dead");
}

#[test]
fn one_dead_voter_of_three_is_reported_as_voter_down() {
    assert_eq!(causes_after(|f| mark_failed(&mut f.members[1])), [Cause::VoterDown]);
    let diagnosis = diagnose(&case(healthy(), vec![]));
    assert!(!diagnosis.no_leader);
}

/// Right after a voter is killed, its connections are still open and gossip lists it as alive or suspect.
#[test]
fn unresponsive_voter_is_reported_before_gossip_marks_it_failed() {
    let diagnosed = |own: AgentDiagnostics, others: Vec<AgentDiagnostics>, node: u64| {
        let (mut case, MemberDiagnostics { name, addr, .. }) = (case(own, others), member(node));
        let silent =
            PeerDiagnostics { node: Some(node), name, addr, facts: None, trouble: Some(trouble("no_answer", "")) };
        case.picture.as_mut().unwrap().others.push(silent);
        let diagnosis = diagnose(&case);
        let [finding] = &diagnosis.findings[..] else { panic!("{diagnosis:?}") };
        assert_eq!((finding.cause, &finding.title), (Cause::VoterDown, &format!("voter n{node} does not answer")));
        assert!(diagnosis.headline[1].ends_with("n1 reaches 2"), "{diagnosis:?}");
    };
    let leader = AgentDiagnostics { name: "n2".into(), node: 2, members: vec![member(1), member(3)], ..healthy() };
    diagnosed(healthy(), vec![leader], 3);
    diagnosed(healthy(), vec![], 2);
    let mut electing = healthy();
    (electing.raft.leader, electing.raft.leaderless_ms) = (None, Some(100));
    diagnosed(electing, vec![], 2);
    assert_eq!(causes_after(|f| f.members[1].state = "suspect".into()), [Cause::VoterDown]);
}

/// An expired certificate explains why no peer responds, which in turn explains why there is no quorum.
#[test]
fn expired_certificate_suppresses_consequent_findings() {
    let expired = |f: &mut AgentDiagnostics| {
        leaderless(f);
        f.members.iter_mut().for_each(mark_failed);
        f.members.iter_mut().for_each(|m| m.trouble = Some(trouble("they_refused", "expired")));
        f.certificate.as_mut().unwrap().not_after = NOW_S - 60;
    };
    assert_eq!(causes_after(expired), [Cause::CertificateExpired]);
    let mut diagnostics = healthy();
    expired(&mut diagnostics);
    let findings = diagnose(&case(diagnostics, vec![])).findings;
    assert!(
        findings[0].next.iter().any(|next| next.contains("quorate certs renew n1 --out")),
        "{:?}",
        findings[0].next
    );
    let joiner_causes = |detail: &str, word: &str| {
        let mut diagnostics = joiner();
        diagnostics.dials =
            vec![FailedJoin { seed: "10.0.0.2:7373".into(), trouble: trouble(word, detail), ..FailedJoin::default() }];
        causes(&case(diagnostics, vec![]))
    };
    assert_eq!(joiner_causes("other_authority", "not_trusted"), [Cause::OtherAuthority]);
    assert_eq!(joiner_causes("other_cluster", "they_refused"), [Cause::OtherCluster]);
    assert_eq!(joiner_causes("not_yet_valid", "they_refused"), [Cause::CertificateNotYetValid]);
    assert_eq!(joiner_causes("clocks_differ", "they_refused"), [Cause::ClockOff]);
    assert_eq!(joiner_causes("unfit_key_usage", "they_refused"), [Cause::CertificateUnusable]);
    assert_eq!(joiner_causes("copy", "closed"), [Cause::DirectoryCopied]);
    assert_eq!(joiner_causes("forgotten", "closed"), [Cause::NodeRemoved]);
    assert_eq!(joiner_causes("name_held", "closed"), [Cause::NameHeld]);
    assert!(joiner_causes("", "version").contains(&Cause::VersionGate));
    assert_eq!(joiner_causes("", "no_answer"), [Cause::NoJoinAddress]);
}

/// Covers two sources of evidence. The first is the connection attempts that the diagnosed agent has rejected. The
/// second is the records of peers that have rejected the diagnosed agent.
#[test]
fn rejections_recorded_by_peers_are_diagnosed() {
    let rejected_attempt = |f: &mut AgentDiagnostics| {
        let trouble = trouble("not_trusted", "expired");
        f.knocks = vec![FailedInbound { from: "10.0.0.9".into(), trouble, count: 4, ago_ms: 10 }];
    };
    assert_eq!(causes_after(rejected_attempt), [Cause::CertificateExpired]);
    let rejected_peer = |f: &mut AgentDiagnostics| {
        f.strangers =
            vec![RejectedAgent { node: 9, name: "n9".into(), detail: "copy".into(), ..RejectedAgent::default() }];
    };
    assert_eq!(causes_after(rejected_peer), [Cause::DirectoryCopied]);
    // Identical rejections are merged into one line of evidence that names the rejecting peers. The consequences of the
    // rejections are not reported.
    let mut rejected_joiner = joiner();
    let refusal = |seed: &str| ConnectFailure {
        text: format!("{seed} refused: the name is kept"),
        ..trouble("closed", "name_kept")
    };
    let dial = |seed: &str| FailedJoin { seed: seed.into(), trouble: refusal(seed), ..FailedJoin::default() };
    (rejected_joiner.dials, rejected_joiner.formation.expect) = (vec![dial("a:1"), dial("b:1")], Some(3));
    let rejecting_member = |node: u64| {
        let mut diagnostics = AgentDiagnostics { name: format!("n{node}"), node, ..healthy() };
        let (name, why) = ("n1".to_owned(), "the name is kept".to_owned());
        let (node, detail) = (1, "name_kept".to_owned());
        diagnostics.strangers = vec![RejectedAgent { node, name, detail, why, ..RejectedAgent::default() }];
        diagnostics
    };
    let found = diagnose(&case(rejected_joiner, vec![rejecting_member(2), rejecting_member(3)])).findings;
    assert_eq!(found.iter().map(|f| f.cause).collect::<Vec<_>>(), [Cause::NameHeld]);
    assert_eq!(found[0].evidence, ["a:1 and b:1 refuse it: the name is kept"]);
    let mut other = AgentDiagnostics { name: "n2".into(), node: 2, ..healthy() };
    other.registry.forgotten = vec![1];
    let found = |other: AgentDiagnostics| {
        let mut own = joiner();
        own.node = 1;
        let mut case = case(own, vec![other]);
        case.picture.as_mut().unwrap().own.dials.clear();
        causes(&case)
    };
    assert_eq!(found(other.clone()), [Cause::NodeRemoved]);
    other.registry = Default::default();
    other.registry.holders = vec![("n1".into(), 77, 1)];
    assert_eq!(found(other.clone()), [Cause::NameHeld]);
    other.registry = Default::default();
    other.members = vec![MemberDiagnostics { boot: 9, ..member(1) }];
    assert_eq!(found(other), [Cause::DirectoryCopied]);
}

#[test]
fn agent_that_reaches_only_light_agents_gets_no_advice_to_bootstrap() {
    let mut light = joiner();
    light.members = vec![MemberDiagnostics { log_id: None, ..member(2) }];
    let findings = diagnose_under(&case(light, vec![]), AuthorityKind::Own).findings;
    assert_eq!(Vec::from_iter(findings.iter().map(|it| it.cause)), [Cause::NoJoinAddress]);
    assert!(!findings[0].next.concat().contains("--bootstrap"), "{findings:?}");
}

#[test]
fn diagnosis_names_reason_why_agent_has_no_log() {
    let found = |change: fn(&mut AgentDiagnostics)| {
        let mut diagnostics = joiner();
        change(&mut diagnostics);
        causes(&case(diagnostics, vec![]))
    };
    assert_eq!(found(|f| f.formation.seeds.clear()), [Cause::NobodyFounded]);
    let alone = |f: &mut AgentDiagnostics| f.members = vec![MemberDiagnostics { log_id: None, ..member(2) }];
    assert_eq!(found(alone), [Cause::NobodyFounded]);
    assert_eq!(found(|f| f.members = vec![member(2)]), [Cause::NotAdmitted]);
    assert_eq!(found(|f| f.formation.expect = Some(3)), [Cause::WaitingForExpected]);
    assert_eq!(found(|f| f.formation.founding = true), []);
}

#[test]
fn each_disk_fault_maps_to_its_own_cause() {
    assert_eq!(
        causes_after(|f| f.disk.space = DiskSpace { free: Some(1), total: Some(100), reserve: 10, full: true }),
        [Cause::DiskFull]
    );
    assert_eq!(causes_after(|f| f.disk.hangs_ms = Some(4_000)), [Cause::DiskSlow]);
    assert_eq!(
        causes_after(|f| f.disk.fsync = Latency { count: 50, p90_us: 300_000, ..Latency::default() }),
        [Cause::DiskSlow]
    );
    assert_eq!(causes_after(|f| f.disk.fsync = Latency { count: 50, p90_us: 30_000, ..Latency::default() }), []);
    let range =
        |lost| DamagedEntries { file: "1.wal".into(), at: 4_096, first: 3, last: 5, lost, ..DamagedEntries::default() };
    assert_eq!(causes_after(|f| f.disk.health.damaged = vec![range(false)]), [Cause::DamageRepairing]);
    assert_eq!(
        causes_after(|f| f.disk.health.damaged = vec![range(true), range(false)]),
        [Cause::DamageLost, Cause::DamageRepairing]
    );
    assert_eq!(causes_after(|f| f.raft.missing = Some(9)), [Cause::DiskForgot]);
    // The disk rules also apply to agents other than the queried one.
    let mut other = AgentDiagnostics { name: "n2".into(), node: 2, ..healthy() };
    other.disk.hangs_ms = Some(9_000);
    let diagnosis = diagnose(&case(healthy(), vec![other]));
    assert_eq!((diagnosis.findings[0].cause, diagnosis.findings[0].about.as_str()), (Cause::DiskSlow, "n2"));
}

#[test]
fn each_single_agent_fault_maps_to_its_own_cause() {
    assert_eq!(causes_after(|f| f.raft.halted = Some("StorageContract".into())), [Cause::RaftHalted]);
    assert_eq!(causes_after(|f| f.raft.machine = Some("why".into())), [Cause::MachineStopped]);
    assert_eq!(causes_after(|f| f.raft.contradicted_by = Some("n3".into())), [Cause::HistoriesDiffer]);
    assert_eq!(causes_after(|f| f.clock.sick = true), [Cause::ClockOff]);
    assert_eq!(causes_after(|f| f.clock.jumped = Some((-60_000_000, 5_000))), [Cause::ClockJumped]);
    assert_eq!(causes_after(|f| f.clock.stalled = Some((9_000, 2_000))), [Cause::ProcessStalled]);
    let churn =
        |f: &mut AgentDiagnostics| (f.raft.terms_moved, f.raft.movers) = (9, vec![("n3".into(), 8), ("n2".into(), 1)]);
    assert_eq!(causes_after(churn), [Cause::TermChurn]);
    assert_eq!(causes_after(|f| f.members[0].log_id = Some("bb".into())), [Cause::TwoHistories]);
    assert_eq!(causes_after(|f| f.advertise = "127.0.0.1:7373".into()), [Cause::AdvertiseUnreachable]);
    assert_eq!(causes_after(|f| f.advertise = "[::]:7373".into()), [], "it has not learned its address yet");
    assert_eq!(causes_after(|f| f.raft.departed = true), [Cause::NodeRemoved]);
    let output = |code: Option<&str>| vec![Problem { code: code.map(str::to_owned), text: "something".into() }];
    assert_eq!(causes_after(|f| f.problems = output(None)), [Cause::Reported]);
    assert_eq!(causes_after(|f| f.problems = output(Some("E0116"))), [Cause::DatagramsBlocked]);
    assert_eq!(causes_after(|f| f.problems = output(Some("E9999"))), [Cause::Reported], "a code of a newer agent");
    assert_eq!(causes_after(|f| f.problems = output(Some("E0131"))), [], "the rule about voters judges that");
}

#[test]
fn stuck_leader_and_leaderless_quorum_are_diagnosed() {
    let leads = |f: &mut AgentDiagnostics| {
        (f.raft.leader, f.raft.leads_ms, f.raft.own_term_committed) = (Some(1), Some(9_000), false);
    };
    assert_eq!(causes_after(leads), [Cause::FirstEntryUncommitted]);
    assert_eq!(causes_after(leaderless), [Cause::NoLeader]);
    let halted = |f: &mut AgentDiagnostics| {
        leaderless(f);
        f.raft.halted = Some("why".into());
    };
    assert_eq!(causes_after(halted), [Cause::RaftHalted], "only the root cause is reported");
}

/// Generates arbitrary diagnostics from a small set of numbers, node ids and keywords, so that values often coincide.
struct DiagnosticsGenerator<'a>(std::slice::Iter<'a, u8>);

impl DiagnosticsGenerator<'_> {
    fn byte(&mut self) -> u8 {
        self.0.next().copied().unwrap_or(0)
    }
    fn flip(&mut self) -> bool {
        self.byte() & 1 == 1
    }
    fn number(&mut self) -> u64 {
        match self.byte() % 6 {
            0 => 0,
            1 => u64::MAX,
            2 => 70_000,
            _ => self.byte().into(),
        }
    }
    fn signed(&mut self) -> i64 {
        [0, i64::MIN, i64::MAX, NOW_S, -5][usize::from(self.byte() % 5)]
    }
    fn word(&mut self) -> String {
        const WORDS: [&str; 17] = [
            "",
            "no_answer",
            "not_trusted",
            "they_refused",
            "closed",
            "expired",
            "copy",
            "left",
            "name_kept",
            "forgotten",
            "version",
            "alive",
            "failed",
            "127.0.0.1:1",
            "10.0.0.1:2",
            "E0131",
            "\u{1b}[2Jé",
        ];
        WORDS[usize::from(self.byte() % 17)].to_owned()
    }
    fn maybe<T>(&mut self, make: impl FnOnce(&mut Self) -> T) -> Option<T> {
        if self.flip() { Some(make(self)) } else { None }
    }
    fn some<T>(&mut self, mut make: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.byte() % 4).map(|_| make(self)).collect()
    }
    fn trouble(&mut self) -> ConnectFailure {
        ConnectFailure { word: self.word(), detail: self.word(), text: self.word() }
    }
    fn node(&mut self) -> u64 {
        u64::from(self.byte() % 5)
    }
    fn member(&mut self) -> MemberDiagnostics {
        MemberDiagnostics {
            node: self.node(),
            name: self.word(),
            addr: self.word(),
            state: self.word(),
            since_ms: self.number(),
            proven: self.flip(),
            connected: self.flip(),
            last_up_ms: self.maybe(Self::number),
            trouble: self.maybe(Self::trouble),
            log_id: self.maybe(Self::word),
            boot: self.number(),
            full: self.flip(),
            unheard_ms: self.maybe(Self::number),
            supports: self.maybe(|d| u32::from(d.byte())),
            version: self.word(),
            ..MemberDiagnostics::default()
        }
    }
    fn diagnostics(&mut self) -> AgentDiagnostics {
        let mut diagnostics = AgentDiagnostics {
            name: self.word(),
            node: self.node(),
            boot: self.number(),
            ..AgentDiagnostics::default()
        };
        (diagnostics.up_ms, diagnostics.advertise, diagnostics.log_id) =
            (self.number(), self.word(), self.maybe(Self::word));
        diagnostics.members = self.some(Self::member);
        diagnostics.formation.seeds = self.some(Self::word);
        diagnostics.formation.expect = self.maybe(|d| u32::from(d.byte()));
        diagnostics.formation.waiting = self.maybe(Self::word);
        let raft = &mut diagnostics.raft;
        (raft.member, raft.term, raft.leader) = (self.flip(), self.number(), self.maybe(Self::node));
        (raft.voters, raft.outgoing) = (self.some(Self::node), self.some(Self::node));
        raft.learners = self.some(Self::node);
        (raft.leads_ms, raft.leaderless_ms) = (self.maybe(Self::number), self.maybe(Self::number));
        (raft.halted, raft.missing, raft.departed) = (self.maybe(Self::word), self.maybe(Self::number), self.flip());
        (raft.terms_moved, raft.election_timeout_min_ms, raft.election_timeout_max_ms) =
            (self.number(), self.number(), self.number());
        diagnostics.registry.forgotten = self.some(Self::node);
        diagnostics.registry.superseded = self.some(|d| (d.node(), d.node()));
        diagnostics.registry.holders = self.some(|d| (d.word(), d.node(), d.number()));
        diagnostics.registry.draining = self.some(|d| (d.node(), d.number()));
        diagnostics.registry.pinned = self.some(|d| (d.node(), ["voter", "learner"][usize::from(d.flip())].to_owned()));
        diagnostics.level = LevelDiagnostics { log: u32::from(self.byte() % 4), supports: u32::from(self.byte() % 4) };
        diagnostics.autopilot =
            AutopilotDiagnostics { voters_target: u32::from(self.byte() % 8), upgrade_off: self.flip() };
        diagnostics.dials =
            self.some(|d| FailedJoin { seed: d.word(), trouble: d.trouble(), ago_ms: d.number(), count: d.number() });
        diagnostics.knocks = self.some(|d| FailedInbound {
            from: d.word(),
            trouble: d.trouble(),
            ago_ms: d.number(),
            count: d.number(),
        });
        diagnostics.disk.hangs_ms = self.maybe(Self::number);
        diagnostics.disk.space.free = self.maybe(Self::number);
        diagnostics.disk.space.reserve = self.number();
        diagnostics.clock.wall_us = self.signed();
        diagnostics.clock.jumped = self.maybe(|d| (d.signed(), d.number()));
        diagnostics.clock.stalled = self.maybe(|d| (d.number(), d.number()));
        diagnostics.certificate = self.maybe(|d| CertificateDiagnostics {
            not_before: d.signed(),
            not_after: d.signed(),
            ..CertificateDiagnostics::default()
        });
        diagnostics.problems = self.some(|d| Problem { code: d.maybe(Self::word), text: d.word() });
        diagnostics
    }
}

proptest! {
    /// Diagnostics come from remote machines, so any input must produce a diagnosis. Every finding has evidence and a
    /// next step, and no cause is reported twice for the same subject.
    #[test]
    fn arbitrary_diagnostics_yield_well_formed_findings(bytes in proptest::collection::vec(any::<u8>(), 0..2_000)) {
        let mut draw = DiagnosticsGenerator(bytes.iter());
        let picture = draw.maybe(|d| ClusterDiagnostics {
            own: d.diagnostics(),
            others: d.some(|d| PeerDiagnostics { node: d.maybe(DiagnosticsGenerator::node), name: d.word(), addr: d.word(), facts: d.maybe(DiagnosticsGenerator::diagnostics), trouble: d.maybe(DiagnosticsGenerator::trouble) }),
        });
        let local = draw.maybe(|d| LocalFacts {
            data: d.word(),
            troubles: d.some(|d| LocalTrouble { word: d.word(), text: d.word() }),
            locked: d.flip(),
            node: d.maybe(DiagnosticsGenerator::node),
            boot: d.number(),
            fsync_us: d.maybe(|d| (d.number(), d.number())),
            ..LocalFacts::default()
        });
        let probes = draw.some(|d| PeerDiagnostics { facts: d.maybe(DiagnosticsGenerator::diagnostics), trouble: d.maybe(DiagnosticsGenerator::trouble), ..PeerDiagnostics::default() });
        let case = Case { picture, local, probes, unreachable: draw.maybe(DiagnosticsGenerator::trouble), now_us: draw.signed() };
        let diagnosis = diagnose(&case);
        let mut reported = std::collections::BTreeSet::new();
        for finding in &diagnosis.findings {
            prop_assert!(!finding.evidence.is_empty() && !finding.next.is_empty(), "{:?}", finding);
            prop_assert!(reported.insert((finding.cause, finding.about.clone())), "{:?} twice", finding);
        }
        let order: Vec<_> = diagnosis.findings.iter().map(|f| (std::cmp::Reverse(f.severity), f.cause)).collect();
        prop_assert!(order.is_sorted());
    }
}
