//! Reads and writes what PostgreSQL knows about a view: its cursor, and the objects that its schema created.

use super::connection::{COMMIT, Connection};
use crate::view::cursor::Cursor;
use crate::view::database::{Failure, quoted};
use serde::{Deserialize, Serialize};
use tokio_postgres::Row;
use tokio_postgres::error::SqlState;

/// The first key of this program's advisory locks.
pub(super) const LOCK_CLASS: i32 = 0x7175_6f72;

/// Lists the objects of a schema that can be moved and dropped by themselves. That excludes indexes, the sequences of
/// columns, and the members of extensions. Routines and operators come first, because their names mention types.
const OBJECTS: &str = "
    SELECT kind, name FROM (
        SELECT 1 AS rank, tableoid AS catalog, oid, pronamespace AS schema, 'ROUTINE' AS kind,
            format('%I(%s)', proname, pg_get_function_identity_arguments(oid)) AS name
        FROM pg_proc
        UNION ALL
        SELECT 2, tableoid, oid, relnamespace,
            CASE relkind WHEN 'v' THEN 'VIEW' WHEN 'm' THEN 'MATERIALIZED VIEW' WHEN 'S' THEN 'SEQUENCE'
                WHEN 'c' THEN 'TYPE' WHEN 'f' THEN 'FOREIGN TABLE' ELSE 'TABLE' END,
            quote_ident(relname)
        FROM pg_class c WHERE relkind IN ('r', 'p', 'v', 'm', 'c', 'f') OR relkind = 'S' AND NOT EXISTS (
            SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype IN ('a', 'i'))
        UNION ALL
        SELECT 3, tableoid, oid, typnamespace, 'TYPE', quote_ident(typname)
        FROM pg_type WHERE typtype IN ('d', 'e', 'r', 'm')
        UNION ALL
        SELECT 1, tableoid, oid, oprnamespace, 'OPERATOR',
            format('%s (%s, %s)', oprname, coalesce(nullif(oprleft, 0)::regtype::text, 'NONE'), oprright::regtype)
        FROM pg_operator
        UNION ALL
        SELECT 3, c.tableoid, c.oid, opcnamespace, 'OPERATOR CLASS', format('%I USING %I', opcname, amname)
        FROM pg_opclass c JOIN pg_am m ON m.oid = opcmethod
        UNION ALL
        SELECT 3, f.tableoid, f.oid, opfnamespace, 'OPERATOR FAMILY', format('%I USING %I', opfname, amname)
        FROM pg_opfamily f JOIN pg_am m ON m.oid = opfmethod
        UNION ALL SELECT 3, tableoid, oid, collnamespace, 'COLLATION', quote_ident(collname) FROM pg_collation
        UNION ALL SELECT 3, tableoid, oid, stxnamespace, 'STATISTICS', quote_ident(stxname) FROM pg_statistic_ext
        UNION ALL SELECT 3, tableoid, oid, cfgnamespace, 'TEXT SEARCH CONFIGURATION', quote_ident(cfgname) FROM pg_ts_config
        UNION ALL SELECT 3, tableoid, oid, dictnamespace, 'TEXT SEARCH DICTIONARY', quote_ident(dictname) FROM pg_ts_dict
    ) o
    WHERE schema = (SELECT oid FROM pg_namespace WHERE nspname = $1)
        AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = o.catalog AND objid = o.oid AND deptype = 'e')
    ORDER BY rank, name";

/// A table, view, sequence, type, routine, or another member of a schema.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Object {
    /// The keyword for the object in `ALTER` and `DROP`.
    pub(super) kind: String,
    /// The name as SQL, without the schema.
    pub(super) name: String,
}

impl Connection {
    /// Returns the qualified name of the table of cursors.
    pub(super) fn cursors(&self) -> String {
        format!("{}.quorate_views", quoted(&self.schema))
    }

    /// Creates the table of cursors, unless it exists.
    pub(super) async fn create_cursors(&self) -> Result<(), Failure> {
        let table = self.cursors();
        if self.tx.query_one("SELECT to_regclass($1) IS NULL", &[&table]).await?.try_get(0)? {
            // Without the lock, two concurrent `IF NOT EXISTS` can collide.
            let lock = format!("SELECT pg_advisory_xact_lock({LOCK_CLASS}, 0)");
            let sql = format!("BEGIN; {lock}; CREATE TABLE IF NOT EXISTS {table} {}; {COMMIT}", Cursor::TABLE);
            self.tx.batch_execute(&sql).await?;
        }
        Ok(())
    }

