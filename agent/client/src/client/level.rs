//! Checks that an agent is new enough for a request, by comparing feature levels (cluster-wide format versions).

use super::connection::Connection;
use super::error::ClientError;
use quorate_protocol::api::{Code, not_applied};
use quorate_protocol::levels;

/// Returns the highest feature level (cluster-wide format version) that the connected agent supports.
pub(super) fn level_of(connection: &Connection) -> u32 {
    levels::from_features(connection.welcome().features)
}

/// The feature level (cluster-wide format version) that an agent must support to handle a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequiredLevel {
    /// The minimum feature level (cluster-wide format version).
    pub(super) level: u32,
    /// The operation, phrased to follow "cannot" in the error message.
    pub(super) what: &'static str,
}

impl RequiredLevel {
    /// Fails if an agent that supports `level` cannot handle the request.
    pub(super) fn check(self, level: u32) -> Result<(), ClientError> {
        let Self { level: needed, what } = self;
        if level >= needed {
            return Ok(());
        }
        let what = format!(
            "the connected agent is too old and cannot {what}: it supports feature level {level}, not {needed}"
        );
        let hint = "upgrade all agents, and start them without `feature_level_max`";
        Err(ClientError::Failed(not_applied(Code::Refused, what, hint)))
    }
}
