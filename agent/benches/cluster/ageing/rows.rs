//! The tables that clients can fill, and the request that adds rows to each.

use crate::fleet::timeout;
use quorate::Identity;
use quorate::client::{Client, ConnectOptions};
use quorate::state::{Context, StateMachine};
use quorate_client::client::Acquire;
use quorate_node::machine::consumers::CONSUMERS_MAX;
use quorate_node::machine::retention::{HOLDS_MAX, STREAM_POLICIES_MAX};
use quorate_protocol::access::{
    CredentialId, DNS_NAMES_MAX, DnsNameChange, Owner, OwnerRole, REVOCATIONS_MAX, ROWS_MAX, RevokeTarget,
};
use quorate_protocol::api::pins::{MACHINES_MAX, PINS_MAX};
use quorate_protocol::api::{Append, RequestKind, Start};
use quorate_protocol::append_options::{AppendOptions, Idempotency};
use quorate_protocol::codec;
use quorate_protocol::kv::request::{
    Action, Body, KeysRequest, KeysResponse, Mutation, Operation, Outcome, Txn, Write,
};
use quorate_protocol::kv::{LOCK_LEASES_MAX, TOTAL_BYTES_DEFAULT, TXN_OPERATIONS_MAX};
use quorate_protocol::limits::STREAMS_MAX;
use quorate_protocol::record::{Record, encode_batch};
use quorate_protocol::retention::{DedupRetention, Policy, RetentionRequest};
use quorate_protocol::services::{SERVICES_MAX, ServiceDefinition};
use quorate_protocol::shared_facts::FACTS_BYTES_MAX;
use quorate_protocol::topics::TopicOptions;
use quorate_protocol::wire::rpc::{Request, Response};
use quorate_transport::Limits;
use quorate_transport::rpc::{RpcClient, RpcConnection};
use serde::{Deserialize, Serialize};
use std::assert_matches;
use std::cell::Cell;
use std::net::SocketAddr;
use std::ops::Range;
use std::time::{Duration, UNIX_EPOCH};
use tokio::time::Instant;

const TTL: Duration = Duration::from_hours(1);
/// The size of a value, and what its key or fact counts towards the limit.
const VALUE_BYTES: usize = 432;
const KEY_WEIGHT: usize = 512;

pub(super) struct Table {
    pub(super) name: &'static str,
    pub(super) capacity: usize,
    pub(super) evicts: bool,
    /// The size and the number of the concurrent requests that fill the table.
    pub(super) rows_per_request: usize,
    pub(super) in_flight: usize,
    pub(super) rows_per_round: usize,
    /// The clients that add the rows, if the admin cannot.
    pub(super) clients: &'static [&'static str],
}

const fn table(name: &'static str, capacity: usize) -> Table {
    Table { name, capacity, evicts: false, rows_per_request: 1, in_flight: 512, rows_per_round: 15, clients: &[] }
}

