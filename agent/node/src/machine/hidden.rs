//! Records that are still in the log, but that their stream's retention policy hides from readers.

use super::State;
use quorate_protocol::retention::Policy;
use quorate_raft::Wall;
use std::collections::BTreeMap;

/// A filter for the records that per-stream retention policies hide from readers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hidden(BTreeMap<Box<str>, VisibleRange>);

/// The lower bounds of the visible records in one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct VisibleRange {
    /// The sequence number of the first visible record.
    number: u64,
    /// The timestamp of the oldest visible record.
    since: i64,
}

impl Hidden {
    /// Computes the filter from the stream policies in `state` at time `now`.
    #[must_use]
    pub fn of(state: &State, now: Wall) -> Self {
        Self::at(state, now, state.keep.running_us())
    }

    /// Like [`of`](Self::of), with a reading of the lease clock that may be newer than the one in `state`.
    pub(crate) fn at(state: &State, now: Wall, lease_clock_us: u64) -> Self {
        Self::from_policies(state, now, lease_clock_us, state.keep.streams().iter())
    }

    /// Like [`of`](Self::of), for `streams` only.
    pub(super) fn of_streams(state: &State, now: Wall, streams: &[&str]) -> Self {
        let policies = streams.iter().filter_map(|stream| state.keep.streams().get_key_value(*stream));
        Self::from_policies(state, now, state.keep.running_us(), policies)
    }

    fn from_policies<'a>(
        state: &State,
        now: Wall,
        lease_clock_us: u64,
        streams: impl Iterator<Item = (&'a String, &'a Policy)>,
    ) -> Self {
        // The filter stays in use while more records arrive, and says nothing about their age.
        let newest = |stream| match state.log.stream(stream).map(|stream| stream.time) {
            None => i64::MIN,
            // The time of a record from before feature level 4 is not stored.
            Some(0) => i64::MAX,
            Some(time) => time,
        };
        let since =
            |stream, age| state.keep.hidden_until(age, now, lease_clock_us).min(newest(stream)).saturating_add(1);
        let visible = |stream, &Policy { age_us, records, .. }: &Policy| VisibleRange {
            number: records.map_or(0, |records| state.log.next_in(stream).saturating_sub(records)),
            since: age_us.map_or(i64::MIN, |age| since(stream, age)),
        };
        Self(streams.map(|(stream, policy)| (stream.as_str().into(), visible(stream.as_str(), policy))).collect())
    }

    /// Returns whether no stream has a retention policy, so that no record is hidden.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether `stream` has a retention policy. `None` means any stream.
    #[must_use]
    pub fn concerns(&self, stream: Option<&str>) -> bool {
        stream.map_or(!self.is_empty(), |stream| self.0.contains_key(stream))
    }

    /// Returns whether the record with this sequence number and timestamp is hidden.
    #[must_use]
    pub fn has(&self, stream: &str, number: u64, time: i64) -> bool {
        !self.0.is_empty() && self.0.get(stream).is_some_and(|visible| number < visible.number || time < visible.since)
    }

    /// Returns the first sequence number in `stream` that the record count limit leaves visible.
    #[must_use]
    pub fn first(&self, stream: &str) -> u64 {
        self.0.get(stream).map_or(1, |visible| visible.number.max(1))
    }
}
