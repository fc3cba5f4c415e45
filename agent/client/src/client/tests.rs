//! Client tests against mock agents that respond late, incorrectly or not at all.
//!
//! The mock agents use the real protocol over QUIC on loopback. Only their responses are scripted.

use super::*;
use quorate_certs::{AgentName, Authority, ClusterId, Role, Subject, Validity};
use quorate_protocol::levels;
use quorate_protocol::record::{Record, encode_batch};
use quorate_raft::wal::{CHAIN_GENESIS, Entry, EntryFields, EntryKind};
use quorate_raft::{LogIndex, Term, Wall};
use quorate_transport::{Endpoint, Event, Events, LocalNode, NodeKey, OpenGate, Options, Refused, Secrets};
use std::assert_matches;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

mod backpressure;
mod consumer;
mod errors;
mod failover;
mod lock;
mod merged;
mod persistent;
mod retries;
mod slow_commits;

/// The upper bound for every wait. No test should need a tenth of it.
const TEST_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct MockCluster {
    pub(crate) id: ClusterId,
    authority: Authority,
    /// The feature flags that the mock agents advertise in their handshake.
    features: u64,
    log_id: Option<[u8; 16]>,
}

/// A mock agent's scripted reaction to a request.
enum Reaction {
    Respond(Response),
    /// Sends the response after this duration.
    RespondAfter(Duration, Response),
    /// Sends several frames and then ends the stream.
    RespondAndFinish(Vec<Response>),
    /// Sends no response.
    Silence,
    /// Shuts the agent down.
    Die,
    /// Sends nothing for this duration and then shuts the agent down.
    DieAfter(Duration),
    /// Sends these responses and then shuts the agent down.
    RespondAndDie(Vec<Response>),
}

type Script = Arc<dyn Fn(Request) -> Reaction + Send + Sync>;

struct MockAgent {
    addr: String,
    /// The certificate subject of the client that opened each stream.
    clients: Arc<Mutex<Vec<Subject>>>,
}

impl MockAgent {
    fn at(addr: &str) -> Self {
        Self { addr: addr.into(), clients: Arc::default() }
    }

    fn last_client(&self) -> Option<Subject> {
        self.clients.lock().unwrap().last().cloned()
    }
}

impl MockCluster {
    pub(crate) fn new() -> Self {
        let id = ClusterId::random().unwrap();
        Self {
            id,
            authority: Authority::create(id).unwrap(),
            features: levels::to_features(levels::LEVEL_MIN),
            log_id: Some([7; 16]),
        }
    }

    pub(crate) fn identity(&self, subject: &Subject) -> Arc<Identity> {
        let issued = self.authority.issue(subject, Validity::default()).unwrap();
        Arc::new(Identity::from_issued(&issued).unwrap())
    }

    /// Binds an endpoint for the agent `name` on a free loopback port.
    pub(crate) fn endpoint(&self, name: &str) -> (Endpoint, Events) {
        let name = AgentName::new(name).unwrap();
        let (key, _) = NodeKey::generate().unwrap();
        let secrets = Secrets { reset: key.public(), connection_id: key.node().get() };
        let local = LocalNode {
            key,
            name: name.clone(),
            boot_epoch: 1,
            boot_id: 1,
            log_id: self.log_id,
            advertise: None,
            version: "test".into(),
            features: self.features,
        };
        Endpoint::bind(Options {
            bind: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            identity: self.identity(&Subject::agent(self.id, name)),
            secrets,
            local,
            gate: Arc::new(OpenGate),
            policy: None,
            limits: Limits::default(),
        })
        .unwrap()
    }

    fn mock_agent(&self, name: &str, script: impl Fn(Request) -> Reaction + Send + Sync + 'static) -> MockAgent {
        let (endpoint, mut events) = self.endpoint(name);
        let mock_agent = MockAgent::at(&endpoint.local_addr().to_string());
        let clients = mock_agent.clients.clone();
        let script: Script = Arc::new(script);
        tokio::spawn(async move {
            while let Some(event) = events.recv().await {
                if let Event::Rpc(stream) = event {
                    clients.lock().unwrap().push(stream.who.clone());
                    tokio::spawn(serve_stream(*stream, script.clone(), endpoint.clone()));
                }
            }
        });
        mock_agent
    }

