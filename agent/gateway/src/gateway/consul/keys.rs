//! The routes below `kv`. A key's `ModifyIndex` is its revision plus one, because `cas=0` means that it is absent.

use super::call::Call;
use super::key_index::KeyRange;
use super::reply::{Error, Reply};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use quorate_client::client::{ClientError, Kv, ReadLevel};
use quorate_protocol::codec::base64;
use quorate_protocol::kv::{Compare, KeyValue, STORE_DEFAULT};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The limit on the keys and values of one response, which has no pages.
const LIST_BYTES_MAX: usize = 16 << 20;

type Keys = BTreeMap<String, KeyValue>;

pub(super) async fn get(call: &Call) -> Reply {
    let is_prefix = call.has("recurse") || call.has("keys");
    let start = if is_prefix { &call.name } else { call.required_name("key name")? };
    let range = KeyRange { start: start.into(), is_prefix };
    let mut blocking = call.blocking("index")?;
    // A change after this point wakes the request, and each read includes the earlier ones.
    let mut changes = call.port.keys.subscribe(&range);
    loop {
        let (index, keys) = Box::pin(read(call, &range)).await?;
        let Some(delay) = blocking.delay(index) else { return Ok(call.with_index(index, render(call, keys))) };
        drop(keys);
        tokio::select! {
            waited = blocking.wait(delay, &mut changes, true) => waited?,
            why = call.port.gate.backend.reads_refused() => return Err(Error::unavailable(why)),
        }
    }
}

/// Returns the index of `range`, and its keys.
async fn read(call: &Call, range: &KeyRange) -> Result<(u64, Keys), Error> {
    let allows_stale = call.allows_stale()?;
    let watched = call.port.keys.position(if allows_stale { ReadLevel::Committed } else { ReadLevel::Linear }).await?;
    let level = if allows_stale { ReadLevel::After(watched.saturating_sub(1)) } else { ReadLevel::Linear };
    let store = call.caller.client.kv(STORE_DEFAULT).with_read_level(level);
    let (keys, end) = if range.is_prefix {
        list(call, &store).await?
    } else {
        let single = |found: KeyValue| Ok((found.revision + 1, Keys::from([(found.key.clone(), found)])));
        // Only a list reports the revision at which a key is absent, but only `get` refuses a key of another team.
        if let Some(found) = store.get(&range.start).await? {
            return single(found);
        }
        let mut page = store.list_builder(&range.start).limit(1).page().await?;
        if let Some(found) = page.keys.pop().filter(|first| first.key == range.start) {
            return single(found);
        }
        (Keys::new(), page.next_revision)
    };
    let deleted = call.port.keys.deletion_index(range, end).await?;
    Ok((keys.values().map(|key| key.revision + 1).fold(deleted.max(1), u64::max), keys))
}

/// Returns a snapshot of the keys with the request's prefix, and the revision that follows it.
async fn list(call: &Call, store: &Kv) -> Result<(Keys, u64), Error> {
    let _search = call.caller.quota.searches.wait_for(1).await;
    let request = store.list_builder(&call.name);
    let request = if call.has("keys") { request.keys_only() } else { request };
    let page = request.snapshot(usize::MAX, LIST_BYTES_MAX).await?;
    if page.more {
        let what = format!("lists above {} MiB", LIST_BYTES_MAX >> 20);
        return Err(Error::unsupported(what, "use a longer prefix, or `quorate kv export`"));
    }
    Ok((page.keys.into_iter().map(|it| (it.key.clone(), it)).collect(), page.next_revision))
}

fn render(call: &Call, mut keys: Keys) -> Response {
    if keys.is_empty() && !(call.has("keys") && call.name.is_empty()) {
        return StatusCode::NOT_FOUND.into_response();
    }
    if call.has("keys") {
        let separator = call.text("separator").or(call.text("seperator"));
        let end_of = |key: &str| Some(call.name.len() + key[call.name.len()..].find(separator?)? + separator?.len());
        return call.json(json!(BTreeSet::from_iter(keys.keys().map(|key| &key[..end_of(key).unwrap_or(key.len())]))));
    }
    if call.has("raw") && !call.has("recurse") {
        let headers = [(header::CONTENT_TYPE, "text/plain"), (header::CONTENT_SECURITY_POLICY, "sandbox")];
        return (headers, keys.pop_first().map(|(_, it)| it.value).unwrap_or_default()).into_response();
    }
    call.json(Value::from_iter(keys.into_values().map(|KeyValue { key, value, revision, .. }| {
        let value = (!value.is_empty()).then(|| base64(&value));
        json!({"Key": key, "Value": value, "Flags": 0, "LockIndex": 0, "CreateIndex": 0, "ModifyIndex": revision + 1})
    })))
}

pub(super) async fn put(call: &Call) -> Reply {
    if call.has("acquire") || call.has("release") {
        return Err(Error::sessions());
    }
    if call.number("flags")?.is_some_and(|flags| flags != 0) {
        return Err(Error::unsupported("flags other than 0", "store them in the value"));
    }
    let key = call.required_name("key name")?;
    let condition = call.number("cas")?.map(|index| condition(key, index));
    Ok(call.json(write(call, key, condition).await.map_err(Error::of_write)?))
}

fn condition(key: &str, index: u64) -> Compare {
    index.checked_sub(1).map_or_else(|| Compare::absent(key), |revision| Compare::revision(key, revision))
}

/// Returns whether `condition` held. An identical value is not written again, because that would wake its readers.
async fn write(call: &Call, key: &str, condition: Option<Compare>) -> Result<bool, ClientError> {
    let store = call.caller.client.kv(STORE_DEFAULT);
    let write = || store.txn().when(condition.clone()).put(key, call.body.clone());
    // This creates an absent key. Otherwise it checks the right to write, and returns the current value.
    let mut attempt = write().when([Compare::absent(key)]).commit().await?;
    let current = attempt.compared.pop().and_then(|absence| absence.current);
    if attempt.succeeded || attempt.compared.iter().any(|condition| !condition.holds) {
        return Ok(attempt.succeeded);
    }
    let is_identical = current.is_some_and(|current| current.value == call.body && current.ttl.is_none());
    Ok(is_identical || write().commit().await?.succeeded)
}

pub(super) async fn delete(call: &Call) -> Reply {
    let store = call.caller.client.kv(STORE_DEFAULT);
    if call.has("recurse") {
        if call.has("cas") {
            return Err(Error::bad_request("Conflicting flags: recurse and cas"));
        }
        return store.delete_prefix(&call.name).await.map(|_| call.json(true)).map_err(Error::of_write);
    }
    let key = call.required_name("key name")?;
    let condition = call.number("cas")?.map(|index| condition(key, index));
    let result = store.txn().when(condition).delete(key).commit().await.map_err(Error::of_write)?;
    // Consul reports success for an absent key, whatever the index.
    Ok(call.json(result.compared.iter().all(|condition| condition.current.is_none())))
}
