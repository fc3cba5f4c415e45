//! Submitting commands and reading the state.

use crate::harness::cluster::Cluster;
use crate::state::fixture::{
    Command::Add, NAME, Tally, events, open, raw, records, relayed, snapshot_and_trim, start, sum, until,
};
use quorate::client::{ClientError, ReadLevel};
use quorate::record::Record;
use quorate::state::{Context, Error, IdLimits, Rejection, StateMachine};
use serde::{Deserialize, Serialize};
use std::assert_matches;
use std::pin::pin;
use std::task::{Poll, Waker};
use std::time::Duration;
use tokio::task::JoinSet;

#[test]
fn each_command_is_applied_once_while_leaders_are_killed() {
    const TASKS: i64 = 20;
    let mut cluster = Cluster::of(3);
    let clients = [cluster.client("n1"), cluster.client("n2")];
    let replicas = cluster.block_on(async { [open(&clients[0]).await, open(&clients[1]).await] });
    let (stop, is_stopped) = tokio::sync::watch::channel(false);
    let submit = |task: i64| {
        let (replica, is_stopped) = (replicas[task as usize % 2].clone(), is_stopped.clone());
        cluster.spawn_task(async move {
            let (mut outputs, mut unknown) = (Vec::new(), 0);
            while !*is_stopped.borrow() {
                match replica.submit(&Add(1)).await {
                    Ok(applied) => outputs.push(applied.output),
                    Err(error) if error.is_temporary() => unknown += i64::from(!error.is_safe_to_repeat()),
                    Err(error) => panic!("{error}"),
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            (outputs, unknown)
        })
    };
    let tasks: Vec<_> = (0..TASKS).map(submit).collect();
    for _ in 0..2 {
        let leader = cluster.leader();
        cluster.kill(&leader);
        let before = replicas[0].status().commands;
        cluster.block_on(until(async || replicas[0].status().commands > before + 100));
        cluster.restart(&leader, &[]);
    }
    stop.send(true).unwrap();
    cluster.block_on(async {
        let (mut outputs, mut unknown) = (Vec::new(), 0);
        for task in tasks {
            let (own, own_unknown) = task.await.unwrap();
            outputs.extend(own);
            unknown += own_unknown;
        }
        let (acknowledged, total) = (outputs.len() as i64, sum(&replicas[0]).await);
        assert!((acknowledged..=acknowledged + unknown).contains(&total), "{total}, {acknowledged} + {unknown}");
        outputs.sort_unstable();
        assert!(outputs.windows(2).all(|pair| pair[0] < pair[1]), "each caller gets its own output");
        assert_eq!(sum(&replicas[1]).await, total);
        replicas[0].flush().await.unwrap();
        assert!(events(&clients[0]).await.into_iter().eq((1..=total).map(|n| n.to_string())));
    });
}

#[test]
fn concurrent_calls_share_appends_and_get_their_own_outputs() {
    let (cluster, client) = start();
    cluster.block_on(async {
        let machine = open(&client).await;
        let mut calls = JoinSet::new();
        for _ in 0..500 {
            let machine = machine.clone();
            calls.spawn(async move { machine.submit(&Add(1)).await.unwrap() });
        }
        let mut applied = calls.join_all().await;
        applied.sort_by_key(|applied| applied.offset);
        assert!(applied.iter().map(|applied| applied.output).eq(1..=500));
        let is_first =
            |item: &&quorate::client::Item| item.stored.record.headers.iter().any(|(name, _)| name == "quorate-batch");
        assert!(records(&client, "commands").await.iter().filter(is_first).count() < 250);
    });
}

#[test]
fn dropped_submit_is_applied_once_or_not_at_all() {
    let (cluster, client) = start();
    cluster.block_on(async {
        let machine = open(&client).await;
        for round in 0..30 {
            {
                let mut dropped = pin!(machine.submit(&Add(1000)));
                let poll = dropped.as_mut().poll(&mut std::task::Context::from_waker(Waker::noop()));
                assert_matches!(poll, Poll::Pending);
                if round % 2 == 0 {
                    tokio::time::sleep(Duration::from_millis(round / 10)).await;
                }
            }
            let output = machine.submit(&Add(1)).await.unwrap().output;
            assert_eq!(output % 1000, round as i64 + 1);
            assert!(output / 1000 <= round as i64 + 1);
        }
        let in_log = records(&client, "commands").await.len() as i64 - 30;
        assert!(in_log > 0, "some dropped commands were sent");
        assert_eq!(sum(&machine).await, 1000 * in_log + 30);
    });
}

#[test]
fn retry_with_an_id_gets_the_first_output_from_any_replica_and_snapshot() {
    let (cluster, client) = start();
    cluster.block_on(async {
        let machine = open(&client).await;
        let first = machine.submit_once("a", &Add(5)).await.unwrap();
        machine.submit_once("b", &Add(1)).await.unwrap();
        snapshot_and_trim(&client, &machine).await;
        let other = open(&client).await;
        let retry = other.submit_once("a", &Add(7)).await.unwrap();
        assert_eq!(
            (retry.output, retry.offset, retry.is_duplicate, first.is_duplicate),
            (5, first.offset, true, false)
        );
        assert_eq!(sum(&machine).await, 6);
        let empty = other.submit_once("", &Add(1)).await;
        assert_matches!(empty, Err(Error::Client(ClientError::Invalid { .. })));
    });
}

/// A counter that remembers two ids for `SECONDS`.
#[derive(Default, Serialize, Deserialize)]
struct Forgetful<const SECONDS: u64>(u64);

impl<const SECONDS: u64> StateMachine for Forgetful<SECONDS> {
    type Command = ();
    type Output = u64;
    type Event = ();

    fn apply(&mut self, _: &mut Context<()>, (): ()) -> u64 {
        self.0 += 1;
        self.0
    }

    fn id_limits(_: u32) -> IdLimits {
        IdLimits { retention: Duration::from_secs(SECONDS), capacity: 2 }
    }
}

#[test]
fn full_table_of_ids_refuses_new_ids_and_evicts_only_expired_ones() {
    let (cluster, client) = start();
    cluster.block_on(async {
        let machine = client.machine::<Forgetful<3600>>("long").await.unwrap();
        machine.submit_once("a", &()).await.unwrap();
        machine.submit_once("b", &()).await.unwrap();
        let full = machine.submit_once("c", &()).await;
        assert_matches!(full, Err(Error::Rejected { reason: Rejection::TooManyIds, .. }));
        assert_eq!(machine.submit_once("a", &()).await.unwrap().output, 1);
        assert_eq!(machine.submit(&()).await.unwrap().output, 3);

        let machine = client.machine::<Forgetful<0>>("short").await.unwrap();
        for (id, output) in [("a", 1), ("b", 2), ("c", 3), ("a", 4)] {
            assert_eq!(machine.submit_once(id, &()).await.unwrap().output, output);
        }
    });
}

#[test]
fn any_client_can_submit_and_undecodable_commands_are_skipped_and_counted() {
    let (cluster, client) = start();
    cluster.run_via("n1", &["append", "--stream", "m/commands", r#"{"Add": 2}"#]).ok();
    cluster.block_on(async {
        let invalid_utf8 = Record { value: vec![b'"', 0xff, b'"'].into(), ..raw("") };
        let nested = "[".repeat(100_000);
        let bad = [raw(""), raw("{"), raw(r#"{"Add": 1e999}"#), raw(&nested), invalid_utf8];
        client.append(&bad).await.unwrap();
        client.append(&[raw("\u{feff}{\"Add\": 3}\r\n")]).await.unwrap();
        let machine = open(&client).await;
        assert_eq!((sum(&machine).await, machine.status().skipped), (5, 5));
        machine.snapshot().await.unwrap();
        assert_eq!(open(&client).await.status().skipped, 5);
    });
}

#[test]
fn reads_do_not_wait_for_records_of_other_streams() {
    let (cluster, client) = start();
    cluster.block_on(async {
        let machine = open(&client).await;
        client.append(&[raw(r#"{"Add": 1}"#)]).await.unwrap();
        let other = client.append(&[Record::of("not a command")]).await.unwrap().last;
        assert_eq!(sum(&machine).await, 1);
        assert_eq!(machine.read(ReadLevel::After(other), |tally| tally.sum).await.unwrap(), 1);
    });
}

#[test]
fn replica_that_is_cut_off_serves_only_committed_reads() {
    let (cluster, client) = start();
    let (relay, distant) = relayed(&cluster);
    cluster.block_on(async {
        let (near, far) = (open(&client).await, open(&distant).await);
        relay.drop_replies(true);
        let offset = near.submit(&Add(1)).await.unwrap().offset;
        let read = |level| far.read(level, |tally: &Tally| tally.sum);
        assert_eq!(read(ReadLevel::Committed).await.unwrap(), 0);
        let (linear, after, ()) = tokio::join!(read(ReadLevel::Linear), read(ReadLevel::After(offset)), async {
            tokio::time::sleep(Duration::from_millis(100)).await;
            relay.drop_replies(false);
        });
        assert_eq!((linear.unwrap(), after.unwrap()), (1, 1));
    });
}

#[test]
fn oversized_command_fails_alone() {
    #[derive(Default, Serialize, Deserialize)]
    struct Length;
    impl StateMachine for Length {
        type Command = String;
        type Output = usize;
        type Event = ();
        fn apply(&mut self, _: &mut Context<()>, text: String) -> usize {
            text.len()
        }
    }
    let (cluster, client) = start();
    cluster.block_on(async {
        let machine = client.machine::<Length>(NAME).await.unwrap();
        let (huge, large) = ("x".repeat(1 << 20), "x".repeat((1 << 20) - 2));
        let (refused, first, second) =
            tokio::join!(machine.submit(&huge), machine.submit(&large), machine.submit(&large));
        assert!(refused.unwrap_err().to_string().contains("the log's limit is 1048576"));
        assert_eq!((first.unwrap().output, second.unwrap().output), (large.len(), large.len()));
    });
}

#[test]
fn floats_in_commands_arrive_unchanged() {
    #[derive(Default, Serialize, Deserialize)]
    struct Bits;
    impl StateMachine for Bits {
        type Command = Vec<f64>;
        type Output = Vec<u64>;
        type Event = ();
        fn apply(&mut self, _: &mut Context<()>, floats: Vec<f64>) -> Vec<u64> {
            floats.into_iter().map(f64::to_bits).collect()
        }
    }
    let floats: Vec<f64> = (1..1000).map(|n| f64::from(n).sqrt() / 7e13).collect();
    let (cluster, client) = start();
    let applied = cluster.block_on(async { client.machine::<Bits>(NAME).await.unwrap().submit(&floats).await });
    assert!(applied.unwrap().output.into_iter().eq(floats.into_iter().map(f64::to_bits)));
}
