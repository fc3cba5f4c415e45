//! Tests that a view keeps its tables after a restore of the log, and after a change of its schema in a trimmed log.

use crate::harness::cluster::Cluster;
use crate::harness::database::{Db, shared_server};
use crate::views::ledger::MAPPING;
use crate::views::subject::{Subject, with_each_database};
use quorate::client::RetentionRequest;
use quorate::view::ViewError;
use std::assert_matches;

/// Calls `before` with each database, backs up the log, calls `lost`, restores the backup, and calls `after`.
fn with_restore(before: impl Fn(&Subject<'_>), lost: impl Fn(&Subject<'_>), after: impl Fn(&Subject<'_>)) {
    let server = shared_server();
    for is_postgres in [false, true].into_iter().take(1 + usize::from(server.is_some())) {
        let mut cluster = Cluster::of(1);
        let db = server.as_deref().filter(|_| is_postgres).map_or(Db::sqlite(&cluster.path("view.db")), Db::postgres);
        let (backup, data, addr) = (cluster.path("backup"), cluster.path("restored"), cluster.addr("n1").to_string());
        before(&Subject::new(&cluster, db.clone()));
        cluster.run_via("n1", &["backup", backup.to_str().unwrap()]).ok();
        lost(&Subject::new(&cluster, db.clone()));
        cluster.kill("n1");
        cluster.run(&["restore", backup.to_str().unwrap(), "--data", data.to_str().unwrap()]).ok();
        cluster.start_as("n1", "n1", &data, &addr, &[]);
        after(&Subject::new(&cluster, db));
    }
}

fn deposit_and_apply(s: &Subject<'_>, id: &str) {
    s.deposit(id, "ann", 1);
    s.catch_up(&s.mapped(MAPPING)).unwrap();
}

fn trim(s: &Subject<'_>, before: u64) {
    s.cluster.block_on(s.client.keep(RetentionRequest::Trim { before })).unwrap();
}

#[test]
fn view_within_the_backup_resumes_in_a_trimmed_log() {
    let before = |s: &Subject<'_>| {
        deposit_and_apply(s, "applied");
        trim(s, 2);
        s.deposit("unread", "ann", 1);
    };
    with_restore(
        before,
        |_| {},
        |s| {
            let mapping = s.file(MAPPING);
            let run = |args: &[&str]| s.run(&[&["--mapping", &mapping], args].concat());
            assert!(run(&[]).one_error(10).contains("--resume"));
            run(&["--resume", "--rebuild"]).one_error(2);
            run(&["--resume=1,2"]).one_error(2);
            run(&["--resume", "--stream", "other"]).one_error(10);
            assert_eq!(run(&["--resume", "--format", "json"]).json()["position"], 2);
            s.deposit("new", "ann", 1);
            // A second resume changes nothing.
            run(&["--resume", "--until-end"]).ok();
            assert_eq!(s.applied(), [0, 1, 2, 3, 4, 5]);
        },
    );
}

#[test]
fn view_ahead_of_the_backup_is_refused_after_the_log_has_grown() {
    with_restore(
        |s| deposit_and_apply(s, "kept"),
        |s| deposit_and_apply(s, "lost"),
        |s| {
            (0..3).for_each(|_| _ = s.deposit("new", "bob", 1));
            for stated in [None, Some(2)] {
                let error = s.cluster.block_on(s.mapped(MAPPING).resume(stated)).unwrap_err();
                assert_matches!(error, ViewError::NotInHistory { offset: 4, common_end: Some(2) }, "{error}");
            }
            assert!(s.run(&["--resume=99"]).one_error(2).contains("has not reached"));
            assert_matches!(s.catch_up(&s.mapped(MAPPING)), Err(ViewError::OtherLog { .. }));
        },
    );
}

#[test]
fn moved_consumer_proves_nothing_and_unread_trimmed_records_are_still_reported() {
    let before = |s: &Subject<'_>| {
        deposit_and_apply(s, "applied");
        s.deposit("unread", "ann", 1);
    };
    with_restore(
        before,
        |_| {},
        |s| {
            s.cluster.run_via("n1", &["consumer", "seek", &format!("view/{}", s.name), "end", "--yes"]).ok();
            assert!(s.run(&["--resume"]).one_error(10).contains("--resume=OFFSET"));
            s.run(&["--resume=4"]).ok();
            trim(s, 4);
            assert_matches!(s.catch_up(&s.mapped(MAPPING)), Err(ViewError::Trimmed { offset: 2, .. }));
        },
    );
}

#[test]
fn tables_of_a_trimmed_log_are_altered_in_place() {
    with_each_database(|s| {
        let first = s.mapped("schema = 'CREATE TABLE t (a text)'\n[[on]]\nsql = 'INSERT INTO t VALUES (:key)'");
        let last = s.append(&[s.record("", "old", "1")]);
        s.catch_up(&first.skip_trimmed()).unwrap();
        trim(s, last + 1);
        let second =
            s.mapped("schema = 'CREATE TABLE t (a text, b text)'\n[[on]]\nsql = 'INSERT INTO t VALUES (:key, :value)'");
        assert!(
            s.cluster.block_on(second.rebuild()).is_err_and(|error| error.to_string().contains("alter its tables"))
        );
        s.db.query("ALTER TABLE t ADD b text");
        s.append(&[s.record("", "new", "2")]);
        s.catch_up(&second).unwrap();
        assert_eq!(s.db.query("SELECT a, b FROM t ORDER BY a"), ["new|2", "old|NULL"]);
    });
}

#[test]
fn view_of_a_log_that_the_backup_is_not_from_needs_a_stated_end() {
    let other_log =
        |s: &Subject<'_>| drop(s.db.query(&format!("UPDATE quorate_views SET log_id = '{}'", "ab".repeat(16))));
    with_restore(
        |s| deposit_and_apply(s, "applied"),
        other_log,
        |s| {
            let error = s.cluster.block_on(s.mapped(MAPPING).resume(None)).unwrap_err();
            assert_matches!(error, ViewError::NotInHistory { common_end: None, .. }, "{error}");
        },
    );
}
