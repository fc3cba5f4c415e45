//! Tests that send requests to a running agent's RPC dispatcher through in-memory channels, without a client
//! connection.

mod memory;
mod readers;
mod teams;

use super::caller::Caller;
use super::context::{Context, RequestBatch, TimedEvent};
use super::dispatcher;
use super::sink::{Closed, ResponseSink};
use super::source::{DecodedRequest, RequestSource};
use crate::config::token::TokenSource;
use crate::config::{AgentOptions, Config, ConfigError};
use crate::server::ProcessState;
use crate::server::lifecycle::instance::{AcrossBoots, RunningAgent};
use quorate_certs::{AgentName, Authority, ClusterId, Principal, Role, Subject, Validity};
use quorate_node::node::RequestBody;
use quorate_protocol::access::{
    AccessCall, AccessRequest, CredentialId, Grant, NewToken, Owner, OwnerRole, Resource, RevokeTarget, Right,
};
use quorate_protocol::api::control::ControlRequest;
use quorate_protocol::api::progress::ProducerLookup;
use quorate_protocol::api::{
    Append, AutopilotRequest, Code, ConsumerRequest, Failure, MachineRequest, OpenProducerRequest, ReadLevel,
    RequestKind, RetentionRequest, Start, StreamsRequest, TagsChange, TailFrom, Verb, WorkerRequest,
};
use quorate_protocol::events::{EVENTS_STREAM, Event, Notification};
use quorate_protocol::kv::request::{Action, KeysRequest, Mutation, Operation, Query, Txn, Write};
use quorate_protocol::record::{Record, encode_batch};
use quorate_protocol::services::{Instances, ServiceRequest};
use quorate_protocol::topics::{TopicFilter, TopicOptions, TopicRequest};
use quorate_protocol::wire::found::decode_found;
use quorate_protocol::wire::rpc::{Request, Response};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

/// The longest that a test may take.
const TEST_TIMEOUT: Duration = Duration::from_mins(1);
const ROLES: [Role; 3] = [Role::Read, Role::Append, Role::Admin];

struct ChannelSource(mpsc::UnboundedReceiver<DecodedRequest>);

impl RequestSource for ChannelSource {
    async fn next(&mut self) -> Option<Result<DecodedRequest, Failure>> {
        self.0.recv().await.map(Ok)
    }

    fn ready(&mut self) -> Option<Result<DecodedRequest, Failure>> {
        self.0.try_recv().ok().map(Ok)
    }
}

struct ChannelSink {
    queued: VecDeque<(u64, Response)>,
    responses: mpsc::Sender<(u64, Response)>,
}

impl ResponseSink for ChannelSink {
    fn queue(&mut self, id: u64, response: Response) -> Result<(), Closed> {
        self.queued.push_back((id, response));
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Closed> {
        while !self.queued.is_empty() {
            let permit = self.responses.reserve().await.map_err(|_| Closed)?;
            permit.send(self.queued.pop_front().unwrap());
        }
        Ok(())
    }

    async fn closed(&mut self) {
        self.responses.closed().await;
    }

    async fn finish(&mut self) {
        let _ = self.flush().await;
    }

    fn abort(&mut self) {
        self.queued.clear();
    }
}

/// The caller's end of an in-memory stream.
struct TestStream {
    requests: mpsc::UnboundedSender<DecodedRequest>,
    responses: mpsc::Receiver<(u64, Response)>,
    dispatcher: JoinHandle<()>,
}

impl TestStream {
    /// Opens a stream as the client `app`, and sends `first` with the id 1.
    fn open(context: &Context, role: Role, first: Request) -> Self {
        let subject = Subject::client(ClusterId::random().unwrap(), role, AgentName::new("app").unwrap());
        Self::open_as(context, Caller::new(subject.into(), None, 0), first)
    }

    fn open_as(context: &Context, caller: Caller, first: Request) -> Self {
        let (requests, source) = mpsc::unbounded_channel();
        let (sink, responses) = mpsc::channel(1);
        let sink = ChannelSink { queued: VecDeque::new(), responses: sink };
        let serving = dispatcher::serve(caller, ChannelSource(source), sink, context.clone());
        let stream = Self { requests, responses, dispatcher: tokio::spawn(serving) };
        stream.send(1, first);
        stream
    }

    fn send(&self, id: u64, request: Request) {
        assert!(self.requests.send(DecodedRequest::new(id, request, 0)).is_ok(), "the dispatcher has ended the stream");
    }

