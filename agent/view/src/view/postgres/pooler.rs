//! Recognises a connection pooler in transaction mode, and the errors with which a pooler reports an outage.

use std::time::Duration;
use tokio::time::timeout;
use tokio_postgres::error::DbError;
use tokio_postgres::{Client, Error, SimpleQueryMessage};

/// How long the second connection of a probe may take. A pooler in session mode makes it wait if its pool is in use.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// In one round, other clients of a busy pooler can hide that it shares processes.
const PROBE_ROUNDS: usize = 4;
/// The states that PgBouncer, PgCat and Supavisor give to all errors of their own.
const STATES: [&str; 3] = ["08P01", "58000", "XX000"];
/// Parts of those of their messages which no retry resolves.
const PERMANENT: [&str; 9] =
    ["auth", "password", "no such", "not found", "not allowed", "rejected", "required", "unsupported", "config"];

/// How long a connection keeps its session on the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pooling {
    /// Until it is closed. It may have no pooler.
    Session,
    /// For one transaction, and the pooler takes its prepared statements along.
    Transaction,
    /// For one transaction, and its prepared statements would stay behind.
    TransactionWithoutStatements,
}

/// Finds out how `client` is pooled, without leaving anything behind. `connect` opens a second connection.
///
/// The protocol does not show a pooler's mode. It is transaction mode if one connection gets two server processes, or two
/// connections get the same.
pub(super) async fn detect<T>(
    client: &Client,
    connect: impl Future<Output = Option<(Client, T)>>,
) -> Result<Pooling, Error> {
    let first = backend(client).await?;
    let other = timeout(PROBE_TIMEOUT, connect).await.ok().flatten();
    let mut other = other.as_ref().map(|(other, _)| other);
    let mut is_shared = false;
    for _ in 0..PROBE_ROUNDS {
        if let Some(second) = other {
            match timeout(PROBE_TIMEOUT, backend(second)).await {
                Ok(Ok(process)) => is_shared |= process == first,
                _ => other = None,
            }
        }
        is_shared |= backend(client).await? != first;
    }
    if !is_shared {
        return Ok(Pooling::Session);
    }
    // A pooler that tracks prepared statements renames them.
    const IS_RENAMED: &str = "SELECT name !~ '^s[0-9]+$' FROM pg_prepared_statements WHERE statement = current_query()";
    client.batch_execute("BEGIN").await?;
    let is_renamed = client.query_one(IS_RENAMED, &[]).await.and_then(|row| row.try_get(0)).unwrap_or(false);
    client.batch_execute("ROLLBACK").await?;
    Ok(if is_renamed { Pooling::Transaction } else { Pooling::TransactionWithoutStatements })
}

/// Identifies the server process that serves `client` at the moment.
async fn backend(client: &Client) -> Result<Option<String>, Error> {
    let messages = client.simple_query("SELECT pg_backend_pid() || ' ' || pg_postmaster_start_time()").await?;
    Ok(messages.iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.try_get(0).ok()?.map(str::to_owned),
        _ => None,
    }))
}

/// Returns whether a pooler reports that it cannot reach the server. Unlike PostgreSQL, it names no source file.
pub(super) fn is_outage(error: &DbError) -> bool {
    let message = error.message().to_ascii_lowercase();
    error.file().is_none()
        && STATES.contains(&error.code().code())
        && !PERMANENT.iter().any(|part| message.contains(part))
}
