//! Creating topics, and the distribution of the catalog.

use super::{TIMEOUT_US, cluster, cluster_with_topic, topic_plan};
use crate::node::{CatalogDigest, Input, PeerMessage, ShardsMessage};
use crate::sim::client::{OperationKind, topic_name};
use crate::sim::invariant::Invariant;
use crate::sim::logs::LogName;
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;
use quorate_protocol::api::{Code, Effect};
use quorate_protocol::codec;
use quorate_protocol::topics::shard_index;
use sha2::{Digest, Sha256};

/// Each round creates and deletes a topic while an agent loses power one step later than in the round before.
#[test]
fn power_loss_between_any_two_steps_leaves_one_replica_or_none() {
    let mut w = cluster(topic_plan(3));
    let agent = (w.leader().unwrap() + 1) % 3;
    for steps in 0.. {
        w.act(&Action::CrashAtFolderStep { agent, steps, down_us: 100 * MS });
        // The first creation also enables topics, so the power may fail before the replicas are assigned.
        let creation = w.creation_of(1, 1);
        if w.ask_main_leader(creation).is_err() {
            w.wait_converged(TIMEOUT_US);
            w.create_topic_ok(1, 1);
        }
        let shard = w.shards_of(1)[0];
        w.assert_shard_serves(shard, &[]);
        w.ask_main_leader(w.deletion_of(1)).unwrap();
        w.wait_for("all replicas are deleted", TIMEOUT_US, |w| w.undeleted_shard().is_none());
        if w.machines[agent].crash_at_folder_step.is_some() {
            assert!(steps >= 14, "only {steps} steps");
            break;
        }
        w.wait_for("the agent is back", TIMEOUT_US, |w| w.check_converged().is_ok());
    }
}

/// Appends with an id need a feature level, which the shard must take from the catalog instead of from its members.
#[test]
fn shard_raises_its_level_although_an_initial_member_never_started() {
    let mut w = cluster(topic_plan(3));
    let leader = w.leader().unwrap();
    let (dead, kind) = ((leader + 1) % 3, w.creation_of(0, 1));
    let creation = w.send_to_log(leader, LogName::Main, kind, TIMEOUT_US);
    while w.checker.catalog().topics.is_empty() && !w.is_finished(creation.unwrap()) {
        w.run_to(w.at + 100);
    }
    w.act(&Action::Reset { agent: dead });
    w.hold_down(dead);
    w.await_answer(creation).unwrap();
    let shard = w.shards_of(0)[0];
    assert!(w.holders_of(shard).contains(&dead) && !w.has_folder(dead, shard));
    w.wait_for("the level is raised", TIMEOUT_US, |w| w.shard_checkers[&shard].level().is_some());
    w.ask_log(leader, LogName::Shard(shard), OperationKind::IdempotentAppend { first: 1_000, count: 1 }).unwrap();
    w.release_held(dead);
    w.assert_shard_serves(shard, &[]);
}

#[test]
fn key_of_another_shard_is_refused_by_leader_and_followers() {
    let (mut w, shards) = cluster_with_topic(3, 2);
    let own = shard_index(b"alice", 2) as usize;
    for agent in 0..3 {
        let misrouted = w.begin_shard_append(agent, shards[1 - own], "alice", 0);
        let failure = w.await_answer(misrouted).unwrap_err();
        assert_eq!((failure.code, failure.effect), (Code::Invalid, Effect::NotApplied), "{failure}");
        let routed = w.begin_shard_append(agent, shards[own], "alice", 0);
        w.await_answer(routed).unwrap();
    }
}

#[test]
fn holder_that_starts_alone_with_bootstrap_creates_no_main_log() {
    let (mut w, shards) = cluster_with_topic(5, 2);
    let (holder, _) = w.holder_outside_main_log(&shards);
    (0..5).for_each(|agent| w.hold_down(agent));
    let machine = &mut w.machines[holder];
    (machine.bootstrap, machine.join, machine.known) = (true, Vec::new(), Vec::new());
    w.release_held(holder);
    w.run_to(w.at + 20 * SECOND);
    w.assert_no_violation();
    assert!(w.machines[holder].is_up() && w.machines[holder].main.durable.log.is_empty());
}

