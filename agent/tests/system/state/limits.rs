//! Replicas at the limits of a connection, an agent and a log.

use crate::harness::cluster::{Cluster, WAIT_TIMEOUT};
use crate::state::fixture::Command::{Add, Emit, Grow};
use crate::state::fixture::{Gate, NAME, Tally, events, gated_tally, open, raw, snapshot_and_trim, start, until};
use quorate::client::{ReadLevel, TailFrom};
use tokio::task::JoinSet;

/// Together, the commands that these replicas do not read exceed the flow-control window of their connection. A replica
/// that waits for the publication of its events would never receive them.
#[test]
fn replicas_that_take_no_commands_do_not_block_their_connection() {
    static GATE: Gate = Gate::new();
    gated_tally!(Gated, GATE);
    let (cluster, client) = start();
    let other = cluster.pinned_with_timeout("n1", WAIT_TIMEOUT);
    cluster.block_on(async {
        let (_release, mut replicas) = (GATE.close(), JoinSet::new());
        for _ in 0..5 {
            let machine = client.machine::<Gated>(NAME).await.unwrap();
            replicas.spawn(async move { machine.snapshot().await });
        }
        until(async || GATE.arrivals() == 5).await;
        let padded = [raw(&format!(r#"{{"Add": 1}}{}"#, " ".repeat(200_000)))];
        for _ in 0..30 {
            other.append(&padded).await.unwrap();
        }
        let mut tail = client.tail(TailFrom { read: ReadLevel::Linear, ..TailFrom::default() });
        for _ in 0..30 {
            tail.next().await.unwrap().unwrap();
        }
    });
}

#[test]
fn machine_works_in_a_log_with_small_records() {
    let mut cluster = Cluster::new();
    let config = cluster.path("small.toml");
    std::fs::write(&config, "record_bytes_max = 100\n").unwrap();
    cluster.start("n1", &["--bootstrap", "--config", config.to_str().unwrap()]);
    cluster.wait_group(1, 0);
    let client = cluster.pinned_with_timeout("n1", WAIT_TIMEOUT);
    cluster.block_on(async {
        let machine = open(&client).await;
        for command in [Grow(1000), Emit { count: 1, bytes: 99 }, Add(1)] {
            machine.submit(&command).await.unwrap();
        }
        machine.flush().await.unwrap();
        assert_eq!(events(&client).await, ["null", "1"]);
        snapshot_and_trim(&client, &machine).await;
        let state = open(&client).await.read(ReadLevel::Committed, |tally| (tally.sum, tally.ballast.len())).await;
        assert_eq!(state.unwrap(), (1, 1000));
    });
}

#[test]
fn replica_reports_that_the_agent_refuses_its_tails_and_recovers() {
    let (cluster, client) = start();
    cluster.block_on(async {
        client.append(&[quorate::record::Record::of("first")]).await.unwrap();
        let mut tails = Vec::new();
        for _ in 0..quorate_protocol::limits::CLIENT_READERS_MAX {
            let mut tail = client.tail(TailFrom { follow: true, ..TailFrom::default() });
            tail.next().await.unwrap().unwrap();
            tails.push(tail);
        }
        let machine = client.machine::<Tally>(NAME).await.unwrap();
        until(async || machine.status().trouble.is_some_and(|e| e.to_string().contains("too many tails"))).await;
        drop(tails);
        assert_eq!(machine.submit(&Add(1)).await.unwrap().output, 1);
        until(async || machine.status().trouble.is_none()).await;
    });
}
