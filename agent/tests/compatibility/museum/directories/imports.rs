//! Continues imports and appends whose progress a release has stored. `imports.sh` shows how they were begun.

use super::DataDirFixture;
use super::level4::{records, run};
use crate::harness::cluster::Cluster;
use serde_json::Value;
use std::fs::File;

/// The number of lines in the input of each interrupted import.
const LINES: u64 = 64;

/// Repeats the interrupted import into the log that `log` selects, and returns the records, each of which must be there once.
fn finish_import(cluster: &Cluster, fixture: &DataDirFixture, log: &[&str]) -> Vec<Value> {
    let input = cluster.path("input.ndjson");
    let mut compressed = flate2::read::GzDecoder::new(File::open(fixture.dir.join("input.ndjson.gz")).unwrap());
    std::io::copy(&mut compressed, &mut File::create(&input).unwrap()).unwrap();
    let imported: u64 = fixture.text("imported").trim().parse().unwrap();
    let result = run(cluster, &[&["import", input.to_str().unwrap(), "--allow-loss"], log].concat(), b"").json();
    assert_eq!([&result["records"], &result["skipped"]], [LINES - imported, imported]);

    let stored = records(cluster, &[&["--stream", "bulk"], log].concat());
    let mut numbers: Vec<_> = stored.iter().map(line_number).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(0..LINES));
    stored
}

fn line_number(record: &Value) -> u64 {
    record["headers"]["kafka.key"].as_str().unwrap().strip_prefix('k').unwrap().parse().unwrap()
}

#[test]
fn progress_of_feature_level_4_stays_valid_and_gets_a_content_hash() {
    let fixture = DataDirFixture::named("unhashed");
    let cluster = fixture.started();
    finish_import(&cluster, &fixture, &[]);
    let complete = run(&cluster, &["import", fixture.dir.join("complete.ndjson").to_str().unwrap()], b"").json();
    assert_eq!([&complete["records"], &complete["skipped"]], [0, 2]);

    let append = |input: &str| run(&cluster, &["append", "-", "--id", "log", "--stream", "small"], input.as_bytes());
    let uncompared = append("y\n2\n3\n");
    assert!(uncompared.code == 0 && uncompared.err.contains("not compared"), "{}", uncompared.err);
    append("1\n2\n3\n4\n").json_error(5);
    let values = cluster.run_via("a", &["tail", "--stream", "small", "--read", "linear", "--print", "%value "]);
    assert_eq!(values.ok(), "1 2 a1 a2 3 ");
}

#[test]
fn interrupted_import_that_keeps_partitions_continues() {
    let fixture = DataDirFixture::named("partitioned");
    for record in finish_import(&fixture.started(), &fixture, &["--topic", "copy"]) {
        assert_eq!(record["shard"], 1 + line_number(&record) / 3 % 2);
    }
}

/// Version 0.1.4 stores its progress under other names, and ignores the partitions when it chooses a shard.
#[test]
fn interrupted_import_that_ignores_partitions_continues() {
    let fixture = DataDirFixture::named("verbatim");
    finish_import(&fixture.started(), &fixture, &["--topic", "copy"]);
}
