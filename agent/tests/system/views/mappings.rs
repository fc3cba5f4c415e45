//! Tests mappings: parameters, rules, and the errors in their files.

use crate::harness::cluster::Cluster;
use crate::harness::database::Db;
use crate::views::subject::{Subject, with_each_database, with_postgres};
use quorate::record::Record;
use quorate::view::ViewError;
use std::assert_matches;

/// Applies `record` with a mapping that stores each expression as text, and asserts the results.
fn assert_expressions(s: &Subject<'_>, record: Record, cases: &[(&str, &str)]) {
    s.append(&[record]);
    let insert = |(i, (sql, _)): (usize, &(&str, &str))| format!("INSERT INTO t VALUES ({i}, {sql});\n");
    let sql: String = cases.iter().enumerate().map(insert).collect();
    let mapping = format!("\u{feff}schema = 'CREATE TABLE t (i int, v text)'\n[[on]]\nsql = '''\n{sql}'''");
    s.catch_up(&s.mapped(&mapping.replace('\n', "\r\n"))).unwrap();
    assert_eq!(s.db.query("SELECT v FROM t ORDER BY i"), cases.iter().map(|(_, result)| *result).collect::<Vec<_>>());
}

#[test]
fn parameters_are_bound_only_outside_quotes_and_comments() {
    with_each_database(|s| {
        let value = r#"{"s": "it's \"x\"", "big": 123456789012345678901234567890, "e": 1e999, "f": 1.5, "no": null,
            "a b": [{"c": 7}], "\ud800": 0, "t": true}"#;
        let record = Record {
            headers: vec![("content-type".into(), "json".into())],
            correlation: "c".into(),
            ..s.record("placed", "'); DROP TABLE t; --", value)
        };
        let mut cases = vec![
            (":key", "'); DROP TABLE t; --"),
            (":type || :correlation", "placedc"),
            (":stream", s.name),
            (":number", "1"),
            (":causation", "NULL"),
            (":header.\"content-type\"", "json"),
            (":header.absent", "NULL"),
            (":headers", r#"{"content-type":"json"}"#),
            (":value", value),
            (":json", "NULL"),
            (":value.s", "it's \"x\""),
            (":value.big", "123456789012345678901234567890"),
            (":value.e", "1e999"),
            (":value.f", "1.5"),
            (":value.t", s.db.pick("true", "1")),
            (":value.no", "NULL"),
            (":value.s.absent", "NULL"),
            (":value.\"a b\".0.c", "7"),
            (":value.\"a b\"", r#"[{"c": 7}]"#),
            ("':key; it''s :x' || :type", ":key; it's :xplaced"),
            ("/* :x ' */ :type -- :y ' ;\n", "placed"),
            ("(SELECT 'q' AS \":x\")", "q"),
        ];
        cases.extend(s.db.pick(
            &[
                (":number::int + 1", "2"),
                (":value.s::jsonb", r#""it's \"x\"""#),
                (":time::timestamptz < now() + '1 hour'", "true"),
                ("$$:x ' ;$$ || $a$ $$ :y$a$", ":x ' ; $$ :y"),
                (r"E'\' :x''\\' || :type", r"' :x'\placed"),
                ("/* /* :x */ :y */ :type", "placed"),
                ("(SELECT (ARRAY[1, 2, 3])[2:n] FROM (SELECT 3 AS n, 1 AS a$b) x)", "{2,3}"),
                ("(ARRAY[5])[:number]", "5"),
                (":headers::jsonb ? 'content-type'", "true"),
                ("length(:bytes::bytea) > 100", "true"),
            ][..],
            &[("(SELECT 1 AS [:x]) + (SELECT 1 AS `:y`)", "2"), ("typeof(:value.f) || typeof(:bytes)", "realblob")],
        ));
        assert_expressions(s, record, &cases);
    });
}

#[test]
fn mapping_stores_any_bytes_and_names_a_record_that_is_not_json() {
    with_each_database(|s| {
        let json = s.append(&[s.record("field", "", r#"{"a": "\u0000\ud800"}"#), s.record("raw", "", b"\0\xff")]);
        let schema = format!("schema = 'CREATE TABLE t (at bigint, v {})'", s.db.pick("bytea", "blob"));
        let rules = "[[on]]\ntype = 'raw'\nsql = 'INSERT INTO t VALUES (:offset, :value)'\n\
            [[on]]\ntype = 'field'\nsql = ['INSERT INTO t VALUES (:offset, :value.a)']\n\
            [[on]]\nstream = 'elsewhere'\nsql = 'DELETE FROM t'";
        let bad = s.append(&[s.record("ignored", "", "text"), s.record("field", "", "text")]);
        let mut output = s.run(&["--mapping", &s.file(&format!("{schema}\n{rules}")), "--format", "json"]);
        let warning: String = output.err.drain(..=output.err.find('\n').unwrap()).collect();
        assert!(warning.contains("view_rule_unused"), "{warning}");
        let error = output.json_error(1);
        assert_eq!(error["code"], "record_rejected");
        let message = error["message"].as_str().unwrap();
        assert!(message.contains(&format!("offset {bad} ")) && message.contains("not JSON"), "{message}");
        assert_eq!(s.db.query("SELECT v FROM t ORDER BY at"), [r"\x00eda080", r"\x00ff"]);
        assert_eq!(s.cursor(), json + 1);
    });
}

#[test]
fn json_array_becomes_an_sql_array() {
    with_postgres(|s| {
        let value =
            r#"{"texts": ["a,b", "\"\\", "NULL", null, ""], "grid": [[1, 2], [3, 4]], "none": [], "sql": "{1}"}"#;
        let cases = [
            ("array_to_json(:value.texts::text[])", r#"["a,b","\"\\","NULL",null,""]"#),
            ("(:value.grid::int[])[2][1]", "3"),
            ("(:value.grid::jsonb[])[2]", "[3, 4]"),
            ("(:value.texts::bytea[])[2]", r"\x225c"),
            (":value.none::uuid[]", "{}"),
            (":value.sql::int[]", "{1}"),
        ];
        assert_expressions(s, s.record("", "", value), &cases);
    });
}

#[test]
fn fields_of_an_empty_value_are_null() {
    with_each_database(|s| assert_expressions(s, s.record("", "", ""), &[(":value.a.b", "NULL")]));
}

#[test]
fn first_failure_in_a_long_pipeline_is_reported() {
    with_postgres(|s| {
        let values = (0..1500).map(|i| if i == 700 || i == 701 { "x".into() } else { i.to_string() });
        s.append(&values.map(|value| s.record("", "", value)).collect::<Vec<_>>());
        let mapping = |kind| {
            format!("schema = 'CREATE TABLE t (n serial, at int)'\n[[on]]\nsql = 'INSERT INTO t (at) VALUES (:{kind})'")
        };
        let error = s.catch_up(&s.mapped(&mapping("value"))).unwrap_err();
        assert_matches!(error, ViewError::Rejected { first: 700, last: 700, .. }, "{error}");
        s.catch_up(&s.mapped(&mapping("offset"))).unwrap();
        assert_eq!(s.db.query("SELECT count(*), count(DISTINCT n - at) FROM t"), ["1500|1"], "they ran in order");
    });
}

#[test]
fn dropped_event_needs_a_rule_of_its_own() {
    let cluster = Cluster::of(1);
    let s = Subject::new(&cluster, Db::sqlite(&cluster.path("view.db")));
    s.append(&[Record { stream: "shop/events".into(), ..s.record(quorate::state::DROPPED_EVENT, "", "") }]);
    let mapping = "schema = 'CREATE TABLE t (v)'\n[[on]]\nsql = 'INSERT INTO t VALUES (:value)'\n";
    let error = s.catch_up(&s.mapped(mapping).stream("shop/events")).unwrap_err().to_string();
    assert!(error.contains("add a rule for the type quorate-dropped"), "{error}");
    s.catch_up(&s.mapped(&format!("{mapping}[[on]]\ntype = 'quorate-dropped'\nsql = []")).stream("shop/events"))
        .unwrap();
    assert_eq!((s.cursor(), s.db.query("SELECT * FROM t").len()), (1, 0));
}

#[test]
fn invalid_input_is_refused_before_anything_is_written() {
    with_each_database(|s| {
        for (mapping, why) in [
            ("", "no rule"),
            ("schema = ''\n[[on]\n", "line 2"),
            ("[[on]]\ntyp = 'a'\nsql = ''", "unknown field `typ`"),
            ("[[on]]\nsql = 1", "a string or an array"),
            ("[[on]]\nsql = ''\n[[on]]\nsql = 'SELECT :kye'", "rule 2: \":kye\" is not a parameter"),
            ("[[on]]\nsql = 'SELECT $1'", "placeholder"),
            ("[[on]]\nsql = \"SELECT 'a\"", "not closed"),
            ("[[on]]\nsql = 'SELECT 1; /* */ commit'", "commit is not allowed"),
            ("schema = 'BEGIN; CREATE TABLE t (a int)'\n[[on]]\nsql = ''", "BEGIN is not allowed"),
            ("[[on]]\nstream = 'a b'\nsql = ''", "rule 1"),
        ] {
            let output = s.run(&["--mapping", &s.file(mapping)]);
            assert!(output.code == 78 && output.err.contains(why), "{mapping}: {}", output.err);
        }
        for name in ["a\"; DROP", "quorate_views"] {
            assert!(Subject { name, ..s.clone() }.run(&[]).err.contains("the view name"));
        }
        s.run(&["--check", "--rebuild"]).one_error(2);
        assert_eq!(s.db.tables(), [""; 0]);

        let typo = "schema = 'CREATE TABLE t (a int)'\n[[on]]\nsql = 'INSERT INTO u VALUES (1)'";
        assert!(s.run(&["--mapping", &s.file(typo)]).one_error(1).contains("rule 1 of the mapping"));
        assert!(!s.db.tables().contains(&"t".into()));
    });
}

#[test]
fn rule_for_a_stream_that_the_view_does_not_read_gets_a_warning() {
    with_each_database(|s| {
        let rule = |stream: &str| format!("[[on]]\nstream = '{stream}'\nsql = 'DELETE FROM t'\n");
        let view = s.mapped(&format!("schema = 'CREATE TABLE t (k text)'\n{}{}", rule(s.name), rule("other")));
        let (notices, noticed) = std::sync::mpsc::channel();
        s.catch_up(&view.on_notice(move |notice| _ = notices.send(notice.clone()))).unwrap();
        let unused: Vec<_> = noticed.try_iter().filter(|it| it.warning_code() == Some("view_rule_unused")).collect();
        assert_eq!(unused.len(), 1);
        assert!(unused[0].to_string().starts_with("rule 2 (stream other) of"), "{unused:?}");
    });
}
