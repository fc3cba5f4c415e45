//! Reserves the last streams of a log for the product, because a stream can never be deleted.

use crate::machine::log::LogMachine;
use crate::node::failures::not_applied;
use quorate_protocol::api::{Code, Failure};
use quorate_protocol::events::EVENTS_STREAM;
use quorate_protocol::kv::STORE_DEFAULT;
use quorate_protocol::limits::{STREAMS_MAX, is_reserved_stream, shown};
use quorate_protocol::record::kv::Kind;
use quorate_protocol::record::kv_codec::KvRecord;

/// The number of streams that appends cannot create. Stores of keys can use most of them.
const RESERVED: usize = 1_000;
/// The number of streams that remain for events, the default store and the limit of keys.
const RESERVED_FOR_FIXED_NAMES: usize = 16;
/// A store has up to two streams, which cannot be attributed to a team by their names. Teams create such stores only
/// while the log has fewer streams of stores than this. The low limit also keeps it cheap to count a team's keys.
pub(crate) const STORE_STREAMS_MAX: i64 = 1_024;
/// The number of streams that a team can still create after that, for stores whose names start with `TEAM/`.
pub(crate) const OWN_STORE_STREAMS_MAX: i64 = 128;

/// Returns the number of streams of the stores whose names start with `prefix`.
pub(crate) fn count_store_streams(log: &LogMachine, prefix: &str) -> u64 {
    let streams = |kind| KvRecord { kind, store: prefix, ..KvRecord::default() }.stream_name();
    log.count_streams(&[Kind::Put, Kind::Result].map(streams).into_iter().collect())
}

/// Returns the number of streams at which a log refuses to create `stream`.
pub(crate) fn streams_max_for(stream: &str) -> usize {
    if stream == EVENTS_STREAM {
        return STREAMS_MAX;
    }
    match stream.split_once('/') {
        _ if !is_reserved_stream(stream) => STREAMS_MAX - RESERVED,
        Some((_, store)) if store != STORE_DEFAULT => STREAMS_MAX - RESERVED_FOR_FIXED_NAMES,
        _ => STREAMS_MAX,
    }
}

/// Returns the error for a request that would create `stream` beyond [`streams_max_for`].
pub(crate) fn no_streams_left(code: Code, stream: &str, hint: &str) -> Failure {
    let (name, max) = (shown(stream), streams_max_for(stream));
    let reserved = if max < STREAMS_MAX { format!("; {} more are reserved", STREAMS_MAX - max) } else { String::new() };
    not_applied(code, format!("the stream {name} is new, and the log already has the maximum of {max}{reserved}"), hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fixed_names_outlast_stores_and_stores_outlast_other_streams() {
        assert_eq!(["orders", "kv/default", "quorate/other"].map(streams_max_for), [999_000; 3]);
        assert_eq!(["$kv/app", "$txn/a/default"].map(streams_max_for), [999_984; 2]);
        assert_eq!(["$kv", "$kv/default", "$txn/default", EVENTS_STREAM].map(streams_max_for), [STREAMS_MAX; 4]);
    }
}