impl World {
    /// Makes `from` announce and send the encoded catalog `bytes` to `to`.
    fn claim_catalog(&mut self, from: usize, to: usize, version: u64, bytes: &[u8]) {
        let (node, main_log) = (self.machines[from].node, *self.log_ids.first().unwrap());
        let digest = CatalogDigest { main_log, version, hash: Sha256::digest(bytes).into() };
        for message in [ShardsMessage::Digest(digest), ShardsMessage::Catalog(bytes.to_vec())] {
            self.feed(to, Input::Peer { node, message: PeerMessage::Shards(Box::new(message)) });
            self.run_to(self.at + 300 * MS);
        }
    }
}

#[test]
fn catalog_that_only_one_agent_claims_changes_nothing_on_a_holder() {
    let (mut w, shards) = cluster_with_topic(5, 2);
    let ((holder, shard), leader) = (w.holder_outside_main_log(&shards), w.leader().unwrap());
    let (mut forged, saved) = (w.checker.catalog().clone(), w.machines[holder].catalog.clone());
    forged.version += SECOND;
    forged.topics.remove(&topic_name(0));
    forged.shards.values_mut().for_each(|shard| shard.is_deleted = true);
    let bytes = codec::encode_named(&forged);
    w.claim_catalog(leader, holder, forged.version, &bytes);
    w.run_to(w.at + 5 * SECOND);
    assert_eq!(w.machines[holder].catalog, saved);
    assert_eq!(w.list_topics_at(holder).topics.len(), 1);
    w.assert_shard_serves(shard, &[]);

    // The forgery is well-formed: the holder accepts it from two agents.
    let second = w.main_members().into_iter().find(|member| *member != leader).unwrap();
    w.claim_catalog(second, holder, forged.version, &bytes);
    assert_eq!(w.checker.violation().map(|violation| violation.invariant), Some(Invariant::DeletedByOrder));
}

/// The agents report their capacity only once topics are enabled, which takes longer here than the usual wait.
#[test]
fn first_topic_waits_for_agents_with_slow_disks() {
    let mut w = cluster(topic_plan(3));
    let leader = w.leader().unwrap();
    w.set_sync_time((0..3).filter(|agent| *agent != leader), 4 * SECOND, 4 * SECOND);
    let kind = w.creation_of(0, 1);
    let creation = w.send_to_log(leader, LogName::Main, kind, 120 * SECOND).unwrap();
    w.wait_for("the request ends", 120 * SECOND, |w| w.is_finished(creation));
    w.await_answer(Some(creation)).unwrap();
    assert_eq!(w.holders_of(w.shards_of(0)[0]).len(), 3);
}

/// An agent that is merely slow refutes the suspicion.
#[test]
fn topic_without_a_majority_is_refused_only_once_the_suspected_agents_have_failed() {
    let (mut w, _) = cluster_with_topic(5, 1);
    let leader = w.leader().unwrap();
    let follower = w.main_members().into_iter().find(|member| *member != leader).unwrap();
    for agent in (0..5).filter(|agent| ![leader, follower].contains(agent)) {
        w.act(&Action::Pause { agent, for_us: 120 * SECOND });
    }
    w.run_to(w.at + 5 * SECOND);
    let create = OperationKind::CreateTopic { topic: 1, shards: 1, replicas: 5, nonce: 1 };
    let creation = w.send_to_log(leader, LogName::Main, create, 60 * SECOND).unwrap();
    w.wait_for("the request ends", 60 * SECOND, |w| w.is_finished(creation));
    let failure = w.await_answer(Some(creation)).unwrap_err();
    assert!(failure.code == Code::Refused && failure.what.contains("is failed in gossip"), "{failure}");
}

impl World {
    /// Keeps `count` followers of the main log or agents without it down, and waits until they have failed.
    fn fail_agents(&mut self, count: usize) -> Vec<usize> {
        let absent: Vec<usize> =
            (0..self.machines.len()).rev().filter(|it| Some(*it) != self.leader()).take(count).collect();
        absent.iter().for_each(|agent| self.hold_down(*agent));
        self.run_to(self.at + 15 * SECOND);
        absent
    }
}

