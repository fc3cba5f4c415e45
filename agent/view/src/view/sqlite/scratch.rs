//! Replays a view into a temporary SQLite database, and compares it with the live tables or copies it over them.
//!
//! The temporary database is the main one of its connection, so the view's statements use it without being changed.
//! The live file is attached read-only. SQLite deletes a temporary database however the process ends.

use super::effect::Effect;
use super::file::{self, Blocking, Object};
use crate::view::cursor::Cursor;
use crate::view::database::{Failure, Operation, Purpose, Scratch, name_taken, quoted};
use crate::view::redirect::redirect;
use crate::view::report::TableComparison;
use quorate_client::client::Item;
use quorate_client::named_file::Rights;
use rusqlite::{Connection, ErrorCode, InterruptHandle};
use std::path::Path;
use std::time::Duration;

/// The interval at which a discarded replay interrupts its statements. Between statements, that has no effect.
const INTERRUPT_INTERVAL: Duration = Duration::from_millis(10);

pub(super) struct ScratchTables {
    replay: Blocking<Option<Replay>>,
    /// A handle for each of the replay's connections.
    interrupts: Vec<InterruptHandle>,
}

struct Replay {
    scratch: Connection,
    /// The connection that replaces the live tables. A check has none.
    writer: Option<Connection>,
    effect: Effect,
    name: String,
}

impl ScratchTables {
    pub(super) async fn create(
        path: &Path,
        rights: Rights,
        effect: &Effect,
        name: &str,
        purpose: Purpose,
    ) -> Result<Self, Failure> {
        let (path, effect, name) = (file::resolve(path)?, effect.clone(), name.to_owned());
        let replay = Blocking::new(None, rights);
        let create = move |slot: &mut Option<Replay>| {
            let Replay { scratch, writer, .. } = slot.insert(Replay::create(&path, effect, name, purpose)?);
            Ok(writer.iter().chain([&*scratch]).map(Connection::get_interrupt_handle).collect::<Vec<_>>())
        };
        let interrupts = replay.run(create).await?;
        Ok(Self { replay, interrupts })
    }

    fn run<R: Send + 'static>(
        &self,
        call: impl FnOnce(&Replay) -> Result<R, Failure> + Send + 'static,
    ) -> Operation<'static, R> {
        self.replay.run(|state| call(state.as_ref().ok_or_else(|| Failure::permanent("the replay has ended"))?))
    }
}

impl Drop for ScratchTables {
    fn drop(&mut self) {
        self.interrupts.iter().for_each(InterruptHandle::interrupt);
    }
}

impl Replay {
    fn create(path: &Path, effect: Effect, name: String, purpose: Purpose) -> Result<Self, Failure> {
        let writer = (purpose == Purpose::Rebuild).then(|| file::open(path)).transpose()?;
        if let Some(writer) = &writer {
            file::configure(writer)?;
            // Otherwise dropping a table would delete the rows of other tables that refer to it.
            writer.execute_batch("PRAGMA foreign_keys = OFF")?;
        }
        let scratch = file::open(Path::new(""))?;
        let encoded: String = path.as_os_str().as_encoded_bytes().iter().map(|byte| format!("%{byte:02x}")).collect();
        scratch.execute("ATTACH ?1 AS live", [format!("file:{encoded}?mode=ro")])?;
        let schema = effect.schema(&name);
        scratch.execute_batch(&redirect(&schema, &schema, None)).map_err(|error| explain(error.into()))?;
        effect.validate(&scratch)?;
        if purpose == Purpose::Trial {
            let owned = owned_objects(&scratch, "live", &name)?;
            // The view exists, so the live file has each of these.
            file::objects(&scratch)?
                .iter()
                .find(|it| !owned.contains(it))
                .map_or(Ok(()), |it| Err(name_taken(&it.name)))?;
        }
        Ok(Self { scratch, writer, effect, name })
    }

    fn apply(&self, batch: Vec<Item>) -> Result<(), Failure> {
        // A savepoint is a transaction of its own, or a part of the one that holds a check's snapshot.
        self.scratch.execute_batch("SAVEPOINT batch")?;
        self.effect.apply(&self.scratch, &self.name, batch).map_err(explain)?;
        Ok(self.scratch.execute_batch("RELEASE batch")?)
    }