    fn client<const N: usize>(&self, actors: [&MockAgent; N]) -> Client {
        let subject = Subject::client(self.id, Role::Append, AgentName::new("ci").unwrap());
        let addrs = actors.iter().map(|mock_agent| mock_agent.addr.clone());
        Client::new(ConnectOptions::new(addrs, self.identity(&subject)).timeout(TEST_TIMEOUT)).unwrap()
    }
}

async fn serve_stream(stream: quorate_transport::rpc::RpcStream, script: Script, endpoint: Endpoint) {
    let (mut recv, mut send) = stream.split();
    while let Ok(Some(frame)) = recv.recv().await {
        let (id, request) = Request::decode(frame).unwrap();
        // Hide the client's background member refresh from the test script.
        let reaction = match request {
            Request::Ask(RequestKind::Members) => Reaction::Silence,
            // A tail of records also accepts whole entries, so one script serves both kinds of tails.
            Request::Records(from, _) => script(Request::Tail(from)),
            request => script(request),
        };
        let (answers, dies) = match reaction {
            Reaction::Respond(response) => {
                send.send(response.encode(id)).await.unwrap();
                continue;
            }
            Reaction::RespondAfter(delay, response) => {
                tokio::time::sleep(delay).await;
                let _ = send.send(response.encode(id)).await;
                continue;
            }
            Reaction::Silence => continue,
            Reaction::RespondAndFinish(responses) => (responses, false),
            Reaction::RespondAndDie(responses) => (responses, true),
            Reaction::Die => (Vec::new(), true),
            Reaction::DieAfter(silence) => {
                tokio::time::sleep(silence).await;
                (Vec::new(), true)
            }
        };
        for response in answers {
            send.send(response.encode(id)).await.unwrap();
        }
        let _ = send.finish().await;
        if dies {
            // Closing discards data in flight, so wait until the client has received everything.
            send.stopped().await;
            endpoint.close(&Refused::new(quorate_transport::Code::GoingAway, "gone")).await;
            return;
        }
    }
}

fn acked(first: u64, records: u64) -> Response {
    Response::Appended(Appended { first, last: first + records - 1, term: 1, time: 1, lamport: 1, deduped: false })
}

fn failed(code: Code, effect: Effect) -> Response {
    Response::Failed(Failure { code, effect, what: "no".into(), hint: String::new() })
}

/// Builds a log whose entry `i` has `counts[i]` records. Each record's value is its offset.
pub(crate) fn log(counts: &[u32]) -> Vec<Entry> {
    let (mut chain, mut base_offset) = (CHAIN_GENESIS, 0);
    let mut entries = Vec::new();
    for (i, &count) in counts.iter().enumerate() {
        let records: Vec<_> = (0..u64::from(count)).map(|k| Record::of((base_offset + k).to_string())).collect();
        let payload = encode_batch(records.iter()).unwrap();
        let fields = EntryFields {
            seed: 7,
            index: LogIndex(i as u64 + 1),
            term: Term(1),
            kind: EntryKind::Normal,
            count,
            shard: 0,
            base_offset,
            time: Wall(i as i64),
            lamport: 10 * (i as u64 + 1),
            session: 0,
            seq: 0,
        };
        let entry = Entry::seal(fields, chain, &payload);
        chain = entry.header().chain;
        base_offset += u64::from(count);
        entries.push(entry);
    }
    entries
}

fn frame(entries: &[Entry]) -> Response {
    let bytes: Vec<u8> = entries.iter().flat_map(|entry| entry.bytes().to_vec()).collect();
    let committed = entries.last().map_or(0, |entry| entry.header().next_offset());
    Response::Entries { committed, entries: bytes.into() }
}

async fn offsets(tail: &mut Tail) -> Vec<Result<u64, ClientError>> {
    let mut all = Vec::new();
    while let Some(item) = tokio::time::timeout(TEST_TIMEOUT, tail.next()).await.unwrap() {
        all.push(item.map(|item| {
            assert_eq!(item.stored.record.value, item.offset.to_string());
            item.offset
        }));
    }
    all
}

