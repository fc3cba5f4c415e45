//! Runs transactions.

use crate::gateway::body::JSON_LIMIT;
use crate::gateway::call::Call;
#[cfg(test)]
use crate::gateway::call::IdempotencyHeader;
use crate::gateway::problem::Problem;
use crate::gateway::response::Json;
use crate::gateway::route_table::{Routes, routes};
use crate::gateway::routes::store::StoreParams;
use crate::gateway::{preconditions, reserved};
use crate::json::record::Values;
use crate::json::txn::{TxnObject, why_failed};
#[cfg(test)]
use crate::json::txn_input::TxnFields;
use crate::json::txn_input::{self, Action, InvalidTxn};
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use quorate_protocol::kv::{Compare, TXN_BYTES_MAX, VALUE_BYTES_MAX};
use serde::Deserialize;

pub(super) fn routes() -> Routes {
    routes! {
        post "/v1/kv/txn" => commit,
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct TxnParams {
    #[cfg_attr(test, param(inline))]
    values: Option<Values>,
}

/// Runs a transaction.
///
/// If a comparison fails, nothing is written, and the response is the problem `conflict`. Its field `compared` has the
/// result of each comparison, and the current value of its key.
///
/// A repetition with the same `Idempotency-Key` gets the first answer. If the transaction had a `get` or deleted an
/// absent key, that answer has no `results` for a team's token or after a trim.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/kv/txn", tag = "keys", operation_id = "commit_transaction",
    params(StoreParams, TxnParams, IdempotencyHeader),
    request_body(content = TxnFields, content_type = "application/json"),
    responses((status = OK, description = "The operations were applied.", body = TxnObject))
))]
async fn commit(call: Call<(StoreParams, TxnParams)>, body: Body) -> Result<Response, Problem> {
    let (store, TxnParams { values }) = &call.params;
    let (kv, id) = (store.open(&call.client)?, call.idempotency_key()?.map(str::to_owned));
    preconditions::refuse_all(&call, "put the conditions into the transaction's `when`")?;
    let mut payload = call.body(body, JSON_LIMIT).await?;
    let txn = txn_input::parse(&payload.take(), "the body").map_err(|error| match error {
        InvalidTxn::TooLarge(illegal) => Problem::of_illegal_write(illegal),
        InvalidTxn::Malformed(why) => {
            Problem::usage(format!("the transaction is not valid ({why})"), "`quorate kv txn --help` has an example")
        }
    })?;
    let request = txn.request(&kv);
    request.check(VALUE_BYTES_MAX.min(call.value_limit().bytes)).map_err(Problem::of_illegal_write)?;
    // A write cannot be repeated if its response finds no memory, so that is reserved beforehand.
    let compared = txn.compares.iter().filter(|compare| !matches!(compare, Compare::Held { .. })).count();
    let returned = compared + txn.operations.iter().filter(|(_, action)| *action == Action::Get).count();
    let bytes = (returned * VALUE_BYTES_MAX).min(TXN_BYTES_MAX);
    let permit = call.caller.quota.pages.acquire(bytes, call.client.timeout()).await?;
    let (result, deduped) = call.deduplicated(request.commit_once(id).await.map_err(Problem::of_write)?);
    let mut object = TxnObject::new(&txn, &result, values.unwrap_or_default());
    object.deduped = deduped;
    let response = if result.succeeded {
        Json(object).into_response()
    } else {
        let problem =
            Problem::conflict(why_failed(&txn.compares, &result.compared), "decide again from the current values");
        problem
            .with("succeeded", &false)
            .with("revision", &result.revision)
            .with("compared", &object.compared)
            .into_response()
    };
    Ok(reserved::hold(response, permit).await)
}
