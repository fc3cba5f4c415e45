//! Sends the changes of keys as events.

use crate::gateway::call::Call;
use crate::gateway::cursor::{Cursor, LogTag};
use crate::gateway::problem::Problem;
use crate::gateway::quota::{Quota, TURN};
use crate::gateway::route_table::{Routes, routes};
use crate::gateway::routes::store::{StoreParams, bind};
use crate::gateway::sse::{self, LAST_EVENT_ID, POSITION_INTERVAL, Sink};
use crate::json::keys::ChangeObject;
use crate::json::record::Values;
use axum::response::Response;
use quorate_client::client::{Changes, ClientError};
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a watch retries after a failure. Its client can then try another agent.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) fn routes() -> Routes {
    routes! {
        get "/v1/kv/watch" => watch,
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct WatchParams {
    /// Only keys that start with this prefix.
    prefix: Option<String>,
    /// Continues after an event, or after the first page of a list. By default, only new changes are sent.
    cursor: Option<String>,
    /// Starts with the existing keys, unless `Last-Event-ID` resumes the watch. They come before the first `position`.
    initial: Option<bool>,
    #[cfg_attr(test, param(inline))]
    values: Option<Values>,
}

/// Watches keys as Server-Sent Events.
///
/// A change is an unnamed event whose `id` is a cursor, with `key`, `value`, `revision`, `deleted`, `expired`, `prefix`,
/// which means that all keys that start with `key` were deleted, and `is_last`, which marks a consistent state. The event
/// `position` comes first and every 15 s. An error is the event `problem`, after which the stream ends.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/kv/watch", tag = "keys", operation_id = "watch_keys",
    params(
        WatchParams, StoreParams,
        ("Last-Event-ID" = Option<String>, Header, nullable = false, description = "A cursor that overrides `cursor`."),
    ),
    responses((status = OK, description = "The events.", body = String, content_type = "text/event-stream"))
))]
async fn watch(call: Call<(WatchParams, StoreParams)>) -> Response {
    let values = call.params.0.values.unwrap_or_default();
    let quota = Arc::clone(&call.caller.quota);
    sse::respond(&call, open(&call), |(log, changes), sink| send_changes(log, changes, values, quota, sink)).await
}

/// Finds the start, and all errors that can still be the status of the response.
async fn open(call: &Call<(WatchParams, StoreParams)>) -> Result<(LogTag, Changes), Problem> {
    let (WatchParams { prefix, cursor, initial, .. }, store) = &call.params;
    if *initial == Some(true) && cursor.is_some() {
        return Err(Problem::usage("a watch with initial starts at the current state", "leave out initial or cursor"));
    }
    let resume = call.header(&LAST_EVENT_ID)?.filter(|id| !id.is_empty());
    let cursor = resume.or(cursor.as_deref()).map(Cursor::parse).transpose()?;
    call.check_serves_reads()?;
    let (log, client) = bind(call).await?;
    cursor.as_ref().map_or(Ok(()), |cursor| cursor.check(log, 1))?;
    // The list needs the same rights as the watch, and makes an agent that is behind catch up.
    let (kv, prefix) = (store.open(&client)?, prefix.clone().unwrap_or_default());
    let end = kv.list_builder(&prefix).keys_only().limit(1).page().await.map_err(Problem::of_read)?.next_revision;
    let lists = *initial == Some(true) && cursor.is_none();
    let start = cursor.and_then(|cursor| cursor.positions.first().map(|position| position.next)).unwrap_or(end);
    if start > end {
        return Err(Problem::bad_cursor("the cursor is beyond the end of the log"));
    }
    let mut changes = Changes::new(client.with_timeout(OUTAGE_TIMEOUT), kv.store().into(), prefix, start, lists);
    changes.skip_trimmed().await.map_err(problem_of)?;
    Ok((log, changes))
}

/// Sends the changes. A client that is stalled or waits for its turn has no reader, and so holds no keys in memory.
async fn send_changes(
    log: LogTag,
    changes: Changes,
    values: Values,
    quota: Arc<Quota>,
    sink: Sink,
) -> Result<(), Problem> {
    let mut watcher = Watcher { log, changes, values, sink, position_at: Instant::now() };
    loop {
        watcher.report_position();
        watcher.sink.flush().await?;
        Box::pin(watcher.changes.catch_up()).await.map_err(problem_of)?;
        if watcher.changes.is_behind() {
            let (_permit, turn_end) = (quota.catch_ups.wait_for(1).await, Instant::now() + TURN);
            let must_yield = || Instant::now() >= turn_end && quota.catch_ups.is_exhausted();
            if !watcher.forward(|changes, has_sent| !changes.is_behind() || has_sent && must_yield()).await? {
                continue;
            }
        }
        if watcher.changes.is_behind() {
            watcher.changes.pause();
        } else {
            watcher.forward(|_, _| false).await?;
        }
    }
}

struct Watcher {
    log: LogTag,
    changes: Changes,
    values: Values,
    sink: Sink,
    /// When the next event `position` is due.
    position_at: Instant,
}

impl Watcher {
    fn report_position(&mut self) {
        if let Some(position) = self.changes.position().filter(|_| Instant::now() >= self.position_at) {
            self.position_at = Instant::now() + POSITION_INTERVAL;
            self.sink.position(&Cursor::at(self.log, position));
        }
    }

    /// Sends changes until `is_done`, which also learns whether any was sent. If the client stalls first, pauses the
    /// changes and returns `false`.
    async fn forward(&mut self, is_done: impl Fn(&Changes, bool) -> bool) -> Result<bool, Problem> {
        let mut has_sent = false;
        while !is_done(&self.changes, has_sent) {
            self.report_position();
            let Self { log, changes, values, sink, position_at } = self;
            if (sink.is_full() || !changes.is_ready()) && !sink.try_flush().await {
                changes.pause();
                return Ok(false);
            }
            let limit = position_at.saturating_duration_since(Instant::now());
            if let Some(change) = changes.next(limit).await.map_err(problem_of)? {
                let next = changes.position();
                let id = next.map(|next| Cursor::at(*log, next));
                if !sink.try_event(id.as_ref(), &ChangeObject::new(&change, next, *values)) {
                    changes.pause_before(change);
                    return Ok(false);
                }
                has_sent = true;
            }
        }
        Ok(true)
    }
}

fn problem_of(error: ClientError) -> Problem {
    match error {
        ClientError::Trimmed { .. } => {
            Problem::of_read(error).with_hint("list the keys again, and watch from that cursor")
        }
        error => Problem::of_read(error),
    }
}
