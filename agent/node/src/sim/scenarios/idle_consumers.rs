//! Idle times across restarts and upgrades, and drops that race with a use.

use super::plan;
use crate::machine::internal_command::{self, InternalCommand};
use crate::node::{Reply, RequestBody};
use crate::sim::client::OperationKind;
use crate::sim::plan::{Action, SECOND};
use crate::sim::world::World;
use quorate_protocol::api::idle::{Candidate, DropIdle, GroupUseProtocol, IdleProtocol, IdleQuery, Usage};
use quorate_protocol::api::{CommandProtocol, Commit, ConsumerRequest, MachineRequest, RequestKind};
use quorate_protocol::codec;
use quorate_protocol::consumers::FencedCommit;
use quorate_raft::wal::EntryKind;

fn send(w: &mut World, request: RequestKind) -> Option<usize> {
    w.send_body(None, w.leader().unwrap(), OperationKind::Fences, 5 * SECOND, RequestBody::Ask(request))
}

/// Returns the token or the epoch in the response.
fn consume(w: &mut World, ask: ConsumerRequest) -> u64 {
    let operation = send(w, RequestKind::Consume { ask, timeout_ms: 5_000 });
    let Reply::Consumers(all) = w.wait_for_response(operation).unwrap() else { panic!("no consumers") };
    all.first().map_or(0, |first| first.token)
}

fn machine(w: &mut World, request: MachineRequest) -> Vec<u8> {
    let operation = send(w, RequestKind::Machine { request, timeout_ms: 5_000 });
    let Reply::Machine(body) = w.wait_for_response(operation).unwrap() else { panic!("no result") };
    body.to_vec()
}

fn open(name: &str, holds_back: bool) -> ConsumerRequest {
    let (name, who) = (name.into(), String::new());
    ConsumerRequest::Open {
        name,
        stream: None,
        begin: Some(0),
        claim: 1,
        takes_over: false,
        holds_back,
        number: 0,
        who,
    }
}

fn fence(w: &mut World, name: &str, token: u64) -> u64 {
    consume(w, ConsumerRequest::Fence { name: name.into(), stream: None, token, who: String::new() })
}

/// Prepares a commit that does not change the position.
fn kafka_commit(w: &mut World, name: &str) -> ConsumerRequest {
    let epoch = fence(w, name, 1);
    ConsumerRequest::FencedCommit(FencedCommit {
        name: name.into(),
        token: 1,
        counter: w.at,
        epoch,
        ..Default::default()
    })
}

fn create_offset(w: &mut World, name: &str) {
    let commit = kafka_commit(w, name);
    consume(w, commit);
}

fn usage(w: &mut World, name: &str) -> Option<Usage> {
    let body = machine(w, MachineRequest::query::<IdleProtocol>(&IdleQuery::Consumers(vec![name.into()])));
    codec::decode::<Vec<Option<Usage>>>(&body, "response").unwrap()[0]
}

fn idle_s(w: &mut World, name: &str) -> u64 {
    usage(w, name).unwrap().idle_us / SECOND
}

/// Prepares the drop of those of `names` that have been idle for 15 s.
fn prepare_drop(w: &mut World, names: &[&str]) -> MachineRequest {
    let candidate =
        |name: &&str| Candidate { name: (*name).into(), stream: None, epoch: usage(w, name).unwrap().epoch };
    let consumers = names.iter().map(candidate).collect();
    MachineRequest::command::<IdleProtocol>(&DropIdle { idle_us: 15 * SECOND, consumers, groups: Vec::new() })
}

fn kept_by(w: &mut World, drop: MachineRequest) -> Vec<String> {
    IdleProtocol::decode_result(&machine(w, drop)).unwrap().unwrap()
}

#[test]
fn drop_keeps_what_was_used_after_the_listing() {
    let w = &mut World::formed(3);
    let names = ["abandoned", "commits", "opened", "sought", "fetched", "joined:s", "view/v", "red/view/v", "holds"];
    consume(w, open("holds", true));
    names[..8].iter().for_each(|name| create_offset(w, name));
    w.run_to(w.at + 30 * SECOND);
    let drop = prepare_drop(w, &names);

    consume(w, open("opened", false));
    consume(w, ConsumerRequest::Seek { name: "sought".into(), position: 0, number: 0 });
    fence(w, "fetched", 2);
    machine(w, MachineRequest::command::<GroupUseProtocol>(&("joined".into(), true)));
    // This commit is still in flight when the drop arrives.
    let ask = kafka_commit(w, "commits");
    send(w, RequestKind::Consume { ask, timeout_ms: 5_000 });
    assert_eq!(kept_by(w, drop.clone()), names[1..]);
    assert_eq!(usage(w, "abandoned"), None);
    assert_eq!(kept_by(w, drop), names[1..], "a retry has the same result");
    assert!(idle_s(w, "fetched") >= 30, "a tool that reads the position does not use the consumer");
}

#[test]
fn idle_time_begins_when_the_last_owner_or_member_ends() {
    let w = &mut World::formed(1);
    create_offset(w, "silent:s");
    machine(w, MachineRequest::command::<GroupUseProtocol>(&("silent".into(), true)));
    w.run_to(w.at + 30 * SECOND);
    let names = ["killed", "closed", "silent:s"];
    consume(w, open("killed", false));
    let token = consume(w, open("closed", false));
    assert_eq!(names.map(|name| idle_s(w, name)), [0; 3]);
    let commit = Commit { consumer: "closed".into(), token, position: 0, number: 0 };
    consume(w, ConsumerRequest::Commit { commit, releases: true });
    machine(w, MachineRequest::command::<GroupUseProtocol>(&("silent".into(), false)));
    w.run_to(w.at + 20 * SECOND + SECOND / 2);
    assert_eq!(names.map(|name| idle_s(w, name)), [10, 20, 20]);
}

#[test]
fn quiet_log_keeps_idle_times_across_restarts_but_adds_no_downtime() {
    let w = &mut World::formed(1);
    create_offset(w, "old");
    for _ in 0..3 {
        w.run_to(w.at + 200 * SECOND);
        w.act(&Action::Kill { agent: 0, down_us: 100 * SECOND });
        w.run_to(w.at + 100 * SECOND);
        w.wait_converged(20 * SECOND);
    }
    let idle_s = idle_s(w, "old");
    assert!((525..620).contains(&idle_s), "{idle_s}");
}

#[test]
fn idle_time_counts_from_the_upgrade() {
    let mut late = plan(1);
    late.agents[0].start_us = 120 * SECOND;
    let w = &mut World::with_old_log(late, 1, 11, |history| {
        for (name, clock_us) in [("old", 0), ("recent", 100 * SECOND)] {
            history.time.0 += clock_us as i64;
            let command = InternalCommand::Consume(open(name, false));
            history.push(EntryKind::Normal, 0, &internal_command::encode(clock_us, &[command]));
        }
    });
    w.run_to(120 * SECOND);
    w.wait_converged(20 * SECOND);
    let drop = prepare_drop(w, &["old", "recent"]);
    assert_eq!(kept_by(w, drop.clone()), ["old", "recent"]);
    w.run_to(w.at + 16 * SECOND);
    assert_eq!(kept_by(w, drop.clone()), ["recent"], "its lease lasted 10 s beyond the upgrade");
    w.run_to(w.at + 10 * SECOND);
    assert_eq!(kept_by(w, drop), [""; 0]);
}
