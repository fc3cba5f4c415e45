//! `quorate kv txn`: reads a transaction as JSON, runs it and prints its results.

use super::arguments::Target;
use super::input;
use super::report::{input_error, report_committed, write_error};
use crate::cli::output::{CliError, Exit, Outcome, Ui};
use crate::cli::record::printable_value;
use crate::cli::table::{cell, table};
use quorate_gateway::json::record::Values;
use quorate_gateway::json::txn::{TxnObject, subject, why_failed};
use quorate_gateway::json::txn_input::{Transaction, parse};
use quorate_protocol::kv::{Compare, Compared, KeyValue, OperationResult, TXN_BYTES_MAX};
use quorate_protocol::limits::printable;

/// The maximum size of the input. JSON escaping can expand one byte to six.
const INPUT_BYTES_MAX: usize = 8 * TXN_BYTES_MAX;

pub(super) const HELP: &str = r#"If all comparisons in "when" are true, the operations in "then" are applied atomically and in order:

  {"when": [{"key": "a", "revision": 7}, {"key": "b", "value": "x"}, {"key": "c", "absent": true},
            {"lock": "reports", "token": 1798281600000000}],
   "then": [{"put": "a", "value": "y", "ttl": "30s"}, {"delete": "b"}, {"get": "d"}]}

"when" and "ttl" are optional. For a binary value, give "value_b64" instead of "value"."#;

pub(super) async fn run(target: Target<'_>, ui: &Ui) -> Result<(), CliError> {
    let txn = parse(&input::read_stdin("the transaction", INPUT_BYTES_MAX, ui)?, "stdin")
        .map_err(|why| input_error(format!("the transaction is not valid ({why})"), "see `quorate kv txn --help`"))?;
    let committed =
        target.with_client(async |client| txn.request(&client.kv(target.store)).commit().await.map_err(write_error));
    let result = committed.await?;
    let printed = match (ui.is_json(), result.succeeded) {
        (true, _) => ui.json(&TxnObject::new(&txn, &result, Values::Json)),
        (false, true) => ui.line(&results_table(&txn, &result.results)),
        (false, false) => ui.line(&compared_table(&txn.compares, &result.compared)),
    };
    if result.succeeded {
        return report_committed(printed, ui);
    }
    // The conflict takes precedence over an output error, so that a closed pipe cannot turn it into a success.
    let what = why_failed(&txn.compares, &result.compared);
    let hint = "nothing was written; decide again from the current values";
    Err(CliError::new(Exit::Conflict, what, hint).outcome(Outcome::NotApplied))
}

fn revision_and_value(entry: Option<&KeyValue>) -> (Option<u64>, String) {
    entry.map_or((None, String::new()), |entry| (Some(entry.revision), printable_value(&entry.value)))
}

/// Renders a table with a last column of values. They bypass the layout, which would wrap very long ones.
fn with_values<const N: usize>(header: [&str; N], rows: impl Iterator<Item = ([String; N], String)>) -> String {
    let (cells, values): (Vec<_>, Vec<_>) = rows.unzip();
    // A placeholder in the last column preserves the padding of the one before it.
    let cells = cells.into_iter().map(|row| row.into_iter().chain(["*".to_owned()]).collect::<Vec<_>>());
    let rendered = table(header.into_iter().chain(["*"]).collect::<Vec<_>>(), cells);
    let lines = rendered.lines().zip(std::iter::once("VALUE".to_owned()).chain(values)).map(|(line, value)| {
        let line = line.strip_suffix('*').unwrap_or(line);
        if value.is_empty() { line.trim_end().to_owned() } else { format!("{line}{value}") }
    });
    lines.collect::<Vec<_>>().join("\n")
}

fn results_table(txn: &Transaction, results: &[OperationResult]) -> String {
    let rows = txn.operations.iter().zip(results).map(|((key, _), result)| {
        let (operation, (revision, value)) = match result {
            OperationResult::Put(revision) => ("put", (Some(*revision), String::new())),
            OperationResult::Delete(revision) => ("delete", (*revision, String::new())),
            OperationResult::Get(entry) => ("get", revision_and_value(entry.as_ref())),
        };
        ([operation.into(), printable(key), cell(revision)], value)
    });
    with_values(["OPERATION", "KEY", "REVISION"], rows)
}

fn compared_table(compares: &[Compare], compared: &[Compared]) -> String {
    let rows = compares.iter().zip(compared).map(|(compare, Compared { holds, current, .. })| {
        let (revision, value) = revision_and_value(current.as_ref());
        ([holds.to_string(), printable(subject(compare)), cell(revision)], value)
    });
    with_values(["HOLDS", "KEY", "REVISION"], rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_gateway::json::txn_input::Action;
    use std::time::Duration;

    #[test]
    fn example_in_help_is_valid() {
        let parsed = parse(HELP.split("\n\n").nth(1).unwrap().as_bytes(), "stdin").unwrap();
        let held = Compare::held("reports", 1_798_281_600_000_000);
        assert_eq!(parsed.compares, [Compare::revision("a", 7), Compare::value("b", "x"), Compare::absent("c"), held]);
        let put = Action::Put("y".into(), Some(Duration::from_secs(30)));
        assert_eq!(parsed.operations, [("a".into(), put), ("b".into(), Action::Delete), ("d".into(), Action::Get)]);
    }

    #[test]
    fn ambiguous_or_misspelled_transaction_is_rejected() {
        for (json, why) in [
            ("", "stdin is empty"),
            ("{}", "no comparison and no operation"),
            ("[[],[]]", "a JSON object"),
            (r#"{"if":[],"then":[{"get":"a"}]}"#, "unknown field `if`"),
            (r#"{"then":[{"get":"a"}]} {}"#, "trailing characters"),
            (r#"{"when":[],"when":[]}"#, "duplicate field `when`"),
            (r#"{"when":[{"key":"a","rev":1}]}"#, "unknown field `rev`"),
            (r#"{"when":[{"key":"a"}]}"#, "comparison 1: it needs"),
            (r#"{"when":[{"key":"a","absent":false}]}"#, "comparison 1: it needs"),
            (r#"{"when":[{"key":"a","revision":1,"value":1}]}"#, "comparison 1: it needs"),
            (r#"{"when":[{"key":"a","revision":null,"value":1}]}"#, "found null"),
            (r#"{"when":[{"lock":"a","token":""}]}"#, "non-negative integer"),
            (r#"{"then":[{"get":"a"},{"put":"a"}]}"#, "operation 2: it needs"),
            (r#"{"then":[{"delete":"a","value":1}]}"#, "operation 1: it needs"),
            (r#"{"then":[{"put":"a","value":1,"ttl":"0s"}]}"#, "cannot be zero"),
            (r#"{"then":[{"put":"a","value":1,"value_b64":""}]}"#, "both"),
        ] {
            let error = parse(json.as_bytes(), "stdin").unwrap_err().to_string();
            assert!(error.contains(why), "{json}: {error}");
        }
    }
}