    pub(super) async fn cursor(&self, name: &str, shard: Option<u32>) -> Result<Option<Cursor>, Failure> {
        Ok(self.select_cursors("name = $1", &Cursor::row(name, shard)).await?.pop())
    }

    pub(super) async fn all_cursors(&self, name: &str) -> Result<Vec<Cursor>, Failure> {
        self.select_cursors(Cursor::ALL_ROWS, name).await
    }

    async fn select_cursors(&self, condition: &str, name: &str) -> Result<Vec<Cursor>, Failure> {
        let sql = format!("SELECT {} FROM {} WHERE {condition}", Cursor::COLUMNS, self.cursors());
        let rows = match async { self.tx.query(&self.tx.prepare_cached(&sql).await?, &[&name]).await }.await {
            Err(error) if error.code() == Some(&SqlState::UNDEFINED_TABLE) => Vec::new(),
            rows => rows?,
        };
        let cursor = |row: &Row| {
            let numbers = [row.try_get(3)?, row.try_get(4)?, row.try_get(5)?, row.try_get(6)?];
            Ok(Cursor::from_columns(row.try_get(0)?, row.try_get(1)?, row.try_get(2)?, numbers))
        };
        rows.iter().map(cursor).collect()
    }

    /// Fails if the view exists in a later schema of the `search_path`. A second cursor would apply its records again.
    pub(super) async fn refuse_hidden_cursor(&self, name: &str) -> Result<(), Failure> {
        const SCHEMAS: &str = "SELECT quote_ident(s) FROM unnest(current_schemas(false)) s WHERE s <> current_schema() \
            AND has_table_privilege(to_regclass(format('%I.quorate_views', s)), 'SELECT')";
        for row in self.tx.query(SCHEMAS, &[]).await? {
            let schema: &str = row.try_get(0)?;
            let sql = format!("SELECT FROM {schema}.quorate_views WHERE name = $1");
            if self.tx.query_opt(&sql, &[&name]).await?.is_some() {
                return Err(Failure::permanent(format!(
                    "the view exists in the schema {schema}; put that schema first in the search_path"
                )));
            }
        }
        Ok(())
    }

    /// Inserts the cursors of a view that owns no objects, its own first. Returns `false` if the view exists already.
    pub(super) async fn insert_cursors(&self, name: &str, cursors: &[Cursor]) -> Result<bool, Failure> {
        let table = self.cursors();
        let sql = format!("INSERT INTO {table} VALUES ($1, $2, $3, $4, $5, $6, $7, '[]') ON CONFLICT DO NOTHING");
        for cursor in cursors {
            let (row, [offset, number, token, build]) = (Cursor::row(name, cursor.shard), cursor.numbers());
            let (log_id, stream) = (&cursor.log_id, &cursor.stream_column());
            if self.tx.execute(&sql, &[&row, log_id, stream, &offset, &number, &token, &build]).await? == 0 {
                return Ok(false);
            }
            // The user may have removed an earlier view by deleting only its own row.
            if cursor.shard.is_none() {
                let sql = format!("DELETE FROM {table} WHERE {} AND name <> $1", Cursor::ALL_ROWS);
                self.tx.execute(&sql, &[&name]).await?;
            }
        }
        Ok(true)
    }

    pub(super) async fn objects_in(&self, schema: &str) -> Result<Vec<Object>, Failure> {
        let rows = self.tx.query(OBJECTS, &[&schema]).await?;
        rows.iter().map(|row| Ok(Object { kind: row.try_get(0)?, name: row.try_get(1)? })).collect()
    }

    /// Returns the objects that the view created and that still exist. The names come from the catalog, not from the
    /// cursor, so they are safe to use in SQL.
    pub(super) async fn owned_objects(&self, name: &str) -> Result<Vec<Object>, Failure> {
        let sql = format!("SELECT objects FROM {} WHERE name = $1", self.cursors());
        let Some(row) = self.tx.query_opt(&sql, &[&name]).await? else { return Ok(Vec::new()) };
        let owned: Vec<Object> = serde_json::from_str(row.try_get(0)?).map_err(Failure::permanent)?;
        Ok(self.objects_in(&self.schema).await?.into_iter().filter(|object| owned.contains(object)).collect())
    }

    pub(super) async fn set_owned_objects(&self, name: &str, objects: &[Object]) -> Result<(), Failure> {
        let objects = serde_json::to_string(objects).map_err(Failure::permanent)?;
        self.tx
            .execute(&format!("UPDATE {} SET objects = $2 WHERE name = $1", self.cursors()), &[&name, &objects])
            .await?;
        Ok(())
    }
}
