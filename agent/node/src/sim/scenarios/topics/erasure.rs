//! Deleted records leave the disks by a deadline, also if nothing more is written.

use super::{TIMEOUT_US, cluster, topic_plan};
use crate::node::RequestBody;
use crate::node::level::FEATURE_LEVEL;
use crate::sim::checker::compaction_model::ORIGIN_HEADER;
use crate::sim::client::{OperationKind, topic_name, topic_request};
use crate::sim::logs::LogName;
use crate::sim::plan::{Action, MS, SECOND};
use crate::sim::world::World;
use quorate_protocol::api::{Append, MachineRequest, RequestKind};
use quorate_protocol::compaction::{Compaction, CompactionChange, RoundProtocol};
use quorate_protocol::record::{Record, encode_batch};
use quorate_protocol::retention::Policy;
use quorate_protocol::topics::{TopicChange, TopicOptions, TopicRequest};
use std::time::Duration;

const SECRET: &str = "the-value-to-erase";
const ERASE_WITHIN_US: u64 = 15 * SECOND;
const SEGMENT_BYTES: usize = 16 << 10;
/// Long enough for a shard to rest.
const QUIET_US: u64 = 30 * SECOND;

/// A cluster of three agents that write markers only when they need one, and one of its logs.
struct Trial {
    w: World,
    log: LogName,
}

impl Trial {
    fn with_topic(compaction: Option<Compaction>) -> Self {
        let mut plan = topic_plan(3);
        (plan.knobs.checkpoint_entries, plan.knobs.segment_bytes) = (100_000, SEGMENT_BYTES as u64);
        plan.knobs.compacts = compaction.is_some();
        let mut w = cluster(plan);
        let options = compaction.into_iter().fold(TopicOptions::new(1), TopicOptions::compact);
        let create = TopicRequest::Create { name: topic_name(0), options, nonce: [1; 16] };
        let kind = OperationKind::CreateTopic { topic: 0, shards: 1, replicas: 3, nonce: 1 };
        let operation = w.send_body(None, 0, kind, TIMEOUT_US, topic_request(create, TIMEOUT_US));
        w.await_answer(operation).unwrap();
        let log = LogName::Shard(w.shards_of(0)[0]);
        w.check_log(log, |checker, _| checker.compaction.settings = compaction);
        w.wait_for("the level is raised", TIMEOUT_US, |w| {
            w.checker_of(log).and_then(|checker| checker.level()).is_some_and(|(level, _)| level == FEATURE_LEVEL)
        });
        Self { w, log }
    }

    fn of_each_plain_log() -> [Self; 2] {
        [Self { log: LogName::Main, ..Self::with_topic(None) }, Self::with_topic(None)]
    }

    fn leader(&mut self) -> usize {
        let log = self.log;
        self.w.wait_for("the log has a leader", TIMEOUT_US, |w| w.leader_among(vec![0, 1, 2], log).is_some());
        self.w.leader_among(vec![0, 1, 2], log).unwrap().0
    }

    #[track_caller]
    fn send(&mut self, kind: OperationKind, body: RequestBody) {
        let leader = self.leader();
        let operation = self.w.send_body_to_log(leader, self.log, kind, TIMEOUT_US, body);
        self.w.await_answer(operation).unwrap();
    }

    #[track_caller]
    fn ask(&mut self, kind: OperationKind) {
        self.send(kind, kind.to_keyed_request(TIMEOUT_US, 0, ""));
    }

    /// Appends a record, and returns the offset after it.
    fn write(&mut self, key: &str, value: &str) -> u64 {
        let first = self.w.next_value;
        self.w.next_value += 1;
        let headers = vec![(ORIGIN_HEADER.into(), format!("{first}.{}", self.w.at))];
        let batch = encode_batch([Record { key: key.into(), headers, ..Record::of(value.to_owned()) }].iter()).unwrap();
        let append = Append { timeout_ms: (TIMEOUT_US / MS) as u32, hops: 0, on_behalf_of: "".into(), batch };
        self.send(OperationKind::Append { first, count: 1 }, RequestBody::Append(append));
        self.w.checker_of(self.log).unwrap().acked_next()
    }

