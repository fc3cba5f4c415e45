//! The query for the retention policy of a stream.

use super::{Protocol, QueryProtocol};
use crate::retention::Policy;

/// Returns the policy of a stream, even if it has no record.
#[derive(Debug)]
pub struct StreamPolicyProtocol;

impl Protocol for StreamPolicyProtocol {
    /// It was released with the number of the command for broker ids. Commands and queries are looked up separately.
    const ID: u16 = 8;
}

impl QueryProtocol for StreamPolicyProtocol {
    /// The name of the stream.
    type Query = String;
    type Response = Policy;
}
