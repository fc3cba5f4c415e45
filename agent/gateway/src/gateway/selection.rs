//! What a read selects: the logs, the filters, and the position at which it starts.

use super::call::Call;
use super::cursor::{Cursor, LogTag, Position};
use super::logs::{Logs, TargetParams};
use super::problem::{Problem, ProblemCode};
use super::query::{ReadParam, header_pairs};
use super::quota::Quota;
use crate::json::record::Values;
use crate::json::time::now;
use futures_util::future::try_join_all;
use quorate_client::client::last::{self, Newest};
use quorate_client::client::{Client, ClientError, ReadLevel, RecordFilter, Start, TailFrom, gaps};
use quorate_protocol::compaction::{BaseInfo, ReadGuard};
use quorate_protocol::limits::{check_key, check_readable_stream};
use quorate_protocol::offsets::{self, LogPosition};
use serde::Deserialize;

/// The largest N in `offset=-N` for several shards. The positions of that many records are held in memory.
const NEWEST_MAX: u64 = 10_000;

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(super) struct ReadParams {
    /// Where to start: `start` (the default), `end`, an offset, `-N` (the last N that match), `A:B`, or a time such as
    /// `@2026-11-20T15:00:00Z` or `@-1h`.
    offset: Option<String>,
    /// Continues where an earlier response has ended.
    cursor: Option<String>,
    /// Only records of this stream.
    stream: Option<String>,
    /// Only records with this key.
    key: Option<String>,
    /// Only records of this type.
    r#type: Option<String>,
    /// Only records with this header, as `NAME=VALUE`. It may be repeated.
    #[serde(default)]
    #[cfg_attr(test, param(required = false))]
    header: Vec<String>,
    /// Only records with this correlation id.
    correlation: Option<String>,
    #[cfg_attr(test, param(inline))]
    read: Option<ReadParam>,
    #[cfg_attr(test, param(inline))]
    pub(super) values: Option<Values>,
}

/// The records that are read.
#[derive(Clone)]
pub(super) struct Selection {
    /// The logs. These clients fail if a log is replaced.
    pub(super) logs: Vec<Client>,
    /// The stream, the key and the read level.
    pub(super) from: TailFrom,
    pub(super) filter: RecordFilter,
}

/// A read whose start is known.
pub(super) struct Located {
    pub(super) selection: Selection,
    pub(super) cursor: Cursor,
    /// The end of each log, at the read level.
    pub(super) ends: Vec<u64>,
}

impl ReadParams {
    /// Resolves the parameters. `resume` is a cursor that overrides them.
    pub(super) async fn locate<P: Sync>(
        &self,
        call: &Call<P>,
        target: &TargetParams,
        resume: Option<&str>,
        follows: bool,
    ) -> Result<Located, Problem> {
        self.stream.as_deref().map_or(Ok(()), check_readable_stream)?;
        self.key.as_deref().map_or(Ok(()), check_key)?;
        let filter = RecordFilter::new(self.r#type.clone(), self.correlation.clone(), header_pairs(&self.header)?);
        let (stream, key, read) = (self.stream.clone(), self.key.clone(), self.read.unwrap_or_default().0);
        if self.offset.is_some() && self.cursor.is_some() {
            return Err(Problem::usage("offset and cursor exclude each other", "send only the cursor to continue"));
        }
        let position = parse_offset(self.offset.as_deref().unwrap_or("start"))?;
        let cursor = resume.or(self.cursor.as_deref()).map(Cursor::parse).transpose()?;
        call.check_serves_reads()?;
        let logs = call.logs(target).await?;
        let clients = match (&logs, key.as_deref().filter(|key| !key.is_empty())) {
            (Logs::Topic(topic, _), Some(key)) => {
                let needs_all = match &cursor {
                    Some(cursor) => cursor.positions.len() > 1,
                    // Kafka's producers may yet write the key.
                    None => follows && check_position(position, 2).is_ok() && !matches!(read, ReadLevel::After(_)),
                };
                let elsewhere = topic.has_key_elsewhere(key, stream.as_deref(), read);
                if needs_all || elsewhere.await.map_err(Problem::of_read)? {
                    logs.clients()
                } else {
                    vec![logs.of_key(key)]
                }
            }
            _ => logs.clients(),
        };
        check_position(position, clients.len())?;
        if clients.len() > 1 && matches!(read, ReadLevel::After(_)) {
            return Err(Problem::usage("read=after= needs the one shard that has this offset", "add shard"));
        }
        let (tag, logs) = LogTag::bind(&clients).await?;
        let selection = Selection { logs, from: TailFrom { stream, key, read, ..TailFrom::default() }, filter };
        match cursor {
            Some(cursor) => selection.resume(tag, cursor).await,
            None => selection.start(tag, position, &call.caller.quota).await,
        }
    }
}

/// Waits until the agent has the record at `offset`, and returns the end of its log.
async fn wait_for_record(log: &Client, offset: u64) -> Result<u64, Problem> {
    log.wait_for(offset.saturating_add(1)).await.map_err(|error| match error {
        ClientError::TimedOut { .. } => Problem::new(
            ProblemCode::NoQuorum,
            format!("the record at offset {offset} did not reach this agent in time"),
            "check that the record was appended; if so, retry later or use another agent",
        ),
        error => Problem::of_read(error),
    })
}

pub(super) fn parse_offset(text: &str) -> Result<LogPosition, Problem> {
    // An unescaped plus sign arrives as a space.
    let text = text.strip_prefix(' ').map_or_else(|| text.to_owned(), |count| format!("+{count}"));
    offsets::parse(&text, now()).map_err(|error| Problem::usage(error.to_string(), "correct the parameter offset"))
}

/// Fails if `position` names an offset, and there are several logs.
pub(super) fn check_position(position: LogPosition, logs: usize) -> Result<(), Problem> {
    if logs > 1 && (position.until.is_some() || matches!(position.start, Start::Offset(_) | Start::AfterFirst(_))) {
        return Err(Problem::usage(
            "each shard of a topic has its own offsets",
            "add shard, or use start, end or a time",
        ));
    }
    Ok(())
}

impl Selection {
    /// Returns the stream, if all its records are selected.
    pub(super) fn whole_stream(&self) -> Option<&str> {
        gaps::whole_stream(&self.from, &self.filter)
    }

