//! Stream metadata: the request that lists streams, and the statistics and retention policy of each stream.

use crate::retention::Policy;
use serde::{Deserialize, Serialize};

/// The maximum number of streams in one response.
pub const STREAMS_PAGE_MAX: u32 = 1_000;

/// A request for one page of streams, ordered by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamsRequest {
    /// Selects only the streams whose names start with this prefix.
    pub prefix: String,
    /// Selects only the streams whose names sort after this name.
    pub after: String,
    /// The maximum number of streams to return. Zero (the default) and values above [`STREAMS_PAGE_MAX`] select that
    /// maximum.
    pub limit: u32,
}

impl StreamsRequest {
    /// Returns the effective page size.
    #[doc(hidden)]
    pub fn page_size(&self) -> u32 {
        if self.limit == 0 { STREAMS_PAGE_MAX } else { self.limit.min(STREAMS_PAGE_MAX) }
    }

    /// Creates a request whose page contains only the stream `name`, if that stream exists.
    #[doc(hidden)]
    pub fn named(name: &str) -> Self {
        Self { prefix: name.into(), after: String::new(), limit: 1 }
    }
}

/// The statistics and retention policy of a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamInfo {
    /// The stream's name.
    pub name: String,
    /// The sequence number of the stream's last record. Sequence numbers start at 1.
    pub records: u64,
    /// The sequence number of the first record that is readable under the stream's own retention policy.
    pub first: u64,
    /// The offset of the stream's last record. This is tracked only from feature level 4 (the cluster-wide format
    /// version), so it is `None` if the stream's last write was at an earlier level.
    pub last_offset: Option<u64>,
    /// The time of the stream's last record, in microseconds since the Unix epoch.
    pub last_time: Option<i64>,
    /// The total size of the stream's records, in bytes. Counts only the records written since the log reached
    /// feature level 4 (the cluster-wide format version).
    pub bytes: u64,
    /// The stream's own retention policy.
    pub policy: Policy,
}

impl StreamInfo {
    /// Returns whether all records of the stream are known to be before `offset`.
    #[doc(hidden)]
    pub fn ends_before(&self, offset: u64) -> bool {
        self.last_offset.is_some_and(|last| last < offset)
    }
}
