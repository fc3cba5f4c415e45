//! Serves a team's lists of streams, consumers, keys, locks and pins, without the names that the team may not read.
//!
//! Clients continue a list after the last name that they received, and infer its end from the page. Filtering one page
//! would therefore end the list early, so a page for a team may take several requests to the node.

use super::context::Context;
use crate::server::access::rights::{Namespace, Rights};
use bytes::Bytes;
use quorate_protocol::access::team_of;
use quorate_protocol::api::pins::{PinProtocol, PinQuery, PinResponse};
use quorate_protocol::api::{
    CONSUMERS_PAGE_MAX, Code, ConsumerInfo, ConsumerRequest, Failure, MachineRequest, QueryProtocol, ReadLevel,
    RequestKind, StreamsRequest, WorkerRequest, read_failed,
};
use quorate_protocol::codec;
use quorate_protocol::kv::PAGE_KEYS_MAX;
use quorate_protocol::kv::Page;
use quorate_protocol::kv::locks::{LockProtocol, LockQuery, LockResponse};
use quorate_protocol::kv::request::{Action, Body, KeysRequest, KeysResponse, Query, RESPONSE_BYTES_MAX};
use quorate_protocol::wire::rpc::Response;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use tokio::time::Instant;

/// A request for one page of a list.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum List {
    Streams(StreamsRequest),
    Consumers {
        from: String,
        limit: usize,
    },
    /// The workers that own consumers.
    Workers,
    Keys(KeyList),
    Locks {
        store: String,
        prefix: String,
        after: Option<String>,
    },
    Machines {
        after: String,
    },
    Pins {
        after: String,
    },
}

/// The fields of a request with [`Query::List`].
#[derive(Debug, PartialEq, Eq)]
pub(super) struct KeyList {
    pub(super) store: String,
    pub(super) response_bytes_max: u32,
    pub(super) level: ReadLevel,
    pub(super) prefix: String,
    pub(super) after: Option<String>,
    pub(super) limit: u32,
    pub(super) keys_only: bool,
}

/// Reads one page for a team.
pub(super) struct Lister {
    pub(super) context: Context,
    pub(super) rights: Rights,
    pub(super) deadline: Instant,
}

impl Lister {
    pub(super) async fn page(&self, list: List) -> Result<Response, Failure> {
        match list {
            List::Streams(request) => self.call(RequestKind::Streams(request)).await,
            List::Consumers { from, limit } => self.consumers(from, limit).await.map(Response::Consumers),
            List::Workers => self.workers().await,
            List::Keys(list) => self.keys(list).await.map(|response| machine_response(codec::encode(&response))),
            List::Locks { store, prefix, after } => self.locks(&store, &prefix, after.as_deref()).await,
            List::Machines { after } => self.pins(PinQuery::Machines { after }).await,
            List::Pins { after } => self.pins(PinQuery::Pins { after }).await,
        }
    }

    async fn call(&self, request: RequestKind) -> Result<Response, Failure> {
        let timeout = self.deadline.saturating_duration_since(Instant::now());
        self.context.call(request, timeout, Some(self.rights.clone())).await
    }

    /// Returns the encoded response to `request`.
    async fn call_encoded(&self, request: RequestKind) -> Result<Bytes, Failure> {
        if let Response::Machine(body) = self.call(request).await? { Ok(body) } else { Err(unexpected_response()) }
    }

    async fn query<P: QueryProtocol>(&self, query: &P::Query) -> Result<P::Response, Failure> {
        let request = RequestKind::Machine { request: MachineRequest::query::<P>(query), timeout_ms: 0 };
        decode(&self.call_encoded(request).await?)
    }

