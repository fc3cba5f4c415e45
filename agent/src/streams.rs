//! Stream metadata: the request that lists streams, and the statistics and retention policy of each stream.

pub use quorate_protocol::streams::{STREAMS_PAGE_MAX, StreamInfo, StreamsRequest};

// The names of earlier releases.
#[doc(hidden)]
pub use self::{STREAMS_PAGE_MAX as STREAMS_TOLD_MAX, StreamsRequest as StreamsAsk};