    /// Writes the secret, and then enough to leave its segment. Returns the offset after these records.
    fn write_a_segment(&mut self) -> u64 {
        self.write("", SECRET);
        (0..10).map(|_| self.write("", &"x".repeat(SEGMENT_BYTES / 8))).max().unwrap()
    }

    fn idle_for(&mut self, us: u64) {
        self.w.run_to(self.w.at + us);
        self.w.assert_no_violation();
    }

    fn copies(&self, text: &str) -> usize {
        let has_text = |bytes: Vec<u8>| bytes.windows(text.len()).any(|window| window == text.as_bytes());
        let disks = self.w.machines.iter().map(|machine| &machine.disk);
        disks.filter(|disk| disk.names().iter().filter_map(|name| disk.contents(name)).any(has_text)).count()
    }

    fn first_offset(&mut self) -> u64 {
        let leader = self.leader();
        self.w.status_of(leader, self.log).unwrap().first
    }
}

#[test]
fn trim_erases_the_newest_segment_of_a_quiet_log() {
    for mut trial in Trial::of_each_plain_log() {
        for _ in 0..2 {
            let before = trial.write("", SECRET);
            trial.idle_for(QUIET_US);
            assert_eq!(trial.copies(SECRET), 3);
            trial.ask(OperationKind::Trim { before });
            trial.idle_for(ERASE_WITHIN_US);
            assert_eq!(trial.copies(SECRET), 0, "{:?}", trial.log);
        }
    }
}

#[test]
fn trim_erases_a_segment_that_retained_records_follow_without_a_marker() {
    for mut trial in Trial::of_each_plain_log() {
        let before = trial.write_a_segment();
        trial.write("", "retained");
        trial.ask(OperationKind::Trim { before });
        trial.idle_for(ERASE_WITHIN_US);
        assert_eq!((trial.copies(SECRET), trial.copies("retained")), (0, 3), "{:?}", trial.log);
    }
}

#[test]
fn member_that_was_down_resets_at_a_trim_point_between_markers() {
    for mut trial in Trial::of_each_plain_log() {
        let absent = (trial.leader() + 1) % 3;
        trial.write("", SECRET);
        trial.idle_for(SECOND);
        trial.w.act(&Action::Kill { agent: absent, down_us: QUIET_US });
        let before = trial.write_a_segment();
        trial.write("", "retained");
        trial.ask(OperationKind::Trim { before });
        trial.idle_for(ERASE_WITHIN_US);
        assert_eq!((trial.copies(SECRET), trial.copies("retained")), (1, 2), "{:?}", trial.log);
        trial.idle_for(QUIET_US);
        assert_eq!((trial.copies(SECRET), trial.copies("retained")), (0, 3), "{:?}", trial.log);
        trial.w.ask_log(absent, trial.log, OperationKind::Read).unwrap();
    }
}

#[test]
fn age_limit_closes_a_segment_that_a_slow_writer_never_fills() {
    const AGE_US: u64 = 20 * SECOND;
    for mut trial in Trial::of_each_plain_log() {
        trial.ask(OperationKind::SetRetention { policy: Policy::new(Some(AGE_US), None, None) });
        trial.write("", SECRET);
        for _ in 0..(2 * AGE_US + ERASE_WITHIN_US) / (5 * SECOND) {
            trial.idle_for(5 * SECOND);
            trial.write("", "later");
        }
        assert_eq!((trial.copies(SECRET), trial.copies("later")), (0, 3), "{:?}", trial.log);
    }
}

#[test]
fn age_limit_erases_the_last_record_of_a_resting_log() {
    for mut trial in Trial::of_each_plain_log() {
        trial.ask(OperationKind::SetRetention { policy: Policy::new(Some(QUIET_US), None, None) });
        trial.write("", SECRET);
        trial.idle_for(QUIET_US - SECOND);
        assert_eq!(trial.copies(SECRET), 3);
        trial.idle_for(SECOND + ERASE_WITHIN_US);
        assert_eq!(trial.copies(SECRET), 0, "{:?}", trial.log);
    }
}