/// Concurrent callers share one stream, and each receives the response to its own request.
#[tokio::test]
async fn pipelined_appends_receive_matching_responses() {
    let cluster = MockCluster::new();
    let (held, count) = (Arc::new(Mutex::new(Vec::new())), AtomicUsize::new(0));
    let actor = cluster.mock_agent("a", move |request| {
        let Request::Append(append) = request else { return Reaction::Silence };
        // The value of each test record is the offset that the mock agent should return in its acknowledgement.
        let stored = &quorate_protocol::record::decode_batch(&append.batch).unwrap()[0];
        let offset = std::str::from_utf8(&stored.record.value).unwrap().parse().unwrap();
        held.lock().unwrap().push(offset);
        count.fetch_add(1, Ordering::Relaxed);
        Reaction::Respond(acked(offset, 1))
    });
    let client = cluster.client([&actor]);
    let mut tasks = tokio::task::JoinSet::new();
    for i in 0..200_u64 {
        let client = client.clone();
        // Appends with different deadlines do not share a request.
        let timeout = TEST_TIMEOUT + Duration::from_secs(i);
        let append = async move { client.append_within(&[Record::of(i.to_string())], timeout).await };
        tasks.spawn(async move { (i, append.await.unwrap().first) });
    }
    while let Some(done) = tasks.join_next().await {
        let (expected, got) = done.unwrap();
        assert_eq!(expected, got);
    }
}

/// A plain append is retried only after a temporary error that guarantees it was not applied.
#[tokio::test]
async fn plain_append_retries_only_temporary_not_applied_failures() {
    let cluster = MockCluster::new();
    for (code, effect, attempts) in [
        (Code::NoQuorum, Effect::NotApplied, 3),
        (Code::Busy, Effect::NotApplied, 3),
        (Code::NoQuorum, Effect::Unknown, 1),
        (Code::Unknown, Effect::Unknown, 1),
        (Code::Invalid, Effect::NotApplied, 1),
        (Code::NotAuthorised, Effect::NotApplied, 1),
    ] {
        let count = Arc::new(AtomicUsize::new(0));
        let counted = count.clone();
        let actor = cluster.mock_agent("a", move |_| match counted.fetch_add(1, Ordering::Relaxed) {
            0 | 1 => Reaction::Respond(failed(code, effect)),
            _ => Reaction::Respond(acked(5, 1)),
        });
        let result = cluster.client([&actor]).append(&[Record::of("x")]).await;
        assert_eq!(count.load(Ordering::Relaxed), attempts, "{code:?} {effect:?}");
        match result {
            Ok(appended) => assert_eq!((appended.first, attempts), (5, 3)),
            Err(error) => assert_eq!((error.effect(), attempts), (effect, 1)),
        }
    }
}

/// The client generates an idempotency key for a conditional append. If the log has no capacity for that key, the
/// client sends the append without one, and does not resend it after an unknown outcome. Even with a long timeout, the
/// generated keys are short-lived.
#[tokio::test]
async fn conditional_append_is_sent_without_key_if_dedup_table_is_full() {
    use quorate_protocol::api::Idempotency;
    let cluster = MockCluster::new();
    for (answer, effect) in [(acked(5, 1), None), (failed(Code::Unknown, Effect::Unknown), Some(Effect::Unknown))] {
        let count = Arc::new(AtomicUsize::new(0));
        let counted = count.clone();
        let actor = cluster.mock_agent("a", move |request| {
            counted.fetch_add(1, Ordering::Relaxed);
            let Request::OnTerms(_, options) = request else { panic!("its condition was dropped") };
            Reaction::Respond(match options.once {
                Some(Idempotency::Id { is_brief: true, .. }) => failed(Code::Refused, Effect::NotApplied),
                None if options.expect == [Expect::Next(5)] => answer.clone(),
                _ => failed(Code::Invalid, Effect::NotApplied),
            })
        });
        let (options, hour) =
            (quorate_protocol::api::AppendOptions::new(None, vec![Expect::Next(5)]), Duration::from_hours(1));
        let result = cluster.client([&actor]).append_on_within(options, &[Record::of("x")], hour).await;
        assert_eq!((result.err().map(|error| error.effect()), count.load(Ordering::Relaxed)), (effect, 2));
    }
}

