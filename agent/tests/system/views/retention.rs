//! Tests views on a log that is trimmed or restored.

use crate::harness::cluster::{Cluster, wait_until};
use crate::harness::database::{Db, shared_server};
use crate::views::ledger::MAPPING;
use crate::views::subject::{Subject, with_each_database};
use quorate::client::RetentionRequest;
use quorate::record::Record;
use quorate::view::{View, ViewError};
use std::assert_matches;

/// Trims the log as far as its pins allow, and returns the first remaining offset.
fn trim(s: &Subject<'_>, before: u64) -> u64 {
    s.cluster.block_on(s.client.keep(RetentionRequest::Trim { before })).unwrap().first
}

#[test]
fn trim_stops_a_view_only_if_it_removes_an_unread_record() {
    with_each_database(|s| {
        let (own, other) = (|| s.append(&[s.record("", "", "")]), || s.append(&[Record::of("other")]));
        let view = s.hooked(|_| Ok(()));
        let mut offsets = vec![own()];
        s.catch_up(&view).unwrap();
        for has_new_record in [false, true] {
            let before = other() + 1;
            offsets.extend(has_new_record.then(own));
            trim(s, before);
            s.catch_up(&view).unwrap();
            assert_eq!(s.applied(), offsets);
        }
        for has_new_record in [false, true] {
            let (lost, before) = (own(), other() + 1);
            let kept = has_new_record.then(own);
            trim(s, before);
            let error = s.catch_up(&view).unwrap_err();
            assert_matches!(error, ViewError::Trimmed { offset, first } if offset == lost && first == before,
                "{error}");
            assert!(error.to_string().contains("--skip-trimmed"));
            s.catch_up(&view.clone().skip_trimmed()).unwrap();
            offsets.extend(kept);
            assert_eq!(s.applied(), offsets);
        }
        assert_matches!(s.cluster.block_on(view.clone().skip_trimmed().check()), Err(ViewError::Incomplete { .. }));
        assert_matches!(s.cluster.block_on(view.rebuild()), Err(ViewError::Incomplete { .. }));
        assert_eq!(s.applied(), offsets);
        s.cluster.block_on(view.skip_trimmed().rebuild()).unwrap();
        assert_eq!(s.applied(), offsets[2..]);
    });
}

#[test]
fn only_the_default_table_begins_in_a_trimmed_log() {
    let cluster = Cluster::of(1);
    let s = &Subject::new(&cluster, Db::sqlite(&cluster.path("view.db")));
    s.append(&[Record::of("0"), s.record("", "", "1"), Record::of("2")]);
    trim(s, 2);
    assert!(s.run(&["--mapping", &s.file(MAPPING)]).one_error(8).contains("--skip-trimmed"));
    let whole_log = View::new(&s.client, "all", s.default_table()).unwrap();
    s.catch_up(&whole_log).unwrap();
    s.append(&[s.record("", "", "3")]);
    s.catch_up(&whole_log).unwrap();
    assert_eq!(s.db.query("SELECT \"offset\", value FROM \"all\""), ["2|2", "3|3"]);
    trim(s, s.append(&[Record::of("4"), Record::of("5")]));
    assert_matches!(s.catch_up(&whole_log), Err(ViewError::Trimmed { offset: 4, first: 5 }));
}

#[test]
fn record_that_a_stream_policy_hides_is_a_gap() {
    let cluster = Cluster::of(1);
    let s = &Subject::new(&cluster, Db::sqlite(&cluster.path("view.db")));
    s.run(&["--until-end"]).ok();
    s.append(&[s.record("", "", "0"), s.record("", "", "1")]);
    cluster.run_via("n1", &["stream", "keep", s.name, "--records", "1"]).ok();
    assert_eq!(s.run(&["--until-end", "--format", "json"]).json_error(8)["code"], "not_found");
    assert!(s.run(&["--until-end", "--skip-trimmed", "--format", "json"]).err.contains("view_skipped"));
    assert_eq!(s.db.query("SELECT value FROM sqlite"), ["1"]);
}

