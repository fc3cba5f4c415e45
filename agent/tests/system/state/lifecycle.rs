//! Creating, dropping and restoring machines.

use crate::state::fixture::{Command::Add, NAME, Tally, events, open, raw, snapshot_and_trim, start, sum};
use quorate::client::RetentionRequest;
use quorate::record::Record;
use quorate::state::{Error, StopReason};
use std::assert_matches;

#[test]
fn restore_stops_replicas_and_new_ones_publish_what_the_backup_lacks() {
    let (mut cluster, client) = start();
    let (backup, data) = (cluster.path("backup"), cluster.path("restored"));
    cluster.block_on(async {
        let machine = open(&client).await;
        machine.submit(&Add(1)).await.unwrap();
        snapshot_and_trim(&client, &machine).await;
        drop(machine);
        client.append(&[raw(r#"{"Add": 2}"#)]).await.unwrap();
    });
    cluster.run_via("n1", &["backup", backup.to_str().unwrap()]).ok();
    let running = cluster.block_on(async {
        let machine = open(&client).await;
        machine.submit(&Add(100)).await.unwrap();
        machine
    });

    let addr = cluster.addr("n1").to_string();
    cluster.kill("n1");
    cluster.run(&["restore", backup.to_str().unwrap(), "--data", data.to_str().unwrap()]).ok();
    cluster.start_as("n1", "n1", &data, &addr, &[]);
    cluster.block_on(async {
        assert_eq!(running.stopped().await, StopReason::OtherLog);
        let machine = open(&client).await;
        assert_eq!(sum(&machine).await, 3);
        machine.flush().await.unwrap();
        assert_eq!(events(&client).await, ["3"]);
    });
}

#[test]
fn opening_an_existing_machine_writes_nothing() {
    let (cluster, client) = start();
    cluster.block_on(async {
        assert!(client.machine::<Tally>(NAME).read_only().await.unwrap_err().to_string().contains("no machine"));
        let (first, second) = tokio::join!(open(&client), open(&client));
        first.submit(&Add(1)).await.unwrap();
        first.flush().await.unwrap();
        drop((first, second));
        let before = client.barrier().await.unwrap();
        assert_eq!(sum(&open(&client).await).await, 1);
        let follower = client.machine::<Tally>(NAME).read_only().await.unwrap();
        assert!(follower.submit(&Add(1)).await.is_err());
        assert_eq!(client.barrier().await.unwrap(), before);
    });
}

#[test]
fn machine_needs_a_free_name_and_its_first_command() {
    let (cluster, client) = start();
    cluster.block_on(async {
        for name in ["", "quorate", "a b", &"x".repeat(119)] {
            assert!(client.machine::<Tally>(name).await.unwrap_err().to_string().contains("machine name"), "{name}");
        }
        client.append(&[Record { stream: "taken/events".into(), ..Record::of("x") }]).await.unwrap();
        assert!(client.machine::<Tally>("taken").await.unwrap_err().to_string().contains("taken/events"));

        let last = client.append(&[raw(r#"{"Add": 1}"#), raw(r#"{"Add": 2}"#)]).await.unwrap().last;
        client.keep(RetentionRequest::Trim { before: last }).await.unwrap();
        let error = client.machine::<Tally>(NAME).await.unwrap_err();
        assert_matches!(error, Error::Stopped(StopReason::Gap { expected: 1, .. }), "{error}");
        let machine = client.machine::<Tally>(NAME).start_at_end().await.unwrap();
        assert_eq!(machine.submit(&Add(4)).await.unwrap().output, 4);
    });
}

#[test]
fn dropped_machine_stops_its_replicas_and_its_name_can_start_again() {
    let (cluster, client) = start();
    cluster.block_on(async {
        let machine = open(&client).await;
        machine.submit(&Add(1)).await.unwrap();
        machine.flush().await.unwrap();
        assert!(client.drop_machine(NAME).await.unwrap());
        assert_eq!(machine.stopped().await, StopReason::Dropped);
        assert!(client.machine::<Tally>(NAME).await.unwrap_err().to_string().contains("start_at_end"));

        let machine = client.machine::<Tally>(NAME).start_at_end().await.unwrap();
        machine.submit(&Add(5)).await.unwrap();
        machine.flush().await.unwrap();
        assert_eq!(events(&client).await, ["1", "5"]);
        assert_eq!(sum(&client.machine(NAME).start_at_end().await.unwrap()).await, 5);
    });
}

#[test]
fn closing_the_client_stops_its_replicas() {
    let (cluster, client) = start();
    cluster.block_on(async {
        let machine = open(&client).await;
        client.close().await;
        assert_matches!(machine.stopped().await, StopReason::Unreadable(_));
    });
}

#[test]
fn command_fails_once_the_drop_has_returned() {
    let (cluster, client) = start();
    cluster.block_on(async {
        for is_created_again in [false, true] {
            let machine = client.machine::<Tally>(NAME).start_at_end().await.unwrap();
            machine.submit(&Add(1)).await.unwrap();
            client.drop_machine(NAME).await.unwrap();
            if is_created_again {
                client.machine::<Tally>(NAME).start_at_end().await.unwrap();
            }
            assert!(machine.submit(&Add(1)).await.is_err_and(|error| error.to_string().contains("dropped")));
        }
        assert_eq!(crate::state::fixture::records(&client, "commands").await.len(), 2);
    });
}
