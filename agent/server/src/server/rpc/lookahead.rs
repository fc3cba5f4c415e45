//! Finds the renewals of a stream behind requests that wait for memory. Delaying a renewal could end a lease.

use super::source::{DecodedRequest, RequestSource, is_renewal};
use quorate_protocol::api::Failure;
use std::collections::VecDeque;

/// The limits of the requests that a renewal can overtake. No quota covers their memory. The transport counts a frame
/// above this size, but only until the next one is read.
const PASSED_BYTES_MAX: usize = 64 << 10;
const PASSED_MAX: usize = 64;

/// A request, or the reason why a frame is not one.
pub(super) type Decoded = Result<DecodedRequest, Failure>;

/// The requests of one stream, of which renewals can be taken ahead of their turn.
pub(super) struct Lookahead<S> {
    source: S,
    /// What was read from the source, but not taken.
    passed: VecDeque<Decoded>,
    has_ended: bool,
}

impl<S: RequestSource> Lookahead<S> {
    pub(super) fn new(source: S) -> Self {
        Self { source, passed: VecDeque::new(), has_ended: false }
    }

    /// Waits for the next request. Returns `None` at the end of the stream.
    pub(super) async fn next(&mut self) -> Option<Decoded> {
        if self.passed.is_empty() && !self.has_ended { self.source.next().await } else { self.passed.pop_front() }
    }

    /// Returns the next request if it has already arrived.
    pub(super) fn ready(&mut self) -> Option<Decoded> {
        if self.passed.is_empty() && !self.has_ended { self.source.ready() } else { self.passed.pop_front() }
    }

    /// Makes `request` the next one.
    pub(super) fn put_back(&mut self, request: DecodedRequest) {
        self.passed.push_front(Ok(request));
    }

    /// Waits for the next renewal, and buffers the requests before it. `waiting_bytes` is the size of the requests that
    /// the caller already holds. Never resolves once the buffer is full or the stream has ended. Cancel safe.
    pub(super) async fn next_renewal(&mut self, waiting_bytes: usize) -> DecodedRequest {
        loop {
            let found = self.passed.iter().position(|it| it.as_ref().is_ok_and(|request| is_renewal(&request.body)));
            if let Some(Ok(renewal)) = found.and_then(|at| self.passed.remove(at)) {
                return renewal;
            }
            let passed_bytes: usize = self.passed.iter().flatten().map(|request| request.bytes).sum();
            let is_full = self.passed.len() >= PASSED_MAX || waiting_bytes + passed_bytes > PASSED_BYTES_MAX;
            if is_full || self.has_ended || self.passed.back().is_some_and(Result::is_err) {
                return std::future::pending().await;
            }
            match self.source.next().await {
                Some(decoded) => self.passed.push_back(decoded),
                None => self.has_ended = true,
            }
        }
    }
}
