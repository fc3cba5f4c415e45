//! Tests of leaving: a member that announced its leave is reported as left, however its process ends.

use crate::cluster::*;
use quorate_membership::{Input, Output, Phase, State};
use std::assert_matches;

#[test]
fn leaving_member_is_reported_as_left_never_failed() {
    for n in [2, 3, 10, 50] {
        for loss in [0, 150] {
            let mut c = Cluster::of(n, n + loss);
            c.converge(30 * S);
            c.run(S);
            c.clear_events();
            c.loss_per_mille = loss;
            c.input(n, Input::Leave);
            let gone = c.wait_until(10 * S, "leaving", |c| c.agents[&n].left);
            // The process exits once the leave is complete.
            c.crash(n);
            let all = c.wait_until(10 * S, "left", |c| c.all_see(n, State::Left));
            println!("{n} agents, loss {loss}: done after {} ms, known to all {} ms later", gone / MS, all / MS);
            c.run(60 * S);
            assert!(c.all_see(n, State::Left), "{}", c.describe());
            for at in c.up() {
                let events = c.events(at);
                let about: Vec<_> = events.iter().filter(|e| e.ends_with(&format!(" {n}"))).collect();
                assert_eq!(about, [&format!("leaving {n}"), &format!("left {n}")], "at {at}");
                assert!(!c.agents[&at].core.is_alive(n));
                assert_eq!(c.agents[&at].core.alive_count() as u64, n - 1);
            }
        }
    }
}

#[test]
fn member_that_crashes_while_leaving_is_reported_as_left() {
    let mut c = Cluster::of(6, 7);
    c.converge(10 * S);
    c.run(S);
    c.clear_events();
    c.input(6, Input::Leave);
    c.wait_until(S, "the intent", |c| c.all_see(6, State::Leaving));
    c.crash(6);
    assert!(!c.agents[&6].left, "it died before it was done");
    c.wait_until(10 * S, "left", |c| c.all_see(6, State::Left));
    assert_eq!(c.events(1), ["leaving 6", "left 6"]);
}

#[test]
fn sole_member_leaves_immediately_and_stays_inactive() {
    let mut c = Cluster::of(1, 1);
    c.run(S);
    c.input(1, Input::Leave);
    assert!(c.agents[&1].left);
    let core = &mut c.agents.get_mut(&1).unwrap().core;
    assert_eq!(core.status().phase, Phase::Left);
    assert_eq!(core.poll_timeout(), None);
    core.handle(quorate_membership::Now::default(), Input::Exchange { from: 2, bytes: vec![] });
    assert_matches!(core.poll_output(), Some(Output::ExchangeReply { to: 2, .. }), "a request is always answered");
    core.handle(quorate_membership::Now::default(), Input::Leave);
    assert_eq!(core.poll_output(), None);
}

#[test]
fn new_member_learns_of_members_that_left_or_failed_earlier() {
    let mut c = Cluster::of(4, 3);
    c.converge(10 * S);
    c.run(S);
    c.input(4, Input::Leave);
    c.wait_until(5 * S, "leaving", |c| c.agents[&4].left);
    c.crash(4);
    c.crash(3);
    c.wait_until(20 * S, "failure", |c| c.all_see(3, State::Failed) && c.all_see(4, State::Left));
    c.start(5, vec![addr(2)]);
    c.run(2 * S);
    assert_eq!(c.state(5, 4), Some(State::Left), "{}", c.describe());
    assert_eq!(c.state(5, 3), Some(State::Failed));
    assert!(c.events(5).iter().all(|e| e.starts_with("joined")), "they were gone before it came: {:?}", c.events(5));
}

#[test]
fn departed_members_are_reaped_after_timeout_and_never_reappear() {
    let mut c = Cluster::new(5);
    c.options.tombstone_timeout = std::time::Duration::from_mins(2);
    for node in 1..=5 {
        c.start(node, vec![addr(1)]);
    }
    c.converge(10 * S);
    c.crash(5);
    c.input(4, Input::Leave);
    c.wait_until(20 * S, "gone", |c| c.all_see(5, State::Failed) && c.all_see(4, State::Left));
    c.crash(4);
    c.run(60 * S);
    assert!(c.all_see(5, State::Failed));
    c.run(70 * S);
    let forgotten = |c: &Cluster| c.up().into_iter().all(|at| c.state(at, 4).is_none() && c.state(at, 5).is_none());
    assert!(forgotten(&c), "{}", c.describe());
    c.run(300 * S);
    assert!(forgotten(&c), "rumours raised the dead: {}", c.describe());
    assert_eq!(c.events(1).iter().filter(|e| e.starts_with("reaped")).count(), 2);
}

