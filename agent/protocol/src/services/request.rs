//! Requests that change the services of one agent. They are encoded with field names, so they may gain optional fields.

use super::check::{CheckDefinition, CheckState};
use super::definition::ServiceDefinition;
use serde::{Deserialize, Serialize};

/// Selects services of one agent.
///
/// Converting a name into this type selects all instances with that name. Converting `(name, address)` selects one
/// instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Instances {
    #[doc(hidden)]
    pub name: Option<String>,
    #[doc(hidden)]
    pub address: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[doc(hidden)]
    pub id: Option<String>,
}

impl Instances {
    /// Selects the instances that match all the given values.
    #[doc(hidden)]
    #[must_use]
    pub fn matching(name: Option<String>, address: Option<String>, id: Option<String>) -> Self {
        Self { name, address, id }
    }

    /// Selects all services of the agent.
    #[must_use]
    pub fn all() -> Self {
        Self { name: None, address: None, id: None }
    }

    /// Selects the instance with this id.
    pub fn with_id(id: impl Into<String>) -> Self {
        Self { id: Some(id.into()), ..Self::all() }
    }
}

impl From<&str> for Instances {
    fn from(name: &str) -> Self {
        Self { name: Some(name.into()), ..Self::all() }
    }
}

impl From<(&str, &str)> for Instances {
    fn from((name, address): (&str, &str)) -> Self {
        Self { name: Some(name.into()), address: Some(address.into()), id: None }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[doc(hidden)]
pub enum ServiceRequest {
    Add(Box<ServiceDefinition>),
    Remove(Instances),
    /// Starts maintenance with the given reason, or ends it if the reason is `None`.
    Maintenance {
        instances: Instances,
        reason: Option<String>,
    },
    /// Renews a TTL check, or marks it as failed if `failure` is set.
    Renew {
        instances: Instances,
        failure: Option<String>,
    },
    /// Like `Add`, but keeps those checks of an existing instance that the definition does not replace.
    Merge(Box<ServiceDefinition>),
    /// Adds or replaces a check of the instance with this id, or else of the agent.
    AddCheck {
        instance: Option<String>,
        check: Box<CheckDefinition>,
    },
    RemoveCheck {
        id: String,
    },
    /// Renews one TTL check.
    ReportCheck {
        id: String,
        state: CheckState,
        output: String,
    },
    /// Like `Maintenance`, for all present and future instances of the agent.
    AgentMaintenance {
        reason: Option<String>,
    },
}

impl ServiceRequest {
    /// Returns whether the request adds a basic definition, or selects instances without an id.
    #[must_use]
    pub fn is_basic(&self) -> bool {
        match self {
            Self::Add(definition) => definition.is_basic(),
            Self::Remove(instances) | Self::Maintenance { instances, .. } | Self::Renew { instances, .. } => {
                instances.id.is_none()
            }
            _ => false,
        }
    }
}
