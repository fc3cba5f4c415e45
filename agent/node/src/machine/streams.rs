//! Paginated listing of streams. A log can have up to a million of them.

use super::State;
use super::hidden::Hidden;
use super::log::Stream;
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
    /// Returns the requested page, sorted by name. This can take milliseconds.
    #[must_use]
    pub fn page(&self) -> Vec<StreamInfo> {
        self.page_of(|_| true)
    }

    /// Like [`page`](Self::page), as if only the streams existed that `is_listed` accepts.
    pub fn page_of(&self, is_listed: impl Fn(&str) -> bool) -> Vec<StreamInfo> {
        let Self { ask: request, state, now } = self;
        let limit = request.page_size() as usize;
        let StreamsRequest { prefix, after, .. } = request;
        let names: Vec<&str> = match state.log.stream(prefix) {
            // A stream whose name equals the prefix sorts before all other matches.
            Some(_) if limit == 1 && prefix > after && is_listed(prefix) => vec![prefix],
            _ => state.log.streams.sorted(prefix, after, &is_listed).take(limit).collect(),
        };
        let hidden = Hidden::of_streams(state, *now, &names);
        let info = |(name, stream): (&str, &Stream)| StreamInfo {
            name: name.into(),
            records: stream.next - 1,
            first: hidden.first(name),
            last_offset: (stream.time != 0).then_some(stream.last),
            last_time: (stream.time != 0).then_some(stream.time),
            bytes: stream.bytes,
            policy: state.keep.streams().get(name).copied().unwrap_or_default(),
        };
        names.into_iter().filter_map(|name| Some(info((name, state.log.stream(name)?)))).collect()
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
