//! The operations that the view protocol needs from a database.

use super::cursor::{Cursor, Position};
use super::error::{BoxError, ViewError};
use super::report::{TableComparison, Warnings};
use quorate_client::client::Item;
use std::fmt::Debug;
use std::pin::Pin;
use std::sync::Arc;

/// A database and the effect that records have on it. Convert a `Postgres` or a `Sqlite` into it.
#[derive(Clone, Debug)]
pub struct Database(pub(super) Arc<dyn Driver>);

/// A database operation. After it has failed or was dropped, its connection must not be used for another write.
pub(super) type Operation<'a, T> = Pin<Box<dyn Future<Output = Result<T, Failure>> + Send + 'a>>;

pub(super) enum Scope<'a> {
    /// The default table has the column `shard`.
    Topic,
    /// Dead letters are applied like other records.
    Stream(&'a str),
}

pub(super) trait Driver: Debug + Send + Sync {
    /// Returns whether records go into the default table.
    fn has_default_table(&self) -> bool;

    /// Returns whether a rule of the mapping names `stream`.
    fn names_stream(&self, stream: &str) -> bool;

    fn warnings(&self) -> &Warnings;

    /// Returns this database for a view of a topic or of one stream.
    fn for_scope(&self, scope: Scope<'_>) -> Database;

    /// Connects to the live tables of the view `name`. Writes nothing.
    fn connect<'a>(&'a self, name: &'a str) -> Operation<'a, Box<dyn Live>>;

    /// Creates empty tables for the view `name`, separate from its live ones.
    fn scratch<'a>(&'a self, name: &'a str, purpose: Purpose) -> Operation<'a, Box<dyn Scratch>>;
}

/// A connection to the tables that users query.
pub(super) trait Live: Send {
    /// Reads the cursor of a shard, or the view's own. Returns `None` if it does not exist.
    fn cursor(&mut self, shard: Option<u32>) -> Operation<'_, Option<Cursor>>;

    /// Reads all cursors of the view at one moment.
    fn cursors(&mut self) -> Operation<'_, Vec<Cursor>>;

    /// Creates the cursors and the view's tables in one transaction, unless the view exists. Its own cursor is the first.
    fn create(&mut self, cursors: Vec<Cursor>) -> Operation<'_, ()>;

    /// Stores the log id of each of `cursors`, and gives it the new `build` and the token 0, in one transaction. If a
    /// stored cursor has another build or position, it changes nothing and returns `false`.
    fn rebind(&mut self, cursors: Vec<Cursor>, build: u64) -> Operation<'_, bool>;

    /// Ends a transaction in which a previous owner holds the lock of a cursor that [`claim`](Self::claim) would change.
    fn evict(&mut self, _claim: Cursor) -> Operation<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    /// Stores the token of `claim` if the cursor has its build and no later token, and prepares the view's statements.
    fn claim(&mut self, claim: Cursor) -> Operation<'_, ()>;

    /// Moves the cursor to `to` and then applies `batch`, in one transaction. If the stored cursor is not `from`, it
    /// changes nothing and returns `false`.
    fn advance(&mut self, from: Cursor, to: Position, batch: Vec<Item>) -> Operation<'_, bool>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Check,
    Rebuild,
    /// Only finds out whether the tables can be created, and commits nothing.
    Trial,
}

/// A connection to tables into which the log is replayed. It refuses to write to any other table.
pub(super) trait Scratch: Send {
    fn apply(&mut self, batch: Vec<Item>) -> Operation<'_, ()>;

    /// Returns the live cursors, and keeps them valid: a check takes a snapshot of the live tables, and a rebuild locks
    /// the cursors.
    fn freeze(&mut self) -> Operation<'_, Vec<Cursor>>;

    /// Compares the tables with the snapshot of the live ones.
    fn compare(&mut self) -> Operation<'_, Vec<TableComparison>>;

    /// Replaces the live tables and all their cursors in one transaction.
    fn swap(&mut self, cursors: Vec<Cursor>) -> Operation<'_, ()>;

    /// Deletes the tables, unless they were swapped in.
    fn discard(&mut self) -> Operation<'_, ()>;
}

/// The error of an [`Operation`].
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) cause: BoxError,
    /// Whether a retry on a new connection may succeed.
    pub(super) is_temporary: bool,
    /// The offset of the record whose statement failed, if it is known.
    pub(super) offset: Option<u64>,
}

impl Failure {
    pub(super) fn permanent(cause: impl Into<BoxError>) -> Self {
        Self { cause: cause.into(), is_temporary: false, offset: None }
    }

    pub(super) fn temporary(cause: impl Into<BoxError>) -> Self {
        Self { is_temporary: true, ..Self::permanent(cause) }
    }

    pub(super) fn at(self, offset: u64) -> Self {
        Self { offset: Some(offset), ..self }
    }

    /// Converts the failure of a batch with these first and last offsets. An empty batch has none.
    pub(super) fn in_batch(self, offsets: Option<(u64, u64)>) -> ViewError {
        match self.offset.map(|offset| (offset, offset)).or(offsets) {
            Some((first, last)) if !self.is_temporary => ViewError::Rejected { first, last, cause: self.cause },
            _ => self.into(),
        }
    }
}

impl From<Failure> for ViewError {
    fn from(Failure { cause, is_temporary, .. }: Failure) -> Self {
        if is_temporary { Self::Unavailable { cause } } else { Self::Database { cause } }
    }
}

/// Returns the failure of a rebuild whose new object has the name of one that the view does not own.
pub(super) fn name_taken(name: &str) -> Failure {
    Failure::permanent(format!(
        "{name} exists, but this view did not create it; if the view should replace it, drop it first"
    ))
}

/// Quotes an SQL identifier.
pub(super) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
