//! Responses that are streams of Server-Sent Events.
//!
//! Users' text goes only into `data`, as JSON on one line, so it cannot start another field or event.

use super::call::Call;
use super::cursor::Cursor;
use super::problem::Problem;
use axum::body::Body;
use axum::http::{HeaderName, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::Serialize;
use std::convert::Infallible;
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;

pub(super) const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// The interval of `position` events and of other signs of life. Proxies usually close a connection after a silent minute.
pub(super) const POSITION_INTERVAL: Duration = Duration::from_secs(15);
/// The size from which buffered events should be sent.
const CHUNK_BYTES: usize = 32 << 10;
/// A client that takes nothing for this long counts as stalled, and its reader should be dropped until it does.
const STALL_TIMEOUT: Duration = Duration::from_millis(100);
/// A stream ends if its client takes nothing for this long.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the event `problem` waits for a slow client.
const PROBLEM_TIMEOUT: Duration = Duration::from_millis(500);

/// Buffers events, and sends them to the client.
pub(super) struct Sink {
    buffer: Vec<u8>,
    chunks: mpsc::Sender<Bytes>,
}

impl Sink {
    /// Buffers an event. Browsers send the last `id` when they reconnect.
    pub(super) fn event(&mut self, name: Option<&'static str>, id: Option<&Cursor>, data: &impl Serialize) {
        // Writes to memory do not fail.
        let _ = name.map(|name| writeln!(self.buffer, "event: {name}"));
        let _ = id.map(|id| writeln!(self.buffer, "id: {id}"));
        self.buffer.extend(b"data: ");
        let _ = serde_json::to_writer(&mut self.buffer, data);
        self.buffer.extend(b"\n\n");
    }

    /// Buffers the event `position`, from which a client resumes if nothing else has matched.
    pub(super) fn position(&mut self, cursor: &Cursor) {
        self.event(Some("position"), Some(cursor), &serde_json::json!({ "v": 1, "cursor": cursor.to_string() }));
    }

    /// Buffers a comment, which keeps an idle connection open.
    pub(super) fn keep_alive(&mut self) {
        self.buffer.extend(b":\n\n");
    }

    pub(super) fn is_full(&self) -> bool {
        self.buffer.len() >= CHUNK_BYTES
    }

    /// Sends the buffered events, unless the client is stalled. Returns whether it did. Cancel safe.
    pub(super) async fn try_flush(&mut self) -> bool {
        self.flush_within(STALL_TIMEOUT).await
    }

    /// Sends the buffered events, and fails if the client takes nothing for a long time. Cancel safe.
    pub(super) async fn flush(&mut self) -> Result<(), Problem> {
        match self.flush_within(SEND_TIMEOUT).await {
            true => Ok(()),
            false => Err(Problem::busy("the events were not read in time", "reconnect, and read them faster")),
        }
    }

    async fn flush_within(&mut self, limit: Duration) -> bool {
        if !self.buffer.is_empty() {
            let Ok(Ok(permit)) = timeout(limit, self.chunks.reserve()).await else { return false };
            permit.send(std::mem::take(&mut self.buffer).into());
        }
        true
    }

    /// Sends the event `problem`, with the delay after which a browser reconnects.
    async fn fail(mut self, problem: &Problem) {
        self.buffer.extend(b"retry: 1000\n");
        self.event(Some("problem"), None, problem);
        self.flush_within(PROBLEM_TIMEOUT).await;
    }
}

/// Awaits `open`, and then streams what `run` sends, until it ends, the token ends, or the agent is drained or stops.
///
/// If `open` fails because of an outage, the response is a stream with only the event `problem`, because `EventSource`
/// never reconnects after an error status.
pub(super) async fn respond<P: Sync, S, F>(
    call: &Call<P>,
    open: impl Future<Output = Result<S, Problem>>,
    run: impl FnOnce(S, Sink) -> F,
) -> Response
where
    F: Future<Output = Result<(), Problem>> + Send + 'static,
{
    let opened = async {
        call.check_serves_reads()?;
        Ok((call.caller.quota.reader()?, open.await?))
    };
    let (permit, state) = match opened.await {
        Ok(opened) => opened,
        Err(problem) => return refuse(problem),
    };
    let (sink, response) = stream();
    let last = Sink { buffer: Vec::new(), chunks: sink.chunks.clone() };
    let (events, caller, mut stop) = (run(state, sink), Arc::clone(&call.caller), call.stop.clone());
    let drained = call.reads_refused();
    tokio::spawn(async move {
        let result = tokio::select! {
            biased;
            () = last.chunks.closed() => Ok(()),
            why = caller.ended() => Err(Problem::token_ended(why)),
            _ = stop.wait_for(|stop| *stop) => Err(Problem::stopping()),
            problem = drained => Err(problem),
            result = events => result,
        };
        drop(permit);
        if let Err(problem) = result {
            last.fail(&problem).await;
        }
    });
    response
}

/// Returns the response to a request for events that cannot be served.
pub(super) fn refuse(problem: Problem) -> Response {
    if !problem.is_outage() {
        return problem.into_response();
    }
    let (sink, response) = stream();
    tokio::spawn(async move { sink.fail(&problem).await });
    response
}

fn stream() -> (Sink, Response) {
    const BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");
    let (chunks, mut receiver) = mpsc::channel(1);
    let body = futures_util::stream::poll_fn(move |cx| receiver.poll_recv(cx).map(|it| it.map(Ok::<_, Infallible>)));
    let headers = [(header::CONTENT_TYPE, "text/event-stream"), (BUFFERING, "no")];
    (Sink { buffer: Vec::new(), chunks }, (headers, Body::from_stream(body)).into_response())
}
