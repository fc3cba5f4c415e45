//! Replays a view into a PostgreSQL schema of its own, and compares or swaps its tables with the live ones.
//!
//! The schema is first in the `search_path` of each transaction, so the view's statements use it. Its session holds
//! an advisory lock, which distinguishes it from a schema that an interrupted run has left behind.

use super::catalog::{LOCK_CLASS, Object};
use super::connection::{COMMIT, Connection, needs_session};
use super::effect::Effect;
use super::privileges::{self, Privileges};
use super::retirement::Retirement;
use super::server::Server;
use crate::view::cursor::Cursor;
use crate::view::database::{Failure, Operation, Purpose, Scratch, name_taken, quoted};
use crate::view::redirect::Schemas;
use crate::view::report::TableComparison;
use quorate_client::client::Item;

/// The start of a scratch schema's name. The second key of its advisory lock follows.
const PREFIX: &str = "quorate_scratch_";

/// Finds a relation outside the schema `$1` that the current transaction has changed, or an object of `$2` that it
/// has dropped. A new trigger is a change, but a foreign key takes the same lock and is not.
const FOREIGN_WRITE: &str = "
    SELECT coalesce(nspname || '.' || relname, 'a live object by dropping it')
    FROM pg_locks LEFT JOIN pg_class c ON c.oid = relation LEFT JOIN pg_namespace n ON n.oid = relnamespace
    WHERE pid = pg_backend_pid() AND (
        mode IN ('RowExclusiveLock', 'AccessExclusiveLock') OR mode = 'ShareRowExclusiveLock' AND EXISTS (
            SELECT FROM pg_trigger t WHERE tgrelid = relation AND NOT tgisinternal AND age(t.xmin) = 0)
    ) AND CASE
        WHEN c.oid IS NOT NULL THEN nspname <> $1 AND nspname !~ '^pg_'
        ELSE locktype IN ('relation', 'object') AND coalesce(relation, objid) = ANY($2) END
    LIMIT 1";

/// Finds one of the relations `$2` in the schema `$1` that the current transaction has used.
const LIVE_READ: &str = "
    SELECT nspname || '.' || relname
    FROM pg_locks JOIN pg_class c ON c.oid = relation JOIN pg_namespace n ON n.oid = relnamespace
    WHERE pid = pg_backend_pid() AND nspname = $1 AND quote_ident(relname) = ANY($2) LIMIT 1";

/// Returns the statements that fill the materialized views of the schema `$1`, which the replay has created before its rows.
const REFRESH: &str = "SELECT format('REFRESH MATERIALIZED VIEW %I.%I', nspname, relname) \
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE nspname = $1 AND relkind = 'm' ORDER BY c.oid";

/// Returns the ids of all relations, routines and types that users have created.
const USER_OBJECTS: &str = "
    SELECT coalesce(array_agg(oid), '{}')
    FROM (SELECT oid FROM pg_class UNION ALL SELECT oid FROM pg_proc UNION ALL SELECT oid FROM pg_type) o
    WHERE oid >= 16384";

/// Returns the statements that move the extensions of the schema `$1` to the schema `$2`.
const MOVE_EXTENSIONS: &str = "SELECT format('ALTER EXTENSION %I SET SCHEMA %I', extname, $2::text) FROM pg_extension \
    WHERE extnamespace = (SELECT oid FROM pg_namespace WHERE nspname = $1)";

const COLUMNS: &str = "SELECT array_agg(quote_ident(attname) ORDER BY attname) FROM pg_attribute \
    WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped";

pub(super) struct ScratchTables {
    connection: Connection,
    effect: Effect,
    name: String,
    purpose: Purpose,
    schema: String,
    /// The objects that existed before the replay.
    foreign: Vec<u32>,
    /// The live objects of the view, when the replay began.
    owned: Vec<Object>,
    /// Whether the final transaction is open.
    is_frozen: bool,
}

impl ScratchTables {
    pub(super) async fn create(
        server: &Server,
        effect: &Effect,
        name: &str,
        purpose: Purpose,
    ) -> Result<Self, Failure> {
        let connection = Connection::open(server, &format!("quorate replay {name}")).await?;
        if connection.is_shared {
            return Err(needs_session("a check or a rebuild"));
        }
        let (schema, foreign) = connection.watch(reserve_schema(&connection)).await?;
        let has_view = connection.watch(connection.cursor(name, None)).await?.is_some();
        let owned = if has_view { connection.watch(connection.owned_objects(name)).await? } else { Vec::new() };
        let effect = effect.redirected(Schemas { live: &connection.schema, scratch: &schema });
        let tables = Self { connection, effect, name: name.into(), purpose, schema, foreign, owned, is_frozen: false };
        tables.connection.watch(tables.create_schema()).await?;
        Ok(tables)
    }

