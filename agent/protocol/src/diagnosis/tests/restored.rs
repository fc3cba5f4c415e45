//! Tests for voters restored from backups. `BackupsRestored` is reported if no quorum can form because the voters
//! reject each other. It is not reported if starting a stopped voter would restore the quorum.

use super::*;

/// Returns the diagnostics of a running, leaderless voter that has rejected the nodes in `refuses` as stale.
fn voter(node: u64, refuses: &[u64]) -> AgentDiagnostics {
    let mut diagnostics =
        AgentDiagnostics { name: format!("n{node}"), node, data: format!("/data/n {node}"), ..healthy() };
    leaderless(&mut diagnostics);
    diagnostics.raft.last = 10 + node;
    diagnostics.members = [1, 2, 3].into_iter().filter(|other| *other != node).map(member).collect();
    diagnostics.members.iter_mut().for_each(mark_failed);
    let rejected_peer = |node: &u64| RejectedAgent {
        node: *node,
        name: format!("n{node}"),
        detail: "stale".into(),
        why: "an old backup".into(),
        ..RejectedAgent::default()
    };
    diagnostics.strangers = refuses.iter().map(rejected_peer).collect();
    diagnostics
}

/// The voters were backed up one after another. A later backup therefore remembers a higher boot number (start count)
/// for a peer than that peer's own, earlier backup contains. After the restore, each voter rejects the voters that were
/// backed up earlier.
#[test]
fn recover_command_is_advised_when_restored_voters_reject_each_other() {
    let all = || [voter(1, &[]), voter(2, &[1]), voter(3, &[1, 2])];
    for queried in 0..3 {
        let mut others = all().to_vec();
        let own = others.remove(queried);
        let found = diagnose(&case(own, others)).findings;
        assert_eq!(found.iter().map(|f| f.cause).collect::<Vec<_>>(), [Cause::BackupsRestored], "{found:?}");
        let (first, second) = (&found[0].next[0], &found[0].next[1]);
        assert!(first.contains(&format!("`quorate recover --data '/data/n {}'`", queried + 1)), "{first}");
        assert!(second.contains("n3 holds the most entries"), "{second}");
    }
}

/// One voter runs on an old backup and another is merely down. Starting the stopped voter restores the quorum without
/// data loss.
#[test]
fn starting_stopped_voter_is_advised_before_recovery() {
    let found = diagnose(&case(voter(3, &[1]), vec![voter(1, &[])])).findings;
    let down = found.iter().find(|f| f.cause == Cause::QuorumDown).unwrap_or_else(|| panic!("{found:?}"));
    assert!(down.next[0].starts_with("start n2 with its data directory"), "{down:?}");
    assert!(found.iter().all(|f| f.cause != Cause::BackupsRestored), "{found:?}");
    assert!(found.iter().any(|f| f.cause == Cause::DirectoryCopied && f.about == "n1"), "{found:?}");
}

/// If the cluster has a leader, an old backup affects only the restored agent.
#[test]
fn single_restored_voter_is_reported_as_copied_directory() {
    let mut own = healthy();
    own.strangers = voter(2, &[3]).strangers;
    mark_failed(&mut own.members[1]);
    assert_eq!(causes(&case(own, vec![])), [Cause::DirectoryCopied]);
}

/// `quorate recover` gives the log a new id. An agent that the recovery removed keeps the old id, which must not be
/// mistaken for a second bootstrapped log.
#[test]
fn recovered_log_is_not_reported_as_second_bootstrap() {
    let mut dropped = voter(1, &[]);
    dropped.members.clear();
    let mut recovered =
        AgentDiagnostics { node: 2, name: "n2".into(), log_id: Some("bb".into()), members: vec![], ..healthy() };
    recovered.raft.voters = vec![2];
    let logs = |recovered: &AgentDiagnostics| causes(&case(dropped.clone(), vec![recovered.clone()]));
    assert!(logs(&recovered).contains(&Cause::TwoHistories));
    recovered.registry.forgotten = vec![1];
    assert_eq!(logs(&recovered), [Cause::NodeRemoved]);
}

/// The cluster was restored from a backup. One agent of the original cluster was not reset, and connects to the
/// restored cluster. Whichever agent is queried, the advice says which agent has the newer records before it
/// offers to discard them.
#[test]
fn finding_distinguishes_restored_log_from_original() {
    let old = [7; 16];
    let new = crate::api::log_id::restored([9; 16], &old);
    let (old, new) = (hex::encode(old), hex::encode(new));
    let of_log = |node: u64, log: &str| {
        let (name, log_id) = (format!("n{node}"), Some(log.into()));
        AgentDiagnostics { name, node, log_id, members: vec![], ..healthy() }
    };
    for (queried, other) in [(of_log(1, &new), of_log(2, &old)), (of_log(2, &old), of_log(1, &new))] {
        let found = diagnose(&case(queried, vec![other])).findings;
        let two = found.iter().find(|f| f.cause == Cause::TwoHistories).unwrap_or_else(|| panic!("{found:?}"));
        assert!(two.title.contains(&format!("log {new} was restored from a backup of log {old}")), "{two:?}");
        assert!(two.next[0].starts_with("only n2 can have records from after the backup"), "{two:?}");
        assert!(two.next[1].contains(&format!("on every agent of log {old}: stop it")), "{two:?}");
    }
}
