//! Encodes responses.

use super::admin::{GroupDescription, GroupList, Resource, Setting};
use super::frame::{Frame, OPERATIONS_UNKNOWN, put_code, put_i32_if, put_message};
use super::primitives::Encoder;
use super::request::{ByTopic, Committed, Head, VERSIONS};
use super::unsupported::Refusal;
use crate::gateway::kafka::error::{Error, ErrorCode};
use bytes::{BufMut, Bytes};

#[derive(Debug)]
pub(crate) enum Response {
    ApiVersions,
    Unsupported(Refusal),
    SaslHandshake(Result<(), Error>),
    SaslAuthenticate(Result<(), Error>),
    Metadata(Metadata),
    InitProducerId(Result<i64, Error>),
    Produce(ByTopic<Result<Produced, Error>>),
    Fetch(ByTopic<Result<Fetched, Error>>),
    ListOffsets(ByTopic<Result<Position, Error>>),
    CreateTopics(Vec<(String, Result<(), Error>)>),
    DeleteTopics(Vec<(String, Result<(), Error>)>),
    DescribeConfigs(Vec<(Resource, Result<Vec<Setting>, Error>)>),
    AlterConfigs(Vec<(Resource, Result<(), Error>)>),
    /// The first offset of each partition.
    DeleteRecords(ByTopic<Result<u64, Error>>),
    ListGroups(Result<GroupList, Error>),
    DescribeGroups(Vec<(String, Result<GroupDescription, Error>)>),
    DeleteGroups(Vec<(String, Result<(), Error>)>),
    FindCoordinator(Result<Broker, Error>),
    /// The member's id, and its generation.
    JoinGroup(String, Result<Generation, Error>),
    SyncGroup(Result<Bytes, Error>),
    /// The response to Heartbeat and LeaveGroup.
    Acknowledgement(Result<(), Error>),
    OffsetCommit(ByTopic<Result<(), Error>>),
    /// An error of the whole request, and the offsets.
    OffsetFetch(Result<(), Error>, ByTopic<Result<Committed, Error>>),
    OffsetDelete(Result<ByTopic<Result<(), Error>>, Error>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Broker {
    pub(crate) id: i32,
    pub(crate) host: String,
    pub(crate) port: u16,
}

#[derive(Debug, Default)]
pub(crate) struct Metadata {
    pub(crate) cluster: String,
    pub(crate) brokers: Vec<Broker>,
    pub(crate) controller: Option<i32>,
    pub(crate) topics: Vec<(String, Result<Vec<Replicas>, Error>)>,
    /// The bits of the operations that the caller may perform, if it has asked for them.
    pub(crate) cluster_operations: Option<i32>,
    pub(crate) topic_operations: Option<i32>,
}

impl Metadata {
    pub(crate) fn has_leaderless_partition(&self) -> bool {
        self.topics.iter().flat_map(|(_, partitions)| partitions).flatten().any(|it| it.leader.is_none())
    }
}

/// The broker ids of a partition.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replicas {
    pub(crate) leader: Option<i32>,
    pub(crate) all: Vec<i32>,
    pub(crate) in_sync: Vec<i32>,
}

/// The offset and the time of a record. Either may be -1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) offset: i64,
    pub(crate) time_ms: i64,
}

impl Position {
    pub(crate) const NONE: Self = Self { offset: -1, time_ms: -1 };

    pub(crate) fn new(offset: u64, time_us: i64) -> Self {
        Self { offset: offset as i64, time_ms: time_us.div_euclid(1000) }
    }
}

/// The acknowledgement of a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Produced {
    /// The position of its first record.
    pub(crate) position: Position,
    /// The partition's earliest offset, if it is known.
    pub(crate) log_start: Option<u64>,
}

#[derive(Debug)]
pub(crate) struct Fetched {
    /// The partition's earliest offset, if it is known.
    pub(crate) log_start: Option<u64>,
    /// `None` while it is unknown.
    pub(crate) high_watermark: Option<u64>,
    pub(crate) batches: Vec<Bytes>,
}

/// The result of a rebalance.
#[derive(Clone, Debug, Default)]
pub(crate) struct Generation {
    pub(crate) number: i32,
    pub(crate) protocol: String,
    pub(crate) leader: String,
    /// Only the leader gets the members.
    pub(crate) members: Vec<JoinedMember>,
}

/// A member, as the leader needs it to compute the assignments.
#[derive(Clone, Debug)]
pub(crate) struct JoinedMember {
    pub(crate) id: String,
    pub(crate) instance: Option<String>,
    pub(crate) subscription: Bytes,
}

