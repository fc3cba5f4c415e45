//! Decodes requests. Fields that do not affect the response are skipped.

use super::admin::{Alteration, Resource};
pub(crate) use super::key;
use super::primitives::{Decoder, Malformed};
use super::unsupported::{Format, Refusal};
use bytes::Bytes;
use quorate_protocol::consumers::CommitNote;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// A group keeps this much of the client id of a member.
const CLIENT_ID_BYTES_MAX: usize = 255;

/// The advertised versions of each request, and its name.
///
/// Produce 0 to 2 and ConsumerGroupHeartbeat get errors. They are advertised because librdkafka would
/// otherwise send no compressed batches, and would hang with `group.protocol=consumer`.
pub(crate) const VERSIONS: [(i16, RangeInclusive<i16>, &str); 26] = [
    (key::PRODUCE, 0..=8, "Produce"),
    (key::FETCH, 4..=11, "Fetch"),
    (key::LIST_OFFSETS, 1..=5, "ListOffsets"),
    (key::METADATA, 0..=8, "Metadata"),
    (key::OFFSET_COMMIT, 2..=7, "OffsetCommit"),
    (key::OFFSET_FETCH, 1..=7, "OffsetFetch"),
    (key::FIND_COORDINATOR, 0..=2, "FindCoordinator"),
    (key::JOIN_GROUP, 0..=5, "JoinGroup"),
    (key::HEARTBEAT, 0..=3, "Heartbeat"),
    (key::LEAVE_GROUP, 0..=2, "LeaveGroup"),
    (key::SYNC_GROUP, 0..=3, "SyncGroup"),
    (key::DESCRIBE_GROUPS, 0..=4, "DescribeGroups"),
    (key::LIST_GROUPS, 0..=4, "ListGroups"),
    (key::SASL_HANDSHAKE, 0..=1, "SaslHandshake"),
    (key::API_VERSIONS, 0..=2, "ApiVersions"),
    (key::CREATE_TOPICS, 0..=4, "CreateTopics"),
    (key::DELETE_TOPICS, 0..=5, "DeleteTopics"),
    (key::DELETE_RECORDS, 0..=2, "DeleteRecords"),
    (key::INIT_PRODUCER_ID, 0..=1, "InitProducerId"),
    (key::DESCRIBE_CONFIGS, 0..=2, "DescribeConfigs"),
    (key::ALTER_CONFIGS, 0..=2, "AlterConfigs"),
    (key::SASL_AUTHENTICATE, 0..=1, "SaslAuthenticate"),
    (key::DELETE_GROUPS, 0..=1, "DeleteGroups"),
    (key::INCREMENTAL_ALTER_CONFIGS, 0..=1, "IncrementalAlterConfigs"),
    (key::OFFSET_DELETE, 0..=0, "OffsetDelete"),
    (key::CONSUMER_GROUP_HEARTBEAT, 0..=1, "ConsumerGroupHeartbeat"),
];

/// The first bytes of a request, which can be checked before the rest is read.
///
/// ```text
/// 0  i32  size of the following bytes
/// 4  i16  key
/// 6  i16  version
/// 8  i32  correlation id
/// ```
#[derive(Clone, Copy, Debug)]
pub(crate) struct Head {
    /// The size of the request after the head. It is huge if the stated size is negative or too small.
    pub(crate) body_bytes: usize,
    pub(crate) key: i16,
    pub(crate) version: i16,
    pub(crate) correlation: i32,
}

impl Head {
    pub(crate) const BYTES: usize = 12;

    pub(crate) fn decode([s0, s1, s2, s3, k0, k1, v0, v1, c0, c1, c2, c3]: [u8; Self::BYTES]) -> Self {
        Self {
            body_bytes: u32::from_be_bytes([s0, s1, s2, s3]).wrapping_sub(8) as usize,
            key: i16::from_be_bytes([k0, k1]),
            version: i16::from_be_bytes([v0, v1]),
            correlation: i32::from_be_bytes([c0, c1, c2, c3]),
        }
    }

    /// Returns the name of the request, if it can be answered. ApiVersions is answered in any version.
    pub(crate) fn name(self) -> Option<&'static str> {
        let served = VERSIONS.iter().find(|(key, ..)| *key == self.key).map(|(.., name)| *name);
        served
            .filter(|_| self.is_advertised() || self.key == key::API_VERSIONS)
            .or_else(|| Some(Format::of(self.key, self.version)?.2))
    }

    pub(crate) fn is_advertised(self) -> bool {
        VERSIONS.iter().any(|(key, versions, _)| *key == self.key && versions.contains(&self.version))
    }
}

