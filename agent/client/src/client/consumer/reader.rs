//! Reads a consumer's records, and stops at a [gap](crate::client::gaps).

use crate::client::error::ClientError;
use crate::client::gaps::Cursor;
use crate::client::item::Item;
use crate::client::tail::Tail;
use crate::client::{Client, backoff, last};
use quorate_protocol::api::{
    Code, Commit, ConsumerInfo, Effect, Failure, ReadLevel, Reason, RecordFilter, Start, TailFrom,
};
use quorate_protocol::compaction::ReadGuard;
use quorate_raft::mutant;
use std::pin::pin;
use std::time::Duration;

impl Cursor {
    pub(super) fn of(info: &ConsumerInfo) -> Self {
        Self { position: info.position, next_seq: info.number }
    }

    pub(super) fn commit(self, consumer: &str, token: u64) -> Commit {
        Commit { consumer: consumer.into(), token, position: self.position, number: self.next_seq.unwrap_or(0) }
    }
}

/// Reads the records of a consumer from a [`Cursor`] on.
#[derive(Debug)]
pub(super) struct ConsumerReader {
    client: Client,
    stream: Option<String>,
    /// The position after the last returned record.
    cursor: Cursor,
    until: Option<u64>,
    state: ReaderState,
}

#[derive(Debug)]
enum ReaderState {
    /// No tail is open yet.
    Closed,
    Open(Tail),
    /// The log was trimmed past the reader's position, and it is not known yet whether any of this consumer's records
    /// were deleted.
    Trimmed,
    /// The tail has reached the offset at which reading ends. The reader must still check whether the stream's
    /// retention policy hid unread records just before that offset.
    Ended,
    /// The tail has ended, but compaction may have replaced some of its records by later ones.
    AtEnd,
    /// Records are missing before this offset.
    Gap(u64),
}

impl ConsumerReader {
    pub(super) fn new(client: Client, stream: Option<String>, from: Cursor, until: Option<u64>) -> Self {
        Self { client, stream, cursor: from, until, state: ReaderState::Closed }
    }

    fn stream(&self) -> Option<&str> {
        self.stream.as_deref()
    }

    /// Waits for the next record, and returns it together with the other records that arrived in the same network
    /// frame. Returns an empty list at the end.
    pub(super) async fn next_chunk(&mut self) -> Result<Vec<Item>, ClientError> {
        let mut chunk = Vec::from_iter(self.next().await?);
        // Ignoring an error here is safe: while a record is buffered, the only possible error is a gap, which the next
        // call reports again.
        while matches!(&self.state, ReaderState::Open(tail) if tail.is_ready())
            && let Ok(Some(item)) = self.next().await
        {
            chunk.push(item);
        }
        Ok(chunk)
    }

    async fn next(&mut self) -> Result<Option<Item>, ClientError> {
        loop {
            self.state = match &mut self.state {
                ReaderState::Closed => {
                    let (start, stream) = (Start::Offset(self.cursor.position), self.stream.clone());
                    let from = TailFrom { start, stream, until: self.until, follow: true, ..TailFrom::default() };
                    // The consumer skips the records of internal streams itself, so that its position passes them.
                    ReaderState::Open(self.client.tail_only(from, RecordFilter::with_internal()).persistent())
                }
                ReaderState::Open(tail) => match next_unless_refused(tail, self.client.timeout()).await {
                    Some(Ok(item)) if self.cursor.has_gap_before(&self.client, &item) => ReaderState::Gap(item.offset),
                    Some(Ok(item)) => {
                        self.cursor = Cursor::after(&item, self.stream.is_some());
                        return Ok(Some(item));
                    }
                    Some(Err(error)) if self.client.is_trim(&error) => ReaderState::Trimmed,
                    Some(Err(error)) => return Err(error),
                    None => ReaderState::AtEnd,
                },
                ReaderState::AtEnd => match self.client.base_info(self.stream(), ReadLevel::Linear).await?.boundary {
                    boundary if self.until.is_some_and(|until| until < boundary) => {
                        self.until = Some(boundary);
                        ReaderState::Closed
                    }
                    _ => ReaderState::Ended,
                },
                ReaderState::Ended => {
                    let (Some(stream), Some(until)) = (self.stream(), self.until) else { return Ok(None) };
                    let last = self.client.stream_info(stream).await?.and_then(|info| info.last_offset);
                    if last.is_none_or(|last| !(self.cursor.position..until).contains(&last)) {
                        return Ok(None);
                    }
                    ReaderState::Gap(until)
                }
                ReaderState::Trimmed => match self.cursor.check_trim(&self.client, self.stream.as_deref()).await {
                    Ok((first, true)) => {
                        self.cursor.position = self.cursor.position.max(first);
                        ReaderState::Closed
                    }
                    Ok((first, false)) => ReaderState::Gap(first),
                    Err(error) if error.is_temporary() || self.client.is_trim(&error) => {
                        backoff::pause().await;
                        ReaderState::Trimmed
                    }
                    Err(error) => return Err(error),
                },
                ReaderState::Gap(first) if mutant!(ConsumerSkipsGap) => {
                    self.cursor = Cursor { position: *first, next_seq: None };
                    ReaderState::Closed
                }
                ReaderState::Gap(first) => {
                    return Err(ClientError::Trimmed { position: self.cursor.position, first: *first });
                }
            };
        }
    }
}

