//! Lists keys in pages.

use crate::gateway::call::Call;
use crate::gateway::cursor::Cursor;
use crate::gateway::preconditions::ETag;
use crate::gateway::problem::Problem;
use crate::gateway::query::ReadParam;
use crate::gateway::response::Json;
use crate::gateway::route_table::{Routes, routes};
use crate::gateway::routes::store::{StoreParams, bind};
use crate::json::keys::KeyObject;
use crate::json::record::Values;
use axum::response::{IntoResponse, Response};
use quorate_client::client::ListBuilder;
use serde::{Deserialize, Serialize};
use std::num::NonZeroU32;

const LIMIT_DEFAULT: u32 = 100;

pub(super) fn routes() -> Routes {
    routes! {
        get "/v1/kv/list" => list,
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct ListParams {
    /// Only keys that start with this prefix.
    prefix: Option<String>,
    /// Starts after this key. For the next page, give the last key of this one.
    after: Option<String>,
    /// The number of keys; 100 by default. A page never has more than 1,000, and ends at about 1 MiB.
    #[cfg_attr(test, param(value_type = Option<u32>, minimum = 1))]
    limit: Option<NonZeroU32>,
    /// Omits the values.
    keys_only: Option<bool>,
    #[cfg_attr(test, param(inline))]
    read: Option<ReadParam>,
    #[cfg_attr(test, param(inline))]
    values: Option<Values>,
}

/// A page of keys, in the order of their bytes.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct KeyPageObject<'a> {
    v: u32,
    keys: Vec<TaggedKeyObject<'a>>,
    /// The newest revision that the page reflects. Null if the log is empty.
    #[cfg_attr(test, schema(required = true))]
    revision: Option<u64>,
    /// The offset of the log's next record when the page was read.
    next_revision: u64,
    /// Whether more keys follow.
    more: bool,
    /// A watch from the first page's cursor reports every change that the list may lack.
    cursor: String,
}

/// A key with its value and its ETag.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct TaggedKeyObject<'a> {
    #[serde(flatten)]
    key: KeyObject<'a>,
    /// The value for `If-Match`.
    #[cfg_attr(test, schema(value_type = String))]
    etag: ETag,
}

/// Lists keys.
///
/// Each page is a snapshot. While `more` is true, pass the last key as `after`.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/kv/list", tag = "keys", operation_id = "list_keys",
    params(ListParams, StoreParams),
    responses((status = OK, description = "A page of keys.", body = KeyPageObject))
))]
async fn list(call: Call<(ListParams, StoreParams)>) -> Result<Response, Problem> {
    let (ListParams { prefix, after, limit, keys_only, read, values }, store) = &call.params;
    let values = (*keys_only != Some(true)).then(|| values.unwrap_or_default());
    let (log, client) = bind(&call).await?;
    let kv = store.open(&client)?.with_read_level(read.unwrap_or_default().0);
    let request = after.iter().fold(kv.list_builder(prefix.clone().unwrap_or_default()), ListBuilder::after);
    let request = request.limit(limit.map_or(LIMIT_DEFAULT, NonZeroU32::get));
    let request = if values.is_some() { request } else { request.keys_only() };
    let page = request.page().await.map_err(Problem::of_read)?;
    let keys = page.keys.iter().map(|entry| TaggedKeyObject {
        key: KeyObject::listed(entry, values),
        etag: ETag { log, revision: entry.revision },
    });
    let (revision, next_revision, more) = (page.next_revision.checked_sub(1), page.next_revision, page.more);
    let cursor = Cursor::at(log, next_revision).to_string();
    let object = KeyPageObject { v: 1, keys: keys.collect(), revision, next_revision, more, cursor };
    Ok(Json(object).into_response())
}
