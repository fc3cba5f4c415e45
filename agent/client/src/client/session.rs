//! A connection to one agent. Requests are sent in order on one long-lived stream, and responses may arrive in any
//! order.
//!
//! A session never retries. It tracks whether each request was sent, so that the caller can decide whether a retry is
//! safe.

use super::agent_speed::AgentSpeed;
use super::connection::{Connection, FrameStream, RecvHalf, SendHalf};
use super::error::ClientError;
use super::health::Health;
use super::pool::{Lane, Link, StreamSlot};
use super::shard_stream::{BoundStream, ShardTarget};
use super::tail_connections::TailConnections;
use crate::id_map::IdMap;
use crate::mutex::lock;
use bytes::Bytes;
use quorate_protocol::api::{RequestKind, ResponseKind, Status};
use quorate_protocol::levels;
use quorate_protocol::wire::rpc::{Request, Response};
use std::pin::pin;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, SetOnce, mpsc, oneshot, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

/// The maximum number of requests queued for writing. Further callers wait for capacity.
const QUEUE_MAX: usize = 1_024;
/// The maximum number of frames in one write.
const WRITE_FRAMES_MAX: usize = 64;
/// The number of responses after which their callers may run. Their next requests then reach the agent while the client
/// is still reading, and their memory is still in the CPU's cache.
const READ_FRAMES_MAX: usize = 128;
/// If an agent sends nothing for this long while a request to it is pending, new requests go to another agent.
pub(super) const UNRESPONSIVE_AFTER: Duration = Duration::from_millis(400);
/// If an agent is silent for this long while a response is due, the client checks whether the agent has crashed, and
/// repeats that at growing intervals.
const PROBE_AFTER: Duration = Duration::from_millis(10);
/// After this long, the client also checks whether the agent is reachable at all.
const PING_AFTER: Duration = Duration::from_millis(150);

/// A request that is ready to send: its id and its frame.
type Outgoing = (u64, Frame);

enum Frame {
    Parts(Vec<Bytes>),
    /// Encodes the frame when it is written, so that its contents can grow while it is queued.
    Late(Box<dyn FnOnce() -> Vec<Bytes> + Send>),
}

/// The reason why a request got no response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CallError {
    /// The request was never sent.
    NotSent(String),
    /// The request was sent, at least in part.
    Sent(String),
    /// The deadline passed. `sent` is whether the request had been sent.
    TimedOut { sent: bool },
}

/// When the response to a request is expected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expectation {
    Prompt,
    /// Like `Prompt`, but the request fails if the agent is unreachable, because the caller can repeat it at another.
    /// Only for reads and deduplicated writes: the first copy may still be applied after the caller's next request.
    Repeatable,
    /// The request waits for a change, so a missing response does not show that the agent is unresponsive.
    Delayed,
}

/// A request that was made on a session, with its result.
pub(super) struct Attempt {
    pub(super) session: Arc<Session>,
    pub(super) started: Instant,
    pub(super) result: CallResult,
}

type CallResult = Result<Response, CallError>;

/// Delivers the result of a request to its callers.
enum Responder {
    One(oneshot::Sender<CallResult>),
    Shared(Arc<SetOnce<CallResult>>),
}

struct PendingRequest {
    expectation: Expectation,
    sent_at: Option<Instant>,
    /// The number of pending requests when this one was added, including itself.
    position: usize,
    responder: Responder,
}

impl PendingRequest {
    fn finish(self, result: CallResult) {
        match self.responder {
            Responder::One(sender) => drop(sender.send(result)),
            Responder::Shared(slot) => drop(slot.set(result)),
        }
    }

    fn fail(self, why: &str) {
        let error = match self.sent_at {
            Some(_) => CallError::Sent(why.to_owned()),
            None => CallError::NotSent(why.to_owned()),
        };
        self.finish(Err(error));
    }
}