/// Values for partitions, grouped by topic. Each has the index of its partition.
pub(crate) type ByTopic<T> = Vec<(String, Vec<(i32, T)>)>;

#[derive(Debug)]
pub(crate) enum Request {
    ApiVersions,
    Unsupported(Refusal),
    SaslHandshake {
        mechanism: String,
    },
    SaslAuthenticate {
        message: Bytes,
    },
    Metadata(MetadataRequest),
    InitProducerId {
        is_transactional: bool,
    },
    Produce(Produce),
    Fetch(Fetch),
    /// Each partition has a time in milliseconds, or -1 for its end, -2 for its start, or -3 for its latest timestamp.
    ListOffsets {
        times: ByTopic<i64>,
    },
    CreateTopics {
        topics: Vec<NewTopic>,
        timeout_ms: i32,
        validate_only: bool,
    },
    DeleteTopics {
        topics: Vec<String>,
        timeout_ms: i32,
    },
    /// Each partition has the offset of the first record to retain, or -1 for its end.
    DeleteRecords {
        offsets: ByTopic<i64>,
        timeout_ms: i32,
    },
    DescribeConfigs(Vec<Resource>),
    /// AlterConfigs or IncrementalAlterConfigs.
    AlterConfigs {
        alterations: Vec<Alteration>,
        validate_only: bool,
    },
    ListGroups {
        states: Vec<String>,
    },
    DescribeGroups(Vec<String>),
    DeleteGroups(Vec<String>),
    FindCoordinator {
        group: String,
        is_transactional: bool,
    },
    JoinGroup {
        group: String,
        join: Join,
    },
    SyncGroup {
        group: String,
        sender: Sender,
        assignments: Vec<(String, Bytes)>,
    },
    Heartbeat {
        group: String,
        sender: Sender,
    },
    LeaveGroup {
        group: String,
        member: String,
    },
    OffsetCommit {
        group: String,
        sender: Sender,
        offsets: ByTopic<Committed>,
    },
    OffsetDelete {
        group: String,
        partitions: ByTopic<()>,
    },
    /// `None` selects all partitions that have an offset.
    OffsetFetch {
        group: String,
        partitions: Option<ByTopic<()>>,
        /// Consumers set this to wait for transactions. There are none, so it only affects the form of errors.
        requires_stable: bool,
    },
}

#[derive(Clone, Debug)]
pub(crate) struct MetadataRequest {
    /// `None` selects all topics.
    pub(crate) topics: Option<Vec<String>>,
    pub(crate) allows_creation: bool,
    pub(crate) wants_cluster_operations: bool,
    pub(crate) wants_topic_operations: bool,
}

/// A group's position in a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Committed {
    pub(crate) offset: i64,
    /// `None` if there is neither metadata nor a leader epoch.
    pub(crate) note: Option<Box<CommitNote>>,
}

impl Committed {
    pub(crate) const NONE: Self = Self { offset: -1, note: None };
}

#[derive(Debug)]
pub(crate) struct Produce {
    pub(crate) acks: i16,
    pub(crate) timeout_ms: i32,
    pub(crate) batches: ByTopic<Bytes>,
}

#[derive(Debug)]
pub(crate) struct Fetch {
    pub(crate) wait_ms_max: i32,
    pub(crate) bytes_min: i32,
    pub(crate) bytes_max: i32,
    pub(crate) partitions: ByTopic<FetchFrom>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct FetchFrom {
    pub(crate) offset: i64,
    pub(crate) bytes_max: i32,
}

#[derive(Debug)]
pub(crate) struct NewTopic {
    pub(crate) name: String,
    pub(crate) partitions: i32,
    pub(crate) replicas: i16,
    pub(crate) assigns_replicas: bool,
    pub(crate) settings: Vec<(String, String)>,
}

/// The member of a group that has sent a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sender {
    pub(crate) generation: i32,
    pub(crate) member: String,
    /// The setting `group.instance.id`.
    pub(crate) instance: Option<String>,
}

#[derive(Clone, Debug)]
pub(crate) struct Join {
    /// Empty for a new member.
    pub(crate) member: String,
    pub(crate) instance: Option<String>,
    pub(crate) client_id: String,
    /// The client's IP address after a slash, which the session fills in.
    pub(crate) client_host: String,
    /// Whether the client understands `MEMBER_ID_REQUIRED`.
    pub(crate) accepts_id: bool,
    pub(crate) session_timeout_ms: i32,
    pub(crate) rebalance_timeout_ms: i32,
    pub(crate) protocol_type: String,
    /// The assignors that the member supports, the preferred one first, each with the member's subscription.
    pub(crate) protocols: Vec<(String, Bytes)>,
}

