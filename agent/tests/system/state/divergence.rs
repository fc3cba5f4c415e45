//! Replicas that disagree or panic.

use crate::state::fixture::{NAME, events, raw, relayed, start, until};
use quorate::client::{ReadLevel, RetentionRequest};
use quorate::state::{Context, Error, StateMachine, StopReason, replay};
use serde::{Deserialize, Serialize};
use std::assert_matches;

/// A counter that emits its value `EVENTS` times. If it is `FAULTY`, it adds 13 as 14.
#[derive(Default, Serialize, Deserialize)]
struct Counter<const FAULTY: bool, const EVENTS: usize>(i64);

impl<const FAULTY: bool, const EVENTS: usize> StateMachine for Counter<FAULTY, EVENTS> {
    type Command = i64;
    type Output = i64;
    type Event = i64;

    fn apply(&mut self, cx: &mut Context<i64>, amount: i64) -> i64 {
        self.0 += amount + i64::from(FAULTY && amount == 13);
        (0..EVENTS).for_each(|_| cx.emit(self.0));
        self.0
    }
}

#[test]
fn replica_with_other_events_stops_and_holds_the_pin_until_accepted() {
    let (cluster, client) = start();
    cluster.block_on(async {
        let first = client.machine::<Counter<false, 1>>(NAME).await.unwrap();
        first.submit(&13).await.unwrap();
        first.flush().await.unwrap();
        let pin = client.machine_info(NAME).await.unwrap().unwrap().pin;

        let refused = client.machine::<Counter<true, 1>>(NAME).await.unwrap_err();
        let Error::Stopped(reason) = refused else { panic!("{refused}") };
        let StopReason::Diverged { offset, detail } = &reason else { panic!("{reason}") };
        assert!(detail.contains("`13`") && detail.contains("`14`") && reason.to_string().contains("HashMap"));
        let info = client.machine_info(NAME).await.unwrap().unwrap();
        assert_eq!(info.divergence.map(|divergence| divergence.offset), Some(*offset));

        assert_eq!(first.submit(&1).await.unwrap().output, 14, "the other replica goes on");
        assert_matches!(first.snapshot().await, Err(Error::Snapshot { .. }));
        let end = client.barrier().await.unwrap();
        assert!(client.keep(RetentionRequest::Trim { before: end }).await.is_err());
        assert_eq!(client.machine_info(NAME).await.unwrap().unwrap().pin, pin);

        client.accept_machine(NAME).await.unwrap();
        until(async || client.machine_info(NAME).await.unwrap().unwrap().pin > pin).await;
        let second = client.machine::<Counter<true, 1>>(NAME).await.unwrap();
        assert_eq!(second.submit(&1).await.unwrap().output, 15);
    });
}

#[test]
fn machine_without_events_diverges_by_the_outputs_in_a_snapshot() {
    let (cluster, client) = start();
    cluster.block_on(async {
        let first = client.machine::<Counter<false, 0>>(NAME).await.unwrap();
        let second = client.machine::<Counter<true, 0>>(NAME).await.unwrap();
        first.submit(&13).await.unwrap();
        let snapshot = first.snapshot().await.unwrap();
        let reason = second.stopped().await;
        assert_matches!(reason, StopReason::Diverged { offset, .. } if offset == snapshot.offset, "{reason}");
        assert_eq!(second.submit(&1).await, Err(Error::Stopped(reason)));
    });
}

/// The only program emits other events than its predecessor did, and a different number of them.
#[test]
fn changed_program_continues_the_events_after_an_accepted_divergence() {
    let (cluster, client) = start();
    cluster.block_on(async {
        let first = client.machine::<Counter<false, 2>>(NAME).await.unwrap();
        first.submit(&13).await.unwrap();
        first.submit(&1).await.unwrap();
        first.flush().await.unwrap();
        drop(first);
        client.machine::<Counter<true, 1>>(NAME).await.unwrap_err();
        client.accept_machine(NAME).await.unwrap();
        let changed = client.machine::<Counter<true, 1>>(NAME).await.unwrap();
        assert_eq!(changed.submit(&1).await.unwrap().output, 16);
        until(async || events(&client).await.len() > 4).await;
        assert_eq!(events(&client).await, ["13", "13", "14", "14", "16"]);
        let replayed = replay::<Counter<true, 1>>(&client, NAME).await.unwrap();
        assert_eq!((replayed.state.0, replayed.difference), (16, None), "the accepted difference hides no later one");
    });
}

