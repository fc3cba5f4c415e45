//! Acquires, renews, releases and lists locks. The gateway keeps no state between these requests.

use super::store::StoreParams;
use crate::gateway::call::Call;
#[cfg(test)]
use crate::gateway::call::IdempotencyHeader;
use crate::gateway::preconditions;
use crate::gateway::problem::{Problem, ProblemCode};
use crate::gateway::query::DurationParam;
use crate::gateway::response::Json;
use crate::gateway::route_table::{Routes, routes};
use crate::json::locks::LocksObject;
use crate::json::record::Values;
use axum::response::{IntoResponse, Response};
use quorate_client::client::{Acquire, LockFailure};
use quorate_protocol::limits::shown;
use serde::{Deserialize, Serialize};
use std::num::NonZeroU32;
use std::time::Duration;

const TTL_DEFAULT: Duration = Duration::from_secs(10);
const WAIT_MAX: Duration = Duration::from_mins(1);
const PAGE_LOCKS_MAX: u32 = 1_000;
const NO_CONDITIONS_HINT: &str = "remove it; the fence is the condition of a lock";

pub(super) fn routes() -> Routes {
    routes! {
        get "/v1/locks" => list,
        post "/v1/locks/acquire" => acquire,
        post "/v1/locks/renew" => renew,
        post "/v1/locks/release" => release,
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct NameParams {
    /// The lock's name: at most 256 bytes, without control characters.
    #[cfg_attr(test, param(min_length = 1, max_length = 256))]
    name: String,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct AcquireParams {
    /// The time after which the lock expires unless it is renewed: 1s to 24h, and 10s by default.
    #[cfg_attr(test, param(inline))]
    ttl: Option<DurationParam>,
    /// How long to wait in the queue if the lock is held: at most 60s, and 0 by default.
    #[cfg_attr(test, param(inline))]
    wait: Option<DurationParam>,
    /// Text that others see while the lock is held, such as the holder's address. At most 4 KiB.
    value: Option<String>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct FenceParams {
    /// The fencing token with which the lock was acquired.
    fence: u64,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct RenewParams {
    /// The time for which this request renews the lock; by default that with which it was acquired.
    #[cfg_attr(test, param(inline))]
    ttl: Option<DurationParam>,
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct ListParams {
    /// Only locks whose names start with this prefix.
    prefix: Option<String>,
    /// Starts after this name. For the next page, give the last name of this one.
    after: Option<String>,
    /// The number of locks. A page never has more than 1,000, which is the default.
    #[cfg_attr(test, param(value_type = Option<u32>, minimum = 1))]
    limit: Option<NonZeroU32>,
    #[cfg_attr(test, param(inline))]
    values: Option<Values>,
}

/// A lock that the caller holds.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct HeldObject {
    v: u32,
    /// The fencing token, which is larger than that of every earlier holder.
    fence: u64,
    /// The time to live in seconds, rounded down. No other client gets the lock for this long after the request was sent.
    ttl_s: u64,
}

/// The result of releasing a lock.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct ReleasedObject {
    v: u32,
    /// False if the lock was not held with this fence any more: it has expired, or an earlier attempt has released it.
    released: bool,
}

/// A page of locks.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct LocksPageObject<'a> {
    #[serde(flatten)]
    locks: LocksObject<'a>,
    /// Whether more locks follow.
    more: bool,
}

/// Acquires a lock.
///
/// If it is still held after `wait`, the response is the problem `conflict`. Waiters get the lock in the order of their
/// arrival. While the lock is held, a repetition with the same `Idempotency-Key` and `value` renews it and gets the same
/// fence, so contenders must differ in one of them.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/locks/acquire", tag = "locks", operation_id = "acquire_lock",
    params(NameParams, AcquireParams, StoreParams, IdempotencyHeader),
    responses((status = OK, description = "The caller holds the lock.", body = HeldObject))
))]
async fn acquire(call: Call<(NameParams, AcquireParams, StoreParams)>) -> Result<Json<HeldObject>, Problem> {
    let (NameParams { name }, AcquireParams { ttl, wait, value }, store) = &call.params;
    preconditions::refuse_all(&call, NO_CONDITIONS_HINT)?;
    let (ttl, wait) = (ttl.map_or(TTL_DEFAULT, |ttl| ttl.0), DurationParam::wait(*wait, WAIT_MAX)?);
    let value = value.clone().unwrap_or_default();
    let claim = call.idempotency_key()?.map(|_| call.claim(&value)).transpose()?;
    let request = Acquire { ttl, value: value.into(), wait, claim };
    let acquired = store.open(&call.client)?.manual_lock(name).acquire(request).await;
    let fence = acquired.map_err(|failure| problem_of(failure, name))?;
    Ok(Json(HeldObject { v: 1, fence, ttl_s: ttl.as_secs() }))
}