    fn freeze(&self) -> Result<Vec<Cursor>, Failure> {
        let (connection, begin, database) = match &self.writer {
            Some(writer) => (writer, "BEGIN IMMEDIATE", "main"),
            None => (&self.scratch, "BEGIN", "live"),
        };
        // Keep waiting for the lock, because a failure would repeat the whole replay.
        connection.busy_timeout(Duration::from_secs(30))?;
        connection.execute_batch(begin)?;
        file::cursors(connection, database, &self.name)
    }

    /// Returns the names of the replayed tables of these kinds: `table`, `virtual` or `shadow`.
    fn tables(&self, kinds: [&str; 2]) -> Result<Vec<String>, Failure> {
        let sql = "SELECT name FROM pragma_table_list \
            WHERE schema = 'main' AND type IN (?1, ?2) AND name NOT GLOB 'sqlite_*' ORDER BY name";
        Ok(self.scratch.prepare(sql)?.query_map(kinds, |row| row.get(0))?.collect::<Result<_, _>>()?)
    }

    /// Returns the quoted names of a table's columns, without generated ones.
    fn columns(&self, database: &str, table: &str) -> Result<Vec<String>, Failure> {
        let mut statement = self.scratch.prepare("SELECT name FROM pragma_table_info(?1, ?2) ORDER BY name")?;
        let names = statement.query_map([table, database], |row| Ok(quoted(&row.get::<_, String>(0)?)))?;
        Ok(names.collect::<Result<_, _>>()?)
    }

    fn compare(&self, name: String) -> Result<TableComparison, Failure> {
        let (table, columns) = (quoted(&name), self.columns("main", &name)?);
        let mut differences = None;
        if columns == self.columns("live", &name)? {
            let select = columns.iter().enumerate().map(|(i, column)| format!("{column} COLLATE BINARY AS c{i}"));
            let select = select.collect::<Vec<_>>().join(", ");
            let group = (0..columns.len()).map(|i| format!("c{i}")).collect::<Vec<_>>().join(", ");
            let sql = format!(
                "SELECT coalesce(sum(max(n, 0)), 0), coalesce(sum(max(-n, 0)), 0) FROM (
                    SELECT sum(side) AS n FROM (
                        SELECT {select}, 1 AS side FROM main.{table} UNION ALL SELECT {select}, -1 FROM live.{table}
                    ) GROUP BY {group}
                )"
            );
            differences = Some(self.scratch.query_row(&sql, [], |row| Ok((row.get(0)?, row.get(1)?)))?);
        }
        let rows = self.scratch.query_row(&format!("SELECT count(*) FROM main.{table}"), [], |row| row.get(0))?;
        Ok(TableComparison::new(name, rows, differences))
    }

    /// Replaces the live objects, within the transaction that [`freeze`](Self::freeze) has begun.
    fn swap(&self, cursors: &[Cursor]) -> Result<(), Failure> {
        let writer = self.writer.as_ref().ok_or_else(|| Failure::permanent("a check cannot replace tables"))?;
        if file::cursor(writer, &self.name, None)?.is_some() {
            let owned = owned_objects(writer, "main", &self.name)?;
            for Object { kind, name } in file::objects(writer)?.iter().filter(|object| owned.contains(object)) {
                writer.execute_batch(&format!("DROP {kind} IF EXISTS {}", quoted(name)))?;
            }
        }
        let (new, foreign) = (file::objects(&self.scratch)?, file::objects(writer)?);
        if let Some(taken) = new.iter().find(|object| foreign.contains(object)) {
            return Err(name_taken(&taken.name));
        }
        // A virtual table creates its shadow tables, which hold its content. Triggers must not see the copy.
        let explicit = self.tables(["table", "virtual"])?;
        for object in new.iter().filter(|object| object.kind == "table" && explicit.contains(&object.name)) {
            writer.execute_batch(&self.definition(object)?)?;
        }
        for table in self.tables(["table", "shadow"])? {
            self.copy(writer, &table)?;
        }
        self.copy_counters(writer)?;
        for object in new.iter().filter(|object| object.kind != "table") {
            writer.execute_batch(&self.definition(object)?)?;
        }
        file::put_cursors(writer, &self.name, cursors, &new)?;
        Ok(writer.execute_batch("COMMIT")?)
    }

    fn definition(&self, object: &Object) -> rusqlite::Result<String> {
        let sql = "SELECT sql FROM main.sqlite_schema WHERE type = ?1 AND name = ?2";
        self.scratch.query_row(sql, [&object.kind, &object.name], |row| row.get(0))
    }

    fn copy(&self, writer: &Connection, name: &str) -> Result<(), Failure> {
        let (table, mut columns) = (quoted(name), self.columns("main", name)?);
        // Other tables, such as a full-text index, may refer to rows by an id that is not a column.
        if self
            .scratch
            .prepare("SELECT 1 FROM pragma_table_list(?1) WHERE schema = 'main' AND NOT wr")?
            .exists([name])?
        {
            columns.push("_rowid_".into());
        }
        let (list, placeholders) = (columns.join(", "), vec!["?"; columns.len()].join(", "));
        writer.execute_batch(&format!("DELETE FROM {table}"))?;
        let mut insert = writer.prepare(&format!("INSERT INTO {table} ({list}) VALUES ({placeholders})"))?;
        let mut select = self.scratch.prepare(&format!("SELECT {list} FROM main.{table} NOT INDEXED"))?;
        let mut rows = select.raw_query();
        while let Some(row) = rows.next()? {
            for index in 0..columns.len() {
                insert.raw_bind_parameter(index + 1, row.get_ref(index)?)?;
            }
            insert.raw_execute()?;
        }
        Ok(())
    }

    /// Copies the `AUTOINCREMENT` counters, which can be above the largest remaining id.
    fn copy_counters(&self, writer: &Connection) -> Result<(), Failure> {
        if self.columns("main", "sqlite_sequence")?.is_empty() {
            return Ok(());
        }
        let mut select = self.scratch.prepare("SELECT name, seq FROM main.sqlite_sequence")?;
        for counter in select.query_map([], |row| Ok((row.get::<_, String>(0)?, row.get::<_, i64>(1)?)))? {
            let (name, last) = counter?;
            writer.execute("DELETE FROM sqlite_sequence WHERE name = ?1", [&name])?;
            writer.execute("INSERT INTO sqlite_sequence VALUES (?1, ?2)", (name, last))?;
        }
        Ok(())
    }
}

