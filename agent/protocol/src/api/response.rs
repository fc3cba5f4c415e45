//! The responses to requests about the cluster and its members.

use super::autopilot::AutopilotResponse;
use super::members::{Member, Operated, TagsOf, Transferred};
#[cfg(doc)]
use super::request::RequestKind;
use super::status::Status;
use serde::{Deserialize, Serialize};

/// A successful response to a [`RequestKind`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ResponseKind {
    /// The response to [`RequestKind::Members`].
    Members(Vec<Member>),
    /// The response to [`RequestKind::Status`].
    Status(Box<Status>),
    /// The response to [`RequestKind::Leave`]: the removal is committed and the agent is stopping.
    Removed,
    /// The response to [`RequestKind::Barrier`] and [`RequestKind::Await`]: the agent can serve all records before
    /// `next`.
    Readable {
        /// The first offset that is not readable yet.
        next: u64,
    },
    /// The response to [`RequestKind::Transfer`].
    Transferred(Transferred),
    /// The response to [`RequestKind::Forget`]: the removal is committed.
    Forgotten {
        /// The name of the removed agent.
        name: String,
        /// The ids of the removed nodes. A node is one data directory, so several nodes may have used the agent's name
        /// over time.
        nodes: Vec<u64>,
    },
    /// The response to [`RequestKind::Operate`]: the operation is complete and committed.
    Operated(Operated),
    /// The response to [`RequestKind::Autopilot`].
    Autopilot(Box<AutopilotResponse>),
    /// The response to [`RequestKind::Tags`]: the change is applied and persists across restarts of the agent.
    Tags(TagsOf),
    /// The response to [`RequestKind::Facts`]: the collected diagnostics.
    Facts(Box<crate::diagnostics::ClusterDiagnostics>),
}
