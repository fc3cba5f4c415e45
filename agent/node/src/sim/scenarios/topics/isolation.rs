//! Trouble in one log does not affect the others.

use super::{cluster, cluster_with_topic, topic_plan};
use crate::node::ShardKey;
use crate::sim::client::OperationKind;
use crate::sim::logs::LogName;
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;
use quorate_protocol::api::{Code, Effect};
use quorate_protocol::topics::TopicState;

#[test]
fn shards_serve_after_all_main_voters_die_and_all_others_restart() {
    let (mut w, mut shards) = cluster_with_topic(9, 6);
    let dead = w.main_members();
    assert_eq!(dead.len(), 3);
    dead.iter().for_each(|voter| w.hold_down(*voter));
    shards.retain(|shard| w.holders_of(*shard).iter().filter(|holder| dead.contains(holder)).count() <= 1);
    assert!(shards.len() >= 2, "{shards:?}");
    shards.iter().for_each(|shard| w.assert_shard_serves(*shard, &[]));
    w.act(&Action::CrashAll { down_us: SECOND });
    shards.iter().for_each(|shard| w.assert_shard_serves(*shard, &[]));
    for agent in (0..9).filter(|agent| !dead.contains(agent)) {
        w.wait_for("a new client finds the leaders", 15 * SECOND, |w| {
            let listed = w.list_topics_at(agent).topics.remove(0).shards;
            shards.iter().all(|shard| listed.iter().any(|info| info.shard == shard.number && info.leader.is_some()))
        });
    }
}

#[test]
fn shard_without_leader_refuses_appends_long_before_their_timeout() {
    let (mut w, shards) = cluster_with_topic(3, 2);
    for agent in [1, 2] {
        w.act(&Action::LoseShardFolder { agent, shard: 0, down_us: 100 * MS });
    }
    w.assert_shard_serves(shards[1], &[]);
    w.run_to(w.at + 3 * SECOND);
    let sent_at = w.at;
    let failure = w.append_to_shard(0, shards[0], 0).unwrap_err();
    assert_eq!((failure.code, failure.effect), (Code::NoQuorum, Effect::NotApplied), "{failure}");
    assert!(w.at - sent_at < 1_500 * MS, "after {} us of simulated time", w.at - sent_at);
}

/// The checker reports an answer that comes after the deadline. Periodic work of shards waits for a shared round.
#[test]
fn shard_answers_at_the_deadline_of_a_request_and_not_in_the_next_round() {
    let (mut w, shards) = cluster_with_topic(3, 2);
    for timeout_us in (0..10).map(|step| 30 * MS + step * 7 * MS) {
        let wait = w.send_to_log(0, LogName::Shard(shards[0]), OperationKind::Await { next: 1_000 }, timeout_us);
        w.await_answer(wait).unwrap_err();
    }
}

#[test]
fn trimmed_shard_resets_one_replica_and_no_other_log_notices() {
    let (mut w, shards) = cluster_with_topic(3, 2);
    let (trimmed, log) = (shards[0], LogName::Shard(shards[0]));
    // The preferred leader of the other shard would take it back when it returns.
    let (leader, other_leader) = (w.holders_of(trimmed)[0], w.holders_of(shards[1])[0]);
    let behind = (0..3).find(|agent| ![leader, other_leader].contains(agent)).unwrap();
    w.hold_down(behind);
    let end = w.machines[behind].shards[&trimmed].log.durable.log.len() as u64;
    w.wait_for("the shard is trimmed beyond the stopped replica", 60 * SECOND, |w| {
        (0..10).for_each(|_| drop(w.append_to_shard(leader, trimmed, 1_000).unwrap()));
        let before = w.shard_checkers[&trimmed].acked_next();
        w.ask_log(leader, log, OperationKind::Trim { before }).unwrap();
        w.run_to(w.at + SECOND);
        w.machines[leader].replica(log).unwrap().1.reader.first_index().0 > end + 1
    });
    let epochs = |w: &World| {
        let machine = &w.machines[behind];
        [LogName::Main, LogName::Shard(shards[1])].map(|log| machine.stored(log).unwrap().durable.boot_epoch)
    };
    let (before, terms) = (epochs(&w), (w.checker.term(), w.shard_leader(shards[1])));
    w.release_held(behind);
    w.assert_shard_serves(trimmed, &[]);
    assert_eq!((w.counters.get("shard replicas reset"), w.counters.get("logs reset")), (1, 0));
    assert_eq!(epochs(&w), before.map(|epoch| epoch + 1), "the other logs were opened once");
    assert_eq!((w.checker.term(), w.shard_leader(shards[1])), terms);
}