pub(super) const TABLES: [Table; 21] = [
    Table { evicts: true, ..table("producers", DedupRetention::PRODUCERS_MAX as usize) },
    Table { evicts: true, rows_per_request: 512, in_flight: 4, ..table("idempotency-keys", 1 << 20) },
    // One client can fill only seven eighths.
    Table { rows_per_request: 512, in_flight: 4, clients: &["a", "b"], ..table("short-lived-ids", 1 << 17) },
    // A session with one result takes 224 bytes. Many are evicted at once, so a round must be long to include that.
    Table {
        evicts: true,
        rows_per_request: 256,
        in_flight: 2,
        rows_per_round: 1200,
        ..table("key-sessions", (32 << 20) / 224)
    },
    Table {
        rows_per_request: TXN_OPERATIONS_MAX,
        in_flight: 8,
        ..table("keys", TOTAL_BYTES_DEFAULT as usize / KEY_WEIGHT)
    },
    table("locks", LOCK_LEASES_MAX as usize),
    table("consumers", CONSUMERS_MAX),
    Table { evicts: true, ..table("fences", 2 * CONSUMERS_MAX) },
    Table { rows_per_request: 1000, in_flight: 4, ..table("streams", STREAMS_MAX) },
    // Only teams are limited.
    Table { in_flight: 2, clients: &["red/app"], ..table("store-streams", 1024) },
    Table { in_flight: 2, ..table("stream-policies", STREAM_POLICIES_MAX) },
    table("pins", PINS_MAX),
    Table { in_flight: 8, ..table("machines", MACHINES_MAX) },
    Table { in_flight: 32, rows_per_round: 4, ..table("holds", HOLDS_MAX) },
    // Each topic adds a log, so this stays far below the limit.
    Table { in_flight: 4, rows_per_round: 1, ..table("topics", 64) },
    Table { rows_per_request: 1000, in_flight: 1, ..table("broker-ids", 65_536) },
    Table { in_flight: 32, ..table("tokens", ROWS_MAX) },
    Table { in_flight: 32, ..table("revocations", REVOCATIONS_MAX) },
    Table { in_flight: 1, rows_per_round: 1, ..table("dns-names", DNS_NAMES_MAX) },
    Table { in_flight: 32, ..table("facts", FACTS_BYTES_MAX / KEY_WEIGHT) },
    Table { in_flight: 32, ..table("services", SERVICES_MAX) },
];

#[derive(Default, Serialize, Deserialize)]
struct Empty;

impl StateMachine for Empty {
    type Command = ();
    type Output = ();
    type Event = ();

    fn apply(&mut self, _: &mut Context<()>, (): ()) {}
}

