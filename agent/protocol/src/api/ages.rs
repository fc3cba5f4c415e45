//! The query for the records that have reached an age, as retention measures it.

use super::{Protocol, QueryProtocol};
use serde::{Deserialize, Serialize};

/// The protocol of the query.
#[derive(Debug)]
pub struct AgeProtocol;

impl Protocol for AgeProtocol {
    const ID: u16 = 3;
}

impl QueryProtocol for AgeProtocol {
    type Query = AgeQuery;
    /// The timestamp up to which all records have reached the age.
    type Response = i64;

    fn response_bytes_max(_: &AgeQuery) -> usize {
        16
    }
}

/// Asks for the timestamp up to which all records have reached an age.
#[derive(Debug, Serialize, Deserialize)]
pub struct AgeQuery {
    /// The age in microseconds.
    pub age_us: u64,
    /// The client's time. The leader uses it if it is earlier than its own.
    pub now_us: i64,
}