    async fn create_schema(&self) -> Result<(), Failure> {
        let tx = &self.connection.tx;
        if self.purpose == Purpose::Rebuild {
            self.connection.create_cursors().await?;
        }
        tx.batch_execute(&format!("BEGIN; CREATE SCHEMA {}", self.schema)).await?;
        if self.purpose == Purpose::Rebuild {
            privileges::copy_defaults(&self.connection, &self.schema, &self.owned).await?;
        }
        self.set_search_path(true).await?;
        tx.batch_execute(&self.effect.schema(&self.name)).await?;
        self.effect.validate(tx).await?;
        self.refuse_live_access().await?;
        if self.purpose != Purpose::Trial {
            return Ok(tx.batch_execute(COMMIT).await?);
        }
        let new = self.connection.objects_in(&self.schema).await?;
        tx.batch_execute("ROLLBACK").await?;
        // The view exists, so the live schema has each of these.
        new.iter().find(|object| !self.owned.contains(object)).map_or(Ok(()), |taken| Err(name_taken(&taken.name)))
    }

    /// Sets the `search_path` until the transaction ends.
    async fn set_search_path(&self, has_scratch: bool) -> Result<(), Failure> {
        let original = &self.connection.search_path;
        let path = if has_scratch { format!("{}, {original}", self.schema) } else { original.clone() };
        self.connection.tx.execute("SELECT set_config('search_path', $1, true)", &[&path]).await?;
        Ok(())
    }

    /// Fails if the open transaction has changed a table outside the scratch schema, or read a live one of the view. Its locks show that.
    async fn refuse_live_access(&self) -> Result<(), Failure> {
        let tx = &self.connection.tx;
        // Run the deferred triggers first, since they may write too.
        tx.batch_execute("SET CONSTRAINTS ALL IMMEDIATE").await?;
        let statement = tx.prepare_cached(FOREIGN_WRITE).await?;
        if let Some(row) = tx.query_opt(&statement, &[&self.schema, &self.foreign]).await? {
            return Err(Failure::permanent(format!(
                "the replay would change {}; a view must create the tables that it writes, name them without a schema, \
                 and drop no others",
                row.try_get::<_, &str>(0)?
            )));
        }
        let names: Vec<&str> = self.owned.iter().map(|object| &*object.name).collect();
        let statement = tx.prepare_cached(LIVE_READ).await?;
        let Some(row) = tx.query_opt(&statement, &[&self.connection.schema, &names]).await? else { return Ok(()) };
        Err(Failure::permanent(format!(
            "the replay would read the live {}; functions must name the view's tables without a schema, and set no search_path",
            row.try_get::<_, &str>(0)?
        )))
    }

    async fn compare_table(&self, name: &str) -> Result<TableComparison, Failure> {
        let tx = &self.connection.tx;
        let (replayed, live) =
            (format!("{}.{name}", self.schema), format!("{}.{name}", quoted(&self.connection.schema)));
        let columns: Option<Vec<String>> = tx.query_one(COLUMNS, &[&replayed]).await?.try_get(0)?;
        let mut differences = None;
        if columns == tx.query_one(COLUMNS, &[&live]).await?.try_get(0)? {
            // Rows are compared as text, because some types have no equality.
            let row = format!("ROW({})::text COLLATE \"C\"", columns.unwrap_or_default().join(", "));
            let sql = format!(
                "SELECT coalesce(sum(greatest(n, 0)), 0)::bigint, coalesce(sum(greatest(-n, 0)), 0)::bigint FROM (
                    SELECT sum(side) AS n FROM (
                        SELECT {row} AS content, 1 AS side FROM {replayed} UNION ALL SELECT {row}, -1 FROM {live}
                    ) rows GROUP BY content
                ) counts"
            );
            let counts = tx.query_one(&sql, &[]).await?;
            differences = Some((counts.try_get(0)?, counts.try_get(1)?));
        }
        let rows = tx.query_one(&format!("SELECT count(*) FROM {replayed}"), &[]).await?.try_get(0)?;
        let unquoted = name.strip_prefix('"').and_then(|name| name.strip_suffix('"')).unwrap_or(name);
        Ok(TableComparison::new(unquoted.replace("\"\"", "\""), rows, differences))
    }

    async fn replace_live(&self, cursors: &[Cursor]) -> Result<(), Failure> {
        let Self { connection, name, schema, .. } = self;
        let tx = &connection.tx;
        for row in tx.query(REFRESH, &[schema]).await? {
            tx.batch_execute(row.try_get(0)?).await?;
        }
        self.refuse_live_access().await?;
        let new = connection.objects_in(schema).await?;
        self.set_search_path(false).await?;
        let old = connection.owned_objects(name).await?;
        let retirement = Retirement { connection, scratch: schema, old: &old };
        retirement.refuse_losses().await?;
        let (owners, privileges) = (retirement.owners(&new).await?, Privileges::read(connection).await?);
        retirement.drop_objects().await?;
        if let Some(taken) = connection.objects_in(&connection.schema).await?.iter().find(|it| new.contains(it)) {
            return Err(name_taken(&taken.name));
        }
        self.set_search_path(true).await?;
        for Object { kind, name } in &new {
            tx.batch_execute(&format!("ALTER {kind} {schema}.{name} SET SCHEMA {}", quoted(&connection.schema)))
                .await?;
        }
        for row in tx.query(MOVE_EXTENSIONS, &[schema, &connection.schema]).await? {
            tx.batch_execute(row.try_get(0)?).await?;
        }
        tx.batch_execute(&owners.join(";")).await?;
        privileges.restore(connection).await?;
        tx.execute(&format!("DELETE FROM {} WHERE {}", connection.cursors(), Cursor::ALL_ROWS), &[name]).await?;
        if !connection.insert_cursors(name, cursors).await? {
            return Err(Failure::temporary("another process has created the view during the rebuild"));
        }
        connection.set_owned_objects(name, &new).await?;
        Ok(tx.batch_execute(&format!("DROP SCHEMA {schema}; {COMMIT}")).await?)
    }
}

