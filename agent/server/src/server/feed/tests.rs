//! Tests which readers the feed wakes, what it holds, and that its frames match the log.

use super::cache::{AGE_MAX, BYTES_MAX};
use super::*;
use quorate_protocol::api::TailFrom;
use quorate_protocol::record::{Record, encode_batch};
use quorate_protocol::wire::found::decode_found;
use quorate_raft::wal::{CHAIN_GENESIS, EntryFields, EntryKind};
use quorate_raft::{LogIndex, Term, Wall};
use std::pin::pin;
use std::task::{Context, Waker};
use tokio::time::sleep;

/// A feeder, and the entries that were reported to it.
#[derive(Default)]
struct TestLog {
    feeder: Feeder,
    entries: Vec<Entry>,
}

impl TestLog {
    fn end(&self) -> u64 {
        self.entries.last().map_or(0, |entry| entry.header().next_offset())
    }

    /// Returns the next entry, with a record of `bytes` for each of the `streams`.
    fn next_entry(&mut self, streams: &[&str], bytes: usize) -> Entry {
        let record = |stream: &&str| Record { stream: (*stream).into(), ..Record::of(vec![1; bytes]) };
        let records: Vec<_> = streams.iter().map(record).collect();
        let fields = EntryFields {
            seed: 1,
            index: LogIndex(self.entries.len() as u64 + 1),
            term: Term(1),
            kind: EntryKind::Normal,
            base_offset: self.end(),
            count: records.len() as u32,
            time: Wall(1),
            lamport: 1,
            shard: 0,
            session: 0,
            seq: 0,
        };
        self.entries.push(Entry::seal(fields, CHAIN_GENESIS, &encode_batch(records.iter()).unwrap()));
        self.entries[self.entries.len() - 1].clone()
    }

    fn write(&mut self, streams: &[&str], bytes: usize) {
        let append = vec![self.next_entry(streams, bytes)];
        self.feeder.write(&Batch { append, ..Batch::default() });
    }

    /// Makes all entries readable, and trims the records before `first`.
    fn publish(&self, first: u64) {
        let readable_index = LogIndex(self.entries.len() as u64);
        let published = Published { first, readable: self.end(), readable_index, ..Published::default() };
        self.feeder.publish(&Arc::new(published));
    }

    fn append(&mut self, streams: &[&str], bytes: usize) {
        self.write(streams, bytes);
        self.publish(0);
    }

    fn reader(&self, stream: &str) -> TestReader {
        let from = TailFrom { stream: Some(stream.into()), ..TailFrom::default() };
        let subscription = self.feeder.feed().subscribe(Some(stream));
        TestReader { subscription, filter: TailFilter::new(&from, Some(Box::default())) }
    }
}

struct TestReader {
    subscription: Subscription,
    filter: TailFilter,
}

impl TestReader {
    fn frame(&self, next: u64) -> Option<Frame> {
        self.subscription.frame(&self.filter, next..u64::MAX).found
    }

    /// Returns the offsets of the records in the next frame, and the offset after it.
    fn read(&self, next: u64) -> Option<(Vec<u64>, u64)> {
        let frame = self.frame(next)?;
        Some((decode_found(frame.body).unwrap().iter().map(|(at, _)| at.offset).collect(), frame.next))
    }
}

fn is_ready(future: impl Future) -> bool {
    pin!(future).poll(&mut Context::from_waker(Waker::noop())).is_ready()
}

#[tokio::test(start_paused = true)]
async fn entry_wakes_only_its_readers_and_the_others_wake_once_a_second() {
    let mut log = TestLog::default();
    let [busy, quiet] = ["busy", "quiet"].map(|stream| log.reader(stream));
    let mut quiet_wakes = 0;
    for _ in 0..50 {
        let [busy_changed, quiet_changed] = [&busy, &quiet].map(|reader| reader.subscription.changed());
        log.append(&["other", "busy"], 10);
        assert!(is_ready(busy_changed));
        sleep(PROGRESS_INTERVAL / 10).await;
        quiet_wakes += usize::from(is_ready(quiet_changed));
    }
    assert!((5..=6).contains(&quiet_wakes), "{quiet_wakes}");

    sleep(2 * PROGRESS_INTERVAL).await;
    let changed = quiet.subscription.changed();
    sleep(60 * PROGRESS_INTERVAL).await;
    assert!(!is_ready(changed), "an idle log wakes no reader");
    assert!(!lock(&log.feeder.state).is_ticking);
}

