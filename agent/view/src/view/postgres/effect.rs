//! Applies a batch in PostgreSQL: with `COPY`, with the pipelined statements of a mapping, or with a closure.

use super::connection::Transaction;
use super::server::classify;
use crate::view::database::{Failure, quoted};
use crate::view::effect;
use crate::view::error::BoxError;
use crate::view::json;
use crate::view::mapping::Rules;
use crate::view::parameter::{Arguments, Value, is_rounded, unquote};
use crate::view::redirect::{Schemas, redirect};
use crate::view::{report::Warnings, statement::Dialect};
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::SinkExt;
use futures_util::future::maybe_done;
use quorate_client::client::Item;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::collections::{BTreeSet, VecDeque};
use std::fmt::Write;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use tokio_postgres::Statement;
use tokio_postgres::types::{Format, IsNull, Kind, ToSql, Type, to_sql_checked};

/// The maximum number of statements that await their responses.
const PIPELINE_MAX: usize = 512;
/// The size at which rows are handed to the connection during a `COPY`.
const COPY_CHUNK_BYTES: usize = 64 << 10;
/// The signature, the flags and the empty extension with which PostgreSQL's binary `COPY` format begins.
const COPY_HEADER: &[u8] = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0";
/// The start of the year 2000, from which PostgreSQL counts, in microseconds since the Unix epoch.
const EPOCH_MICROS: i64 = 946_684_800_000_000;
/// The maximum number of dimensions of an array in PostgreSQL.
const DIMENSIONS_MAX: usize = 6;

type Applying = Pin<Box<dyn Future<Output = Result<(), BoxError>> + Send>>;
pub(super) type Apply = dyn Fn(Transaction, Vec<Item>) -> Applying + Send + Sync;

pub(super) type Effect = effect::Effect<Arc<Apply>>;

impl Effect {
    /// Returns the statements that create the tables of the view `name`.
    pub(super) fn schema(&self, name: &str) -> String {
        match self {
            Self::DefaultTable { has_shard: true } => format!(
                "CREATE TABLE {} (shard integer, \"offset\" bigint, time timestamptz NOT NULL, stream text NOT NULL, \
                 key text, type text, headers jsonb NOT NULL, value jsonb, value_bytes bytea, \
                 PRIMARY KEY (shard, \"offset\"))",
                quoted(name)
            ),
            Self::DefaultTable { has_shard: false } => format!(
                "CREATE TABLE {} (\"offset\" bigint PRIMARY KEY, time timestamptz NOT NULL, stream text NOT NULL, \
                 key text, type text, headers jsonb NOT NULL, value jsonb, value_bytes bytea)",
                quoted(name)
            ),
            Self::Mapping { schema, .. } | Self::Handler { schema, .. } => schema.clone(),
        }
    }

    /// Returns the effect for a replay. The statements of a closure stay as they are.
    pub(super) fn redirected(&self, schemas: Schemas<'_>) -> Self {
        let mut effect = self.clone();
        if let Self::Mapping { schema, rules, .. } = &mut effect {
            for statement in &mut Arc::make_mut(rules).statements {
                statement.sql = redirect(&statement.sql, schema, Some(schemas));
            }
        }
        if let Self::Mapping { schema, .. } | Self::Handler { schema, .. } = &mut effect {
            *schema = redirect(schema, schema, Some(schemas));
        }
        effect
    }

    /// Prepares the statements of a mapping, which also validates them.
    pub(super) async fn prepare(&self, tx: &Transaction) -> Result<Vec<Statement>, Failure> {
        let mut prepared = Vec::new();
        if let Self::Mapping { rules, .. } = self {
            for (index, statement) in rules.statements.iter().enumerate() {
                prepared.push(tx.prepare_cached(&statement.sql).await.map_err(|e| rules.explain(index, e.into()))?);
            }
        }
        Ok(prepared)
    }

    /// Validates a mapping, and warns about columns that change values. A parameter's type lacks their precision.
    pub(super) async fn validate(&self, tx: &Transaction) -> Result<(), Failure> {
        let Self::Mapping { schema, rules, warnings } = self else { return Ok(()) };
        let sql = "WITH words AS (SELECT lower(json_array_elements_text($1::text::json)))
            SELECT string_agg(DISTINCT format('%s.%s (%s)', relname, attname, kind), ', ')
            FROM pg_class c JOIN pg_attribute ON attrelid = c.oid JOIN pg_type t ON t.oid = atttypid,
                format_type(coalesce(nullif(typbasetype, 0), atttypid), greatest(typtypmod, atttypmod)) kind
            WHERE lower(relname) IN (TABLE words) AND kind ~ '^(money|numeric[(]|(time|interval).*[(][0-5])' AND relkind <> 'i'
                AND (pg_table_is_visible(c.oid) OR lower(btrim(relnamespace::regnamespace::text, '\"')) IN (TABLE words))";
        let columns = tx.query_one(sql, &[&rules.words(schema, Dialect::Postgres)]).await?.try_get(0)?;
        warnings.add_lossy_columns(columns, "numeric or a time type without a precision");
        self.prepare(tx).await.map(drop)
    }

