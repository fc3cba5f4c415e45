//! Tests that the default table stores every record without loss, and that a mapping changes no value in silence.

use crate::views::subject::{with_each_database, with_postgres};
use proptest::prelude::*;
use quorate::record::Record;
use serde_json::{Value, json};
use std::sync::mpsc;

#[allow(dead_code)]
#[path = "../../../view/src/view/json.rs"]
mod validator;

proptest! {
    #![proptest_config(ProptestConfig { cases: 3000, failure_persistence: None, ..ProptestConfig::default() })]

    /// The tokens cannot form a value that only one of the two parsers refuses, such as one with duplicate keys.
    #[test]
    fn validator_agrees_with_serde_json_on_syntax(
        tokens in prop::collection::vec(prop::sample::select(&[
            "[", "]", "[]", "{}", "{\"k\":", "}", ",", ":", " ", "\n", "\x0c", "\"", "\"s\"", "\\", "\\n", "\\u00e9", "é",
            "0", "1", "-", "+", ".", ".5", "e1 ", "E-1 ", "true", "nul", "null",
        ][..]), 0..5),
        frame in prop::sample::select(&["_", "[_]", "[1_]", "\"_\"", "{\"a\":_}", "{_}"][..]),
    ) {
        let text = frame.replace('_', &tokens.concat());
        prop_assert_eq!(validator::storable(text.as_bytes()).is_some(), serde_json::from_str::<Value>(&text).is_ok(), "{}", text);
    }
}

