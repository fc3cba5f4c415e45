//! Passes the body of a response to hyper in small pieces, and cancels an HTTP/2 stream that takes none.
//!
//! A peer can stall one HTTP/2 stream by flow control while it still reads from the socket. hyper then stops polling
//! the body, so the timeout must run in the stream's task.

use super::activity::InFlight;
use super::socket::STALL_TIMEOUT;
use axum::body::Body;
use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use std::cell::Cell;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep_until};

/// The size of a piece, and of hyper's write buffer for a connection or stream. hyper accepts a frame of any size at
/// once, so a large one would hide whether the peer makes progress.
pub(super) const PIECE_BYTES: usize = 64 << 10;

tokio::task_local! {
    /// When this task's HTTP/2 stream took the last piece, unless it has asked for the next one since.
    static SENDING_SINCE: Cell<Option<Instant>>;
}

/// The body of a response, with the resources that it holds until it has been sent.
pub(super) struct ResponseBody {
    body: Body,
    /// The part of the last frame that hyper has not taken yet.
    rest: Bytes,
    _held: (InFlight, Option<OwnedSemaphorePermit>),
}

impl ResponseBody {
    pub(super) fn new(body: Body, request: InFlight, permit: Option<OwnedSemaphorePermit>) -> Self {
        Self { body, rest: Bytes::new(), _held: (request, permit) }
    }
}

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let _ = SENDING_SINCE.try_with(|since| since.set(None));
        if self.rest.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(context)?).map(Frame::into_data) {
                Some(Ok(data)) => self.rest = data,
                Some(Err(trailers)) => return Poll::Ready(Some(Ok(trailers))),
                None => return Poll::Ready(None),
            }
        }
        let _ = SENDING_SINCE.try_with(|since| since.set(Some(Instant::now())));
        let piece = if self.rest.len() > PIECE_BYTES {
            self.rest.split_to(PIECE_BYTES)
        } else {
            std::mem::take(&mut self.rest)
        };
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let rest = self.rest.len() as u64;
        self.body.size_hint().exact().map_or_else(SizeHint::new, |more| SizeHint::with_exact(more + rest))
    }
}

/// Runs each HTTP/2 stream in a task, which ends if the stream stalls. That resets the stream.
#[derive(Clone, Copy)]
pub(super) struct StreamExecutor;

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for StreamExecutor {
    fn execute(&self, stream: F) {
        tokio::spawn(SENDING_SINCE.scope(Cell::new(None), async move {
            tokio::select! {
                biased;
                () = stream => {}
                () = stalled() => {}
            }
        }));
    }
}

async fn stalled() {
    loop {
        let now = Instant::now();
        let deadline = SENDING_SINCE.try_with(Cell::get).ok().flatten().unwrap_or(now) + STALL_TIMEOUT;
        if deadline <= now {
            return;
        }
        sleep_until(deadline).await;
    }
}
