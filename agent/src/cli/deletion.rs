//! Determines which records a trim or a retention policy deletes, and describes those records.
//!
//! The reads in this module fetch raw log entries, so they also see records that a stream's own retention policy hides.
//! They never cause a write to the log, so they work even if the agents' disks are full.

use super::output::{now, records, time};
use quorate_client::client::{Client, ClientError, Item};
use quorate_protocol::api::RecordFilter;
use quorate_protocol::api::ages::{AgeProtocol, AgeQuery};
use quorate_protocol::api::{Code, Holder, ReadLevel, RetentionRequest, RetentionStatus, Start, TailFrom};
use quorate_protocol::compaction::ReadGuard;

use quorate_gateway::json::pins::{self, Pin};
use quorate_raft::wal::EntryHeader;
use serde::Serialize;
use std::fmt;
use tokio::time::timeout;

/// Maximum number of attempts to find the offset for a timestamp. A search is retried only if the responding agent had
/// not yet written all committed entries to its disk.
const SEARCHES_MAX: usize = 8;

/// Returns a client for reading the log, together with the log's bounds. The bounds come from a linearizable read.
///
/// The client prefers the leader, because the leader is always up to date. It rejects agents that serve any other log.
pub(super) async fn inspect(client: &Client) -> Result<(Client, RetentionStatus), ClientError> {
    let log = client.keep(RetentionRequest::Show).await?;
    let log_id = client.status().await?.log_id;
    client.prefer_leader().await;
    Ok((log_id.map_or_else(|| client.clone(), |id| client.of_log(&id)), log))
}

/// Returns the earlier of the local time and the agent's time. If one of the two clocks runs ahead, it thus cannot make
/// records look older than they are.
pub(super) async fn earlier_clock(client: &Client) -> Result<i64, ClientError> {
    Ok(client.facts(false).await?.own.clock.wall_us.min(now()))
}

/// Returns the first timestamp of the records that may be younger than `age_us` at the time `now_us`. The leader decides,
/// because timestamps can be inaccurate. Teams may not ask, so for them the timestamps count.
pub(super) async fn young_since(client: &Client, age_us: u64, now_us: i64) -> Result<i64, ClientError> {
    if client.team().is_some() {
        return Ok(now_us.saturating_sub_unsigned(age_us));
    }
    let old_until = client.query_machine::<AgeProtocol>(&AgeQuery { age_us, now_us }).await?;
    Ok(old_until.saturating_add(1))
}

/// Returns the offset after the last record before `before`, or `log.first` if there is none. In a compacted shard that
/// can be lower than `before`, and a trim to it disturbs no reader whose position is between the two.
pub(super) async fn end_before(client: &Client, log: &RetentionStatus, before: u64) -> Result<u64, ClientError> {
    Ok(last_before(client, log, before).await?.map_or(log.first, |item| item.offset + 1))
}

/// Returns the last record before the offset `before`. Searches backwards in growing steps.
async fn last_before(client: &Client, log: &RetentionStatus, before: u64) -> Result<Option<Item>, ClientError> {
    let (mut until, mut step, mut last) = (before, 1_u64, None);
    while last.is_none() && until > log.first {
        let from = until.saturating_sub(step).max(log.first);
        let (start, read) = (Start::Offset(from), ReadLevel::After(until - 1));
        let range = TailFrom { start, until: Some(until), read, ..TailFrom::default() };
        let mut tail = client.guarded(ReadGuard::Unchecked).tail_only(range, RecordFilter::with_internal());
        while let Some(item) = tail.next().await.transpose()? {
            last = Some(item);
        }
        (until, step) = (from, step.saturating_mul(4));
    }
    Ok(last)
}

/// Returns the offset after the last record that was written before `at`, or `log.first` if there is none.
pub(super) async fn offset_at(client: &Client, log: &RetentionStatus, at: i64) -> Result<u64, ClientError> {
    if client.is_compacted() {
        let found = client.first_from(Start::Time(at), None).await?;
        return end_before(client, log, found.map_or(log.next, |item| item.offset.min(log.next))).await;
    }
    // Start with a read that may be stale. If any agent finds a matching record, that result is correct, because
    // committed records are immutable and their timestamps never decrease. Only a result of "no match" needs a
    // linearizable read. An agent with a full disk may be unable to serve such a read.
    let mut read = ReadLevel::Committed;
    for _ in 0..SEARCHES_MAX {
        let mut entries = client.entries(TailFrom { start: Start::Time(at), read, ..TailFrom::default() });
        let found = entries.next().await.transpose()?.map(|entry| entry.header().base_offset);
        if found.is_none() && read == ReadLevel::Committed {
            read = ReadLevel::Linear;
            continue;
        }
        let offset = found.unwrap_or(log.next).min(log.next).max(log.first);
        // The agent searches its disk, which may lack committed entries. Confirm the result by checking that the record
        // just before `offset` is older than `at`.
        if offset == log.first || entry_at(client, offset - 1).await?.is_none_or(|last| last.time.0 < at) {
            return Ok(offset);
        }
    }
    Err(ClientError::TimedOut { why: format!("no agent found the first record of {}", time(at, 0)) })
}

