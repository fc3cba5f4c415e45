//! The tables that clients can fill, and the request that adds rows to each.

use crate::fleet::timeout;
use quorate::Identity;
use quorate::client::{Client, ConnectOptions};
use quorate::state::{Context, StateMachine};
use quorate_client::client::Acquire;
use quorate_node::machine::consumers::CONSUMERS_MAX;
use quorate_node::machine::retention::{HOLDS_MAX, STREAM_POLICIES_MAX};
use quorate_protocol::access::{CredentialId, Owner, OwnerRole, REVOCATIONS_MAX, ROWS_MAX, RevokeTarget};
use quorate_protocol::api::pins::{MACHINES_MAX, PINS_MAX};
use quorate_protocol::api::{RequestKind, Start};
use quorate_protocol::kv::request::{
    Action, Body, KeysRequest, KeysResponse, Mutation, Operation, Outcome, Txn, Write,
};
use quorate_protocol::kv::{LOCK_LEASES_MAX, TOTAL_BYTES_DEFAULT, TXN_OPERATIONS_MAX};
use quorate_protocol::limits::STREAMS_MAX;
use quorate_protocol::record::Record;
use quorate_protocol::retention::{DedupRetention, Policy, RetentionRequest};
use quorate_protocol::topics::{SHARD_REPLICAS_MAX_DEFAULT, TopicOptions};
use quorate_protocol::wire::rpc::{Request, Response};
use quorate_protocol::{codec, fields};
use quorate_transport::Limits;
use quorate_transport::rpc::{RpcClient, RpcConnection};
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::net::SocketAddr;
use std::ops::Range;
use std::time::{Duration, UNIX_EPOCH};
use tokio::time::Instant;

const TTL: Duration = Duration::from_secs(3600);
/// The size of a value, and what its key counts towards the limit of the store.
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
}

const fn table(name: &'static str, capacity: usize) -> Table {
    Table { name, capacity, evicts: false, rows_per_request: 1, in_flight: 512, rows_per_round: 15 }
}

pub(super) const TABLES: [Table; 16] = [
    Table { evicts: true, ..table("producers", DedupRetention::PRODUCERS_MAX as usize) },
    Table { evicts: true, ..table("idempotency-keys", 1 << 20) },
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
    Table { in_flight: 2, ..table("stream-policies", STREAM_POLICIES_MAX) },
    table("pins", PINS_MAX),
    Table { in_flight: 8, ..table("machines", MACHINES_MAX) },
    Table { in_flight: 32, rows_per_round: 4, ..table("holds", HOLDS_MAX) },
    Table { in_flight: 4, rows_per_round: 1, ..table("topics", SHARD_REPLICAS_MAX_DEFAULT as usize) },
    Table { rows_per_request: 1000, in_flight: 1, ..table("broker-ids", 65_536) },
    Table { in_flight: 32, ..table("tokens", ROWS_MAX) },
    Table { in_flight: 32, ..table("revocations", REVOCATIONS_MAX) },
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
    /// A `Client` has only one session, so the writes of many sessions are sent as frames.
    connection: RpcConnection,
    _endpoint: RpcClient,
    /// The log index in the latest response to such a write.
    applied: Cell<u64>,
}

impl Writer {
    /// Connects, and lets producers and idempotency keys expire after a second, so that their tables evict.
    pub(super) async fn connect(addr: SocketAddr, identity: Identity) -> Self {
        let endpoint = RpcClient::new(&identity, env!("CARGO_PKG_VERSION"), 0, Limits::default()).unwrap();
        let connection = endpoint.connect(addr, timeout()).await.unwrap();
        let client =
            Client::new(ConnectOptions::new([addr.to_string()], identity).timeout(Duration::from_secs(120))).unwrap();
        let memory = fields::DedupRetention { id_s: 1, producer_s: 1, ..Default::default() }.build();
        client.keep(RetentionRequest::Remember(memory)).await.unwrap();
        Self { client, connection, _endpoint: endpoint, applied: Cell::new(1) }
    }

    pub(super) async fn add(&self, table: &str, rows: Range<usize>) {
        let client = &self.client;
        let name = name_of(rows.start);
        let names = rows.clone().map(name_of);
        let result = match table {
            "producers" => client.open_producer(&name, 1).await.map(drop),
            "idempotency-keys" => client.append_once(&name, &[Record::of("")]).await.map(drop),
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
            _ => unreachable!("there is no table {table}"),
        };
        result.unwrap();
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
            assert!(matches!(body, Body::Outcome(Outcome::Written { .. })), "{body:?}");
            self.applied.set(applied);
        }
    }
}
