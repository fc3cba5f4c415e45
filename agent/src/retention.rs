//! Retention: the policy for deleting old records, and the requests that manage it.
//!
//! By default no records are deleted. The policy applies to the whole log and is stored in the log.

pub use quorate_protocol::retention::{DedupRetention, Holder, HolderKind, Policy, RetentionRequest, RetentionStatus};

// The names of earlier releases.
#[doc(hidden)]
pub use self::{DedupRetention as Memory, RetentionRequest as KeepAsk, RetentionStatus as Kept};
