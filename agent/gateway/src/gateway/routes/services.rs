//! The routes that list and follow services, and that change those of this agent. None of them needs a leader.

use super::cluster::not_listed;
use crate::gateway::body::Limit;
use crate::gateway::call::Call;
use crate::gateway::problem::Problem;
use crate::gateway::response::Json;
use crate::gateway::route_table::{Routes, routes};
use crate::gateway::service_lists::ServiceList;
use crate::gateway::sse::{self, POSITION_INTERVAL, Sink};
use crate::json::service::{ServicesObject, why_unavailable};
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use quorate_certs::Role;
use quorate_client::client::Client;
use quorate_primitives::text;
use quorate_protocol::events::ServiceObject;
use quorate_protocol::limits::shown;
use quorate_protocol::listing::{Completeness, Listing};
use quorate_protocol::services::registration::check_service_name;
use quorate_protocol::services::{CheckState, Instances, Service, ServiceRequest, ServiceState};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::timeout;

const DEFINITION_LIMIT: Limit = Limit { what: "a definition", bytes: 512 << 10, hint: "shorten it" };

pub(super) fn routes() -> Routes {
    routes! {
        get "/v1/services" => list_services,
        post "/v1/services" => add,
        delete "/v1/services" => remove,
        post "/v1/services/checks" => add_check,
        post "/v1/services/renew" => renew,
        post "/v1/services/maintenance" => maintenance,
        get "/v1/services/follow" => follow,
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct ServicesParams {
    /// Only this service. The status is 404 if no instance is left.
    name: Option<String>,
    /// Also list unhealthy instances, with the reason.
    all: Option<bool>,
}

/// Lists the healthy instances of services.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/services", tag = "cluster", operation_id = "list_services", params(ServicesParams),
    responses((status = OK, description = "The instances.", body = ServicesObject))
))]
async fn list_services(call: Call<ServicesParams>) -> Result<Response, Problem> {
    let (name, all) = (call.params.name.as_deref(), call.params.all.unwrap_or(false));
    name.map(check_service_name).transpose()?;
    let Listing { items: known, completeness, .. } =
        call.client.service_listing(name).await.map_err(Problem::of_read)?;
    let services: Vec<_> = known.iter().filter(|it| all || it.state == ServiceState::Healthy).collect();
    if let Some(name) = name.filter(|_| services.is_empty()) {
        let why = why_unavailable(&known, completeness);
        let hint = match known.len() {
            0 => "GET /v1/services?all=true lists all services",
            _ => "add all=true to see why",
        };
        let what = format!("the service {} has no healthy instance ({why})", shown(name));
        return Err(not_listed(what, hint, completeness));
    }
    Ok(Json(ServicesObject::new(services, completeness)).into_response())
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct InstanceParams {
    /// This agent's instances of the service with this name.
    name: Option<String>,
    /// With `name`: only those at this address.
    address: Option<String>,
    /// The instance with this id.
    id: Option<String>,
}

impl InstanceParams {
    /// Returns the instances, or `None` if the parameter `other` selects something else, as `is_other` says.
    fn or_other(self, other: &str, is_other: bool) -> Result<Option<Instances>, Problem> {
        let Self { name, address, id } = self;
        if (name.is_some() || id.is_some()) == is_other || address.is_some() && name.is_none() {
            return Err(Problem::usage("the request must select one thing", format!("give name, id or {other}")));
        }
        Ok((!is_other).then(|| Instances::matching(name, address, id)))
    }
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct CheckParams {
    /// The check with this id, in place of instances.
    check: Option<String>,
}

async fn change(client: &Client, request: ServiceRequest) -> Result<Response, Problem> {
    let affected = client.change_services(request).await.map_err(Problem::of_write)?;
    Ok(Json(ServicesObject::new(&affected, Completeness::Complete)).into_response())
}

async fn definition<T: DeserializeOwned>(call: &Call<impl Sync>, body: Body) -> Result<T, Problem> {
    call.require(Role::Append)?;
    let payload = call.body(body, DEFINITION_LIMIT).await?;
    let invalid = |why: String| {
        Problem::usage(format!("the definition is invalid: {why}"), "send JSON with the keys of the configuration file")
    };
    let json = text::decode(&payload.bytes).map_err(|error| invalid(error.to_string()))?;
    serde_json::from_str(&json).map_err(|error| invalid(error.to_string()))
}

/// Adds an instance to this agent, or replaces the one with its id.
///
/// The body has the keys of `[[service]]` in the configuration file, such as `{"name":"web","address":":8080"}`. Changing
/// services needs the role `admin`, or a team's grant for their names.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/services", tag = "cluster", operation_id = "add_service",
    request_body(content = Object, description = "The definition of the instance."),
    responses((status = OK, description = "The affected instances that remain.", body = ServicesObject))
))]
async fn add(call: Call<()>, body: Body) -> Result<Response, Problem> {
    change(&call.client, ServiceRequest::Add(definition(&call, body).await?)).await
}

