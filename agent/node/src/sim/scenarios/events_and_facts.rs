//! User events and facts (gossiped key-value pairs) under network partitions.

use super::plan;
use crate::node::Reply;
use crate::sim::client::{OperationKind, OperationOutcome};
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;
use quorate_protocol::events::Notification;
use std::assert_matches;

/// Has `agent` write the value `n` to a fact (a gossiped key-value pair). This needs no quorum.
fn write_fact(w: &mut World, agent: usize, n: u64) {
    let operation = w.send_request(None, agent, OperationKind::Fact { number: n }, 5 * SECOND).expect("it is up");
    w.wait_for("a fact is written", SECOND, |w| w.is_finished(operation));
    assert_matches!(
        w.outcome(operation),
        OperationOutcome::Answered(Ok(Reply::Notification(Notification::Facts(_)))),
        "{:?}",
        w.outcome(operation)
    );
}

/// Returns each agent's values for the key `fact/0`.
fn fact_values(w: &World) -> Vec<Vec<String>> {
    let values = |facts: &quorate_protocol::shared_facts::Facts| {
        let values = facts.get("fact/0").map(|fact| fact.values().iter().filter_map(|value| value.value.clone()));
        values.into_iter().flatten().collect()
    };
    w.machines.iter().map(|m| values(m.process.as_ref().expect("it is up").node.facts())).collect()
}

/// Both sides of a partition write the same key. After healing, all agents show the same conflict, and one more write
/// resolves it.
#[test]
fn conflicting_fact_writes_across_partition_converge_after_healing() {
    let mut w = World::formed(5);
    write_fact(&mut w, 0, 3);
    w.wait_for("all hold it", SECOND, |w| fact_values(w) == vec![vec!["3"]; 5]);
    w.act(&Action::Halves { left: vec![0, 1] });
    w.run_to(w.at + 10 * SECOND);
    write_fact(&mut w, 1, 6);
    write_fact(&mut w, 4, 9);
    w.wait_for("each half holds its own", 2 * SECOND, |w| {
        fact_values(w) == vec![vec!["6"], vec!["6"], vec!["9"], vec!["9"], vec!["9"]]
    });
    w.act(&Action::Heal);
    w.wait_for("all hold both", 20 * SECOND, |w| {
        let fact_values = fact_values(w);
        fact_values[0].len() == 2 && fact_values.iter().all(|values| *values == fact_values[0])
    });
    write_fact(&mut w, 2, 12);
    w.wait_for("the conflict is over", 2 * SECOND, |w| fact_values(w) == vec![vec!["12"]; 5]);
    w.assert_no_violation();
}

/// One agent's clock runs three times too fast, so it forgets old events long before its peers do. The peers must not
/// deliver those events to it a second time.
#[test]
fn locally_expired_event_is_not_redelivered_by_peers() {
    let mut w = World::formed(3);
    w.run_to(w.at + 5 * SECOND);
    w.send_event(1, 0);
    w.run_to(w.at + 2 * SECOND);
    assert_eq!(w.events_received(0), 1);
    w.act(&Action::Pace { agent: 0, pace: 3_000 });
    w.act(&Action::Stop { agent: 1, down_us: SECOND });
    w.run_to(w.at + 300 * SECOND);
    w.send_event(2, 1);
    w.run_to(w.at + 10 * SECOND);
    assert_eq!(w.events_received(0), 2);
    w.assert_no_violation();
}

/// One agent's connections are reset repeatedly while events are sent. It receives every event, in order.
#[test]
fn events_arrive_in_order_despite_connection_resets() {
    let mut w = World::formed(4);
    w.run_to(w.at + 5 * SECOND);
    for number in 0..300 {
        if number % 30 == 10 {
            w.act(&Action::Reset { agent: 2 });
        }
        w.send_event(0, number);
        w.run_to(w.at + 5 * MS);
    }
    w.wait_for("it has heard all", 20 * SECOND, |w| w.events_received(2) == 300);
    assert!(w.received_in_order(2));
    w.assert_no_violation();
}

/// A partitioned agent receives each missed event once after healing. A newly started agent receives no earlier events.
#[test]
fn events_missed_during_partition_are_delivered_after_healing() {
    let mut four = plan(4);
    four.agents[3].start_us = 60 * SECOND;
    let mut w = World::new(four);
    w.wait_for("three vote", 20 * SECOND, |w| w.voters() == 3);
    w.run_to(25 * SECOND);
    w.act(&Action::Isolate { agent: 2 });
    w.run_to(w.at + 10 * SECOND);
    for number in 0..20 {
        w.send_event(0, number);
    }
    w.run_to(w.at + 2 * SECOND);
    assert_eq!((w.events_received(1), w.events_received(2)), (20, 0));
    w.act(&Action::Heal);
    w.wait_for("it has heard all", 20 * SECOND, |w| w.events_received(2) == 20);
    w.run_to(75 * SECOND);
    w.send_event(0, 20);
    w.wait_for("all hear what comes now", SECOND, |w| {
        w.events_received(0) == 21 && w.events_received(2) == 21 && w.events_received(3) == 1
    });
    w.assert_no_violation();
}

/// A starting agent ignores events that were sent before it started. It normally learns from a peer which events those
/// are. The bootstrapping agent ran alone at first, so it never got that information. It must still deliver delayed
/// events, and not mistake them for events from before its start. The test sends the first events either right after
/// the other agents join, or much later.
#[test]
fn delayed_events_are_not_mistaken_for_events_sent_before_agent_started() {
    for (together_us, in_time) in [(200 * MS, 1), (10 * SECOND, 0)] {
        let mut three = plan(3);
        three.agents[1..].iter_mut().for_each(|agent| agent.start_us = 10 * SECOND);
        let mut w = World::new(three);
        w.wait_for("three vote", 20 * SECOND, |w| w.voters() == 3);
        w.run_to(w.at + together_us);
        for number in 0..5 {
            if number == in_time {
                w.wait_for("the first ones arrive", SECOND, |w| w.events_received(0) as u64 == in_time);
                w.act(&Action::Cut { from: 1, to: 0 });
            }
            w.send_event(1, number);
        }
        w.run_to(w.at + 8 * SECOND);
        w.act(&Action::Heal);
        w.wait_for("it has heard all", 20 * SECOND, |w| w.events_received(0) == 5);
    }
}