/// Returns the objects that the view `name` has created in the attached `database`.
fn owned_objects(connection: &Connection, database: &str, name: &str) -> Result<Vec<Object>, Failure> {
    let sql = format!("SELECT objects FROM {database}.quorate_views WHERE name = ?1");
    serde_json::from_str(&connection.query_row(&sql, [name], |row| row.get::<_, String>(0))?)
        .map_err(Failure::permanent)
}

/// Explains a write to the attached live file.
fn explain(failure: Failure) -> Failure {
    if failure.cause.downcast_ref().and_then(rusqlite::Error::sqlite_error_code) != Some(ErrorCode::ReadOnly) {
        return failure;
    }
    let cause =
        "the replay would change a live table; a view must create the tables that it writes, and drop no others".into();
    Failure { cause, ..failure }
}

impl Scratch for ScratchTables {
    fn apply(&mut self, batch: Vec<Item>) -> Operation<'_, ()> {
        self.run(move |replay| replay.apply(batch))
    }

    fn freeze(&mut self) -> Operation<'_, Vec<Cursor>> {
        self.run(Replay::freeze)
    }

    fn compare(&mut self) -> Operation<'_, Vec<TableComparison>> {
        self.run(|replay| replay.tables(["table", "virtual"])?.into_iter().map(|name| replay.compare(name)).collect())
    }

    fn swap(&mut self, cursors: Vec<Cursor>) -> Operation<'_, ()> {
        self.run(move |replay| replay.swap(&cursors))
    }

    fn discard(&mut self) -> Operation<'_, ()> {
        let mut discarded = self.replay.run(|state| {
            *state = None;
            Ok(())
        });
        // A dropped operation may still be running, and must not go on to swap the tables.
        Box::pin(async move {
            loop {
                self.interrupts.iter().for_each(InterruptHandle::interrupt);
                if let Ok(result) = tokio::time::timeout(INTERRUPT_INTERVAL, &mut discarded).await {
                    return result;
                }
            }
        })
    }
}
