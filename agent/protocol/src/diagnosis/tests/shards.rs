//! Tests for the rules about shards.

use super::*;
use crate::diagnosis::shards::ShardCase;
use crate::topics::{MoveInfo, ReplicaProblem, ReplicaProblemKind, ShardInfo, TopicInfo, TopicState};

/// Returns a case with one topic, whose shards have these states and are on n1, n2 and n3.
pub(super) fn topic(states: &[TopicState]) -> ShardCase {
    let names: Vec<String> = ["n1", "n2", "n3"].map(Into::into).into();
    let shard = |(shard, state): (u32, &TopicState)| ShardInfo {
        compaction: None,
        shard,
        log_id: [0; 16],
        state: *state,
        leader: (*state <= TopicState::Degraded).then(|| "n1".into()),
        term: 1,
        voters: names.clone(),
        learners: Vec::new(),
        target: names.clone(),
        tolerates: 0,
        first: 0,
        next: 0,
        bytes: 0,
        moving: None,
        addrs: Vec::new(),
        impaired: vec!["n3".into()],
        broken_links: Vec::new(),
        removed: Vec::new(),
    };
    let (state, shards) = (*states.iter().max().unwrap(), (1..).zip(states).map(shard).collect());
    ShardCase {
        topics: vec![TopicInfo {
            compaction: None,
            name: "t".into(),
            state,
            replicas: 3,
            shards,
            alias: None,
            kafka: Default::default(),
            kafka_config: Default::default(),
        }],
        ..ShardCase::default()
    }
}

fn causes_of(shards: &ShardCase) -> Vec<Cause> {
    shards.findings().iter().map(|finding| finding.cause).collect()
}

#[test]
fn shards_are_reported_once_for_each_topic_and_cause() {
    use TopicState::{Degraded, Deleting, Ready, Restoring, Unavailable};
    assert_eq!(causes_of(&topic(&[Ready, Ready])), []);
    assert_eq!(causes_of(&topic(&[Deleting])), []);
    assert_eq!(causes_of(&topic(&[Restoring])), [Cause::TopicRestoring]);
    let mixed = topic(&[Degraded, Ready, Unavailable, Degraded]);
    assert_eq!(causes_of(&mixed), [Cause::ShardNoQuorum, Cause::ShardDegraded]);
    assert_eq!(mixed.findings()[0].evidence, ["shard 3: needs 2 of n1, n2 and n3; impaired: n3"]);
    assert_eq!(topic(&[Unavailable; 12]).findings()[0].evidence.last().unwrap(), "and 4 more");
}

#[test]
fn new_topic_is_reported_only_if_a_replica_is_impaired() {
    let mut shards = topic(&[TopicState::Creating]);
    assert_eq!(causes_of(&shards), [Cause::ShardNoQuorum]);
    shards.topics[0].shards[0].impaired.clear();
    assert_eq!(causes_of(&shards), []);
}

#[test]
fn steps_that_were_taken_are_not_advised() {
    let advises_waiting = |shards: &ShardCase| shards.findings()[0].next[0].starts_with("wait");
    for state in [TopicState::Unavailable, TopicState::Restoring] {
        let mut shards = topic(&[state, state]);
        for shard in [1, 2] {
            assert!(!advises_waiting(&shards));
            let kind = ReplicaProblemKind::Offered;
            shards.problems.push(ReplicaProblem { agent: "n1".into(), shard, kind, what: String::new() });
        }
        assert!(advises_waiting(&shards));
    }
    let mut shards = topic(&[TopicState::Ready]);
    shards.topics[0].shards[0].target.truncate(2);
    assert_eq!([2, 3].map(|agents| advises_waiting(&ShardCase { agents, ..shards.clone() })), [false, true]);
}

