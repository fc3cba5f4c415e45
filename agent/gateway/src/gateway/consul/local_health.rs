//! The routes below `agent/health/service`, whose status code is the health of this agent's instances.

use super::agent::{await_own_entry, own_entry};
use super::call::Call;
use super::objects;
use super::reply::Reply;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::IntoResponse;
use quorate_protocol::services::CheckState;
use quorate_protocol::services::directory::AgentEntry;
use quorate_protocol::services::registration::{Registration, WHOLE_AGENT};
use serde_json::{Value, json};

/// What the path names. Both are compared with their case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lookup {
    Id,
    Name,
}

/// The health of an instance, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    Passing,
    Warning,
    Critical,
    Maintenance,
}

impl Health {
    fn of(registration: &Registration) -> Self {
        match registration.checks.iter().map(|check| check.state).max() {
            _ if registration.maintenance.is_some() => Self::Maintenance,
            None | Some(CheckState::Passing) => Self::Passing,
            Some(CheckState::Warning) => Self::Warning,
            Some(_) => Self::Critical,
        }
    }

    fn status_and_word(self) -> (StatusCode, &'static str) {
        match self {
            Self::Passing => (StatusCode::OK, "passing"),
            Self::Warning => (StatusCode::TOO_MANY_REQUESTS, "warning"),
            Self::Critical => (StatusCode::SERVICE_UNAVAILABLE, "critical"),
            Self::Maintenance => (StatusCode::SERVICE_UNAVAILABLE, "maintenance"),
        }
    }
}

pub(super) async fn serve(lookup: Lookup, call: &Call) -> Reply {
    let wanted = call.required_name(if lookup == Lookup::Id { "serviceID" } else { "service Name" })?;
    let directory = await_own_entry(call).await;
    let own = own_entry(&directory)?;
    let selected = own.instances().filter(|it| match lookup {
        Lookup::Id => it.id() == wanted,
        Lookup::Name => it.description.name == wanted,
    });
    let (healths, mut objects): (Vec<_>, Vec<_>) = selected.map(|it| describe(own, it, &call.port.datacenter)).unzip();
    let (status, reason) = match (healths.into_iter().max().map(Health::status_and_word), lookup) {
        (Some((status, word)), _) => (status, word.to_owned()),
        (None, Lookup::Id) => (StatusCode::NOT_FOUND, format!("ServiceId {wanted} not found")),
        (None, Lookup::Name) => (StatusCode::NOT_FOUND, format!("ServiceName {wanted} Not Found")),
    };
    let absent = || json!({"AggregatedStatus": "critical", "Service": null, "Checks": null});
    let mut response = match lookup {
        _ if call.text("format") == Some("text") => {
            ([(header::CONTENT_TYPE, "text/plain")], reason.clone()).into_response()
        }
        Lookup::Id => call.json(objects.pop().unwrap_or_else(absent)),
        Lookup::Name => call.json(objects),
    };
    *response.status_mut() = status;
    if let Ok(reason) = HeaderValue::try_from(reason) {
        response.headers_mut().insert("x-consul-reason", reason);
    }
    Ok(response)
}

/// Returns the health of `instance` and its JSON. The checks of the whole agent count too.
fn describe(own: &AgentEntry, instance: &Registration, datacenter: &str) -> (Health, Value) {
    let parts = || own.get(WHOLE_AGENT).map(|it| &**it).into_iter().chain([instance]);
    let health = parts().map(Health::of).fold(Health::Passing, Health::max);
    let checks = Vec::from_iter(parts().flat_map(|it| objects::checks(&own.member, it)));
    let mut service = objects::service(&instance.description, datacenter);
    objects::omit_kind(&mut service);
    (health, json!({"AggregatedStatus": health.status_and_word().1, "Service": service, "Checks": checks}))
}
