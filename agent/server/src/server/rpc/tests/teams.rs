//! Tests the verdict for each combination of identity, grant, name and request, and requests at an agent without an
//! access table.

use super::*;
use quorate_node::machine::access::{AccessTable, Row};
use quorate_protocol::api::deletions::DeletionProtocol;
use quorate_protocol::api::idle::{Candidate, DropIdle, IdleProtocol, IdleQuery};
use quorate_protocol::api::pins::{MachineStart, PinCommand, PinProtocol, PinQuery};
use quorate_protocol::api::{AppendOptions, Commit, Expect, RecordFilter};
use quorate_protocol::consumers::{ConsumerInfo, FencedCommit};
use quorate_protocol::kv::Compare;
use quorate_protocol::kv::locks::{LockAction, LockCommand, LockName, LockProtocol, LockQuery};
use std::assert_matches;

const TIMEOUT_MS: u32 = 30_000;
const RESOURCES: [Resource; 4] = [Resource::Stream, Resource::Key, Resource::Consumer, Resource::Lock];
/// The team `red` owns the first name. A grant for `shared/` covers the second.
const NAMES: [&str; 7] = ["red/x", "shared/x", "blue/x", "red", "reds/x", "shared", "x/red/x"];
/// The stub's consumer `red/of:NAME` reads the stream `NAME`. All its other consumers read `red/x`.
const READER_OF: &str = "red/of:";

/// The role that a request needs, and the right that a team needs to the name in it.
type Rule = (Role, Right, Resource);

fn table_with(grants: impl IntoIterator<Item = Grant>) -> AccessTable {
    let mut table = AccessTable::default();
    grants.into_iter().for_each(|grant| table.insert(Row::Grant { grant, by: "admin".into() }));
    table
}

/// Replaces the agent's access table with one that the test controls.
fn control_table(context: &mut Context, table: Option<AccessTable>) -> watch::Sender<Option<AccessTable>> {
    let tables = watch::Sender::new(table);
    context.access = tables.subscribe();
    tables
}

/// Like [`stub_node`], but answers lookups of consumers, and does not report them.
fn stub_node_with_consumers(context: &mut Context) -> mpsc::UnboundedReceiver<RequestBody> {
    let (requests, mut batches) = mpsc::channel::<RequestBatch>(1);
    let (log, received) = mpsc::unbounded_channel();
    context.requests = requests;
    tokio::spawn(async move {
        while let Some(batch) = batches.recv().await {
            for request in batch.requests {
                let response = match request.operation {
                    RequestBody::Ask(RequestKind::Consume { ask: ConsumerRequest::ListUpTo { from, .. }, .. }) => {
                        let stream = Some(from.strip_prefix(READER_OF).unwrap_or("red/x").to_owned());
                        Response::Consumers(vec![ConsumerInfo { name: from, stream, token: 1, ..Default::default() }])
                    }
                    operation => {
                        let _ = log.send(operation);
                        Response::End { next: 0 }
                    }
                };
                batch.replies.send(request.id, request.cost, response);
            }
        }
    });
    received
}

fn client(name: &str, role: Role) -> Caller {
    Caller::new(Principal::client(ClusterId::random().unwrap(), role, name).unwrap(), Some(CredentialId([1; 32])), 0)
}

fn with_options(options: AppendOptions) -> Request {
    Request::OnTerms(append_to("red/x", "v"), Box::new(options))
}

/// Returns each request that changes the consumer `name`.
fn consumer_requests(name: &str) -> Vec<Request> {
    let commit = Commit { consumer: name.into(), token: 1, position: 0, number: 0 };
    let asks = [
        open_consumer(name, None),
        ConsumerRequest::Commit { commit: commit.clone(), releases: false },
        ConsumerRequest::Move { name: name.into(), token: 1, claim: 1, position: 0, number: 0 },
        ConsumerRequest::Seek { name: name.into(), position: 0, number: 0 },
        ConsumerRequest::Drop { name: name.into() },
    ];
    let requests = asks.into_iter().map(|ask| Request::Ask(RequestKind::Consume { ask, timeout_ms: TIMEOUT_MS }));
    requests.chain([with_options(AppendOptions::default().with_commit(commit))]).collect()
}

