//! The interface through which the dispatcher sends responses to a caller.

use bytes::Bytes;
use quorate_protocol::api::Failure;
use quorate_protocol::wire::rpc::Response;
use std::time::Duration;

/// A stream is abandoned if its client reads no responses for this long.
pub(super) const RESPONSE_SEND_TIMEOUT: Duration = Duration::from_secs(30);

/// The sink accepts no more responses, usually because the caller has disconnected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::server) struct Closed;

/// Receives the responses of one stream, in order. `id` is the id that the caller gave the request.
///
/// The dispatcher is generic over the sink, so a response costs no boxed future.
pub(in crate::server) trait ResponseSink: Send + 'static {
    /// Buffers a response until the next [`flush`](Self::flush).
    fn queue(&mut self, id: u64, response: Response) -> Result<(), Closed>;

    /// Buffers a response that another agent has encoded. A sink that uses the same encoding can pass it on unchanged.
    fn queue_encoded(&mut self, frame: Bytes) -> Result<(), Closed> {
        let (id, response) = Response::decode(frame).map_err(|_| Closed)?;
        self.queue(id, response)
    }

    /// Writes the buffered responses. Waits while the caller reads slowly, which is the only backpressure on a streamed response.
    ///
    /// # Cancel safety
    /// Must be cancel safe: if the future is dropped, the next call writes the rest.
    fn flush(&mut self) -> impl Future<Output = Result<(), Closed>> + Send;

    /// Like [`flush`](Self::flush), but also waits until the responses no longer occupy memory that nothing else limits.
    ///
    /// # Cancel safety
    /// Must be cancel safe.
    fn flush_and_free(&mut self) -> impl Future<Output = Result<(), Closed>> + Send {
        self.flush()
    }

    /// Returns a number that decreases while a flush makes progress. A sink that writes whole responses returns zero.
    fn unsent_bytes(&self) -> usize {
        0
    }

    /// Buffers a response and flushes.
    fn send(&mut self, id: u64, response: Response) -> impl Future<Output = Result<(), Closed>> + Send {
        async move {
            self.queue(id, response)?;
            self.flush().await
        }
    }

    /// Resolves when the caller has stopped reading.
    ///
    /// # Cancel safety
    /// Must be cancel safe.
    fn closed(&mut self) -> impl Future<Output = ()> + Send;

    /// Flushes, ends the stream, and waits until the caller has received everything or has disconnected.
    fn finish(&mut self) -> impl Future<Output = ()> + Send;

    /// Discards the buffered responses and ends the stream with an error, because the caller did not read them in time.
    fn abort(&mut self);

    /// Like [`abort`](Self::abort), but the caller can still read the responses that were written completely.
    fn truncate(&mut self) {
        self.abort();
    }

    /// Marks the stream as bulk data, which should not delay the caller's other streams.
    fn in_background(&mut self) {}
}

/// Finishes a stream and waits until the client has received all of the stream's data.
///
/// A stopping agent waits for its streams, and discards undelivered data when it closes its port. If this wait times
/// out, a slow client still receives the remaining data as long as the agent runs.
pub(super) async fn finish_stream(send: &mut impl ResponseSink) {
    let _ = tokio::time::timeout(RESPONSE_SEND_TIMEOUT, send.finish()).await;
}

/// Sends an error as the response to the request `id`, and finishes the stream.
pub(super) async fn refuse(send: &mut impl ResponseSink, id: u64, failure: Failure) {
    let _ = tokio::time::timeout(RESPONSE_SEND_TIMEOUT, send.send(id, Response::Failed(failure))).await;
    finish_stream(send).await;
}
