//! State shared by all client RPC streams, and the channels that carry requests to the node and responses back.
//!
//! This module never inspects a request.

use super::backlog::{Backlog, Quota};
use super::excess;
use super::peers::Peers;
use super::shard_table::{LocalShard, Opening, ShardTable};
use crate::server::access::rights::{Namespace, Rights};
use crate::server::checks::Checks;
use crate::server::disk::Disk;
use crate::server::feed::Feed;
pub(in crate::server) use crate::server::lifecycle::shutdown::stopped;
use crate::server::reload_requests::ReloadRequests;
use quorate_node::machine::access::AccessTable;
use quorate_node::node::{Published, RequestBody};
use quorate_protocol::api::{Code, Effect, Failure, RequestKind};
use quorate_protocol::events::Event;
use quorate_protocol::listing::Completeness;
use quorate_protocol::services::Service;
use quorate_protocol::services::directory::Directory;
use quorate_protocol::wire::rpc::Response;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::sync::{Notify, broadcast, mpsc, watch};

/// Handles shared by all client RPC streams. `published`, `disk`, `feed` and `stop` concern the main log, or the shard
/// that the stream is bound to.
#[derive(Debug, Clone)]
pub(in crate::server) struct Context {
    pub(in crate::server) requests: mpsc::Sender<RequestBatch>,
    /// The replica that the stream is bound to, or `None` for the main log.
    pub(in crate::server) shard: Option<Arc<Opening>>,
    pub(in crate::server) shards: watch::Receiver<ShardTable>,
    pub(in crate::server) published: watch::Receiver<Arc<Published>>,
    /// The newest access table that this agent knows. `None` while it has no valid copy.
    pub(in crate::server) access: watch::Receiver<Option<AccessTable>>,
    /// Whether the agent has started to found a cluster with a token. `access` is then empty until that is complete.
    pub(in crate::server) is_provisional: bool,
    /// Whether `access` has the changes from before this process started.
    #[cfg_attr(not(feature = "gateway"), expect(dead_code, reason = "only API tokens need it"))]
    pub(in crate::server) access_has_caught_up: Arc<AtomicBool>,
    pub(in crate::server) disk: Disk,
    pub(in crate::server) feed: Feed,
    pub(in crate::server) peers: Peers,
    pub(in crate::server) backlog: Backlog,
    pub(in crate::server) stop: watch::Receiver<bool>,
    pub(in crate::server) events: broadcast::Sender<Arc<TimedEvent>>,
    /// The cluster's services. `None` until this agent has contacted the other members.
    pub(in crate::server) directory: watch::Receiver<Option<Arc<Directory>>>,
    /// The instances as events show them.
    pub(in crate::server) services: watch::Receiver<Option<Arc<[Service]>>>,
    /// Whether the lists of members and services can be relied on.
    pub(in crate::server) completeness: watch::Receiver<Completeness>,
    /// Names of the services that are unlisted because their agents have stopped.
    pub(in crate::server) stopped_services: watch::Sender<Arc<[String]>>,
    /// The name of this agent.
    pub(in crate::server) name: Arc<str>,
    pub(in crate::server) checks: Checks,
    pub(in crate::server) reload_requests: ReloadRequests,
    /// Notified when a client starts or stops watching this agent.
    pub(in crate::server) watchers_changed: Arc<Notify>,
    /// The Kafka port, for its metrics.
    #[cfg(feature = "kafka")]
    pub(in crate::server) kafka: Arc<std::sync::OnceLock<std::sync::Weak<quorate_gateway::gateway::kafka::Port>>>,
    /// The counters of the Consul port, if it is enabled.
    #[cfg(feature = "gateway")]
    pub(in crate::server) consul: Arc<std::sync::OnceLock<Arc<quorate_gateway::gateway::consul::PortMetrics>>>,
}

impl Context {
    /// Returns whether the agent's cluster is still being founded with a token.
    pub(in crate::server) fn is_founding(&self) -> bool {
        self.is_provisional && self.access.borrow().is_none()
    }

