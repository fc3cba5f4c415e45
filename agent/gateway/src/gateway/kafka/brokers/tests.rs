//! Tests the choice of brokers, their ids, and the replicas of a partition.

use super::*;

fn member(name: &str, state: &str, tag: &str) -> Member {
    Member {
        name: name.into(),
        id: 1,
        addr: "10.0.0.7:7373".into(),
        state: state.into(),
        raft: "voter".into(),
        lag: None,
        rtt_ms: None,
        version: String::new(),
        tags: [(TAG.into(), tag.into())].into(),
        draining: false,
        pinned: None,
    }
}

#[test]
fn agent_without_a_leader_sends_clients_to_all_members() {
    let members = [member("own", "alive", "a:1"), member("other", "failed", "b:1"), member("gone", "left", "c:1")];
    let chosen: std::collections::BTreeSet<_> =
        (0..64).map(|_| Brokers::among(&members, Ids::default()).for_log(0, None)).collect();
    assert_eq!(chosen, [Some(preferred_id("own")), Some(preferred_id("other"))].into());
}

#[test]
fn brokers_are_the_alive_and_undrained_members_with_a_valid_tag() {
    let brokers = Brokers::among(
        &[
            Member { raft: "leader".into(), ..member("named", "alive", "kafka.example.com:9092") },
            member("everywhere", "alive", "[::]:9093"),
            member("six", "alive", "[::1]:9094"),
            member("invalid", "alive", "yes"),
            member("failed", "failed", "10.0.0.8:9092"),
            Member { draining: true, ..member("drained", "alive", "10.0.0.9:9092") },
        ],
        Ids::default(),
    );
    let leader = brokers.named("six").unwrap().id;
    assert_eq!(brokers.for_log(1, Some("six")), Some(leader));
    let chosen: std::collections::BTreeSet<_> = (0..64).map(|shard| brokers.for_log(shard, Some("failed"))).collect();
    assert_eq!(chosen.len(), 3, "logs whose leader is no broker are spread over all brokers");
    let mut addrs: Vec<_> = brokers.into_list().into_iter().map(|it| format!("{} {}", it.host, it.port)).collect();
    addrs.sort();
    assert_eq!(addrs, ["10.0.0.7 9093", "::1 9094", "kafka.example.com 9092"]);
}

#[test]
fn unassigned_id_is_a_stable_hash_of_the_name() {
    assert_eq!(Ids::default().of(""), 0xd3_94c2);
}

#[test]
fn replicas_are_as_many_as_the_voters_and_include_the_announced_leader() {
    let assigned = ["a", "b", "c", "gateway"].map(String::from).into_iter().zip(1..).collect();
    let brokers = Brokers::among(&[], Ids { assigned });
    let replicas = |leader| {
        let Replicas { all, in_sync, .. } = brokers.replicas(leader, [("a", false), ("b", true), ("c", true)]);
        (all, in_sync)
    };
    assert_eq!(replicas(Some(3)), (vec![3, 1, 2], vec![3, 2]));
    assert_eq!(replicas(Some(4)), (vec![4, 1, 3], vec![4, 3]));
    assert_eq!(replicas(None), (vec![1, 2, 3], vec![2, 3]));
}
