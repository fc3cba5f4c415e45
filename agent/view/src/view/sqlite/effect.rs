//! Applies a batch in SQLite: to the default table, with the statements of a mapping, or with a closure.

use super::file::classify;
use crate::view::database::{Failure, quoted};
use crate::view::effect;
use crate::view::error::BoxError;
use crate::view::json;
use crate::view::mapping::Rules;
use crate::view::parameter::{Arguments, Value, is_rounded, timestamp, unquote};
use crate::view::{report::Warnings, statement::Dialect};
use quorate_client::client::Item;
use rusqlite::types::Assign;
use rusqlite::{CachedStatement, Connection, ToSql};
use std::sync::Arc;

/// The number of rows that one statement inserts into the default table, which spreads the cost of running it.
const ROWS_PER_INSERT: usize = 64;

type Apply = dyn Fn(&Connection, &[Item]) -> Result<(), BoxError> + Send + Sync;

pub(super) type Effect = effect::Effect<Arc<Apply>>;

impl Effect {
    /// Returns the statements that create the tables of the view `name`.
    pub(super) fn schema(&self, name: &str) -> String {
        match self {
            // `value` has no type, so SQLite never converts it.
            Self::DefaultTable { has_shard: true } => format!(
                "CREATE TABLE {} (shard INTEGER NOT NULL, \"offset\" INTEGER NOT NULL, time TEXT NOT NULL, \
                 stream TEXT NOT NULL, key TEXT, type TEXT, headers TEXT NOT NULL, value NOT NULL, \
                 PRIMARY KEY (shard, \"offset\"))",
                quoted(name)
            ),
            Self::DefaultTable { has_shard: false } => format!(
                "CREATE TABLE {} (\"offset\" INTEGER PRIMARY KEY, time TEXT NOT NULL, stream TEXT NOT NULL, \
                 key TEXT, type TEXT, headers TEXT NOT NULL, value NOT NULL)",
                quoted(name)
            ),
            Self::Mapping { schema, .. } | Self::Handler { schema, .. } => schema.clone(),
        }
    }

    /// Prepares the statements of a mapping, which also validates them.
    pub(super) fn prepare<'a>(&self, connection: &'a Connection) -> Result<Vec<CachedStatement<'a>>, Failure> {
        let Self::Mapping { rules, .. } = self else { return Ok(Vec::new()) };
        let statements = rules.statements.iter().map(|statement| connection.prepare_cached(&statement.sql));
        statements.enumerate().map(|(index, prepared)| prepared.map_err(|e| rules.explain(index, e.into()))).collect()
    }

    /// Validates a mapping, and warns about columns with real or numeric affinity, except for booleans and times.
    pub(super) fn validate(&self, connection: &Connection) -> Result<(), Failure> {
        let Self::Mapping { schema, rules, warnings } = self else { return Ok(()) };
        let sql = r#"SELECT group_concat(format('%s.%s (%s)', t.name, c.name, c.type), ', ')
            FROM pragma_table_list t CROSS JOIN pragma_table_info(t.name) c
            WHERE t.schema = 'main' AND t.type = 'table' AND lower(t.name) IN (SELECT lower(value) FROM json_each(?1))
                AND c.type <> '' AND NOT (t.strict AND c.type = 'ANY') AND NOT EXISTS (SELECT 1
                FROM json_each('["INT","CHAR","CLOB","TEXT","BLOB","BOOL","DATE","TIME"]') WHERE instr(upper(c.type), value))"#;
        let columns = connection.query_row(sql, [rules.words(schema, Dialect::Sqlite)], |row| row.get(0))?;
        warnings.add_lossy_columns(columns, "text, or no type");
        self.prepare(connection).map(drop)
    }

    pub(super) fn apply(&self, connection: &Connection, name: &str, mut batch: Vec<Item>) -> Result<(), Failure> {
        batch.retain(|item| !matches!(self, Self::Handler { has_stream: false, .. } if item.is_dead_letter()));
        match self {
            _ if batch.is_empty() => Ok(()),
            Self::DefaultTable { has_shard } => insert(connection, name, *has_shard, &batch),
            Self::Mapping { rules, warnings, .. } => {
                let mut prepared = self.prepare(connection)?;
                batch
                    .iter()
                    .try_for_each(|item| execute(rules, &mut prepared, item, warnings).map_err(|e| e.at(item.offset)))
            }
            Self::Handler { apply, .. } => apply(connection, &batch).map_err(classify),
        }
    }
}

