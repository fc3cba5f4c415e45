//! A stream that is bound to a shard at one chosen agent, without the routing and the retries of the client library.

use crate::harness::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use quorate::record::Record;
use quorate::topics::ShardInfo;
use quorate_certs::{Identity, Role};
use quorate_protocol::api::{Append, Failure, RequestKind, ResponseKind, Status};
use quorate_protocol::record::encode_batch;
use quorate_protocol::wire::rpc::{Request, Response};
use quorate_transport::Limits;
use quorate_transport::rpc::{RpcClient, RpcConnection, RpcStream};
use serde_json::{Value, json};

/// A connection to one agent.
pub(crate) struct Connection<'a> {
    cluster: &'a Cluster,
    connection: RpcConnection,
}

pub(crate) struct BoundStream<'a> {
    cluster: &'a Cluster,
    pub(crate) stream: RpcStream,
    pub(crate) is_relayed: bool,
}

impl<'a> Connection<'a> {
    /// Connects to `agent` as the client `name`.
    pub(crate) fn new(cluster: &'a Cluster, agent: &str, name: &str, role: Role) -> Self {
        let identity = Identity::load(&cluster.client_certs(name, role)).unwrap();
        let connection = cluster.block_on(async {
            let client = RpcClient::new(&identity, "test", 0, Limits::default()).unwrap();
            client.connect(cluster.addr(agent), WAIT_TIMEOUT).await.unwrap()
        });
        Self { cluster, connection }
    }

    pub(crate) fn admin(cluster: &'a Cluster, agent: &str) -> Self {
        Self::new(cluster, agent, "admin", Role::Admin)
    }

    /// Sends one `BIND` request with these fields.
    pub(crate) fn try_bind(
        &self,
        shard: u32,
        log_id: [u8; 16],
        relayed_for: &Value,
    ) -> Result<BoundStream<'a>, Failure> {
        let bind = serde_json::from_value(json!({"shard": shard, "log_id": log_id, "relayed_for": relayed_for}));
        let stream = self.cluster.block_on(self.connection.open()).unwrap();
        let mut bound = BoundStream { cluster: self.cluster, stream, is_relayed: false };
        match bound.request(&Request::Bind(bind.unwrap())) {
            Response::Bound { is_relayed } => Ok(BoundStream { is_relayed, ..bound }),
            Response::Failed(failure) => Err(failure),
            other => panic!("unexpected response: {other:?}"),
        }
    }

    /// Waits until the agent serves `shard` from its own replica.
    #[track_caller]
    pub(crate) fn local(&self, shard: &ShardInfo) -> BoundStream<'a> {
        self.bind(shard, false)
    }

    /// Waits until the agent relays `shard` to another agent.
    #[track_caller]
    pub(crate) fn relayed(&self, shard: &ShardInfo) -> BoundStream<'a> {
        self.bind(shard, true)
    }

    #[track_caller]
    fn bind(&self, shard: &ShardInfo, is_relayed: bool) -> BoundStream<'a> {
        wait_until(&format!("a stream is bound to shard {} (relayed: {is_relayed})", shard.shard), || {
            self.try_bind(shard.shard, shard.log_id, &Value::Null).ok().filter(|bound| bound.is_relayed == is_relayed)
        })
    }

    /// Waits until the agent's own replica of `shard` has applied the records before the offset `next`.
    #[track_caller]
    pub(crate) fn wait_applied(&self, shard: &ShardInfo, next: u64) -> Status {
        wait_until(&format!("the replica of shard {} has reached offset {next}", shard.shard), || {
            let mut bound = self.local(shard);
            bound.send(&Request::Ask(RequestKind::Await { next }));
            let Response::Answer(ResponseKind::Readable { .. }) = bound.recv()? else { return None };
            bound.status()
        })
    }
}

impl BoundStream<'_> {
    pub(crate) fn send(&mut self, request: &Request) {
        // If the agent has ended the stream, `recv` shows that.
        let _ = self.cluster.block_on(self.stream.send(request.encode(1)));
    }

    /// Returns the next response, or `None` if the stream has ended.
    pub(crate) fn recv(&mut self) -> Option<Response> {
        let frame = self.cluster.block_on(self.stream.recv()).ok()??;
        Some(Response::decode(frame).unwrap().1)
    }

    #[track_caller]
    pub(crate) fn request(&mut self, request: &Request) -> Response {
        self.send(request);
        self.recv().expect("the stream ended without a response")
    }

    pub(crate) fn status(&mut self) -> Option<Status> {
        self.send(&Request::Ask(RequestKind::Status));
        let Response::Answer(ResponseKind::Status(status)) = self.recv()? else { return None };
        Some(*status)
    }

    /// Reads until the stream ends, and returns its last error.
    pub(crate) fn final_failure(&mut self) -> Option<Failure> {
        let failure = |response| if let Response::Failed(failure) = response { Some(failure) } else { None };
        std::iter::from_fn(|| self.recv()).filter_map(failure).last()
    }
}

/// Returns an append of one record, which claims to come from another client.
pub(crate) fn append_of(value: impl Into<bytes::Bytes>) -> Append {
    let batch = encode_batch([Record::of(value.into())].iter()).unwrap();
    Append { timeout_ms: 60_000, hops: 0, on_behalf_of: "impostor".into(), batch }
}
