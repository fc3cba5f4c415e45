//! Limits how much of each bounded table one team can fill.
//!
//! Only the leader enforces shares, when it validates a request. They are not part of the replicated state, so a member
//! never needs the access table to apply an entry.
//!
//! | file | job |
//! |---|---|
//! | `share` | the size of a share, the names that count towards it, and the error |
//! | `count_cache` | avoids counting the names of a large table again |
//! | `ids` | counts a team's idempotency keys that must still be retained |
//! | `kafka_groups` | admits a team's new Kafka groups, and attributes their keys to it |
//! | `stream_warning` | detects that a log or a team is running out of stream names |
//! | `streams` | the streams that are reserved for the product |
//! | `usage` | measures how full the tables of a log and the shares are |
//!
//! `appends`, `keys` and `commands` each have a file `shares.rs` with the checks of their requests.

mod count_cache;
mod ids;
pub(super) mod kafka_groups;
mod share;
mod stream_warning;
mod streams;
mod usage;

pub(super) use count_cache::{CountCache, TableVersion};
pub(super) use ids::RetainedIds;
pub(super) use share::{Scope, Share};
pub(crate) use stream_warning::{STREAMS_WARNING, StreamWarning};
pub(super) use streams::{
    OWN_STORE_STREAMS_MAX, STORE_STREAMS_MAX, count_store_streams, no_streams_left, streams_max_for,
};
pub(crate) use usage::TableMeter;