    /// Returns the context of a stream that is bound to `shard`.
    pub(super) fn bound_to(self, LocalShard { opening, published, disk, feed }: LocalShard) -> Self {
        Self { stop: opening.stop.subscribe(), shard: Some(opening), published, disk, feed, ..self }
    }

    /// Returns the error with which a stream ends after `stop` has become true.
    pub(super) fn stop_reason(&self) -> Failure {
        self.shard.as_ref().and_then(|shard| shard.close_reason().cloned()).unwrap_or_else(|| stopping(Effect::None))
    }

    /// Sends a request to the node as one step of serving a client, and waits for the response, which the node sends
    /// within `timeout`. With `rights`, a list of streams has only those that the team may read.
    pub(super) async fn call(
        &self,
        kind: RequestKind,
        timeout: Duration,
        rights: Option<Rights>,
    ) -> Result<Response, Failure> {
        let (replies, mut responses) = Replies::new(None);
        let requests = vec![BatchedRequest { id: 0, timeout, cost: 0, operation: RequestBody::Ask(kind) }];
        let (shard, replies) = (self.shard.clone(), Replies { rights, ..replies });
        let batch = RequestBatch { client: "this process".into(), shard, replies, requests };
        self.requests.send(batch).await.map_err(|_| self.stop_reason())?;
        match responses.recv().await.ok_or_else(|| self.stop_reason())?.response {
            Response::Failed(failure) => Err(failure),
            response => Ok(response),
        }
    }

    /// Sends a request to the node on behalf of this process. Returns `None` if no response arrives within `timeout`.
    pub(in crate::server) async fn request(&self, kind: RequestKind, timeout: Duration) -> Option<Response> {
        let (replies, mut responses) = Replies::new(None);
        let request = BatchedRequest { id: 0, timeout, cost: 0, operation: RequestBody::Ask(kind) };
        let batch =
            RequestBatch { client: "this process".into(), shard: self.shard.clone(), replies, requests: vec![request] };
        let response = async {
            self.requests.send(batch).await.ok()?;
            responses.recv().await
        };
        Some(tokio::time::timeout(timeout, response).await.ok()??.response)
    }
}

/// An event with the time at which it was observed.
#[derive(Clone, Debug)]
pub(in crate::server) struct TimedEvent {
    /// Wall-clock time in microseconds since the Unix epoch.
    pub(in crate::server) time: i64,
    pub(in crate::server) event: Event,
}

/// Capacity of the event channel. A subscriber that lags further behind misses events.
pub(in crate::server) const EVENT_CHANNEL_CAPACITY: usize = 8192;

/// A batch of requests for the node, read together from one RPC stream.
#[derive(Debug)]
pub(in crate::server) struct RequestBatch {
    pub(in crate::server) client: Arc<str>,
    /// The replica that the stream is bound to, or `None` for the main log.
    pub(in crate::server) shard: Option<Arc<Opening>>,
    pub(in crate::server) replies: Replies,
    pub(in crate::server) requests: Vec<BatchedRequest>,
}

#[derive(Debug)]
pub(in crate::server) struct BatchedRequest {
    /// The request id chosen by the client.
    pub(in crate::server) id: u64,
    pub(in crate::server) timeout: Duration,
    /// The request's size in bytes for the limit on in-flight requests. These bytes stay reserved until the response is
    /// sent.
    pub(in crate::server) cost: usize,
    pub(in crate::server) operation: RequestBody,
}

/// The sender for the responses of one RPC stream. Dropping it sends no response.
#[derive(Debug, Clone)]
pub(in crate::server) struct Replies {
    out: mpsc::UnboundedSender<Reply>,
    /// The stream's share of the limit on in-flight request bytes. The share is released only when the last request
    /// finishes, even if the client disconnects earlier.
    quota: Option<Arc<Quota>>,
    /// Set if the responses are for a team. Listing streams scans all of them, so that scan must apply the filter.
    rights: Option<Rights>,
    /// The team of the client, from which the notices about other teams are withheld.
    team: Option<Arc<str>>,
}

