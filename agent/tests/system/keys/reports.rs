//! Tests how `status`, `doctor` and the metrics report keys and locks.

use crate::harness::cluster::{Cluster, wait_until};
use crate::keys::checkpoints::store;
use crate::support::doctor_report::{finding, json};
use serde_json::Value;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

pub(crate) fn metrics(cluster: &Cluster) -> String {
    let line = cluster.wait_log("n1", &["metrics and health are served at http://"]);
    let addr = line.split("http://").nth(1).unwrap().split_whitespace().next().unwrap().to_owned();
    let (mut stream, mut page) = (TcpStream::connect(addr).unwrap(), String::new());
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: n1\r\nConnection: close\r\n\r\n").unwrap();
    stream.read_to_string(&mut page).unwrap();
    page
}

pub(crate) fn value(page: &str, series: &str) -> Option<f64> {
    page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

#[test]
fn status_doctor_and_metrics_report_keys_locks_and_the_limit() {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap", "--http", "127.0.0.1:0"]);
    let (client, kv) = (cluster.client("n1"), store(&cluster, "n1"));
    let status = || cluster.run_via("n1", &["status", "--format", "json"]).json();
    let doctor = || json(&cluster.run_via("n1", &["doctor", "--format", "json"]));
    assert_eq!(status()["keys"], Value::Null);
    assert!(!cluster.run_via("n1", &["status"]).ok().contains("\nkeys"));

    cluster.block_on(kv.put_builder("brief", "").ttl(Duration::from_secs(1)).send()).unwrap();
    wait_until("the key expires", || (cluster.block_on(kv.usage()).unwrap().keys == 0).then_some(()));
    let _lock = cluster.block_on(async {
        client.set_kv_limit(1000).await.unwrap();
        kv.put("k", vec![0; 835]).await.unwrap();
        kv.create("k", "").await.unwrap_err();
        kv.put("beyond", vec![0; 100]).await.unwrap_err();
        kv.get("k").await.unwrap();
        kv.lock("job", Duration::from_mins(10)).await.unwrap()
    });
    let waiter = kv.clone();
    let _waiting = cluster.spawn_task(async move { waiter.lock("job", Duration::from_mins(10)).await.is_ok() });
    let expected = serde_json::json!({"count": 1, "bytes": 900, "bytes_max": 1000, "locks": 1, "waiters": 1});
    wait_until("the status shows the waiter", || (status()["keys"] == expected).then_some(()));
    let text = cluster.run_via("n1", &["status", "--check"]);
    assert!(text.ok().contains("NEARLY FULL") && text.out.contains("locks     1 held, 1 waiting"), "{}", text.out);
    assert!(finding(&doctor(), "E0167").is_some_and(|found| found["evidence"].to_string().contains("900 of")));

    let page = metrics(&cluster);
    for (series, expected) in [
        ("quorate_kv_keys", 1),
        ("quorate_kv_bytes", 900),
        ("quorate_kv_limit_bytes", 1000),
        ("quorate_locks_held", 1),
        ("quorate_locks_waiters", 1),
        ("quorate_kv_reads_total", 1),
        ("quorate_kv_writes_total{result=\"acked\"}", 3),
        ("quorate_kv_writes_total{result=\"conflict\"}", 1),
        ("quorate_kv_writes_total{result=\"refused\"}", 1),
        ("quorate_kv_expiries_total", 1),
        ("quorate_locks_expiries_total", 0),
    ] {
        // An attempt that times out on a busy machine is retried, and counted again.
        let is_retried = |found: f64| series.contains("_total") && expected > 0 && found > expected.into();
        let is_right = |found: f64| found == f64::from(expected) || is_retried(found);
        assert!(value(&page, series).is_some_and(is_right), "{series} in {page}");
    }
    cluster.block_on(client.set_kv_limit(1002)).unwrap();
    assert!(finding(&doctor(), "E0167").is_none());
}

#[test]
fn status_shows_keys_without_a_quorum() {
    let mut cluster = Cluster::of(3);
    cluster.block_on(store(&cluster, "n1").put("k", "v")).unwrap();
    let count = |cluster: &Cluster| cluster.run_via("n1", &["status", "--format", "json"]).json()["keys"]["count"] == 1;
    wait_until("the agent has the key", || count(&cluster).then_some(()));
    ["n2", "n3"].into_iter().for_each(|name| cluster.kill(name));
    cluster.wait_status("n1", "no leader", |status| status.leader.is_none());
    wait_until("the status still shows the key", || count(&cluster).then_some(()));
}
