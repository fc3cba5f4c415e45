//! Counts which lines of an input were appended, and where each log failed.

use quorate_client::client::Stopped;
use std::collections::BTreeMap;

/// The results of the lines, which are recorded in the order of submission.
#[derive(Default)]
pub(crate) struct Tally {
    /// The number of lines before the first one that failed.
    pub(crate) prefix: u64,
    /// The number of lines that were appended after a failed one.
    pub(crate) later: u64,
    pub(super) last_appended: u64,
    /// The logs that have failed, by shard number.
    pub(crate) failed: BTreeMap<u32, FailedLog>,
}

pub(crate) struct FailedLog {
    pub(super) first_line: u64,
    /// The line that caused the failure, if a single one did.
    pub(crate) refused_line: Option<u64>,
    /// The number of its lines that have failed so far.
    lines: u64,
    pub(crate) stopped: Stopped,
}

impl Tally {
    pub(super) fn succeed(&mut self, line: u64) {
        *(if self.failed.is_empty() { &mut self.prefix } else { &mut self.later }) += 1;
        self.last_appended = line;
    }

    /// Records a line that was not acknowledged, and returns whether it may have been appended nevertheless.
    pub(super) fn fail(&mut self, line: u64, shard: u32, stopped: &Stopped) -> bool {
        let first = || FailedLog { first_line: line, refused_line: None, lines: 0, stopped: stopped.clone() };
        let failed = self.failed.entry(shard).or_insert_with(first);
        if stopped.refused == Some(stopped.appended + failed.lines) {
            failed.refused_line = Some(line);
        }
        failed.lines += 1;
        failed.lines <= failed.stopped.unknown
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_client::client::ClientError;

    #[test]
    fn refused_record_of_a_log_is_mapped_to_its_input_line() {
        let stopped = |appended, refused| {
            Stopped::new(0, ClientError::Invalid { why: "too long".into() }).renumbered(appended, refused)
        };
        let mut tally = Tally::default();
        tally.succeed(1);
        // Shard 4 has appended one record, and refuses its third.
        tally.fail(3, 4, &stopped(1, Some(2)));
        tally.fail(4, 5, &stopped(0, None));
        tally.fail(7, 4, &stopped(1, Some(2)));
        tally.fail(8, 4, &stopped(1, Some(2)));
        let lines: Vec<_> = tally.failed.values().map(|failed| (failed.first_line, failed.refused_line)).collect();
        assert_eq!(lines, [(3, Some(7)), (4, None)]);
    }
}