struct SessionState {
    next_id: u64,
    waiting: IdMap<PendingRequest>,
    last_received: Instant,
    speed: AgentSpeed,
    /// For a shard that is not relayed, the link that the agent's other shards share, and the agent's boot id. A busy
    /// agent answers each of many shards only rarely, but is alive while it answers any.
    agent: Option<(Arc<Link>, u64)>,
    /// Set from an unanswered ping until the next response.
    is_unreachable: bool,
    /// The reason why the session ended. `None` while it is open.
    close_reason: Option<String>,
}

impl SessionState {
    fn oldest_prompt(&self) -> Option<&PendingRequest> {
        self.waiting.values().find(|waiting| waiting.expectation != Expectation::Delayed)
    }

    fn record_response(&mut self) {
        (self.last_received, self.is_unreachable) = (Instant::now(), false);
        if let Some((link, boot_id)) = &self.agent {
            link.record_response(*boot_id, self.last_received);
        }
    }

    /// Removes the request that `response` has answered.
    fn take_answered(&mut self, id: u64, response: &Response) -> Option<PendingRequest> {
        let answered = self.waiting.remove(id)?;
        if let Some(sent_at) = answered.sent_at.filter(|_| answered.expectation != Expectation::Delayed) {
            let latency = self.last_received.saturating_duration_since(sent_at);
            self.speed.record(latency, answered.position, matches!(response, Response::Appended(_)));
        }
        Some(answered)
    }

    /// Returns for how long a response has been due at `now`.
    fn waited(&self, now: Instant) -> Duration {
        let sent_at = self.oldest_prompt().and_then(|waiting| waiting.sent_at);
        sent_at.map_or(Duration::ZERO, |sent_at| now.saturating_duration_since(sent_at))
    }

    fn has_repeatable(&self) -> bool {
        self.waiting.values().any(|waiting| waiting.expectation == Expectation::Repeatable)
    }

    /// Fails the requests that can be repeated elsewhere. The outcome of the others would become unknown, so they wait.
    fn mark_unreachable(&mut self) {
        self.is_unreachable = true;
        for (id, waiting) in std::mem::take(&mut self.waiting).into_entries() {
            match waiting.expectation {
                Expectation::Repeatable => waiting.fail("the agent is unreachable"),
                Expectation::Prompt | Expectation::Delayed => self.waiting.insert(id, waiting),
            }
        }
    }

    /// Returns for how long the agent has sent nothing although a response is due.
    fn silence(&self) -> Duration {
        let own = self.stream_silence();
        let others =
            self.agent.as_ref().filter(|_| own >= PROBE_AFTER).and_then(|(link, boot_id)| link.last_response(*boot_id));
        others.map_or(own, |at| at.elapsed().min(own))
    }

    /// Like [`silence`](Self::silence), but only the responses on this session count.
    fn stream_silence(&self) -> Duration {
        // Requests are sent in id order, so if the first pending one is unsent, all of them are.
        let sent_at = self.oldest_prompt().and_then(|waiting| waiting.sent_at);
        sent_at.map_or(Duration::ZERO, |sent_at| sent_at.max(self.last_received).elapsed())
    }
}

/// An open connection to one agent, with its pending requests.
pub(super) struct Session {
    connection: Connection,
    state: Arc<Mutex<SessionState>>,
    queue: mpsc::Sender<Outgoing>,
    /// Notified when the agent has answered requests.
    answered: Arc<Notify>,
    pub(super) tail_connections: TailConnections,
    /// The id of the agent's log, cached on first use. It does not change while the agent runs.
    pub(super) log_id: tokio::sync::OnceCell<Arc<str>>,
    /// Whether the agent is up to date with the log. The value is initialized when a reader first waits for data from
    /// this agent. From then on, periodic probes update it.
    pub(super) health: OnceLock<watch::Sender<Health>>,
    binding: Option<ShardBinding>,
    started_at: Instant,
    /// The log of an agent in this process when the session started. An agent without a copy can move to a restored log,
    /// and only a new session learns its id.
    local_log_id: Option<[u8; 16]>,
}

