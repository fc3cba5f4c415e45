//! Tests a log restored from a backup while agents and clients of the original log are still running.

use crate::harness::cluster::{Cluster, wait_until};
use quorate::client::{ClientError, Start, TailFrom};
use quorate::record::Record;
use quorate_protocol::append_options::{AppendOptions, Idempotency};
use std::assert_matches;

fn values(cluster: &Cluster, name: &str) -> String {
    cluster.run_via(name, &["tail", "-o", "start", "--print", "%value "]).ok().to_owned()
}

/// One agent is restored from a backup while the others keep running. The two sides gossip but never replicate entries
/// to each other, and `doctor` on both reports which log was restored.
#[test]
fn restored_log_never_replicates_with_original_log() {
    let mut cluster = Cluster::of(3);
    cluster.run_via("n1", &["append", "before"]).ok();
    let (backup, data) = (cluster.path("backup"), cluster.path("restored"));
    cluster.run_via("n2", &["backup", backup.to_str().unwrap()]).ok();
    cluster.run_via("n1", &["append", "after"]).ok();
    let old = cluster.status("n2").unwrap().log_id.unwrap();

    cluster.kill("n1");
    cluster.run(&["restore", backup.to_str().unwrap(), "--data", data.to_str().unwrap()]).ok();
    cluster.start_as("n1", "n1", &data, "127.0.0.1:0", &[]);
    let new = cluster.wait_status("n1", "it leads", |s| s.leader.is_some()).log_id.unwrap();
    let seed = cluster.addr("n1").to_string();
    cluster.stop("n3");
    cluster.restart("n3", &["--join", &seed]);
    // Wait until the agents of the original log have a leader again, so that `doctor` does not run during their
    // election.
    cluster.wait_status("n3", "it knows its leader", |s| s.leader.is_some());

    let expected = format!("log {new} was restored from a backup of log {old}");
    for name in ["n1", "n3"] {
        let report = wait_until("doctor knows of both logs", || {
            let output = cluster.run_via(name, &["doctor"]);
            output.out.contains("E0114").then_some(output)
        });
        assert!(report.code == 9 && report.out.contains(&expected), "{name}: {}", report.out);
        assert!(report.out.contains(&format!("on every agent of log {old}: stop it")), "{name}: {}", report.out);
    }
    assert_eq!(cluster.run_via("n1", &["append", "new"]).ok(), "1\n");
    assert_eq!(cluster.run_via("n3", &["append", "old"]).ok(), "2\n");
    assert_eq!(values(&cluster, "n1"), "before new ");
    for name in ["n2", "n3"] {
        wait_until("both have it", || (values(&cluster, name) == "before after old ").then_some(()));
    }
    for name in ["n1", "n2", "n3"] {
        assert!(!cluster.log(name).contains("refused a Raft message of another log"), "{name} was sent one");
    }
}

/// After a restore, clients still use offsets from the original log, and fencing tokens that the original log gave to
/// producers and consumers. The restored log rejects these offsets and tokens. It has the consumer positions and
/// settings of the newest backup.
#[test]
fn restored_log_rejects_offsets_and_fencing_tokens_of_original_log() {
    let mut cluster = Cluster::of(1);
    let client = cluster.client("n1");
    let paths = ["full", "more", "lost"].map(|name| cluster.path(name));
    let [full, incremental, lost] = [0, 1, 2].map(|n| paths[n].to_str().unwrap());
    let old = cluster.block_on(client.log_id()).unwrap();
    let mut producer = cluster.block_on(client.producer("p")).unwrap();
    let mut consumer = cluster.block_on(client.consumer("c").begin(Start::First).open()).unwrap();
    let mut work = async || {
        producer.append(&[Record::of("old")]).await.unwrap();
        let item = consumer.next().await.unwrap();
        consumer.commit(&item).await.unwrap();
    };
    cluster.block_on(work());
    cluster.run_via("n1", &["backup", full]).ok();
    cluster.block_on(work());
    cluster.run_via("n1", &["log", "remember", "--ids", "9d"]).ok();
    cluster.run_via("n1", &["log", "keep", "--age", "8d", "--records", "77"]).ok();
    cluster.run_via("n1", &["backup", incremental, "--since", full]).ok();
    cluster.block_on(work());
    cluster.stop("n1");

    std::fs::rename(cluster.data("n1"), lost).unwrap();
    let output = cluster.run(&["restore", full, incremental, "--data", cluster.data("n1").to_str().unwrap()]);
    output.ok();
    cluster.restart("n1", &[]);
    assert!(cluster.run_via("n1", &["log", "keep"]).ok().contains("8d"));
    (0..3).for_each(|_| drop(cluster.run_via("n1", &["append", "new"]).ok().to_owned()));
    assert!(cluster.run_via("n1", &["log", "remember"]).ok().contains("9d"));
    cluster.block_on(async {
        let read = client.of_log(&old).tail(TailFrom { start: Start::Offset(3), ..TailFrom::default() }).next().await;
        assert_matches!(read, Some(Err(ClientError::Conflict { .. })));
        assert_matches!(consumer.next().await, Err(ClientError::Expired { .. }));
        assert_matches!(producer.append(&[Record::of("late")]).await, Err(ClientError::Expired { .. }));
        // The old producer is rejected even if its sequence number happens to match.
        let fitting = AppendOptions::new(
            Some(Idempotency::Producer { name: "p".into(), token: producer.token(), at: 2 }),
            Vec::new(),
        );
        assert_matches!(client.append_on(fitting, &[Record::of("late")]).await, Err(ClientError::Expired { .. }));
        let (writer, mut reader) = (client.producer("p").await.unwrap(), client.consumer("c").open().await.unwrap());
        assert!(writer.token() > producer.token() && reader.token() > consumer.token());
        assert_eq!((writer.appended(), reader.next().await.unwrap().offset), (2, 2));
    });
}
