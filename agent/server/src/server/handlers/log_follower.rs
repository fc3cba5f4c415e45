//! Delivers log records to event handlers and to clients that watch events. Two kinds of records are delivered: durable
//! user events, and the records of streams that a handler follows.
//!
//! Records are delivered in log order, each after the handlers of the previous one have finished. The position is
//! persisted, so a restarted agent resumes where it stopped. The log is not read while there are no subscribers.

use crate::config::Handler;
use crate::server::data_dir::files;
use crate::server::feed::Fed;
use crate::server::handlers::DispatchHandle;
use crate::server::process_state::Handlers;
use crate::server::rpc::context::{Context, TimedEvent, stopped};
use crate::server::rpc::tail::catch_up;
use crate::server::wall_clock::now_us;
use quorate_protocol::api::ReadLevel;
use quorate_protocol::api::{Code, RequestKind, ResponseKind, Start, TailFrom};
use quorate_protocol::events::{EVENTS_STREAM, Event, UserEvent};
use quorate_protocol::log;
use quorate_protocol::record::{Stored, decode_batch};
use quorate_protocol::wire::rpc::{Request, Response};
use quorate_raft::wal::Entry;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// File that stores the next offset to deliver to handlers.
const POSITION_FILE: &str = "handled.json";
/// The delay before retrying after an error. The next constant is the polling interval for entries that are not on disk
/// yet.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const DISK_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How often the position is saved while no record matches a handler.
const SAVE_INTERVAL: Duration = Duration::from_secs(30);
/// Timeout for connecting to a replica when this agent has no copy of the log.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of entries in one response frame when following the log through a replica.
const ENTRIES_MAX: usize = 65_536;

#[derive(Serialize, Deserialize)]
struct HandlerPosition {
    v: u32,
    log_id: String,
    next: u64,
}

/// The task that tails the log and delivers matching records to handlers and watchers.
pub(in crate::server) struct RecordFollower {
    context: Context,
    dispatch: DispatchHandle,
    handlers: watch::Receiver<Vec<Handler>>,
    log_id: watch::Receiver<Option<[u8; 16]>>,
    data: PathBuf,
    next: Option<u64>,
    saved_at: Instant,
    /// Whether a replica reported that the record at offset `next` was trimmed. If so, the next read starts at the
    /// first available record.
    is_behind_trim: bool,
}

/// The streams to follow, and whether any event handler needs them. If no handler does, they are followed only for
/// clients that watch events.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Subscription {
    streams: BTreeSet<String>,
    has_handlers: bool,
}

impl Subscription {
    fn only_stream(&self) -> Option<&String> {
        self.streams.first().filter(|_| self.streams.len() == 1)
    }
}

/// The reason why following the log was interrupted.
enum FollowExit {
    /// The subscriptions or the source of the log have changed.
    Changed,
    /// The agent is shutting down.
    Stopped,
}

impl RecordFollower {
    pub(in crate::server) fn new(
        context: Context,
        dispatch: DispatchHandle,
        handlers: &Handlers,
        log_id: watch::Receiver<Option<[u8; 16]>>,
        data: PathBuf,
    ) -> Self {
        Self {
            context,
            dispatch,
            handlers: handlers.subscribe(),
            log_id,
            data,
            next: None,
            saved_at: Instant::now(),
            is_behind_trim: false,
        }
    }

    fn subscription(&mut self) -> Subscription {
        let mut streams: BTreeSet<String> = BTreeSet::new();
        for handler in self.handlers.borrow_and_update().iter() {
            streams.extend(handler.on.names_of("record").map(str::to_owned));
            streams.extend(handler.on.wants_kind("user").then(|| EVENTS_STREAM.to_owned()));
        }
        let has_handlers = !streams.is_empty();
        if self.context.events.receiver_count() > 0 {
            streams.insert(EVENTS_STREAM.to_owned());
        }
        Subscription { streams, has_handlers }
    }

    /// Follows the log until the agent stops.
    pub(in crate::server) async fn run(mut self) {
        let mut stop = self.context.stop.clone();
        loop {
            let subscription = self.subscription();
            if subscription.streams.is_empty() {
                // Forget the position, so that a client that starts watching later sees only new records.
                self.next = None;
                tokio::select! {
                    changed = self.handlers.changed() => if changed.is_err() { sleep(RETRY_DELAY).await },
                    () = self.context.watchers_changed.notified() => {}
                    () = stopped(&mut stop) => return,
                }
                continue;
            }
            match self.follow(&subscription).await {
                Ok(FollowExit::Changed) => {}
                Ok(FollowExit::Stopped) => return,
                Err(why) => {
                    log::debug!("cannot follow the log for handlers: {why}");
                    tokio::select! {
                        () = sleep(RETRY_DELAY) => {}
                        () = stopped(&mut stop) => return,
                    }
                }
            }
        }
    }

