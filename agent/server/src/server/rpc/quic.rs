//! Connects a client's QUIC stream to the dispatcher: decodes request frames and encodes response frames.

use super::caller::Caller;
use super::context::Context;
use super::dispatcher;
use super::sink::{Closed, ResponseSink};
use super::source::{DecodedRequest, RequestSource, decode};
use bytes::{Bytes, BytesMut};
use quorate_protocol::access::CredentialId;
use quorate_protocol::api::Failure;
use quorate_protocol::wire::rpc::Response;
use quorate_transport::Code as Why;
use quorate_transport::rpc::{RpcRecv, RpcSend, RpcStream};

/// Serves `stream` on behalf of the owner of its certificate.
pub(in crate::server) fn serve(stream: RpcStream, context: Context) -> impl Future<Output = ()> + Send {
    let key = CredentialId(stream.key_hash().to_bytes());
    let caller = Caller::new(stream.principal().clone(), Some(key), stream.connection);
    let (recv, send) = stream.split();
    dispatcher::serve(caller, QuicSource(recv), QuicSink::new(send), context)
}

struct QuicSource(RpcRecv);

impl RequestSource for QuicSource {
    async fn next(&mut self) -> Option<Result<DecodedRequest, Failure>> {
        self.0.recv().await.ok().flatten().map(decode)
    }

    fn ready(&mut self) -> Option<Result<DecodedRequest, Failure>> {
        self.0.ready().map(decode)
    }
}

struct QuicSink {
    stream: RpcSend,
    /// A reusable buffer for small responses, so that the response to an append needs no allocation.
    small: BytesMut,
}

impl QuicSink {
    fn new(stream: RpcSend) -> Self {
        Self { stream, small: BytesMut::new() }
    }
}

impl ResponseSink for QuicSink {
    fn queue(&mut self, id: u64, response: Response) -> Result<(), Closed> {
        self.small.clear();
        let queued = if response.put_small(id, &mut self.small) {
            self.stream.queue_copied(&self.small)
        } else {
            self.stream.queue(response.encode(id))
        };
        queued.map_err(|_| Closed)
    }

    fn queue_encoded(&mut self, frame: Bytes) -> Result<(), Closed> {
        self.stream.queue(vec![frame]).map_err(|_| Closed)
    }

    async fn flush(&mut self) -> Result<(), Closed> {
        self.stream.flush().await.map_err(|_| Closed)
    }

    fn unsent_bytes(&self) -> usize {
        self.stream.unsent_bytes()
    }

    async fn closed(&mut self) {
        self.stream.stopped().await;
    }

    async fn finish(&mut self) {
        let _ = self.stream.finish().await;
    }

    fn abort(&mut self) {
        self.stream.reset(Why::Deadline);
    }

    fn truncate(&mut self) {
        self.stream.truncate();
    }

    fn in_background(&mut self) {
        self.stream.in_background();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::rpc::backlog::Backlog;
    use crate::server::rpc::context::Replies;
    use crate::server::rpc::pipeline::write_responses;
    use quorate_certs::{AgentName, Authority, ClusterId, Identity, Role, Subject, Validity};
    use quorate_transport::rpc::RpcClient;
    use quorate_transport::{Endpoint, Event, Limits, LocalNode, NodeKey, OpenGate, Options, Refused, Secrets};
    use std::sync::Arc;
    use std::time::Duration;
    use tokio::sync::Semaphore;

    /// A stopping agent closes its port as soon as the stream tasks finish, so by then the client must have received
    /// all responses.
    #[tokio::test]
    async fn last_response_is_delivered_before_endpoint_closes() {
        const RESPONSE_BYTES: usize = 1 << 20;
        let cluster = ClusterId::random().unwrap();
        let authority = Authority::create(cluster).unwrap();
        let identity =
            |subject: &Subject| Identity::from_issued(&authority.issue(subject, Validity::default()).unwrap()).unwrap();
        let (name, (key, _)) = (AgentName::new("a").unwrap(), NodeKey::generate().unwrap());
        let (endpoint, mut events) = Endpoint::bind(Options {
            bind: ([127, 0, 0, 1], 0).into(),
            identity: Arc::new(identity(&Subject::agent(cluster, name.clone()))),
            secrets: Secrets { reset: key.public(), connection_id: key.node().get() },
            local: LocalNode {
                key,
                name,
                boot_epoch: 1,
                boot_id: 1,
                log_id: None,
                advertise: None,
                version: "test".into(),
                features: 0,
            },
            gate: Arc::new(OpenGate),
            policy: None,
            limits: Limits::default(),
        })
        .unwrap();
        let who = Subject::client(cluster, Role::Read, AgentName::new("app").unwrap());
        let client = RpcClient::new(&identity(&who), "test", 0, Limits::default()).unwrap();
        let connection = client.connect(endpoint.local_addr(), Duration::from_secs(10)).await.unwrap();
        let mut client_stream = connection.open().await.unwrap();
        client_stream.send(vec![Bytes::from_static(b"?")]).await.unwrap();
        let Some(Event::Rpc(stream)) = events.recv().await else { panic!("no stream") };
        let (_recv, send) = stream.split();

        let (replies, responses) = Replies::new(None);
        replies.send(1, 0, Response::Entries { committed: 1, entries: vec![7; RESPONSE_BYTES].into() });
        drop(replies);
        let quota = Arc::new(Backlog::default().quota(&who.into()));
        write_responses(QuicSink::new(send), responses, Arc::new(Semaphore::new(0)), quota, None).await;
        endpoint.close(&Refused::new(Why::GoingAway, "the agent stops")).await;
        assert!(client_stream.recv().await.unwrap().unwrap().len() > RESPONSE_BYTES);
    }
}
