//! Tests idempotent and conditional appends: retries by a script after a crash, retries by a client whose agent died,
//! and preconditions.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::output::CommandOutput;
use quorate::client::{Client, ClientError, ReadLevel, Start, TailFrom};
use quorate::record::Record;
use quorate_certs::Role;
use std::assert_matches;
use std::time::Duration;

/// Returns the values of `stream`, from a linearizable read.
fn values(cluster: &Cluster, client: &Client, stream: &str) -> Vec<String> {
    let mut tail =
        client.tail(TailFrom { stream: Some(stream.into()), read: ReadLevel::Linear, ..TailFrom::default() });
    let mut all = Vec::new();
    while let Some(item) = cluster.block_on(tail.next()) {
        all.push(String::from_utf8(item.unwrap().stored.record.value.to_vec()).unwrap());
    }
    all
}

/// A script that gives each record an idempotency key runs three times while leaders are killed. Each record is
/// committed once, and each retry returns the original offset.
#[test]
fn rerunning_script_with_idempotency_keys_appends_no_duplicates() {
    let mut cluster = Cluster::of(3);
    let mut offsets = Vec::new();
    for round in 0..3 {
        for n in 0..12 {
            let leader = cluster.leader();
            let via = cluster.other_than(&leader);
            if n % 6 == 3 {
                cluster.kill(&leader);
            }
            let (value, id) = (format!("value {n}"), format!("job 7, record {n}"));
            let output = cluster.run_via(&via, &["append", &value, "--id", &id, "--format", "json"]).json();
            assert_eq!(output["deduped"], round > 0, "record {n} in round {round}");
            if round == 0 {
                offsets.push(output["first"].clone());
            }
            assert_eq!(output["first"], offsets[n]);
            if n % 6 == 3 {
                cluster.restart(&leader, &[]);
                cluster.wait_group(3, 0);
            }
        }
    }
    let expected: Vec<String> = (0..12).map(|n| format!("value {n}")).collect();
    assert_eq!(values(&cluster, &cluster.client("n1"), "default"), expected);
}

/// An append without `--id`, sent right after the leader was killed, still succeeds and is committed once.
#[test]
fn append_right_after_leader_crash_succeeds_and_commits_exactly_once() {
    let mut cluster = Cluster::of(3);
    for n in 0..4 {
        let leader = cluster.leader();
        let via = cluster.other_than(&leader);
        cluster.kill(&leader);
        cluster.run_via(&via, &["append", &n.to_string()]).ok();
        cluster.restart(&leader, &[]);
        cluster.wait_group(3, 0);
    }
    assert_eq!(values(&cluster, &cluster.client("n1"), "default"), ["0", "1", "2", "3"]);
}

/// A growing file is appended repeatedly with the same `--id`. Each run resumes after the lines that are already
/// committed.
#[test]
fn append_of_growing_file_resumes_after_committed_lines() {
    let cluster = Cluster::of(1);
    let certs = cluster.client_certs("loader", Role::Append);
    let lines: String = (1..=30_000).map(|n| format!("{n}\n")).collect();
    let mut runs = 0;
    loop {
        runs += 1;
        let mut command =
            cluster.command_via("n1", &certs, &["append", "-", "--id", "numbers.txt", "--stream", "numbers"]);
        if runs < 4 {
            let part = &lines[..lines.len() / 4 * runs + 3];
            let complete_len = part.rfind('\n').unwrap() + 1;
            assert_eq!(CommandOutput::run_with_input(&mut command, &part.as_bytes()[..complete_len]).code, 0);
            continue;
        }
        let output = CommandOutput::run_with_input(&mut command, lines.as_bytes());
        assert!(output.err.contains("which earlier runs appended with this id"), "{}", output.err);
        output.ok();
        break;
    }
    let expected: Vec<String> = (1..=30_000).map(|n| n.to_string()).collect();
    assert!(values(&cluster, &cluster.client("n1"), "numbers") == expected, "a line is missing or duplicated");
}

