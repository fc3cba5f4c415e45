//! Opens streams that are bound to a shard, and requests lists of topics, on pooled connections.

use super::attempts::agent_timeout_ms;
use super::connection::FrameStream;
use super::error::ClientError;
use super::pool::{Dialler, Lane, Link, StreamSlot};
use super::routes::Routes;
use quorate_protocol::api::RequestKind;
use quorate_protocol::topics::{Bind, TopicFilter, TopicRequest, TopicResponse};
use quorate_protocol::wire::rpc::{Request, Response};
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};

/// One shard at one agent.
#[derive(Clone)]
pub(super) struct ShardTarget {
    pub(super) link: Arc<Link>,
    pub(super) dialler: Dialler,
    pub(super) bind: Bind,
    pub(super) routes: Arc<Routes>,
}

/// A stream whose requests concern one shard.
pub(super) struct BoundStream {
    pub(super) stream: FrameStream,
    pub(super) slot: StreamSlot,
    /// Whether the agent has no replica, and relays the stream to one that has.
    pub(super) is_relayed: bool,
}

impl ShardTarget {
    /// Opens a stream and binds it to the shard. Fails with `NotFound` only if the shard was deleted.
    pub(super) async fn open(&self, lane: Lane, deadline: Instant) -> Result<BoundStream, ClientError> {
        let (mut stream, slot) = open(&self.link, &self.dialler, lane, deadline).await?;
        match exchange(&mut stream, Request::Bind(self.bind.clone()), deadline).await {
            Ok(Response::Bound { is_relayed }) => Ok(BoundStream { stream, slot, is_relayed }),
            Ok(_) => Err(ClientError::Protocol { why: "the response does not match the bind request".into() }),
            Err(error) if error.is_not_found() => Err(self.routes.deleted.get_or_init(|| error).clone()),
            Err(error) => Err(error),
        }
    }
}

/// Requests the topics as the agent at `link` knows them.
pub(super) async fn list(
    link: &Link,
    dialler: &Dialler,
    filter: TopicFilter,
    deadline: Instant,
) -> Result<TopicResponse, ClientError> {
    let (mut stream, _slot) = open(link, dialler, Lane::Requests, deadline).await?;
    list_on(&mut stream, filter, deadline).await
}

/// Requests the topics as the agent that serves `stream` knows them.
pub(super) async fn list_on(
    stream: &mut FrameStream,
    filter: TopicFilter,
    deadline: Instant,
) -> Result<TopicResponse, ClientError> {
    let timeout_ms = agent_timeout_ms(deadline.saturating_duration_since(Instant::now()));
    let request = RequestKind::Topics { request: TopicRequest::List { filter, from_leader: false }, timeout_ms };
    match exchange(stream, Request::Ask(request), deadline).await? {
        Response::Topics(response) => Ok(response),
        _ => Err(ClientError::Protocol { why: "the response does not match the topics request".into() }),
    }
}

async fn open(
    link: &Link,
    dialler: &Dialler,
    lane: Lane,
    deadline: Instant,
) -> Result<(FrameStream, StreamSlot), ClientError> {
    let slot = link.slot(dialler, lane, deadline).await?;
    match timeout_at(deadline, slot.open()).await {
        Ok(Ok(stream)) => Ok((stream, slot)),
        Ok(Err(error)) => Err(ClientError::Unreachable { why: format!("{}: {error}", link.addr) }),
        Err(_) => Err(ClientError::Unreachable { why: format!("{} accepts no more streams", link.addr) }),
    }
}

/// Sends one request that changes nothing, and waits for its response.
async fn exchange(stream: &mut FrameStream, request: Request, deadline: Instant) -> Result<Response, ClientError> {
    let remote = stream.remote;
    let lost = |why: &str| ClientError::Unreachable { why: format!("{remote}: {why}") };
    let received = timeout_at(deadline, async {
        stream.send(request.encode(0)).await?;
        stream.recv().await
    });
    let received = received.await.map_err(|_| lost("no response in time"))?;
    let frame = received.map_err(|error| lost(&error.to_string()))?.ok_or_else(|| lost("the stream ended"))?;
    match Response::decode(frame) {
        Ok((_, Response::Failed(failure))) => Err(ClientError::Failed(failure)),
        Ok((_, response)) => Ok(response),
        Err(error) => Err(ClientError::Protocol { why: error.to_string() }),
    }
}