/// Returns a distinct name for each row, in a random order.
fn name_of(row: usize) -> String {
    format!("{:016x}", (row as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

pub(super) struct Writer {
    client: Client,
    /// Services belong to one agent, so only a pinned client can add them.
    pinned: Client,
    /// A `Client` has only one session, so the writes of many sessions are sent as frames. So are appends with
    /// idempotency keys, because an unoptimised client would take too long for a million.
    connection: RpcConnection,
    _endpoint: RpcClient,
    /// The log index in the latest response to such a write.
    applied: Cell<u64>,
}

impl Writer {
    pub(super) async fn connect(addr: SocketAddr, identity: Identity) -> Self {
        let endpoint = RpcClient::new(&identity, env!("CARGO_PKG_VERSION"), 0, Limits::default()).unwrap();
        let connection = endpoint.connect(addr, timeout()).await.unwrap();
        let options = ConnectOptions::new([addr.to_string()], identity).timeout(Duration::from_mins(2));
        let (client, pinned) = (Client::new(options.clone()).unwrap(), Client::new(options.pinned()).unwrap());
        Self { client, pinned, connection, _endpoint: endpoint, applied: Cell::new(1) }
    }

    /// Lets producers and idempotency keys expire after a second, so that their tables evict.
    pub(super) async fn shorten_deduplication(&self) {
        let mut memory = DedupRetention::default();
        memory.id_s = 1;
        memory.producer_s = 1;
        self.client.keep(RetentionRequest::Remember(memory)).await.unwrap();
    }

    pub(super) async fn add(&self, table: &str, rows: Range<usize>) {
        let client = &self.client;
        let name = name_of(rows.start);
        let names = rows.clone().map(name_of);
        let result = match table {
            "producers" => client.open_producer(&name, 1).await.map(drop),
            "idempotency-keys" => return self.add_ids(rows, false).await,
            "short-lived-ids" => return self.add_ids(rows, true).await,
            "key-sessions" => return self.add_sessions(rows).await,
            "keys" => {
                let kv = client.kv("s");
                names.fold(kv.txn(), |txn, key| txn.put(key, vec![b'.'; VALUE_BYTES])).commit().await.map(drop)
            }
            "locks" => {
                let request = Acquire { ttl: TTL, value: "".into(), wait: Duration::ZERO, claim: None };
                client.kv("s").manual_lock(&name).acquire(request).await.unwrap();
                Ok(())
            }
            "consumers" => {
                client.consumer(&name).begin(Start::Offset(0)).open_unmanaged(1, false, Instant::now()).await.map(drop)
            }
            "fences" => client.fence_consumer(&name, None, 1).await.map(drop),
            "streams" => {
                let records: Vec<_> = names.map(|stream| Record { stream, ..Record::of("") }).collect();
                client.append(&records).await.map(drop)
            }
            "store-streams" => client.kv(&name).put("red/k", "").await.map(drop),
            "stream-policies" => client
                .keep(RetentionRequest::Stream { stream: name, policy: Policy::new(None, None, Some(1)) })
                .await
                .map(drop),
            "pins" => client.pin(&name, 0).await,
            "machines" => return drop(client.machine::<Empty>(&name).await.unwrap()),
            "holds" => {
                client.keep(RetentionRequest::Hold { name, from: 0, lasts_us: TTL.as_micros() as u64 }).await.map(drop)
            }
            "topics" => client.create_topic(&name, TopicOptions::new(1)).await.map(drop),
            "broker-ids" => client.assign_broker_ids(names.collect()).await.map(drop),
            "tokens" => client.create_api_token(Owner::new(name, OwnerRole::Read), TTL).await.map(drop),
            "revocations" => {
                let id = CredentialId(name.repeat(2).into_bytes().try_into().unwrap());
                let expires = (UNIX_EPOCH.elapsed().unwrap() + TTL).as_secs() as i64;
                client
                    .revoke(&RevokeTarget::Key { id, owner: Owner::new(name, OwnerRole::Read), expires })
                    .await
                    .map(drop)
            }
            "dns-names" => {
                client.dns_names(DnsNameChange { add: vec![name + ".test"], remove: Vec::new() }).await.map(drop)
            }
            "facts" => client.write_fact(&name, Some(&".".repeat(VALUE_BYTES))).await.map(drop),
            "services" => self.pinned.add_service(ServiceDefinition::new(name, ":1")).await.map(drop),
            _ => unreachable!("there is no table {table}"),
        };
        result.unwrap();
    }

    /// Appends an empty record with each idempotency key.
    async fn add_ids(&self, rows: Range<usize>, is_brief: bool) {
        let (mut responses, mut requests) = self.connection.open().await.unwrap().split();
        let batch = encode_batch([Record::of("")].iter()).unwrap();
        for row in rows.clone() {
            let append = Append { timeout_ms: 60_000, hops: 0, on_behalf_of: "".into(), batch: batch.clone() };
            let options = AppendOptions::new(Some(Idempotency::Id { id: name_of(row), is_brief }), Vec::new());
            requests.queue(Request::OnTerms(append, Box::new(options)).encode(1 + row as u64)).unwrap();
        }
        requests.flush().await.unwrap();
        for _ in rows {
            let (_, response) = Response::decode(responses.recv().await.unwrap().unwrap()).unwrap();
            assert_matches!(response, Response::Appended(_));
        }
    }

    /// Writes the same key once in each session.
    async fn add_sessions(&self, rows: Range<usize>) {
        let (mut responses, mut requests) = self.connection.open().await.unwrap().split();
        for session in rows.clone().map(|row| 1 + row as u64) {
            let operations = vec![Operation::Put { key: "k".into(), value: "".into(), ttl_ms: None }];
            let write = Write {
                session: session.reverse_bits(),
                seq: 0,
                awaited: 0,
                sent_after: self.applied.get(),
                is_retry: false,
                id: None,
                mutation: Mutation::Txn(Txn { operations, ..Txn::default() }),
                client: String::new(),
            };
            let request =
                Box::new(KeysRequest { store: "s".into(), response_bytes_max: 2048, action: Action::Write(write) });
            requests.queue(Request::Ask(RequestKind::Keys { request, timeout_ms: 60_000 }).encode(session)).unwrap();
        }
        requests.flush().await.unwrap();
        for _ in rows {
            let (_, response) = Response::decode(responses.recv().await.unwrap().unwrap()).unwrap();
            let Response::Machine(encoded) = response else { panic!("{response:?}") };
            let KeysResponse { applied, body } = codec::decode(&encoded, "response").unwrap();
            assert_matches!(body, Body::Outcome(Outcome::Written { .. }));
            self.applied.set(applied);
        }
    }
}