/// If the agent dies after receiving an append, the client reports an unknown outcome and does not try another agent.
#[tokio::test]
async fn append_that_was_sent_but_got_no_response_has_unknown_outcome() {
    let cluster = MockCluster::new();
    let dying = cluster.mock_agent("a", |_| Reaction::Die);
    let elsewhere = Arc::new(AtomicUsize::new(0));
    let counted = elsewhere.clone();
    let other = cluster.mock_agent("b", move |_| {
        counted.fetch_add(1, Ordering::Relaxed);
        Reaction::Respond(acked(0, 1))
    });
    let client = cluster.client([&dying, &other]);
    let result = client.append(&[Record::of("x")]).await;
    assert_matches!(result, Err(ClientError::Unknown { .. }));
    assert_eq!(elsewhere.load(Ordering::Relaxed), 0);
    // The next append goes to the other agent.
    assert_eq!(client.append(&[Record::of("y")]).await.map(|a| a.first), Ok(0));
}

/// If the agent never responds, a write fails with `Unknown` and a read with `TimedOut`.
#[tokio::test]
async fn requests_to_silent_agent_fail_at_deadline() {
    let cluster = MockCluster::new();
    let actor = cluster.mock_agent("a", |_| Reaction::Silence);
    let client = cluster.client([&actor]);
    let timeout = Duration::from_millis(300);
    let result = tokio::time::timeout(TEST_TIMEOUT, client.append_within(&[Record::of("x")], timeout)).await.unwrap();
    assert_matches!(result, Err(ClientError::Unknown { .. }));
    let subject = Subject::client(cluster.id, Role::Read, AgentName::new("r").unwrap());
    let reader = Client::new(ConnectOptions::new([actor.addr], cluster.identity(&subject)).timeout(timeout)).unwrap();
    let result = tokio::time::timeout(TEST_TIMEOUT, reader.status()).await.unwrap();
    assert_matches!(result, Err(ClientError::TimedOut { .. }));
}

/// An agent returns an error and then becomes unreachable. The client reports the agent's error.
#[tokio::test]
async fn agent_error_is_reported_instead_of_later_connection_failure() {
    let cluster = MockCluster::new();
    let actor = cluster.mock_agent("a", |_| Reaction::RespondAndDie(vec![failed(Code::Unavailable, Effect::None)]));
    let subject = Subject::client(cluster.id, Role::Read, AgentName::new("r").unwrap());
    let options = ConnectOptions::new([actor.addr], cluster.identity(&subject)).timeout(Duration::from_secs(1));
    let result = tokio::time::timeout(TEST_TIMEOUT, Client::new(options).unwrap().barrier()).await.unwrap();
    assert_matches!(result, Err(ClientError::Failed(_)));
}

/// Later appends do not queue behind a request to an unresponsive agent.
#[tokio::test]
async fn client_fails_over_from_unresponsive_agent_that_is_still_connected() {
    let cluster = MockCluster::new();
    let silent = cluster.mock_agent("a", |_| Reaction::Silence);
    let other = cluster.mock_agent("b", |_| Reaction::Respond(acked(3, 1)));
    let client = cluster.client([&silent, &other]);
    let stuck = tokio::spawn({
        let client = client.clone();
        async move { client.append(&[Record::of("x")]).await }
    });
    let through = async {
        loop {
            if let Ok(appended) = client.append_within(&[Record::of("y")], Duration::from_millis(200)).await {
                return appended.first;
            }
        }
    };
    assert_eq!(tokio::time::timeout(TEST_TIMEOUT, through).await.unwrap(), 3);
    stuck.abort();
}

/// Forwards packets between one client and `agent` until the returned flag is set.
async fn unpluggable(agent: &MockAgent) -> (MockAgent, Arc<AtomicBool>) {
    let socket = tokio::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let (front, agent) = (MockAgent::at(&socket.local_addr().unwrap().to_string()), agent.addr.parse().unwrap());
    let is_unplugged = Arc::new(AtomicBool::new(false));
    let flag = is_unplugged.clone();
    tokio::spawn(async move {
        let (mut packet, mut client) = (vec![0; 1 << 16], agent);
        while let Ok((length, from)) = socket.recv_from(&mut packet).await {
            client = if from == agent { client } else { from };
            if !flag.load(Ordering::Relaxed) {
                let _ = socket.send_to(&packet[..length], if from == agent { client } else { agent }).await;
            }
        }
    });
    (front, is_unplugged)
}

