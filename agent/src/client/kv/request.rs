//! Sends requests for keys, and retries them through other agents until their outcome is known.

use crate::api::{Effect, ReadLevel, RequestKind, Start, TailFrom};
use crate::client::error::ClientError;
use crate::client::level::RequiredLevel;
use crate::client::retries::Retries;
use crate::client::session::Expectation;
use crate::client::{Client, unexpected};
use crate::codec;
use crate::kv::request::{Action, Body, IdempotencyKey, KeysRequest, KeysResponse, Mutation, Outcome, Query, Write};
use crate::kv::{LEVEL_KEYS, VALUE_BYTES_MAX};
use crate::record::kv::RESULT_STREAM;
use crate::wire::rpc::{Request, Response};
use tokio::time::Instant;

const REQUIRED_LEVEL: RequiredLevel = RequiredLevel { level: LEVEL_KEYS as u64, what: "serve keys" };
/// The memory to reserve for a page of keys.
const PAGE_BYTES: u32 = 1 << 20;

impl Client {
    /// Reads keys.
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
        let mut retries = Retries::until(deadline);
        loop {
            match self.attempt_keys(&request, &retries).await {
                // Leave room for the value to grow meanwhile.
                Ok(Body::TooLarge { bytes, .. }) => request.response_bytes_max = bytes.saturating_mul(2),
                Ok(body) => return Ok(body),
                Err(error) => retries.after(error).await?,
            }
        }
    }

    /// Applies a write at most once, and returns its first outcome.
    pub(super) async fn write_keys(
        &self,
        store: &str,
        mutation: Mutation,
        id: Option<String>,
    ) -> Result<Outcome, ClientError> {
        let (session, mut retries) = (&self.shared.writes, Retries::until(Instant::now() + self.timeout));
        let returns_values = matches!(&mutation, Mutation::Txn(txn) if txn.returns_values);
        let is_read_only = matches!(&mutation, Mutation::Txn(txn) if txn.is_read_only());
        let id = id.map(|id| IdempotencyKey { client: String::new(), id });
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
        loop {
            let Some(sent_after) = session.recent_index() else {
                // Boxed, so that the future of each write stays small.
                Box::pin(self.read_keys_until(store, ReadLevel::Committed, Query::Usage, retries.deadline)).await?;
                continue;
            };
            let numbered = session.begin();
            let mut is_retry = false;
            let error = loop {
                if let Action::Write(write) = &mut request.action {
                    (write.seq, write.awaited) = (numbered.seq, session.awaited());
                    (write.sent_after, write.is_retry) = (sent_after, is_retry);
                }
                match self.attempt_keys(&request, &retries).await {
                    Ok(Body::Outcome(Outcome::Refused(failure))) => return Err(ClientError::Failed(failure)),
                    Ok(Body::Outcome(outcome)) => return Ok(outcome),
                    Ok(Body::TooLarge { bytes, is_committed }) => {
                        is_retry |= is_committed;
                        request.response_bytes_max = bytes.saturating_mul(2);
                    }
                    Ok(Body::StoredAt(offset)) => {
                        // Boxed, so that the future of each write stays small.
                        let stored = Box::pin(self.stored_outcome(store, offset)).await;
                        return stored.map_err(|error| ClientError::Unknown { why: error.what() });
                    }
                    Ok(Body::Forgotten) => break None,
                    Ok(_) => return Err(unexpected("write")),
                    Err(error) => {
                        is_retry |= error.effect() == Effect::Unknown && !is_read_only;
                        if let Err(error) = retries.after(error).await {
                            break Some(error);
                        }
                    }
                }
            };
            let forgotten = || "the log no longer has the results of this client's writes from that time".to_owned();
            match error {
                Some(error @ ClientError::Unknown { .. }) => return Err(error),
                _ if is_retry => return Err(ClientError::Unknown { why: error.map_or_else(forgotten, |e| e.what()) }),
                Some(error) => return Err(error),
                // No attempt was applied, so start again with the log index from the response.
                None => retries.after(ClientError::TimedOut { why: forgotten() }).await?,
            }
        }
    }

    /// Reads the outcome of an earlier write from its `result` record. The outcome has no results if that record is
    /// trimmed, or if the client is a team's member, because the stream has the results of all teams.
    async fn stored_outcome(&self, store: &str, offset: u64) -> Result<Outcome, ClientError> {
        let without_results = Outcome::Results { revision: offset.saturating_sub(1), results: Vec::new() };
        let (start, until, read) = (Start::Offset(offset), Some(offset + 1), ReadLevel::After(offset));
        let stream = Some(format!("{RESULT_STREAM}{store}"));
        match self.tail(TailFrom { start, until, stream, read, ..TailFrom::default() }).next().await {
            Some(Ok(item)) => codec::decode(&item.stored.record.value, "outcome").map_err(|_| unexpected("write")),
            Some(Err(error)) if error.is_temporary() => Err(error),
            Some(Err(_)) | None => Ok(without_results),
        }
    }

    async fn attempt_keys(&self, request: &KeysRequest, retries: &Retries) -> Result<Body, ClientError> {
        let frame = |id, timeout_ms| {
            Request::Ask(RequestKind::Keys { request: Box::new(request.clone()), timeout_ms }).encode(id)
        };
        let (limits, is_read) = (retries.limits(), request.is_read());
        let expectation = if is_read { Expectation::Repeatable } else { Expectation::Prompt };
        let Response::Machine(encoded) = self.attempt(REQUIRED_LEVEL, frame, limits, is_read, expectation).await?
        else {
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
