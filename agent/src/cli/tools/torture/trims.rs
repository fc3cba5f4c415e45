//! Tracks which records the cluster is allowed to trim, based on the retention and trim requests that the test has
//! sent.
//!
//! A missing record does not count as trimmed just because an agent says so.

use super::fleet::AgentDirectory;
use crate::cli::output::CliError;
use quorate_client::client::Client;
use quorate_protocol::api::{Policy, RetentionRequest, RetentionStatus};
use std::sync::atomic::{AtomicU64, Ordering};

/// The retention policy and the trims that the test has requested.
#[derive(Debug, Default)]
pub(super) struct Trims {
    /// The number of the shard, or 0 for the main log.
    shard: u32,
    /// Number of records that the retention policy keeps.
    retained_records: Option<u64>,
    /// The highest offset up to which a trim was requested.
    requested: AtomicU64,
    /// The offset before which records are confirmed to be trimmed. It is the highest start of the log that an agent
    /// has reported in response to a trim request.
    confirmed: AtomicU64,
}

impl Trims {
    pub(super) fn new(retained_records: Option<u64>) -> Self {
        Self { retained_records, ..Self::default() }
    }

    pub(super) fn of_shard(self, shard: u32) -> Self {
        Self { shard, ..self }
    }

    /// Notes that the test has requested a trim up to the offset `before`. From now on, the log is allowed to start at
    /// that offset, because the trim may take effect even if the request returns an error.
    pub(super) fn record_request(&self, before: u64) {
        self.requested.fetch_max(before, Ordering::SeqCst);
    }

    pub(super) fn confirm(&self, first: u64) {
        self.confirmed.fetch_max(first, Ordering::SeqCst);
    }

    /// Checks a log that holds the offsets `first..next`. Returns an error message if the log was trimmed too far, or
    /// if it still holds records that an agent confirmed as trimmed.
    pub(super) fn violation(&self, first: u64, next: u64) -> Option<String> {
        let by_policy = self.retained_records.map_or(0, |retained_records| next.saturating_sub(retained_records));
        let first_max = by_policy.max(self.requested.load(Ordering::SeqCst));
        let first_min = self.confirmed.load(Ordering::SeqCst);
        if first > first_max {
            return Some(format!(
                "the log begins at offset {first}, but no record from offset {first_max} on should have been trimmed"
            ));
        }
        (first < first_min).then(|| format!("the log begins at offset {first} again, after it began at {first_min}"))
    }

    /// Sets the log's retention policy.
    pub(super) async fn begin(&self, directory: &AgentDirectory) -> Result<(), CliError> {
        let Some(retained_records) = self.retained_records else { return Ok(()) };
        self.send(directory, RetentionRequest::Keep(Policy::new(None, None, Some(retained_records)))).await.map(drop)
    }

    /// Disables retention and returns which records remain.
    pub(super) async fn end(&self, directory: &AgentDirectory) -> Result<RetentionStatus, CliError> {
        if self.retained_records.is_some() {
            self.send(directory, RetentionRequest::Keep(Policy::default())).await?;
        }
        self.send(directory, RetentionRequest::Show).await
    }

    async fn send(&self, directory: &AgentDirectory, request: RetentionRequest) -> Result<RetentionStatus, CliError> {
        let keep = async |client: &Client| client.shard(self.shard).await?.keep(request.clone()).await;
        directory.retry("a retention request", keep).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checker_reports_log_trimmed_further_than_requested() {
        let none = Trims::new(None);
        assert!(none.violation(0, 9_000).is_none() && none.violation(1, 9_000).is_some());
        let trims = Trims::new(Some(500));
        assert!(trims.violation(8_500, 9_000).is_none() && trims.violation(8_501, 9_000).is_some());
        trims.record_request(8_900);
        assert!(trims.violation(8_900, 9_000).is_none() && trims.violation(8_901, 9_000).is_some());
        trims.confirm(8_900);
        assert!(trims.violation(8_899, 9_000).is_some());
    }
}
