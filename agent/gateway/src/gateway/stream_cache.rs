//! Caches the Kafka names that the leader has confirmed to mean streams.
//!
//! Any lookup that finds the leader's version unchanged confirms all of them again, so a thousand streams cause no more
//! lookups than one.

use quorate_protocol::api::kafka_lookup::{LOOKUP_TTL, Lookup, Meaning, StreamView};
use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::watch;
use tokio::time::Instant;

/// The maximum number of names, in about 3 MiB. A further one empties the cache.
const NAMES_MAX: usize = 16_384;

/// When a lookup was sent, and the last shard in this agent's catalog at that time.
#[derive(Clone, Copy)]
pub(super) struct Sent {
    pub(super) at: Instant,
    pub(super) last_shard: u32,
}

impl Sent {
    /// A topic that a native client creates hides a stream as soon as this agent knows of it.
    fn is_valid_at(self, now: Self) -> bool {
        now.at < self.at + LOOKUP_TTL && now.last_shard == self.last_shard
    }
}

#[derive(Default)]
pub(super) struct StreamCache {
    state: Mutex<State>,
    /// The leader's version of the names.
    pub(super) version: watch::Sender<Option<u64>>,
    /// The reader that holds this asks the leader for its version, on behalf of all.
    pub(super) polling: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    confirmed: Option<Sent>,
    streams: HashMap<String, StreamView>,
}

impl StreamCache {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the stream `name` if its confirmation is still valid.
    pub(super) fn get(&self, name: &str, now: Sent) -> Option<StreamView> {
        let state = self.state();
        state.confirmed.filter(|sent| sent.is_valid_at(now))?;
        state.streams.get(name).copied()
    }

    /// Stores the result of a lookup of `names`.
    pub(super) fn store(&self, sent: Sent, names: &[&str], lookup: &Lookup) {
        let mut state = self.state();
        let is_unchanged = lookup.version == *self.version.borrow();
        match state.confirmed {
            Some(later) if later.at > sent.at && !is_unchanged => return,
            Some(later) if later.at > sent.at => {}
            _ if is_unchanged => state.confirmed = Some(sent),
            _ => {
                // The first lookup outdates no other, so it wakes no reader.
                let is_first = state.confirmed.is_none();
                *state = State { confirmed: Some(sent), streams: HashMap::new() };
                self.version.send_if_modified(|version| {
                    std::mem::replace(version, lookup.version) != lookup.version && !is_first
                });
            }
        }
        if state.streams.len() >= NAMES_MAX {
            state.streams.clear();
        }
        for (name, meaning) in names.iter().zip(&lookup.meanings) {
            match meaning {
                Meaning::Stream(view) => state.streams.insert((*name).into(), *view),
                _ => state.streams.remove(*name),
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn only_an_unchanged_version_confirms_other_names() {
        let start = Instant::now();
        let at = |ms| Sent { at: start + Duration::from_millis(ms), last_shard: 0 };
        let stream =
            |version| Lookup { version, meanings: vec![Meaning::Stream(StreamView::default())], ..Lookup::default() };
        for (first, second, is_confirmed) in [(Some(1), Some(1), true), (Some(1), Some(2), false)] {
            let cache = StreamCache::default();
            let is_valid = |now| cache.get("a", now).is_some();
            cache.store(at(0), &["a"], &stream(first));
            assert!(is_valid(at(999)) && !is_valid(at(1000)) && !is_valid(Sent { last_shard: 1, ..at(1) }));
            cache.store(at(900), &["b"], &stream(second));
            // The response to an earlier lookup arrives late.
            cache.store(at(1), &["a"], &stream(first));
            assert_eq!(is_valid(at(1500)), is_confirmed, "{first:?}, then {second:?}");
        }
    }
}
