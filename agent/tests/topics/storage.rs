//! Tests of the folders of shards and of the catalog file: restarts, crashes, damage and full disks.

use crate::fixture::{cluster_of, shard_folders};
use quorate::record::Record;
use std::fs;

#[test]
fn cluster_without_topics_has_no_new_file_or_thread() {
    let cluster = cluster_of(1);
    cluster.block_on(cluster.client("n1").append(&[Record::of("plain")])).unwrap();
    assert!(shard_folders(&cluster, "n1").is_empty());
    let data = cluster.data("n1");
    assert!(["shards", "catalog", "catalog.copy"].iter().all(|name| !data.join(name).exists()));
    assert_eq!(fs::read(data.join("log/meta.a")).unwrap()[16] & 2, 0, "the feature bit for shards");
    if cfg!(target_os = "linux") {
        let tasks = fs::read_dir(format!("/proc/{}/task", cluster.pid("n1"))).unwrap().flatten();
        let mut names: Vec<_> = tasks.filter_map(|task| fs::read_to_string(task.path().join("comm")).ok()).collect();
        let expected = ["bulk\n", "checkpoint\n", "disk\n", "reader\n", "repair\n", "scrub\n", "trim\n"];
        names.retain(|name| expected.iter().any(|kind| name.contains(kind.trim_end())));
        names.sort();
        assert_eq!(names, expected);
    }
}
