//! Reports that a test lacks a prerequisite, such as root or a program.
//!
//! The tests of other crates include this file too, so it uses only the standard library.

use std::io::Write;

/// The prerequisites that may be missing even if `QUORATE_NO_SKIPS=1`. Each line is `PREREQUISITE: REASON`.
pub(crate) const ALLOWED: &str = include_str!("../../../.ci/allowed-skips");

/// Prints that the calling test omits some or all of its checks, because `prerequisite` is missing.
///
/// # Panics
/// Panics if `QUORATE_NO_SKIPS=1`, unless `.ci/allowed-skips` lists the prerequisite.
#[track_caller]
pub(crate) fn skip(prerequisite: &str) {
    let no_skips = std::env::var("QUORATE_NO_SKIPS").ok();
    assert!(
        may_skip(prerequisite, no_skips.as_deref(), ALLOWED),
        "this test needs {prerequisite}, and QUORATE_NO_SKIPS=1 forbids skipping it; run .ci/tools, and run the tests as root"
    );
    let thread = std::thread::current();
    // The test harness captures `eprintln!`, but not this.
    let _ = writeln!(std::io::stderr(), "skipped: {} needs {prerequisite}", thread.name().unwrap_or("a test"));
}

/// Returns whether a test may pass without `prerequisite`. `no_skips` is the value of `QUORATE_NO_SKIPS`.
pub(crate) fn may_skip(prerequisite: &str, no_skips: Option<&str>, list: &str) -> bool {
    no_skips != Some("1") || listed(list).any(|name| name == prerequisite)
}

/// Returns the prerequisites that `list` names with a reason.
pub(crate) fn listed(list: &str) -> impl Iterator<Item = &str> {
    let entries = list.lines().filter(|line| !line.starts_with('#'));
    entries.filter_map(|line| line.split_once(": ")).map(|(name, _)| name)
}