/// A response queued for sending to the client.
#[derive(Debug)]
pub(in crate::server) struct Reply {
    /// The request id chosen by the client.
    pub(in crate::server) id: u64,
    pub(in crate::server) response: Response,
    /// The request's size in bytes for the limit on in-flight requests.
    pub(in crate::server) cost: usize,
    /// The bytes that are reserved for the response in addition to `cost`.
    pub(super) excess: usize,
    /// Whether this is the final response to the request.
    pub(super) is_last: bool,
}

impl Replies {
    /// Creates a sender and its receiver. The channel is unbounded, because admission control already limits the number
    /// of requests.
    pub(in crate::server) fn new(quota: Option<Arc<Quota>>) -> (Self, mpsc::UnboundedReceiver<Reply>) {
        let (out, responses) = mpsc::unbounded_channel();
        (Self { out, quota, rights: None, team: None }, responses)
    }

    /// Sets the team of the client that receives the responses.
    pub(super) fn for_team(self, team: Option<&str>) -> Self {
        Self { team: team.map(Into::into), ..self }
    }

    /// Returns whether a list of streams may include `stream`.
    pub(in crate::server) fn may_list(&self, stream: &str) -> bool {
        self.rights.as_ref().is_none_or(|rights| rights.can_read(Namespace::Streams, stream))
    }

    /// Waits until the limit on in-flight requests allows another `cost` bytes, and reserves them. Returns false if the
    /// receiver of the responses is gone.
    pub(in crate::server) async fn reserve(&self, cost: usize) -> bool {
        let Some(quota) = &self.quota else { return true };
        tokio::select! {
            biased;
            _ = quota.acquire(cost) => true,
            () = self.out.closed() => false,
        }
    }

    /// Like [`reserve`](Self::reserve) for a stream that is bound to a shard. Also returns false if the shard makes no
    /// progress.
    pub(super) async fn reserve_unless_stalled(&self, cost: usize) -> bool {
        let Some(quota) = &self.quota else { return true };
        quota.acquire_unless_stalled(cost).await
    }

    /// Reserves `cost` bytes for renewals if that is possible at once.
    pub(super) fn reserve_renewals(&self, cost: usize) -> bool {
        let quota = self.quota.as_ref().and_then(|quota| quota.renewals.as_ref());
        !self.is_closed() && quota.is_some_and(|quota| quota.try_reserve(cost))
    }

    /// Returns whether the receiver of the responses is gone.
    pub(super) fn is_closed(&self) -> bool {
        self.out.is_closed()
    }

    /// Sends an intermediate response. The final response follows later. If the client has too many unread responses,
    /// returns the error with which the caller must end the request instead.
    pub(in crate::server) fn send_part(&self, id: u64, response: Response) -> Result<(), Failure> {
        let quota = self.quota.as_ref().and_then(|quota| quota.excess.as_ref());
        let excess = quota.map_or(Ok(0), |quota| excess::reserve_beyond(quota, &response, 0, Effect::Unknown))?;
        let _ = self.out.send(Reply { id, response, cost: 0, excess, is_last: false });
        Ok(())
    }

    /// Sends the final response to a request. It is discarded if the client has disconnected.
    pub(in crate::server) fn send(&self, id: u64, cost: usize, mut response: Response) {
        if let (Some(team), Response::Topics(listed)) = (&self.team, &mut response) {
            listed.restrict_to_team(team);
        }
        let quota = self.quota.as_ref().and_then(|quota| quota.excess.as_ref());
        let excess = quota.map_or(0, |quota| excess::reserve(quota, &mut response, cost));
        let _ = self.out.send(Reply { id, response, cost, excess, is_last: true });
    }
}

pub(super) fn stopping(effect: Effect) -> Failure {
    Failure { code: Code::Unavailable, effect, what: "this agent is stopping".into(), hint: "ask another agent".into() }
}
