//! Streams this agent's events to watching clients and to the embedding program, each at its own pace.

use super::context::{Context, TimedEvent, stopped};
use super::sink::{ResponseSink, finish_stream};
use super::unfold::PollAdapter;
use futures_core::Stream;
use quorate_protocol::events::{Event, FACT, Notification};
use quorate_protocol::wire::rpc::Response;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll};
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;

/// Streams events to one client until it disconnects or the agent stops.
pub(super) async fn serve(id: u64, kinds: Vec<String>, mut send: impl ResponseSink, context: Context) {
    let mut events = context.events.subscribe();
    context.watchers_changed.notify_one();
    let mut stop = context.stop.clone();
    if send.send(id, Response::Notification(Notification::Watching)).await.is_err() {
        return;
    }
    loop {
        let next = tokio::select! {
            next = next_matching(&mut events, &kinds) => next,
            () = stopped(&mut stop) => None,
            () = send.closed() => return,
        };
        let Some(TimedEvent { time, event }) = next else { break };
        let notification = Notification::Event { time, event };
        if send.send(id, Response::Notification(notification)).await.is_err() {
            return;
        }
    }
    let _ = send.send(id, Response::Failed(context.stop_reason())).await;
    finish_stream(&mut send).await;
}

/// Waits for the next event whose kind is in `kinds`. An empty list selects all kinds except changes to facts (gossiped
/// key-value pairs). Returns `None` when the agent has exited.
///
/// # Cancel safety
/// Cancel safe: if the future is dropped, no matching event is lost.
async fn next_matching(events: &mut Receiver, kinds: &[String]) -> Option<TimedEvent> {
    loop {
        match events.recv().await {
            Ok(timed) => {
                let event = &timed.event;
                // Send changes of the gossiped key-value facts only on explicit request.
                let is_wanted =
                    if kinds.is_empty() { event.kind() != FACT } else { kinds.iter().any(|kind| kind == event.kind()) };
                if is_wanted {
                    return Some(Arc::unwrap_or_clone(timed));
                }
            }
            Err(RecvError::Lagged(count)) => return Some(TimedEvent { time: 0, event: Event::Missed { count } }),
            Err(RecvError::Closed) => return None,
        }
    }
}

/// A subscription to the events of an embedded agent. Use [`next`](Self::next) or the [`Stream`] implementation.
///
/// A subscriber that reads too slowly loses events and receives [`Event::Missed`] instead.
pub struct Events(PollAdapter<Receiver, Event>);

type Receiver = broadcast::Receiver<Arc<TimedEvent>>;

impl std::fmt::Debug for Events {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Events").finish_non_exhaustive()
    }
}

impl Events {
    pub(in crate::server) fn new(receiver: Receiver) -> Self {
        Self(PollAdapter::new(receiver))
    }

    /// Waits for the next event. Returns `None` once the agent has exited.
    ///
    /// # Cancel safety
    /// Cancel safe: if the future is dropped, no event is lost.
    pub async fn next(&mut self) -> Option<Event> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }
}

/// Yields the same events as [`Events::next`], for use with stream combinators.
impl Stream for Events {
    type Item = Event;

    fn poll_next(self: Pin<&mut Self>, context: &mut task::Context<'_>) -> Poll<Option<Event>> {
        self.get_mut().0.poll(context, |mut receiver| async {
            let event = next_matching(&mut receiver, &[]).await.map(|timed| timed.event);
            (receiver, event)
        })
    }
}
