//! Tests the cursor protocol: each record's effect is committed once, by one owner.

use crate::harness::cluster::wait_until;
use crate::views::ledger::MAPPING;
use crate::views::subject::{with_each_database, with_postgres};
use quorate::client::Start;
use quorate::record::Record;
use quorate::view::{Notice, Postgres, ViewError};
use rustix::process::Signal;
use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Instant;

#[test]
fn records_are_applied_once_wherever_the_consumer_is() {
    with_each_database(|s| {
        s.deposit("t1", "ann", 100);
        let last = s.append(&s.postings("t2", "ann", "bob", 30));
        let view = s.mapped(MAPPING);
        assert_eq!(s.catch_up(&view).unwrap(), last + 1);
        assert_eq!(s.balances(), ["ann|70", "bank|-100", "bob|30"]);
        let consumer = s.consumer();
        assert_eq!((consumer.position, consumer.lag, consumer.is_owned), (last + 1, Some(0), false));

        // A repeated transfer id moves the cursor, but no money.
        for position in [Start::First, Start::End] {
            let last = s.deposit("t1", "ann", 100);
            s.cluster.block_on(s.client.seek_consumer(&consumer.name, position)).unwrap();
            assert_eq!(s.catch_up(&view).unwrap(), last + 1);
            assert_eq!(s.balances(), ["ann|70", "bank|-100", "bob|30"]);
            s.assert_ledger();
        }
        s.deposit("t3", "bob", 1);
        assert_eq!(s.consumer().lag, Some(2));
    });
}

#[test]
fn rejected_record_stops_the_view_after_all_earlier_ones() {
    for is_at_commit in [false, true] {
        with_each_database(|s| {
            let good = (0..5).map(|i| s.deposit(&format!("t{i}"), "ann", 1)).max().unwrap();
            let overdraft = s.postings("bad", "ann", "bob", 6);
            let one_sided = &s.postings("bad", "ann", "bob", 1)[..1];
            s.append(if is_at_commit { one_sided } else { &overdraft });
            s.deposit("later", "ann", 100);
            for _ in 0..2 {
                let error = s.catch_up(&s.mapped(MAPPING)).unwrap_err();
                assert_matches!(error, ViewError::Rejected { first, last, .. } if first == good + 1 && last == first,
                    "{error}");
                let text = error.to_string().to_lowercase();
                assert!(text.contains(if is_at_commit { "foreign key" } else { "check constraint" }), "{text}");
                assert_eq!((s.cursor(), s.consumer().position), (good + 1, good + 1));
                assert_eq!(s.balances(), ["ann|5", "bank|-5"]);
            }
        });
    }
}

#[test]
fn failing_closure_is_rolled_back_and_skips_nothing() {
    with_each_database(|s| {
        let offsets = ["a", "b", "bad", "c"].map(|key| s.append(&[s.record("", key, "")]));
        let picky = s.hooked(|batch| match batch.iter().any(|item| item.stored.record.key == "bad") {
            true => Err("the key is bad".into()),
            false => Ok(()),
        });
        let error = s.catch_up(&picky).unwrap_err().to_string();
        assert!(error.contains(&format!("offset {} cannot be applied (the key is bad)", offsets[2])), "{error}");
        assert_eq!(s.applied(), offsets[..2]);
        s.catch_up(&s.hooked(|_| Ok(()))).unwrap();
        assert_eq!(s.applied(), offsets);
    });
}

#[test]
fn closure_cannot_lose_records_by_misusing_the_transaction() {
    with_postgres(|s| {
        s.append(&[s.record("", "", "")]);
        for misuse in ["SELECT 1 / 0", "ROLLBACK", "keep"] {
            let kept = Arc::new(Mutex::new(Vec::new()));
            let database = Postgres::new(s.db.url()).unwrap().handler("", move |tx, _| {
                let kept = Arc::clone(&kept);
                async move {
                    match misuse {
                        "keep" => kept.lock().unwrap().push(tx),
                        sql => drop(tx.batch_execute(sql).await),
                    }
                    Ok(())
                }
            });
            let result = s.catch_up(&s.view(database));
            assert_matches!(result, Err(ViewError::Rejected { first: 0, .. }), "{misuse}: {result:?}");
            assert_eq!((s.cursor(), s.consumer().position), (0, 0));
        }
    });
}

#[test]
fn position_is_invisible_and_unreported_until_the_commit() {
    with_each_database(|s| {
        let ((entered, has_entered), (release, released)) = (mpsc::channel(), mpsc::channel::<()>());
        let released = Mutex::new(released);
        let view = s.hooked(move |_| Ok(entered.send(()).map(|()| released.lock().unwrap().recv()).map(drop)?));
        let offset = s.append(&[s.record("", "", "")]);
        let task = s.spawn(&view);
        has_entered.recv().unwrap();
        wait_until("the consumer shows the lag", || (s.consumer().lag == Some(1)).then_some(()));
        assert_eq!((s.applied(), s.cursor()), (vec![], offset));
        drop(release);
        assert_eq!(s.cluster.block_on(view.wait_for_number(1)).unwrap().offset, offset + 1);
        assert_eq!(s.applied(), [offset]);
        wait_until("the position is reported", || (s.consumer().lag == Some(0)).then_some(()));
        task.stop();
    });
}

