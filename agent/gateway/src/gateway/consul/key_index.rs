//! One watch of the key-value store, which wakes the blocked reads of keys and remembers recent deletions.

use super::catalog::RETRY_INTERVAL;
use quorate_client::client::{Changes, Client, ClientError, ReadLevel};
use quorate_protocol::kv::{Change, ChangeKind, STORE_DEFAULT};
use quorate_protocol::log;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

/// When this many deletions are remembered, the older half is forgotten. That raises the index of every prefix once.
const DELETIONS_MAX: usize = 16_384;
/// The longest time between two updates of the position.
const POSITION_INTERVAL: Duration = Duration::from_mins(1);

/// The keys that a request reads, or that a change affects.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyRange {
    pub(super) start: String,
    pub(super) is_prefix: bool,
}

impl KeyRange {
    pub(super) fn of(change: &Change) -> Self {
        Self { start: change.key.clone(), is_prefix: change.kind == ChangeKind::DeletePrefix }
    }

    pub(super) fn contains(&self, key: &str) -> bool {
        if self.is_prefix { key.starts_with(&self.start) } else { key == self.start }
    }

    fn overlaps(&self, other: &Self) -> bool {
        self.contains(&other.start) || other.contains(&self.start)
    }
}

#[derive(Default)]
struct State {
    /// The revision of the next change, or `None` before the first read.
    position: Option<u64>,
    /// Deletions before this revision are unknown.
    floor: u64,
    deletions: VecDeque<(u64, KeyRange)>,
    /// The ranges on which requests block, by their start. Each is sent the revision that follows a change.
    waiters: BTreeMap<String, [Option<watch::Sender<u64>>; 2]>,
    /// The size of `waiters` after the last cleanup.
    retained: usize,
}

impl State {
    fn apply(&mut self, change: &Change) {
        let changed = KeyRange::of(change);
        let key = &change.key;
        let shorter = key.char_indices().filter_map(|(end, _)| self.waiters.get(&key[..end]));
        let within = self.waiters.range(key.clone()..).take_while(|(start, _)| changed.contains(start));
        for waiter in shorter.map(|[_, prefix]| prefix).chain(within.flat_map(|(_, both)| both)).flatten() {
            waiter.send_replace(change.revision + 1);
        }
        if change.kind != ChangeKind::Put {
            if self.deletions.len() == DELETIONS_MAX {
                self.floor =
                    self.deletions.drain(..DELETIONS_MAX / 2).next_back().map_or(0, |(revision, _)| revision + 1);
            }
            self.deletions.push_back((change.revision, changed));
        }
    }

    /// Continues at `revision`, without the changes before it.
    fn restart(&mut self, revision: u64) {
        self.position = Some(revision);
        self.floor = revision;
        self.deletions.clear();
        for waiter in self.waiters.values().flatten().flatten() {
            waiter.send_replace(revision);
        }
    }
}

pub(super) struct KeyIndex {
    /// The agent's own client.
    client: Client,
    state: Mutex<State>,
    started: Notify,
}

impl KeyIndex {
    pub(super) fn new(client: Client) -> Self {
        Self { client, state: Mutex::default(), started: Notify::new() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts the watch unless it runs, and returns a revision up to which it has reported all changes.
    pub(super) async fn position(&self, level: ReadLevel) -> Result<u64, ClientError> {
        if let Some(position) = self.state().position {
            return Ok(position);
        }
        let store = self.client.kv(STORE_DEFAULT).with_read_level(level);
        let mut end = store.usage().await?.next_revision;
        if end == 0 {
            // The lowest index is 1. A key that is written at revision 0 would have the same index as while it was absent.
            let own = self.client.kv("quorate:consul");
            end = own.txn().put("start", "").delete("start").commit().await?.revision + 1;
        }
        let mut state = self.state();
        if state.position.is_none() {
            state.restart(end);
            self.started.notify_one();
        }
        Ok(state.position.unwrap_or(end))
    }

    /// Returns a receiver that is notified of each later change in `range`.
    pub(super) fn subscribe(&self, range: &KeyRange) -> watch::Receiver<u64> {
        let mut state = self.state();
        if state.waiters.len() > 2 * state.retained {
            state.waiters.retain(|_, both| both.iter().flatten().any(|waiter| waiter.receiver_count() > 0));
            state.retained = state.waiters.len();
        }
        let [key, prefix] = state.waiters.entry(range.start.clone()).or_default();
        if range.is_prefix { prefix } else { key }.get_or_insert_default().subscribe()
    }

    /// Returns one more than the revision of the last deletion in `range` before `end`, or an upper bound for that.
    pub(super) async fn deletion_index(&self, range: &KeyRange, end: u64) -> Result<u64, ClientError> {
        let (mut index, position) = {
            let state = self.state();
            let last = state.deletions.iter().rfind(|(revision, deleted)| *revision < end && deleted.overlaps(range));
            (last.map_or(state.floor.min(end), |(revision, _)| revision + 1), state.position.unwrap_or(end))
        };
        // The watch learns only about once a second that the log has grown by other records.
        let mut note = |change: Change| {
            if change.kind != ChangeKind::Put && KeyRange::of(&change).overlaps(range) {
                index = change.revision + 1;
            }
        };
        changes(&self.client, &range.start, position).replay_until(end, &mut note).await?;
        Ok(index)
    }

    /// Watches the store forever, from the first read on.
    pub(super) async fn run(&self) {
        self.started.notified().await;
        while let Err(error) = self.follow().await {
            log::debug!("the Consul port cannot watch the keys: {error}");
            if let ClientError::Trimmed { first, .. } = error {
                self.state().restart(first);
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn follow(&self) -> Result<(), ClientError> {
        let mut changes = changes(&self.client, "", self.state().position.unwrap_or(0));
        loop {
            let change = changes.next(POSITION_INTERVAL).await?;
            let mut state = self.state();
            change.inspect(|change| state.apply(change));
            state.position = state.position.max(changes.position());
        }
    }
}

/// Returns the changes of the keys with `prefix`, from `revision` on.
pub(super) fn changes(client: &Client, prefix: &str, revision: u64) -> Changes {
    Changes::new(client.clone(), STORE_DEFAULT.into(), prefix.into(), revision, false)
}
