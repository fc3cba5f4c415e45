//! Outgoing requests to other agents. For example, an agent without a log reads the log from another agent, and relays
//! the records to its client.

use super::relay_pool::{Lease, RelayPool, open_bound};
use bytes::Bytes;
use quorate_node::node::level::supported;
use quorate_protocol::api::{Failure, RequestKind};
use quorate_protocol::topics::Bind;
use quorate_protocol::wire::rpc::{Request, Response};
use quorate_transport::Endpoint;
use quorate_transport::rpc::{RpcClient, RpcConnection, RpcStream};
use std::net::SocketAddr;
use std::time::Duration;

/// Timeout for connecting to one replica when this agent relays a tail (a streaming read of the log) to its client.
const PROXY_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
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

    /// Opens a stream for short requests to the agent at `addr`, if it is reachable and its log is `log_id`.
    pub(super) async fn open(&self, addr: SocketAddr, log_id: Option<[u8; 16]>) -> Option<RemoteRequests> {
        let (stream, _lease) = self.relays.open(self.rpc_client().with_short_queue(), addr, log_id).await?;
        Some(RemoteRequests { stream, _lease })
    }

    /// Starts a streaming read of the log on the agent at `addr`. `request` builds the request for that agent's feature
    /// level (format version).
    ///
    /// Returns `None` if the agent is unreachable, or if the id of its log is not `log_id`. A `shard` has its own id.
    pub(super) async fn open_tail(
        &self,
        addr: SocketAddr,
        log_id: Option<[u8; 16]>,
        shard: Option<Bind>,
        id: u64,
        request: impl FnOnce(u32) -> Request,
    ) -> Option<RemoteTail> {
        let connection = self.rpc_client().connect(addr, PROXY_CONNECT_TIMEOUT).await.ok()?;
        // The client expects records from the log whose id this agent reported. The agent at `addr` may now serve a
        // different log that was restored from a backup, so compare the ids.
        let mut stream = match shard {
            None if connection.welcome().log() != log_id => return None,
            None => connection.open().await.ok()?,
            Some(bind) => tokio::time::timeout(PROXY_CONNECT_TIMEOUT, open_bound(&connection, bind)).await.ok()??,
        };
        let request = request(supported(connection.welcome().features));
        stream.send(request.encode(id)).await.ok()?;
        Some(RemoteTail { stream, _connection: connection })
    }

    /// Opens a stream to the holder at `addr` and binds it, to relay a stream of the client connection `owner`.
    pub(super) async fn bind(&self, addr: SocketAddr, owner: u64, bind: Bind) -> Result<(RpcStream, Lease), Failure> {
        self.relays.bind(self.rpc_client().with_short_queue(), addr, owner, bind).await
    }
}

/// A tail (streaming read of the log) that another agent serves. Dropping this value closes the connection.
pub(super) struct RemoteTail {
    stream: RpcStream,
    _connection: RpcConnection,
}

impl RemoteTail {
    /// Returns the next encoded response, or `None` if the tail has ended or failed.
    ///
    /// # Cancel safety
    /// Cancel safe: if the future is dropped, no response is lost.
    pub(super) async fn recv(&mut self) -> Option<Bytes> {
        self.stream.recv().await.ok().flatten()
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
