//! Reads and writes one key, and deletes a key or a prefix.

use crate::gateway::body::Limit;
#[cfg(test)]
use crate::gateway::body::RawBody;
use crate::gateway::call::Call;
#[cfg(test)]
use crate::gateway::call::IdempotencyHeader;
use crate::gateway::cursor::LogTag;
use crate::gateway::preconditions::{self, ETag, Preconditions};
use crate::gateway::problem::Problem;
#[cfg(test)]
use crate::gateway::problem::ProblemObject;
use crate::gateway::query::{DurationParam, ReadParam};
use crate::gateway::response::Json;
use crate::gateway::route_table::{Routes, routes};
use crate::gateway::routes::store::{StoreParams, bind};
use crate::json::keys::{DeletedObject, WrittenObject};
use axum::body::Body;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use quorate_certs::Role;
use quorate_client::client::{ClientError, Deduplicated};
use quorate_protocol::kv::{Compare, Deleted, VALUE_BYTES_MAX, check_key};
use quorate_protocol::limits::shown;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::Instant;

const VALUE_LIMIT: Limit = Limit { what: "a value", bytes: VALUE_BYTES_MAX, hint: "split it over several keys" };

pub(super) fn routes() -> Routes {
    routes! {
        get "/v1/kv" => get,
        put "/v1/kv" => put,
        delete "/v1/kv" => delete,
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct KeyParams {
    /// The key: at most 1,024 bytes, without control characters.
    #[cfg_attr(test, param(min_length = 1, max_length = 1024))]
    key: String,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct GetParams {
    #[cfg_attr(test, param(inline))]
    read: Option<ReadParam>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct PutParams {
    /// Deletes the key after this time, unless it is written again.
    #[cfg_attr(test, param(inline))]
    ttl: Option<DurationParam>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct DeleteParams {
    /// The key.
    #[cfg_attr(test, param(min_length = 1, max_length = 1024))]
    key: Option<String>,
    /// Atomically deletes all keys that start with this prefix, which must not be empty.
    prefix: Option<String>,
    /// Deletes all keys of the store.
    all: Option<bool>,
}

#[cfg(test)]
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Header)]
#[expect(dead_code, reason = "it only describes the headers")]
struct ConditionHeaders {
    /// Requires that the key has this ETag, or with `*` that it exists.
    #[param(rename = "If-Match", nullable = false)]
    if_match: Option<String>,
    /// Requires that the key does not have this ETag, or with `*` that it does not exist.
    #[param(rename = "If-None-Match", nullable = false)]
    if_none_match: Option<String>,
}

/// The result of deleting a key or a prefix.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct KeyDeletedObject<'a> {
    #[serde(flatten)]
    result: DeletedObject,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(nullable = false))]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(nullable = false))]
    prefix: Option<&'a str>,
    /// With an `Idempotency-Key`: whether this is the result of an earlier request.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(nullable = false))]
    deduped: Option<bool>,
}

/// Reads the value of a key.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/kv", tag = "keys", operation_id = "get_key",
    params(KeyParams, StoreParams, GetParams, ConditionHeaders),
    responses(
        (status = OK, description = "The value.", body = inline(RawBody), content_type = "application/octet-stream",
            headers(("ETag" = String, description = "Identifies this revision of the key."))),
        (status = NOT_MODIFIED, description = "The key still has an ETag of `If-None-Match`."),
        (status = PRECONDITION_FAILED, description = "`If-Match` has failed.", body = ProblemObject,
            content_type = "application/problem+json"),
    )
))]
async fn get(call: Call<(KeyParams, StoreParams, GetParams)>) -> Result<Response, Problem> {
    let (KeyParams { key }, store, GetParams { read }) = &call.params;
    check_key(key)?;
    let (log, client) = bind(&call).await?;
    let conditions = Preconditions::of_read(&call, log)?;
    let kv = store.open(&client)?.with_read_level(read.unwrap_or_default().0);
    let Some(entry) = kv.get(key).await.map_err(Problem::of_read)? else {
        let what = format!("the store {} has no key {}", kv.store(), shown(key));
        return Err(Problem::not_found(what, "GET /v1/kv/list shows its keys"));
    };
    let etag = ETag { log, revision: entry.revision };
    if !conditions.holds_if_match(Some(etag.revision)) {
        return Err(preconditions::failed(key, Some(etag)));
    }
    let tagged = [(header::ETAG, etag.to_string())];
    if !conditions.hold(Some(etag.revision)) {
        return Ok((StatusCode::NOT_MODIFIED, tagged).into_response());
    }
    // A browser must never run a value as a page of this origin, where it could read the console's token.
    let inert = [(header::CONTENT_TYPE, "application/octet-stream"), (header::CONTENT_SECURITY_POLICY, "sandbox")];
    Ok((tagged, inert, entry.value).into_response())
}