    async fn follow(&mut self, subscription: &Subscription) -> Result<FollowExit, String> {
        let mut published = self.context.published.clone();
        let mut stop = self.context.stop.clone();
        // Right after startup, the end of the log is not known yet. Wait until this agent knows either the end of the
        // log or a replica to read from.
        let settled = async { published.wait_for(|p| p.current || !p.replicas.is_empty()).await.is_ok() };
        let is_settled = tokio::select! {
            is_settled = settled => is_settled,
            () = stopped(&mut stop) => false,
        };
        if !is_settled {
            return Ok(FollowExit::Stopped);
        }
        if !published.borrow().has_log {
            return self.follow_replica(subscription).await;
        }
        let feed = self.context.feed.subscribe(subscription.only_stream().map(String::as_str));
        let end = published.borrow().readable;
        let mut next = self.start_offset(subscription, end).await;
        loop {
            let changed = feed.changed();
            let Fed { found, published: view, .. } = feed.entries(next);
            if self.subscription() != *subscription || !view.has_log {
                return Ok(FollowExit::Changed);
            }
            if found.is_none() && next < view.first {
                self.report_trim(subscription, next).await;
                next = view.first;
                self.advance(subscription, next, true).await;
                continue;
            }
            let read = match found {
                Some(found) => Some(found),
                None => catch_up::read(&self.context, next, &view).await.map_err(|failure| failure.what)?,
            };
            let Some((entries, after)) = read else {
                sleep(DISK_POLL_INTERVAL).await;
                continue;
            };
            for entry in &entries {
                if !self.deliver(subscription, entry, next).await {
                    return Ok(FollowExit::Stopped);
                }
            }
            next = after;
            self.advance(subscription, next, false).await;
            if next >= view.readable {
                tokio::select! {
                    () = changed => {}
                    _ = self.handlers.changed() => return Ok(FollowExit::Changed),
                    () = self.context.watchers_changed.notified() => return Ok(FollowExit::Changed),
                    () = stopped(&mut stop) => return Ok(FollowExit::Stopped),
                }
            }
        }
    }

    /// Follows the log through a replica, because this agent has no copy of it.
    async fn follow_replica(&mut self, subscription: &Subscription) -> Result<FollowExit, String> {
        let addr =
            *self.context.published.borrow().replicas.first().ok_or("no agent with a copy of the log is known")?;
        let rpc = self.context.peers.rpc_client();
        let connection = rpc.connect(addr, CONNECT_TIMEOUT).await.map_err(|error| error.to_string())?;
        let mut stream = connection.open().await.map_err(|error| error.to_string())?;
        self.next = self.position(subscription);
        if self.next.is_none() && subscription.has_handlers {
            // A fixed start lets the handlers continue without a gap at another replica, or in this agent's own log.
            let Some(Response::Answer(ResponseKind::Readable { next })) =
                self.context.request(RequestKind::Barrier, CONNECT_TIMEOUT).await
            else {
                return Err("the end of the log is not known".into());
            };
            self.next = Some(next);
        }
        let start = match self.next {
            Some(_) if std::mem::take(&mut self.is_behind_trim) => Start::First,
            Some(next) => Start::Offset(next),
            None => Start::End,
        };
        let only = subscription.only_stream().cloned();
        let from =
            TailFrom { start, follow: true, stream: only, hops: 1, read: ReadLevel::Committed, ..TailFrom::default() };
        stream.send(Request::Tail(from).encode(0)).await.map_err(|error| error.to_string())?;
        let (mut stop, mut published) = (self.context.stop.clone(), self.context.published.clone());
        loop {
            let gets_log = async { published.wait_for(|published| published.has_log).await.is_ok() };
            let frame = tokio::select! {
                frame = stream.recv() => frame,
                // The position can be saved only with the id of this agent's log.
                true = gets_log, if self.next.is_some() => return Ok(FollowExit::Changed),
                _ = self.handlers.changed() => return Ok(FollowExit::Changed),
                () = self.context.watchers_changed.notified() => return Ok(FollowExit::Changed),
                () = stopped(&mut stop) => return Ok(FollowExit::Stopped),
            };
            let frame = frame.map_err(|error| error.to_string())?.ok_or("the other agent ended the tail")?;
            let entries = match (Response::decode(frame), self.next) {
                (Ok((_, Response::Entries { entries, .. })), _) => entries,
                (Ok((_, Response::Failed(failure))), Some(next)) if failure.code == Code::NotFound => {
                    self.warn_of_trim(subscription, next, subscription.streams.iter().map(String::as_str).collect());
                    self.is_behind_trim = true;
                    return Err(failure.what);
                }
                _ => return Err("the other agent cannot serve its log".into()),
            };
            let entries = Entry::decode_many(entries, ENTRIES_MAX).map_err(|_| "damaged entries")?;
            for entry in &entries {
                let next = self.next.unwrap_or(entry.header().base_offset);
                if !self.deliver(subscription, entry, next).await {
                    return Ok(FollowExit::Stopped);
                }
                self.advance(subscription, entry.header().next_offset().max(next), false).await;
            }
            if self.subscription() != *subscription {
                return Ok(FollowExit::Changed);
            }
        }
    }

