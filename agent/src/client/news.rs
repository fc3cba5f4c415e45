//! Events and queries: what is told to all members, asked of them, and heard of them.

use super::error::ClientError;
use super::item::Item;
use super::level::Needed;
use super::selection::Selection;
use super::tail::Tail;
use super::{Client, RETRY_PAUSE_MAX, answer_within, of_failure, unexpected};
use crate::api::{Ask, Code, Overview, Start, TailFrom};
use crate::events::{EVENTS_STREAM, Event, FACT, LogLine, QueryEnd, QueryFailure, QueryReply, RecordEvent, Told};
use crate::record::Record;
use crate::services::Service;
use crate::shared_facts::Fact;
use crate::wire::rpc::{Request, Response};
use futures_core::Stream;
use quorate_transport::rpc::{RpcRecv, RpcSend};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

/// Events that wait for a program that reads them slowly; after that the agent keeps them, and then drops some.
const WAITING_MAX: usize = 1024;
/// Agents from this feature level on report failed query handlers, and changes of facts.
const LEVEL_FAILURES_AND_FACTS: u64 = 5;

/// A question to the members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query {
    /// Its name: members answer with the handler for it.
    pub name: String,
    /// What comes with it.
    pub payload: Vec<u8>,
    /// The names of the members to ask; all of them if it is empty.
    pub members: Vec<String>,
}

/// The answers to a query, as they come.
pub struct Replies {
    recv: RpcRecv,
    /// The agent answers on this stream as long as it is open.
    _send: RpcSend,
    deadline: Instant,
    end: Option<QueryEnd>,
    failures: Vec<QueryFailure>,
}

/// What an agent notices and is told, from the moment on at which it began: with [`next`](Self::next), or as a [`Stream`].
///
/// If the agent goes away it goes on with another one, and says so with [`Event::Missed`].
#[derive(Debug)]
pub struct Watch(mpsc::Receiver<Result<Event, ClientError>>);

impl std::fmt::Debug for Replies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replies").field("end", &self.end).finish_non_exhaustive()
    }
}

impl Client {
    /// Sends an event to all members; gives its Lamport time. `coalesce`: of several of this name that come shortly after each
    /// other, handlers get the last one only.
    ///
    /// # Cancel safety
    /// If the future is dropped, the event may still be sent.
    pub async fn event(&self, name: &str, payload: &[u8], coalesce: bool) -> Result<u64, ClientError> {
        let deadline = Instant::now() + self.shared.timeout;
        let ask = Request::Ask(Ask::Event { name: name.to_owned(), payload: payload.to_vec(), coalesce });
        match self.request(|id, _: u32| ask.encode(id), deadline, false).await? {
            Response::Told(Told::Sent { ltime }) => Ok(ltime),
            _ => Err(unexpected("event")),
        }
    }

    /// Puts an event into the log instead: it gets a place there, and every member tells its handlers of it, also one that is down
    /// now. Gives its offset.
    ///
    /// # Cancel safety
    /// If the future is dropped, the event may still be committed.
    pub async fn durable_event(&self, name: &str, payload: &[u8]) -> Result<u64, ClientError> {
        let record = Record {
            stream: EVENTS_STREAM.into(),
            key: name.to_owned(),
            kind: "event".into(),
            ..Record::of(payload.to_vec())
        };
        Ok(self.append(&[record]).await?.first)
    }

    /// Asks the members; they have as long to answer as this client waits for anything.
    ///
    /// # Cancel safety
    /// If the future is dropped, the members may still get the query and run their handlers.
    pub async fn query(&self, query: Query) -> Result<Replies, ClientError> {
        let deadline = Instant::now() + self.shared.timeout;
        let Query { name, payload, members } = query;
        let timeout_ms = answer_within(self.shared.timeout);
        let ask = |level| match level {
            LEVEL_FAILURES_AND_FACTS.. => Ok(Ask::QueryWithFailures { name, payload, members, timeout_ms }),
            _ => Ok(Ask::Query { name, payload, members, timeout_ms }),
        };
        let (recv, send) = self.stream_by_level(ask, deadline).await?;
        Ok(Replies { recv, _send: send, deadline, end: None, failures: Vec::new() })
    }

