//! The client's side of the session that makes key writes take effect at most once.

use crate::mutex::lock;
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// For how long an applied log index is used for new writes. The log refuses a write whose index is older than an
/// evicted session, and a retry of such a write would have an unknown outcome.
const INDEX_AGE_MAX: Duration = Duration::from_secs(10);
/// The least memory that a request reserves for a response with values.
const RESPONSE_BYTES_MIN: u32 = 8 << 10;

/// The session that all key writes of a client and its clones share.
#[derive(Debug)]
pub(super) struct WriteSession {
    id: u64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    next_seq: u64,
    /// The numbers of the writes in progress.
    awaited: BTreeSet<u64>,
    /// The log index in the latest response, and when that arrived.
    applied: Option<(u64, Instant)>,
    /// A slowly decaying maximum of the sizes of recent responses.
    response_bytes: u32,
}

/// A write in progress. Dropping it allows the log to discard the write's result.
#[derive(Debug)]
pub(super) struct Numbered<'a> {
    session: &'a WriteSession,
    pub(super) seq: u64,
}

impl WriteSession {
    pub(super) fn new(id: u64) -> Self {
        Self { id, state: Mutex::default() }
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    /// Numbers a new write.
    pub(super) fn begin(&self) -> Numbered<'_> {
        let mut state = lock(&self.state);
        let seq = state.next_seq;
        state.next_seq += 1;
        state.awaited.insert(seq);
        Numbered { session: self, seq }
    }

    /// Returns the lowest number of a write in progress.
    pub(super) fn awaited(&self) -> u64 {
        let state = lock(&self.state);
        state.awaited.first().copied().unwrap_or(state.next_seq)
    }

    /// Returns a log index that was applied recently, if one is known.
    pub(super) fn recent_index(&self) -> Option<u64> {
        lock(&self.state).applied.filter(|(_, at)| at.elapsed() < INDEX_AGE_MAX).map(|(index, _)| index)
    }

    /// Returns the memory to reserve for a response with values. A guess that is too low costs a round trip.
    pub(super) fn response_bytes(&self) -> u32 {
        lock(&self.state).response_bytes.saturating_mul(2).max(RESPONSE_BYTES_MIN)
    }

    /// Records the applied log index and the size of a response. The index replaces a higher one, because that may be
    /// from a log which has since been restored.
    pub(super) fn observe(&self, applied: u64, response_bytes: u32) {
        let mut state = lock(&self.state);
        state.applied = Some((applied, Instant::now()));
        state.response_bytes = response_bytes.max(state.response_bytes - state.response_bytes / 16);
    }
}

impl Drop for Numbered<'_> {
    fn drop(&mut self) {
        lock(&self.session.state).awaited.remove(&self.seq);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_write_in_progress_is_awaited() {
        let session = WriteSession::new(1);
        let (first, second, third) = (session.begin(), session.begin(), session.begin());
        drop(second);
        assert_eq!(session.awaited(), first.seq);
        drop(first);
        assert_eq!(session.awaited(), third.seq);
    }
}
