//! Tests of the rules that races and long lives decide. The system tests cover the others.

use super::*;
use quorate_protocol::levels::LEVEL_MIN;
use quorate_protocol::producer_epoch::{claim_of, with_incarnation};
use quorate_protocol::record::{Record, encode_batch};
use std::assert_matches;

#[derive(Default)]
struct Log {
    names: KafkaNames,
    log: LogMachine,
    keys: Keys,
    catalog: Content,
}

impl Log {
    fn execute(&mut self, command: KafkaCommand) {
        let from = Sources { level: LEVEL_MIN, log: &self.log, keys: &self.keys, catalog: &self.catalog };
        self.names.execute(from, &mut Consumers::default(), command)
    }

    fn meaning(&self, name: &str) -> Meaning {
        let from = Sources { level: LEVEL_MIN, log: &self.log, keys: &self.keys, catalog: &self.catalog };
        self.names.meaning(from, name)
    }

    fn append(&mut self, stream: &str) {
        let record = Record { stream: stream.into(), ..Record::of("value") };
        let mut batch = bytes::BytesMut::from(&encode_batch([record].iter()).unwrap()[..]);
        let _numbers = crate::machine::log::InFlight::default().number(&self.log, &mut batch).unwrap();
        self.log.append(self.log.next_offset(), 1, &batch, None).unwrap();
    }

    fn delete(&mut self, name: &str) {
        self.execute(KafkaCommand::BeginDeletion { name: name.into(), first_shard: None });
        self.execute(KafkaCommand::EndDeletions(vec![name.into()]));
    }
}

#[test]
fn record_between_the_steps_of_a_deletion_is_hidden_and_a_later_one_is_not() {
    let mut log = Log::default();
    log.execute(KafkaCommand::BeginDeletion { name: "orders".into(), first_shard: None });
    log.append("orders");
    assert_eq!(log.meaning("orders"), Meaning::Deleting);
    log.execute(KafkaCommand::EndDeletions(vec!["orders".into()]));
    assert_eq!(log.meaning("orders"), Meaning::Absent);

    log.append("orders");
    log.execute(KafkaCommand::EndDeletions(vec!["orders".into()]));
    log.execute(KafkaCommand::CreateStream { name: "orders".into(), nonce: [1; 16] });
    assert_matches!(log.meaning("orders"), Meaning::Stream(StreamView { start: 1, .. }));
}

#[test]
fn deletion_fences_the_producers_of_its_stream_but_not_those_of_teams() {
    let mut log = Log::default();
    log.execute(KafkaCommand::BeginDeletion { name: "orders".into(), first_shard: None });
    let has_ended = |client, stream, incarnation| {
        let name = ProducerEpoch { id: 7, epoch: 0, topic: &with_incarnation(stream, incarnation) }.name();
        log.names.has_ended(client, &name, claim_of(&name))
    };
    assert!(has_ended("app", "orders", 0));
    assert!(!has_ended("app", "orders", 1) && !has_ended("app", "other", 0) && !has_ended("red/app", "orders", 0));
}

#[test]
fn old_deleted_name_is_forgotten_unless_its_stream_has_had_records() {
    let mut log = Log::default();
    log.append("hidden");
    ["hidden", "rewritten", "unused"].into_iter().for_each(|name| log.delete(name));
    log.append("rewritten");
    log.names.version += DELETION_RETENTION;
    log.delete("recent");
    assert_eq!(Vec::from_iter(log.names.names.iter().map(|known| &*known.name)), ["hidden", "recent", "rewritten"]);
}

#[test]
fn settings_of_a_stream_survive_a_checkpoint_and_end_with_its_deletion() {
    let mut log = Log::default();
    log.append("orders");
    let config = KafkaConfig::default().with(&[("max.message.bytes".into(), Some("500".into()))].into()).unwrap();
    log.execute(KafkaCommand::AlterStream { name: "orders".into(), config });
    let limited = StreamView { batch_bytes_max: Some(500), ..StreamView::default() };
    assert_eq!(log.meaning("orders"), Meaning::Stream(limited));
    let mut loaded = KafkaNames::default();
    log.names.save(&mut |item| loaded.load(item).ok_or(())).unwrap();
    assert_eq!(loaded, log.names);

    log.delete("orders");
    log.append("orders");
    assert_matches!(log.meaning("orders"), Meaning::Stream(StreamView { batch_bytes_max: None, .. }));
}
