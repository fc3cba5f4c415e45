//! Streams as JSON, with the first record that each still has.

use quorate_client::client::{Client, ClientError};
use quorate_protocol::api::{Policy, RetentionRequest, Start, StreamInfo, StreamsRequest};
use quorate_protocol::streams::STREAMS_PAGE_MAX;
use serde::Serialize;
use tokio::time::{Instant, timeout_at};

/// Maximum number of log reads for one `stream list`. Once old records have been deleted, each stream needs a read to
/// find its first remaining record.
const READS_MAX: usize = 100;

/// A list of streams in JSON.
#[derive(Serialize)]
pub struct StreamsObject {
    /// The version of this object's format.
    pub v: u32,
    /// The streams that the request has selected.
    pub streams: Vec<StreamObject>,
}

/// A stream with its statistics.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Stream))]
pub struct StreamObject {
    /// The stream's name.
    pub name: String,
    /// The sequence number of the stream's first readable record, if there is one and it could be determined.
    #[cfg_attr(test, schema(required))]
    pub first: Option<u64>,
    /// The sequence number of the stream's last record.
    pub last: u64,
    /// The number of readable records, or null if it could not be determined.
    #[cfg_attr(test, schema(required))]
    pub records: Option<u64>,
    /// The total size of all records ever appended to the stream.
    pub bytes: u64,
    #[cfg_attr(test, schema(required))]
    pub(crate) last_offset: Option<u64>,
    /// The time of the stream's last record, or null if it is unknown.
    #[cfg_attr(test, schema(format = DateTime, required))]
    pub last_time: Option<String>,
    pub(crate) keep: RetentionObject,
}

/// The limits beyond which the records of a stream are hidden. Null means no limit.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = StreamRetention))]
pub struct RetentionObject {
    #[cfg_attr(test, schema(required))]
    age_s: Option<u64>,
    #[cfg_attr(test, schema(required))]
    records: Option<u64>,
}

impl RetentionObject {
    /// Describes a retention policy.
    pub fn of(policy: Policy) -> Self {
        Self { age_s: policy.age_us.map(|us| us / 1_000_000), records: policy.records }
    }
}

impl StreamObject {
    /// Builds the JSON form of a stream. `first` is the sequence number of its first readable record, if known.
    fn of(info: StreamInfo, first: Option<u64>) -> Self {
        Self {
            name: info.name,
            first: first.filter(|first| *first <= info.records),
            last: info.records,
            records: first.map(|first| (info.records + 1).saturating_sub(first)),
            bytes: info.bytes,
            last_offset: info.last_offset,
            last_time: info.last_time.map(|time| super::time::time(time, 6)),
            keep: RetentionObject::of(info.policy),
        }
    }
}

/// Returns up to `limit` streams whose names begin with `prefix` and sort after `after`, including all that were
/// written before this call.
pub async fn list(client: &Client, prefix: &str, after: &str, limit: usize) -> Result<Vec<StreamInfo>, ClientError> {
    client.barrier().await?;
    let mut all: Vec<StreamInfo> = Vec::new();
    while all.len() < limit {
        let after = all.last().map_or(after, |last| &last.name).to_owned();
        let limit = (limit - all.len()).min(STREAMS_PAGE_MAX as usize) as u32;
        let page = client.streams(&StreamsRequest { prefix: prefix.into(), after, limit }).await?;
        let is_last = page.len() < limit as usize;
        all.extend(page);
        if is_last {
            break;
        }
    }
    Ok(all)
}

/// Adds the first readable record of each stream. One that cannot be read in time is left unknown.
pub async fn describe(client: &Client, streams: Vec<StreamInfo>) -> Result<Vec<StreamObject>, ClientError> {
    let log_first = match client.team() {
        // The retention status names the consumers of all teams.
        Some(_) => client.status().await?.first,
        None => client.keep(RetentionRequest::Show).await?.first,
    };
    let (mut reads, deadline) = (0..READS_MAX, Instant::now() + client.timeout() / 2);
    let mut all = Vec::with_capacity(streams.len());
    for info in streams {
        let first = if log_first == 0 && info.policy.age_us.is_none() {
            Some(info.first)
        } else if info.last_offset.is_some_and(|last| last < log_first) {
            Some(info.records + 1)
        } else if reads.next().is_some() {
            let read = timeout_at(deadline, client.first_from(Start::First, Some(&info.name))).await;
            read.ok().and_then(Result::ok).map(|item| item.map_or(info.records + 1, |item| item.stored.seq))
        } else {
            None
        };
        all.push(StreamObject::of(info, first));
    }
    Ok(all)
}