    /// Watches the events that `kinds` select, or all events if it is empty.
    ///
    /// The words are those of `quorate watch --type` and of handlers: a kind (`member-failed`), a kind with a name (`user:deploy`,
    /// `record:orders`), a group (`member`, `leader`, `service`), or `*`. Changes of facts are selected only by `fact` or `fact:KEY`.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] for any other word.
    ///
    /// # Cancel safety
    /// Cancel safe: it changes nothing.
    pub async fn watch(&self, kinds: &[&str]) -> Result<Watch, ClientError> {
        let selection = Selection::parse(kinds)?;
        let deadline = Instant::now() + self.shared.timeout;
        let streams = self.begin_watch(&selection.kinds(), deadline).await?;
        let (events, watch) = mpsc::channel(WAITING_MAX);
        let mut sources = JoinSet::new();
        if !selection.streams.is_empty() {
            let start = Start::Offset(self.status().await?.next);
            for stream in &selection.streams {
                let from = TailFrom { start, stream: Some(stream.clone()), follow: true, ..TailFrom::default() };
                sources.spawn(follow_records(self.tail(from).persistent(), events.clone()));
            }
        }
        sources.spawn(follow(self.clone(), selection, streams, events));
        // The watch ends with the first of its sources.
        tokio::spawn(async move { sources.join_next().await });
        Ok(Watch(watch))
    }

    /// Where services are at the moment, as the answering agent sees it: with a quorum or without one. `name`: only those of this
    /// name. Also those that do not work: see [`Service::state`].
    ///
    /// # Cancel safety
    /// Cancel safe: it changes nothing.
    pub async fn services(&self, name: Option<&str>) -> Result<Vec<Service>, ClientError> {
        let deadline = Instant::now() + self.shared.timeout;
        self.service_lists(name, false, deadline).await.map(|(first, _)| first)
    }

    /// The same now, and again whenever it changes.
    ///
    /// # Cancel safety
    /// Cancel safe: it changes nothing.
    pub async fn follow_services(&self, name: Option<&str>) -> Result<ServiceWatch, ClientError> {
        let deadline = Instant::now() + self.shared.timeout;
        let (first, streams) = self.service_lists(name, true, deadline).await?;
        let (lists, watch) = mpsc::channel(1);
        tokio::spawn(follow_services(self.clone(), name.map(str::to_owned), first, streams, lists));
        Ok(ServiceWatch(watch))
    }

    /// The first list, and the streams on which more may come.
    async fn service_lists(
        &self,
        name: Option<&str>,
        follow: bool,
        deadline: Instant,
    ) -> Result<(Vec<Service>, (RpcRecv, RpcSend)), ClientError> {
        let ask = Ask::Services { name: name.map(str::to_owned), follow };
        loop {
            let begun = async {
                let (mut recv, send) = self.stream(ask.clone(), deadline).await?;
                Ok((next_services(&mut recv, Some(deadline)).await?, (recv, send)))
            };
            match begun.await {
                Err(error) if self.may_try_again(&error, deadline).await => {}
                ended => return ended,
            }
        }
    }

    /// All that the answering agent counts, measures and sees.
    ///
    /// # Cancel safety
    /// Cancel safe: it changes nothing.
    pub async fn overview(&self) -> Result<Overview, ClientError> {
        let deadline = Instant::now() + self.shared.timeout;
        match self.request(|id, _: u32| Request::Ask(Ask::Overview).encode(id), deadline, true).await? {
            Response::Overview(overview) => Ok(*overview),
            _ => Err(unexpected("overview")),
        }
    }

    /// The facts of the cluster by key, as the answering agent knows them.
    ///
    /// # Cancel safety
    /// Cancel safe: it changes nothing.
    pub async fn shared_facts(&self) -> Result<Vec<(String, Fact)>, ClientError> {
        self.ask_facts(None).await
    }

    /// Writes a fact, or deletes it; gives what stands there then. Every agent takes it, with a quorum or without one.
    ///
    /// # Cancel safety
    /// If the future is dropped, the fact may still be written.
    pub async fn write_fact(&self, key: &str, value: Option<&str>) -> Result<Fact, ClientError> {
        let mut facts = self.ask_facts(Some((key.to_owned(), value.map(str::to_owned)))).await?;
        facts.pop().map(|(_, fact)| fact).ok_or_else(|| unexpected("fact"))
    }

    async fn ask_facts(&self, change: Option<(String, Option<String>)>) -> Result<Vec<(String, Fact)>, ClientError> {
        let deadline = Instant::now() + self.shared.timeout;
        // What is written twice stands once.
        let ask = Request::Ask(Ask::SharedFacts { change });
        match self.request(|id, _: u32| ask.encode(id), deadline, true).await? {
            Response::Told(Told::Facts(facts)) => Ok(facts),
            _ => Err(unexpected("facts")),
        }
    }

    /// The lines of an agent's log from now on: those of this level (`error`, `warn`, `info`, `debug` or `trace`) and of graver
    /// ones, whatever the agent itself logs.
    ///
    /// # Cancel safety
    /// Cancel safe: it changes nothing.
    pub async fn monitor(&self, level: &str) -> Result<Monitor, ClientError> {
        let deadline = Instant::now() + self.shared.timeout;
        let (recv, send) = self.begin(Ask::Monitor { level: level.to_owned() }, deadline).await?;
        Ok(Monitor { recv, _send: send, missed: 0 })
    }