/// The requests have less time than the connection's idle timeout.
#[tokio::test]
async fn only_idempotent_append_is_repeated_when_agent_becomes_unreachable() {
    let cluster = MockCluster::new();
    let (first, is_unplugged) = unpluggable(&cluster.mock_agent("a", |_| Reaction::Respond(acked(1, 1)))).await;
    let other = cluster.mock_agent("b", |_| Reaction::Respond(acked(2, 1)));
    let (client, records) = (cluster.client([&first]), [Record::of("x")]);
    assert_eq!(client.append(&records).await.unwrap().first, 1);
    client.shared.addrs().push(other.addr.clone());
    is_unplugged.store(true, Ordering::Relaxed);
    let options = AppendOptions::new(Some(Idempotency::Id { id: "id".into(), is_brief: false }), Vec::new());
    let timeout = IDLE_TIMEOUT - Duration::from_millis(100);
    let (once, plain) =
        tokio::join!(client.append_on_within(options, &records, timeout), client.append_within(&records, timeout));
    assert_eq!(once.unwrap().first, 2);
    assert_matches!(plain, Err(ClientError::Unknown { .. }));
}

fn status(next: u64, record_bytes_max: usize) -> Response {
    let json = serde_json::json!({
        "cluster": "", "log_id": null, "name": "a", "node": 1, "version": "", "leader": null, "term": 1,
        "raft": "voter", "healthy": true, "voters": [], "learners": [], "tolerates": 0, "first": 0, "next": next,
        "committed_index": 0, "applied_index": 0, "bytes": 0, "problems": [], "record_bytes_max": record_bytes_max
    });
    Response::Answer(ResponseKind::Status(Box::new(serde_json::from_value(json).unwrap())))
}

/// The client enforces the cluster's record size limit before sending.
#[tokio::test]
async fn client_rejects_oversized_record_without_sending_it() {
    for limit in [RECORD_BYTES_MAX_DEFAULT, 2 * RECORD_BYTES_MAX_DEFAULT] {
        let cluster = MockCluster::new();
        let count = Arc::new(AtomicUsize::new(0));
        let counted = count.clone();
        let actor = cluster.mock_agent("a", move |request| match request {
            Request::Append(_) => {
                counted.fetch_add(1, Ordering::Relaxed);
                Reaction::Respond(acked(0, 1))
            }
            _ => Reaction::Respond(status(0, limit)),
        });
        let client = cluster.client([&actor]);
        let of = |bytes| Record::of(vec![b'x'; bytes]);
        assert!(client.append(&[of(limit)]).await.is_ok());
        let result = client.append(&[of(limit + 1)]).await;
        assert_matches!(result, Err(ClientError::Invalid { .. }));
        assert_matches!(client.append(&[]).await, Err(ClientError::Invalid { .. }));
        assert_eq!(count.load(Ordering::Relaxed), 1);
    }
}

/// The client does not retry an untrusted certificate, because retrying cannot help.
#[tokio::test]
async fn certificate_from_other_cluster_is_rejected_immediately() {
    let (ours, theirs) = (MockCluster::new(), MockCluster::new());
    let actor = ours.mock_agent("a", |_| Reaction::Silence);
    let result = tokio::time::timeout(TEST_TIMEOUT / 2, theirs.client([&actor]).status()).await.unwrap();
    assert_matches!(result, Err(ClientError::NotAuthorised { .. }));
}

/// The first agent dies during the read. The second one resends an entry that the client has already received.
#[tokio::test]
async fn tail_fails_over_without_gaps_or_duplicates() {
    let cluster = MockCluster::new();
    let all = log(&[2, 1, 3, 1]);
    let (head, rest) = (all[..2].to_vec(), all[1..].to_vec());
    let dying = cluster.mock_agent("a", move |request| match request {
        Request::Tail(from) => {
            assert_eq!(from.start, Start::First);
            Reaction::RespondAndDie(vec![frame(&head)])
        }
        _ => Reaction::Silence,
    });
    let fallback = cluster.mock_agent("b", move |request| match request {
        Request::Tail(from) => {
            assert_eq!(from.start, Start::Offset(3));
            // The second agent must catch up with the first one before it reports the end of the log.
            assert_eq!(from.read, ReadLevel::After(2));
            Reaction::RespondAndFinish(vec![frame(&rest), Response::End { next: 7 }])
        }
        _ => Reaction::Silence,
    });
    let mut tail = cluster.client([&dying, &fallback]).tail(TailFrom::default());
    let expected: Vec<_> = (0..7).map(Ok).collect();
    assert_eq!(offsets(&mut tail).await, expected);
}

