//! Responses that are streams of Server-Sent Events.
//!
//! Users' text goes only into `data`, as JSON on one line, so it cannot start another field or event.

use super::call::Call;
use super::cursor::Cursor;
use super::problem::Problem;
use super::quota::{Permit, Quota};
use super::reserved::attach;
use axum::body::Body;
use axum::http::{HeaderName, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::Serialize;
use serde_json::ser::Formatter;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;

pub(super) const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// The interval of `position` events and of other signs of life. Proxies usually close a connection after a silent minute.
pub(super) const POSITION_INTERVAL: Duration = Duration::from_secs(15);
/// The size from which buffered events should be sent.
const CHUNK_BYTES: usize = 32 << 10;
/// A larger buffer counts against the caller's quota until it is sent.
const UNCOUNTED_BYTES_MAX: usize = 2 * CHUNK_BYTES;
/// A client that takes nothing for this long counts as stalled, and its reader should be dropped until it does.
const STALL_TIMEOUT: Duration = Duration::from_millis(100);
/// A stream ends if its client takes nothing for this long.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the event `problem` waits for a slow client.
const PROBLEM_TIMEOUT: Duration = Duration::from_millis(500);

/// Writes JSON without the characters at which some line readers split, such as U+2028. They occur only in strings.
struct OneLine;

impl Formatter for OneLine {
    fn write_string_fragment<W: ?Sized + Write>(&mut self, writer: &mut W, text: &str) -> io::Result<()> {
        let mut written = 0;
        if !text.is_ascii() {
            for (at, found) in text.char_indices().filter(|(_, it)| matches!(it, '\u{85}' | '\u{2028}' | '\u{2029}')) {
                write!(writer, "{}\\u{:04x}", &text[written..at], u32::from(found))?;
                written = at + found.len_utf8();
            }
        }
        writer.write_all(&text.as_bytes()[written..])
    }

    fn write_raw_fragment<W: ?Sized + Write>(&mut self, writer: &mut W, json: &str) -> io::Result<()> {
        self.write_string_fragment(writer, json)
    }
}

/// Buffers events, and sends them to the client.
pub(super) struct Sink {
    buffer: Vec<u8>,
    chunks: mpsc::Sender<Bytes>,
    quota: Option<Arc<Quota>>,
    /// The memory that is reserved for a large buffer, and its size.
    reserved: Option<(Permit, usize)>,
    /// The size of an event for which no memory was available.
    awaited_bytes: Option<usize>,
}

impl Sink {
    fn new(chunks: mpsc::Sender<Bytes>) -> Self {
        Self { buffer: Vec::new(), chunks, quota: None, reserved: None, awaited_bytes: None }
    }

    /// Buffers an unnamed event that may be large, unless the caller has no memory for it. After `false`, call
    /// [`flush`](Self::flush), which waits for that memory, and then offer the event again.
    #[must_use]
    pub(super) fn try_event(&mut self, id: Option<&Cursor>, data: &impl Serialize) -> bool {
        let before = self.buffer.len();
        self.event(None, id, data);
        let size = self.buffer.len();
        if size <= self.reserved.as_ref().map_or(0, |(_, bytes)| *bytes).max(UNCOUNTED_BYTES_MAX) {
            return true;
        }
        if let Some(permit) = self.quota.as_ref().and_then(|quota| quota.pages.try_acquire(size)) {
            self.reserved = Some((permit, size));
            return true;
        }
        self.buffer.truncate(before);
        self.buffer.shrink_to_fit();
        self.awaited_bytes = Some(size + CHUNK_BYTES);
        false
    }

    /// Buffers an event. Browsers send the last `id` when they reconnect.
    pub(super) fn event(&mut self, name: Option<&'static str>, id: Option<&Cursor>, data: &impl Serialize) {
        // Writes to memory do not fail.
        let _ = name.map(|name| writeln!(self.buffer, "event: {name}"));
        let _ = id.map(|id| writeln!(self.buffer, "id: {id}"));
        self.buffer.extend(b"data: ");
        let _ = data.serialize(&mut serde_json::Serializer::with_formatter(&mut self.buffer, OneLine));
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
        self.awaited_bytes.is_none() && self.flush_within(STALL_TIMEOUT).await
    }

    /// Sends the buffered events, and fails if the client takes nothing for a long time. Cancel safe.
    pub(super) async fn flush(&mut self) -> Result<(), Problem> {
        if !self.flush_within(SEND_TIMEOUT).await {
            return Err(Problem::busy("the events were not read in time", "reconnect, and read them faster"));
        }
        if let Some((quota, bytes)) = self.quota.as_ref().zip(self.awaited_bytes) {
            self.reserved = None;
            // Stalled streams of the same identity release their memory within this time.
            self.reserved = Some((Box::pin(quota.pages.acquire(bytes, 2 * SEND_TIMEOUT)).await?, bytes));
            self.awaited_bytes = None;
        }
        Ok(())
    }

    async fn flush_within(&mut self, limit: Duration) -> bool {
        if !self.buffer.is_empty() {
            let Ok(Ok(permit)) = timeout(limit, self.chunks.reserve()).await else { return false };
            let chunk = Bytes::from(std::mem::take(&mut self.buffer));
            permit.send(match self.reserved.take() {
                Some((memory, _)) => attach(chunk, memory),
                None => chunk,
            });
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
    let (mut sink, response) = stream();
    sink.quota = Some(Arc::clone(&call.caller.quota));
    let last = Sink::new(sink.chunks.clone());
    let (events, caller, mut stop) = (Box::pin(run(state, sink)), Arc::clone(&call.caller), call.stop.clone());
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
            Box::pin(last.fail(&problem)).await;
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
    let body = futures_util::stream::poll_fn(move |cx| receiver.poll_recv(cx).map(|it| it.map(Ok::<_, !>)));
    let headers = [(header::CONTENT_TYPE, "text/event-stream"), (BUFFERING, "no")];
    (Sink::new(chunks), (headers, Body::from_stream(body)).into_response())
}
