//! Appends records, and opens producers.

#[cfg(test)]
use crate::gateway::body::RawBody;
use crate::gateway::body::{JSON_LIMIT, Limit};
use crate::gateway::call::Call;
#[cfg(test)]
use crate::gateway::call::IdempotencyHeader;
use crate::gateway::logs::{Logs, TargetParams};
use crate::gateway::preconditions::refuse_all;
use crate::gateway::problem::{Problem, ProblemCode};
use crate::gateway::query::header_pairs;
use crate::gateway::response::Json;
use crate::gateway::route_table::{Routes, routes};
use crate::json::partition::Partition;
use crate::json::record_input::{Decoded, decode_all};
use crate::json::time::time;
use axum::body::Body;
use bytes::{Bytes, BytesMut};
use quorate_certs::Role;
use quorate_client::client::{AppendOptions, Appended, Client, ClientError, Expect, Idempotency, Topic};
use quorate_primitives::text;
use quorate_protocol::kv::{STORE_DEFAULT, check_store};
use quorate_protocol::limits::{BATCH_BYTES_MAX, BATCH_RECORDS_MAX, STREAM_DEFAULT, check_id, check_stream, shown};
use quorate_protocol::record::kafka::NULL_VALUE;
use quorate_protocol::record::{self, Record, Stored, add_to_batch, encode_batch, outlines};
use quorate_protocol::topics::shard_index;
use serde::{Deserialize, Serialize};

pub(super) fn routes() -> Routes {
    routes! {
        post "/v1/records" => append,
        post "/v1/records/batch" => append_batch,
        post "/v1/producers/open" => open_producer,
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct RecordParams {
    /// The record's stream; `default` by default.
    stream: Option<String>,
    /// The record's key. In a topic, it selects the shard.
    key: Option<String>,
    /// The record's type.
    r#type: Option<String>,
    /// A header of the record, as `NAME=VALUE`. It may be repeated.
    #[serde(default)]
    #[cfg_attr(test, param(required = false))]
    header: Vec<String>,
    /// Identifies the request that the record belongs to.
    correlation: Option<String>,
    /// Append a tombstone, which deletes `key` from a compacted topic. The body must be empty.
    tombstone: Option<bool>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct BatchParams {
    /// The stream of the records that name none; `default` by default.
    stream: Option<String>,
}

/// The producer and the conditions of an append. Those about a stream or key mean the first record's.
#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct OptionParams {
    /// The name of an open producer, which needs `fence` and `at`.
    producer: Option<String>,
    /// The producer's fencing token.
    fence: Option<u64>,
    /// The number of records that the producer has appended before these.
    at: Option<u64>,
    /// Append only if the first record gets this offset.
    expect_next: Option<u64>,
    /// Append only if the first record gets this sequence number in its stream. Numbers start at 1.
    expect_stream_next: Option<u64>,
    /// Append only if the stream has no record with the first record's key at or after this offset.
    expect_key_untouched_since: Option<u64>,
    /// Append only if this lock is held with `lock_fence`.
    lock: Option<String>,
    /// The lock's fencing token.
    lock_fence: Option<u64>,
    /// The lock's store; `default` by default.
    store: Option<String>,
}

/// Committed records.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct AppendedObject {
    v: u32,
    /// The offset of the first record.
    first: u64,
    /// The offset of the last record.
    last: u64,
    term: u64,
    time: String,
    /// Whether an earlier request has appended them.
    deduped: bool,
    /// The shard, or 0 for the main log.
    shard: u32,
}

/// Appends one record.
///
/// The body is its value, whatever the `Content-Type`.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/records", tag = "records", operation_id = "append_record",
    params(RecordParams, OptionParams, TargetParams, IdempotencyHeader),
    request_body(content = inline(RawBody), content_type = "application/octet-stream", description = "The value."),
    responses((status = OK, description = "The record is durable on a quorum.", body = AppendedObject))
))]
async fn append(
    call: Call<(RecordParams, OptionParams, TargetParams)>,
    body: Body,
) -> Result<Json<AppendedObject>, Problem> {
    let (RecordParams { stream, key, r#type, header, correlation, tombstone }, options, target) = &call.params;
    let record = Record {
        stream: stream.as_deref().unwrap_or(STREAM_DEFAULT).into(),
        key: key.clone().unwrap_or_default(),
        kind: r#type.clone().unwrap_or_default(),
        headers: header_pairs(header)?,
        correlation: correlation.clone().unwrap_or_default(),
        ..Record::default()
    };
    let record = if *tombstone == Some(true) { record.into_tombstone() } else { record };
    record.check(0).map_err(|why| Problem::usage(why.to_string(), "correct the request"))?;
    call.require(Role::Append)?;
    let mut payload = call.body(body, call.value_limit()).await?;
    let record = Record { value: payload.take(), ..record };
    if *tombstone == Some(true) && (record.effective_key().is_none() || !record.value.is_empty()) {
        return Err(Problem::usage("a tombstone has a key and no value", "give `key`, and send an empty body"));
    }
    let batch = encode_batch([&record].into_iter()).map_err(|_| call.value_limit().exceeded())?;
    send(&call, &batch, &[], options, target).await
}

/// Appends several records, all or none.
///
/// The body has one JSON object for each record, with `value` or `value_b64`, and optionally `stream`, `key`, `type`,
/// `headers`, `correlation_id` and `causation_id`. In a topic, all keys must belong to one shard.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/records/batch", tag = "records", operation_id = "append_batch",
    params(BatchParams, OptionParams, TargetParams, IdempotencyHeader),
    request_body(content(
        (String = "application/x-ndjson", example = "{\"value\":1}\n{\"value\":2}\n"),
        (inline(RawBody) = "application/octet-stream"),
    )),
    responses((status = OK, description = "The records are durable on a quorum.", body = AppendedObject))
))]
async fn append_batch(
    call: Call<(BatchParams, OptionParams, TargetParams)>,
    body: Body,
) -> Result<Json<AppendedObject>, Problem> {
    let (BatchParams { stream }, options, target) = &call.params;
    let stream = stream.as_deref().unwrap_or(STREAM_DEFAULT);
    check_stream(stream)?;
    call.require(Role::Append)?;
    let mut payload = call.body(body, JSON_LIMIT).await?;
    let (batch, origins) = to_batch(&payload.take(), stream, call.value_limit())?;
    send(&call, &batch, &origins, options, target).await
}