/// The absent agent has never reported its capacity, because this is the cluster's first topic.
#[test]
fn majority_creates_a_topic_and_the_absent_agent_catches_up() {
    let mut w = cluster(topic_plan(3));
    let absent = w.fail_agents(1)[0];
    let shards = w.create_topic_ok(0, 6);
    w.run_to(w.at + 30 * SECOND);
    for shard in &shards {
        let holders = w.holders_of(*shard);
        assert!(holders.len() == 3 && holders[0] != absent, "{holders:?}");
        w.assert_shard_serves(*shard, &[]);
    }
    w.release_held(absent);
    w.check_shards();
    let preferred = |w: &mut World| shards.iter().filter(|shard| w.holders_of(**shard)[0] == absent).count();
    w.wait_for("it gets its share of the leaders", 3 * TIMEOUT_US, |w| {
        preferred(w) == 2 && w.unsettled_shard().is_none()
    });
}

#[test]
fn absent_agents_get_only_the_replicas_for_which_too_few_are_present() {
    for (down, replicas, absent_replicas) in [(2, 3, 0), (1, 5, 1), (2, 5, 2)] {
        let mut plan = topic_plan(5);
        plan.knobs.replicas_max = 5;
        let mut w = cluster(plan);
        let absent = w.fail_agents(down);
        w.ask_main_leader(OperationKind::CreateTopic { topic: 0, shards: 4, replicas, nonce: 1 }).unwrap();
        for holders in w.shards_of(0).into_iter().map(|shard| w.holders_of(shard)) {
            let on_absent = holders.iter().filter(|holder| absent.contains(holder)).count();
            assert_eq!((holders.len(), on_absent), (replicas as usize, absent_replicas));
            assert!(!absent.contains(&holders[0]));
        }
    }
}

#[test]
fn agent_that_went_down_with_a_full_disk_blocks_no_topic() {
    let (mut w, _) = cluster_with_topic(3, 1);
    let full = (0..3).rfind(|agent| Some(*agent) != w.leader()).unwrap();
    w.act(&Action::FullDisk { agent: full, free: 0, for_us: 3_600 * SECOND });
    w.run_to(w.at + 15 * SECOND);
    let creation = w.creation_of(1, 1);
    assert!(w.ask_main_leader(creation).unwrap_err().what.contains("has too little disk space"));
    assert_eq!(w.fail_agents(1), [full]);
    let shards = w.create_topic_ok(1, 1);
    assert_eq!(w.holders_of(shards[0]).last(), Some(&full));
}

#[test]
fn topic_that_was_created_without_an_agent_can_be_deleted_before_that_returns() {
    let mut w = cluster(topic_plan(3));
    let absent = w.fail_agents(1)[0];
    w.create_topic_ok(0, 2);
    w.ask_main_leader(w.deletion_of(0)).unwrap();
    w.release_held(absent);
    w.wait_for("all replicas are deleted", 2 * TIMEOUT_US, |w| w.undeleted_shard().is_none());
}

#[test]
fn drained_or_unstable_agent_gets_replicas_but_no_leadership() {
    for is_drained in [true, false] {
        let mut plan = topic_plan(3);
        plan.knobs.flap_window_us = 600 * SECOND;
        let mut w = cluster(plan);
        let agent = (w.leader().unwrap() + 1) % 3;
        if is_drained {
            w.ask_main_leader(OperationKind::Drain { agent, undo: false }).unwrap();
        } else {
            w.repeat_outage(&[Action::Kill { agent, down_us: 20 * SECOND }]);
        }
        let shards = w.create_topic_ok(0, 6);
        w.run_to(w.at + 30 * SECOND);
        for shard in shards {
            assert_eq!(w.holders_of(shard).iter().position(|it| *it == agent).map(|at| at > 0), Some(true));
            w.assert_shard_serves(shard, &[agent]);
        }
    }
}
