//! Reads records, in pages or as events.

use crate::gateway::call::Call;
use crate::gateway::cursor::Cursor;
use crate::gateway::logs::TargetParams;
#[cfg(test)]
use crate::gateway::page::PageObject;
use crate::gateway::page::PageParams;
use crate::gateway::problem::Problem;
use crate::gateway::quota::{Quota, TURN};
use crate::gateway::reader::Reader;
use crate::gateway::route_table::{Routes, routes};
use crate::gateway::selection::{Located, ReadParams, Selection};
use crate::gateway::sse::{self, LAST_EVENT_ID, POSITION_INTERVAL, Sink};
use crate::json::record::{RecordObject, Values};
use axum::response::Response;
use quorate_client::client::{ReadLevel, Start, TailFrom};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

const WAIT_MAX: Duration = Duration::from_mins(1);

pub(super) fn routes() -> Routes {
    routes! {
        get "/v1/records" => read,
        get "/v1/records/follow" => follow,
    }
}

/// Reads a page of records.
///
/// A page ends after `limit` records, 4 MiB or a second of search. Pass its `cursor` back, with the same filters, until
/// `at_end` is true.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/records", tag = "records", operation_id = "read_records",
    params(ReadParams, PageParams, TargetParams),
    responses((status = OK, description = "A page of records.", body = PageObject))
))]
async fn read(call: Call<(ReadParams, PageParams, TargetParams)>) -> Result<Response, Problem> {
    let (read, page, target) = &call.params;
    let page = page.start((&call.caller.quota, call.client.timeout()), WAIT_MAX, read.values)?;
    page.read(read.locate(&call, target, None, false).await?).await
}

/// Follows records as Server-Sent Events.
///
/// A record is an unnamed event whose `id` is a cursor. The event `position` comes first and every 15 s. An error is the
/// event `problem`, after which the stream ends.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/records/follow", tag = "records", operation_id = "follow_records",
    params(
        ReadParams, TargetParams,
        ("Last-Event-ID" = Option<String>, Header, nullable = false, description = "A cursor that overrides the start."),
    ),
    responses((status = OK, description = "The events.", body = String, content_type = "text/event-stream"))
))]
async fn follow(call: Call<(ReadParams, TargetParams)>) -> Response {
    let (read, target) = &call.params;
    let open = async {
        let resume = call.header(&LAST_EVENT_ID)?.filter(|id| !id.is_empty());
        let located = read.locate(&call, target, resume, true).await?;
        if located.cursor.positions.iter().any(|position| position.until.is_some()) {
            return Err(Problem::usage("a range has nothing to follow", "read it with GET /v1/records"));
        }
        check_may_read(&located.selection).await?;
        check_not_trimmed(&located, &call.caller.quota).await.map(|()| located)
    };
    let values = read.values.unwrap_or_default();
    sse::respond(&call, open, |located, sink| send_records(located, values, Arc::clone(&call.caller.quota), sink)).await
}

/// Fails if the next record of a log was deleted. Only now can that still be the status of the response.
async fn check_not_trimmed(Located { selection, cursor, ends }: &Located, quota: &Quota) -> Result<(), Problem> {
    for (index, (log, position)) in selection.logs.iter().zip(&cursor.positions).enumerate() {
        let may_have_gap = match selection.whole_stream().zip(position.next_seq) {
            _ if position.next >= ends[index] => false,
            _ if log.is_compacted() => true,
            Some((stream, next_seq)) => {
                let info = log.stream_info(stream).await.map_err(Problem::of_read)?;
                info.is_some_and(|info| info.records >= next_seq)
            }
            None => position.next < log.status().await.map_err(Problem::of_read)?.first,
        };
        if may_have_gap {
            let _search = quota.searches.wait_for(1).await;
            let bounds: Vec<u64> = (0..ends.len()).map(|other| if other == index { ends[index] } else { 0 }).collect();
            Reader::start(selection, cursor.clone(), Some(&bounds)).fill().await?;
        }
    }
    Ok(())
}

/// Fails if the caller's team may not read the stream. The agent checks that only when a tail starts.
async fn check_may_read(Selection { logs, from, filter }: &Selection) -> Result<(), Problem> {
    let Some(log) = logs.first().filter(|log| log.team().is_some()) else { return Ok(()) };
    let mut tail = log.tail_only(TailFrom { start: Start::End, ..from.clone() }, filter.clone());
    tail.next().await.transpose().map(drop).map_err(Problem::of_read)
}

/// Sends the records. A client that is stalled or waits for its turn has no reader, and so holds none in memory.
async fn send_records(located: Located, values: Values, quota: Arc<Quota>, mut sink: Sink) -> Result<(), Problem> {
    let Located { mut selection, mut cursor, mut ends } = located;
    selection.from.read = ReadLevel::Committed;
    sink.position(&cursor);
    sink.flush().await?;
    let mut follower = Follower { sink, values, position_at: Instant::now() + POSITION_INTERVAL };
    loop {
        if cursor.positions.iter().zip(&ends).any(|(position, end)| position.next < *end) {
            let (permit, turn_end) = (quota.catch_ups.wait_for(1).await, Instant::now() + TURN);
            let must_yield = || Instant::now() >= turn_end && quota.catch_ups.is_exhausted();
            cursor = follower.forward(Reader::start(&selection, cursor, Some(&ends)), must_yield).await?;
            drop(permit);
            follower.sink.flush().await?;
        } else {
            cursor = follower.forward(Reader::start(&selection, cursor, None), || false).await?;
            follower.sink.flush().await?;
            ends = Box::pin(selection.ends()).await?;
        }
    }
}

struct Follower {
    sink: Sink,
    values: Values,
    /// When the next event `position` is due.
    position_at: Instant,
}

impl Follower {
    /// Sends records until the reader ends, the client stalls or `must_yield` is true. Returns the cursor behind them.
    async fn forward(&mut self, mut reader: Reader, must_yield: impl Fn() -> bool) -> Result<Cursor, Problem> {
        let Self { sink, values, position_at } = self;
        let start = reader.cursor().clone();
        while sink.try_flush().await && !(must_yield() && *reader.cursor() != start) {
            match timeout_at(*position_at, reader.fill()).await {
                Ok(Ok(false)) => break,
                Ok(Err(problem)) => return Err(problem),
                Ok(Ok(true)) | Err(_) => {}
            }
            while !sink.is_full()
                && reader.offer(|item, id| sink.try_event(Some(id), &RecordObject::new(item, *values)))
            {}
            if Instant::now() >= *position_at {
                *position_at = Instant::now() + POSITION_INTERVAL;
                sink.position(reader.cursor());
            }
        }
        Ok(reader.cursor().clone())
    }
}
