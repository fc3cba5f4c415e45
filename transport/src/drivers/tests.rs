//! Tests of the threads on which drivers run.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::mpsc;

use super::*;

/// Spawns a driver that sleeps in a loop, and reports after each sleep whether it is on the other thread.
fn spawn_reporter(runtime: &QuicRuntime) -> mpsc::UnboundedReceiver<bool> {
    let (sender, reports) = mpsc::unbounded_channel();
    runtime.spawn(Box::pin(async move {
        while sender.send(std::thread::current().name() == Some("quic")).is_ok() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }));
    reports
}

fn load_of(runtime: &QuicRuntime) -> Arc<SocketLoad> {
    Arc::clone(&runtime.scheduler.as_ref().unwrap().load)
}

/// Simulates a bulk transfer until the reporter has moved to the other thread.
async fn transfer_until_moved(runtime: &QuicRuntime, reports: &mut mpsc::UnboundedReceiver<bool>) {
    while !reports.recv().await.unwrap() {
        load_of(runtime).record(1, 1 << 30);
    }
}

#[tokio::test]
async fn driver_moves_to_its_own_thread_during_a_bulk_transfer_and_back() {
    let runtime = QuicRuntime::for_agent().unwrap();
    let mut reports = spawn_reporter(&runtime);
    assert_eq!(reports.recv().await, Some(false));
    let twice = async {
        for _ in 0..2 {
            transfer_until_moved(&runtime, &mut reports).await;
            while reports.recv().await.unwrap() {}
        }
    };
    tokio::time::timeout(Duration::from_mins(1), twice).await.expect("the driver moves");
}

#[test]
fn driver_on_the_other_thread_is_dropped_with_the_runtime_of_the_application() {
    let application = crate::runtime().unwrap();
    let (_runtime, reports) = application.block_on(async {
        let runtime = QuicRuntime::for_agent().unwrap();
        let mut reports = spawn_reporter(&runtime);
        transfer_until_moved(&runtime, &mut reports).await;
        (runtime, reports)
    });
    drop(application);
    assert!(reports.is_closed());
}

#[tokio::test]
async fn driver_that_leaves_datagrams_unread_is_polled_again_within_a_limit() {
    let (runtime, polls) = (QuicRuntime::for_agent().unwrap(), Arc::new(AtomicUsize::new(0)));
    let (load, counter) = (load_of(&runtime), Arc::clone(&polls));
    runtime.spawn(Box::pin(poll_fn(move |_| {
        counter.fetch_add(1, Ordering::Relaxed);
        load.set_has_unread(true);
        Poll::Pending
    })));
    tokio::spawn(async {}).await.unwrap();
    assert_eq!(polls.load(Ordering::Relaxed), READS_PER_TURN_MAX);
}
