//! Finds the earliest and the latest offset of a partition, and serves ListOffsets.
//!
//! A stream begins after its last deleted or hidden record. Its first retained record is no substitute, because the
//! offsets between the two belong to consumers that have missed nothing. A whole shard begins at its first visible record,
//! and so does a partition of two streams.

use super::codec::response::Position;
use super::error::{Error, ErrorCode};
use super::partition::Partition;
use super::time_index::{TimeIndexes, Wanted};
use quorate_client::client::{ClientError, ReadLevel, RecordFilter, Start, TailFrom};
use quorate_protocol::api::deletions::DeletedEnd;

impl Partition {
    /// Returns the offset after the partition's last record. `log_end` is an offset that this agent has reached.
    pub(super) async fn high_watermark(&self, log_end: u64) -> Result<u64, ClientError> {
        let mut end = if self.stream.is_some() { self.view.start } else { log_end };
        for stream in self.streams() {
            let info = self.log.stream_info(stream).await?;
            end = end.max(info.map_or(0, |info| info.last_offset.map_or(log_end, |last| last + 1)));
        }
        Ok(end)
    }

    /// Serves ListOffsets for this partition. The result is linearizable.
    pub(super) async fn offset_at(&self, time_ms: i64, indexes: &TimeIndexes) -> Result<Position, Error> {
        const LATEST: i64 = -1;
        const EARLIEST: i64 = -2;
        const LATEST_TIMESTAMP: i64 = -3;
        match time_ms {
            LATEST_TIMESTAMP if self.traits.keeps_timestamps => return indexes.search(self, Wanted::Latest).await,
            0.. if self.traits.keeps_timestamps => return indexes.search(self, Wanted::From(time_ms)).await,
            0.. => return self.first_appended_from(time_ms).await.map_err(Error::of_read),
            _ => {}
        }
        let (_, end) = self.confirmed_ends().await.map_err(Error::of_read)?;
        let offset = match time_ms {
            LATEST => end,
            EARLIEST => self.earliest().await.map_err(Error::of_read)?.map_or(end, |it| it.clamp(self.view.start, end)),
            _ => {
                return Err(Error::new(
                    ErrorCode::UnsupportedVersion,
                    "only the earliest and latest offsets can be listed",
                ));
            }
        };
        Ok(Position { offset: offset as i64, ..Position::NONE })
    }

    async fn first_appended_from(&self, time_ms: i64) -> Result<Position, ClientError> {
        let mut found = self.first_from(Start::Time(time_ms.saturating_mul(1000))).await?;
        if found.as_ref().is_some_and(|item| item.offset < self.view.start) {
            found = self.first_from(Start::Offset(self.view.start)).await?;
        }
        Ok(found.map_or(Position::NONE, |item| Position::new(item.offset, item.time)))
    }

    /// Returns the high watermark for a reader that starts at `offset`, or `None` if that is beyond the partition's end.
    pub(super) async fn end_from(&self, offset: u64) -> Result<Option<u64>, ClientError> {
        // A native seek may put a group anywhere in the main log. After a topic with shards, such an offset may also be
        // one of those shards, and would skip the records before it.
        let is_within = |log_end: u64, end: u64| offset <= if self.view.follows_shards { end } else { log_end };
        let log_end = self.log.wait_for(0).await?;
        let end = self.high_watermark(log_end).await?;
        if is_within(log_end, end) {
            return Ok(Some(end));
        }
        // `OFFSET_OUT_OF_RANGE` makes the client skip or repeat everything, so it must not come from a lagging replica.
        let (log_end, end) = self.confirmed_ends().await?;
        Ok(is_within(log_end, end).then_some(end))
    }

    /// Returns the end of the log and the high watermark. The result is linearizable.
    async fn confirmed_ends(&self) -> Result<(u64, u64), ClientError> {
        // The stream's state may come from another replica than the barrier, so it needs its own.
        let current = Self { log: self.log.read_your_writes(), ..self.clone() };
        let log_end = self.log.barrier().await?;
        Ok((log_end, current.high_watermark(log_end).await?))
    }

    /// Returns the lowest offset that may be fetched, or `None` if that is the high watermark.
    async fn earliest(&self) -> Result<Option<u64>, ClientError> {
        let stream = match self.only_stream() {
            Some(stream) => stream,
            None if self.log.is_compacted() => {
                return Ok(Some(self.log.base_info(None, ReadLevel::Linear).await?.first));
            }
            None => return Ok(self.first_from(Start::First).await?.map(|item| item.offset)),
        };
        let from = TailFrom { stream: Some(stream.into()), read: ReadLevel::Linear, ..TailFrom::default() };
        let (mut tail, mut hidden_end) = (self.log.tail_only(from, RecordFilter::with_placeholders()), None);
        while let Some(item) = tail.next().await.transpose()? {
            match item.stored.seq {
                _ if item.is_placeholder() => hidden_end = Some(item.offset + 1),
                1 => return Ok(Some(0)),
                _ => break,
            }
        }
        drop(tail);
        Ok(if hidden_end.is_some() { hidden_end } else { Some(self.log.deleted_end(stream).await?.max) })
    }

    /// Returns where a reader at `position` continues after its tail has reported a trim.
    pub(super) async fn skip_trim(&self, position: u64) -> Result<u64, Error> {
        self.stream.as_ref().ok_or(ErrorCode::OffsetOutOfRange)?;
        let end = self.deleted_end().await.map_err(Error::of_read)?;
        if (end.max..end.log_first).contains(&position) {
            return Ok(end.log_first);
        }
        Err(if position < end.min { ErrorCode::OffsetOutOfRange } else { ErrorCode::NotLeaderOrFollower }.into())
    }

    /// Returns the bounds of the offset after the last deleted record of any of the partition's streams.
    async fn deleted_end(&self) -> Result<DeletedEnd, ClientError> {
        let mut all = DeletedEnd { min: 0, max: 0, log_first: u64::MAX };
        for stream in self.streams() {
            let DeletedEnd { min, max, log_first } = self.log.deleted_end(stream).await?;
            all = DeletedEnd { min: min.max(all.min), max: max.max(all.max), log_first: log_first.min(all.log_first) };
        }
        Ok(all)
    }

    /// Returns whether the hidden record at `offset` precedes the earliest offset. It may follow visible records
    /// of the partition's other streams, which must stay readable. `oldest` caches where the search for those starts.
    pub(super) async fn begins_after(&self, offset: u64, oldest: &mut u64) -> Result<bool, ClientError> {
        if self.only_stream().is_some() {
            return Ok(true);
        }
        let visible = match self.first_from(Start::Offset(*oldest)).await {
            Err(error) if self.log.is_trim(&error) => self.first_from(Start::First).await,
            found => found,
        };
        *oldest = visible?.map_or(u64::MAX, |item| item.offset);
        Ok(offset < *oldest)
    }
}