fn open_consumer(name: &str, stream: Option<&str>) -> ConsumerRequest {
    let (name, stream, who) = (name.into(), stream.map(Into::into), String::new());
    ConsumerRequest::Open { name, stream, begin: None, claim: 1, takes_over: false, holds_back: false, number: 0, who }
}

/// Returns a request for each field in which a request can name something, with `name` in that field.
fn requests_naming(name: &str) -> Vec<(Rule, Request)> {
    use Resource::{Consumer, Key, Lock, Stream};
    let (text, timeout_ms) = (|| name.to_owned(), TIMEOUT_MS);
    let expect = |expect| with_options(AppendOptions::new(None, vec![Expect::Next(0), expect]));
    let txn =
        |compares, operations| Request::Ask(key_write(Mutation::Txn(Txn { compares, operations, ..Txn::default() })));
    let machine = |request| Request::Ask(RequestKind::Machine { request, timeout_ms });
    let workers = |request| Request::Ask(RequestKind::Workers { request, timeout_ms });
    let lock = || LockName { store: "any".into(), name: text() };
    let second_record =
        [Record { stream: "red/x".into(), ..Record::of("v") }, Record { stream: text(), ..Record::of("v") }];
    let batch = encode_batch(second_record.iter()).unwrap();
    let tail = |stream: &str, filter| {
        Request::Records(TailFrom { stream: Some(stream.into()), ..TailFrom::default() }, filter)
    };
    // A watch of a shorter prefix would be allowed for the keys within it that the team may read.
    let watch = Box::new(RecordFilter::with_key_prefix(&format!("{name}-")));
    let consume = |ask| Request::Ask(RequestKind::Consume { ask, timeout_ms });
    let drop_idle = |consumers, groups| {
        machine(MachineRequest::command::<IdleProtocol>(&DropIdle { idle_us: 1, consumers, groups }))
    };
    let idle_queries = [IdleQuery::Consumers, IdleQuery::Groups]
        .map(|query| machine(MachineRequest::query::<IdleProtocol>(&query(vec!["red/x".into(), text()]))));
    let fenced = |name: &str, stream: &str| {
        let (name, stream) = (name.to_owned(), Some(stream.to_owned()));
        let commit = FencedCommit { name: name.clone(), stream: stream.clone(), ..FencedCommit::default() };
        let candidate = Candidate { name: name.clone(), stream: stream.clone(), epoch: None };
        let fence = ConsumerRequest::Fence { name, stream, token: 1, who: String::new() };
        vec![consume(fence), consume(ConsumerRequest::FencedCommit(commit)), drop_idle(vec![candidate], vec![])]
    };
    let pin_commands = [
        PinCommand::Create { name: text(), id: 1, start: MachineStart::End, event_bytes_max: 1 },
        PinCommand::Report { name: text(), id: 1, offset: 0, detail: String::new() },
        PinCommand::ReportStop { name: text(), id: 1, offset: 0, detail: String::new() },
        PinCommand::ClearStop { name: text(), id: 1, offset: 0 },
        PinCommand::Accept { name: text() },
        PinCommand::RequestSnapshot { name: text() },
        PinCommand::Drop { name: text(), id: 1 },
        PinCommand::Pin { name: text(), offset: 0 },
        PinCommand::Unpin { name: text() },
    ];
    let lock_queries = [
        LockQuery::Holder(lock()),
        LockQuery::AwaitGrant { lock: lock(), lease: 1 },
        LockQuery::AwaitChange { lock: lock(), token: None },
    ];
    let compares = [Compare::revision(name, 1), Compare::value(name, "v"), Compare::absent(name)];
    let rows: [(Rule, Vec<Request>); 15] = [
        (
            (Role::Append, Right::Write, Stream),
            [
                Request::Append(append_to(name, "v")),
                Request::OnTerms(append_to(name, "v"), Box::default()),
                Request::Append(Append { batch, ..append_to(name, "v") }),
                expect(Expect::Machine { name: text(), id: 1 }),
            ]
            .into_iter()
            .chain(pin_commands.iter().map(|command| machine(MachineRequest::command::<PinProtocol>(command))))
            .collect(),
        ),
        (
            (Role::Append, Right::Read, Stream),
            vec![
                expect(Expect::NextIn { stream: text(), number: 1 }),
                expect(Expect::Untouched { stream: text(), key: "k".into(), since: 0 }),
                consume(open_consumer("red/x", Some(name))),
            ],
        ),
        ((Role::Append, Right::Read, Stream), consumer_requests(&format!("{READER_OF}{name}"))),
        (
            (Role::Read, Right::Read, Stream),
            vec![
                tail(name, Box::default()),
                machine(MachineRequest::query::<DeletionProtocol>(&text())),
                machine(MachineRequest::query::<PinProtocol>(&PinQuery::Machine(text()))),
            ],
        ),
        ((Role::Append, Right::Write, Consumer), consumer_requests(name)),
        ((Role::Append, Right::Write, Consumer), fenced(name, "red/x")),
        ((Role::Append, Right::Read, Stream), fenced("red/x", name)),
        ((Role::Append, Right::Write, Consumer), vec![drop_idle(vec![], vec![text()])]),
        ((Role::Read, Right::Read, Consumer), idle_queries.into()),
        (
            (Role::Append, Right::Write, Consumer),
            vec![
                workers(WorkerRequest::Heartbeat { group: text(), worker: 1, token: None, client: String::new() }),
                workers(WorkerRequest::Leave { group: text(), worker: 1 }),
            ],
        ),
        (
            (Role::Append, Right::Write, Key),
            vec![
                txn(vec![], vec![Operation::Put { key: text(), value: "v".into(), ttl_ms: None }]),
                txn(vec![], vec![Operation::Delete("red/x".into()), Operation::Delete(text())]),
                Request::Ask(key_write(Mutation::DeletePrefix(text()))),
            ],
        ),
        (
            (Role::Read, Right::Read, Key),
            [
                Request::Ask(keys(Action::Read(ReadLevel::Linear, Query::Get(text())))),
                txn(vec![], vec![Operation::Get(text())]),
                tail("$kv/default", watch),
            ]
            .into_iter()
            .chain(compares.map(|compare| txn(vec![compare], vec![])))
            .collect(),
        ),
        (
            (Role::Append, Right::Write, Lock),
            vec![machine(MachineRequest::command::<LockProtocol>(&LockCommand {
                lock: lock(),
                lease: 1,
                action: LockAction::Release,
            }))],
        ),
        ((Role::Append, Right::Read, Lock), vec![expect(Expect::Held { store: "any".into(), lock: text(), token: 1 })]),
        (
            (Role::Read, Right::Read, Lock),
            (lock_queries.iter().map(|query| machine(MachineRequest::query::<LockProtocol>(query))))
                .chain([txn(vec![Compare::held(name, 1)], vec![])])
                .collect(),
        ),
    ];
    rows.into_iter().flat_map(|(rule, requests)| requests.into_iter().map(move |request| (rule, request))).collect()
}