/// Drops the schemas of interrupted runs, and locks a new name. Returns the name and the ids of all existing objects.
async fn reserve_schema(connection: &Connection) -> Result<(String, Vec<u32>), Failure> {
    let tx = &connection.tx;
    let list = format!(
        "SELECT substr(nspname, {})::int FROM pg_namespace \
         WHERE nspname ~ '^{PREFIX}[1-9][0-9]{{8}}$' AND pg_get_userbyid(nspowner) = current_user",
        PREFIX.len() + 1
    );
    let lock = format!("SELECT pg_try_advisory_lock({LOCK_CLASS}, $1)");
    for row in tx.query(&list, &[]).await? {
        let key: i32 = row.try_get(0)?;
        if tx.query_one(&lock, &[&key]).await?.try_get(0)? {
            tx.batch_execute(&format!("DROP SCHEMA IF EXISTS {PREFIX}{key} CASCADE")).await?;
        }
    }
    let random = getrandom::u32().map_err(|error| Failure::permanent(error.to_string()))?;
    let key = (100_000_000 + random % 900_000_000).cast_signed();
    if !tx.query_one(&lock, &[&key]).await?.try_get::<_, bool>(0)? {
        return Err(Failure::temporary("another replay has chosen the same schema"));
    }
    Ok((format!("{PREFIX}{key}"), tx.query_one(USER_OBJECTS, &[]).await?.try_get(0)?))
}

impl Scratch for ScratchTables {
    fn apply(&mut self, batch: Vec<Item>) -> Operation<'_, ()> {
        let this = &*self;
        Box::pin(this.connection.watch(async move {
            let tx = &this.connection.tx;
            if this.is_frozen {
                return this.effect.apply(tx, &this.name, batch).await;
            }
            tx.batch_execute("BEGIN").await?;
            this.set_search_path(true).await?;
            this.effect.apply(tx, &this.name, batch).await?;
            this.refuse_live_access().await?;
            Ok(tx.batch_execute(COMMIT).await?)
        }))
    }

    fn freeze(&mut self) -> Operation<'_, Vec<Cursor>> {
        self.is_frozen = true;
        let this @ Self { connection, name, purpose, .. } = &*self;
        Box::pin(connection.watch(async move {
            if *purpose == Purpose::Check {
                connection.tx.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ").await?;
            } else {
                connection.tx.batch_execute("BEGIN ISOLATION LEVEL READ COMMITTED").await?;
                let lock =
                    format!("SELECT FROM {} WHERE {} ORDER BY name FOR UPDATE", connection.cursors(), Cursor::ALL_ROWS);
                connection.tx.execute(&lock, &[name]).await?;
            }
            this.set_search_path(true).await?;
            connection.all_cursors(name).await
        }))
    }

    fn compare(&mut self) -> Operation<'_, Vec<TableComparison>> {
        let this = &*self;
        Box::pin(this.connection.watch(async move {
            this.refuse_live_access().await?;
            let mut tables = Vec::new();
            for object in this.connection.objects_in(&this.schema).await? {
                if object.kind == "TABLE" {
                    tables.push(this.compare_table(&object.name).await?);
                }
            }
            tables.sort_by(|a, b| a.name.cmp(&b.name));
            Ok(tables)
        }))
    }

    fn swap(&mut self, cursors: Vec<Cursor>) -> Operation<'_, ()> {
        let this = &*self;
        Box::pin(this.connection.watch(async move { this.replace_live(&cursors).await }))
    }

    fn discard(&mut self) -> Operation<'_, ()> {
        Box::pin(async move {
            self.connection.cancel_abandoned().await;
            let sql = format!("ROLLBACK; DROP SCHEMA IF EXISTS {} CASCADE", self.schema);
            Ok(self.connection.tx.batch_execute(&sql).await?)
        })
    }
}
