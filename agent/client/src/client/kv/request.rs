//! Sends requests for keys, and retries them through other agents until their outcome is known.

use super::once::Deduplicated;
use crate::client::error::ClientError;
use crate::client::retries::Retries;
use crate::client::session::Expectation;
use crate::client::{Client, backoff, unexpected};
use quorate_protocol::api::{REUSED_WRITE_ID, ReadLevel, RequestKind, Start, TailFrom, WriteEffect};
use quorate_protocol::codec;
use quorate_protocol::kv::VALUE_BYTES_MAX;
use quorate_protocol::kv::request::{
    Action, Body, IdempotencyKey, KeysRequest, KeysResponse, Mutation, Outcome, Query, Write,
};
use quorate_protocol::record::kv::RESULT_STREAM;
use quorate_protocol::wire::rpc::{Request, Response};
use std::time::Duration;
use tokio::time::Instant;

/// The memory to reserve for a page of keys.
const PAGE_BYTES: u32 = 1 << 20;
/// A write that the log has refused as too old starts again only if this much time remains for its response.
const RESTART_TIME_MIN: Duration = Duration::from_millis(500);

impl Client {
    pub(super) async fn read_keys(&self, store: &str, level: ReadLevel, query: Query) -> Result<Body, ClientError> {
        self.read_keys_until(store, level, query, Instant::now() + self.timeout).await
    }

    async fn read_keys_until(
        &self,
        store: &str,
        level: ReadLevel,
        query: Query,
        deadline: Instant,
    ) -> Result<Body, ClientError> {
        let response_bytes_max = match query {
            Query::Get(_) => self.shared.writes.response_bytes(),
            Query::List { .. } => PAGE_BYTES,
            Query::Usage => 0,
        };
        let mut request = KeysRequest { store: store.into(), response_bytes_max, action: Action::Read(level, query) };
        check(&request)?;
        let mut retries = Retries::read(deadline).with_short_attempts().expecting(Expectation::Repeatable);
        loop {
            match self.send_keys(&mut retries, |_| request.clone()).await? {
                // Leave room for the value to grow meanwhile.
                Body::TooLarge { bytes, .. } => request.response_bytes_max = bytes.saturating_mul(2),
                body => return Ok(body),
            }
        }
    }