    /// Returns up to `limit` consumers, starting at the name `from`.
    async fn consumers(&self, mut from: String, limit: usize) -> Result<Vec<ConsumerInfo>, Failure> {
        let (prefixes, mut all) = (self.rights.readable_prefixes(Namespace::Consumers, ""), Vec::new());
        while all.len() < limit
            && let Some(prefix) = prefixes.iter().find(|prefix| extends_to(prefix, &from))
        {
            let timeout = self.deadline.saturating_duration_since(Instant::now());
            let page_len = limit.min(CONSUMERS_PAGE_MAX);
            let page = consumers_from(&self.context, from.max(prefix.clone()), page_len, timeout).await?;
            let next = page.last().filter(|_| page.len() >= page_len).map(|last| format!("{}\0", last.name));
            all.extend(page.into_iter().filter_map(|consumer| self.visible(consumer)));
            let Some(next) = next else { break };
            from = next;
        }
        all.truncate(limit);
        Ok(all)
    }

    /// Returns what the team may see of a consumer.
    ///
    /// The lag reveals the number of records in a stream. A grant for the consumer allows that, but a team must not go on
    /// counting with its own consumer after it has lost the right to the stream.
    fn visible(&self, consumer: ConsumerInfo) -> Option<ConsumerInfo> {
        if !self.rights.can_read(Namespace::Consumers, &consumer.name) {
            return None;
        }
        let is_own = team_of(&consumer.name) == Some(self.rights.team());
        let is_readable =
            consumer.stream.as_ref().is_none_or(|stream| self.rights.can_read(Namespace::Streams, stream));
        Some(if is_own && !is_readable { ConsumerInfo { lag: None, number: None, ..consumer } } else { consumer })
    }

    /// Returns the owners of the team's consumers. The others are left out, because the list has their fencing tokens.
    async fn workers(&self) -> Result<Response, Failure> {
        let request = RequestKind::Workers { request: WorkerRequest::Owners, timeout_ms: 0 };
        let mut owners: Vec<(u64, u64)> = decode(&self.call_encoded(request).await?)?;
        let consumers = self.consumers(String::new(), usize::MAX).await?;
        let tokens: BTreeSet<u64> = consumers.iter().map(|consumer| consumer.token).collect();
        owners.retain(|(token, _)| tokens.contains(token));
        Ok(machine_response(codec::encode(&owners)))
    }

    /// Joins the pages of the readable prefixes. The result is a snapshot of its keys like any page, so it ends where
    /// the log has grown between two of them.
    async fn keys(&self, list: KeyList) -> Result<KeysResponse, Failure> {
        let KeyList { store, response_bytes_max, level, prefix, after, limit, keys_only } = list;
        let read = async |level, query| {
            let action = Action::Read(level, query);
            let request = Box::new(KeysRequest { store: store.clone(), response_bytes_max, action });
            let encoded = self.call_encoded(RequestKind::Keys { request, timeout_ms: 0 }).await?;
            Ok::<_, Failure>((decode::<KeysResponse>(&encoded)?, encoded.len()))
        };
        // This read establishes the read level and the revision, also if no prefix is readable.
        let (KeysResponse { applied, body: Body::Usage(usage) }, _) = read(level, Query::Usage).await? else {
            return Err(unexpected_response());
        };
        let level = usage.next_revision.checked_sub(1).map_or(ReadLevel::Committed, ReadLevel::After);
        let mut page = Page { keys: Vec::new(), next_revision: usage.next_revision, more: false };
        let (mut bytes, mut snapshot) = (0, None);
        for (prefix, after) in self.remaining(Namespace::Keys(&store), &prefix, after.as_deref()) {
            let limit = limit.min(PAGE_KEYS_MAX).saturating_sub(page.keys.len() as u32);
            let (response, part_bytes) = read(level, Query::List { prefix, after, limit, keys_only }).await?;
            let part = match response.body {
                Body::Page(part) if part.keys.is_empty() && !part.more => continue,
                Body::Page(part) => part,
                _ if page.keys.is_empty() => return Ok(response),
                _ => Page { keys: Vec::new(), more: true, next_revision: page.next_revision },
            };
            bytes += part_bytes;
            let fits = page.keys.is_empty() || bytes <= response_bytes_max.min(RESPONSE_BYTES_MAX) as usize;
            let is_joined = fits && *snapshot.get_or_insert(part.next_revision) == part.next_revision;
            page.more = part.more || !is_joined;
            if is_joined {
                page.keys.extend(part.keys);
            }
            if page.more {
                break;
            }
        }
        Ok(KeysResponse { applied, body: Body::Page(page) })
    }

