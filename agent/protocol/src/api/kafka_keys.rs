//! The query whether a shard has records whose keys are in headers. Kafka's producers choose the shard of such a key
//! with another hash function than native clients do.

use super::{Protocol, QueryProtocol};

/// The protocol of the query. Every client may send it.
#[derive(Debug)]
pub struct KafkaKeyProtocol;

impl Protocol for KafkaKeyProtocol {
    const ID: u16 = 20;
}

impl QueryProtocol for KafkaKeyProtocol {
    type Query = ();
    /// `None` if the shard has records from below feature level 14, and no later one with such a key.
    type Response = Option<bool>;

    fn response_bytes_max((): &()) -> usize {
        16
    }
}