#[tokio::test(start_paused = true)]
async fn entries_are_held_within_limits_and_a_quiet_reader_never_falls_behind() {
    let mut log = TestLog::default();
    let [busy, quiet] = ["busy", "quiet"].map(|stream| log.reader(stream));
    let count = 2 * (BYTES_MAX >> 20) as u64;
    (0..count).for_each(|_| log.append(&["busy"], 1 << 20));
    assert_eq!(busy.read(count / 2 - 1), None);
    assert_eq!(busy.read(count - 2), Some((vec![count - 2], count - 1)));

    sleep(AGE_MAX + 2 * PROGRESS_INTERVAL).await;
    assert_eq!(busy.read(count - 1), None);
    assert_eq!(busy.read(count), Some((vec![], count)));
    log.publish(count);
    assert_eq!(quiet.read(0), Some((vec![], count)), "a trim has not passed it");
}

#[tokio::test(start_paused = true)]
async fn new_reader_does_not_get_trimmed_records_that_are_held_for_others() {
    let mut log = TestLog::default();
    let early = log.reader("a");
    log.append(&["a", "a"], 10);
    log.publish(1);
    assert_eq!(early.read(0), Some((vec![0, 1], 2)));
    assert_eq!([0, 1].map(|next| log.reader("a").read(next)), [None, Some((vec![1], 2))]);
}

#[tokio::test(start_paused = true)]
async fn truncated_entries_are_never_delivered() {
    let mut log = TestLog::default();
    let [old, new] = ["old", "new"].map(|stream| log.reader(stream));
    log.write(&["old"], 10);
    log.write(&["old"], 10);
    assert_eq!(old.read(0), Some((vec![], 0)), "nothing is committed");
    log.entries.truncate(1);
    let append = vec![log.next_entry(&["new"], 10)];
    log.feeder.write(&Batch { truncate_from: Some(LogIndex(2)), append, ..Batch::default() });
    log.publish(0);
    assert_eq!([old.read(0), new.read(0)], [Some((vec![0], 2)), Some((vec![1], 2))]);
}

#[tokio::test(start_paused = true)]
async fn entry_that_the_feed_has_missed_sends_all_readers_to_the_disk() {
    let mut log = TestLog::default();
    log.write(&["a"], 10);
    let reader = log.reader("a");
    let changed = reader.subscription.changed();
    log.append(&["b"], 10);
    assert!(is_ready(changed));
    assert_eq!([reader.read(0), reader.read(2)], [None, Some((vec![], 2))]);
}

#[tokio::test(start_paused = true)]
async fn readers_with_the_same_filter_share_the_bytes_of_a_frame() {
    let mut log = TestLog::default();
    let [first, second, mut of_key] = ["a"; 3].map(|stream| log.reader(stream));
    let from = TailFrom { stream: Some("a".into()), key: Some("k".into()), ..TailFrom::default() };
    of_key.filter = TailFilter::new(&from, Some(Box::default()));
    log.append(&["b"], 10);
    log.append(&["a", "b", "a"], 10);
    assert_eq!(first.frame(0).unwrap().body.as_ptr(), second.frame(1).unwrap().body.as_ptr());
    assert_eq!(second.read(2), Some((vec![3], 4)));
    assert_eq!(of_key.read(2), Some((vec![], 4)));
}

#[tokio::test(start_paused = true)]
async fn group_outlasts_its_last_reader_only_briefly() {
    let mut log = TestLog::default();
    let reader = log.reader("a");
    log.append(&["a"], 10);
    drop(reader);
    log.append(&["a"], 10);
    assert_eq!(log.reader("a").read(1), Some((vec![1], 2)));
    for _ in 0..10 {
        sleep(AGE_MAX / 2).await;
        log.append(&["a"], 10);
    }
    assert!(!lock(&log.feeder.state).cache.has_groups());
}
