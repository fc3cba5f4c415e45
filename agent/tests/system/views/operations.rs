//! Tests views whose databases are changed by their administrators, or run out of space.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::database::{Db, shared_server};
use crate::harness::skip::skip;
use crate::views::subject::{Subject, with_postgres};
use quorate::view::rusqlite::{Error, ffi};
use quorate::view::{Notice, Postgres, Sqlite, ViewError};
use std::assert_matches;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::time::Duration;

fn mapping(schema: &str) -> String {
    format!("schema = '''{schema}'''\n[[on]]\nsql = 'INSERT INTO t (n) VALUES (:value)'")
}

fn with_sqlite(test: impl FnOnce(&Subject<'_>)) {
    let cluster = Cluster::of(1);
    test(&Subject::new(&cluster, Db::sqlite(&cluster.path("view.db"))));
}

#[test]
fn running_view_follows_a_changed_column_type() {
    with_postgres(|s| {
        let task = s.spawn(&s.mapped(&mapping("CREATE TABLE t (n int)")));
        s.wait_for(s.append(&[s.record("", "", "1")]));
        s.db.query("ALTER TABLE t ALTER n TYPE bigint");
        s.wait_for(s.append(&[s.record("", "", "5000000000")]));
        let bad = s.append(&[s.record("", "", "x")]);
        assert_matches!(task.error(), ViewError::Rejected { first, .. } if first == bad);
    });
}

#[test]
fn new_schema_in_the_search_path_does_not_apply_records_again() {
    with_postgres(|s| {
        s.db.query("CREATE TABLE t (n int)");
        s.append(&[s.record("", "", "1")]);
        let view = s.mapped(&mapping(""));
        s.catch_up(&view).unwrap();
        // The default `search_path` begins with the schema that has the user's name.
        s.db.query("CREATE SCHEMA postgres");
        let error = s.catch_up(&view).unwrap_err().to_string();
        assert!(error.contains("exists in the schema public"), "{error}");
        assert_eq!(s.db.query("SELECT n FROM t"), ["1"]);
    });
}

#[test]
fn rebuild_refuses_to_drop_partitions_row_security_or_publications() {
    with_postgres(|s| {
        let schema = "CREATE TABLE t (n int) PARTITION BY LIST (n); CREATE TABLE rest PARTITION OF t DEFAULT";
        let view = s.mapped(&mapping(schema));
        s.catch_up(&view).unwrap();
        for (change, why, undo) in [
            ("CREATE TABLE theirs PARTITION OF t FOR VALUES IN (7)", "partition theirs", "DROP TABLE theirs"),
            ("CREATE PUBLICATION feed FOR TABLE t", "publication feed", "DROP PUBLICATION feed"),
            ("ALTER TABLE t ENABLE ROW LEVEL SECURITY", "row-level security", ""),
        ] {
            s.db.query(change);
            let error = s.cluster.block_on(view.rebuild()).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
            s.db.query(undo);
        }
        let secured = mapping(&format!("{schema}; ALTER TABLE t ENABLE ROW LEVEL SECURITY"));
        s.cluster.block_on(s.mapped(&secured).rebuild()).unwrap();
    });
}

#[test]
fn rebuild_by_an_administrator_keeps_the_owner_and_column_grants() {
    with_postgres(|s| {
        s.db.query("CREATE ROLE table_owner; GRANT ALL ON SCHEMA public TO table_owner");
        let db = Db::Postgres(format!("{}?options=-c%20role=table_owner", s.db.url()));
        let owner = Subject { db, ..s.clone() };
        owner.catch_up(&owner.mapped(&mapping("CREATE TABLE t (n int, removed int)"))).unwrap();
        s.db.query("GRANT SELECT (n, removed) ON t TO PUBLIC");
        let changed = mapping("CREATE TABLE t (n int, id serial); CREATE TABLE added (n int)");
        s.cluster.block_on(s.mapped(&changed).rebuild()).unwrap();
        s.append(&[s.record("", "", "1")]);
        owner.catch_up(&owner.mapped(&changed)).unwrap();
        owner.db.query("SELECT FROM added");
        assert_eq!(s.db.query("SELECT has_column_privilege('public', 't', 'n', 'SELECT')"), ["t"]);
    });
}

#[test]
fn rebuild_installs_an_extension() {
    with_postgres(|s| {
        // Some distributions package the extensions separately.
        if s.db.query("SELECT 1 FROM pg_available_extensions WHERE name = 'citext'").is_empty() {
            return skip("PostgreSQL's extension citext");
        }
        s.append(&[s.record("", "", "Ann")]);
        let view = s.mapped(&mapping("CREATE EXTENSION IF NOT EXISTS citext; CREATE TABLE t (n citext)"));
        for _ in 0..2 {
            s.cluster.block_on(view.rebuild()).unwrap();
        }
        assert_eq!(s.db.query("SELECT n FROM t WHERE n = 'ANN'"), ["Ann"]);
    });
}

#[test]
fn check_keeps_a_trigger_on_another_table() {
    with_postgres(|s| {
        s.db.query("CREATE TABLE theirs (n int PRIMARY KEY)");
        let schema = "CREATE TABLE t (n int REFERENCES theirs);
            CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NEW; END $$;
            CREATE OR REPLACE TRIGGER pass BEFORE INSERT ON theirs FOR EACH ROW EXECUTE FUNCTION pass()";
        let view = s.mapped(&mapping(schema));
        s.catch_up(&view).unwrap();
        let error = s.cluster.block_on(view.check()).unwrap_err().to_string();
        assert!(error.contains("would change public.theirs"), "{error}");
        assert_eq!(s.db.query("SELECT tgname FROM pg_trigger WHERE NOT tgisinternal"), ["pass"]);
        // A foreign key takes the same lock as a trigger, and is allowed.
        s.cluster.block_on(s.mapped(&mapping("CREATE TABLE t (n int REFERENCES theirs)")).check()).unwrap();
    });
}

#[test]
fn rebuild_that_waits_for_one_reader_lets_others_read() {
    with_postgres(|s| {
        let view = s.mapped(&mapping("CREATE TABLE t (n int)"));
        s.catch_up(&view).unwrap();
        let reader = s.db.connect().unwrap();
        reader.query("BEGIN; SELECT FROM t").unwrap();
        let rebuild = s.cluster.spawn_task(async move { view.rebuild().await });
        let waiting = "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'relation'";
        wait_until("the rebuild waits", || s.db.query(waiting).pop());
        s.db.query("SET lock_timeout = '60s'; SELECT FROM t");
        drop(reader);
        s.cluster.block_on(rebuild).unwrap().unwrap();
    });
}

#[test]
fn server_that_refuses_tls_for_a_user_is_reached_without_it() {
    let Some(server) = shared_server() else { return };
    let cluster = Cluster::of(1);
    let s = Subject::new(&cluster, Db::postgres(&server));
    s.db.query("CREATE ROLE without_tls LOGIN");
    for (settings, connects) in
        [("", true), ("sslmode=allow client_encoding=utf8 gssencmode=disable", true), ("sslmode=require", false)]
    {
        let url = format!("host=127.0.0.1 port={} user=without_tls dbname=postgres {settings}", server.port());
        let result = cluster.block_on(s.view(Postgres::new(&url).unwrap()).position());
        assert_eq!(result.is_ok(), connects, "{settings}: {result:?}");
    }
}

#[test]
fn rebuild_keeps_the_rowids_that_a_search_index_refers_to() {
    with_sqlite(|s| {
        let view = s.mapped(
            r#"schema = "CREATE TABLE t (word); CREATE VIRTUAL TABLE search USING fts5 (word, content = t)"
            [[on]]
            sql = "INSERT INTO t (rowid, word) VALUES (7, :key); INSERT INTO search (rowid, word) VALUES (7, :key)""#,
        );
        s.append(&[s.record("", "ann", "")]);
        s.cluster.block_on(view.rebuild()).unwrap();
        assert_eq!(s.db.query("SELECT word FROM search('ann')"), ["ann"]);
    });
}

#[test]
fn view_stops_when_its_file_is_deleted() {
    with_sqlite(|s| {
        let task = s.spawn(&s.view(s.default_table()));
        s.wait_for(s.append(&[s.record("", "", "")]));
        std::fs::remove_file(s.db.url()).unwrap();
        s.append(&[s.record("", "", "")]);
        assert_matches!(task.error(), ViewError::Rebuilt);
    });
}

#[test]
fn full_disk_is_retried_and_reported_once() {
    with_sqlite(|s| {
        // SQLite reports the second code if the disk has no space for the index of the WAL.
        let codes = [ffi::SQLITE_FULL, ffi::SQLITE_FULL, ffi::SQLITE_FULL, ffi::SQLITE_IOERR_SHMSIZE];
        let (calls, (notices, noticed)) = (AtomicUsize::new(0), mpsc::channel());
        let view = s.hooked(move |_| match codes.get(calls.fetch_add(1, Ordering::Relaxed)) {
            Some(code) => Err(Error::SqliteFailure(ffi::Error::new(*code), Some("no space".into())).into()),
            None => Ok(()),
        });
        let offset = s.append(&[s.record("", "", "")]);
        s.catch_up(&view.on_notice(move |notice| drop(notices.send(notice.clone())))).unwrap();
        assert_eq!(s.applied(), [offset]);
        let started: Vec<_> = noticed.try_iter().map(|notice| matches!(notice, Notice::Started { .. })).collect();
        assert!(started.ends_with(&[false, true]) && started.windows(2).all(|pair| pair[0] != pair[1]), "{started:?}");
    });
}

#[test]
fn dropped_rebuild_interrupts_its_sqlite_statement() {
    with_sqlite(|s| {
        let (events, received) = mpsc::channel();
        let view = s.view(Sqlite::new(s.db.url()).handler("", move |tx, _| {
            let mut endless =
                tx.prepare("WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n FROM c) SELECT n FROM c")?;
            let mut rows = endless.raw_query();
            loop {
                // The receiver is gone if the test has failed.
                events.send(rows.next().is_ok())?;
                std::thread::sleep(Duration::from_millis(1));
            }
        }));
        s.append(&[s.record("", "", "")]);
        let rebuild = s.cluster.spawn_task(async move { view.rebuild().await });
        assert!(received.recv().unwrap());
        rebuild.abort();
        wait_until("the statement fails", || received.try_iter().find(|is_ok| !is_ok));
    });
}
