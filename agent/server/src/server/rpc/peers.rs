//! Outgoing requests to other agents. For example, an agent without a log reads the log from another agent, and relays
//! the records to its client.

use super::relay_pool::{Lease, OWN_REQUESTS, RelayPool};
use super::sink::Closed;
use bytes::Bytes;
use quorate_protocol::api::{Code, Failure, RequestKind, not_applied};
use quorate_protocol::topics::Bind;
use quorate_protocol::wire::rpc::{Request, Response};
use quorate_transport::rpc::{RpcClient, RpcRecv, RpcSend, RpcStream};
use quorate_transport::{DialError, Endpoint};
use std::net::SocketAddr;
use std::time::Duration;

/// Timeout for a short request to a replica. After it, the client can still try another agent.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// A handle for calling other agents with this agent's identity. Cheap to clone.
#[derive(Debug, Clone)]
pub(in crate::server) struct Peers {
    endpoint: Endpoint,
    relays: RelayPool,
}

impl Peers {
    pub(in crate::server) fn new(endpoint: Endpoint) -> Self {
        Self { endpoint, relays: RelayPool::default() }
    }

    /// Returns whether no other agent is connected.
    pub(in crate::server) fn is_empty(&self) -> bool {
        self.endpoint.peers().is_empty()
    }

    /// Returns a client that dials from this agent's port.
    pub(in crate::server) fn rpc_client(&self) -> RpcClient {
        self.endpoint.rpc_client()
    }

    /// Makes the agent at `addr` a connected peer, unless it has another log than `log_id`. Returns its name.
    pub(super) async fn join(
        &self,
        addr: SocketAddr,
        log_id: Option<[u8; 16]>,
        timeout: Duration,
    ) -> Result<String, Failure> {
        // Ask as a client first. As peers, the agents of two logs would list each other as members.
        let connection = self.rpc_client().connect(addr, timeout).await.map_err(join_failure)?;
        if log_id.zip(connection.welcome().log_id).is_some_and(|(ours, theirs)| ours != *theirs) {
            let what = format!("the agent at {addr} has another log, and two logs cannot be merged");
            return Err(not_applied(Code::Refused, what, "to move an agent, start it with an empty data directory"));
        }
        drop(connection);
        self.endpoint.dial(addr, None).await.map(|peer| peer.name.to_string()).map_err(join_failure)
    }

    /// Opens a stream for short requests to the agent at `addr`, if it is reachable and its log is `log_id`.
    pub(super) async fn open(&self, addr: SocketAddr, log_id: Option<[u8; 16]>) -> Option<RemoteRequests> {
        let (stream, _lease) =
            self.relays.open(self.rpc_client().with_short_queue(), addr, OWN_REQUESTS, log_id).await?;
        Some(RemoteRequests { stream, _lease })
    }

    /// Starts a streaming read of the log on the agent at `addr`, for the client connection `owner`.
    ///
    /// Returns `None` if the agent is unreachable, or if the id of its log is not `log_id`. A `shard` has its own id.
    pub(super) async fn open_tail(
        &self,
        addr: SocketAddr,
        owner: u64,
        log_id: Option<[u8; 16]>,
        shard: Option<Bind>,
        id: u64,
        request: Request,
    ) -> Option<RemoteTail> {
        // The client expects records from the log whose id this agent reported. The agent at `addr` may now serve a
        // different log that was restored from a backup, so compare the ids.
        let (stream, lease) = match shard {
            None => self.relays.open(self.rpc_client().with_short_queue(), addr, owner, log_id).await?,
            Some(bind) => self.bind(addr, owner, bind).await.ok()?,
        };
        let (recv, mut send) = stream.split();
        send.send(request.encode(id)).await.ok()?;
        Some(RemoteTail { recv, _send: send, lease })
    }

    /// Opens a stream to the holder at `addr` and binds it, to relay a stream of the client connection `owner`.
    pub(super) async fn bind(&self, addr: SocketAddr, owner: u64, bind: Bind) -> Result<(RpcStream, Lease), Failure> {
        self.relays.bind(self.rpc_client().with_short_queue(), addr, owner, bind).await
    }
}

/// A tail (streaming read of the log) that another agent serves. Dropping this value ends it.
pub(super) struct RemoteTail {
    recv: RpcRecv,
    _send: RpcSend,
    lease: Lease,
}

impl RemoteTail {
    /// Returns the next encoded response, or `None` if the tail has ended or failed.
    ///
    /// # Cancel safety
    /// Cancel safe: if the future is dropped, no response is lost.
    pub(super) async fn recv(&mut self) -> Option<Bytes> {
        self.recv.recv().await.ok().flatten()
    }

    /// Awaits `sending`, which passes a response on. Fails if the tail had to end because that took too long.
    pub(super) async fn while_sending(
        &mut self,
        sending: impl Future<Output = Result<(), Closed>>,
    ) -> Result<(), Closed> {
        self.lease.while_sending(&mut self.recv, sending).await
    }
}

/// A stream for short requests to another agent, one at a time.
pub(super) struct RemoteRequests {
    stream: RpcStream,
    _lease: Lease,
}

impl RemoteRequests {
    /// Returns the response to `request`. After `None`, the stream must not be used again.
    pub(super) async fn call(&mut self, request: RequestKind) -> Option<Response> {
        self.stream.send(Request::Ask(request).encode(1)).await.ok()?;
        let frame = tokio::time::timeout(REQUEST_TIMEOUT, self.stream.recv()).await.ok()?.ok()??;
        Response::decode(frame).ok().map(|(_, response)| response)
    }
}

fn join_failure(error: DialError) -> Failure {
    let code = match error {
        DialError::NoAnswer { .. } | DialError::Failed { .. } | DialError::Address { .. } => Code::Unavailable,
        DialError::NotTrusted { .. } | DialError::TheyRefused { .. } => Code::NotAuthorised,
        DialError::Myself { .. } => Code::Invalid,
        _ => Code::Refused,
    };
    let [what, next] = error.what_and_next();
    let default = "check the address, and that both agents have valid certificates of one cluster";
    not_applied(code, what, if next.is_empty() { default } else { &next })
}