/// The part of a session that exists only if it serves a shard.
pub(super) struct ShardBinding {
    pub(super) target: ShardTarget,
    pub(super) since: Instant,
    /// Notified when the session is used or dropped.
    pub(super) activity: Arc<Notify>,
    is_relayed: bool,
    /// The task that reads the responses. It ends with the session, so that the agent frees the stream of `_slot`.
    reader: AbortHandle,
    _slot: StreamSlot,
}

impl Drop for ShardBinding {
    fn drop(&mut self) {
        self.reader.abort();
        self.activity.notify_one();
    }
}

impl Session {
    /// Opens the request stream and spawns its reader and writer tasks.
    pub(super) async fn start(connection: Connection) -> Result<Self, ClientError> {
        let stream = connection.open().await.map_err(|error| ClientError::of_stream(&error))?;
        Ok(Self::on_stream(connection, stream).0)
    }

    /// Starts a session on a stream that is bound to the shard of `target`.
    pub(super) fn of_shard(BoundStream { stream, slot, is_relayed }: BoundStream, target: ShardTarget) -> Self {
        let (session, reader) = Self::on_stream(Connection::clone(&slot), stream);
        if !is_relayed {
            lock(&session.state).agent = Some((Arc::clone(&target.link), session.connection.welcome().boot_id));
        }
        let log_id = Arc::<str>::from(hex::encode(target.bind.log_id)).into();
        let (since, activity) = (Instant::now(), Arc::default());
        let binding = ShardBinding { target, since, activity, is_relayed, reader, _slot: slot };
        Self { log_id, binding: Some(binding), ..session }
    }

    /// Also returns the handle of the task that reads the responses.
    fn on_stream(connection: Connection, stream: FrameStream) -> (Self, AbortHandle) {
        let (recv, send) = stream.split();
        let state = Arc::new(Mutex::new(SessionState {
            next_id: 1,
            waiting: IdMap::default(),
            last_received: Instant::now(),
            speed: AgentSpeed::default(),
            agent: None,
            is_unreachable: false,
            close_reason: None,
        }));
        let (queue, outgoing) = mpsc::channel(QUEUE_MAX);
        tokio::spawn(write(send, outgoing, state.clone()));
        let answered = Arc::<Notify>::default();
        let reader = tokio::spawn(read(recv, state.clone(), answered.clone())).abort_handle();
        let tail_connections = TailConnections::new(connection.clone());
        let ((log_id, health), started_at) = (Default::default(), Instant::now());
        let local_log_id = connection.local_log_id();
        (
            Self {
                connection,
                state,
                queue,
                answered,
                tail_connections,
                log_id,
                health,
                binding: None,
                started_at,
                local_log_id,
            },
            reader,
        )
    }

    pub(super) fn binding(&self) -> Option<&ShardBinding> {
        self.binding.as_ref()
    }

    /// Returns whether the agent relays the session to a holder of its shard.
    pub(super) fn is_relayed(&self) -> bool {
        self.binding.as_ref().is_some_and(|binding| binding.is_relayed)
    }

    /// Opens a dedicated stream to the same agent and log. Keep the slot for as long as the stream. `lane` and
    /// `deadline` apply only to a shard.
    pub(super) async fn open_stream(
        &self,
        lane: Lane,
        deadline: Instant,
    ) -> Result<(FrameStream, StreamSlot), ClientError> {
        if let Some(binding) = &self.binding {
            return binding.target.open(lane, deadline).await.map(|bound| (bound.stream, bound.slot));
        }
        let stream = self.connection.open().await.map_err(|error| ClientError::of_stream(&error))?;
        Ok((stream, Arc::new(self.connection.clone())))
    }

    pub(super) fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Returns the highest feature level (cluster-wide format version) that the agent supports.
    pub(super) fn level(&self) -> u32 {
        levels::from_features(self.connection.welcome().features)
    }