#[test]
fn reads_do_not_go_back_when_an_accepted_snapshot_replaces_the_state() {
    let (mut cluster, client) = start();
    let (relay, distant) = relayed(&cluster);
    let second = cluster.block_on(async {
        let first = client.machine::<Counter<false, 0>>(NAME).await.unwrap();
        let second = distant.machine::<Counter<true, 0>>(NAME).await.unwrap();
        relay.drop_replies(true);
        first.submit(&13).await.unwrap();
        first.snapshot().await.unwrap();
        drop(first);
        client.accept_machine(NAME).await.unwrap();
        client.append(&[raw("1000")]).await.unwrap();
        second
    });
    // After the restart, the replica receives both commands at once.
    cluster.kill("n1");
    cluster.restart("n1", &[]);
    relay.drop_replies(false);
    cluster.block_on(async {
        let mut has_seen_last = false;
        let is_corrected = |counter: &Counter<true, 0>| {
            assert!(!has_seen_last || counter.0 > 1000, "the last command has disappeared");
            has_seen_last = counter.0 > 1000;
            (counter.0 == 1013).then_some(())
        };
        second.wait_until(is_corrected).await.unwrap();
    });
}

#[test]
fn replica_that_has_passed_an_accepted_difference_detects_a_later_one() {
    let (cluster, client) = start();
    cluster.block_on(async {
        let first = client.machine::<Counter<false, 1>>(NAME).await.unwrap();
        first.submit(&1).await.unwrap();
        first.flush().await.unwrap();
        drop(first);
        client.accept_machine(NAME).await.unwrap();
        let changed = client.machine::<Counter<false, 0>>(NAME).await.unwrap();
        let end = client.barrier().await.unwrap();
        while changed.snapshot().await.unwrap().resume < end {}
        changed.snapshot().await.unwrap();

        let faulty = client.machine::<Counter<true, 0>>(NAME).await.unwrap();
        faulty.submit(&13).await.unwrap();
        faulty.snapshot().await.unwrap();
        until(async || changed.status().stopped.is_some() || changed.status().snapshots_loaded > 0).await;
        assert_matches!(changed.status().stopped, Some(StopReason::Diverged { .. }));
    });
}

/// A counter that panics halfway through the command 0 unless it is `FIXED`.
#[derive(Default, Serialize, Deserialize)]
struct Fragile<const FIXED: bool>(i64);

impl<const FIXED: bool> StateMachine for Fragile<FIXED> {
    type Command = i64;
    type Output = i64;
    type Event = ();

    fn apply(&mut self, _: &mut Context<()>, amount: i64) -> i64 {
        self.0 += amount + 100;
        assert!(FIXED || amount != 0, "nothing to add");
        self.0 -= 100;
        self.0
    }
}

#[test]
fn panic_stops_the_replica_and_a_corrected_program_continues() {
    let (cluster, client) = start();
    cluster.block_on(async {
        let fragile = client.machine::<Fragile<false>>(NAME).await.unwrap();
        fragile.submit(&5).await.unwrap();
        fragile.snapshot().await.unwrap();
        let error = fragile.submit(&0).await.unwrap_err();
        assert_matches!(&error, Error::Interrupted(StopReason::Panicked { message, .. }) if message == "nothing to add");
        assert!(!error.is_safe_to_repeat());
        assert!(
            fragile.read(ReadLevel::Committed, |state| state.0).await.is_err(),
            "the partial effect is not readable"
        );
        assert_matches!(client.machine::<Fragile<false>>(NAME).await,
            Err(Error::Stopped(StopReason::Panicked { .. })));

        let stopped = async || client.machine_info(NAME).await.unwrap().unwrap().stopped;
        assert!(stopped().await.is_some_and(|stopped| stopped.detail.contains("nothing to add")));

        let fixed = client.machine::<Fragile<true>>(NAME).await.unwrap();
        assert_eq!(stopped().await, None);
        assert_eq!((fixed.submit(&1).await.unwrap().output, fixed.status().commands), (6, 3));
    });
}