/// A failed precondition exits with code 5, reports the actual value, and appends nothing.
#[test]
fn failed_append_precondition_reports_actual_value() {
    let cluster = Cluster::of(1);
    let append = |args: &[&str]| cluster.run_via("n1", &[&["append"], args].concat());
    append(&["a", "--expect-next", "0"]).ok();
    assert!(append(&["b", "--expect-next", "0"]).one_error(5).contains("the next record gets offset 1, not 0"));
    assert!(append(&["b", "--expect-next", "7"]).one_error(5).contains("the next record gets offset 1, not 7"));
    append(&["b", "--stream", "s", "--expect-stream-next", "1"]).ok();
    assert!(
        append(&["c", "--stream", "s", "--expect-stream-next", "1"]).one_error(5).contains("gets the number 2, not 1")
    );
    let keyed = ["c", "--stream", "s", "--key", "k", "--expect-key-untouched-since", "2"];
    append(&keyed).ok();
    assert!(append(&keyed).one_error(5).contains("since offset 2"));
    append(&["d", "--stream", "s", "--key", "k", "--expect-key-untouched-since", "3"]).ok();
    // A retry is deduplicated before its precondition is checked.
    let idempotent_args = ["e", "--id", "e", "--expect-next", "4", "--format", "json"];
    assert_eq!(
        (append(&idempotent_args).json()["first"].clone(), append(&idempotent_args).json()["deduped"].clone()),
        (4.into(), true.into())
    );
    append(&["-", "--expect-next", "5"]).one_error(2);
    assert_eq!(cluster.status("n1").unwrap().next, 5);
}

/// Leaders are killed while a producer appends. No record is lost, duplicated or reordered, and no outcome is unknown.
/// A second producer with the same name then fences the first.
#[test]
fn producer_survives_failovers_and_is_fenced_by_its_successor() {
    let mut cluster = Cluster::of(3);
    let client = cluster.client("n1");
    let mut producer = cluster.block_on(client.producer("orders")).unwrap();
    let (sent, mut pending) = (600, Vec::new());
    for n in 0..sent {
        if n % 200 == 100 {
            let leader = cluster.leader();
            cluster.kill(&leader);
            pending.push(cluster.block_on(producer.send(&[Record::of(n.to_string())])).unwrap());
            cluster.restart(&leader, &[]);
            continue;
        }
        pending.push(cluster.block_on(producer.send(&[Record::of(n.to_string())])).unwrap());
    }
    for (n, append) in pending.into_iter().enumerate() {
        assert_eq!(cluster.block_on(append).unwrap().first, n as u64);
    }
    assert_eq!(producer.appended(), sent);

    let other = cluster.client("n2");
    let mut next = cluster.block_on(other.producer("orders")).unwrap();
    assert!(next.appended() == sent && next.token() > producer.token());
    let refused = cluster.block_on(producer.append(&[Record::of("too late")]));
    assert_matches!(refused, Err(ClientError::Fenced { .. }));
    assert_eq!(cluster.block_on(next.append(&[Record::of("on time")])).unwrap().first, sent);
    assert_eq!(cluster.block_on(next.close()).unwrap(), sent + 1);
    let expected: Vec<String> = (0..sent).map(|n| n.to_string()).chain(["on time".to_owned()]).collect();
    assert_eq!(values(&cluster, &client, "default"), expected);
}

