//! A client's request to change services, as the registry gets and answers it.

use quorate_protocol::api::Failure;
use quorate_protocol::services::ServiceRequest;
use std::collections::BTreeSet;

/// Fails unless the caller may change the service with the given name, which may be `WHOLE_AGENT`.
pub(in crate::server) type NameGuard = Box<dyn Fn(&str) -> Result<(), Failure> + Send + Sync>;

/// A caller that is not an admin.
pub(in crate::server) struct Restricted {
    pub(in crate::server) guard: NameGuard,
    /// The name of its team, or an empty string if it has none.
    pub(in crate::server) team: String,
}

pub(in crate::server) struct ChangeRequest {
    pub(in crate::server) request: ServiceRequest,
    /// `None` for an admin.
    pub(in crate::server) guard: Option<Restricted>,
}

/// The instances that a request has affected.
pub(in crate::server) struct Affected {
    pub(in crate::server) ids: BTreeSet<String>,
    /// A directory with at least this `sequence` has the change.
    pub(in crate::server) sequence: u64,
}
