//! Bodies of responses that count against their caller's quota until they are sent.

use super::call::{Scope, timeout_of};
use super::problem::Problem;
use super::quota::{Permit, UNCOUNTED_BYTES_MAX};
use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Marks a response whose route has reserved its memory.
#[derive(Clone, Copy)]
pub(super) struct Counted;

struct Reserved {
    bytes: Bytes,
    _permit: Permit,
}

impl AsRef<[u8]> for Reserved {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Returns `response`, whose body is in memory and keeps `permit` until it is sent.
pub(super) async fn hold(response: Response, permit: Permit) -> Response {
    let (mut head, body) = response.into_parts();
    head.extensions.insert(Counted);
    let bytes = axum::body::to_bytes(body, usize::MAX).await.unwrap_or_default();
    Response::from_parts(head, attach(bytes, permit).into())
}

/// Returns `bytes`, which keep `permit` until they are dropped.
pub(super) fn attach(bytes: Bytes, permit: Permit) -> Bytes {
    Bytes::from_owner(Reserved { bytes, _permit: permit })
}

/// Reserves the large responses of all routes. If the quota is used up, a read drops its response while it waits, and is
/// then served again.
pub(super) async fn count_response(request: Request, next: Next) -> Result<Response, Problem> {
    let Some(quota) = request.extensions().get::<Scope>().map(|scope| Arc::clone(&scope.caller.quota)) else {
        return Ok(next.run(request).await);
    };
    if !request.method().is_safe() {
        let response = next.run(request).await;
        let Some(bytes) = bytes_to_count(&response) else { return Ok(response) };
        // Waiting would keep the response in memory.
        let permit = quota.results.acquire(bytes, Duration::ZERO).await.map_err(Problem::in_doubt)?;
        return Ok(hold(response, permit).await);
    }
    let (head, mut body) = request.into_parts();
    let started = Instant::now();
    let mut awaited = None;
    loop {
        let request = Request::from_parts(head.clone(), std::mem::replace(&mut body, Body::empty()));
        let response = next.clone().run(request).await;
        let Some(bytes) = bytes_to_count(&response) else { return Ok(response) };
        if let Some(permit) = quota.pages.try_cover(bytes, awaited) {
            return Ok(hold(response, permit).await);
        }
        drop(response);
        let timeout = timeout_of(&head.uri)?.saturating_sub(started.elapsed());
        awaited = Some(quota.pages.acquire(bytes, timeout).await?);
    }
}

/// Returns the size of a large body that is not reserved yet. A stream has no size, and reserves its own chunks.
fn bytes_to_count(response: &Response) -> Option<usize> {
    let bytes = response.body().size_hint().exact()? as usize;
    (bytes > UNCOUNTED_BYTES_MAX && response.extensions().get::<Counted>().is_none()).then_some(bytes)
}
