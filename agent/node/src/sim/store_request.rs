//! The requests about keys and locks that simulated clients send, and the decoding of their responses.

use super::client::{OperationOutcome, append};
use super::plan::MS;
use crate::node::{Reply, RequestBody};
use bytes::Bytes;
use quorate_protocol::api::{AppendOptions, Expect, MachineRequest, ReadLevel, RequestKind};
use quorate_protocol::codec;
use quorate_protocol::kv::locks::{LockAction, LockCommand, LockName, LockProtocol, LockQuery};
use quorate_protocol::kv::request::{Action, KeysRequest, Mutation, Operation, Query, RESPONSE_BYTES_MAX, Txn, Write};
use quorate_protocol::kv::{Compare, STORE_DEFAULT};
use serde::de::DeserializeOwned;

/// A request about keys or locks.
#[derive(Clone, Debug)]
pub(super) enum StoreRequest {
    Keys(KeysRequest),
    Command(LockCommand),
    /// Waits until a lease holds its lock or has ended.
    AwaitGrant {
        lock: LockName,
        lease: u64,
    },
    /// Appends `value` only if the lock is held with `token`.
    FencedAppend {
        value: u64,
        lock: LockName,
        token: u64,
    },
}

/// The client that waits for a response.
#[derive(Clone, Copy, Debug)]
pub(super) enum Sender {
    KeyCall(usize),
    LockClient(usize),
}

/// A request that has not been answered yet.
#[derive(Debug)]
pub(super) struct SentRequest {
    pub(super) request: StoreRequest,
    pub(super) sender: Option<Sender>,
    pub(super) sent_at: u64,
    /// The number of entries that were committed when the request was sent.
    pub(super) committed: u64,
}

impl StoreRequest {
    /// Builds the request that the node receives.
    pub(super) fn to_body(&self, timeout_us: u64) -> RequestBody {
        let timeout_ms = u32::try_from(timeout_us / MS).unwrap_or(u32::MAX);
        let machine = |request| RequestBody::Ask(RequestKind::Machine { request, timeout_ms });
        match self.clone() {
            Self::Keys(request) => RequestBody::Ask(RequestKind::Keys { request: Box::new(request), timeout_ms }),
            Self::Command(command) => machine(MachineRequest::command::<LockProtocol>(&command)),
            Self::AwaitGrant { lock, lease } => {
                machine(MachineRequest::query::<LockProtocol>(&LockQuery::AwaitGrant { lock, lease }))
            }
            Self::FencedAppend { value, lock: LockName { store, name }, token } => {
                let options = AppendOptions::new(None, vec![Expect::Held { store, lock: name, token }]);
                RequestBody::AppendOnTerms(append(value, 1, timeout_us, 0), Box::new(options))
            }
        }
    }
}

/// Decodes the response of a state machine. Returns `None` for any other outcome.
pub(super) fn decode<T: DeserializeOwned>(outcome: &OperationOutcome) -> Option<T> {
    let OperationOutcome::Answered(Ok(Reply::Machine(encoded))) = outcome else { return None };
    codec::decode(encoded, "response").ok()
}

/// Returns a request for the default store.
pub(super) fn keys_request(action: Action) -> KeysRequest {
    KeysRequest { store: STORE_DEFAULT.into(), response_bytes_max: RESPONSE_BYTES_MAX, action }
}

/// Returns a linearizable read of one key.
pub(super) fn get(key: &str) -> KeysRequest {
    keys_request(Action::Read(ReadLevel::Linear, Query::Get(key.into())))
}

/// Returns the first attempt of a session's first write.
pub(super) fn first_write(session: u64, sent_after: u64, mutation: Mutation) -> Write {
    Write { session, seq: 0, awaited: 0, sent_after, is_retry: false, id: None, mutation, client: String::new() }
}

pub(super) fn txn(compares: Vec<Compare>, operations: Vec<Operation>) -> Mutation {
    Mutation::Txn(Txn { compares, operations, returns_values: false })
}

pub(super) fn put(key: &str, value: impl Into<Bytes>, ttl_ms: Option<u64>) -> Operation {
    Operation::Put { key: key.into(), value: value.into(), ttl_ms }
}

/// Names a lock in the default store.
pub(super) fn lock_name(name: &str) -> LockName {
    LockName { store: STORE_DEFAULT.into(), name: name.into() }
}

pub(super) fn acquire(ttl_us: u64, waits: bool) -> LockAction {
    LockAction::Acquire { ttl_ms: ttl_us / MS, value: Bytes::new(), waits }
}
