//! Facts: gossiped, cluster-wide key-value pairs that every agent can read and write, even during a network partition.
//!
//! Each fact is a multi-value register with a version vector. A write replaces the writes that its agent had seen.
//! Concurrent writes are all kept until the next write. Agents that have received the same writes hold the same facts,
//! regardless of the order of delivery.

pub use quorate_protocol::shared_facts::{
    FACTS_BYTES_MAX, Fact, FactValue, Facts, KEY_BYTES_MAX, VALUE_BYTES_MAX, check_key, is_legal,
};