#[test]
fn round_that_frees_too_little_is_repeated_within_the_maximum_lag() {
    let settings = Compaction::default().min_lag(Duration::ZERO).max_lag(Duration::from_micros(QUIET_US));
    let mut trial = Trial::with_topic(Some(settings));
    trial.write("person", SECRET);
    trial.write("person", "anonymous");
    // This growth starts a round, which would free much less than a quarter.
    trial.write("other", &"x".repeat(SEGMENT_BYTES / 2));
    trial.idle_for(QUIET_US / 2);
    assert_eq!(trial.copies(SECRET), 3);
    trial.idle_for(QUIET_US / 2 + ERASE_WITHIN_US);
    assert_eq!((trial.copies(SECRET), trial.copies("anonymous")), (0, 3));
}

#[test]
fn resting_shard_follows_each_change_of_its_lags() {
    let mut trial = Trial::with_topic(Some(Compaction::default().min_lag(Duration::ZERO)));
    let alter = |trial: &mut Trial, compaction| {
        let change = Box::new(TopicChange { compaction, ..TopicChange::default() });
        let request = TopicRequest::Alter { name: topic_name(0), first_shard: trial.w.shards_of(0)[0].number, change };
        let operation =
            trial.w.send_body(None, 0, OperationKind::ListTopics, TIMEOUT_US, topic_request(request, TIMEOUT_US));
        trial.w.await_answer(operation).unwrap();
    };
    trial.write("person", SECRET);
    trial.write("person", "anonymous");
    trial.idle_for(QUIET_US);
    alter(&mut trial, CompactionChange::default().min_lag(Duration::from_hours(1)).max_lag(Duration::ZERO));
    trial.idle_for(QUIET_US);
    assert_eq!(trial.copies(SECRET), 3);
    // The maximum lag stays as it is.
    alter(&mut trial, CompactionChange::default().min_lag(Duration::ZERO));
    trial.idle_for(ERASE_WITHIN_US);
    assert_eq!((trial.copies(SECRET), trial.copies("anonymous")), (0, 3));
}

#[test]
fn trim_within_a_gap_changes_nothing() {
    let mut trial = Trial::with_topic(Some(Compaction::default().min_lag(Duration::ZERO)));
    let next = (0..5).map(|_| trial.write("key", "value")).max().unwrap();
    let request = MachineRequest::command::<RoundProtocol>(&());
    trial.send(OperationKind::Pins, RequestBody::Ask(RequestKind::Machine { request, timeout_ms: 3_000 }));
    trial.idle_for(5 * SECOND);
    trial.ask(OperationKind::Trim { before: next - 1 });
    trial.idle_for(5 * SECOND);
    assert_eq!(trial.first_offset(), 0);
    trial.ask(OperationKind::Trim { before: next });
    assert_eq!(trial.first_offset(), next);
}

#[test]
fn log_whose_first_configuration_is_joint_is_copied() {
    let mut trial = Trial::with_topic(None);
    let shard = trial.w.shards_of(0)[0];
    let before = trial.write_a_segment();
    trial.write("", "retained");
    // The first rebuild changes the voters, and the second copies the trimmed log.
    trial.w.lose_and_report(1, shard);
    trial.w.assert_rebuilt(1, shard);
    trial.ask(OperationKind::Trim { before });
    trial.idle_for(ERASE_WITHIN_US);
    trial.w.lose_and_report(1, shard);
    trial.w.assert_rebuilt(1, shard);
    let (stored, open) = trial.w.machines[1].replica(trial.log).unwrap();
    let (_, first) = stored.configurations.range(open.reader.first_index().0..).next().unwrap();
    assert!(!first.outgoing.is_empty(), "{first:?}");
}
