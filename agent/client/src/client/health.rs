//! The health of a session's agent, as last determined by the probe in `failover`.

use super::error::ClientError;

/// The result of the latest check of whether an agent is up to date with the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Health {
    /// The agent has confirmed that it is up to date, or has not been probed yet.
    #[default]
    Current,
    /// The agent is partitioned or receives no entries, and no other known agent is up to date.
    Stalled(ClientError),
    /// The agent has stopped receiving entries, and the client has switched to another agent that is up to date. This
    /// state is final.
    Replaced,
}
