//! Lets the shards of a topic share two connections to the database.
//!
//! One connection runs all transactions, so the shards of a process never wait for each other's locks. The other one
//! reads cursors and evicts previous owners, which must be possible while the first is blocked.

use super::cursor::{Cursor, Position};
use super::database::{Database, Driver, Failure, Live, Operation, Purpose, Scope, Scratch};
use super::report::Warnings;
use quorate_client::client::Item;
use std::sync::Arc;
use tokio::sync::{Mutex, MutexGuard};

/// A handle of the two connections.
#[derive(Clone)]
struct Shared {
    database: Database,
    name: String,
    reader: Arc<Mutex<Slot>>,
    writer: Arc<Mutex<Slot>>,
    /// The generation of the writer on which this handle has claimed its cursor.
    claimed: Option<u64>,
}

#[derive(Default)]
struct Slot {
    /// It is taken out during an operation, so that one that fails or is dropped closes it.
    connection: Option<Box<dyn Live>>,
    /// The number of connections that were opened.
    generation: u64,
}

/// Returns a database whose connections to the view `name` are all handles of the same two.
pub(super) fn share(database: Database, name: &str) -> Database {
    let (reader, writer) = Default::default();
    Database(Arc::new(Shared { database, name: name.into(), reader, writer, claimed: None }))
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.database.fmt(f)
    }
}

impl Shared {
    /// Runs `operation` on the connection of `slot`, which is opened if necessary.
    async fn run<T>(
        &self,
        slot: &mut MutexGuard<'_, Slot>,
        operation: impl for<'a> FnOnce(&'a mut dyn Live) -> Operation<'a, T>,
    ) -> Result<T, Failure> {
        let mut connection = match slot.connection.take() {
            Some(connection) => connection,
            None => {
                slot.generation += 1;
                self.database.0.connect(&self.name).await?
            }
        };
        let result = operation(&mut *connection).await?;
        slot.connection = Some(connection);
        Ok(result)
    }
}

impl Driver for Shared {
    fn has_default_table(&self) -> bool {
        self.database.0.has_default_table()
    }

    fn names_stream(&self, stream: &str) -> bool {
        self.database.0.names_stream(stream)
    }

    fn warnings(&self) -> &Warnings {
        self.database.0.warnings()
    }

    fn for_scope(&self, scope: Scope<'_>) -> Database {
        share(self.database.0.for_scope(scope), &self.name)
    }

    fn connect<'a>(&'a self, _: &'a str) -> Operation<'a, Box<dyn Live>> {
        Box::pin(async move { Ok(Box::new(self.clone()) as _) })
    }

    fn scratch<'a>(&'a self, name: &'a str, purpose: Purpose) -> Operation<'a, Box<dyn Scratch>> {
        self.database.0.scratch(name, purpose)
    }
}

impl Live for Shared {
    fn cursor(&mut self, shard: Option<u32>) -> Operation<'_, Option<Cursor>> {
        Box::pin(async move { self.run(&mut self.reader.lock().await, |live| live.cursor(shard)).await })
    }

    fn cursors(&mut self) -> Operation<'_, Vec<Cursor>> {
        Box::pin(async move { self.run(&mut self.reader.lock().await, |live| live.cursors()).await })
    }

    fn create(&mut self, cursors: Vec<Cursor>) -> Operation<'_, ()> {
        Box::pin(async move { self.run(&mut self.writer.lock().await, |live| live.create(cursors)).await })
    }

    fn rebind(&mut self, cursors: Vec<Cursor>, build: u64) -> Operation<'_, bool> {
        Box::pin(async move { self.run(&mut self.writer.lock().await, |live| live.rebind(cursors, build)).await })
    }

    fn evict(&mut self, claim: Cursor) -> Operation<'_, ()> {
        Box::pin(async move { self.run(&mut self.reader.lock().await, |live| live.evict(claim)).await })
    }

    fn claim(&mut self, claim: Cursor) -> Operation<'_, ()> {
        Box::pin(async move {
            let mut writer = self.writer.lock().await;
            self.run(&mut writer, |live| live.claim(claim)).await?;
            self.claimed = Some(writer.generation);
            Ok(())
        })
    }

    fn advance(&mut self, from: Cursor, to: Position, batch: Vec<Item>) -> Operation<'_, bool> {
        Box::pin(async move {
            let mut writer = self.writer.lock().await;
            // Another shard has lost the connection. The caller starts again, since the database may have been replaced.
            if writer.connection.is_none() || self.claimed != Some(writer.generation) {
                return Ok(false);
            }
            self.run(&mut writer, |live| live.advance(from, to, batch)).await
        })
    }
}
