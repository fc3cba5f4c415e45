//! Opens SQLite files, runs blocking calls on them, and reads and writes a view's cursor.

use crate::view::cursor::Cursor;
use crate::view::database::{Failure, Operation};
use crate::view::error::{BoxError, causes};
use quorate_client::named_file::{self, Rights, WithRights};
use quorate_protocol::limits::printable;
use rusqlite::{Connection, Error, ErrorCode, ffi, params};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// How long SQLite waits for a lock before the view reports the busy file and tries again.
const BUSY_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of prepared statements that a connection keeps.
const STATEMENTS_MAX: usize = 1024;

/// State that only blocking threads use.
pub(super) struct Blocking<T>(Arc<Mutex<WithRights<T>>>);

impl<T: Send + 'static> Blocking<T> {
    pub(super) fn new(state: T, rights: Rights) -> Self {
        Self(Arc::new(Mutex::new(WithRights { value: Some(state), rights })))
    }

    /// Runs `call` on a blocking thread. It completes even if the future is dropped.
    pub(super) fn run<R: Send + 'static>(
        &self,
        call: impl FnOnce(&mut T) -> Result<R, Failure> + Send + 'static,
    ) -> Operation<'static, R> {
        let state = Arc::clone(&self.0);
        let task = move || {
            let WithRights { value, rights } = &mut *state.lock().unwrap_or_else(PoisonError::into_inner);
            rights.run(|| call(value.as_mut().expect("the state is never cleared")))
        };
        Box::pin(async move {
            match tokio::task::spawn_blocking(task).await {
                Ok(result) => result,
                Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                Err(error) => Err(Failure::permanent(error)),
            }
        })
    }
}

/// Returns the absolute form of `path`, which SQLite cannot mistake for a URI or a special name.
pub(super) fn resolve(path: &Path) -> Result<PathBuf, Failure> {
    let text = path.to_string_lossy();
    if text.is_empty() || text == ":memory:" || text.contains("://") {
        return Err(Failure::permanent("an SQLite database is given by the path of its file"));
    }
    let absolute = std::path::absolute(path).map_err(Failure::permanent)?;
    if !absolute.parent().map_or(Ok(false), named_file::is_dir).map_err(Failure::permanent)? {
        return Err(Failure::permanent(format!("the directory of {} does not exist", printable(&text))));
    }
    Ok(absolute)
}

/// Opens a database, and creates its file if necessary. An empty path opens a temporary one.
pub(super) fn open(path: &Path) -> Result<Connection, Failure> {
    let connection = Connection::open(path)?;
    connection.busy_timeout(BUSY_TIMEOUT)?;
    connection.set_prepared_statement_cache_capacity(STATEMENTS_MAX);
    Ok(connection)
}

/// Identifies the file at `path`, or returns `None` if there is none. Windows cannot replace an open database.
pub(super) fn identity(path: &Path) -> Option<(u64, u64)> {
    let metadata = path.metadata().ok();
    #[cfg(unix)]
    {
        use std::os::unix::fs::MetadataExt;
        metadata.map(|metadata| (metadata.dev(), metadata.ino()))
    }
    #[cfg(not(unix))]
    metadata.map(|_| (0, 0))
}

/// Prepares a connection to the live file for writing. The position is reported to the cluster after the commit, so the
/// commit must be durable.
pub(super) fn configure(connection: &Connection) -> Result<(), Failure> {
    connection.query_row("PRAGMA journal_mode = WAL", [], |_| Ok(()))?;
    Ok(connection.execute_batch("PRAGMA synchronous = FULL")?)
}

/// Reads one cursor of the view `name` from the main database.
pub(super) fn cursor(connection: &Connection, name: &str, shard: Option<u32>) -> Result<Option<Cursor>, Failure> {
    Ok(select_cursors(connection, "main", "name = $1", &Cursor::row(name, shard))?.pop())
}

/// Reads all cursors of the view `name` from the attached database `database`.
pub(super) fn cursors(connection: &Connection, database: &str, name: &str) -> Result<Vec<Cursor>, Failure> {
    select_cursors(connection, database, Cursor::ALL_ROWS, name)
}

fn select_cursors(
    connection: &Connection,
    database: &str,
    condition: &str,
    name: &str,
) -> Result<Vec<Cursor>, Failure> {
    let exists = format!("SELECT 1 FROM {database}.sqlite_schema WHERE name = 'quorate_views'");
    if !connection.prepare_cached(&exists)?.exists([])? {
        return Ok(Vec::new());
    }
    let sql = format!("SELECT {} FROM {database}.quorate_views WHERE {condition}", Cursor::COLUMNS);
    let mut statement = connection.prepare_cached(&sql)?;
    let cursors = statement.query_map([name], |row| {
        let numbers = [row.get(3)?, row.get(4)?, row.get(5)?, row.get(6)?];
        Ok(Cursor::from_columns(&row.get::<_, String>(0)?, row.get(1)?, row.get(2)?, numbers))
    })?;
    Ok(cursors.collect::<Result<_, _>>()?)
}

/// Replaces all cursors of the view `name`, and stores the objects that it owns.
pub(super) fn put_cursors(
    connection: &Connection,
    name: &str,
    cursors: &[Cursor],
    objects: &[Object],
) -> Result<(), Failure> {
    let objects = serde_json::to_string(objects).map_err(Failure::permanent)?;
    connection.execute_batch(&format!("CREATE TABLE IF NOT EXISTS quorate_views {}", Cursor::TABLE))?;
    connection.execute(&format!("DELETE FROM quorate_views WHERE {}", Cursor::ALL_ROWS), [name])?;
    for cursor in cursors {
        let (row, [offset, number, token, build]) = (Cursor::row(name, cursor.shard), cursor.numbers());
        let objects = if cursor.shard.is_none() { objects.as_str() } else { "[]" };
        connection.execute(
            "INSERT INTO quorate_views VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8)",
            params![row, cursor.log_id, cursor.stream_column(), offset, number, token, build, objects],
        )?;
    }
    Ok(())
}

/// A table, index, view or trigger.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Object {
    pub(super) kind: String,
    pub(super) name: String,
}

/// Returns the objects of the main database in the order of their creation, without SQLite's own.
pub(super) fn objects(connection: &Connection) -> Result<Vec<Object>, Failure> {
    let mut statement = connection
        .prepare("SELECT type, name FROM main.sqlite_schema WHERE name NOT GLOB 'sqlite_*' ORDER BY rowid")?;
    let objects = statement.query_map([], |row| Ok(Object { kind: row.get(0)?, name: row.get(1)? }))?;
    Ok(objects.collect::<Result<_, _>>()?)
}

/// Classifies an error that may wrap one of the driver.
pub(super) fn classify(cause: BoxError) -> Failure {
    let is_temporary = causes(&cause).filter_map(|error| error.downcast_ref::<Error>()?.sqlite_error()).any(|error| {
        // A full disk gives this code when SQLite opens the file and cannot enlarge the index of the WAL.
        error.extended_code.get() == ffi::SQLITE_IOERR_SHMSIZE
            || matches!(
                error.code,
                ErrorCode::DatabaseBusy | ErrorCode::FileLockingProtocolFailed | ErrorCode::DiskFull
            )
    });
    Failure { cause, is_temporary, offset: None }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        classify(error.into())
    }
}
