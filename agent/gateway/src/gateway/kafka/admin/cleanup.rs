//! Maps `cleanup.policy` and the settings of compaction.

use crate::gateway::kafka::error::{Error, ErrorCode};
use quorate_client::client::{Client, ClientError};
use quorate_protocol::compaction::{Compaction, CompactionChange};
use quorate_protocol::retention::RetentionRequest;
use std::time::Duration;

pub(super) const POLICY: &str = "cleanup.policy";
/// The names of the durations, in the order of [`durations_of`].
pub(super) const DURATIONS: [&str; 3] = ["min.compaction.lag.ms", "max.compaction.lag.ms", "delete.retention.ms"];

pub(super) fn durations_of(settings: Compaction) -> [Duration; 3] {
    [settings.min_lag, settings.max_lag, settings.tombstone_retention]
}

/// Returns whether the policy of a shard is `compact` without `delete`, so that no request may delete live records.
pub(super) async fn only_compacts(shard: &Client) -> Result<bool, ClientError> {
    Ok(shard.compaction().is_some_and(|it| !it.allows_deletion)
        && shard.keep(RetentionRequest::Show).await?.policy.is_off())
}

/// What a request says about compaction. `None` means that it says nothing.
#[derive(Clone, Copy, Default)]
pub(super) struct Cleanup {
    pub(super) compacts: Option<bool>,
    /// Whether `retention.ms` and `retention.bytes` apply.
    pub(super) deletes: Option<bool>,
    durations: [Option<Duration>; 3],
}

impl Cleanup {
    /// Sets the whole policy. Returns a hint if it is invalid.
    pub(super) fn set_policy(&mut self, list: &str) -> Option<&'static str> {
        (self.compacts, self.deletes) = (Some(false), Some(false));
        self.change_policy(list, true)
    }

    /// Adds the words in `list` to the policy, or removes them. Returns a hint if one is invalid.
    pub(super) fn change_policy(&mut self, list: &str, is_added: bool) -> Option<&'static str> {
        for word in list.split(',') {
            match word.trim() {
                "compact" => self.compacts = Some(is_added),
                "delete" => self.deletes = Some(is_added),
                _ => return Some("use delete, compact, or compact,delete"),
            }
        }
        None
    }

    /// Sets one of [`DURATIONS`], to its default if `value` is `None`.
    pub(super) fn set_duration(&mut self, key: &str, value: Option<Duration>) {
        if let Some(at) = DURATIONS.iter().position(|name| *name == key) {
            self.durations[at] = value.or(Some(durations_of(Compaction::default())[at]));
        }
    }

    /// Returns the settings of a new topic. As in Kafka, the durations have no effect without `compact`.
    pub(super) fn compaction(self) -> Option<Compaction> {
        let [min_lag, max_lag, tombstone_retention] = self.durations;
        let mut settings = Compaction::or_defaults(min_lag, max_lag, tombstone_retention);
        settings.allows_deletion = self.deletes == Some(true);
        (self.compacts == Some(true)).then_some(settings)
    }

    /// Returns the change of a compacted topic's settings.
    pub(super) fn change(self) -> CompactionChange {
        let mut change = CompactionChange::of(self.durations);
        change.allows_deletion = self.deletes;
        change
    }

    /// Checks that the request leaves a topic compacted if it is, and with a policy that deletes if it is not.
    pub(super) fn check_kind(self, is_compacted: bool) -> Result<(), Error> {
        if self.compacts.is_none_or(|compacts| compacts == is_compacted)
            && (is_compacted || self.deletes != Some(false))
        {
            return Ok(());
        }
        let why = "compaction is chosen when a topic is created; create another topic, and copy the records";
        Err(Error::new(ErrorCode::InvalidConfig, format!("{POLICY} cannot change that way: {why}")))
    }
}
