//! Keeps `scenarios.md`, which maps each scenario and known bug to its tests, consistent with the source code.
//!
//! These tests only read source files. They run no scenario.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// The number of scenarios for each id prefix. For example, `('E', 22)` means the scenarios E1 to E22.
const SCENARIOS: [(char, u32); 7] = [('E', 22), ('R', 21), ('Q', 6), ('M', 18), ('S', 7), ('T', 5), ('D', 6)];
/// The number of known bugs from other systems: `B` ids for Raft libraries, `I` ids for complete products.
const BUGS: [(char, u32); 2] = [('B', 43), ('I', 50)];

fn crate_dir() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

/// Parses the rows of `scenarios.md` into ids and test names. A row for an unimplemented feature has no tests.
fn table() -> Vec<(String, Vec<String>)> {
    let text = std::fs::read_to_string(crate_dir().join("tests/scenarios.md")).expect("the table");
    let rows = text.lines().filter_map(|line| line.strip_prefix("| ")?.strip_suffix(" |"));
    let rows = rows.map(|row| row.split(" | ").collect::<Vec<_>>()).filter(|row| row.len() == 3);
    let rows = rows.filter(|row| !matches!(row[0], "id" | "---"));
    rows.map(|row| {
        let names: Vec<_> = row[2].split('`').skip(1).step_by(2).map(str::to_owned).collect();
        assert_eq!(names.is_empty(), row[1].starts_with("not yet: "), "{row:?}");
        (row[0].to_owned(), names)
    })
    .collect()
}

fn file_of(test: &str) -> (PathBuf, &str) {
    let parts: Vec<_> = test.split("::").collect();
    let file = match parts[..] {
        ["golden", text] => format!("tests/golden/{text}.txt"),
        ["core", file, _] => format!("src/{file}.rs"),
        ["wal", file, _] => format!("src/wal/tests/{file}.rs"),
        ["sim", file, _] => format!("../agent/node/src/sim/scenarios/{file}.rs"),
        ["system", folder, file, _] => format!("../agent/tests/system/{folder}/{file}.rs"),
        [file, _] => format!("tests/{file}.rs"),
        _ => panic!("`{test}` names no test"),
    };
    (crate_dir().join(file), parts[parts.len() - 1])
}

/// Returns the doc comment of each test in a Rust source file, by test name.
fn tests_of(text: &str) -> BTreeMap<String, String> {
    let (mut tests, mut doc, mut is_test) = (BTreeMap::new(), String::new(), false);
    for line in text.lines().map(str::trim_start) {
        if let Some(comment) = line.strip_prefix("///") {
            doc += comment;
        } else if line.starts_with("#[") {
            is_test |= line == "#[test]";
        } else {
            if let (true, Some((name, _))) = (is_test, line.strip_prefix("fn ").and_then(|rest| rest.split_once('('))) {
                tests.insert(name.to_owned(), std::mem::take(&mut doc));
            }
            doc.clear();
            is_test = false;
        }
    }
    tests
}

/// Returns the scenario ids that a comment mentions, such as `E12`. A variant such as `M8b` counts as `M8`.
fn ids_in(comment: &str) -> BTreeSet<String> {
    let words = comment.split(|c: char| !c.is_ascii_alphanumeric());
    let id = |word: &str| {
        let word = word.strip_suffix(['a', 'b', 'c']).unwrap_or(word);
        let (letter, number) = (word.chars().next()?, word.get(1..)?);
        let is_id =
            SCENARIOS.iter().any(|(known, n)| *known == letter && number.parse().is_ok_and(|i| (1..=*n).contains(&i)));
        is_id.then(|| word.to_owned())
    };
    words.filter_map(id).collect()
}

fn comment_of(test: &str) -> String {
    let (file, name) = file_of(test);
    let text = std::fs::read_to_string(&file).unwrap_or_else(|why| panic!("`{test}`: {}: {why}", file.display()));
    if test.starts_with("golden::") {
        return text.lines().filter(|line| line.starts_with('#')).collect();
    }
    tests_of(&text).remove(name).unwrap_or_else(|| panic!("{} has no test `{name}`", file.display()))
}

/// The table in `scenarios.md` lists each scenario id and bug id exactly once, in order.
#[test]
fn scenario_table_lists_every_scenario_and_bug() {
    let letters = SCENARIOS.iter().chain(&BUGS);
    let expected: Vec<_> = letters.flat_map(|(letter, n)| (1..=*n).map(move |i| format!("{letter}{i}"))).collect();
    let actual: Vec<_> = table().into_iter().map(|(id, _)| id).collect();
    assert_eq!(actual, expected);
}

/// Each test named in the table in `scenarios.md` exists, and its doc comment mentions the id of the scenario that it
/// is listed for.
#[test]
fn scenario_table_refers_only_to_existing_tests() {
    for (id, tests) in table() {
        for test in tests {
            let comment = comment_of(&test);
            let is_bug = id.starts_with(['B', 'I']);
            assert!(is_bug || ids_in(&comment).contains(&id), "`{test}` does not name {id}: {comment}");
        }
    }
}

/// Each Raft test whose doc comment starts with a scenario id is listed in that id's row of `scenarios.md`.
#[test]
fn every_test_with_scenario_id_is_in_scenario_table() {
    let listed: BTreeMap<_, BTreeSet<_>> =
        table().into_iter().map(|(id, tests)| (id, tests.into_iter().collect())).collect();
    let mut tagged = 0;
    for file in std::fs::read_dir(crate_dir().join("tests")).expect("the stories") {
        let path = file.expect("a file").path();
        let Some(stem) = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".rs")) else { continue };
        for (name, comment) in tests_of(&std::fs::read_to_string(&path).expect("a story")) {
            let head = comment.split(['.', '(']).next().unwrap_or_default();
            for id in ids_in(head) {
                tagged += 1;
                let test = format!("{stem}::{name}");
                assert!(
                    listed.get(&id).is_some_and(|tests| tests.contains(&test)),
                    "`{test}` names {id}, but is not listed in its row"
                );
            }
        }
    }
    assert!(tagged > 80, "only {tagged} tests name a scenario: is the parser still correct?");
}
