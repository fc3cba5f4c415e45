//! Client sessions, which return the first result to a retried write (Raft dissertation §6.3).
//!
//! A client picks a random session id and numbers its writes. The session is created by its first write, and stores
//! each result until the client reports that it no longer awaits it.
//!
//! The table is bounded, so the least recently used sessions are evicted. No clock decides whether a retry is still
//! safe. The table records the last log index whose results it may have lost, its *horizon*, and each write names an
//! index that was applied before it was first sent. A write from before the horizon is refused.

use crate::machine::paged_map::{Item, NEVER, PagedMap};
use quorate_protocol::record::kv_codec::WriteId;
use quorate_raft::mutant;
use std::collections::VecDeque;
use std::sync::Arc;

/// The default memory for sessions and their results: about 150,000 clients that have written once.
pub(super) const BYTES_DEFAULT: u64 = 32 << 20;
/// One session may use this fraction of the memory, so that a busy client does not evict all others. The default leaves
/// room for the largest result.
const SESSION_SHARE: u64 = 4;
/// An eviction frees this fraction of the memory.
const EVICTED_SHARE: u64 = 128;
/// The approximate memory of a session and of a result, without an encoded outcome.
const SESSION_BYTES: u64 = 192;
const RESULT_BYTES: u64 = 32;

/// The result of a committed write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WriteResult {
    /// The write's last record is at `revision`. `deleted` counts the keys of a deleted prefix.
    Written { revision: u64, deleted: u64 },
    /// The value of the write's `result` record.
    Encoded(Arc<[u8]>),
}

impl WriteResult {
    fn weight(&self) -> u64 {
        match self {
            Self::Written { .. } => result_bytes(0),
            Self::Encoded(outcome) => result_bytes(outcome.len()),
        }
    }
}

/// Returns the memory of a result whose encoded outcome has `encoded_len` bytes.
pub(crate) fn result_bytes(encoded_len: usize) -> u64 {
    RESULT_BYTES + encoded_len as u64
}

/// What the log knows about a write.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Lookup<'a> {
    /// No attempt has been applied.
    New,
    Applied(&'a WriteResult),
    /// An attempt may have been applied, but its result would be gone.
    Forgotten,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Session {
    id: [u8; 8],
    /// The table's horizon when this session was created. An earlier session with the same id may have been evicted.
    pub(super) horizon: u64,
    /// The results of writes with lower numbers have been discarded.
    pub(super) awaited: u64,
    /// The log index of the last write.
    pub(super) used_at: u64,
    /// The results by sequence number, ascending.
    pub(super) results: Arc<VecDeque<(u64, WriteResult)>>,
    weight: u64,
}

impl Session {
    pub(super) fn new(id: u64, horizon: u64, awaited: u64, used_at: u64) -> Self {
        Self { id: id.to_be_bytes(), horizon, awaited, used_at, results: Arc::default(), weight: SESSION_BYTES }
    }

    pub(super) fn id(&self) -> u64 {
        u64::from_be_bytes(self.id)
    }

    pub(super) fn add(&mut self, seq: u64, result: WriteResult) {
        let results = Arc::make_mut(&mut self.results);
        if let Err(at) = results.binary_search_by_key(&seq, |(seq, _)| *seq) {
            self.weight += result.weight();
            results.insert(at, (seq, result));
        }
    }

    /// Discards the results that the client no longer awaits, and the oldest ones beyond `weight_max`.
    fn prune(&mut self, awaited: u64, weight_max: u64) {
        self.awaited = self.awaited.max(awaited);
        let results = Arc::make_mut(&mut self.results);
        while let Some((seq, result)) = results.front()
            && (*seq < self.awaited || self.weight > weight_max)
        {
            self.awaited = self.awaited.max(seq.saturating_add(1));
            self.weight -= result.weight();
            results.pop_front();
        }
        if results.capacity() > 4 * results.len().max(4) {
            results.shrink_to(2 * results.len());
        }
    }
}

impl Item for Session {
    fn key(&self) -> &[u8] {
        &self.id
    }

    fn weight(&self) -> u64 {
        self.weight
    }

    fn deadline(&self) -> u64 {
        NEVER
    }
}

/// The sessions of all clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Sessions {
    pub(super) table: PagedMap<Session>,
    /// The last log index at which an evicted session wrote.
    pub(super) horizon: u64,
    pub(super) bytes_max: u64,
}

impl Default for Sessions {
    fn default() -> Self {
        Self { table: PagedMap::default(), horizon: 0, bytes_max: BYTES_DEFAULT }
    }
}

impl Sessions {
    /// Looks up the write `seq` of `session`, which was first sent after the log index `sent_after` was applied.
    pub(super) fn look_up(&self, session: u64, seq: u64, sent_after: u64) -> Lookup<'_> {
        let session = self.table.get(&session.to_be_bytes());
        if let Some(session) = session {
            if let Ok(at) = session.results.binary_search_by_key(&seq, |(seq, _)| *seq) {
                return Lookup::Applied(&session.results[at].1);
            }
            if seq < session.awaited {
                return Lookup::Forgotten;
            }
        }
        let horizon = session.map_or(self.horizon, |session| session.horizon);
        if sent_after < horizon && !mutant!(SessionHorizonIgnored) { Lookup::Forgotten } else { Lookup::New }
    }

    /// Returns the memory of a session without its results below `awaited`.
    pub(super) fn bytes_of(&self, session: u64, awaited: u64) -> u64 {
        self.table.get(&session.to_be_bytes()).map_or(SESSION_BYTES, |session| {
            let done = session.results.iter().take_while(|(seq, _)| *seq < awaited);
            session.weight - done.map(|(_, result)| result.weight()).sum::<u64>()
        })
    }

    /// Stores the result of a write in the entry at `index`.
    pub(super) fn record(&mut self, write: WriteId, result: WriteResult, index: u64) {
        let key = write.session.to_be_bytes();
        if self.table.get(&key).is_none() {
            self.table.insert(Session::new(write.session, self.horizon, 0, index));
        }
        self.table.update(&key, |session| {
            session.used_at = index;
            session.add(write.seq, result);
            session.prune(write.awaited, self.bytes_max / SESSION_SHARE);
        });
        if self.table.weight() > self.bytes_max {
            self.evict();
        }
    }

    /// Evicts the least recently used sessions. Finding them scans the table, so this frees more than is needed.
    fn evict(&mut self) {
        let target = self.bytes_max - self.bytes_max / EVICTED_SHARE;
        let mut oldest: Vec<_> = self.table.iter().map(|session| (session.used_at, session.id)).collect();
        let count_max = ((self.table.weight() - target) / SESSION_BYTES) as usize + 1;
        if count_max < oldest.len() {
            oldest.select_nth_unstable(count_max);
            oldest.truncate(count_max);
        }
        oldest.sort_unstable();
        for (used_at, id) in oldest {
            if self.table.weight() <= target {
                break;
            }
            self.table.remove(&id);
            self.horizon = self.horizon.max(used_at);
        }
    }
}
