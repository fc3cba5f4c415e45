//! A Kafka client for the tests of data directories and upgrades, built from the parts of the system tests.

#[allow(dead_code, reason = "the system tests use the rest")]
#[path = "../../system/kafka/batch.rs"]
mod batch;
#[allow(dead_code, reason = "the system tests use the rest")]
#[path = "../../system/kafka/connection.rs"]
mod connection;
#[allow(dead_code, reason = "the system tests use the rest")]
#[path = "../../system/kafka/requests.rs"]
mod requests;

use crate::harness::cluster::{Cluster, wait_until};
use batch::{Batch, Fetched};
use bytes::Bytes;
use connection::Connection;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{ApiVersionsRequest, DescribeConfigsRequest, OffsetFetchResponse};
use requests::{LATEST, Member, retry};
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// The flags that make an agent serve Kafka clients on loopback.
pub(crate) const KAFKA: [&str; 2] = ["--kafka", "0"];

/// The highest version of OffsetFetch that the releases serve.
const RELEASED_OFFSET_FETCH_VERSION: i16 = 5;

/// The resource type of a topic in DescribeConfigs.
const TOPIC_RESOURCE: i8 = 2;

/// A Kafka name that is not valid as the native name of a topic.
pub(crate) const ALIAS: &str = "shop.public.Orders";
/// The native name of the topic [`ALIAS`].
pub(crate) const ALIAS_NATIVE: &str = "shop-public-orders-b6eb2f96";
/// The only topic that keeps its producers' timestamps.
pub(crate) const STAMPED: &str = "stamped";

/// The name of a Kafka topic, and the index of a partition.
pub(crate) type Partition<'a> = (&'a str, i32);

/// Returns the address that the agent advertises to Kafka clients, if any.
pub(crate) fn advertised_addr(cluster: &Cluster, name: &str) -> Option<SocketAddr> {
    // A restored agent has another name than in the harness.
    let own_name = cluster.status(name).ok()?.name;
    let member = cluster.members(name).ok()?.into_iter().find(|member| member.name == own_name)?;
    member.tags.get("quorate.kafka")?.parse().ok()
}

/// Returns a line for each version of each request that the agent serves.
pub(crate) fn served_versions(cluster: &Cluster, name: &str) -> BTreeSet<String> {
    let addr = wait_until("the agent serves Kafka clients", || advertised_addr(cluster, name));
    let requests = Connection::plain(addr).call(&ApiVersionsRequest::default()).api_keys;
    let versions =
        requests.iter().flat_map(|it| (it.min_version..=it.max_version).map(|version| (it.api_key, version)));
    versions.map(|(key, version)| format!("request {key} version {version}")).collect()
}

/// A client of one agent. It repeats requests that fail with a retriable error.
pub(crate) struct KafkaClient<'a> {
    cluster: &'a Cluster,
    agent: String,
    token: &'a str,
    connection: Connection,
}

impl<'a> KafkaClient<'a> {
    #[track_caller]
    pub(crate) fn connect(cluster: &'a Cluster, name: &str, token: &'a str) -> Self {
        wait_until("the agent accepts the token", || {
            let mut connection = Connection::plain(advertised_addr(cluster, name)?);
            connection.log_in("user", token.trim()).ok().map(|()| Self {
                cluster,
                agent: name.into(),
                token,
                connection,
            })
        })
    }

    pub(crate) fn create_topic(&mut self, name: &str, partitions: i32) -> Result<(), ResponseError> {
        let request = requests::create_topic(name, partitions, 3);
        retry("the creation is answered", || connection::outcome(self.connection.call(&request).topics[0].error_code))
    }

    pub(crate) fn topic_names(&mut self) -> Vec<String> {
        self.connection.topic_names()
    }

    pub(crate) fn topic_setting(&mut self, topic: &'static str, key: &str) -> String {
        let resource =
            DescribeConfigsResource::default().with_resource_type(TOPIC_RESOURCE).with_resource_name(topic.into());
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        let settings = retry("the topic is described", || {
            let result = self.connection.call(&request).results.remove(0);
            connection::outcome(result.error_code).map(|()| result.configs)
        });
        settings.unwrap().into_iter().find(|it| it.name.as_str() == key).unwrap().value.unwrap().to_string()
    }