/// `Start::End` is resolved to an offset only once, so that after a failover the new agent does not start the tail at a
/// later offset.
#[tokio::test]
async fn tail_from_end_keeps_start_offset_across_failover() {
    let cluster = MockCluster::new();
    let all = log(&[5, 1, 1]);
    let status = |next| status(next, RECORD_BYTES_MAX_DEFAULT);
    let dying = cluster.mock_agent("a", move |request| match request {
        Request::Tail(from) => {
            assert_eq!(from.start, Start::Offset(5));
            Reaction::Die
        }
        _ => Reaction::Respond(status(5)),
    });
    let late = all[1..].to_vec();
    let fallback = cluster.mock_agent("b", move |request| match request {
        Request::Tail(from) => {
            assert_eq!(from.start, Start::Offset(5));
            Reaction::RespondAndFinish(vec![frame(&late), Response::End { next: 7 }])
        }
        _ => Reaction::Respond(status(7)),
    });
    let from = TailFrom { start: Start::End, follow: true, ..TailFrom::default() };
    let mut tail = cluster.client([&dying, &fallback]).tail(from);
    assert_eq!(offsets(&mut tail).await, [Ok(5), Ok(6)]);
}

/// A log may be idle for hours, so the retry timeout starts only when the agent fails.
#[tokio::test]
async fn tail_fails_over_even_after_being_idle_longer_than_timeout() {
    let cluster = MockCluster::new();
    let timeout = Duration::from_millis(400);
    let dying = cluster.mock_agent("a", move |request| match request {
        Request::Tail(_) => Reaction::DieAfter(3 * timeout),
        _ => Reaction::Silence,
    });
    let all = log(&[2]);
    let fallback = cluster.mock_agent("b", move |request| match request {
        Request::Tail(_) => Reaction::RespondAndFinish(vec![frame(&all), Response::End { next: 2 }]),
        _ => Reaction::Silence,
    });
    let subject = Subject::client(cluster.id, Role::Append, AgentName::new("ci").unwrap());
    let addrs = [dying.addr.clone(), fallback.addr.clone()];
    let options = ConnectOptions::new(addrs, cluster.identity(&subject)).timeout(timeout);
    let from = TailFrom { follow: true, ..TailFrom::default() };
    let mut tail = Client::new(options).unwrap().tail(from);
    assert_eq!(offsets(&mut tail).await, [Ok(0), Ok(1)]);
}

/// Agents send complete entries, so the client must filter the records.
#[tokio::test]
async fn tail_omits_records_outside_requested_range() {
    let cluster = MockCluster::new();
    let all = log(&[4, 4]);
    let actor = cluster.mock_agent("a", move |request| match request {
        Request::Tail(_) => Reaction::RespondAndFinish(vec![frame(&all), Response::End { next: 6 }]),
        _ => Reaction::Silence,
    });
    let from = TailFrom { start: Start::Offset(2), until: Some(6), ..TailFrom::default() };
    let mut tail = cluster.client([&actor]).tail(from);
    assert_eq!(offsets(&mut tail).await, [Ok(2), Ok(3), Ok(4), Ok(5)]);
}

/// The client rejects a gap or a corrupt entry, but still returns the valid records before it.
#[tokio::test]
async fn tail_reports_gap_or_bad_checksum_as_corruption() {
    let cluster = MockCluster::new();
    let all = log(&[2, 2, 2]);
    let gap = frame(&[all[0].clone(), all[2].clone()]);
    let mut bytes = all[1].bytes().to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    let damaged = Response::Entries { committed: 6, entries: bytes.into() };
    for second in [gap, damaged] {
        let first = frame(&all[..1]);
        let actor = cluster.mock_agent("a", move |request| match request {
            Request::Tail(_) => Reaction::RespondAndFinish(vec![first.clone(), second.clone()]),
            _ => Reaction::Silence,
        });
        let result = offsets(&mut cluster.client([&actor]).tail(TailFrom::default())).await;
        assert_eq!(result[..2], [Ok(0), Ok(1)]);
        assert_matches!(result[2..], [Err(ClientError::Corrupt { .. })], "{result:?}");
    }
}

