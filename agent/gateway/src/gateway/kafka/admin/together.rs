//! Changes the topics of one request at the same time.

use crate::gateway::kafka::error::{Error, ErrorCode};
use futures_util::{StreamExt, stream};
use std::sync::OnceLock;

/// The number of changes at a time: half of those that the leader queues.
const CHANGES_MAX: usize = 32;

/// Runs `change` for `count` topics, and returns the results in order. After a timeout, the changes that have not begun
/// fail too, so that the request does not wait for the same obstacle again and again.
pub(super) async fn together<T, F: Future<Output = Result<T, Error>>>(
    count: usize,
    change: impl Fn(usize) -> F,
) -> Vec<Result<T, Error>> {
    let timed_out = OnceLock::<Error>::new();
    let (timed_out, change) = (&timed_out, &change);
    let run = |at| async move {
        if let Some(error) = timed_out.get() {
            return Err(error.clone());
        }
        let result = change(at).await;
        if let Err(error @ Error { code: ErrorCode::RequestTimedOut, .. }) = &result {
            timed_out.get_or_init(|| error.clone());
        }
        result
    };
    stream::iter(0..count).map(run).buffered(CHANGES_MAX).collect().await
}
