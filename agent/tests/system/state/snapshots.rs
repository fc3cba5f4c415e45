//! Snapshots, the pin, and retention.

use crate::harness::cluster::Cluster;
use crate::state::fixture::Command::{Add, Grow};
use crate::state::fixture::{
    Gate, NAME, Tally, events, gated_tally, open, raw, records, relayed, snapshot_and_trim, start, sum, until,
};
use quorate::client::{Client, Expect, Policy, ReadLevel, RetentionRequest};
use quorate::record::Record;
use quorate::state::{Context, Error, StateMachine};
use serde::{Deserialize, Serialize};

async fn keep_records(client: &Client, records: u64) {
    client.keep(RetentionRequest::Keep(Policy::new(None, None, Some(records)))).await.unwrap();
}

async fn first_offset(client: &Client) -> u64 {
    client.keep(RetentionRequest::Show).await.unwrap().first
}

#[test]
fn replica_has_the_full_state_after_all_were_off_for_longer_than_retention() {
    let (cluster, client) = start();
    cluster.block_on(async {
        client.append(&vec![Record::of("before"); 50]).await.unwrap();
        let machine = open(&client).await;
        machine.submit(&Add(1)).await.unwrap();
        let pin = machine.snapshot().await.unwrap().resume;
        drop(machine);
        client.append(&vec![raw(r#"{"Add": 1}"#); 100]).await.unwrap();
        let end = client.append(&vec![Record::of("after"); 100]).await.unwrap().last;
        keep_records(&client, 10).await;
        until(async || first_offset(&client).await >= pin).await;
        assert_eq!(first_offset(&client).await, pin);

        let machine = open(&client).await;
        assert_eq!(sum(&machine).await, 101);
        // Retention is waiting, so the replica writes a snapshot by itself.
        until(async || first_offset(&client).await > end - 20).await;
        assert_eq!(sum(&open(&client).await).await, 101);
    });
}

#[test]
fn newest_complete_snapshot_is_used_after_concurrent_and_abandoned_ones() {
    let (cluster, client) = start();
    cluster.block_on(async {
        let (first, second) = (open(&client).await, open(&client).await);
        first.submit(&Grow(1_500_000)).await.unwrap();
        second.submit(&Add(3)).await.unwrap();
        sum(&first).await;
        let (one, other) = tokio::join!(first.snapshot(), second.snapshot());
        let written = [one.unwrap().id, other.unwrap().id];
        first.submit(&Add(4)).await.unwrap();
        drop((first, second));
        let info = client.machine_info(NAME).await.unwrap().unwrap();
        let abandoned = Record { stream: "m/snapshots".into(), key: "1".into(), ..Record::of("half a snapshot") };
        client.append_if(&[abandoned], &[Expect::Machine { name: NAME.into(), id: info.id }]).await.unwrap();

        assert_eq!(client.machine_info(NAME).await.unwrap().unwrap().snapshot, info.snapshot);
        assert!(written.contains(&info.snapshot.unwrap().id));
        let third = open(&client).await;
        let state = third.read(ReadLevel::Linear, |tally| (tally.sum, tally.ballast.len())).await.unwrap();
        assert_eq!((state, third.status().snapshots_loaded), ((7, 1_500_000), 1));
    });
}

#[test]
fn replica_discards_its_due_snapshot_if_another_has_begun_to_write_one() {
    static GATE: Gate = Gate::new();
    gated_tally!(Gated, GATE);
    let (cluster, client) = start();
    cluster.block_on(async {
        let (closed, slow) = (GATE.close(), client.machine::<Gated>(NAME).await.unwrap());
        client.request_snapshot(NAME).await.unwrap();
        until(async || GATE.arrivals() == 1).await;
        open(&client).await.snapshot().await.unwrap();
        let chunks = records(&client, "snapshots").await.len();
        drop(closed);
        // This waits for the due snapshot, and then writes another.
        slow.snapshot().await.unwrap();
        assert_eq!(records(&client, "snapshots").await.len(), chunks + 1);
    });
}

/// The agent restarts so that nothing which it has sent to the distant replica can still arrive.
fn restart(cluster: &mut Cluster) {
    cluster.kill("n1");
    cluster.restart("n1", &[]);
}

#[test]
fn replica_that_was_cut_off_during_a_trim_loads_the_new_snapshot() {
    let (mut cluster, client) = start();
    let (relay, distant) = relayed(&cluster);
    let far = cluster.block_on(async {
        let (near, far) = (open(&client).await, open(&distant).await);
        far.submit(&Add(1)).await.unwrap();
        relay.drop_replies(true);
        near.submit(&Add(2)).await.unwrap();
        snapshot_and_trim(&client, &near).await;
        far
    });
    restart(&mut cluster);
    relay.drop_replies(false);
    cluster.block_on(async {
        far.wait_until(|tally| (tally.sum == 3).then_some(())).await.unwrap();
        assert_eq!(far.submit(&Add(4)).await.unwrap().output, 7);
        assert_eq!(far.status().snapshots_loaded, 1);
        far.flush().await.unwrap();
        assert_eq!(events(&client).await, ["7"]);
    });
}

#[test]
fn submit_that_a_snapshot_overtakes_is_applied_with_unknown_output() {
    let (mut cluster, client) = start();
    let (relay, distant) = relayed(&cluster);
    let (far, pending) = cluster.block_on(async {
        let (near, far) = (open(&client).await, open(&distant).await);
        far.submit(&Add(1)).await.unwrap();
        relay.drop_replies(true);
        let submitter = far.clone();
        let pending = tokio::spawn(async move { submitter.submit(&Add(2)).await });
        near.wait_until(|tally| (tally.sum == 3).then_some(())).await.unwrap();
        snapshot_and_trim(&client, &near).await;
        (far, pending)
    });
    restart(&mut cluster);
    relay.drop_replies(false);
    cluster.block_on(async {
        let error = pending.await.unwrap().unwrap_err();
        assert!(matches!(error, Error::OutputUnknown { .. }) && !error.is_safe_to_repeat(), "{error}");
        assert_eq!(sum(&far).await, 3);
    });
}

#[test]
fn snapshots_larger_than_the_retention_policy_are_not_rewritten_endlessly() {
    let (cluster, client) = start();
    cluster.block_on(async {
        let (first, second) = (open(&client).await, client.machine::<Tally>("other").await.unwrap());
        let policy = Policy::new(Some(1_000_000), Some(100_000), Some(1));
        client.keep(RetentionRequest::Keep(policy)).await.unwrap();
        for machine in [&first, &second] {
            machine.submit(&Grow(600_000)).await.unwrap();
        }
        let is_settled = async || {
            let machines = client.machines().await.unwrap();
            let lowest_pin = machines.iter().map(|info| info.pin).min();
            machines.iter().all(|info| info.snapshot.is_some() && !info.blocks_retention)
                && Some(first_offset(&client).await) == lowest_pin
        };
        until(is_settled).await;
        // The end of the log must come to rest for longer than a replica needs to decide on a snapshot.
        until(async || {
            let end = client.barrier().await.unwrap();
            tokio::time::sleep(std::time::Duration::from_secs(4)).await;
            end == client.barrier().await.unwrap()
        })
        .await;
        assert!(client.stream_info("m/snapshots").await.unwrap().unwrap().records <= 6);
    });
}

#[test]
fn replica_writes_a_snapshot_when_commands_outgrow_the_last() {
    let (cluster, client) = start();
    cluster.block_on(async {
        let _machine = open(&client).await;
        let padded = raw(&format!(r#"{{"Add": 1}}{}"#, " ".repeat(100_000)));
        client.append(&vec![padded; 12]).await.unwrap();
        until(async || client.machine_info(NAME).await.unwrap().unwrap().snapshot.is_some()).await;
        assert_eq!(records(&client, "snapshots").await.len(), 1);
        assert_eq!(sum(&open(&client).await).await, 12);
    });
}

#[test]
fn snapshot_that_cannot_be_loaded_is_not_written() {
    #[derive(Default, Serialize, Deserialize)]
    struct Lossy {
        #[serde(skip_serializing)]
        #[expect(dead_code)]
        required: u8,
    }
    impl StateMachine for Lossy {
        type Command = ();
        type Output = ();
        type Event = ();
        fn apply(&mut self, _: &mut Context<()>, (): ()) {}
    }
    let (cluster, client) = start();
    cluster.block_on(async {
        let machine = client.machine::<Lossy>(NAME).await.unwrap();
        let error = machine.snapshot().await.unwrap_err();
        assert!(error.to_string().contains("missing field `required`"), "{error}");
        assert_eq!(machine.status().snapshot_error, Some(error));
        assert!(records(&client, "snapshots").await.is_empty());
        machine.submit(&()).await.unwrap();
    });
}

#[cfg(target_os = "linux")]
#[test]
fn snapshot_fits_on_a_full_disk_and_lets_a_trim_free_it() {
    use crate::harness::small_disk::{self, SmallDisk};
    let mut cluster = Cluster::new();
    let Some(disk) = SmallDisk::on(cluster.data("n1")) else { return };
    small_disk::start(&mut cluster, &disk, "n1", "127.0.0.1:0", &["--bootstrap"]);
    let client = cluster.pinned_with_timeout("n1", crate::harness::cluster::WAIT_TIMEOUT);
    cluster.block_on(async {
        let machine = open(&client).await;
        machine.submit(&Grow(1_000_000)).await.unwrap();
        machine.snapshot().await.unwrap();
        drop(machine);
        client.append(&[raw(r#"{"Add": 1}"#)]).await.unwrap();
        let filler = [Record::of("x".repeat(500 << 10))];
        while client.append(&filler).await.is_ok() {
            // Free space is measured ten times a second, and this disk's reserve is too small for faster writes.
            tokio::time::sleep(std::time::Duration::from_millis(40)).await;
        }

        let machine = open(&client).await;
        assert!(machine.submit(&Add(100)).await.unwrap_err().is_safe_to_repeat());
        let resume = machine.snapshot().await.unwrap().resume;
        client.keep(RetentionRequest::Trim { before: resume }).await.unwrap();
        until(async || machine.submit(&Add(1)).await.is_ok()).await;
        machine.flush().await.unwrap();
        assert_eq!(events(&client).await.last().unwrap(), "2");
    });
}