#[test]
fn pin_protects_unread_records_and_follows_the_cursor() {
    with_each_database(|s| {
        let pin = || s.cluster.block_on(s.client.pins()).unwrap().pop().unwrap();
        let view = s.mapped(MAPPING).pin();
        let task = s.spawn(&view);
        let first = s.deposit("t1", "ann", 1);
        s.wait_for(first);
        wait_until("the pin moves", || (pin().offset == first + 1).then_some(()));
        task.stop();
        let last = s.deposit("t2", "ann", 1);
        s.cluster.run_via("n1", &["log", "trim", "--before", &(last + 1).to_string()]);
        assert_eq!(s.cluster.block_on(s.client.keep(RetentionRequest::Show)).unwrap().first, first + 1);
        s.catch_up(&view).unwrap();
        assert_eq!(s.balances(), ["ann|2", "bank|-2"]);
        assert_eq!((pin().name, pin().offset), (format!("view/{}", s.name), last + 1));
        s.cluster.block_on(s.client.unpin(&pin().name)).unwrap();
    });
}

#[test]
fn hold_back_keeps_the_unread_records_of_a_stopped_view() {
    let cluster = Cluster::of(1);
    let s = &Subject::new(&cluster, Db::sqlite(&cluster.path("view.db")));
    s.append(&[s.record("", "", "")]);
    s.run(&["--until-end", "--hold-back"]).ok();
    for _ in 0..6 {
        s.append(&[s.record("", "", "")]);
    }
    cluster.run_via("n1", &["log", "keep", "--records", "4", "--yes"]).ok();
    let first = || cluster.block_on(s.client.keep(RetentionRequest::Show)).unwrap().first;
    wait_until("the policy deletes records", || (first() > 0).then_some(()));
    s.run(&["--until-end", "--hold-back"]).ok();
    assert_eq!(s.db.query("SELECT count(*) FROM sqlite"), ["7"]);
}

#[test]
fn restored_log_stops_the_view_until_it_is_rebuilt() {
    let (server, mut cluster) = (shared_server(), Cluster::of(1));
    let databases: Vec<Db> =
        [Db::sqlite(&cluster.path("view.db"))].into_iter().chain(server.as_deref().map(Db::postgres)).collect();
    let (backup, data) = (cluster.path("backup"), cluster.path("restored"));
    let subjects: Vec<_> = databases.iter().map(|db| Subject::new(&cluster, db.clone())).collect();
    let mapping = subjects[0].file(MAPPING);
    let processes: Vec<_> = subjects.iter().map(|s| s.start(&["--mapping", &mapping])).collect();
    subjects.iter().for_each(|s| s.wait_for(s.deposit("kept", "ann", 1)));
    cluster.run_via("n1", &["backup", backup.to_str().unwrap()]).ok();
    subjects.iter().for_each(|s| s.wait_for(s.deposit("lost", "ann", 2)));
    drop(subjects);

    let addr = cluster.addr("n1").to_string();
    cluster.kill("n1");
    cluster.run(&["restore", backup.to_str().unwrap(), "--data", data.to_str().unwrap()]).ok();
    cluster.start_as("n1", "n1", &data, &addr, &[]);
    for (db, process) in databases.into_iter().zip(processes) {
        assert_eq!(process.program.wait().code(), Some(10), "{}", process.stderr());
        let s = Subject::new(&cluster, db);
        s.deposit("new", "bob", 3);
        assert!(s.run(&["--mapping", &mapping]).one_error(10).contains("--rebuild"));
        s.run(&["--mapping", &mapping, "--rebuild"]).ok();
        s.deposit("newer", "bob", 4);
        s.run(&["--mapping", &mapping, "--until-end"]).ok();
        s.assert_ledger();
    }
}
