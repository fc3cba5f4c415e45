//! Queries about the holders of locks.

use super::contender::invalid;
use crate::client::error::ClientError;
use crate::client::retries::ATTEMPT_TIMEOUT;
use crate::client::{Client, backoff, unexpected};
use quorate_protocol::kv::locks::{LockName, LockProtocol, LockQuery, LockResponse};
use quorate_protocol::kv::{LockInfo, check_prefix, check_store};

/// Returns at most `limit` locks whose names follow `start_after`, and whether more follow them.
pub(in crate::client) async fn list(
    client: &Client,
    store: &str,
    prefix: &str,
    start_after: Option<String>,
    limit: usize,
) -> Result<(Vec<LockInfo>, bool), ClientError> {
    check_store(store)
        .and(check_prefix(prefix))
        .and(start_after.as_deref().map_or(Ok(()), check_prefix))
        .map_err(invalid)?;
    let mut all: Vec<LockInfo> = Vec::new();
    loop {
        let after = all.last().map(|last| last.name.clone()).or_else(|| start_after.clone());
        let query = LockQuery::List { store: store.into(), prefix: prefix.into(), after };
        let LockResponse::Page { locks, more } = client.query_machine::<LockProtocol>(&query).await? else {
            return Err(unexpected("locks"));
        };
        all.extend(locks);
        if !more || all.len() >= limit {
            let more = more || all.len() > limit;
            all.truncate(limit);
            return Ok((all, more));
        }
    }
}

pub(in crate::client) async fn holder(client: &Client, lock: LockName) -> Result<Option<LockInfo>, ClientError> {
    lock.check().map_err(invalid)?;
    match client.query_machine::<LockProtocol>(&LockQuery::Holder(lock)).await? {
        LockResponse::Holder(holder) => Ok(holder),
        _ => Err(unexpected("lock")),
    }
}

pub(in crate::client) async fn holder_changed(
    client: &Client,
    lock: LockName,
    token: Option<u64>,
) -> Result<Option<LockInfo>, ClientError> {
    lock.check().map_err(invalid)?;
    let query = LockQuery::AwaitChange { lock, token };
    loop {
        client.shared.closing.error().map_or(Ok(()), Err)?;
        match client.await_machine::<LockProtocol>(&query, ATTEMPT_TIMEOUT).await {
            Ok(Some(LockResponse::Holder(holder))) => return Ok(holder),
            Ok(Some(_)) => return Err(unexpected("lock")),
            Ok(None) => {}
            Err(error) if error.is_transient() => backoff::pause().await,
            Err(error) => return Err(error),
        }
    }
}
