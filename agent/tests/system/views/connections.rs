//! Tests how views reach their databases: URLs, passwords, TLS, and retries.

use crate::harness::cluster::Cluster;
use crate::harness::database::{CERTIFICATES, Db, shared_server};
use crate::harness::output::CommandOutput;
use crate::views::ledger::MAPPING;
use crate::views::subject::{Subject, with_each_database, with_postgres};
use quorate::view::{Notice, Postgres, Sqlite, ViewError};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;

#[test]
fn password_comes_from_the_url_a_variable_or_a_file_and_is_never_printed() {
    with_postgres(|s| {
        s.db.query("CREATE ROLE with_password LOGIN SUPERUSER PASSWORD 'open @/''sesame'");
        let run = |login: &str, variable: &str, args: &[&str]| {
            let mut command = s.command(&["--until-end", "--log", "trace"]);
            command
                .env("QUORATE_URL", s.db.url().replace("//postgres", &format!("//{login}")))
                .env("PGPASSWORD", variable);
            let output = CommandOutput::run(command.args(args));
            assert!(!output.out.contains("sesame") && !output.err.contains("sesame"), "{}", output.err);
            output
        };
        run("with_password:open%20%40%2F'sesame", "wrong", &[]).ok();
        run("with_password", "open @/'sesame", &[]).ok();
        run("with_password", "wrong", &["--password-file", &s.file("open @/'sesame\r\n")]).ok();
        let wrong = run("with_password:sesame", "", &[]);
        assert!(wrong.code == 1 && wrong.err.contains("password authentication failed"), "{}", wrong.err);
        let unencoded = run("with_password:open@/sesame", "", &[]);
        assert!(unencoded.code == 2 && unencoded.err.contains("percent-encode"), "{}", unencoded.err);
    });
}

#[test]
fn invalid_url_is_refused_without_being_quoted() {
    for url in [
        "",
        "mysql://u:sesame@db/x",
        "postgres://u:sesame/db",
        "postgres://u:sesame%@db",
        "postgres://u:sesame@db?sslmode=always",
        "postgres://u:sesame@db?sslmode=require&sslrootcert=system",
        "postgres://u:sesame@db?sslmode=verify-ca&sslrootcert=/no/such/file",
        "postgres://u:sesame@db?colour=red",
        "host=db password='sesame",
        "host=db password=open sesame",
    ] {
        let error = Postgres::new(url).unwrap_err();
        assert!(
            matches!(error, ViewError::Invalid { .. }) && !format!("{error} {error:?}").contains("sesame"),
            "{error}"
        );
    }
    assert!(!format!("{:?}", Postgres::new("postgres://u:sesame@[::1]:5432,db/x").unwrap()).contains("sesame"));
}

#[test]
fn sslmode_decides_what_is_verified() {
    let Some(server) = shared_server() else { return };
    let cluster = Cluster::of(1);
    let s = Subject::new(&cluster, Db::postgres(&server));
    s.db.query("CREATE ROLE with_tls LOGIN; CREATE ROLE with_certificate LOGIN");
    let other = s.file(&rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap().cert.pem());
    let (root, [certificate, key]) =
        (s.file(&CERTIFICATES.authority), CERTIFICATES.client.each_ref().map(|pem| s.file(pem)));
    let named = "host=localhost hostaddr=127.0.0.1";
    for (settings, error) in [
        ("sslmode=disable".into(), "pg_hba.conf"),
        (String::new(), ""),
        ("sslmode=allow".into(), ""),
        ("sslmode=require".into(), ""),
        (format!("sslmode=require sslrootcert={other}"), "invalid peer certificate"),
        (format!("sslmode=verify-ca sslrootcert={root}"), ""),
        (format!("sslmode=verify-ca sslrootcert={other}"), "invalid peer certificate"),
        (format!("sslmode=verify-full sslrootcert={root}"), "not valid for name"),
        (format!("sslmode=verify-full sslrootcert={root} {named}"), ""),
        (format!("sslmode=verify-full sslrootcert={other} {named}"), "invalid peer certificate"),
        ("sslmode=require user=with_certificate".into(), "client certificate"),
        (format!("sslmode=require user=with_certificate sslcert={certificate} sslkey='{key}'"), ""),
        (format!("sslmode=require host={}", server.socket_dir().display()), ""),
    ] {
        let url = format!("host=127.0.0.1 port={} user=with_tls dbname=postgres {settings}", server.port());
        match cluster.block_on(s.view(Postgres::new(&url).unwrap()).position()) {
            Ok(None) if error.is_empty() => {}
            Err(failed @ ViewError::Connect { .. }) if !error.is_empty() && failed.to_string().contains(error) => {}
            result => panic!("{settings}: {result:?}"),
        }
    }
}

