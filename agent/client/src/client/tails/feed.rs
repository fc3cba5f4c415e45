//! Reads the next batch of one log.

use crate::client::Client;
use crate::client::error::ClientError;
use crate::client::gaps::Cursor;
use crate::client::item::Item;
use crate::client::tail::Tail;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// A timer that fires this late shows that the runtime was blocked.
const PAUSE_MIN: Duration = Duration::from_millis(500);
/// The longest interval of that timer. It notices every pause that is long enough for a connection to time out.
const PAUSE_CHECK_INTERVAL_MAX: Duration = Duration::from_secs(2);

/// How much of one log is returned before the others get their turns. A turn never waits for a second frame.
#[derive(Clone, Copy, Debug)]
pub enum Turn {
    /// At most this many records.
    Records(usize),
    /// Records until their [size](Item::size) reaches this.
    Bytes(usize),
    /// All records that have arrived together.
    Frame,
}

/// Consecutive records of one log. There may be none if the position has moved, or the log has ended or failed.
#[derive(Debug, Default)]
pub struct Batch {
    /// The index of the log.
    pub log: usize,
    /// The records, in log order.
    pub items: std::vec::IntoIter<Item>,
    /// The offset at which the log continues after the records. `None` until the start position is resolved.
    pub end: Option<u64>,
    /// Whether the log is known to continue after `end`.
    pub is_behind: bool,
    /// The error that follows the records. It ends the log unless the tail is persistent.
    pub error: Option<ClientError>,
    /// Whether the log has no further batch.
    pub is_last: bool,
}

/// The tail of one log, and how it is read.
pub(super) struct Feed {
    pub(super) log: usize,
    pub(super) client: Client,
    pub(super) tail: Tail,
    pub(super) turn: Turn,
    pub(super) gap_check: Option<GapCheck>,
}

/// The state of a feed that reads from a cursor on.
pub(super) struct GapCheck {
    /// The position after the last batch.
    pub(super) cursor: Cursor,
    /// The stream, if all its records are selected.
    pub(super) stream: Option<String>,
    pub(super) until: Option<u64>,
}

impl Feed {
    /// Waits for the next batch, and returns the feed with it unless it is the last.
    pub(super) async fn read(mut self) -> (Option<Self>, Batch) {
        let mut items = Vec::new();
        let (result, end) = match self.gap_check.take() {
            Some(mut check) => {
                let result = self.read_checked(&mut check, &mut items).await;
                (result, Some(self.gap_check.insert(check).cursor.position))
            }
            None => (self.read_across_pauses(&mut items).await, self.tail.position()),
        };
        let is_last = result.as_ref().map_or_else(|_| !self.tail.retry_state().is_persistent(), |has_more| !has_more);
        let is_behind = self.tail.is_behind();
        let batch = Batch { log: self.log, items: items.into_iter(), end, is_behind, error: result.err(), is_last };
        ((!is_last).then_some(self), batch)
    }

    /// Waits for a record, and moves it to `items` with the rest of its turn. Returns `false` at the end. Cancel safe.
    async fn read_turn(&mut self, items: &mut Vec<Item>) -> Result<bool, ClientError> {
        let (mut next, mut bytes) = (self.tail.next().await.transpose()?, 0);
        while let Some(item) = next {
            let is_over = match self.turn {
                Turn::Records(max) => items.len() + 1 >= max,
                Turn::Bytes(max) => {
                    bytes += item.size();
                    bytes >= max
                }
                Turn::Frame => false,
            };
            items.push(item);
            next = if is_over { None } else { self.tail.take_ready() };
        }
        Ok(!items.is_empty())
    }

    /// Reads a turn, and retries a temporary error if the runtime was blocked meanwhile. The tail's timeout keeps
    /// running during such a pause, so its expiry says nothing about the log.
    async fn read_across_pauses(&mut self, items: &mut Vec<Item>) -> Result<bool, ClientError> {
        let interval = (self.client.timeout() / 2).clamp(PAUSE_MIN / 4, PAUSE_CHECK_INTERVAL_MAX);
        loop {
            let mut was_paused = false;
            let result = {
                let mut read = pin!(self.read_turn(items));
                loop {
                    let due = Instant::now() + interval;
                    let result = timeout_at(due, read.as_mut()).await;
                    was_paused |= Instant::now() >= due + PAUSE_MIN;
                    if let Ok(result) = result {
                        break result;
                    }
                }
            };
            match result {
                Err(error) if was_paused && error.is_temporary() && !self.tail.retry_state().is_persistent() => {
                    self.tail.restart(None);
                }
                result => return result,
            }
        }
    }

    /// Reads until the cursor has moved, and continues after a trim that is not a gap.
    async fn read_checked(&mut self, check: &mut GapCheck, items: &mut Vec<Item>) -> Result<bool, ClientError> {
        let GapCheck { cursor, stream, until } = check;
        loop {
            let before = cursor.position;
            self.tail.shrink_if_idle();
            let result = self.read_turn(items).await.map(|has_items| has_items || !self.tail.has_ended());
            for (index, item) in items.iter().enumerate() {
                if cursor.has_gap_before(&self.client, item) {
                    let gap = ClientError::Trimmed { position: cursor.position, first: item.offset };
                    items.truncate(index);
                    return Err(gap);
                }
                *cursor = Cursor::after(item, stream.is_some());
            }
            let end = until.filter(|_| result == Ok(false));
            cursor.position = cursor.position.max(end.or(self.tail.position()).unwrap_or(0));
            match result {
                Ok(true) if cursor.position == before => {}
                Err(error) if self.client.is_trim(&error) => {
                    match Box::pin(cursor.check_trim(&self.client, stream.as_deref())).await? {
                        (first, true) if first > cursor.position => cursor.position = first,
                        (first, _) => return Err(ClientError::Trimmed { position: cursor.position, first }),
                    }
                    self.tail.restart(Some(cursor.position));
                }
                result => return result,
            }
        }
    }
}