    pub(super) async fn apply(&self, tx: &Transaction, name: &str, mut batch: Vec<Item>) -> Result<(), Failure> {
        batch.retain(|item| !matches!(self, Self::Handler { has_stream: false, .. } if item.is_dead_letter()));
        match self {
            _ if batch.is_empty() => Ok(()),
            Self::DefaultTable { has_shard } => copy(tx, name, *has_shard, &batch).await,
            Self::Mapping { rules, warnings, .. } => {
                execute(tx, rules, &self.prepare(tx).await?, &batch, warnings).await
            }
            Self::Handler { apply, .. } => {
                apply(tx.lend(), batch).await.map_err(classify)?;
                if tx.is_lent() {
                    return Err(Failure::permanent("the closure kept the transaction after it had returned"));
                }
                Ok(())
            }
        }
    }
}

async fn copy(tx: &Transaction, name: &str, has_shard: bool, batch: &[Item]) -> Result<(), Failure> {
    let shard = if has_shard { "shard, " } else { "" };
    let columns = format!("{shard}\"offset\", time, stream, key, type, headers, value, value_bytes");
    let statement = tx.prepare_cached(&format!("COPY {} ({columns}) FROM STDIN (FORMAT binary)", quoted(name))).await?;
    let mut sink = pin!(tx.copy_in::<_, Bytes>(&statement).await?);
    let mut rows = BytesMut::from(COPY_HEADER);
    for item in batch {
        encode_row(item, has_shard, &mut rows);
        if rows.len() >= COPY_CHUNK_BYTES {
            sink.send(rows.split().freeze()).await?;
            rows.reserve(2 * COPY_CHUNK_BYTES);
        }
    }
    rows.put_i16(-1);
    sink.send(rows.freeze()).await?;
    sink.finish().await?;
    Ok(())
}

/// Appends a row of the default table in the binary `COPY` format.
fn encode_row(item: &Item, has_shard: bool, rows: &mut BytesMut) {
    const JSONB_VERSION: &[u8] = &[1];
    let record = &item.stored.record;
    let (headers, json) = (json::headers(&record.headers), json::storable(&record.value));
    let key = record.key_text();
    // Each column is whether it has a value, and the value in two parts.
    let columns: [(bool, &[u8], &[u8]); 9] = [
        (true, &[], &item.shard.to_be_bytes()),
        (true, &[], &item.offset.to_be_bytes()),
        (true, &[], &item.time.saturating_sub(EPOCH_MICROS).to_be_bytes()),
        (true, &[], record.stream.as_bytes()),
        (key.is_some(), &[], key.as_deref().unwrap_or_default().as_bytes()),
        (!record.kind.is_empty(), &[], record.kind.as_bytes()),
        (true, JSONB_VERSION, headers.as_bytes()),
        (json.is_some(), JSONB_VERSION, &record.value),
        (json.is_none(), &[], &record.value),
    ];
    let columns = &columns[usize::from(!has_shard)..];
    rows.put_i16(columns.len() as i16);
    for &(has_value, prefix, bytes) in columns {
        if has_value {
            rows.put_i32((prefix.len() + bytes.len()) as i32);
            rows.put_slice(prefix);
            rows.put_slice(bytes);
        } else {
            rows.put_i32(-1);
        }
    }
}

/// Runs a mapping's statements in order, without waiting for each response. The first failure in that order is
/// returned, since later statements fail only because of it.
async fn execute(
    tx: &Transaction,
    rules: &Rules,
    prepared: &[Statement],
    batch: &[Item],
    warnings: &Warnings,
) -> Result<(), Failure> {
    let (mut pipeline, mut used) = (VecDeque::new(), BTreeSet::new());
    let mut unbound = Ok(());
    for item in batch {
        let statements = match bind(rules, item) {
            Ok(statements) => statements,
            Err(failure) => {
                unbound = Err(failure.at(item.offset));
                break;
            }
        };
        for (index, values) in statements {
            used.insert(index);
            if let Some((_, kind)) =
                values.iter().zip(prepared[index].params()).find(|(value, kind)| changes(value, kind))
            {
                warnings.add("view_value_changed", || format!(
                    "the type {kind} changes a value at offset {}, and may change later ones; it rounds digits, or drops a time zone",
                    item.offset
                ));
            }
            let mut response = Box::pin(maybe_done(async move {
                tx.execute_raw(&prepared[index], values).await.map_err(|error| Failure::from(error).at(item.offset))
            }));
            // The first poll sends the request.
            let _ = poll_fn(|context| Poll::Ready(response.as_mut().poll(context))).await;
            pipeline.push_back(response);
        }
        while pipeline.len() >= PIPELINE_MAX
            && let Some(mut response) = pipeline.pop_front()
        {
            response.as_mut().await;
            response.as_mut().take_output().transpose()?;
        }
    }
    for mut response in pipeline {
        response.as_mut().await;
        response.as_mut().take_output().transpose()?;
    }
    unbound?;
    // A statement from before an `ALTER TABLE` converts its values to the old type first, which can round them. The
    // transaction has locked the tables by now, so they cannot change after this check.
    tx.check_statements(|sql| used.iter().any(|index| rules.statements[*index].sql == sql)).await
}

