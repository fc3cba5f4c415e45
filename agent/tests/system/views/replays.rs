//! Tests checks and rebuilds.

use crate::harness::cluster::wait_until;
use crate::harness::database::Db;
use crate::views::ledger::MAPPING;
use crate::views::subject::{with_each_database, with_postgres};
use quorate::view::ViewError;
use quorate_certs::Role;
use rustix::process::Signal;
use serde_json::json;
use std::assert_matches;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, mpsc};

const TABLES: [&str; 5] = ["accounts", "applied", "credits", "debits", "quorate_views"];

#[test]
fn check_finds_differences_and_rebuild_repairs_them() {
    with_each_database(|s| {
        let mapping = s.file(MAPPING);
        let run = |args: &[&str]| s.run(&[&["--mapping", &mapping], args].concat());
        s.deposit("t1", "ann", 5);
        run(&["--until-end"]).ok();
        // The check stops at the cursor, so a record that is not applied yet is no difference.
        let last = s.deposit("t2", "bob", 5);
        assert!(run(&["--check"]).ok().starts_with("accounts: 2 rows, equal\n"));

        s.db.query("UPDATE accounts SET balance = 6 WHERE id = 'ann'; INSERT INTO applied SELECT max(at) FROM applied");
        s.db.query("DROP TABLE debits");
        let output = run(&["--check", "--format", "json"]);
        assert_eq!(output.json_error(9)["code"], "unhealthy");
        let table = |name, same, rows, missing, unexpected| json!({ "name": name, "same_columns": same, "rows": rows, "missing": missing, "unexpected": unexpected });
        let expected = [
            table("accounts", true, 2, 1, 1),
            table("applied", true, 2, 0, 1),
            table("credits", true, 1, 0, 0),
            table("debits", false, 1, 1, 0),
        ];
        assert_eq!(serde_json::from_str::<serde_json::Value>(&output.out).unwrap()["tables"], json!(expected));

        assert_eq!(run(&["--rebuild", "--yes", "--format", "json"]).json()["position"], last + 1);
        s.assert_ledger();
        let mut check = vec!["view", s.db.kind(), "--url", s.db.url(), "--mapping", &mapping, "--check"];
        check.extend(["--name", s.name, "--stream", s.name]);
        s.cluster.run_via_as("n1", &s.cluster.client_certs("reader", Role::Read), &check).ok();
        assert_eq!(s.db.tables(), TABLES);
    });
}

#[test]
fn check_and_rebuild_include_what_the_running_view_applies_meanwhile() {
    with_each_database(|s| {
        let live = s.spawn(&s.hooked(|_| Ok(())));
        let mut offsets = vec![s.append(&[s.record("", "", "")])];
        s.wait_for(offsets[0]);
        for is_rebuild in [false, true] {
            let ((entered, has_entered), (release, released)) = (mpsc::channel(), mpsc::channel::<()>());
            let released = Mutex::new(released);
            let view = s.hooked(move |_| Ok(entered.send(()).map(|()| released.lock().unwrap().recv()).map(drop)?));
            let replay = s.cluster.spawn_task(async move {
                if is_rebuild {
                    return view.rebuild().await.unwrap();
                }
                let comparison = view.check().await.unwrap();
                assert!(comparison.is_equal() && comparison.tables[0].rows == 2, "{comparison:?}");
                comparison.position
            });
            has_entered.recv().unwrap();
            let last = s.append(&[s.record("", "", "")]);
            s.wait_for(last);
            offsets.push(last);
            drop(release);
            assert_eq!(s.cluster.block_on(replay).unwrap().offset, last + 1);
            assert_eq!(s.applied(), offsets);
        }
        s.append(&[s.record("", "", "")]);
        assert_matches!(live.error(), ViewError::Rebuilt);
        assert_eq!(s.applied(), offsets);
    });
}

#[test]
fn rebuild_fences_the_owner_and_its_standby() {
    with_each_database(|s| {
        let owner = s.start(&[]);
        s.wait_for(s.append(&[s.record("", "", "")]));
        let standby = s.start(&[]);
        standby.wait_stderr("standby");
        s.cluster.block_on(s.hooked(|_| Ok(())).rebuild()).unwrap();
        for process in [owner, standby] {
            assert_eq!(process.program.wait().code(), Some(5));
            assert!(process.stderr().contains("the view was rebuilt"));
        }
        assert_eq!(s.db.tables(), ["applied", "quorate_views"]);
    });
}