/// Converts the body to the log's format, one record at a time. Also returns the partition that each line names.
fn to_batch(body: &[u8], stream: &str, value_limit: Limit) -> Result<(Bytes, Vec<Option<Partition>>), Problem> {
    let body = text::decode(body).map_err(|error| {
        Problem::usage(format!("the batch is invalid ({error})"), "send UTF-8; none was appended")
            .with("line", &error.line)
    })?;
    let body = body.as_bytes();
    if body.trim_ascii_start().starts_with(b"[") {
        return Err(Problem::usage("the batch is a JSON array", "send one object on each line, without brackets"));
    }
    let mut batch = BytesMut::new();
    let mut origins = Vec::new();
    for (number, (start, decoded)) in (1..).zip(decode_all(body, stream)) {
        let locate = |problem: Problem| {
            let line = 1 + body[..start].iter().filter(|byte| **byte == b'\n').count();
            problem.with("line", &line).with("record", &number)
        };
        origins.push(decoded.as_ref().ok().and_then(|decoded| decoded.partition));
        let checked = decoded.and_then(|Decoded { record, dropped, .. }| match dropped.first() {
            Some(field) => Err(format!("its field {} would be lost; put your data into `value`", shown(field))),
            None => record.check(usize::MAX).map(|()| record).map_err(|why| why.to_string()),
        });
        let record = checked.map_err(|why| {
            let why: String = why.chars().take(400).collect();
            locate(Problem::usage(format!("record {number} is invalid ({why})"), "correct it; none was appended"))
        })?;
        if record.value.len() > value_limit.bytes {
            return Err(locate(value_limit.exceeded()));
        }
        add_to_batch(&mut batch, &record).map_err(|_| {
            let what =
                format!("a batch has at most {BATCH_RECORDS_MAX} records, and {BATCH_BYTES_MAX} bytes in the log");
            locate(Problem::too_large(what, "split it"))
        })?;
    }
    if batch.is_empty() {
        return Err(Problem::usage("the batch is empty", "send one object on each line, such as {\"value\":1}"));
    }
    Ok((batch.freeze(), origins))
}