    async fn recv(&mut self) -> Response {
        self.responses.recv().await.expect("the stream ended without a response").1
    }
}

/// Runs `test` against a single agent that has bootstrapped its log.
async fn with_agent(test: impl AsyncFnOnce(Context)) {
    let dir = tempfile::tempdir().unwrap();
    let cluster = ClusterId::random().unwrap();
    let subject = Subject::agent(cluster, AgentName::new("n1").unwrap());
    let certs = dir.path().join("certs");
    Authority::create(cluster).unwrap().issue(&subject, Validity::default()).unwrap().save(&certs).unwrap();
    let (data, bind) = (Some(dir.path().join("data")), "127.0.0.1:0".parse().unwrap());
    let config = Config { data, certs: Some(certs), bind, bootstrap: true, ..Config::default() };
    let (stop, stopped) = watch::channel(false);
    let mut across_boots = AcrossBoots::new(stopped, watch::Sender::new(None));
    let options = AgentOptions::resolve::<ConfigError>(&config).unwrap();
    let process = ProcessState::new(&config, &Arc::new(TokenSource::new(None, None)));
    let (running, _) = RunningAgent::start(options, &process, &mut across_boots).unwrap();
    let mut context = running.context();
    let test = async move {
        context.published.wait_for(|published| published.has_log && published.current).await.map(drop).unwrap();
        context.access.wait_for(Option::is_some).await.map(drop).unwrap();
        test(context).await;
    };
    // The future owns `stop`. A panic drops the future and with it `stop`, which stops the agent's threads.
    let test = async move {
        tokio::time::timeout(TEST_TIMEOUT, test).await.expect("the test timed out");
        stop.send_replace(true);
    };
    let (ended, ()) = tokio::join!(running.run(), test);
    ended.unwrap();
}

/// Replaces the node with a task that acknowledges every request without executing it. Returns the requests that reach it.
fn stub_node(context: &mut Context) -> mpsc::UnboundedReceiver<RequestBody> {
    let (requests, mut batches) = mpsc::channel::<RequestBatch>(1);
    let (log, received) = mpsc::unbounded_channel();
    context.requests = requests;
    tokio::spawn(async move {
        while let Some(batch) = batches.recv().await {
            for request in batch.requests {
                let _ = log.send(request.operation);
                batch.replies.send(request.id, request.cost, Response::End { next: 0 });
            }
        }
    });
    received
}

fn append_to(stream: &str, value: &'static str) -> Append {
    let batch = encode_batch([Record { stream: stream.into(), ..Record::of(value) }].iter()).unwrap();
    Append { timeout_ms: 30_000, hops: 0, on_behalf_of: "".into(), batch }
}

fn keys(action: Action) -> RequestKind {
    let request = Box::new(KeysRequest { store: "default".into(), response_bytes_max: 0, action });
    RequestKind::Keys { request, timeout_ms: 100 }
}

fn key_write(mutation: Mutation) -> RequestKind {
    keys(Action::Write(Write {
        session: 1,
        seq: 0,
        awaited: 0,
        sent_after: 0,
        is_retry: false,
        id: None,
        mutation,
        client: String::new(),
    }))
}

fn change_services(request: &ServiceRequest) -> RequestKind {
    RequestKind::ChangeInstances { request: quorate_protocol::codec::encode(request) }
}

fn failure_code(response: &Response) -> Option<Code> {
    if let Response::Failed(failure) = response { Some(failure.code) } else { None }
}

/// A state machine that has no authorization rules of its own.
struct Counter;

impl quorate_protocol::api::Protocol for Counter {
    const ID: u16 = 0xFFFF;
}

impl quorate_protocol::api::CommandProtocol for Counter {
    type Command = u64;
    type Output = u64;
    type Error = ();
}

impl quorate_protocol::api::QueryProtocol for Counter {
    type Query = ();
    type Response = u64;
}

/// Returns each kind of request, paired with the lowest role that is allowed to send it.
fn requests_with_required_role() -> Vec<(Role, Request)> {
    let timeout_ms = 1_000;
    let name = || "x".to_owned();
    let topics = |request| RequestKind::Topics { request, timeout_ms };
    let access = |request| RequestKind::Access { call: AccessCall::new(&request), timeout_ms };
    let grant = || Grant::new("red", Right::Read, Resource::Stream, name());
    let token =
        NewToken { id: CredentialId([2; 32]), owner: Owner::new("x", OwnerRole::Read), ttl_secs: 1, join: None };
    let read = vec![
        access(AccessRequest::Authority),
        RequestKind::Members,
        RequestKind::MemberListing,
        RequestKind::ServiceListing { name: None, follow: false, is_whole: true },
        RequestKind::Status,
        RequestKind::Overview,
        RequestKind::Barrier,
        RequestKind::Machine { request: MachineRequest::query::<Counter>(&()), timeout_ms },
        keys(Action::Read(ReadLevel::Linear, Query::Usage)),
        key_write(Mutation::Txn(Txn { operations: vec![Operation::Get(name())], ..Txn::default() })),
        RequestKind::Await { next: 0 },
        topics(TopicRequest::List { filter: TopicFilter::All, from_leader: true }),
        RequestKind::Workers { request: WorkerRequest::Owners, timeout_ms },
        RequestKind::Facts { others: false },
        RequestKind::Streams(StreamsRequest::named("orders")),
        RequestKind::Watch { kinds: Vec::new() },
        RequestKind::SharedFacts { change: None },
        RequestKind::Keep { ask: RetentionRequest::Show, timeout_ms },
        RequestKind::Consume { ask: ConsumerRequest::List { from: String::new() }, timeout_ms },
        RequestKind::Autopilot { ask: AutopilotRequest::State, timeout_ms },
        RequestKind::Autopilot { ask: AutopilotRequest::Config { set: Vec::new() }, timeout_ms },
        RequestKind::Tags { name: None, change: TagsChange::default(), timeout_ms },
    ];
    let open_consumer = ConsumerRequest::Open {
        name: name(),
        stream: None,
        begin: None,
        claim: 1,
        takes_over: false,
        holds_back: false,
        number: 0,
        who: String::new(),
    };
    let append = vec![
        key_write(Mutation::Txn(Txn { operations: vec![Operation::Delete(name())], ..Txn::default() })),
        key_write(Mutation::DeletePrefix(name())),
        RequestKind::SharedFacts { change: Some((name(), None)) },
        RequestKind::Consume { ask: open_consumer, timeout_ms },
        RequestKind::Workers {
            request: WorkerRequest::Heartbeat { group: name(), worker: 1, token: None, client: String::new() },
            timeout_ms,
        },
        RequestKind::Workers { request: WorkerRequest::Leave { group: name(), worker: 1 }, timeout_ms },
        RequestKind::Machine { request: MachineRequest::command::<Counter>(&1), timeout_ms },
        RequestKind::Open { opening: OpenProducerRequest { who: String::new(), name: name(), claim: 1 }, timeout_ms },
        RequestKind::Producers {
            lookup: ProducerLookup { who: String::new(), names: vec![name()], min_token: 0 },
            timeout_ms,
        },
        change_services(&ServiceRequest::Renew { instances: Instances::all(), failure: None }),
    ];
    let admin = vec![
        access(AccessRequest::List { after: None }),
        access(AccessRequest::CreateToken(token)),
        access(AccessRequest::Revoke(RevokeTarget::Name(name()))),
        access(AccessRequest::Grant(grant())),
        access(AccessRequest::RemoveGrant(grant())),
        access(AccessRequest::Share),
        access(AccessRequest::DnsNames(quorate_protocol::access::DnsNameChange::default())),
        access(AccessRequest::SetShare(50)),
        access(AccessRequest::Rotate { generation: 1 }),
        key_write(Mutation::SetLimit { bytes_max: 1 << 20, result_bytes_max: None }),
        RequestKind::Event { name: name(), payload: Vec::new(), coalesce: false },
        RequestKind::Query { name: name(), payload: Vec::new(), members: Vec::new(), timeout_ms },
        RequestKind::Monitor { level: "off".into() },
        RequestKind::Control { request: ControlRequest::Join(Vec::new()), timeout_ms },
        RequestKind::Control { request: ControlRequest::Reload, timeout_ms },
        RequestKind::SavedState,
        topics(TopicRequest::Create { name: name(), options: TopicOptions::new(1), nonce: [0; 16] }),
        topics(TopicRequest::Delete { name: name(), first_shard: 1 }),
        topics(TopicRequest::Rebuild { agent: name(), shard: None }),
        RequestKind::Keep { ask: RetentionRequest::Trim { before: 1 }, timeout_ms },
        RequestKind::Autopilot { ask: AutopilotRequest::Config { set: vec![(name(), name())] }, timeout_ms },
        RequestKind::Tags {
            name: None,
            change: TagsChange { delete: vec![name()], ..TagsChange::default() },
            timeout_ms,
        },
        RequestKind::Leave { timeout_ms },
        RequestKind::Transfer { to: None, timeout_ms },
        RequestKind::Forget { name: name(), timeout_ms },
        RequestKind::Operate { name: name(), verb: Verb::Drain, timeout_ms },
        change_services(&ServiceRequest::Remove(Instances::all())),
        RequestKind::ChangeInstances {
            request: quorate_protocol::codec::encode(&ServiceRequest::AgentMaintenance { reason: None }),
        },
        change_services(&ServiceRequest::Maintenance { instances: Instances::all(), reason: None }),
    ];
    let mut requests = vec![
        (Role::Read, Request::Tail(TailFrom::default())),
        (Role::Read, Request::TailWithProgress(TailFrom::default())),
        (Role::Read, Request::Records(TailFrom::default(), Box::default())),
        (Role::Append, Request::Append(append_to("orders", "v"))),
        (Role::Append, Request::OnTerms(append_to("orders", "v"), Box::default())),
        (Role::Admin, Request::Append(append_to(EVENTS_STREAM, "v"))),
        (Role::Admin, Request::OnTerms(append_to(EVENTS_STREAM, "v"), Box::default())),
    ];
    for (role, asks) in ROLES.into_iter().zip([read, append, admin]) {
        requests.extend(asks.into_iter().map(|ask| (role, Request::Ask(ask))));
    }
    requests
}

#[tokio::test]
async fn each_request_requires_its_role() {
    with_agent(async |mut context| {
        let mut node = stub_node(&mut context);
        let (_services, listed) = watch::channel(Some(Arc::default()));
        context.services = listed;
        let (_directory, directory) = watch::channel(Some(Arc::default()));
        context.directory = directory;
        for (required, request) in requests_with_required_role() {
            for role in ROLES {
                let response = TestStream::open(&context, role, request.clone()).recv().await;
                let is_refused = failure_code(&response) == Some(Code::NotAuthorised);
                assert_eq!(is_refused, role < required, "{role}: {request:?} got {response:?}");
                let reached_node = node.try_recv().is_ok();
                assert!(!(is_refused && reached_node), "{role}: {request:?} was refused but reached the node");
            }
        }
    })
    .await;
}

#[tokio::test]
async fn later_pipelined_requests_are_authorized_too() {
    with_agent(async |mut context| {
        stub_node(&mut context);
        let mut stream = TestStream::open(&context, Role::Read, Request::Ask(RequestKind::Status));
        assert_eq!(failure_code(&stream.recv().await), None);
        let expected = [
            (Request::Append(append_to("orders", "v")), Some(Code::NotAuthorised)),
            (Request::Ask(RequestKind::Monitor { level: "info".into() }), Some(Code::NotAuthorised)),
            // The next two requests need a stream of their own, so they are invalid in a pipeline.
            (Request::Ask(RequestKind::SavedState), Some(Code::Invalid)),
            (Request::Tail(TailFrom::default()), Some(Code::Invalid)),
            (Request::Ask(RequestKind::Members), None),
        ];
        for (id, (request, code)) in (2..).zip(expected) {
            stream.send(id, request);
            let (answered, response) = stream.responses.recv().await.unwrap();
            assert_eq!((answered, failure_code(&response)), (id, code));
        }
    })
    .await;
}

#[tokio::test]
async fn append_is_attributed_to_the_authenticated_caller() {
    with_agent(async |mut context| {
        let mut node = stub_node(&mut context);
        let append = Append { hops: 1, on_behalf_of: "other".into(), ..append_to("orders", "v") };
        TestStream::open(&context, Role::Append, Request::Append(append)).recv().await;
        let Some(RequestBody::Append(append)) = node.recv().await else { panic!("the node received no append") };
        assert_eq!((append.hops, &*append.on_behalf_of), (0, "app"));
    })
    .await;
}

#[tokio::test]
async fn tail_delivers_appended_records_until_client_disconnects() {
    with_agent(async |context| {
        let mut writer = TestStream::open(&context, Role::Append, Request::Append(append_to("orders", "first")));
        let response = writer.recv().await;
        let Response::Appended(appended) = response else { panic!("{response:?}") };

        let start = Start::Offset(appended.first);
        let from = TailFrom { start, follow: true, stream: Some("orders".into()), ..TailFrom::default() };
        let mut reader = TestStream::open(&context, Role::Read, Request::Records(from, Box::default()));
        assert_eq!(next_record(&mut reader).await.value, "first");
        writer.send(2, Request::Append(append_to("orders", "second")));
        assert_eq!(next_record(&mut reader).await.value, "second");

        drop(reader.responses);
        reader.dispatcher.await.unwrap();
    })
    .await;
}

/// Returns the next record of a filtered tail, skipping progress reports.
async fn next_record(reader: &mut TestStream) -> Record {
    loop {
        match reader.recv().await {
            Response::Found { records, .. } if records.is_empty() => {}
            Response::Found { records, .. } => return decode_found(records).unwrap().remove(0).1.record,
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn watch_request_delivers_agent_events() {
    with_agent(async |mut context| {
        context.events = tokio::sync::broadcast::channel(1).0;
        let mut watcher =
            TestStream::open(&context, Role::Read, Request::Ask(RequestKind::Watch { kinds: Vec::new() }));
        assert_eq!(watcher.recv().await, Response::Notification(Notification::Watching));
        let event = Event::Missed { count: 3 };
        context.events.send(Arc::new(TimedEvent { time: 7, event: event.clone() })).unwrap();
        assert_eq!(watcher.recv().await, Response::Notification(Notification::Event { time: 7, event }));
    })
    .await;
}