/// A log restored from a backup keeps its deduplication state: the progress of `append - --id`, producers and
/// consumers.
#[test]
fn restored_log_keeps_deduplication_and_consumer_state() {
    let mut cluster = Cluster::of(1);
    let append_file = |cluster: &Cluster, lines: usize| {
        let text: String = (0..lines).map(|n| format!("{n}\n")).collect();
        let certs = cluster.client_certs("writer", Role::Append);
        let mut command = cluster.command_via("n1", &certs, &["append", "-", "--id", "a file"]);
        CommandOutput::run_with_input(&mut command, text.as_bytes())
    };
    // Append the file twice. `append - --id` uses a producer internally. Each run reopens that producer, and so gets
    // its own fencing token.
    [3, 5].iter().for_each(|lines| drop(append_file(&cluster, *lines).ok().to_owned()));
    let copy = async |client: Client| {
        let mut consumer = client.consumer("copy").begin(Start::First).take_over().await.unwrap();
        let mut producer = client.producer("copy").await.unwrap();
        let item = consumer.next().await.unwrap();
        consumer.commit_with(&item, &mut producer, &[Record::of("result")]).await.unwrap();
        item.offset
    };
    assert_eq!(cluster.block_on(copy(cluster.client("n1"))), 0);
    let (file, data) = (cluster.path("backup"), cluster.path("new"));
    let (file, text) = (file.to_str().unwrap(), data.to_str().unwrap());
    cluster.run_via("n1", &["backup", file]).ok();
    cluster.kill("n1");
    cluster.run(&["restore", file, "--data", text]).ok();
    cluster.start_as("n1", "n1", &data, "127.0.0.1:0", &[]);
    assert_eq!(cluster.block_on(copy(cluster.client("n1"))), 1);
    append_file(&cluster, 6).ok();
    append_file(&cluster, 5).one_error(5);
    let values = values(&cluster, &cluster.client("n1"), "default");
    assert_eq!(values, ["0", "1", "2", "3", "4", "result", "result", "5"]);
    cluster.kill("n1");
    cluster.restart("n1", &[]);
    cluster.run_via("n1", &["append", "afterwards"]).ok();
}

/// A producer's append has an unknown outcome, so it may be committed. The retry is rejected because there is no
/// leader. That rejection says nothing about the first attempt. The producer's next record must not be mistaken for
/// another retry and dropped as a duplicate.
#[test]
fn producer_loses_no_record_after_unknown_outcome() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader();
    let client = cluster.pinned_with_timeout(&leader, Duration::from_secs(2));
    let mut producer = wait_until("it has the name", || cluster.block_on(client.producer("p")).ok());
    let others: Vec<String> = cluster.running().into_iter().filter(|name| *name != leader).collect();
    others.iter().for_each(|name| cluster.pause(name));
    let may_be_committed = !cluster.block_on(producer.append(&[Record::of("first")])).unwrap_err().is_safe_to_repeat();
    cluster.wait_status(&leader, "no leader", |status| status.leader.is_none());
    assert_eq!(cluster.block_on(producer.settle()).is_err_and(|error| !error.is_safe_to_repeat()), may_be_committed);
    cluster.kill(&others[0]);
    cluster.signal(&others[1], "CONT");
    wait_until("it is settled", || cluster.block_on(producer.settle()).ok());
    wait_until("the next one is taken", || {
        let refused =
            cluster.block_on(producer.append(&[Record::of("second")])).is_err_and(|error| error.is_safe_to_repeat());
        (!refused).then_some(())
    });
    wait_until("both appends are committed", || {
        cluster.block_on(async { producer.settle().await.and(client.barrier().await) }).ok()
    });
    assert_eq!(values(&cluster, &client, "default"), ["first", "second"][usize::from(!may_be_committed)..]);
}

/// A client sends batches without awaiting them, and one is rejected. No later batch is committed until the client has
/// seen that error.
#[test]
fn producer_rejects_appends_until_caller_has_seen_error_of_failed_batch() {
    let cluster = Cluster::of(1);
    let (client, illegal) = (cluster.client("n1"), [Record { stream: "no spaces".into(), ..Record::of("") }]);
    cluster.block_on(async {
        let mut producer = client.producer("p").await.unwrap();
        // `append` returns this error to the caller directly, so it counts as seen and does not block later batches.
        producer.append(&illegal).await.unwrap_err();
        drop(producer.send(&[Record::of("first")]).await.unwrap());
        drop(producer.send(&illegal).await.unwrap());
        for _ in 0..3 {
            assert!(producer.append(&[Record::of("too early")]).await.unwrap_err().is_safe_to_repeat());
        }
        assert_eq!(producer.settle().await, Ok(1));
        drop(producer.send(&[Record::of("second")]).await.unwrap());
        drop(producer.send(&illegal).await.unwrap());
        producer.close().await.unwrap_err();
    });
    assert_eq!(values(&cluster, &client, "default"), ["first", "second"]);
}
