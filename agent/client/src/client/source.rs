//! The stream on which one agent serves a tail, and the lookup of that agent's log id.

use super::connection::{Connection, Connector, RecvHalf, SendHalf};
use super::error::ClientError;
use super::failover::replaced;
use super::health::Health;
use super::pool::Lane;
use super::session::Session;
use super::tail_connections::TailConnection;
use quorate_protocol::api::{RecordFilter, TailFrom};
use quorate_protocol::wire::rpc::{Request, Response};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

/// The timeout for opening a stream to a shard at one agent.
const BIND_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a stalled agent may be silent before that is reported. It can still send the records that it has.
const STALL_GRACE: Duration = Duration::from_millis(900);

/// An open tail stream from one agent.
pub(super) struct TailSource {
    pub(super) session: Arc<Session>,
    recv: RecvHalf,
    /// The send half of a QUIC stream. It is stored only to keep the stream open.
    _send: Option<Box<SendHalf>>,
    _connection: TailConnection,
    /// Reports whether the agent is still up to date. Set only if the tail waits for new entries, because such a tail
    /// would wait forever at an agent that has stopped receiving entries.
    health: Option<watch::Receiver<Health>>,
    /// The response that is being processed. It is stored here so that a dropped future does not lose it.
    pub(super) held: Option<Response>,
    /// Whether the client has checked, since this stream was opened, that the agent serves the log that the tail
    /// expects.
    pub(super) is_verified: bool,
}

/// The result of waiting for an agent.
pub(super) enum Received {
    /// A response is available in [`TailSource::held`].
    Response,
    /// The agent has stopped receiving entries, and the client has switched to another agent.
    Replaced,
    /// The agent has stopped receiving entries, and no other agent could take over.
    Stalled(ClientError),
    /// The stream has ended.
    Lost(ClientError),
}

impl TailSource {
    /// Requests a tail from the session's agent. With a filter, asks for individual records instead of entries.
    /// Every error that this returns for the main log is temporary.
    pub(super) async fn open(
        session: Arc<Session>,
        (dialler, lane): (&Connector, Lane),
        from: TailFrom,
        filter: Option<&RecordFilter>,
        health: Option<watch::Receiver<Health>>,
        deadline: Instant,
    ) -> Result<Self, ClientError> {
        let (stream, connection) = if session.binding().is_some() {
            // An agent that has failed must not use up the time in which the tail can resume at another one.
            session.open_stream(lane, deadline.min(Instant::now() + BIND_TIMEOUT)).await?
        } else {
            let connection = session.tail_connections.get(dialler, deadline).await?;
            let opened = timeout_at(deadline, connection.open()).await;
            let opened = opened.map_err(|_| lost("the agent accepts no more streams"))?;
            (opened.map_err(|error| ClientError::of_stream(&error))?, connection)
        };
        let (recv, mut send) = stream.split();
        let is_filtered = from.stream.is_some() || from.key.is_some();
        let request = match filter {
            Some(filter) => Request::Records(from, Box::new(filter.clone())),
            None if is_filtered => Request::TailWithProgress(from),
            None => Request::Tail(from),
        };
        send.send(request.encode(0)).await.map_err(|error| ClientError::of_stream(&error))?;
        let send = matches!(send, SendHalf::Quic(_)).then(|| Box::new(send));
        Ok(Self { session, recv, _send: send, _connection: connection, health, held: None, is_verified: false })
    }

    /// Waits for a response and stores it in `held`. Only with `reports_stall`, a stalled agent ends the wait. Cancel safe.
    pub(super) async fn receive(&mut self, reports_stall: bool) -> Result<Received, ClientError> {
        if self.held.is_some() {
            return Ok(Received::Response);
        }
        let frame = tokio::select! {
            biased;
            frame = self.recv.recv() => frame,
            trouble = trouble(self.health.as_mut(), reports_stall) => return Ok(trouble),
        };
        let frame = match frame {
            Ok(Some(frame)) => frame,
            Ok(None) => return Ok(Received::Lost(lost("the agent ended the tail"))),
            Err(error) => return Ok(Received::Lost(ClientError::of_stream(&error))),
        };
        let (_, response) = Response::decode(frame).map_err(|e| ClientError::Protocol { why: e.to_string() })?;
        self.held = Some(response);
        Ok(Received::Response)
    }
}

/// Resolves when the agent whose `health` is given has been replaced or, with `reports_stall`, stays stalled.
async fn trouble(health: Option<&mut watch::Receiver<Health>>, reports_stall: bool) -> Received {
    let Some(health) = health else { return std::future::pending().await };
    let is_trouble = |health: &Health| *health == Health::Replaced || reports_stall && *health != Health::Current;
    while health.wait_for(is_trouble).await.is_ok() {
        let _ = Box::pin(timeout(STALL_GRACE, replaced(Some(health)))).await;
        match &*health.borrow() {
            Health::Current => {}
            Health::Stalled(why) => return Received::Stalled(why.clone()),
            Health::Replaced => return Received::Replaced,
        }
    }
    std::future::pending().await
}

/// Returns the id of the log that the session's agent serves, if the agent serves one. Every error that this returns is
/// temporary.
///
/// An agent with a copy of the log sends the id in the handshake. An agent without a copy is queried each time, because
/// its log id can change while it runs: restoring the cluster from a backup gives the log a new id.
pub(super) async fn agent_log_id(session: &Session, deadline: Instant) -> Result<Option<String>, ClientError> {
    if let Some(binding) = session.binding() {
        return Ok(Some(hex::encode(binding.target.bind.log_id)));
    }
    match &session.connection().welcome().log_id {
        Some(id) => Ok(Some(hex::encode(id.as_slice()))),
        // Such a session is replaced when the id changes.
        None if matches!(session.connection(), Connection::Local(_)) && session.log_id.initialized() => {
            Ok(session.log_id.get().map(ToString::to_string))
        }
        None => Ok(session.status(deadline).await?.log_id),
    }
}

fn lost(why: &str) -> ClientError {
    ClientError::Unreachable { why: why.to_owned() }
}