#[test]
fn batches_are_bounded_and_hold_whole_appends() {
    with_each_database(|s| {
        let append = vec![s.record("", "", vec![0; 400_000]); 5];
        let last = (0..6).map(|_| s.append(&append)).max().unwrap();
        let batches = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&batches);
        let view = s.hooked(move |batch| {
            assert!(batch.len() % 5 == 0 && batch.len() < 30, "a batch has {} records", batch.len());
            counted.fetch_add(1, Ordering::Relaxed);
            Ok(())
        });
        s.catch_up(&view).unwrap();
        assert_eq!(s.applied(), (last - 29..=last).collect::<Vec<_>>());
        assert!(batches.load(Ordering::Relaxed) > 1);
    });
}

#[test]
fn cursor_refuses_an_owner_whose_token_or_position_is_stale() {
    with_each_database(|s| {
        let task = s.spawn(&s.hooked(|_| Ok(())));
        let first = s.append(&[s.record("", "", "")]);
        s.wait_for(first);
        // A racing writer has committed the next record, so this owner must not apply it.
        let race = s.db.connect().unwrap();
        race.query("BEGIN; UPDATE quorate_views SET next_offset = next_offset + 1, number = number + 1").unwrap();
        race.query(&format!("INSERT INTO applied VALUES ({})", first + 1)).unwrap();
        s.append(&[s.record("", "", "")]);
        race.query("COMMIT").unwrap();
        s.wait_for(s.append(&[s.record("", "", "")]));
        assert_eq!(s.applied(), [first, first + 1, first + 2]);

        // A successor has claimed the cursor, and this owner has not heard of it from the cluster.
        race.query("BEGIN; UPDATE quorate_views SET token = token + 1").unwrap();
        s.append(&[s.record("", "", "")]);
        race.query("COMMIT").unwrap();
        assert_matches!(task.error(), ViewError::Fenced);
        assert_eq!(s.applied().len(), 3);
    });
}

#[test]
fn standby_takes_over_when_the_owner_stops() {
    with_each_database(|s| {
        let owner = s.start(&["--mapping", &s.file(MAPPING)]);
        s.wait_for(s.deposit("t1", "ann", 1));
        let (notices, noticed) = mpsc::channel();
        let standby = s.spawn(&s.mapped(MAPPING).on_notice(move |notice| drop(notices.send(notice.clone()))));
        assert_eq!(noticed.recv().unwrap(), Notice::Standby);
        let last = s.deposit("t2", "ann", 1);
        assert_eq!(s.catch_up(&s.mapped(MAPPING)).unwrap(), last + 1, "the owner does the work");
        owner.program.signal(Signal::TERM);
        assert!(owner.program.wait().success(), "{}", owner.stderr());
        assert_eq!(noticed.recv().unwrap(), Notice::Started { offset: last + 1 });
        s.deposit("t3", "ann", 1);
        s.assert_ledger();

        let successor = s.spawn(&s.mapped(MAPPING).take_over());
        s.deposit("t4", "ann", 1);
        assert_matches!(standby.error(), ViewError::Fenced);
        s.assert_ledger();
        successor.stop();
    });
}

#[test]
fn idle_view_advances_over_other_streams() {
    with_each_database(|s| {
        let task = s.spawn(&s.view(s.default_table()));
        s.wait_for(s.append(&[s.record("", "", "own")]));
        let (started, session) = (Instant::now(), s.db.connect().unwrap());
        let mut positions = BTreeSet::new();
        let other = wait_until("the position advances twice", || {
            positions.extend(session.query("SELECT next_offset FROM quorate_views").unwrap());
            let appended = s.append(&[Record::of("other")]);
            (positions.len() >= 3).then_some(appended)
        });
        assert!(started.elapsed().as_secs() >= 1, "the idle view wrote twice within a second");
        s.wait_for(other);
        wait_until("the position is reported", || (s.consumer().position > other).then_some(()));
        assert_eq!(s.db.query(&format!("SELECT count(*) FROM {}", s.name)), ["1"]);
        task.stop();
    });
}

#[test]
fn changed_stream_is_refused_until_a_rebuild() {
    with_each_database(|s| {
        s.append(&[s.record("", "", "1"), Record { stream: format!("{}2", s.name), ..Record::of("2") }]);
        assert_eq!(s.run(&["--until-end", "--format", "json"]).json()["view"], s.name);
        let other = format!("{}2", s.name);
        let refused = s.run(&["--until-end", "--stream", &other]);
        assert!(refused.one_error(10).contains(&format!("made for the stream {}, not for", s.name)));
        s.run(&["--rebuild", "--stream", &other]).ok();
        s.run(&["--until-end", "--stream", &other]).ok();
        assert_eq!(s.db.query(&format!("SELECT value FROM {}", s.name)), ["2"]);
        assert_eq!(s.consumer().stream, Some(other));

        s.db.query("UPDATE quorate_views SET next_offset = 1000");
        assert!(s.run(&["--stream", &format!("{}2", s.name)]).one_error(10).contains("ahead of the log"));
    });
}