/// Returns whether the dispatcher refuses `request` as not authorised, in which case it must not have reached the node.
async fn is_refused(
    context: &Context,
    node: &mut mpsc::UnboundedReceiver<RequestBody>,
    caller: Caller,
    request: &Request,
) -> bool {
    let response = TestStream::open_as(context, caller, request.clone()).recv().await;
    let is_refused = failure_code(&response) == Some(Code::NotAuthorised);
    let reached_node = std::iter::from_fn(|| node.try_recv().ok()).count() > 0;
    assert!(!(is_refused && reached_node), "{request:?} was refused but reached the node");
    is_refused
}

#[tokio::test]
async fn named_request_needs_the_role_and_from_a_team_also_the_right() {
    with_agent(async |mut context| {
        let (mut node, tables) = (stub_node_with_consumers(&mut context), control_table(&mut context, None));
        let granted = RESOURCES.into_iter().flat_map(|resource| [(Right::Read, resource), (Right::Write, resource)]);
        for granted in granted.map(Some).chain([None]) {
            // Grants to another team or for another store never count.
            let unrelated = RESOURCES.map(|resource| Grant::new("blue", Right::Write, resource, ""));
            let other_store = Grant::new("red", Right::Write, Resource::Key, "").in_store("other");
            let grant = granted.map(|(right, resource)| Grant::new("red", right, resource, "shared/"));
            tables.send_replace(Some(table_with(unrelated.into_iter().chain([other_store]).chain(grant))));
            let members = [("red/app", Role::Read), ("red/app", Role::Append)];
            // An identity without a team that is merely called like one has exactly its role.
            let others = ROLES.map(|role| ("red", role)).into_iter().filter(|_| granted.is_none());
            for (caller, role) in members.into_iter().chain(others) {
                for name in NAMES {
                    for ((needs, right, resource), request) in requests_naming(name) {
                        let is_granted = granted.is_some_and(|granted| granted.0 >= right && granted.1 == resource);
                        let has_right = caller == "red" || name == "red/x" || name == "shared/x" && is_granted;
                        let is_allowed = !is_refused(&context, &mut node, client(caller, role), &request).await;
                        assert_eq!(
                            is_allowed,
                            role >= needs && has_right,
                            "{caller} ({role}), {granted:?}: {request:?}"
                        );
                    }
                }
            }
        }
    })
    .await;
}

