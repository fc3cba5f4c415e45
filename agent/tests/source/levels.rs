//! Checks that the feature levels of older releases never change, and matter only for stored data.

use crate::files::{rust_files, workspace};
use quorate_protocol::levels::{FEATURE_LEVEL, LEVEL_MIN};
use std::fs;
use std::path::{Path, PathBuf};

/// The levels that running agents compare.
const CURRENT: &str = "agent/protocol/src/levels.rs";
/// The levels at which stored entries were written.
const OLD: &str = "agent/node/src/machine/old_levels.rs";
const OFFLINE_TOOLS: [&str; 2] = ["agent/server/src/server/offline", "agent/src/cli/restore"];

/// The contents of [`OLD`]. Agents of different releases must compute the same state from the same entries.
const RELEASED: [(&str, u32); 12] = [
    ("FIRST_RELEASE", 2),
    ("CHECKPOINT_MARKERS", 3),
    ("DEDUP", 4),
    ("KEYS", 6),
    ("TOPICS", 8),
    ("ACCESS", 9),
    ("RENEWAL_CHAINS", 10),
    ("FENCING", 11),
    ("KAFKA_TOPICS", 12),
    ("IDLE", 12),
    ("ABSENCES", 12),
    ("STORED_OFFSETS", 13),
];

/// The other code that depends on the level of stored data.
const READERS_OF_OLD_DATA: [&str; 5] = [
    "agent/node/src/machine",
    "agent/node/src/checkpoint",
    "agent/node/src/sim",
    // The leader that raises an old log finds agents whose absence was never recorded.
    "agent/node/src/node/autopilot/absences.rs",
    // The first entry that the first release would misread marks the directory.
    "agent/node/src/node/replica/log/replication.rs",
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

/// Returns the path from the workspace's root and the text of each file of the agent's crates, except their tests.
fn sources() -> Vec<(PathBuf, String)> {
    let read = |file: PathBuf| {
        let text = fs::read_to_string(&file).unwrap();
        let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap().to_owned();
        (file.strip_prefix(workspace()).unwrap().to_owned(), product)
    };
    let is_test = |file: &Path| file.ends_with("tests.rs") || file.iter().any(|part| part == "tests");
    rust_files(workspace().join("agent")).into_iter().map(read).filter(|(file, _)| !is_test(file)).collect()
}

/// Returns whether `line` orders a feature level against a number other than zero, which means an unknown level.
fn compares_level_with_number(line: &str) -> bool {
    let words: Vec<&str> = line.split_whitespace().collect();
    words.windows(3).any(|words| {
        let is_level = ["level", "level()", "supports"].iter().any(|name| words[0].ends_with(name));
        let operand = words[2].trim_start_matches("Some(");
        is_level && ["<", "<=", ">", ">="].contains(&words[1]) && operand.starts_with(|it| matches!(it, '1'..='9'))
    })
}

#[test]
fn only_the_two_tables_define_feature_levels() {
    for (file, source) in sources().iter().filter(|(file, _)| !file.ends_with(CURRENT) && !file.ends_with(OLD)) {
        assert_eq!(levels_in(source), [], "move these levels from {} to {CURRENT}", file.display());
        let comparison = source.lines().find(|line| compares_level_with_number(line));
        assert_eq!(comparison, None, "{} compares a level with a number", file.display());
    }
    assert!(compares_level_with_number("if cx.state.registry.level() < 12 {"));
}

/// A feature that every admitted agent supports needs no level.
#[test]
fn current_features_are_above_the_minimum_level() {
    let table = fs::read_to_string(workspace().join(CURRENT)).unwrap();
    for (feature, level) in levels_in(&table).into_iter().filter(|(feature, _)| !["MIN", "BASE"].contains(feature)) {
        assert!(LEVEL_MIN < level && level <= FEATURE_LEVEL, "LEVEL_{feature} is {level}");
    }
}

#[test]
fn released_levels_never_change() {
    assert_eq!(levels_in(&fs::read_to_string(workspace().join(OLD)).unwrap()), RELEASED);
}

#[test]
fn only_readers_of_stored_data_depend_on_old_levels() {
    for (file, source) in
        sources().iter().filter(|(file, source)| source.contains("old_levels") && !file.ends_with(CURRENT))
    {
        if OFFLINE_TOOLS.iter().any(|tool| file.starts_with(tool)) {
            continue;
        }
        let reads_old_data = READERS_OF_OLD_DATA.iter().any(|reader| file.starts_with(reader));
        assert!(reads_old_data, "{} serves requests, which only a log at `LEVEL_MIN` accepts", file.display());
        let constant = RELEASED.iter().find(|(feature, _)| source.contains(&format!("LEVEL_{feature}")));
        assert!(constant.is_none(), "{} needs a predicate for {constant:?}", file.display());
    }
}
