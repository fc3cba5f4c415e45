//! Tests that a schema which creates a view also rebuilds it, with the same privileges.

use crate::views::subject::{Subject, with_each_database, with_postgres};
use quorate::view::{Notice, View};
use std::sync::mpsc;

fn view(s: &Subject<'_>, schema: &str, table: &str) -> View {
    s.mapped(&format!("schema = '''{schema}'''\n[[on]]\nsql = 'INSERT INTO {table} (word) VALUES (:key)'"))
}

/// Creates a view with one record, rebuilds it twice, and checks it.
#[track_caller]
fn assert_rebuilds(s: &Subject<'_>, view: &View) {
    s.append(&[s.record("", "a", "")]);
    s.catch_up(&view.clone().on_notice(|notice| assert!(!matches!(notice, Notice::Warning { .. }), "{notice}")))
        .unwrap();
    for _ in 0..2 {
        s.cluster.block_on(view.rebuild()).unwrap();
    }
    assert!(s.cluster.block_on(view.check()).unwrap().is_equal());
    assert_eq!(s.db.query("SELECT word FROM t"), ["a"]);
}

#[test]
fn schema_may_drop_and_qualify_its_own_tables() {
    with_each_database(|s| {
        let table = s.db.pick("public.t", "main.t");
        let schema = format!(
            "DROP TABLE IF EXISTS t; CREATE TABLE {table} (word text); DROP VIEW IF EXISTS v; CREATE VIEW v AS SELECT * FROM t"
        );
        assert_rebuilds(s, &view(s, &schema, table));
    });
}

#[test]
fn schema_may_create_the_rarer_objects_of_postgres() {
    with_postgres(|s| {
        let has_citext = !s.db.query("SELECT 1 FROM pg_available_extensions WHERE name = 'citext'").is_empty();
        let schema = format!(
            "{} CREATE TYPE span AS RANGE (subtype = float8); CREATE COLLATION plain FROM \"C\";
            CREATE TEXT SEARCH DICTIONARY words (TEMPLATE = simple); CREATE TEXT SEARCH CONFIGURATION search (COPY = simple);
            ALTER TEXT SEARCH CONFIGURATION search ALTER MAPPING FOR asciiword WITH words;
            CREATE OPERATOR === (FUNCTION = texteq, LEFTARG = text, RIGHTARG = text); CREATE OPERATOR !! (FUNCTION = int4um, RIGHTARG = int);
            CREATE OPERATOR CLASS same FOR TYPE text USING hash AS OPERATOR 1 ===, FUNCTION 1 hashtext(text);
            CREATE TABLE t (word text COLLATE plain, during span, terms tsvector GENERATED ALWAYS AS (to_tsvector('search', word)) STORED);
            CREATE INDEX ON t USING hash (word same); CREATE STATISTICS pairs ON word, during FROM t",
            if has_citext { "CREATE EXTENSION citext;" } else { "" }
        );
        assert_rebuilds(s, &view(s, &schema, "t"));
    });
}

#[test]
fn schema_that_cannot_be_rebuilt_is_reported_at_its_creation() {
    with_each_database(|s| {
        s.db.query("CREATE TABLE theirs (n int)");
        let (notices, noticed) = mpsc::channel();
        let view = view(s, "CREATE TABLE t (word text); INSERT INTO theirs VALUES (1)", "t");
        s.catch_up(&view.on_notice(move |notice| _ = notices.send(notice.warning_code()))).unwrap();
        assert_eq!(noticed.try_iter().flatten().collect::<Vec<_>>(), ["view_not_rebuildable"]);
        assert_eq!(s.db.query("SELECT n FROM theirs"), ["1"]);
    });
}

