//! A connection to PostgreSQL that notices when it has died silently, and the transaction that closures get.

use super::pooler::Pooling;
use super::server::{IoTask, Server};
use crate::view::database::Failure;
use futures_util::future::try_join_all;
use std::collections::HashMap;
use std::ops::Deref;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tokio_postgres::{Client, Error, Statement};

/// The maximum number of cached statements. The cache is cleared when it is full.
const STATEMENTS_MAX: usize = 1024;
/// How long an abandoned statement may run before it is cancelled.
const CANCEL_INTERVAL: Duration = Duration::from_millis(500);
/// Commits a transaction. A plain `COMMIT` of a transaction that has failed or ended reports success, whereas
/// `SAVEPOINT` fails. A closure that swallows an error therefore cannot make the view skip records.
pub(super) const COMMIT: &str = "SAVEPOINT quorate; COMMIT";

/// The transaction in which a view applies a batch.
///
/// It dereferences to a [`tokio_postgres::Client`], so `execute`, `query` and `copy_in` are available. The view begins
/// and commits the transaction, so do not send `COMMIT` or `ROLLBACK`. Savepoints are allowed.
#[derive(Debug)]
pub struct Transaction(Arc<Session>);

#[derive(Debug)]
struct Session {
    client: Client,
    statements: Mutex<HashMap<String, Statement>>,
}

impl Transaction {
    /// Prepares a statement once for each connection, so that later batches save the round trip.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn prepare_cached(&self, sql: &str) -> Result<Statement, Error> {
        let cache = || self.0.statements.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(statement) = cache().get(sql) {
            return Ok(statement.clone());
        }
        let statement = self.prepare(sql).await?;
        let mut cache = cache();
        if cache.len() >= STATEMENTS_MAX {
            cache.clear();
        }
        cache.insert(sql.into(), statement.clone());
        Ok(statement)
    }

    /// Fails temporarily if a cached statement for which `is_used` holds would have other types if it were prepared now,
    /// as after `ALTER TABLE`.
    pub(super) async fn check_statements(&self, is_used: impl Fn(&str) -> bool) -> Result<(), Failure> {
        let used: Vec<(String, Statement)> = {
            let cached = self.0.statements.lock().unwrap_or_else(PoisonError::into_inner);
            cached.iter().filter(|(sql, _)| is_used(sql)).map(|(sql, old)| (sql.clone(), old.clone())).collect()
        };
        let current = try_join_all(used.iter().map(|(sql, _)| self.prepare(sql))).await?;
        let results = |statement: &Statement| statement.columns().iter().map(|c| c.type_().oid()).collect::<Vec<_>>();
        let is_same = used
            .iter()
            .zip(&current)
            .all(|((_, old), new)| new.params() == old.params() && results(new) == results(old));
        if is_same { Ok(()) } else { Err(Failure::temporary("the columns of a table have changed")) }
    }

    /// Returns another handle, for a closure.
    pub(super) fn lend(&self) -> Self {
        Self(Arc::clone(&self.0))
    }

    /// Returns whether a handle from [`lend`](Self::lend) still exists.
    pub(super) fn is_lent(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

impl Deref for Transaction {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.0.client
    }
}

