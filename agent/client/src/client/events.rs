//! Client methods for events, queries to all members, event subscriptions and the gossiped key-value facts.

use super::connection::{RecvHalf, SendHalf};
use super::error::ClientError;
use super::item::Item;
use super::retries::Retries;
use super::selection::Selection;
use super::tail::Tail;
use super::{Client, agent_timeout_ms, backoff, error_from_failure, unexpected};
use futures_core::Stream;
use quorate_protocol::api::{Code, Overview, RequestKind, Start, TailFrom};
use quorate_protocol::events::{
    EVENTS_STREAM, Event, LogLine, Notification, QueryEnd, QueryFailure, QueryReply, RecordEvent,
};
use quorate_protocol::record::Record;
use quorate_protocol::shared_facts::Fact;
use quorate_protocol::wire::rpc::{Request, Response};
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

/// The number of events that the client buffers for a slow reader. When this buffer is full, the agent buffers further
/// events, and eventually drops some.
const EVENT_BUFFER_MAX: usize = 1024;

/// A query to send to cluster members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query {
    /// The query name, which selects the handler that replies on each member.
    pub name: String,
    /// The payload for the handler.
    pub payload: Vec<u8>,
    /// The names of the members to query. Empty means all members.
    pub members: Vec<String>,
}

/// The replies to a query, in order of arrival. Created by [`Client::query`].
pub struct Replies {
    recv: RecvHalf,
    /// The send half of the stream. It is stored only to keep the stream open, because closing the send half makes the
    /// agent stop sending replies.
    _send: SendHalf,
    deadline: Instant,
    end: Option<QueryEnd>,
    failures: Vec<QueryFailure>,
}

/// A subscription to cluster events, created by [`Client::watch`]. Read it with [`next`](Self::next) or as a
/// [`Stream`].
///
/// If the agent fails, the watch continues at another agent and yields [`Event::Missed`].
#[derive(Debug)]
pub struct Watch(mpsc::Receiver<Result<Event, ClientError>>);

impl std::fmt::Debug for Replies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replies").field("end", &self.end).finish_non_exhaustive()
    }
}

impl Client {
    /// Broadcasts an event to all members and returns its Lamport time.
    ///
    /// If `coalesce` is set, handlers receive only the last of several events with this name that arrive in quick
    /// succession.
    ///
    /// # Cancel safety
    /// If the future is dropped, the event may still be sent.
    pub async fn event(&self, name: &str, payload: &[u8], coalesce: bool) -> Result<u64, ClientError> {
        let deadline = Instant::now() + self.timeout;
        let request = RequestKind::Event { name: name.to_owned(), payload: payload.to_vec(), coalesce };
        match self.request(Retries::once(deadline).local(), |_| request.clone()).await? {
            Response::Notification(Notification::Sent { ltime }) => Ok(ltime),
            _ => Err(unexpected("event")),
        }
    }

    /// Appends an event to the log and returns its offset. Every member delivers it to its handlers, including members
    /// that are currently down.
    ///
    /// # Cancel safety
    /// If the future is dropped, the event may still be committed.
    pub async fn durable_event(&self, name: &str, payload: &[u8]) -> Result<u64, ClientError> {
        Ok(self.append(&[durable_event_record(name, payload)]).await?.first)
    }

    /// Sends a query to cluster members and returns their replies. The members must reply within the client's timeout.
    ///
    /// # Cancel safety
    /// If the future is dropped, the members may still receive the query and run their handlers.
    pub async fn query(&self, query: Query) -> Result<Replies, ClientError> {
        let deadline = Instant::now() + self.timeout;
        let Query { name, payload, members } = query;
        let timeout_ms = agent_timeout_ms(self.timeout);
        let request = RequestKind::Query { name, payload, members, timeout_ms };
        let (recv, send) = self.open_stream(request, deadline).await?;
        Ok(Replies { recv, _send: send, deadline, end: None, failures: Vec::new() })
    }

