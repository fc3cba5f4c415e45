//! Records at which a replica stops, what the cluster shows then, and the ways out.

use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use crate::keys::reports::{metrics, value};
use crate::state::fixture::{Command::Add, NAME, Tally, open, raw, start, sum, until};
use crate::support::doctor_report::{json, wait_any_finding};
use quorate::state::{Error, StopReason, replay};
use quorate::{Client, Record};
use std::assert_matches;

/// Returns a command with the headers that `submit` sets. Earlier releases set only the first.
fn submitted(json: &str, headers: usize) -> Record {
    let all = [("quorate-version", "1"), ("quorate-checked", "1")];
    Record {
        headers: all[..headers].iter().map(|(name, value)| ((*name).into(), (*value).into())).collect(),
        ..raw(json)
    }
}

async fn stopped_at(client: &Client) -> Option<u64> {
    client.machine_info(NAME).await.unwrap().unwrap().stopped.map(|stopped| stopped.offset)
}

#[test]
fn forged_command_or_activation_is_shown_and_skipped_once_accepted() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap", "--http", "127.0.0.1:0"]);
    let client = cluster.pinned_with_timeout("n1", WAIT_TIMEOUT);
    let activation = Record { kind: "quorate-activate".into(), ..raw("99") };
    for (round, record) in (1_i64..).zip([submitted("garbage", 2), activation]) {
        let offset = cluster.block_on(async {
            let machine = open(&client).await;
            machine.submit(&Add(1)).await.unwrap();
            let offset = client.append(&[record]).await.unwrap().first;
            let reason = machine.stopped().await;
            assert_matches!(reason, StopReason::Undecodable { .. } | StopReason::TooOld { .. }, "{reason}");
            assert_eq!(client.machine::<Tally>(NAME).await.unwrap_err(), Error::Stopped(reason));
            offset
        });
        let shown = cluster.run_via("n1", &["machine", "show", NAME, "--format", "json"]).json();
        let shown = &shown["machines"][0];
        assert!(shown["state"] == "stopped" && shown["stopped"]["offset"] == offset, "{shown}");
        let doctor = || {
            let output = cluster.run_via("n1", &["doctor", "--format", "json"]);
            (output.code, json(&output))
        };
        wait_any_finding(doctor, 9, "E0179", &["harness", &format!("offset {offset}")]);
        wait_until("the metric shows it", || {
            (value(&metrics(&cluster), "quorate_machines_stopped") == Some(1.0)).then_some(())
        });

        cluster.block_on(async {
            client.accept_machine(NAME).await.unwrap();
            assert!(replay::<Tally>(&client, NAME).await.unwrap().difference.is_some(), "a skip is never silent");
            let machine = open(&client).await;
            assert_eq!(stopped_at(&client).await, None);
            assert_eq!((sum(&machine).await, machine.status().skipped), (round, round.cast_unsigned()));
        });
    }
}

#[test]
fn running_replica_clears_a_stop_that_it_has_passed() {
    let (cluster, client) = start();
    cluster.block_on(async {
        let machine = open(&client).await;
        machine.submit(&Add(1)).await.unwrap();
        machine.snapshot().await.unwrap();
        let other_type = client.machine::<crate::harness::machines::Sum>(NAME).await.unwrap_err();
        assert_matches!(other_type, Error::Stopped(StopReason::BadSnapshot { .. }), "{other_type}");
        until(async || stopped_at(&client).await.is_none()).await;

        drop(machine);
        client.machine::<crate::harness::machines::Sum>(NAME).read_only().await.unwrap_err();
        assert_eq!(stopped_at(&client).await, None, "a read-only replica reports nothing");
        client.machine::<crate::harness::machines::Sum>(NAME).await.unwrap_err();
        assert!(stopped_at(&client).await.is_some());
    });
}

#[test]
fn undecodable_command_of_an_earlier_release_is_skipped_with_a_warning() {
    let (cluster, client) = start();
    cluster.block_on(async {
        drop(open(&client).await);
        // This is how those releases have appended a NaN.
        let offset = client.append(&[raw("garbage"), submitted(r#"{"Add": null}"#, 1)]).await.unwrap().last;
        assert_eq!(replay::<Tally>(&client, NAME).await.unwrap().difference.map(|it| it.offset), Some(offset));
        let machine = open(&client).await;
        assert_eq!((machine.status().skipped, machine.status().loss.map(|it| it.offset)), (2, Some(offset)));
        machine.snapshot().await.unwrap();
        assert_eq!(replay::<Tally>(&client, NAME).await.unwrap().difference, None);
    });
}
