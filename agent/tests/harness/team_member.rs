//! A team's member for tests: its certificate, a client, and raw streams without the checks of the client library.

use super::cluster::{Cluster, WAIT_TIMEOUT, wait_until};
use super::output::CommandOutput;
use bytes::Bytes;
use quorate::client::{Client, ConnectOptions};
use quorate::record::Record;
use quorate::topics::ShardInfo;
use quorate_certs::{Identity, Principal, Role, Validity};
use quorate_protocol::api::{Code, Failure};
use quorate_protocol::wire::rpc::{Request, Response};
use quorate_transport::Limits;
use quorate_transport::rpc::{RpcClient, RpcConnection, RpcStream};
use serde_json::{Value, json};
use std::path::PathBuf;

pub(crate) struct Member<'a> {
    cluster: &'a Cluster,
    pub(crate) certs: PathBuf,
}

pub(crate) fn record(stream: &str, value: &str) -> Record {
    Record { stream: stream.into(), ..Record::of(value.to_owned()) }
}

impl<'a> Member<'a> {
    /// Issues a certificate for `TEAM/NAME` or `NAME` with the role `append`.
    pub(crate) fn new(cluster: &'a Cluster, name: &str) -> Self {
        let principal = Principal::client(cluster.id(), Role::Append, name).unwrap();
        let certs = cluster.authority().issue_for_to(&principal, Validity::default(), &cluster.path("teams")).unwrap();
        Self { cluster, certs }
    }

    /// Returns a client that uses only `agent`, once that agent serves teams.
    #[track_caller]
    pub(crate) fn client(&self, agent: &str) -> Client {
        let options = ConnectOptions::new([self.cluster.addr(agent).to_string()], Identity::load(&self.certs).unwrap());
        let client = self.cluster.block_on(async { Client::new(options.timeout(WAIT_TIMEOUT).pinned()).unwrap() });
        wait_until("the agent serves teams", || self.cluster.block_on(client.consumers()).ok());
        client
    }

    #[track_caller]
    pub(crate) fn run(&self, agent: &str, args: &[&str]) -> CommandOutput {
        self.run_with_input(agent, args, "")
    }

    #[track_caller]
    pub(crate) fn run_with_input(&self, agent: &str, args: &[&str], input: &str) -> CommandOutput {
        let mut command = self.cluster.command_via(agent, &self.certs, &[&["--timeout", "50s"], args].concat());
        CommandOutput::run_with_input(&mut command, input.as_bytes())
    }

    pub(crate) fn open(&self, agent: &str) -> RawStream<'a> {
        let (cluster, identity) = (self.cluster, Identity::load(&self.certs).unwrap());
        cluster.block_on(async {
            let client = RpcClient::new(&identity, "test", 0, Limits::default()).unwrap();
            let connection = client.connect(cluster.addr(agent), WAIT_TIMEOUT).await.unwrap();
            RawStream { cluster, stream: connection.open().await.unwrap(), _connection: connection }
        })
    }

    /// Waits until `agent` serves `shard` from its own replica, or relays it if `is_relayed` is set.
    #[track_caller]
    pub(crate) fn open_shard(&self, agent: &str, shard: &ShardInfo, is_relayed: bool) -> RawStream<'a> {
        wait_until("a stream is bound to the shard", || {
            let mut stream = self.open(agent);
            (stream.request(&bind(shard.shard, shard.log_id, &Value::Null)) == Response::Bound { is_relayed })
                .then_some(stream)
        })
    }
}

pub(crate) fn bind(shard: u32, log_id: [u8; 16], relayed_for: &Value) -> Request {
    Request::Bind(
        serde_json::from_value(json!({"shard": shard, "log_id": log_id, "relayed_for": relayed_for})).unwrap(),
    )
}

pub(crate) struct RawStream<'a> {
    cluster: &'a Cluster,
    stream: RpcStream,
    _connection: RpcConnection,
}

impl RawStream<'_> {
    pub(crate) fn send(&mut self, request: &Request) {
        self.cluster.block_on(self.stream.send(request.encode(1))).unwrap();
    }

    /// Returns the next frame, or `None` if the stream has ended.
    pub(crate) fn frame(&mut self) -> Option<Bytes> {
        self.cluster.block_on(self.stream.recv()).ok()?
    }

    #[track_caller]
    pub(crate) fn request(&mut self, request: &Request) -> Response {
        self.send(request);
        Response::decode(self.frame().expect("the stream ended without a response")).unwrap().1
    }

    /// Returns the code of the error with which the agent answers `request`, if it does.
    #[track_caller]
    pub(crate) fn refusal(&mut self, request: &Request) -> Option<Code> {
        if let Response::Failed(failure) = self.request(request) { Some(failure.code) } else { None }
    }

    /// Reads until the stream ends. Returns all its bytes as text, and its last error.
    pub(crate) fn rest(&mut self) -> (String, Option<Failure>) {
        let (mut text, mut failure) = (String::new(), None);
        while let Some(frame) = self.frame() {
            text.push_str(&String::from_utf8_lossy(&frame));
            if let (_, Response::Failed(last)) = Response::decode(frame).unwrap() {
                failure = Some(last);
            }
        }
        (text, failure)
    }
}