impl Request {
    /// Decodes the `body` that follows `head`. The request must have a [name](Head::name). Also returns
    /// the number of elements in its lists.
    pub(crate) fn decode(head @ Head { key, version, .. }: Head, body: Bytes) -> Result<(Self, usize), Malformed> {
        let from = &mut Decoder::new(body);
        let client_id_bytes = from.i16()?;
        let client_id = from.take(client_id_bytes.into())?.unwrap_or_default();
        let request = match key {
            key::SASL_HANDSHAKE => Self::SaslHandshake { mechanism: from.string()? },
            key::SASL_AUTHENTICATE => Self::SaslAuthenticate { message: from.bytes()? },
            key::METADATA => {
                let topics = from.nullable_array(Decoder::string)?;
                Self::Metadata(MetadataRequest {
                    topics: topics.filter(|topics| version > 0 || !topics.is_empty()),
                    // A request that ends before these flags is served too.
                    allows_creation: version < 4 || from.i8().is_ok_and(|flag| flag != 0),
                    wants_cluster_operations: version >= 8 && from.i8().is_ok_and(|flag| flag != 0),
                    wants_topic_operations: version >= 8 && from.i8().is_ok_and(|flag| flag != 0),
                })
            }
            key::INIT_PRODUCER_ID => Self::InitProducerId { is_transactional: !from.string()?.is_empty() },
            key::PRODUCE => {
                let _transactional_id = optional_string(from, version >= 3)?;
                Self::Produce(Produce {
                    acks: from.i16()?,
                    timeout_ms: from.i32()?,
                    batches: by_topic(from, Decoder::bytes)?,
                })
            }
            key::FETCH => Self::Fetch(fetch(from, version)?),
            key::LIST_OFFSETS => {
                let (_replica, _isolation) = (from.i32()?, from.skip_if(version >= 2, 1)?);
                let time = |from: &mut Decoder| from.skip_if(version >= 4, 4).and_then(|_leader_epoch| from.i64());
                Self::ListOffsets { times: by_topic(from, time)? }
            }
            key::CREATE_TOPICS => Self::CreateTopics {
                topics: from.array(new_topic)?,
                timeout_ms: from.i32()?,
                validate_only: version >= 1 && from.i8()? != 0,
            },
            key::DELETE_TOPICS => {
                from.end_header(version >= 4)?;
                Self::DeleteTopics { topics: from.array(Decoder::string)?, timeout_ms: from.i32()? }
            }
            key::DESCRIBE_CONFIGS => Self::DescribeConfigs(from.array(Resource::decode)?),
            key::ALTER_CONFIGS | key::INCREMENTAL_ALTER_CONFIGS => {
                from.end_header(Alteration::is_flexible(key, version))?;
                let alterations = from.structures(|from| Alteration::decode(from, key))?;
                Self::AlterConfigs { alterations, validate_only: from.i8()? != 0 }
            }
            key::DELETE_RECORDS => {
                from.end_header(version >= 2)?;
                Self::DeleteRecords { offsets: by_topic(from, Decoder::i64)?, timeout_ms: from.i32()? }
            }
            key::OFFSET_DELETE => Self::OffsetDelete { group: from.string()?, partitions: by_topic(from, |_| Ok(()))? },
            key::LIST_GROUPS => {
                from.end_header(version >= 3)?;
                Self::ListGroups { states: if version >= 4 { from.array(Decoder::string)? } else { Vec::new() } }
            }
            key::DESCRIBE_GROUPS => Self::DescribeGroups(from.array(Decoder::string)?),
            key::DELETE_GROUPS => Self::DeleteGroups(from.array(Decoder::string)?),
            key::FIND_COORDINATOR => {
                Self::FindCoordinator { group: from.string()?, is_transactional: version >= 1 && from.i8()? != 0 }
            }
            key::JOIN_GROUP => Self::JoinGroup { group: from.string()?, join: join(from, version, &client_id)? },
            key::SYNC_GROUP => {
                let (group, sender) = (from.string()?, sender(from, version >= 3)?);
                Self::SyncGroup { group, sender, assignments: from.array(named_bytes)? }
            }
            key::HEARTBEAT => Self::Heartbeat { group: from.string()?, sender: sender(from, version >= 3)? },
            key::LEAVE_GROUP => Self::LeaveGroup { group: from.string()?, member: from.string()? },
            key::OFFSET_COMMIT => {
                let (group, sender) = (from.string()?, sender(from, version >= 7)?);
                let retention_bytes = 8;
                from.skip_if(version <= 4, retention_bytes)?;
                let offsets = by_topic(from, |from| committed(from, version))?;
                Self::OffsetCommit { group, sender, offsets }
            }
            key::OFFSET_FETCH => {
                from.end_header(version >= 6)?;
                let topic = |from: &mut Decoder| {
                    let topic = (from.string()?, from.array(|from| Ok((from.i32()?, ())))?);
                    from.skip_tags().map(|()| topic)
                };
                Self::OffsetFetch {
                    group: from.string()?,
                    partitions: from.nullable_array(topic)?,
                    requires_stable: version >= 7 && from.i8()? != 0,
                }
            }
            _ => match Format::of(head.key, head.version) {
                Some(format) => Self::Unsupported(format.refuse(version, from)?),
                None => Self::ApiVersions,
            },
        };
        Ok((request, from.elements()))
    }
}

