//! Tests the creation of a topic while one of three agents is down.

use crate::harness::cluster::wait_until;
use crate::topics::fixture::{append, cluster_of, shard_client, values};

#[test]
fn topic_is_created_with_a_warning_and_the_absent_agent_catches_up() {
    let mut cluster = cluster_of(3);
    cluster.stop("n3");
    let created =
        cluster.run_via("n1", &["topic", "create", "orders", "--shards", "1", "--format", "json", "--timeout", "60s"]);
    assert_eq!(created.json()["replicas"], 3);
    assert!(created.err.contains("absent_replicas") && created.err.contains("on n3"), "{}", created.err);
    let shown = cluster.run_via("n1", &["topic", "show", "orders", "--format", "json"]).json();
    assert_eq!(shown["shards"][0]["target"][2], "n3", "{shown}");
    append(&cluster, &shard_client(&cluster, "n1", 1), "while n3 was down");

    cluster.restart("n3", &[]);
    wait_until("the topic is ready", || {
        let shown = cluster.run_via("n1", &["topic", "show", "orders", "--format", "json"]).json();
        (shown["state"] == "ready").then_some(())
    });
    cluster.kill("n2");
    let shard = shard_client(&cluster, "n3", 1);
    append(&cluster, &shard, "while n2 was down");
    assert_eq!(values(&cluster, &shard), ["while n3 was down", "while n2 was down"]);
}
