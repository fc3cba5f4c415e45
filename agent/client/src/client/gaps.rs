//! Detects gaps, which are records that became unavailable before their reader got them.
//!
//! A reader of one whole stream detects gaps by that stream's sequence numbers: a jump is a gap, whether a trim or the
//! stream's retention policy has caused it, and a trim that deleted only records of other streams is not. For any other
//! reader, every trim that passes its position is a gap.
//!
//! Compaction also leaves jumps, so the readers of a compacted shard ask which records trims have deleted.

use super::Client;
use super::error::ClientError;
use super::item::Item;
use quorate_protocol::api::deletions::{DeletedEnd, DeletionProtocol};
use quorate_protocol::api::{RecordFilter, Start, StreamInfo, TailFrom};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a request waits for the leader to record which streams a trim has affected.
const REPORT_WAIT: Duration = Duration::from_secs(1);
const REPORT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A position in the log, with the sequence number that lets a reader of one stream detect a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    /// The next offset to read.
    pub position: u64,
    /// The sequence number of the next record, if one whole stream is read and it is known.
    pub next_seq: Option<u64>,
}

/// Where a reader continues.
#[derive(Clone, Copy, Debug)]
pub enum Located {
    /// No record is missing, and the reader has none before this offset.
    Intact(u64),
    /// Records are missing before this cursor.
    Gap(Cursor),
}

/// Returns the stream, if `from` and `filter` select all its records and no others.
#[must_use]
pub fn whole_stream<'a>(from: &'a TailFrom, filter: &RecordFilter) -> Option<&'a str> {
    from.stream.as_deref().filter(|_| from.key.is_none() && filter.is_all())
}

impl Cursor {
    /// Returns the cursor just after `item`.
    #[must_use]
    pub fn after(item: &Item, reads_one_stream: bool) -> Self {
        Self {
            position: item.offset + 1,
            next_seq: (reads_one_stream && !item.is_placeholder()).then_some(item.stored.seq + 1),
        }
    }

    /// Returns the cursor just before `item`, for a reader of its stream.
    #[must_use]
    pub fn before(item: &Item) -> Self {
        Self { position: item.offset, next_seq: Some(item.stored.seq) }
    }

    /// Returns whether records are missing between this cursor and `item`, the next record that was read.
    #[must_use]
    pub fn has_gap_before(self, client: &Client, item: &Item) -> bool {
        self.next_seq.is_some_and(|next_seq| item.stored.seq > next_seq) && !client.is_compacted()
    }

    /// Finds the reader's next record. `end` is the result of a barrier, and the state of the `stream` is not older.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn locate(
        self,
        client: &Client,
        stream: Option<(&str, &StreamInfo)>,
        end: u64,
    ) -> Result<Located, ClientError> {
        let (stream, info) = stream.unzip();
        if client.is_compacted() {
            return Ok(match self.check_compacted(client, stream).await? {
                (first, true) => Located::Intact(first.max(self.position)),
                (position, false) => Located::Gap(Self { position, ..self }),
            });
        }
        if info.zip(self.next_seq).is_some_and(|(info, next_seq)| info.records < next_seq) {
            return Ok(Located::Intact(end));
        }
        let (mut next, mut is_trimmed) = (client.first_from(Start::Offset(self.position), stream).await, false);
        while next.as_ref().is_err_and(|error| client.is_trim(error)) {
            (next, is_trimmed) = (client.first_from(Start::First, stream).await, true);
        }
        Ok(match (info, next?) {
            (None, _) if !is_trimmed => Located::Intact(self.position),
            (None, next) => Located::Gap(Self { position: next.map_or(end, |item| item.offset), next_seq: None }),
            (Some(_), Some(item)) if self.has_gap_before(client, &item) => Located::Gap(Self::before(&item)),
            (Some(_), Some(item)) => Located::Intact(item.offset),
            (Some(info), None) => {
                let position = info.last_offset.map_or(end, |last| end.max(last + 1));
                Located::Gap(Self { position, next_seq: Some(info.records + 1) })
            }
        })
    }

    /// Returns the first offset of a compacted shard, and whether trims have spared the unread records of `stream`.
    async fn check_compacted(self, client: &Client, stream: Option<&str>) -> Result<(u64, bool), ClientError> {
        let first = client.check_tombstones(stream, self.position).await?;
        let Some(stream) = stream.filter(|_| self.position < first) else { return Ok((first, self.position >= first)) };
        let deleted = client.deleted_end(stream).await?;
        Ok((deleted.log_first, self.position >= deleted.max))
    }

    /// Returns the log's first available offset after a trim has passed this cursor, and whether the unread records of
    /// `stream` have survived.
    pub(super) async fn check_trim(self, client: &Client, stream: Option<&str>) -> Result<(u64, bool), ClientError> {
        if client.is_compacted() {
            return self.check_compacted(client, stream).await;
        }
        let end = client.barrier().await?;
        let first = client.first_from(Start::First, None).await?.map_or(end, |item| item.offset);
        let Some(stream) = stream.filter(|_| self.next_seq.is_some()) else { return Ok((first, false)) };
        let info = client.stream_info(stream).await?.unwrap_or_default();
        let located = Self { position: first, ..self }.locate(client, Some((stream, &info)), end).await?;
        Ok((first, matches!(located, Located::Intact(_))))
    }
}

impl Client {
    #[doc(hidden)]
    pub async fn deleted_end(&self, stream: &str) -> Result<DeletedEnd, ClientError> {
        let (stream, deadline) = (stream.to_owned(), Instant::now() + REPORT_WAIT);
        loop {
            let end = self.query_machine::<DeletionProtocol>(&stream).await?;
            if end.min == end.max || Instant::now() >= deadline {
                return Ok(end);
            }
            sleep(REPORT_POLL_INTERVAL).await;
        }
    }
}
