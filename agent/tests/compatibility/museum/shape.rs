//! Compatibility rules for JSON output. A later version may add keys, but must keep the existing keys and their values.
//! Where a value varies between runs, only its key and JSON type must stay the same.

use serde_json::Value;
use std::collections::BTreeSet;

/// Returns one line for each key of `released` that is missing from `current` or has a different value.
pub(crate) fn missing(released: &Value, current: &Value) -> Vec<String> {
    let mut differences = Vec::new();
    compare(released, current, "", &mut differences);
    differences
}

fn compare(released: &Value, current: &Value, at: &str, differences: &mut Vec<String>) {
    match (released, current) {
        (Value::Object(released), Value::Object(current)) => {
            for (key, value) in released {
                let at = format!("{at}.{key}");
                match current.get(key) {
                    Some(current) => compare(value, current, &at, differences),
                    None => differences.push(format!("{at} is gone")),
                }
            }
        }
        (Value::Array(released), Value::Array(current)) => {
            for (i, value) in released.iter().enumerate() {
                match current.get(i) {
                    Some(current) => compare(value, current, &format!("{at}[{i}]"), differences),
                    None => differences.push(format!("{at}[{i}] is gone")),
                }
            }
        }
        _ if released == current => {}
        _ => differences.push(format!("{at} was {released}, is {current}")),
    }
}

/// Returns the keys and types of `released` that `current` lacks. Empty lists and nulls are treated as unknown and
/// match anything.
pub(crate) fn shape_changes(released: &[Value], current: &[Value]) -> Vec<String> {
    let shape = |values: &[Value]| {
        let mut shape = BTreeSet::new();
        values.iter().for_each(|value| collect_shape(value, String::new(), &mut shape));
        shape
    };
    let current = shape(current);
    let is_kept = |(at, json_type): &(String, &'static str)| {
        let mut above = at.as_str();
        let is_unknown =
            |at: &str| current.contains(&(at.to_owned(), "null")) || current.contains(&(at.to_owned(), "nothing"));
        *json_type == "null"
            || *json_type == "nothing"
            || current.contains(&(at.clone(), json_type))
            || is_unknown(at)
            || loop {
                match above.rfind(['.', '[']) {
                    Some(end) => above = &above[..end],
                    None => break false,
                }
                if is_unknown(above) {
                    break true;
                }
            }
    };
    shape(released)
        .into_iter()
        .filter(|part| !is_kept(part))
        .map(|(at, json_type)| format!("{at} was {json_type}"))
        .collect()
}

/// Adds every JSON path under `at`, with its type, to `shape`. All elements of a list share one path.
fn collect_shape(value: &Value, at: String, shape: &mut BTreeSet<(String, &'static str)>) {
    let json_type = match value {
        Value::Null => "null",
        Value::Bool(_) => "a switch",
        Value::Number(_) => "a number",
        Value::String(_) => "text",
        Value::Array(all) if all.is_empty() => "nothing",
        Value::Array(_) => "a list",
        Value::Object(_) => "an object",
    };
    match value {
        Value::Array(all) => all.iter().for_each(|value| collect_shape(value, format!("{at}[]"), shape)),
        Value::Object(all) => all.iter().for_each(|(key, value)| collect_shape(value, format!("{at}.{key}"), shape)),
        _ => {}
    }
    shape.insert((at, json_type));
}

/// Parses newline-delimited JSON.
pub(crate) fn lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).unwrap_or_else(|e| panic!("{e}: {line}"))).collect()
}

/// Tests the comparison itself: added keys are accepted, and removed keys or changed types are reported.
#[test]
fn json_comparison_reports_changes_but_allows_additions() {
    let value = |text: &str| serde_json::from_str::<Value>(text).unwrap();
    let released = value(r#"{"v":1,"name":"a","at":[{"n":1.5}],"x":null,"none":[]}"#);
    let more = value(r#"{"v":1,"name":"b","at":[{"n":2,"m":3},{"n":4}],"x":"y","z":0,"none":[1]}"#);
    assert_eq!(shape_changes(std::slice::from_ref(&released), std::slice::from_ref(&more)), [""; 0]);
    assert_eq!(
        missing(&released, &more),
        [".at[0].n was 1.5, is 2", ".name was \"a\", is \"b\"", ".x was null, is \"y\""]
    );
    assert_eq!(missing(&more, &released).len(), 7);
    for (current, expected) in [
        (r#"{"v":1,"at":[{"n":2}]}"#, &[".name was text"][..]),
        (r#"{"v":1,"name":3,"at":[{"n":2}]}"#, &[".name was text"]),
        (r#"{"v":1,"name":"a","at":[{}]}"#, &[".at[].n was a number"]),
        // An empty list or a null value says nothing about the type.
        (r#"{"v":1,"name":null,"at":[]}"#, &[]),
        (r#"{"v":1,"name":"a","at":{"n":2}}"#, &[".at was a list", ".at[] was an object", ".at[].n was a number"]),
    ] {
        assert_eq!(shape_changes(std::slice::from_ref(&released), &[value(current)]), expected, "{current}");
    }
}
