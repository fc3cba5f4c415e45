//! What older agents cannot do.

use super::error::ClientError;
use crate::api::{Code, Effect, Failure};

/// What a request asks of the agent that gets it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Needed {
    /// The feature level.
    pub(super) level: u64,
    /// To be read after "cannot".
    pub(super) what: &'static str,
}

impl Needed {
    /// What every agent can do.
    pub(super) const NOTHING: Self = Self { level: 0, what: "" };

    /// Refuses what an agent of this level would not understand.
    pub(super) fn check(self, level: u64) -> Result<(), ClientError> {
        let Self { level: needed, what } = self;
        if level >= needed {
            return Ok(());
        }
        Err(ClientError::Failed(Failure {
            code: Code::Refused,
            effect: Effect::NotApplied,
            what: format!(
                "the program of the answering agent is too old and cannot {what}: it supports feature level {level}, not {needed}"
            ),
            hint: "upgrade all agents, and start them without `feature_level_max`".into(),
        }))
    }
}
