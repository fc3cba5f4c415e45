//! Tests views behind PgBouncer.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::database::{Db, exclusive_server};
use crate::views::ledger::MAPPING;
use crate::views::pgbouncer::PgBouncer;
use crate::views::subject::{Subject, with_postgres};

#[test]
fn each_record_is_applied_once_while_postgres_restarts_ten_times() {
    let Some(mut server) = exclusive_server() else { return };
    let cluster = Cluster::of(1);
    let direct = Subject::new(&cluster, Db::postgres(&server));
    let settings = "server_login_retry = 0.1\nclient_login_timeout = 0.5\nquery_wait_timeout = 0.5";
    let Some(pooler) = PgBouncer::to(&direct.db, settings) else { return };
    let process = Subject { db: pooler.db.clone(), ..direct.clone() }.start(&["--mapping", &direct.file(MAPPING)]);
    for round in 0..10 {
        direct.wait_for(direct.deposit(&format!("before {round}"), "ann", 1));
        direct.deposit(&format!("during {round}"), "bob", 2);
        server.kill();
        direct.deposit(&format!("after {round}"), "ann", 3);
        // The pooler reports its own error only to a view that waits for the server.
        if round == 0 {
            wait_until("the pooler reports the outage", || {
                assert!(process.program.try_wait().is_none());
                ["timeout", "login"].into_iter().find(|part| process.stderr().contains(part))
            });
        }
        server.restart();
    }
    direct.assert_ledger();
    assert_eq!(process.stderr().matches("has no TLS (the server does not offer it)").count(), 1);
}

#[test]
fn transaction_mode_is_refused_and_nothing_stays_behind() {
    with_postgres(|direct| {
        direct.append(&[direct.record("", "", "")]);
        direct.run(&["--until-end"]).ok();
        for size in [1, 5] {
            let settings = format!("pool_mode = transaction\ndefault_pool_size = {size}");
            let Some(pooler) = PgBouncer::to(&direct.db, &settings) else { return };
            let s = Subject { db: pooler.db.clone(), ..direct.clone() };
            for flag in ["--check", "--rebuild"] {
                let output = s.run(&[flag]);
                assert!(output.code == 1 && output.err.contains("transaction mode"), "{}", output.err);
            }
            let left = "SELECT current_setting('search_path'), count(*) FROM pg_prepared_statements WHERE name ~ '^s'";
            assert_eq!(s.db.query(left), ["\"$user\", public|0"]);
        }
    });
}

#[test]
fn unknown_user_is_not_taken_for_an_outage() {
    with_postgres(|direct| {
        let Some(pooler) = PgBouncer::to(&direct.db, "") else { return };
        let db = Db::Postgres(pooler.db.url().replace("//postgres", "//unknown"));
        assert_eq!(Subject { db, ..direct.clone() }.run(&[]).code, 1);
    });
}