/// Renews a lock.
///
/// If it is no longer held with `fence`, the response is the problem `fenced`. Only a client with the holder's name can
/// renew it.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/locks/renew", tag = "locks", operation_id = "renew_lock",
    params(NameParams, FenceParams, RenewParams, StoreParams),
    responses((status = OK, description = "The caller still holds the lock.", body = HeldObject))
))]
async fn renew(call: Call<(NameParams, FenceParams, RenewParams, StoreParams)>) -> Result<Json<HeldObject>, Problem> {
    let (NameParams { name }, FenceParams { fence }, RenewParams { ttl }, store) = &call.params;
    preconditions::refuse_all(&call, NO_CONDITIONS_HINT)?;
    let renewed = store.open(&call.client)?.manual_lock(name).renew(*fence, ttl.map(|ttl| ttl.0)).await;
    let ttl = renewed.map_err(|failure| problem_of(failure, name))?;
    Ok(Json(HeldObject { v: 1, fence: *fence, ttl_s: ttl.as_secs() }))
}

/// Releases a lock.
///
/// A repetition is no error, and never affects a later holder. Only a client with the holder's name can release it.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/locks/release", tag = "locks", operation_id = "release_lock",
    params(NameParams, FenceParams, StoreParams),
    responses((status = OK, description = "The lock is not held with this fence any more.", body = ReleasedObject))
))]
async fn release(call: Call<(NameParams, FenceParams, StoreParams)>) -> Result<Json<ReleasedObject>, Problem> {
    let (NameParams { name }, FenceParams { fence }, store) = &call.params;
    preconditions::refuse_all(&call, NO_CONDITIONS_HINT)?;
    let released = store.open(&call.client)?.manual_lock(name).release(*fence).await;
    Ok(Json(ReleasedObject { v: 1, released: released.map_err(|failure| problem_of(failure, name))? }))
}

/// Lists the locks that are held.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/locks", tag = "locks", operation_id = "list_locks",
    params(ListParams, StoreParams),
    responses((status = OK, description = "A page of locks.", body = LocksPageObject))
))]
async fn list(call: Call<(ListParams, StoreParams)>) -> Result<Response, Problem> {
    let (ListParams { prefix, after, limit, values }, store) = &call.params;
    let (kv, prefix) = (store.open(&call.client)?, prefix.as_deref().unwrap_or_default());
    let limit = limit.map_or(PAGE_LOCKS_MAX, |limit| limit.get().min(PAGE_LOCKS_MAX)) as usize;
    let (locks, more) = kv.locks_page(prefix, after.clone(), limit).await.map_err(Problem::of_read)?;
    let page = LocksPageObject { locks: LocksObject::new(&locks, values.unwrap_or_default()), more };
    Ok(Json(page).into_response())
}

fn problem_of(failure: LockFailure, name: &str) -> Problem {
    let name = shown(name);
    let (problem, effect) = match failure {
        LockFailure::Held(effect) => {
            let hint = "retry later, or give `wait`; GET /v1/locks shows its holder";
            (Problem::conflict(format!("the lock {name} is held"), hint), effect)
        }
        LockFailure::Lost(effect) => {
            let what = format!("the lock {name} is not held with this fence: it has expired or was released");
            (Problem::new(ProblemCode::Fenced, what, "stop the work that it protects, then acquire it again"), effect)
        }
        LockFailure::OtherClient => {
            let what = format!("the lock {name} is held by a client with another name");
            return Problem::new(ProblemCode::NotAuthorised, what, "use a token with the name that has acquired it");
        }
        LockFailure::Client(error) => return Problem::of_write(error),
    };
    if effect.is_possible() { problem.in_doubt() } else { problem }
}