/// Writes a key.
///
/// The body is its value, whatever the `Content-Type`. For a compare-and-swap, send the key's ETag as `If-Match`.
#[cfg_attr(test, utoipa::path(
    put, path = "/v1/kv", tag = "keys", operation_id = "put_key",
    params(KeyParams, StoreParams, PutParams, ConditionHeaders, IdempotencyHeader),
    request_body(content = inline(RawBody), content_type = "application/octet-stream", description = "At most 512 KiB."),
    responses(
        (status = OK, description = "The write is durable on a quorum.", body = WrittenObject,
            headers(("ETag" = String, description = "Identifies this revision of the key."))),
        (status = PRECONDITION_FAILED, description = "A condition has failed. `revision` and `etag` are the current ones.",
            body = ProblemObject, content_type = "application/problem+json"),
    )
))]
async fn put(call: Call<(KeyParams, StoreParams, PutParams)>, body: Body) -> Result<Response, Problem> {
    let (KeyParams { key }, store, PutParams { ttl }) = &call.params;
    check_key(key)?;
    if call.headers.contains_key(header::CONTENT_RANGE) {
        return Err(Problem::usage("a part of a value cannot be written", "send all of it, without Content-Range"));
    }
    call.require(Role::Append)?;
    let limit = Limit { bytes: VALUE_BYTES_MAX.min(call.value_limit().bytes), ..VALUE_LIMIT };
    let payload = call.body(body, limit).await?;
    let (log, client) = bind(&call).await?;
    let (kv, id) = (store.open(&client)?, call.idempotency_key()?.map(str::to_owned));
    let put = ttl.iter().fold(kv.put_builder(key, payload.bytes.clone()), |put, ttl| put.ttl(ttl.0));
    let send = |condition| put.clone().condition(condition).send_once(id.clone());
    let written = write_if(&Preconditions::of_write(&call, log)?, (log, key), client.timeout(), send).await?;
    let (revision, deduped) = call.deduplicated(written);
    let tagged = [(header::ETAG, ETag { log, revision }.to_string())];
    Ok((tagged, Json(WrittenObject { v: 1, key, revision, deduped })).into_response())
}

/// Deletes a key, or all keys with a prefix.
///
/// Without a condition, it is no error if there is no such key.
#[cfg_attr(test, utoipa::path(
    delete, path = "/v1/kv", tag = "keys", operation_id = "delete_key",
    params(DeleteParams, StoreParams, ConditionHeaders, IdempotencyHeader),
    responses(
        (status = OK, description = "The keys do not exist any more.", body = KeyDeletedObject),
        (status = PRECONDITION_FAILED, description = "A condition has failed. `revision` and `etag` are the current ones.",
            body = ProblemObject, content_type = "application/problem+json"),
    )
))]
async fn delete(call: Call<(DeleteParams, StoreParams)>) -> Result<Response, Problem> {
    let (DeleteParams { key, prefix, all }, store) = &call.params;
    let id = call.idempotency_key()?.map(str::to_owned);
    let (key, prefix) = (key.as_deref(), prefix.as_deref());
    let deleted = match (key, prefix, *all == Some(true)) {
        (Some(key), None, false) => {
            check_key(key)?;
            let (log, client) = bind(&call).await?;
            let kv = store.open(&client)?;
            let send = |condition| kv.delete_once(key.into(), condition, id.clone());
            write_if(&Preconditions::of_write(&call, log)?, (log, key), client.timeout(), send).await?
        }
        // An empty prefix is most likely a variable that is not set.
        (None, Some(""), false) => {
            return Err(Problem::usage("an empty prefix deletes all keys", "add all=true if you intend that"));
        }
        (None, Some(_), false) | (None, None | Some(""), true) => {
            preconditions::refuse_all(&call, "a prefix is deleted without conditions")?;
            let kv = store.open(&call.client)?;
            kv.delete_prefix_once(prefix.unwrap_or_default().into(), id).await.map_err(Problem::of_write)?
        }
        _ => return Err(Problem::usage("the request needs one of the parameters key, prefix and all", "give one")),
    };
    let is_counted = key.is_some() || !matches!(deleted, Deduplicated::RepeatedInPart(_));
    let (Deleted { count, revision, .. }, deduped) = call.deduplicated(deleted);
    let result = DeletedObject { v: 1, deleted: is_counted.then_some(count), revision };
    Ok(Json(KeyDeletedObject { result, key, prefix, deduped }).into_response())
}

/// Makes `send` write `key` in a state that satisfies `conditions`.
///
/// The log compares with one state only. If several would do, a conflict reveals the current one for the next attempt.
async fn write_if<T, F: Future<Output = Result<T, ClientError>>>(
    conditions: &Preconditions,
    (log, key): (LogTag, &str),
    timeout: Duration,
    send: impl Fn(Option<Compare>) -> F,
) -> Result<T, Problem> {
    if conditions.is_empty() {
        return send(None).await.map_err(Problem::of_write);
    }
    let (mut expected, deadline) = (conditions.guess(), Instant::now() + timeout);
    loop {
        let compare = expected.map_or_else(|| Compare::absent(key), |revision| Compare::revision(key, revision));
        expected = match send(Some(compare)).await {
            Err(ClientError::KeyConflict { current, .. }) => current,
            result => return result.map_err(Problem::of_write),
        };
        if !conditions.hold(expected) {
            return Err(preconditions::failed(key, expected.map(|revision| ETag { log, revision })));
        }
        if Instant::now() >= deadline {
            return Err(Problem::busy(format!("the key {} keeps changing", shown(key)), "retry later"));
        }
    }
}