impl Response {
    /// Returns the errors of the request and of its partitions.
    pub(crate) fn errors(&self) -> Vec<&Error> {
        fn of_partitions<T>(topics: &ByTopic<Result<T, Error>>) -> Vec<&Error> {
            topics.iter().flat_map(|(_, all)| all).filter_map(|(_, result)| result.as_ref().err()).collect()
        }
        fn of_each<N, T>(results: &[(N, Result<T, Error>)]) -> Vec<&Error> {
            results.iter().filter_map(|(_, result)| result.as_ref().err()).collect()
        }
        match self {
            Self::Produce(topics) => of_partitions(topics),
            Self::ListOffsets(topics) => of_partitions(topics),
            Self::Fetch(topics) => of_partitions(topics),
            Self::OffsetCommit(topics) | Self::OffsetDelete(Ok(topics)) => of_partitions(topics),
            Self::DeleteRecords(topics) => of_partitions(topics),
            Self::AlterConfigs(resources) => of_each(resources),
            Self::Metadata(metadata) => of_each(&metadata.topics),
            Self::CreateTopics(all) | Self::DeleteTopics(all) | Self::DeleteGroups(all) => of_each(all),
            Self::DescribeConfigs(resources) => of_each(resources),
            Self::DescribeGroups(groups) => of_each(groups),
            Self::Unsupported(Refusal { error, .. })
            | Self::SaslHandshake(Err(error))
            | Self::SaslAuthenticate(Err(error))
            | Self::InitProducerId(Err(error))
            | Self::ListGroups(Err(error))
            | Self::FindCoordinator(Err(error))
            | Self::JoinGroup(_, Err(error))
            | Self::SyncGroup(Err(error))
            | Self::Acknowledgement(Err(error))
            | Self::OffsetDelete(Err(error))
            | Self::OffsetFetch(Err(error), _) => vec![error],
            _ => Vec::new(),
        }
    }

    /// Returns the frame that answers the request with `head`.
    pub(crate) fn encode(&self, head: Head) -> Vec<u8> {
        let mut frame = Frame { out: vec![0; 4], version: head.version };
        frame.out.put_i32(head.correlation);
        match self {
            Self::ApiVersions => frame.api_versions(head.is_advertised()),
            Self::Unsupported(refusal) => frame.out.put_slice(&refusal.out),
            Self::SaslHandshake(result) => {
                put_code(&mut frame.out, result);
                frame.out.put_array(&["PLAIN"], |out, mechanism| out.put_string(mechanism));
            }
            Self::SaslAuthenticate(result) => {
                put_code(&mut frame.out, result);
                put_message(&mut frame.out, result);
                frame.out.put_sized(&[]);
                // The session has no lifetime. The connection is closed when its token ends.
                frame.zeros_from(1, 8);
            }
            Self::Metadata(metadata) => frame.metadata(metadata),
            Self::InitProducerId(id) => {
                frame.throttle_time_from(0);
                put_code(&mut frame.out, id);
                frame.out.put_i64(*id.as_ref().unwrap_or(&-1));
                frame.out.put_i16(if id.is_ok() { 0 } else { -1 });
            }
            Self::Produce(topics) => frame.produce(topics),
            Self::Fetch(topics) => frame.fetch(topics),
            Self::ListOffsets(topics) => frame.list_offsets(topics),
            Self::CreateTopics(topics) => {
                frame.throttle_time_from(2);
                frame.out.put_array(topics, |out, (name, result)| {
                    out.put_string(name);
                    put_code(out, result);
                    if head.version >= 1 {
                        put_message(out, result);
                    }
                });
            }
            Self::DeleteTopics(results) => frame.deletions(1, results),
            Self::DeleteGroups(results) => frame.deletions(0, results),
            Self::DescribeConfigs(resources) => frame.describe_configs(resources),
            Self::AlterConfigs(resources) => frame.alter_configs(head.key, resources),
            Self::DeleteRecords(topics) => frame.delete_records(topics),
            Self::OffsetDelete(result) => {
                put_code(&mut frame.out, result);
                frame.throttle_time_from(0);
                frame.by_topic(result.as_ref().unwrap_or(&Vec::new()), put_code);
            }
            Self::ListGroups(groups) => frame.list_groups(groups),
            Self::DescribeGroups(groups) => frame.describe_groups(groups),
            Self::FindCoordinator(broker) => {
                frame.throttle_time_from(1);
                put_code(&mut frame.out, broker);
                if head.version >= 1 {
                    put_message(&mut frame.out, broker);
                }
                put_broker(&mut frame.out, broker.as_ref().ok());
            }
            Self::JoinGroup(member, generation) => frame.join_group(member, generation),
            Self::SyncGroup(assignment) => {
                frame.throttle_time_from(1);
                put_code(&mut frame.out, assignment);
                frame.out.put_sized(assignment.as_deref().unwrap_or_default());
            }
            Self::Acknowledgement(result) => {
                frame.throttle_time_from(1);
                put_code(&mut frame.out, result);
            }
            Self::OffsetCommit(topics) => {
                frame.throttle_time_from(3);
                frame.by_topic(topics, put_code);
            }
            Self::OffsetFetch(result, topics) => frame.offset_fetch(result, topics),
        }
        let size = frame.out.len() as u32 - 4;
        frame.out[..4].copy_from_slice(&size.to_be_bytes());
        frame.out
    }
}

