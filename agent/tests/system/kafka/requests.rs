//! Builds the requests that the tests send most, and reduces their responses to results.

use super::batch::{self, Batch, Fetched};
use super::connection::{Connection, Outcome, outcome};
use crate::harness::cluster::{repeat_until, wait_until};
use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    CreateTopicsRequest, FetchRequest, FetchResponse, FindCoordinatorRequest, HeartbeatRequest, InitProducerIdRequest,
    JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, ListOffsetsRequest, ListOffsetsResponse, MetadataRequest,
    OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest, OffsetFetchResponse, ProduceRequest,
    ProduceResponse, SyncGroupRequest,
};
use kafka_protocol::protocol::StrBytes;

/// The timestamps with which ListOffsets asks for the start and for the high watermark.
pub(super) const EARLIEST: i64 = -2;
pub(super) const LATEST: i64 = -1;
/// A timeout that no test should reach.
pub(super) const LONG_MS: i32 = 30_000;
/// The longest session that the coordinator accepts.
pub(super) const SESSION_MAX_MS: i32 = 30 * 60_000;

/// The name of a Kafka topic, and the index of a partition.
pub(super) type Partition<'a> = (&'a str, i32);

/// Converts a name into any of the string types of `kafka-protocol`.
pub(super) fn text<T: From<StrBytes>>(text: &str) -> T {
    StrBytes::from_string(text.into()).into()
}

// ---- topics ----

pub(super) fn metadata(topics: &[&str]) -> MetadataRequest {
    let topics = topics.iter().map(|topic| MetadataRequestTopic::default().with_name(Some(text(topic))));
    MetadataRequest::default().with_topics(Some(topics.collect()))
}

pub(super) fn create_topic(name: &str, partitions: i32, replicas: i16) -> CreateTopicsRequest {
    let topic = CreatableTopic::default().with_name(text(name)).with_num_partitions(partitions);
    CreateTopicsRequest::default().with_timeout_ms(LONG_MS).with_topics(vec![topic.with_replication_factor(replicas)])
}

// ---- records ----

pub(super) fn produce(partition: Partition, batch: &Batch) -> ProduceRequest {
    produce_bytes(partition, batch.encode())
}

pub(super) fn produce_bytes((topic, index): Partition, records: Bytes) -> ProduceRequest {
    let partition = PartitionProduceData::default().with_index(index).with_records(Some(records));
    let topic = TopicProduceData::default().with_name(text(topic)).with_partition_data(vec![partition]);
    ProduceRequest::default().with_acks(-1).with_timeout_ms(LONG_MS).with_topic_data(vec![topic])
}

/// Returns the offset of the first partition's batch.
pub(super) fn produced(response: &ProduceResponse) -> Outcome<i64> {
    let partition = &response.responses[0].partition_responses[0];
    outcome(partition.error_code).map(|()| partition.base_offset)
}

/// Builds a Fetch that does not wait for new records.
pub(super) fn fetch(partitions: &[(Partition, i64)]) -> FetchRequest {
    let topics = partitions.iter().map(|&((topic, index), offset)| {
        let partition = FetchPartition::default().with_partition(index).with_fetch_offset(offset);
        FetchTopic::default().with_topic(text(topic)).with_partitions(vec![partition.with_partition_max_bytes(1 << 20)])
    });
    FetchRequest::default().with_min_bytes(1).with_topics(topics.collect())
}

/// What Fetch returns for one partition.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Page {
    pub(super) records: Vec<Fetched>,
    /// The offset after the last batch.
    pub(super) next: Option<i64>,
    pub(super) high_watermark: i64,
}

impl Page {
    #[track_caller]
    pub(super) fn of(partition: &PartitionData) -> Outcome<Self> {
        outcome(partition.error_code)?;
        let (records, next) = batch::parse(partition.records.clone().unwrap_or_default());
        let (start, high_watermark) = (partition.log_start_offset, partition.high_watermark);
        assert!(start <= high_watermark && next <= Some(high_watermark), "{start}, {next:?}, {high_watermark}");
        // A consumer with `read_committed` reads no further than this.
        assert_eq!(partition.last_stable_offset, high_watermark);
        Ok(Self { records, next, high_watermark })
    }
}

/// Returns the page of the topic `name`, of which the request named one partition.
#[track_caller]
pub(super) fn fetched(response: &FetchResponse, name: &str) -> Outcome<Page> {
    outcome(response.error_code)?;
    Page::of(&response.responses.iter().find(|topic| topic.topic.as_str() == name).unwrap().partitions[0])
}