    /// A stream of its own, on which this was asked.
    async fn stream(&self, ask: Ask, deadline: Instant) -> Result<(RpcRecv, RpcSend), ClientError> {
        let checked = |level| {
            if matches!(&ask, Ask::Watch { kinds } if kinds.iter().any(|kind| kind == FACT)) {
                Needed { level: LEVEL_FAILURES_AND_FACTS, what: "report changes of facts" }.check(level)?;
            }
            Ok(ask)
        };
        self.stream_by_level(checked, deadline).await
    }

    /// Opens a stream with the request that `ask` builds for the feature level of the answering agent.
    pub(super) async fn stream_by_level(
        &self,
        ask: impl FnOnce(u64) -> Result<Ask, ClientError>,
        deadline: Instant,
    ) -> Result<(RpcRecv, RpcSend), ClientError> {
        let session = self.shared.session(deadline).await?;
        let ask = ask(session.level())?;
        let lost = |why: String| ClientError::TimedOut { why };
        let opened = timeout_at(deadline, session.connection().open()).await;
        let opened = opened.map_err(|_| lost("the agent accepts no more streams".into()))?;
        let (recv, mut send) = opened.map_err(|error| lost(error.to_string()))?.split();
        send.send(Request::Ask(ask).encode(0)).await.map_err(|error| lost(error.to_string()))?;
        Ok((recv, send))
    }

    async fn begin_watch(&self, kinds: &[String], deadline: Instant) -> Result<(RpcRecv, RpcSend), ClientError> {
        self.begin(Ask::Watch { kinds: kinds.to_vec() }, deadline).await
    }

    /// A stream on which an agent has begun to tell something. To ask again costs nothing, so it is done while there is time.
    async fn begin(&self, ask: Ask, deadline: Instant) -> Result<(RpcRecv, RpcSend), ClientError> {
        loop {
            let begun = async {
                let (mut recv, send) = self.stream(ask.clone(), deadline).await?;
                match next(&mut recv, Some(deadline)).await? {
                    Told::Watching => Ok((recv, send)),
                    _ => Err(unexpected("watch")),
                }
            };
            match begun.await {
                Err(error) if self.may_try_again(&error, deadline).await => {}
                ended => return ended,
            }
        }
    }

    /// Waits before the next try, if there is time for one, and takes another agent if this one is about to stop.
    async fn may_try_again(&self, error: &ClientError, deadline: Instant) -> bool {
        if !error.is_temporary() || Instant::now() + RETRY_PAUSE_MAX >= deadline {
            return false;
        }
        if let ClientError::Failed(failure) = error
            && failure.code == Code::Unavailable
            && let Ok(session) = self.shared.session(deadline).await
        {
            self.shared.leave(&session).await;
        }
        sleep(RETRY_PAUSE_MAX).await;
        true
    }
}

/// Where services are: the whole list now, and again whenever it changes. With [`next`](Self::next), or as a [`Stream`].
///
/// If the agent goes away it goes on with another one.
#[derive(Debug)]
pub struct ServiceWatch(mpsc::Receiver<Result<Vec<Service>, ClientError>>);

impl ServiceWatch {
    /// The next list. `None` after an error, which nothing mends.
    ///
    /// # Cancel safety
    /// Cancel safe: if the future is dropped, no change is lost.
    pub async fn next(&mut self) -> Option<Result<Vec<Service>, ClientError>> {
        self.0.recv().await
    }
}

impl Stream for ServiceWatch {
    type Item = Result<Vec<Service>, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_recv(context)
    }
}

/// One whole list.
pub(super) async fn next_services(recv: &mut RpcRecv, deadline: Option<Instant>) -> Result<Vec<Service>, ClientError> {
    let mut all = Vec::new();
    loop {
        match next(recv, deadline).await? {
            Told::Services { services, is_last } => {
                all.extend(services);
                if is_last {
                    return Ok(all);
                }
            }
            _ => return Err(unexpected("services")),
        }
    }
}

/// Hands on what an agent tells of services, and looks for another one when it is gone.
async fn follow_services(
    client: Client,
    name: Option<String>,
    mut last: Vec<Service>,
    mut streams: (RpcRecv, RpcSend),
    lists: mpsc::Sender<Result<Vec<Service>, ClientError>>,
) {
    if lists.send(Ok(last.clone())).await.is_err() {
        return;
    }
    loop {
        let told = tokio::select! {
            told = next_services(&mut streams.0, None) => told,
            () = lists.closed() => return,
        };
        let now = match told {
            Ok(now) => now,
            Err(error) if !error.is_temporary() => return drop(lists.send(Err(error)).await),
            Err(_) => match client.service_lists(name.as_deref(), true, Instant::now() + client.shared.timeout).await {
                Ok((now, others)) => {
                    streams = others;
                    now
                }
                Err(error) => return drop(lists.send(Err(error)).await),
            },
        };
        if now != last {
            last.clone_from(&now);
            if lists.send(Ok(now)).await.is_err() {
                return;
            }
        }
    }
}

