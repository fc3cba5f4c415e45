//! Bodies of responses that count against their caller's quota until they are sent.

use super::call::Call;
use super::problem::{Problem, ProblemCode};
use super::quota::Permit;
use axum::response::Response;
use bytes::Bytes;
use serde::Serialize;

/// A body up to this size is not counted, because it fits into the buffers of its connection.
const UNCOUNTED_BYTES_MAX: usize = 16 << 10;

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
    let (head, body) = response.into_parts();
    let bytes = axum::body::to_bytes(body, usize::MAX).await.unwrap_or_default();
    Response::from_parts(head, attach(bytes, permit).into())
}

/// Returns `bytes`, which keep `permit` until they are dropped.
pub(super) fn attach(bytes: Bytes, permit: Permit) -> Bytes {
    Bytes::from_owner(Reserved { bytes, _permit: permit })
}

/// Runs `read`, and reserves the body that it returns. If the quota is used up, drops that body while it waits, and then
/// reads again.
pub(super) async fn read<P: Sync, T, F: Future<Output = Result<(T, Bytes), Problem>>>(
    call: &Call<P>,
    read: impl Fn() -> F,
) -> Result<(T, Bytes), Problem> {
    let (pool, (head, body)) = (&call.caller.quota.pages, read().await?);
    let size = body.len();
    if size <= UNCOUNTED_BYTES_MAX {
        return Ok((head, body));
    }
    if let Some(permit) = pool.try_acquire(size) {
        return Ok((head, attach(body, permit)));
    }
    drop(body);
    let permit = pool.acquire(size, call.client.timeout()).await?;
    read().await.map(|(head, body)| (head, attach(body, permit)))
}

/// Encodes a body as JSON on one line.
pub(super) fn json(value: &impl Serialize) -> Result<Bytes, Problem> {
    let failed = |error: serde_json::Error| Problem::new(ProblemCode::Error, error.to_string(), "report this as a bug");
    let mut body = serde_json::to_vec(value).map_err(failed)?;
    body.push(b'\n');
    Ok(body.into())
}
