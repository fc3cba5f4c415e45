//! Paginated listing of streams. A log can have up to a million of them.

use super::State;
use super::hidden::Hidden;
use super::log::Stream;
use quorate_protocol::fields;
use quorate_protocol::streams::{StreamInfo, StreamsRequest};
use quorate_raft::Wall;

/// A request to list streams, with a snapshot of the state to answer it from.
#[derive(Clone, Debug, PartialEq)]
pub struct StreamsQuery {
    /// The request: name prefix, cursor and page size.
    pub ask: StreamsRequest,
    /// A snapshot of the agent's replicated state.
    pub state: State,
    /// The time against which stream policies evaluate age limits.
    pub now: Wall,
}

impl StreamsQuery {
    /// Returns the requested page, sorted by name. This scans all streams, so do not call it on a latency-sensitive
    /// thread.
    #[must_use]
    pub fn page(&self) -> Vec<StreamInfo> {
        self.page_of(|_| true)
    }

    /// Like [`page`](Self::page), as if only the streams existed that `is_listed` accepts.
    #[doc(hidden)]
    pub fn page_of(&self, is_listed: impl Fn(&str) -> bool) -> Vec<StreamInfo> {
        let Self { ask: request, state, now } = self;
        let limit = request.page_size() as usize;
        let is_match = |name: &str| name.starts_with(&request.prefix) && *name > *request.after && is_listed(name);
        let mut matching: Vec<(&str, &Stream)> = match state.log.stream(&request.prefix) {
            // Fast path: the page has one entry, and a stream's name equals the prefix. That stream sorts before all
            // other matches, so no scan is needed.
            Some(stream) if limit == 1 && is_match(&request.prefix) => vec![(&request.prefix, stream)],
            _ => state.log.all().filter(|(name, _)| is_match(name)).collect(),
        };
        if matching.len() > limit {
            matching.select_nth_unstable_by_key(limit, |(name, _)| *name);
            matching.truncate(limit);
        }
        matching.sort_unstable_by_key(|(name, _)| *name);
        let hidden = Hidden::of(state, *now);
        let info = |(name, stream): (&str, &Stream)| {
            fields::StreamInfo {
                name: name.into(),
                records: stream.next - 1,
                first: hidden.first(name),
                last_offset: (stream.time != 0).then_some(stream.last),
                last_time: (stream.time != 0).then_some(stream.time),
                bytes: stream.bytes,
                policy: state.keep.streams().get(name).copied().unwrap_or_default(),
            }
            .build()
        };
        matching.into_iter().map(info).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::Machine;

    /// The node hands out a cheap clone of its state and continues. Another thread builds the page from that snapshot.
    #[test]
    fn stream_page_is_built_from_snapshot_on_another_thread() {
        let add =
            |state: &mut State, name: &str| state.log.load(&[&2_u64.to_le_bytes(), name.as_bytes()].concat()).unwrap();
        let mut state = State::default();
        (0..100_000).for_each(|n| add(&mut state, &format!("s{n:05}")));
        let request = StreamsRequest { prefix: "s4".into(), after: "s41234".into(), limit: u32::MAX };
        let copy = StreamsQuery { ask: request, state: state.clone(), now: Wall(0) };
        let is_shared = copy.state.log.all().zip(state.log.all()).all(|(a, b)| std::ptr::eq(a.1, b.1));
        assert!(is_shared, "the copy has walked the streams");
        add(&mut state, "s41235x");
        let page = std::thread::spawn(move || copy.page()).join().unwrap();
        assert!(page.into_iter().map(|info| info.name).eq((41_235..42_235).map(|n| format!("s{n}"))));
    }
}
