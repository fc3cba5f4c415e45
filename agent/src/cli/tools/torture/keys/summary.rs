//! The counts of keys and locks in the report.

use super::recording::KeyRecording;
use crate::cli::output::thousands as n;
use quorate_protocol::history::History;
use quorate_protocol::history::keys::{KeyVerdict, Request, Response};
use serde::Serialize;

/// Operations on keys, by result.
#[derive(Debug, Default, Serialize)]
pub(crate) struct KeyCounts {
    gets: u64,
    puts: u64,
    swaps: u64,
    conflicts: u64,
    deletes: u64,
    /// Failed gets, and writes that were refused.
    not_applied: u64,
    unknown: u64,
    unknown_applied: u64,
    /// Results that could not be checked, because they depend on a record that was trimmed before it was read.
    unverified: u64,
    changes_watched: u64,
    watches_trimmed: u64,
}

impl KeyCounts {
    pub(crate) fn of(recording: &KeyRecording, verdict: &KeyVerdict) -> Self {
        let mut counts = Self {
            unknown_applied: verdict.unknown_applied.len() as u64,
            unverified: verdict.unverified,
            changes_watched: recording.history.watches.iter().map(|watch| watch.changes.len() as u64).sum(),
            watches_trimmed: recording.watches_trimmed,
            ..Self::default()
        };
        for operation in &recording.history.operations {
            *match (operation.request, operation.response) {
                (_, Response::NotApplied) => &mut counts.not_applied,
                (_, Response::Unknown) => &mut counts.unknown,
                (_, Response::Conflict(_)) => &mut counts.conflicts,
                (Request::Get, _) => &mut counts.gets,
                (Request::Put(_), _) => &mut counts.puts,
                (Request::Swap { .. }, _) => &mut counts.swaps,
                (Request::Delete, _) => &mut counts.deletes,
            } += 1;
        }
        counts
    }

    pub(crate) fn operations_line(&self) -> String {
        format!(
            "{} gets, {} puts, {} swaps, {} conflicts, {} deletes; {} not applied, {} unknown ({} of them are in the log), {} unverified",
            n(self.gets),
            n(self.puts),
            n(self.swaps),
            n(self.conflicts),
            n(self.deletes),
            n(self.not_applied),
            n(self.unknown),
            n(self.unknown_applied),
            n(self.unverified)
        )
    }

    pub(crate) fn watch_line(&self) -> String {
        format!("{} changes; restarted {} times after a trim", n(self.changes_watched), n(self.watches_trimmed))
    }
}

/// Grants of the lock, and the writes that were fenced with its tokens.
#[derive(Debug, Serialize)]
pub(crate) struct LockCounts {
    grants: u64,
    /// Grants that were lost before their release.
    lost: u64,
    writes_applied: u64,
    /// Writes that were refused because their token was no longer valid.
    writes_fenced_off: u64,
}

impl LockCounts {
    pub(crate) fn of(recording: &KeyRecording, appends: &History<u64>) -> Self {
        Self {
            grants: recording.grants.len() as u64,
            lost: recording.locks_lost,
            writes_applied: recording.fenced_writes(appends).len() as u64,
            writes_fenced_off: recording.fenced.iter().filter(|request| request.is_refused).count() as u64,
        }
    }

    pub(crate) fn line(&self) -> String {
        format!(
            "{} grants, {} of them lost; {} fenced writes applied, {} refused for their token",
            n(self.grants),
            n(self.lost),
            n(self.writes_applied),
            n(self.writes_fenced_off)
        )
    }
}