    /// Applies a write at most once, and returns its first outcome.
    pub(super) async fn write_keys(
        &self,
        store: &str,
        mutation: Mutation,
        id: Option<String>,
    ) -> Result<Deduplicated<Outcome>, ClientError> {
        let (session, deadline) = (&self.shared.writes, Instant::now() + self.timeout);
        let returns_values = matches!(&mutation, Mutation::Txn(txn) if txn.returns_values);
        let is_read_only = matches!(&mutation, Mutation::Txn(txn) if txn.is_read_only());
        let id = id.map(|id| IdempotencyKey { client: String::new(), id, is_strict: true });
        let write = Write {
            session: session.id(),
            seq: 0,
            awaited: 0,
            sent_after: 0,
            is_retry: false,
            id,
            mutation,
            client: String::new(),
        };
        let response_bytes_max = if returns_values { session.response_bytes() } else { 2 << 10 };
        let mut request = KeysRequest { store: store.into(), response_bytes_max, action: Action::Write(write) };
        check(&request)?;
        let mut retries = Retries::repeatable(is_read_only, deadline).with_short_attempts();
        loop {
            let Some(sent_after) = session.recent_index() else {
                // Boxed, so that the future of each write stays small.
                Box::pin(self.read_keys_until(store, ReadLevel::Committed, Query::Usage, deadline)).await?;
                continue;
            };
            let numbered = session.begin();
            let error = loop {
                let attempt = |effect: WriteEffect| {
                    let mut request = request.clone();
                    if let Action::Write(write) = &mut request.action {
                        (write.seq, write.awaited) = (numbered.seq, session.awaited());
                        (write.sent_after, write.is_retry) = (sent_after, effect.is_possible());
                    }
                    request
                };
                match self.send_keys(&mut retries, attempt).await {
                    Ok(Body::Outcome(Outcome::Refused(failure))) => return Err(ClientError::Failed(failure)),
                    Ok(Body::Outcome(outcome)) => return Ok(Deduplicated::Applied(outcome)),
                    Ok(Body::Repeated(revision)) => {
                        return Ok(Deduplicated::Repeated(Outcome::Written { revision, deleted: 0 }));
                    }
                    Ok(Body::IdReused) => return Err(ClientError::Conflict { what: REUSED_WRITE_ID.into() }),
                    Ok(Body::TooLarge { bytes, is_committed }) => {
                        if is_committed {
                            retries.effect.raise(WriteEffect::Applied);
                        }
                        request.response_bytes_max = bytes.saturating_mul(2);
                    }
                    Ok(Body::StoredAt(offset)) => {
                        // Boxed, so that the future of each write stays small.
                        let stored = Box::pin(self.stored_outcome(store, offset)).await;
                        return stored.map_err(|error| ClientError::Unknown { why: error.what() });
                    }
                    Ok(Body::Forgotten) => break None,
                    Ok(_) => return Err(unexpected("write")),
                    Err(error) => break Some(error),
                }
            };
            let forgotten = || "the log no longer has the results of this client's writes from that time".to_owned();
            match error {
                Some(error @ ClientError::Unknown { .. }) => return Err(error),
                _ if retries.effect.is_possible() => {
                    return Err(ClientError::Unknown { why: error.map_or_else(forgotten, |e| e.what()) });
                }
                Some(error) => return Err(error),
                None if Instant::now() + RESTART_TIME_MIN >= deadline => {
                    return Err(ClientError::TimedOut { why: forgotten() });
                }
                // No attempt was applied, so start again with the log index from the response.
                None => backoff::pause().await,
            }
        }
    }

    /// Reads the outcome of an earlier write from its `result` record. The outcome has no results if that record is
    /// trimmed, or if the client is a team's member, because the stream has the results of all teams.
    async fn stored_outcome(&self, store: &str, offset: u64) -> Result<Deduplicated<Outcome>, ClientError> {
        let without_results = Outcome::Results { revision: offset.saturating_sub(1), results: Vec::new() };
        let (start, until, read) = (Start::Offset(offset), Some(offset + 1), ReadLevel::After(offset));
        let stream = Some(format!("{RESULT_STREAM}{store}"));
        match self.tail(TailFrom { start, until, stream, read, ..TailFrom::default() }).next().await {
            Some(Ok(item)) => codec::decode(&item.stored.record.value, "outcome")
                .map(Deduplicated::Repeated)
                .map_err(|_| unexpected("write")),
            Some(Err(error)) if error.is_temporary() => Err(error),
            Some(Err(_)) | None => Ok(Deduplicated::RepeatedInPart(without_results)),
        }
    }

    /// Sends the request that `request` builds for each attempt, given the effect of the earlier ones.
    async fn send_keys(
        &self,
        retries: &mut Retries,
        request: impl Fn(WriteEffect) -> KeysRequest,
    ) -> Result<Body, ClientError> {
        let frame = |id, timeout_ms, effect| {
            Request::Ask(RequestKind::Keys { request: Box::new(request(effect)), timeout_ms }).encode(id)
        };
        let Response::Machine(encoded) = self.retry(retries, frame).await? else {
            return Err(unexpected("keys"));
        };
        let KeysResponse { applied, body } = codec::decode(&encoded, "response").map_err(|_| unexpected("keys"))?;
        self.shared.writes.observe(applied, if matches!(body, Body::Page(_)) { 0 } else { encoded.len() as u32 });
        Ok(body)
    }
}

fn check(request: &KeysRequest) -> Result<(), ClientError> {
    request.check(VALUE_BYTES_MAX).map_err(|illegal| ClientError::Invalid { why: illegal.to_string() })
}
