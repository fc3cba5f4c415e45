//! Service instances as JSON.

use quorate_protocol::events::ServiceObject;
use serde::Serialize;
#[cfg(test)]
use std::collections::BTreeMap;

/// The service instances that one agent knows.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Services))]
#[doc(hidden)]
pub struct ServicesObject<'a> {
    pub v: u32,
    #[cfg_attr(test, schema(value_type = Vec<ServiceSchema>))]
    pub services: Vec<ServiceObject<'a>>,
}

/// An instance of a service.
#[cfg(test)]
#[derive(utoipa::ToSchema)]
#[schema(as = Service)]
#[expect(dead_code, reason = "it only describes the JSON of `ServiceObject`")]
struct ServiceSchema {
    name: String,
    address: String,
    /// The agent that offers the instance.
    agent: String,
    /// `starting`, `healthy`, `failing`, or `lost` with its agent.
    state: String,
    /// The time of the last change of the state.
    #[schema(required, format = DateTime)]
    since: Option<String>,
    /// Why the instance is not healthy.
    #[schema(nullable = false)]
    reason: Option<String>,
    tags: BTreeMap<String, String>,
}