#[tokio::test]
async fn no_grant_opens_the_other_requests_to_a_team() {
    with_agent(async |mut context| {
        let everything = RESOURCES.map(|resource| Grant::new("red", Right::Write, resource, ""));
        let _tables = control_table(&mut context, Some(table_with(everything)));
        let mut node = stub_node_with_consumers(&mut context);
        let (_services, listed) = watch::channel(Some(Arc::default()));
        context.services = listed;
        let (_directory, directory) = watch::channel(Some(Arc::default()));
        context.directory = directory;
        let is_open = |request: &Request| match request {
            Request::Append(_) | Request::OnTerms(..) => true,
            Request::Records(from, _) => from.stream.is_none(),
            Request::Ask(ask) => matches!(
                ask,
                RequestKind::Members
                    | RequestKind::Status
                    | RequestKind::MemberListing
                    | RequestKind::ServiceListing { .. }
                    | RequestKind::Barrier
                    | RequestKind::Await { .. }
                    | RequestKind::Topics { .. }
                    | RequestKind::Access { .. }
                    | RequestKind::Streams(_)
                    | RequestKind::Keys { .. }
                    | RequestKind::Consume { .. }
                    | RequestKind::Workers { .. }
                    | RequestKind::Open { .. }
                    | RequestKind::Producers { .. }
            ),
            _ => false,
        };
        let shared_streams = ["$txn/default", "$kv"].map(|stream| {
            (
                Role::Read,
                Request::Records(TailFrom { stream: Some(stream.into()), ..TailFrom::default() }, Box::default()),
            )
        });
        for (needs, request) in requests_with_required_role().into_iter().chain(shared_streams) {
            for role in [Role::Read, Role::Append] {
                let is_allowed = !is_refused(&context, &mut node, client("red/app", role), &request).await;
                assert_eq!(is_allowed, role >= needs && is_open(&request), "{role}: {request:?}");
            }
        }
    })
    .await;
}

