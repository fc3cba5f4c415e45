//! Views in PostgreSQL.

mod catalog;
mod connection;
mod effect;
mod files;
mod live;
mod pooler;
mod privileges;
mod retirement;
mod scratch;
mod server;
mod settings;
mod tls;
mod url;

pub use connection::Transaction;

use super::database::{Database, Driver, Live, Operation, Purpose, Scope, Scratch};
use super::error::{BoxError, ViewError};
use super::mapping::Mapping;
use super::report::Warnings;
use super::statement::Dialect;
use effect::Effect;
use live::LiveTables;
use quorate_client::client::Item;
use scratch::ScratchTables;
use server::Server;
use std::sync::Arc;

/// A PostgreSQL database, and the effect that records have on it. By default, each record becomes a row in a table with
/// the view's name.
#[derive(Clone)]
pub struct Postgres {
    server: Server,
    effect: Effect,
}

impl std::fmt::Debug for Postgres {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Postgres").finish_non_exhaustive()
    }
}

impl Postgres {
    /// Parses a URL such as `postgres://app@db.internal/shop?sslmode=verify-full`, or the form `host=db user=app`.
    ///
    /// As with libpq, a service file, variables such as `PGSSLMODE`, and `~/.pgpass` supply what the URL omits. A
    /// variable that is not supported causes a [`Notice::Warning`](super::Notice::Warning). The tables are in the first
    /// schema of the `search_path`.
    ///
    /// # Errors
    /// Fails if the URL is invalid or has an unsupported parameter, or if a certificate file cannot be read. The error never contains the password.
    pub fn new(url: &str) -> Result<Self, ViewError> {
        Ok(Self { server: Server::parse(url)?, effect: Effect::DefaultTable { has_shard: false } })
    }

    /// Sets the password, in place of one from the URL or from `PGPASSWORD`.
    #[must_use]
    pub fn password(mut self, password: impl AsRef<[u8]>) -> Self {
        self.server.config.password(password);
        self
    }

    /// Applies records with the statements of `mapping`.
    ///
    /// # Errors
    /// Fails if a statement has an unknown parameter or an unclosed quote, or controls transactions.
    pub fn mapping(self, mapping: &Mapping) -> Result<Self, ViewError> {
        let (schema, rules) = mapping.compile(Dialect::Postgres)?;
        Ok(Self {
            effect: Effect::Mapping { schema, rules: Arc::new(rules), warnings: self.server.warnings.clone() },
            ..self
        })
    }

    /// Applies records with `apply`, which gets a transaction and a batch of whole appends. The statements in `schema`
    /// run once, when the view is created or rebuilt.
    ///
    /// After a rollback, `apply` gets the same records again, so it should have no effects outside the transaction. It
    /// must not qualify its tables with a schema, since a check or a rebuild redirects them with the `search_path`. An
    /// error stops the view, unless its cause is a lost connection, a deadlock or a serialization failure.
    #[must_use]
    pub fn handler<F, R>(self, schema: &str, apply: F) -> Self
    where
        F: Fn(Transaction, Vec<Item>) -> R + Send + Sync + 'static,
        R: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        let apply: Arc<effect::Apply> = Arc::new(move |tx, batch| Box::pin(apply(tx, batch)));
        Self { effect: Effect::Handler { schema: schema.into(), apply, has_stream: false }, ..self }
    }
}

impl From<Postgres> for Database {
    fn from(postgres: Postgres) -> Self {
        Self(Arc::new(postgres))
    }
}

impl Driver for Postgres {
    fn names_stream(&self, stream: &str) -> bool {
        self.effect.names_stream(stream)
    }

    fn has_default_table(&self) -> bool {
        matches!(self.effect, Effect::DefaultTable { .. })
    }

    fn warnings(&self) -> &Warnings {
        &self.server.warnings
    }

    fn for_scope(&self, scope: Scope<'_>) -> Database {
        let mut database = self.clone();
        database.effect.restrict_to(scope);
        database.into()
    }

    fn connect<'a>(&'a self, name: &'a str) -> Operation<'a, Box<dyn Live>> {
        Box::pin(async move { Ok(Box::new(LiveTables::open(&self.server, &self.effect, name).await?) as _) })
    }

    fn scratch<'a>(&'a self, name: &'a str, purpose: Purpose) -> Operation<'a, Box<dyn Scratch>> {
        Box::pin(
            async move { Ok(Box::new(ScratchTables::create(&self.server, &self.effect, name, purpose).await?) as _) },
        )
    }
}