#[test]
fn interrupted_rebuild_changes_nothing_and_is_cleaned_up() {
    with_postgres(|s| {
        s.deposit("t1", "ann", 5);
        s.catch_up(&s.mapped(MAPPING)).unwrap();
        let blocked = s.file(&format!("{MAPPING}\n[[on]]\nsql = 'SELECT pg_advisory_xact_lock(1)'"));
        let replays = "SELECT wait_event FROM pg_stat_activity WHERE datname = current_database() AND application_name ~ 'replay'";
        for signal in [Signal::INT, Signal::KILL] {
            let lock = s.db.connect().unwrap();
            lock.query("SELECT pg_advisory_lock(1)").unwrap();
            let rebuild = s.start(&["--rebuild", "--mapping", &blocked]);
            wait_until("the rebuild is blocked", || (s.db.query(replays) == ["advisory"]).then_some(()));
            // A concurrent replay leaves the schema of a running one alone.
            assert!(s.cluster.block_on(s.mapped(MAPPING).check()).unwrap().is_equal());
            assert_eq!(s.db.tables().len(), 9);
            rebuild.program.signal(signal);
            assert_eq!(rebuild.program.wait().code(), (signal == Signal::INT).then_some(130));
            drop(lock);
            wait_until("the session has ended", || s.db.query(replays).is_empty().then_some(()));
            assert_eq!(s.db.tables().len(), if signal == Signal::INT { 5 } else { 9 });
            s.assert_ledger();
        }
        s.cluster.block_on(s.mapped(MAPPING).rebuild()).unwrap();
        assert_eq!(s.db.tables(), TABLES);
    });
}

#[test]
fn dropped_and_concurrent_rebuilds_leave_one_complete_result() {
    with_each_database(|s| {
        let offset = s.append(&[s.record("", "", "")]);
        let view = s.hooked(|_| Ok(()));
        s.catch_up(&view).unwrap();
        let (has_entered, (release, released)) = (Arc::new(AtomicBool::new(false)), mpsc::channel::<()>());
        let (entered, released) = (Arc::clone(&has_entered), Mutex::new(released));
        let blocked = s.hooked(move |_| {
            entered.store(true, Ordering::SeqCst);
            Ok(released.lock().unwrap().recv()?)
        });
        let dropped = s.cluster.spawn_task(async move { blocked.rebuild().await });
        wait_until("the rebuild is blocked", || has_entered.load(Ordering::SeqCst).then_some(()));
        dropped.abort();
        drop(release);
        let (first, second) = s.cluster.block_on(async { tokio::join!(view.rebuild(), view.rebuild()) });
        assert_eq!((first.unwrap().offset, second.unwrap().offset), (offset + 1, offset + 1));
        assert_eq!(s.applied(), [offset]);
    });
}