impl OptionParams {
    fn resolve(&self, id: Option<&str>, (stream, key): (&str, &str)) -> Result<AppendOptions, Problem> {
        let usage = |what| Err(Problem::usage(what, "correct the request"));
        let once = match (&self.producer, self.fence, self.at) {
            (None, None, None) => id.map(|id| Idempotency::Id { id: id.into(), is_brief: false }),
            // The producer already makes the append idempotent, so a key is redundant.
            (Some(name), Some(token), Some(at)) => {
                check_id("producer name", name)?;
                Some(Idempotency::Producer { name: name.clone(), token, at })
            }
            _ => return usage("producer, fence and at need each other"),
        };
        let mut expect = Vec::from_iter(self.expect_next.map(Expect::Next));
        expect.extend(self.expect_stream_next.map(|number| Expect::NextIn { stream: stream.into(), number }));
        match self.expect_key_untouched_since {
            Some(_) if key.is_empty() => return usage("expect_key_untouched_since needs a key"),
            since => {
                expect.extend(since.map(|since| Expect::Untouched { stream: stream.into(), key: key.into(), since }))
            }
        }
        match (&self.lock, self.lock_fence, &self.store) {
            (None, None, None) => {}
            (Some(lock), Some(token), store) => {
                let store = store.as_deref().unwrap_or(STORE_DEFAULT);
                check_store(store).and(check_id("lock name", lock))?;
                expect.push(Expect::Held { store: store.into(), lock: lock.clone(), token });
            }
            _ => return usage("lock and lock_fence need each other, and store needs both"),
        }
        Ok(AppendOptions::new(once, expect))
    }
}

/// Appends a valid batch.
async fn send<P: Sync>(
    call: &Call<P>,
    batch: &Bytes,
    origins: &[Option<Partition>],
    options: &OptionParams,
    target: &TargetParams,
) -> Result<Json<AppendedObject>, Problem> {
    refuse_all(call, "conditions are parameters, such as expect_stream_next")?;
    let first = outlines(batch).into_iter().flatten().flatten().find_map(|it| Some((it.stream, it.key().ok()?)));
    let options = options.resolve(call.idempotency_key()?, first.unwrap_or_default())?;
    let logs = call.logs(target).await?;
    let id = if let Some(Idempotency::Id { id, is_brief: false }) = &options.once { Some(id.as_str()) } else { None };
    let rerouted = if origins.iter().all(Option::is_none) { reroute_tombstone(&logs, batch, id).await? } else { None };
    let (log, batch) = match rerouted {
        Some(rerouted) => rerouted,
        None => (choose_log(logs, batch, origins, &options)?, batch.clone()),
    };
    let appended = log.append_batch(&options, &batch, record::count(&batch).unwrap_or(0) as usize).await;
    let Appended { first, last, term, time: micros, deduped, .. } = appended.map_err(|error| match error {
        ClientError::Expired { .. } if log.shard_number() > 0 => {
            let shard = log.shard_number();
            let hint = format!("a producer writes to one shard, and these records belong to {shard}; open it there");
            Problem::of_write(error).with_hint(hint).with("shard", &shard)
        }
        error => Problem::of_write(error),
    })?;
    Ok(Json(AppendedObject { v: 1, first, last, term, time: time(micros, 6), deduped, shard: log.shard_number() }))
}

/// Returns the shard and the batch for a tombstone whose key Kafka's producers have put into another shard.
async fn reroute_tombstone(logs: &Logs, batch: &Bytes, id: Option<&str>) -> Result<Option<(Client, Bytes)>, Problem> {
    let Logs::Topic(topic, timeout) = logs else { return Ok(None) };
    if !outlines(batch).into_iter().flatten().flatten().any(|it| it.headers() > 0 && it.header(NULL_VALUE).is_some()) {
        return Ok(None);
    }
    let records: Vec<_> = record::decode_batch(batch).into_iter().flatten().map(|stored| stored.record).collect();
    let rerouted = topic.route_tombstones(&records, id).await.map_err(Problem::of_idempotent_write)?;
    let Some((shard, records)) = rerouted else { return Ok(None) };
    let batch = record::encode_batch(records.iter()).map_err(|why| Problem::usage(why.to_string(), "correct it"))?;
    Ok(Some((shard.with_timeout(*timeout), batch)))
}

