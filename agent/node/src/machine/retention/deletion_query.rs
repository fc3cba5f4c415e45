//! Answers the query for a stream's last deleted record, also while a trim is not reported yet.

use super::deletions::Deletions;
use crate::machine::command::StateView;
use quorate_protocol::api::deletions::DeletedEnd;

impl Deletions {
    /// Returns bounds for the offset after the last record that `stream` has lost.
    pub(crate) fn deleted_end(&self, state: &StateView<'_>, stream: &str) -> DeletedEnd {
        let (reported, log_first) = (self.end(stream), state.retention.first());
        let (min, max) = match state.log.stream(stream).map_or(0, |stream| stream.end_max()) {
            end if self.unreported.is_none_or(|from| end <= from) => (reported, reported),
            end if end <= log_first => (end, end),
            _ => (reported, log_first),
        };
        DeletedEnd { min, max, log_first }
    }
}
