//! Serves the agent's currently applied state, in checkpoint format, for backups.

use super::backlog::Quota;
use super::context::{Context, stopped};
use super::sink::{ResponseSink, finish_stream};
use quorate_node::checkpoint::{self, Checkpoint};
use quorate_protocol::api::RequestKind;
use quorate_protocol::wire::rpc::Response;
use std::time::Duration;

/// Maximum bytes of state per frame.
const CHUNK_BYTES: usize = 256 << 10;
/// Timeout for obtaining the encoded state. Even the largest state takes only a few seconds.
const ENCODE_TIMEOUT: Duration = Duration::from_mins(1);

/// Encodes the entire state as one response. This is slow, so do not call it on the event loop's thread.
pub(in crate::server) fn encoded(saved: &Checkpoint) -> Response {
    let mut bytes = Vec::new();
    let Ok(written) = checkpoint::encode::<!>(saved, |chunk| {
        bytes.extend_from_slice(chunk);
        Ok(())
    });
    Response::State { len: written.bytes, bytes: bytes.into() }
}

/// Streams the encoded state to one client in chunks. If `quota` is used up, drops the state while it waits, and then
/// encodes it again.
pub(super) async fn serve(id: u64, quota: &Quota, mut send: impl ResponseSink, mut context: Context) {
    send.in_background();
    let mut response = context.request(RequestKind::SavedState, ENCODE_TIMEOUT).await;
    if let Some(Response::State { len, .. }) = response
        && !quota.try_reserve(len as usize)
    {
        drop(response);
        response = tokio::select! {
            _ = quota.acquire(len as usize) => context.request(RequestKind::SavedState, ENCODE_TIMEOUT).await,
            () = stopped(&mut context.stop) => None,
            () = send.closed() => return,
        };
    }
    // A slow client must not keep the files of a deleted shard open.
    drop(context);
    match response {
        Some(Response::State { len, bytes }) => {
            for chunk in bytes.chunks(CHUNK_BYTES) {
                if send.send(id, Response::State { len, bytes: bytes.slice_ref(chunk) }).await.is_err() {
                    return;
                }
            }
        }
        Some(refusal) => drop(send.send(id, refusal).await),
        // No response means that the agent is stopping.
        None => {}
    }
    finish_stream(&mut send).await;
}