    /// Returns `true` if the session is open and its agent is responsive.
    pub(super) fn is_usable(&self) -> bool {
        let state = lock(&self.state);
        let is_current = match (&self.connection, &self.binding) {
            (Connection::Local(_), None) => self.connection.local_log_id() == self.local_log_id,
            _ => !state.is_unreachable && state.silence() < UNRESPONSIVE_AFTER,
        };
        state.close_reason.is_none() && self.connection.is_open() && is_current
    }

    /// Returns whether a plain append that was made at `started` must [wait for room](Self::wait_for_room).
    pub(super) fn is_backed_up(&self, started: Instant) -> bool {
        let state = lock(&self.state);
        // The appends that have waited for a reconnection arrive together, and often find no request pending.
        let has_waited = || state.speed.was_late() && state.speed.is_late(started.elapsed());
        state.speed.is_late(state.waited(started)) || has_waited()
    }

    /// Waits until a slow agent can take further appends with this `timeout`, and returns how many.
    pub(super) async fn wait_for_room(&self, timeout: Duration) -> usize {
        loop {
            match self.room(timeout) {
                0 => self.answered.notified().await,
                room => return room,
            }
        }
    }

    fn room(&self, timeout: Duration) -> usize {
        let state = lock(&self.state);
        state.speed.pending_max(state.waited(Instant::now()), timeout).saturating_sub(state.waiting.len())
    }

    /// Returns the time since the session was started.
    pub(super) fn age(&self) -> Duration {
        self.started_at.elapsed()
    }

    pub(super) fn is_open(&self) -> bool {
        lock(&self.state).close_reason.is_none() && self.connection.is_open()
    }

    /// Returns whether a request is pending whose response is not delayed on purpose.
    pub(super) fn awaits_response(&self) -> bool {
        lock(&self.state).oldest_prompt().is_some()
    }

    /// Returns for how long the agent has sent nothing although a response is due.
    pub(super) fn silence(&self) -> Duration {
        lock(&self.state).silence()
    }

    /// Records that the agent has responded on another stream.
    pub(super) fn reset_silence(&self) {
        lock(&self.state).record_response();
    }

    /// Ends the session and fails its pending requests.
    pub(super) fn abandon(&self, why: &str) {
        fail_pending(&self.state, why);
    }

    /// Sends the request that `frame` encodes for the assigned id, and waits for the response until `deadline`.
    pub(super) async fn call(
        &self,
        frame: impl FnOnce(u64) -> Vec<Bytes>,
        deadline: Instant,
    ) -> Result<Response, CallError> {
        self.call_expecting(frame, deadline, Expectation::Prompt).await
    }

    /// Like [`call`](Self::call), for a response that may be delayed on purpose.
    pub(super) async fn call_expecting(
        &self,
        frame: impl FnOnce(u64) -> Vec<Bytes>,
        deadline: Instant,
        expectation: Expectation,
    ) -> Result<Response, CallError> {
        let (response_tx, response_rx) = oneshot::channel();
        // Reserve queue capacity before assigning the id, so that requests are sent in id order.
        let permit = match self.queue.try_reserve() {
            Ok(permit) => permit,
            Err(_) => match Box::pin(tokio::time::timeout_at(deadline, self.queue.reserve())).await {
                Err(_) => return Err(CallError::TimedOut { sent: false }),
                Ok(Err(_)) => return Err(CallError::NotSent(self.close_reason())),
                Ok(Ok(permit)) => permit,
            },
        };
        let id = self.register(expectation, Responder::One(response_tx))?;
        let guard = RemoveOnDrop { state: &self.state, id };
        permit.send((id, Frame::Parts(frame(id))));
        match tokio::time::timeout_at(deadline, response_rx).await {
            Ok(Ok(result)) => {
                // The request was removed when it was answered.
                std::mem::forget(guard);
                result
            }
            Ok(Err(_)) => Err(CallError::Sent(self.close_reason())),
            Err(_) => {
                let sent = lock(&self.state).waiting.remove(id).is_none_or(|waiting| waiting.sent_at.is_some());
                Err(CallError::TimedOut { sent })
            }
        }
    }