/// Estimates the offset after which the log holds `bytes` bytes. Samples entries backwards from the end of the log, at
/// growing intervals.
pub(super) async fn offset_within(client: &Client, log: &RetentionStatus, bytes: u64) -> Result<u64, ClientError> {
    let (mut offset, mut remaining) = (log.next, bytes);
    while offset > log.first && remaining > 0 {
        let Some(entry) = entry_at(client, offset - 1).await? else { return Ok(log.first) };
        let (count, size) = (u128::from(entry.count.max(1)), entry.encoded_len() as u128);
        let stride = ((log.next - offset) / 4).max(entry.count.max(1).into()).min(offset - log.first);
        let step = u128::from(stride).min((u128::from(remaining) * count).div_ceil(size));
        remaining = u128::from(remaining).saturating_sub((step * size).div_ceil(count)) as u64;
        offset -= step as u64;
    }
    Ok(offset)
}

/// Returns the header of the entry that holds the committed record at `offset`, or `None` if the record was trimmed.
async fn entry_at(client: &Client, offset: u64) -> Result<Option<EntryHeader>, ClientError> {
    let (start, until, read) = (Start::Offset(offset), Some(offset + 1), ReadLevel::After(offset));
    match client.entries(TailFrom { start, until, read, ..TailFrom::default() }).next().await {
        Some(Ok(entry)) => Ok(Some(*entry.header())),
        Some(Err(ClientError::Failed(failure))) if failure.code == Code::NotFound => Ok(None),
        Some(Err(error)) => Err(error),
        None => Err(ClientError::Protocol { why: format!("the agent sent no entry for offset {offset}") }),
    }
}

/// The oldest records of the log, which are about to be deleted.
#[derive(Debug)]
pub(super) struct Deletion {
    from: u64,
    before: u64,
    /// Timestamp of the oldest record to be deleted, if that record could be read.
    oldest: Option<i64>,
    newest: Option<i64>,
    /// The consumers and backups that still need some of the records to be deleted.
    holders: Vec<Holder>,
    /// The pins that protect records which would otherwise be deleted too.
    pins: Vec<Pin>,
}

/// The JSON form of a [`Deletion`].
#[derive(Serialize)]
pub(super) struct DeletionObject {
    records: u64,
    from: u64,
    before: u64,
    oldest_time: Option<String>,
    newest_time: Option<String>,
    held_by: Vec<String>,
    pinned_by: Vec<Pin>,
}

impl Deletion {
    /// Describes the records before offset `before` that no pin protects. Read errors are ignored, because corrupt
    /// records must remain deletable.
    pub(super) async fn read(client: &Client, log: &RetentionStatus, before: u64) -> Self {
        let mut pins = pins::read_within(client, client.timeout() / 2).await.unwrap_or_default();
        pins.retain(|pin| pin.offset < before);
        let (from, before) = (log.first, pins.first().map_or(before, |lowest| lowest.offset).max(log.first));
        let time_of = async |offset| {
            let entry = timeout(client.timeout() / 2, entry_at(client, offset)).await;
            Some(entry.ok()?.ok()??.time.0)
        };
        let is_gap = async || {
            let oldest = timeout(client.timeout() / 2, client.first_from(Start::First, None)).await;
            matches!(oldest, Ok(Ok(Some(item))) if item.offset >= before)
        };
        if from == before || client.is_compacted() && is_gap().await {
            return Self { from, before: from, oldest: None, newest: None, holders: Vec::new(), pins };
        }
        let (oldest, newest) = tokio::join!(time_of(from), time_of(before - 1));
        let holders = log.held_by.iter().filter(|holder| holder.from.is_some_and(|from| from < before));
        Self { from, before, oldest, newest, holders: holders.cloned().collect(), pins }
    }

    pub(super) fn records(&self) -> u64 {
        self.before - self.from
    }

    pub(super) fn is_empty(&self) -> bool {
        self.from == self.before
    }

    /// Returns whether a pin keeps some of the requested records from being deleted.
    pub(super) fn is_pinned(&self) -> bool {
        !self.pins.is_empty()
    }

    pub(super) fn holders(&self) -> &[Holder] {
        &self.holders
    }

    /// Returns clauses that name the consumers and backups that still need these records, and the pins that protect
    /// later ones. The caller appends the clauses to a sentence.
    pub(super) fn holders_clause(&self) -> String {
        let pins = pins::summary(&self.pins).join(", ");
        let pinned = self.is_pinned().then(|| format!("; later records stay while they are pinned by {pins}"));
        self.holders.iter().map(|holder| format!("; {holder} still needs some")).chain(pinned).collect()
    }

    pub(super) fn object(&self) -> DeletionObject {
        DeletionObject {
            records: self.records(),
            from: self.from,
            before: self.before,
            oldest_time: self.oldest.map(|at| time(at, 6)),
            newest_time: self.newest.map(|at| time(at, 6)),
            held_by: self.holders.iter().map(|holder| holder.name.clone()).collect(),
            pinned_by: self.pins.clone(),
        }
    }
}

impl fmt::Display for Deletion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", records(self.records()))?;
        if self.is_empty() {
            return Ok(());
        }
        let format_time = |at: Option<i64>| at.map_or_else(|| "an unknown time".to_owned(), |at| time(at, 0));
        let (oldest, newest) = (format_time(self.oldest), format_time(self.newest));
        write!(f, " (offsets {} to {}, written from {oldest} to {newest})", self.from, self.before - 1)
    }
}
