//! Reads the body of a request within the limits on its size, its pace and the caller's memory.

use super::problem::Problem;
use super::quota::{Permit, Quota};
use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Version, header};
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use http_body_util::BodyExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The limit of a body in JSON, whose values may be escaped or in Base64.
pub(super) const JSON_LIMIT: Limit = Limit { what: "a body", bytes: 8 << 20, hint: "split it" };
/// The step in which a body of unknown length reserves memory.
const STEP_BYTES: usize = 64 << 10;
/// How long a client may send no part of its body.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// How long a whole body may take, so that one that trickles does not keep its reservation.
const DURATION_MAX: Duration = Duration::from_mins(5);

/// The maximum size of a body, with the words of its error.
#[derive(Clone, Copy)]
pub(super) struct Limit {
    pub(super) what: &'static str,
    pub(super) bytes: usize,
    pub(super) hint: &'static str,
}

impl Limit {
    pub(super) fn exceeded(self) -> Problem {
        Problem::too_large(format!("{} has at most {} bytes", self.what, self.bytes), self.hint)
    }
}

/// Any bytes.
#[cfg(test)]
#[derive(utoipa::ToSchema)]
#[schema(value_type = String, format = Binary)]
#[expect(dead_code, reason = "it only describes a body")]
pub(super) struct RawBody(Vec<u8>);

/// A complete body.
pub(super) struct Payload {
    pub(super) bytes: Bytes,
    _permits: Vec<Permit>,
}

impl Payload {
    /// Takes the bytes, so that they are freed as soon as they are converted. The reservation stays for the result.
    pub(super) fn take(&mut self) -> Bytes {
        std::mem::take(&mut self.bytes)
    }
}

/// Reads `body`, and waits up to `timeout` for memory.
///
/// An announced length is reserved at once. Bodies that reserved it piece by piece could all wait for each other.
pub(super) async fn read(
    mut body: Body,
    limit: Limit,
    headers: &HeaderMap,
    quota: &Quota,
    timeout: Duration,
) -> Result<Payload, Problem> {
    let has_other = |name, plain: &str| {
        headers.get_all(name).iter().any(|encoding| !encoding.as_bytes().eq_ignore_ascii_case(plain.as_bytes()))
    };
    if has_other(header::CONTENT_ENCODING, "identity") || has_other(header::TRANSFER_ENCODING, "chunked") {
        return Err(Problem::usage("the body is encoded", "send it uncompressed"));
    }
    let length = body.size_hint().exact().map(|length| usize::try_from(length).unwrap_or(usize::MAX));
    if length.is_some_and(|length| length > limit.bytes) {
        return Err(limit.exceeded());
    }
    let mut reserved = length.unwrap_or(STEP_BYTES);
    let mut permits = vec![quota.bodies.acquire(reserved, timeout).await?];
    let (mut bytes, deadline) = (Vec::with_capacity(length.unwrap_or(0)), Instant::now() + DURATION_MAX);
    let incomplete = |why: &str| Problem::usage(format!("the body is incomplete: {why}"), "send it again");
    while let Some(frame) = timeout_at(deadline.min(Instant::now() + SILENCE_MAX), body.frame())
        .await
        .map_err(|_| incomplete("it arrives too slowly"))?
    {
        let Ok(data) = frame.map_err(|error| incomplete(&error.to_string()))?.into_data() else { continue };
        if bytes.len() + data.len() > limit.bytes {
            return Err(limit.exceeded());
        }
        if bytes.len() + data.len() > reserved {
            let more = (bytes.len() + data.len() - reserved).next_multiple_of(STEP_BYTES);
            permits.push(quota.bodies.acquire(more, timeout).await?);
            reserved += more;
        }
        bytes.extend_from_slice(&data);
    }
    Ok(Payload { bytes: bytes.into(), _permits: permits })
}

/// Reads the start of `body`, and returns whether it is that of a JSON object with a member.
pub(super) async fn starts_with_member(body: &mut Body) -> bool {
    let (mut start, mut read, deadline) = (Vec::new(), 0, Instant::now() + SILENCE_MAX);
    while start.len() < 2 && read < STEP_BYTES {
        let Ok(Some(Ok(frame))) = timeout_at(deadline, body.frame()).await else { break };
        let data = frame.into_data().unwrap_or_default();
        // A byte order mark is not ASCII.
        start.extend(data.iter().filter(|byte| byte.is_ascii() && !byte.is_ascii_whitespace()).take(2));
        read += data.len();
    }
    start.starts_with(b"{\"")
}

/// Whether a request's body was read to its end.
#[derive(Clone, Default)]
pub(super) struct BodyRead(Arc<AtomicBool>);

impl BodyRead {
    pub(super) fn set(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Announces that an HTTP/1 connection closes after a request whose body was not read. A client would otherwise send its
/// next request into it, and not know whether that was applied.
pub(super) async fn close_if_unread(mut request: Request, next: Next) -> Response {
    if request.version() > Version::HTTP_11 || request.body().is_end_stream() {
        return next.run(request).await;
    }
    let read = BodyRead::default();
    request.extensions_mut().insert(read.clone());
    let mut response = next.run(request).await;
    if !read.0.load(Ordering::Relaxed) {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}