fn by_topic<T>(
    from: &mut Decoder,
    value: impl Fn(&mut Decoder) -> Result<T, Malformed>,
) -> Result<ByTopic<T>, Malformed> {
    from.structures(|from| Ok((from.string()?, from.structures(|from| Ok((from.i32()?, value(from)?)))?)))
}

fn optional_string(from: &mut Decoder, is_present: bool) -> Result<Option<String>, Malformed> {
    if is_present { from.nullable_string() } else { Ok(None) }
}

fn named_bytes(from: &mut Decoder) -> Result<(String, Bytes), Malformed> {
    Ok((from.string()?, from.bytes()?))
}

fn fetch(from: &mut Decoder, version: i16) -> Result<Fetch, Malformed> {
    let (_replica, wait_ms_max, bytes_min, bytes_max) = (from.i32()?, from.i32()?, from.i32()?, from.i32()?);
    let (_isolation, _session) = (from.i8()?, from.skip_if(version >= 7, 8)?);
    let partitions = by_topic(from, |from| {
        let (_leader_epoch, offset) = (from.skip_if(version >= 9, 4)?, from.i64()?);
        let (_log_start, bytes_max) = (from.skip_if(version >= 5, 8)?, from.i32()?);
        Ok(FetchFrom { offset, bytes_max })
    })?;
    Ok(Fetch { wait_ms_max, bytes_min, bytes_max, partitions })
}

fn new_topic(from: &mut Decoder) -> Result<NewTopic, Malformed> {
    Ok(NewTopic {
        name: from.string()?,
        partitions: from.i32()?,
        replicas: from.i16()?,
        assigns_replicas: !from.array(|from| Ok((from.i32()?, from.array(Decoder::i32)?)))?.is_empty(),
        settings: from.array(|from| Ok((from.string()?, from.string()?)))?,
    })
}

fn committed(from: &mut Decoder, version: i16) -> Result<Committed, Malformed> {
    let offset = from.i64()?;
    let note = CommitNote { leader_epoch: if version >= 6 { from.i32()? } else { -1 }, metadata: from.string()? };
    Ok(Committed { offset, note: (note.leader_epoch >= 0 || !note.metadata.is_empty()).then(|| Box::new(note)) })
}

/// Returns the topics in the subscription of a member of a consumer group. All its versions begin with them.
pub(crate) fn subscribed_topics(subscription: &Bytes) -> Result<BTreeSet<String>, Malformed> {
    let from = &mut Decoder::new(subscription.clone());
    let _version = from.i16()?;
    Ok(from.array(Decoder::string)?.into_iter().collect())
}

fn sender(from: &mut Decoder, has_instance: bool) -> Result<Sender, Malformed> {
    Ok(Sender { generation: from.i32()?, member: from.string()?, instance: optional_string(from, has_instance)? })
}

fn join(from: &mut Decoder, version: i16, client_id: &[u8]) -> Result<Join, Malformed> {
    let session_timeout_ms = from.i32()?;
    Ok(Join {
        session_timeout_ms,
        rebalance_timeout_ms: if version >= 1 { from.i32()? } else { session_timeout_ms },
        member: from.string()?,
        instance: optional_string(from, version >= 5)?,
        client_id: String::from_utf8_lossy(&client_id[..client_id.len().min(CLIENT_ID_BYTES_MAX)]).into(),
        client_host: String::new(),
        accepts_id: version >= 4,
        protocol_type: from.string()?,
        protocols: from.array(named_bytes)?,
    })
}
