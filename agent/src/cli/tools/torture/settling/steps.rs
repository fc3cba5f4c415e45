//! Retries the steps of the check, and describes their failures.

use quorate_client::client::ClientError;
use std::time::{Duration, Instant};

/// How long each step may take. It is a small part of `flap_window`, so that no step succeeds merely because the agents
/// have forgotten the faults.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Repeats `step` until it succeeds. Returns its last problem after [`STEP_TIMEOUT`].
pub(super) async fn eventually<T>(mut step: impl AsyncFnMut() -> Result<T, String>) -> Result<T, String> {
    let began = Instant::now();
    loop {
        match step().await {
            Err(_) if began.elapsed() < STEP_TIMEOUT => tokio::time::sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}

/// Returns a function that describes a failed request.
pub(super) fn failed(what: &str) -> impl Fn(ClientError) -> String {
    move |error| format!("{what}: {error}")
}
