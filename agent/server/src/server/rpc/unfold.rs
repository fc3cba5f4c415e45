//! Adapts a source with an async "next item" method to a pollable stream.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

type PendingNext<S, T> = Pin<Box<dyn Future<Output = (S, Option<T>)> + Send + Sync>>;

/// Makes a source with an async "next item" method pollable, by storing the pending future between polls.
pub(super) struct PollAdapter<S, T> {
    /// `None` while the pending future owns the source.
    source: Option<S>,
    pending: Option<PendingNext<S, T>>,
}

impl<S, T> PollAdapter<S, T> {
    pub(super) fn new(source: S) -> Self {
        Self { source: Some(source), pending: None }
    }

    /// Polls for the next item. `pull` takes ownership of the source and returns it together with the item.
    pub(super) fn poll<F>(&mut self, context: &mut Context<'_>, pull: impl FnOnce(S) -> F) -> Poll<Option<T>>
    where
        F: Future<Output = (S, Option<T>)> + Send + Sync + 'static,
    {
        if let Some(source) = self.source.take() {
            self.pending = Some(Box::pin(pull(source)));
        }
        let Some(pending) = &mut self.pending else { return Poll::Ready(None) };
        let (source, next) = ready!(pending.as_mut().poll(context));
        (self.source, self.pending) = (Some(source), None);
        Poll::Ready(next)
    }
}
