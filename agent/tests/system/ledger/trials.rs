//! Runs the example's trial: on both databases, with deliberate bugs in the library, and until it is interrupted.

use crate::harness::cluster::wait_until;
use crate::harness::postgres_server::PostgresServer;
use crate::ledger::launch::{Trial, parent};
use quorate::view::tokio_postgres::{self, NoTls, SimpleQueryMessage};
use rustix::process::Signal;
use std::time::Duration;

const VERDICT: &str = "0 lost, 0 doubled, 0 overdrafts, sum 0, the three results agree\n";
/// The number of lines that the view adds to the journal between two kills of PostgreSQL, at least.
const LINES_PER_KILL: u64 = 300;

fn seconds() -> String {
    std::env::var("QUORATE_LEDGER_SECONDS").unwrap_or_else(|_| "0".into())
}

fn assert_passes(trial: &mut Trial) {
    assert!(trial.finish().ok().ends_with(VERDICT));
    assert!(!trial.has_left_files());
}

/// Returns the stdout and the stderr of a trial with a deliberate bug.
fn fail_with(mutant: &str) -> (String, String) {
    let output = Trial::start(&["--seconds", "0", "--seed", "1"], Some(mutant)).finish();
    assert_eq!(output.code, 1);
    (output.out, output.err)
}

/// Starts a trial that does not end by itself, and waits until all of its processes run.
fn start_endless(args: &[&str]) -> Trial {
    let mut trial = Trial::start(&[&["--seconds", "3600"], args].concat(), None);
    while !trial.output("stdout").contains("moving money") {
        assert!(!trial.has_ended(), "{}", trial.output("stderr"));
        std::thread::sleep(Duration::from_millis(20));
    }
    trial
}

/// Returns the first value of the query's result, or `None` if it fails.
fn query(url: &str, sql: &str) -> Option<String> {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let (client, connection) = tokio_postgres::connect(url, NoTls).await.ok()?;
        tokio::spawn(connection);
        client.simple_query(sql).await.ok()?.iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
            _ => None,
        })
    })
}

/// Counts the lines of the journal in the schema that `trial` has printed.
fn journal_lines(url: &str, trial: &Trial) -> Option<u64> {
    let stdout = trial.output("stdout");
    let schema = stdout.split_once("(schema ")?.1.split_once(')')?.0;
    query(url, &format!("SELECT count(*) FROM {schema}.journal"))?.parse().ok()
}

#[test]
fn trial_passes_on_sqlite() {
    assert_passes(&mut Trial::start(&["--seconds", &seconds()], None));
}

#[test]
fn second_trial_on_postgres_survives_kills_of_the_server_and_touches_no_other_tables() {
    let Some(mut server) = PostgresServer::start() else { return };
    let url = server.url("postgres");
    query(&url, "CREATE TABLE journal AS SELECT 'foreign' AS owner; SELECT 1").unwrap();
    let mut first = start_endless(&["--postgres", &url]);
    wait_until("the first trial has rows", || journal_lines(&url, &first).filter(|lines| *lines > 0));
    first.signal(Signal::INT);
    first.finish();

    let mut trial = Trial::start(&["--postgres", &url, "--seconds", &seconds()], None);
    let (mut kills, mut lines_at_kill, mut first_lines) = (0, 0, None);
    while !trial.has_ended() {
        std::thread::sleep(Duration::from_millis(250));
        // The first kill comes early, so that even a slow run has one.
        let goal = if kills == 0 { 1 } else { lines_at_kill + LINES_PER_KILL };
        if let Some(lines) = journal_lines(&url, &trial).filter(|lines| *lines >= goal) {
            first_lines = first_lines.or_else(|| journal_lines(&url, &first));
            server.restart();
            (kills, lines_at_kill) = (kills + 1, lines);
        }
    }
    assert_passes(&mut trial);
    println!("PostgreSQL was killed {kills} times");
    assert!(kills > 0);
    assert_eq!(journal_lines(&url, &first), first_lines);
    assert_eq!(query(&url, "SELECT string_agg(owner, ',') FROM journal").unwrap(), "foreign");
    assert_eq!(query(&url, "SELECT count(*) FROM pg_tables WHERE schemaname = 'public'").unwrap(), "1");
}

#[test]
fn trial_finds_doubled_orders_if_replicas_ignore_ids() {
    let (out, err) = fail_with("CommandIdIgnored");
    assert!(err.contains("FAILED: orders doubled in the events") && err.contains("FAILED: orders doubled in SQL"));
    assert!(out.ends_with("the three results DIFFER\n"));
}

#[test]
fn primary_key_stops_the_view_if_its_cursor_does_not_advance() {
    let (_, err) = fail_with("ViewCursorNotAdvanced");
    assert!(err.contains("the process view has stopped") && err.contains("UNIQUE constraint failed: journal.entry"));
}

#[test]
fn trial_finds_the_order_that_a_restarted_view_skips() {
    let (_, err) = fail_with("ViewResumesLate");
    // If the skipped event was a credit, a later debit may trip the constraint before the audit begins.
    assert!(err.contains("FAILED: orders lost in SQL") || err.contains("CHECK constraint failed: no_overdraft"));
    assert!(!err.contains("in the events") && !err.contains("in a replica"));
}

#[test]
fn no_process_outlives_an_interrupted_or_killed_trial() {
    for signal in [Signal::INT, Signal::KILL] {
        let mut trial = start_endless(&[]);
        let children = wait_until("six processes run", || Some(trial.children()).filter(|all| all.len() == 6));
        trial.signal(signal);
        let code = trial.finish().code;
        wait_until("all processes have exited", || children.iter().all(|pid| parent(*pid).is_none()).then_some(()));
        if signal == Signal::INT {
            assert_eq!((code, trial.has_left_files()), (130, false));
        }
    }
}

#[test]
fn invalid_url_is_reported_without_its_password() {
    for url in ["mysql://app:secret@127.0.0.1/db", "host=/nonexistent password=secret options=-cwork_mem=1MB"] {
        let mut trial = Trial::start(&["--postgres", url], None);
        let output = trial.finish();
        assert!(output.code == 1 && output.err.contains("URL") && !output.err.contains("secret"));
        assert!(!trial.has_left_files());
    }
}
