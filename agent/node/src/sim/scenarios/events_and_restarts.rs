//! Which processes get an event while agents restart, pause and are upgraded.

use super::plan;
use crate::node::RequestBody;
use crate::sim::client::OperationKind;
use crate::sim::event_history::SentEvent;
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;
use quorate_protocol::api::RequestKind;
use quorate_protocol::events::PAYLOAD_BYTES_MAX;

/// Returns a cluster of the first `running` of `agents`. The others wait for [`start_late`].
fn cluster(agents: usize, running: usize) -> World {
    let mut w = World::new(plan(agents));
    w.machines[running..].iter_mut().for_each(|machine| machine.retired = true);
    w.run_to(20 * SECOND);
    w
}

/// Starts `agent`, which can reach only `seed`.
fn start_late(w: &mut World, agent: usize, seed: usize) {
    for other in (0..w.machines.len()).filter(|other| *other != seed) {
        w.network.cut.extend([(agent, other), (other, agent)]);
    }
    (w.machines[agent].retired, w.machines[agent].join) = (false, vec![crate::sim::machine::host(seed)]);
    w.start(agent);
}

fn restart(w: &mut World, agent: usize) {
    w.act(&Action::Stop { agent, down_us: 100 * MS });
    w.run_to(w.at + 5 * SECOND);
}

fn received(w: &World) -> Vec<usize> {
    w.assert_no_violation();
    (0..w.machines.len()).map(|agent| w.events_received(agent)).collect()
}

#[test]
fn member_that_is_cut_off_gets_an_event_although_all_others_have_restarted_since() {
    let mut w = cluster(4, 4);
    w.act(&Action::Isolate { agent: 3 });
    w.run_to(w.at + 20 * SECOND);
    w.send_event(0, 0);
    w.run_to(w.at + SECOND);
    (0..3).for_each(|agent| restart(&mut w, agent));
    w.run_to(w.at + 500 * SECOND);
    w.act(&Action::Heal);
    w.run_to(w.at + 30 * SECOND);
    assert_eq!(received(&w), [0, 0, 0, 1]);
}

/// The restarted agents cannot learn from each other that the event is old, and the only agent that has it is cut off.
#[test]
fn agents_that_restart_together_do_not_get_an_old_event_from_a_member_that_returns() {
    let mut w = cluster(3, 3);
    w.send_event(2, 0);
    w.run_to(w.at + SECOND);
    w.act(&Action::Isolate { agent: 2 });
    (0..2).for_each(|agent| w.act(&Action::Kill { agent, down_us: SECOND }));
    w.run_to(w.at + 30 * SECOND);
    w.send_event(2, 1);
    w.run_to(w.at + 30 * SECOND);
    w.act(&Action::Heal);
    w.run_to(w.at + 30 * SECOND);
    assert_eq!(received(&w), [1, 1, 2]);
}

#[test]
fn agent_that_starts_out_of_reach_gets_only_the_events_since_its_start() {
    let mut w = cluster(3, 3);
    w.send_event(0, 0);
    w.run_to(w.at + SECOND);
    w.act(&Action::Isolate { agent: 2 });
    w.act(&Action::Kill { agent: 2, down_us: SECOND });
    w.run_to(w.at + 10 * SECOND);
    w.send_event(0, 1);
    w.run_to(w.at + 60 * SECOND);
    w.act(&Action::Heal);
    w.run_to(w.at + 30 * SECOND);
    assert_eq!(received(&w), [2, 2, 1]);
}

#[test]
fn event_that_waited_for_a_paused_agent_does_not_reach_one_that_started_meanwhile() {
    let mut w = cluster(4, 3);
    w.run_to(w.at + 1_000 * SECOND);
    w.act(&Action::Pause { agent: 1, for_us: 3 * SECOND });
    w.send_event(0, 0);
    w.run_to(w.at + SECOND);
    start_late(&mut w, 3, 1);
    w.run_to(w.at + 20 * SECOND);
    w.send_event(1, 1);
    w.run_to(w.at + 5 * SECOND);
    assert_eq!(received(&w), [2, 2, 2, 1]);
}

/// The first missed events are evicted everywhere. Waiting for them must not keep the others from being resent.
#[test]
fn backlog_beyond_the_size_limit_arrives_as_far_as_it_is_retained() {
    let mut w = cluster(3, 3);
    w.act(&Action::Isolate { agent: 2 });
    w.run_to(w.at + 20 * SECOND);
    for number in 0..160 {
        let (name, payload) = (u64::to_string(&number), vec![0; PAYLOAD_BYTES_MAX]);
        let request = RequestBody::Ask(RequestKind::Event { name, payload, coalesce: false });
        w.event_history.events.insert(number, SentEvent::default());
        w.send_body(None, 0, OperationKind::Event { number }, SECOND, request);
        w.run_to(w.at + 10 * MS);
    }
    w.act(&Action::Heal);
    w.run_to(w.at + 40 * SECOND);
    assert_eq!(received(&w), [160, 160, (8 << 20) / (PAYLOAD_BYTES_MAX + 64)]);
}