pub(super) struct Connection {
    pub(super) tx: Transaction,
    /// The schema of the live tables.
    pub(super) schema: String,
    /// The `search_path` with which the session began.
    pub(super) search_path: String,
    /// Whether a pooler lends the session to other clients between transactions.
    pub(super) is_shared: bool,
    /// The names and values of the settings that the view's transactions need.
    settings: Vec<(&'static str, String)>,
    server: Server,
    /// The id of the server process.
    pid: i32,
    _io: IoTask,
}

impl Connection {
    pub(super) async fn open(server: &Server, application: &str) -> Result<Self, Failure> {
        const SETUP: &str = "SELECT pg_backend_pid(), current_schema()::text, current_setting('search_path'), \
            current_setting('server_encoding'), current_setting('synchronous_commit') = 'off'";
        let (client, io) = server.connect(application).await?;
        let pooling = timeout(2 * server.timeout, server.pooling(&client)).await.map_err(|_| silent())??;
        if pooling == Pooling::TransactionWithoutStatements {
            return Err(needs_session("a view"));
        }
        let row = timeout(server.timeout, client.query_one(SETUP, &[])).await.map_err(|_| silent())??;
        // The position is reported to the cluster after the commit, so the commit must be durable.
        let durable = row.try_get::<_, bool>(4)?.then(|| ("synchronous_commit", "on".into()));
        let encoding: &str = row.try_get(3)?;
        if encoding != "UTF8" {
            return Err(Failure::permanent(format!("the database has the encoding {encoding}, but a view needs UTF8")));
        }
        let schema: Option<String> = row.try_get(1)?;
        let connection = Self {
            schema: schema.ok_or_else(|| Failure::permanent("no schema of the search_path exists; create one"))?,
            search_path: row.try_get(2)?,
            tx: Transaction(Arc::new(Session { client, statements: Mutex::default() })),
            is_shared: pooling == Pooling::Transaction,
            settings: server.session.iter().cloned().chain(durable).collect(),
            server: server.clone(),
            pid: row.try_get(0)?,
            _io: io,
        };
        if !connection.is_shared {
            connection.watch(connection.configure()).await?;
        }
        Ok(connection)
    }

    /// Applies the view's settings to the session. If that is shared, they apply only to the open transaction.
    pub(super) async fn configure(&self) -> Result<(), Failure> {
        for (name, value) in &self.settings {
            self.tx.execute("SELECT set_config($1, $2, $3)", &[name, value, &self.is_shared]).await?;
        }
        Ok(())
    }

    /// Runs `operation`, and fails it if the connection dies without being closed. A slow statement is not a failure.
    pub(super) async fn watch<T>(&self, operation: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        tokio::select! {
            biased;
            result = operation => result.map_err(|failure| Failure {
                is_temporary: failure.is_temporary || self.tx.is_closed(),
                ..failure
            }),
            () = self.died() => Err(silent()),
        }
    }

    /// Cancels the statements of a dropped operation, until the server has answered all of them.
    pub(super) async fn cancel_abandoned(&self) {
        let mut ping = pin!(self.tx.check_connection());
        while timeout(CANCEL_INTERVAL, &mut ping).await.is_err() {
            let _ = self.tx.cancel_token().cancel_query(self.server.tls.clone()).await;
        }
    }

    /// Resolves when a ping stays unanswered although the server process has nothing to do.
    async fn died(&self) {
        loop {
            sleep(self.server.timeout / 2).await;
            let mut ping = pin!(self.tx.check_connection());
            // One observation could fall between two statements of a pipeline, so it takes two in a row.
            let mut times_idle = 0;
            while timeout(self.server.timeout / 2, &mut ping).await.is_err() {
                times_idle = if self.is_server_working().await { 0 } else { times_idle + 1 };
                if times_idle == 2 {
                    return;
                }
            }
        }
    }

    /// Asks through a second connection whether this connection's server process is executing a statement.
    async fn is_server_working(&self) -> bool {
        const QUERY: &str = "SELECT FROM pg_stat_activity WHERE pid = $1 AND wait_event_type IS DISTINCT FROM 'Client'";
        let probe = async {
            let (client, _io) = self.server.connect("quorate probe").await?;
            Ok::<_, Failure>(client.query_opt(QUERY, &[&self.pid]).await?.is_some())
        };
        // A server that refuses the probe, for example at its connection limit, may well be working.
        let is_refusal = |failure: Failure| failure.cause.downcast_ref().and_then(Error::as_db_error).is_some();
        timeout(self.server.timeout, probe).await.is_ok_and(|result| result.unwrap_or_else(is_refusal))
    }
}

/// Returns the failure of `what` behind a pooler in transaction mode.
pub(super) fn needs_session(what: &str) -> Failure {
    Failure::permanent(format!(
        "the connection pooler is in transaction mode, but {what} needs session mode or a direct connection"
    ))
}

fn silent() -> Failure {
    Failure::temporary("the server has stopped responding")
}
