//! Service instances as JSON.

use super::warning::Warning;
use quorate_protocol::events::ServiceObject;
use quorate_protocol::listing::Completeness;
use quorate_protocol::services::{Service, ServiceState};
use serde::Serialize;
#[cfg(test)]
use std::collections::BTreeMap;

/// The service instances that one agent knows.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Services))]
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
    /// Lists `services`, with a warning if the list cannot be relied on.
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
    /// Absent if the instance was defined without an id, labels, metadata or a list of checks, unless a check warns.
    #[schema(nullable = false)]
    id: Option<String>,
    #[schema(required = false)]
    labels: Vec<String>,
    #[schema(required = false)]
    meta: BTreeMap<String, String>,
    /// Each has `id`, `name`, `notes`, `kind`, `output`, and the `state` `starting`, `passing`, `warning` or `failing`.
    #[schema(required = false)]
    checks: Vec<BTreeMap<String, String>>,
}

/// Explains why a service is unavailable, given its `instances` in a list of this `completeness`. None is healthy.
pub fn why_unavailable(instances: &[Service], completeness: Completeness) -> &'static str {
    if instances.is_empty() {
        let is_certain = completeness.warning().is_none();
        return if is_certain { "no agent offers it" } else { "this agent knows of no agent that offers it" };
    }
    // The result of a lost instance's check is unknown.
    let is_any_checked = instances.iter().any(|instance| instance.state != ServiceState::Lost);
    if is_any_checked { "no instance passes its check" } else { "the agents that offer it do not respond" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_for_an_unavailable_service_claims_only_what_is_known() {
        let instance = |state| Service { state, ..Default::default() };
        let [lost, failing] = [ServiceState::Lost, ServiceState::Failing].map(instance);
        let rows = [
            (vec![], Completeness::Complete, "no agent offers it"),
            (vec![], Completeness::Incomplete, "this agent knows of no agent that offers it"),
            (vec![lost.clone()], Completeness::Stale, "the agents that offer it do not respond"),
            (vec![lost, failing], Completeness::Complete, "no instance passes its check"),
        ];
        for (instances, completeness, expected) in rows {
            assert_eq!(why_unavailable(&instances, completeness), expected);
        }
    }
}
