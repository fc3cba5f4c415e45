//! The live tables of a view in SQLite.

use super::effect::Effect;
use super::file::{self, Blocking};
use crate::view::cursor::{Cursor, Position};
use crate::view::database::{Failure, Live, Operation};
use quorate_client::client::Item;
use quorate_client::named_file::{self, Rights};
use rusqlite::{Connection, Transaction, TransactionBehavior, params};
use std::path::{Path, PathBuf};

pub(super) struct LiveTables(Blocking<State>);

struct State {
    path: PathBuf,
    /// Opened on first use, so that reading the cursor creates no file.
    connection: Option<Connection>,
    /// The identity of the file that the connection has opened.
    identity: Option<(u64, u64)>,
    effect: Effect,
    name: String,
}

impl LiveTables {
    pub(super) fn open(path: &Path, rights: Rights, effect: &Effect, name: &str) -> Result<Self, Failure> {
        let state = State {
            path: file::resolve(path)?,
            connection: None,
            identity: None,
            effect: effect.clone(),
            name: name.into(),
        };
        Ok(Self(Blocking::new(state, rights)))
    }

    /// Runs `call` with the connection and the view's name. Returns an empty result if the file does not exist.
    fn read<R: Default + Send + 'static>(
        &self,
        call: impl FnOnce(&Connection, &str) -> Result<R, Failure> + Send + 'static,
    ) -> Operation<'_, R> {
        Box::pin(async move {
            if self.0.run(|state| Ok(state.connection.is_none() && named_file::is_missing(&state.path))).await? {
                return Ok(R::default());
            }
            self.run(|connection, _, name| call(connection, name)).await
        })
    }

    /// Runs `call` with the connection, the effect and the view's name.
    fn run<R: Send + 'static>(
        &self,
        call: impl FnOnce(&Connection, &Effect, &str) -> Result<R, Failure> + Send + 'static,
    ) -> Operation<'static, R> {
        self.0.run(|State { path, connection, identity, effect, name }| match connection {
            // In WAL mode SQLite keeps committing to a deleted file, and the view would report those records as stored.
            Some(_) if file::identity(path) != *identity => Err(Failure::temporary("the file was deleted or replaced")),
            Some(connection) => call(connection, effect, name),
            None => {
                let connection = connection.insert(file::open(path)?);
                *identity = file::identity(path);
                call(connection, effect, name)
            }
        })
    }
}

fn begin(connection: &Connection) -> rusqlite::Result<Transaction<'_>> {
    Transaction::new_unchecked(connection, TransactionBehavior::Immediate)
}

impl Live for LiveTables {
    fn cursor(&mut self, shard: Option<u32>) -> Operation<'_, Option<Cursor>> {
        self.read(move |connection, name| file::cursor(connection, name, shard))
    }

    fn cursors(&mut self) -> Operation<'_, Vec<Cursor>> {
        self.read(|connection, name| file::cursors(connection, "main", name))
    }

    fn create(&mut self, cursors: Vec<Cursor>) -> Operation<'_, ()> {
        self.run(move |connection, effect, name| {
            file::configure(connection)?;
            let tx = begin(connection)?;
            if file::cursor(&tx, name, None)?.is_none() {
                let before = file::objects(&tx)?;
                tx.execute_batch(&effect.schema(name))?;
                effect.prepare(&tx)?;
                let mut objects = file::objects(&tx)?;
                objects.retain(|object| !before.contains(object));
                file::put_cursors(&tx, name, &cursors, &objects)?;
            }
            Ok(tx.commit()?)
        })
    }

    fn rebind(&mut self, cursors: Vec<Cursor>, build: u64) -> Operation<'_, bool> {
        self.run(move |connection, _, name| {
            file::configure(connection)?;
            let (tx, sql) = (begin(connection)?, format!("UPDATE quorate_views {}", Cursor::REBIND));
            for cursor in &cursors {
                let (row, [offset, _, _, old]) = (Cursor::row(name, cursor.shard), cursor.numbers());
                if tx.execute(&sql, params![cursor.log_id, build.cast_signed(), row, old, offset])? != 1 {
                    return Ok(false);
                }
            }
            tx.commit()?;
            Ok(true)
        })
    }

    fn claim(&mut self, claim: Cursor) -> Operation<'_, ()> {
        self.run(move |connection, effect, name| {
            file::configure(connection)?;
            let sql = "UPDATE quorate_views SET token = ?3 WHERE name = ?1 AND build = ?2 AND token <= ?3";
            let [.., token, build] = claim.numbers();
            connection.execute(sql, params![Cursor::row(name, claim.shard), build, token])?;
            effect.validate(connection)
        })
    }

    fn advance(&mut self, from: Cursor, to: Position, batch: Vec<Item>) -> Operation<'_, bool> {
        self.run(move |connection, effect, name| {
            let tx = begin(connection)?;
            let sql = "UPDATE quorate_views SET next_offset = ?1, number = ?2 \
                WHERE name = ?3 AND next_offset = ?4 AND token = ?5 AND build = ?6";
            let (row, [offset, _, token, build]) = (Cursor::row(name, from.shard), from.numbers());
            let values = params![to.offset.cast_signed(), to.number_column(), row, offset, token, build];
            if tx.prepare_cached(sql)?.execute(values)? != 1 {
                return Ok(false);
            }
            effect.apply(&tx, name, batch)?;
            tx.commit()?;
            Ok(true)
        })
    }
}
