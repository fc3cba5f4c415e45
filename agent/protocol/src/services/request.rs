//! Requests that change the services of one agent. They are encoded with field names, so they may gain optional fields.

use super::definition::ServiceDefinition;
use crate::has_fields::with_fields;
use serde::{Deserialize, Serialize};

/// The minimum feature level (cluster-wide format version) at which agents support service changes at run time.
pub const LEVEL_SERVICE_REQUESTS: u64 = 5;

with_fields!(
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
    }
);

impl Instances {
    /// Selects all services of the agent.
    #[must_use]
    pub fn all() -> Self {
        Self { name: None, address: None }
    }
}

impl From<&str> for Instances {
    fn from(name: &str) -> Self {
        Self { name: Some(name.into()), address: None }
    }
}

impl From<(&str, &str)> for Instances {
    fn from((name, address): (&str, &str)) -> Self {
        Self { name: Some(name.into()), address: Some(address.into()) }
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
}