#[tokio::test]
async fn removed_grant_applies_to_the_next_request_of_an_open_stream() {
    with_agent(async |mut context| {
        let grant = Grant::new("red", Right::Write, Resource::Stream, "shared/");
        let (_node, tables) = (stub_node(&mut context), control_table(&mut context, Some(table_with([grant]))));
        let append = || Request::Append(append_to("shared/x", "v"));
        let mut stream = TestStream::open_as(&context, client("red/app", Role::Append), append());
        assert_eq!(failure_code(&stream.recv().await), None);
        tables.send_replace(Some(AccessTable::default()));
        stream.send(2, append());
        assert_eq!(failure_code(&stream.recv().await), Some(Code::NotAuthorised));
    })
    .await;
}

#[tokio::test]
async fn requests_for_data_wait_for_the_table_in_order_and_are_authorized_again() {
    with_agent(async |mut context| {
        let (mut node, tables) = (stub_node(&mut context), control_table(&mut context, None));
        let appends = ["first", "second"].map(|value| append_to("orders", value));
        let mut streams = Vec::new();
        for name in ["app", "banned"] {
            let mut stream =
                TestStream::open_as(&context, client(name, Role::Append), Request::Append(appends[0].clone()));
            stream.send(2, Request::Append(Append { timeout_ms: 1, ..append_to("orders", "late") }));
            let (id, response) = stream.responses.recv().await.unwrap();
            assert_eq!((id, failure_code(&response)), (2, Some(Code::Unavailable)));
            stream.send(3, Request::Ask(RequestKind::Status));
            assert_eq!(stream.responses.recv().await.unwrap().0, 3);
            assert_matches!(node.try_recv(), Ok(RequestBody::Ask(RequestKind::Status)), "an append overtook the table");
            streams.push(stream);
        }
        let mut reader = TestStream::open(&context, Role::Read, Request::Tail(TailFrom::default()));
        assert_eq!(failure_code(&reader.recv().await), Some(Code::Unavailable));

        let mut table = AccessTable::default();
        table.insert(Row::Ban { name: "banned".into(), by: "admin".into() });
        tables.send_replace(Some(table));
        streams[0].send(4, Request::Append(appends[1].clone()));
        assert_eq!(failure_code(&streams[1].recv().await), Some(Code::NotAuthorised));
        for expected in appends {
            let Some(RequestBody::Append(append)) = node.recv().await else { panic!("the node received no append") };
            assert_eq!((append.batch, &*append.on_behalf_of), (expected.batch, "app"));
        }
    })
    .await;
}

/// The Kafka port asks for a privilege before it sends the requests that need it.
#[cfg(feature = "kafka")]
#[tokio::test]
async fn privilege_is_granted_exactly_if_its_requests_are() {
    use quorate_gateway::gateway::kafka::Privilege;
    use quorate_protocol::topics::{TopicOptions, TopicRequest};

    with_agent(async |mut context| {
        let mut node = stub_node_with_consumers(&mut context);
        let grant = Grant::new("red", Right::Write, Resource::Consumer, "shared/");
        let _tables = control_table(&mut context, Some(table_with([grant])));
        let consume = |ask| RequestKind::Consume { ask, timeout_ms: 1_000 };
        let create = TopicRequest::Create { name: "orders".into(), options: TopicOptions::new(1), nonce: [0; 16] };
        let mut rows = vec![
            (Privilege::ManageTopics, RequestKind::Topics { request: create, timeout_ms: 1_000 }),
            (Privilege::ListConsumers, consume(ConsumerRequest::List { from: String::new() })),
        ];
        for name in NAMES {
            let seek = ConsumerRequest::Seek { name: name.into(), position: 0, number: 0 };
            rows.push((Privilege::MoveConsumer(name), consume(seek)));
        }
        let members = [("red/app", Role::Read), ("red/app", Role::Append)];
        for (name, role) in members.into_iter().chain(ROLES.map(|role| ("app", role))) {
            for (privilege, request) in &rows {
                let request = Request::Ask(request.clone());
                let lacks_it = crate::server::rpc::local::authorize(&client(name, role), &context, *privilege).is_err();
                let is_refused = is_refused(&context, &mut node, client(name, role), &request).await;
                assert_eq!(lacks_it, is_refused, "{name} ({role}): {privilege:?}");
            }
        }
    })
    .await;
}
