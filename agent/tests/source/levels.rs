//! Checks that `quorate_protocol::levels` is the only table of feature levels, and that released levels do not change.

use crate::files::{rust_files, workspace};
use quorate_protocol::levels::FEATURE_LEVEL;
use std::fs;

const TABLE: &str = "agent/protocol/src/levels.rs";

/// The features of each released level, starting with level 1. Agents of different releases must agree on them.
const RELEASED: [&str; 12] = [
    "BASE",
    "FIRST_RELEASE SETTINGS OPERATE MISSED",
    "CHECKPOINT_MARKERS RETENTION",
    "DEDUP CONSUMERS STREAMS RECORD_TAILS",
    "PRODUCER_PROGRESS TAIL_PROGRESS EXPIRY UNCONFIRMED_SNAPSHOTS PARTIAL_REPLIES FACT_EVENTS SERVICE_REQUESTS",
    "KEYS",
    "PINS",
    "TOPICS",
    "ACCESS",
    "CLOCK_REPORTS RECORD_AGES URGENT UNREACHABLE_VOTERS LEASES MERGED_APPENDS STRICT_IDS UNLOCK STOP_REPORTS \
     RENEWAL_CHAINS",
    "FENCING DNS_NAMES",
    "COMPACTION MANY_SHARDS KAFKA_TOPICS GROUP_ADMISSION IDLE COMPACT_RENEWALS SHORT_PAGES SHARED_RELAYS ABSENCES \
     COMPLETENESS SERVICE_DETAILS DATED_EVENTS APPENDED_ACCESS APPENDED_FACTS",
];

/// Returns the feature and the level of each constant `LEVEL_FEATURE` in `source` that is a number.
fn levels_in(source: &str) -> Vec<(&str, u32)> {
    let definitions = source.lines().filter_map(|line| line.split_once("const LEVEL_"));
    let parsed = definitions.filter_map(|(_, definition)| {
        let (feature, _) = definition.split_once(':')?;
        let (_, value) = definition.split_once(" = ")?;
        Some((feature, value.strip_suffix(';')?.parse().ok()?))
    });
    parsed.collect()
}

#[test]
fn only_the_table_defines_feature_levels() {
    for file in rust_files(workspace().join("agent")).into_iter().filter(|file| !file.ends_with(TABLE)) {
        let source = fs::read_to_string(&file).unwrap();
        assert_eq!(levels_in(&source), [], "move these levels from {} to {TABLE}", file.display());
    }
}

#[test]
fn released_levels_neither_gain_nor_lose_features() {
    let table = fs::read_to_string(workspace().join(TABLE)).unwrap();
    let levels = levels_in(&table);
    for (level, released) in (1..).zip(RELEASED) {
        let features: Vec<_> = levels.iter().filter(|(_, it)| *it == level).map(|(feature, _)| *feature).collect();
        assert_eq!(features.join(" "), released, "the features of level {level}");
    }
    assert_eq!(levels.iter().map(|(_, level)| *level).max(), Some(FEATURE_LEVEL));
}