    pub(crate) fn new_producer(&mut self) -> i64 {
        self.connection.new_producer()
    }

    /// Appends `value` as the record number `sequence` of `producer`, and returns its offset.
    pub(crate) fn produce(
        &mut self,
        partition: Partition,
        (producer, sequence): (i64, i32),
        value: &str,
    ) -> Result<i64, ResponseError> {
        self.produce_in_epoch(partition, 0, (producer, sequence), value)
    }

    /// Like [`produce`](Self::produce), in the given epoch of the producer.
    pub(crate) fn produce_in_epoch(
        &mut self,
        partition: Partition,
        epoch: i16,
        (producer, sequence): (i64, i32),
        value: &str,
    ) -> Result<i64, ResponseError> {
        let batch = Batch::of(&[value]).by(producer, epoch, sequence);
        retry("the batch is answered", || self.connection.produce(partition, &batch))
    }

    /// Fetches from `offset` until records or an error arrive, and returns the error.
    pub(crate) fn fetch_error(&mut self, partition: Partition, offset: i64) -> Option<ResponseError> {
        wait_until("records or an error arrive", || {
            match retry("the fetch is answered", || self.connection.fetch(partition, offset)) {
                Ok(page) => (!page.records.is_empty()).then_some(None),
                Err(error) => Some(Some(error)),
            }
        })
    }

    /// Returns all records as `kcat -Z -f '%o %T %k %s %h\n'` prints them.
    pub(crate) fn read(&mut self, partition: Partition) -> Vec<u8> {
        retry("the partition is readable", || self.connection.list_offset(partition, LATEST)).unwrap();
        let or_null = |field: Option<Bytes>| field.unwrap_or_else(|| "NULL".into());
        let line = |Fetched { offset, time_ms, message, is_log_time }| {
            assert_eq!(is_log_time, partition.0 != STAMPED, "a topic keeps its kind of timestamps");
            let header = |(name, value): (String, _)| [name.as_bytes(), b"=", &or_null(value)].concat();
            let headers = message.headers.into_iter().map(header).collect::<Vec<_>>().join(&b',');
            let (position, key, value) = (format!("{offset} {time_ms}"), or_null(message.key), or_null(message.value));
            [position.as_bytes(), b" ", &key, b" ", &value, b" ", &headers, b"\n"].concat()
        };
        self.connection.read(partition, 0).into_iter().flat_map(line).collect()
    }

    pub(crate) fn commit(&mut self, group: &'static str, partition: Partition, offset: i64) {
        let member = Member::outsider(group);
        retry("the offset is committed", || self.coordinator(group)?.commit(&member, partition, offset)).unwrap();
    }

    pub(crate) fn committed(&mut self, group: &str, partition: Partition) -> i64 {
        self.fetch_offset(group, partition).topics[0].partitions[0].committed_offset
    }

    pub(crate) fn commit_metadata(&mut self, group: &str, partition: Partition) -> String {
        self.fetch_offset(group, partition).topics[0].partitions[0].metadata.as_deref().unwrap_or_default().to_owned()
    }

    fn fetch_offset(&mut self, group: &str, partition: Partition) -> OffsetFetchResponse {
        let request = requests::offset_fetch(group, partition);
        let response = retry("the offset is returned", || {
            let response = self.coordinator(group)?.call_at(RELEASED_OFFSET_FETCH_VERSION, &request);
            requests::committed(&response).map(|_| response)
        });
        response.unwrap()
    }

    /// Connects to the coordinator of `group`, unless the agent still names a port from before a restart.
    fn coordinator(&mut self, group: &str) -> Result<Connection, ResponseError> {
        // An agent closes a connection a few seconds after a failed lookup, as during an election.
        let port = Self::connect(self.cluster, &self.agent, self.token).connection.coordinator(group)?;
        let has_port =
            |name: &String| advertised_addr(self.cluster, name).is_some_and(|it| port == i32::from(it.port()));
        let name = self.cluster.running().into_iter().find(has_port).ok_or(ResponseError::CoordinatorNotAvailable)?;
        Ok(Self::connect(self.cluster, &name, self.token).connection)
    }
}
