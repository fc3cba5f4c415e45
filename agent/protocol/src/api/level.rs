//! The query for the feature level of a log.

use super::{Protocol, QueryProtocol};

/// The protocol of the query. Every client may send it.
#[derive(Debug)]
pub struct LevelProtocol;

impl Protocol for LevelProtocol {
    const ID: u16 = 4;
}

impl QueryProtocol for LevelProtocol {
    type Query = ();
    type Response = u32;

    fn response_bytes_max((): &()) -> usize {
        16
    }
}
