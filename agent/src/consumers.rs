//! Consumers: named readers whose position is stored in the log.
//!
//! A consumer has one owner at a time. Each owner gets a fencing token that is larger than those of all previous
//! owners.

pub use quorate_protocol::consumers::{CONSUMERS_PAGE_MAX, Commit, ConsumerInfo, ConsumerRequest};

// The names of earlier releases.
#[doc(hidden)]
pub use self::{CONSUMERS_PAGE_MAX as CONSUMERS_TOLD_MAX, ConsumerRequest as ConsumeAsk};