pub(super) fn values(records: &[Fetched]) -> Vec<&str> {
    records.iter().map(|record| str::from_utf8(record.message.value.as_ref().unwrap()).unwrap()).collect()
}

pub(super) fn list_offsets((topic, index): Partition, timestamp: i64) -> ListOffsetsRequest {
    let partition = ListOffsetsPartition::default().with_partition_index(index).with_timestamp(timestamp);
    let topic = ListOffsetsTopic::default().with_name(text(topic)).with_partitions(vec![partition]);
    ListOffsetsRequest::default().with_replica_id((-1).into()).with_topics(vec![topic])
}

pub(super) fn listed(response: &ListOffsetsResponse) -> Outcome<i64> {
    let partition = &response.topics[0].partitions[0];
    outcome(partition.error_code).map(|()| partition.offset)
}

// ---- groups ----

pub(super) fn find_coordinator(group: &str) -> FindCoordinatorRequest {
    FindCoordinatorRequest::default().with_key(text(group))
}

/// Builds the JoinGroup of a new member, whose only protocol is `range`.
pub(super) fn join(group: &str, metadata: &'static str) -> JoinGroupRequest {
    let protocol = JoinGroupRequestProtocol::default().with_name(text("range")).with_metadata(metadata.into());
    let request = JoinGroupRequest::default().with_group_id(text(group)).with_protocol_type(text("consumer"));
    request
        .with_session_timeout_ms(SESSION_MAX_MS)
        .with_rebalance_timeout_ms(SESSION_MAX_MS)
        .with_protocols(vec![protocol])
}

/// A member in one generation of its group.
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) group: &'static str,
    pub(super) id: StrBytes,
    pub(super) generation: i32,
}

impl Member {
    #[track_caller]
    pub(super) fn joined(group: &'static str, response: &JoinGroupResponse) -> Self {
        outcome(response.error_code).unwrap();
        Self { group, id: response.member_id.clone(), generation: response.generation_id }
    }

    /// Returns a client that commits offsets without having joined.
    pub(super) fn outsider(group: &'static str) -> Self {
        Self { group, id: StrBytes::new(), generation: -1 }
    }

    pub(super) fn rejoin(&self, metadata: &'static str) -> JoinGroupRequest {
        join(self.group, metadata).with_member_id(self.id.clone())
    }