fn insert(connection: &Connection, name: &str, has_shard: bool, batch: &[Item]) -> Result<(), Failure> {
    let (many, rest) = batch.split_at(batch.len() - batch.len() % ROWS_PER_INSERT);
    insert_rows(connection, name, has_shard, many, ROWS_PER_INSERT)?;
    insert_rows(connection, name, has_shard, rest, 1)
}

/// Inserts `items` into the default table, with `rows` in each statement.
fn insert_rows(
    connection: &Connection,
    name: &str,
    has_shard: bool,
    items: &[Item],
    rows: usize,
) -> Result<(), Failure> {
    let Some(first) = items.first() else { return Ok(()) };
    let (shard, row) = if has_shard { ("shard, ", "(?, ?, ?, ?, ?, ?, ?, ?)") } else { ("", "(?, ?, ?, ?, ?, ?, ?)") };
    // `OR FAIL` saves the journal that could undo a part of a statement. A failure rolls back the whole batch anyway.
    let mut statement = connection.prepare_cached(&format!(
        "INSERT OR FAIL INTO {} ({shard}\"offset\", time, stream, key, type, headers, value) VALUES {}",
        quoted(name),
        vec![row; rows].join(", ")
    ))?;
    let (mut micros, mut time) = (first.time, timestamp(first.time));
    for chunk in items.chunks(rows) {
        for (row, item) in chunk.iter().enumerate() {
            if item.time != micros {
                (micros, time) = (item.time, timestamp(item.time));
            }
            let record = &item.stored.record;
            let values = [
                Value::Integer(item.shard.into()),
                Value::Integer(item.offset.cast_signed()),
                Value::label(&time),
                Value::label(&record.stream),
                record.key_text().map_or(Value::Null, Value::Text),
                Value::label(&record.kind),
                Value::Text(json::headers(&record.headers)),
                json::storable(&record.value).map_or(Value::Bytes(record.value[..].into()), Value::label),
            ];
            let values = &values[usize::from(!has_shard)..];
            for (position, value) in (row * values.len() + 1..).zip(values) {
                statement.raw_bind_parameter(position, value)?;
            }
        }
        statement.raw_execute()?;
    }
    Ok(())
}

fn execute(
    rules: &Rules,
    prepared: &mut [CachedStatement<'_>],
    item: &Item,
    warnings: &Warnings,
) -> Result<(), Failure> {
    let mut arguments = Arguments::of(item);
    for index in rules.select(item)? {
        let statement = &mut prepared[index];
        for (position, parameter) in rules.statements[index].parameters.iter().enumerate() {
            let value = match arguments.get(parameter)? {
                Value::Json(json) if json.parse::<i64>().is_err() && is_rounded::<f64>(json) => {
                    warnings.add("view_value_changed", || format!(
                        "a number at offset {} has more digits than SQLite's numbers, and is bound as text; a text column \
                         preserves such numbers, but a numeric column or arithmetic rounds them",
                        item.offset
                    ));
                    Value::Text(json.into())
                }
                value => value,
            };
            statement.raw_bind_parameter(position + 1, value)?;
        }
        // A statement may return rows, which are ignored.
        let mut rows = statement.raw_query();
        while rows.next()?.is_some() {}
    }
    Ok(())
}

impl ToSql for Value<'_> {
    fn to_sql(&self, target: Assign) -> rusqlite::Result<()> {
        match self {
            Self::Null => target.assign_null(),
            Self::Integer(integer) => target.assign_int(*integer),
            Self::Text(text) => target.assign_transient_text(text),
            Self::Bytes(bytes) => target.assign_transient_blob(bytes),
            Self::Json(json) => assign_json(json, target),
        }
    }
}

/// Converts a JSON value as SQLite's `->>` does, except that an integer beyond 64 bits stays text.
fn assign_json(json: &str, target: Assign) -> rusqlite::Result<()> {
    if let Some(content) = unquote(json) {
        return match str::from_utf8(&content) {
            Ok(text) => target.assign_transient_text(text),
            Err(_) => target.assign_transient_blob(&content),
        };
    }
    match (json, json.parse::<i64>(), json.parse::<f64>()) {
        ("true" | "false", ..) => target.assign_int((json == "true").into()),
        (_, Ok(integer), _) => target.assign_int(integer),
        (_, _, Ok(real)) if json.contains(['.', 'e', 'E']) => target.assign_real(real),
        _ => target.assign_transient_text(json),
    }
}