/// An agent that accepts every tail stream and immediately rejects the request must not cause endless retries.
#[tokio::test]
async fn repeatedly_rejected_tail_fails_at_client_timeout() {
    let cluster = MockCluster::new();
    for follow in [false, true] {
        let actor = cluster.mock_agent("a", |request| match request {
            Request::Tail(_) => Reaction::RespondAndFinish(vec![failed(Code::NoQuorum, Effect::None)]),
            _ => Reaction::Silence,
        });
        let subject = Subject::client(cluster.id, Role::Read, AgentName::new("r").unwrap());
        let options = ConnectOptions::new([actor.addr], cluster.identity(&subject)).timeout(Duration::from_millis(300));
        let mut tail = Client::new(options).unwrap().tail(TailFrom { follow, ..TailFrom::default() });
        let result = offsets(&mut tail).await;
        assert_matches!(result[..], [Err(ClientError::Failed(_))], "{result:?}");
    }
}

/// The last attempt has almost no time left, so its timeout says nothing about the agent.
#[tokio::test]
async fn rejection_of_a_tail_is_reported_although_the_last_attempt_cannot_open_it_in_time() {
    // Without an id in the handshake, each attempt first asks the agent for its log.
    let cluster = MockCluster { log_id: None, ..MockCluster::new() };
    let has_rejected = AtomicBool::new(false);
    let agent = cluster.mock_agent("a", move |request| match request {
        Request::Tail(_) => {
            has_rejected.store(true, Ordering::Relaxed);
            Reaction::RespondAndFinish(vec![failed(Code::NoQuorum, Effect::None)])
        }
        _ if has_rejected.load(Ordering::Relaxed) => Reaction::Silence,
        _ => Reaction::Respond(status(0, 100)),
    });
    let client = cluster.client([&agent]);
    client.status().await.unwrap();
    let mut tail = client.with_timeout(Duration::from_millis(1_900)).of_log("07").tail(TailFrom::default());
    let result = offsets(&mut tail).await;
    assert_matches!(result[..], [Err(ClientError::Failed(_))], "{result:?}");
}

/// A record's Lamport time is derived from its index within the entry.
#[tokio::test]
async fn lamport_times_increase_within_entry() {
    let cluster = MockCluster::new();
    let all = log(&[3]);
    let actor = cluster.mock_agent("a", move |request| match request {
        Request::Tail(_) => Reaction::RespondAndFinish(vec![frame(&all), Response::End { next: 3 }]),
        _ => Reaction::Silence,
    });
    let mut tail = cluster.client([&actor]).tail(TailFrom::default());
    for expected in [8, 9, 10] {
        assert_eq!(tail.next().await.unwrap().unwrap().lamport, expected);
    }
}

/// The client always keeps its configured addresses. It adds and drops discovered addresses as the member list changes,
/// but keeps those of members that are merely reported as failed.
#[tokio::test]
async fn known_addresses_track_membership_changes() {
    let cluster = MockCluster::new();
    let (a, b) = (MockAgent::at("127.0.0.1:1"), MockAgent::at("127.0.0.1:2"));
    let client = cluster.client([&a, &b]);
    let member = |port: u16, state: &str| Member {
        name: format!("n{port}"),
        id: port.into(),
        addr: format!("127.0.0.1:{port}"),
        state: state.into(),
        raft: "voter".into(),
        lag: None,
        rtt_ms: None,
        version: "test".into(),
        tags: std::collections::BTreeMap::new(),
        draining: false,
        pinned: None,
    };
    let known = || client.shared.addrs().clone();
    client.shared.update_addrs(&[member(1, "alive"), member(3, "alive"), member(4, "alive"), member(5, "failed")]);
    assert_eq!(known(), ["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3", "127.0.0.1:4"]);
    client.shared.put_first("127.0.0.1:4");
    client.shared.update_addrs(&[member(3, "failed"), member(6, "alive")]);
    assert_eq!(known(), ["127.0.0.1:4", "127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3", "127.0.0.1:6"]);
    client.shared.put_first("127.0.0.1:6");
    client.shared.update_addrs(&[member(3, "left"), member(6, "alive")]);
    assert_eq!(known(), ["127.0.0.1:6", "127.0.0.1:1", "127.0.0.1:2"]);
    // An agent that no peer has seen yet reports a wildcard address, which the client must ignore.
    client.shared.update_addrs(&[member(6, "alive"), Member { addr: "[::]:7373".into(), ..member(7, "alive") }]);
    assert_eq!(known(), ["127.0.0.1:6", "127.0.0.1:1", "127.0.0.1:2"]);
}
