//! The live tables of a view in PostgreSQL.

use super::connection::{COMMIT, Connection, Transaction};
use super::effect::Effect;
use super::server::Server;
use crate::view::cursor::{Cursor, Position};
use crate::view::database::{Failure, Live, Operation};
use crate::view::error::causes;
use futures_util::future::try_join;
use quorate_client::client::Item;
use tokio_postgres::types::ToSql;

/// The condition for a cursor that may be claimed, given its name, a build and a token.
const CLAIMABLE: &str = "name = $1 AND build = $2 AND token <= $3";

pub(super) struct LiveTables {
    connection: Connection,
    effect: Effect,
    name: String,
}

impl LiveTables {
    pub(super) async fn open(server: &Server, effect: &Effect, name: &str) -> Result<Self, Failure> {
        let connection = Connection::open(server, &format!("quorate view {name}")).await?;
        Ok(Self { connection, effect: effect.clone(), name: name.into() })
    }
}

/// Makes the failure of a batch temporary if a statement was prepared for an earlier definition of its table.
async fn diagnose(tx: &Transaction, failure: Failure) -> Failure {
    let is_from_driver = causes(&failure.cause).any(|error| error.is::<tokio_postgres::Error>());
    // A closure that has kept the transaction could write after the rollback.
    if failure.is_temporary || !is_from_driver || tx.is_lent() {
        return failure;
    }
    if tx.batch_execute("ROLLBACK").await.is_ok()
        && let Err(stale @ Failure { is_temporary: true, .. }) = tx.check_statements(|_| true).await
    {
        return stale;
    }
    failure
}

impl Live for LiveTables {
    fn cursor(&mut self, shard: Option<u32>) -> Operation<'_, Option<Cursor>> {
        Box::pin(self.connection.watch(self.connection.cursor(&self.name, shard)))
    }

    fn cursors(&mut self) -> Operation<'_, Vec<Cursor>> {
        Box::pin(self.connection.watch(self.connection.all_cursors(&self.name)))
    }

    fn create(&mut self, cursors: Vec<Cursor>) -> Operation<'_, ()> {
        let Self { connection, effect, name } = &*self;
        Box::pin(connection.watch(async move {
            connection.refuse_hidden_cursor(name).await?;
            connection.create_cursors().await?;
            // The snapshot hides what other sessions create meanwhile, so every new object is the view's.
            connection.tx.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ").await?;
            if connection.insert_cursors(name, &cursors).await? {
                let before = connection.objects_in(&connection.schema).await?;
                connection.tx.batch_execute(&effect.schema(name)).await?;
                effect.prepare(&connection.tx).await?;
                let mut objects = connection.objects_in(&connection.schema).await?;
                objects.retain(|object| !before.contains(object));
                connection.set_owned_objects(name, &objects).await?;
            }
            Ok(connection.tx.batch_execute(COMMIT).await?)
        }))
    }

    fn rebind(&mut self, cursors: Vec<Cursor>, build: u64) -> Operation<'_, bool> {
        let Self { connection, name, .. } = &*self;
        Box::pin(connection.watch(async move {
            let (tx, sql) = (&connection.tx, format!("UPDATE {} {}", connection.cursors(), Cursor::REBIND));
            tx.batch_execute("BEGIN").await?;
            for cursor in &cursors {
                let (row, [offset, _, _, old]) = (Cursor::row(name, cursor.shard), cursor.numbers());
                if tx.execute(&sql, &[&cursor.log_id, &build.cast_signed(), &row, &old, &offset]).await? != 1 {
                    return Ok(tx.batch_execute("ROLLBACK").await.map(|()| false)?);
                }
            }
            Ok(tx.batch_execute(COMMIT).await.map(|()| true)?)
        }))
    }

    fn evict(&mut self, claim: Cursor) -> Operation<'_, ()> {
        let Self { connection, name, .. } = &*self;
        Box::pin(connection.watch(async move {
            // A previous owner that is paused or cut off in a transaction would hold the cursor's lock indefinitely.
            // The row's `xmax` identifies that transaction.
            let sql = format!(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = current_user \
                 AND application_name = current_setting('application_name') \
                 AND backend_xid = (SELECT xmax FROM {} WHERE {CLAIMABLE})",
                connection.cursors()
            );
            let [.., token, build] = claim.numbers();
            connection.tx.execute(&sql, &[&Cursor::row(name, claim.shard), &build, &token]).await?;
            Ok(())
        }))
    }

    fn claim(&mut self, claim: Cursor) -> Operation<'_, ()> {
        let Self { connection, effect, name } = &*self;
        Box::pin(connection.watch(async move {
            let sql = format!("UPDATE {} SET token = $3 WHERE {CLAIMABLE}", connection.cursors());
            let [.., token, build] = claim.numbers();
            connection.tx.execute(&sql, &[&Cursor::row(name, claim.shard), &build, &token]).await?;
            effect.validate(&connection.tx).await
        }))
    }

    fn advance(&mut self, from: Cursor, to: Position, batch: Vec<Item>) -> Operation<'_, bool> {
        let Self { connection, effect, name } = &*self;
        Box::pin(connection.watch(async move {
            let tx = &connection.tx;
            let sql = format!(
                "UPDATE {} SET next_offset = $1, number = $2 \
                 WHERE name = $3 AND next_offset = $4 AND token = $5 AND build = $6",
                connection.cursors()
            );
            let (statement, [offset, _, token, build]) = (tx.prepare_cached(&sql).await?, from.numbers());
            let row = Cursor::row(name, from.shard);
            let values: [&(dyn ToSql + Sync); 6] =
                [&to.offset.cast_signed(), &to.number_column(), &row, &offset, &token, &build];
            // Both requests are sent at once, in this order.
            let ((), advanced) = try_join(tx.batch_execute("BEGIN"), tx.execute(&statement, &values)).await?;
            if connection.is_shared {
                connection.configure().await?;
            }
            if advanced == 1
                && let Err(failure) = effect.apply(tx, name, batch).await
            {
                return Err(diagnose(tx, failure).await);
            }
            tx.batch_execute(COMMIT).await?;
            Ok(advanced == 1)
        }))
    }
}