    /// Returns the next page of the first readable prefix that has more locks.
    async fn locks(&self, store: &str, prefix: &str, after: Option<&str>) -> Result<Response, Failure> {
        let mut prefixes = self.remaining(Namespace::Locks, prefix, after).into_iter();
        let mut page = LockResponse::Page { locks: Vec::new(), more: false };
        while let Some((prefix, after)) = prefixes.next() {
            let query = LockQuery::List { store: store.into(), prefix, after };
            let LockResponse::Page { locks, more } = self.query::<LockProtocol>(&query).await? else {
                return Err(unexpected_response());
            };
            if !locks.is_empty() {
                page = LockResponse::Page { locks, more: more || prefixes.len() > 0 };
                break;
            }
        }
        Ok(machine_response(codec::encode_named(&page)))
    }

    /// Returns the readable part of the first page of machines or pins that has one.
    async fn pins(&self, mut query: PinQuery) -> Result<Response, Failure> {
        let is_readable = |name: &str| self.rights.can_read(Namespace::Streams, name);
        loop {
            let mut page = self.query::<PinProtocol>(&query).await?;
            let next = match &mut page {
                PinResponse::Machines { machines, more } => {
                    let next = machines.last().map(|last| PinQuery::Machines { after: last.name.clone() });
                    machines.retain(|machine| is_readable(&machine.name));
                    next.filter(|_| *more && machines.is_empty())
                }
                PinResponse::Pins { pins, more } => {
                    let next = pins.last().map(|last| PinQuery::Pins { after: last.name.clone() });
                    pins.retain(|pin| is_readable(&pin.name));
                    next.filter(|_| *more && pins.is_empty())
                }
                PinResponse::Machine(_) => return Err(unexpected_response()),
            };
            let Some(next) = next else { return Ok(machine_response(codec::encode_named(&page))) };
            query = next;
        }
    }

    /// Returns the readable prefixes within `prefix` that can have names after `after`, each with its own cursor.
    fn remaining(&self, namespace: Namespace<'_>, prefix: &str, after: Option<&str>) -> Vec<(String, Option<String>)> {
        let prefixes = self.rights.readable_prefixes(namespace, prefix).into_iter();
        let with_cursor = |prefix: String| {
            let after = after.filter(|after| after.starts_with(&prefix)).map(str::to_owned);
            (prefix, after)
        };
        prefixes.filter(|prefix| after.is_none_or(|after| extends_to(prefix, after))).map(with_cursor).collect()
    }
}

/// Returns one unfiltered page of consumers, starting at the name `from`.
pub(super) async fn consumers_from(
    context: &Context,
    from: String,
    limit: usize,
    timeout: std::time::Duration,
) -> Result<Vec<ConsumerInfo>, Failure> {
    let request = RequestKind::Consume { ask: ConsumerRequest::ListUpTo { from, limit }, timeout_ms: 0 };
    match context.call(request, timeout, None).await? {
        Response::Consumers(page) => Ok(page),
        _ => Err(unexpected_response()),
    }
}

/// Returns whether a name with `prefix` can sort at or after `name`.
fn extends_to(prefix: &str, name: &str) -> bool {
    name <= prefix || name.starts_with(prefix)
}

fn machine_response(body: Vec<u8>) -> Response {
    Response::Machine(body.into())
}

fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    codec::decode(body, "response").map_err(|_| unexpected_response())
}

fn unexpected_response() -> Failure {
    read_failed(Code::Unavailable, "this agent cannot read the leader's list", "ask another agent")
}
