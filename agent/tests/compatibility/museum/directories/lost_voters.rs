//! Starts the cluster of each release without all its voters. An old log must reach `LEVEL_MIN` with the members that
//! remain, because it serves no requests below that level.

use super::level4::{records, records_at, run};
use super::level9::assert_same_records;
use super::{DataDirFixture, start, wait_for_level};
use crate::harness::cluster::Cluster;
use crate::museum::shape::lines;
use quorate_protocol::levels::{FEATURE_LEVEL, LEVEL_MIN};

const APPENDED: &str = "after the upgrade";

/// Asserts that the main log and the topic `orders`, if the fixture has that, are unchanged, and appends to each.
fn assert_unchanged_and_append(cluster: &Cluster, fixture: &DataDirFixture) {
    for (expected, log) in logs(fixture) {
        assert_same_records(fixture, expected, records(cluster, log));
        run(cluster, &[&["append", APPENDED, "--id", "upgrade"], log].concat(), b"").ok();
    }
}

/// Returns the file with the expected records, and the flags that select the log.
fn logs(fixture: &DataDirFixture) -> Vec<(&'static str, &'static [&'static str])> {
    let mut logs: Vec<(_, &[_])> = vec![("expected.ndjson", &[]), ("topic.ndjson", &["--topic", "orders"])];
    logs.retain(|(file, _)| fixture.dir.join(file).exists());
    logs
}

fn serves_without_a_voter_that_later_returns(name: &str) {
    let fixture = DataDirFixture::named(name);
    let mut cluster = fixture.unpacked();
    start(&mut cluster, "a", &[]);
    let seed = cluster.addr("a").to_string();
    start(&mut cluster, "b", &["--join", &seed]);
    wait_for_level(&cluster, LEVEL_MIN);
    assert_unchanged_and_append(&cluster, &fixture);

    start(&mut cluster, "c", &["--join", &seed]);
    cluster.wait_group(3, 0);
    wait_for_level(&cluster, FEATURE_LEVEL);
    // The quorum then depends on the voter that has returned.
    cluster.kill("b");
    for (expected, log) in logs(&fixture) {
        let mut current = records_at(&cluster, "c", log);
        assert_eq!(current.extract_if(.., |record| record["value"] == APPENDED).count(), 1);
        assert_same_records(&fixture, expected, current);
        run(&cluster, &[&["append", "once more", "--id", "return"], log].concat(), b"").ok();
    }
}

fn serves_after_recovery_from_one_disk(name: &str) {
    let fixture = DataDirFixture::named(name);
    let mut cluster = fixture.unpacked();
    // The harness asks `a`, but the fixture `trimmed` has stopped that agent before its last append.
    std::fs::rename(cluster.data("a"), cluster.data("lost")).unwrap();
    std::fs::rename(cluster.data("b"), cluster.data("a")).unwrap();
    let data = cluster.data("a");
    let recover = |args: &[&str]| {
        cluster.run(&[&["recover", "--format", "json", "--data", data.to_str().unwrap()], args].concat())
    };
    let confirm = |args: &[&str]| {
        let log_id = lines(&recover(&[]).out)[0]["old_log_id"].as_str().unwrap().to_owned();
        recover(&[args, &["--confirm", &log_id]].concat()).ok();
    };
    if data.join("shards").exists() {
        confirm(&["--all-shards"]);
    }
    confirm(&[]);
    if data.join("identity").exists() {
        start(&mut cluster, "a", &[]);
    } else {
        cluster.start_as("a", "b", &data, "127.0.0.1:0", &[]);
    }
    wait_for_level(&cluster, LEVEL_MIN);
    assert_unchanged_and_append(&cluster, &fixture);
}

/// Defines both tests for each fixture.
macro_rules! for_fixtures {
    ($($fixture:ident),*) => {$(
        mod $fixture {
            #[test]
            fn serves_without_a_voter_that_later_returns() {
                super::serves_without_a_voter_that_later_returns(stringify!($fixture));
            }

            #[test]
            fn serves_after_recovery_from_one_disk() {
                super::serves_after_recovery_from_one_disk(stringify!($fixture));
            }
        }
    )*};
}

for_fixtures!(operated, trimmed, own, kafka, fenced, compacted, light);