    /// Reports the streams that lost unhandled records to a trim. The unhandled records start at offset `next`.
    async fn report_trim(&self, subscription: &Subscription, next: u64) {
        let mut streams = Vec::new();
        for stream in &subscription.streams {
            if !catch_up::has_ended_before(&self.context, Some(stream), next).await {
                streams.push(stream.as_str());
            }
        }
        self.warn_of_trim(subscription, next, streams);
    }

    fn warn_of_trim(&self, subscription: &Subscription, next: u64, streams: Vec<&str>) {
        if streams.is_empty() {
            return;
        }
        let _ = self.context.events.send(Arc::new(TimedEvent { time: now_us(), event: Event::Missed { count: 0 } }));
        if subscription.has_handlers {
            log::warn!(
                "handlers may have missed events of {} from offset {next} on, which were trimmed; they continue with the first available record",
                quorate_protocol::limits::printable(&streams.join(", "))
            );
        }
    }

    /// Returns the offset to start from: the saved position, or else the end of the log.
    async fn start_offset(&mut self, subscription: &Subscription, end: u64) -> u64 {
        let next = self.position(subscription).unwrap_or(end);
        self.next = Some(next);
        if subscription.has_handlers {
            self.save_position(next).await;
        }
        next
    }

    fn position(&self, subscription: &Subscription) -> Option<u64> {
        if self.next.is_some() || !subscription.has_handlers {
            return self.next;
        }
        let bytes = files::read(&self.data.join(POSITION_FILE)).ok().flatten()?;
        let position: HandlerPosition = serde_json::from_slice(&bytes).ok()?;
        (position.v == 1 && Some(position.log_id) == self.log_id()).then_some(position.next)
    }

    fn log_id(&self) -> Option<String> {
        self.log_id.borrow().map(hex::encode)
    }

    /// Records that all offsets before `next` are handled. The position is saved at once if `force_save` is set, and
    /// otherwise periodically.
    async fn advance(&mut self, subscription: &Subscription, next: u64, force_save: bool) {
        self.next = Some(next);
        if subscription.has_handlers && (force_save || self.saved_at.elapsed() >= SAVE_INTERVAL) {
            self.save_position(next).await;
        }
    }

    async fn save_position(&mut self, next: u64) {
        self.saved_at = Instant::now();
        let Some(log_id) = self.log_id() else { return };
        let (path, position) = (self.data.clone(), HandlerPosition { v: 1, log_id, next });
        let bytes = serde_json::to_vec(&position).unwrap_or_default();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || files::write(&path, POSITION_FILE, &bytes)).await {
            log::warn!("cannot store the handlers' position in the log: {error}");
        }
    }

    /// Delivers the records of one entry, starting at offset `next`, and waits for their handlers. Returns `false` if
    /// the agent stopped first.
    async fn deliver(&mut self, subscription: &Subscription, entry: &Entry, next: u64) -> bool {
        let header = *entry.header();
        let Ok(records) = decode_batch(&entry.payload()) else { return true };
        for (offset, stored) in (header.base_offset..).zip(records) {
            if offset < next || !subscription.streams.contains(&stored.record.stream) {
                continue;
            }
            let event = event(offset, header.lamport, header.time.0, stored);
            let _ = self.context.events.send(Arc::new(TimedEvent { time: now_us(), event: event.clone() }));
            let is_wanted = self.handlers.borrow().iter().any(|handler| handler.on.wants(&event));
            if is_wanted && !self.dispatch.handle_durable(event).await {
                return false;
            }
            self.advance(subscription, offset + 1, is_wanted).await;
        }
        true
    }
}

fn event(offset: u64, ltime: u64, time: i64, stored: Stored) -> Event {
    let record = stored.record;
    if record.stream == EVENTS_STREAM {
        let (name, payload, from) = (record.key, record.value.to_vec(), record.correlation);
        return Event::User(UserEvent { name, payload, ltime, from, coalesce: false, offset: Some(offset) });
    }
    quorate_client::client::record_event(offset, time, record)
}