    /// Subscribes to the events that the filters in `kinds` select, or to all events if `kinds` is empty.
    ///
    /// The filters are those of `quorate watch --type` and of event handlers: a kind (`member-failed`), a kind with a
    /// name (`user:deploy`, `record:orders`), a group (`member`, `leader`, `service`), or `*`. Changes to the gossiped
    /// key-value facts are selected only by `fact` or `fact:KEY`.
    ///
    /// # Errors
    /// Returns [`ClientError::Invalid`] for an unknown filter.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn watch(&self, kinds: &[&str]) -> Result<Watch, ClientError> {
        self.watch_buffered(kinds, EVENT_BUFFER_MAX).await
    }

    /// Like [`watch`](Self::watch), with a buffer of `capacity` events.
    #[doc(hidden)]
    pub async fn watch_buffered(&self, kinds: &[&str], capacity: usize) -> Result<Watch, ClientError> {
        let selection = Selection::parse(kinds)?;
        let deadline = Instant::now() + self.timeout;
        let streams = self.subscribe_to_events(&selection.kinds(), deadline).await?;
        let (events, watch) = mpsc::channel(capacity);
        let mut sources = JoinSet::new();
        if !selection.streams.is_empty() {
            let start = Start::Offset(self.status().await?.next);
            for stream in &selection.streams {
                let from = TailFrom { start, stream: Some(stream.clone()), follow: true, ..TailFrom::default() };
                sources.spawn(follow_records(self.tail(from).persistent(), events.clone()));
            }
        }
        sources.spawn(follow(self.clone(), selection, streams, events));
        // Several background tasks feed the watch with events. The watch ends as soon as any of them ends.
        tokio::spawn(async move { sources.join_next().await });
        Ok(Watch(watch))
    }

    /// Returns the connected agent's status, counters and latency histograms.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn overview(&self) -> Result<Overview, ClientError> {
        let deadline = Instant::now() + self.timeout;
        match self.request(Retries::read(deadline).local(), |_| RequestKind::Overview).await? {
            Response::Overview(overview) => Ok(*overview),
            _ => Err(unexpected("overview")),
        }
    }

    /// Returns the cluster's facts (gossiped key-value pairs), as known to the connected agent.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn shared_facts(&self) -> Result<Vec<(String, Fact)>, ClientError> {
        self.request_facts(None).await
    }

    /// Sets the gossiped key-value fact `key`, or deletes it if `value` is `None`, and returns its new state. Any agent
    /// accepts the write, even without a quorum.
    ///
    /// # Cancel safety
    /// If the future is dropped, the fact may still be written.
    pub async fn write_fact(&self, key: &str, value: Option<&str>) -> Result<Fact, ClientError> {
        let mut facts = self.request_facts(Some((key.to_owned(), value.map(str::to_owned)))).await?;
        facts.pop().map(|(_, fact)| fact).ok_or_else(|| unexpected("fact"))
    }

    async fn request_facts(
        &self,
        change: Option<(String, Option<String>)>,
    ) -> Result<Vec<(String, Fact)>, ClientError> {
        let deadline = Instant::now() + self.timeout;
        // Writing the same value twice is idempotent, so the request can be retried.
        let retries = Retries::repeatable(change.is_none(), deadline).local();
        let request = RequestKind::SharedFacts { change };
        match self.request(retries, |_| request.clone()).await? {
            Response::Notification(Notification::Facts(facts)) => Ok(facts),
            _ => Err(unexpected("facts")),
        }
    }

    /// Subscribes to the connected agent's log output at `level` (`error`, `warn`, `info`, `debug` or `trace`) and
    /// above, regardless of the agent's own log level.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn monitor(&self, level: &str) -> Result<Monitor, ClientError> {
        let deadline = Instant::now() + self.timeout;
        let (recv, send) = self.subscribe(RequestKind::Monitor { level: level.to_owned() }, deadline).await?;
        let (client, level, identity) = (AssertUnwindSafe(self.clone()), level.to_owned(), self.fingerprint());
        Ok(Monitor { recv, _send: send, missed: 0, client, level, identity })
    }

    /// Returns the fingerprint of the certificate for new connections.
    fn fingerprint(&self) -> Option<[u8; 32]> {
        self.shared.reload_if_expired();
        self.shared.identity().map(|identity| identity.fingerprint())
    }

    /// Opens a dedicated stream and sends the request on it.
    pub(super) async fn open_stream(
        &self,
        request: RequestKind,
        deadline: Instant,
    ) -> Result<(RecvHalf, SendHalf), ClientError> {
        let session = self.main_log().shared.session(deadline).await?;
        let lost = |why: String| ClientError::TimedOut { why };
        let opened = timeout_at(deadline, session.connection().open()).await;
        let opened = opened.map_err(|_| lost("the agent accepts no more streams".into()))?;
        let (recv, mut send) = opened.map_err(|error| lost(error.to_string()))?.split();
        send.send(Request::Ask(request).encode(0)).await.map_err(|error| lost(error.to_string()))?;
        Ok((recv, send))
    }

    async fn subscribe_to_events(
        &self,
        kinds: &[String],
        deadline: Instant,
    ) -> Result<(RecvHalf, SendHalf), ClientError> {
        self.subscribe(RequestKind::Watch { kinds: kinds.to_vec() }, deadline).await
    }

    /// Opens a subscription stream and waits for the agent to confirm it. Subscribing has no side effects, so it is
    /// retried until `deadline`.
    async fn subscribe(&self, request: RequestKind, deadline: Instant) -> Result<(RecvHalf, SendHalf), ClientError> {
        loop {
            let attempt = async {
                let (mut recv, send) = self.open_stream(request.clone(), deadline).await?;
                match next(&mut recv, Some(deadline)).await? {
                    Notification::Watching => Ok((recv, send)),
                    _ => Err(unexpected("watch")),
                }
            };
            match attempt.await {
                Err(error) if self.wait_before_retry(&error, deadline).await => {}
                result => return result,
            }
        }
    }

    /// Decides whether to retry after `error`. Returns `false` if the error is permanent or no time is left. Otherwise
    /// waits for the backoff, switches agents if the current one is unavailable, and returns `true`.
    pub(super) async fn wait_before_retry(&self, error: &ClientError, deadline: Instant) -> bool {
        if !error.is_temporary() || !backoff::pause_before(deadline).await {
            return false;
        }
        if let ClientError::Failed(failure) = error
            && failure.code == Code::Unavailable
            && let Ok(session) = self.main_log().shared.session(deadline).await
        {
            self.shared.main().switch_agent(&session).await;
        }
        true
    }
}

