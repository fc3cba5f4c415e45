//! Tests that appended data is read back unchanged: values that look like flags or numbers, text from other systems,
//! and repeated headers.

use crate::harness::cluster::Cluster;
use crate::harness::output::CommandOutput;
use quorate_certs::Role;
use serde_json::{Value, json};

fn one_agent() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.start("n1", &["--bootstrap"]);
    cluster.wait_group(1, 0);
    cluster
}

fn records(cluster: &Cluster, args: &[&str]) -> Vec<Value> {
    let output = cluster.run_via("n1", &[&["tail", "--format", "json"][..], args].concat());
    output.ok().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// A value may be a hyphen or look like a flag. After `--` or `--value`, it is taken literally.
#[test]
fn hyphen_is_literal_value_after_double_dash_or_value_flag() {
    let cluster = one_agent();
    let certs = cluster.client_certs("writer", Role::Append);
    let append = |args: &[&str]| {
        let mut command = cluster.command_via("n1", &certs, &[&["append"][..], args].concat());
        // Provide stdin, so that a command that wrongly reads it appends the wrong value.
        CommandOutput::run_with_input(&mut command, b"the rest of the script's input\n")
    };
    for (i, args) in [
        &["--key", "k", "--", "-"][..],
        &["--value", "-"],
        &["--value=-"],
        &["--", "--stream"],
        &["--value", "--stream"],
        &["--", "--"],
        &["--value", ""],
        &["--", ""],
    ]
    .into_iter()
    .enumerate()
    {
        assert_eq!(append(args).ok(), format!("{i}\n"), "{args:?}");
    }
    let values: Vec<_> = records(&cluster, &[]).into_iter().map(|record| record["value"].clone()).collect();
    assert_eq!(values, ["-", "-", "-", "--stream", "--stream", "--", "", ""]);
    assert_eq!(append(&["-"]).ok(), "8\n", "alone it is stdin");
    assert_eq!(append(&["a", "--value", "b"]).code, 2);
    assert_eq!(append(&["a", "--", "b"]).code, 2);
    assert_eq!(append(&[]).code, 2);
    let mut by_variable = cluster.command_via("n1", &certs, &["append"]);
    assert_eq!(CommandOutput::run(by_variable.env("QUORATE_VALUE", "-")).ok(), "9\n");
    let mut typed = cluster.command_via("n1", &certs, &["append", "typed"]);
    assert_eq!(CommandOutput::run(typed.env("QUORATE_VALUE", "-")).ok(), "10\n");
    let last: Vec<_> = records(&cluster, &["-o", "-2"]).into_iter().map(|record| record["value"].clone()).collect();
    assert_eq!(last, ["-", "typed"]);
}

/// Suspicious input, such as carriage returns, is stored unchanged, with a warning.
#[test]
fn append_takes_bytes_and_warns_about_suspicious_text() {
    let cluster = one_agent();
    let certs = cluster.client_certs("writer", Role::Append);
    let append =
        |input: &[u8]| CommandOutput::run_with_input(&mut cluster.command_via("n1", &certs, &["append", "-"]), input);
    assert_eq!(append(b"\xef\xbb\xbfone\n").ok(), "0\n");
    assert_eq!(records(&cluster, &[])[0]["value"], "\u{feff}one");

    for (input, warning) in [
        (&b"one\r\ntwo\r\n"[..], "line 1 of stdin ends with a carriage return"),
        (b"plain\nM\xfcller\n", "line 2 of stdin is not UTF-8"),
        (b"one\0two\0", "line 1 of stdin contains NUL bytes"),
        (b"plain\nlast", ""),
    ] {
        let output = append(input);
        output.ok();
        assert!(
            output.err.starts_with(warning) && output.err.lines().count() == usize::from(!warning.is_empty()),
            "{}",
            output.err
        );
    }
    let end: Vec<_> = records(&cluster, &["-o", "-2"]).into_iter().map(|record| record["value"].clone()).collect();
    assert_eq!(end, ["plain", "last"], "the last line may lack its line feed");
}

/// In JSON output, `jq -r .value` yields the original text, even if it looks like a number or a quoted string.
#[test]
fn json_output_preserves_original_value_text() {
    let cluster = one_agent();
    let texts = ["1234e56", "12345678901234567890", "\"quoted\"", "-0", "1e400", "1.0", "007", " 42", "true ", "nan"];
    let numbers = ["42", "-7", "0.1", "9007199254740992"];
    let others = ["true", "null", "{\"a\": 12345678901234567890}", "[1, \"b\"]"];
    for value in texts.iter().chain(&numbers).chain(&others) {
        cluster.run_via("n1", &["append", "--value", value]).ok();
    }
    let all = cluster.run_via("n1", &["tail", "--format", "json"]);
    for (line, text) in all.ok().lines().zip(texts) {
        assert_eq!(serde_json::from_str::<Value>(line).unwrap()["value"], text);
    }
    for (line, text) in all.out.lines().skip(texts.len()).zip(numbers.iter().chain(&others)) {
        assert!(line.ends_with(&format!("\"value\":{text}}}")), "{line}");
    }
}

/// A repeated header is shown with all of its values.
#[test]
fn tail_shows_all_values_of_repeated_header() {
    let cluster = one_agent();
    cluster.run_via("n1", &["append", "v", "-H", "cc=ann", "-H", "to=bob", "-H", "cc=cat"]).ok();
    cluster.run_via("n1", &["append", "v", "-H", "to=bob"]).ok();
    let [repeated, once] = records(&cluster, &[]).try_into().unwrap();
    assert_eq!(repeated["headers"], json!({"cc": "cat", "to": "bob"}));
    assert_eq!(repeated["headers_all"], json!([["cc", "ann"], ["to", "bob"], ["cc", "cat"]]));
    assert_eq!((&once["headers"], once.get("headers_all")), (&json!({"to": "bob"}), None));
    assert_eq!(cluster.run_via("n1", &["tail", "-n", "1", "--print", "%{headers.cc}"]).ok(), "ann,cat");
}
