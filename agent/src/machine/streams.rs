//! What is known of streams: a page of them, out of up to a million.

use super::State;
use super::hidden::Hidden;
use super::log::Stream;
use crate::streams::{StreamInfo, StreamsAsk};
use quorate_raft::Wall;

/// All of them at one moment, and which are asked for.
#[derive(Clone, Debug, PartialEq)]
pub struct StreamsOf {
    /// What is asked.
    pub ask: StreamsAsk,
    /// The state of the agent.
    pub state: State,
    /// The time by which it hides records.
    pub now: Wall,
}

impl StreamsOf {
    /// Those that are asked for, in order. It looks at all of them, so it is nothing for a thread that others wait for.
    #[must_use]
    pub fn page(&self) -> Vec<StreamInfo> {
        let Self { ask, state, now } = self;
        let limit = ask.page_size() as usize;
        let is_wanted = |name: &str| name.starts_with(&ask.prefix) && *name > *ask.after;
        let mut found: Vec<(&str, &Stream)> = match state.log.stream(&ask.prefix) {
            // A name sorts before all longer names that begin with it, so a request for one stream needs no scan.
            Some(stream) if limit == 1 && is_wanted(&ask.prefix) => vec![(&ask.prefix, stream)],
            _ => state.log.all().filter(|(name, _)| is_wanted(name)).collect(),
        };
        if found.len() > limit {
            found.select_nth_unstable_by_key(limit, |(name, _)| *name);
            found.truncate(limit);
        }
        found.sort_unstable_by_key(|(name, _)| *name);
        let hidden = Hidden::of(state, *now);
        let info = |(name, stream): (&str, &Stream)| StreamInfo {
            name: name.into(),
            records: stream.next - 1,
            first: hidden.first(name),
            last_offset: (stream.time != 0).then_some(stream.last),
            last_time: (stream.time != 0).then_some(stream.time),
            bytes: stream.bytes,
            policy: state.keep.streams().get(name).copied().unwrap_or_default(),
        };
        found.into_iter().map(info).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::Machine;

    /// E4: the node hands out a copy and goes on. Another thread makes a page of the streams as they were.
    #[test]
    fn a_page_is_made_from_a_copy_on_another_thread() {
        let add =
            |state: &mut State, name: &str| state.log.load(&[&2_u64.to_le_bytes(), name.as_bytes()].concat()).unwrap();
        let mut state = State::default();
        (0..100_000).for_each(|n| add(&mut state, &format!("s{n:05}")));
        let ask = StreamsAsk { prefix: "s4".into(), after: "s41234".into(), limit: u32::MAX };
        let copy = StreamsOf { ask, state: state.clone(), now: Wall(0) };
        let is_shared = copy.state.log.all().zip(state.log.all()).all(|(a, b)| std::ptr::eq(a.1, b.1));
        assert!(is_shared, "the copy has walked the streams");
        add(&mut state, "s41235x");
        let page = std::thread::spawn(move || copy.page()).join().unwrap();
        assert!(page.into_iter().map(|info| info.name).eq((41_235..42_235).map(|n| format!("s{n}"))));
    }
}