    pub(super) fn sync(&self, assignments: &[(&Self, &'static str)]) -> SyncGroupRequest {
        let assignments = assignments.iter().map(|&(member, assignment)| {
            SyncGroupRequestAssignment::default().with_member_id(member.id.clone()).with_assignment(assignment.into())
        });
        let request = SyncGroupRequest::default().with_group_id(text(self.group)).with_member_id(self.id.clone());
        request.with_generation_id(self.generation).with_assignments(assignments.collect())
    }

    pub(super) fn heartbeat(&self) -> HeartbeatRequest {
        let request = HeartbeatRequest::default().with_group_id(text(self.group)).with_member_id(self.id.clone());
        request.with_generation_id(self.generation)
    }

    pub(super) fn leave(&self) -> LeaveGroupRequest {
        LeaveGroupRequest::default().with_group_id(text(self.group)).with_member_id(self.id.clone())
    }

    pub(super) fn commit(&self, (topic, index): Partition, offset: i64) -> OffsetCommitRequest {
        let partition =
            OffsetCommitRequestPartition::default().with_partition_index(index).with_committed_offset(offset);
        let topic = OffsetCommitRequestTopic::default().with_name(text(topic)).with_partitions(vec![partition]);
        let request = OffsetCommitRequest::default().with_group_id(text(self.group)).with_member_id(self.id.clone());
        request.with_generation_id_or_member_epoch(self.generation).with_topics(vec![topic])
    }
}

pub(super) fn commit_outcome(response: &OffsetCommitResponse) -> Outcome<()> {
    outcome(response.topics[0].partitions[0].error_code)
}

pub(super) fn offset_fetch(group: &str, (topic, index): Partition) -> OffsetFetchRequest {
    let topic = OffsetFetchRequestTopic::default().with_name(text(topic)).with_partition_indexes(vec![index]);
    OffsetFetchRequest::default().with_group_id(text(group)).with_topics(Some(vec![topic]))
}

pub(super) fn committed(response: &OffsetFetchResponse) -> Outcome<i64> {
    outcome(response.error_code)?;
    let partition = &response.topics[0].partitions[0];
    outcome(partition.error_code).map(|()| partition.committed_offset)
}

/// Repeats a request while it fails with an error that clients retry.
#[track_caller]
pub(super) fn retry<T>(what: &str, mut request: impl FnMut() -> Outcome<T>) -> Outcome<T> {
    wait_until(what, || Some(request()).filter(|result| !is_retriable(result)))
}

pub(super) fn is_retriable<T>(result: &Outcome<T>) -> bool {
    result.as_ref().is_err_and(ResponseError::is_retriable)
}

impl Connection {
    /// Returns the sorted names in the metadata of all topics.
    #[track_caller]
    pub(super) fn topic_names(&mut self) -> Vec<String> {
        let topics = self.call(&MetadataRequest::default().with_topics(None)).topics;
        let mut names: Vec<_> = topics.into_iter().map(|topic| topic.name.unwrap().to_string()).collect();
        names.sort();
        names
    }

    #[track_caller]
    pub(super) fn new_producer(&mut self) -> i64 {
        let response = self.call(&InitProducerIdRequest::default().with_transactional_id(None));
        assert_eq!((outcome(response.error_code), response.producer_epoch), (Ok(()), 0));
        response.producer_id.0
    }

    #[track_caller]
    pub(super) fn produce(&mut self, partition: Partition, batch: &Batch) -> Outcome<i64> {
        produced(&self.call(&produce(partition, batch)))
    }

    #[track_caller]
    pub(super) fn fetch(&mut self, partition: Partition, offset: i64) -> Outcome<Page> {
        fetched(&self.call(&fetch(&[(partition, offset)]).with_max_wait_ms(50)), partition.0)
    }

    /// Fetches from `offset` until the position reaches the high watermark, as a consumer that stops at the end does.
    #[track_caller]
    pub(super) fn read(&mut self, partition: Partition, mut offset: i64) -> Vec<Fetched> {
        let (end, mut records) = (self.list_offset(partition, LATEST).unwrap(), Vec::new());
        repeat_until("the consumer reaches the high watermark", || {
            let page = self.fetch(partition, offset).unwrap();
            assert!(page.records.iter().all(|record| record.offset >= offset));
            offset = page.next.unwrap_or(offset);
            records.extend(page.records);
            (offset >= end.max(page.high_watermark)).then_some(())
        });
        records
    }

    #[track_caller]
    pub(super) fn list_offset(&mut self, partition: Partition, timestamp: i64) -> Outcome<i64> {
        listed(&self.call(&list_offsets(partition, timestamp)))
    }

    /// Returns the port of the group's coordinator.
    #[track_caller]
    pub(super) fn coordinator(&mut self, group: &str) -> Outcome<i32> {
        let response = self.call(&find_coordinator(group));
        outcome(response.error_code).map(|()| response.port)
    }

    /// Returns the JoinGroup of a new member, with the id that the coordinator has given it.
    #[track_caller]
    pub(super) fn with_member_id(&mut self, request: JoinGroupRequest) -> JoinGroupRequest {
        let response = self.call(&request);
        assert_eq!(outcome(response.error_code), Err(ResponseError::MemberIdRequired));
        request.with_member_id(response.member_id)
    }

    /// Makes this agent the coordinator of an empty group, joins it, and completes the rebalance.
    #[track_caller]
    pub(super) fn join_alone(&mut self, group: &'static str) -> Member {
        retry("the group has a coordinator", || self.coordinator(group)).unwrap();
        let request = self.with_member_id(join(group, "first"));
        let member = Member::joined(group, &self.call(&request));
        outcome(self.call(&member.sync(&[(&member, "all")])).error_code).unwrap();
        member
    }

    #[track_caller]
    pub(super) fn heartbeat(&mut self, member: &Member) -> Outcome<()> {
        outcome(self.call(&member.heartbeat()).error_code)
    }

    #[track_caller]
    pub(super) fn commit(&mut self, member: &Member, partition: Partition, offset: i64) -> Outcome<()> {
        commit_outcome(&self.call(&member.commit(partition, offset)))
    }

    #[track_caller]
    pub(super) fn committed(&mut self, group: &str, partition: Partition) -> Outcome<i64> {
        committed(&self.call(&offset_fetch(group, partition)))
    }

    /// Returns every offset that the group has committed, with its topic and partition.
    #[track_caller]
    pub(super) fn all_committed(&mut self, group: &str) -> Vec<(String, i32, i64)> {
        let response = self.call(&OffsetFetchRequest::default().with_group_id(text(group)).with_topics(None));
        outcome(response.error_code).unwrap();
        let offsets = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|it| (topic.name.to_string(), it.partition_index, it.committed_offset))
        });
        let mut offsets: Vec<_> = offsets.collect();
        offsets.sort();
        offsets
    }
}
