//! The routes that send an event to all members, and that stream the events which this agent observes.

use crate::gateway::body::Limit;
#[cfg(test)]
use crate::gateway::body::RawBody;
use crate::gateway::call::Call;
#[cfg(test)]
use crate::gateway::call::IdempotencyHeader;
use crate::gateway::problem::Problem;
use crate::gateway::response::Json;
use crate::gateway::route_table::{Routes, routes};
use crate::gateway::sse::{self, POSITION_INTERVAL, Sink};
use crate::json::event::{DurableObject, SentObject};
use crate::json::time::now;
use axum::body::Body;
use axum::response::Response;
use quorate_certs::Role;
use quorate_client::client::{Appended, Repeat, Watch, durable_event_record};
use quorate_protocol::events::{self, Event, EventObject, Filter, PAYLOAD_BYTES_MAX};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

/// The number of events that wait for one slow client. Further ones wait in the buffer that the agent shares among all
/// its watchers, and are reported as missed once it has dropped them.
const BUFFERED_MAX: usize = 1;
/// The maximum number of `record:STREAM` filters. Each is a reader of the log.
const STREAMS_MAX: usize = 16;
const PAYLOAD_LIMIT: Limit = Limit {
    what: "the payload of an event",
    bytes: PAYLOAD_BYTES_MAX,
    hint: "put large data into the log: POST /v1/records",
};

pub(super) fn routes() -> Routes {
    routes! {
        get "/v1/events" => watch,
        post "/v1/events" => send,
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct WatchParams {
    /// Only events of these comma-separated types: `member`, `user`, `query`, `leader`, `service`, or a filter of a
    /// handler, such as `member-failed`, `user:deploy`, `record:orders` or `fact`.
    #[serde(rename = "type")]
    kinds: Option<String>,
    /// End the stream after this many events.
    number: Option<u64>,
}

/// Streams the events that this agent observes or receives from now on.
///
/// The data of each event is a line of `quorate watch --format json`. The stream cannot be resumed. A client that reads
/// too slowly loses events, and gets one with the type `missed` and their `count`.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/events", tag = "events", operation_id = "watch_events", params(WatchParams),
    responses((status = OK, description = "Server-Sent Events.", content_type = "text/event-stream", body = String))
))]
async fn watch(call: Call<WatchParams>) -> Result<Response, Problem> {
    let filter = call.params.kinds.as_deref().map(Filter::with_groups).transpose();
    let hint = "use member, user, query, leader or service, or a filter such as user:deploy";
    let filter = filter.map_err(|why| Problem::usage(why, hint))?.unwrap_or_default();
    let streams = filter.names_of("record").count();
    if streams > STREAMS_MAX {
        let what = format!("type names more than {STREAMS_MAX} streams");
        return Err(Problem::usage(what, "follow the log with GET /v1/records/follow"));
    }
    let readers = (0..streams).map(|_| call.caller.quota.reader()).collect::<Result<Vec<_>, _>>()?;
    let (kinds, number) = (filter.to_string(), call.params.number.unwrap_or(u64::MAX));
    let open = async { call.client.watch_buffered(&[&kinds], BUFFERED_MAX).await.map_err(Problem::of_read) };
    let run = |watch, sink| async move {
        let _readers = readers;
        forward(watch, &filter, number, sink).await
    };
    Ok(sse::respond(&call, open, run).await)
}

async fn forward(mut watch: Watch, filter: &Filter, mut remaining: u64, mut sink: Sink) -> Result<(), Problem> {
    // Some proxies and clients report a response only once its body has begun.
    sink.keep_alive();
    let mut sent_at = Instant::now();
    sink.flush().await?;
    while remaining > 0 {
        match timeout_at(sent_at + POSITION_INTERVAL, watch.next()).await {
            Ok(Some(Ok(event))) if matches!(event, Event::Missed { .. }) || filter.wants(&event) => {
                let object = EventObject::new(Some(now()), &event);
                while !sink.try_event(None, &object) {
                    sink.flush().await?;
                }
                remaining -= 1;
            }
            Ok(Some(Ok(_))) => continue,
            Ok(Some(Err(error))) => return Err(Problem::of_read(error)),
            Ok(None) => return Err(Problem::unreachable("the agent has ended the watch")),
            Err(_) => sink.keep_alive(),
        }
        sink.flush().await?;
        sent_at = Instant::now();
    }
    Ok(())
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct SendParams {
    /// The name of the event, such as `deploy`.
    #[cfg_attr(test, param(min_length = 1))]
    name: String,
    /// If several events with this name arrive within a second, handlers receive only the last one.
    coalesce: Option<bool>,
    /// Append the event to the log, so that it is ordered and never lost. This needs a quorum, and allows an
    /// `Idempotency-Key`.
    durable: Option<bool>,
}

/// The Lamport time of the event, or with `durable` its offset.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(untagged)]
enum EventReceipt {
    Sent(SentObject),
    Durable(DurableObject),
}

/// Sends an event to all members. This needs the role `admin`, because agents run their handlers for it.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/events", tag = "events", operation_id = "send_event", params(SendParams, IdempotencyHeader),
    request_body(content = inline(RawBody), description = "The payload, up to 64 KiB.", content_type = "application/octet-stream"),
    responses((status = OK, description = "The event is sent.", body = EventReceipt))
))]
async fn send(call: Call<SendParams>, body: Body) -> Result<Json<EventReceipt>, Problem> {
    let SendParams { name, coalesce, durable } = &call.params;
    let (coalesce, durable, id) = (coalesce.unwrap_or(false), durable.unwrap_or(false), call.idempotency_key()?);
    if durable && coalesce {
        return Err(Problem::usage("a durable event cannot be coalesced", "leave out `durable` or `coalesce`"));
    }
    if !durable && id.is_some() {
        let what = "only a durable event can have an Idempotency-Key";
        return Err(Problem::usage(what, "add durable=true, or leave out the header"));
    }
    events::check(name, &[])
        .map_err(|why| Problem::usage(format!("the event {why}"), "choose a short name, such as deploy"))?;
    call.require(Role::Admin)?;
    let payload = call.body(body, PAYLOAD_LIMIT).await?;
    if !durable {
        let sent = call.client.event(name, &payload.bytes, coalesce).await;
        let ltime = sent.map_err(|error| Problem::of_idempotent_write(error).advised(Repeat::EVENT))?;
        return Ok(Json(EventReceipt::Sent(SentObject { v: 1, ltime })));
    }
    let records = [durable_event_record(name, &payload.bytes)];
    let appended = match id {
        Some(id) => call.client.append_once(id, &records).await,
        None => call.client.append(&records).await,
    };
    let repeat = if id.is_some() { Repeat::Safe } else { Repeat::EVENT };
    let Appended { first: offset, deduped, .. } = appended.map_err(|error| Problem::of_write(error).advised(repeat))?;
    Ok(Json(EventReceipt::Durable(DurableObject { v: 1, offset, deduped: id.map(|_| deduped) })))
}