#[test]
fn serialization_failure_and_terminated_session_are_retried() {
    with_postgres(|s| {
        static CALLS: AtomicUsize = AtomicUsize::new(0);
        let database = Postgres::new(s.db.url()).unwrap().handler("CREATE TABLE applied (at bigint)", async |tx, _| {
            tx.batch_execute("INSERT INTO applied VALUES (0)").await?;
            let sql = match CALLS.fetch_add(1, Ordering::Relaxed) {
                0 => "DO $$ BEGIN RAISE serialization_failure; END $$",
                1 => "DO $$ BEGIN RAISE deadlock_detected; END $$",
                2 => "SELECT pg_terminate_backend(pg_backend_pid())",
                _ => "",
            };
            Ok(tx.batch_execute(sql).await?)
        });
        s.append(&[s.record("", "", "")]);
        s.catch_up(&s.view(database)).unwrap();
        assert_eq!((s.applied(), CALLS.load(Ordering::Relaxed)), (vec![0], 4));
    });
}

#[test]
fn slow_statement_is_not_taken_for_a_dead_connection() {
    with_postgres(|s| {
        let db = Db::Postgres(format!("{}?connect_timeout=2", s.db.url()));
        s.append(&[s.record("", "", "")]);
        let task = s.spawn(&Subject { db, ..s.clone() }.mapped("[[on]]\nsql = 'SELECT pg_sleep(4)'"));
        // A view that gave up on the statement would repeat it forever.
        s.wait_for(0);
        task.stop();
    });
}

#[test]
fn view_waits_for_a_locked_database() {
    with_each_database(|s| {
        let db = s.db.pick(Db::Postgres(format!("{}?options=-c%20lock_timeout=50", s.db.url())), s.db.clone());
        let (notices, noticed) = mpsc::channel();
        let view =
            Subject { db, ..s.clone() }.mapped(MAPPING).on_notice(move |notice| drop(notices.send(notice.clone())));
        let task = s.spawn(&view);
        s.wait_for(s.deposit("t1", "ann", 1));
        let lock = s.db.connect().unwrap();
        lock.query("BEGIN; UPDATE accounts SET balance = balance").unwrap();
        s.deposit("t2", "ann", 1);
        assert!(noticed.iter().any(|notice| matches!(notice, Notice::Retrying { why } if why.contains("lock"))));
        lock.query("ROLLBACK").unwrap();
        s.assert_ledger();
        task.stop();
    });
}

#[test]
fn unusable_sqlite_path_is_a_clear_error() {
    let cluster = Cluster::of(1);
    let s = Subject::new(&cluster, Db::sqlite(&cluster.path("absent.db")));
    for (path, why) in [
        (s.file(&"text ".repeat(100)), "not a database"),
        (cluster.path("absent/view.db").display().to_string(), "does not exist"),
        (":memory:".into(), "path of its file"),
    ] {
        let error = s.catch_up(&s.view(Sqlite::new(path))).unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    }
    assert!(s.run(&["--check"]).one_error(8).contains("no view with this name"));
    assert!(!cluster.path("absent.db").exists());
}