/// The lines of an agent's log, as they come.
pub struct Monitor {
    recv: RpcRecv,
    _send: RpcSend,
    missed: u64,
}

impl std::fmt::Debug for Monitor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Monitor").field("missed", &self.missed).finish_non_exhaustive()
    }
}

impl Monitor {
    /// The next line; an error when the agent is gone.
    ///
    /// # Cancel safety
    /// Cancel safe: if the future is dropped, no line is lost.
    pub async fn next(&mut self) -> Result<LogLine, ClientError> {
        loop {
            match next(&mut self.recv, None).await? {
                Told::Line(line) => return Ok(line),
                Told::LinesMissed(count) => self.missed += count,
                _ => return Err(unexpected("monitor")),
            }
        }
    }

    /// How many lines were left out, since they came faster than they were read.
    #[must_use]
    pub fn missed(&self) -> u64 {
        self.missed
    }
}

impl Replies {
    /// The next answer; `None` when all members have answered or the time is over.
    ///
    /// # Cancel safety
    /// Cancel safe: if the future is dropped, no answer is lost.
    pub async fn next(&mut self) -> Option<Result<QueryReply, ClientError>> {
        if self.end.is_some() {
            return None;
        }
        loop {
            return match next(&mut self.recv, Some(self.deadline)).await {
                Ok(Told::Reply(reply)) => Some(Ok(reply)),
                Ok(Told::PartialReply { reply, error, is_truncated }) => {
                    let reply = QueryReply { is_truncated, ..reply };
                    let Some(error) = error else { return Some(Ok(reply)) };
                    self.failures.push(QueryFailure { reply, error });
                    continue;
                }
                Ok(Told::Asked(end)) => {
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

    /// Returns the members whose handlers have failed so far, with their output. They are among [`QueryEnd::unhandled`] too.
    #[must_use]
    pub fn failures(&self) -> &[QueryFailure] {
        &self.failures
    }

    /// Who has answered and who has not, once [`next`](Self::next) has given `None`.
    #[must_use]
    pub fn end(&self) -> Option<&QueryEnd> {
        self.end.as_ref()
    }
}

impl Watch {
    /// The next event. `None` after an error, which nothing mends.
    ///
    /// # Cancel safety
    /// Cancel safe: if the future is dropped, no event is lost.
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

/// What the agent says next on this stream.
async fn next(recv: &mut RpcRecv, deadline: Option<Instant>) -> Result<Told, ClientError> {
    let late = || ClientError::TimedOut { why: "the agent did not answer in time".into() };
    let received = match deadline {
        Some(deadline) => timeout_at(deadline, recv.recv()).await.map_err(|_| late())?,
        None => recv.recv().await,
    };
    let lost = |why: String| ClientError::TimedOut { why };
    let frame = received.map_err(|error| lost(error.to_string()))?;
    let frame = frame.ok_or_else(|| lost("the agent closed the stream".into()))?;
    match Response::decode(frame) {
        Ok((_, Response::Told(told))) => Ok(told),
        Ok((_, Response::Failed(failure))) => Err(of_failure(failure)),
        Ok(_) => Err(unexpected("event")),
        Err(error) => Err(ClientError::Protocol { why: error.to_string() }),
    }
}

/// Passes the records of a tail on as events.
async fn follow_records(mut tail: Tail, events: mpsc::Sender<Result<Event, ClientError>>) {
    while let Some(item) = tail.next().await {
        let event = item.map(|Item { offset, time, stored, .. }| {
            let Record { stream, key, kind, value, .. } = stored.record;
            Event::Record(RecordEvent { offset, stream, key, kind, time, value: value.to_vec() })
        });
        let is_last = event.is_err();
        if events.send(event).await.is_err() || is_last {
            return;
        }
    }
}

/// Hands on what an agent tells, and looks for another one when it is gone.
async fn follow(
    client: Client,
    selection: Selection,
    mut streams: (RpcRecv, RpcSend),
    events: mpsc::Sender<Result<Event, ClientError>>,
) {
    loop {
        let told = tokio::select! {
            told = next(&mut streams.0, None) => told,
            () = events.closed() => return,
        };
        let event = match told {
            Ok(Told::Happened { event, .. }) if selection.selects(&event) => event,
            Ok(_) => continue,
            Err(error) if !error.is_temporary() => return drop(events.send(Err(error)).await),
            Err(_) => match client.begin_watch(&selection.kinds(), Instant::now() + client.shared.timeout).await {
                Ok(others) => {
                    streams = others;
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