#[test]
fn new_objects_get_the_default_privileges_and_old_ones_keep_theirs() {
    with_postgres(|s| {
        s.db.query("CREATE ROLE reader; ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT SELECT ON TABLES TO reader");
        let first =
            "CREATE TABLE t (id serial, word text); CREATE TABLE hidden (n int); CREATE TYPE mood AS ENUM ('new');
            CREATE FUNCTION rate(mood) RETURNS int LANGUAGE sql AS 'SELECT 1'";
        s.catch_up(&view(s, first, "t")).unwrap();
        s.db.query(
            "REVOKE ALL ON hidden FROM reader; GRANT SELECT (n) ON hidden TO reader; GRANT USAGE ON t_id_seq TO reader;
            REVOKE ALL ON FUNCTION rate FROM PUBLIC; REVOKE ALL ON TYPE mood FROM PUBLIC",
        );
        let second = format!(
            "{first}; CREATE TABLE added (n int); CREATE TABLE secret (n int); REVOKE ALL ON secret FROM reader;
            GRANT INSERT ON ALL TABLES IN SCHEMA public TO reader"
        );
        s.cluster.block_on(view(s, &second, "t").rebuild()).unwrap();
        for (privilege, is_held) in [
            ("table_privilege('reader', 't', 'SELECT')", true),
            ("table_privilege('reader', 'added', 'SELECT')", true),
            ("table_privilege('reader', 'added', 'INSERT')", true),
            ("table_privilege('reader', 'secret', 'SELECT')", false),
            ("table_privilege('reader', 'hidden', 'SELECT')", false),
            ("column_privilege('reader', 'hidden', 'n', 'SELECT')", true),
            ("sequence_privilege('reader', 't_id_seq', 'USAGE')", true),
            ("function_privilege('reader', 'rate(mood)', 'EXECUTE')", false),
            ("type_privilege('reader', 'mood', 'USAGE')", false),
        ] {
            assert_eq!(s.db.query(&format!("SELECT has_{privilege}::text")), [is_held.to_string()], "{privilege}");
        }
    });
}

#[test]
fn output_of_pg_dump_rebuilds_and_fills_a_materialized_view() {
    with_postgres(|s| {
        let schema = "SELECT pg_catalog.set_config('search_path', '', false);
            CREATE TABLE public.t (id integer NOT NULL, word text); CREATE SEQUENCE public.t_id_seq AS integer;
            ALTER SEQUENCE public.t_id_seq OWNED BY public.t.id;
            ALTER TABLE ONLY public.t ALTER COLUMN id SET DEFAULT nextval('public.t_id_seq'::regclass);
            CREATE MATERIALIZED VIEW public.total AS SELECT count(*) FROM public.t WITH NO DATA;";
        assert_rebuilds(s, &view(s, schema, "public.t"));
        assert_eq!(s.db.query("SELECT last_value, count FROM t_id_seq, total"), ["1|1"]);
    });
}

#[test]
fn rebuild_refuses_to_read_the_live_table_or_to_weaken_its_policies() {
    with_postgres(|s| {
        let secured = "CREATE TABLE t (word text); ALTER TABLE t ENABLE ROW LEVEL SECURITY";
        s.append(&[s.record("", "a", "")]);
        s.catch_up(&view(s, secured, "t")).unwrap();
        let reading = format!(
            "{secured}; CREATE FUNCTION rows() RETURNS bigint LANGUAGE sql SET search_path = public AS 'SELECT count(*) FROM t';
            ALTER TABLE t ADD before bigint DEFAULT rows()"
        );
        for (change, schema, why) in [
            ("", &*reading, "would read the live public.t"),
            ("CREATE POLICY q ON t AS RESTRICTIVE USING (false)", secured, "the policy q"),
            ("DROP POLICY q ON t; ALTER TABLE t FORCE ROW LEVEL SECURITY", secured, "row-level security"),
        ] {
            s.db.query(change);
            let error = s.cluster.block_on(view(s, schema, "t").rebuild()).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
    });
}

#[test]
fn existing_table_that_the_schema_accepts_is_reported_at_the_creation() {
    with_each_database(|s| {
        s.db.query("CREATE TABLE t (word text)");
        let (notices, noticed) = mpsc::channel();
        let view = view(s, "CREATE TABLE IF NOT EXISTS t (word text)", "t");
        s.catch_up(&view.on_notice(move |notice| drop(notices.send(notice.to_string())))).unwrap();
        assert!(noticed.try_iter().any(|notice| notice.contains("this view did not create it")));
    });
}