/// All logs share the send queues to a peer, so the large entries of other shards can fill them.
#[test]
fn large_entry_that_does_not_fit_into_the_send_queue_is_soon_sent_again() {
    let mut plan = topic_plan(3);
    plan.knobs.segment_bytes = 1 << 20;
    let mut w = cluster(plan);
    let shard = w.create_topic_ok(0, 1)[0];
    w.wait_for("the preferred agents lead", 15 * SECOND, |w| w.unsettled_shard().is_none());
    let leader = w.holders_of(shard)[0];
    w.append_to_shard(leader, shard, 0).unwrap();
    w.run_to(w.at + SECOND);
    let (queue_frames, sent_at) = (std::mem::replace(&mut w.plan.knobs.queue_frames, 0), w.at);
    let append = w.begin_shard_append(leader, shard, "", 60_000);
    w.run_to(w.at + 20 * MS);
    w.plan.knobs.queue_frames = queue_frames;
    w.await_answer(append).unwrap();
    assert!((100 * MS..450 * MS).contains(&(w.at - sent_at)), "after {} us of simulated time", w.at - sent_at);
}

/// Each agent leads eight shards. With a send window for each, their appends would delay heartbeats for seconds.
#[test]
fn busy_shards_on_slow_links_keep_their_leaders() {
    const BYTES_PER_SECOND: u64 = 60_000;
    let mut plan = topic_plan(3);
    (plan.knobs.segment_bytes, plan.knobs.checkpoint_entries) = (1 << 20, 10_000);
    let mut w = cluster(plan);
    let shards = w.create_topic_ok(0, 24);
    w.wait_for("the preferred agents lead", 15 * SECOND, |w| w.unsettled_shard().is_none());
    let leaders = |w: &mut World| shards.iter().map(|shard| w.shard_leader(*shard)).collect::<Vec<_>>();
    let (before, main_term, end) = (leaders(&mut w), w.checker.term(), w.at + 6 * SECOND);
    w.network.bytes_per_second = Some(BYTES_PER_SECOND);
    let mut pending: Vec<(ShardKey, Vec<usize>)> = shards.iter().map(|shard| (*shard, Vec::new())).collect();
    let mut acknowledged = 0;
    while w.at < end {
        for (shard, appends) in &mut pending {
            for operation in appends.extract_if(.., |operation| w.is_finished(*operation)) {
                assert_eq!(w.outcome(operation).label(), "ok", "{:?}", w.outcome(operation));
                acknowledged += 1_000;
            }
            let leader = w.holders_of(*shard)[0];
            appends.resize_with(24, || w.begin_shard_append(leader, *shard, "", 1_000).unwrap());
        }
        w.run_to(w.at + 20 * MS);
    }
    w.assert_no_violation();
    assert_eq!((leaders(&mut w), w.checker.term()), (before, main_term), "there was an election");
    let percent = acknowledged * 100 / (3 * 6 * BYTES_PER_SECOND);
    assert!(percent >= 60, "{percent} % of the links");
}

/// The third voter is drained, so it cannot take over.
#[test]
fn voter_cut_off_from_leader_of_shard_is_a_problem_of_that_shard() {
    let (mut w, shards) = cluster_with_topic(3, 1);
    let (leader, _) = w.shard_leader(shards[0]).expect("one leads");
    let [cut_off, third] = [(leader + 1) % 3, (leader + 2) % 3];
    w.ask_main_leader(OperationKind::Drain { agent: third, undo: false }).unwrap();
    w.cut_link(leader, cut_off);
    w.run_to(w.at + 6 * SECOND);
    w.assert_reports_voter(&[leader, third], LogName::Shard(shards[0]), cut_off, 0);
    assert_eq!(w.list_topics_at(third).topics[0].shards[0].impaired, [w.machines[cut_off].name.clone()]);
}

/// The main log has five voters, and can spare any of them.
#[test]
fn broken_link_between_followers_degrades_the_shard_and_keeps_its_leader() {
    let mut plan = super::topic_plan(5);
    plan.knobs.replicas_max = 5;
    let (mut w, shards) = super::growing_cluster(plan, 5, (1, 3));
    w.wait_for("the preferred agent leads", 20 * SECOND, |w| w.unsettled_shard().is_none());
    let holders = w.holders_of(shards[0]);
    if w.leader() != Some(holders[0]) {
        w.ask_main_leader(super::OperationKind::Transfer { to: Some(holders[0]) }).unwrap();
    }
    w.cut_link(holders[1], holders[2]);
    w.run_to(w.at + 20 * SECOND);
    for agent in 0..5 {
        let shard = w.list_topics_at(agent).topics.remove(0).shards.remove(0);
        assert_eq!((shard.state, shard.tolerates, shard.broken_links.len()), (TopicState::Degraded, 0, 1));
    }
    for holder in &holders {
        assert_eq!(w.status_of(*holder, LogName::Shard(shards[0])).expect("it is up").tolerates, 0);
    }
    // The ends of the link suspect each other at times, which is another reason to refuse.
    let drain = |agent| super::OperationKind::Drain { agent, undo: false };
    w.wait_for("the refusal names the link", 20 * SECOND, |w| {
        let why = w.expect_refusal(holders[0], drain(holders[0]));
        why.contains("shard 1 of") && why.contains("cannot reach each other")
    });
    w.wait_for("a follower is drained", 20 * SECOND, |w| w.run_command(holders[0], drain(holders[1])).is_ok());
}