/// Returns the next record of a persistent `tail`. Fails if the agent has no capacity for the tail after `timeout`, because
/// the consumer would otherwise hold its lease, and get nothing.
async fn next_unless_refused(tail: &mut Tail, timeout: Duration) -> Option<Result<Item, ClientError>> {
    let trouble = (!tail.is_ready()).then(|| tail.trouble_reporter());
    let mut next = pin!(tail.next());
    let Some(trouble) = trouble else { return next.await };
    loop {
        if let Ok(next) = tokio::time::timeout(timeout, &mut next).await {
            return next;
        }
        if let Some(refusal) = trouble().filter(|error| error.has_reason(Reason::TooManyReaders)) {
            return Some(Err(refusal));
        }
    }
}

/// Resolves `start` to a cursor in the current log. With a stream, [`Start::BeforeEnd`] counts only that stream's
/// records.
pub(super) async fn resolve_cursor(client: &Client, start: Start, stream: Option<&str>) -> Result<Cursor, ClientError> {
    let end = client.barrier().await?;
    let found = match (start, stream) {
        (Start::End, _) => None,
        (Start::Offset(offset), _) if offset > end => {
            let what = format!("offset {offset} does not exist yet: the next record gets {end}");
            let hint = format!("begin at {end} or before");
            return Err(ClientError::Failed(Failure { code: Code::NotFound, effect: Effect::NotApplied, what, hint }));
        }
        // The first offset shows the leader that the consumer starts without a state.
        (Start::First, _) if client.is_compacted() => {
            let position = client.base_info(stream, ReadLevel::Linear).await?.first;
            let oldest = if stream.is_some() { client.first_from(start, stream).await? } else { None };
            return Ok(Cursor { position, next_seq: oldest.map(|item| item.stored.seq) });
        }
        (Start::BeforeEnd(back), _) if client.is_compacted() => {
            let from = TailFrom { stream: stream.map(Into::into), read: ReadLevel::Linear, ..TailFrom::default() };
            let last = Box::pin(last::offset_range(client, (&from, &RecordFilter::default()), back)).await?;
            client.first_from(Start::Offset(last.from), stream).await?
        }
        (Start::BeforeEnd(back), Some(stream)) => {
            let before = client.stream_info(stream).await?.map_or(0, |info| info.records.saturating_sub(back));
            let mut tail = client.tail(TailFrom {
                stream: Some(stream.into()),
                read: ReadLevel::Committed,
                ..TailFrom::default()
            });
            loop {
                match tail.next().await.transpose()? {
                    Some(item) if item.stored.seq <= before => {}
                    found => break found,
                }
            }
        }
        _ => client.first_from(start, stream).await?,
    };
    let position = found.as_ref().map_or(end, |item| item.offset);
    Ok(Cursor { position, next_seq: stream.and(found).map(|item| item.stored.seq) })
}

/// Returns `client` with the boundary that the consumer `name` got when it was created or last moved.
pub(super) async fn with_guard_of(client: Client, name: &str) -> Result<Client, ClientError> {
    while client.is_compacted() {
        match client.consumer_info(name).await {
            Err(error) if error.is_temporary() => backoff::pause().await,
            info => return Ok(client.guarded(ReadGuard::Since(info?.and_then(|info| info.boundary).unwrap_or(0)))),
        }
    }
    Ok(client)
}

/// Fails if `start` is an offset, which a program may have stored with its state, and tombstones after it are purged.
pub(super) async fn check_stored_offset(
    client: &Client,
    start: Start,
    stream: Option<&str>,
) -> Result<(), ClientError> {
    let Start::Offset(offset) = start else { return Ok(()) };
    Box::pin(client.check_tombstones(stream, offset)).await.map(drop)
}