/// Chooses a topic's shard by the keys, or else so that a repeated request gets the same one.
fn choose_log(
    logs: Logs,
    batch: &Bytes,
    origins: &[Option<Partition>],
    options: &AppendOptions,
) -> Result<Client, Problem> {
    let (topic, timeout) = match logs {
        Logs::One(log) => return Ok(log),
        Logs::Topic(topic, timeout) => (topic, timeout),
    };
    if origins.iter().any(Option::is_some)
        && let Some(shard) = shard_of_copies(&topic, batch, origins)?
    {
        return Ok(shard.with_timeout(timeout));
    }
    let keys = outlines(batch).into_iter().flatten().flatten().filter_map(|record| match record.key().ok()? {
        "" if record.headers() > 0 => Some(record.read(batch).ok()?.record.effective_key()?.into_owned().into()),
        key => (!key.is_empty()).then(|| key.as_bytes().into()),
    });
    let shard = match (topic.of_keys(keys).map_err(Problem::of_read)?, &options.once) {
        (Some(shard), _) => shard,
        (None, _) if !options.expect.is_empty() && topic.shards().len() > 1 => {
            return Err(Problem::usage("a condition concerns one shard of a topic", "add a key, or shard"));
        }
        (None, Some(Idempotency::Id { id: name, .. } | Idempotency::Producer { name, .. })) => topic.of_id(name),
        (None, _) => topic.next_shard(),
    };
    Ok(shard.with_timeout(timeout))
}

/// Returns the shard for a batch with exported records, in which Kafka's keys keep their partitions if they can.
/// Records without keys keep theirs if all have the same. Otherwise, returns `None` if no record has a key.
fn shard_of_copies<'a>(
    topic: &'a Topic,
    batch: &Bytes,
    origins: &[Option<Partition>],
) -> Result<Option<&'a Client>, Problem> {
    let count = topic.shards().len() as u32;
    let records = outlines(batch).into_iter().flatten().flatten().filter_map(|outline| outline.read(batch).ok());
    let mut chosen = None;
    for (Stored { record, .. }, origin) in records.zip(origins) {
        let Some(key) = record.effective_key() else { continue };
        let kept = origin.and_then(|origin| origin.kept_index(&record, count));
        let index = kept.unwrap_or_else(|| shard_index(&key, count));
        if let Some(why) = (Partition { index, count }).mismatch(&record, *origin)
            && topic.shards()[0].is_compacted()
        {
            let what = format!("a Kafka key cannot keep its partition in this compacted topic ({why})");
            let hint = "use a topic with as many shards as the exported one, or choose one with the parameter shard";
            return Err(Problem::new(ProblemCode::Refused, what, hint));
        }
        if *chosen.get_or_insert(index) != index {
            let what = "the keys belong to different shards, and a batch is atomic only within one";
            return Err(Problem::usage(what, "send a batch for each partition of the export"));
        }
    }
    let common = origins[0].filter(|first| first.count == count && origins.iter().all(|it| *it == Some(*first)));
    Ok(chosen.or(common.map(|origin| origin.index)).map(|index| &topic.shards()[index as usize]))
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct ProducerParams {
    /// The producer's name. Each client name has its own producers.
    name: String,
    /// In a topic, opens the producer in the shard of this key. By default it is the shard of its name, which gets its
    /// records without a key.
    key: Option<String>,
}

/// An open producer.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct OpenedProducerObject {
    v: u32,
    fence: u64,
    /// The number of records that the producer has appended, which is the next `at`.
    appended: u64,
    /// The shard, or 0 for the main log.
    shard: u32,
}

/// Opens a producer, and fences its previous owner.
///
/// Its appends are idempotent without using the log's limited memory for keys. Send them one at a time.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/producers/open", tag = "records", operation_id = "open_producer",
    params(ProducerParams, TargetParams, IdempotencyHeader),
    responses((status = OK, description = "The producer is open.", body = OpenedProducerObject))
))]
async fn open_producer(call: Call<(ProducerParams, TargetParams)>) -> Result<Json<OpenedProducerObject>, Problem> {
    let (ProducerParams { name, key }, target) = &call.params;
    check_id("producer name", name)?;
    let log = call.logs(target).await?.of_key(key.as_ref().unwrap_or(name));
    let opened = log.open_producer(name, call.claim("")?).await.map_err(Problem::of_idempotent_write)?;
    Ok(Json(OpenedProducerObject { v: 1, fence: opened.token, appended: opened.appended, shard: log.shard_number() }))
}
