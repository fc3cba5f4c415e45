//! Reads the body of a request within the limits on its size, its pace and the caller's memory.

use super::problem::Problem;
use super::quota::{Permit, Quota};
use axum::body::{Body, HttpBody};
use axum::http::{HeaderMap, header};
use bytes::Bytes;
use http_body_util::BodyExt;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

const BODY_BYTES_MAX: usize = 8 << 20;
/// What a body of unknown length reserves at first. If it grows larger, it reserves the maximum.
const UNKNOWN_LENGTH_BYTES: usize = 64 << 10;
/// How long a client may send no part of its body.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// How long a whole body may take, so that one that trickles does not keep its reservation.
const DURATION_MAX: Duration = Duration::from_secs(300);

/// A complete body.
pub(super) struct Payload {
    pub(super) bytes: Bytes,
    _permit: Permit,
}

/// Reads `body`, and waits up to `timeout` for memory.
///
/// The memory is reserved at once. Bodies that reserved it piece by piece could all wait for each other.
pub(super) async fn read(
    mut body: Body,
    headers: &HeaderMap,
    quota: &Quota,
    timeout: Duration,
) -> Result<Payload, Problem> {
    if headers.get(header::CONTENT_ENCODING).is_some_and(|encoding| encoding != "identity") {
        return Err(Problem::usage("the body has a Content-Encoding", "send it uncompressed"));
    }
    let too_large = || Problem::too_large(format!("a body has at most {} MiB", BODY_BYTES_MAX >> 20), "split it");
    let length = body.size_hint().exact().map(|length| usize::try_from(length).unwrap_or(usize::MAX));
    let mut reserved = length.unwrap_or(UNKNOWN_LENGTH_BYTES);
    if reserved > BODY_BYTES_MAX {
        return Err(too_large());
    }
    let mut permit = quota.bodies.acquire(reserved, timeout).await?;
    let (mut bytes, deadline) = (Vec::with_capacity(length.unwrap_or(0)), Instant::now() + DURATION_MAX);
    let incomplete = |why: &str| Problem::usage(format!("the body is incomplete: {why}"), "send it again");
    while let Some(frame) = timeout_at(deadline.min(Instant::now() + SILENCE_MAX), body.frame())
        .await
        .map_err(|_| incomplete("it arrives too slowly"))?
    {
        let Ok(data) = frame.map_err(|error| incomplete(&error.to_string()))?.into_data() else { continue };
        if bytes.len() + data.len() > BODY_BYTES_MAX {
            return Err(too_large());
        }
        if bytes.len() + data.len() > reserved {
            permit = quota.bodies.acquire(BODY_BYTES_MAX, timeout).await?;
            reserved = BODY_BYTES_MAX;
        }
        bytes.extend_from_slice(&data);
    }
    Ok(Payload { bytes: bytes.into(), _permit: permit })
}