    /// Queues a request for which several callers can wait. `frame` runs when the request is written. Returns `None` if
    /// the queue is full or the session has ended.
    pub(super) fn try_call_shared(
        self: &Arc<Self>,
        frame: impl FnOnce(u64) -> Vec<Bytes> + Send + 'static,
    ) -> Option<SharedCall> {
        let (permit, result) = (self.queue.try_reserve().ok()?, Arc::default());
        let id = self.register(Expectation::Prompt, Responder::Shared(Arc::clone(&result))).ok()?;
        permit.send((id, Frame::Late(Box::new(move || frame(id)))));
        Some(SharedCall { session: Arc::clone(self), id, result })
    }

    /// Adds a pending request, and returns its id.
    fn register(&self, expectation: Expectation, responder: Responder) -> Result<u64, CallError> {
        let mut state = lock(&self.state);
        if let Some(why) = &state.close_reason {
            return Err(CallError::NotSent(why.clone()));
        }
        let id = state.next_id;
        state.next_id += 1;
        let position = state.waiting.len() + 1;
        state.waiting.insert(id, PendingRequest { expectation, sent_at: None, position, responder });
        drop(state);
        if let Some(binding) = &self.binding {
            binding.activity.notify_one();
        }
        Ok(id)
    }

    /// Requests the status of this session's agent, without failover. All errors are temporary.
    pub(super) async fn status(&self, deadline: Instant) -> Result<Box<Status>, ClientError> {
        match self.call(|id| Request::Ask(RequestKind::Status).encode(id), deadline).await {
            Ok(Response::Answer(ResponseKind::Status(status))) => Ok(status),
            Err(CallError::Sent(why) | CallError::NotSent(why)) => Err(ClientError::Unreachable { why }),
            _ => Err(ClientError::TimedOut { why: "the agent did not report its status".into() }),
        }
    }

    fn close_reason(&self) -> String {
        lock(&self.state).close_reason.clone().unwrap_or_else(|| "the connection ended".into())
    }
}

/// A pending request for which several callers can wait. If it is dropped before it is sent, it is never sent.
///
/// Each caller has its own timer and is woken by the session, so none depends on the task or the runtime of another.
pub(super) struct SharedCall {
    pub(super) session: Arc<Session>,
    id: u64,
    result: Arc<SetOnce<CallResult>>,
}

impl SharedCall {
    /// Waits for the result. At `deadline`, the request times out for all callers.
    pub(super) async fn wait(&self, deadline: Instant) -> &CallResult {
        let mut result = pin!(self.result.wait());
        if let Ok(result) = tokio::time::timeout_at(deadline, &mut result).await {
            return result;
        }
        // Whoever removes the request also finishes it.
        let waiting = lock(&self.session.state).waiting.remove(self.id);
        if let Some(waiting) = waiting {
            let sent = waiting.sent_at.is_some();
            waiting.finish(Err(CallError::TimedOut { sent }));
        }
        result.await
    }
}

impl Drop for SharedCall {
    fn drop(&mut self) {
        if !self.result.initialized() {
            lock(&self.session.state).waiting.remove(self.id);
        }
    }
}

/// Removes a pending request when its caller is cancelled, so that an unsent request is never sent.
struct RemoveOnDrop<'a> {
    state: &'a Mutex<SessionState>,
    id: u64,
}

impl Drop for RemoveOnDrop<'_> {
    fn drop(&mut self) {
        lock(self.state).waiting.remove(self.id);
    }
}

fn fail_pending(state: &Mutex<SessionState>, why: &str) {
    let waiting = {
        let mut state = lock(state);
        state.close_reason.get_or_insert_with(|| why.to_owned());
        std::mem::take(&mut state.waiting)
    };
    waiting.into_entries().for_each(|(_, waiting)| waiting.fail(why));
}