/// A member that wakes from a long pause still lists one that the others have dropped. It must spread it neither to
/// them, nor to a member that has joined since.
#[test]
fn member_that_wakes_from_long_pause_does_not_bring_dropped_member_back() {
    let mut c = Cluster::new(7);
    c.options.tombstone_timeout = std::time::Duration::from_mins(10);
    for node in 1..=4 {
        c.start(node, vec![addr(1)]);
    }
    c.converge(10 * S);
    c.cut(&[3], &[1, 2, 4]);
    c.run(S);
    c.stop(3);
    c.crash(4);
    c.wait_until(700 * S, "both are dropped", |c| [1, 2].iter().all(|at| c.state(*at, 4).is_none()));
    c.run(10 * S);
    c.start(5, vec![addr(1)]);
    c.run(10 * S);
    c.clear_events();
    c.heal();
    c.wake(3);
    c.converge(60 * S);
    c.run(120 * S);
    assert!(c.up().into_iter().all(|at| c.state(at, 4).is_none()), "{}", c.describe());
    for at in [1, 2, 5] {
        assert!(c.events(at).iter().all(|event| !event.ends_with(" 4")), "{at}: {:?}", c.events(at));
    }
}

/// An unanswered ping is repeated over a stream, with the updates that it has carried. The other members have restarted,
/// so they do not remember that they have dropped a member.
#[test]
fn repeated_pings_of_a_woken_member_do_not_bring_dropped_member_back() {
    let others = [1, 2, 5, 6];
    for seed in 1..=5 {
        let mut c = Cluster::of(6, seed);
        c.converge(10 * S);
        c.cut(&[3], &others);
        c.run(S);
        c.stop(3);
        c.crash(4);
        c.run(700 * S);
        others.into_iter().for_each(|node| c.crash(node));
        others.into_iter().for_each(|node| c.start(node, vec![addr(1)]));
        c.run(30 * S);
        c.heal();
        c.datagrams_blocked = true;
        c.wake(3);
        c.converge(120 * S);
        c.run(60 * S);
        assert!(others.iter().all(|at| c.state(*at, 4).is_none()), "seed {seed}\n{}", c.describe());
    }
}

/// Each side of a partition drops the other. The members return once the sides meet, although they did not restart.
#[test]
fn members_that_were_dropped_during_a_partition_return() {
    let mut c = Cluster::new(8);
    c.options.tombstone_timeout = std::time::Duration::from_mins(1);
    for node in 1..=5 {
        c.start(node, vec![addr(1)]);
    }
    c.converge(10 * S);
    c.cut(&[1, 2, 3], &[4, 5]);
    c.wait_until(180 * S, "the sides are dropped", |c| c.state(1, 5).is_none() && c.state(5, 2).is_none());
    c.run(70 * S);
    c.heal();
    c.start(6, vec![addr(1), addr(4)]);
    c.converge(120 * S);
}

/// After members have permanently removed a failed node, they never add it again. This holds even if other members
/// gossip about the node, or if the node restarts.
#[test]
fn permanently_removed_node_is_not_restored_by_gossip() {
    let mut c = Cluster::of(5, 31);
    c.converge(10 * S);
    c.crash(5);
    c.wait_until(20 * S, "failure", |c| c.all_see(5, State::Failed));
    for at_node in [1, 2] {
        c.input(at_node, Input::Forget { node: 5 });
    }
    c.run(60 * S);
    let sees = |c: &Cluster, at| c.agents[&at].core.member(5).map(|m| m.state);
    assert_eq!([1, 2, 3, 4].map(|at| sees(&c, at)), [None, None, Some(State::Failed), Some(State::Failed)]);
    c.restart(5, addr(5));
    c.run(20 * S);
    assert_eq!([1, 2].map(|at| sees(&c, at)), [None, None]);
    assert_eq!(c.agents[&1].core.alive_count(), 4);
}

/// A node can be removed permanently before its failure has been detected.
#[test]
fn node_can_be_removed_before_its_failure_is_detected() {
    let mut c = Cluster::of(3, 32);
    c.converge(10 * S);
    c.crash(3);
    for at_node in [1, 2] {
        c.input(at_node, Input::Forget { node: 3 });
    }
    c.run(60 * S);
    for at in [1, 2] {
        assert!(c.agents[&at].core.member(3).is_none());
        assert_eq!(c.agents[&at].core.alive_count(), 2);
    }
}