    /// Returns whether every record is selected.
    pub(super) fn is_all(&self) -> bool {
        let has_team = self.logs.iter().any(|log| log.team().is_some());
        self.from.stream.is_none() && self.from.key.is_none() && self.filter.is_all() && !has_team
    }

    /// Continues at `cursor`. Waits if this agent is behind the one that has made it.
    pub(super) async fn resume(self, tag: LogTag, mut cursor: Cursor) -> Result<Located, Problem> {
        cursor.check(tag, self.logs.len())?;
        if cursor.stream.as_deref() != self.whole_stream() {
            cursor.stream = self.whole_stream().map(str::to_owned);
            cursor.positions.iter_mut().for_each(|position| position.next_seq = None);
        }
        let end = async |(log, position): (&Client, &Position)| match self.end(log).await? {
            end if end >= position.next => Ok(end),
            _ if self.from.read == ReadLevel::Linear => {
                Err(Problem::bad_cursor("the cursor is beyond the end of the log"))
            }
            _ => wait_for_record(log, position.next - 1).await,
        };
        let mut ends = Vec::new();
        for pair in self.logs.iter().zip(&cursor.positions) {
            ends.push(end(pair));
        }
        let ends = try_join_all(ends).await?;
        Ok(Located { selection: self, cursor, ends })
    }

    async fn start(
        self,
        tag: LogTag,
        LogPosition { start, until }: LogPosition,
        quota: &Quota,
    ) -> Result<Located, Problem> {
        let mut ends = self.ends().await?;
        let too_slow =
            |_| Problem::new(ProblemCode::Busy, "the start was not found in time", "start at a time instead");
        let timeout = self.logs.first().map(Client::timeout).unwrap_or_default();
        let starts = tokio::time::timeout(timeout, self.find_starts(start, &ends)).await.map_err(too_slow)??;
        ends.iter_mut().zip(&starts).for_each(|(end, start)| *end = (*end).max(*start));
        let numbers: Vec<_> =
            self.logs.iter().zip(&starts).map(|(log, next)| self.next_seq(log, *next, quota)).collect();
        let numbers = try_join_all(numbers).await.map_err(Problem::of_read)?;
        let position = |((next, next_seq), base): ((u64, _), BaseInfo)| {
            let is_stored = matches!(start, Start::Offset(_)) && until != next.checked_add(1);
            let boundary = base.boundary_for(is_stored.then_some(next));
            let range_boundary = until.and(Some(base.boundary)).filter(|boundary| *boundary > 0);
            Position {
                next,
                next_seq,
                until,
                range_boundary,
                boundary: (boundary > next).then_some(boundary),
                ..Position::default()
            }
        };
        let positions = starts.into_iter().zip(numbers).zip(self.bases().await?).map(position).collect();
        let cursor = Cursor { tag, stream: self.whole_stream().map(str::to_owned), positions };
        Ok(Located { selection: self, cursor, ends })
    }

