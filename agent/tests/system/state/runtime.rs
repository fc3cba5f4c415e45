//! Replicas whose runtime ends or has one thread, and users' code that is slow or panics outside `apply`.

use crate::harness::cluster::WAIT_TIMEOUT;
use crate::state::fixture::{Command::Add, NAME, open, raw, start};
use quorate::client::{ReadLevel, TailFrom};
use quorate::record::Record;
use quorate::state::{Context, Error, StateMachine, StopReason};
use serde::{Deserialize, Serialize};
use std::assert_matches;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

fn single_threaded() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

#[test]
fn replica_stops_with_its_runtime() {
    let (cluster, client) = start();
    cluster.block_on(client.status()).unwrap();
    let machine = single_threaded().block_on(open(&client));
    cluster.block_on(async {
        let read = machine.read(ReadLevel::Committed, |_| ()).await;
        assert!(read.unwrap_err().to_string().contains("runtime"), "the state would be stale for ever");
        assert_matches!(machine.submit(&Add(1)).await, Err(Error::Stopped(_)));
    });
}

#[test]
fn panic_outside_apply_stops_the_replica() {
    #[derive(Serialize, Deserialize)]
    struct MustUse;
    impl Drop for MustUse {
        fn drop(&mut self) {
            panic!("an output was ignored");
        }
    }
    #[derive(Default, Serialize, Deserialize)]
    struct Strict;
    impl StateMachine for Strict {
        type Command = ();
        type Output = MustUse;
        type Event = ();
        fn apply(&mut self, _: &mut Context<()>, (): ()) -> MustUse {
            MustUse
        }
    }
    let (cluster, client) = start();
    cluster.block_on(async {
        let machine = client.machine::<Strict>(NAME).await.unwrap();
        client.append(&[raw("null")]).await.unwrap();
        let reason = machine.stopped().await;
        assert_matches!(&reason, StopReason::Panicked { message, .. } if message == "an output was ignored");
    });
}

#[test]
fn slow_commands_let_other_tasks_run_between_them() {
    const COMMANDS: usize = 30;
    #[derive(Default, Serialize, Deserialize)]
    struct Slow(usize);
    impl StateMachine for Slow {
        type Command = ();
        type Output = ();
        type Event = ();
        fn apply(&mut self, _: &mut Context<()>, (): ()) {
            std::thread::sleep(Duration::from_millis(10));
            self.0 += 1;
        }
    }
    let (cluster, client) = start();
    cluster.block_on(client.status()).unwrap();
    let first_seen = single_threaded().block_on(async {
        let machine = client.machine::<Slow>(NAME).await.unwrap();
        let (commands, seen) = (vec![raw("null"); COMMANDS], machine.wait_until(|slow| (slow.0 > 0).then_some(slow.0)));
        let (seen, appended) = tokio::join!(tokio::time::timeout(WAIT_TIMEOUT, seen), client.append(&commands));
        appended.unwrap();
        seen.unwrap().unwrap()
    });
    assert!(first_seen < COMMANDS);
}

#[test]
fn status_includes_a_command_when_its_submit_returns() {
    let (cluster, client) = start();
    cluster.block_on(async {
        let machine = open(&client).await;
        for _ in 0..10 {
            let later = vec![Add(1); 200];
            let mut calls = tokio::task::JoinSet::new();
            let first = async {
                let offset = machine.submit(&Add(1)).await.unwrap().offset;
                assert!(machine.status().position > offset);
            };
            tokio::join!(biased; first, async {
                for command in later {
                    let machine = machine.clone();
                    calls.spawn(async move { machine.submit(&command).await.unwrap() });
                }
            });
            calls.join_all().await;
        }
    });
}

#[test]
fn unread_tails_do_not_stall_a_replica() {
    let (cluster, client) = start();
    cluster.block_on(async {
        let large = [Record { stream: "files".into(), ..Record::of("x".repeat(500_000)) }];
        for _ in 0..10 {
            client.append(&large).await.unwrap();
        }
        let (machine, mut tails) = (open(&client).await, Vec::new());
        // Together, their windows are larger than that of an agent's connection.
        for _ in 0..12 {
            let mut tail = client.tail(TailFrom { stream: Some("files".into()), follow: true, ..TailFrom::default() });
            tail.next().await.unwrap().unwrap();
            tails.push(tail);
            machine.submit(&Add(1)).await.unwrap();
        }
    });
}