#[test]
fn default_table_loses_nothing() {
    let nested = |depth: usize| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
    let (shallow, deep, long) = (nested(100), nested(100_000), "9".repeat(200_000));
    // These are written as `jsonb` prints them.
    let json: &[&[u8]] = &[
        br#"{"a": "it's \"quoted\"", "b": {"a": [{"a": 1}, {"a": 2}]}}"#,
        br#""\\u0000""#,
        "\"ü😀\"".as_bytes(),
        b"12345678901234567890123456789.5",
        b"null",
        shallow.as_bytes(),
    ];
    let bytes: &[&[u8]] = &[
        b"",
        b"'); DROP TABLE quorate_views; --",
        b"a\0b\\.\n",
        b"\"\xff\"",
        br#""\u0000""#,
        br#"{"\u0000": 1}"#,
        br#""\ud800""#,
        br#"["\udc00\ud800"]"#,
        b"1e999",
        b"[-1E-999999999999]",
        br#"{"a": 1, "b": {}, "a": 2}"#,
        br#"[{"a": 1, "\u0061" : 2}]"#,
        b"{} {}",
        b"\xef\xbb\xbf{}",
        deep.as_bytes(),
        long.as_bytes(),
    ];
    with_each_database(|s| {
        let records: Vec<Record> = json.iter().chain(bytes).map(|value| s.record("", "", *value)).collect();
        s.append(&records);
        // Enough rows for statements that insert many at once.
        s.append(&(0..150).map(|i| s.record("bulk", &i.to_string(), i.to_string())).collect::<Vec<_>>());
        let headers = [("a", "1"), ("n'ul", "x\0"), ("a", "\\u0000"), ("a", "\"")];
        let headers = headers.map(|(name, value)| (name.into(), value.into())).into();
        let offset = s.append(&[Record { headers, ..s.record("it's", "\"k\\", r#""\ud83d\ude00""#) }]);
        let view = s.view(s.default_table());
        s.catch_up(&view).unwrap();

        let value = s.db.pick("coalesce(value::text, value_bytes::text)", "value");
        let stored = s.db.query(&format!("SELECT {value} FROM {} WHERE key IS NULL ORDER BY \"offset\"", s.name));
        let as_text = json.iter().map(|value| String::from_utf8(value.to_vec()).unwrap());
        assert_eq!(
            stored,
            as_text.chain(bytes.iter().map(|value| format!("\\x{}", hex::encode(value)))).collect::<Vec<_>>()
        );

        let bulk = format!("SELECT count(DISTINCT key) FROM {} WHERE key = CAST(value AS text)", s.name);
        assert_eq!(s.db.query(&bulk), ["150"]);

        let column = |columns: &str| {
            s.db.query(&format!("SELECT {columns} FROM {} WHERE \"offset\" = {offset}", s.name)).concat()
        };
        assert_eq!(column("stream, key, type"), format!("{}|\"k\\|it's", s.name));
        assert_eq!(column(s.db.pick("value #>> '{}'", "value ->> '$'")), "😀");
        let headers: Value = serde_json::from_str(&column("headers")).unwrap();
        assert_eq!(headers, json!({ "a": ["1", "\\u0000", "\""], "n'ul": { "hex": "7800" } }));
        let time = s.cluster.run_via("n1", &["tail", "-o", &offset.to_string(), "-n", "1", "--format", "json"]).json()
            ["time"]
            .clone();
        let is_same = s.db.pick("time = 'T'", "julianday(time) = julianday('T')").replace('T', time.as_str().unwrap());
        assert_eq!(column(&is_same), s.db.pick("t", "1"));
        assert!(s.cluster.block_on(view.check()).unwrap().is_equal());
    });
}

#[test]
fn decimals_keep_their_digits_in_a_text_column() {
    let numbers =
        ["19.99", "0.30000000000000004", "1.000000000000000001", "12345678901234567.89", "1e-400", "9007199254740993"];
    with_each_database(|s| {
        s.append(&numbers.map(|number| s.record("", "", format!("[{number}]"))));
        let mapping =
            "schema = 'CREATE TABLE t (at int, n text)'\n[[on]]\nsql = 'INSERT INTO t VALUES (:offset, :value.0)'";
        s.catch_up(&s.mapped(mapping)).unwrap();
        assert_eq!(s.db.query("SELECT n FROM t ORDER BY at"), numbers);
    });
}

#[test]
fn type_that_changes_a_value_is_reported_once() {
    with_each_database(|s| {
        let postgres = [
            ("float4", "0.1", "16777217"),
            ("float8", "19.99", "1.000000000000000001"),
            ("_float4", "[0.5, 2]", "[0.5, 16777217]"),
            ("time", "\"10:00:00\"", "\"10:00:00 PST\""),
            ("timestamptz", "\"2020-01-01T00:00:00.123456+02:00\"", "\"2020-01-01T00:00:00.1234567Z\""),
            ("timestamp", "\"2020-01-01T00:00:00Z\"", "\"2020-01-01T00:00:00+02:00\""),
        ];
        for (kind, exact, changed) in s.db.pick(&postgres[..], &[("real", "19.99", "1.000000000000000001")]) {
            s.db.query(&format!("CREATE TABLE of_{kind} (n {kind})"));
            let (notices, noticed) = mpsc::channel();
            let view = s.mapped(&format!("[[on]]\nsql = 'INSERT INTO of_{kind} VALUES (:value.0)'"));
            let view = view.on_notice(move |notice| _ = notices.send(notice.warning_code()));
            for (value, warnings) in [(exact, 0), (changed, 1), (changed, 0)] {
                s.append(&[s.record("", "", format!("[{value}]"))]);
                s.catch_up(&view).unwrap();
                assert_eq!(
                    noticed.try_iter().filter(|code| *code == Some("view_value_changed")).count(),
                    warnings,
                    "{kind} {value}"
                );
            }
        }
    });
}

#[test]
fn columns_that_change_values_are_reported_at_the_start() {
    with_each_database(|s| {
        s.db.query(s.db.pick("CREATE DOMAIN price AS numeric(10, 2)", "SELECT 1"));
        let lossy = s.db.pick(
            ["numeric(10, 2)", "money", "price", "numeric(4)[]", "timestamptz(0)"],
            ["numeric(10, 2)", "money", "string", "real", "any"],
        );
        let columns = lossy.iter().enumerate().map(|(n, kind)| format!(", c{n} {kind}")).collect::<String>();
        let exact = format!("k text, i bigint, v varchar(9), t timestamp, n {}", s.db.pick("numeric", ""));
        s.db.query(&format!("CREATE TABLE exact ({exact})"));
        s.db.query(&format!("CREATE TABLE \"A b\" ({exact}{columns})"));
        let warnings = |table: &str| {
            let (notices, noticed) = mpsc::channel();
            let view = s.mapped(&format!("[[on]]\nsql = 'INSERT INTO {table} (k) VALUES (:value)'"));
            s.append(&[s.record("", "", "1")]);
            s.catch_up(&view.on_notice(move |notice| _ = notices.send(notice.clone()))).unwrap();
            let lossy = noticed.try_iter().filter(|notice| notice.warning_code() == Some("view_lossy_column"));
            lossy.map(|notice| notice.to_string()).collect::<String>()
        };
        assert_eq!(warnings("exact"), "");
        let text = warnings("\"A b\"");
        assert_eq!(["A b.", "A b.c"].map(|name| text.matches(name).count()), [lossy.len(); 2], "{text}");
    });
}

#[test]
fn running_view_does_not_round_to_the_old_type_of_a_column() {
    with_postgres(|s| {
        let task =
            s.spawn(&s.mapped("schema = 'CREATE TABLE t (n real)'\n[[on]]\nsql = 'INSERT INTO t VALUES (:value)'"));
        s.wait_for(s.append(&[s.record("", "", "1")]));
        s.db.query("ALTER TABLE t ALTER n TYPE numeric");
        s.wait_for(s.append(&[s.record("", "", "1234567.89")]));
        assert_eq!(s.db.query("SELECT max(n) FROM t"), ["1234567.89"]);
        task.stop();
    });
}