    /// Returns the sequence number of the first record from the offset `next` on, if one whole stream is selected.
    async fn next_seq(&self, log: &Client, next: u64, quota: &Quota) -> Result<Option<u64>, ClientError> {
        let Some(stream) = self.whole_stream() else { return Ok(None) };
        let _search = quota.searches.wait_for(1).await;
        let Some(info) = log.stream_info(stream).await? else { return Ok(Some(1)) };
        if info.ends_before(next) {
            return Ok(Some(info.records + 1));
        }
        match log
            .guarded(ReadGuard::Unchecked)
            .tail(TailFrom { start: Start::Offset(next), ..self.from.clone() })
            .next()
            .await
        {
            Some(Ok(first)) => Ok(Some(first.stored.seq)),
            // The reader reports the trim.
            Some(Err(error)) if log.is_trim(&error) => Ok(None),
            Some(Err(error)) => Err(error),
            None => Ok(Some(info.records + 1)),
        }
    }

    /// Describes the base of each log.
    pub(super) async fn bases(&self) -> Result<Vec<BaseInfo>, Problem> {
        let requests: Vec<_> =
            self.logs.iter().map(|log| log.base_info(self.from.stream.as_deref(), self.from.read)).collect();
        try_join_all(requests).await.map_err(Problem::of_read)
    }

    /// Returns the end of each log, at the read level.
    pub(super) async fn ends(&self) -> Result<Vec<u64>, Problem> {
        try_join_all(self.logs.iter().map(|log| self.end(log)).collect::<Vec<_>>()).await
    }

    /// Returns the offset after the last record of `log`, at the read level.
    async fn end(&self, log: &Client) -> Result<u64, Problem> {
        match self.from.read {
            ReadLevel::Linear | ReadLevel::Auto => log.barrier().await.map_err(|error| match Problem::of_read(error) {
                problem if problem.is_outage() => {
                    problem.with_hint("retry later, or accept what the agent knows to be committed with read=committed")
                }
                problem => problem,
            }),
            ReadLevel::After(offset) => wait_for_record(log, offset).await,
            ReadLevel::Committed => last::end(log, ReadLevel::Committed).await.map_err(Problem::of_read),
        }
    }

    async fn find_starts(&self, start: Start, ends: &[u64]) -> Result<Vec<u64>, Problem> {
        let (Start::BeforeEnd(count), 2..) = (start, ends.len()) else {
            let starts: Vec<_> =
                self.logs.iter().zip(ends).map(|(log, end)| self.find_start(log, start, *end)).collect();
            return try_join_all(starts).await;
        };
        if count > NEWEST_MAX {
            return Err(Problem::usage(format!("-N is at most {NEWEST_MAX} for a topic"), "start at a time instead"));
        }
        let newest = Newest::new(count);
        let reads: Vec<_> = self.logs.iter().map(|log| newest.read(log, (&self.from, &self.filter), None)).collect();
        let ends = try_join_all(reads).await.map_err(Problem::of_read)?;
        let first = |(log, end): (&Client, u64)| newest.first_in(log.shard_number()).unwrap_or(end);
        Ok(self.logs.iter().zip(ends).map(first).collect())
    }

    async fn find_start(&self, log: &Client, start: Start, end: u64) -> Result<u64, Problem> {
        let found = match start {
            Start::End => Ok(end),
            Start::Offset(offset) if offset <= end => Ok(offset),
            Start::Offset(offset) => {
                let what = format!("offset {offset} does not exist yet: the next record gets {end}");
                return Err(Problem::not_found(what, format!("start at {end} or before")));
            }
            Start::First => log.status().await.map(|status| status.first),
            Start::AfterFirst(count) => log.status().await.map(|status| status.first.saturating_add(count).min(end)),
            Start::BeforeEnd(count) => {
                last::offset_range(log, (&self.from, &self.filter), count).await.map(|it| it.from)
            }
            Start::Time(_) => {
                let first = log.tail(TailFrom { start, read: self.from.read, ..TailFrom::default() }).next().await;
                first.transpose().map(|first| first.map_or(end, |item| item.offset))
            }
        };
        found.map_err(Problem::of_read)
    }
}