/// Returns whether PostgreSQL would round `value` or drop its time zone, without an error, when it reads it as `kind`.
fn changes(value: &Value<'_>, kind: &Type) -> bool {
    let text = match value {
        Value::Json(json) => *json,
        Value::Text(text) => text,
        Value::Null | Value::Integer(_) | Value::Bytes(_) => return false,
    };
    match base_type(kind).kind() {
        Kind::Array(element) => text.split(['[', ']', '{', '}', ',']).any(|member| changes_scalar(member, element)),
        _ => changes_scalar(text, kind),
    }
}

fn changes_scalar(text: &str, kind: &Type) -> bool {
    let text = text.trim().trim_matches('"');
    let has_nanoseconds = || {
        let fraction = text.split_once('.').map_or("", |(_, rest)| rest).chars().take_while(char::is_ascii_digit);
        fraction.skip(6).any(|digit| digit != '0')
    };
    let has_zone = || {
        let after_time = text.split_once(':').map_or("", |(_, rest)| rest);
        let zone = after_time.trim_start_matches(|c: char| c.is_ascii_digit() || ":. ".contains(c));
        !["", "Z", "UTC", "GMT", "AM", "PM"].contains(&&*zone.trim_matches(['+', '-', '0', ':']).to_ascii_uppercase())
    };
    match *base_type(kind) {
        Type::FLOAT4 => is_rounded::<f32>(text),
        Type::FLOAT8 => is_rounded::<f64>(text),
        Type::TIMESTAMP | Type::TIME => has_zone() || has_nanoseconds(),
        Type::TIMESTAMPTZ | Type::TIMETZ => has_nanoseconds(),
        _ => false,
    }
}

/// Returns the index and the values of each statement for a record.
fn bind<'a>(rules: &Rules, item: &'a Item) -> Result<Vec<(usize, Vec<Value<'a>>)>, Failure> {
    let mut arguments = Arguments::of(item);
    let bind_one = |index: usize| {
        let values = rules.statements[index].parameters.iter().map(|parameter| arguments.get(parameter));
        Ok((index, values.collect::<Result<_, Failure>>()?))
    };
    rules.select(item)?.into_iter().map(bind_one).collect()
}

/// Values are sent as text, which the server converts to whichever type it has inferred. `bytea` gets the bytes as they
/// are.
impl ToSql for Value<'_> {
    fn to_sql(&self, inferred: &Type, out: &mut BytesMut) -> Result<IsNull, BoxError> {
        match self {
            Self::Null => return Ok(IsNull::Yes),
            Self::Integer(integer) => write!(out, "{integer}")?,
            Self::Text(text) => out.put_slice(text.as_bytes()),
            Self::Bytes(bytes) => out.put_slice(bytes),
            Self::Json(json) => match base_type(inferred).kind() {
                Kind::Array(element) if json.starts_with('[') => put_array(json, base_type(element), 1, out)?,
                _ => out.put_slice(&content(json, base_type(inferred))),
            },
        }
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    fn encode_format(&self, inferred: &Type) -> Format {
        if *base_type(inferred) == Type::BYTEA { Format::Binary } else { Format::Text }
    }

    to_sql_checked!();
}

fn is_json(kind: &Type) -> bool {
    matches!(*kind, Type::JSON | Type::JSONB)
}

/// Returns a JSON value as input for the type `kind`. A string loses its quotes unless that type is JSON.
fn content<'a>(json: &'a str, kind: &Type) -> Cow<'a, [u8]> {
    if is_json(kind) { None } else { unquote(json) }.map_or(json.as_bytes().into(), Cow::Owned)
}

/// Writes a JSON array in the text format of PostgreSQL's arrays. Nested arrays become further dimensions.
fn put_array(json: &str, element: &Type, dimension: usize, out: &mut BytesMut) -> Result<(), BoxError> {
    out.put_u8(b'{');
    for (index, member) in serde_json::from_str::<Vec<&RawValue>>(json)?.into_iter().map(RawValue::get).enumerate() {
        if index > 0 {
            out.put_u8(b',');
        }
        if member == "null" {
            out.put_slice(b"NULL");
        } else if member.starts_with('[') && !is_json(element) && dimension < DIMENSIONS_MAX {
            put_array(member, element, dimension + 1, out)?;
        } else if *element == Type::BYTEA {
            write!(out, r#""\\x{}""#, hex::encode(content(member, element)))?;
        } else {
            out.put_u8(b'"');
            for &byte in content(member, element).iter() {
                if matches!(byte, b'"' | b'\\') {
                    out.put_u8(b'\\');
                }
                out.put_u8(byte);
            }
            out.put_u8(b'"');
        }
    }
    out.put_u8(b'}');
    Ok(())
}

/// Returns the type that a domain is based on, or else the type itself.
fn base_type(inferred: &Type) -> &Type {
    match inferred.kind() {
        Kind::Domain(base) => base_type(base),
        _ => inferred,
    }
}