/// Removes instances of this agent, or one check.
#[cfg_attr(test, utoipa::path(
    delete, path = "/v1/services", tag = "cluster", operation_id = "remove_service",
    params(InstanceParams, CheckParams),
    responses((status = OK, description = "The affected instances that remain.", body = ServicesObject))
))]
async fn remove(call: Call<(InstanceParams, CheckParams)>) -> Result<Response, Problem> {
    let (instances, CheckParams { check }) = call.params;
    let request = match instances.or_other("check", check.is_some())? {
        Some(instances) => ServiceRequest::Remove(instances),
        None => ServiceRequest::RemoveCheck { id: check.unwrap_or_default() },
    };
    change(&call.client, request).await
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct AddCheckParams {
    /// The id of the instance. Without it, the check concerns all instances of this agent.
    id: Option<String>,
}

/// Adds a check, or replaces the one with its id.
///
/// The body has the keys of `[[service.check]]` in the configuration file, such as `{"id":"disk","ttl":"1m"}`.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/services/checks", tag = "cluster", operation_id = "add_check",
    params(AddCheckParams), request_body(content = Object, description = "The definition of the check."),
    responses((status = OK, description = "The affected instances that remain.", body = ServicesObject))
))]
async fn add_check(call: Call<AddCheckParams>, body: Body) -> Result<Response, Problem> {
    let check = definition(&call, body).await?;
    change(&call.client, ServiceRequest::AddCheck { instance: call.params.id, check }).await
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct RenewParams {
    /// Report a failure with this reason.
    fail: Option<String>,
    /// With `check`: report a warning with this reason.
    warn: Option<String>,
}

/// Renews the TTL checks of instances of this agent, or one check.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/services/renew", tag = "cluster", operation_id = "renew_service",
    params(InstanceParams, CheckParams, RenewParams),
    responses((status = OK, description = "The affected instances that remain.", body = ServicesObject))
))]
async fn renew(call: Call<(InstanceParams, CheckParams, RenewParams)>) -> Result<Response, Problem> {
    let (instances, CheckParams { check }, RenewParams { fail, warn }) = call.params;
    let instances = instances.or_other("check", check.is_some())?;
    let report = |state, output| ServiceRequest::ReportCheck { id: check.unwrap_or_default(), state, output };
    let request = match (instances, fail, warn) {
        (Some(instances), failure, None) => ServiceRequest::Renew { instances, failure },
        (None, None, None) => report(CheckState::Passing, String::new()),
        (None, None, Some(reason)) => report(CheckState::Warning, reason),
        (None, Some(reason), None) => report(CheckState::Failing, reason),
        _ => return Err(Problem::usage("warn needs check, and excludes fail", "correct the request")),
    };
    change(&call.client, request).await
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct MaintenanceParams {
    /// All present and future instances of this agent.
    whole_agent: Option<bool>,
    /// The reason, which all clients can read.
    reason: Option<String>,
    /// End the maintenance.
    undo: Option<bool>,
}

/// Starts or ends the maintenance of instances of this agent, which count as failing meanwhile.
#[cfg_attr(test, utoipa::path(
    post, path = "/v1/services/maintenance", tag = "cluster", operation_id = "set_maintenance",
    params(InstanceParams, MaintenanceParams),
    responses((status = OK, description = "The affected instances that remain.", body = ServicesObject))
))]
async fn maintenance(call: Call<(InstanceParams, MaintenanceParams)>) -> Result<Response, Problem> {
    let (instances, MaintenanceParams { whole_agent, reason, undo }) = call.params;
    let reason = (undo != Some(true)).then(|| reason.unwrap_or_default());
    let request = match instances.or_other("whole_agent", whole_agent == Some(true))? {
        Some(instances) => ServiceRequest::Maintenance { instances, reason },
        None => ServiceRequest::AgentMaintenance { reason },
    };
    change(&call.client, request).await
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct FollowParams {
    /// Only this service.
    name: Option<String>,
}

#[derive(Serialize)]
struct ChangesObject<'a> {
    #[serde(flatten)]
    changed: ServicesObject<'a>,
    removed: Vec<ServiceObject<'a>>,
    is_first: bool,
}

/// Follows the instances of services as Server-Sent Events, whether they are healthy or not.
///
/// The event with `is_first` has all of them in `services`. Each later one has only the new or changed instances there, and
/// those that are gone in `removed`. An instance is identified by `agent`, `name`, `address` and `id`.
#[cfg_attr(test, utoipa::path(
    get, path = "/v1/services/follow", tag = "cluster", operation_id = "follow_services", params(FollowParams),
    responses((status = OK, description = "The events.", body = String, content_type = "text/event-stream"))
))]
async fn follow(call: Call<FollowParams>) -> Result<Response, Problem> {
    let name = call.params.name.as_deref();
    name.map(check_service_name).transpose()?;
    let open = call.caller.service_lists.follow(&call.client, name.map(Into::into));
    Ok(sse::respond(&call, open, send_changes).await)
}

async fn send_changes(mut list: ServiceList, mut sink: Sink) -> Result<(), Problem> {
    fn identity(service: &Service) -> [&str; 4] {
        [&service.agent, &service.name, &service.address, service.details.as_ref().map_or("", |details| &details.id)]
    }
    let mut last: Option<Arc<Listing<Service>>> = None;
    loop {
        sink.flush().await?;
        let Ok(listing) = timeout(POSITION_INTERVAL, list.next()).await else {
            sink.keep_alive();
            continue;
        };
        let listing = listing?;
        let (items, completeness) = (&listing.items, listing.completeness);
        let mut gone = BTreeMap::from_iter(last.iter().flat_map(|last| &last.items).map(|it| (identity(it), it)));
        let changed =
            ServicesObject::new(items.iter().filter(|it| gone.remove(&identity(it)) != Some(it)), completeness);
        let event =
            ChangesObject { changed, removed: gone.into_values().map(Into::into).collect(), is_first: last.is_none() };
        // The event is built again once there is memory for it, so that a stalled stream does not keep it.
        if sink.try_event(None, &event) { last = Some(listing) } else { list.repeat() }
    }
}
