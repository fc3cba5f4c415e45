//! Pins the futures and streams that the release at commit `b22d19c` added: each must keep its output type and stay
//! `Send`.

use futures_core::Stream;
use quorate::api::{Overview, StreamInfo, StreamsAsk};
use quorate::client::*;
use quorate::events::{Event, LogLine, QueryReply};
use quorate::server::{Events, ServiceLists};
use quorate::services::Service;
use quorate::shared_facts::Fact;
use std::time::Duration;

const _: fn(&Client, Query) = |client, query| {
    later! {
        client.append_once("id", &[]) => Result<Appended, ClientError>;
        client.append_if(&[], &[]) => Result<Appended, ClientError>;
        client.append_on(Terms::default(), &[]) => Result<Appended, ClientError>;
        client.append_on_within(Terms::default(), &[], Duration::ZERO) => Result<Appended, ClientError>;
        client.producer("p") => Result<Producer, ClientError>;
        client.consumer("c").open() => Result<Consumer, ClientError>;
        client.consumer("c").take_over() => Result<Consumer, ClientError>;
        client.consumers() => Result<Vec<ConsumerInfo>, ClientError>;
        client.consumer_info("c") => Result<Option<ConsumerInfo>, ClientError>;
        client.seek_consumer("c", Start::First) => Result<(), ClientError>;
        client.drop_consumer("c") => Result<(), ClientError>;
        client.keep(KeepAsk::Show) => Result<Kept, ClientError>;
        client.stream_info("s") => Result<Option<StreamInfo>, ClientError>;
        client.streams(&StreamsAsk::default()) => Result<Vec<StreamInfo>, ClientError>;
        client.log_id() => Result<String, ClientError>;
        client.event("e", b"", false) => Result<u64, ClientError>;
        client.durable_event("e", b"") => Result<u64, ClientError>;
        client.query(query) => Result<Replies, ClientError>;
        client.watch(&["user"]) => Result<Watch, ClientError>;
        client.services(Some("web")) => Result<Vec<Service>, ClientError>;
        client.follow_services(None) => Result<ServiceWatch, ClientError>;
        client.overview() => Result<Overview, ClientError>;
        client.shared_facts() => Result<Vec<(String, Fact)>, ClientError>;
        client.write_fact("k", Some("v")) => Result<Fact, ClientError>;
        client.monitor("info") => Result<Monitor, ClientError>;
    }
};

const _: fn(Producer, Consumer, Consumer, &Item) = |mut producer, mut consumer, other, item| {
    later! {
        consumer.next() => Result<Item, ClientError>;
        consumer.next_if_any() => Result<Option<Item>, ClientError>;
        consumer.lost() => ClientError;
        consumer.commit(item) => Result<(), ClientError>;
        consumer.commit_with(item, &mut producer, &[]) => Result<Appended, ClientError>;
        consumer.seek(Start::First) => Result<(), ClientError>;
        consumer.close() => Result<(), ClientError>;
        other.until_end() => Result<Consumer, ClientError>;
        producer.append(&[]) => Result<Appended, ClientError>;
        producer.send(&[]) => Result<Pending, ClientError>;
        producer.settle() => Result<u64, ClientError>;
        producer.close() => Result<u64, ClientError>;
    }
};

const _: fn(OrderedWriter, OrderedWriter, Pending) = |mut writer, other, pending| {
    later! {
        writer.send(&[]) => Result<Pending, Stopped>;
        writer.finish() => Result<u64, Stopped>;
        other.stop() => Result<u64, Stopped>;
        pending => Result<Appended, Stopped>;
    }
};

const _: fn(&mut Replies, &mut Monitor) = |replies, monitor| {
    later! {
        replies.next() => Option<Result<QueryReply, ClientError>>;
        monitor.next() => Result<LogLine, ClientError>;
    }
};

const _: fn(Watch, ServiceWatch, Events, ServiceLists) = |mut watch, mut services, mut events, mut lists| {
    fn yields<T>(_: impl Stream<Item = T> + Send + Unpin) {}
    later! {
        watch.next() => Option<Result<Event, ClientError>>;
        services.next() => Option<Result<Vec<Service>, ClientError>>;
        events.next() => Option<Event>;
        lists.next() => Option<Vec<Service>>;
    }
    yields::<Result<Event, ClientError>>(watch);
    yields::<Result<Vec<Service>, ClientError>>(services);
    yields::<Event>(events);
    yields::<Vec<Service>>(lists);
};
