//! Helpers that parse the JSON report of `quorate doctor` and wait for a finding.
//!
//! They do not run `doctor` themselves: the caller passes a closure that does.

use crate::harness::cluster::wait_until;
use crate::harness::output::CommandOutput;
use serde_json::Value;

/// The `--timeout` for one `doctor` run. Within that time, `doctor` waits up to two seconds for each agent that it
/// queries.
pub(crate) const DOCTOR_TIMEOUT: &str = "9s";

/// Parses the command's stdout as JSON, regardless of its exit code.
#[track_caller]
pub(crate) fn json(output: &CommandOutput) -> Value {
    serde_json::from_str(&output.out).unwrap_or_else(|e| panic!("{e}: {:?} {:?}", output.out, output.err))
}

/// Returns the finding with the given code, if any.
pub(crate) fn finding<'a>(report: &'a Value, code: &str) -> Option<&'a Value> {
    report["findings"].as_array().unwrap().iter().find(|finding| finding["code"] == code)
}

/// Returns the code of the first finding, or an empty string if there is none.
pub(crate) fn first_code(report: &Value) -> String {
    report["findings"][0]["code"].as_str().unwrap_or_default().to_owned()
}

/// Whether `finding` has the given code and its evidence contains all of `parts`.
fn finding_matches(finding: &Value, code: &str, parts: &[&str]) -> bool {
    let evidence = finding["evidence"].as_str().unwrap_or_default();
    finding["code"] == code && parts.iter().all(|part| evidence.contains(part))
}

/// Runs `diagnose` until `pick` returns `Some`. On timeout, panics with the last report.
#[track_caller]
fn wait_for<T>(what: &str, diagnose: impl Fn() -> (i32, Value), pick: impl Fn(i32, &Value) -> Option<T>) -> T {
    let mut last = String::new();
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        wait_until(what, || {
            let (exit, report) = diagnose();
            last = format!("{exit} {report}");
            pick(exit, &report)
        })
    }));
    result.unwrap_or_else(|_| panic!("timed out; last report: {last}"))
}

/// Runs `diagnose` until it exits with `exit` and its first finding has `code` and evidence containing all of `parts`.
/// Returns the report.
#[track_caller]
pub(crate) fn wait_first_finding(diagnose: impl Fn() -> (i32, Value), exit: i32, code: &str, parts: &[&str]) -> Value {
    let what = format!("the doctor says {code} {parts:?} first, and ends with {exit}");
    let is_expected =
        |exit_code: i32, report: &Value| exit_code == exit && finding_matches(&report["findings"][0], code, parts);
    let report = wait_for(&what, diagnose, |exit_code, report| is_expected(exit_code, report).then(|| report.clone()));
    check_and_print(&report["findings"][0]);
    report
}

/// Like [`wait_first_finding`], but accepts the finding at any position, and returns the finding.
#[track_caller]
pub(crate) fn wait_any_finding(diagnose: impl Fn() -> (i32, Value), exit: i32, code: &str, parts: &[&str]) -> Value {
    let what = format!("the doctor says {code} {parts:?}, and ends with {exit}");
    let find_match = |report: &Value| {
        report["findings"].as_array().unwrap().iter().find(|f| finding_matches(f, code, parts)).cloned()
    };
    let result = wait_for(&what, diagnose, |exit_code, report| find_match(report).filter(|_| exit_code == exit));
    check_and_print(&result);
    result
}

fn check_and_print(finding: &Value) {
    assert!(!finding["next"].as_array().unwrap().is_empty(), "{finding}");
    println!("seen: {}: {} | {}", finding["code"].as_str().unwrap_or_default(), finding["title"], finding["evidence"]);
}
