//! Views in SQLite.

mod effect;
mod file;
mod live;
mod scratch;

use super::database::{Database, Driver, Live, Operation, Purpose, Scope, Scratch};
use super::error::{BoxError, ViewError};
use super::mapping::Mapping;
use super::report::Warnings;
use super::statement::Dialect;
use effect::Effect;
use live::LiveTables;
use quorate_client::client::Item;
use quorate_client::named_file::Rights;
use rusqlite::Connection;
use scratch::ScratchTables;
use std::path::PathBuf;
use std::sync::Arc;

/// An SQLite file, and the effect that records have on it. By default, each record becomes a row in a table with the
/// view's name.
#[derive(Clone)]
pub struct Sqlite {
    path: PathBuf,
    rights: Rights,
    effect: Effect,
    warnings: Warnings,
}

impl std::fmt::Debug for Sqlite {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sqlite").field("path", &self.path).finish_non_exhaustive()
    }
}

impl Sqlite {
    /// Uses the file at `path`. The view creates it if necessary, and puts it into WAL mode, so that other connections
    /// can read while the view writes.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        let effect = Effect::DefaultTable { has_shard: false };
        Self { path: path.into(), rights: Rights::default(), effect, warnings: Warnings::default() }
    }

    /// Makes all calls to SQLite with `rights`.
    #[doc(hidden)]
    pub fn with_rights(self, rights: Rights) -> Self {
        Self { rights, ..self }
    }

    /// Applies records with the statements of `mapping`.
    ///
    /// # Errors
    /// Fails if a statement has an unknown parameter or an unclosed quote, or controls transactions.
    pub fn mapping(self, mapping: &Mapping) -> Result<Self, ViewError> {
        let (schema, rules) = mapping.compile(Dialect::Sqlite)?;
        Ok(Self { effect: Effect::Mapping { schema, rules: Arc::new(rules), warnings: self.warnings.clone() }, ..self })
    }

    /// Applies records with `apply`, which gets a connection with an open transaction and a batch of whole appends. It
    /// runs on a thread that may block. The statements in `schema` run once, when the view is created or rebuilt.
    ///
    /// The view begins and commits the transaction. After a rollback, `apply` gets the same records again, so it should
    /// have no other effects. An error stops the view, unless its cause is a busy database or a full disk.
    #[must_use]
    pub fn handler<F>(self, schema: &str, apply: F) -> Self
    where
        F: Fn(&Connection, &[Item]) -> Result<(), BoxError> + Send + Sync + 'static,
    {
        Self { effect: Effect::Handler { schema: schema.into(), apply: Arc::new(apply), has_stream: false }, ..self }
    }
}

impl From<Sqlite> for Database {
    fn from(sqlite: Sqlite) -> Self {
        Self(Arc::new(sqlite))
    }
}

impl Driver for Sqlite {
    fn names_stream(&self, stream: &str) -> bool {
        self.effect.names_stream(stream)
    }

    fn has_default_table(&self) -> bool {
        matches!(self.effect, Effect::DefaultTable { .. })
    }

    fn warnings(&self) -> &Warnings {
        &self.warnings
    }

    fn for_scope(&self, scope: Scope<'_>) -> Database {
        let mut database = self.clone();
        database.effect.restrict_to(scope);
        database.into()
    }

    fn connect<'a>(&'a self, name: &'a str) -> Operation<'a, Box<dyn Live>> {
        Box::pin(async move { Ok(Box::new(LiveTables::open(&self.path, self.rights, &self.effect, name)?) as _) })
    }

    fn scratch<'a>(&'a self, name: &'a str, purpose: Purpose) -> Operation<'a, Box<dyn Scratch>> {
        Box::pin(async move {
            Ok(Box::new(ScratchTables::create(&self.path, self.rights, &self.effect, name, purpose).await?) as _)
        })
    }
}