/// Checks on an agent that has sent nothing for `silence`, although a response is due.
fn check_silent_agent(send: &SendHalf, state: &Arc<Mutex<SessionState>>, silence: Duration) {
    if silence >= PROBE_AFTER {
        send.probe();
    }
    if silence >= PING_AFTER
        && lock(state).has_repeatable()
        && let Some(is_unreachable) = send.is_unreachable(UNRESPONSIVE_AFTER - PING_AFTER)
    {
        let state = Arc::clone(state);
        tokio::spawn(async move {
            if is_unreachable.await {
                lock(&state).mark_unreachable();
            }
        });
    }
}

async fn write(mut send: SendHalf, mut outgoing: mpsc::Receiver<Outgoing>, state: Arc<Mutex<SessionState>>) {
    let mut batch = Vec::with_capacity(WRITE_FRAMES_MAX);
    let (mut probe_timer, mut is_armed) = (pin!(sleep(PROBE_AFTER)), false);
    loop {
        tokio::select! {
            biased;
            count = outgoing.recv_many(&mut batch, WRITE_FRAMES_MAX) => if count == 0 { break },
            () = probe_timer.as_mut(), if is_armed => {}
        }
        if is_armed && probe_timer.is_elapsed() {
            let silence = lock(&state).silence();
            check_silent_agent(&send, &state, silence);
            let waited = lock(&state).stream_silence();
            is_armed = !waited.is_zero();
            probe_timer.as_mut().reset(Instant::now() + PROBE_AFTER.max(waited / 2));
        }
        if batch.is_empty() {
            continue;
        }
        if !std::mem::replace(&mut is_armed, true) {
            probe_timer.as_mut().reset(Instant::now() + PROBE_AFTER);
        }
        queue_frames(&mut send, &mut batch, &state);
        if let Err(error) = send.flush().await {
            return fail_pending(&state, &error.to_string());
        }
    }
    // The session was dropped, so no caller is waiting.
    let _ = send.finish().await;
}

/// Queues the requests of `batch` on the stream. They count as sent from here on.
fn queue_frames(send: &mut SendHalf, batch: &mut Vec<Outgoing>, state: &Mutex<SessionState>) {
    let (now, mut state) = (Instant::now(), lock(state));
    for (id, frame) in batch.drain(..) {
        // A request that is no longer waiting was cancelled.
        let Some(waiting) = state.waiting.get_mut(id) else { continue };
        waiting.sent_at = Some(now);
        let parts = match frame {
            Frame::Parts(parts) => parts,
            Frame::Late(encode) => encode(),
        };
        // A frame that is too long is rejected before any of it is sent.
        if let Err(error) = send.queue(parts)
            && let Some(waiting) = state.waiting.remove(id)
        {
            waiting.finish(Err(CallError::NotSent(error.to_string())));
        }
    }
}

async fn read(mut recv: RecvHalf, state: Arc<Mutex<SessionState>>, answered: Arc<Notify>) {
    let mut unyielded = 0;
    let why = 'stream: loop {
        let first = match recv.recv().await {
            Ok(Some(frame)) => frame,
            Ok(None) => break "the agent closed the stream".to_owned(),
            Err(error) => break error.to_string(),
        };
        lock(&state).record_response();
        for frame in std::iter::once(first).chain(std::iter::from_fn(|| recv.ready())) {
            let Ok((id, response)) = Response::decode(frame) else {
                break 'stream "the agent sent a malformed response".to_owned();
            };
            let waiting = lock(&state).take_answered(id, &response);
            if let Some(waiting) = waiting {
                waiting.finish(Ok(response));
            }
            unyielded += 1;
            if unyielded == READ_FRAMES_MAX {
                break;
            }
        }
        answered.notify_one();
        if unyielded == READ_FRAMES_MAX {
            unyielded = 0;
            tokio::task::yield_now().await;
        }
    };
    fail_pending(&state, &why);
}