impl Frame {
    /// Writes a field of `count` zero bytes, if the version is at least `first`.
    fn zeros_from(&mut self, first: i16, count: usize) {
        self.out.put_bytes(0, if self.version >= first { count } else { 0 });
    }

    pub(super) fn throttle_time_from(&mut self, first: i16) {
        self.zeros_from(first, 4);
    }

    fn by_topic<T>(&mut self, topics: &ByTopic<T>, put: impl Fn(&mut Vec<u8>, &T)) {
        self.out.put_array(topics, |out, (name, partitions)| {
            out.put_string(name);
            out.put_array(partitions, |out, (index, value)| {
                out.put_i32(*index);
                put(out, value);
            });
        });
    }

    /// A request in an unknown version gets version 0, from which the client learns the known ones.
    fn api_versions(&mut self, is_known: bool) {
        self.out.put_i16(if is_known { 0 } else { ErrorCode::UnsupportedVersion as i16 });
        self.out.put_array(&VERSIONS, |out, (key, versions, _)| {
            [key, versions.start(), versions.end()].into_iter().for_each(|number| out.put_i16(*number));
        });
        if is_known {
            self.throttle_time_from(1);
        }
    }

    fn metadata(&mut self, metadata: &Metadata) {
        let Metadata { cluster, brokers, controller, topics, cluster_operations, topic_operations } = metadata;
        self.throttle_time_from(3);
        let Self { out, version } = self;
        out.put_array(brokers, |out, broker| {
            put_broker(out, Some(broker));
            if *version >= 1 {
                let rack = None;
                out.put_nullable_string(rack);
            }
        });
        if *version >= 2 {
            out.put_string(cluster);
        }
        put_i32_if(out, *version >= 1, controller.unwrap_or(-1));
        out.put_array(topics, |out, (name, leaders)| {
            put_code(out, leaders);
            out.put_string(name);
            if *version >= 1 {
                let is_internal = 0;
                out.put_i8(is_internal);
            }
            let mut indexes = 0..;
            out.put_array(leaders.as_deref().unwrap_or_default(), |out, Replicas { leader, all, in_sync }| {
                let (leader_epoch, offline_replicas) = (-1, 0);
                out.put_i16(leader.map_or(ErrorCode::LeaderNotAvailable as i16, |_| 0));
                out.put_i32(indexes.next().unwrap_or_default());
                out.put_i32(leader.unwrap_or(-1));
                put_i32_if(out, *version >= 7, leader_epoch);
                [all, in_sync].into_iter().for_each(|ids| out.put_array(ids, |out, id| out.put_i32(*id)));
                put_i32_if(out, *version >= 5, offline_replicas);
            });
            put_i32_if(out, *version >= 8, topic_operations.filter(|_| leaders.is_ok()).unwrap_or(OPERATIONS_UNKNOWN));
        });
        put_i32_if(out, *version >= 8, cluster_operations.unwrap_or(OPERATIONS_UNKNOWN));
    }

    fn produce(&mut self, topics: &ByTopic<Result<Produced, Error>>) {
        let version = self.version;
        self.by_topic(topics, |out, result| {
            let Position { offset, time_ms } = result.as_ref().map_or(Position::NONE, |produced| produced.position);
            let log_start = match result {
                Ok(produced) => offset_or_unknown(produced.log_start),
                // Without a start offset, Java's producer resends the batch unchanged instead of starting a new epoch.
                Err(Error { code: ErrorCode::UnknownProducerId, .. }) => 0,
                Err(_) => -1,
            };
            let record_errors = 0;
            put_code(out, result);
            out.put_i64(offset);
            put_i64_if(out, version >= 2, time_ms);
            put_i64_if(out, version >= 5, log_start);
            if version >= 8 {
                out.put_i32(record_errors);
                put_message(out, result);
            }
        });
        self.throttle_time_from(1);
    }

