//! Reads records, in pages or as events.

use crate::gateway::call::Call;
use crate::gateway::logs::TargetParams;
use crate::gateway::page::{PageObject, PageParams};
use crate::gateway::problem::Problem;
use crate::gateway::reader::Reader;
use crate::gateway::selection::{Located, ReadParams};
use crate::gateway::sse::{self, LAST_EVENT_ID, POSITION_INTERVAL, Sink};
use crate::json::record::{RecordObject, Values};
use axum::response::Response;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

const WAIT_MAX: Duration = Duration::from_secs(60);

pub(super) fn routes() -> OpenApiRouter {
    OpenApiRouter::new().routes(routes!(read)).routes(routes!(follow))
}

/// Reads a page of records.
///
/// A page ends after `limit` records, 4 MiB or a second of search. Pass its `cursor` back, with the same filters, until
/// `at_end` is true.
#[utoipa::path(
    get, path = "/v1/records", tag = "records", operation_id = "read_records",
    params(ReadParams, PageParams, TargetParams),
    responses((status = OK, description = "A page of records.", body = PageObject))
)]
async fn read(call: Call<(ReadParams, PageParams, TargetParams)>) -> Result<Response, Problem> {
    let (read, page, target) = &call.params;
    let page = page.start((&call.caller.quota, call.client.timeout()), WAIT_MAX, read.values)?;
    page.read(read.locate(&call, target, None).await?).await
}

/// Follows records as Server-Sent Events.
///
/// A record is an unnamed event whose `id` is a cursor. The event `position` comes first and every 15 s. An error is the
/// event `problem`, after which the stream ends.
#[utoipa::path(
    get, path = "/v1/records/follow", tag = "records", operation_id = "follow_records",
    params(
        ReadParams, TargetParams,
        ("Last-Event-ID" = Option<String>, Header, nullable = false, description = "A cursor that overrides the start."),
    ),
    responses((status = OK, description = "The events.", body = String, content_type = "text/event-stream"))
)]
async fn follow(call: Call<(ReadParams, TargetParams)>) -> Response {
    let (read, target) = &call.params;
    let open = async {
        let resume = call.header(&LAST_EVENT_ID)?.filter(|id| !id.is_empty());
        let located = read.locate(&call, target, resume).await?;
        if located.cursor.positions.iter().any(|position| position.until.is_some()) {
            return Err(Problem::usage("a range has nothing to follow", "read it with GET /v1/records"));
        }
        check_not_trimmed(&located).await.map(|()| located)
    };
    let values = read.values.unwrap_or_default();
    sse::respond(&call, open, |located, sink| send_records(located, values, sink)).await
}

/// Fails if the next record of a log was deleted. Only now can that still be the status of the response.
async fn check_not_trimmed(Located { selection, cursor, ends }: &Located) -> Result<(), Problem> {
    for (index, (log, position)) in selection.logs.iter().zip(&cursor.positions).enumerate() {
        let may_have_gap = match selection.whole_stream().zip(position.next_seq) {
            _ if position.next >= ends[index] => false,
            Some((stream, next_seq)) => {
                let info = log.stream_info(stream).await.map_err(Problem::of_read)?;
                info.is_some_and(|info| info.records >= next_seq)
            }
            None => position.next < log.status().await.map_err(Problem::of_read)?.first,
        };
        if may_have_gap {
            let bounds: Vec<u64> = (0..ends.len()).map(|other| if other == index { ends[index] } else { 0 }).collect();
            Reader::start(selection, cursor.clone(), Some(&bounds)).fill().await?;
        }
    }
    Ok(())
}

async fn send_records(located: Located, values: Values, mut sink: Sink) -> Result<(), Problem> {
    let Located { selection, mut cursor, .. } = located;
    sink.position(&cursor);
    let mut position_at = Instant::now() + POSITION_INTERVAL;
    loop {
        // A stalled client has no reader, and so holds no records in memory.
        sink.flush().await?;
        let mut reader = Reader::start(&selection, cursor, None);
        while sink.try_flush().await {
            if Instant::now() >= position_at {
                position_at = Instant::now() + POSITION_INTERVAL;
                sink.position(reader.cursor());
            } else if let Ok(filled) = timeout_at(position_at, reader.fill()).await {
                filled?;
            }
            while !sink.is_full()
                && let Some(item) = reader.take()
            {
                sink.event(None, Some(reader.cursor()), &RecordObject::new(&item, values));
            }
        }
        cursor = reader.cursor().clone();
    }
}
