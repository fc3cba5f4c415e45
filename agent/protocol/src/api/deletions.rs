//! The query for the last record that trims have deleted from a stream.

use super::{Protocol, QueryProtocol};
use serde::{Deserialize, Serialize};

/// The protocol of the query.
#[derive(Debug)]
pub struct DeletionProtocol;

impl Protocol for DeletionProtocol {
    const ID: u16 = 7;
}

impl QueryProtocol for DeletionProtocol {
    /// The name of the stream.
    type Query = String;
    type Response = DeletedEnd;

    fn response_bytes_max(_: &String) -> usize {
        64
    }
}

/// Bounds for the offset after a stream's last deleted record, which is 0 if it has lost none. They differ only until
/// the leader has recorded the latest trim.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedEnd {
    /// The lower bound.
    pub min: u64,
    /// The upper bound.
    pub max: u64,
    /// The log's first readable offset.
    pub log_first: u64,
}