    fn fetch(&mut self, topics: &ByTopic<Result<Fetched, Error>>) {
        fn batches(result: &Result<Fetched, Error>) -> &[Bytes] {
            result.as_ref().map_or(&[], |fetched| &fetched.batches)
        }
        fn size(result: &Result<Fetched, Error>) -> usize {
            batches(result).iter().map(Bytes::len).sum()
        }
        self.out.reserve(topics.iter().flat_map(|(_, all)| all).map(|(_, result)| size(result) + 256).sum());
        self.throttle_time_from(1);
        // No error, and no fetch session.
        self.zeros_from(7, 6);
        let version = self.version;
        self.by_topic(topics, |out, result| {
            let fetched = result.as_ref().ok();
            let end = offset_or_unknown(fetched.and_then(|fetched| fetched.high_watermark));
            let log_start = offset_or_unknown(fetched.and_then(|fetched| fetched.log_start));
            let (last_stable, aborted_transactions, preferred_replica) = (end, 0, -1);
            put_code(out, result);
            out.put_i64(end);
            out.put_i64(last_stable);
            put_i64_if(out, version >= 5, log_start);
            out.put_i32(aborted_transactions);
            put_i32_if(out, version >= 11, preferred_replica);
            out.put_i32(size(result) as i32);
            batches(result).iter().for_each(|batch| out.put_slice(batch));
        });
    }

    fn list_offsets(&mut self, topics: &ByTopic<Result<Position, Error>>) {
        self.throttle_time_from(2);
        let (version, leader_epoch) = (self.version, -1);
        self.by_topic(topics, |out, result| {
            let Position { offset, time_ms } = *result.as_ref().unwrap_or(&Position::NONE);
            put_code(out, result);
            out.put_i64(time_ms);
            out.put_i64(offset);
            put_i32_if(out, version >= 4, leader_epoch);
        });
    }

    fn delete_records(&mut self, topics: &ByTopic<Result<u64, Error>>) {
        let is_flexible = self.version >= 2;
        self.out.put_tags(is_flexible);
        self.throttle_time_from(0);
        self.out.put_structures(is_flexible, topics, |out, (name, partitions)| {
            out.put_string_as(is_flexible, Some(name));
            out.put_structures(is_flexible, partitions, |out, (index, first)| {
                out.put_i32(*index);
                out.put_i64(first.as_ref().map_or(-1, |first| *first as i64));
                put_code(out, first);
            });
        });
        self.out.put_tags(is_flexible);
    }

    fn join_group(&mut self, member: &str, result: &Result<Generation, Error>) {
        self.throttle_time_from(2);
        let (Self { out, version }, none) = (self, Generation { number: -1, ..Generation::default() });
        let Generation { number, protocol, leader, members } = result.as_ref().unwrap_or(&none);
        put_code(out, result);
        out.put_i32(*number);
        [protocol, leader, member].into_iter().for_each(|text| out.put_string(text));
        out.put_array(members, |out, JoinedMember { id, instance, subscription }| {
            out.put_string(id);
            if *version >= 5 {
                out.put_nullable_string(instance.as_deref());
            }
            out.put_sized(subscription);
        });
    }

    fn offset_fetch(&mut self, result: &Result<(), Error>, topics: &ByTopic<Result<Committed, Error>>) {
        let (version, is_flexible) = (self.version, self.version >= 6);
        self.out.put_tags(is_flexible);
        self.throttle_time_from(3);
        self.out.put_structures(is_flexible, topics, |out, (name, partitions)| {
            out.put_string_as(is_flexible, Some(name));
            out.put_structures(is_flexible, partitions, |out, (index, result)| {
                let Committed { offset, note } = result.as_ref().unwrap_or(&Committed::NONE);
                out.put_i32(*index);
                out.put_i64(*offset);
                put_i32_if(out, version >= 5, note.as_ref().map_or(-1, |note| note.leader_epoch));
                out.put_string_as(is_flexible, Some(note.as_ref().map_or("", |note| &note.metadata)));
                put_code(out, result);
            });
        });
        if version >= 2 {
            put_code(&mut self.out, result);
        }
        self.out.put_tags(is_flexible);
    }
}

fn offset_or_unknown(offset: Option<u64>) -> i64 {
    offset.map_or(-1, |offset| offset as i64)
}

fn put_i64_if(out: &mut Vec<u8>, is_present: bool, value: i64) {
    if is_present {
        out.put_i64(value);
    }
}

fn put_broker(out: &mut Vec<u8>, broker: Option<&Broker>) {
    out.put_i32(broker.map_or(-1, |broker| broker.id));
    out.put_string(broker.map_or("", |broker| &broker.host));
    out.put_i32(broker.map_or(-1, |broker| broker.port.into()));
}