/// Returns the record that stores a durable event.
pub fn durable_event_record(name: &str, payload: &[u8]) -> Record {
    Record { stream: EVENTS_STREAM.into(), key: name.to_owned(), kind: "event".into(), ..Record::of(payload.to_vec()) }
}

/// A subscription to an agent's log output. Created by [`Client::monitor`].
pub struct Monitor {
    recv: RecvHalf,
    _send: SendHalf,
    missed: u64,
    client: AssertUnwindSafe<Client>,
    level: String,
    /// The fingerprint of the certificate with which the client has subscribed.
    identity: Option<[u8; 32]>,
}

impl std::fmt::Debug for Monitor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Monitor").field("missed", &self.missed).finish_non_exhaustive()
    }
}

impl Monitor {
    /// Returns the next log line. Fails if the connection to the agent is lost.
    ///
    /// The agent closes the connection when the client's certificate expires. If that was renewed, the monitor subscribes
    /// again, and misses the lines in between.
    ///
    /// # Cancel safety
    /// This method is cancel safe: if the future is dropped, no line is lost.
    pub async fn next(&mut self) -> Result<LogLine, ClientError> {
        loop {
            match next(&mut self.recv, None).await {
                Ok(Notification::Line(line)) => return Ok(line),
                Ok(Notification::LinesMissed(count)) => self.missed += count,
                Ok(_) => return Err(unexpected("monitor")),
                Err(_) if self.client.fingerprint() != self.identity => {
                    *self = Self { missed: self.missed, ..self.client.monitor(&self.level).await? };
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the number of lines that were dropped because they were not read fast enough.
    #[must_use]
    pub fn missed(&self) -> u64 {
        self.missed
    }
}

impl Replies {
    /// Returns the next reply, or `None` once all members have replied or the query has timed out.
    ///
    /// # Cancel safety
    /// This method is cancel safe: if the future is dropped, no reply is lost.
    pub async fn next(&mut self) -> Option<Result<QueryReply, ClientError>> {
        if self.end.is_some() {
            return None;
        }
        loop {
            return match next(&mut self.recv, Some(self.deadline)).await {
                Ok(Notification::Reply(reply)) => Some(Ok(reply)),
                Ok(Notification::PartialReply { reply, error, is_truncated }) => {
                    let reply = QueryReply { is_truncated, ..reply };
                    let Some(error) = error else { return Some(Ok(reply)) };
                    self.failures.push(QueryFailure { reply, error });
                    continue;
                }
                Ok(Notification::Asked(end)) => {
                    self.end = Some(end);
                    None
                }
                Ok(_) => Some(Err(unexpected("query"))),
                Err(error) => {
                    self.end = Some(QueryEnd::default());
                    Some(Err(error))
                }
            };
        }
    }

    /// Returns the members whose query handlers have failed so far, with the handlers' output. These members are also
    /// listed in [`QueryEnd::unhandled`].
    #[must_use]
    pub fn failures(&self) -> &[QueryFailure] {
        &self.failures
    }

    /// Returns the summary of the query, including the members that did not reply. It is available once
    /// [`next`](Self::next) has returned `None`.
    #[must_use]
    pub fn end(&self) -> Option<&QueryEnd> {
        self.end.as_ref()
    }
}

impl Watch {
    /// Returns the next event. Errors are final: after one, this returns `None`.
    ///
    /// # Cancel safety
    /// This method is cancel safe: if the future is dropped, no event is lost.
    pub async fn next(&mut self) -> Option<Result<Event, ClientError>> {
        self.0.recv().await
    }
}

impl Stream for Watch {
    type Item = Result<Event, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_recv(context)
    }
}

/// Receives the agent's next notification on the stream.
pub(super) async fn next(recv: &mut RecvHalf, deadline: Option<Instant>) -> Result<Notification, ClientError> {
    let late = || ClientError::TimedOut { why: "the agent did not respond in time".into() };
    let received = match deadline {
        Some(deadline) => timeout_at(deadline, recv.recv()).await.map_err(|_| late())?,
        None => recv.recv().await,
    };
    let lost = |why: String| ClientError::TimedOut { why };
    let frame = received.map_err(|error| lost(error.to_string()))?;
    let frame = frame.ok_or_else(|| lost("the agent closed the stream".into()))?;
    match Response::decode(frame) {
        Ok((_, Response::Notification(notification))) => Ok(notification),
        Ok((_, Response::Failed(failure))) => Err(error_from_failure(failure)),
        Ok(_) => Err(unexpected("event")),
        Err(error) => Err(ClientError::Protocol { why: error.to_string() }),
    }
}

/// Converts a record to the event that subscribers and handlers receive.
pub fn record_event(offset: u64, time: i64, record: Record) -> Event {
    let (key, is_tombstone) = (record.key_text().unwrap_or_default().into(), record.effective_value().is_none());
    let Record { stream, kind, value, .. } = record;
    Event::Record(RecordEvent { offset, stream, key, kind, time, value: value.into(), is_tombstone })
}

/// Forwards the records of a tail to the subscriber as events.
async fn follow_records(mut tail: Tail, events: mpsc::Sender<Result<Event, ClientError>>) {
    while let Some(item) = tail.next().await {
        let event = item.map(|Item { offset, time, stored, .. }| record_event(offset, time, stored.record));
        let is_last = event.is_err();
        if events.send(event).await.is_err() || is_last {
            return;
        }
    }
}

/// Forwards events from an agent to the subscriber, and fails over to another agent when necessary.
async fn follow(
    client: Client,
    selection: Selection,
    mut streams: (RecvHalf, SendHalf),
    events: mpsc::Sender<Result<Event, ClientError>>,
) {
    loop {
        let notification = tokio::select! {
            notification = next(&mut streams.0, None) => notification,
            () = events.closed() => return,
        };
        let event = match notification {
            Ok(Notification::Event { event, .. }) if selection.selects(&event) => event,
            Ok(_) => continue,
            Err(error) if !error.is_temporary() => return drop(events.send(Err(error)).await),
            Err(_) => match client.subscribe_to_events(&selection.kinds(), Instant::now() + client.timeout).await {
                Ok(new_streams) => {
                    streams = new_streams;
                    Event::Missed { count: 0 }
                }
                Err(error) => return drop(events.send(Err(error)).await),
            },
        };
        if events.send(Ok(event)).await.is_err() {
            return;
        }
    }
}