#[test]
fn replay_never_touches_tables_of_others() {
    with_each_database(|s| {
        s.db.query("CREATE TABLE theirs (n int); INSERT INTO theirs VALUES (7)");
        s.append(&[s.record("", "", "")]);
        let mapped = |schema: &str, sql: &str| s.mapped(&format!("schema = '{schema}'\n[[on]]\nsql = '{sql}'"));
        let own = "CREATE TABLE own (n int PRIMARY KEY)";
        let reading = mapped(own, "INSERT INTO own SELECT n FROM theirs");
        s.catch_up(&reading).unwrap();
        s.cluster.block_on(reading.rebuild()).unwrap();
        for (schema, sql, why) in [
            (own, "DELETE FROM theirs", "the replay would change"),
            (
                own,
                s.db.pick("DO $$ BEGIN DELETE FROM public.own; END $$", "DELETE FROM live.own"),
                "the replay would change",
            ),
            (own, s.db.pick("DELETE FROM public.theirs", "DELETE FROM live.theirs"), "the replay would change"),
            ("DROP TABLE IF EXISTS theirs", "SELECT 1", "the replay would change"),
            ("CREATE TABLE IF NOT EXISTS theirs (n int)", "SELECT 1", "theirs exists, but this view did not create it"),
        ] {
            let error = s.cluster.block_on(mapped(schema, sql).rebuild()).unwrap_err().to_string();
            assert!(error.contains(why), "{schema}; {sql}: {error}");
            assert_eq!(s.db.query("SELECT * FROM theirs, own"), ["7|7"]);
            assert_eq!(s.db.tables(), ["own", "quorate_views", "theirs"]);
        }

        if let Db::Postgres(_) = s.db {
            s.db.query("CREATE FUNCTION seven() RETURNS int LANGUAGE sql AS 'SELECT 7'");
            let error = s.cluster.block_on(mapped("DROP FUNCTION IF EXISTS seven", "SELECT 1").check()).unwrap_err();
            assert!(error.to_string().contains("by dropping it"), "{error}");
            assert_eq!(s.db.query("SELECT seven()"), ["7"]);
        }

        s.db.query("CREATE TABLE notes (n int REFERENCES own ON DELETE CASCADE); INSERT INTO notes VALUES (7)");
        match s.cluster.block_on(reading.rebuild()) {
            Err(error) => assert!(matches!(s.db, Db::Postgres(_)) && error.to_string().contains("notes"), "{error}"),
            Ok(_) => assert_matches!(s.db, Db::Sqlite(_)),
        }
        assert_eq!(s.db.query("SELECT * FROM notes, own"), ["7|7"]);
    });
}

#[test]
fn rebuild_replaces_every_kind_of_object() {
    let postgres = "
        CREATE TYPE mood AS ENUM ('new'); CREATE SEQUENCE tickets;
        CREATE TABLE \"T t\" (id serial PRIMARY KEY, word text, mood mood DEFAULT 'new', doc json DEFAULT '{}');
        CREATE TABLE counts (n int); INSERT INTO counts VALUES (0); CREATE INDEX by_word ON \"T t\" (word);
        CREATE FUNCTION bump() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN UPDATE counts SET n = n + 1; RETURN NEW; END $$;
        CREATE FUNCTION having_mood(mood) RETURNS SETOF \"T t\" LANGUAGE sql AS $$ SELECT * FROM \"T t\" $$;
        CREATE TRIGGER bump AFTER INSERT ON \"T t\" FOR EACH ROW EXECUTE FUNCTION bump();
        CREATE VIEW summary AS SELECT id, word, n FROM having_mood('new'::mood), counts";
    let sqlite = "
        CREATE TABLE \"T t\" (id INTEGER PRIMARY KEY AUTOINCREMENT, word text, loud AS (upper(word)));
        CREATE TABLE counts (n int); INSERT INTO counts VALUES (0); CREATE INDEX by_word ON \"T t\" (word);
        CREATE VIRTUAL TABLE search USING fts5 (word);
        CREATE TRIGGER bump AFTER INSERT ON \"T t\" BEGIN
            UPDATE counts SET n = n + 1; INSERT INTO search VALUES (NEW.word);
        END;
        CREATE VIEW summary AS SELECT id, word, n FROM \"T t\", counts WHERE word IN (SELECT word FROM search('a OR b'))";
    with_each_database(|s| {
        let schema = s.db.pick(postgres, sqlite);
        let view =
            s.mapped(&format!("schema = '''{schema}'''\n[[on]]\nsql = 'INSERT INTO \"T t\" (word) VALUES (:key)'"));
        s.append(&[s.record("", "a", "")]);
        s.catch_up(&view).unwrap();
        s.db.query(s.db.pick("GRANT SELECT ON summary TO PUBLIC", "SELECT 1"));
        for _ in 0..2 {
            s.cluster.block_on(view.rebuild()).unwrap();
        }
        s.append(&[s.record("", "b", "")]);
        s.catch_up(&view).unwrap();
        assert_eq!(s.db.query("SELECT * FROM summary ORDER BY id"), ["1|a|2", "2|b|2"]);
        let comparison = s.cluster.block_on(view.check()).unwrap();
        assert!(comparison.is_equal() && comparison.tables[0].name == "T t", "{comparison:?}");
        if let Db::Postgres(_) = s.db {
            assert_eq!(s.db.query("SELECT has_table_privilege('public', 'summary', 'SELECT')"), ["t"]);
        }
    });
}
