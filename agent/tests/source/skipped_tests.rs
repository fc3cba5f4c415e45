//! Checks that a test which lacks a prerequisite cannot pass unnoticed if `QUORATE_NO_SKIPS=1`.

use crate::files::{rust_files, workspace};
use crate::skip::{ALLOWED, listed, may_skip};
use std::fs;

const LIST: &str = "# root: a comment\nIPv6: some kernels disable it\nhaproxy\n";

/// The folders that contain tests, relative to the workspace.
const TEST_FOLDERS: [&str; 6] =
    ["agent/tests", "certs/tests", "membership/tests", "raft/src/wal/tests", "raft/tests", "transport/tests"];

#[test]
fn any_prerequisite_may_be_missing_unless_skips_are_forbidden() {
    assert!(may_skip("root", None, LIST));
    assert!(may_skip("root", Some("0"), LIST));
}

#[test]
fn only_prerequisites_listed_with_a_reason_may_be_missing_if_skips_are_forbidden() {
    assert!(may_skip("IPv6", Some("1"), LIST));
    for unlisted in ["root", "# root", "haproxy", "IP"] {
        assert!(!may_skip(unlisted, Some("1"), LIST), "{unlisted}");
    }
}

#[test]
fn every_allowed_skip_has_a_reason() {
    let entries = ALLOWED.lines().filter(|line| !line.starts_with('#'));
    assert_eq!(listed(ALLOWED).count(), entries.count(), "each line of .ci/allowed-skips is `PREREQUISITE: REASON`");
}

#[test]
fn no_test_prints_its_own_skip_message() {
    let root = workspace();
    let files = TEST_FOLDERS.into_iter().flat_map(|folder| rust_files(root.join(folder)));
    for file in files.filter(|file| !file.ends_with("harness/skip.rs")) {
        for line in fs::read_to_string(&file).unwrap().to_lowercase().lines() {
            let prints = line.contains("println!") || line.contains("writeln!");
            let mentions_skip = line.contains("skipped") || line.contains("skipping");
            assert!(!(prints && mentions_skip), "{}: call `skip` from the harness instead of: {line}", file.display());
        }
    }
}