#[test]
fn removed_agents_are_not_to_be_started() {
    let finding = |state, removed: &[&str]| {
        let mut shards = topic(&[state]);
        shards.topics[0].shards[0].removed = removed.iter().map(|name| (*name).into()).collect();
        shards.findings().remove(0)
    };
    let advises = |finding: &Finding, text: &str| finding.next.iter().any(|step| step.contains(text));
    let degraded = finding(TopicState::Degraded, &["n3"]);
    assert_eq!(degraded.evidence, ["shard 1: tolerates 0 more failures; removed or wiped: n3"]);
    assert!(advises(&degraded, "another agent takes over") && !advises(&degraded, "start the"), "{degraded:?}");
    let with_majority = finding(TopicState::Unavailable, &[]);
    assert!(advises(&with_majority, "another agent") && !advises(&with_majority, "recover"), "{with_majority:?}");
    let repairable = finding(TopicState::Unavailable, &["n2"]);
    assert!(advises(&repairable, "start the") && !advises(&repairable, "majority was removed"), "{repairable:?}");
    let lost = finding(TopicState::Unavailable, &["n2", "n3"]);
    assert!(advises(&lost, "`quorate recover --shard 1 --data DIR`") && !advises(&lost, "start the"), "{lost:?}");
}

#[test]
fn topic_with_one_replica_is_reported_once_the_cluster_has_enough_agents() {
    let mut shards = topic(&[TopicState::Ready]);
    shards.topics[0].shards[0].target.truncate(1);
    assert_eq!(causes_of(&ShardCase { agents: 2, ..shards.clone() }), []);
    assert_eq!(causes_of(&ShardCase { agents: 3, ..shards }), [Cause::ShardUnderReplicated]);
}

#[test]
fn shrunk_shard_is_reported_unless_it_is_getting_a_replica() {
    let mut shards = ShardCase { agents: 2, ..topic(&[TopicState::Ready]) };
    shards.topics[0].shards[0].target.truncate(2);
    assert_eq!(shards.findings()[0].evidence, ["shard 1: only on n1 and n2, of 3 wanted agents"]);
    shards.topics[0].shards[0].moving = Some(moving(0));
    assert_eq!(causes_of(&shards), []);
}

fn moving(stalled_secs: u32) -> MoveInfo {
    MoveInfo { from: vec!["n3".into()], to: vec!["n4".into()], percent: 40, stalled_secs }
}

#[test]
fn move_is_stuck_after_a_minute_without_progress() {
    let mut shards = topic(&[TopicState::Ready; 2]);
    shards.topics[0].shards[0].moving = Some(moving(59));
    assert_eq!(causes_of(&shards), []);
    shards.topics[0].shards[1].moving = Some(moving(180));
    assert_eq!(causes_of(&shards), [Cause::MoveStuck]);
    let evidence = "shard 2: the copy on n4 is at 40%, without progress for 3 min; impaired: n3";
    assert_eq!(shards.findings()[0].evidence, [evidence]);
}

#[test]
fn problems_of_replicas_are_merged_by_agent() {
    use ReplicaProblemKind::{Disk, Lost, UnknownFolder};
    let problem = |(shard, kind)| ReplicaProblem { agent: "n2".into(), shard, kind, what: "why".into() };
    let problems = [(1, UnknownFolder), (2, Lost), (3, Disk), (4, Lost)].map(problem).into();
    let shards = ShardCase { problems, ..ShardCase::default() };
    assert_eq!(causes_of(&shards), [Cause::ReplicaLost, Cause::ShardFolderFailed, Cause::UnknownFolder]);
    assert_eq!(shards.findings()[0].evidence, ["shard 2: why", "shard 4: why"]);
}

#[test]
fn advice_to_forget_a_voter_follows_a_warning_only_if_there_are_topics() {
    let mut own = healthy();
    mark_failed(&mut own.members[1]);
    let plain = diagnose(&case(own, vec![]));
    let (mut without, mut with) = (plain.clone(), plain.clone());
    ShardCase::default().add_to(&mut without);
    assert_eq!(without, plain);
    topic(&[TopicState::Ready]).add_to(&mut with);
    let [.., warning, forget] = &with.findings[0].next[..] else { panic!("{with:?}") };
    assert!(warning.starts_with("this cluster has topics") && forget.contains("quorate forget"), "{with:?}");
}
