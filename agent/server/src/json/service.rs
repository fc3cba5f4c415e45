//! Service instances as JSON.

use super::warning::Warning;
use quorate_protocol::events::ServiceObject;
use quorate_protocol::listing::Completeness;
use quorate_protocol::services::Service;
use serde::Serialize;
#[cfg(test)]
use std::collections::BTreeMap;

/// The service instances that one agent knows.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Services))]
#[doc(hidden)]
pub struct ServicesObject<'a> {
    v: u32,
    #[cfg_attr(test, schema(value_type = Vec<ServiceSchema>))]
    services: Vec<ServiceObject<'a>>,
    /// `incomplete` if the agent has not synchronized with its cluster since it started, or `stale` if it is cut off.
    /// Absent otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(nullable = false))]
    completeness: Option<&'static str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(test, schema(required = false))]
    warnings: Vec<Warning>,
}

impl<'a> ServicesObject<'a> {
    pub fn new(services: impl IntoIterator<Item = &'a Service>, completeness: Completeness) -> Self {
        let warning = Warning::of_list(completeness);
        Self {
            v: 1,
            services: services.into_iter().map(Into::into).collect(),
            completeness: warning.as_ref().map(|warning| warning.code),
            warnings: warning.into_iter().collect(),
        }
    }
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
