//! Reports to the main log that a group is in use, so that none of its offsets counts as idle.

use quorate_client::client::Client;
use quorate_protocol::api::idle::MEMBERS_LEASE;
use std::time::Duration;
use tokio::time::Instant;

/// The minimum interval between two reports of commits by clients that are not members.
const COMMITS_INTERVAL: Duration = Duration::from_secs(1);
/// The delay after a failed report.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Use {
    Members,
    /// The group has no members, and has had this number of commits at this coordinator.
    Commits(u64),
}

/// The last report about one group.
pub(super) struct UseReports {
    /// `None` if it has failed.
    reported: Option<Use>,
    sent_at: Instant,
}

impl UseReports {
    /// Tools that only inspect a group also give it a coordinator, so that alone is not reported.
    pub(super) fn new() -> Self {
        Self { reported: Some(Use::Commits(0)), sent_at: Instant::now() }
    }

    pub(super) async fn send_if_due(&mut self, client: &Client, group: &str, current: Use) {
        let interval = match (self.reported, current) {
            (None, _) => RETRY_INTERVAL,
            (Some(Use::Members), Use::Members) => MEMBERS_LEASE / 3,
            (Some(reported), _) if reported == current => return,
            (Some(Use::Commits(1..)), Use::Commits(_)) => COMMITS_INTERVAL,
            (Some(_), _) => Duration::ZERO,
        };
        if self.sent_at.elapsed() >= interval {
            let sent = Box::pin(client.report_group_use(group, current == Use::Members)).await;
            *self = Self { reported: sent.is_ok().then_some(current), sent_at: Instant::now() };
        }
    }
}
