//! Parses and applies the event filters of a watch, in the syntax of `quorate watch --type` and of handlers.

use super::error::ClientError;
use quorate_protocol::events::{Event, FACT, Filter, KINDS};
use quorate_protocol::limits::check_readable_stream;
use std::collections::BTreeSet;

/// The event kind name of [`Event::Missed`]. Every watch receives these events, regardless of its filters.
const MISSED: &str = "missed";
const RECORD: &str = "record";

/// The parsed event filters of a watch. An agent filters by kind only, so the client filters by name.
#[derive(Debug, Default)]
pub(super) struct Selection {
    everything: bool,
    /// Whether the filter `record` was given without a stream name. That filter selects only the records that the agent
    /// already reads in order to run its own event handlers.
    handled_records: bool,
    filters: Vec<Filter>,
    /// The streams named by `record:STREAM` filters. The client tails them itself, because an agent reports records
    /// only from the streams that its own event handlers use.
    pub(super) streams: BTreeSet<String>,
}

impl Selection {
    pub(super) fn parse(words: &[&str]) -> Result<Self, ClientError> {
        let invalid = |why: String| ClientError::Invalid { why };
        let mut selection = Self { everything: words.is_empty(), ..Self::default() };
        for word in words.iter().flat_map(|list| list.split(',')).map(str::trim) {
            match (word, word.strip_prefix("record:")) {
                ("*", _) => selection.everything = true,
                (MISSED, _) => {}
                (RECORD, _) => selection.handled_records = true,
                (_, Some(stream)) => {
                    check_readable_stream(stream).map_err(|why| invalid(why.to_string()))?;
                    selection.streams.insert(stream.into());
                }
                _ => selection.filters.push(Filter::with_groups(word).map_err(invalid)?),
            }
        }
        Ok(selection)
    }

    /// Returns the event kinds to request from an agent. An empty list requests all kinds.
    pub(super) fn kinds(&self) -> Vec<String> {
        if self.everything && !self.filters.iter().any(|filter| filter.wants_kind(FACT)) {
            return Vec::new();
        }
        let all = KINDS.into_iter().filter(|_| self.everything);
        let kinds = self.filters.iter().flat_map(Filter::kinds).chain(all);
        kinds.chain(self.handled_records.then_some(RECORD)).chain([MISSED]).map(str::to_owned).collect()
    }

    /// Returns whether an event from the agent is selected.
    pub(super) fn selects(&self, event: &Event) -> bool {
        match event {
            Event::Missed { .. } => true,
            Event::Record(record) => {
                (self.everything || self.handled_records) && !self.streams.contains(&record.stream)
            }
            event => (self.everything && event.kind() != FACT) || self.filters.iter().any(|filter| filter.wants(event)),
        }
    }
}
